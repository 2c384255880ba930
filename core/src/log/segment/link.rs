//! Maps of a log's blocks in a journal file, for [spans](super::span) and for linked segments.
//!
//! Releases 0.1.1 to 0.1.4 wrote linked segments. The journal file has a second name beside the segment. The segment has a hole in place of the blocks, and
//! the hole starts with two copies of a map of them. Readers fill the hole through the map, so they
//! see an ordinary segment.
//!
//! ```text
//!  segment:       | head | map | map | hole ............... | later writes | footer |
//!  as it is read: | head | A   | B      | C  | zeros        | later writes | footer |
//!  journal file:  | header | A | .. | header | B      | .. | header | C  | .. |
//!
//!  map:  0       4     8         9      12         16             20
//!        | magic | sum | version | zero | position | extent count | extents, 8 bytes each | zeros
//! ```

use std::ops::Range;

use bytes::{BufMut, Bytes};

use super::{
    EXTENDED_HEAD_SIZE_MAX, SEGMENT_HEADER_SIZE, SUM_AT, SegmentHeader, VERSION, VERSION_AT,
};
use crate::frame::sum::Sum;
use crate::limits::{JOURNAL_FILE_SIZE, SECTOR_SIZE};
use crate::log::block::BlockHeader;
use crate::log::block::fields::{put_u32, u32_at};

const MAGIC: u32 = u32::from_le_bytes(*b"RWLK");
const POSITION_AT: usize = 12;
const COUNT_AT: usize = 16;
const EXTENTS_AT: usize = 20;
const EXTENT_SIZE: usize = 8;

/// The largest map: enough for a journal file of 8 KiB flushes.
const MAP_SIZE_MAX: usize = 64 << 10;
const EXTENT_COUNT_MAX: usize = (MAP_SIZE_MAX - EXTENTS_AT) / EXTENT_SIZE;

/// Extents that are at most this far apart in the journal file share one read.
const GAP_SIZE_MAX: u32 = 64 << 10;

/// Adjacent blocks in the journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extent {
    /// Bytes of all earlier extents.
    offset: u32,
    /// Where it starts in the journal file.
    source: u32,
    size: u32,
}

impl Extent {
    fn end(&self) -> u32 {
        self.source + self.size
    }

    fn sources(&self) -> Range<u64> {
        self.source.into()..self.end().into()
    }
}

/// Where consecutive blocks of a segment are in a journal file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtentMap {
    /// The position of the first block in the segment.
    position: u64,
    /// In ascending order of both `offset` and `source`.
    extents: Vec<Extent>,
}

impl ExtentMap {
    /// An empty map for blocks that start at this position of their segment.
    #[must_use]
    pub fn at(position: u64) -> Self {
        let extents = Vec::new();
        Self { position, extents }
    }

    /// Adds bytes of the journal file. Returns false if the map is full, or they precede earlier ones.
    pub fn push(&mut self, source: u64, size: u64) -> bool {
        if size == 0 || source + size > JOURNAL_FILE_SIZE {
            return false;
        }
        let (offset, source, size) = (self.size() as u32, source as u32, size as u32);
        let count = self.extents.len();
        match self.extents.last_mut() {
            Some(last) if source == last.end() => last.size += size,
            Some(last) if source < last.end() => return false,
            _ if count == EXTENT_COUNT_MAX => return false,
            _ => self.extents.push(Extent { offset, source, size }),
        }
        true
    }

    /// The same blocks, from another position of their segment on.
    pub(crate) fn moved_to(mut self, position: u64) -> Self {
        self.extents.shrink_to_fit();
        Self { position, ..self }
    }

    /// Where the first block is in the segment.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Bytes of all blocks.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.extents.last().map_or(0, |it| (it.offset + it.size).into())
    }

    /// The ranges of the journal file that hold the blocks, ascending.
    pub fn sources(&self) -> impl ExactSizeIterator<Item = Range<u64>> + DoubleEndedIterator {
        self.extents.iter().map(Extent::sources)
    }

    /// Both copies, for a head of `position` bytes. `None` if they do not fit in the hole.
    #[must_use]
    pub fn encode(&self, position: u32) -> Option<Vec<u8>> {
        let mut bytes = vec![0; EXTENTS_AT];
        put_u32(&mut bytes, 0, MAGIC);
        bytes[VERSION_AT] = VERSION;
        put_u32(&mut bytes, POSITION_AT, position);
        put_u32(&mut bytes, COUNT_AT, self.extents.len() as u32);
        for extent in &self.extents {
            bytes.put_u32_le(extent.source);
            bytes.put_u32_le(extent.size);
        }
        bytes.resize(encoded_size(self.extents.len()), 0);
        let sum = checksum(&bytes);
        put_u32(&mut bytes, SUM_AT, sum);
        (2 * bytes.len() as u64 <= self.size()).then(|| bytes.repeat(2))
    }

    /// Decodes the copy at the start of `bytes`, which were read at `at`.
    fn decode(bytes: &[u8], at: u64) -> Option<Self> {
        let fields = bytes.get(..EXTENTS_AT)?;
        let count = u32_at(fields, COUNT_AT) as usize;
        let is_known =
            u32_at(fields, 0) == MAGIC && u32_at(fields, VERSION_AT) == u32::from(VERSION);
        if !is_known || count > EXTENT_COUNT_MAX {
            return None;
        }
        let bytes = bytes.get(..encoded_size(count))?;
        let mut map = Self {
            position: u32_at(bytes, POSITION_AT).into(),
            extents: Vec::with_capacity(count),
        };
        let is_here = [map.position, map.position + bytes.len() as u64].contains(&at);
        let mut extents = bytes[EXTENTS_AT..].as_chunks::<EXTENT_SIZE>().0.iter().take(count);
        let is_valid = is_here
            && checksum(bytes) == u32_at(bytes, SUM_AT)
            && extents.all(|it| map.push(u32_at(it, 0).into(), u32_at(it, 4).into()));
        is_valid.then_some(map)
    }

    /// Reads a segment's map. `None` if the segment holds its own blocks, or both copies are corrupt.
    /// `read` returns zeros for unreadable sectors.
    pub fn find(mut read: impl FnMut(u64, usize) -> Bytes) -> Option<Self> {
        let (start, size) = match SegmentHeader::check(&read(0, SEGMENT_HEADER_SIZE)) {
            Ok(header) => (header.state.head_size.into(), 2 * MAP_SIZE_MAX),
            Err(_) => (0, EXTENDED_HEAD_SIZE_MAX + 2 * MAP_SIZE_MAX),
        };
        let bytes = read(start, size);
        (0..bytes.len())
            .step_by(SECTOR_SIZE)
            // Records may imitate a map, so the search ends at the first block.
            .take_while(|at| BlockHeader::read(&bytes[*at..]).is_err())
            .find_map(|at| Self::decode(&bytes[at..], start + at as u64))
    }

    /// Whether all of this range of the segment comes from the journal file.
    #[must_use]
    pub fn covers(&self, position: u64, size: usize) -> bool {
        position >= self.position && position + size as u64 <= self.position + self.size()
    }

    /// The ranges of the journal file that hold the start of a range of the segment, as far as one read should
    /// take them. Its buffer is kept, so it spans only gaps that are small beside the blocks. Empty if the
    /// range does not start in the journal file.
    #[must_use]
    pub fn adjacent_sources(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let Some(from) = range.start.checked_sub(self.position) else {
            return Vec::new();
        };
        let mut sources: Vec<Range<u64>> = Vec::new();
        for extent in self.clipped(from, range.end - self.position) {
            let gap = sources.last().map_or(0, |last| extent.source - last.end as u32);
            // A read of its own would cost two sectors too.
            if gap > (extent.size / 4).clamp(2 * SECTOR_SIZE as u32, GAP_SIZE_MAX) {
                break;
            }
            sources.push(extent.sources());
        }
        sources
    }

    /// The parts of the extents between two offsets.
    fn clipped(&self, from: u64, to: u64) -> impl Iterator<Item = Extent> {
        let [from, to] = [from, to].map(|offset| offset.min(self.size()) as u32);
        let first = self.extents.partition_point(|it| it.offset + it.size <= from);
        self.extents[first..].iter().map_while(move |extent| {
            let offset = extent.offset.max(from);
            let end = to.min(extent.offset + extent.size);
            (offset < end).then(|| Extent {
                offset,
                source: extent.source + (offset - extent.offset),
                size: end - offset,
            })
        })
    }

    /// Fills in the linked part of `bytes`, which were read from the segment at `position`. `read` gets
    /// sector-aligned ranges of the journal file. Whatever it does not return becomes zeros.
    ///
    /// # Errors
    /// The first error of `read`.
    pub fn fill<E>(
        &self,
        position: u64,
        bytes: &mut [u8],
        mut read: impl FnMut(u64, usize) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let from = position.saturating_sub(self.position);
        let to = (position + bytes.len() as u64).saturating_sub(self.position);
        let wanted: Vec<Extent> = self.clipped(from, to).collect();
        for near in wanted.chunk_by(|a, b| b.source - a.end() <= GAP_SIZE_MAX) {
            let last = near[near.len() - 1];
            let start = near[0].source - near[0].source % SECTOR_SIZE as u32;
            let size = (last.end() - start) as usize;
            let found = read(start.into(), size.next_multiple_of(SECTOR_SIZE))?;
            for extent in near {
                let at = (self.position + u64::from(extent.offset) - position) as usize;
                let target = &mut bytes[at..at + extent.size as usize];
                let source = found.get((extent.source - start) as usize..);
                let source = source.unwrap_or_default();
                let count = source.len().min(target.len());
                target[..count].copy_from_slice(&source[..count]);
                target[count..].fill(0);
            }
        }
        Ok(())
    }
}

fn encoded_size(count: usize) -> usize {
    (EXTENTS_AT + count * EXTENT_SIZE).next_multiple_of(SECTOR_SIZE)
}

fn checksum(map: &[u8]) -> u32 {
    let mut sum = Sum::new();
    sum.update(&map[..SUM_AT]);
    sum.update(&[0; 4]);
    sum.update(&map[VERSION_AT..]);
    sum.value()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;
    use crate::id::{GroupId, Index, Offset, Term};
    use crate::log::block::BlockKind;
    use crate::log::builder::{BlockBuilder, BlockStart};
    use crate::log::test_rng::Rng;

    const HEAD_SIZE: usize = 4 * SECTOR_SIZE;

    fn reader(file: &[u8]) -> impl Fn(u64, usize) -> Bytes {
        |at, size| {
            let rest = file.get(at as usize..).unwrap_or_default();
            Bytes::copy_from_slice(&rest[..size.min(rest.len())])
        }
    }

    /// A journal file, a segment that is linked to it, and what a reader must see.
    fn linked(rng: &mut Rng) -> (Vec<u8>, Vec<u8>, Vec<u8>) {
        let journal: Vec<u8> = (0..1 << 20).map(|at| (at % 251 + 1) as u8).collect();
        let (mut map, mut expected) = (ExtentMap::default(), vec![9; HEAD_SIZE]);
        let mut at = 0;
        while at < 800_000 {
            at += rng.below(2) * rng.below(100_000);
            let size = 4_096 + rng.below(50_000);
            assert!(map.push(at, size));
            expected.extend(&journal[at as usize..][..size as usize]);
            at += size;
        }
        let mut segment = vec![9; HEAD_SIZE];
        segment.extend(map.encode(HEAD_SIZE as u32).unwrap());
        for file in [&mut segment, &mut expected] {
            let size = (HEAD_SIZE + map.size() as usize).next_multiple_of(SECTOR_SIZE);
            file.resize(size, 0);
            file.extend([7; SECTOR_SIZE]);
        }
        (journal, segment, expected)
    }

    #[test]
    fn any_range_reads_as_if_the_blocks_were_copied() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let (journal, segment, expected) = linked(&mut rng);
            let map = ExtentMap::find(reader(&segment)).unwrap();
            for _ in 0..50 {
                let at = rng.below(2) * rng.below(segment.len() as u64);
                let mut bytes = reader(&segment)(at, 1 + rng.below(700_000) as usize).to_vec();
                if map.covers(at, bytes.len()) {
                    bytes.fill(0xAA);
                }
                let read = |at: u64, size: usize| {
                    assert!((at as usize | size).is_multiple_of(SECTOR_SIZE));
                    Ok::<_, Infallible>(reader(&journal)(at, size))
                };
                map.fill(at, &mut bytes, read).unwrap();
                assert!(bytes == expected[at as usize..][..bytes.len()], "{seed}");
            }
        }
    }

    #[test]
    fn a_truncated_journal_file_reads_as_zeros() {
        let (_, mut segment, _) = linked(&mut Rng::new(1));
        let map = ExtentMap::find(reader(&segment)).unwrap();
        let nothing = |_, _| Ok::<_, Infallible>(Bytes::new());
        map.fill(0, &mut segment, nothing).unwrap();
        let hole = &segment[HEAD_SIZE..segment.len() - SECTOR_SIZE];
        assert!(hole.iter().all(|byte| *byte == 0));
    }

    #[test]
    fn either_copy_is_enough_and_no_flipped_bit_passes() {
        let (_, mut segment, _) = linked(&mut Rng::new(2));
        segment.truncate(HEAD_SIZE + 2 * SECTOR_SIZE);
        let map = ExtentMap::find(reader(&segment));
        assert!(map.is_some());
        for bit in (0..8 * SECTOR_SIZE).step_by(7) {
            let mut file = segment.clone();
            let copies = [bit % 2, 1 - bit % 2].map(|copy| HEAD_SIZE + copy * SECTOR_SIZE);
            for (copy, expected) in copies.into_iter().zip([&map, &None]) {
                file[copy + bit / 8] ^= 1 << (bit % 8);
                assert_eq!(&ExtentMap::find(reader(&file)), expected, "bit {bit}");
            }
        }
    }

    #[test]
    fn a_map_with_a_valid_checksum_and_random_fields_is_safe_to_use() {
        let (journal, segment, _) = linked(&mut Rng::new(3));
        for seed in 0..300 {
            let mut rng = Rng::new(seed);
            let mut file = segment[..HEAD_SIZE + SECTOR_SIZE].to_vec();
            let copy = &mut file[HEAD_SIZE..];
            copy[rng.below(64) as usize] = rng.below(256) as u8;
            let sum = checksum(copy);
            put_u32(copy, SUM_AT, sum);
            if let Some(map) = ExtentMap::find(reader(&file)) {
                assert!(map.position <= HEAD_SIZE as u64 && map.size() <= JOURNAL_FILE_SIZE);
                let read = |at, size| Ok::<_, Infallible>(reader(&journal)(at, size));
                map.fill(0, &mut file, read).unwrap();
            }
        }
    }

    #[test]
    fn a_map_inside_a_record_is_ignored() {
        let (_, mut segment, _) = linked(&mut Rng::new(4));
        let start = BlockStart {
            group: GroupId(1),
            kind: BlockKind::NoOp,
            index: Index(1),
            term: Term(1),
            first_offset: Offset(0),
            previous_sum: 0,
            commit: Index(0),
        };
        let mut block = bytes::BytesMut::with_capacity(SECTOR_SIZE);
        let _ = BlockBuilder::begin(&mut block, start).finish(&mut block);
        segment[HEAD_SIZE..][..block.len()].copy_from_slice(&block);
        assert_eq!(ExtentMap::find(reader(&segment)), None);
    }

    #[test]
    fn the_layout_is_the_published_one() {
        let mut map = ExtentMap::default();
        assert!(map.push(96, 4_096) && map.push(4_192, 16) && map.push(8_288, 8_192));
        assert!(!map.push(8_288, 16) && !map.push(JOURNAL_FILE_SIZE, 16));
        let bytes = map.encode(16_384).unwrap();
        let fields = [1, 16_384, 2, 96, 4_112, 8_288, 8_192, 0].map(u32::to_le_bytes);
        assert_eq!((&bytes[..4], &bytes[8..40]), (&b"RWLK"[..], &fields.concat()[..]));
        assert_eq!(bytes[..SECTOR_SIZE], bytes[SECTOR_SIZE..]);
    }
}
