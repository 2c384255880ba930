//! Relocates live blocks from the oldest journal file to the journal's head.
//!
//! A group that cannot commit, or cannot write segments, must not block the others. The few
//! committed blocks of a small log are relocated too, within a budget, to save a segment sync per
//! log. The old location stays in effect until the new one is durable. If recovery finds both, the
//! newer wins.

use std::collections::VecDeque;

use super::{RepairStatus, Storage};
use crate::id::{Index, Lsn, Nanos};
use crate::limits::CARRY_READ_MAX;
use crate::log::Place;
use crate::log::block::Block;
use crate::log::ring::Strain;
use crate::shard::Shape;
use crate::shard::common::{Slot, valid_blocks};
use crate::shard::reader::{Job, Purpose, ReadResult, Want, same_run};

/// The delay before another pass over a file, after a full journal or a failed read.
const RETRY_DELAY: Nanos = Nanos::from_millis(20);

/// The delay between files once a whole journal's worth was relocated without freeing space.
const FUTILE_DELAY: Nanos = Nanos::from_millis(2_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Goal {
    /// The file to be emptied.
    file: u64,
    strain: Strain,
}

/// A relocated block that is not durable yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moved {
    pub(super) slot: Slot,
    pub(super) index: Index,
    pub(super) sum: u32,
    pub(super) place: Place,
}

#[derive(Debug, Default)]
pub(super) struct Relocation {
    goal: Option<Goal>,
    /// The group and block to examine next; `None` at the end of a pass.
    slot: Option<Slot>,
    next: Index,
    read_count: usize,
    /// The journal refused a block in this pass, so another pass follows.
    has_refused_block: bool,
    /// In LSN order.
    pub(super) moved: VecDeque<Moved>,
    /// Bytes relocated in this turn.
    put_size: usize,
    /// Committed bytes that are reserved for relocation: the sum of all groups' `relocated_size`.
    pub(super) reserved_size: u64,
    /// Bytes relocated since the journal last had enough space.
    futile_size: u64,
    futile_until: Nanos,
    retry_at: Nanos,
}

impl Relocation {
    /// Whether blocks of the oldest file may still have to be copied.
    pub(super) fn is_unfinished(&self) -> bool {
        self.goal.is_some()
            && (self.slot.is_some() || self.read_count > 0 || self.has_refused_block)
    }

    /// Reserves budget to relocate a log's committed bytes, if they are few.
    pub(super) fn try_reserve(&mut self, shape: &Shape, size: u64) -> bool {
        let is_small = size < shape.segment_write_size_min();
        let takes = is_small && self.reserved_size + size <= shape.relocated_size_max();
        if takes {
            self.reserved_size += size;
        }
        takes
    }

    pub(super) fn release(&mut self, size: u64) {
        self.reserved_size -= size;
    }

    pub(super) fn remove_group(&mut self, slot: Slot, next: Option<Slot>) {
        self.moved.retain(|moved| moved.slot != slot);
        if self.slot == Some(slot) {
            (self.slot, self.next) = (next, Index(0));
        }
    }
}

impl Storage<'_> {
    /// Empties the file that holds `lowest`, the oldest required LSN, if space is short.
    pub(super) fn relocate_blocks(&mut self, lowest: Lsn, repairs: &impl RepairStatus) {
        let now = self.cx.now;
        assert!(self.replicas.open_slot().is_none(), "the open block is finished first");
        self.storage.relocation.put_size = 0;
        let ring = *self.replicas.journal.ring();
        let (file, strain) = (ring.file_of(lowest), self.replicas.journal.strain());
        if strain == Strain::None {
            self.storage.relocation.futile_size = 0;
        }
        let is_idle = strain == Strain::None && self.storage.relocation.reserved_size == 0;
        if is_idle || file >= ring.file_of(self.replicas.journal.durable()) {
            self.storage.relocation.goal = None;
            return;
        }
        let goal = Goal { file, strain };
        let is_over = self.storage.relocation.slot.is_none();
        if self.storage.relocation.goal != Some(goal) || is_over {
            let is_under_way =
                self.storage.relocation.read_count > 0 || !self.storage.relocation.moved.is_empty();
            let is_same = self.storage.relocation.goal == Some(goal);
            if is_under_way || is_same && now < self.storage.relocation.retry_at {
                return;
            }
            // No delay when even votes lack space: superseded votes free some.
            let is_futile = strain == Strain::Undecided
                && self.storage.relocation.futile_size
                    >= ring.file_size * u64::from(ring.file_count);
            if is_futile {
                if now < self.storage.relocation.futile_until {
                    return;
                }
                self.storage.relocation.futile_until = now.after(FUTILE_DELAY);
            }
            self.storage.relocation.goal = Some(goal);
            self.storage.relocation.has_refused_block = false;
            (self.storage.relocation.slot, self.storage.relocation.next) =
                (self.replicas.groups.after(None), Index(0));
            self.storage.relocation.retry_at = now.after(RETRY_DELAY);
        }
        let size_max = ring.run_size;
        while self.storage.relocation.read_count < CARRY_READ_MAX
            && self.storage.relocation.put_size < size_max
        {
            let Some((slot, first)) = self.next_in_file(goal) else {
                break;
            };
            let group = &self.replicas.groups[slot];
            let (last, _) = same_run(group, first, group.last_known(), size_max);
            self.storage.relocation.next = last.next();
            self.storage.relocation.read_count += 1;
            let job = Job::new(&self.cx.shape, Want::Index(first), last, size_max);
            if let Some(result) = self.reader().read_blocks(slot, Purpose::Relocation, job) {
                self.on_relocation_read(slot, result, repairs);
            }
        }
    }

    /// The next block that must leave the file.
    fn next_in_file(&mut self, goal: Goal) -> Option<(Slot, Index)> {
        let ring = *self.replicas.journal.ring();
        let durable = self.replicas.journal.durable();
        while let Some(slot) = self.storage.relocation.slot {
            let group = &self.replicas.groups[slot];
            // Blocks that a pending checkpoint covers need no copy.
            let kept = match goal.strain {
                Strain::All => Some(group.segmented()),
                _ if self.storage.writers[slot].relocated_size > 0 => Some(group.segmented()),
                Strain::Undecided => Some(group.raft().commit()),
                Strain::None => None,
            };
            let Some(kept) = kept else {
                self.storage.relocation.slot = self.replicas.groups.after(Some(slot));
                self.storage.relocation.next = Index(0);
                continue;
            };
            let first = self.storage.relocation.next.max(kept.next());
            for index in (first.0..=group.last_known().0).map(Index) {
                let place = group.entry(index).map(|entry| entry.place);
                if place.is_some_and(|place| ring.file_of(place.lsn) <= goal.file) {
                    self.storage.relocation.next = index;
                    return Some((slot, index));
                }
                if place.is_some_and(|place| place.lsn >= durable) {
                    break; // Later blocks are at least as recent.
                }
            }
            self.storage.relocation.slot = self.replicas.groups.after(Some(slot));
            self.storage.relocation.next = Index(0);
        }
        None
    }

    pub(crate) fn on_relocation_read(
        &mut self,
        slot: Slot,
        result: ReadResult,
        repairs: &impl RepairStatus,
    ) {
        self.storage.relocation.read_count -= 1;
        if let ReadResult::Corrupt(corruption) = result {
            self.record_lost_block(slot, corruption.index, repairs);
            return;
        }
        // The blocks were truncated, or the pass has ended.
        let (ReadResult::Found(found), Some(goal)) = (result, self.storage.relocation.goal) else {
            return;
        };
        self.replicas().close_block();
        let ring = *self.replicas.journal.ring();
        for block in valid_blocks(&found.slices) {
            let (index, sum) = (block.header().index, block.header().sum);
            let entry = self.replicas.groups[slot].entry(index);
            let is_needed = entry.is_some_and(|entry| {
                entry.sum == sum && ring.file_of(entry.place.lsn) <= goal.file
            });
            if !is_needed {
                continue;
            }
            if self.rewrite_block(slot, &block).is_none() {
                self.storage.relocation.has_refused_block = true;
                return;
            }
            self.storage.relocation.put_size += block.bytes().len();
            self.storage.relocation.futile_size += block.bytes().len() as u64;
        }
    }

    /// Appends a block to the journal again and returns the LSN; `None` if the journal is full. A
    /// block that is no longer in the log is skipped.
    pub(crate) fn rewrite_block(&mut self, slot: Slot, block: &Block<'_>) -> Option<Lsn> {
        let (index, sum) = (block.header().index, block.header().sum);
        let entry = self.replicas.groups[slot].entry(index);
        if entry.is_none_or(|entry| entry.sum != sum) {
            return Some(self.replicas.journal.durable());
        }
        let place = self.replicas.journal.carry_block(block)?;
        self.storage.relocation.moved.push_back(Moved { slot, index, sum, place });
        Some(place.lsn)
    }

    /// Switches to the new locations that have become durable.
    pub(crate) fn settle_relocated(&mut self, durable: Lsn) {
        let is_durable = |moved: &mut Moved| moved.place.lsn < durable;
        while let Some(moved) = self.storage.relocation.moved.pop_front_if(is_durable) {
            let group = &mut self.replicas.groups[moved.slot];
            // The block may have been truncated, and even received again.
            let matches = group
                .entry(moved.index)
                .is_some_and(|entry| entry.sum == moved.sum && entry.place.lsn < moved.place.lsn);
            if matches {
                group.on_relocated(moved.index, moved.sum, moved.place);
                self.replicas.is_reclaim_due = true;
            }
        }
    }
}
