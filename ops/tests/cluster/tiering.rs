//! Tiered storage, in a directory and in an S3 server. `kafka::transactions::tiering` has Kafka's clients.

mod administration;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ringwood_testing::file_system::file_systems;
use ringwood_testing::http::scrape;
use ringwood_testing::{
    Fleet, Served, command, current, eventually, pid_of, skip, skip_journal_fill, start, stderr,
    succeed, tempdir, unused_address,
};
use rustix::process::{Signal, kill_process};

use crate::backup::stores::{Location, S3};
use crate::full_disk::Mounted;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const TIERED: &str = "--tier --local-retain-for 0s";

/// While it lives, every request to the directory fails.
pub(crate) struct Outage(PathBuf);

impl Outage {
    pub(crate) fn of(dir: &Path) -> Self {
        std::fs::rename(dir, dir.with_extension("away")).unwrap();
        // An upload in progress creates the directory again.
        while std::fs::write(dir, "").is_err() {
            _ = std::fs::remove_dir_all(dir);
        }
        Self(dir.into())
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        let (away, flags) = (self.0.with_extension("away"), rustix::fs::RenameFlags::EXCHANGE);
        _ = rustix::fs::renameat_with(rustix::fs::CWD, &away, rustix::fs::CWD, &self.0, flags);
        _ = std::fs::remove_file(away);
    }
}

/// Points a link at a directory, in one step.
pub(crate) fn point(link: &Path, target: &Path) {
    let new = link.with_extension("new");
    std::fs::create_dir_all(target).unwrap();
    std::os::unix::fs::symlink(target, &new).unwrap();
    std::fs::rename(new, link).unwrap();
}

/// `cp` fails if a running node deletes a file meanwhile, so it is repeated.
pub(crate) fn copy(from: &Path, to: &Path) {
    let run = || command("cp", "-aT").args([from, to]).status().unwrap();
    eventually("the folder is copied", || run().success());
}

/// Puts a snapshot's contents back. The directory keeps its inode, as on a cloned machine.
pub(crate) fn roll_back(dir: &Path, snapshot: &Path) {
    let delete = ["-mindepth", "1", "-delete"];
    succeed(command("find", "-H").arg(dir).args(delete), "");
    copy(&snapshot.join("."), &dir.join("."));
}

pub(crate) fn await_waiting_deletions(fleet: &Fleet) {
    fleet.await_overview("deletions wait", |it| it.archive_waiting.is_some_and(|it| it.1 > 0));
}

#[track_caller]
fn await_failure(fleet: &Fleet, args: &str, cause: &str) {
    eventually(cause, || stderr(&fleet.output(&format!("{args} --timeout 1s"))).contains(cause));
}

fn objects(location: &dyn Location, root: &str) -> Vec<String> {
    Vec::from_iter(location.list(root).into_iter().filter(|it| it.contains("/logs/")))
}

fn serve(fleet: &mut Fleet, name: &str, s3: &S3) {
    skip_journal_fill(&fleet.dir(name));
    let mut command = fleet.command(&format!("serve {name} --spin never"));
    let node = start(command.envs(s3.environment()));
    fleet.running.insert(name.into(), node);
}

fn serve_all(fleet: &mut Fleet, s3: &S3) {
    NODES.into_iter().for_each(|name| serve(fleet, name, s3));
    fleet.await_health();
    fleet.set_archive(s3.url());
}

#[test]
#[ignore = "writes 30 GB; `.ci/soak storage` runs it"]
fn a_log_of_ten_times_the_disks_is_whole_after_kills_and_an_outage_that_fills_them() {
    const DISK_SIZE: u64 = 480 << 20;
    const COUNT: u64 = 10 * DISK_SIZE / (256 << 10);
    let record = |number: u64| number.to_le_bytes().repeat(32 << 10);
    let home = tempdir();
    let Some(s3) = S3::start(home.path()) else {
        return skip("needs SeaweedFS: put `weed` on the PATH");
    };
    let fleet = Fleet::init(3, "--logs a --shards 1");
    let Some(mut cluster) = Mounted::new(fleet, &NODES, DISK_SIZE) else {
        return skip("needs root and loop devices");
    };
    let (fleet, runtime) = (&mut cluster.fleet, tokio::runtime::Runtime::new().unwrap());
    serve_all(fleet, &s3);
    fleet.change("log alter a --tier --local-retain-size 32MiB");
    let client = runtime.block_on(fleet.client());
    let writer = runtime.spawn(async move {
        for first in (0..COUNT).step_by(16) {
            let mut pending = Vec::new();
            for number in first..first + 16 {
                pending.push((number, client.enqueue("a", record(number)).await));
            }
            for (number, outcome) in pending {
                let outcome = outcome.await;
                assert_eq!(outcome.offset(), Some(number), "{outcome}");
            }
        }
    });
    for (round, name) in NODES.iter().cycle().enumerate() {
        std::thread::sleep(Duration::from_secs(4));
        if writer.is_finished() {
            assert!(round > 1, "the outage came too late");
            break;
        } else if round == 1 {
            kill_process(pid_of(&s3.server.0), Signal::STOP).unwrap();
            fleet.await_alarm("disk full");
            // One log can reach the limit of its backlog before the journal is full.
            let end = || fleet.json("log describe a")["end_offset"].clone();
            eventually("the appends stop", || {
                let before = end();
                std::thread::sleep(Duration::from_secs(2));
                before.is_string() && end() == before
            });
        }
        fleet.kill(name);
        serve(fleet, name, &s3);
        kill_process(pid_of(&s3.server.0), Signal::CONT).unwrap();
    }
    runtime.block_on(async {
        writer.await.unwrap();
        let mut tail = fleet.client().await.tail("a", 0);
        for number in 0..COUNT {
            assert!(tail.next().await.unwrap().bytes == record(number));
        }
    });
    fleet.run("log delete a --yes");
    eventually("no object stays", || objects(&s3, "").is_empty());
}

#[test]
fn records_in_s3_outlast_an_outage_and_a_replacement_until_they_expire() {
    let home = tempdir();
    let Some(s3) = S3::start(home.path()) else {
        return skip("needs SeaweedFS: put `weed` on the PATH");
    };
    let mut fleet = Fleet::init(3, "--logs a --shards 1");
    serve_all(&mut fleet, &s3);
    fleet.change(&format!("log alter a {TIERED} --max-record-size 4MiB"));
    let mut expected = String::new();
    let mut append = |fleet: &Fleet, line: &str, count: usize| {
        let lines = String::from_iter((0..count).map(|it| format!("{it}{line}\n")));
        fleet.feed("append a", &lines);
        expected += &lines;
        expected.clone()
    };
    append(&fleet, &"x".repeat(3 << 20), 2);
    fleet.await_eviction("a");

    kill_process(pid_of(&s3.server.0), Signal::STOP).unwrap();
    let mut tail = fleet.command("tail a --from 2 --count 2");
    let mut tail = Served(tail.stdout(Stdio::null()).spawn().unwrap());
    fleet.await_alarm("archive unavailable");
    append(&fleet, "during the outage", 2);
    eventually("a reader at the end gets new records", || {
        tail.0.try_wait().unwrap().is_some_and(|it| it.success())
    });
    await_failure(&fleet, "read a", "the archive does not answer");
    assert_eq!(fleet.run("read a --from 2").lines().count(), 2);
    let leader = fleet.leader_of("a");
    fleet.register("n4", "");
    serve(&mut fleet, "n4", &s3);
    fleet.kill(&leader);
    kill_process(pid_of(&s3.server.0), Signal::CONT).unwrap();
    let expected = append(&fleet, "after it", 3);
    fleet.await_eviction("a");
    eventually("the replacement starts", || {
        fleet.succeeds(&format!("member replace {leader} n4 --yes"))
    });
    eventually("n4 leads", || fleet.succeeds("leader transfer a n4 --yes"));
    assert!(fleet.run("read a") == expected);
    assert!(
        fleet
            .dir("n4")
            .list("log-1")
            .iter()
            .all(|it| { fleet.dir("n4").join(it).metadata().is_ok_and(|it| it.len() < 1 << 20) })
    );
    assert!(fleet.run("log list").contains("0B local, 6"), "{}", fleet.run("log list"));

    fleet.run("log alter a --retain-size 1KB --retain-for 1s --yes");
    eventually("the objects expire", || objects(&s3, "").is_empty());
    assert_eq!(fleet.json("log describe a")["first_offset"], "7");
}

#[test]
fn a_directory_whose_writes_hang_raises_the_alarm_and_loses_nothing() {
    let home = tempdir();
    let Some(file_systems) = file_systems(home.path(), 1) else {
        return;
    };
    let fleet = Fleet::start(1, "--logs a --shards 1");
    fleet.set_archive(home.path().join("node-1/archive").display());
    fleet.change(&format!("log alter a {TIERED}"));
    fleet.feed("append a", "before\n");
    fleet.await_eviction("a");

    let backup = format!("backup create {}/node-1/backup", home.path().display());
    fleet.run(&backup);
    let mut backup = fleet.command(&format!("{backup} --timeout 5s"));
    let frozen = file_systems[0].freeze();
    fleet.feed("append a", "during\n");
    let mut backup = backup.stderr(Stdio::piped()).spawn().unwrap();
    // The kernel ends the process only after the thaw.
    let mut lines = BufReader::new(backup.stderr.take().unwrap()).lines();
    let message = std::thread::spawn(move || lines.next().unwrap().unwrap());
    fleet.await_alarm("is slow or does not answer");
    eventually("the backup gives up", || message.is_finished());
    drop(frozen);
    assert_eq!(backup.wait().unwrap().code(), Some(5));
    assert!(message.join().unwrap().contains("no answer"));
    fleet.await_eviction("a");
    assert_eq!(fleet.run("read a"), "before\nduring\n");
}

#[test]
fn damage_is_reported_and_no_other_cluster_changes_the_archive() {
    let (mut fleet, http) = (Fleet::init(1, "--logs a,b --shards 2"), unused_address());
    let archive = fleet.dir("archive");
    let set = format!("cluster set --archive {}/", archive.url());
    fleet.serve("n1", "");
    fleet.fails(5, "log alter a --tier", "no archive");
    fleet.fails(2, "cluster set --archive archive", "relative");
    fleet.fails(5, "cluster set --archive /dev/null/x", "n1 cannot use the archive");
    eventually("the probe passes", || fleet.succeeds(&set));
    fleet.run(&format!("log alter a b {TIERED}"));
    fleet.fails(5, "log alter a --compact --yes", "both tiered and compacted");
    fleet.fails(5, &format!("{set}other"), "is uploading");
    let archive_line = |fleet: &Fleet, log: &str, line: &str| {
        fleet.feed(&format!("append {log} --timestamp {line}h"), &format!("{line}\n"));
        fleet.await_eviction(log);
    };
    fleet.feed("append b", "b\n");
    ["9", "6", "3"].into_iter().for_each(|line| archive_line(&fleet, "a", line));
    assert_eq!(fleet.run("read a --since 7h"), "6\n3\n");
    fleet.binary = current().into();

    fleet.kill("n1");
    copy(&fleet.dir("n1"), &fleet.dir("copy"));
    let middle = &objects(&archive, ".")[1];
    archive.change(middle, &|bytes| bytes[99] ^= 1);
    fleet.serve("n1", &format!("--http {http}"));
    await_failure(&fleet, "read a", "corrupt");
    fleet.await_alarm("offsets 1 to 1 of log a");
    assert_eq!(scrape(&http)["archive_damaged_logs"], 1.0);
    assert_eq!(fleet.run("read a --from 2"), "3\n");
    archive.change(middle, &|bytes| bytes[99] ^= 1);
    archive_line(&fleet, "a", "2");
    fleet.await_health();
    fleet.run("backup create backup");

    // A restored cluster has its own folder, and a copy of the directory may only read.
    let own = objects(&archive, ".");
    let mut restored = Fleet::restore(&fleet.dir("backup").url(), &[unused_address()], "--defer a");
    restored.serve("n1", "");
    restored.await_health();
    restored.run(&format!("backup restore-log {} a", fleet.dir("backup").url()));
    eventually("the probe passes", || restored.succeeds(&set));
    restored.await_eviction("a");
    assert_eq!(restored.run("read a"), "9\n6\n3\n2\n");
    restored.run("log delete a b --yes");
    eventually("its objects are deleted", || objects(&archive, ".") == own);
    drop(restored);
    fleet.destroy("n1");
    std::fs::rename(fleet.dir("copy"), fleet.dir("n1")).unwrap();
    fleet.serve("n1", "");
    fleet.feed("append a", "other\n");
    fleet.run("log trim a --before 1 --yes");
    fleet.run("log delete b --yes");
    fleet.await_alarm("another copy of this cluster");
    assert_eq!(objects(&archive, "."), own);
    fleet.run("cluster set --take-over-archive --yes");
    fleet.await_eviction("a");
    eventually("the garbage is deleted", || objects(&archive, ".").len() == 3);

    // The archive moves only to a whole copy.
    fleet.run("log alter a --tier=off");
    let (moved, last) = (fleet.dir("moved"), objects(&archive, ".").remove(2));
    copy(&archive, &moved);
    std::fs::remove_file(moved.join(&last)).unwrap();
    let set = format!("cluster set --archive {}", moved.url());
    await_failure(&fleet, &set, "moved lacks");
    std::fs::rename(archive.join(&last), moved.join(&last)).unwrap();
    eventually("it moves", || fleet.succeeds(&set));
    assert_eq!(fleet.run("read a"), "6\n3\nother\n");
}
