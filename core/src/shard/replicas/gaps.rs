//! The gaps that recovery found in a log. `repair` fills them.

use bytes::Bytes;

use crate::id::{Index, Lsn, Nanos, NodeId};
use crate::log::pieces::{Hole, Pieces};
use crate::shard::common::{BlockRange, FetchFailure};

/// The progress of the first gap.
#[derive(Clone, Debug)]
pub(crate) enum GapStage {
    Due(Nanos),
    /// With the blocks received so far.
    Fetching(Vec<Bytes>),
    /// Written to the journal, but not durable yet.
    Put,
    /// Skipped as trimmed, by the checkpoint at this LSN.
    Skipped(Lsn),
}

#[derive(Debug)]
pub(crate) struct Gaps {
    pub(crate) pieces: Pieces,
    pub(crate) first: Hole,
    pub(crate) stage: GapStage,
    /// The peers' answers to the last fetch.
    pub(crate) failures: Vec<(NodeId, FetchFailure)>,
}

impl Gaps {
    pub(crate) fn new(now: Nanos, pieces: Pieces) -> Option<Self> {
        let first = *pieces.holes().first()?;
        Some(Self { pieces, first, stage: GapStage::Due(now), failures: Vec::new() })
    }

    /// Whether this block is among those after a gap.
    pub(crate) fn keeps(&self, index: Index, sum: u32) -> bool {
        let entry = self.pieces.entry(index);
        entry.is_some_and(|entry| entry.sum == sum)
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        match self.stage {
            GapStage::Due(at) => Some(at),
            GapStage::Fetching(_) | GapStage::Put | GapStage::Skipped(_) => None,
        }
    }

    pub(crate) fn range(&self, first: Index, previous_sum: Option<u32>) -> BlockRange {
        BlockRange { first, last: self.first.last, previous_sum, sum: self.first.sum }
    }
}
