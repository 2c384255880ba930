//! Simulates recoveries: an operator recovers any node at any time, nodes with wrong clocks start late, and a network
//! that splits delivers their lineages and states late and out of order.
//!
//! The recovery, the verdict and the state machine are the shipped ones. Each history's log is one state, because the
//! rest of the simulator tests Raft.

use crate::catalog::{Catalog, Change, Follower, Health, LogOptions};
use crate::id::UnixSeconds;
use crate::placement::Placement;
use crate::sim::rng::Rng;
use crate::sim::world::node::{node_id, voter};
use crate::topology::Topology;

const NODE_COUNT: usize = 5;
const STEP_COUNT: u64 = 40;

struct Node {
    follower: Follower,
    has_stopped: bool,
    /// Its clock is ahead by this many seconds.
    clock_offset: u64,
    /// Messages pass only between nodes on one side.
    side: u64,
}

struct World {
    rng: Rng,
    now: u64,
    nodes: Vec<Node>,
    /// The latest state of each history that has started.
    heads: Vec<Follower>,
    /// The sender, the receiver, and the sender's state at that time.
    messages: Vec<(usize, usize, Catalog)>,
}

/// Runs one seed, and returns how many nodes have stopped.
///
/// # Panics
/// If a guarantee is violated.
pub(super) fn run(seed: u64) -> usize {
    let mut world = World::new(seed);
    for now in 0..STEP_COUNT {
        world.now = now;
        let node = world.rng.below(NODE_COUNT as u64) as usize;
        match world.rng.below(12) {
            _ if world.nodes[node].has_stopped => {}
            0 => world.recover(node),
            1 | 2 => world.start(node),
            3 | 4 => world.create_log(node),
            5 => world.nodes[node].side = world.rng.below(3),
            6 => world.ask(node),
            _ => world.deliver(),
        }
    }
    world.heal();
    let running = Vec::from_iter(world.nodes.iter().filter(|it| !it.has_stopped));
    let first = running.first().expect("one history continues");
    let lineage = first.follower.catalog().lineage();
    assert!(
        running.iter().all(|it| it.follower.catalog().shares_history(lineage.as_ref())),
        "nodes that reach each other serve one history"
    );
    NODE_COUNT - running.len()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x004c_494e_4541_4745);
        let voters = Vec::from_iter((0..NODE_COUNT).map(voter));
        let mut head = Catalog::founding(Topology::fixed(&voters, &[], &Placement::SINGLE));
        head.enable();
        let first = head.entry(0, UnixSeconds(0), head.found(head.topology()));
        head.apply(first).expect("the first entry applies");
        let node = |_| Node {
            follower: Follower::new(head.clone()),
            has_stopped: false,
            clock_offset: rng.below(STEP_COUNT),
            side: 0,
        };
        Self {
            nodes: (0..NODE_COUNT).map(node).collect(),
            rng,
            now: 0,
            heads: vec![Follower::new(head)],
            messages: Vec::new(),
        }
    }

    fn catalog(&self, node: usize) -> &Catalog {
        self.nodes[node].follower.catalog()
    }

    fn clock(&self, node: usize) -> UnixSeconds {
        UnixSeconds(self.now + self.nodes[node].clock_offset)
    }

    fn recover(&mut self, node: usize) {
        let mut state = self.catalog(node).clone();
        let names = state.topology().nodes.values().map(|it| it.name.clone());
        let kept = Vec::from_iter(names.filter(|_| !self.rng.one_in(4)));
        if state.recover(self.clock(node), node_id(node), &kept).is_ok() {
            self.nodes[node].follower = Follower::new(state);
        }
    }

    fn start(&mut self, node: usize) {
        if self.catalog(node).is_detached() {
            let (end, time) = (self.catalog(node).offset(), self.clock(node));
            self.nodes[node].follower.attach(end, time);
            self.heads.push(Follower::new(self.catalog(node).clone()));
        }
    }

    /// The other members learn of the log later, or never.
    fn create_log(&mut self, node: usize) {
        let lineage = self.catalog(node).lineage();
        let is_own = |it: &&mut Follower| it.catalog().shares_history(lineage.as_ref());
        let Some(head) = self.heads.iter_mut().find(is_own) else {
            return;
        };
        let names = vec![format!("log{}", self.now)];
        let change = Change::CreateLogs(names, LogOptions::default());
        if let Ok((_, Some(action))) = head.catalog().plan(&change, &Health::default()) {
            let entry = head.catalog().entry(self.now + 1, UnixSeconds(0), action);
            head.apply(node_id(node), head.catalog().offset(), &entry.encode())
                .expect("the entry is readable");
            let state = head.catalog().clone();
            self.receive(node, state);
        }
    }

    /// Compares the node's state with those of its members and former members.
    fn ask(&mut self, node: usize) {
        for peer in (0..NODE_COUNT).filter(|it| *it != node) {
            let (own, id) = (self.catalog(node), node_id(peer));
            let is_known =
                own.topology().nodes.contains_key(&id) || own.former_nodes().contains_key(&id);
            if is_known && !self.nodes[peer].has_stopped {
                for (from, to) in [(node, peer), (peer, node)] {
                    self.messages.push((from, to, self.catalog(from).clone()));
                }
            }
        }
    }

    fn deliver(&mut self) {
        if !self.messages.is_empty() {
            let at = self.rng.below(self.messages.len() as u64) as usize;
            let (from, to, state) = self.messages.swap_remove(at);
            if self.nodes[from].side == self.nodes[to].side {
                self.receive(to, state);
            }
        }
    }

    fn receive(&mut self, node: usize, state: Catalog) {
        let (me, it) = (node_id(node), &mut self.nodes[node]);
        if it.has_stopped {
            return;
        }
        let logs = it.follower.catalog().topology().logs.iter();
        let held = logs.filter(|(_, log)| log.voters.contains(&me));
        let held = Vec::from_iter(held.map(|(group, log)| (*group, log.name.clone())));
        it.has_stopped = it.follower.install(me, state).is_err();
        let logs = &it.follower.catalog().topology().logs;
        assert!(
            held.iter().all(|(group, name)| logs.get(group).is_some_and(|it| it.name == *name)),
            "no history that a node joins lacks a log of that node"
        );
    }

    /// All nodes start, and compare their states until a history can have passed through each of them.
    fn heal(&mut self) {
        for node in 0..NODE_COUNT {
            self.nodes[node].side = 0;
            self.start(node);
        }
        for node in (0..NODE_COUNT).chain(0..NODE_COUNT) {
            if !self.nodes[node].has_stopped {
                self.ask(node);
            }
            while !self.messages.is_empty() {
                self.deliver();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::run;
    use crate::sim::report::failure::caught;

    #[test]
    fn one_history_continues_and_no_node_loses_a_log() {
        let count = std::env::var("RECOVERY_SEEDS").map_or(1000, |it| it.parse().unwrap());
        let stopped = |seed| {
            caught(|| run(seed)).unwrap_or_else(|it| panic!("seed {seed}: {}", it.invariant))
        };
        assert!((0..count).map(stopped).sum::<usize>() > count as usize);
    }
}
