//! Locates blocks: in the window, else in the journal, else in segments.
//!
//! A `Job` is a state machine that requests one read at a time and validates what comes back.

use super::found::{Found, ReadBuffer, cached, from_journal, same_run};
use crate::id::{Index, Offset};
use crate::limits::SECTOR_SIZE;
use crate::log::block::{BLOCK_HEADER_SIZE, Block, BlockError, BlockHeader, ITEM_HEADER_SIZE};
use crate::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use crate::log::journal::Journal;
use crate::shard::replicas::{Extent, Group, Point};
use crate::shard::{Shape, Source};

/// Retries before blocks count as corrupt. A journal file may be reused during a read; the retry
/// then finds the blocks in a segment.
const TRY_COUNT_MAX: u8 = 3;

/// Where a job starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    Index(Index),
    Offset(Offset),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest {
    pub(super) source: Source,
    pub(super) position: u64,
    pub(super) size: usize,
    /// The least that is worth reading.
    pub(super) size_min: usize,
}

impl ReadRequest {
    pub(super) fn shrink_to(&mut self, size: usize) {
        self.size = self.size.min(size.max(self.size_min));
    }
}

#[derive(Debug)]
pub(super) enum Step {
    Found(Found),
    Read(ReadRequest),
    /// A footer was read. Cache its index, then restart the job.
    Indexed,
    /// The blocks are not in the log, or no longer.
    Absent,
    Corrupt(Corruption),
}

/// A block that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Corruption {
    pub(crate) source: Source,
    /// Its byte position in the file.
    pub(crate) position: u64,
    pub(crate) index: Index,
}

#[derive(Clone, Copy, Debug)]
enum Reading {
    Journal {
        file: u64,
        first: Index,
        last: Index,
        skip: usize,
        /// Reported if the first block is invalid.
        corruption: Corruption,
    },
    Segment {
        from: Point,
        layout: u32,
        size_min: usize,
    },
    Footer {
        number: u32,
        layout: u32,
    },
}

impl Reading {
    /// Whether the segment was rebuilt during the read, which moves its blocks.
    fn is_outdated(&self, group: &Group) -> bool {
        match self {
            Self::Journal { .. } => false,
            Self::Segment { from: Point { number, .. }, layout, .. }
            | Self::Footer { number, layout } => group.segments().is_replaced(*number, *layout),
        }
    }
}

/// Index entries that a job has found.
#[derive(Debug)]
pub(super) enum Learned {
    /// The end of a read, where the next is likely to start.
    Place(Point),
    /// The index in a footer; empty if the footer is corrupt.
    Index { number: u32, points: Vec<Point> },
}

#[derive(Debug)]
pub(crate) struct Job {
    want: Want,
    last_max: Index,
    pub(super) size_max: usize,
    /// Bytes per segment read, unless a block is larger.
    read_size: usize,
    reading: Option<Reading>,
    learned: Option<Learned>,
    tries: u8,
    /// Bypasses the cache.
    is_cold: bool,
    /// Keeps all blocks of its last segment read, for the cache.
    is_fill: bool,
}

impl Job {
    /// Reads blocks up to `last_max`: at most `size_max` bytes, but at least one block.
    pub(crate) fn new(shape: &Shape, want: Want, last_max: Index, size_max: usize) -> Self {
        Self {
            want,
            last_max,
            size_max,
            read_size: shape.segment_read_size,
            reading: None,
            learned: None,
            tries: 0,
            is_cold: false,
            is_fill: false,
        }
    }

    pub(crate) fn cold(shape: &Shape, want: Want, last_max: Index, size_max: usize) -> Self {
        let mut job = Self::new(shape, want, last_max, size_max);
        job.is_cold = true;
        job
    }

    pub(super) fn fill(shape: &Shape, from: Offset, last_max: Index) -> Self {
        let mut job = Self::new(shape, Want::Offset(from), last_max, shape.segment_read_size);
        job.is_fill = true;
        job
    }

    /// The journal file that it is reading, unless that read is a retry.
    pub(super) fn journal_file(&self) -> Option<u64> {
        match self.reading? {
            Reading::Journal { file, .. } if self.tries == 0 => Some(file),
            _ => None,
        }
    }

    pub(super) fn take_learned(&mut self) -> Option<Learned> {
        self.learned.take()
    }

    pub(super) fn start(&mut self, group: &Group, journal: &Journal) -> Step {
        let tail = group.tail();
        let index = match self.want {
            Want::Index(index) => (index >= tail.first_index()).then_some(index),
            Want::Offset(offset) => tail.index_of_offset(offset),
        };
        match index {
            // The log may have been truncated since the job began.
            Some(index) if index > self.last_max || group.entry(index).is_none() => Step::Absent,
            Some(index) => match self.cached(group, journal, index) {
                Some(found) => Step::Found(found),
                // The journal may have reused the space of blocks that are in segments.
                None if index <= group.segmented() => self.read_segment_start(group),
                None => self.read_journal(group, journal, index),
            },
            None => self.read_segment_start(group),
        }
    }

    fn cached(&self, group: &Group, journal: &Journal, first: Index) -> Option<Found> {
        let is_asked = !self.is_cold;
        is_asked.then(|| cached(group, journal, first, self.last_max, self.size_max))?
    }

    /// Validates the bytes of a read, and retries if they are invalid.
    pub(super) fn loaded(&mut self, group: &Group, journal: &Journal, read: &ReadBuffer) -> Step {
        let reading = self.reading.take().expect("the job has requested a read");
        if reading.is_outdated(group) {
            return self.start(group, journal);
        }
        let step = match reading {
            Reading::Journal { first, last, skip, corruption, .. } => {
                let found = from_journal(group, read, first, last, skip);
                found.map(Step::Found).ok_or(corruption)
            }
            Reading::Segment { from, size_min, .. } => {
                self.parse_segment(group, read, from, size_min)
            }
            Reading::Footer { number, .. } => {
                let points = footer_points(group, number, &read.contiguous()).unwrap_or_default();
                self.learned = Some(Learned::Index { number, points });
                Ok(Step::Indexed)
            }
        };
        match step {
            Ok(step) => step,
            Err(_) if self.tries < TRY_COUNT_MAX => {
                self.tries += 1;
                self.start(group, journal)
            }
            Err(corruption) => Step::Corrupt(corruption),
        }
    }

    fn read_journal(&mut self, group: &Group, journal: &Journal, first: Index) -> Step {
        let (last, size) = same_run(group, first, self.last_max, self.size_max);
        let place = group.entry(first).expect("checked above").place;
        let begin = place.offset as usize & !(SECTOR_SIZE - 1);
        let end = (place.offset as usize + size).next_multiple_of(SECTOR_SIZE);
        let (slot, run_position) = journal.ring().locate(place.lsn);
        let skip = place.offset as usize - begin;
        let source = Source::Journal { slot };
        let corruption =
            Corruption { source, position: run_position + u64::from(place.offset), index: first };
        if place.is_lost() {
            return Step::Corrupt(corruption);
        }
        self.reading = Some(Reading::Journal {
            file: journal.ring().file_of(place.lsn),
            first,
            last,
            skip,
            corruption,
        });
        Step::Read(ReadRequest {
            source,
            position: run_position + begin as u64,
            size: end - begin,
            size_min: end - begin,
        })
    }

    fn read_segment_start(&mut self, group: &Group) -> Step {
        let map = group.segments();
        let (point, is_exact) = match self.want {
            Want::Index(index) => {
                let point = map.point_of_index(index);
                (point, point.is_some_and(|point| point.prev_index.next() == index))
            }
            Want::Offset(offset) => {
                let point = map.point_of_offset(offset);
                (point, point.is_some_and(|point| point.next_offset == offset))
            }
        };
        let Some(point) = point else {
            return Step::Absent;
        };
        let number = point.number;
        let file = map.file(number).expect("a point is in a file");
        let needs_ends = self.is_fill && file.size > point.position + self.fill_size_max();
        if is_exact && !needs_ends || !map.lacks_index(number) {
            return self.read_segment(group, point);
        }
        let layout = file.layout;
        self.reading = Some(Reading::Footer { number, layout });
        Step::Read(ReadRequest {
            source: Source::Segment { group: group.id(), number },
            position: file.size,
            size: SEGMENT_FOOTER_SIZE,
            size_min: SEGMENT_FOOTER_SIZE,
        })
    }

    fn read_segment(&mut self, group: &Group, from: Point) -> Step {
        let map = group.segments();
        let size_of = |number: u32| map.file(number).map(|file| file.size);
        // At the end of a segment, continues in the next, which may be empty.
        let mut from = from;
        while size_of(from.number) == Some(from.position) {
            from = match map.first_point(from.number + 1) {
                // Zeroed blocks at the end of a segment look like padding.
                Some(next) if !is_adjacent(&from, &next) => {
                    return Step::Corrupt(corruption_at(group, from));
                }
                Some(next) => next,
                None if from.prev_index < group.segmented() => {
                    return Step::Corrupt(corruption_at(group, from));
                }
                None => return Step::Absent,
            };
        }
        self.read_segment_at(group, from, SECTOR_SIZE)
    }

    /// Reads at least `size_min` bytes, from the start of the sector that holds `from`.
    fn read_segment_at(&mut self, group: &Group, from: Point, size_min: usize) -> Step {
        let Some(file) = group.segments().file(from.number) else {
            return Step::Absent;
        };
        let begin = from.position & !(SECTOR_SIZE as u64 - 1);
        let rest = file.size.checked_sub(begin);
        let rest = rest.map(|rest| usize::try_from(rest).expect("a segment fits in memory"));
        let Some(rest) = rest.filter(|rest| *rest >= size_min) else {
            return Step::Corrupt(corruption_at(group, from));
        };
        let layout = file.layout;
        self.reading = Some(Reading::Segment { from, layout, size_min });
        let source = Source::Segment { group: group.id(), number: from.number };
        let exact = self.exact_size(group, &from, begin);
        let exact = exact.filter(|size| (size_min..=rest).contains(size));
        Step::Read(ReadRequest {
            source,
            position: begin,
            size: exact.unwrap_or(self.read_size.max(size_min).min(rest)),
            size_min: exact.unwrap_or(size_min),
        })
    }

    /// The distance between two index entries is at most this, even with the largest block.
    fn fill_size_max(&self) -> u64 {
        self.read_size as u64 * 3 / 2
    }

    /// The size with which a fill's read ends at the next index entry. It then ends with a whole block, so
    /// no part of a block is read twice or cached in vain.
    fn exact_size(&self, group: &Group, from: &Point, begin: u64) -> Option<usize> {
        let end = group.segments().boundary_after(from)?;
        let size = end.next_multiple_of(SECTOR_SIZE as u64).checked_sub(begin)?;
        (self.is_fill && size <= self.fill_size_max()).then_some(size as usize)
    }

    /// Collects the valid blocks of a read, and reads on if the wanted one is not among them.
    fn parse_segment(
        &mut self,
        group: &Group,
        read: &ReadBuffer,
        from: Point,
        size_min: usize,
    ) -> Result<Step, Corruption> {
        let begin = from.position & !(SECTOR_SIZE as u64 - 1);
        // `before` stays at the end of the last block: what follows may only look like padding.
        let (mut before, mut place) = (from, from);
        let (mut found, mut found_size, mut has_wanted) = (None, 0, false);
        let mut slices = read.slices.iter();
        // The current slice, and its position in the segment.
        let (mut bytes, mut start) = (slices.next().cloned().unwrap_or_default(), begin);
        let end = loop {
            let (block, at) = match next_block(group, &bytes, start, &mut place) {
                Ok(block) => block,
                Err(End::Read) if let Some(next) = slices.next() => {
                    start += bytes.len() as u64;
                    if place.position < start {
                        let joined = ReadBuffer::of(read.contiguous());
                        return self.parse_segment(group, &joined, from, size_min);
                    }
                    bytes = next.clone();
                    continue;
                }
                Err(end) => break end,
            };
            let header = block.header();
            let size = header.size as usize;
            let is_full = !self.is_fill && found_size > 0 && found_size + size > self.size_max;
            if header.index > self.last_max || is_full {
                break End::Enough;
            }
            has_wanted |= self.is_wanted(header);
            if has_wanted || self.is_fill {
                let found = found.get_or_insert_with(|| Found::behind(&place));
                found.push(header.index, &bytes, at..at + size);
                found_size += size;
            }
            place = Point::after(from.number, place.position + u64::from(header.size), header);
            before = place;
        };
        // Blocks before a corrupt one are returned. The next read reports the corruption.
        if let Some(found) = found.filter(|_| has_wanted) {
            self.learned = Some(Learned::Place(before));
            return Ok(Step::Found(found));
        }
        let next = match end {
            End::Read if place.position > from.position => self.read_segment(group, place),
            // The first block is larger than the read.
            End::Read if start + bytes.len() as u64 >= begin + size_min as u64 => {
                let partial = size_of_partial(&bytes[(place.position - start) as usize..]);
                let at = (place.position - begin) as usize;
                let size = (at + partial).next_multiple_of(SECTOR_SIZE);
                // No valid block exceeds the read size.
                match size <= self.read_size {
                    true => self.read_segment_at(group, place, size),
                    false => Step::Corrupt(corruption_at(group, place)),
                }
            }
            End::Enough => Step::Absent,
            // A truncated file is corrupt too.
            End::Read | End::Invalid => Step::Corrupt(corruption_at(group, place)),
        };
        match next {
            Step::Corrupt(corruption) => Err(corruption),
            next => Ok(next),
        }
    }

    fn is_wanted(&self, header: &BlockHeader) -> bool {
        match self.want {
            Want::Index(index) => header.index >= index,
            Want::Offset(offset) => header.next_offset() > offset,
        }
    }
}

fn is_next(header: &BlockHeader, before: &Point) -> bool {
    let is_named = |sum| sum == header.previous_sum;
    header.index == before.prev_index.next() && before.prev_sum.is_none_or(is_named)
}

/// Whether a block is consistent with the segment's known last block.
pub(super) fn is_within(header: &BlockHeader, extent: &Extent) -> bool {
    header.index < extent.last || (header.index, header.sum) == (extent.last, extent.sum)
}

/// Whether no block is missing between `from` and `next`.
fn is_adjacent(from: &Point, next: &Point) -> bool {
    next.prev_index == from.prev_index
        && (from.prev_sum.is_none() || next.prev_sum == from.prev_sum)
}

/// The index of a sealed segment, if these bytes are its footer.
fn footer_points(group: &Group, number: u32, bytes: &[u8]) -> Option<Vec<Point>> {
    let footer = SegmentFooter::check(bytes).ok()?;
    let file = group.segments().file(number)?;
    let header = &file.header;
    let is_own = footer.cluster == header.cluster
        && footer.node_tag == header.node_tag
        && (footer.group, footer.segment) == (header.group, header.segment)
        && (footer.first_index, footer.first_offset) == (header.first_index, header.first_offset)
        && footer.data_size == file.size;
    let points = footer.points.iter();
    is_own.then(|| points.map(|point| Point::of(number, point)).collect())
}

/// Why parsing stopped.
enum End {
    /// The buffer ended, possibly inside a block.
    Read,
    Enough,
    Invalid,
}

/// Moves `before` past any padding, and returns the block there with its offset in `bytes`. `bytes`
/// starts at position `start` of the segment.
fn next_block<'a>(
    group: &Group,
    bytes: &'a [u8],
    start: u64,
    before: &mut Point,
) -> Result<(Block<'a>, usize), End> {
    loop {
        let at = usize::try_from(before.position - start).expect("within a read");
        let rest = bytes.get(at..).filter(|rest| !rest.is_empty());
        let rest = rest.ok_or(End::Read)?;
        // Each write is padded with zeros to a sector boundary.
        if rest.iter().take(ITEM_HEADER_SIZE).all(|byte| *byte == 0) {
            let end = (before.position + 1).next_multiple_of(SECTOR_SIZE as u64);
            let mut padding = rest.iter().take((end - before.position) as usize);
            if padding.any(|byte| *byte != 0) {
                return Err(End::Invalid);
            }
            before.position = end;
            continue;
        }
        let block = Block::check(rest).map_err(|error| match error {
            BlockError::Truncated => End::Read,
            _ => End::Invalid,
        })?;
        // A valid checksum is not enough: a record may contain a block.
        let header = block.header();
        let extent = group.segment_extent(before.number);
        let is_within = extent.is_none_or(|extent| is_within(header, &extent));
        if header.group != group.id() || !is_next(header, before) || !is_within {
            return Err(End::Invalid);
        }
        return Ok((block, at));
    }
}

/// The size of an incomplete block, or of a header if that is incomplete too.
fn size_of_partial(bytes: &[u8]) -> usize {
    BlockHeader::read(bytes).map_or(BLOCK_HEADER_SIZE, |header| header.size as usize)
}

fn corruption_at(group: &Group, before: Point) -> Corruption {
    Corruption {
        source: Source::Segment { group: group.id(), number: before.number },
        position: before.position,
        index: before.prev_index.next(),
    }
}
