//! Real node processes on a FUSE disk that fails, stalls, fills up, ignores syncs or is slow. Some
//! tests inject several faults into one cluster, because creating three journals takes longer than
//! most faults.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringwood_core::frame::client::{GroupStatus, Status};
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_net::client::Client;
use ringwood_net::config::Identity;
use ringwood_net::{Node, NodeFailure};

use crate::faults::{Asked, Failure, Fate, Kept, Lie};
use crate::fuse_disk::FuseDisk;
use crate::load::Load;
use crate::processes::{Processes, make_homes};
use crate::wire::{Answer, Wire};

mod kills;

/// How long a disk stalls.
const STALL: Duration = Duration::from_secs(12);
/// Timeout for an expected condition.
const PATIENCE: Duration = Duration::from_secs(20);
/// Pause between a producer's appends. These tests are about faults, so the load is light.
const PAUSE: Duration = Duration::from_millis(2);

/// Tests the FUSE disk itself, on which the other tests rely.
#[test]
fn a_power_cut_reverts_exactly_the_unsynced_changes() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    let home = disk.home();
    std::fs::create_dir(&home).expect("it is mounted");
    let sync = |path: &std::path::Path| File::open(path).and_then(|at| at.sync_all());
    sync(home.parent().expect("the root")).expect("no fault");
    let open = |name: &str| {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        options.custom_flags(libc::O_DIRECT);
        options.open(home.join(name)).expect("no fault")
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
    file.sync_data().expect("no fault");
    sync(&home).expect("no fault");
    let (named, lost) = (open("named"), open("lost"));
    drop((named, lost));
    std::fs::rename(home.join("named"), home.join("renamed")).expect("no fault");
    sync(&home).expect("no fault");
    std::fs::remove_file(home.join("lost")).expect("no fault");
    // Neither write becomes durable, although the second one's syncs report success.
    assert_eq!(write(0, 3, false), Ok(4096));
    disk.faults.lie(Lie::About("file"));
    assert_eq!(write(8192, 4, true), Ok(4096));
    file.sync_all().expect("a lie");
    assert_eq!(disk.faults.lie_count(), 2);
    open("late");
    assert_eq!(disk.faults.cut_power(Kept::Nothing), 4);
    assert_eq!(write(0, 5, false), Err(rustix::io::Errno::IO));
    disk.faults.restore_power();

    let mut names: Vec<_> = std::fs::read_dir(&home)
        .expect("it is there")
        .map(|entry| entry.expect("readable").file_name())
        .collect();
    names.sort();
    assert_eq!(names, ["file", "lost", "renamed"]);
    let found = std::fs::read(home.join("file")).expect("it is there");
    assert_eq!(found, [[1; 4096], [2; 4096]].concat());

    // One request fails, and later requests on that file are recorded.
    disk.faults.fail(Failure {
        asked: Asked::Sync,
        of: "file",
        good_count: 1,
        fate: Fate::Fails(libc::EIO),
    });
    assert_eq!(write(0, 6, true), Ok(4096));
    assert_eq!(write(4096, 6, true), Err(rustix::io::Errno::IO));
    assert_eq!(write(4096, 7, true), Ok(4096));
    let again = vec![(Asked::Write, Some(4096)), (Asked::Sync, Some(4096))];
    assert_eq!(
        disk.faults.failed(),
        Some(((Asked::Sync, Some(4096)), again))
    );
    disk.faults.fill(true);
    assert_eq!(write(8192, 8, false), Err(rustix::io::Errno::NOSPC));
    assert_eq!(write(0, 8, false), Ok(4096));
    let found = std::fs::read(home.join("file")).expect("it is there");
    assert_eq!(found, [[8; 4096], [7; 4096]].concat());
}

/// If `init` synced only its files, a power cut could lose the whole directory.
#[test]
fn an_initialised_directory_survives_a_power_cut() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    // `init` has to create two levels of directories.
    let home = disk.home().join("deeper");
    make_homes(std::slice::from_ref(&home));
    assert_eq!(disk.faults.cut_power(Kept::Nothing), 0, "all was synced");
    disk.faults.restore_power();
    Identity::read(&home).expect("it is there");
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
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let disk = FuseDisk::mount(dir.path())?;
        let mut homes = vec![disk.home()];
        homes.extend([2, 3].map(|number| dir.path().join(format!("node-{number}"))));
        let endpoints = make_homes(&homes);
        let nodes = Self {
            processes: Processes::start(homes),
            disk,
            endpoints,
            _dir: dir,
        };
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
        let alarms = self
            .status(position)
            .map_or(Vec::new(), |status| status.alarms);
        let text = |alarm: Vec<u8>| String::from_utf8(alarm).expect("text");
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
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let client = Client::builder()
            .endpoints(self.endpoints.clone())
            .connect();
        let client = runtime.block_on(client).expect("it runs");
        let name = format!("node-{}", to + 1);
        wait_for("other leader", || {
            // The transfer may be refused while the target lags.
            let _ = runtime.block_on(client.transfer_leadership("log-0", &name));
            self.leader().filter(|(position, _)| *position == to)
        });
        runtime.block_on(client.close());
    }

    /// Waits until the faulty node has every acknowledged record, is not unsure, and has no alarms.
    fn wait_until_whole(&self, load: &Load) {
        self.wait_until_it_has(|| load.acknowledged_end());
    }

    fn wait_until_it_has(&self, end: impl Fn() -> u64) {
        let begun = Instant::now();
        loop {
            let end = end();
            let (group, alarms) = (self.group(FAULTY), self.alarms(FAULTY));
            let has_all = |group: &GroupStatus| group.end_offset >= end && group.state != UNSURE;
            if group.as_ref().is_some_and(has_all) && alarms.is_empty() {
                return;
            }
            let elapsed = begun.elapsed();
            assert!(elapsed < PATIENCE, "{end} expected: {group:?}, {alarms:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "no {what} in 60 s"
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Fails one journal request. The node must exit at once while the others continue, and must catch
/// up after a restart.
fn end_by(nodes: &mut Nodes, load: &Load, failure: Failure, cause: &str) {
    let before = nodes.processes.said(FAULTY).len();
    nodes.disk.faults.fail(failure);
    let ((_, at), _) = wait_for("fault", || nodes.disk.faults.failed());
    let (code, took) = nodes.processes.wait_for_end(FAULTY);
    let said = nodes.processes.said(FAULTY).split_off(before);
    let (_, after) = nodes.disk.faults.failed().expect("seen before");
    println!("ended {took:?} after {failure:?}, then {after:?}: {said}");
    assert_eq!(code, Some(1), "{said}");
    assert!(took < Duration::from_secs(5), "{took:?}");
    assert!(
        said.contains("a write to ") && said.contains(cause),
        "{said}"
    );
    assert!(said.contains("/fuse/node/journal-"), "{said}");
    // The failed request must not be retried. One more write and its sync may have been in flight.
    assert!(after.len() <= 2, "{after:?}");
    let is_again = |(_, position): &(Asked, Option<u64>)| at.is_some() && *position == at;
    assert!(!after.iter().any(is_again), "{after:?}");
    load.wait_for_progress();
    nodes.processes.restart(FAULTY);
    nodes.wait_until_whole(load);
}

#[test]
fn a_failed_write_or_sync_stops_the_node_but_a_slow_one_does_not() {
    let Some(mut nodes) = Nodes::start() else {
        return;
    };
    let load = Load::paced(nodes.endpoints.clone(), PAUSE);
    let journal = |asked, good_count, errno| Failure {
        asked,
        of: "journal-",
        good_count,
        fate: Fate::Fails(errno),
    };
    nodes.move_leader(FAULTY);
    let failure = journal(Asked::Sync, 1_000, libc::EIO);
    end_by(&mut nodes, &load, failure, "an input/output error");
    nodes.move_leader(1);
    let failure = journal(Asked::Write, 100, libc::EIO);
    end_by(&mut nodes, &load, failure, "an input/output error");
    // The journal is preallocated, so `ENOSPC` there is a disk fault and is fatal too.
    let failure = journal(Asked::Write, 100, libc::ENOSPC);
    end_by(&mut nodes, &load, failure, "no space left");
    nodes.move_leader(1);
    dawdle(&nodes, &load);
    println!("{}", load.judge());
}

/// Reads from one node until `stop` is set, and checks that each reply includes everything
/// acknowledged before the request. Returns the numbers of answered and refused reads.
fn read_on(endpoint: &str, load: &Load, stop: &AtomicBool) -> (u32, u32) {
    let mut wire = Wire::greet(endpoint);
    let (mut answered, mut refused) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        let end = load.acknowledged_end();
        wire.fetch(GROUP, end - 1, ReadMode::Linearizable);
        match wire.receive() {
            Answer::Fetch(reply, found) if reply.outcome == FetchOutcome::Ok as u8 => {
                assert!(
                    reply.end_offset >= end,
                    "stale: {reply:?}, acknowledged {end}"
                );
                // The returned block may start before the requested offset.
                let is_there = found.records.iter().any(|(at, _)| *at == end - 1);
                assert!(is_there, "{reply:?}, acknowledged {end}");
                answered += 1;
            }
            Answer::Fetch(..) => refused += 1,
            other => panic!("{other:?}"),
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    (answered, refused)
}

#[test]
fn a_leader_with_a_stalled_disk_is_replaced_and_serves_no_stale_reads() {
    let Some(nodes) = Nodes::start() else {
        return;
    };
    nodes.move_leader(FAULTY);
    let load = Load::paced(nodes.endpoints.clone(), PAUSE);
    load.wait_for_progress();
    let begun = Instant::now();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let read = scope.spawn(|| read_on(&nodes.endpoints[FAULTY], &load, &stop));
        while begun.elapsed() < Duration::from_secs(5) {
            load.wait_for_progress();
        }
        let (old, term) = nodes.leader().expect("somebody leads");
        assert_eq!(old, FAULTY, "nothing moves while nothing stalls");
        nodes.disk.faults.stall(true);
        let stalled = Instant::now();
        let (mut gap, mut moved) = (Duration::ZERO, None);
        let (mut count, mut since) = (load.acknowledged_count(), Instant::now());
        while stalled.elapsed() < STALL {
            if load.acknowledged_count() > count {
                gap = gap.max(since.elapsed());
                (count, since) = (load.acknowledged_count(), Instant::now());
            }
            if moved.is_none() {
                let next = nodes.leader().filter(|(position, _)| *position != FAULTY);
                moved = next.map(|next| (next, stalled.elapsed()));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        gap = gap.max(since.elapsed());
        let ((new, new_term), took) = moved.expect("leadership has moved");
        println!("node {new} leads {took:?} after the stall; longest gap for clients {gap:?}");
        assert!(new_term > term);
        assert!(took < STALL / 2 && gap < STALL / 2, "{took:?}, {gap:?}");
        let alarms = nodes.alarms(FAULTY);
        let is_told = |alarm: &String| alarm.starts_with("disk stalls");
        assert!(alarms.iter().any(is_told), "{alarms:?}");
        nodes.disk.faults.stall(false);
        nodes.wait_until_whole(&load);
        let group = nodes.group(FAULTY).expect("it runs");
        assert!(group.term >= new_term, "{group:?}");
        for _ in 0..3 {
            load.wait_for_progress();
        }
        stop.store(true, Ordering::Relaxed);
        let (answered, refused) = read.join().expect("it read nothing stale");
        println!("{answered} reads through it answered, {refused} refused");
        assert!(answered > 100, "it led before");
        assert!(refused > 100, "it did not lead while it stalled");
    });
    println!("{}", load.judge());
}

/// Delays each of a follower's writes by 20 to 200 ms. Appends must continue without an election.
fn dawdle(nodes: &Nodes, load: &Load) {
    load.wait_for_progress();
    let before = nodes.leader();
    nodes.disk.faults.delay(20..200);
    let begun = Instant::now();
    let count = load.acknowledged_count();
    while begun.elapsed() < Duration::from_secs(4) {
        load.wait_for_progress();
        assert_eq!(nodes.leader(), before, "no election");
    }
    let count = load.acknowledged_count() - count;
    println!(
        "{count} acknowledged in {:?} beside a slow follower",
        begun.elapsed()
    );
    nodes.disk.faults.delay(0..0);
    nodes.wait_until_whole(load);
    assert_eq!(nodes.leader(), before, "no election");
}

impl Nodes {
    /// Cuts the disk's power, kills the node and restores power. Returns the number of lost
    /// changes.
    fn cut_power(&mut self, kept: Kept) -> usize {
        let lost_count = self.disk.faults.cut_power(kept);
        self.processes.end(FAULTY);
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
        nodes.wait_until_whole(&load);
    }
    lose_all(&mut nodes, &load);
    lose_some(&mut nodes, &load);
    println!("{}", load.judge());
}

/// The disk ignores all syncs, and then loses every change since, leaving no local evidence. The
/// node must learn of the loss from its peers, which remember its durable LSN.
fn lose_all(nodes: &mut Nodes, load: &Load) {
    nodes.move_leader(1);
    nodes.disk.faults.lie(Lie::About(""));
    for _ in 0..5 {
        load.wait_for_progress();
    }
    let lie_count = nodes.disk.faults.lie_count();
    let lost_count = nodes.cut_power(Kept::Nothing);
    println!("{lost_count} changes lost after {lie_count} lies");
    assert!(lost_count > 100 && lie_count > 100);
    nodes.processes.kill(1);
    nodes.processes.restart(FAULTY);
    be_healed_by_the_first(nodes, load);
}

/// The disk ignores journal syncs and loses random flushes, as a drive's cache would. The surviving
/// flushes record the lost ones as durable, so the node detects the loss and does not vote until it
/// is repaired.
fn lose_some(nodes: &mut Nodes, load: &Load) {
    nodes.move_leader(1);
    nodes.disk.faults.lie(Lie::About("journal-"));
    for _ in 0..5 {
        load.wait_for_progress();
    }
    let lost_count = nodes.cut_power(Kept::Some);
    println!("{lost_count} changes lost here and there");
    assert!(lost_count > 100, "it lied");
    for position in [1, 2] {
        nodes.processes.kill(position);
    }
    nodes.processes.restart(FAULTY);
    nodes.processes.restart(2);
    be_healed_by_the_first(nodes, load);
}

/// The unsure node and one peer form a majority, but must elect no leader until the old one
/// returns.
fn be_healed_by_the_first(nodes: &mut Nodes, load: &Load) {
    let unsure = || nodes.group(FAULTY).filter(|group| group.state == UNSURE);
    wait_for("doubt", unsure);
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(3) {
        assert_eq!(nodes.leader(), None, "nobody knows what was acknowledged");
        let alarms = nodes.alarms(FAULTY);
        let is_told = |alarm: &String| alarm.contains("this replica is unsure");
        assert!(alarms.iter().any(is_told), "{alarms:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    nodes.processes.restart(1);
    load.wait_for_progress();
    nodes.wait_until_whole(load);
}

/// The record that `append_until` appends at `offset`.
fn large_record(offset: u64) -> Vec<u8> {
    vec![offset as u8; 300_000]
}

/// Appends records until `is_enough` returns true, retrying refused ones.
fn append_until(nodes: &Nodes, next: &mut u64, mut is_enough: impl FnMut(u64) -> bool) {
    let begun = Instant::now();
    while !is_enough(*next) {
        assert!(
            begun.elapsed() < PATIENCE * 3,
            "no end after {next} records"
        );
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
        (Asked::Make, "log-1"),
        (Asked::Make, FIRST),
        (Asked::Sync, FIRST),
        (Asked::Sync, "log-1"),
        (Asked::Write, FIRST),
        (Asked::Sync, FIRST),
        // These two happen once the first segment reaches 64 MiB.
        (Asked::Make, SECOND),
        (Asked::Sync, SECOND),
    ];
    for (asked, of) in steps {
        nodes.disk.faults.fail(Failure {
            asked,
            of,
            good_count: 0,
            fate: Fate::Fails(libc::ENOSPC),
        });
        append_until(&nodes, &mut next, |_| nodes.disk.faults.failed().is_some());
        // On a slow disk the journal may be full by then as well.
        let told = "disk full: segments cannot grow; free disk space or trim a log".to_owned();
        let what = format!("alarm for {asked:?} of {of}");
        wait_for(&what, || nodes.alarms(FAULTY).contains(&told).then_some(()));
    }
    let end = next + 20;
    append_until(&nodes, &mut next, |next| next == end);
    wait_for("healing", || nodes.alarms(FAULTY).is_empty().then_some(()));
    let segment = nodes.disk.home().join("log-1").join(SECOND);
    // The node writes a segment in several pieces and then syncs once. Wait for that sync before
    // cutting power.
    let size = wait_for("sync of the segment", || {
        let size = std::fs::metadata(&segment).expect("it was made").len();
        (size > 1 << 20 && nodes.disk.faults.is_synced(SECOND)).then_some(size)
    });
    nodes.cut_power(Kept::Nothing);
    let left = std::fs::metadata(&segment)
        .expect("its name was synced")
        .len();
    assert!(
        left >= size,
        "what was told to be there is: {left} of {size}"
    );
    nodes.processes.restart(FAULTY);

    // The disk is full when the leader dies. The node must still vote and accept blocks into its
    // journal.
    nodes.move_leader(1);
    nodes.disk.faults.fill(true);
    let is_full = || {
        nodes
            .alarms(FAULTY)
            .iter()
            .any(|alarm| alarm.starts_with("disk full"))
    };
    append_until(&nodes, &mut next, |_| is_full());
    // Appends go on while a refused write waits for its retry, so on a fast machine the second segment
    // is full by now and a later one grows.
    let log = nodes.disk.home().join("log-1");
    let segments = || -> u64 {
        let files = std::fs::read_dir(&log).expect("it is there");
        let sizes = files.map(|file| file?.metadata().map(|file| file.len()));
        sizes
            .sum::<std::io::Result<_>>()
            .expect("nothing is deleted")
    };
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
    wait_for("node that is brought up on a full disk", || {
        let group = nodes.group(FAULTY)?;
        (group.end_offset == next).then_some(())
    });
    assert_eq!(segments(), left, "it did not grow");
    nodes.disk.faults.fill(false);
    wait_for("healing", || {
        (nodes.alarms(FAULTY).is_empty() && segments() > left).then_some(())
    });
    // All segment data that the journal's checkpoints cover must have survived the power cut.
    let status = nodes.status(FAULTY).expect("it runs");
    assert_eq!(status.damage_found, 0);
}

/// A starting node syncs the recovered journal before relying on it. If the disk stalls then,
/// neither `start` nor `stop` may hang.
#[test]
fn a_node_whose_disk_stalls_at_startup_can_be_stopped() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    make_homes(&[disk.home()]);
    let start = || Node::builder(disk.home()).start().expect("no fault");
    let first = start();
    wait_for("first life", || {
        let greeted = Wire::try_greet(&first.address().to_string());
        greeted.map(drop)
    });
    first.stop().expect("no fault");
    disk.faults.stall_files(Some("journal-"));
    let second = start();
    std::thread::sleep(Duration::from_millis(200));
    let begun = Instant::now();
    let stopped = second.stop();
    assert!(matches!(stopped, Err(NodeFailure::Stuck)), "{stopped:?}");
    assert!(begun.elapsed() < Duration::from_secs(15));
    disk.faults.stall_files(None);
    // The stuck thread now exits by itself and unlocks the directory.
    let begun = Instant::now();
    let third = loop {
        match Node::builder(disk.home()).start() {
            Ok(node) => break node,
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    };
    third.stop().expect("no fault");
}

/// One sector of a segment is unreadable, and there is no other replica. Only that record is lost.
#[test]
fn an_unreadable_sector_loses_only_one_record() {
    const RECORD_COUNT: u64 = 60;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(disk) = FuseDisk::mount(dir.path()) else {
        return;
    };
    let endpoint = make_homes(&[disk.home()]).remove(0);
    let start = || Node::builder(disk.home()).start().expect("no fault");
    let greeted = || wait_for("greeting", || Wire::try_greet(&endpoint));
    let record = |number: u64| vec![number as u8; 50_000];
    let first = start();
    let mut wire = greeted();
    for number in 0..RECORD_COUNT {
        wait_for("append", || {
            wire.append(GROUP, 5, number, &[&record(number)]);
            matches!(wire.receive(), Answer::Append(reply) if reply.outcome == 1).then_some(())
        });
    }
    let segment = disk.home().join("log-1").join(FIRST);
    wait_for("segment", || {
        let size = std::fs::metadata(&segment).map_or(0, |at| at.len());
        (size > 1 << 20).then_some(())
    });
    // The restart empties the cache.
    first.stop().expect("no fault");
    disk.faults.spoil(FIRST, 400_000);
    let second = start();
    let mut wire = greeted();
    let mut is_there = |number: &u64| {
        wire.fetch(GROUP, *number, ReadMode::Committed);
        let Answer::Fetch(reply, found) = wire.receive() else {
            panic!("a fetch has an answer");
        };
        let mut records = found.records.into_iter();
        let found = records.find(|(at, _)| at == number);
        assert!(
            found
                .as_ref()
                .is_none_or(|(_, found)| *found == record(*number))
        );
        reply.outcome == FetchOutcome::Ok as u8 && found.is_some()
    };
    wait_for("way past the damage", || {
        let there = (0..RECORD_COUNT).filter(&mut is_there).count() as u64;
        assert!(there < RECORD_COUNT, "one is lost");
        (there + 1 == RECORD_COUNT).then_some(())
    });
    second.stop().expect("no fault");
}
