//! Two nodes are near each other, and the third is far from both.

use std::sync::Arc;

use ringwood_core::frame::client::Transfer;
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::Input;

use crate::support::{Cluster, id};

const FAR: usize = 2;

/// Nine logs, all led by node 0. The far node has had the given round trip for long enough to be measured.
fn cluster(round_trip_ms: u64) -> (Cluster, Vec<GroupId>) {
    let mut cluster = Cluster::new(3);
    cluster.far = Some((FAR, Nanos::from_millis(round_trip_ms / 2)));
    let logs = Vec::from_iter((0..9).map(|_| cluster.create(&[0, 1, 2])));
    cluster.run(25_000);
    logs.iter().for_each(|it| transfer(&mut cluster, *it, 0));
    (cluster, logs)
}

fn transfer(cluster: &mut Cluster, log: GroupId, to: usize) {
    let (leader, group) = (cluster.leader(log), log.0);
    let body = |request| Transfer { request, to: id(to).0, group };
    cluster.nodes[leader].request(body, &[]);
    cluster.until("the transfer", |it| it.leader(log) == to);
}

fn far_count(cluster: &mut Cluster, logs: &[GroupId]) -> usize {
    logs.iter().filter(|it| cluster.leader(**it) == FAR).count()
}

#[test]
fn a_far_node_gets_no_log_by_balancing_a_drain_or_a_shutdown() {
    for cause in ["balancing", "drain", "shutdown"] {
        let (mut cluster, mut logs) = cluster(80);
        match cause {
            "balancing" => {
                // A transferred log is not balanced until its next election.
                cluster.crash(0);
                cluster.run(5_000);
                cluster.restart(0);
                cluster.run(2_000);
                logs.retain(|it| cluster.leader(*it) == 1);
                assert!(logs.len() > 6, "{logs:?}");
            }
            "drain" => cluster.publish(|it| {
                Arc::make_mut(it.nodes.get_mut(&id(0)).unwrap()).avoids_leading = true;
            }),
            _ => cluster.nodes[0].step(Input::Stop),
        }
        cluster.run(if cause == "balancing" { 40_000 } else { 2_000 });
        assert_eq!(far_count(&mut cluster, &logs), 0, "{cause}");
        assert!(logs.iter().any(|it| cluster.leader(*it) == 1), "{cause}");
    }
}

#[test]
fn an_operator_hands_a_busy_log_to_a_far_node_with_one_election() {
    let (mut cluster, logs) = cluster(300);
    let append = |cluster: &mut Cluster, sequence| {
        cluster.send_append(0, logs[0], (1, sequence), b"record");
        cluster.run(5);
    };
    (0..5_000).for_each(|it| append(&mut cluster, it));
    let term = cluster.replica(0, logs[0]).unwrap().term;
    transfer(&mut cluster, logs[0], FAR);
    cluster.run(3_000);
    assert_eq!(cluster.leader(logs[0]), FAR);
    assert_eq!(cluster.replica(0, logs[0]).unwrap().term, term + 1);
}
