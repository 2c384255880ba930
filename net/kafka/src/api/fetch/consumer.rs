//! Answers a connection's fetches by performing the actions of its planner.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::catalog::access::Policy;
use ringwood_core::fair_queue::Demand;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{Instant, sleep_until, timeout};

use super::HOLD_TIME;
use super::pieces::Pieces;
use super::planner::{Action, Event, Finished, Planner};
use super::reply::Reply;
use super::session::{CLOSING_EPOCH, IMPLICIT, OPENING_EPOCH, Session};
use crate::budget::{Admission, Budget, Charge, Owner};
use crate::cluster::Cluster;
use crate::cluster::tails::{News, Watcher};
use crate::security::access::{Operation, User};
use crate::wire::request::{Fetch, Header};
use crate::wire::{Code, fetch as wire};

/// The longest wait while others need the memory of the request. It is the default of Kafka's consumer.
const SHORT_WAIT: Duration = Duration::from_millis(500);
/// A consumer that has no admission by then gets an empty response, long before it would give up on the request.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of a consumer that tails and timers reach between its requests.
struct State {
    planner: RefCell<Planner>,
    has_news: Notify,
    /// When the latest response was finished; `None` during a request, and once the consumer counts as idle.
    finished_at: Cell<Option<Instant>>,
    has_finished: Notify,
}

impl State {
    fn on(&self, event: Event) {
        self.planner.borrow_mut().on(Instant::now(), event);
    }

    /// Drops the consumer's pages whenever it has not asked for a while.
    async fn watch_idleness(self: Rc<Self>) {
        loop {
            self.has_finished.notified().await;
            while let Some(finished_at) = self.finished_at.get() {
                sleep_until(finished_at + HOLD_TIME).await;
                if self.finished_at.get() == Some(finished_at) {
                    self.finished_at.set(None);
                    self.on(Event::Idle);
                }
            }
        }
    }
}

impl Watcher for State {
    fn on_news(&self, number: usize, news: News) {
        self.on(Event::News(number, news));
        self.has_news.notify_one();
    }
}

/// Everything on which the resolutions of all partitions depend.
#[derive(PartialEq, Eq)]
struct Circumstances {
    revision: u64,
    deletion_count: u64,
    policy: PolicyVersion,
    is_committed_only: bool,
    reads_zstd: bool,
    follows_leaders: bool,
    rack: String,
}

/// Compares by identity. A change of the policy replaces it.
struct PolicyVersion(std::sync::Weak<Policy>);

impl PartialEq for PolicyVersion {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

impl Eq for PolicyVersion {}

/// A response whose throttle time and endpoints the connection has yet to set.
pub(crate) struct Fetched {
    pub(crate) response: wire::Response,
    records: Vec<Pieces>,
    memory: Charge,
}

impl Fetched {
    pub(crate) fn records_size(&self) -> usize {
        self.records.iter().map(Pieces::len).sum()
    }

    /// Also returns the charge for the records.
    pub(crate) fn encode(self, header: &Header) -> Option<(Reply, Charge)> {
        Some((Reply::new(wire::encode(header, &self.response)?, self.records), self.memory))
    }
}

/// The fetches of one connection.
pub(crate) struct Consumer<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) budget: &'a Budget,
    /// Its number in the queues of readers.
    pub(super) number: u64,
    state: Rc<State>,
    idleness: AbortHandle,
    circumstances: Option<Circumstances>,
    session_memory: Option<Charge>,
}

impl Drop for Consumer<'_> {
    fn drop(&mut self) {
        self.idleness.abort();
    }
}

impl<'a> Consumer<'a> {
    pub(crate) fn new(cluster: &'a Cluster, budget: &'a Budget) -> Self {
        let state = Rc::new(State {
            planner: RefCell::new(Planner::new(Arc::clone(&budget.pages))),
            has_news: Notify::new(),
            finished_at: Cell::new(None),
            has_finished: Notify::new(),
        });
        let idleness = spawn_local(Rc::clone(&state).watch_idleness()).abort_handle();
        let number = budget.new_consumer();
        Self { cluster, budget, number, state, idleness, circumstances: None, session_memory: None }
    }

    /// `request_memory` is the charge for the request. A request that is over its quota gets an empty response.
    pub(crate) async fn fetch(
        &mut self,
        user: &User,
        mut request: Fetch,
        is_over_quota: bool,
        request_memory: &Charge,
    ) -> Fetched {
        let memory = self.budget.records.charge(&user.owner, 0);
        let applied = self.apply(&user.owner, &request, is_over_quota);
        if applied.is_err() || is_over_quota {
            let session_id = self.state.planner.borrow().session.id();
            let response = match applied {
                Ok(_) => wire::Response { session_id, ..wire::Response::default() },
                Err(code) => wire::Response { error: Some(code), ..wire::Response::default() },
            };
            self.end_session_unless(applied != Ok(false));
            return Fetched { response, records: Vec::new(), memory };
        }
        if request.wait > SHORT_WAIT && !request_memory.allows_waiting() {
            request.wait = SHORT_WAIT;
        }
        // Kafka answers a request without a partition at once, unless it is incremental.
        if request.topics.is_empty() && self.state.planner.borrow().session.listed().is_some() {
            request.wait = Duration::ZERO;
        }
        request.topics = Vec::new();
        let has_changed = self.has_changed(user, &request);
        let asked_at = Instant::now();
        self.state.finished_at.set(None);
        self.state.planner.borrow_mut().begin(asked_at, &request, memory, has_changed);
        self.plan(user, &request, asked_at).await;

        // The grant may have been revoked during the wait.
        let current = user.await_revocations().await;
        let finished = self.state.planner.borrow_mut().finish(|target| {
            if target.is_view {
                return None;
            }
            user.check_topic(Operation::Read, &target.topic).and(current).err()
        });
        self.end_session_unless(applied == Ok(true));
        self.state.finished_at.set(Some(Instant::now()));
        self.state.has_finished.notify_one();
        self.complete(finished)
    }

    /// Passes the request to the session. Returns whether the session has the memory to outlast its response.
    fn apply(&mut self, owner: &Owner, request: &Fetch, is_over_quota: bool) -> Result<bool, Code> {
        let counters = self.cluster.counters();
        let pool = &self.budget.sessions;
        let session = &mut self.state.planner.borrow_mut().session;
        // Clients take an empty response to mean that they have no session.
        let opens =
            request.session_epoch == OPENING_EPOCH && !is_over_quota && !request.topics.is_empty();
        let mut id = IMPLICIT;
        if opens {
            let count = counters.wanted_sessions.fetch_add(1, Ordering::Relaxed);
            id = (count % i32::MAX as u64) as i32 + 1;
        }
        let size_before = session.memory_size();
        session.apply(request, id)?;
        let is_new = self.session_memory.is_none();
        let charge = self.session_memory.get_or_insert_with(|| pool.charge(owner, 0));
        charge.set(session.memory_size());
        if session.id() == IMPLICIT {
            // These sessions leave half of the memory to those that consumers have asked for.
            let is_kept = session.memory_size() <= size_before || pool.is_half_free(owner);
            counters.implicit_sessions.fetch_add(u64::from(is_new && is_kept), Ordering::Relaxed);
            return Ok(is_kept);
        }
        if session.memory_size() <= size_before || pool.free(owner) > 0 {
            return Ok(true);
        }
        // The partitions of a full request are charged with the request, until its response.
        charge.set(0);
        if opens {
            counters.refused_sessions.fetch_add(1, Ordering::Relaxed);
            session.close();
            return Ok(false);
        }
        assert_ne!(request.session_epoch, CLOSING_EPOCH, "such a request has an implicit session");
        *session = Session::default();
        Err(Code::FetchSessionIdNotFound)
    }

    fn end_session_unless(&mut self, is_kept: bool) {
        if !is_kept {
            self.state.planner.borrow_mut().session = Session::default();
            self.session_memory = None;
        }
    }

    fn has_changed(&mut self, user: &User, request: &Fetch) -> bool {
        let circumstances = Some(Circumstances {
            revision: self.cluster.topology().revision,
            deletion_count: self.cluster.deletion_count(),
            policy: PolicyVersion(Arc::downgrade(&user.policy())),
            is_committed_only: request.is_committed_only,
            reads_zstd: request.reads_zstd,
            follows_leaders: request.follows_leaders,
            rack: request.rack.clone(),
        });
        let has_changed = self.circumstances != circumstances;
        self.circumstances = circumstances;
        has_changed
    }

    /// Performs actions until the response may be finished.
    async fn plan(&self, user: &User, request: &Fetch, asked_at: Instant) {
        let state = &self.state;
        // The demand of the response's latest admission. The queue is then told what the admission has brought.
        let mut demand = None;
        loop {
            let action = state.planner.borrow_mut().next(Instant::now());
            match action {
                Action::Resolve(partitions) => {
                    let on_event = |event| state.on(event);
                    Box::pin(self.resolve(user, request, asked_at, partitions, on_event)).await;
                }
                Action::Watch(partitions) => {
                    for (number, target, offsets) in partitions {
                        let watcher: Weak<State> = Rc::downgrade(state);
                        let tails = self.cluster.tails();
                        let (watch, offsets) =
                            tails.watch(&target.log, target.source, offsets, watcher, number);
                        state.on(Event::Watched(number, watch, offsets));
                    }
                }
                Action::Admit { size, is_at_end } => {
                    let wanted = Demand { reader: self.number, size, is_at_end };
                    let mut admission = self.budget.records.try_admission(&user.owner, size);
                    if admission.is_none() {
                        // Nothing waits for a share while it holds a part of that share.
                        state.on(Event::MemoryWanted);
                        admission = Box::pin(self.await_admission(wanted, &user.owner)).await;
                        demand = Some(wanted);
                    }
                    state.on(Event::Admitted(admission));
                }
                Action::Read(reads) => {
                    let on_outcome = |read, outcome| state.on(Event::Read(read, outcome));
                    Box::pin(self.read_all(user, reads, on_outcome)).await;
                }
                Action::Wait(until) => self.wait(&user.owner, until).await,
                Action::Respond => break,
            }
        }
        if let Some(demand) = demand {
            self.budget.records.correct_demand(demand, state.planner.borrow().response_size());
        }
    }

    pub(super) async fn await_admission(
        &self,
        demand: Demand<u64>,
        owner: &Owner,
    ) -> Option<Admission> {
        timeout(ADMISSION_TIMEOUT, self.budget.records.await_admission(demand, owner)).await.ok()
    }

    async fn wait(&self, owner: &Owner, until: Instant) {
        let holds_records = self.state.planner.borrow().holds_records();
        let timer = pin!(sleep_until(until));
        tokio::select! {
            biased;
            () = self.state.has_news.notified() => {}
            () = self.budget.records.wanted(owner), if holds_records => self.state.on(Event::MemoryWanted),
            () = timer => {}
        }
    }

    /// Adds the leaders' addresses, and counts the response.
    fn complete(&self, finished: Finished) -> Fetched {
        let Finished { mut response, records, memory, was_planned_again } = finished;
        let counters = self.cluster.counters();
        if was_planned_again {
            counters.replanned_fetches.fetch_add(1, Ordering::Relaxed);
        }
        let partitions = response.partitions.iter();
        let rewind_count = partitions.filter(|partition| partition.divergence.is_some()).count();
        if rewind_count > 0 || !response.leaders.is_empty() {
            counters.rewinds.fetch_add(rewind_count as u64, Ordering::Relaxed);
            counters.leader_hints.fetch_add(response.leaders.len() as u64, Ordering::Relaxed);
            let leaders = BTreeSet::from_iter(&response.leaders).into_iter();
            response.endpoints =
                leaders.filter_map(|it| self.cluster.fetch_endpoint(*it)).collect();
        }
        let mut viewed_size = 0;
        let mut shared_size = 0;
        let mut copied_size = 0;
        for piece in records.iter().flat_map(|records| &records.list) {
            if piece.target.is_view {
                viewed_size += piece.len();
            } else {
                let size = piece.slices().map_or(0, |slices| slices.shared_size());
                shared_size += size;
                copied_size += piece.len() - size;
            }
        }
        counters.viewed.fetch_add(viewed_size as u64, Ordering::Relaxed);
        counters.shared.fetch_add(shared_size as u64, Ordering::Relaxed);
        counters.copied.fetch_add(copied_size as u64, Ordering::Relaxed);
        Fetched { response, records, memory }
    }
}
