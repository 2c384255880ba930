//! Which cluster, and which of its states, a client chooses at its start.

use super::*;
use crate::topology::{era_of, first_revision};

const OTHER_CLUSTER: u128 = 0xD2;

/// A client of A, B and C that has sent all three its hello.
fn start() -> (Harness, [ConnectionId; 3]) {
    let mut harness = Harness::new(Config {
        addresses: [A, B, C].map(address).to_vec(),
        ..config(ms(30_000), 1)
    });
    let connections = [0; 3].map(|_| harness.dials.pop_front().unwrap().0);
    for connection in connections {
        harness.input(Input::Connected { connection });
    }
    (harness, connections)
}

fn other_cluster(node: NodeId) -> Welcome {
    Welcome {
        cluster: OTHER_CLUSTER.to_le_bytes(),
        cluster_name: b"other".to_vec(),
        ..welcome(node)
    }
}

fn chosen(harness: &Harness) -> Option<ClusterId> {
    harness.client.cluster().map(|cluster| cluster.id)
}

pub(super) fn welcome_at(
    harness: &mut Harness,
    connection: ConnectionId,
    node: NodeId,
    revision: u64,
) {
    announce(harness, connection, revision);
    harness.reply(connection, &welcome(node));
}

fn announce(harness: &mut Harness, connection: ConnectionId, revision: u64) {
    let settings = Settings {
        revision,
        log_shards: vec![0],
        retention: Vec::new(),
        next_group: 8,
        shard_count: 1,
    };
    harness.client.step_extension(connection, extension::Message::Settings(settings));
}

#[test]
fn another_cluster_that_answers_first_is_outvoted() {
    let mut same_id = welcome(A);
    same_id.logs[0].name = b"other".to_vec();
    for first in [other_cluster(A), same_id] {
        let (mut harness, [a, b, c]) = start();
        harness.reply(a, &first);
        harness.reply(b, &welcome(B));
        harness.pass(ms(900));
        assert_eq!((chosen(&harness), harness.client.conflict()), (None, None));
        harness.reply(c, &welcome(C));
        assert_eq!(chosen(&harness), Some(CLUSTER));
        assert_eq!(harness.client.cluster().unwrap().logs[0].name, "log-0");
        assert_eq!(harness.closed, [a]);
    }
}

#[test]
fn a_tie_names_both_clusters_and_is_not_won_by_default() {
    let (mut harness, [a, b, c]) = start();
    harness.reply(a, &other_cluster(A));
    harness.reply(b, &welcome(B));
    harness.close(c);
    let conflict = harness.client.conflict().unwrap();
    assert!(conflict.contains("other (") && conflict.contains("test ("), "{conflict}");
    harness.close(b);
    harness.pass(ms(3_000));
    assert_eq!(chosen(&harness), None);
}

#[test]
fn silent_endpoints_delay_the_start_only_by_the_grace_period() {
    for (count, grace) in [(1, 500), (2, 100)] {
        let (mut harness, connections) = start();
        for (connection, node) in connections.into_iter().zip([A, B]).take(count) {
            harness.reply(connection, &welcome(node));
        }
        assert_eq!(harness.client.deadline(), Some(harness.now.after(ms(grace))));
        assert_eq!(chosen(&harness), None);
        harness.pass(ms(grace));
        assert_eq!(chosen(&harness), Some(CLUSTER));
    }
}

#[test]
fn a_required_name_overrides_the_majority() {
    let (mut harness, [a, b, c]) = start();
    harness.client.require_cluster("test".into());
    harness.reply(a, &other_cluster(A));
    harness.reply(b, &other_cluster(B));
    harness.reply(c, &welcome(C));
    assert_eq!(chosen(&harness), Some(CLUSTER));
    assert_eq!(harness.closed, [a, b]);
}

#[test]
fn the_newest_catalog_wins_and_nodes_of_an_earlier_era_are_dropped() {
    let recovered = (0..64).map(|bit| 1 << bit).find(|it| era_of(*it) == 1).unwrap();
    // The recovered node answers within the grace, or after it.
    for delay in [0, 200] {
        let (mut harness, [a, b, c]) = start();
        welcome_at(&mut harness, a, A, 5);
        welcome_at(&mut harness, b, B, 9);
        harness.pass(ms(delay));
        assert_eq!(harness.client.revision(), if delay == 0 { 0 } else { 9 });
        welcome_at(&mut harness, c, C, recovered);
        assert_eq!(harness.client.revision(), recovered);
        assert_eq!(harness.closed, [a, b]);
        assert_eq!(harness.client.addresses(), [address(C)]);
    }
}

#[test]
fn a_node_of_another_recovery_is_refused() {
    let (mut harness, [a, b, c]) = start();
    welcome_at(&mut harness, a, A, first_revision(1, 0) + 9);
    harness.close(c);
    harness.pass(ms(600));
    welcome_at(&mut harness, b, B, first_revision(1, 1));
    assert_eq!(harness.client.revision(), first_revision(1, 0) + 9);
    assert!(harness.closed.contains(&b));
}

#[test]
fn a_producer_is_told_once_that_a_recovery_has_lost_its_records() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 7, 4));
    welcome_at(&mut harness, a, A, first_revision(1, 0));
    harness.sent.clear();
    harness.append(2);
    let (_, second) = harness.take_append();
    harness.reply(a, &refused(second.request, Reason::SequenceGap, 5, None));
    assert_eq!(harness.outcome_of(2), Some(Outcome::NotCommitted(Reason::SequenceGap)));
    harness.append(3);
    let (_, third) = harness.take_append();
    harness.reply(a, &committed(third.request, 8, 5));
    assert!(is_committed(harness.outcome_of(3), 8));
}

#[test]
fn a_removed_node_gets_no_catalog_requests_and_no_reads() {
    // The removed node answers within the grace, or after it.
    for delay in [0, 200] {
        let (mut harness, [a, b, c]) = start();
        for (connection, node) in [(b, B), (c, C)] {
            let mut welcome = welcome(node);
            welcome.nodes.remove(0);
            announce(&mut harness, connection, 9);
            harness.reply(connection, &welcome);
        }
        harness.pass(ms(delay));
        welcome_at(&mut harness, a, A, 5);
        assert_eq!(harness.client.addresses(), [B, C].map(address));
        assert_eq!(harness.client.session.all_open(crate::id::ShardId(0)), [b, c]);
    }
}

fn identify(harness: &mut Harness, connection: ConnectionId, identity: u64) {
    let state = extension::ClusterState { identity, access_revision: 0 };
    harness.client.step_extension(connection, extension::Message::ClusterState(state));
}

#[test]
fn a_node_with_another_identity_is_outvoted_or_dropped_later() {
    for first in [0, 8] {
        let (mut harness, [a, b, c]) = start();
        for (connection, node, identity) in [(a, A, first), (b, B, 7), (c, C, 7)] {
            identify(&mut harness, connection, identity);
            welcome_at(&mut harness, connection, node, identity);
        }
        assert_eq!(harness.closed.is_empty(), first == 0);
        identify(&mut harness, a, 8);
        harness.pass(ms(1));
        assert_eq!(harness.closed, [a]);
        assert_eq!((harness.client.cluster_identity(), harness.client.revision()), (7, 7));
    }
}
