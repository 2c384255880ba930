//! Which nodes can speak for the cluster.

use ringwood_core::id::{GroupId, NodeId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::topology::{CATALOG, Log, Topology, Voter};

#[test]
fn nodes_without_replicas_make_no_majority() {
    let voters = [1, 2, 3, 4, 5].map(|id| Voter {
        id: NodeId(id),
        name: format!("n{id}"),
        address: String::new(),
    });
    let mut topology = Topology::fixed(&voters, &[], &Placement::SINGLE);
    let on = |nodes: [u64; 3]| Log::new("log", ShardId(0), nodes.map(NodeId).into()).into();
    let is_minority =
        |it: &Topology, reached: &[u64]| it.is_minority(|node| reached.contains(&node.0));

    topology.logs = [(CATALOG, on([1, 2, 3]))].into();
    assert!(is_minority(&topology, &[1, 4, 5]));
    assert!(!is_minority(&topology, &[2, 3]));

    topology.logs.insert(GroupId(1), on([3, 4, 5]));
    assert!(!is_minority(&topology, &[1, 4, 5]));
    assert!(is_minority(&topology, &[4, 5]));
}
