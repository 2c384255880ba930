//! Sends catalog requests. [`Caller`] decides which nodes to ask, and this module does the I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use futures_util::stream::{FuturesUnordered, StreamExt};
use ringwood_core::catalog::Refusal;
use ringwood_core::catalog::call::{CallError, Local, Request};
use ringwood_core::catalog::caller::{Caller, Failure, Fault, Next};
use ringwood_core::id::{ClusterId, Nanos, NodeId};
use ringwood_core::lease::Command;
use ringwood_core::topology::are_foreign;
use serde_json::Value;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::channel::{Channel, ForeignNode};
use super::nanos;
use super::progress::Progress;
use super::reply::{AnyReply, Decoder, Reply};
use crate::clock;
use crate::security::Tls;
use crate::threading::lock;

/// How long each step of opening a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that reaches the catalog's majority says so within this time, even across continents.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Writes in progress. With many more, they would push each other out of the catalog's window of
/// decisions, and have to start again.
const WRITE_COUNT_MAX: usize = 512;
/// Changes in progress. A node commits one at a time, so more would only use up their timeouts there.
const CHANGE_COUNT_MAX: usize = 4;
/// Changes stop waiting for each other if none has been answered for this long.
const CHANGE_STALL: Duration = Duration::from_secs(3);
/// Connections for long polls to one node. When full, they take over half of its memory for calls.
const POLL_CHANNEL_COUNT_MAX: usize = 16;

/// Why a request to the catalog failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatalogError {
    /// A check failed. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The catalog cannot take requests, usually for lack of a quorum. Nothing was changed, and logs keep working.
    #[error("{0}")]
    Unavailable(String),
    /// No node answered. Nothing was changed.
    #[error("no node answered: {0}")]
    Unreachable(String),
    /// The request was sent and not confirmed. It may have taken effect, or still may.
    #[error("the request was not confirmed in time, and may still take effect")]
    Unknown,
    /// The client is closed.
    #[error("the client is closed")]
    Closed,
}

impl From<Failure> for CatalogError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(refusal) => Self::Refused(refusal),
            Failure::Unavailable(reason) => Self::Unavailable(reason),
            Failure::Unreachable(reason) => Self::Unreachable(reason),
            Failure::Unknown => Self::Unknown,
        }
    }
}

/// The connections to one address, and their progress.
type Slot = (Arc<tokio::sync::Mutex<Vec<Channel>>>, Progress);

#[derive(Debug, Default)]
struct Nodes {
    /// The id, and the identity or 0.
    cluster: (ClusterId, u64),
    /// The one that answered last comes first.
    addresses: Arc<[String]>,
    /// Long polls have their own connections, so that they cannot delay a lease renewal.
    channels: BTreeMap<(String, bool), Slot>,
}

/// A client's connections for catalog requests.
#[derive(Debug)]
pub(super) struct Calls {
    nodes: Mutex<Nodes>,
    writes: Semaphore,
    changes: Semaphore,
    /// The changes that the catalog has made or refused.
    changed_count: AtomicU64,
    is_closed: AtomicBool,
    closing: Notify,
    /// Where all of the client's tasks run.
    pub(super) runtime: Handle,
    pub(super) timeout: Duration,
    pub(super) tls: Option<Tls>,
    /// That of all the client's connections.
    pub(super) progress: Progress,
}

impl Calls {
    pub(super) fn new(timeout: Duration, tls: Option<Tls>) -> Self {
        // The cap prevents overflow in deadline arithmetic.
        Self {
            nodes: Mutex::default(),
            writes: Semaphore::new(WRITE_COUNT_MAX),
            changes: Semaphore::new(CHANGE_COUNT_MAX),
            changed_count: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            closing: Notify::new(),
            runtime: Handle::current(),
            tls,
            progress: Progress::default(),
            timeout: timeout.min(Duration::from_secs(86_400)),
        }
    }

    /// Refuses new requests, except for releases.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.closing.notify_waiters();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Each connection ends with its last request.
    pub(super) fn disconnect(&self) {
        lock(&self.nodes).channels.clear();
    }

    /// When the connection for calls to this address last carried a part of a slow transfer.
    fn slow_at(&self, address: &str) -> Nanos {
        let nodes = lock(&self.nodes);
        let slot = nodes.channels.get(&(address.to_owned(), false));
        slot.map_or(Nanos(0), |it| it.1.slow_at())
    }

    /// Drops `work` when the client closes.
    pub(super) async fn unless_closed<F: Future>(
        &self,
        work: F,
    ) -> Result<F::Output, CatalogError> {
        let closing = self.closing.notified();
        self.require_open().await?;
        tokio::select! {
            biased;
            () = closing => Err(CatalogError::Closed),
            output = work => Ok(output),
        }
    }

    pub(super) async fn require_open(&self) -> Result<(), CatalogError> {
        if self.is_closed() {
            // A caller that retries at once must not block its thread.
            yield_now().await;
            return Err(CatalogError::Closed);
        }
        Ok(())
    }

    /// Runs `work` on the client's runtime, until this future is dropped. `None` if the runtime has ended.
    pub(super) async fn in_task<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.runtime);
        task.join_next().await?.ok()
    }

    pub(super) fn set_nodes(&self, cluster: (ClusterId, u64), mut addresses: Vec<String>) {
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(address.clone()));
        let mut nodes = lock(&self.nodes);
        (nodes.cluster, nodes.addresses) = (cluster, addresses.into());
    }

    /// Asks another node after each failure, and after each `hedge` without an answer. Gives up after
    /// `hedge` plus the request timeout.
    pub(super) async fn call<T: Reply>(
        &self,
        request: Request,
        hedge: Duration,
    ) -> Result<T, CatalogError> {
        Ok(self.call_any(request, hedge, T::decode).await?.take())
    }

    /// The future is boxed so that only this crate compiles it.
    #[inline(never)]
    fn call_any(
        &self,
        request: Request,
        hedge: Duration,
        decode: Decoder,
    ) -> BoxFuture<'_, Result<AnyReply, CatalogError>> {
        Box::pin(async move {
            if !matches!(request, Request::Apply { .. }) {
                return self.ask_nodes(request, hedge, decode).await;
            }
            let _turn = self.unless_closed(self.await_turn()).await?;
            let result = self.ask_nodes(request, hedge, decode).await;
            if matches!(result, Ok(_) | Err(CatalogError::Refused(_))) {
                self.changed_count.fetch_add(1, Ordering::Relaxed);
            }
            result
        })
    }

    /// Waits behind this client's other changes, as long as they advance. A change's timeout starts afterwards.
    async fn await_turn(&self) -> Option<SemaphorePermit<'_>> {
        let mut turn = std::pin::pin!(self.changes.acquire());
        loop {
            let count = self.changed_count.load(Ordering::Relaxed);
            match timeout(CHANGE_STALL, &mut turn).await {
                Ok(turn) => return turn.ok(),
                Err(_) if self.changed_count.load(Ordering::Relaxed) == count => return None,
                Err(_) => {}
            }
        }
    }

    async fn ask_nodes(
        &self,
        mut request: Request,
        hedge: Duration,
        decode: Decoder,
    ) -> Result<AnyReply, CatalogError> {
        let addresses = Arc::clone(&lock(&self.nodes).addresses);
        let caller = Caller::new(clock::now(), addresses.len(), nanos(self.timeout), nanos(hedge));
        let command = match &request {
            Request::Lease { command, .. } => Some(command),
            _ => None,
        };
        // Renewals must not queue, and one request has many.
        let is_renewal = matches!(command, Some(Command::RenewAll(_)));
        if !matches!(command, Some(Command::Release { .. })) {
            self.require_open().await?;
        }
        let _permit = match request.as_write() {
            Some(_) if !is_renewal => {
                let busy = |_| {
                    CatalogError::Unavailable(
                        "this client has too many requests in progress".into(),
                    )
                };
                Some(timeout(self.timeout, self.writes.acquire()).await.map_err(busy)?)
            }
            _ => None,
        };
        let (caller, mut id) = (Mutex::new(caller), clock::random_u64());
        // Attempts run in this task, so none can send anything once it has been dropped.
        let mut attempts = FuturesUnordered::new();
        loop {
            let now = clock::now();
            lock(&caller).on_progress(|at| self.slow_at(&addresses[at]));
            let next = lock(&caller).poll(now);
            match next {
                Next::Ask(at) => {
                    let attempt =
                        self.attempt(&addresses[at], request.clone(), id, &caller, decode);
                    attempts.push(async move { (at, attempt.await) });
                }
                Next::Restart => (id, attempts) = (clock::random_u64(), FuturesUnordered::new()),
                Next::Fail(failure) => return Err(failure.into()),
                Next::Wait(until) => tokio::select! {
                    biased;
                    Some((at, (was_stamped, result))) = attempts.next() => match result {
                        Ok(answer) => {
                            // Otherwise long polls at two nodes would keep closing each other's connections.
                            if at > 0 {
                                self.prefer(&addresses[at]);
                            }
                            return Ok(answer);
                        }
                        Err(fault) => lock(&caller).on_fault(clock::now(), at, was_stamped, fault),
                    },
                    () = sleep(Duration::from_nanos(until.since(now).0)) => {}
                },
            }
        }
    }

    /// Sends further requests to a node that reaches the catalog's majority, if one soon says so.
    pub(super) async fn find_majority(&self) -> bool {
        let addresses = lock(&self.nodes).addresses.to_vec();
        let asks = Vec::from_iter(addresses.into_iter().map(|address| {
            Box::pin(async move {
                let channel = self.channel(&address, false, CONNECT_TIMEOUT).await.map_err(drop)?;
                let revision = channel.call::<u64>(&Request::Revision);
                let revision = timeout(MAJORITY_TIMEOUT, revision);
                let revision = revision.await.map_err(drop)?.map_err(drop)?;
                revision.map(|_| self.prefer(&address)).map_err(drop)
            })
        }));
        !asks.is_empty() && select_ok(asks).await.is_ok()
    }

    /// Sends a request about one node to that node, once.
    pub(super) async fn call_local<T: Reply>(&self, address: &str, request: Local) -> Option<T> {
        let channel = self.channel(address, false, self.timeout).await.ok()?;
        let request = Request::Local(request);
        let call = channel.progress.watch_shared(self.timeout, channel.call(&request));
        call.await.ok()?.ok()?.ok()
    }

    /// The same with bytes after the request. It gives a frozen node little time, so that the caller can try others.
    pub(super) async fn call_with<T: Reply>(
        &self,
        address: &str,
        request: Local,
        data: &[u8],
    ) -> Option<Result<T, CallError>> {
        let channel = self.channel(address, false, CONNECT_TIMEOUT).await.ok()?;
        let request = serde_json::to_vec(&Request::Local(request)).expect("plain data");
        let call = channel.send([&request[..], b"\0", data].concat(), T::decode);
        let call = channel.progress.watch_shared(self.timeout / 4, call);
        Some(call.await.ok()?.ok()?.map(AnyReply::take))
    }

    /// Sends a request to a node's Kafka listener, once. It may wait there, like a long poll.
    pub(super) async fn call_listener(
        &self,
        (node, address): (NodeId, &str),
        request: Value,
        wait: Duration,
    ) -> Result<Value, CatalogError> {
        let channel = match self.channel(address, true, CONNECT_TIMEOUT).await {
            Ok(channel) if channel.node == node => channel,
            _ => return Err(CatalogError::Unreachable(address.into())),
        };
        let request = Request::Local(Local::Listener(request));
        let call = channel.progress.watch_shared(self.timeout + wait, channel.call(&request));
        match call.await {
            Ok(Ok(Ok(answer))) => Ok(answer),
            Ok(Ok(Err(CallError::Refused(refusal)))) => Err(refusal.into()),
            Ok(Ok(Err(CallError::Unavailable(reason)))) => Err(CatalogError::Unavailable(reason)),
            _ => Err(CatalogError::Unknown),
        }
    }

    /// Returns whether a write got as far as being sent, and the result.
    async fn attempt(
        &self,
        address: &str,
        mut request: Request,
        write_id: u64,
        caller: &Mutex<Caller>,
        decode: Decoder,
    ) -> (bool, Result<AnyReply, Fault>) {
        let mut was_stamped = false;
        let ask = async {
            let is_long_poll = matches!(request, Request::WatchLease { .. });
            let channel = self.channel(address, is_long_poll, CONNECT_TIMEOUT).await?;
            if let Some((id, guard)) = request.as_write() {
                let stamp = match channel.call(&Request::Stamp).await? {
                    Ok(stamp) => stamp,
                    Err(error) => return Ok(Err(error)),
                };
                (*id, *guard) = (write_id, lock(caller).on_stamp(clock::now(), stamp));
                was_stamped = true;
            }
            channel.call_any(&request, decode).await
        };
        let result = match ask.await {
            Ok(result) => result.map_err(Fault::Reply),
            Err(error) => Err(match error.kind() {
                io::ErrorKind::PermissionDenied if error.raw_os_error().is_none() => {
                    Fault::Denied(error.to_string())
                }
                _ => Fault::Io(format!("{address}: {error}")),
            }),
        };
        (was_stamped, result)
    }

    async fn channel(
        &self,
        address: &str,
        is_long_poll: bool,
        silence_max: Duration,
    ) -> io::Result<Channel> {
        let ((cluster, identity), (slot, progress)) = {
            let mut nodes = lock(&self.nodes);
            let slot = nodes.channels.entry((address.to_owned(), is_long_poll));
            let slot = slot.or_insert_with(|| (Arc::default(), self.progress.part()));
            let slot = slot.clone();
            (nodes.cluster, slot)
        };
        let choose = move |open: &mut Vec<Channel>| {
            open.retain(|it| it.is_open() && !are_foreign(identity, it.identity));
            let free = open.iter().find(|it| !is_long_poll || it.has_room());
            free.or(open.get(POLL_CHANNEL_COUNT_MAX - 1)).cloned()
        };
        if let Some(channel) = slot.try_lock().ok().and_then(|mut it| choose(&mut it)) {
            return Ok(channel);
        }
        let (address, tls, own) = (address.to_owned(), self.tls.clone(), progress.clone());
        // The socket must outlive the caller's runtime, and a caller that pauses must not hold the lock.
        let opened = self.in_task(async move {
            let mut open = slot.lock().await;
            if let Some(channel) = choose(&mut open) {
                return Ok(channel);
            }
            let channel = Box::pin(Channel::open(&address, cluster, tls, own)).await?;
            if ![0, channel.identity].contains(&identity) {
                return Err(io::Error::other(ForeignNode));
            }
            open.push(channel.clone());
            Ok(channel)
        });
        progress
            .watch(silence_max, opened)
            .await?
            .unwrap_or_else(|| Err(io::Error::other(CatalogError::Closed)))
    }

    pub(super) fn prefer(&self, address: &str) {
        let mut nodes = lock(&self.nodes);
        if let Some(at @ 1..) = nodes.addresses.iter().position(|it| it == address) {
            Arc::make_mut(&mut nodes.addresses).rotate_left(at);
            nodes.channels.retain(|(it, _), _| it == address);
        }
    }
}

#[cfg(test)]
#[tokio::test]
async fn thousands_of_long_polls_get_enough_connections() {
    let dir = ringwood_testing::tempdir();
    let cluster = ringwood_testing::embed(dir.path(), Default::default());
    let builder = super::Client::builder().endpoints(cluster.endpoints());
    let (client, address) = (builder.connect().await.unwrap(), &cluster.endpoints()[0]);
    let calls = &client.shared().calls;
    let polls = (0..2500).map(|_| calls.channel(address, true, Duration::MAX));
    let polls = futures_util::future::try_join_all(polls).await.unwrap();
    assert_eq!(polls.iter().filter(|it| it.has_room()).count(), 500);
}
