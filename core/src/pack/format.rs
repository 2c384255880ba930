//! The layout of a pack file: two copies of a header, then the data of its entries.
//!
//! ```text
//!  header:  0       4     8         9      12            16
//!           | magic | sum | version | zero | entry count | entries | zeros to 16 KiB
//!  entry:   0       4         8          16     20            24
//!           | group | segment | position | size | stored size |
//! ```

use crate::frame::sum::crc32c;
use crate::id::GroupId;
use crate::limits::SECTOR_SIZE;
pub use crate::log::segment::span::Segment;
use bytes::{Buf, BufMut};

const MAGIC: &[u8; 4] = b"RWPK";
const VERSION: u32 = 1;
const HEADER_SIZE: usize = 16 << 10;
const ENTRY_SIZE: usize = 24;
pub(super) const ENTRY_COUNT_MAX: usize = (HEADER_SIZE - 16) / ENTRY_SIZE;
/// The size of both copies of the header.
pub const DATA_AT: usize = 2 * HEADER_SIZE;

/// A write of this size or more goes to its segment.
pub(super) const PACKED_SIZE_MAX: usize = 64 << 10;

/// One write to a segment. It supersedes the segment's earlier entries from `position` on. An entry of
/// size 0 at position 0 thus records that the segment file has all data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The segment.
    pub segment: Segment,
    /// The position in it.
    pub position: u64,
    /// The bytes that it replaces there.
    pub size: u32,
    /// Without the trailing zeros.
    pub(super) stored_size: u32,
}

/// The size without trailing zeros. Those fill half a sector on average, so they are skipped in pieces first.
fn size_without_zeros(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 64]) {
        bytes = rest;
    }
    bytes.iter().rposition(|it| *it != 0).map_or(0, |at| at + 1)
}

/// Replaces the contents of `pack` by a pack of these writes, and returns its entries.
pub(super) fn encode(writes: &[(Segment, u64, &[u8])], pack: &mut Vec<u8>) -> Vec<Entry> {
    assert!(writes.len() <= ENTRY_COUNT_MAX, "batches are bounded");
    let mut entries = Vec::new();
    pack.clear();
    pack.resize(DATA_AT, 0);
    let mut header = Vec::with_capacity(HEADER_SIZE);
    header.put_slice(MAGIC);
    for field in [0, VERSION, writes.len() as u32] {
        header.put_u32_le(field);
    }
    for &(segment, position, bytes) in writes {
        let stored_size = size_without_zeros(bytes);
        let entry =
            Entry { segment, position, size: bytes.len() as u32, stored_size: stored_size as u32 };
        header.put_u32_le(segment.0.0);
        header.put_u32_le(segment.1);
        header.put_u64_le(position);
        header.put_u32_le(entry.size);
        header.put_u32_le(entry.stored_size);
        pack.put_slice(&bytes[..stored_size]);
        entries.push(entry);
    }
    header.resize(HEADER_SIZE, 0);
    let sum = crc32c(&header[8..]);
    header[4..8].copy_from_slice(&sum.to_le_bytes());
    pack[..DATA_AT].copy_from_slice(&header.repeat(2));
    entries
}

/// Whether both copies of the header in a pack's first [`DATA_AT`] bytes are valid.
#[must_use]
pub fn is_whole(start: &[u8]) -> bool {
    start.chunks(HEADER_SIZE).all(|copy| decode(copy).is_some())
}

/// The entries in the first valid copy of the header.
#[must_use]
pub fn decode(start: &[u8]) -> Option<Vec<Entry>> {
    let mut copies = start.as_chunks::<HEADER_SIZE>().0.iter().take(2);
    copies.find_map(|header| {
        let mut rest = header.strip_prefix(MAGIC)?;
        let is_valid = rest.get_u32_le() == crc32c(rest) && rest.get_u32_le() == VERSION;
        let count = rest.get_u32_le() as usize;
        let entries = (0..count).map(|_| {
            let entry = Entry {
                segment: (GroupId(rest.get_u32_le()), rest.get_u32_le()),
                position: rest.get_u64_le(),
                size: rest.get_u32_le(),
                stored_size: rest.get_u32_le(),
            };
            let is_valid = entry.position <= u32::MAX.into()
                && (entry.position as usize | entry.size as usize).is_multiple_of(SECTOR_SIZE)
                && entry.stored_size <= entry.size
                && entry.size as usize <= PACKED_SIZE_MAX;
            is_valid.then_some(entry)
        });
        (is_valid && count <= ENTRY_COUNT_MAX).then(|| entries.collect())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::test_rng::Rng;
    use crate::pack::PackIndex;

    #[test]
    fn the_header_has_the_published_layout_and_survives_mutations() {
        let mut bytes = vec![7; 10];
        bytes.resize(SECTOR_SIZE, 0);
        let mut pack = vec![1];
        let entries = encode(&[((GroupId(3), 4), 8192, &bytes)], &mut pack);
        let fields = [1, 1, 3, 4, 8192, 0, 4096, 10, 0].map(u32::to_le_bytes).concat();
        assert_eq!((&pack[..4], &pack[8..44]), (&b"RWPK"[..], &fields[..]));
        assert_eq!(pack[DATA_AT..], [7; 10]);
        assert_eq!(decode(&pack), Some(entries));
        let mut rng = Rng::new(1);
        for _ in 0..500 {
            let mut header = pack[..DATA_AT / 2].to_vec();
            header[8 + rng.below(56) as usize] ^= 1 << rng.below(8);
            assert_eq!(decode(&header), None);
            let sum = crc32c(&header[8..]);
            header[4..8].copy_from_slice(&sum.to_le_bytes());
            let mut index = PackIndex::default();
            index.add_found(0, 0, &header);
            assert!(index.live_size <= PACKED_SIZE_MAX as u64);
        }
    }
}
