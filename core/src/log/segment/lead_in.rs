//! Reconstructs the lost head of a trimmed log's first segment.
//!
//! Segment boundaries differ between replicas, so this starts from the state in a peer's segment
//! head and replays blocks up to the local boundary.

use bytes::BytesMut;

use super::{SegmentHeader, SegmentState, StatePlace};
use crate::id::{Index, NodeId};
use crate::log::block::{Block, BlockHeader};
use crate::log::state::producers::Producers;
use crate::log::state::tail::Base;

/// A log's state after the last replayed block.
#[derive(Debug)]
pub struct LeadIn {
    producers: Producers,
    voters: Vec<NodeId>,
}

impl LeadIn {
    /// Starts from a segment head's state, which is as of index `before`.
    #[must_use]
    pub fn new(state: SegmentState, before: Index) -> Self {
        Self { producers: Producers::new(state.producers, before), voters: state.voters }
    }

    /// Replays the next committed block.
    pub fn pass(&mut self, block: &Block<'_>) {
        self.producers.note_block(block);
        self.producers.settle_through(block.header().index);
    }

    /// Builds the head of a segment that starts with `first`. `before` is the last replayed block,
    /// and `header` supplies the other fields. The state is left unknown if `omit_state` is set or
    /// the peer's state, which is unverified, is newer than `before`.
    #[must_use]
    pub fn head(
        mut self,
        before: &Base,
        first: &BlockHeader,
        header: &SegmentHeader,
        omit_state: bool,
    ) -> (SegmentHeader, BytesMut) {
        let before =
            Base { term: before.term.min(first.term), next_offset: first.first_offset, ..*before };
        let producers = self.producers.snapshot_at(before.index);
        let (state, bytes) = if omit_state || !producers.is_as_of(before.index, before.term) {
            (StatePlace::NONE, BytesMut::new())
        } else {
            SegmentState::new(&self.voters, producers).encode(before.index, before.term)
        };
        let header = SegmentHeader {
            first_index: before.index.next(),
            first_offset: before.next_offset,
            previous_term: before.term,
            previous_sum: before.sum,
            state,
            ..*header
        };
        (header, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, GroupId, Offset, ProducerId, Sequence, Term};
    use crate::log::block::{AppendHeader, BlockKind};

    /// Builds a head from a state in `term`, followed by a block in term 3.
    fn head_after(term: Term) -> SegmentHeader {
        let mut producers = Producers::default();
        let append = AppendHeader {
            payload_sum: 0,
            payload_size: 8,
            producer: ProducerId(7),
            sequence: Sequence(0),
            epoch: Epoch(1),
            record_count: 1,
        };
        producers.note(Index(1), term, &append, Offset(0));
        let voters = vec![NodeId(1)];
        let producers = producers.snapshot_at(Index(1));
        let (state, _) = SegmentState { voters: voters.clone(), producers: producers.clone() }
            .encode(Index(1), term);
        let header = SegmentHeader {
            cluster: crate::id::ClusterId(1),
            node_tag: 2,
            group: GroupId(3),
            segment: 4,
            first_index: Index(2),
            first_offset: Offset(1),
            previous_term: term,
            previous_sum: 5,
            previous_size: 0,
            made_at: crate::id::UnixSeconds(0),
            state,
        };
        let first = BlockHeader {
            size: 64,
            kind: BlockKind::NoOp,
            sum: 6,
            group: GroupId(3),
            index: Index(2),
            term: Term(3),
            first_offset: Offset(1),
            record_count: 0,
            append_count: 0,
            previous_sum: 5,
            commit: Index(1),
        };
        let before = Base { index: Index(1), term, sum: 5, next_offset: Offset(9) };
        let lead_in = LeadIn::new(SegmentState { voters, producers }, Index(1));
        lead_in.head(&before, &first, &header, false).0
    }

    #[test]
    fn a_state_newer_than_the_blocks_is_dropped() {
        let begun = head_after(Term(3));
        assert_eq!((begun.previous_term, begun.first_offset), (Term(3), Offset(1)));
        assert!(begun.state.is_known());
        let begun = head_after(Term(1 << 40));
        assert_eq!((begun.previous_term, begun.first_offset), (Term(3), Offset(1)));
        assert!(!begun.state.is_known());
    }
}
