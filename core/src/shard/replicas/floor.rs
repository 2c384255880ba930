//! Tracks the oldest journal LSN that a group requires, without scanning its tail each time.

use crate::id::{Index, Lsn};
use crate::log::Tail;

#[derive(Debug)]
pub(crate) struct JournalFloor {
    /// Blocks through this index may have been relocated. Above it, LSNs ascend.
    relocated: Index,
    /// The cached lowest LSN above a covered index.
    known: Option<(Index, Lsn)>,
    /// The last result.
    floor: Lsn,
    truncation: Option<Truncation>,
}

/// Recovery would still find truncated blocks, so the blocks before them must stay, or it would see
/// a gap. That ends when the next block or snapshot is durable. It must not end earlier: a crash
/// can leave just a later flush's header, which records what was reclaimed.
#[derive(Clone, Copy, Debug)]
struct Truncation {
    floor: Lsn,
    /// The flush that replaces the truncated blocks.
    put: Option<Lsn>,
}

impl JournalFloor {
    pub(super) fn recovered(tail: &Tail) -> Self {
        Self { relocated: tail.last_index(), known: None, floor: Lsn(0), truncation: None }
    }

    /// A snapshot in the flush at `lsn` replaces the log.
    pub(crate) fn reset(&mut self, tail: &Tail, lsn: Lsn) {
        self.on_truncated(tail.base().index.next());
        self.relocated = tail.last_index();
        self.on_put(lsn);
    }

    /// The oldest required LSN. A durable checkpoint covers the blocks through `covered`.
    pub(super) fn from(&mut self, tail: &Tail, covered: Index, durable: Lsn) -> Lsn {
        let lowest = self.lowest(tail, covered).unwrap_or(durable).min(durable);
        self.truncation.take_if(|truncation| truncation.put.is_some_and(|put| put < durable));
        self.floor = self.truncation.map_or(lowest, |truncation| truncation.floor.min(lowest));
        self.floor
    }

    fn lowest(&mut self, tail: &Tail, covered: Index) -> Option<Lsn> {
        let first = covered.max(tail.base().index).next();
        let place = |index: u64| tail.entry(Index(index)).map(|entry| entry.place.lsn);
        if self.relocated < first {
            return place(first.0);
        }
        if let Some((at, lsn)) = self.known
            && at == covered
        {
            return Some(lsn);
        }
        // Of the blocks never relocated, the first has the lowest LSN.
        let lowest = (first.0..=self.relocated.0 + 1).filter_map(place).min();
        self.known = lowest.map(|lsn| (covered, lsn));
        lowest
    }

    pub(crate) fn floor(&self) -> Lsn {
        self.floor
    }

    /// Whether recovery would still find truncated or abandoned blocks.
    pub(super) fn has_stale_blocks(&self) -> bool {
        self.truncation.is_some_and(|truncation| truncation.put.is_none())
    }

    /// The blocks after a gap were dropped. The loss flags explain the gap, so nothing is retained.
    pub(super) fn on_abandoned(&mut self) {
        self.truncation.get_or_insert(Truncation { floor: Lsn(u64::MAX), put: None });
    }

    pub(super) fn on_relocated(&mut self, index: Index) {
        self.relocated = self.relocated.max(index);
        self.known = None;
    }

    pub(super) fn on_truncated(&mut self, from: Index) {
        self.relocated = self.relocated.min(Index(from.0 - 1));
        self.known = None;
        let floor =
            self.truncation.map_or(self.floor, |truncation| truncation.floor.min(self.floor));
        self.truncation = Some(Truncation { floor, put: None });
    }

    /// A block was added to the flush at `lsn`.
    pub(crate) fn on_put(&mut self, lsn: Lsn) {
        if let Some(truncation) = &mut self.truncation {
            truncation.put.get_or_insert(lsn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Offset, Term};
    use crate::log::{Base, Entry, Place};

    const DURABLE: Lsn = Lsn(1 << 20);

    fn place(lsn: u64) -> Place {
        Place { lsn: Lsn(lsn), offset: 64 }
    }

    fn tail(lsns: &[u64]) -> Tail {
        let mut tail = Tail::new(Base::default());
        for lsn in lsns {
            tail.push(Entry {
                term: Term(1),
                size: 64,
                sum: 0,
                place: place(*lsn),
                first_offset: Offset(0),
                record_count: 0,
            });
        }
        tail
    }

    #[test]
    fn the_lowest_lsn_is_found_after_relocation() {
        let mut tail = tail(&[4096, 8192, 12_288, 16_384]);
        let mut floor = JournalFloor::recovered(&tail);
        assert_eq!(floor.from(&tail, Index(0), DURABLE), Lsn(4096));
        for (index, lsn, lowest) in [(1, 20_480, 8192), (2, 24_576, 12_288), (3, 28_672, 16_384)] {
            tail.set_place(Index(index), place(lsn));
            floor.on_relocated(Index(index));
            assert_eq!(floor.from(&tail, Index(0), DURABLE), Lsn(lowest));
        }
        assert_eq!(floor.from(&tail, Index(4), DURABLE), DURABLE);
        assert_eq!(floor.from(&tail, Index(2), DURABLE), Lsn(16_384));
    }

    #[test]
    fn a_truncation_holds_the_floor_until_it_is_overwritten() {
        let mut tail = tail(&[4096, 8192]);
        let mut floor = JournalFloor::recovered(&tail);
        assert_eq!(floor.from(&tail, Index(0), DURABLE), Lsn(4096));
        tail.truncate_from(Index(1));
        floor.on_truncated(Index(1));
        // Reclaiming the first block's file now would show recovery a gap.
        assert_eq!(floor.from(&tail, Index(0), DURABLE), Lsn(4096));
        floor.on_put(DURABLE);
        assert_eq!(floor.from(&tail, Index(0), DURABLE), Lsn(4096));
        let later = Lsn(DURABLE.0 + 4096);
        assert_eq!(floor.from(&tail, Index(0), later), later);
    }

    #[test]
    fn a_snapshot_holds_the_floor_until_it_is_durable() {
        let old = tail(&[4096, 8192]);
        let mut floor = JournalFloor::recovered(&old);
        assert_eq!(floor.from(&old, Index(0), DURABLE), Lsn(4096));
        let new = Tail::new(Base { index: Index(9), ..Base::default() });
        floor.reset(&new, DURABLE);
        // A crash may still lose the checkpoint.
        assert_eq!(floor.from(&new, Index(9), DURABLE), Lsn(4096));
        let later = Lsn(DURABLE.0 + 4096);
        assert_eq!(floor.from(&new, Index(9), later), later);
    }
}
