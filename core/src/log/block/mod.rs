//! The block: a Raft entry, encoded identically on the wire, in the journal and in segments.
//! Untrusted bytes must pass [`Block::check`].
//!
//! ```text
//!  0        4      5       6         7        8       12        16
//!  | size   | kind | flags | version | detail | sum   | group   |        item header
//!  16               24              32               40
//!  | index          | term          | first offset   |
//!  40             44             48             52         56         64
//!  | record count | append count | previous sum | time     | commit   |
//!  then for every append, padded with zeros to a multiple of 16:
//!  0             4              8          16         24      28             32
//!  | payload sum | payload size | producer | sequence | epoch | record count | payload ...
//! ```
//!
//! The block checksum covers the block header (with flags and sum zeroed) and every append header.
//! Each append header stores the client's payload checksum, so building a block takes only one
//! checksum pass over the payload.

pub mod batch;
pub mod builder;
mod compression;
pub mod expand;
pub(super) mod fields;
pub(super) mod item;
pub mod large;
pub(crate) mod message;
mod payload;
mod plain;
pub(crate) mod scattered;
mod strict;

use std::fmt;

use payload::{Allowed, check_payload};
pub use payload::{Records, records, write_record};

use self::fields::{all_zero, put_u32, put_u64, round_up, u32_at, u64_at};
use self::item::{ItemError, ItemHeader, ItemKind, SUM_AT};
use crate::bugs::{self, Bug};
use crate::frame::sum::{Sum, crc32c};
use crate::id::{Epoch, GroupId, Index, Offset, ProducerId, Sequence, Term};
use crate::limits::{
    APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, BLOCK_APPEND_COUNT_MAX, BLOCK_SIZE_MAX,
};

/// Bytes of the header every journal item begins with.
pub const ITEM_HEADER_SIZE: usize = item::ITEM_HEADER_SIZE;
/// Bytes of a block's header, the item header included.
pub const BLOCK_HEADER_SIZE: usize = 64;
/// Bytes in front of each append's payload.
pub const APPEND_HEADER_SIZE: usize = 32;
/// Alignment of blocks and appends.
pub const BLOCK_ALIGN: usize = item::ITEM_ALIGN;
/// Bytes of a trim's payload.
pub const TRIM_SIZE: usize = 8;
/// Bytes in front of each record in a payload.
pub const RECORD_PREFIX_SIZE: usize = 4;

const INDEX_AT: usize = ITEM_HEADER_SIZE;
const TERM_AT: usize = INDEX_AT + 8;
const FIRST_OFFSET_AT: usize = TERM_AT + 8;
const RECORD_COUNT_AT: usize = FIRST_OFFSET_AT + 8;
const APPEND_COUNT_AT: usize = RECORD_COUNT_AT + 4;
const PREVIOUS_SUM_AT: usize = APPEND_COUNT_AT + 4;
const TIME_AT: usize = PREVIOUS_SUM_AT + 4;
const COMMIT_AT: usize = TIME_AT + 4;
const _: () = assert!(COMMIT_AT + 8 == BLOCK_HEADER_SIZE);

/// The type of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockKind {
    /// Client appends.
    Records = 0,
    /// A new leader's first block, which commits earlier entries (thesis 5.4.2 and 6.4).
    NoOp = 1,
    /// Sets the group's members or fencing token. It holds no records.
    Configuration = 2,
    /// Advances the log's start to the offset in its single append.
    Trim = 3,
}

/// Why a block or append is invalid. The failed operation has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockError {
    /// The input is shorter than the block.
    Truncated,
    /// The size is out of range, unaligned, or differs from the total of the appends.
    Size,
    /// Not a block, or a kind of block this version does not know.
    Kind,
    /// A version this program does not know.
    Version,
    /// A flag is set.
    Flags,
    /// Reserved bytes that are not zero.
    Reserved,
    /// Index or term 0, a previous checksum at index 1, or a commit index not below the block.
    Position,
    /// Invalid append count for this kind.
    AppendCount,
    /// The record count is invalid for this kind or does not match the appends.
    RecordCount,
    /// A payload exceeds the limit or differs from its declared size.
    PayloadSize,
    /// Payload checksum mismatch.
    PayloadSum,
    /// A record larger than [`crate::limits::RECORD_SIZE_MAX`].
    RecordSize,
    /// The records' length prefixes do not add up to the payload.
    Framing,
    /// Padding that is not zero.
    Padding,
    /// Block checksum mismatch.
    Sum,
}

impl fmt::Display for BlockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Truncated => "truncated block",
            Self::Size => "invalid block size",
            Self::Kind => "not a block, or an unknown block kind",
            Self::Version => "unsupported block version",
            Self::Flags => "invalid block flag",
            Self::Reserved => "reserved bytes of the block are not zero",
            Self::Position => "invalid block index, term, previous checksum or commit index",
            Self::AppendCount => "invalid append count",
            Self::RecordCount => "record count mismatch",
            Self::PayloadSize => "payload size does not match its header or exceeds the limit",
            Self::PayloadSum => "payload checksum mismatch",
            Self::RecordSize => "a record is above the size limit",
            Self::Framing => "record lengths do not match the payload size",
            Self::Padding => "padding is not zero",
            Self::Sum => "block checksum mismatch",
        })
    }
}

impl std::error::Error for BlockError {}

impl From<ItemError> for BlockError {
    fn from(error: ItemError) -> Self {
        match error {
            ItemError::Truncated => Self::Truncated,
            ItemError::Size => Self::Size,
            ItemError::Kind | ItemError::Detail => Self::Kind,
            ItemError::Version => Self::Version,
            ItemError::Flags => Self::Flags,
            ItemError::Sum => Self::Sum,
            ItemError::Contradiction => Self::Reserved,
        }
    }
}

/// The fixed part of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// Bytes of the whole block; a multiple of 16.
    pub size: u32,
    /// The block's kind.
    pub kind: BlockKind,
    /// CRC-32C of this header and all append headers.
    pub sum: u32,
    /// The block's group.
    pub group: GroupId,
    /// Its index, at least 1.
    pub index: Index,
    /// The term of the leader that made it, at least 1.
    pub term: Term,
    /// Offset of its first record, or of the next one if it has none.
    pub first_offset: Offset,
    /// Records in all its appends.
    pub record_count: u32,
    /// Appends in it.
    pub append_count: u32,
    /// Checksum of the group's previous block; 0 for index 1.
    pub previous_sum: u32,
    /// The leader's commit index when it built the block; below `index`. It restores the commit
    /// index after all nodes restart.
    pub commit: Index,
}

impl BlockHeader {
    /// Parses and validates a header, except for the checksum, which also covers the appends.
    ///
    /// # Errors
    /// The first failed check.
    pub fn read(bytes: &[u8]) -> Result<Self, BlockError> {
        let item = ItemHeader::read(bytes)?;
        if item.kind != ItemKind::Block {
            return Err(BlockError::Kind);
        }
        let kind = match item.detail {
            0 => BlockKind::Records,
            1 => BlockKind::NoOp,
            2 => BlockKind::Configuration,
            3 => BlockKind::Trim,
            _ => return Err(BlockError::Kind),
        };
        let size = item.size as usize;
        if !(BLOCK_HEADER_SIZE..=BLOCK_SIZE_MAX).contains(&size) {
            return Err(BlockError::Size);
        }
        if bytes.len() < BLOCK_HEADER_SIZE {
            return Err(BlockError::Truncated);
        }
        if kind != BlockKind::Records && !all_zero(&bytes[TIME_AT..COMMIT_AT]) {
            return Err(BlockError::Reserved);
        }
        let header = Self {
            size: item.size,
            kind,
            sum: item.sum,
            group: item.group,
            index: Index(u64_at(bytes, INDEX_AT)),
            term: Term(u64_at(bytes, TERM_AT)),
            first_offset: Offset(u64_at(bytes, FIRST_OFFSET_AT)),
            record_count: u32_at(bytes, RECORD_COUNT_AT),
            append_count: u32_at(bytes, APPEND_COUNT_AT),
            previous_sum: u32_at(bytes, PREVIOUS_SUM_AT),
            commit: Index(u64_at(bytes, COMMIT_AT)),
        };
        header.check_counts()?;
        Ok(header)
    }

    fn check_counts(&self) -> Result<(), BlockError> {
        if self.index.0 == 0 || self.term.0 == 0 || self.index.0 == u64::MAX {
            return Err(BlockError::Position);
        }
        if self.index.0 == 1 && self.previous_sum != 0 {
            return Err(BlockError::Position);
        }
        if self.commit >= self.index {
            return Err(BlockError::Position);
        }
        let counts = match self.kind {
            BlockKind::Records => 1..=BLOCK_APPEND_COUNT_MAX,
            BlockKind::NoOp => 0..=0,
            BlockKind::Configuration | BlockKind::Trim => 1..=1,
        };
        if !counts.contains(&(self.append_count as usize)) {
            return Err(BlockError::AppendCount);
        }
        if (self.kind == BlockKind::Records) != (self.record_count > 0) {
            return Err(BlockError::RecordCount);
        }
        if self.first_offset.0.checked_add(u64::from(self.record_count)).is_none() {
            return Err(BlockError::RecordCount);
        }
        Ok(())
    }

    /// Offset of the first record after this block.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        Offset(self.first_offset.0 + u64::from(self.record_count))
    }

    pub(super) fn write(&self) -> [u8; BLOCK_HEADER_SIZE] {
        let mut bytes = [0; BLOCK_HEADER_SIZE];
        ItemHeader {
            size: self.size,
            kind: ItemKind::Block,
            detail: self.kind as u8,
            sum: self.sum,
            group: self.group,
        }
        .write(&mut bytes);
        put_u64(&mut bytes, INDEX_AT, self.index.0);
        put_u64(&mut bytes, TERM_AT, self.term.0);
        put_u64(&mut bytes, FIRST_OFFSET_AT, self.first_offset.0);
        put_u32(&mut bytes, RECORD_COUNT_AT, self.record_count);
        put_u32(&mut bytes, APPEND_COUNT_AT, self.append_count);
        put_u32(&mut bytes, PREVIOUS_SUM_AT, self.previous_sum);
        put_u64(&mut bytes, COMMIT_AT, self.commit.0);
        bytes
    }
}

/// The header that precedes an append's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendHeader {
    /// CRC-32C of the payload, computed by the client.
    pub payload_sum: u32,
    /// Bytes of the payload, padding not counted.
    pub payload_size: u32,
    /// The producer's id.
    pub producer: ProducerId,
    /// Sequence number of the first record.
    pub sequence: Sequence,
    /// The producer's epoch.
    pub epoch: Epoch,
    /// Records in the payload.
    pub record_count: u32,
}

impl AppendHeader {
    /// Validates the declared sizes. Call this before copying or allocating.
    ///
    /// # Errors
    /// [`BlockError::PayloadSize`] or [`BlockError::RecordCount`].
    pub fn judge(&self) -> Result<(), BlockError> {
        self.check_limits()?;
        match self.record_count as usize * RECORD_PREFIX_SIZE <= self.payload_size as usize {
            true => Ok(()),
            false => Err(BlockError::RecordCount),
        }
    }

    /// Like [`judge`](Self::judge), but the payload may be a compressed batch.
    pub(crate) fn check_limits(&self) -> Result<(), BlockError> {
        if self.payload_size as usize > APPEND_PAYLOAD_SIZE_MAX {
            return Err(BlockError::PayloadSize);
        }
        if !(1..=APPEND_RECORD_COUNT_MAX).contains(&(self.record_count as usize)) {
            return Err(BlockError::RecordCount);
        }
        Ok(())
    }

    #[inline]
    pub(super) fn read(bytes: &[u8]) -> Self {
        let bytes = &bytes[..APPEND_HEADER_SIZE];
        Self {
            payload_sum: u32_at(bytes, 0),
            payload_size: u32_at(bytes, 4),
            producer: ProducerId(u64_at(bytes, 8)),
            sequence: Sequence(u64_at(bytes, 16)),
            epoch: Epoch(u32_at(bytes, 24)),
            record_count: u32_at(bytes, 28),
        }
    }

    pub(super) fn write(&self) -> [u8; APPEND_HEADER_SIZE] {
        let mut bytes = [0; APPEND_HEADER_SIZE];
        put_u32(&mut bytes, 0, self.payload_sum);
        put_u32(&mut bytes, 4, self.payload_size);
        put_u64(&mut bytes, 8, self.producer.0);
        put_u64(&mut bytes, 16, self.sequence.0);
        put_u32(&mut bytes, 24, self.epoch.0);
        put_u32(&mut bytes, 28, self.record_count);
        bytes
    }
}

/// The append of a trim, and its payload.
#[must_use]
pub fn trim_append(before: Offset) -> (AppendHeader, [u8; TRIM_SIZE]) {
    let payload = before.0.to_le_bytes();
    (opaque_append(&payload), payload)
}

/// The header of an append without records.
pub(crate) fn opaque_append(payload: &[u8]) -> AppendHeader {
    AppendHeader {
        payload_sum: crc32c(payload),
        payload_size: payload.len() as u32,
        producer: ProducerId(0),
        sequence: Sequence(0),
        epoch: Epoch(0),
        record_count: 0,
    }
}

/// Bytes an append with a payload of `payload_size` takes in a block.
#[must_use]
pub const fn append_size(payload_size: usize) -> usize {
    APPEND_HEADER_SIZE + round_up(payload_size, BLOCK_ALIGN)
}

/// Checksums the header (with sum zeroed) and the append headers, whose bounds must be valid.
pub(super) fn block_sum(header: &[u8], appends: &[u8], append_count: u32) -> u32 {
    // Each update has a fixed cost, so the headers are gathered first.
    let mut gathered = [0; BLOCK_HEADER_SIZE + 6 * APPEND_HEADER_SIZE];
    gathered[..BLOCK_HEADER_SIZE].copy_from_slice(&header[..BLOCK_HEADER_SIZE]);
    put_u32(&mut gathered, SUM_AT, 0);
    let mut size = BLOCK_HEADER_SIZE;
    let mut sum = Sum::new();
    let mut at = 0;
    for _ in 0..append_count {
        if size == gathered.len() {
            sum.update(&gathered);
            size = 0;
        }
        let append = &appends[at..at + APPEND_HEADER_SIZE];
        gathered[size..size + APPEND_HEADER_SIZE].copy_from_slice(append);
        size += APPEND_HEADER_SIZE;
        at += append_size(AppendHeader::read(append).payload_size as usize);
    }
    sum.update(&gathered[..size]);
    sum.value()
}

// Append headers fill the gathered bytes exactly, also without the block's header.
const _: () = assert!(BLOCK_HEADER_SIZE.is_multiple_of(APPEND_HEADER_SIZE));

/// A block with verified checksums and record framing.
#[derive(Clone, Copy, Debug)]
pub struct Block<'a> {
    header: BlockHeader,
    bytes: &'a [u8],
}

impl<'a> Block<'a> {
    /// Validates the block at the start of `bytes`, which may be longer.
    ///
    /// # Errors
    /// The first failed check.
    pub fn check(bytes: &'a [u8]) -> Result<Self, BlockError> {
        let header = BlockHeader::read(bytes)?;
        let Some(bytes) = bytes.get(..header.size as usize) else {
            return Err(BlockError::Truncated);
        };
        let appends = &bytes[BLOCK_HEADER_SIZE..];
        // Check bounds first, because the checksum iterates over the append headers.
        check_bounds(&header, appends)?;
        if block_sum(bytes, appends, header.append_count) != header.sum {
            return Err(BlockError::Sum);
        }
        let block = Self { header, bytes };
        for append in block.appends().filter(|_| !bugs::is_on(Bug::ChecksumNotVerified)) {
            if crc32c(append.payload) != append.header.payload_sum {
                return Err(BlockError::PayloadSum);
            }
            if header.kind == BlockKind::Records {
                // Attributes, batches and stubs all set the time mark.
                let has_time = block.time_mark() > 0;
                let allowed = Allowed {
                    attributes: has_time,
                    batch: has_time,
                    stub: has_time && header.append_count == 1,
                };
                check_payload(&append.header, append.payload, allowed)?;
            }
        }
        // A trim cannot pass the end of the log.
        if block.trim().is_some_and(|before| before > header.first_offset) {
            return Err(BlockError::Position);
        }
        Ok(block)
    }

    /// The first block in `bytes`, which this process has checked or built.
    pub(crate) fn verified_before(bytes: &'a [u8]) -> Result<Self, BlockError> {
        let header = BlockHeader::read(bytes)?;
        let bytes = bytes.get(..header.size as usize);
        Ok(Self::checked(header, bytes.ok_or(BlockError::Truncated)?))
    }

    /// The highest time mark of its own records.
    pub(crate) fn own_time_mark(&self) -> u32 {
        let (attributes, batch, stub) = (true, true, true);
        let appends = self.appends().filter(|_| self.time_mark() > 0);
        let marks = appends
            .map(|it| check_payload(&it.header, it.payload, Allowed { attributes, batch, stub }));
        marks.map(|it| it.unwrap_or(u32::MAX)).max().unwrap_or(0)
    }

    /// Another view of bytes that have passed [`Block::check`] with this header.
    pub(crate) fn checked(header: BlockHeader, bytes: &'a [u8]) -> Self {
        assert_eq!(bytes.len(), header.size as usize);
        Self { header, bytes }
    }

    /// A valid copy in which the first append's last byte differs; `None` if there is no append.
    pub(super) fn with_flipped_bit(&self) -> Option<Vec<u8>> {
        let mut append = self.appends().next()?.header;
        let mut bytes = self.bytes.to_vec();
        let begin = BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE;
        let payload = &mut bytes[begin..][..append.payload_size as usize];
        *payload.last_mut()? ^= 1;
        append.payload_sum = crc32c(payload);
        bytes[BLOCK_HEADER_SIZE..begin].copy_from_slice(&append.write());
        let count = self.header.append_count;
        let sum = block_sum(&bytes, &bytes[BLOCK_HEADER_SIZE..], count);
        put_u32(&mut bytes, SUM_AT, sum);
        Some(bytes)
    }

    /// The log's new start, if this is a trim.
    #[must_use]
    pub fn trim(&self) -> Option<Offset> {
        if self.header.kind != BlockKind::Trim {
            return None;
        }
        let append = self.appends().next()?;
        Some(Offset(u64_at(append.payload, 0)))
    }

    /// The log's highest timestamp through this block, in seconds. It is 0 in a block without records,
    /// and until the log has a record with attributes.
    pub(crate) fn time_mark(&self) -> u32 {
        u32_at(self.bytes, TIME_AT)
    }

    /// Appends a copy that has another place in a chain, and returns the copy.
    pub(super) fn write_chained<'b>(
        &self,
        out: &'b mut Vec<u8>,
        index: Index,
        previous_sum: u32,
    ) -> Block<'b> {
        let at = out.len();
        out.extend_from_slice(self.bytes);
        let (bytes, commit) = (&mut out[at..], Index(index.0 - 1));
        put_u64(bytes, INDEX_AT, index.0);
        put_u32(bytes, PREVIOUS_SUM_AT, previous_sum);
        put_u64(bytes, COMMIT_AT, commit.0);
        let sum = block_sum(bytes, &bytes[BLOCK_HEADER_SIZE..], self.header.append_count);
        put_u32(bytes, SUM_AT, sum);
        let header = BlockHeader { sum, index, previous_sum, commit, ..self.header };
        Block { header, bytes }
    }

    /// Returns the header if the block checksum matches, even if the payloads are corrupt.
    pub(super) fn check_headers(bytes: &[u8]) -> Option<BlockHeader> {
        let header = BlockHeader::read(bytes).ok()?;
        let bytes = bytes.get(..header.size as usize)?;
        let appends = &bytes[BLOCK_HEADER_SIZE..];
        check_framing(&header, appends).ok()?;
        (block_sum(bytes, appends, header.append_count) == header.sum).then_some(header)
    }

    /// The fixed part.
    #[must_use]
    pub fn header(&self) -> &BlockHeader {
        &self.header
    }

    /// The whole block.
    #[must_use]
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Its appends in order.
    pub fn appends(&self) -> impl Iterator<Item = Append<'a>> + use<'a> {
        let mut rest = &self.bytes[BLOCK_HEADER_SIZE..];
        let mut first_offset = self.header.first_offset;
        (0..self.header.append_count).map(move |_| {
            let header = AppendHeader::read(rest);
            let end = APPEND_HEADER_SIZE + header.payload_size as usize;
            let append = Append { header, payload: &rest[APPEND_HEADER_SIZE..end], first_offset };
            rest = &rest[append_size(header.payload_size as usize)..];
            first_offset.0 += u64::from(header.record_count);
            append
        })
    }

    /// The values of its records in order, each with its offset. Those in a stored Kafka batch are left
    /// out, because they may be compressed; [`FetchedBlocks::records`](crate::client::FetchedBlocks::records) has them.
    /// So are those of a large append.
    pub fn records(&self) -> impl Iterator<Item = (Offset, &'a [u8])> + use<'a> {
        let records =
            |append: Append<'a>| (append.first_offset.0..).map(Offset).zip(append.values());
        self.appends().flat_map(records)
    }

    /// Whether clients before wire version 3 cannot read it.
    pub(crate) fn needs_expansion(&self) -> bool {
        self.time_mark() > 0 && self.appends().any(|append| append.batch().is_some())
    }
}

/// Checks the framing, and that all padding is zero.
fn check_bounds(header: &BlockHeader, appends: &[u8]) -> Result<(), BlockError> {
    check_framing(header, appends)?;
    let mut rest = appends;
    for _ in 0..header.append_count {
        let payload_size = AppendHeader::read(rest).payload_size as usize;
        let (this, next) = rest.split_at(append_size(payload_size));
        if !all_zero(&this[APPEND_HEADER_SIZE + payload_size..]) {
            return Err(BlockError::Padding);
        }
        rest = next;
    }
    Ok(())
}

/// Checks that the appends fill the block exactly and match its record count.
fn check_framing(header: &BlockHeader, appends: &[u8]) -> Result<(), BlockError> {
    let mut rest = appends;
    let mut record_count = 0_u64;
    for _ in 0..header.append_count {
        if rest.len() < APPEND_HEADER_SIZE {
            return Err(BlockError::Size);
        }
        let append = AppendHeader::read(rest);
        match header.kind {
            BlockKind::Records => append.check_limits()?,
            BlockKind::NoOp => unreachable!("a no-op has no appends"),
            BlockKind::Configuration | BlockKind::Trim if append.record_count != 0 => {
                return Err(BlockError::RecordCount);
            }
            BlockKind::Trim if append.payload_size as usize != TRIM_SIZE => {
                return Err(BlockError::PayloadSize);
            }
            BlockKind::Configuration | BlockKind::Trim => {}
        }
        let payload_size = append.payload_size as usize;
        if payload_size > APPEND_PAYLOAD_SIZE_MAX || append_size(payload_size) > rest.len() {
            return Err(BlockError::PayloadSize);
        }
        record_count += u64::from(append.record_count);
        rest = &rest[append_size(payload_size)..];
    }
    if !rest.is_empty() {
        return Err(BlockError::Size);
    }
    if record_count != u64::from(header.record_count) {
        return Err(BlockError::RecordCount);
    }
    Ok(())
}

/// One append of a checked block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append<'a> {
    /// The append's header.
    pub header: AppendHeader,
    /// The client's bytes.
    pub payload: &'a [u8],
    /// Offset of its first record.
    pub first_offset: Offset,
}

/// Iterator over consecutive blocks.
#[derive(Clone, Debug)]
pub struct Blocks<'a> {
    rest: &'a [u8],
}

/// Iterates over the blocks in `bytes`, stopping after the first error.
#[must_use]
pub fn blocks(bytes: &[u8]) -> Blocks<'_> {
    Blocks { rest: bytes }
}

impl<'a> Iterator for Blocks<'a> {
    type Item = Result<Block<'a>, BlockError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let block = Block::check(self.rest);
        self.rest = match &block {
            Ok(block) => &self.rest[block.bytes.len()..],
            Err(_) => &[],
        };
        Some(block)
    }
}
