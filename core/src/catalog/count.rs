//! How many replicas the catalog and each log should have.

use std::sync::Arc;

use super::Catalog;
use crate::id::GroupId;

pub(super) const REPLICA_COUNT_DEFAULT: usize = 3;

/// The largest odd number up to `count`, or 0. An even number of voters tolerates no more failures
/// than one voter less, and has more nodes that can fail.
pub(super) fn odd_floor(count: usize) -> usize {
    count.saturating_sub(usize::from(count.is_multiple_of(2)))
}

/// The number of the catalog's voters.
pub(super) fn catalog_size(node_count: usize) -> usize {
    odd_floor(node_count.min(5))
}

impl Catalog {
    /// The number of nodes, without those that wait to be added.
    pub(super) fn member_count(&self) -> usize {
        self.members.values().filter(|it| !it.is_joining).count()
    }

    /// Each log's wanted number of replicas.
    ///
    /// Founding logs, and those created at level 1, have none stored. They want what they
    /// have, or at least the default if a small cluster or a recovery may be why they have less.
    pub(super) fn wanted_counts(&self) -> impl Iterator<Item = (GroupId, usize)> {
        let had_choice = self.member_count() >= REPLICA_COUNT_DEFAULT && self.era() == 0;
        let least = if had_choice { 1 } else { REPLICA_COUNT_DEFAULT };
        self.user_logs().map(move |(group, log)| {
            let assumed = || self.target_of(group).len().max(least);
            (group, log.wanted.map_or_else(assumed, usize::from))
        })
    }

    /// Stores the assumed counts, before a change of the members or voters would alter them.
    pub(super) fn store_wanted_counts(&mut self) {
        for (group, count) in self.wanted_counts().collect::<Vec<_>>() {
            self.set_wanted_count(group, count as u8);
        }
    }

    pub(super) fn set_wanted_count(&mut self, group: GroupId, count: u8) {
        if self.stores_wanted_counts()
            && let Some(log) = self.topology.logs.get_mut(&group)
            && log.wanted != Some(count)
        {
            Arc::make_mut(log).wanted = Some(count);
        }
    }
}
