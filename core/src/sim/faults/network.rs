//! Network faults: partitions, one-way and flapping links, delayed delivery and broken connections.

use super::Undo;
use crate::id::Nanos;
use crate::raft::quorum;
use crate::sim::report::trace::Lane;
use crate::sim::rng::{Rng, hash};
use crate::sim::world::World;
use crate::sim::world::network::{Direction, Party};

/// Links that repeatedly fail and recover.
#[derive(Clone, Debug)]
pub(crate) struct Flap {
    blocked: Vec<(Party, Party)>,
    is_blocked: bool,
    span: Nanos,
    /// Remaining state changes.
    left: u32,
}

impl World<'_> {
    /// Blocks these links, given as sender and receiver.
    pub(crate) fn block_links(&mut self, blocked: &[(Party, Party)]) {
        let node_count = self.swarm.node_count;
        let is_node = |party: &Party| *party < node_count;
        let nodes = blocked.iter().filter(|(from, to)| is_node(from) && is_node(to));
        if self.trace.has_sink() {
            let nodes: Vec<_> = nodes.collect();
            let text = format_args!("blocked: {nodes:?}");
            self.trace.emit(Lane::World, "walls", text);
        }
        for (from, to) in blocked {
            self.network.set_blocked(*from, *to, true);
        }
    }

    /// Unblocks these links.
    pub(crate) fn unblock_links(&mut self, blocked: &[(Party, Party)]) {
        if blocked.is_empty() {
            return;
        }
        let text = format_args!("{} links unblocked", blocked.len());
        self.trace.emit(Lane::World, "walls", text);
        for (from, to) in blocked {
            self.network.set_blocked(*from, *to, false);
        }
    }

    fn block_temporarily(&mut self, blocked: Vec<(Party, Party)>, rng: &mut Rng) {
        self.block_links(&blocked);
        let span = rng.about(self.swarm.partition_span);
        self.schedule_undo(span, Undo::Unblock(blocked));
    }

    /// Splits nodes and clients into two random sides, and blocks one or both directions between them.
    pub(crate) fn partition(&mut self, rng: &mut Rng, is_one_way: bool) {
        let party_count = self.swarm.node_count + self.clients.len();
        let sides: Vec<bool> = (0..party_count).map(|_| rng.one_in(2)).collect();
        let mut blocked = Vec::new();
        for from in 0..party_count {
            for to in 0..party_count {
                if sides[from] && !sides[to] {
                    blocked.push((from, to));
                    if !is_one_way {
                        blocked.push((to, from));
                    }
                }
            }
        }
        self.marks.partitions += u64::from(!is_one_way);
        self.marks.one_way_cuts += u64::from(is_one_way);
        self.block_temporarily(blocked, rng);
    }

    /// After a burst, isolates a minority, so that a majority with intact disks must make progress alone.
    /// Returns the blocked links.
    pub(crate) fn cut_off_minority(&mut self) -> Vec<(Party, Party)> {
        if !self.burst_swarm.minority_late {
            return Vec::new();
        }
        let rng = &mut Rng::new(hash(self.swarm.seed ^ u64::from(self.burst_epoch)));
        let (node_count, party_count) = (self.swarm.node_count, self.network.party_count());
        let is_intact =
            |node: Party| !self.nodes[node].is_damaged && !self.nodes[node].is_permanently_down;
        let quorum = quorum::size(node_count);
        let mut intact_count = (0..node_count).filter(|node| is_intact(*node)).count();
        let mut cut_off = Vec::new();
        // Start at a random node, because earlier nodes are more likely to be chosen.
        let first = rng.below(node_count as u64) as usize;
        for node in (first..node_count).chain(0..first) {
            if cut_off.len() == node_count - quorum || intact_count == quorum && is_intact(node) {
                continue;
            }
            intact_count -= usize::from(is_intact(node));
            cut_off.push(node);
        }
        self.marks.minorities_late += u64::from(!cut_off.is_empty());
        let others = |node: Party| (0..party_count).filter(move |other| *other != node);
        let ways = |node| others(node).flat_map(move |other| [(node, other), (other, node)]);
        let blocked: Vec<_> = cut_off.into_iter().flat_map(ways).collect();
        self.block_links(&blocked);
        blocked
    }

    /// Applies a uniformly random directed graph to the nodes. Clients are unaffected.
    pub(crate) fn graph(&mut self, rng: &mut Rng) {
        let node_count = self.swarm.node_count;
        let ways = (0..node_count).flat_map(|from| (0..node_count).map(move |to| (from, to)));
        let blocked: Vec<_> =
            ways.filter(|(from, to)| from != to).filter(|_| rng.one_in(2)).collect();
        self.marks.graphs += 1;
        self.block_temporarily(blocked, rng);
    }

    /// Toggles a node's links to one or all peers, every 0.5 to 2 election timeouts.
    pub(crate) fn flap(&mut self, rng: &mut Rng) {
        let node_count = self.swarm.node_count;
        let node = self.any_node(rng);
        let other = rng.one_in(2).then(|| self.any_node(rng));
        let other = other.filter(|other| *other != node);
        let blocked: Vec<_> = (0..node_count)
            .filter(|peer| *peer != node && other.is_none_or(|other| other == *peer))
            .flat_map(|peer| [(node, peer), (peer, node)])
            .collect();
        let timeout = self.swarm.election_timeout().0;
        self.marks.flaps += 1;
        self.on_flap(Flap {
            blocked,
            is_blocked: true,
            span: Nanos(rng.between(timeout / 2, timeout * 2)),
            left: rng.between(2, 12) as u32,
        });
    }

    pub(crate) fn on_flap(&mut self, mut flap: Flap) {
        if flap.is_blocked {
            self.block_links(&flap.blocked);
        } else {
            for (from, to) in &flap.blocked {
                self.network.set_blocked(*from, *to, false);
            }
        }
        // Always finish with the links unblocked.
        if flap.left > 0 || flap.is_blocked {
            flap.is_blocked = !flap.is_blocked;
            flap.left = flap.left.saturating_sub(1);
            self.schedule_undo(flap.span, Undo::Flap(flap));
        }
    }

    pub(crate) fn clog(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        let until = self.now.after(rng.about(self.swarm.partition_span));
        self.marks.clogs += 1;
        self.network.clog(node, until);
    }

    /// Limits a node to receiving 1 to 100 kB per election timeout.
    pub(crate) fn slow_receiver(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        let size = rng.between(1_000, 100_000);
        self.marks.slow_receivers += 1;
        self.network.slow_down(node, Nanos(self.swarm.election_timeout().0 / size));
        let span = rng.about(self.swarm.partition_span);
        self.schedule_undo(span, Undo::Receiver(node));
    }

    /// Resets a random connection at both ends. With `is_silent`, only the acceptor drops it, and the dialler
    /// finds out when it next sends.
    pub(crate) fn lose_link(&mut self, rng: &mut Rng, is_silent: bool) {
        let ids = self.network.ids();
        if ids.is_empty() {
            return;
        }
        let id = rng.pick(&ids);
        if is_silent {
            self.marks.half_open += 1;
            if let Some(stream) = self.network.find(id) {
                stream.acceptor.is_open = false;
            }
            return;
        }
        self.marks.links_lost += 1;
        for direction in [Direction::Forward, Direction::Reverse] {
            let sent = self.network.end(self.now, id, direction, true, &self.swarm, &mut self.rng);
            self.schedule_delivery(id, direction, sent);
        }
    }
}
