//! A group's block headers above its checkpoint, with holes where the disk lost blocks.
//!
//! ```text
//!   base ─▶ 5 ─▶ 6 ─▶ 7        ▒ 8  9 ▒        10 ─▶ 11        ▒ 12 ▒
//!           the prefix          a hole          an island       lost at the end
//! ```
//!
//! Blocks are added in write order. Each holds its predecessor's checksum, so a hole can be
//! verified as it is filled from its end. A block that does not chain to a later write was replaced
//! by a block that is now lost, and becomes a hole.

use std::collections::BTreeMap;

use crate::bugs::{self, Bug};
use crate::id::{Index, Lsn, Offset};
use crate::log::Place;
use crate::log::block::Block;
use crate::log::journal::checkpoint::Checkpoint;
use crate::log::journal::summary::End;
use crate::log::state::log_state::Change;
use crate::log::state::producer_table::{LoggedAppend, ProducerTable};
use crate::log::state::producers::Producers;
use crate::log::state::tail::{Base, Entry, Tail};
use crate::log::state::trims::Trims;

/// A range of missing blocks, after a present block or the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hole {
    /// First block missing.
    pub first: Index,
    /// Last block missing.
    pub last: Index,
    /// Checksum of the last.
    pub sum: u32,
}

#[derive(Clone, Debug)]
struct StoredBlock {
    entry: Entry,
    previous_sum: u32,
    commit: Index,
    notes: Vec<LoggedAppend>,
    /// The log's new start, if the block is a trim.
    trim: Option<Offset>,
    change: Option<Change>,
}

impl StoredBlock {
    fn new(block: &Block<'_>, place: Place) -> Self {
        let header = block.header();
        let entry = Entry {
            term: header.term,
            size: header.size,
            sum: header.sum,
            place,
            first_offset: header.first_offset,
            record_count: header.record_count,
        };
        let appends = block.appends().filter(|append| append.is_sequenced());
        let note = |append: crate::log::block::Append<'_>| {
            LoggedAppend::new(header.index, header.term, &append.header, append.first_offset)
        };
        Self {
            entry,
            previous_sum: header.previous_sum,
            commit: header.commit,
            notes: appends.map(note).collect(),
            trim: block.trim(),
            change: Change::of(block),
        }
    }
}

/// A group's blocks up to the first hole, and the state derived from them.
#[derive(Clone, Debug)]
pub struct Prefix {
    /// Their headers.
    pub tail: Tail,
    /// The highest commit index in these blocks.
    pub commit: Index,
    /// Producers as of the last one.
    pub producers: Producers,
    /// Where the log begins, and the trims that are not committed.
    pub trims: Trims,
}

/// The blocks of one group above its base.
#[derive(Clone, Debug, Default)]
pub struct Pieces {
    base: Base,
    /// Producers as of the base.
    table: ProducerTable,
    /// Where the log begins as of the base.
    start: Offset,
    /// Adjacent blocks are linked by checksum.
    list: BTreeMap<Index, StoredBlock>,
    /// Index and checksum of the log's last block, if it is missing.
    end: Option<(Index, u32)>,
    /// Blocks found by searching corrupt data. A client could have forged one inside a record, so
    /// each is used only if it matches a hole's checksum.
    unverified: Vec<(Index, StoredBlock)>,
}

impl Pieces {
    /// Adds the next block in write order. Returns false on a mismatch, which implies a loss.
    pub(in crate::log) fn put(&mut self, block: &Block<'_>, place: Place, is_copy: bool) -> bool {
        self.insert(block.header().index, StoredBlock::new(block, place), is_copy)
    }

    /// Keeps an unverified block as a candidate for filling a hole.
    pub(in crate::log) fn put_unverified(&mut self, block: &Block<'_>, place: Place) {
        self.unverified.push((block.header().index, StoredBlock::new(block, place)));
    }

    fn insert(&mut self, index: Index, stored: StoredBlock, is_copy: bool) -> bool {
        if index <= self.base.index {
            // Already in segments.
            return true;
        }
        let below = Index(index.0 - 1);
        if below == self.base.index && stored.previous_sum != self.base.sum {
            return false;
        }
        let mut fits = true;
        if is_copy {
            // A relocated copy truncates nothing. A mismatch means that its lost original did.
            let old = self.list.get(&index);
            fits &= old.is_none_or(|old| old.entry.sum == stored.entry.sum);
            let above = self.list.get(&index.next());
            if above.is_some_and(|above| above.previous_sum != stored.entry.sum) {
                self.cut(index.next());
                fits = false;
            }
            if self.end.is_some_and(|(end, _)| end <= index) {
                self.end = None;
            }
        } else {
            // Replay Raft's truncation on conflict (thesis 3.5).
            self.cut(index);
        }
        let is_other = |below: &StoredBlock| below.entry.sum != stored.previous_sum;
        if self.list.get(&below).is_some_and(is_other) {
            self.list.remove(&below);
            fits = false;
        }
        self.list.insert(index, stored);
        fits
    }

    fn cut(&mut self, from: Index) {
        self.list.split_off(&from);
        self.end = None;
    }

    /// Records that the next block in write order is lost.
    pub(in crate::log) fn lose(&mut self, index: Index, sum: u32, is_copy: bool) {
        let last = self.list.keys().next_back().copied();
        let last = last.max(self.end.map(|(index, _)| index));
        if index <= self.base.index || is_copy && last.is_some_and(|last| last >= index) {
            return;
        }
        if !is_copy {
            self.cut(index);
        }
        self.end = Some((index, sum));
    }

    /// Applies a summary entry of the damaged flush at `lsn`. Blocks not salvaged become holes.
    pub(in crate::log) fn end_at(&mut self, end: &End, lsn: Lsn) {
        if end.first == Index(0) {
            self.lose(end.last, end.sum, true);
            return;
        }
        if end.last <= self.base.index {
            return;
        }
        let last = self.list.get(&end.last);
        let is_here = last.is_some_and(|last| last.entry.sum == end.sum);
        // Drop the blocks that this flush replaced, but keep those salvaged from it.
        let from = if is_here { end.last.next() } else { end.first };
        let mut above = self.list.range(from..);
        let replaced = above.find(|(_, stored)| stored.entry.place.lsn != lsn);
        if let Some(from) = replaced.map(|(index, _)| *index) {
            self.cut(from);
        }
        self.end = (!is_here).then_some((end.last, end.sum));
    }

    /// Advances the base to a checkpoint. Returns false if the blocks contradict it.
    pub(in crate::log) fn rebase(&mut self, checkpoint: &Checkpoint) -> bool {
        let base = checkpoint.base();
        if base.index < self.base.index {
            return false;
        }
        if checkpoint.restores {
            self.cut(Index(0));
            self.unverified.clear();
        }
        let old = self.list.get(&base.index);
        let mut fits = old.is_none_or(|old| old.entry.sum == base.sum);
        self.list = self.list.split_off(&base.index.next());
        let above = self.list.get(&base.index.next());
        if above.is_some_and(|above| above.previous_sum != base.sum) {
            self.cut(base.index.next());
            fits = false;
        }
        self.end = self.end.filter(|(end, _)| *end > base.index);
        self.unverified.retain(|(index, _)| *index > base.index);
        self.base = base;
        self.table = checkpoint.producers.clone();
        self.start = checkpoint.start;
        fits
    }

    /// Fills holes with the unverified blocks whose checksums match.
    pub(in crate::log) fn resolve_unverified(&mut self) {
        loop {
            let holes = self.holes();
            let fills_hole = |(index, stored): &(Index, StoredBlock)| {
                let matches = |hole: &Hole| hole.last == *index && hole.sum == stored.entry.sum;
                holes.iter().any(matches)
            };
            let Some(at) = self.unverified.iter().position(fills_hole) else {
                self.unverified = Vec::new();
                return;
            };
            let (index, stored) = self.unverified.swap_remove(at);
            self.insert(index, stored, true);
        }
    }

    /// The holes, in index order.
    #[must_use]
    pub fn holes(&self) -> Vec<Hole> {
        let mut holes = Vec::new();
        let mut last = self.base.index;
        let links = self
            .list
            .iter()
            .map(|(index, stored)| (Index(index.0 - 1), stored.previous_sum, *index));
        let end = self.end.map(|(index, sum)| (index, sum, index));
        for (before, sum, index) in links.chain(end) {
            if before > last {
                holes.push(Hole { first: last.next(), last: before, sum });
            }
            last = index;
        }
        holes
    }

    /// Fills the end of a hole with consecutive blocks. Returns false, changing nothing, if they do
    /// not match.
    pub fn fill(&mut self, blocks: &[(Block<'_>, Place)]) -> bool {
        let (Some((first, _)), Some((last, _))) = (blocks.first(), blocks.last()) else {
            return false;
        };
        let is_hole = |hole: &Hole| {
            hole.last == last.header().index
                && hole.sum == last.header().sum
                && hole.first <= first.header().index
        };
        let is_chained = blocks.windows(2).all(|pair| {
            let (before, after) = (pair[0].0.header(), pair[1].0.header());
            after.index == before.index.next() && after.previous_sum == before.sum
        });
        let is_above = |hole: &Hole| is_hole(hole) && self.fits_base(first);
        if !is_chained || !self.holes().iter().any(is_above) {
            return false;
        }
        for (block, place) in blocks.iter().rev() {
            self.insert(block.header().index, StoredBlock::new(block, *place), true);
        }
        true
    }

    /// A copy rebased on `checkpoint`; `None` if the blocks contradict it.
    #[must_use]
    pub fn behind(&self, checkpoint: &Checkpoint) -> Option<Self> {
        let mut left = self.clone();
        left.rebase(checkpoint).then_some(left)
    }

    fn fits_base(&self, block: &Block<'_>) -> bool {
        block.header().index != self.base.index.next()
            || block.header().previous_sum == self.base.sum
    }

    /// Whether the log's last block is missing.
    #[must_use]
    pub fn ends_in_hole(&self) -> bool {
        self.end.is_some()
    }

    /// The block at `index`, if it is here.
    #[must_use]
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.list.get(&index).map(|stored| &stored.entry)
    }

    /// The lowest LSN of any block, including unverified ones.
    #[must_use]
    pub fn lowest(&self) -> Option<Lsn> {
        let unverified = self.unverified.iter().map(|(_, stored)| stored);
        let all = self.list.values().chain(unverified);
        all.map(|stored| stored.entry.place.lsn).min()
    }

    /// The blocks that are here, in order, each with its index.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (Index, &Entry)> {
        let list = self.list.iter();
        list.map(|(index, stored)| (*index, &stored.entry))
    }

    /// Updates a block's place if its index and checksum match.
    pub fn set_place(&mut self, index: Index, sum: u32, place: Place) {
        let stored = self.list.get_mut(&index);
        if let Some(stored) = stored.filter(|stored| stored.entry.sum == sum) {
            stored.entry.place = place;
        }
    }

    /// Treats the blocks below `lsn` as lost, because they will be overwritten.
    pub(in crate::log) fn forget_below(&mut self, lsn: Lsn) {
        let last = self.list.last_key_value();
        let end = last.map(|(index, stored)| (*index, stored.entry.sum));
        self.list.retain(|_, stored| stored.entry.place.lsn >= lsn);
        self.unverified.retain(|(_, stored)| stored.entry.place.lsn >= lsn);
        let is_left = |(index, _): &(Index, u32)| !self.list.contains_key(index);
        self.end = self.end.or(end.filter(is_left));
    }

    /// Whether every block is stored below `durable`.
    #[must_use]
    pub fn is_durable(&self, durable: Lsn) -> bool {
        let mut places = self.list.values().map(|stored| stored.entry.place);
        places.all(|place| place.lsn < durable)
    }

    /// The blocks up to the first hole.
    ///
    /// # Errors
    /// The index of a block that cannot follow its predecessor.
    pub fn prefix(&self) -> Result<Prefix, Index> {
        let mut commit = self.base.index;
        let mut tail = Tail::new(self.base);
        let mut producers = Producers::new(self.table.clone(), self.base.index);
        let mut trims = Trims::new(self.start);
        for (index, stored) in &self.list {
            if *index != tail.last_index().next() {
                break;
            }
            if stored.previous_sum != tail.last_sum() || !tail.accepts(&stored.entry) {
                return Err(*index);
            }
            tail.push_recovered(stored.entry);
            commit = commit.max(stored.commit);
            for note in stored.notes.iter().filter(|_| !bugs::is_on(Bug::ProducersNotReplayed)) {
                producers.push(*note);
            }
            if let Some(change) = &stored.change {
                producers.note_change(*index, change.clone());
            }
            if let Some(offset) = stored.trim {
                trims.note(*index, offset);
            }
        }
        producers.commit_through(commit);
        trims.commit_through(commit);
        Ok(Prefix { tail, commit, producers, trims })
    }
}
