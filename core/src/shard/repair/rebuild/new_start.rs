//! Computes the head of a rebuilt first segment that starts at a later block.
//!
//! The new file begins with the block that holds the log's start. No replica stores the log's state
//! at exactly that block, so it is replayed from a peer's snapshot through the blocks in between.
//! The snapshot is trusted only if the next block links to it.

use bytes::BytesMut;

use crate::id::{Index, Offset};
use crate::log::Base;
use crate::log::block::{Block, BlockHeader};
use crate::log::lead_in::LeadIn;
use crate::log::segment::SegmentHeader;
use crate::shard::transfer::Snapshot;

#[derive(Debug)]
pub(super) struct NewStart {
    lead_in: LeadIn,
    start: Offset,
    /// The segment's last block, which is kept wherever the start is.
    last: Index,
    /// The state does not fit in the file.
    omits_state: bool,
}

impl NewStart {
    pub(super) fn new(from: Snapshot, start: Offset, last: Index, omits_state: bool) -> Self {
        Self { lead_in: LeadIn::new(from.state, from.before.index), start, last, omits_state }
    }

    /// Replays a trimmed block. Returns false for the first block to keep.
    pub(super) fn pass(&mut self, block: &Block<'_>) -> bool {
        if !block.is_trimmed(self.start) || block.header().index == self.last {
            return false;
        }
        self.lead_in.pass(block);
        true
    }

    /// The head of a file that begins with `first`. Other fields come from `header`.
    pub(super) fn head(
        self,
        before: &Base,
        first: &BlockHeader,
        header: &SegmentHeader,
    ) -> (SegmentHeader, BytesMut) {
        self.lead_in.head(before, first, header, self.omits_state)
    }
}
