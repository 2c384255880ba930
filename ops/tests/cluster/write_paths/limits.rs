//! A node notices damage to the files around its segments, and restarts and repairs itself within its limits.

use std::fs;
use std::os::unix::fs::FileExt;

use ringwood_testing::file_system::xfs_of_size;
use ringwood_testing::stderr;

use super::*;
use crate::offline::await_checkpoint;

const SHARING: Workload =
    Workload { log_count: 6, record_size: 32 << 10, record_count: 720, watched: "shared" };

/// The bytes that [`Campaign::written`] appends before it lets the first node catch up.
const STEP_SIZE: u64 = JOURNAL_FILE_SIZE / 16;

impl Campaign {
    /// Starts the nodes, and writes at least the workload's records, until the first node has two shared files.
    ///
    /// A node shares a journal file some time after that file is complete, and only if it consists mostly of untrimmed
    /// records. It copies the file if the journal is idle for 2 s. So this neither trims nor pauses.
    fn written(
        home: TempDir,
        disks: Option<Vec<FileSystem>>,
        count: usize,
        workload: Workload,
    ) -> Self {
        let mut campaign = Self::new(home, disks, count, workload);
        let size_per_offset = u64::from(workload.log_count) * workload.record_size as u64;
        let end_max = workload.record_count + 4 * JOURNAL_FILE_SIZE / size_per_offset;
        while campaign.offsets.end < workload.record_count
            || campaign.files(0, ".journal").len() < 2
        {
            let start = campaign.offsets.end;
            assert!(start < end_max, "the records are copied into segments");
            campaign.offsets.end += STEP_SIZE / size_per_offset;
            let endpoints = campaign.nodes.addresses.clone();
            block_on(workload.append(endpoints, start..campaign.offsets.end));
            campaign.check_from(0, start);
        }
        campaign
    }

    fn succeeds(&self, args: &str) -> bool {
        feed(&mut self.nodes.client(current(), args), b"").status.success()
    }

    /// The exit code of a scrub, and the first node's counts of found and repaired damage.
    fn scrub(&self) -> (i32, u64, u64) {
        let output = feed(&mut self.nodes.client(current(), "scrub --wait -o json"), b"");
        let node = &json(&output)["nodes"][0];
        let [found, repaired] = ["damage_found", "damage_healed"].map(|it| number(&node[it]));
        (output.status.code().unwrap(), found, repaired)
    }

    fn restart(&mut self) {
        self.stop(0);
        self.start(0);
        self.nodes.await_health(current());
    }
}

fn ruin(path: &Path) {
    fill(path, 0, size_of(path) as usize);
}

#[test]
fn a_scrub_repairs_a_ruined_table_and_names_what_it_cannot_repair() {
    let mut campaign = Campaign::written(tempdir(), None, 1, SHARING);
    let table = campaign.files(0, ".table").pop().unwrap();
    ruin(&table);
    assert_eq!(campaign.scrub(), (0, 1, 1));
    assert!(dump(&table).iter().all(|it| it["kind"] == "span"));
    campaign.restart();
    campaign.check(0);

    let dir = campaign.stop(0);
    ruin(&table);
    let report = document(&["verify"], &dir, 4);
    assert!(table.ends_with(report["bad"][0]["file"].as_str().unwrap()));
    document(&["verify", "--repair-from", &campaign.nodes.addresses[0]], &dir, 0);

    campaign.start(0);
    campaign.nodes.await_health(current());
    ruin(&dir.join("pins"));
    fs::remove_file(dir.join("journal-1")).unwrap();
    assert_eq!(campaign.scrub(), (4, 2, 0));
    let status = feed(&mut campaign.nodes.client(current(), "status"), b"");
    let text = stderr(&status) + &String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("pins is damaged") && text.contains("journal-1 is damaged"), "{text}");
}

#[test]
fn a_table_that_is_put_back_restores_its_records_although_maps_were_due_meanwhile() {
    let mut campaign = Campaign::written(tempdir(), None, 1, SHARING);
    campaign.stop(0);
    let table = campaign.files(0, ".table").pop().unwrap();
    let away = campaign.home.path().join("away");
    fs::rename(&table, &away).unwrap();
    // Maps are due for the spans that have 64 newer files. Empty files stand in for those.
    let number: u64 = table.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let newer = (1..80).map(|it| table.with_file_name(format!("{:012}.journal", number + it)));
    for path in newer {
        fs::write(path, "").unwrap();
    }
    campaign.start(0);
    eventually("the scrub misses the records", || campaign.scrub().0 == 4);
    campaign.stop(0);
    fs::rename(&away, &table).unwrap();
    campaign.start(0);
    campaign.check(0);
}

#[test]
fn a_start_notices_a_missing_shared_file_and_repairs_it_in_the_room_of_one_segment() {
    let home = tempdir();
    let Some(disks) = file_systems_of_size(home.path(), 1, 1 << 30) else {
        return;
    };
    let workload = Workload { log_count: 1, record_count: 4_400, ..SHARING };
    let mut campaign = Campaign::written(home, Some(disks), 3, workload);
    // Records that wait in the journal would take the room of the repair. Less than 4 MiB of them stay there.
    await_checkpoint(&campaign.nodes.dirs[0], campaign.offsets.end - 128);
    campaign.stop(0);
    // Its space does not return.
    let lost = campaign.files(0, ".journal").remove(0);
    fs::hard_link(&lost, campaign.nodes.dirs[0].join("../lost")).unwrap();
    fs::remove_file(lost).unwrap();
    let filling = campaign.disks.as_ref().unwrap()[0].fill();
    let free = |size: u64| {
        let file = fs::File::options().write(true).open(&filling).unwrap();
        file.set_len(size_of(&filling) - (size << 20)).unwrap();
    };
    free(12);
    campaign.start(0);
    let status = || json(&feed(&mut campaign.nodes.client(current(), "status -o json"), b""));
    eventually("the first node has started", || !status()["nodes"][0]["scrub"].is_null());
    let refusal = feed(&mut campaign.nodes.client(current(), "node safe-to-stop n2"), b"");
    assert!(!refusal.status.success(), "{refusal:?}");

    free(63);
    eventually("the segment is repaired", || {
        number(&status()["nodes"][0]["scrub"]["damage_healed"]) > 0 && campaign.succeeds("scrub")
    });
    // The new segment can fill the disk, which would make a stop unsafe too.
    free(16);
    eventually("a stop is safe", || campaign.succeeds("node safe-to-stop n2"));
    campaign.check(0);
}

#[test]
fn an_offline_repair_of_many_segments_needs_only_the_room_that_the_manual_states() {
    let home = tempdir();
    let Some(disks) = file_systems_of_size(home.path(), 1, 1 << 30) else {
        return;
    };
    let workload = Workload { record_count: 1_100, ..SHARING };
    let mut campaign = Campaign::written(home, Some(disks), 2, workload);
    campaign.check(0);
    let dir = campaign.stop(0);
    // All logs have blocks there, so all their segments are rebuilt.
    let damaged = campaign.files(0, ".journal").remove(0);
    fill(&damaged, 8 << 20, 16 << 20);
    let filling = campaign.disks.as_ref().unwrap()[0].fill();
    let file = fs::File::options().write(true).open(&filling).unwrap();
    file.set_len(size_of(&filling) - (128 << 20)).unwrap();
    file.sync_all().unwrap();
    let repair =
        run(&["verify", "-o", "json", "--repair-from", &campaign.nodes.addresses[1]], &dir);
    let report = json(&repair);
    assert_eq!(report["not_mended"], serde_json::json!([]));
    assert!(report["mended"].as_array().unwrap().len() >= 5, "{report}");
    campaign.start(0);
    campaign.check(0);
}

#[test]
fn a_node_restarts_with_few_files_and_a_scrub_replaces_a_ruined_pack() {
    let workload =
        Workload { log_count: 1_000, record_size: 4 << 10, record_count: 6, watched: "packs" };
    let mut campaign = Campaign::new(tempdir(), None, 1, workload);
    // A file in place of the directory keeps the node from sharing its journal.
    let obstacle = campaign.nodes.dirs[0].join("shared");
    fs::write(&obstacle, "").unwrap();
    // The first writes create the segments, and later ones are packed.
    let find = |it: &Campaign| it.files(0, "").into_iter().rfind(|it| size_of(it) > 32 << 10);
    let is_packed = (0..DAMAGE_ATTEMPTS).any(|_| {
        campaign.cycle(&[], Duration::ZERO, false);
        find(&campaign).is_some()
    });
    assert!(is_packed);
    let dir = campaign.stop(0);
    fs::remove_file(obstacle).unwrap();
    let mut limited = command("prlimit", "--nofile=256");
    limited.args([current(), "serve", "--spin", "never"]);
    campaign.served[0] = Some(start(limited.arg(dir)));
    campaign.nodes.await_health(current());

    let pack = find(&campaign).unwrap();
    assert!(dump(&pack).iter().any(|it| it["kind"] == "write"));
    campaign.restart();
    fill(&pack, 0, 32 << 10);
    assert_eq!(campaign.scrub().0, 0);
    assert!(!pack.exists());
    campaign.restart();
    campaign.check(0);
}

#[test]
fn an_idle_shard_frees_dead_space_when_others_fill_the_disk_and_dump_reads_the_rest() {
    let home = tempdir();
    let Some(disks) = file_systems_of_size(home.path(), 1, 2 << 30) else {
        return;
    };
    let workload = Workload { record_count: 2_000, ..SHARING };
    let mut campaign = Campaign::written(home, Some(disks), 1, workload);
    // Too little for a copy to be worth it.
    assert!(campaign.succeeds("log delete log-5 --yes"));
    eventually("its segments are deleted", || !campaign.nodes.dirs[0].join("log-6").exists());
    std::thread::sleep(Duration::from_secs(1));
    campaign.disks.as_ref().unwrap()[0].fill();
    let is_punched = |it: &PathBuf| {
        it.metadata().is_ok_and(|it| 512 * it.blocks() < JOURNAL_FILE_SIZE / 16 * 15)
    };
    eventually("holes are punched", || campaign.files(0, ".journal").iter().any(is_punched));
    campaign.stop(0);
    let lines = dump(&campaign.files(0, ".journal").into_iter().find(is_punched).unwrap());
    assert!(lines.len() > 20 && lines.iter().all(|it| it["kind"] == "block"));
}

#[test]
fn a_start_gives_a_cloned_spare_journal_file_its_own_blocks() {
    let home = tempdir();
    let Some(disk) = xfs_of_size(home.path(), 1 << 30) else {
        return;
    };
    std::os::unix::fs::symlink("node-1", home.path().join("n1")).unwrap();
    let nodes = Nodes::init(current(), home.path(), 1, "--shards 1 --logs log-0");
    let path = |name: &str| nodes.dirs[0].join(name);
    skip_journal_fill(&nodes.dirs[0]);
    fs::hard_link(path("journal-1"), path("../shared")).unwrap();
    let zeros = vec![0; JOURNAL_FILE_SIZE as usize];
    fs::write(path("journal-1.next"), &zeros).unwrap();
    let mut copy = command("cp", "--reflink=always");
    succeed(copy.arg(path("journal-1.next")).arg(path("../copy")), "");
    let _served = nodes.serve_all(current(), "--spin never");
    disk.fill();
    let spare = fs::File::options().write(true).open(path("journal-1.next")).unwrap();
    let written = spare.write_all_at(&zeros, 0).and_then(|()| spare.sync_all());
    assert!(written.is_ok(), "{written:?}");
}
