//! Proves which blocks found in a corrupt segment belong to the log.
//!
//! After a corrupt region, a scan may find a client's record that imitates a block. Such a record
//! can claim any index and predecessor, but no real block names its checksum. The proof therefore
//! runs backwards from the segment's known last block, through local spans and fetched blocks.
//! Below a range that all replicas have lost, it resumes at a block that is trusted by its position
//! or that a peer has too.

use std::collections::VecDeque;

use crate::id::{Index, Offset, Term};
use crate::log::Base;
use crate::log::block::BlockHeader;
use crate::shard::common::{BlockRange, BlockRef};

/// A client can fill a block with thousands of imitations. Spans beyond this are fetched instead.
const SPAN_COUNT_MAX: usize = 1024;

/// Blocks that are adjacent in a file and form a checksum chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) position: u64,
    /// The predecessor that the first block claims.
    pub(super) before: BlockRef,
    pub(super) first_offset: Offset,
    pub(super) last: BlockRef,
}

impl Span {
    pub(super) fn of(position: u64, header: &BlockHeader) -> Self {
        Self {
            position,
            before: BlockRef { index: Index(header.index.0 - 1), sum: header.previous_sum },
            first_offset: header.first_offset,
            last: BlockRef { index: header.index, sum: header.sum },
        }
    }

    /// The block before the first. Its term is unknown, and given as 0.
    pub(super) fn base(&self) -> Base {
        Base {
            index: self.before.index,
            term: Term(0),
            sum: self.before.sum,
            next_offset: self.first_offset,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Own(Span),
    LostRange(LostRange),
}

impl Piece {
    pub(super) fn before(&self) -> BlockRef {
        match self {
            Self::Own(span) => span.before,
            Self::LostRange(lost) => lost.before,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// Every block is found, fetched or lost on all replicas.
    Whole,
    /// These blocks must be fetched.
    Missing { first: Index, last: BlockRef, previous_sum: Option<u32> },
}

#[derive(Debug)]
pub(super) struct Chain {
    /// The block before the segment's first.
    begin: BlockRef,
    /// The next block to prove. All after it are proven.
    due: BlockRef,
    /// The offset after `due`, if known.
    next_offset: Option<Offset>,
    found: VecDeque<Span>,
    /// A span was dropped for the limit.
    pub(super) has_forgotten: bool,
    /// Last piece first.
    proven: Vec<Piece>,
}

impl Chain {
    pub(super) fn new(begin: BlockRef, end: BlockRef) -> Self {
        Self {
            begin,
            due: end,
            next_offset: None,
            found: VecDeque::new(),
            has_forgotten: false,
            proven: Vec::new(),
        }
    }

    pub(super) fn begin(&self) -> BlockRef {
        self.begin
    }

    pub(super) fn is_first(&self, index: Index) -> bool {
        index == self.begin.index.next()
    }

    pub(super) fn push(&mut self, span: Span) {
        // The first span is usually the valid start of the file.
        if self.found.len() == SPAN_COUNT_MAX {
            self.found.remove(1);
            self.has_forgotten = true;
        }
        self.found.push_back(span);
    }

    /// Extends the proof as far as the known blocks allow.
    pub(super) fn prove(&mut self) -> Proof {
        loop {
            if self.due == self.begin {
                return Proof::Whole;
            }
            let (begin, due) = (self.begin, self.due);
            let may_be = |span: &Span| {
                let is_within = span.before.index > begin.index || span.before == begin;
                is_within && (span.last.index < due.index || span.last == due)
            };
            self.found.retain(may_be);
            let last = self.found.iter().max_by_key(|span| span.last.index);
            match last.copied() {
                Some(last) if last.last == due => {
                    self.due = last.before;
                    self.next_offset = Some(last.first_offset);
                    self.proven.push(Piece::Own(last));
                }
                Some(last) => {
                    return Proof::Missing {
                        first: last.last.index.next(),
                        last: due,
                        previous_sum: None,
                    };
                }
                None => {
                    return Proof::Missing {
                        first: begin.index.next(),
                        last: due,
                        previous_sum: Some(begin.sum),
                    };
                }
            }
        }
    }

    /// Peers have supplied the missing blocks, which follow `before`.
    pub(super) fn on_fetched(&mut self, before: BlockRef, first_offset: Option<Offset>) {
        assert!(before.index < self.due.index && before.index >= self.begin.index);
        (self.due, self.next_offset) = (before, first_offset);
    }

    pub(super) fn due(&self) -> Option<Base> {
        let next_offset = self.next_offset?;
        Some(Base { index: self.due.index, term: Term(0), sum: self.due.sum, next_offset })
    }

    pub(super) fn is_due(&self, last: BlockRef) -> bool {
        self.due == last
    }

    /// No replica has these blocks. All after them are proven.
    pub(super) fn on_lost(&mut self, lost: LostRange) {
        let (before, last) = (lost.before.index, lost.last.index);
        assert!(before < last && last <= self.due.index && before >= self.begin.index);
        (self.due, self.next_offset) = (lost.before, None);
        self.proven.push(Piece::LostRange(lost));
    }

    /// The block before `first`, and whether it is trusted. Only the segment's predecessor and
    /// `sure` are.
    pub(super) fn below(&self, first: Index, sure: Option<BlockRef>) -> Option<(BlockRef, bool)> {
        if first == self.begin.index.next() {
            return Some((self.begin, true));
        }
        let mut found = self.found.iter();
        let below = found.find(|span| span.last.index.next() == first)?;
        Some((below.last, sure == Some(below.last)))
    }

    pub(super) fn proven(&self) -> &[Piece] {
        &self.proven
    }
}

/// Blocks that no replica has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LostRange {
    pub(super) before: BlockRef,
    pub(super) last: Base,
}

impl LostRange {
    pub(super) fn range(&self) -> BlockRange {
        let first = self.before.index.next();
        BlockRange::through(self.last.link(), first, Some(self.before.sum))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A real block's checksum is derived from its index.
    pub(in super::super) fn link(index: u64) -> BlockRef {
        BlockRef { index: Index(index), sum: index as u32 }
    }

    pub(in super::super) fn before(index: u64) -> Base {
        Base {
            index: Index(index),
            term: Term(0),
            sum: index as u32,
            next_offset: Offset(index * 10 + 10),
        }
    }

    fn own(position: u64, first: u64, last: u64) -> Span {
        Span {
            position,
            before: link(first - 1),
            first_offset: Offset(first * 10),
            last: link(last),
        }
    }

    /// An imitation that names a real predecessor.
    fn forged(position: u64, first: u64, last: u64) -> Span {
        Span { last: BlockRef { index: Index(last), sum: 666 }, ..own(position, first, last) }
    }

    fn range(first: u64, last: u64, previous_sum: Option<u32>) -> Proof {
        Proof::Missing { first: Index(first), last: link(last), previous_sum }
    }

    fn own_of(chain: &Chain) -> Vec<Span> {
        let pieces = chain.proven().iter();
        let own = |piece: &Piece| match piece {
            Piece::Own(span) => *span,
            Piece::LostRange(lost) => panic!("{lost:?}"),
        };
        pieces.map(own).collect()
    }

    /// Supplies all missing blocks, and returns what was requested and proven.
    fn proven(found: &[Span]) -> (Vec<(u64, u64)>, Vec<Span>) {
        let mut chain = Chain::new(link(4), link(20));
        found.iter().for_each(|span| chain.push(*span));
        let mut requested = Vec::new();
        loop {
            match chain.prove() {
                Proof::Whole => return (requested, own_of(&chain)),
                Proof::Missing { first, last, .. } => {
                    requested.push((first.0, last.index.0));
                    chain.on_fetched(link(first.0 - 1), None);
                }
            }
        }
    }

    #[test]
    fn spans_count_once_they_link_to_the_end() {
        let (head, middle, tail) = (own(0, 5, 8), own(90, 11, 14), own(200, 16, 20));
        assert_eq!(proven(&[own(0, 5, 20)]), (vec![], vec![own(0, 5, 20)]));
        assert_eq!(proven(&[]), (vec![(5, 20)], vec![]));
        assert_eq!(proven(&[head, tail]), (vec![(9, 15)], vec![tail, head]));
        let all = (vec![(15, 15), (9, 10)], vec![tail, middle, head]);
        assert_eq!(proven(&[head, middle, tail]), all);
        assert_eq!(proven(&[tail, middle, head]), all);
    }

    #[test]
    fn imitations_are_not_proven() {
        let (head, tail) = (own(0, 5, 8), own(200, 10, 20));
        let honest = (vec![(9, 9)], vec![tail, head]);
        assert_eq!(proven(&[head, tail]), honest);
        for first in 5..=20 {
            for last in first..=20 {
                let found = [head, forged(50, first, last), tail];
                assert_eq!(proven(&found), honest, "{first} to {last}");
                let (requested, proven) = proven(&[head, forged(50, first, last)]);
                assert_eq!(proven, [head], "{first} to {last}");
                let count = requested.iter().map(|(first, last)| last + 1 - first).sum::<u64>();
                assert_eq!(count, 12, "{requested:?}");
            }
        }
        // An imitation in place of the first block.
        assert_eq!(proven(&[forged(0, 5, 20)]).1, []);
        assert_eq!(proven(&[forged(0, 5, 8), tail]).1, [tail]);
    }

    #[test]
    fn unavailable_blocks_stop_the_proof() {
        let mut chain = Chain::new(link(4), link(20));
        for span in [own(0, 5, 8), forged(50, 9, 12), own(90, 14, 16), own(200, 18, 20)] {
            chain.push(span);
        }
        for _ in 0..2 {
            assert_eq!(chain.prove(), range(17, 17, None));
            assert_eq!(own_of(&chain), [own(200, 18, 20)]);
        }
        chain.on_fetched(link(16), None);
        assert_eq!(chain.prove(), range(13, 13, None));
        let mut chain = Chain::new(link(4), link(20));
        assert_eq!(chain.prove(), range(5, 20, Some(4)));
        chain.on_fetched(link(4), None);
        assert_eq!(chain.prove(), Proof::Whole);
    }

    #[test]
    fn blocks_lost_everywhere_are_skipped() {
        let lost = |first: u64, last| LostRange { before: link(first - 1), last: before(last) };
        let mut chain = Chain::new(link(4), link(20));
        let (head, tail) = (own(64, 5, 8), own(200, 16, 20));
        for span in [head, own(90, 11, 12), tail] {
            chain.push(span);
        }
        assert_eq!(chain.prove(), range(13, 15, None));
        assert_eq!(chain.below(Index(13), Some(link(8))), Some((link(12), false)));
        assert_eq!(chain.due(), Some(before(15)));
        chain.on_lost(lost(13, 14));
        assert_eq!(chain.prove(), range(9, 10, None));
        assert_eq!(chain.below(Index(9), Some(link(8))), Some((link(8), true)));
        chain.on_lost(lost(9, 10));
        assert_eq!(chain.prove(), Proof::Whole);
        let pieces = [
            Piece::Own(tail),
            Piece::LostRange(lost(13, 14)),
            Piece::Own(own(90, 11, 12)),
            Piece::LostRange(lost(9, 10)),
            Piece::Own(head),
        ];
        assert_eq!(chain.proven(), pieces);
        // Several peers together supplied the blocks before it.
        let mut chain = Chain::new(link(4), link(20));
        chain.push(head);
        chain.on_lost(lost(12, 20));
        chain.on_fetched(link(8), None);
        assert_eq!(chain.prove(), Proof::Whole);
        let mut chain = Chain::new(link(4), link(20));
        chain.push(own(90, 6, 20));
        assert_eq!(chain.prove(), range(5, 5, Some(4)));
        assert_eq!(chain.below(Index(5), None), Some((link(4), true)));
    }

    #[test]
    fn many_forged_spans_evict_neither_the_first_nor_the_last_span() {
        let mut chain = Chain::new(link(4), link(20));
        chain.push(own(0, 5, 8));
        for position in 0..10_000 {
            chain.push(forged(position, 10, 10));
        }
        chain.push(own(200, 10, 20));
        assert_eq!(chain.found.len(), SPAN_COUNT_MAX);
        assert_eq!(chain.prove(), range(9, 9, None));
        chain.on_fetched(link(8), None);
        assert_eq!(chain.prove(), Proof::Whole);
    }
}
