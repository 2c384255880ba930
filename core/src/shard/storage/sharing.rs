//! Decides whether several hot logs link one journal file.
//!
//! A log is a sharer of a file if its blocks are large and make up a sixteenth of it. The sharers link
//! the file if they together have the share that one log would need alone. That sum takes a scan of all
//! logs, so it is checked once per quarter of a file, and only when a sharer asks.

use super::Storage;
use crate::id::{Index, Lsn};
use crate::limits::SECTOR_SIZE;
use crate::log::ring::Ring;
use crate::shard::common::Slot;
use crate::shard::replicas::Group;
use crate::topology::Level;

/// Each link costs several syncs, and makes a segment no larger than the log's part of the file.
const SHARER_COUNT_MAX: u64 = 16;

/// A sharer's average block is at least this part of a file: 64 KiB. Other logs' blocks lie between
/// them, so each one costs a read of its own.
const BLOCK_PART: u64 = 1_024;

/// Checks of the sharers' sum per file.
const REVIEW_COUNT: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Sharing {
    /// Files before this one are not shared, because their sharers had too little.
    first_file: u64,
    /// The sum has been checked up to here.
    reviewed: Lsn,
}

impl Storage<'_> {
    /// The file of a log's first waiting block, if the log keeps a sharer's pace since that block.
    fn shareable_file(&self, group: &Group) -> Option<u64> {
        let (ring, share) = (self.cx.shape.ring, self.storage.links.share?);
        let (segmented, durable) = (group.segmented(), group.raft().durable());
        let first = group.tail().entry(segmented.next())?.place.lsn;
        let file = ring.file_of(first);
        let end = self.replicas.journal.durable().min(ring.start_of(file + 1));
        let size = group.tail().size_between(segmented, durable);
        let block_count = durable.0.saturating_sub(segmented.0);
        // Earlier releases do not free a deleted segment's part of a shared file.
        let is_sharer = self.cx.topology.level >= Level::V2
            && self.cx.shape.small_segment_size(group.log()).is_none()
            && size >= block_count * (ring.file_size / BLOCK_PART)
            && size >= sharer_size_min(share, end.0.saturating_sub(first.0));
        is_sharer.then_some(file)
    }

    /// Whether a log may link the file of its first waiting block together with other logs.
    pub(super) fn is_sharing(&self, slot: Slot) -> bool {
        let file = self.shareable_file(&self.replicas.groups[slot]);
        file.is_some_and(|file| file >= self.storage.links.sharing.first_file)
    }

    /// Gives up sharing this log's file if its sharers have too little of it.
    pub(super) fn review_sharing(&mut self, slot: Slot) {
        let file = self.shareable_file(&self.replicas.groups[slot]);
        let (Some(file), Some(share)) = (file, self.storage.links.share) else {
            return;
        };
        let (ring, sharing) = (self.cx.shape.ring, &self.storage.links.sharing);
        let start = ring.start_of(file);
        let end = self.replicas.journal.durable().min(ring.start_of(file + 1));
        let step = Lsn(end.0 - end.0 % (ring.file_size / REVIEW_COUNT));
        if file < sharing.first_file || step <= sharing.reviewed.max(start) {
            return;
        }
        let span = end.0 - start.0;
        let size_in_file = |group: &Group| {
            // A log that is still linking the previous file counts too.
            self.shareable_file(group)?;
            let waiting = group.segmented().0 + 1..=group.raft().durable().0;
            let entries = waiting.filter_map(|index| group.tail().entry(Index(index)));
            let inside = entries.filter(|entry| ring.file_of(entry.place.lsn) == file);
            let size: u64 = inside.map(|entry| u64::from(entry.size)).sum();
            (size >= sharer_size_min(share, span)).then_some(size)
        };
        let size: u64 = self.replicas.groups.iter().filter_map(size_in_file).sum();
        let sharing = &mut self.storage.links.sharing;
        sharing.reviewed = step;
        if 100 * size < share * span {
            sharing.first_file = file + 1;
        }
    }

    /// The last block that a log may copy in one batch. A sharer stops at the end of a file, so that its
    /// whole part of the next one can be linked.
    pub(super) fn batch_end(&self, slot: Slot) -> Index {
        let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
        let committed = group.raft().commit().min(group.raft().durable());
        let Some(file) = self.shareable_file(group) else {
            return committed;
        };
        let is_later = |index: &u64| {
            let entry = group.tail().entry(Index(*index));
            entry.is_some_and(|entry| ring.file_of(entry.place.lsn) > file)
        };
        let later = (group.segmented().0 + 1..=committed.0).find(is_later);
        later.map_or(committed, |index| Index(index - 1))
    }
}

/// The bytes that a sharer must have of `span` journal bytes.
fn sharer_size_min(share: u64, span: u64) -> u64 {
    share * span / (100 * SHARER_COUNT_MAX)
}

/// The bytes that a sharer must have of a complete file. The hole must also hold both copies of its map.
pub(super) fn shared_size_min(share: u64, ring: &Ring) -> u64 {
    sharer_size_min(share, ring.file_size).max(2 * SECTOR_SIZE as u64)
}
