//! Reads segments into the cache ahead of sequential readers.
//!
//! A fetch that starts where a disk read ended begins read-ahead, and the first fetch that reaches blocks
//! which were read ahead continues it. While the journal is busy, such reads take turns at the
//! shard's pace.

use std::collections::VecDeque;

use super::Reader;
use crate::id::{Nanos, Offset};
use crate::limits::LOAD_COUNT_MAX;
use crate::shard::common::{Pace, Slot};

/// Read-ahead stops at this many fills, which leaves the other reads to fetches that wait.
pub(super) const FILL_COUNT_MAX: usize = LOAD_COUNT_MAX / 2;

/// The most reads that start together while the journal is busy.
const ROUND_COUNT_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The sequential fills that have not started, oldest first.
    queue: VecDeque<(Slot, Offset)>,
    reading_count: usize,
    started_at: Nanos,
    paused_until: Nanos,
}

impl ReadAhead {
    pub(super) fn on_finished(&mut self, now: Nanos, pace: &mut Pace) {
        pace.on_work();
        self.reading_count -= 1;
        self.paused_until = now.after(pace.read_pause(now.since(self.started_at)));
    }
}

impl Reader<'_> {
    /// Queues a read if fewer than `size` bytes from an offset on are cached.
    pub(super) fn read_ahead(&mut self, slot: Slot, mut from: Offset, mut size: usize) {
        let (cache, log) = (&self.replicas.journal.cache, self.replicas.groups[slot].id());
        while size > 0
            && let Some((end, cached_size)) = cache.end_after(log, from)
        {
            (from, size) = (end, size.saturating_sub(cached_size));
        }
        if size == 0 || self.replicas.groups[slot].is_stopped() || !self.needs_segment(slot, from) {
            return;
        }
        let fills = &mut self.reader.fills.all;
        if let Some(fill) = fills.get_mut(&(slot, from)) {
            fill.ahead_size = fill.ahead_size.max(size);
            return;
        }
        let coming_size = (fills.len() + 1) * (self.cx.shape.segment_read_size / 2);
        if fills.len() < FILL_COUNT_MAX && cache.may_read_ahead(coming_size) {
            fills.entry((slot, from)).or_default().ahead_size = size;
            self.queue_fill(slot, from);
        }
    }

    /// Whether the block with this offset is in a segment, and not in the journal's window.
    pub(super) fn needs_segment(&self, slot: Slot, offset: Offset) -> bool {
        let group = &self.replicas.groups[slot];
        if group.window_index.has(offset, &self.replicas.journal.window) {
            return false;
        }
        let Some(index) = group.tail().index_of_offset(offset) else {
            return offset < group.tail().base().next_offset;
        };
        let place = group.entry(index).map(|entry| entry.place);
        index <= group.segmented()
            && place.is_none_or(|place| self.replicas.journal.run(place.lsn).is_none())
    }

    /// Makes a new fill wait for its turn.
    pub(super) fn queue_fill(&mut self, slot: Slot, from: Offset) {
        let fill = self.reader.fills.all.get_mut(&(slot, from));
        fill.expect("the fill exists").is_sequential = true;
        self.reader.ahead.queue.push_back((slot, from));
    }

    /// Starts all queued reads, or one round of them while the journal is busy.
    pub(crate) fn advance_read_ahead(&mut self) {
        let now = self.cx.now;
        if self.read_ahead_deadline().is_none_or(|due| now < due) {
            return;
        }
        let ahead = &mut self.reader.ahead;
        let mut count = ahead.queue.len();
        if self.cx.pace.is_behind || !self.replicas.is_journal_idle(now) {
            count = self.cx.pace.read_count(count).min(ROUND_COUNT_MAX);
        }
        ahead.started_at = now;
        ahead.reading_count += count;
        for _ in 0..count {
            let (slot, from) = self.reader.ahead.queue.pop_front().expect("counted above");
            self.start_fill(slot, from);
        }
    }

    pub(crate) fn read_ahead_deadline(&self) -> Option<Nanos> {
        let ahead = &self.reader.ahead;
        ahead.queue.front()?;
        if !self.cx.pace.is_behind && self.replicas.is_journal_idle(self.cx.now) {
            return Some(self.cx.now);
        }
        (ahead.reading_count == 0).then_some(ahead.paused_until)
    }
}
