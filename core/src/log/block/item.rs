//! The 16-byte header of every journal item, and the hard state item.
//!
//! ```text
//!  0        4      5       6         7        8       12        16
//!  | size   | kind | flags | version | detail | sum   | group   |
//! ```

use std::fmt;

use super::fields::{put_u32, put_u64, u32_at, u64_at};
use crate::frame::sum::{Sum, crc32c};
use crate::id::{GroupId, NodeId, Term};
use crate::log::{HardState, PossibleLoss};

pub(crate) const ITEM_HEADER_SIZE: usize = 16;
/// Item sizes are multiples of this, which keeps every header aligned.
pub(crate) const ITEM_ALIGN: usize = 16;
pub(crate) const HARD_STATE_SIZE: usize = ITEM_HEADER_SIZE + 16;

const ITEM_VERSION: u8 = 1;

const SIZE_AT: usize = 0;
const KIND_AT: usize = SIZE_AT + 4;
const FLAGS_AT: usize = KIND_AT + 1;
const VERSION_AT: usize = FLAGS_AT + 1;
const DETAIL_AT: usize = VERSION_AT + 1;
pub(crate) const SUM_AT: usize = DETAIL_AT + 1;
const GROUP_AT: usize = SUM_AT + 4;
const _: () = assert!(GROUP_AT + 4 == ITEM_HEADER_SIZE);

const TERM_AT: usize = ITEM_HEADER_SIZE;
const VOTE_AT: usize = TERM_AT + 8;
const _: () = assert!(VOTE_AT + 8 == HARD_STATE_SIZE);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ItemKind {
    Block = 1,
    HardState = 2,
    Checkpoint = 3,
    LostRanges = 4,
    Summary = 5,
    Tombstone = 6,
}

/// Why an item from the disk or a peer is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemError {
    /// The input is shorter than the item.
    Truncated,
    /// Invalid size for this kind.
    Size,
    /// Unknown kind.
    Kind,
    /// Unknown version.
    Version,
    /// A flag is set, but none is defined.
    Flags,
    /// Invalid detail byte for this kind.
    Detail,
    /// Checksum mismatch.
    Sum,
    /// Fields that contradict each other.
    Contradiction,
}

impl fmt::Display for ItemError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Truncated => "truncated item",
            Self::Size => "invalid item size",
            Self::Kind => "unknown item kind",
            Self::Version => "unsupported item version",
            Self::Flags => "unknown item flag",
            Self::Detail => "invalid item detail byte",
            Self::Sum => "item checksum mismatch",
            Self::Contradiction => "inconsistent item fields",
        })
    }
}

impl std::error::Error for ItemError {}

/// A parsed item header whose checksum is not yet verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ItemHeader {
    pub(crate) size: u32,
    pub(crate) kind: ItemKind,
    pub(crate) detail: u8,
    pub(crate) sum: u32,
    pub(crate) group: GroupId,
}

impl ItemHeader {
    /// Parses a header. The caller checks the size limit, which depends on the kind.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, ItemError> {
        if bytes.len() < ITEM_HEADER_SIZE {
            return Err(ItemError::Truncated);
        }
        let kind = match bytes[KIND_AT] {
            1 => ItemKind::Block,
            2 => ItemKind::HardState,
            3 => ItemKind::Checkpoint,
            4 => ItemKind::LostRanges,
            5 => ItemKind::Summary,
            6 => ItemKind::Tombstone,
            _ => return Err(ItemError::Kind),
        };
        if bytes[VERSION_AT] != ITEM_VERSION {
            return Err(ItemError::Version);
        }
        if bytes[FLAGS_AT] != 0 {
            return Err(ItemError::Flags);
        }
        let size = u32_at(bytes, SIZE_AT);
        if (size as usize) < ITEM_HEADER_SIZE || !(size as usize).is_multiple_of(ITEM_ALIGN) {
            return Err(ItemError::Size);
        }
        Ok(Self {
            size,
            kind,
            detail: bytes[DETAIL_AT],
            sum: u32_at(bytes, SUM_AT),
            group: GroupId(u32_at(bytes, GROUP_AT)),
        })
    }

    pub(crate) fn write(&self, bytes: &mut [u8]) {
        assert!((self.size as usize).is_multiple_of(ITEM_ALIGN), "items are padded");
        put_u32(bytes, SIZE_AT, self.size);
        bytes[KIND_AT] = self.kind as u8;
        bytes[FLAGS_AT] = 0;
        bytes[VERSION_AT] = ITEM_VERSION;
        bytes[DETAIL_AT] = self.detail;
        put_u32(bytes, SUM_AT, self.sum);
        put_u32(bytes, GROUP_AT, self.group.0);
    }
}

/// Fills in the checksum field, which must be 0.
pub(crate) fn stamp_sum(item: &mut [u8]) {
    assert_eq!(u32_at(item, SUM_AT), 0, "the checksum field is still 0");
    let sum = crc32c(item);
    put_u32(item, SUM_AT, sum);
}

/// Verifies the checksum and returns the item's bytes.
pub(crate) fn check_sum<'a>(bytes: &'a [u8], header: &ItemHeader) -> Result<&'a [u8], ItemError> {
    let Some(item) = bytes.get(..header.size as usize) else {
        return Err(ItemError::Truncated);
    };
    let mut sum = Sum::new();
    sum.update(&item[..SUM_AT]);
    sum.update(&[0; 4]);
    sum.update(&item[SUM_AT + 4..]);
    if sum.value() != header.sum {
        return Err(ItemError::Sum);
    }
    Ok(item)
}

/// A group's hard state and possible-loss flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VoterState {
    pub(crate) hard: HardState,
    pub(crate) possible_loss: PossibleLoss,
    /// The log's last block is missing, and only the damaged flush shows that it existed.
    pub(crate) ends_in_hole: bool,
}

/// The bit above the `PossibleLoss` flags in the detail byte.
const DETAIL_ENDS_IN_HOLE: u8 = 8;

/// The hard state of `group` as an item.
pub(crate) fn write_hard_state(group: GroupId, voter: &VoterState) -> [u8; HARD_STATE_SIZE] {
    let hard = voter.hard;
    assert!(hard.vote != Some(NodeId(0)), "node 0 is reserved for the absence of a vote");
    let ends_in_hole = if voter.ends_in_hole { DETAIL_ENDS_IN_HOLE } else { 0 };
    let mut bytes = [0; HARD_STATE_SIZE];
    ItemHeader {
        size: HARD_STATE_SIZE as u32,
        kind: ItemKind::HardState,
        detail: voter.possible_loss.code() | ends_in_hole,
        sum: 0,
        group,
    }
    .write(&mut bytes);
    put_u64(&mut bytes, TERM_AT, hard.term.0);
    put_u64(&mut bytes, VOTE_AT, hard.vote.map_or(0, |node| node.0));
    stamp_sum(&mut bytes);
    bytes
}

/// Reads and checks a hard state at the start of `bytes`.
pub(crate) fn check_hard_state(bytes: &[u8]) -> Result<(GroupId, VoterState), ItemError> {
    let header = ItemHeader::read(bytes)?;
    if header.kind != ItemKind::HardState {
        return Err(ItemError::Kind);
    }
    let possible_loss =
        PossibleLoss::from_code(header.detail & !DETAIL_ENDS_IN_HOLE).ok_or(ItemError::Detail)?;
    if header.size as usize != HARD_STATE_SIZE {
        return Err(ItemError::Size);
    }
    let bytes = check_sum(bytes, &header)?;
    let vote = u64_at(bytes, VOTE_AT);
    let hard =
        HardState { term: Term(u64_at(bytes, TERM_AT)), vote: (vote != 0).then_some(NodeId(vote)) };
    let voter =
        VoterState { hard, possible_loss, ends_in_hole: header.detail & DETAIL_ENDS_IN_HOLE != 0 };
    Ok((header.group, voter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hard_state_round_trips_and_bit_flips_are_detected() {
        let hard = HardState { term: Term(7), vote: Some(NodeId(42)) };
        let voter = |code: u8| VoterState {
            hard,
            possible_loss: PossibleLoss::from_code(code % 8).expect("three bits"),
            ends_in_hole: code >= 8,
        };
        for voter in (0..16).map(voter) {
            let bytes = write_hard_state(GroupId(3), &voter);
            assert_eq!(check_hard_state(&bytes), Ok((GroupId(3), voter)));
        }
        let bytes = write_hard_state(GroupId(3), &voter(0));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(check_hard_state(&flipped).is_err(), "bit {bit}");
        }
        for size in 0..bytes.len() {
            assert_eq!(check_hard_state(&bytes[..size]), Err(ItemError::Truncated));
        }
    }
}
