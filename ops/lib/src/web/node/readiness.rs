//! Decides whether a node is ready: it counts toward the quorum of every log in which it votes.

use ringwood_core::frame::code::ReplicaState;
use ringwood_core::id::NodeId;
use ringwood_core::shard::observe::ReplicaCounts;
use ringwood_net::node::observe::NodeObservation;

/// One line for each reason why the node is not ready.
pub(super) fn obstacles(me: NodeId, node: &NodeObservation) -> Vec<String> {
    let shards = || node.shards.iter().map(|shard| &shard.state);
    if shards().any(|shard| !shard.topology.nodes.contains_key(&me)) {
        return vec!["this node is not a member of the cluster".to_owned()];
    }
    let sum =
        |count: &dyn Fn(&ReplicaCounts) -> u64| shards().map(|it| count(&it.replicas)).sum::<u64>();
    let in_state = |state| sum(&|it| it.by_state.get(&state).copied().unwrap_or(0));
    let counts = [
        ("without a leader", sum(&|it| it.leaderless)),
        ("catching up", sum(&|it| it.catching_up)),
        ("unsure", in_state(ReplicaState::Unsure)),
        ("diverged", in_state(ReplicaState::Diverged)),
    ];
    let found = counts.into_iter().filter(|(_, count)| *count > 0);
    found
        .map(|(what, count)| format!("replicas {what}: {count}"))
        .collect()
}
