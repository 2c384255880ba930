//! Decides what a connection reads, and what its responses hold. It does no I/O.
//!
//! The caller begins a response, and then performs each [`Action`] of [`Planner::next`] and passes the results to
//! [`Planner::on`], until it may finish the response. News of a watched log can arrive at any time.
//!
//! The rules are Kafka's. The partitions get their records in order, within their own limits and the response's, and
//! only the first batch that is taken may exceed those. Reads only put pages behind a partition's position, as news does,
//! so neither their timing nor their sizes can break a limit.

mod draft;
mod finish;
mod rounds;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::draft::RESPONSE_SIZE_MAX;
use self::draft::{Draft, Stage};
pub(super) use self::finish::Finished;
use super::pieces::Keep;
use super::session::{Partition, Resolution, Session};
use super::{HOLD_TIME, Target};
use crate::budget::{Admission, Charge, Pool};
use crate::cluster::found::{Found, Offsets};
use crate::cluster::tails::News;
use crate::wire::Code;
use crate::wire::request::{Fetch, Position, TopicRef};

/// A resolution that depends on other nodes is used for this long.
const RESOLUTION_TIME: Duration = Duration::from_secs(1);

/// A partition whose log is to be found.
#[derive(Debug)]
pub(super) struct Unresolved {
    pub(super) number: usize,
    pub(super) topic: Rc<TopicRef>,
    pub(super) index: i32,
    pub(super) position: Position,
}

/// One read of a log.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) number: usize,
    pub(super) target: Rc<Target>,
    pub(super) from: u64,
    /// With 0, it only checks the offset and gets the log's offsets.
    pub(super) size: usize,
    /// It gets nothing if its first block exceeds the size.
    pub(super) is_strict: bool,
    /// It also reads the fragments of a large append.
    pub(super) joins_fragments: bool,
    reach: Reach,
}

/// What has limited the size of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    /// The partition's limit, so the response can take no more than the read returns.
    Limit,
    /// An estimate of the records up to the log's end.
    Estimate,
    /// An estimate of the room that earlier partitions and its own pages will leave.
    Room,
    /// The most that one read returns.
    ReadSize,
}

#[derive(Debug)]
pub(super) enum Outcome {
    Found(Found),
    /// The records have yet to come from the archive or a busy node. Other partitions do not wait for them.
    Pending(Option<Offsets>),
    Failed(Code),
}

#[derive(Debug)]
pub(super) enum Action {
    /// Answer each with [`Event::Resolved`].
    Resolve(Vec<Unresolved>),
    /// Watch these partitions from these offsets on, and answer each with [`Event::Watched`].
    Watch(Vec<(usize, Rc<Target>, Offsets)>),
    /// Wait in the queue for this much memory, and answer with [`Event::Admitted`].
    Admit { size: usize, is_at_end: bool },
    /// Make these reads together, and answer each with [`Event::Read`].
    Read(Vec<Read>),
    /// Wait until there is news, or until this time.
    Wait(Instant),
    /// Call [`Planner::finish`].
    Respond,
}

#[derive(Debug)]
pub(super) enum Event {
    /// With the log's offsets, if another consumer watches it.
    Resolved(usize, Resolution, Option<Offsets>),
    /// With the watch, which ends when the planner drops it, and the offsets that its tail has reached.
    Watched(usize, Rc<dyn Any>, Offsets),
    /// `None` if the wait has timed out. The response then takes no records.
    Admitted(Option<Admission>),
    Read(Read, Outcome),
    News(usize, News),
    /// Others wait for memory, or this consumer is about to.
    MemoryWanted,
    /// The consumer has not asked for a while.
    Idle,
}

/// What a connection's earlier reads tell about its next ones.
#[derive(Debug, Default)]
struct History {
    /// The stored bytes per offset in the latest page.
    record_size: Option<usize>,
    /// The latest block that exceeded its partition's limit held batches that fit, so such blocks are worth reading.
    has_divisible_blocks: bool,
    /// The latest response has left records out.
    is_behind: bool,
}

#[derive(Debug)]
pub(super) struct Planner {
    pub(super) session: Session,
    /// The share for the pages that wait for a later response.
    pages: Arc<Pool>,
    /// False while the consumer is idle. News then brings only offsets.
    holds_pages: bool,
    /// When the resolutions that do not last were last discarded.
    expired_at: Option<Instant>,
    history: History,
    draft: Option<Draft>,
}

impl Planner {
    pub(super) fn new(pages: Arc<Pool>) -> Self {
        Self {
            session: Session::default(),
            pages,
            holds_pages: false,
            expired_at: None,
            history: History::default(),
            draft: None,
        }
    }

    /// Begins the response to a request that the session has taken. `memory` is an empty charge in the share for records.
    /// `has_changed` says that the topology, the user's rights or the way in which the consumer reads have changed.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        request: &Fetch,
        memory: Charge,
        has_changed: bool,
    ) {
        assert!(self.draft.is_none(), "a connection has one response at a time");
        let is_due = self.expired_at.is_none_or(|at| now >= at + RESOLUTION_TIME);
        if is_due || has_changed {
            self.expired_at = Some(now);
            self.session.activate_where(|partition| {
                let is_lasting =
                    matches!(partition.resolution, Some(Resolution::Log { is_lasting: true, .. }));
                partition.is_resolved &= is_lasting && !has_changed;
                !partition.is_resolved
            });
        }
        let mut draft = Draft::new(now, request, memory);
        // News may be on its way. A request that does not wait for it must still see every acknowledged record.
        if !draft.waits {
            self.session.activate_where(|_| true);
        }
        for number in self.session.take_active() {
            draft.open(number, &mut self.session[number]);
        }
        self.holds_pages = true;
        self.draft = Some(draft);
    }

    /// Whether the response holds records that it could release.
    pub(super) fn holds_records(&self) -> bool {
        self.draft.as_ref().is_some_and(|draft| draft.held_since.is_some())
    }

    pub(super) fn response_size(&self) -> usize {
        self.draft.as_ref().map_or(0, |draft| draft.size)
    }

    pub(super) fn next(&mut self, now: Instant) -> Action {
        let Self { session, draft, history, pages, .. } = self;
        let draft = draft.as_mut().expect("a response has begun");
        assert_eq!(draft.awaited_count, 0, "each action is answered before the next");
        draft.resume(now, session);
        let action = draft.next(now, session, history, pages);
        if let Action::Wait(_) = action
            && draft.held_since.is_some_and(|since| now >= since + HOLD_TIME)
        {
            draft.release(Keep::CopyIfCostly, now);
        }
        draft.charge(session);
        match action {
            Action::Respond if draft.has_released_records() => {
                let first = self.draft.take().expect("a response has begun");
                self.draft = Some(first.into_second(now, &mut self.session));
                self.next(now)
            }
            Action::Wait(until) => {
                Action::Wait(draft.held_since.map_or(until, |since| until.min(since + HOLD_TIME)))
            }
            action => action,
        }
    }

    pub(super) fn on(&mut self, now: Instant, event: Event) {
        match event {
            Event::Resolved(number, resolution, offsets) => {
                self.on_resolved(number, resolution, offsets);
            }
            Event::Watched(number, watch, offsets) => {
                self.answered();
                self.session[number].watch = Some(watch);
                self.on_offsets(number, offsets, None);
            }
            Event::Admitted(admission) => self.answered().on_admitted(admission),
            Event::Read(read, outcome) => self.on_read(now, &read, outcome),
            Event::News(number, News::Offsets(offsets, page)) => {
                self.on_offsets(number, offsets, page);
            }
            Event::News(number, News::Ended) => self.on_watch_ended(now, number),
            Event::MemoryWanted => {
                if let Some(draft) = &mut self.draft {
                    draft.release(Keep::Nothing, now);
                    draft.drop_pages(&mut self.session);
                    draft.charge(&self.session);
                }
            }
            Event::Idle => {
                assert!(self.draft.is_none(), "a consumer with a request is not idle");
                self.holds_pages = false;
                // Any other partition has no pages.
                for number in self.session.active().to_vec() {
                    self.session[number].pages = Default::default();
                }
            }
        }
    }

    fn answered(&mut self) -> &mut Draft {
        let draft = self.draft.as_mut().expect("only a response takes actions");
        draft.awaited_count =
            draft.awaited_count.checked_sub(1).expect("an action is answered once");
        draft
    }

    fn on_resolved(&mut self, number: usize, resolution: Resolution, offsets: Option<Offsets>) {
        self.answered();
        let draft = self.draft.as_mut().expect("a response has begun");
        let partition = &mut self.session[number];
        let before = partition.target().cloned();
        partition.resolution = Some(resolution);
        partition.is_resolved = true;
        let reads = |target: &Rc<Target>| (target.source, target.format);
        if before.as_ref().map(reads) != partition.target().map(reads) {
            partition.reset();
        }
        if let Some(offsets) = offsets.filter(|_| partition.watch.is_none()) {
            partition.offsets = Some(offsets);
        }
        let has_tail = offsets.is_some() || partition.watch.is_some();
        draft.start(number, partition, has_tail);
    }

    fn on_offsets(&mut self, number: usize, offsets: Offsets, page: Option<Rc<Found>>) {
        let partition = &mut self.session[number];
        assert!(partition.watch.is_some(), "only a watch brings news");
        let before = partition.offsets;
        partition.offsets = Some(latest(offsets, before));
        if partition.offsets == before && page.is_none() {
            return;
        }
        if let Some(page) = page.filter(|_| self.holds_pages) {
            assert!(page.is_charged(), "a page that waits is charged");
            partition.hold(page);
        }
        // Further pages would not continue its own, so it reads until it is at the end again.
        if partition.unread_count() > 0 {
            partition.watch = None;
        }
        match &mut self.draft {
            Some(draft) => draft.on_news(number, partition),
            None => self.session.activate(number),
        }
    }

    fn on_watch_ended(&mut self, now: Instant, number: usize) {
        let partition = &mut self.session[number];
        partition.watch = None;
        partition.is_resolved = false;
        match &mut self.draft {
            Some(draft) => draft.on_watch_ended(now, number, partition),
            None => self.session.activate(number),
        }
    }

    fn on_read(&mut self, now: Instant, read: &Read, outcome: Outcome) {
        self.answered();
        let draft = self.draft.as_mut().expect("a response has begun");
        let partition = &mut self.session[read.number];
        draft.reading_size -= read.memory_size();
        let page = match outcome {
            Outcome::Found(page) => page,
            Outcome::Pending(offsets) => {
                if let Some(offsets) = offsets {
                    learn(partition, offsets);
                    draft.entry(read.number).has_offsets = true;
                }
                return draft.pause(now, read.number);
            }
            Outcome::Failed(code) => {
                partition.reset();
                partition.is_resolved = false;
                return draft.fail(read.number, code);
            }
        };
        learn(partition, page.offsets);
        let had_divisible_blocks = self.history.has_divisible_blocks;
        self.history.on_page(read, &page, partition.position.size_max);
        draft.doubts_refusals |= self.history.has_divisible_blocks && !had_divisible_blocks;
        // The response takes only a part of such a page.
        if page.stored_size > read.size + super::HEADERS_SIZE && !read.joins_fragments {
            page.charge(&self.pages, draft.owner());
        }
        let entry = draft.entry(read.number);
        entry.on_page(read, &page, partition);
        let is_empty = !page.has_records() && page.large_size.is_none();
        partition.hold(Rc::new(page));
        // Such a read returns a record if there is one.
        if is_empty && !read.is_strict && partition.unread_count() > 0 && entry.stage == Stage::Open
        {
            draft.pause(now, read.number);
        }
    }
}

/// A log's offsets do not go back while it is watched, but its news and its reads can pass each other.
fn latest(offsets: Offsets, known: Option<Offsets>) -> Offsets {
    let Some(known) = known else { return offsets };
    Offsets {
        first: offsets.first.max(known.first),
        stable_end: offsets.stable_end.max(known.stable_end),
        end: offsets.end.max(known.end),
    }
}

/// Takes the offsets that a read has returned.
fn learn(partition: &mut Partition, offsets: Offsets) {
    let known = partition.offsets.filter(|_| partition.watch.is_some());
    partition.offsets = Some(latest(offsets, known));
}
