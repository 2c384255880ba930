//! Takes a replica out of service, and records its deletion in the journal.

use super::{Replicas, ReplicasState};
use crate::id::{GroupId, Lsn};
use crate::log::journal::Tombstone;
use crate::shard::Effect;
use crate::shard::common::Slot;

/// A tombstone in the flush at `lsn`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deletion {
    group: GroupId,
    lsn: Lsn,
    next_segment: u32,
    /// The replica's oldest block, which recovery needs until the tombstone is durable.
    floor: Lsn,
}

impl ReplicasState {
    /// The oldest LSN that deleted replicas still require.
    pub(crate) fn deletion_floor(&self) -> Option<Lsn> {
        self.deletions.iter().map(|it| it.floor).min()
    }

    pub(crate) fn remove_group(&mut self, slot: Slot) {
        self.groups.remove(slot);
        self.quiescence.remove_group(slot);
    }
}

impl Replicas<'_> {
    /// From now on the replica gets no messages or requests.
    pub(crate) fn retire(&mut self, slot: Slot) {
        self.close_block();
        self.resign(slot);
        // The leader must not take this node's heartbeats for the replica's.
        self.end_epoch();
        self.replicas.replicates.retain(|it| it.slot != slot);
        self.replicas.groups.retire(slot);
    }

    /// `slot` is `None` if only an earlier tombstone is left. Returns false if the journal is full.
    pub(crate) fn put_tombstone(&mut self, group: GroupId, slot: Option<Slot>) -> bool {
        self.close_block();
        let ReplicasState { journal, groups, deletions, .. } = &mut *self.replicas;
        let (mut tombstone, mut floor) = (Tombstone::FINAL, journal.durable());
        if let Some(slot) = slot {
            let replica = &mut groups[slot];
            floor = replica.oldest_required(journal.checkpoint_durable(group), floor);
            if !self.cx.topology.is_deleted(group) {
                (tombstone.index, tombstone.term) =
                    (replica.log().settled.index, replica.log().settled.term);
                // A segment may exist that no checkpoint names yet.
                tombstone.next_segment = replica.segments().next_number() + 1;
            }
        }
        let Some(lsn) = journal.put_tombstone(group, tombstone) else {
            return false;
        };
        deletions.push_back(Deletion { group, lsn, next_segment: tombstone.next_segment, floor });
        true
    }

    /// Deletes the files of the next replica whose tombstone is durable, and returns its group.
    pub(crate) fn finish_deletion(&mut self) -> Option<GroupId> {
        let durable = self.replicas.journal.durable();
        let Deletion { group, next_segment: below, .. } =
            self.replicas.deletions.pop_front_if(|it| it.lsn < durable)?;
        self.cx.effects.push(Effect::SegmentRemove { group, below });
        self.replicas.is_reclaim_due = true;
        Some(group)
    }
}
