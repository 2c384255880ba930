//! Network faults: partitions, one-way and flapping links, delayed delivery and broken connections.

use super::Undo;
use crate::id::Nanos;
use crate::raft::quorum;
use crate::sim::report::trace::Lane;
use crate::sim::rng::{Chance, mixed};
use crate::sim::world::World;
use crate::sim::world::network::{Party, Way};

/// Links that repeatedly fail and recover.
#[derive(Clone, Debug)]
pub(crate) struct Flap {
    walls: Vec<(Party, Party)>,
    is_up: bool,
    span: Nanos,
    /// Remaining state changes.
    left: u32,
}

impl World<'_> {
    /// Blocks these links, given as sender and receiver.
    pub(crate) fn put_up(&mut self, walls: &[(Party, Party)]) {
        let node_count = self.swarm.node_count;
        let is_node = |party: &Party| *party < node_count;
        let nodes = walls
            .iter()
            .filter(|(from, to)| is_node(from) && is_node(to));
        if self.trace.is_read() {
            let nodes: Vec<_> = nodes.collect();
            let text = format_args!("go up: {nodes:?}");
            self.trace.say(Lane::World, "walls", text);
        }
        for (from, to) in walls {
            self.network.wall(*from, *to, true);
        }
    }

    /// Unblocks these links.
    pub(crate) fn take_down(&mut self, walls: &[(Party, Party)]) {
        if walls.is_empty() {
            return;
        }
        let text = format_args!("{} come down", walls.len());
        self.trace.say(Lane::World, "walls", text);
        for (from, to) in walls {
            self.network.wall(*from, *to, false);
        }
    }

    fn wall_off(&mut self, walls: Vec<(Party, Party)>, chance: &mut Chance) {
        self.put_up(&walls);
        let span = chance.about(self.swarm.partition_span);
        self.plan_undo(span, Undo::Walls(walls));
    }

    /// Splits nodes and clients into two random sides, and blocks one or both directions between them.
    pub(crate) fn partition(&mut self, chance: &mut Chance, is_one_way: bool) {
        let party_count = self.swarm.node_count + self.desks.len();
        let sides: Vec<bool> = (0..party_count).map(|_| chance.one_in(2)).collect();
        let mut walls = Vec::new();
        for from in 0..party_count {
            for to in 0..party_count {
                if sides[from] && !sides[to] {
                    walls.push((from, to));
                    if !is_one_way {
                        walls.push((to, from));
                    }
                }
            }
        }
        self.marks.partitions += u64::from(!is_one_way);
        self.marks.one_way_cuts += u64::from(is_one_way);
        self.wall_off(walls, chance);
    }

    /// After a burst, isolates a minority, so that a majority with intact disks must make progress alone.
    /// Returns the blocked links.
    pub(crate) fn cut_off_minority(&mut self) -> Vec<(Party, Party)> {
        if !self.wild.minority_late {
            return Vec::new();
        }
        let chance = &mut Chance::new(mixed(self.swarm.seed ^ u64::from(self.era)));
        let (node_count, party_count) = (self.swarm.node_count, self.network.party_count());
        let is_sound = |node: Party| !self.nodes[node].is_damaged && !self.nodes[node].is_out;
        let quorum = quorum::size(node_count);
        let mut sound_count = (0..node_count).filter(|node| is_sound(*node)).count();
        let mut cut_off = Vec::new();
        // Start at a random node, because earlier nodes are more likely to be chosen.
        let first = chance.below(node_count as u64) as usize;
        for node in (first..node_count).chain(0..first) {
            if cut_off.len() == node_count - quorum || sound_count == quorum && is_sound(node) {
                continue;
            }
            sound_count -= usize::from(is_sound(node));
            cut_off.push(node);
        }
        self.marks.minorities_late += u64::from(!cut_off.is_empty());
        let others = |node: Party| (0..party_count).filter(move |other| *other != node);
        let ways = |node| others(node).flat_map(move |other| [(node, other), (other, node)]);
        let walls: Vec<_> = cut_off.into_iter().flat_map(ways).collect();
        self.put_up(&walls);
        walls
    }

    /// Applies a uniformly random directed graph to the nodes. Clients are unaffected.
    pub(crate) fn graph(&mut self, chance: &mut Chance) {
        let node_count = self.swarm.node_count;
        let ways = (0..node_count).flat_map(|from| (0..node_count).map(move |to| (from, to)));
        let walls: Vec<_> = ways
            .filter(|(from, to)| from != to)
            .filter(|_| chance.one_in(2))
            .collect();
        self.marks.graphs += 1;
        self.wall_off(walls, chance);
    }

    /// Toggles a node's links to one or all peers, every 0.5 to 2 election timeouts.
    pub(crate) fn flap(&mut self, chance: &mut Chance) {
        let node_count = self.swarm.node_count;
        let node = self.any_node(chance);
        let other = chance.one_in(2).then(|| self.any_node(chance));
        let other = other.filter(|other| *other != node);
        let walls: Vec<_> = (0..node_count)
            .filter(|peer| *peer != node && other.is_none_or(|other| other == *peer))
            .flat_map(|peer| [(node, peer), (peer, node)])
            .collect();
        let patience = self.swarm.patience().0;
        self.marks.flaps += 1;
        self.on_flap(Flap {
            walls,
            is_up: true,
            span: Nanos(chance.between(patience / 2, patience * 2)),
            left: chance.between(2, 12) as u32,
        });
    }

    pub(crate) fn on_flap(&mut self, mut flap: Flap) {
        if flap.is_up {
            self.put_up(&flap.walls);
        } else {
            for (from, to) in &flap.walls {
                self.network.wall(*from, *to, false);
            }
        }
        // Always finish with the links unblocked.
        if flap.left > 0 || flap.is_up {
            flap.is_up = !flap.is_up;
            flap.left = flap.left.saturating_sub(1);
            self.plan_undo(flap.span, Undo::Flap(flap));
        }
    }

    pub(crate) fn clog(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        let until = self.now.after(chance.about(self.swarm.partition_span));
        self.marks.clogs += 1;
        self.network.clog(node, until);
    }

    /// Limits a node to receiving 1 to 100 kB per election timeout.
    pub(crate) fn slow_receiver(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        let size = chance.between(1_000, 100_000);
        self.marks.slow_receivers += 1;
        self.network
            .slow_down(node, Nanos(self.swarm.patience().0 / size));
        let span = chance.about(self.swarm.partition_span);
        self.plan_undo(span, Undo::Receiver(node));
    }

    /// Resets a random connection at both ends. With `is_silent`, only the acceptor drops it, and the dialler
    /// finds out when it next sends.
    pub(crate) fn lose_link(&mut self, chance: &mut Chance, is_silent: bool) {
        let ids = self.network.ids();
        if ids.is_empty() {
            return;
        }
        let id = chance.pick(&ids);
        if is_silent {
            self.marks.half_open += 1;
            if let Some(stream) = self.network.find(id) {
                stream.acceptor.is_open = false;
            }
            return;
        }
        self.marks.links_lost += 1;
        for way in [Way::Forth, Way::Back] {
            let Self {
                network,
                swarm,
                chance,
                ..
            } = self;
            let sent = network.end(self.now, id, way, true, swarm, chance);
            self.plan_look(id, way, sent);
        }
    }
}
