//! Plans one round of concurrent reads for the open entries.
//!
//! The entries divide the response's room in their order. Each reserves what it is expected to bring, so nothing is
//! read in vain. An entry without room gets a read of size 0, which checks its offset and gives it true bounds.

use std::rc::Rc;

use ringwood_core::client::Part;

use super::draft::{Draft, Entry, Stage, is_redirected};
use super::{History, Reach, Read};
use crate::api::fetch::session::{Partition, Session};
use crate::api::fetch::{HEADERS_SIZE, READ_SIZE_MAX};
use crate::cluster::found::Found;

const READ_COUNT_MAX: usize = 256;
/// An estimate is this many times the size that the latest records suggest, plus a block of ordinary size.
const ESTIMATE_FACTOR: u64 = 2;
const ESTIMATE_SIZE_MIN: u64 = 4 << 10;

impl Read {
    /// The most that it is expected to return.
    pub(super) fn memory_size(&self) -> usize {
        if self.is_strict { self.size } else { self.size.max(READ_SIZE_MAX) }
    }
}

impl History {
    /// `size_max` is the limit of the read's partition.
    pub(super) fn on_page(&mut self, read: &Read, page: &Found, size_max: usize) {
        if !page.has_records() {
            return;
        }
        self.record_size = Some((page.stored_size as u64).div_ceil(page.end - page.from) as usize);
        // A block that exceeds only an estimate says nothing about blocks that exceed a limit.
        if page.stored_size > read.size + HEADERS_SIZE && read.reach != Reach::Estimate {
            let first_size = match page.parts.first() {
                Some(Part::Batch { batch, .. }) => batch.bytes().len(),
                Some(Part::Messages(messages)) => messages[0].message.size(),
                Some(Part::Marker(_)) | None => 0,
            };
            self.has_divisible_blocks = first_size <= size_max;
        }
    }

    fn estimate(&self, count: u64) -> Option<usize> {
        let size = count.saturating_mul(self.record_size? as u64 * ESTIMATE_FACTOR);
        usize::try_from(size.saturating_add(ESTIMATE_SIZE_MIN)).ok()
    }
}

/// What the entries before the present one have left.
struct Round<'a> {
    history: &'a History,
    room: usize,
    /// The memory for pages that exceed their reads' sizes.
    spare_size: usize,
    /// No entry so far has records for the response's first batch.
    needs_one: bool,
    is_front: bool,
}

impl Draft {
    /// `spare_size` is the free memory for pages that wait for a later response.
    pub(super) fn plan_round(
        &self,
        session: &Session,
        history: &History,
        spare_size: usize,
    ) -> Vec<Read> {
        let mut round = Round {
            history,
            room: self.room(),
            spare_size: spare_size.min(self.allowance()),
            needs_one: self.needs_one(),
            is_front: true,
        };
        let entries = self.queue.iter().map(|position| &self.entries[*position]);
        let open = entries.filter(|entry| entry.stage == Stage::Open);
        let reads = open.filter_map(|entry| round.plan(entry, &session[entry.number]));
        let reads = Vec::from_iter(reads.take(READ_COUNT_MAX));
        let size: usize = reads.iter().map(|read| read.size).sum();
        // The read for the first batch asks for at least a byte.
        assert!(size <= self.room() + 1, "the reads ask for no more than fits");
        reads
    }
}

impl Round<'_> {
    fn plan(&mut self, entry: &Entry, partition: &Partition) -> Option<Read> {
        let mut read = Read {
            number: entry.number,
            target: Rc::clone(partition.target().expect("an open entry has a log")),
            from: partition.held_end(),
            size: 0,
            is_strict: true,
            joins_fragments: false,
            reach: Reach::Room,
        };
        if !is_redirected(partition) {
            self.size(&mut read, entry, partition);
        }
        self.is_front = false;
        if read.size == 0 {
            read.from = partition.next;
        }
        (read.size > 0 || !entry.is_checked).then_some(read)
    }

    /// Reserves the entry's room, and gives its read a size if its pages do not fill that.
    fn size(&mut self, read: &mut Read, entry: &Entry, partition: &Partition) {
        let own_limit = partition.position.size_max.saturating_sub(entry.records.len());
        let limit = own_limit.min(self.room);
        let held_size = partition.held_size();
        let unread_count = partition.unread_count();
        let is_first = self.needs_one && held_size == 0;
        self.needs_one &= held_size == 0 && unread_count == 0;
        if unread_count == 0 {
            self.room -= held_size.min(limit);
            return;
        }
        if entry.large_size(partition).is_some() || entry.is_exhausted && !is_first {
            self.room -= limit;
            return;
        }
        let wanted = limit.saturating_sub(held_size);
        let estimate = self.history.estimate(unread_count).filter(|_| !entry.has_read);
        let expected = wanted.min(estimate.unwrap_or(usize::MAX));
        self.room -= limit.min(held_size + expected);
        read.size = expected.min(READ_SIZE_MAX).max(usize::from(is_first));
        if expected < wanted {
            read.reach = Reach::Estimate;
        } else if wanted > READ_SIZE_MAX {
            read.reach = Reach::ReadSize;
        } else if held_size == 0 && (limit == own_limit || self.is_front) {
            read.reach = Reach::Limit;
        }
        // Decoded records take about as much again.
        let block_size = 2 * READ_SIZE_MAX;
        if is_first || expected >= block_size {
            read.is_strict = false;
        } else if read.size > 0
            && read.reach != Reach::Estimate
            && self.history.has_divisible_blocks
            && self.spare_size >= block_size
        {
            read.is_strict = false;
            self.spare_size -= READ_SIZE_MAX - read.size;
        }
    }
}
