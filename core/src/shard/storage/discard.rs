//! Deletes all segments of a log, the active one included, once every record in them is trimmed.
//!
//! This takes one checkpoint in the preallocated journal and no segment write, so it works on a full
//! disk. The checkpoint names no segment, like that of a replica restored from its leader. It also
//! covers trimmed blocks that are only in the journal, which are then never written to a segment.

use super::Storage;
use super::checkpoint::put_bounded;
use super::writer::Stage;
use crate::log::Base;
use crate::shard::common::Slot;

impl Storage<'_> {
    /// Drops everything through `base`. If the journal has no room, the next turn tries again.
    pub(super) fn discard_segments(&mut self, slot: Slot, base: Base) {
        let group = &mut self.replicas.groups[slot];
        let through = base.index;
        let producers = group.producers().table_at(through);
        let mut checkpoint = group.checkpoint_at(base, producers, group.trims().start());
        // A write that ran out of space may have left the start of a new file.
        let partial = self.storage.writers[slot].stage.write();
        let number = partial.map_or(checkpoint.segment, |write| write.number + 1);
        (checkpoint.segment, checkpoint.first_segment) = (number, number);
        let Some(lsn) = put_bounded(&mut self.replicas.journal, &mut checkpoint) else {
            return;
        };
        self.storage.queue.forget(slot);
        group.on_segments_discarded(base, number, lsn);
        self.storage.writers[slot].stage = Stage::Checkpointing { lsn, through };
        self.storage.writers[slot].lost_until = None;
        self.storage.writers[slot].is_roll_due = false;
    }
}
