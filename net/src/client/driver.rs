//! The background task that connects a client's handles, sockets and timers to its state machine.
//!
//! It passes events to `ringwood_core::client` and performs the resulting effects. All sources are polled in
//! one pass, so their output is combined into one write per connection. Dialling, catalog calls and lease
//! renewal run outside this task.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::IdMap;
use ringwood_core::client::{
    Client as Core, Cluster, Effect, Effects, FetchedBlocks, Input, LinkFault, NodeReport, Outcome,
};
use ringwood_core::frame::Kind;
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::frame::v2::{Message, Received};
use ringwood_core::id::{ConnectionId, Nanos, Offset};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until};

use super::error::{ConnectError, Failed};
use super::link::{Link, Read};
use super::pending::SharedOutcome;
use super::polling::Polling;
use super::queue::{Command, LogQueue, Shared};
use crate::clock;
use crate::security::freshness::Freshness;

/// Passes before other tasks of the runtime get a turn.
const PASS_COUNT: usize = 16;

/// The recipient of a token's result.
enum Waiter {
    Batch {
        shared_outcome: Arc<SharedOutcome>,
        cost: usize,
    },
    Fetch(oneshot::Sender<Result<FetchedBlocks, Failed>>),
    Transfer(oneshot::Sender<Result<(), Failed>>),
    Trim(oneshot::Sender<Result<Offset, Failed>>),
    Survey(oneshot::Sender<Vec<NodeReport>>),
}

impl Waiter {
    /// Whether the caller has dropped the request. Appends are completed regardless.
    fn is_gone(&mut self, cx: &mut Context<'_>) -> bool {
        match self {
            Self::Batch { .. } => false,
            Self::Fetch(answer) => is_dropped(answer, cx),
            Self::Transfer(answer) => is_dropped(answer, cx),
            Self::Trim(answer) => is_dropped(answer, cx),
            Self::Survey(answer) => is_dropped(answer, cx),
        }
    }
}

/// Whether the receiver was dropped; if not, the task is woken when it is. `is_closed` comes first because
/// polling thousands of dropped receivers would exhaust tokio's cooperative budget.
fn is_dropped<T>(answer: &mut oneshot::Sender<T>, cx: &mut Context<'_>) -> bool {
    answer.is_closed() || answer.poll_closed(cx).is_ready()
}

/// The client's background task.
pub(super) struct Driver {
    core: Core,
    effects: Effects,
    shared: Arc<Shared>,
    links: BTreeMap<ConnectionId, Link>,
    waiters: IdMap<u64, Waiter>,
    next_token: u64,
    /// Logs with batches that have not been submitted to `core` yet.
    queues: Vec<Arc<LogQueue>>,
    /// Logs were added to `queues` since the last `should_yield`.
    fresh: bool,
    /// Batches got their outcome since the last `should_yield`.
    has_settled: bool,
    /// The previous pass yielded to other tasks.
    has_yielded: bool,
    polling: Polling,
    /// When the previous pass began, if it found no work and yielded the core.
    idle_at: Option<Nanos>,
    /// The node whose own client this is.
    node: Option<Arc<Freshness>>,
    sleep: Pin<Box<Sleep>>,
    /// The deadline that `sleep` is set to.
    asleep_until: Option<Nanos>,
    /// Completes `connect` once the cluster is chosen.
    ready: Option<oneshot::Sender<Result<(), ConnectError>>>,
    /// The task ends once no request is pending.
    closing: bool,
    ended: Vec<oneshot::Sender<()>>,
}

impl Driver {
    pub(super) fn new(
        mut core: Core,
        shared: Arc<Shared>,
        ready: oneshot::Sender<Result<(), ConnectError>>,
        polling: Polling,
        node: Option<Arc<Freshness>>,
    ) -> Self {
        if node.is_some() {
            core.trust_first_address();
        }
        core.enable_v2();
        Self {
            core,
            effects: Effects::new(),
            shared,
            links: BTreeMap::new(),
            waiters: IdMap::default(),
            next_token: 0,
            queues: Vec::new(),
            fresh: false,
            has_settled: false,
            has_yielded: false,
            polling,
            node,
            idle_at: None,
            sleep: Box::pin(sleep_until(Instant::now())),
            asleep_until: None,
            ready: Some(ready),
            closing: false,
            ended: Vec::new(),
        }
    }

    fn step(&mut self, input: Input<'_>) {
        self.core.step(clock::now(), input, &mut self.effects);
    }

    // ---- from the handles

    fn receive(&mut self, cx: &Context<'_>) {
        let inbox = self.shared.receive(cx.waker());
        self.fresh |= !inbox.queues.is_empty();
        self.queues.extend(inbox.queues);
        for command in inbox.commands {
            let token = self.token();
            let (waiter, input) = match command {
                Command::Fetch {
                    group,
                    request,
                    isolation,
                    fails_fast,
                    answer,
                } => {
                    let (now, effects) = (clock::now(), &mut self.effects);
                    self.core
                        .fetch(now, group, token, request, isolation, effects);
                    if fails_fast {
                        self.core.fail_fast(group, token);
                    }
                    (Waiter::Fetch(answer), Input::Tick)
                }
                Command::Transfer { group, to, answer } => (
                    Waiter::Transfer(answer),
                    Input::Transfer { group, token, to },
                ),
                Command::Trim {
                    group,
                    before,
                    answer,
                } => (
                    Waiter::Trim(answer),
                    Input::Trim {
                        group,
                        token,
                        before,
                    },
                ),
                Command::Survey {
                    wish,
                    timeout,
                    answer,
                } => (
                    Waiter::Survey(answer),
                    Input::Survey {
                        token,
                        wish,
                        timeout,
                    },
                ),
                Command::Refresh { revision } => {
                    self.core.want_revision(revision);
                    continue;
                }
                Command::Close { ended } => {
                    self.closing = true;
                    self.ended.extend(ended);
                    continue;
                }
            };
            self.waiters.insert(token, waiter);
            self.step(input);
        }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 1;
        self.next_token
    }

    /// Whether to yield once before submitting; if so, arranges the next poll. If records arrive while others are in flight, more are likely
    /// to follow. On a multi-threaded runtime this task would otherwise outrun the tasks that it has just
    /// woken, and form small batches. Measured with 1,024 tasks, yielding raises an append from 25 to 190
    /// records and doubles the throughput.
    ///
    /// Callers also tend to answer outcomes with new records. If several logs were waiting for these replies,
    /// the new records should join their batches, and not wait for the next replies.
    fn should_yield(&mut self, cx: &mut Context<'_>) -> bool {
        let expects_more = self.fresh && !self.waiters.is_empty();
        let expects_answers = self.has_settled && self.queues.len() > 1;
        (self.fresh, self.has_settled) = (false, false);
        self.has_yielded = !self.has_yielded && (expects_more || expects_answers);
        if self.has_yielded && expects_answers {
            // Unlike a wake-up, this also lets the future in `block_on` run first.
            let _ = pin!(tokio::task::yield_now()).poll(cx);
        } else if self.has_yielded {
            cx.waker().wake_by_ref();
        }
        self.has_yielded
    }

    /// Submits batches for the logs whose window has room. Returns whether there were any.
    fn feed(&mut self) -> bool {
        let mut now = None;
        let mut queues = std::mem::take(&mut self.queues);
        queues.retain(|queue| {
            while self.core.has_room(queue.group) {
                let Some((batch, is_last)) = queue.take() else {
                    return false;
                };
                let token = self.token();
                let (shared_outcome, cost) = (batch.shared_outcome, batch.cost);
                self.waiters.insert(
                    token,
                    Waiter::Batch {
                        shared_outcome,
                        cost,
                    },
                );
                self.polling.batch_count += 1;
                self.core.submit(
                    *now.get_or_insert_with(clock::now),
                    queue.group,
                    (token, batch.since, batch.until),
                    batch.records,
                    batch.options,
                    &mut self.effects,
                );
                if is_last {
                    return false;
                }
            }
            true
        });
        self.queues = queues;
        self.polling.submitted_at = now.unwrap_or(self.polling.submitted_at);
        now.is_some()
    }

    // ---- from the sockets

    /// Polls every connection for input. Returns whether there was any.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        let mut any = false;
        let (core, effects) = (&mut self.core, &mut self.effects);
        self.links.retain(|connection, link| {
            let connection = *connection;
            let fault = match link.poll_read(cx) {
                Read::Nothing => return true,
                Read::Opened => {
                    core.step(clock::now(), Input::Connected { connection }, effects);
                    None
                }
                Read::Bytes => {
                    let refusal =
                        take_frames(connection, link, core, self.node.as_deref(), effects).err();
                    refusal.map(LinkFault::Garbled)
                }
                Read::Ended(fault) => Some(fault),
            };
            any = true;
            let is_valid = fault.is_none();
            if let Some(fault) = fault {
                self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
                let closed = Input::Closed { connection, fault };
                core.step(clock::now(), closed, effects);
            }
            is_valid
        });
        any
    }

    /// Writes the queued frames.
    fn write(&mut self, cx: &mut Context<'_>) {
        let mut broken = Vec::new();
        for (connection, link) in &mut self.links {
            if let Err(fault) = link.poll_write(cx) {
                broken.push((*connection, fault));
            }
        }
        for (connection, fault) in broken {
            self.links.remove(&connection);
            self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
            self.step(Input::Closed { connection, fault });
        }
    }

    // ---- effects

    /// Performs the queued effects. Returns whether there were any.
    fn perform(&mut self) -> bool {
        let any = !self.effects.is_empty();
        while let Some((effect, error)) = self.effects.take_with_error() {
            let failed = |cause| match error.as_deref() {
                Some(ringwood_core::client::AppendError::Denied) => Failed::Denied,
                Some(_) => Failed::Unavailable,
                None => Failed::Other(cause),
            };
            match effect {
                Effect::Connect {
                    connection,
                    address,
                } => {
                    let link = Link::dial(
                        address,
                        self.core.tag_policy(),
                        self.shared.calls.tls.clone(),
                    );
                    self.links.insert(connection, link);
                }
                Effect::Send {
                    connection,
                    head,
                    payload,
                } => {
                    // A missing link has broken; `core` is told through `Input::Closed`.
                    if let Some(link) = self.links.get_mut(&connection) {
                        link.push(head, payload);
                    }
                }
                Effect::Close { connection } => {
                    self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
                    self.links.remove(&connection);
                }
                Effect::Welcomed => self.on_welcomed(),
                Effect::Appended { token, outcome } => {
                    if let Some(Waiter::Batch {
                        shared_outcome,
                        cost,
                    }) = self.waiters.remove(&token)
                    {
                        self.shared.on_settled(cost);
                        self.has_settled = true;
                        self.polling.batch_count -= 1;
                        if let Some(error) = error {
                            shared_outcome.error.get_or_init(|| *error);
                        }
                        shared_outcome.settle(outcome);
                    }
                }
                // A send fails only if the caller has dropped the request.
                Effect::Fetched { token, result } => {
                    let result = result.map(|fetched| self.effects.take_blocks(token, fetched));
                    if let Some(Waiter::Fetch(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(result.map_err(failed));
                    }
                }
                Effect::Transferred { token, result } => {
                    if let Some(Waiter::Transfer(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(result.map_err(failed));
                    }
                }
                Effect::Trimmed { token, result } => {
                    if let Some(Waiter::Trim(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(result.map_err(failed));
                    }
                }
                Effect::Surveyed { token, reports } => {
                    self.shared.settings().clone_from(self.core.settings());
                    if let Some(Waiter::Survey(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(reports);
                    }
                }
            }
        }
        any
    }

    fn on_welcomed(&mut self) {
        if let Some(cluster) = self.core.cluster() {
            self.shared.on_cluster(cluster);
            self.shared.calls.set_nodes(
                (cluster.id, self.core.cluster_identity()),
                self.core.addresses(),
            );
            self.shared.revision.send_replace(self.core.revision());
            if let Some(ready) = self.ready.take() {
                let _ = ready.send(Ok(()));
            }
        }
    }

    /// Fails `connect` once every address has failed, or no cluster can be chosen.
    fn check_reachable(&mut self) {
        let core = &self.core;
        let has_failed = |_: &mut _| core.conflict().is_some() || core.is_unreachable();
        let Some(ready) = self.ready.take_if(has_failed) else {
            return;
        };
        let faults = core.faults();
        let _ = ready.send(Err(match core.conflict().map(str::to_owned) {
            Some(clusters) => ConnectError::SeveralClusters { clusters },
            None if core.has_met_other_name() => ConnectError::WrongCluster { faults },
            None => ConnectError::Unreachable { faults },
        }));
    }

    // ---- time

    /// Returns whether `core`'s deadline has passed. If not, arranges a wake-up for it.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.core.deadline() else {
            return false;
        };
        let now = clock::now();
        if deadline <= now {
            return true;
        }
        if self.asleep_until != Some(deadline) {
            let span = Duration::from_nanos(deadline.since(now).0);
            self.sleep.as_mut().reset(Instant::now() + span);
            self.asleep_until = Some(deadline);
        }
        let woken = self.sleep.as_mut().poll(cx).is_ready();
        if woken {
            // Tokio's clock differs slightly from ours, so sleep again for the remainder.
            self.asleep_until = None;
            cx.waker().wake_by_ref();
        }
        false
    }

    /// Ends a poll. While a reply is due, it arranges the next one.
    fn pause(&mut self, now: Nanos, has_worked: bool, cx: &mut Context<'_>) {
        let idle_at = self.idle_at.take();
        if !self.polling.yields(now) {
            return;
        }
        // After work, the tasks that it has woken come before other threads.
        if !has_worked {
            let span = idle_at.map_or(0, |at| now.since(at).0);
            self.shared.polled_ns.fetch_add(span, Ordering::Relaxed);
            self.idle_at = Some(now);
            std::thread::yield_now();
        }
        // Unlike a wake-up, this lets the runtime poll its sockets first.
        let _ = pin!(tokio::task::yield_now()).poll(cx);
    }

    /// Whether the task can end.
    fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        if self
            .ready
            .as_mut()
            .is_some_and(|ready| is_dropped(ready, cx))
        {
            return true;
        }
        let mut waiters = self.waiters.values_mut();
        self.closing && self.queues.is_empty() && waiters.all(|waiter| waiter.is_gone(cx))
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        for pass in 0..PASS_COUNT {
            this.receive(cx);
            let mut busy = this.read(cx);
            if this.poll_deadline(cx) {
                this.step(Input::Tick);
                busy = true;
            }
            busy |= this.perform();
            if this.should_yield(cx) {
                this.write(cx);
                return Poll::Pending;
            }
            busy |= this.feed();
            busy |= this.perform();
            this.write(cx);
            busy |= this.perform();
            this.check_reachable();
            if this.is_over(cx) {
                return Poll::Ready(());
            }
            let linger = this.links.values().map(Link::linger).max();
            let now = clock::now();
            if !busy && !this.polling.follows_shard(now, linger.unwrap_or_default()) {
                this.pause(now, pass > 0, cx);
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl Drop for Driver {
    /// Resolves every pending request, whether the task ends by a close, a runtime shutdown or a panic.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.step(Input::Stop);
            self.perform();
        }
        for waiter in std::mem::take(&mut self.waiters).into_values() {
            if let Waiter::Batch { shared_outcome, .. } = waiter {
                shared_outcome.settle(Outcome::Unknown);
            }
        }
        self.shared.end();
        // The queue of a deleted log is known only here.
        self.queues
            .iter()
            .for_each(|queue| super::queue::refuse_all(queue));
    }
}

/// Passes all complete frames to `core`.
fn take_frames(
    connection: ConnectionId,
    link: &mut Link,
    core: &mut Core,
    node: Option<&Freshness>,
    effects: &mut Effects,
) -> Result<(), Refusal> {
    let now = clock::now();
    loop {
        while let Some(received) = link.assembler.next_any()? {
            // The node may pass these records on to a user.
            if let (Some(node), Received::V1(frame)) = (node, &received)
                && frame.payload().size() > 0
            {
                node.on_announced(link.access_revision);
            }
            match received {
                // A shard sends a frame's head as one slice, and then the blocks.
                Received::V1(frame)
                    if frame.kind() == Kind::FetchReply
                        && let [_, payload @ ..] = &link.piped[..]
                        && frame.payload().size()
                            == payload.iter().map(Bytes::len).sum::<usize>() =>
                {
                    core.step_local(now, connection, &frame, payload, effects);
                }
                Received::V1(frame) => {
                    core.step(now, Input::Received { connection, frame }, effects)
                }
                Received::V2(message) => {
                    if let Message::ClusterState(state) = &message {
                        link.access_revision = state.access_revision;
                    }
                    link.packer.get_or_insert_default();
                    core.step_v2(connection, message);
                }
            }
        }
        // The read buffers are not pooled, so consumed chunks are simply dropped.
        link.assembler.take_released().for_each(drop);
        if !link.pull() {
            break;
        }
    }
    Ok(())
}

/// The placeholder for the cluster before the first welcome.
pub(super) fn unknown_cluster() -> Cluster {
    Cluster {
        id: ringwood_core::id::ClusterId(0),
        name: String::new(),
        nodes: Vec::new(),
        logs: Vec::new(),
    }
}
