//! One disk stays full for much longer than its journal lasts, and every log must keep accepting appends.

use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shape;
use crate::sim::world::World;
use crate::sim::world::node::Node;
use crate::sim::{
    ACK_SPAN, HEAL_SPAN, Phase, QUOTA_SPAN, expect_acks, shards, stop_clients, wait_for,
};

/// Appends of 10 KB on average: twice what the journal holds.
const APPEND_COUNT: u64 = 400;

/// Runs after the last burst, so that the bursts do not depend on it.
pub(crate) fn run(world: &mut World<'_>) {
    let burst_swarm = &world.burst_swarm;
    let is_small =
        burst_swarm.quota == 0 && burst_swarm.shape.ring.file_size == Shape::SMALL.ring.file_size;
    // Every log must have a majority without any one node.
    let is_intact = |node: &Node| !node.is_permanently_down && !node.is_damaged;
    let has_majority = burst_swarm.node_count >= 3
        && world.operator.is_none()
        && world.nodes.iter().all(is_intact);
    if burst_swarm.full == 0 || !is_small || !has_majority {
        return;
    }
    wait_for(world, HEAL_SPAN, Phase::Links);
    let leader = shards(world).position(|shard| shard.rafts().any(Raft::is_leader));
    let node = leader.unwrap_or(0);
    world.nodes[node].is_full = true;
    let swarm = &mut world.swarm;
    (swarm.record_count_max, swarm.record_size_max) = (20, 2_000);
    swarm.append_every = Nanos::from_millis(5);
    world.resume_clients(true);
    wait_for(world, QUOTA_SPAN, Phase::Quota(world.marks.acked + APPEND_COUNT));
    expect_acks(world);
    wait_for(world, ACK_SPAN, Phase::Acks);
    stop_clients(world);
    world.nodes[node].is_full = false;
}
