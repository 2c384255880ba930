//! The placement rule. Every plan that chooses nodes for replicas uses it.
//!
//! In order of priority:
//!
//! 1. No rack has so many of a log's replicas that its loss stops the log.
//! 2. No disk gets too full, counting the moves under way.
//! 3. Each topic's partitions are spread over the nodes.
//! 4. The nodes' bytes are in proportion to their capacity.
//! 5. The nodes have equally many replicas.
//! 6. Few bytes are copied.
//!
//! A node that is unfit or has no room cannot take a copy. A drained or suspect node gets a replica only
//! for the sake of the first two points, or if there is no other. Ties are broken by id, so logs tend
//! to share the same sets of nodes. That keeps links few, and makes it unlikely that two failures hit
//! one log.

mod balance;
mod nodes;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use smallvec::SmallVec;

use self::nodes::{Node, Nodes, Want};
use super::count::catalog_size;
use super::{Catalog, Health, Racks};
use crate::id::{GroupId, NodeId, ShardId};
use crate::topology::{CATALOG, SPARED_FACTOR, topic_of};

/// A log below this size, or below a sixteenth of the mean, matters only for the counts.
const WEIGHT_MIN: u64 = 256 << 10;
/// Keeps the sums of reported sizes from overflowing.
const SIZE_MAX: u64 = 1 << 46;

/// Positions in [`Nodes`].
type Set = SmallVec<usize, 8>;

/// A log together with its kept log.
#[derive(Clone, Debug, Default)]
struct Draft {
    group: GroupId,
    /// A position in [`Placer::topics`].
    topic: Option<usize>,
    shard: ShardId,
    size: u64,
    /// Its size, or 0 if it is small.
    weight: u64,
    /// The nodes that have it now.
    origin: Set,
    voters: Set,
}

impl Draft {
    fn without(&self, node: usize) -> Set {
        let others = self.voters.iter().copied();
        others.filter(|it| *it != node).collect()
    }

    /// A replica beside `others`, as one of `count`.
    fn want<'a>(&'a self, others: &'a [usize], count: usize) -> Want<'a> {
        Want { log: self, others, count, skipped: &[] }
    }

    /// The bytes that a replica on this node would add to the draft.
    fn copy_size(&self, node: usize) -> u64 {
        self.size * u64::from(!self.origin.contains(&node) && !self.voters.contains(&node))
    }
}

/// A draft of every log's voters.
#[derive(Debug)]
pub(super) struct Placer<'a> {
    catalog: &'a Catalog,
    health: &'a Health,
    nodes: Nodes,
    /// By group.
    logs: Vec<Draft>,
    topic_names: BTreeMap<&'a str, usize>,
    /// Each topic's positions in `logs`.
    topics: Vec<Vec<usize>>,
    /// The topic whose partitions `nodes` counts.
    focus: Option<usize>,
}

impl<'a> Placer<'a> {
    /// Starts from the state after the running operation. Replicas may go to the members and to
    /// `adding`, but not to `excluded`.
    pub(super) fn new(
        catalog: &'a Catalog,
        health: &'a Health,
        adding: &[NodeId],
        excluded: &[NodeId],
    ) -> Self {
        let is_candidate =
            |id| (catalog.takes_replicas(id) || adding.contains(&id)) && !excluded.contains(&id);
        let mut placer = Self {
            catalog,
            health,
            nodes: Nodes::new(catalog, health, is_candidate),
            logs: Vec::new(),
            topic_names: BTreeMap::new(),
            topics: Vec::new(),
            focus: None,
        };
        let mut planned = BTreeMap::new();
        if let Some(running) = &catalog.running {
            let active = running.active.iter();
            let active = active.filter(|(group, _)| catalog.moves.contains_key(group));
            planned.extend(active.map(|(it, bytes)| (*it, (catalog.target_of(*it), *bytes))));
            planned.extend(running.pending.iter().map(|it| (it.0, (&it.1[..], it.2))));
        }
        // A plan that asks no node knows the sizes of the moves under way from their operation.
        let size_of = |group: GroupId| {
            let known = planned.get(&group).map(|(to, bytes)| {
                let origin = catalog.origin_of(group);
                bytes / to.iter().filter(|it| !origin.contains(it)).count().max(1) as u64
            });
            let size = health.sizes.get(&group).copied().or(known);
            size.unwrap_or(0).min(SIZE_MAX)
        };
        let logs = &catalog.topology.logs;
        for (&group, log) in logs.iter().filter(|(_, log)| !log.is_kept()) {
            let voters = planned.get(&group).map(|it| it.0);
            let kept = log.kept.filter(|it| logs.contains_key(it));
            let draft = Draft {
                group,
                shard: log.shard,
                size: size_of(group) + kept.map_or(0, size_of),
                origin: placer.nodes.find(catalog.origin_of(group)),
                voters: placer.nodes.find(voters.unwrap_or(catalog.target_of(group))),
                ..Draft::default()
            };
            placer.push(&log.name, draft);
        }
        let mean = placer.logs.iter().map(|it| it.size).sum::<u64>() / logs.len().max(1) as u64;
        for log in &mut placer.logs {
            if log.group != CATALOG && log.size >= WEIGHT_MIN.max(mean / 16) {
                log.weight = log.size;
            }
            for node in &log.origin {
                placer.nodes.all[*node].hold(log);
            }
            for node in &log.voters {
                placer.nodes.all[*node].count(*node, log, 1);
            }
        }
        placer.nodes.rank();
        placer
    }

    /// For moves that no operator has seen: no copy leaves a disk nearly full.
    pub(super) fn with_reserve(mut self) -> Self {
        self.nodes.keeps_reserve = true;
        self
    }

    fn push(&mut self, name: &'a str, mut log: Draft) -> usize {
        if let Some(name) = topic_of(name) {
            let topic = *self.topic_names.entry(name).or_insert(self.topics.len());
            self.topics.resize(self.topic_names.len(), Vec::new());
            self.topics[topic].push(self.logs.len());
            log.topic = Some(topic);
        }
        self.logs.push(log);
        self.logs.len() - 1
    }

    fn position(&self, group: GroupId) -> usize {
        let found = self.logs.binary_search_by_key(&group, |it| it.group);
        found.expect("it is no kept log")
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.candidate_count
    }

    /// The number of the catalog's voters: three, if only so few can survive the loss of any rack.
    pub(super) fn catalog_size(&self) -> usize {
        let nodes = self.nodes.all.iter().filter(|it| it.is_candidate);
        let racks = Racks::new(nodes.map(|it| (it.id, self.catalog.rack_of(it.id))));
        match catalog_size(self.node_count()) {
            size if !racks.can_spread(size) && racks.can_spread(3) => 3,
            size => size,
        }
    }

    /// The bytes that the draft and the moves under way copy to a node.
    pub(super) fn incoming(&self, node: NodeId) -> u64 {
        let found = self.nodes.find(&[node]);
        found.first().map_or(0, |it| self.nodes.all[*it].incoming)
    }

    pub(super) fn voters(&self, group: GroupId) -> Vec<NodeId> {
        self.nodes.ids(&self.logs[self.position(group)].voters)
    }

    /// The voters of all logs. A kept log follows its main log, unless one of them cannot move.
    pub(super) fn targets(&self) -> BTreeMap<GroupId, Vec<NodeId>> {
        let (logs, mut targets) = (&self.catalog.topology.logs, BTreeMap::new());
        for log in &self.logs {
            let voters = self.nodes.ids(&log.voters);
            if let Some(kept) = logs[&log.group].kept.filter(|it| logs.contains_key(it))
                && (voters != self.catalog.target_of(log.group) || self.can_move(log.group))
            {
                targets.insert(kept, voters.clone());
            }
            targets.insert(log.group, voters);
        }
        targets
    }

    /// Whether the log and its kept log have the live majority and the blocks that a move needs.
    pub(super) fn can_move(&self, group: GroupId) -> bool {
        let logs = &self.catalog.topology.logs;
        [group].into_iter().chain(logs[&group].kept).all(|group| {
            logs.get(&group).is_none_or(|log| {
                let origin = self.catalog.origin_of(group);
                !log.is_forced
                    && !self.health.uncopyable.contains(&group)
                    && self.health.tolerance(group, origin).is_some()
            })
        })
    }

    /// The order in which to place these logs: topic by topic, and the largest first.
    pub(super) fn sorted(&self, mut groups: Vec<GroupId>) -> Vec<GroupId> {
        groups.sort_by_cached_key(|group| {
            let log = &self.logs[self.position(*group)];
            (log.topic, Reverse(log.weight))
        });
        groups
    }

    pub(super) fn set(&mut self, group: GroupId, voters: &[NodeId]) {
        self.draft(self.position(group), self.nodes.find(voters));
    }

    fn draft(&mut self, at: usize, voters: Set) {
        let before = std::mem::replace(&mut self.logs[at].voters, voters);
        let log = &self.logs[at];
        let is_focused = log.topic.is_some() && log.topic == self.focus;
        for (these, others, change) in [(&before, &log.voters, -1), (&log.voters, &before, 1)] {
            for node in these.iter().filter(|it| !others.contains(it)) {
                self.nodes.update(*node, |it| {
                    it.count(*node, log, change);
                    it.partitions += change * i64::from(is_focused);
                });
            }
        }
    }

    /// Makes the nodes count the partitions of this topic.
    fn focus_on(&mut self, topic: Option<usize>) {
        if topic == self.focus {
            return;
        }
        let mut changes: BTreeMap<usize, i64> = BTreeMap::new();
        for (topic, change) in [(self.focus, -1), (topic, 1)] {
            let logs = topic.iter().flat_map(|it| &self.topics[*it]);
            for node in logs.flat_map(|at| &self.logs[*at].voters) {
                *changes.entry(*node).or_default() += change;
            }
        }
        for (node, change) in changes.into_iter().filter(|it| it.1 != 0) {
            self.nodes.update(node, |it| it.partitions += change);
        }
        self.focus = topic;
    }

    /// The number of replicas for an assignment of this many nodes.
    pub(super) fn replica_count(&self, factor: usize) -> usize {
        factor + usize::from(factor == SPARED_FACTOR && self.node_count() > factor)
    }

    /// The voters for an assignment. A working replica is the best spare, because it needs no copy,
    /// unless another is in a better rack.
    pub(super) fn with_spare(&mut self, group: GroupId, assigned: &[NodeId]) -> Vec<NodeId> {
        let (mut voters, count) = (self.nodes.find(assigned), assigned.len());
        if self.replica_count(count) > count {
            let log = &self.catalog.topology.logs[&group];
            let present = self.catalog.origin_of(group).iter().copied();
            let spare = present
                .filter(|it| !assigned.contains(it) && self.health.is_live(group, *it))
                .min_by_key(|it| log.assigned.contains(it));
            voters.extend(self.choose(self.position(group), &voters, count + 1, spare));
        }
        self.nodes.ids(&voters)
    }

    /// Places a new log on `assigned`, and on further nodes up to `count`. There must be that many.
    pub(super) fn create(
        &mut self,
        name: &'a str,
        assigned: &[NodeId],
        count: usize,
    ) -> (ShardId, Vec<NodeId>) {
        let log = Draft { group: self.catalog.topology.next_group, ..Draft::default() };
        let at = self.push(name, log);
        self.fill(at, self.nodes.find(assigned), count)
    }

    /// Places a log that has no replicas yet.
    pub(super) fn restore(&mut self, group: GroupId, count: usize) -> (ShardId, Vec<NodeId>) {
        self.fill(self.position(group), Set::new(), count)
    }

    fn fill(&mut self, at: usize, mut voters: Set, count: usize) -> (ShardId, Vec<NodeId>) {
        while voters.len() < count {
            let next = self.choose(at, &voters, count, None);
            voters.push(next.expect("there are enough nodes"));
        }
        let nodes = || voters.iter().map(|it| &self.nodes.all[*it]);
        let load = |shard: &u16| -> i64 {
            let loads = nodes().map(|it| it.shard_loads[usize::from(*shard)]);
            loads.sum()
        };
        let shards = 0..self.catalog.topology.shard_count;
        let shard = ShardId(shards.min_by_key(load).unwrap_or(0));
        // An assignment keeps its order.
        let ids = nodes().map(|it| it.id).collect();
        self.logs[at].shard = shard;
        self.draft(at, voters);
        (shard, ids)
    }

    /// The node for one more of `count` replicas. `preferred` yields only to a better rack.
    fn choose(
        &mut self,
        at: usize,
        others: &[usize],
        count: usize,
        preferred: Option<NodeId>,
    ) -> Option<usize> {
        self.focus_on(self.logs[at].topic);
        let want = self.logs[at].want(others, count);
        // The copy comes from the leader.
        let leader = self.health.leaders.get(&want.log.group);
        let unlinked = Vec::from_iter(leader.iter().flat_map(|it| self.health.unlinked(**it)));
        let skipped = &self.nodes.find(&unlinked)[..];
        let linked = self.nodes.best(Want { skipped, ..want });
        let best = linked.filter(|it| self.nodes.can_take(*it, want.log));
        let best = best.or_else(|| self.nodes.best(want));
        let preferred = self.nodes.find(preferred.as_slice()).pop();
        let Some(preferred) = preferred.filter(|it| !others.contains(it)) else {
            return best;
        };
        let is_better = |node: &usize| {
            self.nodes.crowding(*node, want) < self.nodes.crowding(preferred, want)
                && self.nodes.can_take(*node, want.log)
        };
        best.filter(is_better).or(Some(preferred))
    }

    /// The log's voters without the excluded nodes, grown or shrunk to `count`. The list is short if
    /// too few nodes are up.
    pub(super) fn resized(
        &mut self,
        group: GroupId,
        count: usize,
        preferred: Option<NodeId>,
    ) -> Vec<NodeId> {
        let at = self.position(group);
        self.focus_on(self.logs[at].topic);
        let mut voters = self.logs[at].voters.clone();
        voters.retain(|node| self.nodes.all[*node].is_candidate);
        while voters.len() > count {
            let worst = voters.iter().copied().max_by_key(|node| {
                let (log, it): (_, &Node) = (&self.logs[at], &self.nodes.all[*node]);
                (
                    !self.health.is_live(group, it.id),
                    self.nodes.crowding(*node, log.want(&voters, count)),
                    (group == CATALOG).then(|| (it.penalty, self.catalog.members[&it.id].since)),
                    it.rank(*node, log.weight > 0, 0),
                )
            });
            voters.retain(|node| Some(*node) != worst);
        }
        while voters.len() < count {
            let next = self.choose(at, &voters, count, preferred);
            let Some(next) = next.filter(|node| !self.nodes.all[*node].is_down) else {
                break;
            };
            voters.push(next);
        }
        self.nodes.ids(&voters)
    }

    /// As [`resized`](Self::resized), without the nodes that have no room for the log.
    pub(super) fn resized_within_room(
        &mut self,
        group: GroupId,
        count: usize,
        preferred: Option<NodeId>,
    ) -> Vec<NodeId> {
        let voters = self.resized(group, count, preferred);
        let (log, mut voters) = (&self.logs[self.position(group)], self.nodes.find(&voters));
        voters.retain(|node| log.voters.contains(node) || self.nodes.can_take(*node, log));
        self.nodes.ids(&voters)
    }
}
