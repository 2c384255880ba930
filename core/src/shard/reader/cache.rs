//! The read cache: committed, verified blocks that all of a shard's clients share.
//!
//! As in 2Q, there are two FIFO queues, and what a scan reads passes through only one of them. The
//! origin of a piece decides its queue, and a hit never promotes it: several consumers of one scan
//! would look like reuse. The larger queue is evicted from, so each can keep half of the cache.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};
use std::ops::{Bound, RangeInclusive};

use super::piece::{Piece, Reply};
use crate::id::{Index, Offset};
use crate::shard::common::Slot;

/// What a piece is charged for its entries here, its reference count and the allocator's headers.
const PIECE_OVERHEAD: usize = 448;

/// Bounds the time that it takes to drop a log's pieces.
const PIECE_COUNT_MAX: usize = 1 << 16;

/// Bytes freed per turn after a deletion or a lower limit. Freeing gigabytes would stall the shard.
const RELEASE_SIZE_MAX: usize = 8 << 20;

/// Where a piece was read from, which selects its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    /// The write cache or the journal, by a consumer near the end of its log.
    Recent,
    Segment,
}

/// A piece's log, end offset and last block. No piece contains another, so this also orders their starts.
type Key = (Slot, Offset, Index);

#[derive(Debug)]
struct Entry {
    piece: Piece,
    tier: Tier,
    /// Its position in its queue.
    number: u64,
    /// It was read ahead, and no fetch has reached it yet.
    is_unread: bool,
}

impl Entry {
    fn charge(&self) -> usize {
        self.piece.memory_size + PIECE_OVERHEAD
    }
}

#[derive(Debug, Default)]
struct Queue {
    keys: BTreeMap<u64, Key>,
    size: usize,
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: BTreeMap<Key, Entry>,
    /// By tier.
    queues: [Queue; 2],
    last_number: u64,
    /// Entries that are no longer served, and wait to be freed.
    dropped: Vec<Entry>,
    /// The charge of all entries, including the dropped ones.
    size: usize,
    unread_size: usize,
    /// What pieces of segments may take beyond those that are unread or were needed twice. New memory costs page
    /// faults, and a single scan gains nothing from it.
    pub(super) scan_size: usize,
    /// The configured limit, and the one in force, which falls to it gradually.
    target: usize,
    limit: usize,
    evicted_size: u64,
    /// For each log, the lowest and the highest end of its evicted pieces of segments.
    evicted: BTreeMap<Slot, (Offset, Offset)>,
    /// The bytes within those ranges that were read again.
    reread_size: usize,
}

/// The keys of a log's pieces that end after an offset and a block.
fn after(slot: Slot, offset: Offset, index: Index) -> (Bound<Key>, Bound<Key>) {
    let last = (slot, Offset(u64::MAX), Index(u64::MAX));
    (Excluded((slot, offset, index)), Included(last))
}

/// The keys of a log's pieces that end at or before an offset.
fn through(slot: Slot, end: Offset) -> RangeInclusive<Key> {
    (slot, Offset(0), Index(0))..=(slot, end, Index(u64::MAX))
}

impl Cache {
    pub(super) fn set_limit(&mut self, limit: usize) {
        (self.target, self.limit) = (limit, limit.max(self.size));
    }

    pub(super) fn target(&self) -> usize {
        self.target
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn unread_size(&self) -> usize {
        self.unread_size
    }

    pub(super) fn evicted_size(&self) -> u64 {
        self.evicted_size
    }

    /// The piece that holds an offset.
    pub(super) fn find(&self, slot: Slot, offset: Offset) -> Option<&Piece> {
        let mut later = self.entries.range(after(slot, offset, Index(u64::MAX)));
        let piece = &later.next()?.1.piece;
        (piece.start <= offset).then_some(piece)
    }

    /// Adds cached blocks to a reply, up to the first that is missing. Returns the first block of the next
    /// piece after that one.
    pub(super) fn extend(&mut self, slot: Slot, reply: &mut Reply) -> Option<Index> {
        let last = reply.last().unwrap_or(Index(u64::MAX));
        for (_, entry) in self.entries.range_mut(after(slot, reply.end(), last)) {
            if !reply.take(&entry.piece) {
                return Some(entry.piece.first);
            }
            if std::mem::take(&mut entry.is_unread) {
                self.unread_size -= entry.charge();
                reply.has_met_read_ahead = true;
            }
        }
        None
    }

    /// Adds a piece, even beyond the limit. Call `evict` once the waiting fetches have taken it.
    pub(super) fn insert(&mut self, slot: Slot, piece: Piece, tier: Tier, is_unread: bool) {
        let key = (slot, piece.end, piece.last);
        let next = self.entries.range(key..).next();
        if next.is_some_and(|(next, it)| next.0 == slot && it.piece.first <= piece.first) {
            return;
        }
        while let Some((&inner, it)) = self.entries.range(..=key).next_back()
            && inner.0 == slot
            && it.piece.first >= piece.first
        {
            self.size -= self.remove(inner).charge();
        }
        self.last_number += 1;
        let entry = Entry {
            piece,
            tier,
            number: self.last_number,
            is_unread,
        };
        if self
            .evicted
            .get(&slot)
            .is_some_and(|it| (it.0..=it.1).contains(&key.1))
        {
            self.reread_size = self.target.min(self.reread_size + entry.charge());
        }
        let queue = &mut self.queues[tier as usize];
        queue.keys.insert(entry.number, key);
        queue.size += entry.charge();
        self.size += entry.charge();
        self.unread_size += usize::from(is_unread) * entry.charge();
        self.entries.insert(key, entry);
    }

    /// The entry still counts toward `size`.
    fn remove(&mut self, key: Key) -> Entry {
        let entry = self.entries.remove(&key).expect("the piece is cached");
        let queue = &mut self.queues[entry.tier as usize];
        queue.keys.remove(&entry.number);
        queue.size -= entry.charge();
        self.unread_size -= usize::from(entry.is_unread) * entry.charge();
        entry
    }

    /// Brings the cache within its limits.
    pub(super) fn evict(&mut self) {
        while self.size > self.limit
            && let Some(entry) = self.dropped.pop()
        {
            self.size -= entry.charge();
        }
        while self.size > self.limit || self.entries.len() > PIECE_COUNT_MAX {
            let weight = |queue: &&Queue| match self.size > self.limit {
                true => queue.size,
                false => queue.keys.len(),
            };
            let queue = self.queues.iter().max_by_key(weight);
            let oldest = queue.and_then(|queue| queue.keys.first_key_value());
            self.evict_piece(*oldest.expect("a piece is cached").1);
        }
        while let queue = &self.queues[Tier::Segment as usize]
            && queue.size > (self.scan_size + self.unread_size).saturating_add(self.reread_size)
            && let Some((_, &key)) = queue.keys.first_key_value()
        {
            let range = self.evicted.entry(key.0).or_insert((key.1, key.1));
            *range = (range.0.min(key.1), range.1.max(key.1));
            self.evict_piece(key);
        }
    }

    fn evict_piece(&mut self, key: Key) {
        let charge = self.remove(key).charge();
        self.size -= charge;
        self.evicted_size += charge as u64;
    }

    /// Stops serving a log's pieces that end at or before an offset.
    pub(super) fn drop_through(&mut self, slot: Slot, end: Offset) {
        if self.evicted.get(&slot).is_some_and(|it| it.1 <= end) {
            self.evicted.remove(&slot);
        }
        while let Some((&key, _)) = self.entries.range(through(slot, end)).next() {
            let entry = self.remove(key);
            self.dropped.push(entry);
        }
    }

    /// Whether `release` has work.
    pub(super) fn is_releasing(&self) -> bool {
        !self.dropped.is_empty() || self.limit > self.target
    }

    /// Frees a turn's share of the memory that is no longer wanted.
    pub(super) fn release(&mut self) {
        let floor = self.size.saturating_sub(RELEASE_SIZE_MAX);
        while self.size > floor
            && let Some(entry) = self.dropped.pop()
        {
            self.size -= entry.charge();
        }
        self.limit = self.target.max(floor);
        self.evict();
    }

    /// `is_valid` checks a piece against its log. It and the totals are checked only while the cache is
    /// small, since that takes a pass over all pieces.
    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self, is_valid: impl Fn(Slot, &Piece) -> bool) {
        assert!(self.size <= self.limit, "the read cache exceeds its limit");
        if self.entries.len() > 16 {
            return;
        }
        let charges = self.entries.values().chain(&self.dropped);
        let unread = self.entries.values().filter(|it| it.is_unread);
        let is_charged = self.size == charges.map(Entry::charge).sum::<usize>()
            && self.unread_size == unread.map(Entry::charge).sum::<usize>();
        assert!(is_charged, "the read cache has miscounted its memory");
        for ((slot, ..), Entry { piece, .. }) in &self.entries {
            assert!(
                piece.size <= piece.memory_size && is_valid(*slot, piece),
                "the read cache holds an invalid piece"
            );
        }
    }
}
