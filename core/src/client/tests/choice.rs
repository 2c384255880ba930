//! Which cluster, and which of its states, a client chooses at its start.

use super::*;
use crate::topology::era_of;

const OTHER_CLUSTER: u128 = 0xD2;

/// A client of A, B and C that has sent all three its hello.
fn start() -> (Rig, [ConnectionId; 3]) {
    let mut rig = Rig::new(Config {
        addresses: [A, B, C].map(address).to_vec(),
        ..config(ms(30_000), 1)
    });
    let connections = [0; 3].map(|_| rig.dials.pop_front().unwrap().0);
    for connection in connections {
        rig.input(Input::Connected { connection });
    }
    (rig, connections)
}

fn other_cluster(node: NodeId) -> Welcome {
    Welcome {
        cluster: OTHER_CLUSTER.to_le_bytes(),
        cluster_name: b"other".to_vec(),
        ..welcome(node)
    }
}

fn chosen(rig: &Rig) -> Option<ClusterId> {
    rig.client.cluster().map(|cluster| cluster.id)
}

fn welcome_at(rig: &mut Rig, connection: ConnectionId, node: NodeId, revision: u64) {
    let settings = Settings {
        revision,
        log_shards: vec![0],
        retention: Vec::new(),
        next_group: 8,
        shard_count: 1,
    };
    rig.client
        .step_v2(connection, v2::Message::Settings(settings));
    rig.reply(connection, &welcome(node));
}

#[test]
fn another_cluster_that_answers_first_is_outvoted() {
    let mut same_id = welcome(A);
    same_id.logs[0].name = b"other".to_vec();
    for first in [other_cluster(A), same_id] {
        let (mut rig, [a, b, c]) = start();
        rig.reply(a, &first);
        rig.reply(b, &welcome(B));
        rig.pass(ms(900));
        assert_eq!((chosen(&rig), rig.client.conflict()), (None, None));
        rig.reply(c, &welcome(C));
        assert_eq!(chosen(&rig), Some(CLUSTER));
        assert_eq!(rig.client.cluster().unwrap().logs[0].name, "log-0");
        assert_eq!(rig.closed, [a]);
    }
}

#[test]
fn a_tie_names_both_clusters_and_is_not_won_by_default() {
    let (mut rig, [a, b, c]) = start();
    rig.reply(a, &other_cluster(A));
    rig.reply(b, &welcome(B));
    rig.close(c);
    let conflict = rig.client.conflict().unwrap();
    assert!(
        conflict.contains("other (") && conflict.contains("test ("),
        "{conflict}"
    );
    rig.close(b);
    rig.pass(ms(3_000));
    assert_eq!(chosen(&rig), None);
}

#[test]
fn silent_endpoints_cost_only_the_grace() {
    for (count, grace) in [(1, 500), (2, 100)] {
        let (mut rig, connections) = start();
        for (connection, node) in connections.into_iter().zip([A, B]).take(count) {
            rig.reply(connection, &welcome(node));
        }
        assert_eq!(rig.client.deadline(), Some(rig.now.after(ms(grace))));
        assert_eq!(chosen(&rig), None);
        rig.pass(ms(grace));
        assert_eq!(chosen(&rig), Some(CLUSTER));
    }
}

#[test]
fn a_name_beats_a_majority() {
    let (mut rig, [a, b, c]) = start();
    rig.client.require_cluster("test".into());
    rig.reply(a, &other_cluster(A));
    rig.reply(b, &other_cluster(B));
    rig.reply(c, &welcome(C));
    assert_eq!(chosen(&rig), Some(CLUSTER));
    assert_eq!(rig.closed, [a, b]);
}

#[test]
fn the_newest_catalog_wins_and_nodes_of_an_earlier_era_are_dropped() {
    let recovered = (0..64)
        .map(|bit| 1 << bit)
        .find(|it| era_of(*it) == 1)
        .unwrap();
    // The recovered node answers within the grace, or after it.
    for delay in [0, 200] {
        let (mut rig, [a, b, c]) = start();
        welcome_at(&mut rig, a, A, 5);
        welcome_at(&mut rig, b, B, 9);
        rig.pass(ms(delay));
        assert_eq!(rig.client.revision(), if delay == 0 { 0 } else { 9 });
        welcome_at(&mut rig, c, C, recovered);
        assert_eq!(rig.client.revision(), recovered);
        assert_eq!(rig.closed, [a, b]);
        assert_eq!(rig.client.addresses(), [address(C)]);
    }
}
