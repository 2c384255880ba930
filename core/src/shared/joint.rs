//! Joint reads: the readers of many logs share large reads of one shared file.
//!
//! A log's blocks are scattered in a shared file, so each would take a request of its own. Readers therefore announce
//! their next spans. The first reader that needs a file reads all its announced spans into the cache.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::Span;
use crate::id::{GroupId, Nanos};
use crate::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE};
use crate::log::block::{Block, BlockHeader};
use crate::shard::SpanPart;

const SECTOR: u64 = SECTOR_SIZE as u64;
/// Independent consumers drift apart by seconds.
const ANNOUNCEMENT_TTL: Nanos = Nanos::from_millis(16_000);
/// The spans that a reader announces, if the cache has room for twice their files.
const AHEAD_COUNT_MAX: usize = 32;
const FILE_COUNT_MAX: usize = 256;
/// Extents of this size make large requests by themselves.
const EXTENT_SIZE_MAX: u64 = 128 << 10;
const REQUEST_SIZE_MAX: u64 = 512 << 10;

/// By file and log: when a span was announced, and the span unless it has been read.
#[derive(Debug, Default)]
pub struct Announcements(BTreeMap<u64, BTreeMap<GroupId, (Nanos, Option<Span>)>>);

impl Announcements {
    /// Notes the spans that a fetch reads next. `capacity` is the cache's room for disk reads. Returns whether the first
    /// is new, as it is for a reader that has just started.
    pub fn announce(&mut self, now: Nanos, spans: &[Span], capacity: usize) -> bool {
        let is_recent = |at: Nanos| now < at.after(ANNOUNCEMENT_TTL);
        if self.0.len() > FILE_COUNT_MAX {
            self.0.retain(|_, logs| logs.values().any(|it| is_recent(it.0)));
            while self.0.len() > FILE_COUNT_MAX / 2 && self.0.pop_first().is_some() {}
        }
        let count = AHEAD_COUNT_MAX.min(capacity / (2 * JOURNAL_FILE_SIZE as usize));
        let is_scattered =
            |it: &&Span| it.map.size() < it.map.sources().len() as u64 * EXTENT_SIZE_MAX;
        let mut is_new = false;
        for span in spans.iter().take(count).filter(is_scattered) {
            let logs = self.0.entry(span.file).or_default();
            let known = logs.get(&span.segment.0).filter(|it| is_recent(it.0));
            is_new |= known.is_none() && span.file == spans[0].file;
            if known.is_none_or(|it| it.1.is_some()) {
                logs.insert(span.segment.0, (now, Some(span.clone())));
            }
        }
        is_new
    }

    /// Marks a span as read. Returns the joint read that should do that, if other logs need its file too.
    pub fn take(&mut self, now: Nanos, span: &Span) -> Option<JointRead> {
        let logs = self.0.get_mut(&span.file)?;
        let own = logs.get_mut(&span.segment.0)?.1.take()?;
        let others = logs.values_mut().filter(|it| now < it.0.after(ANNOUNCEMENT_TTL));
        let all = Vec::from_iter(others.filter_map(|it| it.1.take()).chain([own]));
        (all.len() > 1).then(|| JointRead::new(all))
    }
}

/// A range of the file, and the extents in it, each with the number of its span.
#[derive(Debug)]
struct Request(Range<u64>, Vec<(Range<u64>, usize)>);

/// The requests that read some spans of one file.
#[derive(Debug)]
pub struct JointRead {
    /// Each with the last block so far. A span is given up at its first invalid block.
    spans: Vec<(Span, Result<Option<BlockHeader>, ()>)>,
    requests: VecDeque<Request>,
}

impl JointRead {
    fn new(spans: Vec<Span>) -> Self {
        let numbered =
            spans.iter().enumerate().flat_map(|(at, it)| it.map.sources().map(move |it| (it, at)));
        let mut extents = Vec::from_iter(numbered);
        extents.sort_unstable_by_key(|it| it.0.start);
        let (mut requests, mut wanted_size) = (VecDeque::<Request>::new(), 0);
        for (extent, span) in extents {
            let (size, end) = (extent.end - extent.start, extent.end.next_multiple_of(SECTOR));
            // Up to a quarter of a request is other logs' blocks, or as much as a further request would waste.
            let joins = |it: &&mut Request| {
                let is_dense = 3 * (end - it.0.start) <= 4 * (wanted_size + size);
                end - it.0.start <= REQUEST_SIZE_MAX
                    && (is_dense || extent.start <= it.0.end + SECTOR)
            };
            if let Some(last) = requests.back_mut().filter(joins) {
                (last.0.end, wanted_size) = (end.max(last.0.end), wanted_size + size);
                last.1.push((extent, span));
            } else {
                requests
                    .push_back(Request(extent.start / SECTOR * SECTOR..end, vec![(extent, span)]));
                wanted_size = size;
            }
        }
        let spans = spans.into_iter().map(|it| (it, Ok(None))).collect();
        Self { spans, requests }
    }

    /// The number of the shared file.
    #[must_use]
    pub fn file(&self) -> u64 {
        self.spans[0].0.file
    }

    /// Whether it reads this span.
    #[must_use]
    pub fn has(&self, span: &Span) -> bool {
        self.file() == span.file && self.spans.iter().any(|it| it.0.segment == span.segment)
    }

    /// The positions and sizes that are still to be read, in order.
    pub fn requests(&self) -> impl Iterator<Item = (u64, usize)> {
        self.requests.iter().map(|it| (it.0.start, (it.0.end - it.0.start) as usize))
    }

    /// Takes the result of the first request, and returns its valid blocks. An ordinary read reports any others.
    pub fn on_read(&mut self, bytes: &Bytes) -> Vec<SpanPart> {
        let Request(range, extents) = self.requests.pop_front().expect("a request was made");
        let verify = |(extent, at): (Range<u64>, usize)| {
            let (span, state) = &mut self.spans[at];
            let mut last = std::mem::replace(state, Err(())).ok()?;
            let blocks = bytes
                .get((extent.start - range.start) as usize..(extent.end - range.start) as usize)?;
            let mut rest = blocks;
            while !rest.is_empty() {
                let block = *Block::check(rest).ok()?.header();
                let follows = |it: BlockHeader| {
                    (it.index.next(), it.sum) == (block.index, block.previous_sum)
                };
                (block.group == span.segment.0 && last.is_none_or(follows)).then_some(())?;
                (rest, last) = (&rest[block.size as usize..], Some(block));
            }
            *state = Ok(last);
            let is_last = span.map.sources().next_back() == Some(extent);
            Some(SpanPart {
                segment: span.segment,
                blocks: bytes.slice_ref(blocks),
                last: last?,
                span_end: is_last.then(|| span.range().end),
            })
        };
        extents.into_iter().filter_map(verify).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::log::segment::link::ExtentMap;

    const BLOCK: u64 = 16_400;

    /// A log's spans in files 0 to 39, which hold 30 logs in turn.
    fn spans(log: u32) -> Vec<Span> {
        let span = |file: u64| {
            let mut map = ExtentMap::at(file << 20);
            (0..40)
                .for_each(|round| assert!(map.push((30 * round + u64::from(log)) * BLOCK, BLOCK)));
            Span { segment: (GroupId(log), 0), file, map: Arc::new(map) }
        };
        (0..40).map(span).collect()
    }

    /// Logs start at file 0. Returns the requests and their bytes per byte when the first reaches `file`, after `pause`.
    fn plan(
        logs: impl Iterator<Item = u32>,
        file: usize,
        pause: Nanos,
        capacity: usize,
    ) -> Option<(usize, f64)> {
        let (mut all, mut count) = (Announcements::default(), 0);
        for log in logs {
            assert!(all.announce(Nanos(0), &spans(log), capacity));
            assert!(!all.announce(Nanos(0), &spans(log), capacity));
            count += 1;
        }
        all.announce(pause, &spans(0)[file..], capacity);
        let joint = all.take(pause, &spans(0)[file])?;
        assert!(all.take(pause, &spans(0)[file]).is_none());
        let size: usize = joint.requests().map(|it| it.1).sum();
        Some((
            joint.requests().count(),
            (10.0 * size as f64 / (40 * count * BLOCK) as f64).round() / 10.0,
        ))
    }

    #[test]
    fn only_recent_readers_share_requests_and_only_of_near_blocks() {
        let (soon, late, large) = (Nanos(1), ANNOUNCEMENT_TTL, 8 << 30);
        assert_eq!(plan(0..10, 1, soon, large), Some((40, 1.0)));
        assert_eq!(plan([0, 10, 20].into_iter(), 31, soon, large), Some((120, 1.2)));
        assert_eq!(plan(0..1, 1, soon, large), None);
        assert_eq!(plan(0..10, 32, soon, large), None);
        assert_eq!(plan(0..10, 1, late, large), None);
        assert_eq!(plan(0..10, 1, soon, 128 << 20), None);
    }
}
