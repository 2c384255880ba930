//! Follows the ends of logs for the consumers of one thread.
//!
//! A log has one *tail* for each way in which it is read, and each consumer at its end has a [`Watch`] on that tail.
//! If this node leads the log, the tail is a subscription, so a record costs no request and a quiet log costs nothing.
//! Otherwise the tail is a long poll. Consumers cannot tell the two apart.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Either;
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_net::LeadershipWatch;
use ringwood_net::client::{Client, FetchError, Page, ReadRequest, Subscription, Update};
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::sleep;

use super::Shared;
use super::follower::Follower;
use super::found::{Found, Offsets};
use super::partition::{Partition, request};
use crate::budget::{Owner, Pool};
use crate::metrics::Counters;

/// What a poll reads. A consumer reads any more itself.
const POLL_SIZE: usize = 64 << 10;
const POLL_WAIT: Duration = Duration::from_secs(1);
/// A poll that takes longer ends. Its consumers then read by themselves, and so learn of a lost quorum.
const POLL_TIMEOUT: Duration = Duration::from_millis(1_250);
/// A tail outlives its last watch by up to this long. Many clients leave a partition out of some requests.
const LINGER_TIME: Duration = Duration::from_secs(1);

/// A log, and how it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) log: GroupId,
    pub(crate) isolation: Isolation,
    /// From this node's replica instead of the leader's.
    pub(crate) is_local: bool,
}

/// What a tail tells its watchers.
#[derive(Clone, Debug)]
pub(crate) enum News {
    /// The log's new offsets, with a page from its previous readable end on. The page may be missing or short.
    Offsets(Offsets, Option<Rc<Found>>),
    /// The tail has ended, as when its leader has.
    Ended,
}

/// A consumer.
pub(crate) trait Watcher {
    fn on_news(&self, number: usize, news: News);
}

/// A consumer's interest in a tail, which lasts until it is dropped.
pub(crate) struct Watch {
    watcher: Weak<dyn Watcher>,
    /// The consumer's number for the partition.
    number: usize,
    source: Source,
    left: Rc<Left>,
}

/// The tails that have lost a watch since the last sweep.
#[derive(Default)]
struct Left {
    sources: RefCell<Vec<Source>>,
    added: Notify,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.left.sources.borrow_mut().push(self.source);
        self.left.added.notify_one();
    }
}

enum Feed {
    Subscription(Subscription),
    Poll(AbortHandle),
}

impl Drop for Feed {
    fn drop(&mut self) {
        if let Self::Poll(task) = self {
            task.abort();
        }
    }
}

struct Tail {
    log: String,
    offsets: Offsets,
    watches: Vec<Weak<Watch>>,
    feed: Feed,
}

impl Tail {
    fn tell(&mut self, news: &News) {
        self.watches.retain(|watch| {
            let Some(watch) = watch.upgrade() else {
                return false;
            };
            if let Some(watcher) = watch.watcher.upgrade() {
                watcher.on_news(watch.number, news.clone());
            }
            true
        });
    }
}

pub(crate) struct Tails {
    client: Client,
    shared: Arc<Shared>,
    counters: Arc<Counters>,
    /// The share of the memory budget for the pages that consumers have yet to ask for.
    pages: Arc<Pool>,
    follower: Follower,
    by_source: RefCell<BTreeMap<Source, Tail>>,
    left: Rc<Left>,
    updates: mpsc::UnboundedSender<Update>,
    received: RefCell<Option<mpsc::UnboundedReceiver<Update>>>,
}

impl Tails {
    pub(super) fn new(
        client: &Client,
        shared: &Arc<Shared>,
        counters: &Arc<Counters>,
        pages: Arc<Pool>,
    ) -> Rc<Self> {
        let (updates, received) = mpsc::unbounded_channel();
        Rc::new(Self {
            client: client.clone(),
            shared: Arc::clone(shared),
            counters: Arc::clone(counters),
            pages,
            follower: Follower::new(client, counters),
            by_source: RefCell::default(),
            left: Rc::default(),
            updates,
            received: RefCell::new(Some(received)),
        })
    }

    fn leadership(&self) -> &LeadershipWatch {
        &self.shared.leadership
    }

    /// Whether a tail of this source is a subscription.
    pub(crate) fn subscribes(&self, source: Source) -> bool {
        !source.is_local && self.leadership().of(source.log).is_some()
    }

    /// Starts a read at once.
    pub(crate) fn read(
        &self,
        log: &str,
        source: Source,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + use<> {
        self.counters.log_reads.fetch_add(1, Ordering::Relaxed);
        let partition = Partition::new(&self.client, log, source.log);
        if source.is_local {
            Either::Left(self.follower.read(partition, request))
        } else {
            Either::Right(partition.read(request))
        }
    }

    /// The log's offsets, if it has a tail.
    pub(crate) fn offsets(&self, source: Source) -> Option<Offsets> {
        Some(self.by_source.borrow().get(&source)?.offsets)
    }

    /// Watches the log's tail, which starts at `offsets` if it is new. Returns the tail's offsets.
    pub(crate) fn watch(
        self: &Rc<Self>,
        log: &str,
        source: Source,
        offsets: Offsets,
        watcher: Weak<dyn Watcher>,
        number: usize,
    ) -> (Rc<Watch>, Offsets) {
        let mut by_source = self.by_source.borrow_mut();
        let tail = by_source.entry(source).or_insert_with(|| {
            let feed = self.start(log, source, offsets);
            Tail { log: log.to_owned(), offsets, watches: Vec::new(), feed }
        });
        if tail.watches.len() == tail.watches.capacity() {
            tail.watches.retain(|watch| watch.strong_count() > 0);
        }
        let watch = Rc::new(Watch { watcher, number, source, left: Rc::clone(&self.left) });
        tail.watches.push(Rc::downgrade(&watch));
        (watch, tail.offsets)
    }

    fn start(self: &Rc<Self>, log: &str, source: Source, offsets: Offsets) -> Feed {
        if self.subscribes(source) {
            self.counters.subscriptions.fetch_add(1, Ordering::Relaxed);
            let from = offsets.readable_end(source.isolation);
            let updates = self.updates.clone();
            return Feed::Subscription(self.client.subscribe(
                source.log,
                from,
                source.isolation,
                updates,
            ));
        }
        let poll = Rc::clone(self).poll(log.to_owned(), source, offsets);
        Feed::Poll(spawn_local(poll).abort_handle())
    }

    /// Passes on the subscriptions' replies, and ends the tails that nobody watches. Call it once.
    pub(crate) async fn run(&self) {
        let mut received = self.received.take().expect("only one task runs the tails");
        let receive = async {
            while let Some(update) = received.recv().await {
                self.on_update(update);
            }
        };
        let sweep = async {
            loop {
                self.left.added.notified().await;
                let sources = self.left.sources.take();
                sleep(LINGER_TIME).await;
                let mut by_source = self.by_source.borrow_mut();
                let is_unwatched =
                    |tail: &Tail| tail.watches.iter().all(|it| it.strong_count() == 0);
                for source in sources {
                    if by_source.get(&source).is_some_and(is_unwatched) {
                        by_source.remove(&source);
                    }
                }
            }
        };
        tokio::join!(receive, sweep);
    }

    fn on_update(&self, update: Update) {
        let source = Source { log: update.log, isolation: update.isolation, is_local: false };
        let mut by_source = self.by_source.borrow_mut();
        let Some(Tail { log, feed: Feed::Subscription(subscription), .. }) =
            by_source.get_mut(&source)
        else {
            return;
        };
        if !subscription.owns(&update) {
            return;
        }
        let request = subscription.request(source.isolation);
        let Some(mut page) = subscription.take_page(update) else {
            drop(by_source);
            return self.end(source);
        };
        // A compacted log continues below the start of its main log.
        if page.bounds.start > 0 && self.client.has_kept_log(log) {
            page.bounds.start = 0;
        }
        drop(by_source);
        let offsets = Offsets::of(&page);
        // If the search for aborted transactions needs a read, the consumers read the records themselves.
        let page = self.client.isolate(page, request).now_or_never().and_then(Result::ok);
        self.publish(source, offsets, page.and_then(|page| Found::of(request.from, page).ok()));
    }

    fn publish(&self, source: Source, offsets: Offsets, found: Option<Found>) {
        let found = found.filter(Found::has_records);
        let found = found.filter(|found| found.charge(&self.pages, &Owner::Anonymous));
        if let Some(tail) = self.by_source.borrow_mut().get_mut(&source)
            && tail.offsets != offsets
        {
            tail.offsets = offsets;
            tail.tell(&News::Offsets(offsets, found.map(Rc::new)));
        }
    }

    fn end(&self, source: Source) {
        let tail = self.by_source.borrow_mut().remove(&source);
        if let Some(mut tail) = tail {
            tail.tell(&News::Ended);
        }
    }

    /// Ends at a failure, or when a subscription can take its place.
    async fn poll(self: Rc<Self>, log: String, source: Source, mut offsets: Offsets) {
        while !self.subscribes(source) {
            let page = pin!(self.next_page(&log, source, offsets));
            let Ok(Some((newer, found))) = self.client.unless_stalled(POLL_TIMEOUT, page).await
            else {
                break;
            };
            if !Partition::new(&self.client, &log, source.log).is_current() {
                break;
            }
            // A new leader may not know yet that a transaction has ended.
            offsets = Offsets { stable_end: newer.stable_end.max(offsets.stable_end), ..newer };
            self.publish(source, offsets, found);
        }
        self.end(source);
    }

    /// Waits at the log's end, so that it also sees the end rise behind an open transaction.
    async fn next_page(
        &self,
        log: &str,
        source: Source,
        known: Offsets,
    ) -> Option<(Offsets, Option<Found>)> {
        let from = known.readable_end(source.isolation);
        let is_behind_transaction = from < known.end;
        let size = if is_behind_transaction { 1 } else { POLL_SIZE };
        let mut waiting = request(known.end, size, Isolation::Uncommitted);
        waiting.wait = POLL_WAIT;
        let mut page = self.read(log, source, waiting).await.ok()?;
        if source.isolation == Isolation::Committed && page.has_transactions() {
            if page.bounds.stable_end <= from {
                return Some((Offsets::of(&page), None));
            }
            let stable = request(from, POLL_SIZE, source.isolation);
            page = if !is_behind_transaction && page.bounds.stable_end == page.bounds.end {
                Box::pin(self.client.isolate(page, stable)).await.ok()?
            } else {
                self.read(log, source, stable).await.ok()?
            };
        }
        Some((Offsets::of(&page), Some(Found::of(from, page).ok()?)))
    }
}
