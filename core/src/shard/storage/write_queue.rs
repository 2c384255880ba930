//! Queues the logs that wait for a segment write.
//!
//! Ten thousand logs may need one at once, while the buffers hold a few hundred. Queued logs sleep.

use std::collections::{BTreeMap, VecDeque};

use super::{RepairStatus, Storage};
use crate::id::Nanos;
use crate::limits::{GATHER_COUNT_MAX, SEGMENT_WRITE_COUNT_MAX};
use crate::shard::SegmentWriteId;
use crate::shard::common::Slot;

/// Writes that one turn begins. Opening a file for each must not hold up the loop.
const TURN_WRITE_COUNT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    slots: VecDeque<Slot>,
    /// The queue stopped only for the limit per turn.
    is_due: bool,
    /// Batches that are being read.
    reading_count: usize,
    writes: BTreeMap<SegmentWriteId, Slot>,
}

impl WriteQueue {
    pub(super) fn queue(&mut self, slot: Slot) {
        self.slots.push_back(slot);
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.is_due.then_some(Nanos(0))
    }

    /// A batch is read, or has failed.
    pub(super) fn end(&mut self) {
        self.reading_count -= 1;
    }

    pub(super) fn note_write(&mut self, write: SegmentWriteId, slot: Slot) {
        self.writes.insert(write, slot);
    }

    pub(super) fn take_write(&mut self, write: SegmentWriteId) -> Slot {
        let slot = self.writes.remove(&write);
        slot.expect("the write is in flight")
    }

    pub(super) fn find(&self, write: SegmentWriteId) -> Option<Slot> {
        self.writes.get(&write).copied()
    }

    /// Drops a group's failed write, which will not be retried.
    pub(super) fn forget(&mut self, slot: Slot) {
        self.writes.retain(|_, writing| *writing != slot);
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.forget(slot);
        self.slots.retain(|queued| *queued != slot);
    }
}

impl Storage<'_> {
    /// Starts a few batches, as far as there are buffers.
    pub(crate) fn advance_write_queue(&mut self, repairs: &impl RepairStatus) {
        let mut begun_count = 0;
        self.storage.queue.is_due = false;
        if self.storage.queue.writes.is_empty() {
            // A refused write that a trim or a restore has dropped never succeeds to clear the alarm.
            self.storage.shortage = None;
        }
        while self.storage.queue.reading_count < GATHER_COUNT_MAX
            && self.storage.queue.writes.len() < SEGMENT_WRITE_COUNT_MAX
            && let Some(slot) = self.storage.queue.slots.front().copied()
            && self.has_batch_memory(slot)
        {
            if begun_count == TURN_WRITE_COUNT_MAX {
                self.storage.queue.is_due = true;
                return;
            }
            begun_count += 1;
            self.storage.queue.slots.pop_front();
            self.storage.queue.reading_count += 1;
            if !self.begin_batch(slot, repairs) {
                self.storage.queue.end();
            }
        }
    }
}
