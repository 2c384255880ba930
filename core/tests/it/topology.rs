//! Which nodes can speak for the cluster.

use std::sync::Arc;

use ringwood_core::clocks;
use ringwood_core::id::{GroupId, NodeId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::topology::{CATALOG, Log, Topology, Voter};

fn without_logs(node_count: u64) -> Topology {
    let voter = |id| Voter { id: NodeId(id), name: format!("n{id}"), address: String::new() };
    Topology::founding(&Vec::from_iter((1..=node_count).map(voter)), &[], &Placement::SINGLE)
}

fn on<const COUNT: usize>(nodes: [u64; COUNT]) -> Arc<Log> {
    Log::new("log", ShardId(0), nodes.map(NodeId).into()).into()
}

#[test]
fn nodes_without_replicas_make_no_majority() {
    let mut topology = without_logs(5);
    let is_minority =
        |it: &Topology, reached: &[u64]| it.is_minority(|node| reached.contains(&node.0));

    topology.logs = [(CATALOG, on([1, 2, 3]))].into();
    assert!(is_minority(&topology, &[1, 4, 5]));
    assert!(!is_minority(&topology, &[2, 3]));

    topology.logs.insert(GroupId(1), on([3, 4, 5]));
    assert!(!is_minority(&topology, &[1, 4, 5]));
    assert!(is_minority(&topology, &[4, 5]));
}

#[test]
fn further_members_are_asked_for_the_time_only_if_the_catalog_has_too_few_voters() {
    let asked_by = |me, node_count, catalog| {
        let mut topology = without_logs(node_count);
        topology.logs = [(CATALOG, catalog)].into();
        Vec::from_iter(clocks::references(&topology, NodeId(me)).iter().map(|node| node.0))
    };
    assert_eq!(asked_by(1, 1, on([1])), [0; 0]);
    assert_eq!(asked_by(1, 2, on([1])), [2]);
    assert_eq!(asked_by(2, 2, on([1])), [1]);
    assert_eq!(asked_by(4, 6, on([4])), [1, 2]);
    assert_eq!(asked_by(4, 6, on([4, 5, 6])), [5, 6]);
    assert_eq!(asked_by(1, 6, on([2, 3, 4, 5, 6])), [2, 3, 4, 5, 6]);
}

#[test]
fn a_node_keeps_asking_for_the_time_unless_it_shares_logs_with_two_others() {
    let mut topology = without_logs(5);
    topology.logs = [(CATALOG, on([1, 2, 3])), (GroupId(1), on([3, 4]))].into();
    let asked_by = |me| clocks::sources(&topology, NodeId(me));
    assert_eq!(asked_by(1), []);
    assert_eq!(asked_by(4), [1, 2].map(NodeId));
    assert_eq!(asked_by(5), [1, 2, 3].map(NodeId));
}
