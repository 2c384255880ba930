//! Checks a fault-free period: no elections or term changes except to balance leaders, no excess traffic, and
//! no disruption from a graceful stop.

use crate::id::{Nanos, Term};
use crate::raft::Raft;
use crate::shard::Shard;
use crate::sim::plan::swarm::PATIENCE_MAX;
use crate::sim::report::marks::Marks;
use crate::sim::shards;
use crate::sim::world::World;

/// A node may send at most this multiple of the frames that it needs.
const STORM_FACTOR: u64 = 4;

/// The cluster's state at the start of a fault-free period.
pub(crate) struct Calm {
    from: Nanos,
    marks: Marks,
    /// By node and log.
    terms: Vec<Term>,
    /// Frames that each node had sent.
    sent: Vec<u64>,
}

impl Calm {
    pub(crate) fn new(world: &mut World<'_>) -> Self {
        let timeouts = shards(world).map(Shard::timeouts);
        world.shortest_pause = timeouts.map(|timeouts| timeouts.heartbeat).min();
        Self {
            from: world.now,
            marks: world.marks.clone(),
            terms: terms(world),
            sent: world.nodes.iter().map(|node| node.sent_count).collect(),
        }
    }

    /// Checks the period up to now. No node may have been stopped in it.
    pub(crate) fn judge(&self, world: &World<'_>) {
        let count = world.marks.elections - self.marks.elections;
        let moves = self.balance_move_count(world);
        assert!(
            moves <= 2 * (u64::from(world.swarm.group_count) + u64::from(world.operator.is_some())),
            "leader balancing does not settle: {moves} moves"
        );
        assert!(
            count <= moves,
            "leaders change while nothing is wrong: {count} times"
        );
        let (before, terms) = (&self.terms, terms(world));
        assert!(
            terms
                .iter()
                .zip(before)
                .all(|(term, before)| (before.0..=before.0 + moves).contains(&term.0)),
            "terms grow while nothing is wrong: {before:?} are {terms:?}"
        );
        let frame_count_max = self.frame_count(world) * STORM_FACTOR;
        for (node, before) in self.sent.iter().enumerate() {
            let count = world.nodes[node].sent_count - before;
            assert!(
                count <= frame_count_max,
                "a storm of messages: node {node} sends {count} in a calm, and {frame_count_max} are many"
            );
        }
    }

    /// Counts leadership transfers for balance that overlap the period.
    fn balance_move_count(&self, world: &World<'_>) -> u64 {
        let overlaps = |at: &&Nanos| at.after(PATIENCE_MAX) >= self.from;
        world.balance_moves.iter().filter(overlaps).count() as u64
    }

    /// The frames that a node needs to send. Per peer, these are a heartbeat and a reply per interval, and
    /// four for each append or linearizable read: blocks, a reply, a heartbeat and its reply.
    fn frame_count(&self, world: &World<'_>) -> u64 {
        let span = world.now.since(self.from);
        let beat_count = world.shortest_pause.map_or(0, |pause| span.0 / pause.0 + 1);
        let (before, marks) = (&self.marks, &world.marks);
        let read_count = marks.reads_linearizable - before.reads_linearizable;
        let asked = marks.acked - before.acked + read_count;
        let peer_count = world.swarm.node_count as u64 - 1;
        peer_count * (2 * beat_count + 4 * asked)
    }

    /// Checks a period in which one node stopped gracefully, taking `span`.
    pub(crate) fn judge_stop(&self, span: Nanos, world: &World<'_>) {
        let (before, marks) = (&self.marks, &world.marks);
        let count = marks.stops_in_peace - before.stops_in_peace;
        assert!(
            count == 1,
            "a node that stops still owes somebody after {} ms",
            span.0 / 1_000_000
        );
        let count = marks.unknown - before.unknown;
        assert!(count == 0, "a stop leaves appends in doubt: {count}");
        let count = marks.elections - before.elections;
        let led = u64::from(world.swarm.group_count);
        assert!(
            count <= led + self.balance_move_count(world),
            "a stop brings {count} leaders to {led} logs"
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
    use crate::sim::check::fixtures::{assert_breaks, swarm};
    use crate::sim::report::trace::Trace;
    use crate::sim::{Phase, run_until, wait_for};

    /// A healthy cluster, one second into a fault-free period.
    fn calm() -> (World<'static>, Calm) {
        let mut world = World::new(swarm(), Trace::new(None));
        world.begin();
        let second = Nanos::from_millis(1_000);
        wait_for(&mut world, second, Phase::Quota(1));
        let calm = Calm::new(&mut world);
        let until = world.now.after(second);
        run_until(&mut world, until);
        (world, calm)
    }

    #[test]
    fn whatever_disturbs_a_calm_is_found() {
        let (mut world, mut calm) = calm();
        calm.judge(&world);
        world.nodes[2].sent_count += 1_000_000;
        let sentence = "a storm of messages: node 2 sends";
        assert_breaks(sentence, || calm.judge(&world));
        calm.terms[2] = Term(0);
        let sentence = "terms grow while nothing is wrong";
        assert_breaks(sentence, || calm.judge(&world));
        world.marks.elections += 1;
        let sentence = "leaders change while nothing is wrong: 1 times";
        assert_breaks(sentence, || calm.judge(&world));
    }

    #[test]
    fn whoever_stops_in_a_calm_harms_nobody() {
        let (mut world, calm) = calm();
        let span = Nanos::from_millis(20);
        let sentence = "a node that stops still owes somebody after 20 ms";
        assert_breaks(sentence, || calm.judge_stop(span, &world));
        world.marks.stops_in_peace += 1;
        world.marks.elections += 1;
        calm.judge_stop(span, &world);
        world.marks.elections += 1;
        let sentence = "a stop brings 2 leaders to 1 logs";
        assert_breaks(sentence, || calm.judge_stop(span, &world));
        world.marks.unknown += 1;
        let sentence = "a stop leaves appends in doubt: 1";
        assert_breaks(sentence, || calm.judge_stop(span, &world));
    }
}
