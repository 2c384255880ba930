//! Improves a draft, one move or exchange at a time, until none is left.
//!
//! Each step improves one point of the rule and worsens no earlier one, so the search ends, and a
//! second search from its result finds nothing.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::nodes::{Node, Want};
use super::{Draft, Placer, Set};
use crate::catalog::Disk;
use crate::topology::CATALOG;

/// A node's bytes may differ from its share by this part of it. Sizes change all the time.
const TOLERANCE: f64 = 0.05;
/// The nodes that are tried for a log with weight. The emptiest may be too small for it.
const TARGET_COUNT: usize = 3;
/// The logs that are tried for an exchange, on each side of the ideal size.
const PARTNER_COUNT: usize = 8;

/// What a move changes in each point of the rule. Less is better, and the default changes nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Effect {
    crowding: i64,
    shortage: i64,
    partitions: i64,
    bytes: i128,
    load: i64,
    copied: i64,
}

/// Which moves a pass makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    /// Those that repair a rack, or relieve a disk.
    Repair,
    /// Also those from nodes with more than their share, so that few nodes both give and take. An
    /// exchange must return a replica to a node that still has it.
    Surplus,
    Any,
}

struct Search<'p, 'a> {
    placer: &'p mut Placer<'a>,
    /// The logs that may move, by topic.
    movable: Vec<usize>,
    /// For each node, whether logs leave it while it is short of space.
    is_relieved: Vec<bool>,
    /// The means of the nodes that are up.
    fill: f64,
    load: i64,
    node_count: i64,
}

/// Each node's movable logs, by topic and weight.
type Holdings = Vec<BTreeSet<(Option<usize>, u64, usize)>>;

impl Placer<'_> {
    /// Applies the whole rule. Logs with a failed replica or an assignment stay, and so does a log's only copy.
    pub(in crate::catalog) fn balance(&mut self) {
        let mut search = Search::new(self, |_| true);
        while search.pass(Pass::Repair) {}
        while search.pass(Pass::Surplus) {}
        while search.exchanges(Pass::Surplus) {}
        // Small logs even out the counts with fewer bytes.
        let logs = &search.placer.logs;
        search.movable.sort_by_key(|at| (logs[*at].topic, logs[*at].weight));
        while search.exchanges(Pass::Any) | search.pass(Pass::Any) {}
    }

    /// Moves only what repairs a rack or relieves a nearly full disk.
    pub(in crate::catalog) fn repair(&mut self) {
        let is_nearly_full = |it: &Node| it.disk.is_some_and(|it| it.is_nearly_full());
        let mut search = Search::new(self, is_nearly_full);
        while search.pass(Pass::Repair) {}
    }
}

impl<'p, 'a> Search<'p, 'a> {
    fn new(placer: &'p mut Placer<'a>, is_relieved: impl Fn(&Node) -> bool) -> Self {
        let (logs, nodes) = (&placer.logs, &placer.nodes.all);
        let is_movable = |at: &usize| {
            let Draft { group, voters, .. } = &logs[*at];
            voters.len() > 1
                && voters.iter().all(|it| placer.health.is_live(*group, nodes[*it].id))
                && placer.catalog.topology.logs[group].assigned.is_empty()
                && !placer.catalog.topology.logs[group].is_pinned
                && placer.can_move(*group)
        };
        let mut movable = Vec::from_iter((0..logs.len()).filter(is_movable));
        // A topic's partitions stay in their order, so that a node gets a sample of their sizes.
        movable.sort_by_key(|at| logs[*at].topic.ok_or(Reverse(logs[*at].weight)));
        let up = || nodes.iter().filter(|it| it.is_candidate && !it.is_down);
        let sum = |of: fn(&Node) -> u64| up().map(|it| of(it) as f64).sum::<f64>();
        let node_count = up().count().max(1) as i64;
        Self {
            is_relieved: nodes.iter().map(is_relieved).collect(),
            fill: sum(|it| it.bytes) / sum(|it| it.capacity).max(1.0),
            load: up().map(|it| it.load).sum::<i64>() / node_count,
            node_count,
            movable,
            placer,
        }
    }

    fn node(&self, at: usize) -> &Node {
        &self.placer.nodes.all[at]
    }

    fn share(&self, node: &Node) -> f64 {
        self.fill * node.capacity as f64
    }

    /// Grows with the square of the distance from the tolerated range.
    fn unevenness(&self, node: &Node, bytes: u64) -> i128 {
        let share = self.share(node).max(1.0);
        let excess = ((bytes as f64 - share).abs() - TOLERANCE * share).max(0.0);
        (excess * excess / share) as i128
    }

    /// The effect of moving this weight. It is no gain between nodes that are about equally full.
    fn bytes_effect(&self, from: usize, to: usize, weight: u64) -> i128 {
        let (from, to) = (self.node(from), self.node(to));
        let change = |it: &Node, bytes| self.unevenness(it, bytes) - self.unevenness(it, it.bytes);
        let effect = change(from, from.bytes - weight) + change(to, to.bytes + weight);
        match from.fill() - to.fill() > TOLERANCE * self.fill {
            true => effect,
            false => effect.max(0),
        }
    }

    /// `None` if the node must not take the replica.
    fn effect(&self, want: Want<'_>, from: usize, to: usize) -> Option<Effect> {
        let (nodes, log) = (&self.placer.nodes, want.log);
        let (old, new) = (self.node(from), self.node(to));
        let crowding = nodes.crowding(to, want) as i64 - nodes.crowding(from, want) as i64;
        let (source, target) = (old.disk_with(0), new.disk_with(log.size));
        let has_space = !target.is_some_and(Disk::is_short);
        // If every disk is short of space, the logs must still be able to spread.
        let is_no_worse = source.zip(target).is_some_and(|(source, target)| {
            source.is_short()
                && new.disk_with(0).is_some_and(Disk::is_short)
                && target.available >= source.available / 10 * 9
        });
        let is_welcome = crowding < 0 || new.penalty == 0 && (has_space || is_no_worse);
        // A small log frees little, but a full disk would stop it too.
        let needs_relief = |it: Disk| it.is_nearly_full() || log.weight > 0 && it.is_short();
        let relieves = has_space && self.is_relieved[from] && source.is_some_and(needs_relief);
        let copied = |node| (log.size.cast_signed() + 1) * i64::from(!log.origin.contains(&node));
        let is_counted = log.group != CATALOG;
        (is_welcome && new.is_candidate && nodes.can_take(to, log)).then(|| Effect {
            crowding,
            shortage: -i64::from(relieves),
            partitions: log.topic.map_or(0, |_| new.partitions + 1 - old.partitions),
            bytes: self.bytes_effect(from, to, log.weight),
            load: i64::from(is_counted) * (new.load + 1 - old.load),
            copied: copied(to) - copied(from),
        })
    }

    fn allows(&self, pass: Pass, log: &Draft, from: &Node, effect: Effect) -> bool {
        match pass {
            _ if effect >= Effect::default() => false,
            _ if effect.crowding < 0 || effect.shortage < 0 => true,
            Pass::Repair => false,
            Pass::Any => true,
            Pass::Surplus => match log.topic.filter(|_| effect.partitions < 0) {
                Some(topic) => {
                    let replica_count = self.placer.topics[topic].len() * log.voters.len();
                    from.partitions * self.node_count > replica_count as i64
                }
                None if effect.bytes < 0 => {
                    (from.bytes - log.weight) as f64 >= (1.0 - TOLERANCE) * self.share(from)
                }
                None => log.weight == 0 && from.load > self.load,
            },
        }
    }

    /// The best nodes for a replica in place of `from`, and those that the draft has taken it from.
    fn targets(&self, want: Want<'_>, from: usize) -> Set {
        let (log, mut found) = (want.log, Set::from(&[from]));
        let is_even = |at: &usize| self.unevenness(self.node(*at), self.node(*at).bytes) == 0;
        for _ in 0..TARGET_COUNT {
            let skipped = &found;
            found.extend(self.placer.nodes.best(Want { skipped, ..want }));
            if log.weight == 0 || found.iter().all(is_even) {
                break;
            }
        }
        found.remove(0);
        found.extend(log.origin.iter().copied().filter(|it| !log.voters.contains(it)));
        found
    }

    /// Returns whether it has moved anything.
    fn pass(&mut self, pass: Pass) -> bool {
        let mut has_moved = false;
        for turn in 0..self.movable.len() {
            let at = self.movable[turn];
            if pass == Pass::Repair && !self.needs_repair(&self.placer.logs[at]) {
                continue;
            }
            self.placer.focus_on(self.placer.logs[at].topic);
            while let Some((from, to)) = self.best_move(pass, &self.placer.logs[at]) {
                self.shift(at, from, to);
                has_moved = true;
            }
        }
        has_moved
    }

    fn needs_repair(&self, log: &Draft) -> bool {
        log.voters.iter().any(|node| {
            let others = log.without(*node);
            self.placer.nodes.crowding(*node, log.want(&others, log.voters.len())) > 0
                || self.node(*node).disk_with(0).is_some_and(|it| it.is_short())
        })
    }

    fn best_move(&self, pass: Pass, log: &Draft) -> Option<(usize, usize)> {
        let mut best = None;
        for &from in &log.voters {
            let others = log.without(from);
            let want = log.want(&others, log.voters.len());
            for to in self.targets(want, from) {
                let effect = self.effect(want, from, to);
                let effect = effect.filter(|it| self.allows(pass, log, self.node(from), *it));
                best = best.into_iter().chain(effect.map(|it| (it, from, to))).min();
            }
        }
        best.map(|(_, from, to)| (from, to))
    }

    fn shift(&mut self, at: usize, from: usize, to: usize) {
        let mut voters = self.placer.logs[at].without(from);
        voters.push(to);
        self.placer.draft(at, voters);
    }

    /// Exchanges replicas for smaller ones of the same topic, which evens out bytes and changes no count.
    fn exchanges(&mut self, pass: Pass) -> bool {
        self.placer.focus_on(None);
        let key = |logs: &[Draft], at: usize| (logs[at].topic, logs[at].weight, at);
        let mut held: Holdings = vec![BTreeSet::new(); self.placer.nodes.all.len()];
        for &at in &self.movable {
            for node in &self.placer.logs[at].voters {
                held[*node].insert(key(&self.placer.logs, at));
            }
        }
        let mut has_moved = false;
        for turn in 0..self.movable.len() {
            let at = self.movable[turn];
            if let Some((from, to, other)) = self.best_exchange(pass, &self.placer.logs[at], &held)
            {
                for (at, from, to) in [(at, from, to), (other, to, from)] {
                    held[from].remove(&key(&self.placer.logs, at));
                    held[to].insert(key(&self.placer.logs, at));
                    self.shift(at, from, to);
                }
                has_moved = true;
            }
        }
        has_moved
    }

    fn best_exchange(
        &self,
        pass: Pass,
        log: &Draft,
        held: &Holdings,
    ) -> Option<(usize, usize, usize)> {
        let mut best = None;
        for &from in log.voters.iter().filter(|_| log.weight > 0) {
            let others = log.without(from);
            let want = log.want(&others, log.voters.len());
            for to in self.targets(want, from) {
                let surplus = |it: &Node| it.bytes as f64 - self.share(it);
                let gap = (surplus(self.node(from)) - surplus(self.node(to))) / 2.0;
                // Two logs of nearly the same size are not worth their copies.
                let (least, most) = (log.weight / 8, log.weight);
                let there = (self.bytes_effect(from, to, least) < 0)
                    .then(|| self.effect(want, from, to))
                    .flatten();
                let Some(there) = there.filter(|it| it.crowding <= 0) else {
                    continue;
                };
                let ideal = (log.topic, most - (gap as u64).clamp(least, most), 0);
                let smaller = held[to].range((log.topic, 0, 0)..ideal).rev();
                let larger = held[to].range(ideal..=(log.topic, most - least, usize::MAX));
                for &(_, weight, at) in
                    smaller.take(PARTNER_COUNT).chain(larger.take(PARTNER_COUNT))
                {
                    let (other, bytes) =
                        (&self.placer.logs[at], self.bytes_effect(from, to, most - weight));
                    let returns = log.origin.contains(&to) || other.origin.contains(&from);
                    if bytes >= 0 || other.voters.contains(&from) || pass != Pass::Any && !returns {
                        continue;
                    }
                    let others = other.without(to);
                    let back = self.effect(other.want(&others, other.voters.len()), to, from);
                    let found = back.filter(|it| it.crowding <= 0).map(|back| {
                        let copied = (there.copied + back.copied).max(0);
                        (bytes * 1024 / i128::from(copied + least.cast_signed()), from, to, at)
                    });
                    best = best.into_iter().chain(found).min();
                }
            }
        }
        best.map(|(_, from, to, other)| (from, to, other))
    }
}
