//! Spans: parts of a segment whose blocks stay in the journal file that they were first written to.
//!
//! A segment's own file has a hole in place of each span. Readers fill the holes, so they see an ordinary
//! segment. A shared file's table and a segment's map are both lists of spans, stored twice.
//!
//! ```text
//!  list:  0       4     8         9      12     16          24           28
//!         | magic | sum | version | zero | size | next file | span count | spans | zeros to a sector's end
//!  span:  0       4         8      16         24             28
//!         | group | segment | file | position | extent count | extents: position and size, 4 bytes each
//! ```

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::link::ExtentMap;
use crate::frame::sum::crc32c;
use crate::id::GroupId;
use crate::limits::SECTOR_SIZE;
use crate::log::block::fields::put_u32;

const MAGIC: &[u8; 4] = b"RWSP";
const VERSION: u32 = 1;
const SUM_AT: usize = 4;
const VERSION_AT: usize = 8;
const SIZE_AT: usize = 12;

/// A larger table or map is corrupt. No span has less than 1 KiB per extent, so both copies take a 64th of the
/// data at most.
pub const LIST_SIZE_MAX: u64 = 16 << 20;

/// A group and a segment number.
pub type Segment = (GroupId, u32);

/// One log's blocks in one shared file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The segment that has the blocks.
    pub segment: Segment,
    /// The number that the shared file had in the journal.
    pub file: u64,
    /// Where the blocks are in both files.
    pub map: Arc<ExtentMap>,
}

impl Span {
    /// The positions in the segment, with the zeros that complete the last sector.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        let start = self.map.position();
        start..start + self.map.size().next_multiple_of(SECTOR_SIZE as u64)
    }

    /// Fills in this span's part of `bytes`, which hold the segment from `position` on. `read` is as for
    /// [`ExtentMap::fill`].
    pub fn fill<E>(
        &self,
        position: u64,
        bytes: &mut [u8],
        read: impl FnMut(u64, usize) -> Result<Bytes, E>,
    ) -> Result<(), E> {
        let within = |at: u64| (at.saturating_sub(position) as usize).min(bytes.len());
        let padding = within(self.map.position() + self.map.size())..within(self.range().end);
        // If the file is gone, the segment may have other blocks in the place of the padding.
        self.map.fill(position, bytes, read)?;
        bytes[padding].fill(0);
        Ok(())
    }

    fn decode(rest: &mut &[u8]) -> Option<Self> {
        let segment = (GroupId(rest.try_get_u32_le().ok()?), rest.try_get_u32_le().ok()?);
        let (file, position) = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
        let mut map = ExtentMap::at(position);
        for _ in 0..rest.try_get_u32_le().ok()? {
            let (source, size) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
            map.push(source.into(), size.into()).then_some(())?;
        }
        let is_valid = map.size() > 0
            && position <= u32::MAX.into()
            && position.is_multiple_of(SECTOR_SIZE as u64);
        let map = Arc::new(map);
        is_valid.then_some(Self { segment, file, map })
    }
}

/// Totals of a shard's shared files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of files.
    pub file_count: u64,
    /// Their bytes on the disk.
    pub size: u64,
    /// The bytes that segments need of them.
    pub live_size: u64,
    /// The bytes that this process has copied out of them.
    pub copied_size: u64,
    /// The files that are kept because something is lost.
    pub damaged_count: u64,
}

/// The contents of a table or a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanList {
    /// A map lists all of its segment's spans in the files before this one.
    pub next_file: u64,
    /// In a map, by ascending position.
    pub spans: Vec<Span>,
}

impl SpanList {
    /// Both copies.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for field in [0, VERSION, 0] {
            bytes.put_u32_le(field);
        }
        bytes.put_u64_le(self.next_file);
        bytes.put_u32_le(self.spans.len() as u32);
        for span in &self.spans {
            bytes.put_u32_le(span.segment.0.0);
            bytes.put_u32_le(span.segment.1);
            bytes.put_u64_le(span.file);
            bytes.put_u64_le(span.map.position());
            bytes.put_u32_le(span.map.sources().len() as u32);
            for source in span.map.sources() {
                bytes.put_u32_le(source.start as u32);
                bytes.put_u32_le((source.end - source.start) as u32);
            }
        }
        let size = bytes.len().next_multiple_of(SECTOR_SIZE);
        bytes.resize(size, 0);
        put_u32(&mut bytes, SIZE_AT, size as u32);
        let sum = crc32c(&bytes[VERSION_AT..]);
        put_u32(&mut bytes, SUM_AT, sum);
        bytes.repeat(2)
    }

    /// The first valid copy in a whole file.
    #[must_use]
    pub fn decode(file: &[u8]) -> Option<Self> {
        Self::decode_copy(file).or_else(|| Self::decode_copy(&file[file.len() / 2..]))
    }

    fn decode_copy(bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.strip_prefix(MAGIC)?;
        let mut field = || fields.try_get_u32_le().ok();
        let (sum, version, size) = (field()?, field()?, field()?);
        let summed = bytes.get(VERSION_AT..size as usize)?;
        (version == VERSION && crc32c(summed) == sum).then_some(())?;
        let mut rest = summed.get(2 * size_of::<u32>()..)?;
        let (next_file, count) = (rest.try_get_u64_le().ok()?, rest.try_get_u32_le().ok()?);
        let spans = (0..count).map(|_| Span::decode(&mut rest));
        let spans = spans.collect::<Option<Vec<Span>>>()?;
        let is_valid = spans.iter().all(|span| span.file < next_file);
        is_valid.then_some(Self { next_file, spans })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::test_rng::Rng;

    fn list() -> SpanList {
        let mut map = ExtentMap::at(16_384);
        assert!(map.push(96, 4_112) && map.push(8_288, 8_192));
        let span = Span { segment: (GroupId(3), 4), file: 5, map: Arc::new(map) };
        SpanList { next_file: 6, spans: vec![span] }
    }

    #[test]
    fn the_layout_is_the_published_one() {
        let bytes = list().encode();
        let fields = [1, 4_096, 6, 0, 1, 3, 4, 5, 0, 16_384, 0, 2, 96, 4_112, 8_288, 8_192, 0];
        let fields = fields.map(u32::to_le_bytes).concat();
        assert_eq!((&bytes[..4], &bytes[8..76]), (&b"RWSP"[..], &fields[..]));
        assert_eq!(bytes[..SECTOR_SIZE], bytes[SECTOR_SIZE..]);
        assert_eq!(list().spans[0].range(), 16_384..32_768);
    }

    #[test]
    fn a_span_without_its_file_changes_no_byte() {
        let mut bytes = vec![1; 32_768];
        assert!(list().spans[0].fill(0, &mut bytes, |_, _| Err(())).is_err());
        assert!(!bytes.contains(&0));
    }

    #[test]
    fn either_copy_is_enough_and_no_flipped_bit_passes() {
        for bit in (0..8 * SECTOR_SIZE).step_by(7) {
            let mut file = list().encode();
            for (copy, expected) in [(bit % 2, Some(list())), (1 - bit % 2, None)] {
                file[copy * SECTOR_SIZE + bit / 8] ^= 1 << (bit % 8);
                assert_eq!(SpanList::decode(&file), expected, "bit {bit}");
            }
        }
        assert_eq!(SpanList::decode(&list().encode()[..SECTOR_SIZE + 1]), Some(list()));
    }

    #[test]
    fn a_list_with_a_valid_checksum_and_random_fields_is_safe_to_use() {
        for seed in 0..2_000 {
            let mut rng = Rng::new(seed);
            let mut copy = list().encode()[..SECTOR_SIZE].to_vec();
            copy[8 + rng.below(68) as usize] = rng.below(256) as u8;
            let sum = crc32c(&copy[VERSION_AT..]);
            put_u32(&mut copy, SUM_AT, sum);
            for span in SpanList::decode(&copy).iter().flat_map(|it| &it.spans) {
                let mut bytes = vec![1; 2 * SECTOR_SIZE];
                let nothing = |_, _| Ok::<_, ()>(Bytes::new());
                span.fill(span.range().start, &mut bytes, nothing).unwrap();
                assert!(bytes[..SECTOR_SIZE].iter().all(|byte| *byte == 0));
            }
        }
    }
}
