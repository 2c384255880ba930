//! Chooses nodes and shards for replicas.
//!
//! In order of priority, a replica goes to a node that has room for it, is healthy, is not nearly
//! full, is in a rack that the log does not use yet, and has the fewest replicas. Ties are broken by
//! id, so logs tend to share the same sets of nodes. That keeps links few, and makes it unlikely that
//! two failures hit one log.

use std::collections::BTreeMap;

use super::{Catalog, Disk, Health};
use crate::id::{GroupId, NodeId, ShardId};
use crate::topology::{CATALOG, SPARED_FACTOR};

#[derive(Debug)]
struct Candidate<'a> {
    /// 0 if it is healthy and not drained; higher is worse.
    penalty: u8,
    rack: &'a str,
    load: usize,
    shard_loads: Vec<usize>,
    is_down: bool,
    disk: Option<Disk>,
    /// The bytes that the draft copies to it. Replicas that leave it free their space only later.
    incoming: u64,
}

impl Candidate<'_> {
    fn has_room_for(&self, bytes: u64) -> bool {
        self.disk
            .is_none_or(|disk| disk.has_room_for(self.incoming + bytes))
    }

    fn is_nearly_full_with(&self, bytes: u64) -> bool {
        self.disk
            .is_some_and(|disk| disk.after(self.incoming + bytes).is_nearly_full())
    }
}

/// A draft of every log's voters.
#[derive(Debug)]
pub(super) struct Placer<'a> {
    catalog: &'a Catalog,
    health: &'a Health,
    candidates: BTreeMap<NodeId, Candidate<'a>>,
    pub(super) voters: BTreeMap<GroupId, Vec<NodeId>>,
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
        let mut candidates = BTreeMap::new();
        for (id, member) in &catalog.members {
            if (catalog.takes_replicas(*id) || adding.contains(id)) && !excluded.contains(id) {
                let faults = [
                    member.is_drained,
                    health.suspect.contains(id),
                    health.down.contains(id),
                ];
                let penalty = faults
                    .iter()
                    .rposition(|it| *it)
                    .map_or(0, |worst| worst as u8 + 1);
                let shard_loads = vec![0; catalog.topology.shard_count.into()];
                candidates.insert(
                    *id,
                    Candidate {
                        penalty,
                        rack: &member.rack,
                        load: 0,
                        shard_loads,
                        is_down: health.down.contains(id),
                        disk: health.disks.get(id).copied(),
                        incoming: 0,
                    },
                );
            }
        }
        let mut placer = Self {
            catalog,
            health,
            candidates,
            voters: BTreeMap::new(),
        };
        for group in catalog.topology.logs.keys() {
            placer.set(*group, catalog.target_of(*group).to_vec());
        }
        for (group, to, _) in catalog.running.iter().flat_map(|running| &running.pending) {
            if catalog.topology.logs.contains_key(group) {
                placer.set(*group, to.clone());
            }
        }
        placer
    }

    pub(super) fn node_count(&self) -> usize {
        self.candidates.len()
    }

    /// A kept log follows its main log, and cannot be set by itself.
    pub(super) fn set(&mut self, group: GroupId, voters: Vec<NodeId>) {
        let logs = &self.catalog.topology.logs;
        if let Some(kept) = logs[&group].kept.filter(|it| logs.contains_key(it)) {
            self.draft(kept, voters.clone());
        }
        if !self.is_kept(group) {
            self.draft(group, voters);
        }
    }

    fn is_kept(&self, group: GroupId) -> bool {
        self.catalog.topology.logs[&group].is_kept()
    }

    fn draft(&mut self, group: GroupId, mut voters: Vec<NodeId>) {
        voters.sort_unstable();
        let before = self
            .voters
            .insert(group, voters.clone())
            .unwrap_or_default();
        let (origin, size) = (self.catalog.origin_of(group), self.health.size_of(group));
        for (nodes, is_added) in [(&before, false), (&voters, true)] {
            for node in nodes.iter().filter(|node| !origin.contains(node)) {
                self.candidates
                    .entry(*node)
                    .and_modify(|it| match is_added {
                        true => it.incoming += size,
                        false => it.incoming -= size,
                    });
            }
        }
        if group != CATALOG && !self.is_kept(group) {
            let shard = self.catalog.topology.logs[&group].shard;
            self.count(&before, shard, -1);
            self.count(&voters, shard, 1);
        }
    }

    fn count(&mut self, nodes: &[NodeId], shard: ShardId, change: isize) {
        for node in nodes {
            if let Some(it) = self.candidates.get_mut(node) {
                for load in [&mut it.load, &mut it.shard_loads[usize::from(shard.0)]] {
                    *load = load.saturating_add_signed(change);
                }
            }
        }
    }

    /// The number of replicas for an assignment of this many nodes.
    pub(super) fn replica_count(&self, factor: usize) -> usize {
        factor + usize::from(factor == SPARED_FACTOR && self.node_count() > factor)
    }

    /// The voters for an assignment. A working replica is the best spare, because it needs no copy.
    pub(super) fn with_spare(&self, group: GroupId, assigned: &[NodeId]) -> Vec<NodeId> {
        let mut voters = assigned.to_vec();
        if self.replica_count(voters.len()) > voters.len() {
            let log = &self.catalog.topology.logs[&group];
            let present = self.catalog.origin_of(group).iter().copied();
            let spare = present
                .filter(|it| !voters.contains(it) && self.health.is_live(group, *it))
                .min_by_key(|it| log.assigned.contains(it));
            voters.extend(spare.or_else(|| self.best(&voters, self.copy_size(group))));
        }
        voters
    }

    /// Places a new log on `voters`, and on further nodes up to `count`. There must be that many.
    pub(super) fn create(
        &mut self,
        mut voters: Vec<NodeId>,
        count: usize,
    ) -> (ShardId, Vec<NodeId>) {
        while voters.len() < count {
            voters.push(self.best(&voters, |_| 0).expect("there are enough nodes"));
        }
        let load = |shard: &u16| -> usize {
            voters
                .iter()
                .map(|node| self.candidates[node].shard_loads[usize::from(*shard)])
                .sum()
        };
        let shard = ShardId(
            (0..self.catalog.topology.shard_count)
                .min_by_key(load)
                .unwrap_or(0),
        );
        self.count(&voters, shard, 1);
        (shard, voters)
    }

    /// The log's voters without the excluded nodes, grown or shrunk to `count`. The list is short if
    /// too few nodes are up.
    pub(super) fn resized(
        &self,
        group: GroupId,
        count: usize,
        preferred: Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut voters = self.voters[&group].clone();
        voters.retain(|node| self.candidates.contains_key(node));
        while voters.len() > count {
            let worst = voters.iter().copied().max_by_key(|node| {
                let it = &self.candidates[node];
                (
                    !self.health.is_live(group, *node),
                    it.penalty,
                    self.sharing(it.rack, &voters),
                    (group == CATALOG).then(|| self.catalog.members[node].since),
                    it.load,
                )
            });
            voters.retain(|node| Some(*node) != worst);
        }
        while voters.len() < count {
            let next = preferred
                .filter(|node| !voters.contains(node))
                .or_else(|| self.best(&voters, self.copy_size(group)));
            let Some(next) = next.filter(|node| !self.health.down.contains(node)) else {
                break;
            };
            voters.push(next);
        }
        voters
    }

    /// As [`resized`](Self::resized), without the nodes that have no room for the log.
    pub(super) fn resized_within_room(
        &self,
        group: GroupId,
        count: usize,
        preferred: Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut voters = self.resized(group, count, preferred);
        voters.retain(|node| self.has_room(group, *node));
        voters
    }

    fn has_room(&self, group: GroupId, node: NodeId) -> bool {
        let has_room = |it: &Candidate<'_>| it.has_room_for(self.copy_size(group)(node));
        self.voters[&group].contains(&node) || self.candidates.get(&node).is_some_and(has_room)
    }

    /// The bytes that a replica of the log on a node would add to the draft.
    fn copy_size(&self, group: GroupId) -> impl Fn(NodeId) -> u64 {
        let (origin, drafted) = (self.catalog.origin_of(group), &self.voters[&group]);
        let size = self.health.size_of(group);
        move |node| size * u64::from(!origin.contains(&node) && !drafted.contains(&node))
    }

    /// Moves replicas until no single move spreads a log over more racks, or evens out two nodes.
    /// Logs with a failed replica or an assignment stay, and so does a log's only copy.
    pub(super) fn balance(&mut self) {
        let is_intact = |(group, voters): &(&GroupId, &Vec<NodeId>)| {
            voters.len() > 1 && voters.iter().all(|it| self.health.is_live(**group, *it))
        };
        let groups: Vec<GroupId> = self
            .voters
            .iter()
            .filter(is_intact)
            .map(|(group, _)| *group)
            .filter(|group| !self.is_kept(*group))
            .filter(|group| self.catalog.topology.logs[group].assigned.is_empty())
            .collect();
        // Large differences come first, so that few replicas move.
        let mut gap = self
            .candidates
            .values()
            .map(|it| it.load)
            .max()
            .unwrap_or(0)
            .max(2);
        loop {
            let moved = groups
                .iter()
                .filter(|group| self.improve(**group, gap))
                .count();
            if moved == 0 && gap == 2 {
                return;
            }
            gap = (gap / 2).max(2);
        }
    }

    fn improve(&mut self, group: GroupId, gap: usize) -> bool {
        let voters = &self.voters[&group];
        let swaps = voters.iter().filter_map(|old| {
            let mut others = voters.clone();
            others.retain(|node| node != old);
            let new = self.best(&others, self.copy_size(group))?;
            let (from, to) = (self.candidates.get(old)?, &self.candidates[&new]);
            let spread = self
                .sharing(from.rack, &others)
                .checked_sub(self.sharing(to.rack, &others))?;
            let evens = group != CATALOG && from.load >= to.load + gap;
            let fills =
                to.is_nearly_full_with(self.copy_size(group)(new)) && !from.is_nearly_full_with(0);
            let is_suitable = to.penalty == 0 && self.has_room(group, new) && !fills;
            others.push(new);
            (is_suitable && (spread > 0 || evens)).then_some((spread, from.load, others))
        });
        swaps
            .max()
            .map(|(.., voters)| self.set(group, voters))
            .is_some()
    }

    fn best(&self, voters: &[NodeId], size_on: impl Fn(NodeId) -> u64) -> Option<NodeId> {
        let racks: Vec<&str> = voters
            .iter()
            .map(|node| self.catalog.rack_of(*node))
            .filter(|it| !it.is_empty())
            .collect();
        let free = self
            .candidates
            .iter()
            .filter(|(id, _)| !voters.contains(id));
        let key = |it: &Candidate<'_>, size: u64| {
            (
                it.is_down,
                !it.has_room_for(size),
                it.penalty,
                it.is_nearly_full_with(size),
                racks.iter().filter(|rack| **rack == it.rack).count(),
                it.load,
            )
        };
        free.min_by_key(|(id, it)| key(it, size_on(**id)))
            .map(|(id, _)| *id)
    }

    /// How many of the nodes are in a rack. Nodes without a rack share none.
    fn sharing(&self, rack: &str, nodes: &[NodeId]) -> usize {
        nodes
            .iter()
            .filter(|node| !rack.is_empty() && self.catalog.rack_of(**node) == rack)
            .count()
    }
}
