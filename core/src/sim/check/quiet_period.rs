//! Checks a fault-free period: no elections or term changes except to balance leaders, no excess traffic, and
//! no disruption from a graceful stop.

use crate::id::{Nanos, Term};
use crate::raft::Raft;
use crate::shard::Shard;
use crate::sim::plan::swarm::ELECTION_TIMEOUT_MAX;
use crate::sim::report::marks::Marks;
use crate::sim::shards;
use crate::sim::world::World;

/// A node may send at most this multiple of the frames that it needs.
const STORM_FACTOR: u64 = 4;

/// The cluster's state at the start of a fault-free period.
pub(crate) struct QuietPeriod {
    from: Nanos,
    marks: Marks,
    /// By node and log.
    terms: Vec<Term>,
    /// Frames that each node had sent.
    sent: Vec<u64>,
}

impl QuietPeriod {
    pub(crate) fn new(world: &mut World<'_>) -> Self {
        let timeouts = shards(world).map(Shard::timeouts);
        world.shortest_heartbeat = timeouts.map(|timeouts| timeouts.heartbeat).min();
        Self {
            from: world.now,
            marks: world.marks.clone(),
            terms: terms(world),
            sent: world.nodes.iter().map(|node| node.sent_count).collect(),
        }
    }

    /// Checks the period up to now. No node may have been stopped in it.
    pub(crate) fn check(&self, world: &World<'_>) {
        let count = world.marks.elections - self.marks.elections;
        let moves = self.balance_move_count(world);
        assert!(
            moves <= 2 * (u64::from(world.swarm.group_count) + u64::from(world.operator.is_some())),
            "leader balancing does not settle: {moves} moves"
        );
        assert!(count <= moves, "leaders change without a fault: {count} times");
        let (before, terms) = (&self.terms, terms(world));
        assert!(
            terms
                .iter()
                .zip(before)
                .all(|(term, before)| (before.0..=before.0 + moves).contains(&term.0)),
            "terms increase without a fault: {before:?} are {terms:?}"
        );
        let frame_count_max = self.frame_count(world) * STORM_FACTOR;
        for (node, before) in self.sent.iter().enumerate() {
            let count = world.nodes[node].sent_count - before;
            assert!(
                count <= frame_count_max,
                "excess traffic without a fault: node {node} sends {count} frames, limit {frame_count_max}"
            );
        }
    }

    /// Counts leadership transfers for balance that overlap the period.
    fn balance_move_count(&self, world: &World<'_>) -> u64 {
        let overlaps = |at: &&Nanos| at.after(ELECTION_TIMEOUT_MAX) >= self.from;
        world.balance_moves.iter().filter(overlaps).count() as u64
    }

    /// The frames that a node needs to send. Per peer, these are a heartbeat and a reply per interval, and
    /// four for each append or linearizable read: blocks, a reply, a heartbeat and its reply.
    fn frame_count(&self, world: &World<'_>) -> u64 {
        let span = world.now.since(self.from);
        let beat_count = world.shortest_heartbeat.map_or(0, |pause| span.0 / pause.0 + 1);
        let (before, marks) = (&self.marks, &world.marks);
        let read_count = marks.reads_linearizable - before.reads_linearizable;
        let asked = marks.acked - before.acked + read_count;
        let peer_count = world.swarm.node_count as u64 - 1;
        peer_count * (2 * beat_count + 4 * asked)
    }

    /// Checks a period in which one node stopped gracefully, taking `span`.
    pub(crate) fn check_stop(&self, span: Nanos, world: &World<'_>) {
        let (before, marks) = (&self.marks, &world.marks);
        let count = marks.stops_in_peace - before.stops_in_peace;
        assert!(count == 1, "a graceful stop has not drained after {} ms", span.0 / 1_000_000);
        let count = marks.unknown - before.unknown;
        assert!(count == 0, "a graceful stop leaves appends with unknown outcome: {count}");
        let count = marks.elections - before.elections;
        let led = u64::from(world.swarm.group_count);
        assert!(
            count <= led + self.balance_move_count(world),
            "a graceful stop causes {count} elections in {led} logs"
        );
    }
}

fn terms(world: &World<'_>) -> Vec<Term> {
    let rafts = shards(world).flat_map(Shard::rafts);
    rafts.map(Raft::term).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::{assert_violates, swarm};
    use crate::sim::report::trace::Trace;
    use crate::sim::{Phase, run_until, wait_for};

    /// A healthy cluster, one second into a fault-free period.
    fn quiet() -> (World<'static>, QuietPeriod) {
        let mut world = World::new(swarm(), Trace::new(None));
        world.begin();
        let second = Nanos::from_millis(1_000);
        wait_for(&mut world, second, Phase::Quota(1));
        let quiet = QuietPeriod::new(&mut world);
        let until = world.now.after(second);
        run_until(&mut world, until);
        (world, quiet)
    }

    #[test]
    fn elections_and_excess_traffic_are_detected() {
        let (mut world, mut quiet) = quiet();
        quiet.check(&world);
        world.nodes[2].sent_count += 1_000_000;
        let message = "excess traffic without a fault: node 2 sends";
        assert_violates(message, || quiet.check(&world));
        quiet.terms[2] = Term(0);
        let message = "terms increase without a fault";
        assert_violates(message, || quiet.check(&world));
        world.marks.elections += 1;
        let message = "leaders change without a fault: 1 times";
        assert_violates(message, || quiet.check(&world));
    }

    #[test]
    fn a_disruptive_stop_is_detected() {
        let (mut world, quiet) = quiet();
        let span = Nanos::from_millis(20);
        let message = "a graceful stop has not drained after 20 ms";
        assert_violates(message, || quiet.check_stop(span, &world));
        world.marks.stops_in_peace += 1;
        world.marks.elections += 1;
        quiet.check_stop(span, &world);
        world.marks.elections += 1;
        let message = "a graceful stop causes 2 elections in 1 logs";
        assert_violates(message, || quiet.check_stop(span, &world));
        world.marks.unknown += 1;
        let message = "a graceful stop leaves appends with unknown outcome: 1";
        assert_violates(message, || quiet.check_stop(span, &world));
    }
}
