//! A sparse index of timestamps, stored in the log itself.
//!
//! A block's own time is the log's highest so far. One record from the future therefore hides the times of all later
//! blocks, also after it is trimmed. While that lasts, the leader follows each interval of records with an *index block*.
//! It gives the highest time of that interval, and of earlier ranges of 1, 2, 4, … intervals:
//!
//! ```text
//!   interval       | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 |
//!   block after 7  |       ▓       |   ▓   | ▓ |
//!   block after 8  |       ▓       |   ▓   | ▓ | ▓ |
//! ```
//!
//! So the block at the end of a range divides that range. A search skips only what a block rules out, and scans the rest.

use std::ops::Range;

use bytes::{Buf, BufMut};

use crate::id::Term;
use crate::log::Entry;
use crate::log::block::message::time_mark;
use crate::log::block::{Block, BlockKind};

const TAG_TIME_INDEX: u8 = 8;
/// After a probe without an index block, the next one starts this many times as far back.
const BACKOFF_FACTOR: u64 = 4;

/// Records up to the start of the next range, and their highest time mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TimeRange {
    start: u64,
    mark: u32,
}

/// A leader's ranges. They hold only records of its own term.
#[derive(Debug, Default)]
pub(crate) struct TimeIndexWriter {
    term: Term,
    /// The last is the open interval. It has `size` bytes, and ends at `end`.
    ranges: Vec<TimeRange>,
    size: usize,
    end: u64,
    interval_count: u64,
}

impl TimeIndexWriter {
    /// `mark` is the highest of the block's own records.
    pub(crate) fn on_block(&mut self, entry: &Entry, mark: u32) {
        if (self.term, self.end) != (entry.term, entry.first_offset.0) {
            (self.term, self.end) = (entry.term, entry.first_offset.0);
            self.restart();
        }
        let open = self.ranges.last_mut().expect("a term is never 0");
        open.mark = open.mark.max(mark);
        self.size += entry.size as usize;
        self.end = entry.next_offset().0;
    }

    fn restart(&mut self) {
        self.ranges.clear();
        self.interval_count = 0;
        self.open_interval();
    }

    fn open_interval(&mut self) {
        let start = self.end;
        self.ranges.push(TimeRange { start, mark: 1 });
        self.size = 0;
    }

    /// Whether the open interval has `size` bytes and ends the log, whose next block has this term and offset.
    pub(crate) fn is_due(&self, size: usize, term: Term, end: u64) -> bool {
        self.size >= size
            && (self.term, self.end) == (term, end)
            && self.ranges.last().is_some_and(|it| it.start < end)
    }

    /// Ends the open interval. Returns the payload of its index block, unless the blocks' own times describe it.
    pub(crate) fn close_interval(&mut self, log_mark: u32) -> Option<Vec<u8>> {
        if self.ranges.last()?.mark >= log_mark {
            self.restart();
            return None;
        }
        let mut payload = vec![TAG_TIME_INDEX];
        for range in &self.ranges {
            payload.put_u64_le(range.start);
            payload.put_u32_le(range.mark);
        }
        self.interval_count += 1;
        for _ in 0..self.interval_count.trailing_zeros() {
            let last = self.ranges.pop()?;
            let before = self.ranges.last_mut()?;
            before.mark = before.mark.max(last.mark);
        }
        self.open_interval();
        Some(payload)
    }
}

/// The contents of an index block.
#[derive(Debug)]
pub struct TimeIndex {
    /// They ascend, and there is at least one.
    ranges: Vec<TimeRange>,
    end: u64,
}

impl TimeIndex {
    pub(crate) fn of(block: &Block<'_>) -> Option<Self> {
        let header = block.header();
        (header.kind == BlockKind::Configuration).then_some(())?;
        Self::parse(block.appends().next()?.payload, header.first_offset.0)
    }

    fn parse(payload: &[u8], end: u64) -> Option<Self> {
        let (mut rest, mut ranges) = (payload.strip_prefix(&[TAG_TIME_INDEX])?, Vec::new());
        while !rest.is_empty() {
            let (start, mark) = (rest.try_get_u64_le().ok()?, rest.try_get_u32_le().ok()?);
            ranges.push(TimeRange { start, mark });
        }
        let ascends = ranges.is_sorted_by(|a, b| a.start < b.start) && ranges.last()?.start < end;
        ascends.then_some(Self { ranges, end })
    }

    /// The offset after the records that it describes.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.end
    }
}

/// What a search does next.
#[derive(Debug, PartialEq, Eq)]
pub enum SearchStep {
    /// Read records from this offset. None before it matches.
    Scan(u64),
    /// Look for an index block that directly follows one of these offsets, and pass the result to [`TimeSearch::on_probe`].
    Probe(Range<u64>),
    /// No record matches.
    End,
}

/// A search for the first record that reaches a time.
#[derive(Debug)]
pub struct TimeSearch {
    mark: u32,
    /// The offsets that may match, in descending order. Each has the distance from its end at which an index block is
    /// expected; a range within that distance is scanned.
    candidates: Vec<(Range<u64>, u64)>,
    /// The records in two intervals, roughly.
    distance: u64,
}

impl TimeSearch {
    /// `page_count` is the number of records in a recent read.
    #[must_use]
    pub fn new(offsets: Range<u64>, timestamp: i64, page_count: u64) -> Self {
        let distance = 2 * page_count.max(1);
        Self { mark: time_mark(timestamp), candidates: vec![(offsets, distance)], distance }
    }

    /// The records before `from` are scanned or trimmed.
    pub fn next(&mut self, from: u64) -> SearchStep {
        while self.candidates.pop_if(|it| it.0.end <= from).is_some() {}
        let Some((offsets, distance)) = self.candidates.last_mut() else {
            return SearchStep::End;
        };
        offsets.start = offsets.start.max(from);
        match offsets.end - offsets.start > *distance {
            true => SearchStep::Probe(offsets.end - *distance..offsets.end),
            false => SearchStep::Scan(offsets.start),
        }
    }

    pub fn on_probe(&mut self, index: Option<TimeIndex>) {
        let (Range { start, end }, distance) = self.candidates.pop().expect("it has a probe");
        let mut add = |range: Range<u64>, distance| {
            let range = range.start.max(start)..range.end;
            self.candidates.extend((!range.is_empty()).then_some((range, distance)));
        };
        let Some(index) = index.filter(|it| end - distance < it.end && it.end <= end) else {
            add(end - distance..end, u64::MAX);
            return add(start..end - distance, distance.saturating_mul(BACKOFF_FACTOR));
        };
        add(index.end..end, (end - index.end).div_ceil(2));
        // The last range is one interval. Each other ends at an index block.
        let (mut end, mut distance) = (index.end, u64::MAX);
        for range in index.ranges.iter().rev() {
            if range.mark >= self.mark {
                add(range.start..end, distance);
            }
            (end, distance) = (range.start, 1);
        }
        add(start..end, self.distance);
    }
}

#[cfg(test)]
mod tests;
