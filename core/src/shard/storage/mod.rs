//! Moves committed blocks from the journal to segments, and reclaims journal files and segments.
//!
//! A segment write is durable before a checkpoint names it, and the checkpoint is durable before
//! the journal's copy or an older segment is deleted.

mod checkpoint;
mod discard;
mod heads;
mod lost;
mod marker;
mod reclaim;
mod relocate;
mod round;
mod segments;
mod sharing;
mod write_queue;
mod writer;

pub(super) use heads::{HeadForeign, Heads, LostHead};
pub(super) use marker::DurableMarker;
pub(super) use reclaim::{evict_below, is_cache_short};
pub use round::Share;
pub(super) use sharing::slot_after_copied_file;

use std::collections::VecDeque;

use super::common::{BlockRange, Context, Slot, SlotMap, earliest};
use super::reader::{Reader, ReaderState};
use super::replicas::{Replicas, ReplicasState};
use super::{SegmentWriteId, Shape, Shortage};
use crate::id::{Index, Nanos};
use crate::log::arena::{Arenas, Region};
use reclaim::Reclaim;
use relocate::Relocation;
use sharing::Sharing;
use write_queue::WriteQueue;
use writer::Writer;

#[derive(Clone, Copy, Debug)]
pub(super) enum StorageEvent {
    /// A segment was written with filler in place of a lost block.
    Corrupt { number: u32, byte: u64 },
    /// The log was replaced by a snapshot.
    Reset,
}

/// What storage must know about running repairs.
pub(super) trait RepairStatus {
    /// Whether a rebuild needs this segment to stay unchanged.
    fn is_frozen(&self, slot: Slot, number: u32) -> bool;
    /// Whether any journal block of the log is known to be corrupt.
    fn is_repairing_journal(&self, slot: Slot) -> bool;
    /// The corrupt journal blocks that no peer could supply.
    fn unrecoverable(&self, slot: Slot) -> impl Iterator<Item = BlockRange>;

    fn is_unrecoverable(&self, slot: Slot, index: Index) -> bool {
        let mut ranges = self.unrecoverable(slot);
        ranges.any(|range| (range.first..=range.last).contains(&index))
    }
}

#[derive(Debug)]
pub(super) struct StorageState {
    pub(super) marker: DurableMarker,
    writers: SlotMap<Writer>,
    queue: WriteQueue,
    relocation: Relocation,
    reclaim: Reclaim,
    sharing: Sharing,
    /// Buffers for segment writes.
    segment_memory: Arenas,
    last_write_id: u64,
    /// Why the last segment write failed, if none has succeeded since.
    shortage: Option<Shortage>,
    events: VecDeque<(Slot, StorageEvent)>,
}

impl StorageState {
    pub(super) fn new(shape: &Shape, marker: DurableMarker) -> Self {
        Self {
            marker,
            writers: SlotMap::default(),
            queue: WriteQueue::default(),
            relocation: Relocation::default(),
            reclaim: Reclaim::default(),
            sharing: Sharing::default(),
            segment_memory: Arenas::new(shape.segment_memory_size(), shape.segment_memory_count()),
            last_write_id: 0,
            shortage: None,
            events: VecDeque::new(),
        }
    }

    /// Shares the journal files from `first_file` on, if `share` percent of one can be in spans.
    pub(super) fn set_sharing(&mut self, share: Option<u64>, first_file: u64) {
        self.sharing.share = share;
        self.sharing.file = self.sharing.file.max(first_file);
    }

    pub(super) fn add_group(&mut self, slot: Slot) {
        self.writers.insert(slot, Writer::default());
    }

    /// `next` is the slot after it.
    pub(super) fn remove_group(&mut self, slot: Slot, next: Option<Slot>) {
        let writer = self.writers.remove(slot).expect("the group exists");
        self.relocation.release(writer.relocated_size);
        self.relocation.remove_group(slot, next);
        self.queue.remove_group(slot);
        if let Some(round) = &mut self.sharing.round {
            round.remove_group(slot);
        }
        self.reclaim.slot.take_if(|at| *at == slot);
    }

    pub(super) fn resize(&mut self, shape: &Shape) {
        self.segment_memory.raise_count(shape.segment_memory_count());
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, StorageEvent)> {
        self.events.pop_front()
    }

    pub(super) fn writer(&self, slot: Slot) -> &Writer {
        &self.writers[slot]
    }

    pub(super) fn next_write_id(&mut self) -> SegmentWriteId {
        self.last_write_id += 1;
        SegmentWriteId(self.last_write_id)
    }

    pub(super) fn shortage(&self) -> Option<Shortage> {
        self.shortage
    }

    pub(super) fn memory(&self) -> &[Region] {
        self.segment_memory.regions()
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        earliest([self.queue.deadline(), self.marker.deadline(), self.sharing.review_at])
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        let reserved = self.writers.iter().map(|(_, writer)| writer.relocated_size);
        assert_eq!(
            reserved.sum::<u64>(),
            self.relocation.reserved_size,
            "the relocation budget leaks"
        );
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Storage<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) storage: &'a mut StorageState,
    pub(super) reader: &'a mut ReaderState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Storage<'_> {
    calls! { replicas: Replicas, reader: Reader }
}
