//! Segments: append-only files of one log's committed blocks.
//!
//! A segment's head identifies the file, links it to the previous segment, and holds the state
//! needed once earlier segments are deleted. A sealed segment ends with a [`footer`].
//!
//! ```text
//!  | header, a sector | state, whole sectors | the same once more | block block .. zeros | .. | footer |
//!  |<-------------------------- head ----------------------------->|<- one write ------->|
//!
//!  header:
//!  0       4     8         9      12         16        32      36        40
//!  | magic | sum | version | zero | node tag | cluster | group | segment | ...
//!  40            48             56              64             68
//!  | first index | first offset | previous term | previous sum | state sum | ...
//!  72              80        88          92            96               100
//!  | previous size | made at | head size | voter count | producer count | zeros to the sector's end
//!
//!  state:    | voters, 8 bytes each | producers as in a checkpoint | zeros to a sector's end |
//! ```
//!
//! The state is as of the block before the first, and producer entries are encoded relative to that
//! block. An empty state takes no sectors. The header and state are stored twice, in separate
//! sectors, because no peer has an identical copy. A header rebuilt without its state lists no
//! voters.

pub mod footer;
pub mod lead_in;
pub mod link;
pub mod span;

use std::fmt;

use bytes::{BufMut, BytesMut};

use crate::frame::sum::{Sum, crc32c};
use crate::id::{ClusterId, GroupId, Index, NodeId, Offset, Term, UnixSeconds};
use crate::limits::LOG_STATE_SIZE_MAX;
use crate::limits::{PRODUCER_COUNT_MAX, PRODUCER_WINDOW, SECTOR_SIZE, VOTER_COUNT_MAX};
use crate::log::block::fields::{all_zero, pad, put_u32, put_u64, round_up, u32_at, u64_at};
use crate::log::state::producer_table::{PRODUCER_SIZE, ProducerTable, WINDOW_ENTRY_SIZE};

/// Bytes of a segment's first sector.
pub const SEGMENT_HEADER_SIZE: usize = SECTOR_SIZE;

/// The largest head in the original format: a full table of producers, twice.
pub const SEGMENT_HEAD_SIZE_MAX: usize = 2
    * (SEGMENT_HEADER_SIZE
        + round_up(
            VOTER_COUNT_MAX * VOTER_SIZE
                + PRODUCER_COUNT_MAX * (PRODUCER_SIZE + PRODUCER_WINDOW * WINDOW_ENTRY_SIZE),
            SECTOR_SIZE,
        ));

/// Length of a file prefix that always contains both copies of the header.
pub const SEGMENT_HEADER_SEARCH_SIZE: usize = EXTENDED_HEAD_SIZE_MAX / 2 + SEGMENT_HEADER_SIZE;
/// The largest head with an extended producer table.
const EXTENDED_HEAD_SIZE_MAX: usize =
    2 * (SEGMENT_HEADER_SIZE + round_up(LOG_STATE_SIZE_MAX, SECTOR_SIZE));

const VOTER_SIZE: usize = 8;

const MAGIC: u32 = u32::from_le_bytes(*b"RWSG");
pub(super) const VERSION: u8 = 1;

pub(super) const SUM_AT: usize = 4;
pub(super) const VERSION_AT: usize = SUM_AT + 4;
pub(super) const NODE_TAG_AT: usize = VERSION_AT + 4;
pub(super) const CLUSTER_AT: usize = NODE_TAG_AT + 4;
pub(super) const GROUP_AT: usize = CLUSTER_AT + 16;
pub(super) const SEGMENT_AT: usize = GROUP_AT + 4;
pub(super) const FIRST_INDEX_AT: usize = SEGMENT_AT + 4;
pub(super) const FIRST_OFFSET_AT: usize = FIRST_INDEX_AT + 8;
const PREVIOUS_TERM_AT: usize = FIRST_OFFSET_AT + 8;
const PREVIOUS_SUM_AT: usize = PREVIOUS_TERM_AT + 8;
const STATE_SUM_AT: usize = PREVIOUS_SUM_AT + 4;
const PREVIOUS_SIZE_AT: usize = STATE_SUM_AT + 4;
const MADE_AT: usize = PREVIOUS_SIZE_AT + 8;
const HEAD_SIZE_AT: usize = MADE_AT + 8;
const VOTER_COUNT_AT: usize = HEAD_SIZE_AT + 4;
const PRODUCER_COUNT_AT: usize = VOTER_COUNT_AT + 4;
const END_AT: usize = PRODUCER_COUNT_AT + 4;

/// A segment's first sector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The cluster of the log.
    pub cluster: ClusterId,
    /// Identifies the node that owns the file.
    pub node_tag: u32,
    /// The group whose blocks it holds.
    pub group: GroupId,
    /// Its number in the group, from 0 without gaps.
    pub segment: u32,
    /// Index of its first block.
    pub first_index: Index,
    /// Offset of its first record.
    pub first_offset: Offset,
    /// Term of the preceding block, and so the highest fencing token so far; 0 if there is none.
    pub previous_term: Term,
    /// Checksum of the preceding block; 0 if there is none.
    pub previous_sum: u32,
    /// Synced size of the previous segment without its footer, or 0. Bytes after that footer are
    /// not valid data.
    pub previous_size: u64,
    /// Creation time, or 0 if it is unknown. All blocks in earlier segments are at least this old.
    pub made_at: UnixSeconds,
    /// Describes the state that follows this sector.
    pub state: StatePlace,
}

/// The size and checksum of a segment's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatePlace {
    /// Position of the first block, after both copies of header and state. Sector-aligned.
    pub head_size: u32,
    /// Checksum of the padded state.
    pub sum: u32,
    /// Voters in it; 0 where the state is not known.
    pub voter_count: u32,
    /// Producers in it.
    pub producer_count: u32,
}

/// A log's state before a segment's first block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentState {
    /// The group's voters.
    pub voters: Vec<NodeId>,
    /// Deduplication state.
    pub producers: ProducerTable,
}

/// Why a segment's header, state or footer is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentError {
    /// The input is too short.
    Truncated,
    /// Wrong magic number.
    Magic,
    /// Unknown version.
    Version,
    /// Checksum mismatch.
    Sum,
    /// Non-zero reserved bytes, or a field out of range.
    Reserved,
}

impl fmt::Display for SegmentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Truncated => "truncated segment metadata",
            Self::Magic => "no segment header or footer found",
            Self::Version => "unsupported segment version",
            Self::Sum => "segment metadata checksum mismatch",
            Self::Reserved => "invalid segment metadata fields",
        })
    }
}

impl std::error::Error for SegmentError {}

impl StatePlace {
    /// An empty or unknown state.
    pub const NONE: Self = Self {
        head_size: 2 * SEGMENT_HEADER_SIZE as u32,
        sum: 0,
        voter_count: 0,
        producer_count: 0,
    };

    /// Size of one copy of header and state; also the position of the second.
    #[must_use]
    pub fn copy_size(&self) -> usize {
        self.head_size as usize / 2
    }

    /// Bytes of the state.
    #[must_use]
    pub fn state_size(&self) -> usize {
        self.copy_size() - SEGMENT_HEADER_SIZE
    }

    /// Whether the state is present.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.voter_count > 0
    }
}

impl SegmentState {
    /// The state of a log whose voters are `founders` unless `producers` holds later members.
    pub(crate) fn new(founders: &[NodeId], producers: ProducerTable) -> Self {
        let members = producers.state.members.as_ref();
        let voters = members.map_or(founders, |it| it.configuration.voters()).to_vec();
        Self { voters, producers }
    }

    /// Encodes the state as of (`index`, `term`), with its description for the header.
    #[must_use]
    pub fn encode(&self, index: Index, term: Term) -> (StatePlace, BytesMut) {
        let (table, producer_count) = self.producers.encode(index, term);
        let size = self.voters.len() * VOTER_SIZE + table.len();
        let mut bytes = BytesMut::with_capacity(round_up(size, SECTOR_SIZE));
        self.voters.iter().for_each(|voter| bytes.put_u64_le(voter.0));
        bytes.put_slice(&table);
        pad(&mut bytes, SECTOR_SIZE);
        let place = StatePlace {
            head_size: 2 * (SEGMENT_HEADER_SIZE + bytes.len()) as u32,
            sum: crc32c(&bytes),
            voter_count: self.voters.len() as u32,
            producer_count,
        };
        assert!(place.is_in_range(), "the table is bounded");
        (place, bytes)
    }

    /// Decodes and validates the state. `bytes` start after the header and may be longer.
    ///
    /// # Errors
    /// The first failed check.
    pub fn check(header: &SegmentHeader, bytes: &[u8]) -> Result<Self, SegmentError> {
        let place = header.state;
        let Some(bytes) = bytes.get(..place.state_size()) else {
            return Err(SegmentError::Truncated);
        };
        if crc32c(bytes) != place.sum {
            return Err(SegmentError::Sum);
        }
        let (index, term) = (Index(header.first_index.0 - 1), header.previous_term);
        let Some((voters, table)) = bytes.split_at_checked(place.voter_count as usize * VOTER_SIZE)
        else {
            return Err(SegmentError::Truncated);
        };
        let count = place.producer_count as usize;
        let (producers, size) =
            ProducerTable::decode(table, count, index, term).map_err(|_| SegmentError::Reserved)?;
        if table.len() - size >= SECTOR_SIZE || !all_zero(&table[size..]) {
            return Err(SegmentError::Reserved);
        }
        let voters = voters.as_chunks::<VOTER_SIZE>().0.iter();
        Ok(Self { voters: voters.map(|id| NodeId(u64_at(id, 0))).collect(), producers })
    }

    /// Validates a head sent by a peer: exactly one copy, for this log, with a known state.
    #[must_use]
    pub fn told(cluster: ClusterId, group: GroupId, head: &[u8]) -> Option<(SegmentHeader, Self)> {
        let header = SegmentHeader::check(head).ok()?;
        let state = Self::check(&header, &head[SEGMENT_HEADER_SIZE..]).ok()?;
        let is_same_log = (header.cluster, header.group) == (cluster, group);
        let is_whole = head.len() == header.state.copy_size() && header.state.is_known();
        (is_same_log && is_whole).then_some((header, state))
    }

    /// Returns `header` followed by a valid copy of the state from `head`, the file's prefix.
    #[must_use]
    pub fn sound_copy(header: &SegmentHeader, head: &[u8]) -> Option<Vec<u8>> {
        let size = header.state.copy_size();
        let copies = [head.get(..size), head.get(size..2 * size)];
        let mut states = copies.into_iter().flatten();
        let state = states.find_map(|copy| {
            let state = &copy[SEGMENT_HEADER_SIZE..];
            Self::check(header, state).is_ok().then_some(state)
        })?;
        Some([&header.encode()[..], state].concat())
    }
}

impl StatePlace {
    fn is_in_range(&self) -> bool {
        let size = self.head_size as usize;
        (2 * SEGMENT_HEADER_SIZE..=EXTENDED_HEAD_SIZE_MAX).contains(&size)
            && size.is_multiple_of(2 * SECTOR_SIZE)
            && self.voter_count as usize <= VOTER_COUNT_MAX
            && self.producer_count as usize <= PRODUCER_COUNT_MAX
    }
}

impl SegmentHeader {
    /// The sector's bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_HEADER_SIZE] {
        assert!(self.first_index.0 > 0, "blocks are numbered from 1");
        let mut bytes = [0; SEGMENT_HEADER_SIZE];
        put_u32(&mut bytes, 0, MAGIC);
        bytes[VERSION_AT] = VERSION;
        put_u32(&mut bytes, NODE_TAG_AT, self.node_tag);
        bytes[CLUSTER_AT..GROUP_AT].copy_from_slice(&self.cluster.0.to_le_bytes());
        put_u32(&mut bytes, GROUP_AT, self.group.0);
        put_u32(&mut bytes, SEGMENT_AT, self.segment);
        put_u64(&mut bytes, FIRST_INDEX_AT, self.first_index.0);
        put_u64(&mut bytes, FIRST_OFFSET_AT, self.first_offset.0);
        put_u64(&mut bytes, PREVIOUS_TERM_AT, self.previous_term.0);
        put_u32(&mut bytes, PREVIOUS_SUM_AT, self.previous_sum);
        put_u32(&mut bytes, STATE_SUM_AT, self.state.sum);
        put_u64(&mut bytes, PREVIOUS_SIZE_AT, self.previous_size);
        put_u64(&mut bytes, MADE_AT, self.made_at.0);
        put_u32(&mut bytes, HEAD_SIZE_AT, self.state.head_size);
        put_u32(&mut bytes, VOTER_COUNT_AT, self.state.voter_count);
        put_u32(&mut bytes, PRODUCER_COUNT_AT, self.state.producer_count);
        let sum = crc32c(&bytes);
        put_u32(&mut bytes, SUM_AT, sum);
        bytes
    }

    /// Finds the header's second copy in a file prefix. Its position must match its `head_size`.
    #[must_use]
    pub fn second(bytes: &[u8]) -> Option<Self> {
        let sectors = bytes.chunks(SECTOR_SIZE).enumerate().skip(1);
        let mut found = sectors.filter_map(|(at, sector)| {
            let header = Self::check(sector).ok()?;
            (header.state.copy_size() == at * SECTOR_SIZE).then_some(header)
        });
        found.next()
    }

    /// Decodes and validates the sector at the start of `bytes`, which may be longer.
    ///
    /// # Errors
    /// The first failed check.
    pub fn check(bytes: &[u8]) -> Result<Self, SegmentError> {
        let bytes = check_sector(bytes, MAGIC)?;
        let header = Self {
            cluster: cluster_of(bytes),
            node_tag: u32_at(bytes, NODE_TAG_AT),
            group: GroupId(u32_at(bytes, GROUP_AT)),
            segment: u32_at(bytes, SEGMENT_AT),
            first_index: Index(u64_at(bytes, FIRST_INDEX_AT)),
            first_offset: Offset(u64_at(bytes, FIRST_OFFSET_AT)),
            previous_term: Term(u64_at(bytes, PREVIOUS_TERM_AT)),
            previous_sum: u32_at(bytes, PREVIOUS_SUM_AT),
            previous_size: u64_at(bytes, PREVIOUS_SIZE_AT),
            made_at: UnixSeconds(u64_at(bytes, MADE_AT)),
            state: StatePlace {
                head_size: u32_at(bytes, HEAD_SIZE_AT),
                sum: u32_at(bytes, STATE_SUM_AT),
                voter_count: u32_at(bytes, VOTER_COUNT_AT),
                producer_count: u32_at(bytes, PRODUCER_COUNT_AT),
            },
        };
        let is_in_range = header.state.is_in_range() && header.first_index.0 > 0;
        if all_zero(&bytes[END_AT..]) && is_in_range {
            Ok(header)
        } else {
            Err(SegmentError::Reserved)
        }
    }
}

/// Checks the magic, version and checksum that headers and footers share.
pub(super) fn check_sector(bytes: &[u8], magic: u32) -> Result<&[u8], SegmentError> {
    let Some(bytes) = bytes.get(..SECTOR_SIZE) else {
        return Err(SegmentError::Truncated);
    };
    if u32_at(bytes, 0) != magic {
        return Err(SegmentError::Magic);
    }
    if bytes[VERSION_AT] != VERSION {
        return Err(SegmentError::Version);
    }
    let mut sum = Sum::new();
    sum.update(&bytes[..SUM_AT]);
    sum.update(&[0; 4]);
    sum.update(&bytes[SUM_AT + 4..]);
    if sum.value() != u32_at(bytes, SUM_AT) {
        return Err(SegmentError::Sum);
    }
    if all_zero(&bytes[VERSION_AT + 1..NODE_TAG_AT]) {
        Ok(bytes)
    } else {
        Err(SegmentError::Reserved)
    }
}

pub(super) fn cluster_of(sector: &[u8]) -> ClusterId {
    let bytes = sector[CLUSTER_AT..GROUP_AT].try_into().expect("sixteen bytes were sliced");
    ClusterId(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, ProducerId, Sequence};
    use crate::log::block::AppendHeader;
    use crate::log::state::producers::Producers;

    fn header() -> SegmentHeader {
        SegmentHeader {
            cluster: ClusterId(0x0123_4567_89AB_CDEF_0011_2233_4455_6677),
            node_tag: 9,
            group: GroupId(3),
            segment: 2,
            first_index: Index(100),
            first_offset: Offset(2000),
            previous_term: Term(4),
            previous_sum: 0xFEED_BEEF,
            previous_size: 0x0000_0000_0203_1000,
            made_at: UnixSeconds(1_800_000_000),
            state: StatePlace {
                head_size: 16_384,
                sum: 0x1234_5678,
                voter_count: 3,
                producer_count: 5,
            },
        }
    }

    #[test]
    fn a_header_round_trips_and_no_flipped_bit_passes() {
        let header = header();
        let mut bytes = header.encode();
        assert_eq!(SegmentHeader::check(&bytes), Ok(header));
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(SegmentHeader::check(&bytes).is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        assert_eq!(SegmentHeader::check(&bytes[1..]), Err(SegmentError::Truncated));
    }

    fn state(producer_count: u64) -> SegmentState {
        let mut producers = Producers::default();
        for offset in 0..producer_count * PRODUCER_WINDOW as u64 {
            let header = AppendHeader {
                payload_sum: 0,
                payload_size: 8,
                producer: ProducerId(offset / PRODUCER_WINDOW as u64),
                sequence: Sequence(offset % PRODUCER_WINDOW as u64),
                epoch: Epoch(1),
                record_count: 1,
            };
            producers.note(Index(1 + offset), Term(1), &header, Offset(offset));
        }
        SegmentState {
            voters: vec![NodeId(3), NodeId(70), NodeId(u64::MAX)],
            producers: producers.snapshot_at(Index(9999)),
        }
    }

    #[test]
    fn states_of_all_sizes_round_trip_and_no_flipped_bit_passes() {
        for count in [0, 1, PRODUCER_COUNT_MAX as u64] {
            let state = state(count);
            let mut header = header();
            header.first_index = Index(10_000);
            let (place, mut bytes) = state.encode(Index(9999), header.previous_term);
            header.state = place;
            assert_eq!(SegmentHeader::check(&header.encode()), Ok(header));
            assert_eq!(SegmentState::check(&header, &bytes), Ok(state));
            for bit in (0..bytes.len() * 8).step_by(41) {
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(SegmentState::check(&header, &bytes).is_err(), "bit {bit}");
                bytes[bit / 8] ^= 1 << (bit % 8);
            }
            let cut = &bytes[..bytes.len() - 1];
            assert_eq!(SegmentState::check(&header, cut), Err(SegmentError::Truncated));
        }
    }

    #[test]
    fn either_copy_of_a_head_is_sufficient() {
        for count in [0, 1, 40] {
            let mut header = header();
            header.first_index = Index(10_000);
            let (place, state) = state(count).encode(Index(9999), header.previous_term);
            header.state = place;
            let copy = [&header.encode()[..], &state].concat();
            let head = [&copy[..], &copy].concat();
            assert_eq!(head.len(), place.head_size as usize);
            assert_eq!(SegmentHeader::second(&head), Some(header));
            for at in (0..head.len()).step_by(509) {
                let mut damaged = head.clone();
                damaged[at] ^= 1;
                let found = SegmentHeader::check(&damaged).ok();
                let found = found.or_else(|| SegmentHeader::second(&damaged));
                assert_eq!(found, Some(header), "byte {at}");
                let found = SegmentState::sound_copy(&header, &damaged);
                assert_eq!(found.as_ref(), Some(&copy), "byte {at}");
            }
            // A header at any other position is record data or belongs to another file.
            assert_eq!(SegmentHeader::second(&head[SECTOR_SIZE..]), None);
            let mut torn = head;
            torn[SEGMENT_HEADER_SIZE + 8] ^= 1;
            torn[place.copy_size() + SEGMENT_HEADER_SIZE + 8] ^= 1;
            assert_eq!(SegmentState::sound_copy(&header, &torn), None);
        }
    }

    #[test]
    fn an_empty_state_takes_no_sector() {
        let (place, bytes) = SegmentState::default().encode(Index(0), Term(0));
        assert_eq!((place, bytes.len()), (StatePlace::NONE, 0));
    }
}
