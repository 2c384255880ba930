//! The catalog of a new cluster that is restored from a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::place::Placer;
use super::recover::GROUP_GAP;
use super::{Catalog, Health};
use crate::id::{GroupId, ShardId, UnixSeconds};
use crate::placement::Placement;
use crate::topology::{CATALOG, Level, Log, RestorePoint, Topology, Voter, are_foreign};

/// What decides where restored replicas go.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    /// By the name of the node. If it is empty, each node has the rack of its namesake in the backup.
    pub racks: BTreeMap<String, String>,
    /// The bytes of each log.
    pub sizes: BTreeMap<GroupId, u64>,
}

impl Catalog {
    /// Has this catalog's logs, settings, users and revocations, on other nodes. No lease is held. The logs
    /// had these `ends` at `time`. The result depends only on the arguments, so that each node can compute it.
    #[must_use]
    pub fn restored(
        &self,
        nodes: &[Voter],
        shard_count: u16,
        spread: &Spread,
        ends: &BTreeMap<GroupId, u64>,
        time: UnixSeconds,
        summary: String,
    ) -> Self {
        let mut new = Self::founding(Topology {
            revision: 1,
            shard_count,
            // Consumer groups may have offsets for logs that are newer than this catalog.
            next_group: GroupId(self.topology.next_group.0.saturating_add(GROUP_GAP)),
            move_rate_limit: self.topology.move_rate_limit,
            topic_defaults: self.topology.topic_defaults,
            ..Topology::founding(nodes, &[], &Placement::SINGLE)
        });
        new.enable();
        new.set_level(Level::LATEST);
        // The first entry gives it an identity.
        new.instance = 1;
        new.replace_dead_after_ms = self.replace_dead_after_ms;
        new.heal_after_ms = self.heal_after_ms;
        let mut racks = spread.racks.clone();
        if racks.is_empty() {
            let old = self.racks().into_iter();
            racks.extend(old.map(|(id, rack)| (self.topology.name_of(id).to_owned(), rack)));
        }
        for (id, member) in &mut new.members {
            member.rack = racks.remove(new.topology.name_of(*id)).unwrap_or_default();
        }
        new.suspended_move_rate = self.suspended_move_rate;
        new.policy = Arc::clone(&self.policy);
        let revoked = &mut Arc::make_mut(&mut new.policy).removed_nodes;
        revoked.retain(|name| nodes.iter().all(|it| it.name != *name));
        let epoch = self.next_epoch(time);
        new.start_epoch(CATALOG, epoch);
        new.leases = self.leases.restored();
        new.record(time, summary);
        for (group, wanted) in self.wanted_counts() {
            for group in [Some(group), self.topology.logs[&group].kept] {
                let Some(group) = group else { continue };
                let old = &self.topology.logs[&group];
                let mut restores = old.restores.clone();
                let offset = ends.get(&group).copied().unwrap_or(0);
                restores.push(RestorePoint::new(epoch, offset));
                let log = Log {
                    name: old.name.clone(),
                    retention: old.retention,
                    wanted: (!old.is_kept()).then_some(wanted as u8),
                    has_spare: old.has_spare,
                    granularity: old.granularity,
                    settings: old.settings.clone(),
                    compaction: old.compaction,
                    record_size_max: old.record_size_max,
                    kept: old.kept,
                    tiering: old.tiering,
                    restoring: old.restoring,
                    first_epoch: old.first_epoch,
                    restores,
                    ..Log::default()
                };
                new.topology.logs.insert(group, Arc::new(log));
            }
        }
        new.topics.clone_from(&self.topics);
        if !self.records_topics() {
            new.record_earlier_topics();
        }
        new.place_restored(&spread.sizes);
        new
    }

    /// Gives the logs, which have no replicas yet, their founders and shards.
    fn place_restored(&mut self, sizes: &BTreeMap<GroupId, u64>) {
        let health = Health { sizes: sizes.clone(), ..Health::default() };
        let mut placer = Placer::new(self, &health, &[], &[]);
        let wanted = BTreeMap::from_iter(self.wanted_counts());
        let mut placed: Vec<(GroupId, ShardId, _)> = Vec::new();
        for group in placer.sorted(wanted.keys().copied().collect()) {
            let (shard, voters) = placer.restore(group, wanted[&group].min(placer.node_count()));
            placed.push((group, shard, voters));
        }
        // Only the catalog has a majority yet, so only it can move to better racks.
        let voters = placer.voters(CATALOG).len().min(placer.catalog_size().max(3));
        let voters = placer.resized(CATALOG, voters, None);
        placer.set(CATALOG, &voters);
        placer.repair();
        placed.push((CATALOG, ShardId(0), placer.voters(CATALOG)));
        for (group, shard, mut voters) in placed {
            voters.sort_unstable();
            for group in [group].into_iter().chain(self.topology.logs[&group].kept) {
                let log = Arc::make_mut(self.topology.logs.get_mut(&group).expect("it exists"));
                (log.founders, log.holders) = (voters.clone(), voters.clone());
                (log.voters, log.shard) = (voters.clone(), shard);
            }
        }
    }

    /// Whether the two are known to be of different clusters, which may have the same id.
    #[must_use]
    pub fn is_foreign(&self, other: &Self) -> bool {
        are_foreign(self.instance, other.instance)
            || are_foreign(self.topology.identity, other.topology.identity)
    }

    /// The highest token that a lease has had.
    #[must_use]
    pub fn last_token(&self) -> u64 {
        self.leases.handovers().0
    }

    /// Deletes the logs that a backup does not hold.
    pub fn retain_logs(&mut self, is_held: impl Fn(GroupId) -> bool) {
        let groups = self.user_logs().map(|(group, _)| group);
        for group in Vec::from_iter(groups.filter(|it| !is_held(*it))) {
            self.remove_log(group);
        }
        self.count_partitions();
    }
}
