//! One long poll per log and isolation level, shared by all consumers that wait at its end. An idle
//! partition thus costs a fetch no read, and no connection holds records between its requests.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_net::client::{Client, Ends, FetchError, Page, ReadRequest};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;

use super::follower::Follower;
use super::partition::{Partition, request};
use crate::metrics::Counters;

/// What a poll reads. A consumer reads any more itself.
const POLL_SIZE: usize = 64 << 10;
const POLL_WAIT: Duration = Duration::from_secs(1);
/// A poll that takes longer ends. Its consumers then read by themselves, and so learn of a lost quorum.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_250);

/// A partition's position in its request, and the new records. `None` if the poll has ended without them.
pub(crate) type Arrival = (usize, Option<Rc<Page>>);

/// By the log, and the offset at which its poll has waited.
type Pages = BTreeMap<(Source, u64), Rc<Page>>;

/// Collects the numbers of a fetch session's parked partitions that have news. It holds their records only while a
/// request waits.
#[derive(Default)]
pub(crate) struct Alarm {
    numbers: RefCell<Vec<usize>>,
    pages: RefCell<Option<Pages>>,
    rung: Notify,
}

impl Alarm {
    pub(crate) fn ring(&self, number: usize) {
        self.numbers.borrow_mut().push(number);
        self.rung.notify_one();
    }

    /// Starts or stops keeping pages.
    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.pages.replace(is_waiting.then(BTreeMap::new));
    }

    pub(crate) fn take_page(&self, source: Source, from: u64) -> Option<Rc<Page>> {
        self.pages.borrow_mut().as_mut()?.remove(&(source, from))
    }

    pub(crate) fn has_rung(&self) -> bool {
        !self.numbers.borrow().is_empty()
    }

    pub(crate) async fn wait(&self) {
        while !self.has_rung() {
            self.rung.notified().await;
        }
    }

    pub(crate) fn take(&self) -> Vec<usize> {
        self.numbers.take()
    }
}

/// A log, and how it is read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) log: GroupId,
    pub(crate) isolation: Isolation,
    /// From this node's replica instead of the leader's.
    pub(crate) is_local: bool,
}

/// What a response reports about a partition.
#[derive(Clone, Copy)]
pub(crate) struct Offsets {
    pub(crate) first: Option<u64>,
    pub(crate) stable_end: u64,
    pub(crate) end: u64,
}

impl Offsets {
    pub(crate) fn of(read: &Page) -> Self {
        Self {
            first: Some(read.bounds.start),
            stable_end: read.bounds.stable_end,
            end: read.bounds.end,
        }
    }

    pub(crate) fn of_ends(ends: &Ends) -> Self {
        Self { first: None, stable_end: ends.stable_end, end: ends.end }
    }

    /// Where a consumer has to wait.
    pub(crate) fn readable_end(self, isolation: Isolation) -> u64 {
        match isolation {
            Isolation::Committed => self.stable_end,
            _ => self.end,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Tails {
    client: Client,
    pub(crate) follower: Follower,
    by_log: Rc<RefCell<BTreeMap<Source, Tail>>>,
}

struct Tail {
    offsets: Offsets,
    /// Where its consumers wait.
    from: u64,
    waiters: Vec<(UnboundedSender<Arrival>, usize)>,
    parked: Vec<(Weak<Alarm>, usize)>,
    /// A consumer has asked for it during the present poll.
    is_used: bool,
}

impl Tails {
    pub(crate) fn new(client: &Client, counters: &Arc<Counters>) -> Self {
        Self {
            client: client.clone(),
            follower: Follower::new(client, counters),
            by_log: Rc::default(),
        }
    }

    /// Starts a read at once.
    pub(crate) fn read(
        &self,
        log: &str,
        source: Source,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + use<> {
        let partition = Partition::new(&self.client, log, source.log);
        match source.is_local {
            true => Either::Left(self.follower.read(partition, request)),
            false => Either::Right(partition.read(request)),
        }
    }

    /// The log's offsets, if a poll is waiting at offset `next`.
    pub(crate) fn offsets(&self, source: Source, next: u64) -> Option<Offsets> {
        let mut by_log = self.by_log.borrow_mut();
        let tail = by_log.get_mut(&source)?;
        tail.is_used = true;
        (tail.from == next).then_some(tail.offsets)
    }

    /// The log's end, if it has a poll.
    pub(crate) fn end(&self, source: Source) -> Option<u64> {
        Some(self.by_log.borrow().get(&source)?.offsets.end)
    }

    /// Starts a poll at the end of these offsets, unless the log has one.
    pub(crate) fn follow(&self, log: &str, source: Source, offsets: Offsets) {
        self.by_log.borrow_mut().entry(source).or_insert_with(|| {
            let from = offsets.readable_end(source.isolation);
            tokio::task::spawn_local(self.clone().poll(log.to_owned(), source, from, offsets.end));
            Tail { offsets, from, waiters: Vec::new(), parked: Vec::new(), is_used: false }
        });
    }

    /// Sends one arrival to `waiter`. Returns false if no poll would see the record at offset `next`.
    pub(crate) fn subscribe(
        &self,
        source: Source,
        next: u64,
        waiter: &UnboundedSender<Arrival>,
        position: usize,
    ) -> bool {
        let mut by_log = self.by_log.borrow_mut();
        let Some(tail) = by_log.get_mut(&source).filter(|it| it.from <= next) else {
            return false;
        };
        if tail.waiters.len() == tail.waiters.capacity() {
            tail.waiters.retain(|(waiter, _)| !waiter.is_closed());
        }
        tail.waiters.push((waiter.clone(), position));
        true
    }

    /// Like [`subscribe`](Self::subscribe), but it rings an alarm, and lasts beyond the request.
    pub(crate) fn park(&self, source: Source, next: u64, alarm: &Rc<Alarm>, number: usize) -> bool {
        let mut by_log = self.by_log.borrow_mut();
        let tail = by_log.get_mut(&source).filter(|it| it.from <= next);
        tail.map(|it| it.parked.push((Rc::downgrade(alarm), number))).is_some()
    }

    /// Waits at the log's `end`, so that it also sees that rise behind an open transaction. Returns whether the
    /// page has something for the consumers, who wait at `from`.
    async fn next_page(
        &self,
        log: &str,
        source: Source,
        from: u64,
        end: u64,
    ) -> Option<(Page, bool)> {
        // Behind an open transaction, only the bounds are of use.
        let size = if from < end { 1 } else { POLL_SIZE };
        let mut waiting = request(end, size, Isolation::Uncommitted);
        waiting.wait = POLL_WAIT;
        let mut page = self.read(log, source, waiting).await.ok()?;
        if source.isolation == Isolation::Committed && (from < end || page.has_transactions()) {
            if page.bounds.stable_end <= from {
                return Some((page, false));
            }
            let stable = request(from, POLL_SIZE, source.isolation);
            page = match from == end && page.bounds.stable_end == page.bounds.end {
                true => Box::pin(self.client.isolate(page, stable)).await.ok()?,
                false => self.read(log, source, stable).await.ok()?,
            };
        }
        // Each consumer reads a large record itself, within the memory budget.
        page.fragments().is_none().then_some(())?;
        let has_news = !page.parts().ok()?.is_empty();
        Some((page, has_news))
    }

    /// Ends when it fails, when its consumers are gone, or when they have fallen behind.
    async fn poll(self, log: String, source: Source, mut from: u64, mut end: u64) {
        let (partition, isolation) =
            (Partition::new(&self.client, &log, source.log), source.isolation);
        loop {
            let read = pin!(self.next_page(&log, source, from, end));
            let read = self.client.unless_stalled(POLL_TIMEOUT, read).await;
            let read = read.ok().flatten();
            let (read, has_news) = read.filter(|_| partition.is_current()).unzip();
            let mut by_log = self.by_log.borrow_mut();
            let tail = by_log.get_mut(&source).expect("only this task removes it");
            tail.waiters.retain(|(waiter, _)| !waiter.is_closed());
            tail.parked.retain(|(alarm, _)| alarm.strong_count() > 0);
            let is_idle = has_news == Some(false);
            let is_awaited = !tail.waiters.is_empty() || !tail.parked.is_empty();
            let is_wanted = is_awaited || is_idle && tail.is_used;
            let read = read.map(Rc::new);
            if !is_idle {
                for (waiter, position) in tail.waiters.drain(..) {
                    let _ = waiter.send((position, read.clone()));
                }
                for (alarm, number) in tail.parked.drain(..) {
                    let Some(alarm) = alarm.upgrade() else {
                        continue;
                    };
                    if let Some((pages, page)) = alarm.pages.borrow_mut().as_mut().zip(read.clone())
                    {
                        pages.insert((source, from), page);
                    }
                    alarm.ring(number);
                }
            }
            let Some(read) = read.filter(|_| is_wanted) else {
                by_log.remove(&source);
                return;
            };
            let offsets = Offsets::of(&read);
            from = from.max(offsets.readable_end(isolation));
            end = end.max(offsets.end);
            (tail.offsets, tail.from, tail.is_used) = (offsets, from, false);
        }
    }
}
