//! Turns a shard's read into reads of files, and their results into slices. It performs none of them.
//!
//! A segment's bytes are in a pack, else in a shared file, else in its linked journal file, else in its own
//! file. Bytes that any but the last has lost read as zeros.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::segment::link::LinkMap;
use ringwood_core::pack::Segment;
use ringwood_core::shard::ReadBuffer;
use ringwood_core::shared::Spans;

use super::overlay::packs::InPacks;
use super::split_read::SplitRead;
use super::{Directory, Packs};
use crate::ring::{File, IoError};

/// The most file reads that one read has in flight: enough for a reader's 512 KiB in blocks of 8 KiB.
pub(crate) const PART_COUNT_MAX: usize = 64;
/// The most files that those have opened.
const OPENED_COUNT_MAX: usize = 16;

const SECTOR: u64 = SECTOR_SIZE as u64;

/// One read of one file.
#[derive(Debug)]
struct Part {
    /// `None` once `bytes` is complete.
    file: Option<File>,
    position: u64,
    progress: SplitRead,
    bytes: Bytes,
    /// The ranges of `bytes` that continue the result. There are none if it is read for the link's map.
    wanted: Vec<Range<usize>>,
    /// Missing bytes are zeros, and do not end the result.
    is_padded: bool,
}

impl Part {
    /// Reads a range, from the start of its first sector so that a bad sector affects no other.
    fn new(file: Option<&File>, range: Range<u64>, is_padded: bool) -> Self {
        let skip = (range.start % SECTOR) as usize;
        let size = skip + (range.end - range.start) as usize;
        Self {
            file: file.filter(|_| !range.is_empty()).cloned(),
            position: range.start - skip as u64,
            progress: SplitRead::new(size),
            bytes: Bytes::new(),
            wanted: Vec::from_iter(Some(skip..size)),
            is_padded,
        }
    }

    /// The read of a journal file that supplies the start of a range, if the map has that.
    fn mapped(file: &File, map: &LinkMap, range: Range<u64>) -> Option<Self> {
        let sources = map.adjacent_sources(range);
        let mut part = Self::new(
            Some(file),
            sources.first()?.start..sources.last()?.end,
            true,
        );
        let relative = |position: u64| (position - part.position) as usize;
        let wanted = sources
            .iter()
            .map(|it| relative(it.start)..relative(it.end));
        part.wanted = wanted.collect();
        Some(part)
    }

    fn wanted_size(&self) -> u64 {
        self.wanted.iter().map(|range| range.len() as u64).sum()
    }
}

/// The progress of one read.
#[derive(Debug)]
pub(crate) struct FileRead {
    file: File,
    /// `None` for a file that is not a segment.
    segment: Option<Segment>,
    /// The segment's spans, if it has any, and the directory of their files.
    spans: Option<(Spans, Arc<Directory>)>,
    /// The shared file that was opened last; `None` in it if that file does not exist.
    shared: Option<(u64, Option<File>)>,
    /// The positions that `result` still lacks.
    rest: Range<u64>,
    /// The current round of file reads, in the order of their bytes.
    parts: Vec<Part>,
    /// The files that this round has opened.
    opened_count: usize,
    /// The results of the reads that the search for the link's map has asked for.
    map_reads: Vec<Bytes>,
    shortage: Option<IoError>,
    result: ReadBuffer,
    /// It is for a fetch, and so reads into the cache.
    pub(crate) is_cached: bool,
}

impl FileRead {
    pub(crate) fn new(file: File, segment: Option<Segment>, position: u64, size: usize) -> Self {
        Self {
            file,
            segment,
            spans: None,
            shared: None,
            rest: position..position + size as u64,
            parts: Vec::new(),
            opened_count: 0,
            map_reads: Vec::new(),
            shortage: None,
            result: ReadBuffer::default(),
            is_cached: false,
        }
    }

    pub(crate) fn set_spans(&mut self, spans: Spans, directory: &Arc<Directory>) {
        self.spans = (!spans.is_empty()).then(|| (spans, Arc::clone(directory)));
    }

    /// The file, position and size that a part must read next; `None` if it needs no read.
    pub(crate) fn request(&self, part: usize) -> Option<(&File, u64, usize)> {
        let part = self.parts.get(part)?;
        let file = part.file.as_ref()?;
        let (offset, size) = part.progress.next();
        Some((file, part.position + offset, size))
    }

    /// Takes the result of a part's request. After a bad sector, the part has a further request.
    pub(crate) fn on_read(&mut self, part: usize, result: Result<Bytes, IoError>) {
        let part = &mut self.parts[part];
        let whole = match result {
            Ok(bytes) => part.progress.on_read(bytes),
            Err(error) if error.shortage().is_some() => {
                self.shortage = Some(error);
                Some(Bytes::new())
            }
            Err(_) => part.progress.on_failed(),
        };
        if let Some(bytes) = whole {
            (part.file, part.bytes) = (None, bytes);
        }
    }

    /// Whether a part has a request.
    pub(crate) fn is_reading(&self) -> bool {
        self.parts.iter().any(|part| part.file.is_some())
    }

    /// Call it when no part has a request. Returns the result, or plans the next round.
    ///
    /// # Errors
    /// If the data may be intact, but cannot be read now. The read must start again.
    pub(crate) fn advance(&mut self, packs: &Packs) -> Result<Option<ReadBuffer>, IoError> {
        while !self.is_reading() {
            self.shortage.map_or(Ok(()), Err)?;
            for part in std::mem::take(&mut self.parts) {
                self.take(part);
            }
            if self.rest.is_empty() {
                return Ok(Some(std::mem::take(&mut self.result)));
            }
            match self.find_map() {
                Some(part) => self.parts.push(part),
                None => self.plan_round(packs)?,
            }
        }
        Ok(None)
    }

    /// Adds a finished part to the result.
    fn take(&mut self, part: Part) {
        let mut bytes = part.bytes;
        self.result.disk_size += bytes.len();
        self.result.request_count += usize::from(!bytes.is_empty());
        let Some(end) = part.wanted.last().map(|range| range.end) else {
            return self.map_reads.push(bytes);
        };
        if self.rest.is_empty() {
            return;
        }
        if part.is_padded && bytes.len() < end {
            // A pack omits a write's trailing zeros, and bytes that any overlay has lost read as zeros.
            let mut padded = Vec::from(bytes);
            padded.resize(end, 0);
            bytes = padded.into();
        }
        for range in part.wanted {
            self.rest.start += range.len() as u64;
            let slice = bytes.slice(range.start.min(bytes.len())..range.end.min(bytes.len()));
            self.result
                .slices
                .extend((!slice.is_empty()).then_some(slice));
        }
        if bytes.len() < end {
            self.rest.end = self.rest.start;
        }
    }

    /// Repeats the search for the link's map with the reads so far. Returns the next read that it needs.
    fn find_map(&self) -> Option<Part> {
        // A segment's header is always in its own file.
        let link = self.file.link().filter(|_| self.rest.end > SECTOR)?;
        if link.map.get().is_some() {
            return None;
        }
        let (mut done, mut missing) = (self.map_reads.iter(), None);
        let map = LinkMap::find(|position, size| {
            done.next().cloned().unwrap_or_else(|| {
                missing.get_or_insert(position..position + size as u64);
                Bytes::new()
            })
        });
        let Some(range) = missing else {
            link.map.get_or_init(|| map);
            return None;
        };
        let mut part = Part::new(Some(&self.file), range, false);
        part.wanted.clear();
        Some(part)
    }

    fn plan_round(&mut self, packs: &Packs) -> Result<(), IoError> {
        let mut rest = self.rest.clone();
        self.opened_count = 0;
        while !rest.is_empty()
            && self.parts.len() < PART_COUNT_MAX
            && self.opened_count < OPENED_COUNT_MAX
        {
            let part = match self.part_at(packs, rest.clone()) {
                Ok(part) => part,
                Err(error) if self.parts.is_empty() => return Err(error),
                // The next round has the descriptors that this one frees.
                Err(_) => break,
            };
            rest.start += part.wanted_size();
            self.parts.push(part);
        }
        Ok(())
    }

    /// The read that supplies the start of a range.
    fn part_at(&mut self, packs: &Packs, range: Range<u64>) -> Result<Part, IoError> {
        let Range { start, mut end } = range;
        let place = self.segment.map(|segment| packs.open_at(segment, start));
        let mut is_padded = false;
        match place.transpose()? {
            Some(InPacks::Here { file, stored, size }) => {
                self.opened_count += 1;
                let size = size.min(end - start);
                let stored = stored.start..stored.end.min(stored.start + size);
                let mut part = Part::new(file.as_ref(), stored, true);
                part.wanted[0].end = part.wanted[0].start + size as usize;
                return Ok(part);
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
                    let file = directory.open_shared(span.file)?;
                    self.shared = Some((span.file, file));
                }
                // Without the shared file, the span has been copied into the segment's own file.
                if let Some((_, Some(file))) = &self.shared {
                    let padding = || Part::new(None, start..end, true);
                    return Ok(Part::mapped(file, &span.map, start..end).unwrap_or_else(padding));
                }
            }
        }
        if let Some(link) = self.file.link()
            && let Some(Some(map)) = link.map.get()
        {
            if let Some(part) = Part::mapped(&link.file, map, start..end) {
                return Ok(part);
            }
            if start < map.position() {
                end = end.min(map.position());
            }
        }
        Ok(Part::new(Some(&self.file), start..end, is_padded))
    }
}

#[cfg(test)]
pub(super) mod tests;
