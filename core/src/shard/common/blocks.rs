//! Identifies blocks by checksum, and validates blocks received from peers.

use std::fmt;

use bytes::Bytes;

use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, NodeId};
use crate::log::Base;
use crate::log::block::{BLOCK_HEADER_SIZE, Block, BlockHeader, blocks};
use crate::log::segment::SegmentHeader;

use crate::topology::Topology;

/// Identifies a block and, through the checksum chain, the whole log up to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockRef {
    pub(crate) index: Index,
    pub(crate) sum: u32,
}

impl Base {
    pub(crate) fn of(header: &BlockHeader) -> Self {
        Self {
            index: header.index,
            term: header.term,
            sum: header.sum,
            next_offset: header.next_offset(),
        }
    }

    /// The block before a segment's first.
    pub(crate) fn of_segment(header: &SegmentHeader) -> Self {
        Self {
            index: Index(header.first_index.0 - 1),
            term: header.previous_term,
            sum: header.previous_sum,
            next_offset: header.first_offset,
        }
    }

    pub(crate) fn link(&self) -> BlockRef {
        BlockRef { index: self.index, sum: self.sum }
    }
}

/// A range of blocks, identified by checksum. A range from index 0 asks where a peer's log starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockRange {
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// Checksum of the block before the first, if known.
    pub(crate) previous_sum: Option<u32>,
    /// Checksum of the last block.
    pub(crate) sum: u32,
}

impl BlockRange {
    pub(crate) fn through(last: BlockRef, first: Index, previous_sum: Option<u32>) -> Self {
        Self { first, last: last.index, previous_sum, sum: last.sum }
    }

    /// Validates a peer's reply, which must be a non-empty prefix of this range.
    pub(crate) fn validate<'a>(
        &self,
        group: GroupId,
        payload: &'a [u8],
        count: u32,
    ) -> Result<InlineVec<Block<'a>>, FetchFailure> {
        let before = Index(self.first.0 - 1);
        let blocks = check_blocks(payload, group, before, count).ok_or(FetchFailure::Invalid)?;
        let last = blocks.last().ok_or(FetchFailure::Invalid)?.header();
        if last.index > self.last {
            return Err(FetchFailure::Invalid);
        }
        // Valid blocks of a different history: the peer has other blocks at these indexes.
        let ends_differently = last.index == self.last && last.sum != self.sum;
        if ends_differently || !are_linked(&blocks, self.previous_sum) {
            return Err(FetchFailure::Absent);
        }
        Ok(blocks)
    }
}

/// Why a peer did not supply blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchFailure {
    /// Unreachable, or timed out.
    Silent,
    Busy,
    /// Its log is shorter, or has different blocks there.
    Absent,
    /// It had the blocks, and they are corrupt.
    Lost,
    Trimmed,
    /// Its reply was corrupt or not what was requested.
    Invalid,
}

impl fmt::Display for FetchFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Silent => "does not answer",
            Self::Busy => "is busy",
            Self::Absent => "does not have it",
            Self::Lost => "has lost it too",
            Self::Trimmed => "has trimmed it",
            Self::Invalid => "sent an invalid reply",
        })
    }
}

/// Whether the blocks form a checksum chain that starts at `before`.
pub(crate) fn are_linked(blocks: &[Block<'_>], before: Option<u32>) -> bool {
    let mut link = before;
    blocks.iter().all(|block| {
        let header = block.header();
        let is_linked = link.is_none_or(|sum| sum == header.previous_sum);
        link = Some(header.sum);
        is_linked
    })
}

/// The blocks of a payload, if there are `count`, all valid and consecutive after `prev_index`.
pub(crate) fn check_blocks(
    payload: &[u8],
    group: GroupId,
    prev_index: Index,
    count: u32,
) -> Option<InlineVec<Block<'_>>> {
    let count_max = payload.len() / BLOCK_HEADER_SIZE;
    let mut checked = InlineVec::with_capacity((count as usize).min(count_max));
    if prev_index.0 > u64::MAX - u64::from(count) - 1 && !bugs::is_on(Bug::PeerIndexUnchecked) {
        return None;
    }
    let mut expected = prev_index.next();
    for block in blocks(payload) {
        let block = block.ok()?;
        if block.header().group != group || block.header().index != expected {
            return None;
        }
        expected = expected.next();
        checked.push(block);
    }
    (checked.len() == count as usize).then_some(checked)
}

/// The blocks in buffers that have been validated.
pub(crate) fn valid_blocks(buffers: &[Bytes]) -> impl Iterator<Item = Block<'_>> {
    let all = buffers.iter().flat_map(|buffer| blocks(buffer));
    all.map(|block| block.expect("the blocks were validated"))
}

/// Like [`valid_blocks`], without computing their checksums again.
pub(crate) fn trusted_blocks(buffers: &[Bytes]) -> impl Iterator<Item = Block<'_>> {
    buffers.iter().flat_map(|buffer| {
        let mut rest = &buffer[..];
        std::iter::from_fn(move || {
            let block = (!rest.is_empty()).then(|| Block::verified_before(rest))?;
            let block = block.expect("the blocks were validated");
            rest = &rest[block.header().size as usize..];
            Some(block)
        })
    })
}

/// Each peer's failure, as clauses to append to an alarm.
pub(crate) fn describe_failures(
    topology: &Topology,
    failures: &[(NodeId, FetchFailure)],
) -> String {
    let clause = |(node, failure): &(NodeId, FetchFailure)| {
        format!("; {} {failure}", topology.name_of(*node))
    };
    failures.iter().map(clause).collect()
}

/// Whether every source has failed for a reason that `is_final` accepts.
pub(crate) fn have_all_failed(
    mut sources: impl Iterator<Item = NodeId>,
    failures: &[(NodeId, FetchFailure)],
    is_final: impl Fn(&FetchFailure) -> bool,
) -> bool {
    let has_failed = |peer| failures.iter().any(|(node, why)| *node == peer && is_final(why));
    sources.all(has_failed)
}
