//! Rebuilds a segment from its valid blocks and blocks supplied by other replicas.
//!
//! Blocks are verified backwards along the checksum chain, starting from the checksum in the next
//! segment or the checkpoint. This rejects stale blocks, lookalikes inside records, and wrong data
//! from a peer.

use std::collections::BTreeMap;
use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use super::BlockPiece;
use crate::frame::sum::{crc32c, joined};
use crate::id::{Index, Offset, UnixSeconds};
use crate::log::Place;
use crate::log::block::{Block, BlockHeader, blocks};
use crate::log::segment::footer::FooterBuilder;
use crate::log::segment::lead_in::LeadIn;
use crate::log::segment::{SegmentHeader, SegmentState, StatePlace};
use crate::log::state::tail::{Base, Entry};

/// Where a segment ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentEnd {
    /// Index of its last block.
    pub last: Index,
    /// That block's checksum.
    pub sum: u32,
    /// Size of head, blocks and padding; also the footer's position.
    pub data_size: u64,
    /// When it was sealed; none if it was not.
    pub sealed_at: Option<UnixSeconds>,
}

/// A range of blocks needed from another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Missing {
    /// Index of the first.
    pub first: Index,
    /// Index of the last.
    pub last: Index,
    /// Checksum of the last, which verifies the whole chain.
    pub sum: u32,
}

/// Why a rebuild failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebuildError {
    /// The blocks given are not those that were missing.
    NotThose,
    /// The verified blocks do not chain to the segment header.
    Unchained,
    /// The blocks exceed the segment's size.
    TooLarge,
}

impl fmt::Display for RebuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotThose => "the supplied blocks do not match the missing ones",
            Self::Unchained => "the blocks do not chain to the segment header",
            Self::TooLarge => "the blocks exceed the space available in the segment",
        })
    }
}

impl std::error::Error for RebuildError {}

/// A segment rebuild in progress.
#[derive(Debug)]
pub struct Rebuild {
    header: SegmentHeader,
    end: SegmentEnd,
    /// Unverified candidates, by index.
    found: BTreeMap<Index, Bytes>,
    /// Verified blocks, last first.
    verified: Vec<Bytes>,
    /// Index and checksum of the next block to verify.
    due: (Index, u32),
    given_count: u64,
}

impl Rebuild {
    /// Starts a rebuild with no blocks.
    #[must_use]
    pub fn new(header: SegmentHeader, end: SegmentEnd) -> Self {
        Self {
            header,
            end,
            found: BTreeMap::new(),
            verified: Vec::new(),
            due: (end.last, end.sum),
            given_count: 0,
        }
    }

    /// Adds a block from the old file, if it is valid.
    pub fn take(&mut self, block: &BlockPiece) {
        let is_ours = block.error.is_none() && block.header.group == self.header.group;
        if is_ours {
            let entry = self.found.entry(block.header.index);
            entry.or_insert_with(|| block.bytes.clone());
        }
    }

    /// Like [`take`](Self::take), for the valid blocks at the start of `bytes`.
    pub fn take_all(&mut self, bytes: &Bytes) {
        for block in blocks(bytes).map_while(Result::ok) {
            if block.header().group == self.header.group {
                let entry = self.found.entry(block.header().index);
                entry.or_insert_with(|| bytes.slice_ref(block.bytes()));
            }
        }
    }

    /// The next range to fetch; `None` when the segment is complete.
    pub fn missing(&mut self) -> Option<Missing> {
        while self.due.0 >= self.header.first_index {
            let (index, sum) = self.due;
            let found = self.found.remove(&index);
            let header = found.as_ref().map(|bytes| header_of(bytes));
            match (found, header) {
                (Some(bytes), Some(header)) if header.sum == sum => {
                    self.verified.push(bytes);
                    self.due = (Index(index.0 - 1), header.previous_sum);
                }
                _ => {
                    let below = self.found.range(..index).next_back();
                    let first = below.map_or(self.header.first_index, |(found, _)| found.next());
                    return Some(Missing {
                        first: first.max(self.header.first_index),
                        last: index,
                        sum,
                    });
                }
            }
        }
        None
    }

    /// Adds exactly the blocks of `missing`.
    ///
    /// # Errors
    /// [`RebuildError::NotThose`]; nothing is added.
    pub fn give(&mut self, missing: Missing, bytes: &Bytes) -> Result<(), RebuildError> {
        let mut given: Vec<(BlockHeader, Bytes)> = Vec::new();
        let mut at = 0;
        for block in blocks(bytes) {
            let block = block.map_err(|_| RebuildError::NotThose)?;
            let header = *block.header();
            let follows = match given.last() {
                Some((last, _)) => {
                    header.index == last.index.next() && header.previous_sum == last.sum
                }
                None => header.index == missing.first,
            };
            if !follows || header.group != self.header.group {
                return Err(RebuildError::NotThose);
            }
            let size = block.bytes().len();
            given.push((header, bytes.slice(at..at + size)));
            at += size;
        }
        match given.last() {
            Some((last, _)) if (last.index, last.sum) == (missing.last, missing.sum) => {}
            _ => return Err(RebuildError::NotThose),
        }
        self.given_count += given.len() as u64;
        let given = given.into_iter();
        self.found.extend(given.map(|(header, bytes)| (header.index, bytes)));
        Ok(())
    }

    /// Derives a new head from a peer's header and `state`, once all blocks are present. The file
    /// starts at its original first block if `blocks_sum` is known, otherwise at the block that
    /// holds `start`. Returns the encoded state.
    ///
    /// # Errors
    /// [`RebuildError::Unchained`] if the blocks do not chain to that header or start too late.
    pub fn begin_anew(
        &mut self,
        state: SegmentState,
        start: Offset,
        blocks_sum: Option<u32>,
    ) -> Result<BytesMut, RebuildError> {
        assert_eq!(self.missing(), None, "no block is missing");
        let mut before = Base {
            index: Index(self.header.first_index.0 - 1),
            term: self.header.previous_term,
            sum: self.header.previous_sum,
            next_offset: self.header.first_offset,
        };
        let kept = match blocks_sum {
            Some(sum) => self.count_with(sum),
            None => {
                let others = self.verified.iter().skip(1);
                let others = others.take_while(|bytes| {
                    Block::check(bytes).is_ok_and(|block| !block.is_trimmed(start))
                });
                Some(1 + others.count())
            }
        };
        let is_chain = self.due == (before.index, before.sum) && !self.verified.is_empty();
        let kept = kept.filter(|_| is_chain);
        let kept = kept.ok_or(RebuildError::Unchained)?;
        let mut lead_in = LeadIn::new(state, before.index);
        for bytes in self.verified.drain(kept..).rev() {
            let block = Block::check(&bytes).expect("the block was validated");
            lead_in.pass(&block);
            before = base_of(block.header());
        }
        let first = self.verified.last().map(|bytes| header_of(bytes));
        let first = first.filter(|first| first.first_offset <= start);
        let first = first.ok_or(RebuildError::Unchained)?;
        let (mut header, mut state) = lead_in.head(&before, &first, &self.header, false);
        let size: usize = self.verified.iter().map(Bytes::len).sum();
        if u64::from(header.state.head_size) + size as u64 > self.end.data_size {
            // The state at a later block may be too large to fit.
            (header.state, state) = (StatePlace::NONE, BytesMut::new());
        }
        self.header = header;
        self.due = (before.index, before.sum);
        Ok(state)
    }

    /// The number of trailing blocks whose combined checksum is `wanted`.
    fn count_with(&self, wanted: u32) -> Option<usize> {
        let (mut sum, mut size) = (0, 0);
        let last = self.verified.iter().position(|bytes| {
            let own = header_of(bytes).sum.to_le_bytes();
            sum = joined(crc32c(&own), sum, size);
            size += own.len();
            sum == wanted
        });
        last.map(|last| last + 1)
    }

    /// Number of blocks supplied by other replicas.
    #[must_use]
    pub fn given_count(&self) -> u64 {
        self.given_count
    }

    /// Returns the new file. `state` is copied unchecked from the old head: no peer has it, and
    /// readers verify its checksum.
    ///
    /// # Errors
    /// [`RebuildError::Unchained`] or [`RebuildError::TooLarge`].
    pub fn finish(mut self, state: &[u8]) -> Result<BytesMut, RebuildError> {
        assert_eq!(self.missing(), None, "no block is missing");
        let header = self.header;
        let before = header.first_index.0 - 1;
        if self.due != (Index(before), header.previous_sum) {
            return Err(RebuildError::Unchained);
        }
        let head_size = header.state.head_size as usize;
        let data_size = usize::try_from(self.end.data_size).expect("a segment fits in memory");
        let mut file = BytesMut::with_capacity(data_size);
        for end in [header.state.copy_size(), head_size] {
            file.put_slice(&header.encode());
            file.put_slice(&state[..state.len().min(end - file.len())]);
            file.resize(end, 0);
        }
        let mut built = FooterBuilder::new(head_size as u64);
        let mut last: Option<BlockHeader> = None;
        let mut term = header.previous_term;
        for bytes in self.verified.iter().rev() {
            let block = header_of(bytes);
            let position = file.len() as u64;
            built.push(&entry_of(&block), block.index, position, term);
            file.put_slice(bytes);
            term = block.term;
            last = Some(block);
        }
        if file.len() > data_size {
            return Err(RebuildError::TooLarge);
        }
        file.resize(data_size, 0);
        if let (Some(sealed_at), Some(last)) = (self.end.sealed_at, last) {
            let (last, size) = (base_of(&last), self.end.data_size);
            let footer = built.footer(self.header, last, size, sealed_at);
            file.put_slice(&footer.encode());
        }
        Ok(file)
    }
}

/// The header of a block that was checked when it was found.
fn header_of(bytes: &[u8]) -> BlockHeader {
    *Block::check(bytes).expect("the block was validated").header()
}

pub(super) fn base_of(header: &BlockHeader) -> Base {
    Base {
        index: header.index,
        term: header.term,
        sum: header.sum,
        next_offset: header.next_offset(),
    }
}

pub(super) fn entry_of(header: &BlockHeader) -> Entry {
    Entry {
        term: header.term,
        size: header.size,
        sum: header.sum,
        place: Place::default(),
        first_offset: header.first_offset,
        record_count: header.record_count,
    }
}
