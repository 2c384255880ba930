//! The result of a fetch, and its validation.
//!
//! Each block must have valid checksums, belong to the log, and continue from the requested offset. Only
//! the checksums of blocks that a shard has passed through memory are not computed again.

use std::fmt;

use bytes::Bytes;

use super::{Extent, Fragments, Message, Outline};
use crate::InlineVec;
use crate::id::{GroupId, Index, Nanos, Offset};
use crate::log::block::Block;
use crate::log::block::batch::Batch;
use crate::log::block::builder::block_size;
use crate::log::block::large::STUB_SIZE;
use crate::log::block::message::time_mark;
use crate::log::block::{BlockError, BlockHeader};
use crate::log::time_index::TimeIndex;
use crate::log::transactions::Marker;

/// Reading stops after the stored Kafka batch with which their records reach this many bytes of memory.
const DECODED_SIZE_MAX: usize = 16 << 20;

/// What an older client reports at any stub.
const BODY_MISSING: BadBlocks = BadBlocks::Unsound(BlockError::RecordSize);

/// The result of a fetch: blocks that are not validated yet. The first may start below the requested offset. There are none
/// if the wait at the log's end has expired.
#[derive(Clone, Debug)]
pub struct FetchedBlocks {
    /// Each holds whole blocks.
    pub(super) slices: InlineVec<Bytes>,
    /// A shard of this process has verified the checksums.
    pub(super) is_verified: bool,
    /// The joined [`fragments`](Self::fragments). Without them, a stub's records cannot be read.
    pub body: Option<Bytes>,
    /// See [`Client::round_trip`](super::Client::round_trip). The driver sets it.
    pub round_trip: Nanos,
    /// Offset after the last committed record.
    pub end_offset: Offset,
    /// Offset of the oldest record kept.
    pub first_offset: Offset,
}

impl FetchedBlocks {
    /// Consecutive blocks in one buffer, of a log with these offsets.
    #[must_use]
    pub fn new(blocks: Bytes, first_offset: Offset, end_offset: Offset) -> Self {
        let slices = InlineVec::from_iter([blocks]);
        Self {
            slices,
            is_verified: false,
            body: None,
            round_trip: Nanos(0),
            end_offset,
            first_offset,
        }
    }

    /// Each holds whole blocks.
    #[must_use]
    pub fn slices(&self) -> &[Bytes] {
        &self.slices
    }

    /// The size of the blocks in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.slices.iter().map(Bytes::len).sum()
    }

    /// `None` without records. Reads headers only.
    #[must_use]
    pub fn extent(&self) -> Option<Extent> {
        let headers = self.slices.iter().flat_map(|slice| headers(slice));
        let mut headers = headers.filter(|it| it.record_count > 0);
        let first = headers.next()?;
        let end = headers.last().map_or(first.next_offset(), |it| it.next_offset());
        (first.first_offset < end)
            .then(|| Extent { offsets: first.first_offset.0..end.0, size: self.size() as u64 })
    }

    /// Copies the blocks if they are slices of a shard's cache.
    #[must_use]
    pub fn into_owned(mut self) -> Self {
        if self.is_verified {
            self.slices = InlineVec::from_iter([self.slices.concat().into()]);
        }
        self
    }

    /// What must be fetched before the records can be read. A stub is alone in its reply.
    #[must_use]
    pub fn fragments(&self) -> Option<Fragments> {
        let header = headers(self.slices.first()?).next()?;
        // Only a small block is worth a second validation.
        let may_be_stub = self.body.is_none() && header.size as usize == block_size(STUB_SIZE);
        Fragments::of(&may_be_stub.then(|| self.first_block().ok())??)
    }

    pub(super) fn first_block(&self) -> Result<Block<'_>, BadBlocks> {
        first_block(self.slices.first().map_or(&[], |it| it), self.is_verified)
    }

    /// Returns the consecutive records starting at `from`. There may be none. Of compressed records, it
    /// returns about the first 16 MiB.
    ///
    /// # Errors
    ///
    /// If a block is corrupt, belongs to another log, or does not continue at the expected offset.
    pub fn records(&self, group: GroupId, from: Offset) -> Result<Vec<Record>, BadBlocks> {
        let blocks = check(&self.slices, self.is_verified, group, from)?;
        if blocks.iter().any(|(block, _)| block.needs_expansion() || block.stub().is_some()) {
            let messages = Part::decode_all(self.split(&blocks, from)?, from.0);
            let record = |it: StoredMessage| Record {
                offset: Offset(it.offset),
                bytes: it.message.value.unwrap_or_default(),
            };
            return Ok(messages.into_iter().map(record).collect());
        }
        let records = blocks.iter().flat_map(|(block, slice)| {
            let wanted = block.records().filter(|(offset, _)| *offset >= from);
            wanted.map(|(offset, bytes)| Record { offset, bytes: slice.slice_ref(bytes) })
        });
        Ok(records.collect())
    }

    /// Like [`records`](Self::records), with attributes and terms.
    pub fn messages(&self, group: GroupId, from: Offset) -> Result<Vec<StoredMessage>, BadBlocks> {
        Ok(Part::decode_all(self.parts(group, from)?, from.0))
    }

    /// Like [`messages`](Self::messages), but Kafka batches stay as they are stored.
    pub fn parts(&self, group: GroupId, from: Offset) -> Result<Vec<Part>, BadBlocks> {
        let blocks = check(&self.slices, self.is_verified, group, from)?;
        self.split(&blocks, from)
    }

    /// The results of [`outline`](Self::outline) and [`parts`](Self::parts), with one validation. There
    /// are no parts while fragments are missing.
    pub fn outlined_parts(
        &self,
        group: GroupId,
        from: Offset,
    ) -> Result<(Outline, Option<Vec<Part>>), BadBlocks> {
        let blocks = check(&self.slices, self.is_verified, group, from)?;
        let outline = Outline::of(blocks.iter().map(|(block, _)| block));
        Ok((outline, self.split(&blocks, from).ok()))
    }

    fn split(&self, blocks: &[(Block<'_>, &Bytes)], from: Offset) -> Result<Vec<Part>, BadBlocks> {
        let mut parts = Vec::new();
        for (block, slice) in blocks {
            let term = block.header().term.0;
            for append in block.appends() {
                let offset = append.first_offset.0;
                if offset + u64::from(append.header.record_count) <= from.0 {
                    continue;
                }
                let body = match append.stub().map(|_| append.inline_body()) {
                    None => None,
                    Some(Some(inline)) => Some(slice.slice_ref(inline)),
                    Some(None) => Some(self.body.clone().ok_or(BODY_MISSING)?),
                };
                let batch = match &body {
                    Some(body) => append.batch_in(body),
                    None => append.batch().map(|it| it.share(slice)),
                };
                if let Some(batch) = batch {
                    parts.push(Part::Batch { offset, term, batch });
                    continue;
                }
                if let Some(body) = body {
                    let all = (offset..).zip(append.messages_in(&body));
                    let wanted = all.filter(|it| it.0 >= from.0);
                    let stored =
                        wanted.map(|(offset, message)| StoredMessage { offset, term, message });
                    parts.push(Part::Messages(stored.collect()));
                    continue;
                }
                let wanted = (offset..).zip(append.messages()).filter(|it| it.0 >= from.0);
                let mut messages = wanted.map(|(offset, message)| StoredMessage {
                    offset,
                    term,
                    message: message.share(slice),
                });
                if let Some(marker) = append.marker() {
                    parts.extend(messages.next().map(|it| Part::Marker(Box::new((marker, it)))));
                    continue;
                }
                match parts.last_mut() {
                    Some(Part::Messages(earlier)) => earlier.extend(messages),
                    _ => parts.push(Part::Messages(messages.collect())),
                }
            }
        }
        Ok(parts)
    }

    /// For a search by time: the offsets of the block that holds `from`, and whether the log may have
    /// reached `timestamp` by the end of that block.
    pub fn reaches(
        &self,
        group: GroupId,
        from: Offset,
        timestamp: i64,
    ) -> Result<Option<(std::ops::Range<u64>, bool)>, BadBlocks> {
        let blocks = self.checked(group, from)?;
        let first = blocks.iter().find(|block| block.header().next_offset() > from);
        Ok(first.map(|block| {
            (
                block.header().first_offset.0..block.header().next_offset().0,
                block.time_mark() >= time_mark(timestamp),
            )
        }))
    }

    /// The last valid index block that describes only offsets below `end`.
    #[must_use]
    pub fn time_index(&self, group: GroupId, end: u64) -> Option<TimeIndex> {
        let mut found = None;
        for mut rest in self.slices.iter().map(|it| &it[..]) {
            for header in headers(rest) {
                if (header.group, header.record_count) == (group, 0) && header.first_offset.0 <= end
                {
                    let block = first_block(rest, self.is_verified).ok();
                    found = block.and_then(|it| TimeIndex::of(&it)).or(found);
                }
                rest = &rest[header.size as usize..];
            }
        }
        found
    }

    /// The blocks with records, if they are valid and continue the log at `from`.
    pub fn checked(&self, group: GroupId, from: Offset) -> Result<Vec<Block<'_>>, BadBlocks> {
        let blocks = check(&self.slices, self.is_verified, group, from)?;
        Ok(blocks.into_iter().map(|(block, _)| block).collect())
    }

    /// Identifies the blocks that hold records at or after `from`. Reads headers only, so the
    /// caller validates the blocks with [`records`](Self::records).
    pub fn marks(&self, from: Offset) -> impl Iterator<Item = BlockMark> {
        let headers = self.slices.iter().flat_map(|slice| headers(slice));
        headers.filter(move |header| header.record_count > 0 && header.next_offset() > from).map(
            |header| BlockMark {
                index: header.index,
                sum: header.sum,
                previous_sum: header.previous_sum,
            },
        )
    }
}

/// The headers of the blocks in a slice, up to the first that is unreadable.
pub(super) fn headers(mut rest: &[u8]) -> impl Iterator<Item = BlockHeader> {
    std::iter::from_fn(move || {
        let header = BlockHeader::read(rest).ok()?;
        rest = rest.get(header.size as usize..)?;
        Some(header)
    })
}

fn first_block(bytes: &[u8], is_verified: bool) -> Result<Block<'_>, BadBlocks> {
    let block = match is_verified {
        true => Block::verified_before(bytes),
        false => Block::check(bytes),
    };
    block.map_err(BadBlocks::Unsound)
}

/// The blocks with records, each with its slice, if they are valid and continue the log at `from`.
fn check(
    slices: &[Bytes],
    is_verified: bool,
    group: GroupId,
    from: Offset,
) -> Result<Vec<(Block<'_>, &Bytes)>, BadBlocks> {
    let (mut checked, mut expected, mut below) = (Vec::new(), from, None);
    for slice in slices {
        let mut rest = &slice[..];
        while !rest.is_empty() {
            let block = first_block(rest, is_verified)?;
            let header = block.header();
            rest = &rest[header.size as usize..];
            if header.group != group {
                return Err(BadBlocks::Foreign { group: header.group });
            }
            if header.record_count == 0 {
                // Only a backup has fragments between its blocks.
                if header.first_offset == expected && block.fragment().is_some() {
                    checked.push((block, slice));
                }
                continue;
            }
            if header.next_offset() <= from {
                below = Some(Offset(header.next_offset().0 - 1));
                continue;
            }
            let found = header.first_offset.max(from);
            if found != expected {
                return Err(BadBlocks::Misplaced { expected, found });
            }
            expected = header.next_offset();
            checked.push((block, slice));
        }
    }
    match below {
        Some(found) if checked.is_empty() => Err(BadBlocks::Misplaced { expected, found }),
        _ => Ok(checked),
    }
}

/// Consecutive records that were read.
#[derive(Clone, Debug)]
pub enum Part {
    /// Native records; at least one.
    Messages(Vec<StoredMessage>),
    /// A stored Kafka batch, which may start before the requested offset.
    Batch {
        /// The offset of its first record.
        offset: u64,
        /// The term of the leader that wrote it.
        term: u64,
        /// The batch, with base offset 0.
        batch: Batch,
    },
    /// The end of a transaction, and the record that stores it.
    Marker(Box<(Marker, StoredMessage)>),
}

impl Part {
    /// The offset after its last record.
    #[must_use]
    pub fn end(&self) -> u64 {
        match self {
            Self::Messages(messages) => messages.last().map_or(0, |it| it.offset + 1),
            Self::Batch { offset, batch, .. } => offset + u64::from(batch.count()),
            Self::Marker(it) => it.0.offset + 1,
        }
    }

    /// The records from offset `from`, up to about 16 MiB of compressed ones.
    #[must_use]
    pub fn decode_all(parts: Vec<Self>, from: u64) -> Vec<StoredMessage> {
        let (mut all, mut size) = (Vec::new(), 0);
        for part in parts {
            match part {
                _ if size >= DECODED_SIZE_MAX => break,
                Self::Messages(messages) if all.is_empty() => all = messages,
                Self::Messages(messages) => all.extend(messages),
                Self::Marker(it) => all.push(it.1),
                Self::Batch { offset, term, batch } => {
                    let wanted = (offset..).zip(batch.messages()).filter(|it| it.0 >= from);
                    all.extend(wanted.map(|(offset, message)| {
                        let headers = size_of_val(&message.headers[..]);
                        size += size_of::<StoredMessage>() + headers + message.size();
                        StoredMessage { offset, term, message }
                    }));
                }
            }
        }
        all
    }
}

/// A block's place in its log's checksum chain. Equal marks imply equal history up to that block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockMark {
    index: Index,
    sum: u32,
    previous_sum: u32,
}

impl BlockMark {
    /// Whether this block continues the history that ends with `earlier`. `None` if there are
    /// blocks between the two, so that the checksums cannot tell.
    #[must_use]
    pub fn continues(&self, earlier: &Self) -> Option<bool> {
        match self.index.0.checked_sub(earlier.index.0) {
            None | Some(0) => Some(self == earlier),
            Some(1) => Some(self.previous_sum == earlier.sum),
            Some(_) => None,
        }
    }
}

/// A record that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its offset in the log.
    pub offset: Offset,
    /// The bytes that were appended.
    pub bytes: Bytes,
}

/// A record that was read, with its attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// Its offset.
    pub offset: u64,
    /// The term of the leader that wrote it.
    pub term: u64,
    /// Its value and attributes.
    pub message: Message,
}

impl StoredMessage {
    #[doc(hidden)]
    #[must_use]
    pub fn new(offset: u64, term: u64, message: Message) -> Self {
        Self { offset, term, message }
    }
}

/// Why fetched blocks are invalid. None of their records may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadBlocks {
    /// A block is corrupt, or the bytes are not a block.
    Unsound(BlockError),
    /// A block belongs to another log.
    Foreign {
        /// That log's group.
        group: GroupId,
    },
    /// The records are not at the requested offsets.
    Misplaced {
        /// The expected offset.
        expected: Offset,
        /// The offset received.
        found: Offset,
    },
}

impl fmt::Display for BadBlocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsound(error) => write!(f, "received a corrupt block: {error}"),
            Self::Foreign { group } => {
                write!(f, "received a block from the wrong log (group {group})")
            }
            Self::Misplaced { expected, found } => {
                write!(f, "received offset {found}, expected {expected}")
            }
        }
    }
}

impl std::error::Error for BadBlocks {}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::frame::sum::crc32c;
    use crate::id::{Epoch, ProducerId, Sequence, Term};
    use crate::log::block::{AppendHeader, BlockKind, write_record};
    use crate::log::builder::{BlockBuilder, BlockStart};

    const GROUP: GroupId = GroupId(7);

    /// A block with two records from an offset on.
    fn block(group: GroupId, first_offset: u64) -> Vec<u8> {
        let mut payload = Vec::new();
        write_record(&mut payload, b"one");
        write_record(&mut payload, b"two");
        let header = AppendHeader {
            payload_sum: crc32c(&payload),
            payload_size: payload.len() as u32,
            producer: ProducerId(1),
            sequence: Sequence(first_offset),
            epoch: Epoch(1),
            record_count: 2,
        };
        let start = BlockStart {
            group,
            kind: BlockKind::Records,
            index: Index(first_offset + 1),
            term: Term(1),
            first_offset: Offset(first_offset),
            previous_sum: 0,
            commit: Index(0),
        };
        let mut run = BytesMut::with_capacity(4096);
        let mut builder = BlockBuilder::begin(&mut run, start);
        let pushed = builder.push(&mut run, &header, std::iter::once(&payload[..]));
        pushed.expect("a valid append");
        builder.finish(&mut run).expect("it has an append");
        run.to_vec()
    }

    fn read(blocks: &[Vec<u8>], from: u64) -> Result<Vec<u64>, BadBlocks> {
        let fetched = FetchedBlocks::new(blocks.concat().into(), Offset(0), Offset(100));
        let records = fetched.records(GROUP, Offset(from))?;
        Ok(records.iter().map(|record| record.offset.0).collect())
    }

    #[test]
    fn only_the_requested_records_are_returned() {
        let at = |first_offset| block(GROUP, first_offset);
        assert_eq!(read(&[at(10), at(12)], 11), Ok(vec![11, 12, 13]));
        assert_eq!(read(&[at(8), at(10)], 10), Ok(vec![10, 11]));
        assert_eq!(read(&[], 10), Ok(vec![]));
        let misplaced = |expected, found| {
            let (expected, found) = (Offset(expected), Offset(found));
            Err(BadBlocks::Misplaced { expected, found })
        };
        assert_eq!(read(&[at(6), at(8)], 10), misplaced(10, 9), "all below");
        assert_eq!(read(&[at(12)], 10), misplaced(10, 12), "beyond");
        assert_eq!(read(&[at(10), at(14)], 10), misplaced(12, 14), "a gap");
        assert_eq!(read(&[at(10), at(10)], 10), misplaced(12, 10), "twice");
        let other = GroupId(8);
        assert_eq!(read(&[at(10), block(other, 12)], 10), Err(BadBlocks::Foreign { group: other }));
        let mut damaged = at(10);
        damaged[100] ^= 1;
        assert!(matches!(read(&[damaged], 10), Err(BadBlocks::Unsound(_))));
    }

    #[test]
    fn verified_slices_are_neither_copied_nor_checksummed_again() {
        let mut changed = block(GROUP, 12);
        let at = changed.windows(3).position(|it| it == b"two").unwrap();
        changed[at] = b'T';
        let mut blocks = FetchedBlocks {
            slices: InlineVec::from_iter([block(GROUP, 10).into(), changed.into()]),
            is_verified: true,
            body: None,
            round_trip: Nanos(0),
            end_offset: Offset(14),
            first_offset: Offset(0),
        };
        let records = blocks.records(GROUP, Offset(11)).unwrap();
        let values: Vec<_> = records.iter().map(|it| &it.bytes).collect();
        assert_eq!(values, ["two", "one", "Two"]);
        assert_eq!(values[2].as_ptr(), blocks.slices[1][at..].as_ptr());
        assert_eq!(blocks.marks(Offset(11)).count(), 2);
        let gap = blocks.records(GROUP, Offset(8));
        assert!(matches!(gap, Err(BadBlocks::Misplaced { .. })));

        blocks.is_verified = false;
        let damaged = blocks.records(GROUP, Offset(11));
        assert_eq!(damaged, Err(BadBlocks::Unsound(BlockError::PayloadSum)));
    }
}
