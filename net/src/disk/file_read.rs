//! Turns a shard's read into reads of files, and their results into slices. It performs none of them.

use std::ops::Range;

use bytes::Bytes;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::shard::ReadBuffer;

use super::Packs;
use super::overlay::{Location, Overlay};
use super::split_read::SplitRead;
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
    /// Reads from the start of the first sector, so that a bad sector affects no other.
    fn new(Location { file, extents, zeros_from }: Location) -> Self {
        let (start, end) = (extents[0].start, zeros_from.unwrap_or(extents[extents.len() - 1].end));
        let position = start - start % SECTOR;
        let relative = |at: u64| (at - position) as usize;
        Self {
            file: file.filter(|_| start < end),
            position,
            progress: SplitRead::new(relative(end)),
            bytes: Bytes::new(),
            wanted: extents.iter().map(|it| relative(it.start)..relative(it.end)).collect(),
            is_padded: zeros_from.is_some(),
        }
    }

    fn wanted_size(&self) -> u64 {
        self.wanted.iter().map(|range| range.len() as u64).sum()
    }
}

/// The progress of one read.
#[derive(Debug)]
pub(crate) struct FileRead {
    pub(crate) overlay: Overlay,
    /// The positions that `result` still lacks.
    rest: Range<u64>,
    /// The current round of file reads, in the order of their bytes.
    parts: Vec<Part>,
    /// The results of the reads that the search for the link's map has asked for.
    map_reads: Vec<Bytes>,
    shortage: Option<IoError>,
    result: ReadBuffer,
}

impl FileRead {
    pub(crate) fn new(overlay: Overlay, position: u64, size: usize) -> Self {
        Self {
            overlay,
            rest: position..position + size as u64,
            parts: Vec::new(),
            map_reads: Vec::new(),
            shortage: None,
            result: ReadBuffer::default(),
        }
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
            let mut padded = Vec::from(bytes);
            padded.resize(end, 0);
            bytes = padded.into();
        }
        for range in part.wanted {
            self.rest.start += range.len() as u64;
            let slice = bytes.slice(range.start.min(bytes.len())..range.end.min(bytes.len()));
            self.result.slices.extend((!slice.is_empty()).then_some(slice));
        }
        if bytes.len() < end {
            self.rest.end = self.rest.start;
        }
    }

    /// Repeats the search for the link's map with the reads so far. Returns the next read that it needs.
    fn find_map(&self) -> Option<Part> {
        // A segment's header is always in its own file.
        let link = self.overlay.file.link().filter(|_| self.rest.end > SECTOR)?;
        if link.map.get().is_some() {
            return None;
        }
        let (mut done, mut missing) = (self.map_reads.iter(), None);
        let map = ExtentMap::find(|position, size| {
            done.next().cloned().unwrap_or_else(|| {
                missing.get_or_insert(position..position + size as u64);
                Bytes::new()
            })
        });
        let Some(range) = missing else {
            link.map.get_or_init(|| map);
            return None;
        };
        let mut part = Part::new(Location::new(Some(&self.overlay.file), range, false));
        part.wanted.clear();
        Some(part)
    }

    fn plan_round(&mut self, packs: &Packs) -> Result<(), IoError> {
        let mut rest = self.rest.clone();
        self.overlay.opened_count = 0;
        while !rest.is_empty()
            && self.parts.len() < PART_COUNT_MAX
            && self.overlay.opened_count < OPENED_COUNT_MAX
        {
            let part = match self.overlay.locate(packs, rest.clone()) {
                Ok(location) => Part::new(location),
                Err(error) if self.parts.is_empty() => return Err(error),
                // The next round has the descriptors that this one frees.
                Err(_) => break,
            };
            rest.start += part.wanted_size();
            self.parts.push(part);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
