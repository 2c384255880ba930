//! Each producer's latest appends as of one log index, and their checkpoint encoding. Truncation is
//! handled in `producers`.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytes::BytesMut;

use super::log_state::{Change, LogState};
use super::{extended, original};
use crate::bugs::{self, Bug};
use crate::id::{Epoch, Index, Offset, ProducerId, Sequence, Term};
use crate::limits::{GROUP_COUNT_MAX, LOG_PRODUCER_COUNT_MAX, producer_count_max};
use crate::limits::{PRODUCER_COUNT_MAX, PRODUCER_WINDOW};
use crate::log::block::AppendHeader;
use crate::log::block::item::ItemError;

/// Bytes of a producer in a checkpoint, its window not counted.
pub(in crate::log) const PRODUCER_SIZE: usize = 24;
/// Bytes of one append in a producer's window in a checkpoint.
pub(in crate::log) const WINDOW_ENTRY_SIZE: usize = 20;

/// The result of deduplicating an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The append is next in sequence.
    Accept,
    /// The append is already stored, though perhaps not committed.
    Duplicate {
        /// Index of the block that holds it.
        index: Index,
        /// Offset of its first record.
        first_offset: Offset,
        /// Term of that block.
        term: Term,
    },
    /// The append is rejected.
    Refuse(ProducerRefusal),
}

/// Why an append was rejected. The log is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerRefusal {
    /// Earlier records are missing.
    Gap {
        /// The sequence that would be accepted.
        expected: Sequence,
    },
    /// The producer has appended with a newer epoch.
    Fenced {
        /// That epoch.
        newest: Epoch,
    },
    /// The sequence precedes the deduplication window. The append is already stored or never will
    /// be.
    TooOld,
    /// The producer is new or was evicted, and the sequence is not 0.
    Unknown,
    /// The producer is not in the table, and this may be a retry from before its eviction.
    Forgotten,
    /// The records were stored with different batch boundaries. A retry must repeat the same batch.
    Reshaped,
}

/// One append in a producer's deduplication window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WindowEntry {
    pub(super) sequence: Sequence,
    pub(super) record_count: u32,
    pub(super) index: Index,
    pub(super) term: Term,
    pub(super) first_offset: Offset,
    pub(super) payload_sum: CachedSum,
}

/// An append's payload checksum, if known. The original encoding omits it, so it is ignored when
/// tables are compared.
#[derive(Clone, Copy, Debug, Default, Eq)]
pub(super) struct CachedSum(pub(super) Option<NonZeroU32>);

impl PartialEq for CachedSum {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::log) struct Producer {
    pub(super) epoch: Epoch,
    /// Sequence after the last record.
    pub(in crate::log) next: Sequence,
    /// The latest appends, oldest first. Contiguous, ends at `next`, and is never empty.
    pub(super) window: Vec<WindowEntry>,
}

impl Producer {
    fn new(epoch: Epoch, entry: WindowEntry) -> Self {
        let mut producer = Self { epoch, next: entry.sequence, window: Vec::with_capacity(1) };
        producer.push(entry);
        producer
    }

    pub(super) fn push(&mut self, entry: WindowEntry) {
        assert_eq!(entry.sequence, self.next, "a window has no gaps");
        if self.window.len() == PRODUCER_WINDOW {
            self.window.remove(0);
        }
        self.window.push(entry);
        // Saturate, because a block from a peer can hold any value with a valid checksum.
        self.next = Sequence(entry.sequence.0.saturating_add(u64::from(entry.record_count)));
    }

    fn window(&self) -> &[WindowEntry] {
        &self.window
    }

    /// Offset of the newest append, used for eviction. Offsets are unique, so all replicas evict
    /// the same producer.
    fn newest(&self) -> Offset {
        self.window[self.window.len() - 1].first_offset
    }

    fn judge(&self, epoch: Epoch, sequence: Sequence, record_count: u32) -> Verdict {
        if epoch < self.epoch {
            if bugs::is_on(Bug::StaleEpochAccepted) {
                return Verdict::Accept;
            }
            return Verdict::Refuse(ProducerRefusal::Fenced { newest: self.epoch });
        }
        if epoch > self.epoch {
            return check_first(sequence, ProducerRefusal::Gap { expected: Sequence(0) });
        }
        if sequence == self.next {
            return Verdict::Accept;
        }
        if sequence > self.next || bugs::is_on(Bug::RetryRejectedOutOfOrder) {
            return Verdict::Refuse(ProducerRefusal::Gap { expected: self.next });
        }
        if sequence < self.window()[0].sequence {
            if bugs::is_on(Bug::OldRetryStoredAgain) {
                return Verdict::Accept;
            }
            return Verdict::Refuse(ProducerRefusal::TooOld);
        }
        let same =
            |entry: &&WindowEntry| entry.sequence == sequence && entry.record_count == record_count;
        match self.window().iter().find(same) {
            Some(&WindowEntry { index, first_offset, term, .. }) => {
                Verdict::Duplicate { index, first_offset, term }
            }
            None => Verdict::Refuse(ProducerRefusal::Reshaped),
        }
    }
}

/// An epoch must start at sequence 0; otherwise earlier records were lost.
pub(in crate::log) fn check_first(sequence: Sequence, refusal: ProducerRefusal) -> Verdict {
    if sequence == Sequence(0) { Verdict::Accept } else { Verdict::Refuse(refusal) }
}

/// Deduplication state as of one log index. Depends only on the appends and the capacity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerTable {
    pub(in crate::log) producers: BTreeMap<ProducerId, Producer>,
    pub(super) count_max: usize,
    /// Every append of an evicted producer starts below this. `None` in the original format, whose
    /// capacity is fixed.
    pub(super) evicted_below: Option<Offset>,
    pub(crate) state: LogState,
}

impl Default for ProducerTable {
    fn default() -> Self {
        Self {
            producers: BTreeMap::new(),
            count_max: PRODUCER_COUNT_MAX,
            evicted_below: None,
            state: LogState::default(),
        }
    }
}

impl ProducerTable {
    /// The capacity, in producers.
    #[must_use]
    pub fn count_max(&self) -> usize {
        self.count_max
    }

    /// Sets the capacity, from 1 to [`PRODUCER_COUNT_MAX`], and evicts any excess.
    pub fn limit(&mut self, count_max: usize) {
        assert!((1..=PRODUCER_COUNT_MAX).contains(&count_max));
        self.count_max = count_max;
        self.keep_newest(count_max);
    }

    /// Number of producers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether the table is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    pub(in crate::log) fn apply(&mut self, note: &LoggedAppend) {
        let LoggedAppend { producer, epoch, entry } = *note;
        match self.producers.get_mut(&producer) {
            Some(known) if known.epoch == epoch && known.next == entry.sequence => {
                known.push(entry);
            }
            // A new epoch resets the window. So does a gap that a restore or recovery has left.
            Some(known) => *known = Producer::new(epoch, entry),
            None => {
                if self.producers.len() == self.count_max {
                    // Eviction scans the table, so a large one evicts many at once.
                    let count = if self.count_max > 2 * PRODUCER_COUNT_MAX {
                        self.count_max / 16
                    } else {
                        1
                    };
                    self.keep_newest(self.count_max - count);
                }
                self.producers.insert(producer, Producer::new(epoch, entry));
            }
        }
        assert!(self.producers.len() <= self.count_max, "the table is bounded");
    }

    /// Switches to the extended format, with this capacity.
    pub(crate) fn extend(&mut self, count_max: usize) {
        if !self.is_extended() {
            // The original format does not record its capacity, so assume the smallest.
            let may_be_full = self.len() >= producer_count_max(GROUP_COUNT_MAX);
            let oldest = self.producers.values().map(Producer::newest).min();
            self.evicted_below = Some(oldest.filter(|_| may_be_full).unwrap_or_default());
        }
        self.count_max = count_max.min(LOG_PRODUCER_COUNT_MAX);
        self.keep_newest(self.count_max);
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.evicted_below.is_some()
    }

    pub(super) fn change(&mut self, change: &Change) {
        self.extend(self.count_max);
        self.state.apply(change);
    }

    /// Evicts all but the `count` producers that appended last.
    pub(crate) fn keep_newest(&mut self, count: usize) {
        let Some(last) = self.len().checked_sub(count + 1) else {
            return;
        };
        let mut ages: Vec<_> = self.producers.iter().map(|(id, it)| (it.newest(), *id)).collect();
        let (newest, _) = *ages.select_nth_unstable(last).1;
        for (_, id) in &ages[..=last] {
            self.producers.remove(id);
        }
        if let Some(below) = &mut self.evicted_below {
            below.0 = below.0.max(newest.0.saturating_add(1));
        }
    }

    /// The number of producers with an append at or after `offset`.
    pub(crate) fn count_since(&self, offset: Offset) -> usize {
        self.producers.values().filter(|producer| producer.newest() >= offset).count()
    }

    pub(in crate::log) fn judge(
        &self,
        producer: ProducerId,
        epoch: Epoch,
        sequence: Sequence,
        record_count: u32,
        offset_min: Offset,
    ) -> Verdict {
        match self.producers.get(&producer) {
            Some(known) => known.judge(epoch, sequence, record_count),
            None if sequence == Sequence(0) && self.may_have_evicted(offset_min) => {
                Verdict::Refuse(ProducerRefusal::Forgotten)
            }
            None => check_first(sequence, ProducerRefusal::Unknown),
        }
    }

    pub(in crate::log) fn newest_append(&self, producer: ProducerId) -> Option<(Term, Offset)> {
        let entry = self.producers.get(&producer)?.window.last()?;
        Some((entry.term, entry.first_offset))
    }

    /// The checksum of the payload that is stored under this producer, epoch and sequence, if it is known.
    pub(in crate::log) fn stored_sum(&self, header: &AppendHeader) -> Option<u32> {
        let producer = self.producers.get(&header.producer)?;
        if producer.epoch != header.epoch {
            return None;
        }
        let entry = producer.window().iter().find(|entry| entry.sequence == header.sequence)?;
        entry.payload_sum.0.map(NonZeroU32::get)
    }

    /// Whether an evicted producer may have an append at or above `offset_min`. Evicted producers
    /// are older than all remaining ones, and the table stays full after its first eviction.
    fn may_have_evicted(&self, offset_min: Offset) -> bool {
        if let Some(below) = self.evicted_below {
            return offset_min < below;
        }
        let oldest = self.producers.values().map(Producer::newest).min();
        self.producers.len() == self.count_max && oldest.is_some_and(|newest| offset_min < newest)
    }

    /// Whether no append is newer than (`index`, `term`).
    pub(in crate::log) fn is_as_of(&self, index: Index, term: Term) -> bool {
        let mut entry = self.producers.values().flat_map(Producer::window);
        entry.all(|entry| entry.index <= index && entry.term <= term)
            && self.state.members.iter().all(|it| it.index <= index && it.term <= term)
    }

    /// Encodes indexes and terms as distances back from (`index`, `term`). Saturating at 32 bits is
    /// safe because anything that old is committed.
    /// Also returns the producer count for the enclosing header.
    pub(crate) fn encode(&self, index: Index, term: Term) -> (BytesMut, u32) {
        let mut out = BytesMut::new();
        // The empty log has one encoding, so that a lost first head can be recreated.
        if self.is_extended() && index > Index(0) {
            extended::encode(self, &mut out);
            return (out, 0);
        }
        original::encode(self, index, term, &mut out);
        (out, self.len() as u32)
    }

    /// Decodes `count` producers as of (`index`, `term`). Also returns the bytes consumed.
    pub(in crate::log) fn decode(
        bytes: &[u8],
        count: usize,
        index: Index,
        term: Term,
    ) -> Result<(Self, usize), ItemError> {
        if count == 0 && bytes.first().is_some_and(|it| extended::VERSIONS.contains(it)) {
            let mut rest = bytes;
            let table = extended::decode(&mut rest, index, term).ok_or(ItemError::Contradiction)?;
            return Ok((table, bytes.len() - rest.len()));
        }
        original::decode(bytes, count, index, term)
    }
}

/// An append above the base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) struct LoggedAppend {
    producer: ProducerId,
    epoch: Epoch,
    entry: WindowEntry,
}

impl LoggedAppend {
    pub(in crate::log) fn new(
        index: Index,
        term: Term,
        header: &AppendHeader,
        first_offset: Offset,
    ) -> Self {
        Self {
            producer: header.producer,
            epoch: header.epoch,
            entry: WindowEntry {
                sequence: header.sequence,
                record_count: header.record_count,
                index,
                term,
                first_offset,
                payload_sum: CachedSum(NonZeroU32::new(header.payload_sum)),
            },
        }
    }

    pub(in crate::log) fn index(&self) -> Index {
        self.entry.index
    }
}
