//! A log's start offset and its uncommitted trims.
//!
//! A trim is an ordinary block, so all replicas apply it at the same index and a truncated trim has
//! no effect. Files are deleted later, based on the start.

use std::collections::VecDeque;

use crate::id::{Index, Offset};
use crate::log::block::Block;

/// A log's start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trims {
    /// The start as of the commit index. Never decreases.
    start: Offset,
    /// Trims above the commit index, in index order.
    pending: VecDeque<(Index, Offset)>,
}

impl Trims {
    /// Creates the state of a log that begins at `start`.
    #[must_use]
    pub fn new(start: Offset) -> Self {
        Self { start, pending: VecDeque::new() }
    }

    /// The first offset that is served.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.start
    }

    /// The start once all pending trims commit.
    #[must_use]
    pub fn latest(&self) -> Offset {
        let pending = self.pending.iter().map(|(_, offset)| *offset);
        pending.chain([self.start]).max().expect("the list includes the start")
    }

    /// Records a trim to `offset` at `index`. Call in log order.
    pub fn note(&mut self, index: Index, offset: Offset) {
        if let Some((last, _)) = self.pending.back() {
            assert!(*last < index, "trims are noted in log order");
        }
        self.pending.push_back((index, offset));
    }

    /// As [`Trims::note`], if the block is a trim.
    pub fn note_block(&mut self, block: &Block<'_>) {
        if let Some(offset) = block.trim() {
            self.note(block.header().index, offset);
        }
    }

    /// Applies a committed trim whose block this replica does not have yet.
    pub(crate) fn raise(&mut self, start: Offset) {
        self.start = self.start.max(start);
    }

    /// Forgets the trims at `index` and above.
    pub fn truncate_from(&mut self, index: Index) {
        while self.pending.pop_back_if(|(at, _)| *at >= index).is_some() {}
    }

    /// Applies the trims through `index`. Returns whether the start moved.
    pub fn commit_through(&mut self, index: Index) -> bool {
        let before = self.start;
        while let Some((_, offset)) = self.pending.pop_front_if(|(at, _)| *at <= index) {
            self.start = self.start.max(offset);
        }
        self.start > before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_committed_trims_advance_the_start() {
        let mut trims = Trims::new(Offset(5));
        for (index, offset) in [(3, 10), (5, 8), (9, 40), (12, 90)] {
            trims.note(Index(index), Offset(offset));
        }
        assert_eq!((trims.start(), trims.latest()), (Offset(5), Offset(90)));
        assert!(!trims.commit_through(Index(2)));
        assert!(trims.commit_through(Index(3)));
        // A trim below the start has no effect.
        assert!(!trims.commit_through(Index(5)));
        assert_eq!(trims.start(), Offset(10));
        trims.truncate_from(Index(9));
        assert!(!trims.commit_through(Index(20)));
        assert_eq!((trims.start(), trims.latest()), (Offset(10), Offset(10)));
    }
}
