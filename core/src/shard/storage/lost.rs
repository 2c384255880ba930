//! Gives up uncommitted blocks that are corrupt, that no peer has, and whose journal file is
//! needed.
//!
//! A voter must never forget silently. Before the corrupt location is overwritten, loss flags in
//! the hard state durably record that blocks are missing. The flags are cleared when a copy, a
//! replacement or a checkpoint covers the blocks. The same flags cover blocks abandoned after a
//! gap.

use super::relocate::Moved;
use super::{RepairStatus, Storage};
use crate::id::Index;
use crate::log::Place;
use crate::shard::common::Slot;

impl Storage<'_> {
    /// A block that must be relocated cannot be read.
    pub(super) fn record_lost_block(
        &mut self,
        slot: Slot,
        index: Index,
        repairs: &impl RepairStatus,
    ) {
        let group = &mut self.replicas.groups[slot];
        // A committed block becomes filler in a segment instead.
        let is_uncommitted = index > group.raft().commit();
        let entry = group.entry(index).filter(|_| is_uncommitted);
        let Some(sum) = entry.map(|entry| entry.sum) else {
            return;
        };
        if !repairs.is_unrecoverable(slot, index) {
            return;
        }
        group.on_block_lost(index);
        let possible_loss = self.replicas.journal.possible_loss(group.id()).or(group.lost());
        self.replicas.journal.set_possible_loss(group.id(), possible_loss);
        if let Some(lsn) = self.replicas().put_loss_flags(slot) {
            self.storage.relocation.moved.push_back(Moved {
                slot,
                index,
                sum,
                place: Place::lost(lsn),
            });
        }
    }

    /// Clears the flags once recovery would miss nothing.
    pub(super) fn clear_loss_flags(&mut self, slot: Slot) {
        let group = &mut self.replicas.groups[slot];
        // A pending relocation may be that of a lost block.
        let is_settled =
            self.storage.relocation.moved.is_empty() && !group.raft().possible_loss().is_any();
        let covered = self.replicas.journal.checkpoint_durable(group.id());
        if is_settled && !group.lacks_above(covered) {
            group.on_losses_covered();
            self.replicas.journal.set_possible_loss(group.id(), group.lost());
        }
    }

    /// Writes the hard state if its loss flags have changed.
    pub(crate) fn update_loss_flags(&mut self, slot: Slot) {
        if self.replicas.groups[slot].lost().is_any() {
            self.clear_loss_flags(slot);
        }
        if self.replicas.groups[slot].are_loss_flags_due() {
            self.replicas().put_loss_flags(slot);
        }
    }
}
