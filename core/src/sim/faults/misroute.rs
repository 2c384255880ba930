//! Misrouted connections: a node has wrong addresses for two others, as after a swap of addresses
//! that its DNS has not seen yet.

use super::Undo;
use crate::id::Nanos;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Rng;
use crate::sim::world::World;
use crate::sim::world::network::{Direction, Party};

impl World<'_> {
    /// Swaps two addresses for one node. Either all nodes restart, as they do for such a move, or
    /// that node's connections break.
    pub(crate) fn misroute(&mut self, rng: &mut Rng) {
        let count = self.swarm.node_count;
        let node = self.any_node(rng);
        // With fewer than three nodes, one of the addresses is its own.
        let first = node + 1 + rng.below(count.saturating_sub(2).max(1) as u64) as usize;
        let pair = [first % count, (first + 1) % count];
        self.nodes[node].swapped = Some(pair);
        self.trace.emit(
            Lane::Node(node),
            "misroute",
            format_args!("swaps the addresses of {pair:?}"),
        );
        if rng.one_in(2) {
            (0..count).for_each(|node| self.crash(node, false));
        } else {
            for id in self.network.of_party(node) {
                for direction in [Direction::Forward, Direction::Reverse] {
                    let sent = self.network.end(self.now, id, direction, true, &self.swarm, rng);
                    self.schedule_delivery(id, direction, sent);
                }
            }
        }
        let span = rng.about(Nanos(4 * self.swarm.partition_span.0));
        self.schedule_undo(span, Undo::Misroute(node));
    }

    /// The node that `node` reaches when it dials `peer`.
    pub(crate) fn destination(&self, node: Party, peer: Party) -> Party {
        match self.nodes[node].swapped {
            Some([meant, reached] | [reached, meant]) if meant == peer => reached,
            _ => peer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bugs::{Bug, inject};
    use crate::sim::{Swarm, run};

    fn swarm(seed: u64) -> Swarm {
        let mut swarm = Swarm::new(seed);
        swarm.disable_faults();
        (swarm.node_count, swarm.reset, swarm.fault_count) = (3, 2, 6);
        swarm.partition_span = Nanos::from_millis(500);
        swarm
    }

    #[test]
    fn without_the_addressee_check_a_node_is_elected_by_a_vote_for_another() {
        inject(Some(Bug::UncheckedAddressee));
        let breaks_election = |seed: &u64| {
            run(&swarm(*seed), None)
                .is_err_and(|failure| failure.invariant.contains("durable votes"))
        };
        let seed = (0..500).find(breaks_election).expect("the simulator finds the bug");
        inject(None);
        let report = run(&swarm(seed), None).unwrap();
        assert!(report.marks.links_refused > 0, "seed {seed}");
    }
}
