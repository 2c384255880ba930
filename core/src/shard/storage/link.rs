//! Writes hot logs' bytes once: a journal file that they fill becomes the next segment of each.
//!
//! While a log dominates the open journal file, alone or [with others](super::sharing), its blocks are
//! not copied. When the file is complete, the caller links it beside a new segment, and gives the journal
//! a new file before it reuses the slot. The checkpoint follows as for any segment write. If the log stops
//! dominating, the journal goes idle or the link fails, the blocks are copied after all.

use super::sharing::{Sharing, shared_size_min};
use super::writer::{Plan, Stage};
use super::{RepairStatus, Storage, StorageState};
use crate::id::{Index, Lsn, Nanos};
use crate::limits::SECTOR_SIZE;
use crate::log::arena::Arenas;
use crate::log::ring::Strain;
use crate::log::segment::link::LinkMap;
use crate::shard::SegmentWriteId;
use crate::shard::common::Slot;
use crate::shard::replicas::ReplicasState;

/// The appends of one file are applied to the producer table in one turn, which must stay short. Logs
/// with smaller appends are limited by the CPU, not by the disk.
const APPEND_COUNT_MAX: u64 = 32_768;

/// A journal that is not written for this long leaves the disk time for a copy.
const IDLE_AFTER: Nanos = Nanos::from_millis(2_000);

/// What a segment write needs beside its buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalLink {
    /// The journal file to link. It must never be overwritten afterwards.
    pub slot: u32,
    /// The size of the segment file, which ends with a hole.
    pub size: u64,
}

#[derive(Debug, Default)]
pub(super) struct Links {
    /// The percentage of the journal's bytes that must be the linking logs'; `None` disables links.
    pub(super) share: Option<u64>,
    pub(super) sharing: Sharing,
    /// Files before this one are copied, because a link was given up.
    first_file: u64,
    /// While a log waits: when to check whether the journal still ends here.
    idle_check: Option<(Nanos, Lsn)>,
}

impl Links {
    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.idle_check.map(|(at, _)| at)
    }
}

/// How a log's waiting blocks should leave the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Copy,
    /// Their file is still being written.
    Wait,
    /// By linking this file.
    Link(u64),
}

impl StorageState {
    pub(crate) fn set_link_share(&mut self, share: Option<u64>) {
        self.links.share = share;
    }

    /// The journal file that a write in flight links, and the size of its segment.
    pub(crate) fn link_of(&self, write: SegmentWriteId) -> Option<(u64, u64)> {
        match &self.writers[self.queue.find(write)?].stage {
            Stage::Writing { plan, .. } => Some((plan.link?, plan.file.size)),
            _ => None,
        }
    }
}

/// The slot that the journal enters next, if too much of the open file is no longer waiting for it to be
/// linked. A file that is linked has about two thirds of its bytes or more waiting.
pub(crate) fn slot_after_copied_file(replicas: &ReplicasState) -> Option<u32> {
    let (ring, durable) = (replicas.journal.ring(), replicas.journal.durable());
    let waiting = replicas.sizes.unsegmented + replicas.sizes.uncommitted;
    let is_copied = ring.locate(durable).1 > waiting + ring.file_size / 3;
    is_copied.then(|| ring.slot_of(ring.file_of(durable) + 1))
}

impl Storage<'_> {
    pub(super) fn route_of(&self, slot: Slot, repairs: &impl RepairStatus) -> Route {
        let (group, links) = (&self.replicas.groups[slot], &self.storage.links);
        let (ring, durable) = (self.cx.shape.ring, self.replicas.journal.durable());
        let first = group.tail().entry(group.segmented().next());
        let (Some(share), Some(first)) = (links.share, first.map(|entry| entry.place.lsn)) else {
            return Route::Copy;
        };
        let file = ring.file_of(first);
        let (start, end) = (ring.start_of(file), ring.start_of(file + 1));
        let size = group
            .tail()
            .size_between(group.segmented(), group.raft().durable());
        let append_count = group.producers().pending_count() as u64;
        // An eighth of the file may have been copied already, or hold the state of all groups.
        let dominates = first.0 - start.0 <= ring.file_size / 8
            && 100 * size >= share * durable.min(end).0.saturating_sub(first.0);
        let is_hot = (dominates || self.is_sharing(slot))
            && append_count * ring.file_size <= APPEND_COUNT_MAX * size;
        // Release 0.1.0 cannot read a linked segment.
        let is_allowed = self.cx.topology.has_catalog()
            && file >= links.first_file
            && !self.storage.writers[slot].is_roll_due
            && self.cx.shape.small_segment_size(group.log()).is_none()
            && !repairs.is_repairing_journal(slot);
        let uncommitted = group.tail().entry(group.raft().commit().next());
        let is_committing = uncommitted.is_some_and(|entry| entry.place.lsn < end)
            && durable.0 < end.0 + ring.file_size / 16;
        // The log may hold an older file too, if its first block was relocated.
        let journal = &self.replicas.journal;
        let has_room = journal.strain() == Strain::None && journal.pressure().size_free > 0;
        match is_hot && is_allowed {
            true if durable > end && !is_committing => Route::Link(file),
            true if has_room && !self.is_backed_up(slot) => Route::Wait,
            _ => Route::Copy,
        }
    }

    /// Returns whether a log's blocks wait for their file to be complete.
    pub(super) fn waits_for_link(&mut self, slot: Slot, repairs: &impl RepairStatus) -> bool {
        self.review_sharing(slot);
        let waits = self.route_of(slot, repairs) == Route::Wait;
        let check = (
            self.cx.now.after(IDLE_AFTER),
            self.replicas.journal.durable(),
        );
        let links = &mut self.storage.links;
        links.idle_check = links.idle_check.or(waits.then_some(check));
        waits
    }

    /// Gives up linking the open file if the journal is idle.
    pub(crate) fn expire_link_wait(&mut self) {
        let (now, durable) = (self.cx.now, self.replicas.journal.durable());
        let check = self.storage.links.idle_check.take_if(|(at, _)| *at <= now);
        if check.is_some_and(|(_, end)| end == durable) {
            self.copy_instead(self.cx.shape.ring.file_of(durable));
        }
    }

    /// The waiting blocks that are in `file`, and the last of them; `None` if they are too few.
    pub(super) fn map_file(&self, slot: Slot, file: u64) -> Option<(LinkMap, Index)> {
        let (group, ring) = (&self.replicas.groups[slot], self.cx.shape.ring);
        let committed = group.raft().commit().min(group.raft().durable());
        let (mut map, mut through) = (LinkMap::default(), group.segmented());
        while through < committed
            && let Some(entry) = group.tail().entry(through.next())
            && ring.file_of(entry.place.lsn) == file
            && !entry.place.is_lost()
            && map.push(
                ring.locate(entry.place.lsn).1 + u64::from(entry.place.offset),
                entry.size.into(),
            )
        {
            through = through.next();
        }
        let share = self.storage.links.share?;
        let is_enough = 100 * map.size() >= share * (ring.file_size / 16 * 13)
            || self.is_sharing(slot) && map.size() >= shared_size_min(share, &ring);
        is_enough.then_some((map, through))
    }

    /// Starts a segment with the log's blocks in `file`. The previous segment is sealed.
    pub(super) fn plan_link(&mut self, slot: Slot, file: u64) {
        let Some((map, through)) = self.map_file(slot, file) else {
            return self.copy_instead(file);
        };
        let (mut segment, mut growing, head) = self.begin_segment(slot);
        let Some(maps) = map.encode(head.len() as u32) else {
            return self.copy_instead(file);
        };
        self.index_blocks(slot, &mut growing, head.len() as u64, through, None);
        segment.size = (head.len() as u64 + map.size()).next_multiple_of(SECTOR_SIZE as u64);
        let mut memory = Arenas::new(head.len() + maps.len(), 1);
        memory.make_room(head.len() + maps.len());
        memory.current().extend_from_slice(&head);
        memory.current().extend_from_slice(&maps);
        let plan = Plan {
            file: segment,
            growing,
            through,
            corrupt_at: None,
            link: Some(file),
        };
        self.start_write(slot, 0, memory.cut(), plan);
    }

    /// Gives up linking a file.
    pub(super) fn copy_instead(&mut self, file: u64) {
        self.storage.links.first_file = self.storage.links.first_file.max(file + 1);
    }
}
