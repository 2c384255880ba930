//! The "last replica standing" fault (KIP-966, option `relay`): two partitions in a row, with corruption of
//! the only node that belongs to both majorities.
//!
//! The other nodes are split into halves. While the first half is cut off, the second commits blocks with the
//! shared node. Then the halves swap, and the shared node loses data from the start of the first partition.
//! The connected majority now lacks committed blocks, so the shared node's vote could elect a leader without
//! them. This is within the limits of `faults::disk`: all other disks are intact, and together hold every
//! acknowledged block.

use super::Undo;
use crate::id::{Lsn, Nanos};
use crate::raft::Raft;
use crate::sim::rng::Rng;
use crate::sim::world::network::Party;
use crate::sim::world::{Event, World};

/// A node that has not yet measured latency uses a longer election timeout than a fast network needs.
const INITIAL_ELECTION_TIMEOUT: Nanos = Nanos::from_millis(120);

/// The state needed for the fault's second phase.
#[derive(Clone, Debug)]
pub(crate) struct LastReplica {
    shared: Party,
    /// The durable end of the shared node's journal when the first partition began.
    from: Lsn,
    /// The links that the first partition blocks.
    blocked: Vec<(Party, Party)>,
    /// The nodes that the second partition cuts off.
    next: Vec<Party>,
    rng: Rng,
}

impl World<'_> {
    /// Begins the first partition.
    pub(crate) fn last_replica(&mut self, rng: &mut Rng) {
        let shared = self.any_node(rng);
        let machine = &self.nodes[shared];
        let can_begin = self.last_replica_end <= self.now && self.can_damage();
        if machine.is_damaged || machine.process.is_none() || !can_begin {
            return;
        }
        let (first, next) = self.halves(shared, rng);
        let blocked = self.links_to(&first);
        self.marks.relays += 1;
        let span = self.partition_span_for_commits(rng);
        let fault = LastReplica {
            shared,
            from: self.oracle.ledgers[shared].end(),
            blocked: blocked.clone(),
            next,
            rng: rng.clone(),
        };
        self.block_links(&blocked);
        self.last_replica_end = self.now.after(span);
        self.schedule_undo(span, Undo::LastReplica(fault));
    }

    /// Swaps the halves and corrupts the shared node's disk.
    pub(crate) fn on_second_partition(&mut self, fault: LastReplica) {
        let LastReplica { shared, from, blocked, next, mut rng } = fault;
        self.unblock_links(&blocked);
        let blocked = self.links_to(&next);
        self.block_links(&blocked);
        let span = Nanos(2 * self.partition_span_for_commits(&mut rng).0);
        self.last_replica_end = self.now.after(span);
        self.schedule_undo(span, Undo::Unblock(blocked));
        if self.nodes[shared].is_damaged || !self.can_damage() {
            return;
        }
        let power = rng.per_mille(self.swarm.power_per_mille);
        if self.stop(shared, power) {
            let restart = self.swarm.restart_span.min(self.swarm.election_timeout());
            let at = self.now.after(rng.about(restart));
            self.schedule(at, Event::Start { node: shared });
        }
        if rng.one_in(3) {
            self.nodes[shared].next_crash_countdown = Some(rng.below(60));
        }
        match self.oracle.ledgers[shared].confirmed_from(from) {
            Some(extent) => self.damage_extent(shared, extent, &mut rng),
            None => drop(self.damage_batch(shared, &mut rng)),
        }
    }

    /// Splits the other nodes into random halves, with leaders preferably in the second.
    fn halves(&self, shared: Party, rng: &mut Rng) -> (Vec<Party>, Vec<Party>) {
        let leads = |node: &Party| {
            let process = self.nodes[*node].process.as_ref();
            process.is_some_and(|process| process.shard.rafts().any(Raft::is_leader))
        };
        let mut others: Vec<Party> =
            (0..self.swarm.node_count).filter(|node| *node != shared).collect();
        for at in (1..others.len()).rev() {
            others.swap(at, rng.below(at as u64 + 1) as usize);
        }
        others.sort_by_key(leads);
        let next = others.split_off(others.len() / 2);
        (others, next)
    }

    /// All links between `away` and the other nodes, in both directions.
    fn links_to(&self, away: &[Party]) -> Vec<(Party, Party)> {
        let rest = (0..self.swarm.node_count).filter(|node| !away.contains(node));
        let pairs = rest.flat_map(|node| away.iter().map(move |other| (node, *other)));
        pairs.flat_map(|(node, other)| [(node, other), (other, node)]).collect()
    }

    /// Long enough for some appends. Twice this allows an election among newly started nodes.
    fn partition_span_for_commits(&self, rng: &mut Rng) -> Nanos {
        let span = self.swarm.election_timeout().max(INITIAL_ELECTION_TIMEOUT);
        Nanos(rng.between(span.0 / 2, 2 * span.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::plan::swarm::Swarm;
    use crate::sim::run;

    #[test]
    fn the_shared_node_is_corrupted_and_recovers() {
        for seed in 1..4 {
            let mut swarm = Swarm::new(seed);
            swarm.disable_faults();
            // Without the operator, which may move the logs away.
            swarm.skipped.push(0);
            (swarm.node_count, swarm.relay, swarm.fault_count) = (3, 1, 5);
            swarm.burst_span = Nanos::from_millis(1_500);
            (swarm.burst_every, swarm.fault_span) = (swarm.burst_span, swarm.burst_span);
            let marks = run(&swarm, None).expect("the run passes").marks;
            assert!(marks.relays > 0, "seed {seed}: {marks}");
            assert_eq!(marks.damages, marks.damages_healed, "seed {seed}: {marks}");
        }
    }
}
