//! Serves fetches through the cache, and fills it from the disk.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::load::{Pending, ReadResult};
use super::locate::{Job, ReadRequest, Step};
use super::purpose::FetchRequest;
use super::{ReadEvent, Reader};
use crate::InlineVec;
use crate::id::{Index, Nanos, Offset};
use crate::limits::SECTOR_SIZE;
use crate::log::cache::{Bounds, Reply};
use crate::shard::Source;
use crate::shard::common::Slot;
use crate::shard::replicas::Point;

/// How long a failed search stands for later ones. The fault may be brief.
const DAMAGE_TTL: Nanos = Nanos::from_millis(1_000);

/// A fetch, and the last block that it may get.
type Fetch = (FetchRequest, Index);

/// A disk read for the cache, and the fetches that share it.
#[derive(Debug, Default)]
pub(super) struct Fill {
    waiting: Vec<Fetch>,
    /// It continues an earlier read, so it waits for its turn in the read-ahead queue.
    pub(super) is_sequential: bool,
    /// Bytes to read ahead from its offset on.
    pub(super) ahead_size: usize,
    /// While it reads: the file, and the positions at which another read would repeat this one.
    pub(super) reading: Option<(Source, Range<u64>)>,
}

#[derive(Debug, Default)]
pub(super) struct Fills {
    /// By log and first wanted offset.
    pub(super) all: BTreeMap<(Slot, Offset), Fill>,
    pub(super) waiting_count: usize,
    /// When the disk last completed a read for a fill, or the first fetch began to wait.
    pub(super) advanced_at: Nanos,
    /// Each log's last search that met damage in a segment: its start, its goal and its time. Readers go on with other
    /// replicas, but ask this one first each time, and a lost shared file leaves megabytes to search.
    pub(super) damaged: BTreeMap<Slot, (Point, Offset, Nanos)>,
}

impl Fills {
    pub(super) fn has_any(&self, slot: Slot) -> bool {
        let mut later = self.all.range((slot, Offset(0))..);
        later.next().is_some_and(|(key, _)| key.0 == slot)
    }

    /// The fill that is already reading these bytes.
    fn reader_of(&mut self, slot: Slot, wanted: &ReadRequest) -> Option<&mut Fill> {
        let covers = |(source, range): &(Source, Range<u64>)| {
            *source == wanted.source && range.contains(&wanted.position)
        };
        let keys = (slot, Offset(0))..=(slot, Offset(u64::MAX));
        let mut fills = self.all.range_mut(keys).map(|(_, fill)| fill);
        fills.find(|fill| fill.reading.as_ref().is_some_and(covers))
    }
}

impl Reader<'_> {
    /// Returns a fetch's blocks up to `last_max` if memory has them. Otherwise [`ReadEvent::Fetched`] follows.
    #[must_use]
    pub(crate) fn fetch(
        &mut self,
        slot: Slot,
        request: FetchRequest,
        last_max: Index,
    ) -> Option<InlineVec<Bytes>> {
        let blocks = self.collect(slot, (request, last_max), None);
        if blocks.is_none() {
            self.wait_for_disk(slot, (request, last_max));
        }
        blocks
    }

    /// Takes a reply's blocks from memory. `read` has those of the fill that it has waited for, which a small
    /// cache may lack.
    fn collect(
        &mut self,
        slot: Slot,
        fetch: Fetch,
        read: Option<&[Bytes]>,
    ) -> Option<InlineVec<Bytes>> {
        let mut reply = Reply::new(fetch.0.from, fetch.1, fetch.0.size_max as usize);
        self.extend(slot, &mut reply);
        if read.is_some_and(|it| reply.take(it)) {
            self.extend(slot, &mut reply);
        }
        if reply.has_met_read_ahead {
            self.read_ahead(slot, reply.end, self.cx.shape.read_ahead_size());
        }
        match read {
            _ if !fetch.0.takes(reply.size) => {}
            Some(_) => self.cx.counters.read_miss_bytes += reply.size as u64,
            None => self.cx.counters.read_hit_bytes += reply.size as u64,
        }
        (reply.size > 0).then_some(reply.slices)
    }

    /// Adds blocks from the cache to a reply, and then the newer ones from the window.
    pub(crate) fn extend(&mut self, slot: Slot, reply: &mut Reply) {
        let journal = &mut self.replicas.journal;
        let group = self.replicas.groups.without_waking(slot);
        if !group.raft().is_leader() {
            group.follower_read_at = Some(self.cx.now);
        }
        group.update_window_index(journal);
        journal.cache.extend(group.id(), reply);
        group.window_index.extend(reply, &journal.window);
    }

    /// Whether the window or the cache has the block with this offset.
    pub(crate) fn has_cached(&mut self, slot: Slot, offset: Offset) -> bool {
        let journal = &self.replicas.journal;
        let group = self.replicas.groups.without_waking(slot);
        group.update_window_index(journal);
        group.window_index.has(offset, &journal.window)
            || journal.cache.end_after(group.id(), offset).is_some()
    }

    fn wait_for_disk(&mut self, slot: Slot, fetch: Fetch) {
        let from = fetch.0.from;
        let is_new = !self.reader.fills.all.contains_key(&(slot, from));
        let fill = self.reader.fills.all.entry((slot, from)).or_default();
        fill.waiting.push(fetch);
        if self.reader.fills.waiting_count == 0 {
            self.reader.fills.advanced_at = self.cx.now;
        }
        self.reader.fills.waiting_count += 1;
        let group = &self.replicas.groups[slot];
        match is_new {
            true if (self.cx.pace.is_behind || group.segments().has_cursor_at(from))
                && self.needs_segment(slot, from) =>
            {
                self.queue_fill(slot, from)
            }
            true => self.start_fill(slot, from),
            false => {}
        }
    }

    /// Starts a fill's read, unless another fill has read or is reading the same bytes.
    pub(super) fn start_fill(&mut self, slot: Slot, from: Offset) {
        let group = &self.replicas.groups[slot];
        let is_behind_damage =
            self.reader.fills.damaged.get(&slot).is_some_and(|(start, goal, at)| {
                from >= *goal
                    && self.cx.now < at.after(DAMAGE_TTL)
                    && self.needs_segment(slot, from)
                    && group.segments().point_of_offset(from) == Some(*start)
            });
        if is_behind_damage || from < group.trims().start() || self.has_cached(slot, from) {
            return self.finish_fill(slot, from, ReadResult::Absent);
        }
        let group = &self.replicas.groups[slot];
        let mut job = Job::fill(&self.cx.shape, from, group.raft().commit());
        let step = job.start(group, &self.replicas.journal);
        if let Step::Read(wanted) = &step
            && self.reader.fills.reader_of(slot, wanted).is_some()
        {
            let fill = self.remove_fill(slot, from);
            let other = self.reader.fills.reader_of(slot, wanted);
            return other.expect("checked above").waiting.extend(fill.waiting);
        }
        self.resume_fill(slot, from, job, step);
    }

    pub(super) fn resume_fill(&mut self, slot: Slot, from: Offset, mut job: Job, step: Step) {
        let mut wanted = match self.drive(slot, &mut job, step) {
            Ok(result) => return self.finish_fill(slot, from, result),
            Err(wanted) => wanted,
        };
        if !self.replicas.is_journal_idle(self.cx.now) {
            wanted.shrink_to(self.cx.shape.busy_read_size());
        }
        // The next read starts in this one's last sector.
        let span = wanted.size.saturating_sub(SECTOR_SIZE).max(1) as u64;
        let fill = self.reader.fills.all.get_mut(&(slot, from));
        fill.expect("a fill outlives its job").reading =
            Some((wanted.source, wanted.position..wanted.position + span));
        self.push_load(slot, Pending::Fill(from, job), &wanted);
    }

    fn remove_fill(&mut self, slot: Slot, from: Offset) -> Fill {
        let fill = self.reader.fills.all.remove(&(slot, from));
        let fill = fill.expect("a fill ends once");
        if fill.is_sequential {
            self.reader.ahead.on_finished(self.cx.now, &mut self.cx.pace);
        }
        fill
    }

    /// Caches what a fill has read, and answers its fetches.
    fn finish_fill(&mut self, slot: Slot, from: Offset, result: ReadResult) {
        let fill = self.remove_fill(slot, from);
        let group = &self.replicas.groups[slot];
        let start = group.trims().start();
        if matches!(&result, ReadResult::Corrupt(it) if matches!(it.source, Source::Segment { .. }))
            && let Some(point) = group.segments().point_of_offset(from)
        {
            self.reader.fills.damaged.insert(slot, (point, from, self.cx.now));
        }
        let mut read = InlineVec::new();
        if let ReadResult::Found(found) = result
            && found.last >= group.first_kept()
            && let Some(last) = found.slices.last()
        {
            let (end, ahead_size) =
                (Bounds::of(last).end, fill.ahead_size.saturating_sub(found.size()));
            found.slices.iter().for_each(|it| self.index_read(slot, it, fill.is_sequential));
            self.read_ahead(slot, end, ahead_size);
            read = found.slices;
        }
        self.reader.fills.waiting_count -= fill.waiting.len();
        let mut others = Vec::new();
        for fetch in fill.waiting {
            let request = fetch.0;
            let is_kept = request.from >= start;
            match is_kept.then(|| self.collect(slot, fetch, Some(&read))).flatten() {
                // It had joined a read that ended before its offset.
                None if is_kept && request.from != from => others.push(fetch),
                blocks => self.report(slot, ReadEvent::Fetched(request, blocks)),
            }
        }
        for fetch in others {
            self.wait_for_disk(slot, fetch);
        }
    }
}
