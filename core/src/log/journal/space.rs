//! Free-space accounting for the journal.

use super::ring::{SpaceClass, Strain};
use super::summary::SUMMARY_SIZE_MAX;
use super::tombstone::TOMBSTONE_SIZE;
use super::{Journal, OpenRun};
use crate::id::GroupId;
use crate::id::Lsn;
use crate::limits::EXTENDED_PRODUCER_SIZE_MAX;
use crate::log::block::item::HARD_STATE_SIZE;

/// The journal's free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pressure {
    /// Reusable files after the current one.
    pub files_free: u32,
    /// Bytes available for new blocks.
    pub size_free: u64,
}

impl Journal {
    /// Whether a replicated block and `more` further write batches fit, even if they must start a
    /// new file and follow the rewritten state of all groups.
    #[must_use]
    pub fn takes_copies(&self, more: usize) -> bool {
        let (lsn, limit) = match &self.open {
            Some(run) => (run.lsn, run.limit),
            None => (self.head, 0),
        };
        let mut next = Lsn(lsn.0 + limit as u64);
        if !self.ring.takes_run(next) {
            next = self.ring.start_of(self.ring.file_of(next) + 1);
        }
        let last = Lsn(self.head.0.saturating_sub(1));
        if self.ring.file_of(next) != self.ring.file_of(last) || self.rewrite_from.is_some() {
            next = Lsn(next.0 + self.state_size());
        }
        let end = next.0 + self.ring.run_size as u64 * (1 + more as u64);
        end + self.ring.reserve_size(SpaceClass::Copies) <= self.reuse.end().0
    }

    /// Lets the records of one group use space that other records may not. It must keep itself small.
    pub(crate) fn prioritize(&mut self, group: GroupId) {
        self.priority_group = Some(group);
    }

    /// Whether this is the priority group, and its records leave room to relocate what remains of the
    /// oldest file.
    pub(crate) fn takes_priority(&self, group: GroupId) -> bool {
        let needed = || self.position() + self.ring.reserve_size(SpaceClass::Priority);
        self.priority_group == Some(group)
            && needed() <= self.reuse.end_due().0 + self.relocated_size()
            && self.has_room(SpaceClass::Votes)
    }

    /// Whether relocation can continue, and may need all its space for what remains of the oldest file.
    pub(crate) fn has_room_only_to_relocate(&self) -> bool {
        let needed = self.ring.file_size + self.ring.reserve_size(SpaceClass::Votes);
        self.position() + needed > self.reuse.end_due().0 + self.relocated_size()
            && self.has_room(SpaceClass::Votes)
    }

    /// The end of what has been added.
    pub(super) fn position(&self) -> u64 {
        let end = |run: &OpenRun| run.lsn.0 + self.window.written() as u64;
        self.open.as_ref().map_or(self.head.0, end)
    }

    /// The space that relocation has taken since a file was last released.
    pub(super) fn relocated_size(&self) -> u64 {
        let (end, size) = self.relocated;
        if end == self.reuse.end_due() { size } else { 0 }
    }

    /// Journal space needed to rewrite the state of all groups.
    fn state_size(&self) -> u64 {
        // Each vote is stored twice.
        let size =
            self.groups.len() * (2 * HARD_STATE_SIZE + TOMBSTONE_SIZE) + self.checkpoints_size;
        // Write batches end where the next item would not fit.
        let runs = (size + size / 32).div_ceil(self.ring.run_size - SUMMARY_SIZE_MAX);
        (runs * self.ring.run_size) as u64
    }

    /// The producers that a group's next checkpoint may hold. Every file starts with all checkpoints,
    /// so they share three eighths of a file. The minimum for all groups takes less than that again.
    pub(crate) fn producer_allowance(&self, group: GroupId) -> usize {
        const MINIMUM: usize = 12;
        let own = self.groups.get(&group).and_then(|state| state.checkpoint.as_ref());
        let others = self.checkpoints_size - own.map_or(0, |it| it.item.len());
        let free = (self.ring.file_size as usize / 8 * 3).saturating_sub(others);
        (free / EXTENDED_PRODUCER_SIZE_MAX).max(MINIMUM)
    }

    /// Whether the ring has room for something of this kind. Blocks count as if they filled their
    /// write batch; votes are small.
    pub(super) fn has_room(&self, room: SpaceClass) -> bool {
        let (lsn, limit) = match &self.open {
            Some(run) => (run.lsn, run.limit),
            None => (self.head, self.ring.run_size),
        };
        let end = match room {
            SpaceClass::Blocks | SpaceClass::Copies => lsn.0 + limit as u64,
            SpaceClass::Priority | SpaceClass::Votes => lsn.0,
        };
        end + self.ring.reserve_size(room) <= self.reuse.end().0
    }

    /// Releases the journal below `lsn`. Every block there must be covered by a durable checkpoint
    /// ([`Journal::checkpoint_durable`]), truncated, or durably relocated. Files become reusable
    /// once a flush that records the release is durable.
    pub fn release_below(&mut self, lsn: Lsn) {
        assert!(lsn <= self.durable(), "only durable data is released");
        self.reuse.release_below(lsn);
    }

    /// The journal's free space.
    #[must_use]
    pub fn pressure(&self) -> Pressure {
        let file = self.ring.file_of(Lsn(self.head.0.saturating_sub(1)));
        let end = self.reuse.end();
        let last = self.ring.file_of(end) - 1;
        let left = end.0.saturating_sub(self.head.0 + self.ring.reserve_size(SpaceClass::Blocks));
        Pressure {
            files_free: u32::try_from(last.saturating_sub(file)).unwrap_or(u32::MAX),
            size_free: if left < self.ring.run_size as u64 { 0 } else { left },
        }
    }

    /// What to relocate from the oldest file. Released space counts as free.
    #[must_use]
    pub fn strain(&self) -> Strain {
        let left = self.reuse.end_due().0.saturating_sub(self.head.0);
        self.ring.strain(left)
    }
}
