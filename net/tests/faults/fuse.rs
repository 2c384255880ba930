//! Real node processes on a FUSE disk that fails, stalls, fills up, ignores syncs or is slow. Some
//! tests inject several faults into one cluster, because creating three journals takes longer than
//! most faults.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use ringwood_core::frame::client::{GroupStatus, Status};
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_net::client::Client;
use ringwood_net::config::Identity;
use ringwood_net::{Node, NodeFailure};
use ringwood_testing::wire::{Answer, Wire};
use ringwood_testing::{HANG_TIMEOUT, eventually, tempdir, wait_for};

use crate::faults::{Effect, Failure, IgnoredSyncs, Kept, Request};
use crate::fuse_disk::FuseDisk;
use crate::load::Load;
use crate::processes::{Processes, init_cluster};

mod kills;

/// Pause between a producer's appends. These tests are about faults, so the load is light.
const PAUSE: Duration = Duration::from_millis(2);

/// Tests the FUSE disk itself, on which the other tests rely.
#[test]
fn a_power_cut_reverts_exactly_the_unsynced_changes() {
    let dir = tempdir();
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    let home = disk.home();
    std::fs::create_dir(&home).unwrap();
    let sync = |path: &std::path::Path| File::open(path).and_then(|at| at.sync_all());
    sync(home.parent().unwrap()).unwrap();
    let open = |name: &str| {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        options.custom_flags(libc::O_DIRECT);
        options.open(home.join(name)).unwrap()
    };
    let file = open("file");
    // Use direct writes of whole sectors, as a node does.
    let mut buffer = vec![0_u8; 3 * 4096];
    let skip = buffer.as_ptr().align_offset(4096);
    let sector = &mut buffer[skip..skip + 4096];
    let mut write = |position: u64, byte: u8, is_durable: bool| {
        sector.fill(byte);
        let flags = match is_durable {
            true => rustix::io::ReadWriteFlags::DSYNC,
            false => rustix::io::ReadWriteFlags::empty(),
        };
        let piece = [std::io::IoSlice::new(sector)];
        rustix::io::pwritev2(&file, &piece, position, flags)
    };
    assert_eq!(write(0, 1, true), Ok(4096));
    assert_eq!(write(4096, 2, false), Ok(4096));
    file.sync_data().unwrap();
    sync(&home).unwrap();
    let (named, lost) = (open("named"), open("lost"));
    drop((named, lost));
    std::fs::rename(home.join("named"), home.join("renamed")).unwrap();
    sync(&home).unwrap();
    std::fs::remove_file(home.join("lost")).unwrap();
    // Neither write becomes durable, although the second one's syncs report success.
    assert_eq!(write(0, 3, false), Ok(4096));
    disk.faults.ignore_syncs(IgnoredSyncs::Of("file"));
    assert_eq!(write(8192, 4, true), Ok(4096));
    file.sync_all().unwrap();
    assert_eq!(disk.faults.ignored_sync_count(), 2);
    open("late");
    assert_eq!(disk.faults.cut_power(Kept::Nothing), 4);
    assert_eq!(write(0, 5, false), Err(rustix::io::Errno::IO));
    disk.faults.restore_power();

    let mut names: Vec<_> =
        std::fs::read_dir(&home).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["file", "lost", "renamed"]);
    let found = std::fs::read(home.join("file")).unwrap();
    assert_eq!(found, [[1; 4096], [2; 4096]].concat());

    // One request fails, and later requests on that file are recorded.
    disk.faults.fail(Failure {
        request: Request::Sync,
        prefix: "file",
        skip_count: 1,
        effect: Effect::Fails(libc::EIO),
    });
    assert_eq!(write(0, 6, true), Ok(4096));
    assert_eq!(write(4096, 6, true), Err(rustix::io::Errno::IO));
    assert_eq!(write(4096, 7, true), Ok(4096));
    let again = vec![(Request::Write, Some(4096)), (Request::Sync, Some(4096))];
    assert_eq!(disk.faults.failed(), Some(((Request::Sync, Some(4096)), again)));
    disk.faults.fill(true);
    assert_eq!(write(8192, 8, false), Err(rustix::io::Errno::NOSPC));
    assert_eq!(write(0, 8, false), Ok(4096));
    let found = std::fs::read(home.join("file")).unwrap();
    assert_eq!(found, [[8; 4096], [7; 4096]].concat());
}

/// If `init` synced only its files, a power cut could lose the whole directory.
#[test]
fn an_initialised_directory_survives_a_power_cut() {
    let dir = tempdir();
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    // `init` has to create two levels of directories.
    let home = disk.home().join("deeper");
    init_cluster(std::slice::from_ref(&home));
    assert_eq!(disk.faults.cut_power(Kept::Nothing), 0, "all was synced");
    disk.faults.restore_power();
    Identity::read(&home).unwrap();
}

/// The position of the node on the faulty disk.
const FAULTY: usize = 0;
const GROUP: u32 = 1;

/// Codes of a replica's state.
const LEADER: u8 = 1;
const UNSURE: u8 = 5;

/// Three nodes, one of them on a FUSE disk with injectable faults.
struct Nodes {
    processes: Processes,
    disk: FuseDisk,
    endpoints: Vec<String>,
    _dir: tempfile::TempDir,
}

impl Nodes {
    fn start() -> Option<Self> {
        let dir = tempdir();
        let disk = FuseDisk::mount(dir.path())?;
        let mut homes = vec![disk.home()];
        homes.extend([2, 3].map(|number| dir.path().join(format!("node-{number}"))));
        let endpoints = init_cluster(&homes);
        let nodes = Self { processes: Processes::start(homes), disk, endpoints, _dir: dir };
        wait_for("leader", || nodes.leader());
        Some(nodes)
    }

    /// A node's status, if it is running.
    fn status(&self, position: usize) -> Option<Status> {
        Wire::try_greet(&self.endpoints[position])?.try_status()
    }

    fn group(&self, position: usize) -> Option<GroupStatus> {
        self.status(position)?.groups.first().copied()
    }

    fn alarms(&self, position: usize) -> Vec<String> {
        let alarms = self.status(position).map_or(Vec::new(), |status| status.alarms);
        let text = |alarm: Vec<u8>| String::from_utf8(alarm).unwrap();
        alarms.into_iter().map(text).collect()
    }

    /// The position and term of the leader with the highest term.
    fn leader(&self) -> Option<(usize, u64)> {
        let groups = (0..3).filter_map(|position| Some((position, self.group(position)?)));
        let leaders = groups.filter(|(_, group)| group.state == LEADER);
        let latest = leaders.max_by_key(|(_, group)| group.term);
        latest.map(|(position, group)| (position, group.term))
    }

    fn move_leader(&self, to: usize) {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let client = Client::builder().endpoints(self.endpoints.clone()).connect();
        let client = runtime.block_on(client).unwrap();
        let name = format!("node-{}", to + 1);
        wait_for("the leader transfer", || {
            // The transfer may be refused while the target lags.
            let _ = runtime.block_on(client.transfer_leadership("log-0", &name));
            self.leader().filter(|(position, _)| *position == to)
        });
        runtime.block_on(client.close());
    }

    /// Waits until the faulty node has every acknowledged record, is not unsure, and has no alarms.
    fn wait_until_caught_up(&self, load: &Load) {
        self.wait_until_it_has(|| load.acknowledged_end());
    }

    fn wait_until_it_has(&self, end: impl Fn() -> u64) {
        let started = Instant::now();
        loop {
            let end = end();
            let (group, alarms) = (self.group(FAULTY), self.alarms(FAULTY));
            let has_all = |group: &GroupStatus| group.end_offset >= end && group.state != UNSURE;
            if group.as_ref().is_some_and(has_all) && alarms.is_empty() {
                return;
            }
            let elapsed = started.elapsed();
            assert!(elapsed < HANG_TIMEOUT, "{end} expected: {group:?}, {alarms:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Fails one journal request. The node must exit while the others continue, and must catch
/// up after a restart.
fn fail_and_restart(nodes: &mut Nodes, load: &Load, failure: Failure, cause: &str) {
    let before = nodes.processes.stderr(FAULTY).len();
    nodes.disk.faults.fail(failure);
    let ((_, at), _) = wait_for("fault", || nodes.disk.faults.failed());
    let code = nodes.processes.wait_for_exit(FAULTY);
    let stderr = nodes.processes.stderr(FAULTY).split_off(before);
    let (_, after) = nodes.disk.faults.failed().unwrap();

    assert_eq!(code, Some(1), "{stderr}");

    assert!(stderr.contains("a write to ") && stderr.contains(cause), "{stderr}");
    assert!(stderr.contains("/fuse/node/journal-"), "{stderr}");
    // The failed request must not be retried. One more write and its sync may have been in flight.
    assert!(after.len() <= 2, "{after:?}");
    let is_retry = |(_, position): &(Request, Option<u64>)| at.is_some() && *position == at;
    assert!(!after.iter().any(is_retry), "{after:?}");
    load.wait_for_progress();
    nodes.processes.restart(FAULTY);
    nodes.wait_until_caught_up(load);
}

#[test]
fn a_failed_write_or_sync_stops_the_node_but_a_slow_one_does_not() {
    let Some(mut nodes) = Nodes::start() else {
        return;
    };
    let load = Load::paced(nodes.endpoints.clone(), PAUSE);
    let journal = |request, skip_count, errno| Failure {
        request,
        prefix: "journal-",
        skip_count,
        effect: Effect::Fails(errno),
    };
    nodes.move_leader(FAULTY);
    let failure = journal(Request::Sync, 1_000, libc::EIO);
    fail_and_restart(&mut nodes, &load, failure, "an input/output error");
    nodes.move_leader(1);
    let failure = journal(Request::Write, 100, libc::EIO);
    fail_and_restart(&mut nodes, &load, failure, "an input/output error");
    // The journal is preallocated, so `ENOSPC` there is a disk fault and is fatal too.
    let failure = journal(Request::Write, 100, libc::ENOSPC);
    fail_and_restart(&mut nodes, &load, failure, "no space left");
    nodes.move_leader(1);
    slow_down_follower(&nodes, &load);
    println!("{}", load.check());
}

#[derive(Default)]
struct ReadCounts {
    served: AtomicU32,
    refused: AtomicU32,
}

/// Reads from one node until `stop` is disconnected, and checks that each reply includes everything
/// acknowledged before the request.
fn check_reads(endpoint: &str, load: &Load, counts: &ReadCounts, stop: &Receiver<()>) {
    let mut wire = Wire::greet(endpoint);
    while stop.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        let end = load.acknowledged_end();
        wire.fetch(GROUP, end - 1, ReadMode::Linearizable);
        match wire.receive() {
            Answer::Fetch(reply, found) if reply.outcome == FetchOutcome::Ok as u8 => {
                assert!(reply.end_offset >= end, "stale: {reply:?}, acknowledged {end}");
                // The returned block may start before the requested offset.
                let is_returned = found.records.iter().any(|(at, _)| *at == end - 1);
                assert!(is_returned, "{reply:?}, acknowledged {end}");
                counts.served.fetch_add(1, Ordering::Relaxed);
            }
            Answer::Fetch(..) => {
                counts.refused.fetch_add(1, Ordering::Relaxed);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_leader_with_a_stalled_disk_is_replaced_and_serves_no_stale_reads() {
    let Some(nodes) = Nodes::start() else {
        return;
    };
    nodes.move_leader(FAULTY);
    let load = Load::paced(nodes.endpoints.clone(), PAUSE);
    load.wait_for_progress();
    let started = Instant::now();
    let counts = ReadCounts::default();
    std::thread::scope(|scope| {
        // The reader stops when `_running` is dropped, also by a panic.
        let (_running, stop) = channel();
        let (endpoint, load, counts) = (&nodes.endpoints[FAULTY], &load, &counts);
        scope.spawn(move || check_reads(endpoint, load, counts, &stop));
        // A stall is detected relative to the followers' latency, which the leader measures first.
        while started.elapsed() < Duration::from_secs(5) {
            load.wait_for_progress();
        }
        eventually("reads from the leader", || counts.served.load(Ordering::Relaxed) > 100);
        let (old, term) = nodes.leader().unwrap();
        assert_eq!(old, FAULTY, "leadership moved without a stall");
        nodes.disk.faults.stall(true);
        let (_, new_term) = wait_for("another leader", || {
            nodes.leader().filter(|(position, _)| *position != FAULTY)
        });
        assert!(new_term > term);
        load.wait_for_progress();
        eventually("refused reads", || counts.refused.load(Ordering::Relaxed) > 100);
        eventually("the stall alarm", || {
            nodes.alarms(FAULTY).iter().any(|alarm| alarm.starts_with("disk stalls"))
        });
        nodes.disk.faults.stall(false);
        nodes.wait_until_caught_up(load);
        let group = nodes.group(FAULTY).unwrap();
        assert!(group.term >= new_term, "{group:?}");
        for _ in 0..3 {
            load.wait_for_progress();
        }
    });
    println!("{}", load.check());
}

/// Delays each of a follower's writes by 20 to 200 ms. Appends must continue without an election.
fn slow_down_follower(nodes: &Nodes, load: &Load) {
    load.wait_for_progress();
    let before = nodes.leader();
    nodes.disk.faults.delay(20..200);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(4) {
        load.wait_for_progress();
        assert_eq!(nodes.leader(), before, "the slow follower caused an election");
    }

    nodes.disk.faults.delay(0..0);
    nodes.wait_until_caught_up(load);
    assert_eq!(nodes.leader(), before, "the slow follower caused an election");
}

impl Nodes {
    /// Cuts the disk's power, kills the node and restores power. Returns the number of lost
    /// changes.
    fn cut_power(&mut self, kept: Kept) -> usize {
        let lost_count = self.disk.faults.cut_power(kept);
        self.processes.kill_if_running(FAULTY);
        self.disk.faults.restore_power();
        lost_count
    }
}

#[test]
fn power_cuts_lose_nothing_even_if_one_disk_ignores_syncs() {
    let Some(mut nodes) = Nodes::start() else {
        return;
    };
    let load = Load::paced(nodes.endpoints.clone(), PAUSE);

    // First a disk that honours syncs, but may lose any unsynced write or directory change.
    for kept in [Kept::Nothing, Kept::Some, Kept::Nothing] {
        load.wait_for_progress();
        let lost_count = nodes.cut_power(kept);
        println!("{lost_count} changes were not synced");
        nodes.processes.restart(FAULTY);
        nodes.wait_until_caught_up(&load);
    }
    lose_all(&mut nodes, &load);
    lose_some(&mut nodes, &load);
    println!("{}", load.check());
}

/// The disk ignores all syncs, and then loses every change since, leaving no local evidence. The
/// node must learn of the loss from its peers, which remember its durable LSN.
fn lose_all(nodes: &mut Nodes, load: &Load) {
    nodes.move_leader(1);
    nodes.disk.faults.ignore_syncs(IgnoredSyncs::Of(""));
    for _ in 0..5 {
        load.wait_for_progress();
    }
    let ignored_sync_count = nodes.disk.faults.ignored_sync_count();
    let lost_count = nodes.cut_power(Kept::Nothing);
    println!("{lost_count} changes lost after {ignored_sync_count} ignored syncs");
    assert!(lost_count > 100 && ignored_sync_count > 100);
    nodes.processes.kill(1);
    nodes.processes.restart(FAULTY);
    await_repair_by_old_leader(nodes, load);
}

/// The disk ignores journal syncs and loses random flushes, as a drive's cache would. The surviving
/// flushes record the lost ones as durable, so the node detects the loss and does not vote until it
/// is repaired.
fn lose_some(nodes: &mut Nodes, load: &Load) {
    nodes.move_leader(1);
    nodes.disk.faults.ignore_syncs(IgnoredSyncs::Of("journal-"));
    for _ in 0..5 {
        load.wait_for_progress();
    }
    let lost_count = nodes.cut_power(Kept::Some);
    println!("{lost_count} random changes lost");
    assert!(lost_count > 100);
    for position in [1, 2] {
        nodes.processes.kill(position);
    }
    nodes.processes.restart(FAULTY);
    nodes.processes.restart(2);
    await_repair_by_old_leader(nodes, load);
}

/// The unsure node and one peer form a majority, but must elect no leader until the old one
/// returns.
fn await_repair_by_old_leader(nodes: &mut Nodes, load: &Load) {
    let unsure = || nodes.group(FAULTY).filter(|group| group.state == UNSURE);
    wait_for("the unsure state", unsure);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(3) {
        assert_eq!(nodes.leader(), None, "an unsure replica helped to elect a leader");
        let alarms = nodes.alarms(FAULTY);
        let is_expected = |alarm: &String| alarm.contains("this replica is unsure");
        assert!(alarms.iter().any(is_expected), "{alarms:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    nodes.processes.restart(1);
    load.wait_for_progress();
    nodes.wait_until_caught_up(load);
}

/// The record that `append_until` appends at `offset`.
fn large_record(offset: u64) -> Vec<u8> {
    vec![offset as u8; 300_000]
}

/// Appends records until `is_enough` returns true, retrying refused ones.
#[track_caller]
fn append_until(nodes: &Nodes, next: &mut u64, mut is_enough: impl FnMut(u64) -> bool) {
    let started = Instant::now();
    while !is_enough(*next) {
        assert!(started.elapsed() < HANG_TIMEOUT, "timed out after {next} records");
        let Some((leader, _)) = nodes.leader() else {
            continue;
        };
        let Some(mut wire) = Wire::try_greet(&nodes.endpoints[leader]) else {
            continue;
        };
        wire.append(GROUP, 5, *next, &[&large_record(*next)]);
        if let Answer::Append(reply) = wire.receive() {
            *next += u64::from(reply.outcome == 1);
        }
    }
}

/// The file names of a log's first two segments.
const FIRST: &str = "segment-00000000";
const SECOND: &str = "segment-00000001";

/// Injects `ENOSPC` at each step of creating a segment. Appends must continue, and the segment's
/// data and directory entry must then survive a power cut.
#[test]
fn a_node_survives_a_full_disk_during_a_roll_a_vote_and_a_catch_up() {
    let Some(mut nodes) = Nodes::start() else {
        return;
    };
    nodes.move_leader(FAULTY);
    let mut next = 0;
    let steps = [
        (Request::Make, "log-1"),
        (Request::Make, FIRST),
        (Request::Sync, FIRST),
        (Request::Sync, "log-1"),
        (Request::Write, FIRST),
        (Request::Sync, FIRST),
        // These two happen once the first segment reaches 64 MiB.
        (Request::Make, SECOND),
        (Request::Sync, SECOND),
    ];
    for (request, prefix) in steps {
        nodes.disk.faults.fail(Failure {
            request,
            prefix,
            skip_count: 0,
            // A retry that succeeded would end the alarm before the test has seen it.
            effect: Effect::LacksSpace,
        });
        append_until(&nodes, &mut next, |_| nodes.disk.faults.failed().is_some());
        // On a slow disk the journal may be full by then as well.
        let expected = "disk full: segments cannot grow; free disk space or trim a log".to_owned();
        let what = format!("alarm for {request:?} of {prefix}");
        eventually(&what, || nodes.alarms(FAULTY).contains(&expected));
    }
    nodes.disk.faults.end_failure();
    let end = next + 20;
    append_until(&nodes, &mut next, |next| next == end);
    wait_for("recovery", || nodes.alarms(FAULTY).is_empty().then_some(()));
    let segment = nodes.disk.home().join("log-1").join(SECOND);
    // The node writes a segment in several pieces and then syncs once. Wait for that sync before
    // cutting power.
    let size = wait_for("sync of the segment", || {
        let size = std::fs::metadata(&segment).unwrap().len();
        (size > 1 << 20 && nodes.disk.faults.is_synced(SECOND)).then_some(size)
    });
    nodes.cut_power(Kept::Nothing);
    let left = std::fs::metadata(&segment).expect("the directory entry is durable").len();
    assert!(left >= size, "only {left} of {size} synced bytes survived");
    nodes.processes.restart(FAULTY);

    // A leader refuses appends once 96 MiB wait for a full disk, so the earlier backlog must shrink first.
    let log = nodes.disk.home().join("log-1");
    let segments = || -> u64 {
        let files = std::fs::read_dir(&log).unwrap();
        let sizes = files.map(|file| file?.metadata().map(|file| file.len()));
        sizes.sum::<std::io::Result<_>>().unwrap()
    };
    let appended = next * large_record(0).len() as u64;
    eventually("the segments catch up", || segments() + (70 << 20) > appended);

    // The disk is full when the leader dies. The node must still vote and accept blocks into its
    // journal.
    nodes.move_leader(1);
    nodes.disk.faults.fill(true);
    let is_full = || nodes.alarms(FAULTY).iter().any(|alarm| alarm.starts_with("disk full"));
    append_until(&nodes, &mut next, |_| is_full());
    let left = segments();
    nodes.processes.kill(1);
    let end = next + 10;
    append_until(&nodes, &mut next, |next| next == end);

    // The disk is still full while the node restarts and catches up.
    nodes.processes.restart(1);
    nodes.processes.kill(FAULTY);
    let end = next + 30;
    append_until(&nodes, &mut next, |next| next == end);
    nodes.processes.restart(FAULTY);
    wait_for("the catch-up on a full disk", || {
        let group = nodes.group(FAULTY)?;
        (group.end_offset == next).then_some(())
    });
    // Recovery cuts a segment back to its last checkpoint, so it may have shrunk.
    assert!(segments() <= left, "a segment grew on a full disk");
    nodes.disk.faults.fill(false);
    wait_for("recovery", || (nodes.alarms(FAULTY).is_empty() && segments() > left).then_some(()));
    // All segment data that the journal's checkpoints cover must have survived the power cut.
    let status = nodes.status(FAULTY).unwrap();
    assert_eq!(status.damage_found, 0);
}

/// A starting node syncs the recovered journal before relying on it. If the disk stalls then,
/// neither `start` nor `stop` may hang.
#[test]
fn a_node_whose_disk_stalls_at_startup_can_be_stopped() {
    let dir = tempdir();
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    init_cluster(&[disk.home()]);
    let start = || Node::builder(disk.home()).start().unwrap();
    let first = start();
    wait_for("a handshake", || Wire::try_greet(&first.address().to_string()));
    first.stop().unwrap();
    disk.faults.stall_files(Some("journal-"));
    let second = start();
    eventually("a blocked request", || disk.faults.has_blocked());
    let stopped = second.stop();
    assert!(matches!(stopped, Err(NodeFailure::Stuck)), "{stopped:?}");

    disk.faults.stall_files(None);
    // The stuck thread now exits by itself and unlocks the directory.
    let third = wait_for("a start", || Node::builder(disk.home()).start().ok());
    third.stop().unwrap();
}

/// One sector of a segment is unreadable, and there is no other replica. Only that record is lost.
#[test]
fn an_unreadable_sector_loses_only_one_record() {
    const RECORD_COUNT: u64 = 120;
    let dir = tempdir();
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    let endpoint = init_cluster(&[disk.home()]).remove(0);
    let start = || Node::builder(disk.home()).start().unwrap();
    let connect = || wait_for("a handshake", || Wire::try_greet(&endpoint));
    let record = |number: u64| vec![number as u8; 50_000];
    let first = start();
    let mut wire = connect();
    for number in 0..RECORD_COUNT {
        wait_for("append", || {
            wire.append(GROUP, 5, number, &[&record(number)]);
            matches!(wire.receive(), Answer::Append(reply) if reply.outcome == 1).then_some(())
        });
    }
    let segment = disk.home().join("log-1").join(FIRST);
    // Without a checkpoint, the journal would serve the record. A segment write is at most 2 MiB, and starts
    // once the checkpoint of the previous one is durable.
    wait_for("segment", || {
        let size = std::fs::metadata(&segment).map_or(0, |at| at.len());
        (size > 3 << 20).then_some(())
    });
    // The restart empties the cache.
    first.stop().unwrap();
    disk.faults.make_unreadable(FIRST, 400_000);
    let second = start();
    let mut wire = connect();
    let mut is_returned = |number: &u64| {
        wire.fetch(GROUP, *number, ReadMode::Committed);
        let (reply, found) = wire.fetched();
        let mut records = found.records.into_iter();
        let found = records.find(|(at, _)| at == number);
        assert!(found.as_ref().is_none_or(|(_, found)| *found == record(*number)));
        reply.outcome == FetchOutcome::Ok as u8 && found.is_some()
    };
    wait_for("all other records to be readable", || {
        let readable = (0..RECORD_COUNT).filter(&mut is_returned).count() as u64;
        assert!(readable < RECORD_COUNT, "the unreadable record was returned");
        (readable + 1 == RECORD_COUNT).then_some(())
    });
    second.stop().unwrap();
}
