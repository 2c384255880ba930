//! The journal item that lists the losses a recovery has handled.
//!
//! A damaged range stays on disk until its file is reused, so every restart finds it again. Each
//! generation writes this list after the state of all groups, whose hard states then carry the loss
//! flags. A listed loss sets no new flags. It must match exactly, because the damage may have
//! grown.
//!
//! ```text
//!  0             16      20     24
//!  | item header | count | zero | from, to, taken, has summary ... 24 each; zeros to a multiple of 16
//! ```

use bytes::{BufMut, BytesMut};

use crate::id::{GroupId, Lsn};
use crate::log::block::fields::{all_zero, pad, round_up, u32_at, u64_at};
use crate::log::block::item::{
    ITEM_ALIGN, ITEM_HEADER_SIZE, ItemError, ItemHeader, ItemKind, check_sum, stamp_sum,
};

/// Maximum ranges per item. An unlisted loss is treated as new at every start.
pub(crate) const LOST_RANGE_COUNT_MAX: usize = 64;

const RANGES_AT: usize = ITEM_HEADER_SIZE + 8;
const RANGE_SIZE: usize = 24;

/// A damaged range of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LostRange {
    /// Start of the range.
    pub(crate) from: Lsn,
    /// End of the range.
    pub(crate) to: Lsn,
    /// Number of items salvaged from it.
    pub(crate) taken: u32,
    /// A summary described its contents.
    pub(crate) has_summary: bool,
}

impl LostRange {
    /// Whether an earlier generation listed this loss, possibly using a summary that is now gone.
    pub(crate) fn is_listed_in(&self, listed: &[Self]) -> bool {
        let with_summary = Self { has_summary: true, ..*self };
        listed.contains(self) || listed.contains(&with_summary)
    }
}

/// Encodes the item.
pub(crate) fn encode(lost_ranges: &[LostRange]) -> Vec<u8> {
    assert!(lost_ranges.len() <= LOST_RANGE_COUNT_MAX, "the caller limits the number of ranges");
    let size = round_up(RANGES_AT + lost_ranges.len() * RANGE_SIZE, ITEM_ALIGN);
    let mut out = BytesMut::with_capacity(size);
    out.put_bytes(0, ITEM_HEADER_SIZE);
    let header = ItemHeader {
        size: size as u32,
        kind: ItemKind::LostRanges,
        detail: 0,
        sum: 0,
        group: GroupId(0),
    };
    header.write(&mut out);
    out.put_u32_le(lost_ranges.len() as u32);
    out.put_u32_le(0);
    for lost_range in lost_ranges {
        out.put_u64_le(lost_range.from.0);
        out.put_u64_le(lost_range.to.0);
        out.put_u32_le(lost_range.taken);
        out.put_u32_le(u32::from(lost_range.has_summary));
    }
    pad(&mut out, ITEM_ALIGN);
    stamp_sum(&mut out);
    out.into()
}

/// Reads and checks the item at the start of `bytes`, which may be longer.
pub(crate) fn check(bytes: &[u8]) -> Result<Vec<LostRange>, ItemError> {
    let header = ItemHeader::read(bytes)?;
    if header.kind != ItemKind::LostRanges {
        return Err(ItemError::Kind);
    }
    if header.detail != 0 {
        return Err(ItemError::Detail);
    }
    let size = header.size as usize;
    let size_max = round_up(RANGES_AT + LOST_RANGE_COUNT_MAX * RANGE_SIZE, ITEM_ALIGN);
    if !(RANGES_AT..=size_max).contains(&size) {
        return Err(ItemError::Size);
    }
    let bytes = check_sum(bytes, &header)?;
    let count = u32_at(bytes, ITEM_HEADER_SIZE) as usize;
    let end = RANGES_AT + count.min(LOST_RANGE_COUNT_MAX) * RANGE_SIZE;
    let is_zero = |at: usize| u32_at(bytes, at) == 0;
    if count > LOST_RANGE_COUNT_MAX
        || size != round_up(end, ITEM_ALIGN)
        || header.group != GroupId(0)
    {
        return Err(ItemError::Contradiction);
    }
    let lost_ranges = bytes[RANGES_AT..end].as_chunks::<RANGE_SIZE>().0.iter();
    let is_in_range = lost_ranges.clone().all(|lost_range| u32_at(lost_range, 20) <= 1);
    if !is_in_range || !is_zero(ITEM_HEADER_SIZE + 4) || !all_zero(&bytes[end..]) {
        return Err(ItemError::Contradiction);
    }
    let lost_range = |lost_range: &[u8; RANGE_SIZE]| LostRange {
        from: Lsn(u64_at(lost_range, 0)),
        to: Lsn(u64_at(lost_range, 8)),
        taken: u32_at(lost_range, 16),
        has_summary: u32_at(lost_range, 20) == 1,
    };
    Ok(lost_ranges.map(lost_range).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_ranges_round_trip_and_no_flipped_bit_passes() {
        for count in [0, 1, 3, LOST_RANGE_COUNT_MAX] {
            let lost_range = |at: usize| LostRange {
                from: Lsn(at as u64 * 8192),
                to: Lsn(at as u64 * 8192 + 4096),
                taken: at as u32,
                has_summary: at % 2 == 1,
            };
            let lost_ranges: Vec<LostRange> = (0..count).map(lost_range).collect();
            let bytes = encode(&lost_ranges);
            assert_eq!(check(&bytes).as_ref(), Ok(&lost_ranges));
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(check(&flipped).is_err(), "bit {bit}");
            }
            for size in 0..bytes.len() {
                assert!(check(&bytes[..size]).is_err(), "{size} bytes");
            }
        }
    }
}
