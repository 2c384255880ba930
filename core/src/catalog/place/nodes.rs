//! The nodes of a draft, ranked so that finding the best one for a replica does not visit them all.

use std::collections::{BTreeMap, BTreeSet};

use super::{Draft, SIZE_MAX, Set};
use crate::catalog::racks::rack_limit;
use crate::catalog::{Catalog, Disk, Duty, Health, Obstacle};
use crate::id::NodeId;
use crate::topology::CATALOG;

/// The position of the nodes without a rack. They share none.
const NO_RACK: usize = 0;
/// Also for a node that cannot use the archive.
const DRAINED: u8 = 1;
const SUSPECT: u8 = 2;

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) is_candidate: bool,
    /// It can take no replica, for a reason other than space.
    pub(super) is_down: bool,
    /// 0, [`DRAINED`] or [`SUSPECT`].
    pub(super) penalty: u8,
    rack: usize,
    pub(super) disk: Option<Disk>,
    /// Its free space and its present replicas. Other files on its disk do not count.
    pub(super) capacity: u64,
    /// The weight of its replicas.
    pub(super) bytes: u64,
    pub(super) load: i64,
    pub(super) shard_loads: Vec<i64>,
    /// Its replicas of the topic in focus.
    pub(super) partitions: i64,
    /// The bytes that the draft copies to it.
    pub(super) incoming: u64,
    /// The bytes that leave it. Their space is free only afterwards.
    outgoing: u64,
}

/// The lowest is the best place for a replica, apart from racks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    is_down: bool,
    /// 1 if its disk is short of space, and 2 if that is nearly full.
    pressure: u8,
    penalty: u8,
    partitions: i64,
    fill: u64,
    load: i64,
    node: usize,
}

/// What keeps a node from taking a replica, from the least serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Hindrance {
    None,
    /// The log's majority would depend on suspect nodes.
    Doubt,
    NoRoom,
    Down,
}

/// A replica to be placed beside `others`, as one of `count`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Want<'a> {
    pub(super) log: &'a Draft,
    pub(super) others: &'a [usize],
    pub(super) count: usize,
    pub(super) skipped: &'a [usize],
}

impl Node {
    /// Notes a replica that it has now. That leaves, unless the draft counts it.
    pub(super) fn hold(&mut self, log: &Draft) {
        self.capacity += log.size;
        self.outgoing += log.size;
    }

    /// Adds or removes a replica. `at` is the node's position.
    pub(super) fn count(&mut self, at: usize, log: &Draft, change: i64) {
        let add = |sum: &mut u64, size: u64, sign: i64| {
            *sum = sum.saturating_add_signed(sign * size.cast_signed());
        };
        match log.origin.contains(&at) {
            true => add(&mut self.outgoing, log.size, -change),
            false => add(&mut self.incoming, log.size, change),
        }
        add(&mut self.bytes, log.weight, change);
        if log.group != CATALOG {
            self.load += change;
            self.shard_loads[usize::from(log.shard.0)] += change;
        }
    }

    /// Its disk once the draft is carried out, with `bytes` more.
    pub(super) fn disk_with(&self, bytes: u64) -> Option<Disk> {
        let freed = |it: Disk| Disk::new(it.available.saturating_add(self.outgoing), it.size);
        Some(freed(self.disk?).after(self.incoming + bytes))
    }

    /// Its bytes as a share of its capacity.
    pub(super) fn fill(&self) -> f64 {
        self.bytes as f64 / self.capacity as f64
    }

    pub(super) fn rank(&self, node: usize, is_heavy: bool, added: u64) -> Rank {
        let pressure = |it: Disk| u8::from(it.is_short()) + u8::from(it.is_nearly_full());
        Rank {
            is_down: self.is_down,
            pressure: self.disk_with(added).map_or(0, pressure),
            penalty: self.penalty,
            partitions: self.partitions,
            // The bits of positive floats are in their order.
            fill: if is_heavy { self.fill().to_bits() } else { 0 },
            load: self.load,
            node,
        }
    }
}

/// The candidates of each rack in order, and the racks in the order of their first.
#[derive(Debug, Default)]
struct Ranking {
    racks: Vec<BTreeSet<Rank>>,
    firsts: BTreeSet<Rank>,
}

impl Ranking {
    fn replace(&mut self, rack: usize, old: Rank, new: Rank) {
        if old == new {
            return;
        }
        let ranks = &mut self.racks[rack];
        let first = ranks.first().copied();
        ranks.remove(&old);
        ranks.insert(new);
        if let Some(first) = first.filter(|it| Some(it) != ranks.first()) {
            self.firsts.remove(&first);
            self.firsts.extend(ranks.first());
        }
    }
}

#[derive(Debug)]
pub(super) struct Nodes {
    /// All members, by id.
    pub(super) all: Vec<Node>,
    pub(super) candidate_count: usize,
    /// No copy may leave a disk nearly full.
    pub(super) keeps_reserve: bool,
    /// For logs without weight, and for the others.
    rankings: [Ranking; 2],
}

impl Nodes {
    pub(super) fn new(
        catalog: &Catalog,
        health: &Health,
        is_candidate: impl Fn(NodeId) -> bool,
    ) -> Self {
        let (mut racks, mut all) = (BTreeMap::from([("", NO_RACK)]), Vec::new());
        for (&id, member) in &catalog.members {
            let (rack_count, mut disk) = (racks.len(), health.disks.get(&id).copied());
            let mut obstacle = health.judge(id, Duty::Hold).err();
            if obstacle.take_if(|it| *it == Obstacle::DiskFull).is_some() {
                disk = Some(Disk::new(0, disk.map_or(0, |it| it.size)));
            }
            all.push(Node {
                id,
                is_candidate: is_candidate(id),
                is_down: obstacle.is_some(),
                penalty: match health.is_doubtful(id) {
                    true => SUSPECT,
                    false => {
                        DRAINED * u8::from(member.is_drained || catalog.topology.lacks_archive(id))
                    }
                },
                rack: *racks.entry(&member.rack).or_insert(rack_count),
                disk,
                capacity: disk.map_or(0, |it| it.available.clamp(1, SIZE_MAX << 6)),
                shard_loads: vec![0; catalog.topology.shard_count.into()],
                ..Node::default()
            });
        }
        let ranking =
            || Ranking { racks: vec![BTreeSet::new(); racks.len()], firsts: BTreeSet::new() };
        Self {
            candidate_count: all.iter().filter(|it| it.is_candidate).count(),
            keeps_reserve: false,
            rankings: [ranking(), ranking()],
            all,
        }
    }

    /// Ranks the nodes, once they hold their replicas. One that has reported no disk gets the mean capacity.
    pub(super) fn rank(&mut self) {
        let known = || self.all.iter().filter(|it| it.disk.is_some());
        let total: u64 = known().map(|it| it.capacity).sum();
        let mean = total.checked_div(known().count() as u64).unwrap_or(1);
        for (at, node) in self.all.iter_mut().enumerate() {
            if node.disk.is_none() {
                node.capacity = mean;
            }
            for (ranking, is_heavy) in self.rankings.iter_mut().zip([false, true]) {
                ranking.racks[node.rack]
                    .extend(node.is_candidate.then(|| node.rank(at, is_heavy, 0)));
            }
        }
        for Ranking { racks, firsts } in &mut self.rankings {
            firsts.extend(racks.iter().filter_map(BTreeSet::first));
        }
    }

    pub(super) fn update(&mut self, at: usize, change: impl FnOnce(&mut Node)) {
        let node = &mut self.all[at];
        let old = [false, true].map(|is_heavy| node.rank(at, is_heavy, 0));
        change(node);
        for kind in (0..2).filter(|_| node.is_candidate) {
            self.rankings[kind].replace(node.rack, old[kind], node.rank(at, kind == 1, 0));
        }
    }

    pub(super) fn find(&self, ids: &[NodeId]) -> Set {
        let position = |id| self.all.binary_search_by_key(id, |it| it.id).ok();
        ids.iter().filter_map(position).collect()
    }

    /// Their sorted ids.
    pub(super) fn ids(&self, nodes: &[usize]) -> Vec<NodeId> {
        let mut ids = Vec::from_iter(nodes.iter().map(|it| self.all[*it].id));
        ids.sort_unstable();
        ids
    }

    /// By how many replicas the node's rack would exceed its limit.
    pub(super) fn crowding(&self, node: usize, want: Want<'_>) -> usize {
        let rack = self.all[node].rack;
        let shares = |it: &&usize| rack != NO_RACK && self.all[**it].rack == rack;
        (want.others.iter().filter(shares).count() + 1).saturating_sub(rack_limit(want.count))
    }

    /// Whether it is up, and has room for the log.
    pub(super) fn can_take(&self, at: usize, log: &Draft) -> bool {
        let node = &self.all[at];
        let bytes = node.incoming + log.copy_size(at);
        let has_room = |it: Disk| match self.keeps_reserve {
            true => !it.after(bytes).is_nearly_full(),
            false => it.has_room_for(bytes),
        };
        !node.is_down && (log.origin.contains(&at) || node.disk.is_none_or(has_room))
    }

    pub(super) fn best(&self, want: Want<'_>) -> Option<usize> {
        let (log, is_heavy) = (want.log, want.log.weight > 0);
        let is_suspect = |node: &usize| self.all[*node].penalty == SUSPECT;
        let suspect_count = want.others.iter().copied().filter(is_suspect).count();
        let needs_trust = 2 * (suspect_count + 1) >= want.count;
        // No later node of a rack, and no node of a later rack, can be better than this.
        let bound = |rank: &Rank, crowding: usize| match rank.is_down {
            true => (Hindrance::Down, crowding, *rank),
            false => (Hindrance::None, crowding, *rank),
        };
        let ranking = &self.rankings[usize::from(is_heavy)];
        let mut best = None;
        for first in &ranking.firsts {
            if best.is_some_and(|it| it <= bound(first, 0)) {
                break;
            }
            let crowding = self.crowding(first.node, want);
            for rank in &ranking.racks[self.all[first.node].rack] {
                let at = rank.node;
                if best.is_some_and(|it| it <= bound(rank, crowding)) {
                    break;
                } else if want.others.contains(&at) || want.skipped.contains(&at) {
                    continue;
                }
                let hindrance = match () {
                    () if rank.is_down => Hindrance::Down,
                    () if !self.can_take(at, log) => Hindrance::NoRoom,
                    () if needs_trust && is_suspect(&at) => Hindrance::Doubt,
                    () => Hindrance::None,
                };
                let added = log.size * u64::from(!log.voters.contains(&at));
                let key = (hindrance, crowding, self.all[at].rank(at, is_heavy, added));
                best = Some(best.map_or(key, |it| key.min(it)));
            }
        }
        best.map(|(.., rank)| rank.node)
    }
}
