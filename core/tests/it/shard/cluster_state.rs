//! What shards tell each other of their cluster's identity and of revocations.

use std::sync::Arc;

use ringwood_core::frame::extension::ClusterState;
use ringwood_core::id::{GroupId, ShardId};
use ringwood_core::shard::{Effect, Input, Shape};
use ringwood_core::topology::{CATALOG, CATALOG_NAME, Level, Log, Retention};

use crate::support::{Cluster, Disk, Node, ids};

/// A log on three nodes, with its leader and a follower.
fn start(seed: u64) -> (Cluster, GroupId, usize, usize) {
    let mut cluster = Cluster::seeded(3, Shape::SMALL, seed);
    let log = cluster.create(&[0, 1, 2]);
    cluster.fill(log, 0..1);
    cluster.run(300);
    let leader = cluster.leader(log);
    (cluster, log, leader, (leader + 1) % 3)
}

fn tell(cluster: &mut Cluster, node: usize, identity: u64, access_revision: u64) {
    let state = ClusterState { identity, access_revision };
    cluster.nodes[node].step(Input::Learn(state));
}

#[test]
fn only_a_new_cluster_waits_for_a_founder_that_it_has_never_met() {
    for (level, waits) in [(Level::V0, true), (Level::LATEST, false)] {
        let node = |node| Node::new(node, 3, 0, Disk::new(Shape::SMALL.ring), Shape::SMALL);
        let mut cluster = Cluster::of((0..3).map(node).collect(), 1);
        let topology = Arc::make_mut(&mut cluster.topology);
        topology
            .logs
            .insert(CATALOG, Arc::new(Log::new(CATALOG_NAME, ShardId(0), ids(&[0, 1, 2]))));
        topology.level = level;
        cluster.restart(0);
        cluster.restart(1);
        cluster.run(10_000);
        let leads = |node| cluster.replica(node, CATALOG).is_some_and(|it| it.is_leader);
        assert_eq!(leads(0) || leads(1), !waits, "{level:?}");
        cluster.restart(2);
        cluster.leader(CATALOG);
    }
}

#[test]
fn a_node_that_holds_a_record_knows_of_earlier_revocations_even_after_a_crash() {
    let mut holder_count = 0;
    for seed in 0..24 {
        let (mut cluster, log, leader, follower) = start(seed);
        let size = |it: &Cluster| it.replica(follower, log).unwrap().size;
        let before = size(&cluster);
        // The journal is faster than the pins file.
        cluster.nodes[follower].delay(|it| matches!(it, Effect::StorePins { .. }));
        tell(&mut cluster, leader, 0, 9);
        cluster.send_append(leader, log, (77, 0), b"secret");
        cluster.run(seed as usize % 6);
        let check = |cluster: &Cluster| {
            let state = cluster.nodes[follower].query().cluster_state();
            assert!(size(cluster) == before || state.access_revision == 9, "seed {seed}");
        };
        check(&cluster);
        cluster.crash(follower);
        cluster.start(follower).unwrap();
        check(&cluster);
        holder_count += usize::from(size(&cluster) > before);
    }
    assert!((1..24).contains(&holder_count), "{holder_count}");
}

#[test]
fn a_peer_that_was_down_learns_of_a_revocation_in_the_handshake() {
    let (mut cluster, log, leader, follower) = start(1);
    cluster.crash(follower);
    tell(&mut cluster, leader, 0, 9);
    cluster.fill(log, 1..2);
    cluster.restart(follower);
    cluster.assert_holds(follower, log, 0..2);
    let state = cluster.nodes[follower].query().cluster_state();
    assert_eq!(state.access_revision, 9);
}

#[test]
fn a_node_of_another_cluster_gets_no_record_and_announces_nothing() {
    for reconnects in [false, true] {
        let (mut cluster, log, ..) = start(1);
        // A shard keeps the first identity that it learns.
        cluster.publish(|topology| topology.identity = 0);
        cluster.run(10);
        (0..3).for_each(|node| cluster.restart(node));
        cluster.run(3_000);
        let leader = cluster.leader(log);
        let other = (leader + 1) % 3;
        let size = |it: &Cluster| it.replica(other, log).unwrap().size;
        let before = size(&cluster);
        if reconnects {
            cluster.crash(other);
            cluster.start(other).unwrap();
        }
        tell(&mut cluster, other, 8, 9);
        for node in [leader, (other + 1) % 3] {
            tell(&mut cluster, node, 7, 0);
        }
        cluster.fill(log, 1..3);
        cluster.run(1000);
        assert_eq!(size(&cluster), before);
        let state = cluster.nodes[leader].query().cluster_state();
        assert_eq!((state.identity, state.access_revision), (7, 0));
    }
}

#[test]
fn retention_waits_for_a_revision_that_a_peer_has_announced() {
    let (mut cluster, log, _, follower) = start(0);
    let (bytes, seconds) = (None, Some(1));
    cluster.alter(log, |it, _| it.retention = Some(Retention { bytes, seconds }));
    tell(&mut cluster, follower, 0, 99);
    for first_offset in [0, 1] {
        cluster.run(4_100);
        let leader = cluster.leader(log);
        cluster.send_fetch(leader, log, 0, 0);
        assert_eq!(cluster.fetch_reply().0.first_offset, first_offset);
        cluster.publish(|it| it.revision += 99);
    }
}

#[test]
fn retention_waits_after_a_start_until_the_node_has_the_current_limits() {
    let mut cluster = Cluster::seeded(3, Shape::SMALL, 0);
    let log = cluster.create(&[0]);
    cluster.fill(log, 0..1);
    cluster.nodes[0].reads_catalog = false;
    cluster.restart(0);
    let (bytes, seconds) = (None, Some(1));
    cluster.alter(log, |it, _| it.retention = Some(Retention { bytes, seconds }));
    let start = |cluster: &mut Cluster| {
        cluster.run(4_100);
        cluster.send_fetch(0, log, 0, 0);
        cluster.fetch_reply().0.first_offset
    };
    assert_eq!(start(&mut cluster), 0);
    cluster.nodes[0].step(Input::CatalogRead(99));
    assert_eq!(start(&mut cluster), 0);
    cluster.publish(|it| it.revision += 99);
    assert_eq!(start(&mut cluster), 1);
}
