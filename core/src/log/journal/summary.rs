//! A compact summary of a flush, stored at the start of the next flush or in the persist record.
//!
//! If the disk loses a flush, its summary identifies the lost blocks by index and checksum. Only
//! those need repair, and other logs are unaffected.
//!
//! ```text
//!  0             16    24      28     32
//!  | item header | lsn | count | zero | group, sum, first, last ...     24 each; zeros to a multiple of 16
//! ```
//!
//! The item header's detail byte holds `is_whole` and `has_votes`.

use bytes::{BufMut, BytesMut};

use super::flush::{FLUSH_HEADER_SIZE, Flush, Item};
use crate::id::{GroupId, Index, Lsn};
use crate::limits::SECTOR_SIZE;
use crate::log::block::fields::{all_zero, put_u32, put_u64, round_up, u32_at, u64_at};
use crate::log::block::item::{
    ITEM_ALIGN, ITEM_HEADER_SIZE, ItemError, ItemHeader, ItemKind, check_sum, stamp_sum,
};

/// Maximum entries. A flush with more gets an incomplete summary.
const END_COUNT_MAX: usize = 160;

const ENDS_AT: usize = ITEM_HEADER_SIZE + 16;
const END_SIZE: usize = 24;

/// Bytes of the largest summary.
pub(crate) const SUMMARY_SIZE_MAX: usize = round_up(ENDS_AT + END_COUNT_MAX * END_SIZE, ITEM_ALIGN);

// The smallest flush has room for it.
const _: () = assert!(FLUSH_HEADER_SIZE + SUMMARY_SIZE_MAX <= SECTOR_SIZE);

const DETAIL_WHOLE: u8 = 1;
const DETAIL_VOTES: u8 = 2;

/// The contents of one flush. The default is empty and incomplete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The flush's position.
    pub(crate) lsn: Lsn,
    /// `ends` describes everything except hard states. False after a snapshot install, a conflict
    /// within the flush, or a list of lost ranges.
    pub(crate) is_whole: bool,
    /// There were hard states.
    pub(crate) has_votes: bool,
    /// The last block of each log. A log with both existing and new blocks may have two entries.
    pub(crate) ends: Vec<End>,
    groups: Filter,
}

/// Has a bit for each group in `ends`. Groups share bits, so a set bit still needs a search.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Filter([u64; 16]);

impl Filter {
    fn bit(&mut self, group: GroupId) -> (&mut u64, u64) {
        let word = group.0 as usize / 64 % self.0.len();
        (&mut self.0[word], 1 << (group.0 % 64))
    }

    fn add(&mut self, group: GroupId) {
        let (word, bit) = self.bit(group);
        *word |= bit;
    }
}

/// A group's log reached this block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) group: GroupId,
    /// First of the new blocks, which replace any at the same indexes; 0 if none is new.
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// Checksum of block `last`.
    pub(crate) sum: u32,
}

impl Summary {
    /// Recomputes the summary that the flush's writer made.
    pub(crate) fn of(flush: &Flush<'_>) -> Self {
        let mut summary = Self::default();
        summary.begin(flush.header.lsn);
        for (_, item) in &flush.items {
            match item {
                Item::Block(block) => {
                    let header = block.header();
                    summary.note_block(header.group, header.index, header.sum, flush.header.copies);
                }
                Item::HardState { .. } => summary.has_votes = true,
                Item::Checkpoint(known) if known.restores => summary.mark_incomplete(),
                Item::Checkpoint(known) => {
                    summary.note_known(known.group, known.index, known.block_sum);
                }
                Item::LostRanges(_) | Item::Tombstone(..) => summary.mark_incomplete(),
                Item::Summary(_) => {}
            }
        }
        summary
    }

    /// Resets the summary for the flush at `lsn`.
    pub(crate) fn begin(&mut self, lsn: Lsn) {
        (self.lsn, self.is_whole, self.has_votes) = (lsn, true, false);
        self.ends.clear();
        self.groups = Filter::default();
    }

    /// Records that the flush holds something that a summary cannot describe.
    pub(crate) fn mark_incomplete(&mut self) {
        self.is_whole = false;
        self.ends.clear();
        self.groups = Filter::default();
    }

    pub(crate) fn note_block(&mut self, group: GroupId, index: Index, sum: u32, is_copy: bool) {
        if is_copy {
            self.note_known(group, index, sum);
            return;
        }
        match self.last_of(group) {
            Some(end) if end.first > Index(0) && end.last.next() == index => {
                (end.last, end.sum) = (index, sum);
            }
            // The block replaces one in the same flush, and an entry can describe only one of them.
            Some(end) if index <= end.last => self.mark_incomplete(),
            _ => self.push(End { group, first: index, last: index, sum }),
        }
    }

    /// Records an existing block: a relocated copy or a checkpoint's last block.
    pub(crate) fn note_known(&mut self, group: GroupId, index: Index, sum: u32) {
        match self.last_of(group) {
            Some(end) if index <= end.last => {}
            Some(end) if end.first == Index(0) => (end.last, end.sum) = (index, sum),
            _ => self.push(End { group, first: Index(0), last: index, sum }),
        }
    }

    fn last_of(&mut self, group: GroupId) -> Option<&mut End> {
        let (word, bit) = self.groups.bit(group);
        (*word & bit != 0).then_some(())?;
        let mut ends = self.ends.iter_mut().rev();
        ends.find(|end| end.group == group)
    }

    fn push(&mut self, end: End) {
        if self.ends.len() == END_COUNT_MAX {
            self.mark_incomplete();
        }
        if self.is_whole {
            self.groups.add(end.group);
            self.ends.push(end);
        }
    }

    /// Appends the encoded item to `out`.
    pub(crate) fn write(&self, out: &mut BytesMut) {
        let size = round_up(ENDS_AT + self.ends.len() * END_SIZE, ITEM_ALIGN);
        let at = out.len();
        out.put_bytes(0, size);
        let bytes = &mut out[at..];
        let header = ItemHeader {
            size: size as u32,
            kind: ItemKind::Summary,
            detail: (if self.is_whole { DETAIL_WHOLE } else { 0 })
                | (if self.has_votes { DETAIL_VOTES } else { 0 }),
            sum: 0,
            group: GroupId(0),
        };
        header.write(bytes);
        put_u64(bytes, ITEM_HEADER_SIZE, self.lsn.0);
        put_u32(bytes, ITEM_HEADER_SIZE + 8, self.ends.len() as u32);
        for (end, bytes) in self.ends.iter().zip(bytes[ENDS_AT..].as_chunks_mut::<END_SIZE>().0) {
            put_u32(bytes, 0, end.group.0);
            put_u32(bytes, 4, end.sum);
            put_u64(bytes, 8, end.first.0);
            put_u64(bytes, 16, end.last.0);
        }
        stamp_sum(bytes);
    }

    /// Reads and checks the item at the start of `bytes`, which may be longer.
    pub(crate) fn check(bytes: &[u8]) -> Result<Self, ItemError> {
        let header = ItemHeader::read(bytes)?;
        if header.kind != ItemKind::Summary {
            return Err(ItemError::Kind);
        }
        if header.detail & !(DETAIL_WHOLE | DETAIL_VOTES) != 0 {
            return Err(ItemError::Detail);
        }
        let size = header.size as usize;
        if !(ENDS_AT..=SUMMARY_SIZE_MAX).contains(&size) {
            return Err(ItemError::Size);
        }
        let bytes = check_sum(bytes, &header)?;
        let count = u32_at(bytes, ITEM_HEADER_SIZE + 8) as usize;
        let end = ENDS_AT + count.min(END_COUNT_MAX) * END_SIZE;
        let is_zero = u32_at(bytes, ITEM_HEADER_SIZE + 12) == 0 && header.group == GroupId(0);
        if count > END_COUNT_MAX || size != round_up(end, ITEM_ALIGN) || !is_zero {
            return Err(ItemError::Contradiction);
        }
        let ends = bytes[ENDS_AT..end].as_chunks::<END_SIZE>().0.iter();
        let ends: Vec<End> = ends
            .map(|end| End {
                group: GroupId(u32_at(end, 0)),
                sum: u32_at(end, 4),
                first: Index(u64_at(end, 8)),
                last: Index(u64_at(end, 16)),
            })
            .collect();
        let is_in_range = ends.iter().all(|end| end.first <= end.last);
        if !is_in_range || !all_zero(&bytes[end..]) {
            return Err(ItemError::Contradiction);
        }
        let mut groups = Filter::default();
        ends.iter().for_each(|end| groups.add(end.group));
        Ok(Self {
            groups,
            lsn: Lsn(u64_at(bytes, ITEM_HEADER_SIZE)),
            is_whole: header.detail & DETAIL_WHOLE != 0,
            has_votes: header.detail & DETAIL_VOTES != 0,
            ends,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(3);

    fn end(first: u64, last: u64, sum: u32) -> End {
        End { group: GROUP, first: Index(first), last: Index(last), sum }
    }

    fn begun() -> Summary {
        let mut summary = Summary::default();
        summary.begin(Lsn(4096));
        summary
    }

    #[test]
    fn a_summary_records_the_last_block_of_each_log() {
        let mut summary = begun();
        summary.note_known(GROUP, Index(3), 30);
        summary.note_known(GROUP, Index(4), 40);
        for index in 5..8 {
            summary.note_block(GROUP, Index(index), index as u32 * 10, false);
            // Another log between them makes no difference.
            summary.note_block(GroupId(4), Index(index), 1, true);
        }
        summary.note_known(GROUP, Index(6), 60);
        let other = End { group: GroupId(4), ..end(0, 7, 1) };
        assert_eq!(summary.ends, [end(0, 4, 40), end(5, 7, 70), other]);
        // A conflict within the flush makes the summary incomplete.
        summary.note_block(GROUP, Index(7), 71, false);
        assert!(!summary.is_whole && summary.ends.is_empty());
    }

    #[test]
    fn too_many_logs_make_the_summary_incomplete() {
        let mut summary = begun();
        for group in 0..END_COUNT_MAX as u32 {
            summary.note_block(GroupId(group), Index(1), 1, false);
        }
        assert!(summary.is_whole && summary.ends.len() == END_COUNT_MAX);
        summary.note_block(GroupId(u32::MAX), Index(1), 1, false);
        assert!(!summary.is_whole && summary.ends.is_empty());
    }

    #[test]
    fn a_summary_round_trips_and_no_flipped_bit_passes() {
        for count in [0, 1, 2, END_COUNT_MAX as u64] {
            let mut summary = begun();
            summary.has_votes = count == 1;
            (1..=count).for_each(|at| summary.push(end(at, at + 1, at as u32)));
            let mut bytes = BytesMut::new();
            summary.write(&mut bytes);
            assert_eq!(Summary::check(&bytes).as_ref(), Ok(&summary));
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(Summary::check(&flipped).is_err(), "bit {bit}");
            }
            for size in 0..bytes.len() {
                assert!(Summary::check(&bytes[..size]).is_err(), "{size} bytes");
            }
        }
    }
}
