//! The queues from a client's handles to its driver: batches of records for each log, and commands.
//!
//! Batches fill while earlier ones are in flight, and the bytes without an outcome are bounded. Queuing a
//! record takes a short lock and a copy into its batch. The driver is woken only when a log's queue was idle.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use ringwood_core::client::relay::SenderEvent;
use ringwood_core::client::{
    AGE_SPREAD_MAX, Cluster, FetchRequest, FetchedBlocks, NodeReport, Outcome, Records,
    SEALED_SIZE_SOFT_MAX, Wish,
};
use ringwood_core::client::{AppendError, Message, Options, check_batch};
use ringwood_core::frame::code::NotCommittedReason;
use ringwood_core::frame::extension::Settings;
use ringwood_core::frame::extension::append::Conditions;
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::{GroupId, Nanos, NodeId, Offset};
use ringwood_core::limits::{APPEND_RECORD_COUNT_MAX, LARGE_FRAGMENT_SIZE};
use ringwood_core::topology::{CATALOG, CATALOG_NAME};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::calls::Calls;
use super::lease::Keeper;
use super::open_batch::{OpenBatch, Spares};
use super::pending::Pending;
use super::read::Update;
use super::room::Room;
use crate::clock;
use crate::threading::lock;
use ringwood_core::client::AskError;

/// Overhead charged per submission, so that empty records also count against the queue limit.
const RECORD_COST: usize = 60;
/// A client remembers the failed appends to this many names that have no log.
const MISSED_COUNT_MAX: usize = 1 << 20;

/// What is submitted for one append.
pub(super) enum Content<'a> {
    Messages(&'a mut [Message]),
    /// The payload of a Kafka batch, and its number of records.
    Kafka(Bytes, u32),
    Large(Records),
}

impl Content<'_> {
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Messages(messages) => messages.len(),
            Self::Kafka(_, count) => *count as usize,
            Self::Large(records) => records.record_count() as usize,
        }
    }

    fn into_large(self) -> Self {
        Self::Large(match self {
            Self::Messages(messages) => {
                let messages = messages.iter_mut().map(std::mem::take);
                Records::large(messages.collect(), LARGE_FRAGMENT_SIZE)
            }
            Self::Kafka(payload, count) => {
                Records::large_batch(payload, count, LARGE_FRAGMENT_SIZE)
            }
            Self::Large(records) => records,
        })
    }
}

#[derive(Debug, Default)]
struct Batches {
    /// In order; records are added to the last.
    list: VecDeque<Box<OpenBatch>>,
    /// The driver has been notified of this queue.
    listed: bool,
    /// A record was submitted.
    is_used: bool,
    /// An oversized record was refused, and no later record may be stored.
    stopped_by: Option<AppendError>,
    last_number: u64,
    /// The numbers of the batches without an outcome, in order, including those that the driver has.
    unsettled: VecDeque<u64>,
    /// The first failure that no flush has reported.
    failure: Option<AppendError>,
    /// A flush waits for the next outcome.
    is_watched: bool,
    /// The costs of the submissions that wait for room, in order. Dropping the sender admits one.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
    last_ticket: u64,
}

/// Records for one log that wait for room in its window.
#[derive(Debug)]
pub(super) struct LogQueue {
    pub(super) group: GroupId,
    /// The log's name no longer leads here.
    pub(super) is_retired: AtomicBool,
    batches: Mutex<Batches>,
    /// Its share of the room. It changes only under the lock.
    cost: AtomicUsize,
    has_waiting: AtomicBool,
    settled: Notify,
}

impl LogQueue {
    fn new(group: GroupId) -> Self {
        Self {
            group,
            is_retired: AtomicBool::new(false),
            batches: Mutex::default(),
            cost: AtomicUsize::new(0),
            has_waiting: AtomicBool::new(false),
            settled: Notify::new(),
        }
    }

    /// Adds records of `size` bytes to one batch. Returns the first one's future, and whether the driver must
    /// be notified.
    fn push(
        &self,
        content: Content<'_>,
        options: Options,
        size: usize,
        cost: usize,
        shared: &Shared,
    ) -> Result<(Pending, bool), AppendError> {
        let now = clock::now();
        let mut batches = lock(&self.batches);
        let is_own = options.conditions.operation == Operation::Append;
        if let Some(error) = batches.stopped_by.filter(|_| is_own) {
            batches.failure.get_or_insert(error);
            return Err(error);
        }
        let count = content.count();
        let fits = |last: &OpenBatch| {
            is_own
                && options.conditions.is_mergeable()
                && last.options.conditions
                    == Conditions {
                        has_attributes: last.options.conditions.has_attributes,
                        ..options.conditions
                    }
                && last.options.extra_time == options.extra_time
                && last.options.relay == options.relay
                && last.builder.size() + size <= SEALED_SIZE_SOFT_MAX
                && last.count as usize + count <= APPEND_RECORD_COUNT_MAX
                && now.since(last.since) <= AGE_SPREAD_MAX
        };
        if !batches.list.back().is_some_and(|last| fits(last)) {
            let mut batch = lock(&shared.spares).take();
            batches.last_number += 1;
            batch.number = batches.last_number;
            batches.unsettled.push_back(batch.number);
            (batch.options, batch.since) = (options, now);
            batches.list.push_back(batch);
        }
        let last = batches.list.back_mut().expect("one was just added");
        match content {
            Content::Messages(messages) => {
                for message in messages {
                    last.builder.push_message(message);
                }
            }
            Content::Kafka(payload, count) => last.builder.push_batch(payload, count),
            Content::Large(records) => last.large = Some(records),
        }
        let pending = Pending::waiting(Arc::clone(&last.shared_outcome), last.count);
        last.count += count as u64;
        last.cost += cost;
        shared.room.take(&self.cost, cost);
        last.until = now;
        last.options.conditions.has_attributes |= options.conditions.has_attributes;
        batches.is_used = true;
        let must_notify = !std::mem::replace(&mut batches.listed, true);
        Ok((pending, must_notify))
    }

    /// Applies an event to the batches that the driver has not taken yet.
    pub(super) fn on_sender_event(&self, event: SenderEvent) {
        for batch in &mut lock(&self.batches).list {
            if let Some(relay) = &mut batch.options.relay {
                relay.apply(self.group, event);
            }
        }
    }

    /// Removes the oldest batch. Also returns whether it was the last; the driver must then
    /// forget the queue until it is notified again.
    pub(super) fn take(&self) -> Option<(Box<OpenBatch>, bool)> {
        let mut batches = lock(&self.batches);
        let filled = batches.list.pop_front();
        let is_last = batches.list.is_empty();
        batches.listed = !is_last;
        Some((filled?, is_last))
    }
}

/// A place among the submissions that wait, and then the room that is reserved for it.
struct Ticket<'a> {
    shared: &'a Shared,
    queue: &'a LogQueue,
    number: u64,
    cost: usize,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut batches = lock(&self.queue.batches);
        if batches.waiting.remove(&self.number).is_none() {
            self.shared.room.free(&self.queue.cost, self.cost);
        }
        self.shared.admit(self.queue, &mut batches);
    }
}

/// A request to the driver, with its reply channel if it has one.
#[derive(Debug)]
pub(super) enum Command {
    Fetch {
        group: GroupId,
        request: FetchRequest,
        isolation: ringwood_core::client::Isolation,
        reader: u16,
        fails_fast: bool,
        borrows: bool,
        answer: oneshot::Sender<Result<FetchedBlocks, AskError>>,
    },
    Subscribe {
        group: GroupId,
        from: Offset,
        isolation: ringwood_core::client::Isolation,
        updates: mpsc::UnboundedSender<Update>,
    },
    Transfer {
        group: GroupId,
        to: NodeId,
        answer: oneshot::Sender<Result<(), AskError>>,
    },
    Trim {
        group: GroupId,
        before: Offset,
        fence: u64,
        answer: oneshot::Sender<Result<Offset, AskError>>,
    },
    Survey {
        wish: Wish,
        timeout: Nanos,
        answer: oneshot::Sender<Vec<NodeReport>>,
    },
    /// Nobody waits for this request any more.
    Cancel {
        group: Option<GroupId>,
        token: u64,
    },
    /// Change the reach of one sender's relayed appends.
    Sender {
        event: SenderEvent,
        silence_max: Nanos,
    },
    /// Fetch metadata of at least this revision.
    Refresh {
        revision: u64,
    },
    /// End once all submitted work has finished. `ended` is dropped then.
    Close {
        ended: Option<oneshot::Sender<()>>,
    },
}

/// The answer to a command, or `None` if the client is closed. Dropping it cancels the command.
pub(super) struct Asked<T> {
    /// `None` once it is answered.
    shared: Option<Arc<Shared>>,
    group: Option<GroupId>,
    token: u64,
    result: oneshot::Receiver<T>,
}

impl<T> Future for Asked<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let result = ready!(Pin::new(&mut self.result).poll(cx));
        self.shared = None;
        Poll::Ready(result.ok())
    }
}

impl<T> Drop for Asked<T> {
    fn drop(&mut self) {
        let Self { group, token, .. } = *self;
        let Some(shared) = &self.shared else { return };
        let mut inbox = lock(&shared.inbox);
        let at = inbox.commands.binary_search_by_key(&token, |it| it.0);
        let unseen = at.map(|at| inbox.commands.remove(at));
        drop(inbox);
        if unseen.is_err() {
            shared.command(Command::Cancel { group, token });
        }
    }
}

/// What the driver has not seen yet.
#[derive(Debug, Default)]
struct Inbox {
    queues: Vec<Arc<LogQueue>>,
    /// Each with its token. Those are odd, and the tokens of batches are even.
    commands: Vec<(u64, Command)>,
    command_count: u64,
    waker: Option<Waker>,
    /// The driver has ended.
    ended: bool,
}

/// What the handles of a client share with its driver.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) calls: Calls,
    pub(super) keeper: Keeper,
    /// The catalog revision of `cluster`.
    pub(super) revision: watch::Sender<u64>,
    /// The connections that have ended. Their nodes may have restarted.
    pub(super) closed_count: AtomicU64,
    pub(super) polled_ns: AtomicU64,
    pub(super) resumed_at: AtomicU64,
    /// The relayed appends that have ended beyond their reach.
    pub(super) abandoned_count: Arc<AtomicU64>,
    /// The longest round trip between two nodes.
    pub(super) round_trip_ns: AtomicU64,
    inbox: Mutex<Inbox>,
    spares: Mutex<Spares>,
    logs: RwLock<HashMap<String, Arc<LogQueue>>>,
    cluster: RwLock<Arc<Cluster>>,
    settings: Mutex<BTreeMap<NodeId, Settings>>,
    room: Room,
    /// The names that had no log at an append, until a flush reports that or the log's queue takes it over.
    missed: Mutex<BTreeMap<u64, AppendError>>,
    /// For those names. Its 64 bits and its random key rule out collisions in practice.
    hasher: RandomState,
    /// With `stops_on_failure`, those names in full. Their logs take no record.
    stopped: Mutex<HashMap<String, AppendError>>,
    stops_on_failure: bool,
}

impl Shared {
    pub(super) fn new(
        queue_bytes: usize,
        stops_on_failure: bool,
        cluster: Cluster,
        calls: Calls,
    ) -> Self {
        Self {
            calls,
            keeper: Keeper::default(),
            revision: watch::Sender::default(),
            closed_count: AtomicU64::new(0),
            polled_ns: AtomicU64::new(0),
            resumed_at: AtomicU64::new(0),
            abandoned_count: Arc::default(),
            round_trip_ns: AtomicU64::new(0),
            inbox: Mutex::default(),
            spares: Mutex::default(),
            logs: RwLock::default(),
            settings: Mutex::default(),
            cluster: RwLock::new(Arc::new(cluster)),
            missed: Mutex::default(),
            hasher: RandomState::new(),
            stopped: Mutex::default(),
            room: Room::new(queue_bytes),
            stops_on_failure,
        }
    }

    /// The nodes' settings as of the last survey.
    pub(super) fn settings(&self) -> MutexGuard<'_, BTreeMap<NodeId, Settings>> {
        lock(&self.settings)
    }

    // ---- the handles' side

    /// Queues records for one append, waiting for queue space.
    pub(super) async fn submit(
        &self,
        queue: Option<Arc<LogQueue>>,
        content: Content<'_>,
        mut options: Options,
    ) -> Pending {
        let checked = match &content {
            Content::Messages(messages) => {
                options.conditions.has_attributes = messages.iter().any(Message::has_attributes);
                check_batch(messages)
            }
            Content::Kafka(_, count) if *count as usize > APPEND_RECORD_COUNT_MAX => {
                Err(AppendError::BatchTooLarge)
            }
            Content::Kafka(payload, _) => {
                options.conditions.is_batch = true;
                Ok((payload.len(), options.conditions.is_large))
            }
            Content::Large(_) => unreachable!("it is made below"),
        };
        let (size, is_large) = match checked {
            Ok(checked) => checked,
            Err(error) => {
                if let Some(queue) = queue {
                    let mut batches = lock(&queue.batches);
                    batches.failure.get_or_insert(error);
                    batches.stopped_by = self.stops_on_failure.then_some(error);
                }
                return Pending::refused(error);
            }
        };
        let Some(queue) = queue else {
            return Pending::refused(AppendError::NotCommitted(NotCommittedReason::UnknownLog));
        };
        // A submission larger than the limit waits until its log's queue is empty.
        let cost = (size + RECORD_COST).min(self.room.limit);
        let mut ticket = None;
        if queue.has_waiting.load(Ordering::Relaxed) || !self.room.admits(&queue.cost, cost) {
            ticket = Box::pin(self.calls.unless_closed(self.reserve(&queue, cost))).await.ok();
        }
        if self.calls.is_closed() {
            let error = AppendError::NotCommitted(NotCommittedReason::Stopping);
            lock(&queue.batches).failure.get_or_insert(error);
            return Pending::refused(error);
        }
        options.conditions.is_large = is_large;
        // This computes checksums, so it must not hold the queue's lock.
        let content = if is_large { content.into_large() } else { content };
        let pushed = queue.push(content, options, size, cost, self);
        drop(ticket);
        match pushed {
            Ok((pending, must_notify)) => {
                if must_notify {
                    self.must_notify(|inbox| inbox.queues.push(queue));
                }
                pending
            }
            Err(error) => Pending::refused(error),
        }
    }

    async fn reserve<'a>(&'a self, queue: &'a LogQueue, cost: usize) -> Ticket<'a> {
        let (sender, mut admitted) = oneshot::channel();
        let ticket = {
            let batches = &mut *lock(&queue.batches);
            batches.last_ticket += 1;
            batches.waiting.insert(batches.last_ticket, (cost, sender));
            Ticket { shared: self, queue, number: batches.last_ticket, cost }
        };
        loop {
            let freed = self.room.freed.notified();
            self.admit(queue, &mut lock(&queue.batches));
            tokio::select! {
                _ = &mut admitted => return ticket,
                () = freed => {}
            }
        }
    }

    /// Reserves room on behalf of those who wait, so that one that is not polled holds up no other.
    fn admit(&self, queue: &LogQueue, batches: &mut Batches) {
        while let Some(first) = batches.waiting.first_entry()
            && self.room.admits(&queue.cost, first.get().0)
        {
            self.room.take(&queue.cost, first.remove().0);
        }
        queue.has_waiting.store(!batches.waiting.is_empty(), Ordering::Relaxed);
    }

    /// The queue for an append.
    pub(super) fn log_to_append(&self, name: &str) -> Option<Arc<LogQueue>> {
        self.log_or_fail(name, NotCommittedReason::UnknownLog).ok()
    }

    /// If the name is unknown, this records a failed append.
    pub(super) fn log_or_fail(
        &self,
        name: &str,
        reason: NotCommittedReason,
    ) -> Result<Arc<LogQueue>, AppendError> {
        let logs = self.logs.read().unwrap_or_else(PoisonError::into_inner);
        logs.get(name).cloned().ok_or_else(|| {
            let error = AppendError::NotCommitted(reason);
            let mut missed = lock(&self.missed);
            if missed.len() == MISSED_COUNT_MAX {
                missed.pop_first();
            }
            missed.entry(self.hasher.hash_one(name)).or_insert(error);
            if self.stops_on_failure {
                lock(&self.stopped).entry(name.into()).or_insert(error);
            }
            error
        })
    }

    fn take_missed(&self, name: &str) -> Option<AppendError> {
        lock(&self.missed).remove(&self.hasher.hash_one(name))
    }

    pub(super) async fn flush(&self, name: &str) -> Result<(), AppendError> {
        let unknown = AppendError::NotCommitted(NotCommittedReason::UnknownLog);
        let queue = &self.log(name).ok_or_else(|| self.take_missed(name).unwrap_or(unknown))?;
        let last = lock(&queue.batches).last_number;
        loop {
            let settled = {
                let mut batches = lock(&queue.batches);
                if batches.unsettled.front().is_none_or(|it| *it > last) {
                    return batches.failure.take().map_or(Ok(()), Err);
                }
                batches.is_watched = true;
                queue.settled.notified()
            };
            settled.await;
        }
    }

    /// Sends a command to the driver, and returns its token. If the driver has ended, the command and its reply
    /// channel are dropped.
    pub(super) fn command(&self, command: Command) -> u64 {
        let mut token = 0;
        self.must_notify(|inbox| {
            token = 2 * inbox.command_count + 1;
            inbox.command_count += 1;
            inbox.commands.push((token, command));
        });
        token
    }

    /// Sends a command that has an answer, at once. `group` is its log, if it has one.
    pub(super) fn ask<T>(
        self: &Arc<Self>,
        group: Option<GroupId>,
        command: impl FnOnce(oneshot::Sender<T>) -> Command,
    ) -> Asked<T> {
        let (answer, result) = oneshot::channel();
        Asked {
            shared: Some(Arc::clone(self)),
            group,
            token: self.command(command(answer)),
            result,
        }
    }

    fn must_notify(&self, put: impl FnOnce(&mut Inbox)) {
        let mut inbox = lock(&self.inbox);
        if inbox.ended {
            // Refuse work that arrives after the driver has ended.
            let mut late = Inbox::default();
            put(&mut late);
            drop(inbox);
            self.refuse(late);
            return;
        }
        put(&mut inbox);
        let waker = inbox.waker.take();
        drop(inbox);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn log(&self, name: &str) -> Option<Arc<LogQueue>> {
        let logs = self.logs.read().unwrap_or_else(PoisonError::into_inner);
        logs.get(name).cloned()
    }

    pub(super) fn cluster(&self) -> Arc<Cluster> {
        let cluster = self.cluster.read().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&cluster)
    }

    /// Stops accepting records and catalog requests, and ends the tenure of every lease.
    pub(super) fn close(self: &Arc<Self>) {
        self.calls.close();
        Keeper::close(self);
    }

    // ---- the driver's side

    /// Takes the inbox's queues and commands, and registers `waker` for the next arrival.
    pub(super) fn receive(
        &self,
        waker: &Waker,
        queues: &mut Vec<Arc<LogQueue>>,
    ) -> Vec<(u64, Command)> {
        let mut inbox = lock(&self.inbox);
        queues.append(&mut inbox.queues);
        inbox.waker.get_or_insert_with(|| waker.clone());
        std::mem::take(&mut inbox.commands)
    }

    pub(super) fn add_catalog(&self) {
        let mut logs = self.logs.write().unwrap_or_else(PoisonError::into_inner);
        logs.insert(CATALOG_NAME.to_owned(), Arc::new(LogQueue::new(CATALOG)));
    }

    /// Updates the map of log names. With `stop_on_failure`, a deleted log that was used keeps its entry, so
    /// that further records are refused and do not go to a new log of that name.
    pub(super) fn on_cluster(&self, cluster: &Cluster) {
        let mut logs = self.logs.write().unwrap_or_else(PoisonError::into_inner);
        let groups: BTreeSet<GroupId> =
            cluster.logs.iter().map(|log| log.group).chain([CATALOG]).collect();
        logs.retain(|_, queue| {
            let is_kept = groups.contains(&queue.group)
                || self.stops_on_failure && lock(&queue.batches).is_used;
            queue.is_retired.store(!is_kept, Ordering::Relaxed);
            is_kept
        });
        for log in &cluster.logs {
            if !logs.contains_key(&log.name) {
                let queue = LogQueue::new(log.group);
                lock(&queue.batches).stopped_by = lock(&self.stopped).get(&log.name).copied();
                lock(&queue.batches).failure = self.take_missed(&log.name);
                logs.insert(log.name.clone(), Arc::new(queue));
            }
        }
        drop(logs);
        let mut known = self.cluster.write().unwrap_or_else(PoisonError::into_inner);
        *known = Arc::new(cluster.clone());
    }

    /// Gives a batch its outcome, and releases its queue space.
    pub(super) fn settle(&self, queue: &LogQueue, batch: &OpenBatch, outcome: Outcome) {
        batch.shared_outcome.settle(outcome);
        let mut batches = lock(&queue.batches);
        // `next_sequence` asks with the highest sequence.
        let is_append = batch.count > 0 && batch.options.sequencing.sequence < u64::MAX;
        if outcome.offset().is_none() && is_append && batches.failure.is_none() {
            let first = Pending::waiting(Arc::clone(&batch.shared_outcome), 0);
            batches.failure = first.error_for(batch.count);
        }
        let at = batches.unsettled.iter().position(|it| *it == batch.number);
        batches.unsettled.remove(at.expect("it had no outcome"));
        self.room.free(&queue.cost, batch.cost);
        self.admit(queue, &mut batches);
        if std::mem::take(&mut batches.is_watched) {
            queue.settled.notify_waiters();
        }
    }

    /// Keeps the memory of settled batches for reuse.
    pub(super) fn recycle(&self, batches: &mut VecDeque<Box<OpenBatch>>) {
        let mut spares = lock(&self.spares);
        batches.drain(..).for_each(|batch| spares.put(batch));
    }

    /// Refuses all unseen and future work, because the driver is ending.
    pub(super) fn end(self: &Arc<Self>) {
        self.close();
        let mut inbox = lock(&self.inbox);
        inbox.ended = true;
        let unseen = Inbox {
            queues: std::mem::take(&mut inbox.queues),
            commands: std::mem::take(&mut inbox.commands),
            ..Inbox::default()
        };
        drop(inbox);
        self.refuse(unseen);
        let logs = self.logs.read().unwrap_or_else(PoisonError::into_inner);
        logs.values().for_each(|queue| self.refuse_all(queue));
    }

    fn refuse(&self, inbox: Inbox) {
        inbox.queues.iter().for_each(|queue| self.refuse_all(queue));
        // Dropping a command closes its reply channel, which wakes the caller.
        drop(inbox.commands);
    }

    pub(super) fn refuse_all(&self, queue: &LogQueue) {
        while let Some((batch, _)) = queue.take() {
            let stopping = NotCommittedReason::Stopping;
            self.settle(queue, &batch, Outcome::NotCommitted(stopping));
        }
    }
}
