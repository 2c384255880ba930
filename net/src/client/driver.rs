//! The background task that connects a client's handles, sockets and timers to its state machine.
//!
//! It passes events to `ringwood_core::client` and performs the resulting effects. All sources are polled in
//! one pass, so their output is combined into one write per connection. Dialling, catalog calls and lease
//! renewal run outside this task.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::IdMap;
use ringwood_core::client::{
    Client as Core, Cluster, Effect, Effects, FetchedBlocks, Input, Isolation, LinkFault,
    NodeReport, Outcome,
};
use ringwood_core::frame::Kind;
use ringwood_core::frame::extension::{Message, Received};
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::id::{ConnectionId, GroupId, Nanos, Offset};
use tokio::sync::{mpsc, oneshot};
use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

use super::AppendError;
use super::error::ConnectError;
use super::link::{Link, Read};
use super::open_batch::OpenBatch;
use super::polling::Polling;
use super::queue::{Command, LogQueue, Shared};
use super::read::Update;
use super::stream::Upload;
use crate::clock;
use crate::security::freshness::Freshness;
use ringwood_core::client::AskError;

/// Passes before other tasks of the runtime get a turn.
const PASS_COUNT: usize = 16;

/// The recipient of a token's result.
enum Waiter {
    Batch(Arc<LogQueue>, Box<OpenBatch>),
    Fetch {
        answer: oneshot::Sender<Result<FetchedBlocks, AskError>>,
        group: GroupId,
        /// The blocks may stay in the node's cache.
        borrows: bool,
        /// It waits for records, or belongs to a reader, which could not continue.
        ends_at_close: bool,
    },
    Transfer(oneshot::Sender<Result<(), AskError>>),
    Trim(oneshot::Sender<Result<Offset, AskError>>),
    Survey(oneshot::Sender<Vec<NodeReport>>),
}

/// The recipient of a subscription's replies.
struct Subscriber {
    group: GroupId,
    isolation: Isolation,
    updates: mpsc::UnboundedSender<Update>,
}

/// The client's background task.
pub(super) struct Driver {
    core: Core,
    effects: Effects,
    shared: Arc<Shared>,
    links: IdMap<ConnectionId, Link>,
    waiters: IdMap<u64, Waiter>,
    /// The subscriptions are no waiters, because the client does not expect their next replies.
    subscribers: IdMap<u64, Subscriber>,
    next_token: u64,
    /// Logs with batches that have not been submitted to `core` yet.
    queues: Vec<Arc<LogQueue>>,
    /// More of them, which wait until `core` names them as having room.
    blocked: IdMap<GroupId, Arc<LogQueue>>,
    /// Batches whose memory is about to be reused.
    settled: VecDeque<Box<OpenBatch>>,
    /// Work is left for which nothing will wake the task.
    needs_pass: bool,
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
    uploads_checked_at: Nanos,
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
        Self {
            core,
            effects: Effects::new(),
            shared,
            links: IdMap::default(),
            waiters: IdMap::default(),
            subscribers: IdMap::default(),
            next_token: 0,
            queues: Vec::new(),
            blocked: IdMap::default(),
            settled: VecDeque::new(),
            needs_pass: false,
            fresh: false,
            has_settled: false,
            has_yielded: false,
            polling,
            node,
            idle_at: None,
            sleep: Box::pin(sleep_until(Instant::now())),
            asleep_until: None,
            uploads_checked_at: Nanos(0),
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
        let count = self.queues.len();
        let commands = self.shared.receive(cx.waker(), &mut self.queues);
        self.fresh |= self.queues.len() > count;
        for (token, command) in commands {
            let (waiter, input) = match command {
                Command::Close { ended } => {
                    self.closing = true;
                    self.ended.extend(ended);
                    self.waiters.retain(|token, waiter| match waiter {
                        Waiter::Fetch { group, ends_at_close: true, .. } => {
                            self.core.cancel(Some(*group), *token);
                            false
                        }
                        _ => true,
                    });
                    continue;
                }
                Command::Cancel { group, token } => {
                    if self.waiters.remove(&token).is_some() {
                        self.core.cancel(group, token);
                    } else if self.subscribers.remove(&token).is_some() {
                        self.core.unsubscribe(token, &mut self.effects);
                    }
                    continue;
                }
                Command::Sender { event, silence_max } => {
                    for queue in self.queues.iter().chain(self.blocked.values()) {
                        queue.on_sender_event(event);
                    }
                    self.core.on_sender_event(clock::now(), event, silence_max, &mut self.effects);
                    continue;
                }
                // Readers that take turns would otherwise keep the task alive.
                _ if self.closing => continue,
                Command::Fetch {
                    group,
                    request,
                    isolation,
                    reader,
                    fails_fast,
                    borrows,
                    answer,
                } => {
                    let (now, effects) = (clock::now(), &mut self.effects);
                    self.core.fetch(now, group, token, request, (isolation, reader), effects);
                    if fails_fast {
                        self.core.fail_fast(group, token);
                    }
                    let ends_at_close = request.wait > Nanos(0) || reader > 0;
                    (Waiter::Fetch { answer, group, borrows, ends_at_close }, Input::Tick)
                }
                Command::Subscribe { group, from, isolation, updates } => {
                    self.subscribers.insert(token, Subscriber { group, isolation, updates });
                    self.core.subscribe(group, token, from, isolation, &mut self.effects);
                    continue;
                }
                Command::Transfer { group, to, answer } => {
                    (Waiter::Transfer(answer), Input::Transfer { group, token, to })
                }
                Command::Trim { group, before, fence, answer } => {
                    let (now, effects) = (clock::now(), &mut self.effects);
                    self.core.trim(now, group, token, before, fence, effects);
                    (Waiter::Trim(answer), Input::Tick)
                }
                Command::Survey { wish, timeout, answer } => {
                    (Waiter::Survey(answer), Input::Survey { token, wish, timeout })
                }
                Command::Refresh { revision } => {
                    self.core.want_revision(revision);
                    continue;
                }
            };
            self.waiters.insert(token, waiter);
            self.step(input);
        }
    }

    fn token(&mut self) -> u64 {
        self.next_token += 2;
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
        let expects_answers = self.has_settled && self.queues.len() + self.blocked.len() > 1;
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

    /// Submits batches for the logs whose window has room.
    fn feed(&mut self, now: Nanos) {
        if !self.queues.is_empty() {
            let mut queues = std::mem::take(&mut self.queues);
            queues.drain(..).for_each(|queue| self.feed_log(now, queue));
            queues.append(&mut self.queues);
            self.queues = queues;
        }
        while let Some(group) = self.core.next_with_room() {
            if let Some(queue) = self.blocked.remove(&group) {
                self.feed_log(now, queue);
            }
        }
    }

    fn feed_log(&mut self, now: Nanos, queue: Arc<LogQueue>) {
        let group = queue.group;
        while self.core.poll_room(group) {
            let Some((mut batch, is_last)) = queue.take() else {
                return;
            };
            let (token, records) = (self.token(), batch.take_records());
            let (times, effects) = ((token, batch.since, batch.until), &mut self.effects);
            self.core.submit(now, group, times, records, batch.options, effects);
            self.waiters.insert(token, Waiter::Batch(Arc::clone(&queue), batch));
            self.polling.batch_count += 1;
            self.polling.submitted_at = now;
            if is_last {
                return;
            }
        }
        // A log that left the cluster's list and came back has two queues.
        self.queues.extend(self.blocked.insert(group, queue));
    }

    // ---- from the sockets

    /// Polls the connections for input. Returns whether there was any.
    fn read(&mut self, now: Nanos, cx: &mut Context<'_>) -> bool {
        let mut any = false;
        let (core, effects) = (&mut self.core, &mut self.effects);
        self.links.retain(|connection, link| {
            if !link.may_have_input() {
                return true;
            }
            let connection = *connection;
            let fault = match link.poll_read(cx) {
                Read::Nothing => return true,
                Read::Dialling(at) => {
                    core.on_progress(at, connection);
                    return true;
                }
                Read::Opened => {
                    core.step(now, Input::Connected { connection }, effects);
                    None
                }
                Read::Bytes => {
                    let refusal =
                        take_frames(now, connection, link, core, self.node.as_deref(), effects)
                            .err();
                    refusal.map(LinkFault::Garbled)
                }
                Read::Ended(fault) => Some(fault),
            };
            any = true;
            self.needs_pass |= link.may_have_input();
            let is_valid = fault.is_none();
            if let Some(fault) = fault {
                self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
                let closed = Input::Closed { connection, fault };
                core.step(now, closed, effects);
            }
            is_valid
        });
        any
    }

    /// Writes the queued frames.
    fn write(&mut self, cx: &mut Context<'_>) {
        let mut broken = Vec::new();
        for (connection, link) in &mut self.links {
            if link.has_output
                && let Err(fault) = link.poll_write(cx)
            {
                broken.push((*connection, fault));
            }
        }
        for (connection, fault) in broken {
            self.needs_pass = true;
            self.links.remove(&connection);
            self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
            self.step(Input::Closed { connection, fault });
        }
    }

    /// A reply cannot come before its request has got through.
    fn check_uploads(&mut self, now: Nanos) {
        if now.since(self.uploads_checked_at) >= super::nanos(Upload::CHECK_INTERVAL) {
            self.uploads_checked_at = now;
            for (connection, link) in &mut self.links {
                if link.is_uploading() {
                    self.core.on_progress(now, *connection);
                    link.progress.note_upload(now);
                }
            }
        }
    }

    // ---- effects

    /// Performs the queued effects.
    fn perform(&mut self, task: &Waker) {
        while let Some(effect) = self.effects.take_next() {
            match effect {
                Effect::Connect { connection, address } => {
                    let link = Link::dial(
                        address,
                        self.core.tag_policy(),
                        self.shared.calls.tls.clone(),
                        task.clone(),
                        self.shared.calls.progress.part(),
                    );
                    self.links.insert(connection, link);
                    self.needs_pass = true;
                }
                Effect::Send { connection, head, mut payload } => {
                    // A missing link has broken; `core` is told through `Input::Closed`.
                    if let Some(link) = self.links.get_mut(&connection) {
                        link.push(head, payload.drain(..));
                    }
                    self.effects.recycle(payload);
                }
                Effect::Close { connection } => {
                    self.shared.closed_count.fetch_add(1, Ordering::Relaxed);
                    if let Some(link) = self.links.remove(&connection) {
                        link.discard();
                    }
                }
                Effect::Welcomed => self.on_welcomed(),
                Effect::Appended { token, outcome, error } => {
                    if let Some(Waiter::Batch(queue, batch)) = self.waiters.remove(&token) {
                        self.has_settled = true;
                        self.polling.batch_count -= 1;
                        if let Some(error) = error {
                            if let AppendError::Abandoned { .. } = *error {
                                self.shared.abandoned_count.fetch_add(1, Ordering::Relaxed);
                            }
                            batch.shared_outcome.error.get_or_init(|| *error);
                        }
                        self.shared.settle(&queue, &batch, outcome);
                        self.settled.push_back(batch);
                    }
                }
                // A send fails only if the caller has dropped the request.
                Effect::Fetched { token, result } => {
                    if let Some(Waiter::Fetch { answer, group, borrows, .. }) =
                        self.waiters.remove(&token)
                    {
                        let result = result.map(|mut it| {
                            it.round_trip = self.core.round_trip(group);
                            if borrows { it } else { it.into_owned() }
                        });
                        let _ = answer.send(result);
                    } else {
                        self.pass_update(token, result.ok());
                    }
                }
                Effect::Transferred { token, result } => {
                    if let Some(Waiter::Transfer(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(result);
                    }
                }
                Effect::Trimmed { token, result } => {
                    if let Some(Waiter::Trim(answer)) = self.waiters.remove(&token) {
                        let _ = answer.send(result);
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
        if !self.settled.is_empty() {
            self.shared.recycle(&mut self.settled);
        }
    }

    /// `None` ends the subscription.
    fn pass_update(&mut self, token: u64, blocks: Option<FetchedBlocks>) {
        let Some(Subscriber { group, isolation, updates }) = self.subscribers.get(&token) else {
            return;
        };
        let has_ended = blocks.is_none();
        let _ = updates.send(Update { log: *group, isolation: *isolation, token, blocks });
        if has_ended {
            self.subscribers.remove(&token);
        }
    }

    fn on_welcomed(&mut self) {
        if let Some(cluster) = self.core.cluster() {
            self.shared.on_cluster(cluster);
            self.shared
                .calls
                .set_nodes((cluster.id, self.core.cluster_identity()), self.core.addresses());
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
    fn poll_deadline(&mut self, now: Nanos, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = self.core.deadline() else {
            return false;
        };
        if deadline <= now {
            return true;
        }
        // The timer is only moved earlier, because firing early costs less than moving it for each append.
        if self.sleep.is_elapsed() || self.asleep_until.is_none_or(|at| deadline < at) {
            let span = Duration::from_nanos(deadline.since(now).0);
            self.sleep.as_mut().reset(Instant::now() + span);
            self.asleep_until = Some(deadline);
            // This is the timer's only poll, so it must not be skipped for lack of budget.
            self.needs_pass |= pin!(unconstrained(&mut self.sleep)).poll(cx).is_ready();
        }
        false
    }

    /// Ends a poll. While a reply is due, it arranges the next one.
    fn pause(&mut self, now: Nanos, has_worked: bool, cx: &mut Context<'_>) {
        self.shared.resumed_at.store(self.core.resumed_at().0, Ordering::Relaxed);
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
        if self.ready.as_mut().is_some_and(|ready| ready.poll_closed(cx).is_ready()) {
            return true;
        }
        self.closing && self.queues.is_empty() && self.blocked.is_empty() && self.waiters.is_empty()
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let mut has_worked = false;
        for _ in 0..PASS_COUNT {
            this.needs_pass = false;
            this.receive(cx);
            let mut now = clock::now();
            let has_read = this.read(now, cx);
            has_worked |= has_read || this.fresh;
            if !this.effects.is_empty() {
                this.perform(cx.waker());
            }
            if this.should_yield(cx) {
                this.idle_at = None;
                this.write(cx);
                return Poll::Pending;
            }
            if has_read && this.queues.len() + this.blocked.len() > 0 {
                now = clock::now();
            }
            this.feed(now);
            if !this.effects.is_empty() {
                this.perform(cx.waker());
            }
            this.write(cx);
            if this.poll_deadline(now, cx) {
                this.check_uploads(now);
                this.step(Input::Tick);
                this.needs_pass = true;
            }
            this.check_reachable();
            if this.is_over(cx) {
                return Poll::Ready(());
            }
            let linger = || this.links.values().map(Link::linger).max();
            if !this.needs_pass && !this.polling.follows_shard(now, linger().unwrap_or_default()) {
                this.pause(now, has_worked, cx);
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
            self.perform(Waker::noop());
        }
        for waiter in std::mem::take(&mut self.waiters).into_values() {
            if let Waiter::Batch(queue, batch) = waiter {
                self.shared.settle(&queue, &batch, Outcome::Unknown);
            }
        }
        self.shared.end();
        // The queue of a deleted log is known only here.
        self.queues
            .iter()
            .chain(self.blocked.values())
            .for_each(|queue| self.shared.refuse_all(queue));
    }
}

/// Passes all complete frames to `core`, or else reports that a frame is arriving.
fn take_frames(
    now: Nanos,
    connection: ConnectionId,
    link: &mut Link,
    core: &mut Core,
    node: Option<&Freshness>,
    effects: &mut Effects,
) -> Result<(), Refusal> {
    let mut has_frame = false;
    loop {
        while let Some(received) = link.assembler.next()? {
            has_frame = true;
            // The node may pass these records on to a user.
            if let (Some(node), Received::Frame(frame)) = (node, &received)
                && frame.payload().size() > 0
            {
                node.on_announced(link.access_revision);
            }
            match received {
                // A shard sends a frame's head as one slice, and then the blocks.
                Received::Frame(frame)
                    if frame.kind() == Kind::FetchReply
                        && let [_, payload @ ..] = &link.piped[..]
                        && frame.payload().size()
                            == payload.iter().map(Bytes::len).sum::<usize>() =>
                {
                    core.step_local(now, connection, &frame, payload, effects);
                }
                Received::Frame(frame) => {
                    core.step(now, Input::Received { connection, frame }, effects)
                }
                Received::Extension(message) => {
                    if let Message::ClusterState(state) = &message {
                        link.access_revision = state.access_revision;
                    }
                    link.packer.get_or_insert_default();
                    core.step_extension(connection, message);
                }
            }
        }
        // The read buffers are not pooled, so consumed chunks are simply dropped.
        link.assembler.take_released().for_each(drop);
        if !link.pull() {
            break;
        }
    }
    link.progress.note_read(now, has_frame);
    if !has_frame {
        core.on_progress(now, connection);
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
