//! A node whose certificate has expired, or which is about to stop, leads no log that another node can take.

use ringwood_core::id::GroupId;
use ringwood_core::shard::Input;

use crate::support::{Cluster, id};

const GROUP: GroupId = GroupId(1);

/// The log's leader after each of many short periods in which the certificates of `expired` have expired.
fn leaders(cluster: &mut Cluster, expired: &[usize]) -> Vec<usize> {
    let period = |_| {
        for node in expired {
            cluster.nodes[*node].step(Input::CertificateExpired);
        }
        cluster.run(100);
        cluster.leader(GROUP)
    };
    (0..120).map(period).collect()
}

#[test]
fn a_log_leaves_a_node_with_an_expired_certificate_unless_all_have_expired() {
    let cluster = &mut Cluster::new(3);
    assert_eq!(cluster.create(&[0, 1, 2]), GROUP);
    let first = cluster.leader(GROUP);
    let order = [0, 1, 2].map(|it| (first + it) % 3);
    // The balancer would give the log back to its preferred leader.
    cluster.alter(GROUP, |log, _| log.assigned = order.map(id).into());
    cluster.settle();
    assert_eq!(leaders(cluster, &order[..2])[20..], [order[2]; 100]);
    assert_eq!(leaders(cluster, &order), [order[2]; 120]);
    cluster.run(30_000);
    assert_eq!(cluster.leader(GROUP), first);
}

#[test]
fn a_stopping_node_hands_over_at_once_gets_no_log_back_and_still_votes() {
    let cluster = &mut Cluster::new(3);
    assert_eq!(cluster.create(&[0, 1, 2]), GROUP);
    let first = cluster.leader(GROUP);
    let sole = cluster.create(&[first]);
    // The balancer would give the log back to its preferred leader.
    let order = [0, 1, 2].map(|it| (first + it) % 3);
    cluster.alter(GROUP, |log, _| log.assigned = order.map(id).into());
    cluster.settle();
    cluster.run(10_000);

    cluster.nodes[first].step(Input::HandOver);
    assert!(cluster.nodes[first].query().is_handing_over());
    cluster.run(20);
    assert!(!cluster.nodes[first].query().is_handing_over());
    let second = cluster.leader(GROUP);
    assert_ne!(second, first);
    let term = cluster.replica(second, GROUP).unwrap().term;
    cluster.run(30_000);
    assert_eq!(cluster.replica(second, GROUP).unwrap().term, term);

    assert_eq!(cluster.leader(sole), first);
    cluster.crash(3 - first - second);
    cluster.fill(GROUP, 0..1);
}
