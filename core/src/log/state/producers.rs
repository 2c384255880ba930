//! Producer deduplication: recognises a retried append so that it is stored only once.
//!
//! The state depends only on the log's appends, so all replicas reach the same result, including
//! one that restarted from a checkpoint.
//!
//! ```text
//!   log    ──────────────┬───────────────────────────────┬─────────▶
//!                  base_index                         last note
//!   base   ──────────────┘  table as of base_index: goes into checkpoints
//!   overlay                 ├─ every append above ───────┤
//!   latest ──────────────────────────────────────────────┘  base + overlay: used for lookups
//! ```
//!
//! Truncation drops the end of the overlay and rebuilds `latest`. That is linear in the overlay,
//! but happens only on a log conflict.

use std::collections::VecDeque;

use super::archived::Archived;
use super::log_state::{Change, LogState, Members};
use super::producer_table::LoggedAppend;
pub use super::producer_table::{ProducerRefusal, ProducerTable, Verdict};
use super::transactions::{Stability, Step};
use crate::id::{Epoch, Index, Offset, ProducerId, Sequence, Term};
use crate::log::block::{AppendHeader, Block};

/// No client's append starts at or after this sequence. Markers have it.
pub(crate) const SEQUENCE_END: Sequence = Sequence(1 << 63);
/// The sequence of appends that were restored into a running cluster. Their producers are unknown there.
pub(crate) const SEQUENCE_RESTORED: Sequence = Sequence(SEQUENCE_END.0 + 1);

/// The producers of a group, from its last checkpoint to the end of its log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    base: ProducerTable,
    base_index: Index,
    /// Appends above `base_index`, in log order. Bounded by the journal's size.
    overlay: VecDeque<LoggedAppend>,
    /// Changes of the log state above `base_index`, in log order.
    changes: VecDeque<(Index, Change)>,
    /// `base` with all of `overlay` applied.
    latest: ProducerTable,
    /// Known committed: never truncated. At least `base_index`.
    committed: Index,
}

impl Producers {
    /// Starts from `table`, the state as of `index`.
    #[must_use]
    pub fn new(table: ProducerTable, index: Index) -> Self {
        Self {
            latest: table.clone(),
            base: table,
            base_index: index,
            overlay: VecDeque::new(),
            changes: VecDeque::new(),
            committed: index,
        }
    }

    /// The capacity, in producers.
    #[must_use]
    pub fn count_max(&self) -> usize {
        self.base.count_max()
    }

    /// Sets the capacity, from 1 to `PRODUCER_COUNT_MAX`.
    pub fn limit(&mut self, count_max: usize) {
        self.base.limit(count_max);
        self.apply_overlay();
    }

    /// Switches to the extended format, with this capacity.
    pub fn extend(&mut self, count_max: usize) {
        if !self.base.is_extended() || self.count_max() != count_max {
            self.base.extend(count_max);
            self.apply_overlay();
        }
    }

    /// The number of appends above the base.
    pub(crate) fn pending_count(&self) -> usize {
        self.overlay.len()
    }

    /// The table at the end of the log.
    pub(crate) fn latest(&self) -> &ProducerTable {
        &self.latest
    }

    /// The log state at the end of the log, committed or not.
    pub(crate) fn state(&self) -> &LogState {
        &self.latest.state
    }

    /// The fencing token as of the commit index.
    pub(crate) fn committed_fence(&self) -> u64 {
        let mut changes = self.changes.iter().rev();
        let token = changes.find_map(|(at, change)| match change {
            Change::Fence(token) if *at <= self.committed => Some(*token),
            _ => None,
        });
        token.unwrap_or(self.base.state.fence)
    }

    /// The archived objects as of `commit`.
    pub(crate) fn archived(&self, commit: Index) -> Option<&Archived> {
        let mut uncommitted = self.changes.iter().rev().take_while(|(at, _)| *at > commit);
        if !uncommitted.any(|(_, it)| matches!(it, Change::Archived(_))) {
            return self.state().archived.as_deref();
        }
        let changed = self.changes.iter().rev().find_map(|(at, it)| match it {
            Change::Archived(archived) if *at <= commit => Some(archived),
            _ => None,
        });
        changed.unwrap_or(&self.base.state.archived).as_deref()
    }

    /// The transactions as of `commit`, where the log ends at `end`. It undoes the later markers. A
    /// later beginning needs no undoing, because its first offset is at least `end`.
    pub(crate) fn stability(&self, commit: Index, end: Offset, lists_open: bool) -> Stability {
        let latest = &self.state().transactions;
        let uncommitted = self.changes.iter().rev().take_while(|(at, _)| *at > commit);
        let markers = uncommitted.filter_map(|(_, change)| match change {
            Change::Transaction(step) => match &**step {
                Step::End(marker) => Some(marker),
                _ => None,
            },
            _ => None,
        });
        let last_abort = markers.clone().last();
        let ending = markers.map(|marker| &marker.transaction);
        let open = latest.open.iter().chain(ending).copied();
        let open = open.filter(|it| it.first_offset <= end.0);
        let first_offsets = open.clone().map(|it| it.first_offset);
        Stability {
            stable_end: first_offsets.min().unwrap_or(end.0),
            last_abort: last_abort.map_or(latest.last_abort(), |it| it.previous_abort),
            open: open.filter(|_| lists_open).collect(),
        }
    }

    /// The members at the base, unless they are the founders, and all later ones.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Members> {
        let later = self.changes.iter().filter_map(|(_, change)| match change {
            Change::Members(members) => Some(&**members),
            _ => None,
        });
        self.base.state.members.as_deref().into_iter().chain(later)
    }

    /// Evicts all but `count` producers. Replicas may do this at different times, because an extended
    /// table records what it has evicted.
    pub(crate) fn keep_newest(&mut self, count: usize) {
        assert!(self.base.is_extended(), "the eviction must be recorded");
        self.base.keep_newest(count);
        self.latest.keep_newest(count);
    }

    /// Records the change that the block at `index` makes.
    pub(crate) fn note_change(&mut self, index: Index, change: Change) {
        match change {
            Change::Time(mark) if mark <= self.state().time => return,
            // Every real sequence then lies before the deduplication window.
            Change::EndEpoch { producer, epoch, term, end } => {
                let header = AppendHeader {
                    payload_sum: 0,
                    payload_size: 0,
                    producer,
                    sequence: SEQUENCE_END,
                    epoch,
                    record_count: 1,
                };
                self.note(index, term, &header, end);
            }
            _ => {}
        }
        self.latest.change(&change);
        self.changes.push_back((index, change));
    }

    /// Deduplicates an append. No earlier attempt of it is stored below `offset_min`.
    #[must_use]
    pub fn judge(
        &self,
        producer: ProducerId,
        epoch: Epoch,
        sequence: Sequence,
        record_count: u32,
        offset_min: Offset,
    ) -> Verdict {
        let table = &self.latest;
        table.judge(producer, epoch, sequence, record_count, offset_min)
    }

    /// The term and first offset of a producer's newest append.
    pub(crate) fn newest_append(&self, producer: ProducerId) -> Option<(Term, Offset)> {
        self.latest.newest_append(producer)
    }

    /// Whether different records are known to be stored under this producer, epoch and sequence.
    pub(crate) fn has_other_payload(&self, header: &AppendHeader) -> bool {
        self.latest.stored_sum(header).is_some_and(|sum| sum != header.payload_sum)
    }

    /// Whether the same bytes are known to be stored there.
    pub(crate) fn has_same_payload(&self, header: &AppendHeader) -> bool {
        self.latest.stored_sum(header) == Some(header.payload_sum)
    }

    /// Records an append of the block at `index`. Called on every replica, in log order.
    pub fn note(&mut self, index: Index, term: Term, header: &AppendHeader, first_offset: Offset) {
        self.push(LoggedAppend::new(index, term, header, first_offset));
    }

    /// Records every append of a block.
    pub fn note_block(&mut self, block: &Block<'_>) {
        if let Some(change) = Change::of(block) {
            self.note_change(block.header().index, change);
        }
        for append in block.appends() {
            if append.is_sequenced() {
                let header = block.header();
                self.note(header.index, header.term, &append.header, append.first_offset);
            }
        }
    }

    pub(in crate::log) fn push(&mut self, note: LoggedAppend) {
        assert!(note.index() > self.base_index, "the append is above the base");
        if let Some(last) = self.overlay.back() {
            assert!(note.index() >= last.index(), "appends are noted in log order");
        }
        self.latest.apply(&note);
        self.overlay.push_back(note);
    }

    /// Drops the appends at `index` and above.
    pub fn truncate_from(&mut self, index: Index) {
        assert!(index > self.committed, "committed blocks are never truncated");
        let count = self.overlay.partition_point(|note| note.index() < index);
        let change_count = self.changes.partition_point(|(at, _)| *at < index);
        if count == self.overlay.len() && change_count == self.changes.len() {
            return;
        }
        self.changes.truncate(change_count);
        self.overlay.truncate(count);
        self.apply_overlay();
    }

    fn apply_overlay(&mut self) {
        self.latest = self.table_at(Index(u64::MAX));
    }

    /// Advances the commit index.
    pub fn commit_through(&mut self, index: Index) {
        self.committed = self.committed.max(index);
    }

    /// The table as of `index`. Leaves the base unchanged, since the checkpoint may not fit.
    #[must_use]
    pub fn table_at(&self, index: Index) -> ProducerTable {
        assert!(index >= self.base_index, "the base has moved past it");
        let mut table = self.base.clone();
        for (_, change) in self.changes.iter().take_while(|(at, _)| *at <= index) {
            table.change(change);
        }
        let notes = self.overlay.iter();
        for note in notes.take_while(|note| note.index() <= index) {
            table.apply(note);
        }
        table
    }

    /// Advances the base to `index` and returns its table.
    pub fn snapshot_at(&mut self, index: Index) -> ProducerTable {
        self.settle_through(index);
        self.base.clone()
    }

    /// Advances the base and the commit index to `index`. Earlier snapshots become unavailable.
    pub fn settle_through(&mut self, index: Index) {
        assert!(index >= self.base_index, "the base has moved past it");
        while let Some((_, change)) = self.changes.pop_front_if(|(at, _)| *at <= index) {
            self.base.change(&change);
        }
        while self.overlay.front().is_some_and(|note| note.index() <= index) {
            let note = self.overlay.pop_front().expect("checked above");
            self.base.apply(&note);
        }
        self.base_index = index;
        self.commit_through(index);
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::limits::{PRODUCER_COUNT_MAX, PRODUCER_WINDOW};
    use crate::log::block::item::ItemError;
    use crate::log::state::producer_table::check_first;
    use crate::log::test_rng::Rng;

    fn header(producer: u64, epoch: u32, sequence: u64, record_count: u32) -> AppendHeader {
        AppendHeader {
            payload_sum: 0,
            payload_size: 0,
            producer: ProducerId(producer),
            sequence: Sequence(sequence),
            epoch: Epoch(epoch),
            record_count,
        }
    }

    fn judge(producers: &Producers, header: &AppendHeader) -> Verdict {
        producers.judge(
            header.producer,
            header.epoch,
            header.sequence,
            header.record_count,
            Offset(0),
        )
    }

    /// Reference model that scans the whole log.
    #[derive(Clone, Default)]
    struct Model {
        log: Vec<(Index, Term, AppendHeader, Offset)>,
    }

    impl Model {
        fn remembered(&self) -> Vec<ProducerId> {
            let mut ids: Vec<ProducerId> = Vec::new();
            for (_, _, header, _) in &self.log {
                // Least recently used first.
                if let Some(at) = ids.iter().position(|id| *id == header.producer) {
                    ids.remove(at);
                } else if ids.len() == PRODUCER_COUNT_MAX {
                    ids.remove(0);
                }
                ids.push(header.producer);
            }
            ids
        }

        fn judge(&self, request: &AppendHeader) -> Verdict {
            let refuse = Verdict::Refuse;
            let own = |entry: &&(_, _, AppendHeader, _)| entry.2.producer == request.producer;
            let known = self.remembered().contains(&request.producer);
            let Some((_, _, last, _)) = self.log.iter().rfind(own).filter(|_| known) else {
                return check_first(request.sequence, ProducerRefusal::Unknown);
            };
            if request.epoch < last.epoch {
                return refuse(ProducerRefusal::Fenced { newest: last.epoch });
            }
            if request.epoch > last.epoch {
                let gap = ProducerRefusal::Gap { expected: Sequence(0) };
                return check_first(request.sequence, gap);
            }
            let next = Sequence(last.sequence.0 + u64::from(last.record_count));
            if request.sequence == next {
                return Verdict::Accept;
            }
            if request.sequence > next {
                return refuse(ProducerRefusal::Gap { expected: next });
            }
            let generation =
                self.log.iter().filter(own).filter(|entry| entry.2.epoch == last.epoch);
            let mut window: Vec<_> = generation.collect();
            window.drain(..window.len().saturating_sub(PRODUCER_WINDOW));
            if request.sequence < window[0].2.sequence {
                return refuse(ProducerRefusal::TooOld);
            }
            let same = |entry: &&&(_, _, AppendHeader, _)| {
                (entry.2.sequence, entry.2.record_count) == (request.sequence, request.record_count)
            };
            match window.iter().find(same) {
                Some((index, term, _, first_offset)) => {
                    Verdict::Duplicate { index: *index, first_offset: *first_offset, term: *term }
                }
                None => refuse(ProducerRefusal::Reshaped),
            }
        }
    }

    #[test]
    fn random_operations_match_the_model() {
        for seed in 0..60 {
            let mut rng = Rng::new(seed);
            let mut producers = Producers::default();
            let mut model = Model::default();
            let (mut index, mut base, mut offset, mut term) = (Index(1), Index(0), 0, 1);
            for _ in 0..400 {
                let mut request =
                    header(rng.below(4), rng.below(3) as u32, 0, 1 + rng.below(3) as u32);
                // Half of the appends are next in sequence in the newest epoch.
                let last = model.log.iter().rfind(|entry| entry.2.producer == request.producer);
                request.sequence = Sequence(rng.below(12));
                if let Some((_, _, last, _)) = last.filter(|_| rng.chance(2)) {
                    request.epoch = last.epoch;
                    request.sequence = Sequence(last.sequence.0 + u64::from(last.record_count));
                }
                let verdict = judge(&producers, &request);
                assert_eq!(verdict, model.judge(&request), "seed {seed}: {request:?}");
                if verdict == Verdict::Accept {
                    producers.note(index, Term(term), &request, Offset(offset));
                    model.log.push((index, Term(term), request, Offset(offset)));
                    offset += u64::from(request.record_count);
                }
                match rng.below(20) {
                    0..8 => index = index.next(),
                    8 => {
                        let from = Index(base.0 + 1 + rng.below(index.0 - base.0));
                        producers.truncate_from(from);
                        model.log.retain(|entry| entry.0 < from);
                        index = from;
                        term += 1;
                    }
                    9 => {
                        base = Index(base.0 + rng.below(index.0 - base.0));
                        let before = producers.clone();
                        let table = producers.table_at(base);
                        assert_eq!(producers, before, "a lookup changes nothing");
                        assert_eq!(producers.snapshot_at(base), table);
                        // A replica restored from this snapshot gives the same results.
                        let mut other = Producers::new(table, base);
                        for (index, term, header, offset) in &model.log {
                            if *index > base {
                                other.note(*index, *term, header, *offset);
                            }
                        }
                        assert_eq!(other.latest, producers.latest);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Exhaustively compares appends and truncations for two producers and two epochs, `depth`
    /// appends deep. Returns the number of comparisons.
    fn try_all(producers: &Producers, model: &Model, sequence_max: u64, depth: u32) -> u64 {
        let mut checked_count = 0;
        let next_index = Index(model.log.len() as u64 + 1);
        let term = Term(1 + u64::from(depth & 1));
        let offset = model
            .log
            .last()
            .map_or(0, |(_, _, last, offset)| offset.0 + u64::from(last.record_count));
        for bits in 0..8 * (sequence_max + 1) {
            let (producer, epoch, count) = (bits & 1, (bits >> 1 & 1) as u32, 1 + (bits >> 2 & 1));
            let request = header(producer, epoch, bits >> 3, count as u32);
            let verdict = judge(producers, &request);
            assert_eq!(verdict, model.judge(&request), "{request:?} on {:?}", model.log);
            checked_count += 1;
            if verdict != Verdict::Accept || depth == 0 {
                continue;
            }
            let (mut longer, mut longer_model) = (producers.clone(), model.clone());
            longer.note(next_index, term, &request, Offset(offset));
            let noted = (next_index, term, request, Offset(offset));
            longer_model.log.push(noted);
            checked_count += try_all(&longer, &longer_model, sequence_max, depth - 1);
            longer.truncate_from(next_index);
            assert_eq!(longer.latest, producers.latest, "truncation restores the earlier state");
        }
        checked_count
    }

    #[test]
    fn every_short_log_matches_the_model() {
        let (fresh, mut full) = (Producers::default(), Producers::default());
        assert!(try_all(&fresh, &Model::default(), 4, 4) > 40_000);
        // One append short of a whole window: later appends then evict the oldest.
        let mut model = Model::default();
        for sequence in 0..PRODUCER_WINDOW as u64 - 1 {
            let request = header(0, 0, sequence, 1);
            let index = Index(sequence + 1);
            full.note(index, Term(1), &request, Offset(sequence));
            model.log.push((index, Term(1), request, Offset(sequence)));
        }
        assert!(try_all(&full, &model, 11, 3) > 40_000);
    }

    #[test]
    fn the_least_recent_producer_is_evicted_first() {
        let mut producers = Producers::default();
        for id in 0..PRODUCER_COUNT_MAX as u64 {
            producers.note(Index(1), Term(1), &header(id, 0, 0, 1), Offset(id));
        }
        producers.note(Index(2), Term(1), &header(0, 0, 1, 1), Offset(1000));
        producers.note(Index(3), Term(1), &header(9999, 0, 0, 1), Offset(1001));
        let unknown = Verdict::Refuse(ProducerRefusal::Unknown);
        assert_eq!(judge(&producers, &header(1, 0, 1, 1)), unknown);
        assert_eq!(judge(&producers, &header(0, 0, 2, 1)), Verdict::Accept);
        // Truncation restores the evicted producer.
        producers.truncate_from(Index(3));
        assert_eq!(judge(&producers, &header(1, 0, 1, 1)), Verdict::Accept);
    }

    #[test]
    fn an_evicted_producer_cannot_store_a_duplicate() {
        for count_max in [PRODUCER_COUNT_MAX, 25] {
            forget_with(count_max);
        }
    }

    fn forget_with(count_max: usize) {
        let refused = Verdict::Refuse(ProducerRefusal::Forgotten);
        let verdict_from = |producers: &Producers, id, offset| {
            producers.judge(ProducerId(id), Epoch(0), Sequence(0), 1, Offset(offset))
        };
        let mut rng = Rng::new(7);
        let mut producers = Producers::default();
        producers.limit(count_max);
        // The offset of each producer's first append, including evicted producers.
        let mut begun: Vec<(u64, u64)> = Vec::new();
        let mut forgotten_count = 0;
        for offset in 0..3_000 {
            let index = Index(1 + offset);
            let id = match rng.chance(2) {
                true => rng.below(200),
                false => 1_000 + offset,
            };
            let next = producers.latest.producers.get(&ProducerId(id));
            let next = next.map_or(0, |producer| producer.next.0);
            producers.note(index, Term(1), &header(id, 0, next, 1), Offset(offset));
            if next == 0 {
                begun.push((id, offset));
            }
            for _ in 0..4 {
                let (id, at) = begun[rng.below(begun.len() as u64) as usize];
                let is_known = producers.latest.producers.contains_key(&ProducerId(id));
                if !is_known {
                    forgotten_count += 1;
                    let bound = at - rng.below(at + 1);
                    assert_eq!(verdict_from(&producers, id, bound), refused, "{id} at {at}");
                }
            }
            // An `offset_min` at the end of the log identifies a new producer.
            let end = offset + 1;
            assert_eq!(verdict_from(&producers, 9_999_999, end), Verdict::Accept);
            let newcomer = verdict_from(&producers, 9_999_999, 0);
            if producers.latest.len() < count_max {
                assert_eq!(newcomer, Verdict::Accept, "at {offset}");
            } else if forgotten_count > 0 {
                assert_eq!(newcomer, refused, "at {offset}");
            }
        }
        assert!(forgotten_count > 1_000);
    }

    #[test]
    fn a_lower_limit_keeps_the_newest_producers() {
        let mut rng = Rng::new(3);
        let (mut many, mut few) = (Producers::default(), Producers::default());
        few.limit(25);
        for offset in 0..1_000 {
            let request = header(rng.below(60), 0, 0, 1);
            for producers in [&mut many, &mut few] {
                producers.note(Index(1 + offset), Term(1), &request, Offset(offset));
            }
            let mut cut = many.clone();
            cut.limit(25);
            let ids = |producers: &Producers| {
                let ids = producers.latest.producers.keys().copied();
                ids.collect::<Vec<_>>()
            };
            assert_eq!(ids(&cut), ids(&few), "at {offset}");
        }
        assert_eq!((many.latest.len(), few.latest.len()), (60, 25));
    }

    #[test]
    fn a_table_round_trips_and_rejects_truncation() {
        let mut producers = Producers::default();
        let mut rng = Rng::new(1);
        for step in 0..50 {
            let id = rng.below(5);
            let known = producers.latest.producers.get(&ProducerId(id));
            let next = known.map_or(0, |producer| producer.next.0);
            let header = header(id, 1, next, 1 + rng.below(3) as u32);
            producers.note(Index(1 + step / 3), Term(2 + step / 20), &header, Offset(step * 10));
        }
        let table = producers.snapshot_at(Index(20));
        let (bytes, _) = table.encode(Index(20), Term(9));
        let decode = |bytes: &[u8]| ProducerTable::decode(bytes, table.len(), Index(20), Term(9));
        assert_eq!(decode(&bytes), Ok((table.clone(), bytes.len())));
        for size in 0..bytes.len() {
            assert_eq!(decode(&bytes[..size]), Err(ItemError::Truncated));
        }
        let many = ProducerTable::decode(&bytes, PRODUCER_COUNT_MAX + 1, Index(20), Term(9));
        assert_eq!(many, Err(ItemError::Contradiction));
        let below = ProducerTable::decode(&bytes, table.len(), Index(1), Term(9));
        assert_eq!(below, Err(ItemError::Contradiction));
    }

    #[test]
    fn sequence_overflow_does_not_panic() {
        let mut producers = Producers::default();
        let last = header(1, u32::MAX, u64::MAX, 5);
        producers.note(Index(1), Term(1), &last, Offset(0));
        let refused = judge(&producers, &header(1, u32::MAX, u64::MAX - 1, 5));
        assert_eq!(refused, Verdict::Refuse(ProducerRefusal::TooOld));
    }
}
