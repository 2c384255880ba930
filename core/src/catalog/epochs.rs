//! Starts an epoch whenever offsets are used again, so that Kafka consumers notice: after a restore, a recovery
//! or an accepted loss, and in a log that has the name of a deleted one.
//!
//! A log keeps the epochs whose records it still has, each with the offset up to which it has them. A reader of
//! any other epoch has read other records, and starts again.
//!
//! Each of these events takes its epoch from [`new_epoch`]. Epochs count the seconds since 2020, because two clusters
//! that are restored from one backup know nothing of each other, and only the time tells them apart.

use std::sync::Arc;

use super::Catalog;
use crate::frame::sum::crc32c;
use crate::id::{GroupId, UnixSeconds};
use crate::raft::FORGOTTEN_TERM_COUNT;
use crate::topology::{CATALOG, Log, RestorePoint};

const ORIGIN: u64 = 1_577_836_800;
/// A replica that has lost its votes skips far more terms than the others can have used. Epochs skip only
/// this many, so that they stay below that of a later restore.
const FORGOTTEN_EPOCH_COUNT: u64 = 256;
/// Each election raises a log's leader epoch. This many may follow the last term that the catalog knows.
const ELECTION_MARGIN: i32 = 16;
/// The same for a log whose replicas may have lost their votes, and so have skipped epochs.
const LOSS_MARGIN: i32 = 2048;
/// Bounds the memory of deleted names. A name that shares a hash only gets an epoch that it does not need.
const NAME_HASH_COUNT: u32 = 4096;

/// The partitions of a topic share a hash.
fn name_hash(name: &str) -> u16 {
    let stem = name.trim_end_matches(|it: char| it.is_ascii_digit());
    (crc32c(stem.as_bytes()) % NAME_HASH_COUNT) as u16
}

/// The epoch of an event at this time. Readers may know any epoch below `unused`, so a clock that is behind does not count.
fn new_epoch(time: UnixSeconds, unused: i32) -> i32 {
    RestorePoint::epoch_at(time).max(unused)
}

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

    /// Remembers the epochs of a log that is being deleted.
    pub(super) fn retire_epochs(&mut self, group: GroupId, term: u64, time: UnixSeconds) {
        if self.avoids_earlier_epochs()
            && let Some(log) = self.topology.logs.get(&group)
        {
            let first = self.deleted_epochs.entry(name_hash(&log.name)).or_default();
            *first = new_epoch(time, log.unused_epoch(term).max(*first));
        }
    }

    /// `restored` is the epoch for a new log that is filled from a backup.
    pub(super) fn give_first_epoch(&self, log: &mut Log, restored: Option<i32>) {
        let first = *self.deleted_epochs.get(&name_hash(&log.name)).unwrap_or(&0);
        if let Some(epoch) = restored {
            log.restores.push(RestorePoint::new(epoch.max(first), 0));
        } else if first > log.record_epoch() {
            (log.first_epoch, log.restores) = (first, Vec::new());
        }
    }

    /// Whether the readers of `name` that have the epoch of a backup's log have read that log. Epochs of other
    /// names and other clusters can be equal by chance, as all start at 0.
    #[must_use]
    pub fn is_continued_by(&self, name: &str, log: &Log, is_foreign: bool) -> bool {
        name == log.name && !(is_foreign && self.may_have_deleted(name))
    }

    fn may_have_deleted(&self, name: &str) -> bool {
        self.deleted_epochs.contains_key(&name_hash(name))
    }

    /// Applies [`Edit::StartEpochs`](super::Edit::StartEpochs).
    pub(super) fn cut_logs(&mut self, cuts: Vec<(GroupId, u64, u64)>, time: UnixSeconds) {
        let unused = self.unused_epoch();
        let counts_terms = self.counts_terms_in_epochs();
        for (group, offset, term) in cuts {
            self.alter(group, |log| {
                let own = log.unused_epoch(if counts_terms { term } else { 0 });
                let epoch = new_epoch(time, unused.max(own));
                log.restores.push(RestorePoint { epoch, offset, term });
            });
        }
    }

    /// The epoch of a restore or a recovery.
    pub(super) fn next_epoch(&self, time: UnixSeconds) -> i32 {
        new_epoch(time, self.unused_epoch())
    }

    /// An epoch above those of all records in this cluster.
    fn unused_epoch(&self) -> i32 {
        let logs = self.topology.logs.values();
        let last = logs.map(|it| it.record_epoch()).max();
        last.unwrap_or(0).saturating_add(1)
    }

    /// Each node computes a restored catalog by itself, so the time of the restore has to come from the
    /// first entry.
    pub(super) fn date_restore(&mut self, time: UnixSeconds) {
        if !self.topology.awaits_epoch() {
            return;
        }
        // The backup's epochs can be ahead of the clock. Two restores must differ even then.
        let backup = self.history.front().filter(|_| self.avoids_earlier_epochs());
        let age = backup.map_or(0, |it| time.0.saturating_sub(it.started_at));
        for log in self.topology.logs.values_mut() {
            if let Some(point) = Arc::make_mut(log).restores.last_mut() {
                let is_ahead = point.epoch >= RestorePoint::epoch_at(time);
                let age = age.try_into().ok().filter(|_| is_ahead).unwrap_or(0);
                point.epoch = new_epoch(time, point.epoch.saturating_add(age));
            }
        }
        self.topology.revision += 1;
    }

    /// Starts an epoch in a log that a recovery forces. Its offset is 0 until the log has settled.
    pub(super) fn start_epoch(&mut self, group: GroupId, epoch: i32) {
        if self.has_leader_epochs() {
            let log = self.topology.logs.get_mut(&group).expect("the log exists");
            Arc::make_mut(log).restores.push(RestorePoint::new(epoch, 0));
        }
    }
}

impl Log {
    /// Its epoch in Kafka's metadata: that of its batches, plus the elections up to this term.
    #[must_use]
    pub fn leader_epoch(&self, term: u64) -> i32 {
        let count =
            |it| it / FORGOTTEN_TERM_COUNT * FORGOTTEN_EPOCH_COUNT + it % FORGOTTEN_TERM_COUNT;
        let first_term = self.restores.last().map_or(0, |it| it.term).max(1);
        let elections = count(term).saturating_sub(count(first_term));
        self.record_epoch().saturating_add(elections.try_into().unwrap_or(i32::MAX))
    }

    /// An epoch above its leader epochs, if those have run ahead of the clock.
    fn unused_epoch(&self, term: u64) -> i32 {
        let has_lost = self.restores.last().is_some_and(|it| it.term > 0);
        self.leader_epoch(term).saturating_add(if has_lost { LOSS_MARGIN } else { ELECTION_MARGIN })
    }

    /// Records that a log which is being restored has the records of `epoch` up to `end`. Its present epoch stays.
    pub(super) fn continue_history(&mut self, epoch: Option<i32>, end: u64) {
        let Some((point, earlier)) = self.restores.split_last_mut() else {
            return;
        };
        point.offset = end;
        // A log that a cluster's restore has deferred has its whole history already.
        let is_new = earlier.iter().all(|it| it.offset == 0);
        if let Some(epoch) = epoch.filter(|it| is_new && (0..point.epoch).contains(it)) {
            (self.first_epoch, self.restores) = (epoch, vec![*point]);
        }
    }

    /// The forced replica has reported where it continues.
    pub(super) fn end_force(&mut self) {
        if std::mem::take(&mut self.is_forced)
            && let Some(point) = self.restores.last_mut()
        {
            (point.offset, point.term) = (self.settled.offset, self.settled.term.0);
        }
    }
}
