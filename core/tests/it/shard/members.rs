//! Logs are created, moved and deleted while the shards run.

use ringwood_core::frame::client::ScrubRequest;
use ringwood_core::frame::code::{FetchOutcome, NotCommittedReason};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::{Retention, Shape};
use ringwood_core::topology::CATALOG;

use crate::support::{Cluster, id, ids};

fn has_files(cluster: &Cluster, node: usize, group: GroupId) -> bool {
    !cluster.nodes[node].disk.segments(group).is_empty()
}

/// Corrupts every copy of a record in a stopped node's journal.
fn corrupt(cluster: &mut Cluster, node: usize, offset: u64) {
    let pattern = offset.to_le_bytes().repeat(4);
    let files = cluster.nodes[node].disk.journal_mut();
    let chunks = files.flat_map(|file| file[4..].chunks_mut(32));
    let copies: Vec<_> = chunks.filter(|chunk| **chunk == pattern).collect();
    assert!(!copies.is_empty(), "the record is not in the journal");
    copies.into_iter().for_each(|chunk| chunk.fill(0xee));
}

#[test]
fn new_logs_get_different_leaders_without_a_timeout() {
    let mut cluster = Cluster::new(3);
    cluster.run(100);
    // The first campaign finds no other replica.
    cluster.lagging = [1, 2].into();
    let groups = [(); 3].map(|()| cluster.create(&[0, 1, 2]));
    cluster.run(5);
    cluster.lagging.clear();
    let start = cluster.now;
    assert_eq!(groups.map(|group| cluster.leader(group)), [1, 0, 2]);
    assert!(cluster.now.since(start) < Nanos::from_millis(20));
}

#[test]
fn a_deleted_log_refuses_pending_requests_and_leaves_nothing() {
    let mut cluster = Cluster::new(3);
    let group = cluster.create(&[0, 1, 2]);
    cluster.fill(group, 0..60);
    let leader = cluster.leader(group);
    let stopped = (leader + 1) % 3;
    cluster.crash(stopped);
    cluster.send_fetch(leader, group, 0, 0);
    cluster.send_append(leader, group, (2, 0), b"late");
    cluster.delete(group);
    assert_eq!(cluster.append_reply().reason, NotCommittedReason::UnknownLog.code());
    assert!(has_files(&cluster, stopped, group));
    cluster.restart(stopped);
    cluster.settle();
    // Recovery works wherever the journal's start is among the deleted blocks.
    for round in 0..6 {
        cluster.fill(CATALOG, round * 40..round * 40 + 40);
        cluster.restart(stopped);
    }
    assert!((0..3).all(|node| !has_files(&cluster, node, group) && cluster.replica(node, group).is_none()));
    cluster.assert_holds(stopped, CATALOG, 0..240);
}

#[test]
fn a_node_without_a_replica_redirects() {
    let mut cluster = Cluster::new(2);
    let group = cluster.create(&[0]);
    cluster.fill(group, 0..1);
    cluster.send_fetch(0, group, 1, u32::MAX);
    cluster.retarget(group, &[1]);
    let (reply, _) = cluster.fetch_reply();
    assert_eq!((reply.outcome, reply.leader), (FetchOutcome::NotLeader.code(), id(1).0));
    for (group, leader) in [(group, id(1).0), (GroupId(9), 0)] {
        cluster.send_append(0, group, (2, 0), b"x");
        let reply = cluster.append_reply();
        assert_eq!((reply.reason, reply.leader), (NotCommittedReason::NotLeader.code(), leader));
    }
}

#[test]
fn a_trimmed_log_moves_to_other_nodes_and_back() {
    let mut cluster = Cluster::new(6);
    let group = cluster.create(&[0, 1, 2]);
    for (nodes, end) in [([3, 4, 5], 60), ([0, 1, 2], 120), ([1, 3, 5], 180)] {
        cluster.fill(group, end - 60..end - 10);
        cluster.trim(group, end - 15);
        cluster.retarget(group, &nodes);
        cluster.fill(group, end - 10..end);
        cluster.settle();
        (0..6).for_each(|node| cluster.restart(node));
        for node in 0..6 {
            match nodes.contains(&node) {
                true => cluster.assert_holds(node, group, end - 15..end),
                false => assert!(
                    !has_files(&cluster, node, group) && cluster.replica(node, group).is_none()
                ),
            }
        }
    }
}

#[test]
fn a_move_to_a_dead_node_can_be_reverted() {
    let mut cluster = Cluster::new(4);
    let group = cluster.create(&[0, 1, 2]);
    cluster.fill(group, 0..3);
    cluster.retarget(group, &[0, 1, 3]);
    cluster.until("the new epoch", |it| it.topology.logs[&group].epoch > 0);
    cluster.crash(3);
    cluster.run(500);
    assert_eq!(cluster.topology.logs[&group].settled.epoch, 0);
    // The second epoch changes no member, but needs its own block too.
    for index in [6, 7] {
        cluster.retarget(group, &[0, 1, 2]);
        cluster.settle();
        assert_eq!(cluster.topology.logs[&group].settled.index.0, index);
    }
}

#[test]
fn a_replica_whose_topology_lags_follows_a_change_and_recovers_from_damage() {
    let mut cluster = Cluster::new(4);
    let group = cluster.create(&[0, 1, 2]);
    cluster.fill(group, 0..3);
    cluster.lagging.insert(0);
    cluster.retarget(group, &[0, 1, 3]);
    cluster.settle();
    cluster.fill(group, 3..5);
    cluster.run(50);
    cluster.crash(0);
    corrupt(&mut cluster, 0, 2);
    cluster.restart(0);
    cluster.until("recovery", |it| it.replica(0, group).is_some_and(|it| it.is_healthy));
    cluster.crash(1);
    cluster.fill(group, 5..8);
    cluster.assert_holds(0, group, 0..8);
}

#[test]
fn a_forced_replica_continues_alone_from_its_first_gap() {
    for end in [5, 3] {
        let mut cluster = Cluster::new(4);
        let group = cluster.create(&[0, 1, 2]);
        cluster.fill(group, 0..5);
        cluster.run(50);
        (1..3).for_each(|node| cluster.crash(node));
        cluster.alter(group, |log, revision| {
            (log.voters, log.holders, log.epoch, log.is_forced) =
                (ids(&[0]), ids(&[0]), revision, true)
        });
        if end == 3 {
            corrupt(&mut cluster, 0, 3);
            cluster.restart(0);
        }
        cluster.settle();
        cluster.send_fetch(0, group, 0, 0);
        assert_eq!(cluster.fetch_reply().0.end_offset, end);
        assert_eq!(cluster.topology.logs[&group].settled.offset, end);
        cluster.restart(0);
        cluster.fill(group, end..30);
        cluster.retarget(group, &[0, 3]);
        cluster.settle();
        cluster.assert_holds(3, group, 0..30);
    }
}

#[test]
fn retention_comes_from_the_topology() {
    let mut cluster = Cluster::new(1);
    let group = cluster.create(&[0]);
    cluster.fill(group, 0..5);
    cluster
        .alter(group, |log, _| log.retention = Some(Retention { bytes: None, seconds: Some(1) }));
    cluster.run(3_100);
    cluster.send_fetch(0, group, 0, 0);
    assert_eq!(cluster.fetch_reply().0.first_offset, 5);
}

#[test]
fn random_moves_deletions_and_crashes_lose_nothing() {
    for seed in 0..4 {
        let mut cluster = Cluster::seeded(5, Shape::SMALL, seed);
        let mut logs = [(); 3].map(|()| (cluster.create(&[0, 1, 2]), 0..0));
        for _ in 0..150 {
            let (group, offsets) = &mut logs[cluster.below(3)];
            let (node, mask) = (cluster.below(5), 1 + cluster.below(31));
            let nodes: Vec<usize> = (0..5).filter(|node| mask >> node & 1 == 1).collect();
            cluster.send_fetch(node, *group, offsets.start, 0);
            match cluster.below(20) {
                0 => {
                    cluster.delete(*group);
                    (*group, *offsets) = (cluster.create(&nodes), 0..0);
                }
                1 if offsets.end > 0 => {
                    offsets.start = offsets.end - 1;
                    cluster.trim(*group, offsets.start);
                }
                2 | 3 => cluster.restart(node),
                4 => _ = cluster.nodes[node].request(|request| ScrubRequest { request }, &[]),
                5..10 => cluster.retarget(*group, &nodes),
                _ => {
                    offsets.end += 6;
                    cluster.fill(*group, offsets.end - 6..offsets.end);
                }
            }
        }
        cluster.settle();
        for (group, offsets) in logs {
            for node in 0..5 {
                match cluster.topology.logs[&group].voters.contains(&id(node)) {
                    true => cluster.assert_holds(node, group, offsets.clone()),
                    false => assert!(!has_files(&cluster, node, group), "seed {seed}"),
                }
            }
        }
    }
}
