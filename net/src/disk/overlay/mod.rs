//! What lies over a segment's own file, and the one lookup through it. A byte is in the first of these that has it:
//!
//! ```text
//!   pack           |            |▓▓▓|                  small writes of many logs
//!   shared files   |  |▓▓▓▓|▓▓▓▓|                      spans, unless their file is gone
//!   linked file    |▓▓▓▓▓▓▓▓▓▓▓▓|                      a journal file that an earlier release has linked
//!   segment's file |▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓|
//! ```

pub(super) mod link;
pub(crate) mod packs;
pub(crate) mod shared;

use std::ops::Range;
use std::sync::Arc;

use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::pack::Segment;
use ringwood_core::shared::Spans;
use rustix::fs::OFlags;

use super::Directory;
use crate::ring::{File, IoError};
use packs::{InPacks, Packs};

/// Where the start of a range is: in ascending extents of one file, which one read should take.
pub(super) struct Location {
    pub(super) file: Option<File>,
    pub(super) extents: Vec<Range<u64>>,
    /// Bytes from this position on, or that the file lacks, are zeros. Without it, they end the segment.
    pub(super) zeros_from: Option<u64>,
}

impl Location {
    pub(super) fn new(file: Option<&File>, range: Range<u64>, is_padded: bool) -> Self {
        Self {
            file: file.cloned(),
            zeros_from: is_padded.then_some(range.end),
            extents: Vec::from_iter([range]),
        }
    }

    fn mapped(file: &File, map: &ExtentMap, range: Range<u64>) -> Option<Self> {
        let extents = map.adjacent_sources(range);
        Some(Self { file: Some(file.clone()), zeros_from: Some(extents.last()?.end), extents })
    }
}

/// A file, with what lies over it if it is a segment.
#[derive(Debug)]
pub(crate) struct Overlay {
    pub(super) file: File,
    segment: Option<Segment>,
    /// The segment's spans, and the directory of their files.
    pub(crate) spans: Option<(Spans, Arc<Directory>)>,
    /// The shared file that was opened last; `None` in it if that file does not exist.
    shared: Option<(u64, Option<File>)>,
    pub(super) opened_count: usize,
    /// The read is for a fetch, and so goes into the cache. Any other must see the disk.
    pub(crate) is_for_fetch: bool,
}

impl Overlay {
    pub(crate) fn new(file: File, segment: Option<Segment>) -> Self {
        Self { file, segment, spans: None, shared: None, opened_count: 0, is_for_fetch: false }
    }

    pub(super) fn locate(&mut self, packs: &Packs, range: Range<u64>) -> Result<Location, IoError> {
        let (Range { start, mut end }, mut is_padded) = (range, false);
        match self.segment.map(|it| packs.open_at(it, start)).transpose()? {
            Some(InPacks::Here { file, stored, size }) => {
                self.opened_count += 1;
                // Packs are written through the page cache.
                let is_direct = self.file.is_direct() && !self.is_for_fetch;
                let file = file.map(|fd| {
                    let _ = is_direct.then(|| rustix::fs::fcntl_setfl(&fd, OFlags::DIRECT));
                    File::from(fd)
                });
                let range = stored.start..stored.start + size.min(end - start);
                // A pack omits a write's trailing zeros.
                let zeros_from = Some(stored.end.min(range.end));
                return Ok(Location { file, extents: Vec::from_iter([range]), zeros_from });
            }
            Some(InPacks::From(next)) => (end, is_padded) = (end.min(next), true),
            Some(InPacks::Nowhere) | None => {}
        }
        if let Some((spans, directory)) = &self.spans
            && let Some(span) = spans.get(spans.partition_point(|it| it.range().end <= start))
        {
            is_padded = true;
            if start < span.range().start {
                end = end.min(span.range().start);
            } else {
                end = end.min(span.range().end);
                if self.shared.as_ref().is_none_or(|it| it.0 != span.file) {
                    self.opened_count += 1;
                    self.shared = Some((span.file, directory.open_shared(span.file)?));
                }
                // Without the shared file, the span has been copied into the segment's own file.
                if let Some((_, Some(file))) = &self.shared {
                    let padding = || Location::new(None, start..end, true);
                    return Ok(
                        Location::mapped(file, &span.map, start..end).unwrap_or_else(padding)
                    );
                }
            }
        }
        if let Some(link) = self.file.link()
            && let Some(Some(map)) = link.map.get()
        {
            if let Some(location) = Location::mapped(&link.file, map, start..end) {
                return Ok(location);
            }
            if start < map.position() {
                end = end.min(map.position());
            }
        }
        Ok(Location::new(Some(&self.file), start..end, is_padded))
    }
}
