//! Shared files and packs keep every acknowledged record through kills, power cuts and corruption.

mod limits;

use std::collections::VecDeque;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_core::frame::code::ReadMode;
use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_core::pack::format::DATA_AT;
use ringwood_net::client::Client;
use ringwood_testing::file_system::{FileSystem, file_systems_of_size};
use ringwood_testing::wire::{Answer, Wire};
use ringwood_testing::{
    HANG_TIMEOUT, Nodes, Served, command, current, eventually, feed, json, setting,
    skip_journal_fill, start, succeed, tempdir,
};
use rustix::fs::SeekFrom;
use tempfile::TempDir;

use crate::offline::{document, dump, number, run};
use crate::rebuild::fill;

/// Cycles between two checks. They write more than the journal holds.
const ROUND_LENGTH: usize = 6;

/// Each attempt adds a cycle of records. A log's packed writes are merged every few cycles.
const DAMAGE_ATTEMPTS: usize = 12;

#[derive(Clone, Copy)]
struct Workload {
    log_count: u32,
    record_size: usize,
    /// Records per log and cycle.
    record_count: u64,
    /// Faults are injected soon after a file in this directory is created or deleted.
    watched: &'static str,
}

impl Workload {
    fn record(self, log: u32, offset: u64) -> Vec<u8> {
        let mut record = format!("{log:07} {offset:07} ").repeat(self.record_size / 16);
        record.truncate(self.record_size - (offset % 13) as usize);
        record.into_bytes()
    }

    async fn append(self, endpoints: Vec<String>, offsets: Range<u64>) {
        self.append_with(&connect(endpoints).await, offsets).await;
    }

    async fn append_with(self, client: &Client, offsets: Range<u64>) {
        let mut pending = VecDeque::new();
        for offset in offsets.clone() {
            for log in 0..self.log_count {
                let (name, record) = (format!("log-{log}"), self.record(log, offset));
                pending.push_back((offset, client.enqueue(&name, record).await));
                let is_last = (offset + 1, log + 1) == (offsets.end, self.log_count);
                while pending.len() * self.record_size > if is_last { 0 } else { 4 << 20 } {
                    let (offset, outcome) = pending.pop_front().unwrap();
                    let outcome = outcome.await;
                    assert_eq!(outcome.offset(), Some(offset), "{outcome}");
                }
            }
        }
    }
}

async fn connect(endpoints: Vec<String>) -> Client {
    let builder = Client::builder().endpoints(endpoints).append_timeout(2 * HANG_TIMEOUT);
    builder.request_timeout(HANG_TIMEOUT).connect().await.unwrap()
}

/// Fields are dropped in order: nodes end before their disks are unmounted.
struct Campaign {
    served: Vec<Option<Served>>,
    disks: Option<Vec<FileSystem>>,
    nodes: Nodes,
    workload: Workload,
    /// The offsets that every log must hold.
    offsets: Range<u64>,
    home: TempDir,
}

impl Campaign {
    /// The first nodes are on `disks`.
    fn new(
        home: TempDir,
        disks: Option<Vec<FileSystem>>,
        count: usize,
        workload: Workload,
    ) -> Self {
        for number in 1..=disks.as_ref().map_or(0, Vec::len) {
            let link = home.path().join(format!("n{number}"));
            std::os::unix::fs::symlink(format!("node-{number}"), link).unwrap();
        }
        let logs = Vec::from_iter((0..workload.log_count).map(|log| format!("log-{log}")));
        let args = format!("--shards 1 --logs {}", logs.join(","));
        let nodes = Nodes::init(current(), home.path(), count, &args);
        let served = nodes.serve_all(current(), "--spin never");
        Self {
            served: served.into_iter().map(Some).collect(),
            disks,
            nodes,
            workload,
            offsets: 0..0,
            home,
        }
    }

    /// Without root, nodes are killed instead of losing power.
    fn run(workload: Workload) -> Self {
        let home = tempdir();
        let disks = file_systems_of_size(home.path(), 3, 2 << 30);
        let mut campaign = Self::new(home, disks, 3, workload);
        // Three cycles stop one, three and two nodes.
        for cycle in 0..setting("POWER_CYCLES", 3) {
            if cycle > 0 && cycle % ROUND_LENGTH == 0 {
                (0..3).for_each(|node| campaign.check(node));
                campaign.trim();
            }
            let first = fastrand::usize(..3);
            let victims = (0..[1, 3, 2][cycle % 3]).map(|more| (first + more) % 3);
            let delay = Duration::from_micros(fastrand::u64(..1 << fastrand::u32(..20)));
            campaign.cycle(&victims.collect::<Vec<_>>(), delay, cycle % 4 != 2);
        }
        (0..3).for_each(|node| campaign.check(node));
        campaign
    }

    /// Appends, and stops the victims `delay` after a file is created or deleted.
    fn cycle(&mut self, victims: &[usize], delay: Duration, cuts_power: bool) {
        let (workload, endpoints) = (self.workload, self.nodes.addresses.clone());
        let offsets = self.offsets.end..self.offsets.end + workload.record_count;
        self.offsets.end = offsets.end;
        let watched = victims.first().copied().unwrap_or(0);
        let before = self.files(watched, "");
        let (connected, connection) = std::sync::mpsc::channel();
        let load = std::thread::spawn(move || {
            block_on(async {
                let client = connect(endpoints).await;
                connected.send(()).unwrap();
                workload.append_with(&client, offsets).await;
            });
        });
        // A client cannot start while all nodes are down.
        connection.recv().unwrap();
        while !load.is_finished() && self.files(watched, "") == before {
            std::thread::sleep(Duration::from_millis(1));
        }
        std::thread::sleep(delay);
        let disks = self.disks.as_ref().filter(|_| cuts_power);
        let disks = disks.map_or(Vec::new(), |all| victims.iter().map(|at| &all[*at]).collect());
        disks.iter().for_each(|disk| disk.cut_power().unwrap());
        victims.iter().for_each(|at| self.served[*at] = None);
        disks.iter().for_each(|disk| disk.restore_power());
        victims.iter().for_each(|at| self.start(*at));
        load.join().unwrap();
    }

    fn start(&mut self, node: usize) {
        self.served[node] = Some(self.nodes.serve(current(), node, "--spin never"));
    }

    fn stop(&mut self, node: usize) -> PathBuf {
        self.served[node].take().unwrap().end();
        self.nodes.dirs[node].canonicalize().unwrap()
    }

    /// The watched files with this suffix, sorted.
    fn files(&self, node: usize, suffix: &str) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.nodes.dirs[node].join(self.workload.watched));
        let paths = entries.into_iter().flatten().flatten().map(|it| it.path());
        let mut paths: Vec<_> = paths
            .filter(|path| path.to_string_lossy().ends_with(suffix))
            .filter(|path| !path.to_string_lossy().contains("/spare-"))
            .collect();
        paths.sort();
        paths
    }

    /// Reads every record from one node's replica.
    fn check(&self, node: usize) {
        self.check_from(node, self.offsets.start);
    }

    fn check_from(&self, node: usize, start: u64) {
        let mut wire = Wire::greet(&self.nodes.addresses[node]);
        for log in 0..self.workload.log_count {
            let mut next = start;
            eventually("the replica has all records", || {
                while next < self.offsets.end {
                    wire.fetch(log + 1, next, ReadMode::AnyReplica);
                    let Answer::Fetch(_, found) = wire.receive() else {
                        panic!("expected a fetch reply")
                    };
                    let before = next;
                    for (offset, record) in found.records.iter().filter(|it| it.0 >= before) {
                        let is_right =
                            *offset == next && *record == self.workload.record(log, next);
                        assert!(is_right, "node {node}, log {log}, offset {next}");
                        next += 1;
                    }
                    if next == before {
                        return false;
                    }
                }
                true
            });
        }
    }

    fn trim(&mut self) {
        self.offsets.start = self.offsets.end;
        self.trim_logs(0..self.workload.log_count);
    }

    fn trim_logs(&self, logs: Range<u32>) {
        block_on(async {
            let builder = Client::builder().endpoints(self.nodes.addresses.clone());
            let client = builder.request_timeout(HANG_TIMEOUT).connect().await.unwrap();
            let mut trims = tokio::task::JoinSet::new();
            for log in logs {
                let (client, end) = (client.clone(), self.offsets.end);
                trims.spawn(async move { client.trim(&format!("log-{log}"), end).await.unwrap() });
            }
            trims.join_all().await;
        });
    }

    /// Stops the third node and damages one of its files, so that `verify` fails. Returns its directory.
    ///
    /// A node may have merged all its packs, or the damaged part of one. It then gets more records.
    fn damage(&mut self, suffix: &str, damage: impl Fn(&Path)) -> PathBuf {
        for _ in 0..DAMAGE_ATTEMPTS {
            let dir = self.stop(2);
            document(&["verify"], &dir, 0);
            let files = self.files(2, suffix);
            // A pack's size depends on the machine's speed, and one that only records merges has no data.
            if let Some(file) = files.into_iter().rfind(|file| size_of(file) > DATA_AT as u64) {
                let copy = self.home.path().join("copy");
                succeed(command("cp", "-r").arg(&dir).arg(&copy), "");
                document(&["verify"], &copy, 0);
                std::fs::remove_dir_all(copy).unwrap();
                let checked_count = check_segment_tools(&dir);
                damage(&file);
                match run(&["verify"], &dir).status.code() {
                    Some(4) if checked_count > 0 => return dir,
                    code => assert_eq!(code, Some(0)),
                }
            }
            self.start(2);
            // Damage that `verify` has accepted must not affect any record.
            self.check(2);
            self.cycle(&[], Duration::ZERO, false);
        }
        panic!("the node never needs a file in {}", self.workload.watched);
    }

    fn await_clean_scrub(&self) {
        eventually("a scrub leaves no corruption", || {
            let mut scrub = self.nodes.client(current(), "scrub --wait");
            feed(&mut scrub, b"").status.success()
        });
    }

    /// Corrupts a file for an offline repair, and deletes one for a scrub.
    fn repair(&mut self, suffix: &str) {
        let dir = self.damage(suffix, |file| fill(file, size_of(file) / 2, 100_000));
        let peer = &self.nodes.addresses[0];
        let repaired = run(&["verify", "--repair-from", peer, "-o", "json"], &dir);
        // A shared file can still be a journal file, which only a running node repairs.
        let report = json(&repaired);
        let bad = report["bad"].as_array().unwrap();
        let in_journal = bad.iter().all(|it| it["file"].as_str().unwrap().starts_with("journal-"));
        assert!(in_journal && report["not_mended"].as_array().unwrap().is_empty(), "{report}");
        let code = if bad.is_empty() { 0 } else { 4 };
        assert_eq!(repaired.status.code(), Some(code));
        document(&["verify"], &dir, code);
        self.start(2);
        if !bad.is_empty() {
            self.await_clean_scrub();
        }

        self.damage(suffix, |file| std::fs::remove_file(file).unwrap());
        // The report names a journal file that is missing.
        let report = document(&["verify"], &dir, 4);
        let what = report["bad"][0]["what"].as_str().unwrap();
        assert!(what.contains(suffix), "{what}");
        self.start(2);
        self.await_clean_scrub();
        self.check(2);
        self.stop(2);
        document(&["verify"], &dir, 0);
        self.start(2);
    }
}

/// `inspect FILE` and `dump` show all checkpointed records, whichever files hold them. Returns the number of
/// logs checked.
fn check_segment_tools(dir: &Path) -> usize {
    let all = document(&["inspect"], dir, 0);
    // After a power cut, a log may have only a segment that no checkpoint covers, even without a header.
    let is_checkpointed = |log: &&serde_json::Value| {
        !log["checkpoint"].is_null() && number(&log["checkpoint"]["segment_size"]) > 0
    };
    let logs = all["logs"].as_array().unwrap().iter();
    let logs: Vec<_> = logs.filter(is_checkpointed).step_by(67).collect();
    for log in &logs {
        let segments = log["segments"].as_array().unwrap();
        let first = &segments[0];
        let mut end = number(&first["first_offset"]);
        for segment in segments {
            let path = dir.join(segment["file"].as_str().unwrap());
            // A power cut may have left a torn write behind the checkpoint.
            let file = json(&run(&["inspect", "-o", "json"], &path));
            end += number(&file["records"]);
            let lines = dump(&path);
            let blocks = lines.iter().filter(|line| line["kind"] == "block");
            assert!(blocks.count() as u64 >= number(&file["blocks"]), "{file}");
        }
        assert!(end >= number(&log["checkpoint"]["next_offset"]), "{log}");
    }
    logs.len()
}

fn size_of(path: &Path) -> u64 {
    path.metadata().unwrap().len()
}

fn block_on(work: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap().block_on(work);
}

#[test]
fn a_hot_log_keeps_its_journal_files_as_segments() {
    let mut campaign = Campaign::run(Workload {
        log_count: 1,
        record_size: 64 << 10,
        record_count: 1_100,
        watched: "shared",
    });
    campaign.repair(".journal");
    // The newest shared file is usually still a journal file.
    campaign.cycle(&[], Duration::ZERO, false);
    campaign.damage(".journal", |file| _ = succeed(command("truncate", "-s 1M").arg(file), ""));
    campaign.start(2);
    campaign.check(2);
    campaign.trim();
    eventually("trimming deletes the shared files", || {
        (0..3).all(|node| campaign.files(node, "").is_empty())
    });
}

#[test]
fn many_logs_share_journal_files_and_one_log_does_not_keep_them() {
    let mut campaign = Campaign::run(Workload {
        log_count: 24,
        record_size: 32 << 10,
        record_count: 80,
        watched: "shared",
    });
    campaign.repair(".journal");
    let find = |campaign: &Campaign| (0..3).find(|it| !campaign.files(*it, ".journal").is_empty());
    let node = (0..DAMAGE_ATTEMPTS).find_map(|_| {
        campaign.cycle(&[], Duration::ZERO, false);
        find(&campaign)
    });
    let node = node.expect("no journal file is shared");

    campaign.trim_logs(1..24);
    campaign.workload.log_count = 1;
    // The power fails at about the time when the last log's spans are copied.
    let delay = Duration::from_millis(fastrand::u64(2_800..3_400));
    campaign.workload.record_count = 1;
    campaign.cycle(&[node], delay, true);
    eventually("the shared files are deleted", || find(&campaign).is_none());
    campaign.check(node);
    let dir = campaign.stop(node);
    document(&["verify"], &dir, 0);
    check_segment_tools(&dir);
}

/// The bytes that a directory's files take on the disk.
fn allocated_size(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = files.filter_map(|it| it.metadata().ok());
    sizes.map(|it| 512 * it.blocks()).sum()
}

#[test]
fn a_hundred_logs_are_written_once_and_a_trim_frees_their_full_disk() {
    let home = tempdir();
    let Some(disks) = file_systems_of_size(home.path(), 1, 1 << 30) else {
        return;
    };
    let workload =
        Workload { log_count: 100, record_size: 32 << 10, record_count: 106, watched: "shared" };
    let mut campaign = Campaign::new(home, Some(disks), 1, workload);
    // An idle journal is copied, and a busy machine may pause the load for that long.
    let is_shared = (0..DAMAGE_ATTEMPTS).any(|_| {
        campaign.trim();
        campaign.cycle(&[], Duration::ZERO, false);
        let size = |name: &str| allocated_size(&campaign.nodes.dirs[0].join(name));
        let copied: u64 = (1..=100).map(|it| size(&format!("log-{it}"))).sum();
        size("shared") > 3 * JOURNAL_FILE_SIZE && copied < JOURNAL_FILE_SIZE * 3 / 2
    });
    assert!(is_shared, "the records are copied into segments");

    // The only copies of the records outlast a start without their tables.
    let (shared, away) = (campaign.stop(0).join("shared"), campaign.home.path().join("away"));
    std::fs::create_dir(&away).unwrap();
    let tables = campaign.files(0, ".table");
    let spans = dump(&tables[0]);
    assert!(spans.len() > 50 && spans.iter().all(|it| it["kind"] == "span"));
    for table in &tables {
        succeed(command("mv", "").arg(table).arg(&away), "");
    }
    campaign.start(0);
    std::thread::sleep(Duration::from_secs(1));
    campaign.stop(0);
    for table in &tables {
        std::fs::copy(away.join(table.file_name().unwrap()), table).unwrap();
    }
    campaign.start(0);
    campaign.nodes.await_health(current());

    campaign.disks.as_ref().unwrap()[0].fill();
    let before = allocated_size(&shared);
    // Too few for a copy to be worth it, even with space.
    campaign.trim_logs(90..100);
    eventually("the trimmed logs' parts are freed", || {
        allocated_size(&shared) < before - JOURNAL_FILE_SIZE / 12
    });
    campaign.workload.log_count = 90;
    campaign.check(0);
}

#[test]
fn the_next_replacement_file_is_filled_once_the_journal_is_copied() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--shards 1 --logs log-0");
    let path = |name: &str| nodes.dirs[0].join(name);
    // A second name makes the node replace a file, as if it were shared.
    skip_journal_fill(&nodes.dirs[0]);
    for name in ["journal-1", "journal-2"] {
        std::fs::hard_link(path(name), home.path().join(name)).unwrap();
    }
    let _served = start(command(current(), "serve --spin never").arg(&nodes.dirs[0]));
    // Blocks that are only allocated count as a hole.
    let written_size = |name| {
        let file = std::fs::File::open(path(name)).unwrap();
        rustix::fs::seek(file, SeekFrom::Hole(0)).unwrap()
    };
    let unwritten = written_size("journal-2.next");
    let burst = Workload { log_count: 1, record_size: 64 << 10, record_count: 400, watched: "" };
    block_on(burst.append(nodes.addresses.clone(), 0..burst.record_count));
    eventually("the replacement is filled", || written_size("journal-1.next") == JOURNAL_FILE_SIZE);
    assert_eq!(written_size("journal-2.next"), unwritten);
}

#[test]
fn small_writes_of_many_logs_share_packs() {
    let mut campaign = Campaign::run(Workload {
        log_count: 1_000,
        record_size: 4 << 10,
        record_count: 6,
        watched: "packs",
    });
    campaign.repair("");
    campaign.trim();
    eventually("trimming deletes the packs", || {
        (0..3).all(|node| campaign.files(node, "").len() <= 1)
    });
}
