//! Gives each restore and recovery its own epoch, so that Kafka consumers notice the records that it has lost.
//!
//! Epochs count the seconds since 2020. Two clusters that are restored from one backup know nothing of each
//! other, and only the time tells them apart.

use std::sync::Arc;

use super::Catalog;
use crate::id::{GroupId, UnixSeconds};
use crate::topology::{CATALOG, Log, RestorePoint};

const ORIGIN: u64 = 1_577_836_800;

impl RestorePoint {
    /// The epoch of a restore or recovery at this time.
    #[must_use]
    pub fn epoch_at(time: UnixSeconds) -> i32 {
        i32::try_from(time.0.saturating_sub(ORIGIN)).unwrap_or(0)
    }
}

impl Catalog {
    /// The restores of a new log. The lost cluster may have had other records under the same name. The
    /// catalog's own log has been through every restore and recovery.
    pub(super) fn restores_of_new_log(&self) -> Vec<RestorePoint> {
        let latest = self.topology.logs.get(&CATALOG);
        let latest = latest.and_then(|it| it.restores.last());
        Vec::from_iter(latest.map(|it| RestorePoint::new(it.epoch, 0)))
    }

    /// An epoch above all that this cluster has had.
    pub(super) fn next_epoch(&self, time: UnixSeconds) -> i32 {
        let logs = self.topology.logs.values();
        let last = logs.filter_map(|it| Some(it.restores.last()?.epoch)).max();
        RestorePoint::epoch_at(time).max(last.unwrap_or(0).saturating_add(1))
    }

    /// Each node computes a restored catalog by itself, so the time of the restore has to come from the
    /// first entry.
    pub(super) fn date_restore(&mut self, time: UnixSeconds) {
        if !self.topology.awaits_epoch() {
            return;
        }
        for log in self.topology.logs.values_mut() {
            if let Some(point) = Arc::make_mut(log).restores.last_mut() {
                point.epoch = point.epoch.max(RestorePoint::epoch_at(time));
            }
        }
        self.topology.revision += 1;
    }

    /// Starts an epoch in a log that a recovery forces. Its offset is 0 until the log has settled.
    pub(super) fn start_epoch(&mut self, group: GroupId, epoch: i32) {
        if self.topology.has_leader_epochs() {
            let log = self.topology.logs.get_mut(&group).expect("the log exists");
            (Arc::make_mut(log).restores).push(RestorePoint::new(epoch, 0));
        }
    }
}

impl Log {
    /// The forced replica has reported where it continues.
    pub(super) fn end_force(&mut self) {
        if std::mem::take(&mut self.is_forced)
            && let Some(point) = self.restores.last_mut()
        {
            (point.offset, point.term) = (self.settled.offset, self.settled.term.0);
        }
    }
}
