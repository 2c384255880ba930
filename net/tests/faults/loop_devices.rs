//! Nodes on loop-device file systems that fill up or freeze.

use std::time::{Duration, Instant};

use ringwood_core::frame::code::{NotCommittedReason, Outcome, ReadMode};
use ringwood_net::Cluster;
use ringwood_testing::file_system::file_systems;
use ringwood_testing::wire::{Answer, Wire};
use ringwood_testing::{HANG_TIMEOUT, cluster_options, eventually, tempdir, wait_for};

const GROUP: u32 = 1;

/// The leader's position and term, ignoring the node at `except`.
fn leader(cluster: &Cluster, except: Option<usize>) -> Option<(usize, u64)> {
    let nodes = cluster.nodes().iter().enumerate();
    let mut nodes = nodes.filter(|(position, _)| Some(*position) != except);
    nodes.find_map(|(position, node)| {
        let status = Wire::greet(&node.as_ref()?.address().to_string()).status();
        let group = status.groups.iter().find(|group| group.group == GROUP)?;
        (group.state == 1).then_some((position, group.term))
    })
}

fn append(
    wire: &mut Wire,
    sequence: u64,
    record: &[u8],
) -> (Option<Outcome>, Option<NotCommittedReason>) {
    wire.append(GROUP, 5, sequence, &[record]);
    match wire.receive() {
        Answer::Append(reply) => (
            Outcome::from_code(reply.outcome),
            NotCommittedReason::from_code(reply.reason),
        ),
        _ => (None, None),
    }
}

/// Appends until the record is committed. On a busy machine, leadership can move at any time.
fn append_to_leader(cluster: &Cluster, except: Option<usize>, sequence: u64) {
    eventually("append", || {
        leader(cluster, except).is_some_and(|(position, _)| {
            let mut wire = Wire::greet(&cluster.endpoints()[position]);
            append(&mut wire, sequence, b"record").0 == Some(Outcome::Committed)
        })
    });
}

#[test]
fn a_leader_whose_file_system_freezes_is_replaced_before_it_thaws() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 3) else {
        return;
    };
    let cluster = Cluster::start(dir.path(), cluster_options(3, &["log"])).unwrap();
    // A stall is detected relative to the followers' latency, which the leader measures first.
    let mut sequence = 0;
    while sequence < 300 {
        append_to_leader(&cluster, None, sequence);
        sequence += 1;
        std::thread::sleep(Duration::from_millis(5));
    }
    let (old, term) = wait_for("leader", || leader(&cluster, None));
    let endpoint = cluster.endpoints()[old].clone();
    let mut wire = Wire::greet(&endpoint);
    let frozen = file_systems[old].freeze();

    let new_leader = std::thread::scope(|scope| {
        let watch = scope.spawn(|| wait_for("other leader", || leader(&cluster, Some(old))));
        // Keep appending: that shows that the followers' disks make progress while the leader's
        // does not.
        while !watch.is_finished() {
            if append(&mut wire, sequence, b"record").0 == Some(Outcome::Committed) {
                sequence += 1;
            }
        }
        watch.join().unwrap()
    });

    assert!(new_leader.1 > term);
    append_to_leader(&cluster, Some(old), sequence);
    sequence += 1;
    eventually("the alarm", || {
        let alarms = Wire::greet(&endpoint).status().alarms;
        alarms.iter().any(|it| it.starts_with(b"disk stalls"))
    });
    drop(frozen);
    // The exact end offset shows that each acknowledged record is stored once.
    wait_for("the old leader to catch up", || {
        let status = Wire::greet(&endpoint).status();
        let group = status.groups.iter().find(|group| group.group == GROUP)?;
        (group.end_offset == sequence && group.durable == group.last).then_some(())
    });
    cluster.stop().unwrap();
}

#[test]
fn a_full_file_system_refuses_only_appends_until_space_is_freed() {
    let dir = tempdir();
    let Some(file_systems) = file_systems(dir.path(), 1) else {
        return;
    };
    let cluster = Cluster::start(dir.path(), cluster_options(1, &["log"])).unwrap();
    wait_for("leader", || leader(&cluster, None));
    let endpoint = cluster.endpoints().remove(0);
    let filling = file_systems[0].fill();
    let mut wire = Wire::greet(&endpoint);
    let record = vec![7; 900_000];
    let mut sequence = 0;
    let started = Instant::now();
    loop {
        match append(&mut wire, sequence, &record) {
            (Some(Outcome::Committed), _) => sequence += 1,
            (_, Some(NotCommittedReason::DiskFull)) => break,
            (Some(Outcome::NotCommitted), Some(NotCommittedReason::Overloaded)) => {
                std::thread::sleep(Duration::from_millis(5));
            }
            other => panic!("record {sequence} ended as {other:?}"),
        }
        assert!(
            started.elapsed() < 2 * HANG_TIMEOUT,
            "the journal never fills"
        );
    }
    println!("full after {sequence} records of 900 kB");
    // Reads still work, and the node raises an alarm.
    wire.fetch(GROUP, 0, ReadMode::Linearizable);
    let (_, found) = wire.fetched();
    assert_eq!(found.records[0], (0, record.clone()));
    let status = Wire::greet(&endpoint).status();
    let alarm = b"disk full: segments cannot grow; free disk space or trim a log";
    assert!(status.alarms.iter().any(|text| text == alarm));
    std::fs::remove_file(filling).unwrap();
    eventually("append", || {
        append(&mut wire, sequence, &record).0 == Some(Outcome::Committed)
    });
    cluster.stop().expect("a full disk is not fatal");
}
