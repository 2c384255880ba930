//! Reclaims the journal files that no log requires.
//!
//! The scan stops at the first log that requires the oldest file, and resumes there. It therefore
//! visits all logs once per file, not once per write.

use super::{RepairStatus, Storage};
use crate::id::Lsn;
use crate::log::ring::Strain;
use crate::shard::Shape;
use crate::shard::common::Slot;
use crate::shard::replicas::ReplicasState;

#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// No file before this one is needed.
    file: u64,
    /// The log that last required it.
    pub(super) slot: Option<Slot>,
}

impl Storage<'_> {
    pub(crate) fn reclaim_journal(&mut self, repairs: &impl RepairStatus) {
        let is_due = std::mem::take(&mut self.replicas.is_reclaim_due);
        if !is_due && self.replicas.journal.strain() == Strain::None {
            return;
        }
        let lowest = self.lowest_needed();
        self.replicas.journal.release_below(lowest);
        self.reader.read_back.release_below(lowest, &self.cx.shape.ring);
        self.relocate_blocks(lowest, repairs);
    }

    /// The oldest required LSN, or the start of its file.
    fn lowest_needed(&mut self) -> Lsn {
        let (ring, durable) = (*self.replicas.journal.ring(), self.replicas.journal.durable());
        let mut lowest = self.replicas.deletion_floor().unwrap_or(durable);
        if let Some(round) = &self.storage.sharing.round {
            lowest = lowest.min(ring.start_of(round.file));
        }
        let mut next = self.storage.reclaim.slot;
        for _ in 0..self.replicas.groups.len() {
            let first = || self.replicas.groups.after(None);
            let slot = next.or_else(first).expect("there are groups");
            next = self.replicas.groups.after(Some(slot));
            let group = self.replicas.groups.without_waking(slot);
            let covered = self.replicas.journal.checkpoint_durable(group.id());
            let needed = group.oldest_required(covered, durable);
            if ring.file_of(needed) <= self.storage.reclaim.file {
                self.storage.reclaim.slot = Some(slot);
                return needed.min(lowest).min(ring.start_of(self.storage.reclaim.file));
            }
            lowest = lowest.min(needed);
        }
        self.storage.reclaim.file = ring.file_of(lowest);
        lowest
    }
}

/// With this few free files, older blocks are evicted however small they are.
const FILES_FREE_LOW: u32 = 1;

/// Whether so much waits for segments that it should be written while it is cached. Logs that are
/// written in turn hold half of the lag on average.
pub(crate) fn is_cache_short(replicas: &ReplicasState, shape: &Shape) -> bool {
    replicas.sizes.unsegmented > shape.small_log_lag() / 2
}

/// Blocks below this LSN should leave the journal, because their file or their cache is needed soon.
pub(crate) fn evict_below(replicas: &ReplicasState, shape: &Shape) -> Lsn {
    let (ring, durable) = (replicas.journal.ring(), replicas.journal.durable());
    if replicas.journal.pressure().files_free <= FILES_FREE_LOW {
        ring.start_of(ring.file_of(durable))
    } else if is_cache_short(replicas, shape) {
        Lsn(durable.0.saturating_sub(shape.small_log_lag()))
    } else {
        Lsn(0)
    }
}
