//! A response in the making. Each partition that it looks at has an entry:
//!
//! ```text
//!                                  its pages are added, in order   ┌─▶ AtEnd ── news ──▶ Open or Postponed
//! Unresolved ──▶ Open ─────────────────────────────────────────────┼─▶ Cut: a limit is reached
//!      ▲          │ its records are not there yet, or its watch    └─▶ Closed: the consumer must act
//!      └─ Paused ◀┘ has ended
//! ```
//!
//! A draft that waits for more bytes may release its records. Those can be cleaned, trimmed or deleted meanwhile, so
//! it is never sent. Once its wait is over, a second draft takes its place, which ends with its first records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::bugs::{self, Bug};
use tokio::time::Instant;

use super::{Action, History, Reach, Read, Unresolved, latest};
use crate::api::fetch::pieces::{Keep, Pieces};
use crate::api::fetch::session::{Partition, Resolution, Session};
use crate::api::fetch::{HOLD_TIME, READ_SIZE_MAX};
use crate::budget::{Admission, Charge, Owner, Pool};
use crate::cluster::found::{Found, Offsets};
use crate::cluster::racks::Replica;
use crate::wire::Code;
use crate::wire::batch::Limit;
use crate::wire::request::Fetch;

/// The most that a response holds, unless its first batch is larger.
pub(in crate::api::fetch) const RESPONSE_SIZE_MAX: usize = 8 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A paused partition is read again after the first of these times, which doubles up to the second.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Unresolved,
    Open,
    Paused,
    AtEnd,
    /// News of further records has come when the response had enough.
    Postponed,
    Cut,
    Closed,
}

/// One partition of the response.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) number: usize,
    pub(super) stage: Stage,
    pub(super) records: Pieces,
    /// The first offset and the producer of each aborted transaction among the records, with its marker's offset.
    pub(super) aborted: BTreeMap<(u64, u64), u64>,
    pub(super) error: Option<Code>,
    /// The epoch and the offset to which the consumer must go back.
    pub(super) divergence: Option<(i32, u64)>,
    /// The partition's offsets were current at some time during this response.
    pub(super) has_offsets: bool,
    /// Offsets that cover its records. The partition forgets its own after a failure, and a new leader's may be older.
    offsets: Option<Offsets>,
    /// The consumer's offset is known to lie within the partition's.
    pub(super) is_checked: bool,
    /// A further read would return nothing that fits.
    pub(super) is_exhausted: bool,
    pub(super) has_read: bool,
    /// The offset and the size of a large append whose fragments have not been read.
    pub(super) large: Option<(u64, usize)>,
}

impl Entry {
    /// Takes the result of a read, before the partition holds the page.
    pub(super) fn on_page(&mut self, read: &Read, page: &Found, partition: &mut Partition) {
        self.has_offsets = true;
        self.is_checked = read.from == partition.next || page.offsets.first <= Some(partition.next);
        if !self.is_checked {
            // A trim has passed its pages. The next read reports that.
            partition.pages.clear();
            return;
        }
        self.large = page.large_size.map(|size| (read.from, size));
        if read.size > 0 && self.large.is_none() {
            self.has_read = true;
            self.is_exhausted = match read.reach {
                // A read also stops at the end of a kept log, a segment or a run of cached blocks.
                Reach::Limit => !page.has_records() || 2 * page.stored_size > read.size,
                Reach::Estimate | Reach::Room => false,
                Reach::ReadSize => !page.has_records(),
            };
        }
    }

    /// The offsets to report; `None` if this response has not learnt any.
    pub(super) fn last_offsets(&self, partition: &Partition) -> Option<Offsets> {
        let current = partition.offsets.filter(|_| self.has_offsets);
        current.map(|it| latest(it, self.offsets)).or(self.offsets)
    }

    /// Whether the page may follow its records, which end at `next`. Otherwise the page starts the next response.
    fn can_continue_with(&self, page: &Found, next: u64) -> bool {
        // After kept records, the main log may start inside a batch, whose offsets would go back.
        let goes_back = self.records.len() > 0
            && page.is_within_batch(next)
            && !bugs::is_on(Bug::FetchOffsetsGoBack);
        // A consumer drops the batches of a listed producer until it meets the marker, or the response ends.
        // Cleaning may have removed that marker since the earlier page was read.
        let is_cleaned =
            |marker: &u64| (next..page.end).contains(marker) && !page.has_marker(*marker);
        let lacks_marker =
            self.aborted.values().any(is_cleaned) && !bugs::is_on(Bug::FetchPassesCleanedMarker);
        !goes_back && !lacks_marker
    }

    /// The size of the large append that follows the partition's pages.
    pub(super) fn large_size(&self, partition: &Partition) -> Option<usize> {
        self.large.filter(|(offset, _)| *offset == partition.held_end()).map(|(_, size)| size)
    }
}

/// Where the filling of an entry has stopped.
enum Filled {
    NeedsRead,
    /// Its next record is a large append of this size.
    NeedsFragments(usize),
    Redirected,
    AtEnd,
    /// With the bytes that remain of its limit.
    AtLimit(usize),
    /// Its next page was read on the other side of a run of the cleaner, and does not fit its records.
    AtSeam,
}

/// Whether the response may take records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allowance {
    /// It has not asked for memory since it began, or since its last wait.
    None,
    /// Its admission allows it this many further bytes.
    Granted(usize),
    Refused,
}

#[derive(Debug)]
pub(super) struct Draft {
    deadline: Instant,
    size_min: usize,
    size_max: usize,
    /// Whether it would wait for records.
    pub(super) waits: bool,
    pub(super) entries: Vec<Entry>,
    /// The position in `entries` of each partition.
    positions: BTreeMap<usize, usize>,
    unresolved: Vec<usize>,
    /// The positions of the open entries, in the order in which they get records.
    pub(super) queue: VecDeque<usize>,
    /// The partitions that have reached their ends without a watch.
    unwatched: BTreeSet<usize>,
    paused: Vec<usize>,
    resume_at: Option<Instant>,
    pause: Duration,
    /// The events that the last action still needs.
    pub(super) awaited_count: usize,
    /// The size of the records.
    pub(super) size: usize,
    /// What the response's limit leaves. As in Kafka, a partition that is cut uses up its whole limit.
    room: usize,
    pub(super) allowance: Allowance,
    /// The most that the reads in flight return.
    pub(super) reading_size: usize,
    /// It covers the records, the reads in flight and the pages without a charge of their own.
    pub(super) memory: Charge,
    /// Since when it holds records that it has not copied or released.
    pub(super) held_since: Option<Instant>,
    /// The latest round has shown that a block above a limit may hold batches that fit.
    pub(super) doubts_refusals: bool,
    /// A partition is cut or closed, so waiting would gain nothing.
    is_final: bool,
    /// It has taken the place of a draft that had released records.
    pub(super) is_second: bool,
}

impl Draft {
    pub(super) fn new(now: Instant, request: &Fetch, memory: Charge) -> Self {
        Self {
            size_min: request.size_min,
            waits: request.size_min > 0 && !request.wait.is_zero(),
            ..Self::empty(now + request.wait.min(WAIT_MAX), request.size_max, memory)
        }
    }

    /// A draft that waits until it has any record.
    fn empty(deadline: Instant, size_max: usize, memory: Charge) -> Self {
        Self {
            deadline,
            size_min: 1,
            size_max,
            waits: true,
            entries: Vec::new(),
            positions: BTreeMap::new(),
            unresolved: Vec::new(),
            queue: VecDeque::new(),
            unwatched: BTreeSet::new(),
            paused: Vec::new(),
            resume_at: None,
            pause: PAUSE_MIN,
            awaited_count: 0,
            size: 0,
            room: size_max.min(RESPONSE_SIZE_MAX),
            allowance: Allowance::None,
            reading_size: 0,
            memory,
            held_since: None,
            doubts_refusals: false,
            is_final: false,
            is_second: false,
        }
    }

    pub(super) fn has_released_records(&self) -> bool {
        let mut pieces = self.entries.iter().flat_map(|entry| &entry.records.list);
        pieces.any(|piece| piece.slices().is_none())
    }

    /// The draft that reads the same partitions again, from the consumer's positions.
    pub(super) fn into_second(self, now: Instant, session: &mut Session) -> Self {
        assert!(!self.is_second, "a second draft does not wait while it holds records");
        // The records may have to come from the archive again.
        let deadline = self.deadline.max(now + HOLD_TIME);
        let mut second = Self::empty(deadline, self.size_max, self.memory);
        second.is_second = true;
        for entry in self.entries {
            second.open(entry.number, &mut session[entry.number]);
        }
        second
    }

    pub(super) fn position_of(&self, number: usize) -> Option<usize> {
        self.positions.get(&number).copied()
    }

    pub(super) fn owner(&self) -> &Owner {
        self.memory.owner()
    }

    pub(super) fn entry(&mut self, number: usize) -> &mut Entry {
        &mut self.entries[self.positions[&number]]
    }

    /// The memory that the response may still take.
    pub(super) fn allowance(&self) -> usize {
        match self.allowance {
            Allowance::Granted(size) => size,
            Allowance::None | Allowance::Refused => 0,
        }
    }

    /// The bytes of records that the response may still take.
    pub(super) fn room(&self) -> usize {
        self.room.min(self.allowance())
    }

    /// Whether its next batch may exceed the limits.
    pub(super) fn needs_one(&self) -> bool {
        self.size == 0 && matches!(self.allowance, Allowance::Granted(_))
    }

    /// Adds an entry, which has the last place.
    pub(super) fn open(&mut self, number: usize, partition: &mut Partition) {
        let position = self.entries.len();
        assert!(self.positions.insert(number, position).is_none(), "a partition has one entry");
        self.entries.push(Entry {
            number,
            stage: Stage::Unresolved,
            records: Pieces::default(),
            aborted: BTreeMap::new(),
            error: None,
            divergence: None,
            has_offsets: false,
            offsets: None,
            is_checked: false,
            is_exhausted: false,
            has_read: false,
            large: None,
        });
        partition.seek();
        self.queue.push_back(position);
        self.resolve_or_start(number, partition);
    }

    fn resolve_or_start(&mut self, number: usize, partition: &mut Partition) {
        if partition.is_resolved {
            self.start(number, partition, partition.watch.is_some());
        } else {
            self.entry(number).stage = Stage::Unresolved;
            self.unresolved.push(number);
        }
    }

    /// Decides where the consumer continues. With `has_tail`, a tail keeps the partition's offsets current.
    pub(super) fn start(&mut self, number: usize, partition: &mut Partition, has_tail: bool) {
        match *partition.resolution.as_ref().expect("it is resolved") {
            Resolution::Moved(..) => self.fail(number, Code::FencedLeaderEpoch),
            Resolution::Failed(code) => self.fail(number, code),
            Resolution::Log { .. } if partition.position.offset < 0 => {
                self.fail(number, Code::OffsetOutOfRange);
            }
            Resolution::Log { cut: Some((epoch, end)), .. } if partition.next > end => {
                let entry = self.close(number);
                entry.divergence = (entry.records.len() == 0).then_some((epoch, end));
            }
            Resolution::Log { is_lasting, .. } => {
                // A long poll learns of a trim late, so it speaks only for the offset at which it waits.
                let is_at_end = partition.readable_end() == Some(partition.held_end());
                let trusts_tail = has_tail && self.waits && (is_lasting || is_at_end);
                let entry = self.entry(number);
                entry.stage = Stage::Open;
                entry.has_offsets |= trusts_tail;
                entry.is_checked = trusts_tail && is_within_offsets(partition);
                entry.is_exhausted = false;
            }
        }
    }

    fn close(&mut self, number: usize) -> &mut Entry {
        self.is_final = true;
        let entry = self.entry(number);
        entry.stage = Stage::Closed;
        entry
    }

    /// Records that were added earlier are still delivered.
    pub(super) fn fail(&mut self, number: usize, code: Code) {
        let entry = self.close(number);
        entry.error = (entry.records.len() == 0).then_some(code);
    }

    pub(super) fn pause(&mut self, now: Instant, number: usize) {
        let position = self.positions[&number];
        self.entries[position].stage = Stage::Paused;
        self.queue.retain(|other| *other != position);
        self.paused.push(number);
        if self.resume_at.is_none() {
            self.resume_at = Some(now + self.pause);
            self.pause = PAUSE_MAX.min(2 * self.pause);
        }
    }

    /// Reopens the paused entries when their time has come.
    pub(super) fn resume(&mut self, now: Instant, session: &mut Session) {
        let is_wanted = !self.is_complete(now);
        if self.resume_at.take_if(|at| *at <= now && is_wanted).is_some() {
            for number in std::mem::take(&mut self.paused) {
                self.queue.push_back(self.positions[&number]);
                self.resolve_or_start(number, &mut session[number]);
            }
        }
    }

    /// A tail has reported the partition's offsets.
    pub(super) fn on_news(&mut self, number: usize, partition: &mut Partition) {
        match self.position_of(number) {
            None => self.open(number, partition),
            Some(position) if self.entries[position].stage == Stage::AtEnd => {
                self.queue.push_back(position);
                self.start(number, partition, true);
            }
            Some(position) => {
                self.entries[position].has_offsets = true;
                return;
            }
        }
        // On a busy log, each read would bring news for a further one.
        let is_postponed = partition.unread_count() > 0 && self.size >= self.size_min.max(1);
        let entry = self.entry(number);
        entry.has_offsets = true;
        if is_postponed && entry.stage == Stage::Open {
            entry.stage = Stage::Postponed;
        }
    }

    pub(super) fn on_watch_ended(
        &mut self,
        now: Instant,
        number: usize,
        partition: &mut Partition,
    ) {
        match self.position_of(number) {
            None => self.open(number, partition),
            Some(position) if self.entries[position].stage == Stage::AtEnd => {
                self.pause(now, number)
            }
            Some(_) => {}
        }
    }

    pub(super) fn on_admitted(&mut self, admission: Option<Admission>) {
        self.allowance = match admission {
            Some(Admission { charge, allowance }) => {
                self.memory.merge(charge);
                Allowance::Granted(allowance)
            }
            None => Allowance::Refused,
        };
    }

    fn is_complete(&self, now: Instant) -> bool {
        self.is_final || self.size >= self.size_min || now >= self.deadline
    }

    pub(super) fn next(
        &mut self,
        now: Instant,
        session: &mut Session,
        history: &History,
        pages: &Arc<Pool>,
    ) -> Action {
        if !self.unresolved.is_empty() {
            self.awaited_count = self.unresolved.len();
            let describe = |number| {
                let Partition { topic, index, position, .. } = &session[number];
                Unresolved { number, topic: Rc::clone(topic), index: *index, position: *position }
            };
            return Action::Resolve(self.unresolved.drain(..).map(describe).collect());
        }
        if std::mem::take(&mut self.doubts_refusals) {
            for entry in &mut self.entries {
                entry.is_exhausted &= !session[entry.number].pages.is_empty();
            }
        }
        if let Some(action) = self.ask_for_memory(session, history) {
            return action;
        }
        if let Some(action) = self.fill(now, session) {
            return action;
        }
        if !self.queue.is_empty() {
            let reads = self.plan_round(session, history, pages.free(self.owner()));
            return self.read(reads);
        }
        if let Some(action) = self.watch(session) {
            return action;
        }
        if self.is_complete(now) {
            return Action::Respond;
        }
        self.allowance = Allowance::None;
        Action::Wait(self.resume_at.map_or(self.deadline, |at| at.min(self.deadline)))
    }

    fn read(&mut self, reads: Vec<Read>) -> Action {
        assert!(!reads.is_empty(), "an entry stays open only for a read");
        assert_eq!(self.reading_size, 0, "a round ends before the next begins");
        self.reading_size = reads.iter().map(Read::memory_size).sum();
        let is_admitted = matches!(self.allowance, Allowance::Granted(_));
        assert!(self.reading_size == 0 || is_admitted, "memory is granted before it is used");
        self.awaited_count = reads.len();
        Action::Read(reads)
    }

    fn admit(&mut self, size: usize, is_at_end: bool) -> Action {
        self.awaited_count = 1;
        Action::Admit { size, is_at_end }
    }

    /// A response needs an admission once it knows of records.
    fn ask_for_memory(&mut self, session: &Session, history: &History) -> Option<Action> {
        if self.allowance != Allowance::None {
            return None;
        }
        let mut size = 0;
        for entry in self.queue.iter().map(|position| &self.entries[*position]) {
            let partition = &session[entry.number];
            if entry.stage == Stage::Open && !is_redirected(partition) {
                size += partition.held_size();
                if partition.unread_count() > 0 {
                    size = READ_SIZE_MAX;
                    break;
                }
            }
        }
        (size > 0).then(|| self.admit(size.min(READ_SIZE_MAX), !history.is_behind))
    }

    fn watch(&mut self, session: &Session) -> Option<Action> {
        let mut watches = Vec::new();
        for number in std::mem::take(&mut self.unwatched) {
            let partition = &session[number];
            if let (None, Some(target), Some(offsets)) =
                (&partition.watch, partition.target(), partition.offsets)
            {
                watches.push((number, Rc::clone(target), offsets));
            }
        }
        self.awaited_count = watches.len();
        (!watches.is_empty()).then_some(Action::Watch(watches))
    }

    /// Gives the open entries their pages in order, until one needs a read. Returns the action that a large append needs.
    fn fill(&mut self, now: Instant, session: &mut Session) -> Option<Action> {
        while let Some(&position) = self.queue.front() {
            let Entry { number, stage, .. } = self.entries[position];
            let partition = &mut session[number];
            if stage == Stage::Open {
                match self.fill_entry(now, position, partition) {
                    Filled::NeedsRead => return None,
                    Filled::NeedsFragments(size) => {
                        return Some(self.join(number, partition, size));
                    }
                    Filled::Redirected => _ = self.close(number),
                    Filled::AtEnd => self.on_end(now, number, partition),
                    Filled::AtLimit(unused_size) => {
                        self.use_room(unused_size);
                        self.cut(position);
                    }
                    Filled::AtSeam => self.cut(position),
                }
            }
            self.queue.pop_front_if(|first| *first == position);
        }
        None
    }

    fn fill_entry(&mut self, now: Instant, position: usize, partition: &mut Partition) -> Filled {
        if !self.entries[position].is_checked {
            return Filled::NeedsRead;
        }
        if is_redirected(partition) {
            return Filled::Redirected;
        }
        while let Some(page) = partition.pages.front().cloned() {
            if !self.entries[position].can_continue_with(&page, partition.next) {
                return Filled::AtSeam;
            }
            self.add_page(now, position, partition, &page);
            if partition.next < page.end {
                return Filled::AtLimit(self.limit(&self.entries[position], partition).size);
            }
        }
        if partition.unread_count() == 0 {
            return Filled::AtEnd;
        }
        let entry = &self.entries[position];
        let limit = self.limit(entry, partition);
        match entry.large_size(partition) {
            Some(size) if size <= limit.size || limit.needs_one => Filled::NeedsFragments(size),
            None if limit.needs_one || limit.size > 0 && !entry.is_exhausted => Filled::NeedsRead,
            _ => Filled::AtLimit(limit.size),
        }
    }

    fn cut(&mut self, position: usize) {
        self.entries[position].stage = Stage::Cut;
        self.is_final = true;
    }

    fn on_end(&mut self, now: Instant, number: usize, partition: &Partition) {
        if partition.target().is_some_and(|target| target.is_view) {
            // The view has no tail.
            return self.pause(now, number);
        }
        self.entry(number).stage = Stage::AtEnd;
        if partition.watch.is_none() {
            self.unwatched.insert(number);
        }
    }

    /// Reads the fragments of a large append, once its memory is granted.
    fn join(&mut self, number: usize, partition: &Partition, size: usize) -> Action {
        if self.allowance() < size {
            return self.admit(size, false);
        }
        let target = Rc::clone(partition.target().expect("an open entry has a log"));
        let from = partition.next;
        let reach = Reach::ReadSize;
        self.read(vec![Read {
            number,
            target,
            from,
            size,
            is_strict: false,
            joins_fragments: true,
            reach,
        }])
    }

    fn limit(&self, entry: &Entry, partition: &Partition) -> Limit {
        let own = partition.position.size_max.saturating_sub(entry.records.len());
        Limit { size: own.min(self.room()), needs_one: self.needs_one() }
    }

    fn use_room(&mut self, size: usize) {
        self.room = self.room.saturating_sub(size);
        if let Allowance::Granted(granted) = &mut self.allowance {
            *granted = granted.saturating_sub(size);
        }
    }

    /// Adds a page's records within the limits, and advances the partition.
    fn add_page(&mut self, now: Instant, position: usize, partition: &mut Partition, page: &Found) {
        let limit = self.limit(&self.entries[position], partition);
        let target = partition.target().expect("an open entry has a log");
        let entry = &mut self.entries[position];
        let from = partition.next;
        let size_before = entry.records.len();
        let next = entry.records.add(target, page, from, limit);
        let size = entry.records.len() - size_before;
        assert!(size <= limit.size || limit.needs_one, "only the first batch exceeds a limit");
        for marker in page.aborted.iter().filter(|marker| marker.offset >= from) {
            let first_offset = marker.transaction.first_offset;
            let is_omitted = bugs::is_on(Bug::FetchOmitsEarlierAbort) && first_offset < from;
            if from.max(first_offset) < next && !is_omitted {
                entry.aborted.insert((first_offset, marker.transaction.producer), marker.offset);
            }
        }
        if size > 0 {
            let covering = latest(page.offsets, entry.offsets);
            entry.offsets = Some(latest(partition.offsets.unwrap_or(covering), Some(covering)));
            self.held_since.get_or_insert(now);
        }
        self.size += size;
        self.use_room(size);
        partition.advance(next);
    }

    pub(super) fn release(&mut self, keep: Keep, now: Instant) {
        let pieces = self.entries.iter_mut().flat_map(|entry| &mut entry.records.list);
        pieces.for_each(|piece| piece.keep(keep));
        let has_copies = self.entries.iter().any(|entry| entry.records.memory_size() > 0);
        self.held_since = has_copies.then_some(now);
    }

    pub(super) fn drop_pages(&mut self, session: &mut Session) {
        for entry in &mut self.entries {
            session[entry.number].pages.clear();
            entry.is_exhausted = false;
        }
    }

    /// Sets the charge to the memory in use.
    pub(super) fn charge(&mut self, session: &Session) {
        let mut size = if bugs::is_on(Bug::FetchReadsUncharged) { 0 } else { self.reading_size };
        for entry in &self.entries {
            let pages = session[entry.number].pages.iter().filter(|page| !page.is_charged());
            size += entry.records.memory_size() + pages.map(|it| it.memory_size()).sum::<usize>();
        }
        self.memory.set(size);
    }
}

pub(super) fn is_redirected(partition: &Partition) -> bool {
    partition.target().is_some_and(|target| matches!(target.replica, Replica::Other(_)))
}

fn is_within_offsets(partition: &Partition) -> bool {
    let next = partition.next;
    partition
        .offsets
        .is_some_and(|it| it.first.is_some_and(|first| first <= next) && next <= it.end)
}
