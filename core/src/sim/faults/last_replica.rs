//! The "last replica standing" fault (KIP-966): two partitions in a row, with corruption of the only node
//! that belongs to both majorities.
//!
//! The other nodes are split into halves. While the first half is cut off, the second commits blocks with the
//! shared node. Then the halves swap, and the shared node loses data from the start of the first partition.
//! The connected majority now lacks committed blocks, so the shared node's vote could elect a leader without
//! them. This is within the limits of `damage`: all other disks are intact, and together hold every
//! acknowledged block.

use super::Undo;
use crate::id::{Lsn, Nanos};
use crate::raft::Raft;
use crate::sim::rng::Chance;
use crate::sim::world::network::Party;
use crate::sim::world::{Event, World};

/// A node that has not yet measured latency uses a longer election timeout than a fast network needs.
const START_PATIENCE: Nanos = Nanos::from_millis(120);

/// The state needed for the fault's second phase.
#[derive(Clone, Debug)]
pub(crate) struct Relay {
    between: Party,
    /// The durable end of the shared node's journal when the first partition began.
    from: Lsn,
    /// The links that the first partition blocks.
    walls: Vec<(Party, Party)>,
    /// The nodes that the second partition cuts off.
    next: Vec<Party>,
    chance: Chance,
}

impl World<'_> {
    /// Begins the first partition.
    pub(crate) fn relay(&mut self, chance: &mut Chance) {
        let between = self.any_node(chance);
        let machine = &self.nodes[between];
        let can_begin = self.relay_end <= self.now && self.can_damage();
        if machine.is_damaged || machine.process.is_none() || !can_begin {
            return;
        }
        let (first, next) = self.halves(between, chance);
        let walls = self.walls_around(&first);
        self.marks.relays += 1;
        let span = self.relay_span(chance);
        let relay = Relay {
            between,
            from: self.oracle.ledgers[between].end(),
            walls: walls.clone(),
            next,
            chance: chance.clone(),
        };
        self.put_up(&walls);
        self.relay_end = self.now.after(span);
        self.plan_undo(span, Undo::Relayed(relay));
    }

    /// Swaps the halves and corrupts the shared node's disk.
    pub(crate) fn on_relayed(&mut self, relay: Relay) {
        let Relay {
            between,
            from,
            walls,
            next,
            mut chance,
        } = relay;
        self.take_down(&walls);
        let walls = self.walls_around(&next);
        self.put_up(&walls);
        let span = Nanos(2 * self.relay_span(&mut chance).0);
        self.relay_end = self.now.after(span);
        self.plan_undo(span, Undo::Walls(walls));
        if self.nodes[between].is_damaged || !self.can_damage() {
            return;
        }
        let power = chance.per_mille(self.swarm.power_per_mille);
        if self.stop(between, power) {
            let restart = self.swarm.restart_span.min(self.swarm.patience());
            let at = self.now.after(chance.about(restart));
            self.plan(at, Event::Start { node: between });
        }
        if chance.one_in(3) {
            self.nodes[between].next_fuse = Some(chance.below(60));
        }
        match self.oracle.ledgers[between].witnessed_from(from) {
            Some(extent) => self.damage_extent(between, extent, &mut chance),
            None => drop(self.damage_run(between, &mut chance)),
        }
    }

    /// Splits the other nodes into random halves, with leaders preferably in the second.
    fn halves(&self, between: Party, chance: &mut Chance) -> (Vec<Party>, Vec<Party>) {
        let leads = |node: &Party| {
            let process = self.nodes[*node].process.as_ref();
            process.is_some_and(|process| process.shard.rafts().any(Raft::is_leader))
        };
        let mut others: Vec<Party> = (0..self.swarm.node_count)
            .filter(|node| *node != between)
            .collect();
        for at in (1..others.len()).rev() {
            others.swap(at, chance.below(at as u64 + 1) as usize);
        }
        others.sort_by_key(leads);
        let next = others.split_off(others.len() / 2);
        (others, next)
    }

    /// All links between `away` and the other nodes, in both directions.
    fn walls_around(&self, away: &[Party]) -> Vec<(Party, Party)> {
        let rest = (0..self.swarm.node_count).filter(|node| !away.contains(node));
        let pairs = rest.flat_map(|node| away.iter().map(move |other| (node, *other)));
        pairs
            .flat_map(|(node, other)| [(node, other), (other, node)])
            .collect()
    }

    /// Long enough for some appends. Twice this allows an election among newly started nodes.
    fn relay_span(&self, chance: &mut Chance) -> Nanos {
        let span = self.swarm.patience().max(START_PATIENCE);
        Nanos(chance.between(span.0 / 2, 2 * span.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::plan::swarm::Swarm;
    use crate::sim::run;

    #[test]
    fn a_disk_between_two_halves_is_damaged_and_heals() {
        for seed in 1..4 {
            let mut swarm = Swarm::new(seed);
            swarm.calm();
            // Without the operator, which may move the logs away.
            swarm.skipped.push(0);
            (swarm.node_count, swarm.relay, swarm.fault_count) = (3, 1, 5);
            swarm.burst_span = Nanos::from_millis(1_500);
            (swarm.burst_every, swarm.fault_span) = (swarm.burst_span, swarm.burst_span);
            let marks = run(&swarm, None).expect("nothing breaks").marks;
            assert!(marks.relays > 0, "seed {seed}: {marks}");
            assert_eq!(marks.damages, marks.damages_healed, "seed {seed}: {marks}");
        }
    }
}
