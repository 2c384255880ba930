//! The catalog of a new cluster that is restored from a backup.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Catalog;
use super::recover::GROUP_GAP;
use crate::id::{GroupId, ShardId, UnixSeconds};
use crate::placement::Placement;
use crate::topology::{CATALOG, Level, Log, RestorePoint, Topology, Voter, are_foreign};

impl Catalog {
    /// Has this catalog's logs, settings, users and revocations, on other nodes. No lease is held. The logs
    /// had these `ends` at `time`. The result depends only on the arguments, so that each node can compute it.
    #[must_use]
    pub fn restored(
        &self,
        nodes: &[Voter],
        shard_count: u16,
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
            ..Topology::fixed(nodes, &[], &Placement::SINGLE)
        });
        new.enable();
        new.raise_level(Level::LATEST);
        // The first entry gives it an identity.
        new.instance = 1;
        new.replace_dead_after_ms = self.replace_dead_after_ms;
        new.suspended_move_rate = self.suspended_move_rate;
        new.policy = Arc::clone(&self.policy);
        let revoked = &mut Arc::make_mut(&mut new.policy).removed_nodes;
        revoked.retain(|name| nodes.iter().all(|it| it.name != *name));
        let epoch = self.next_epoch(time);
        new.start_epoch(CATALOG, epoch);
        new.leases = self.leases.restored();
        new.record(time, summary);
        for (at, (group, wanted)) in self.wanted_counts().enumerate() {
            let voters = nodes.iter().cycle().skip(at % nodes.len());
            let voters = voters.take(wanted.min(nodes.len())).map(|it| it.id);
            let shard = ShardId((at / nodes.len() % usize::from(shard_count)) as u16);
            let placed = Log::new("", shard, voters.collect());
            for group in [Some(group), self.topology.logs[&group].kept] {
                let Some(group) = group else { continue };
                let old = &self.topology.logs[&group];
                let mut restores = old.restores.clone();
                let offset = ends.get(&group).copied().unwrap_or(0);
                restores.push(RestorePoint::new(epoch, offset));
                let log = Log {
                    name: old.name.clone(),
                    retention: old.retention,
                    wanted: Some(wanted as u8).filter(|_| !old.is_kept()),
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
                    ..placed.clone()
                };
                new.topology.logs.insert(group, Arc::new(log));
            }
        }
        new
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
    }
}
