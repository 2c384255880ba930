//! What reads and writes of segments need to know about spans, without waiting for the disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Span;
use super::disk::{ReadDisk, read_span};
use crate::id::GroupId;
use crate::log::segment::span::Segment;

/// The cache is emptied at this size: the spans of about 20 GiB in blocks of 16 KiB.
const CACHE_SIZE_MAX: usize = 16 << 20;
/// About what a cached segment or a span takes besides its extents.
const ENTRY_SIZE: usize = 96;
const EXTENT_SIZE: usize = 12;

/// A segment's spans, by ascending position.
pub type Spans = Arc<[Span]>;

#[derive(Debug, Default)]
pub(super) struct Lookup {
    /// Without a shared file, no span has an effect.
    pub(super) has_files: bool,
    /// The spans that may not be in their maps yet, oldest first. No list is empty.
    recent: BTreeMap<Segment, Vec<Span>>,
    /// Rises when a segment's spans change, so that a load can notice one.
    pub(super) version: u64,
    cache: BTreeMap<Segment, Spans>,
    /// The bytes added since the cache was empty.
    cache_size: usize,
    /// For each log: a segment, and a position from which it has no span.
    free: BTreeMap<GroupId, (u32, u64)>,
}

impl Lookup {
    pub(super) fn add(&mut self, spans: Vec<Span>) {
        self.version += 1;
        for span in spans {
            self.cache.remove(&span.segment);
            let recent = self.recent.entry(span.segment).or_default();
            // A table that is put back can be older than others.
            recent.insert(recent.partition_point(|it| it.file <= span.file), span);
        }
    }

    /// A segment's span in this file is cancelled.
    pub(super) fn drop_span(&mut self, segment: Segment, file: u64) {
        let mut spans = self.recent(segment).to_vec();
        spans.retain(|span| span.file != file);
        self.drop_recent(segment);
        self.add(spans);
    }

    pub(super) fn recent(&self, segment: Segment) -> &[Span] {
        self.recent.get(&segment).map_or(&[], Vec::as_slice)
    }

    pub(super) fn recent_segments(&self) -> Vec<Segment> {
        self.recent.keys().copied().collect()
    }

    pub(super) fn recent_numbers(&self, group: GroupId) -> Vec<u32> {
        let segments = self.recent.range((group, 0)..=(group, u32::MAX));
        segments.map(|(segment, _)| segment.1).collect()
    }

    /// A segment whose oldest recent span is wanted.
    pub(super) fn find_recent(&self, is_wanted: impl Fn(&Span) -> bool) -> Option<Segment> {
        let mut oldest = self.recent.values().map(|spans| &spans[0]);
        Some(oldest.find(|span| is_wanted(span))?.segment)
    }

    /// The segment's map has changed, or the segment is deleted.
    pub(super) fn drop_recent(&mut self, segment: Segment) {
        self.version += 1;
        self.recent.remove(&segment);
        self.cache.remove(&segment);
    }

    /// A span has no effect without its file.
    pub(super) fn drop_file(&mut self, file: u64) {
        self.recent.retain(|_, spans| {
            spans.retain(|span| span.file != file);
            !spans.is_empty()
        });
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.free.remove(&group);
    }

    pub(super) fn cached(&self, segment: Segment) -> Option<Spans> {
        match self.has_files {
            true => self.cache.get(&segment).cloned(),
            false => Some(Spans::default()),
        }
    }

    pub(super) fn cache(&mut self, segment: Segment, spans: Spans) {
        if self.cache_size > CACHE_SIZE_MAX {
            (self.cache, self.cache_size) = (BTreeMap::new(), 0);
        }
        let size = |span: &Span| ENTRY_SIZE + span.map.sources().len() * EXTENT_SIZE;
        self.cache_size += ENTRY_SIZE + spans.iter().map(size).sum::<usize>();
        self.cache.insert(segment, spans);
    }

    pub(super) fn is_known_free(&self, (group, number): Segment, position: u64) -> bool {
        let free = self.free.get(&group);
        free.is_some_and(|free| free.0 == number && free.1 <= position)
    }

    pub(super) fn set_free(&mut self, (group, number): Segment, position: u64) {
        self.free.insert(group, (number, position));
    }
}

/// Completes `bytes`, which a read of `size` bytes at `position` has returned from a segment's own file.
pub fn fill<D: ReadDisk>(
    disk: &D,
    spans: &[Span],
    (position, size): (u64, usize),
    bytes: &mut Vec<u8>,
) -> Result<(), D::Error> {
    let end = spans.last().map_or(0, |span| span.range().end);
    let end = end.min(position + size as u64);
    bytes.resize(bytes.len().max(end.saturating_sub(position) as usize), 0);
    let first = spans.partition_point(|span| span.range().end <= position);
    for span in spans[first..].iter().take_while(|it| it.range().start < end) {
        read_span(disk, span, position, bytes)?;
    }
    Ok(())
}
