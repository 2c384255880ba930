//! One disk stays full for much longer than its journal lasts, and every log must keep going.

use crate::id::Nanos;
use crate::raft::Raft;
use crate::shard::Shape;
use crate::sim::world::World;
use crate::sim::world::node::Node;
use crate::sim::{ACK_SPAN, HEAL_SPAN, Phase, QUOTA_SPAN, expect_acks, rest, shards, wait_for};

/// Appends of 10 KB on average: twice what the journal holds.
const APPEND_COUNT: u64 = 400;

/// Runs after the last burst, so that it changes nothing before.
pub(crate) fn outlast(world: &mut World<'_>) {
    let wild = &world.wild;
    let is_small = wild.quota == 0 && wild.shape.ring.file_size == Shape::SMALL.ring.file_size;
    // Every log must have a majority without any one node.
    let is_sound = |node: &Node| !node.is_out && !node.is_damaged;
    let has_majority =
        wild.node_count >= 3 && world.operator.is_none() && world.nodes.iter().all(is_sound);
    if wild.full == 0 || !is_small || !has_majority {
        return;
    }
    wait_for(world, HEAL_SPAN, Phase::Links);
    let leader = shards(world).position(|shard| shard.rafts().any(Raft::is_leader));
    let node = leader.unwrap_or(0);
    world.nodes[node].is_full = true;
    let swarm = &mut world.swarm;
    (swarm.record_count_max, swarm.record_size_max) = (20, 2_000);
    swarm.append_every = Nanos::from_millis(5);
    world.load(true);
    wait_for(
        world,
        QUOTA_SPAN,
        Phase::Quota(world.marks.acked + APPEND_COUNT),
    );
    expect_acks(world);
    wait_for(world, ACK_SPAN, Phase::Acks);
    rest(world);
    world.nodes[node].is_full = false;
}
