//! Checkpoints: journal items that record which segments a log has and how far they are synced.

use super::reclaim::evict_below;
use super::writer::Stage;
use super::{Storage, StorageEvent};
use crate::id::{Index, Lsn};
use crate::limits::TAIL_KEEP_SHARD_COUNT;
use crate::log::Journal;
use crate::log::checkpoint::Checkpoint;
use crate::shard::Effect;
use crate::shard::common::{Cursor, Slot};
use crate::shard::replicas::SegmentFile;

impl Storage<'_> {
    /// Records a completed segment write.
    pub(super) fn put_checkpoint(&mut self, slot: Slot) {
        // A checkpoint can be as large as the blocks that it covers. If checkpoints took the space
        // that relocation needs, neither could empty the oldest file.
        if self.storage.relocation.is_unfinished()
            && self.replicas.journal.has_room_only_to_relocate()
        {
            return;
        }
        let Stage::Stored(plan) = &self.storage.writers[slot].stage else {
            panic!("the write is not durable")
        };
        let (file, blocks_sum, through) = (plan.file, plan.growing.blocks_sum(), plan.through);
        let corrupt_at = plan.corrupt_at;
        let Some(lsn) = self.put_checkpoint_at(slot, through, file, blocks_sum) else {
            return;
        };
        let group = &mut self.replicas.groups[slot];
        let stage = Stage::Checkpointing { lsn, through };
        if let Stage::Stored(plan) = std::mem::replace(&mut self.storage.writers[slot].stage, stage)
        {
            if file.header.segment == group.segments().next_number() {
                self.storage.writers[slot].is_roll_due = false;
            }
            group.on_segment_written(plan.file, plan.growing);
        }
        if let Some(byte) = corrupt_at {
            let number = file.header.segment;
            let event = StorageEvent::Corrupt { number, byte };
            self.storage.events.push_back((slot, event));
        }
    }

    /// Does not wait for a running write: on a full disk, that write needs the freed space.
    pub(super) fn drop_trimmed_segments(&mut self, slot: Slot) {
        let group = &self.replicas.groups[slot];
        let (map, through) = (group.segments(), group.segmented());
        let last = *map.last().expect("a segment exists");
        let blocks_sum = map.growing().blocks_sum();
        self.put_checkpoint_at(slot, through, last, blocks_sum);
    }

    /// Records that segments hold all blocks through `through`, and that `last` is active.
    fn put_checkpoint_at(
        &mut self,
        slot: Slot,
        through: Index,
        last: SegmentFile,
        blocks_sum: u32,
    ) -> Option<Lsn> {
        assert!(self.replicas.open_slot().is_none(), "a block is open");
        let group = &mut self.replicas.groups[slot];
        let base = group.tail().base_at(through);
        let base = base.expect("the tail keeps the block until this checkpoint");
        let first_segment = group.first_needed_segment();
        let mut checkpoint = Checkpoint {
            group: group.id(),
            index: base.index,
            term: base.term,
            block_sum: base.sum,
            next_offset: base.next_offset,
            segment: last.header.segment,
            segment_size: last.size,
            blocks_sum,
            start: group.trims().start(),
            first_segment,
            restores: false,
            producers: group.producers().table_at(through),
        };
        let lsn = put_bounded(&mut self.replicas.journal, &mut checkpoint)?;
        group.on_checkpoint(base, first_segment, lsn);
        Some(lsn)
    }

    /// Releases the blocks that durable checkpoints cover.
    pub(crate) fn on_checkpoints_durable(&mut self, durable: Lsn) {
        let share = TAIL_KEEP_SHARD_COUNT / self.replicas.groups.len().max(1) as u64;
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            let group = &mut self.replicas.groups[slot];
            if let Stage::Checkpointing { lsn, through } = self.storage.writers[slot].stage
                && lsn < durable
            {
                self.storage.writers[slot].stage = Stage::Idle;
                let keep_count = self.cx.shape.bounds.tail_keep_count.min(share);
                group.on_checkpoint_durable(through, keep_count, &self.replicas.journal);
                self.replicas.is_reclaim_due = true;
            }
        }
        // A file without required blocks also becomes free when the journal moves past it.
        self.replicas.is_reclaim_due |= evict_below(self.replicas, &self.cx.shape) > Lsn(0);
    }

    /// Replaces the log with a snapshot; `None` if the journal is full. The caller then tells Raft.
    pub(crate) fn install_snapshot(
        &mut self,
        slot: Slot,
        mut checkpoint: Checkpoint,
    ) -> Option<Lsn> {
        self.replicas().close_block();
        let current = self.replicas.groups[slot].producers().latest();
        checkpoint.producers.extend(current.count_max());
        let lsn = put_bounded(&mut self.replicas.journal, &mut checkpoint)?;

        let group = &mut self.replicas.groups[slot];

        assert!(!group.is_stopped(), "a diverged replica takes no snapshot");
        self.storage.events.push_back((slot, StorageEvent::Reset));
        group.on_snapshot(checkpoint, lsn);
        let writer = std::mem::take(&mut self.storage.writers[slot]);
        self.storage.relocation.release(writer.relocated_size);
        self.storage.queue.forget(slot);
        self.replicas.is_reclaim_due = true;
        Some(lsn)
    }

    /// Deletes the segments that durable checkpoints have dropped. Startup repeats this after a
    /// crash.
    pub(crate) fn remove_segments(&mut self, durable: Lsn) {
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            let group = &mut self.replicas.groups[slot];
            if let Some(below) = group.take_removal(durable) {
                self.cx.effects.push(Effect::SegmentRemove { group: group.id(), below });
            }
        }
    }
}

/// Writes a checkpoint with as many producers as the journal allows.
pub(super) fn put_bounded(journal: &mut Journal, checkpoint: &mut Checkpoint) -> Option<Lsn> {
    if checkpoint.producers.is_extended() {
        checkpoint.producers.keep_newest(journal.producer_allowance(checkpoint.group));
    }
    journal.put_checkpoint(checkpoint)
}
