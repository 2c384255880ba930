//! A node that temporarily runs out of file descriptors. It must keep running, report no file as
//! damaged, and recover when descriptors are available again.

use std::path::Path;
use std::time::Duration;

use ringwood_core::frame::code::{FetchOutcome, Outcome, ReadMode, RefusedReason};
use ringwood_net::init;
use ringwood_testing::wire::{Answer, Wire};
use ringwood_testing::{
    HANG_TIMEOUT, free_addresses, layout, skip_journal_fill, tempdir, wait_for,
};
use rustix::process::{Pid, Resource, Rlimit};

use crate::processes::{Processes, init_cluster};

const OLD: u32 = 1;
const NEW: u32 = 2;
static RECORD: [u8; 500_000] = [7; 500_000];

/// Starts a single node with two logs. Also returns its address.
fn single_node(dir: &Path) -> (Processes, String) {
    let address = free_addresses(1)[0].to_string();
    let home = dir.join("node-1");
    init(&home, &layout(1, &[&address], &["old", "new"])).unwrap();
    skip_journal_fill(&home);
    (Processes::start(vec![home]), address)
}

fn connect(address: &str) -> Wire {
    wait_for("a handshake", || Wire::try_greet(address))
}

/// Appends a record, retrying until it is committed.
fn append(wire: &mut Wire, group: u32, sequence: u64) {
    wait_for("append", || {
        wire.append(group, 5, sequence, &[&RECORD]);
        let reply = wire.appended();
        (reply.outcome == Outcome::Committed.code()).then_some(())
    });
}

fn alarms(wire: &mut Wire) -> Vec<String> {
    let alarms = wire.status().alarms;
    alarms.iter().map(|alarm| String::from_utf8_lossy(alarm).into_owned()).collect()
}

fn segment_size(dir: &Path, group: u32) -> u64 {
    let path = dir.join(format!("node-1/log-{group}/segment-00000000"));
    std::fs::metadata(path).map_or(0, |at| at.len())
}

/// Sets the node's soft limit on open files, and returns the previous one.
fn set_limit(nodes: &Processes, current: Option<u64>) -> Option<u64> {
    // A start without descriptors fails.
    nodes.wait_for_start(0);
    let process = Pid::from_child(&nodes.children[0]);
    let maximum = rustix::process::getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit { current, maximum };
    let before = rustix::process::prlimit(Some(process), Resource::Nofile, limit);
    before.unwrap().current
}

#[test]
fn descriptor_exhaustion_neither_stops_a_node_nor_counts_as_damage() {
    let dir = tempdir();
    let (mut nodes, address) = single_node(dir.path());
    let mut wire = connect(&address);
    for sequence in 0..12 {
        append(&mut wire, OLD, sequence);
    }
    // A segment write is at most 2 MiB, and starts once the checkpoint of the previous one is durable.
    wait_for("segment", || (segment_size(dir.path(), OLD) > 3 << 20).then_some(()));
    // The restart empties the cache.
    append(&mut wire, OLD, 12);
    nodes.kill(0);
    nodes.restart(0);
    let mut wire = connect(&address);
    let mut other = connect(&address);
    let before = set_limit(&nodes, Some(0));
    // The new log's segment cannot be created, even after the node closes other logs' cached files.
    for sequence in 0..12 {
        append(&mut wire, NEW, sequence);
    }
    let expected = "no file descriptor left: segments cannot grow; close connections or raise the \
                open-file limit";
    wait_for("alarm", || (alarms(&mut wire) == [expected]).then_some(()));
    // A read that has to reopen a file waits, instead of reporting damage.
    other.fetch(OLD, 0, ReadMode::Linearizable);
    assert!(other.is_silent_for(Duration::from_millis(300)));
    assert_eq!(segment_size(dir.path(), NEW), 0);
    set_limit(&nodes, before);
    other.set_timeout(HANG_TIMEOUT);
    let (reply, found) = other.fetched();
    assert_eq!(reply.outcome, FetchOutcome::Ok.code());
    assert_eq!(found.records[0], (0, RECORD.to_vec()));
    wait_for("recovery", || {
        let has_recovered = alarms(&mut wire).is_empty() && segment_size(dir.path(), NEW) > 1 << 20;
        has_recovered.then_some(())
    });
    assert_eq!(wire.status().damage_found, 0);
}

/// With two voters, a commit proves that the second could still connect to the first.
#[test]
fn clients_leave_descriptors_to_voters() {
    const LIMIT: usize = 200;
    let dir = tempdir();
    let homes = ["node-1", "node-2"].map(|name| dir.path().join(name));
    let endpoints = init_cluster(&homes);
    homes.iter().for_each(|it| skip_journal_fill(it));
    let [first, second] = homes;
    let nodes = Processes::start(vec![first]);
    let mut early = vec![connect(&endpoints[0])];
    set_limit(&nodes, Some(LIMIT as u64));
    // Keep all client sockets open, including the refused ones.
    let mut refused = Vec::new();
    for _ in 0..LIMIT {
        let mut wire = Wire::connect(&endpoints[0]);
        match wire.hello() {
            Answer::Refused(it) => {
                assert_eq!(it.reason, RefusedReason::Overloaded.code());
                refused.push(wire);
            }
            _ => early.push(wire),
        }
    }
    // The node's own catalog client may have taken one connection slot.
    assert!((LIMIT / 2 - 1..=LIMIT / 2).contains(&early.len()));
    assert!(early.iter_mut().all(|wire| wire.try_status().is_some()));
    let _other = Processes::start(vec![second]);
    let mut other = connect(&endpoints[1]);
    wait_for("append", || {
        let is_committed = |wire: &mut Wire| {
            wire.append(OLD, 5, 0, &[b"by both"]);
            let answer = wire.receive();
            matches!(answer, Answer::Append(reply) if reply.outcome == Outcome::Committed.code())
        };
        (is_committed(&mut early[0]) || is_committed(&mut other)).then_some(())
    });
}
