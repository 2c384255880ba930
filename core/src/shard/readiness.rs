//! Decides whether a node is ready: it counts toward the quorum of every log in which it votes.

use super::observe::{Observation, ReplicaCounts};
use crate::fitness::{Duty, judge};
use crate::frame::code::ReplicaState;
use crate::id::NodeId;
use crate::topology::AWAITS_LEVEL;

/// One line for each reason why the node is not ready for the duty.
pub fn obstacles<'a>(
    me: NodeId,
    duty: Duty,
    shards: impl Iterator<Item = &'a Observation> + Clone,
) -> Vec<String> {
    let shards = || shards.clone();
    if shards().any(|shard| !shard.topology.nodes.contains_key(&me)) {
        return vec!["this node is not a member of the cluster".to_owned()];
    }
    if shards().any(|shard| !shard.topology.takes_writes()) {
        return vec![AWAITS_LEVEL.to_owned()];
    }
    // A broken link may be the other end's fault.
    let own = shards().flat_map(|it| &it.obstacles);
    if let Err(it) = judge(duty, own.filter(|it| it.peer().is_none()).cloned()) {
        return vec![format!("this node, {}, is unfit", it.words().1)];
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
    found.map(|(what, count)| format!("replicas {what}: {count}")).collect()
}
