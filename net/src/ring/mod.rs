//! `Ring`: a safe interface to one thread's io_uring, or to its epoll substitute. This module holds
//! all of the workspace's `unsafe` code.
//!
//! An operation owns its resources (socket and file handles, reference-counted buffers) until the
//! kernel's last completion for it. Each operation yields exactly one `Completion`, except accept
//! and receive, which yield several and mark the last. Short reads, writes and sends are
//! resubmitted internally. A cancelled operation ends with `IoError::Cancelled`, or with its result
//! if it finished first.
//!
//! The event loop calls `submit_and_wait` once per turn, to submit operations and reap completions.
//!
//! ```text
//!  turn --- send, write, read.. ---> flight (owns) ---> engine: submission queue --> kernel
//!       <-- Completion{token,..} --- op: step      <---         completion queue <--
//! ```

#![allow(unsafe_code)] // Submissions hold raw pointers; `push` explains why they stay valid.

mod backend;
mod bell;
mod buffer;
mod epoll;

mod errno;
mod flight;
mod handle;
mod op;
mod polled;
mod probe;
mod regions;
mod request;
mod spin;
mod uring;
mod vectored;
mod waker;

use std::marker::PhantomData;
use std::os::fd::{FromRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::id::Nanos;

use crate::clock;

pub use backend::IoBackend;
pub(crate) use bell::Bell;
pub use buffer::{AlignedBuffer, BUFFER_COUNT_MAX, Lease};
pub use errno::{Family, IoError};
pub use flight::OperationId;
pub use handle::{File, Socket, TcpProgress, tcp_progress, unsent_size};
pub(crate) use op::PIECE_SIZE;
pub use op::{Outcome, WriteMode};
pub use polled::PollReport;
pub use probe::{Lever, Probe, RingError, RingSetup, Use};
pub(crate) use regions::{allocate_slab, free_slab, populate};
pub use request::READ_SIZE_MAX;
pub use spin::{SPIN_LIMIT, Spin, SpinEnd, SpinMode};
pub use vectored::VECTORED_SIZE_MAX;
pub use waker::Waker;

use backend::{Engine, RawCompletion};
use buffer::Pool;
use flight::{Flights, SendCopy};
use op::{Operation, ReceiveMode, Step};
use polled::{KernelThread, Polled};
use regions::Regions;
use vectored::Vectored;
use waker::WakeState;

/// Maximum number of `Vectored` lists cached for reuse by sends and writes.
const SPARE_COUNT_MAX: usize = 64;

/// A file system that refuses this many blocking attempts with EAGAIN has failed.
const RETRY_COUNT_MAX: u8 = 100;

/// How long `drop` waits for in-flight operations to end before it leaks their memory.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `drop` lets peers acknowledge zero-copy sends before it resets their connections.
const ZERO_COPY_TIMEOUT: Duration = Duration::from_millis(500);

/// A send up to this size almost always completes within the call that submits it.
const INLINE_SEND_SIZE_MAX: u64 = 16 << 10;

/// A wait counts on such sends only if it is this short, because one that blocks delays the next completion.
const INLINE_WAIT_MAX: Duration = Duration::from_millis(5);

/// Polls of the completion queue between two clock reads while spinning.
const POLL_COUNT: u32 = 32;

/// Interval between `sched_yield` calls while spinning.
const YIELD_NS: u64 = 2_000;

/// A yield that takes longer than this let another thread run.
const HANDED_NS: u64 = 1_500;

/// A yield that takes longer than this and brings no completion means that the core is contended.
const CONTENDED_NS: u64 = 5_000;

/// A value chosen by the caller and returned with each of an operation's completions. Need not be
/// unique.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Token(pub u64);

impl Token {
    /// The token of `Outcome::Woken`, which belongs to no operation.
    pub const WAKER: Self = Self(u64::MAX);
}

/// A result of an operation.
#[derive(Debug)]
pub struct Completion {
    /// The token that the operation was started with.
    pub token: Token,
    /// Whether more completions of the operation follow. After `false`, an accept or receive has
    /// ended, and the caller must start a new one to continue.
    pub more: bool,
    /// The outcome, or why the operation failed.
    pub result: Result<Outcome, IoError>,
}

/// How to set up a ring.
#[derive(Clone, Debug)]
pub struct RingOptions {
    /// Queue sizes and disabled optimisations.
    pub setup: RingSetup,
    /// Number of receive buffers; a power of two up to `BUFFER_COUNT_MAX`.
    pub buffer_count: u16,
    /// Size of each receive buffer, in bytes.
    pub buffer_size: u32,
    /// Whether to poll for completions before sleeping.
    pub spin: SpinMode,
}

impl Default for RingOptions {
    /// 4 MiB of receive buffers. With larger buffers, multishot receive would not be faster.
    fn default() -> Self {
        Self {
            setup: RingSetup { submission_count: 256, completion_count: 4096, without: Vec::new() },
            buffer_count: 256,
            buffer_size: 16 << 10,
            spin: SpinMode::default(),
        }
    }
}

/// One thread's io_uring and all operations in flight on it.
///
/// Neither `Send` nor `Sync`: the kernel delivers completions only to the thread that created the
/// ring. Dropping it cancels all in-flight operations and waits for them to end.
pub struct Ring {
    // Field order matters: the engine must be dropped before the memory that the kernel uses.
    engine: Engine,
    flights: Flights,
    pool: Rc<Pool>,
    /// One buffer per receive, used without `Lever::SharedReceiveBuffers`.
    own_buffers: Vec<Rc<Pool>>,
    wake_state: Arc<WakeState>,
    spin: Spin,
    /// Takes the place of `spin` while a completion is due.
    due_spin: Spin,
    is_completion_due: bool,
    /// All the time spent polling for due completions.
    pub(crate) due_poll_time: Nanos,
    #[expect(clippy::vec_box, reason = "boxed lists keep their address when they move")]
    spare: Vec<Box<Vectored>>,
    drained: Vec<RawCompletion>,
    /// The small sends since the last wait, if their completions alone do not end the next.
    inline_send_count: Option<usize>,
    regions: Regions,
    polled: Polled,
    thread: PhantomData<*const ()>,
}

impl Ring {
    /// Creates an io_uring for the calling thread.
    ///
    /// # Errors
    /// `RingError`, whose message names a fix where one is known.
    pub fn new(options: &RingOptions) -> Result<Self, RingError> {
        Self::with_backend(options, IoBackend::IoUring)
    }

    /// Creates a ring for the calling thread. [`Probe::backend`] reports the backend in use.
    ///
    /// # Errors
    /// `RingError`, whose message names a fix where one is known.
    pub fn with_backend(options: &RingOptions, backend: IoBackend) -> Result<Self, RingError> {
        Self::open(options, backend, None)
    }

    fn open(
        options: &RingOptions,
        backend: IoBackend,
        sqpoll: Option<KernelThread>,
    ) -> Result<Self, RingError> {
        let pool = Pool::new(options.buffer_count, options.buffer_size);
        // SAFETY: `pool` and `engine` move into the ring, which drops the engine first. If
        // operations are still running then, `drop` leaks the pool.
        let engine = unsafe { Engine::new(backend, &options.setup, sqpoll, &pool)? };
        let spin = match (&engine, options.spin) {
            // Each poll would be a system call, and would take the core from the worker threads.
            (Engine::Epoll(_), mode) if mode != SpinMode::Always => SpinMode::Never,
            (_, mode) => mode,
        };
        let wake_state = WakeState::new().map_err(|errno| {
            let error = std::io::Error::from_raw_os_error(errno.raw_os_error());
            RingError::of("creating an eventfd", &error)
        })?;
        let mut ring = Self {
            engine,
            flights: Flights::default(),
            pool,
            own_buffers: Vec::new(),
            wake_state: Arc::clone(&wake_state),
            spin: Spin::new(spin),
            due_spin: Spin::while_due(spin),
            due_poll_time: Nanos(0),
            is_completion_due: false,
            spare: Vec::new(),
            drained: Vec::new(),
            inline_send_count: None,
            regions: Regions::default(),
            polled: Polled::default(),
            thread: PhantomData,
        };
        ring.expect_regions();
        ring.launch(Token::WAKER, Operation::WakeState { wake_state });
        Ok(ring)
    }

    /// The backend and optimisations in use, and why any others are not.
    #[must_use]
    pub fn probe(&self) -> &Probe {
        self.engine.probe()
    }

    /// Returns a handle with which another thread can wake this ring.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.wake_state.waker()
    }

    /// Lets a wait sleep through the completions of small sends, which saves a system call after each turn
    /// that sends. Under epoll, those completions cost none.
    pub(crate) fn batch_send_completions(&mut self) {
        self.inline_send_count = (!matches!(self.engine, Engine::Epoll(_))).then_some(0);
    }

    /// Whether the next waits are for a small write or a peer's reply. Those are polled for longer.
    pub(crate) fn set_completion_due(&mut self, is_due: bool) {
        self.is_completion_due = is_due;
    }

    /// Number of operations whose last completion has not been delivered.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.flights.caller_count()
    }

    /// Receive buffers not leased out.
    #[must_use]
    pub fn buffers_free(&self) -> usize {
        usize::from(self.pool.free())
    }

    /// Hands all operations to the kernel without waiting for completions.
    ///
    /// # Errors
    /// `RingError`: the ring can no longer be used.
    pub fn submit(&mut self) -> Result<(), RingError> {
        match self.engine.has_work() {
            true => self.engine.submit_and_wait(0, None),
            false => Ok(()),
        }
    }

    /// Submits all queued operations and waits up to `timeout` (`None`: no limit) for at least one
    /// completion. Appends all available completions to `completions` and returns their number.
    ///
    /// # Errors
    /// `RingError`: the ring can no longer be used, and what is in flight is unknown.
    pub fn submit_and_wait(
        &mut self,
        timeout: Option<Duration>,
        completions: &mut Vec<Completion>,
    ) -> Result<usize, RingError> {
        let before = completions.len();
        let started = clock::now();
        let mut now = started;
        loop {
            let left = timeout.map(|timeout| timeout.saturating_sub(span(started, now)));
            self.wait(now, left)?;
            self.collect(completions);
            let count = completions.len() - before;
            if count > 0 || left == Some(Duration::ZERO) {
                return Ok(count);
            }
            // Only internal operations completed, or the timeout expired. The next iteration checks
            // which.
            now = clock::now();
        }
    }

    /// Submits, and returns once something can be collected or `timeout` is over.
    fn wait(&mut self, now: Nanos, timeout: Option<Duration>) -> Result<(), RingError> {
        self.prepare_wait(now);
        let sent = self.inline_send_count.as_mut().map_or(0, std::mem::take);
        if timeout == Some(Duration::ZERO) || self.has_events(0) {
            return self.submit();
        }
        if self.is_polling(now) {
            return self.poll(now, timeout);
        }
        let mut timeout = timeout;
        let sent = sent * usize::from(timeout.is_some_and(|it| it <= INLINE_WAIT_MAX));
        let span_ns = self.spin().next_span(now);
        if span_ns > 0 {
            self.submit()?;
            if self.spin_poll(now, span_ns, timeout, sent)? {
                return Ok(());
            }
            timeout = timeout.map(|timeout| timeout.saturating_sub(span(now, clock::now())));
        }
        if !self.wake_state.prepare_sleep() {
            return self.submit();
        }
        self.engine.submit_and_wait(1 + sent, timeout)
    }

    fn spin(&mut self) -> &mut Spin {
        match self.is_completion_due {
            true => &mut self.due_spin,
            false => &mut self.spin,
        }
    }

    /// Whether there is a wake-up, or more completions than those of `sent` sends.
    fn has_events(&self, sent: usize) -> bool {
        self.wake_state.is_notified() || self.engine.ready() > sent
    }

    /// Spins for at most `span_ns` and `timeout`. Returns whether a completion or wake-up arrived.
    fn spin_poll(
        &mut self,
        started: Nanos,
        span_ns: u64,
        timeout: Option<Duration>,
        sent: usize,
    ) -> Result<bool, RingError> {
        let limit_ns = timeout.map_or(u64::MAX, nanos).min(span_ns);
        let mut yielded_at = started;
        // If the last completion came from a thread on this core, yield first so that it can run
        // again.
        let mut yields = self.spin().offers_first();
        // A long spin may wait for threads on this core, so it yields after each poll.
        let is_long = self.is_completion_due || span_ns == u64::MAX;
        let (end, now) = loop {
            if yields {
                let before = clock::now();
                rustix::thread::sched_yield();
                yielded_at = clock::now();
                let taken = yielded_at.since(before).0;
                let events = self.has_events_after_task_work(sent)?;
                if events && taken > HANDED_NS {
                    break (SpinEnd::Handed, yielded_at);
                }
                if !events && taken > CONTENDED_NS && !is_long {
                    break (SpinEnd::Contended, yielded_at);
                }
            }
            for _ in 0..if is_long { 1 } else { POLL_COUNT } {
                if self.has_events_after_task_work(sent)? {
                    break;
                }
                std::hint::spin_loop();
            }
            let now = clock::now();
            if self.has_events(sent) {
                break (SpinEnd::Hit, now);
            }
            if now.since(started).0 >= limit_ns {
                break (SpinEnd::Miss, now);
            }
            yields = is_long || now.since(yielded_at).0 >= YIELD_NS;
        };
        if self.is_completion_due {
            self.due_poll_time = self.due_poll_time.after(now.since(started));
        }
        self.spin().learn(end, now.since(started).0, now);
        Ok(matches!(end, SpinEnd::Hit | SpinEnd::Handed))
    }

    /// Like `has_events`, but first runs the kernel's pending task work. Makes a system call only if
    /// there is any.
    fn has_events_after_task_work(&mut self, sent: usize) -> Result<bool, RingError> {
        if self.engine.has_taskrun() {
            self.engine.submit_and_wait(0, None)?;
        }
        Ok(self.has_events(sent))
    }

    fn collect(&mut self, completions: &mut Vec<Completion>) {
        if self.wake_state.take() {
            let result = Ok(Outcome::Woken);
            completions.push(Completion { token: Token::WAKER, more: true, result });
        }
        let mut drained = std::mem::take(&mut self.drained);
        self.engine.drain(&mut drained);
        for raw in drained.drain(..) {
            if let Some(completion) = self.on_completion(raw) {
                completions.push(completion);
            }
        }
        self.drained = drained;
    }

    fn on_completion(&mut self, mut raw: RawCompletion) -> Option<Completion> {
        let id = OperationId::of(raw.user_data);
        if self.on_zero_copy(id, &mut raw) {
            return None;
        }
        let flight = self.flights.find(id).expect("the kernel completes what is in flight");
        // Some kernels pass on the failure of their non-blocking attempt, as on xfs before Linux 6.14. It is
        // repeated like an interrupted call. A sync is not, because it may report lost writes only once.
        if raw.result == -libc::EAGAIN
            && flight.retry_count < RETRY_COUNT_MAX
            && let Operation::Read(_) | Operation::Write(op::Write { syncing: false, .. }) =
                flight.operation
        {
            flight.retry_count += 1;
            raw.result = -libc::EINTR;
        }
        if flight.copy != SendCopy::Unwanted && raw.result == -libc::ECANCELED && !flight.cancelled
        {
            raw.result = -libc::EINTR;
        }
        let size = u32::try_from(raw.result).unwrap_or(0);
        let lease = match (raw.buffer, &flight.operation) {
            (Some(buffer), _) => Some(self.pool.lease(buffer, size)),
            (None, Operation::Receive { mode, .. }) => match mode {
                ReceiveMode::OnceIntoOwn(buffer) => Some(buffer.lease(0, size)),
                ReceiveMode::Once | ReceiveMode::Multishot => None,
            },
            (None, _) => None,
        };
        let token = flight.token;
        let step = match &mut flight.operation {
            Operation::Accept { .. } => op::step_multishot(raw.more, accepted(raw.result)),
            Operation::Receive { .. } => op::step_multishot(raw.more, received(raw.result, lease)),
            Operation::FileUpdate(update) => {
                let slot = update.slot;
                self.on_slot_updated(slot, raw.result);
                Step::Quiet
            }
            operation => operation.step(raw.result, raw.more, flight.cancelled),
        };
        match step {
            Step::More(result) => Some(Completion { token, more: true, result }),
            Step::Wait => None,
            Step::Again => {
                if let Some(flight) = self.flights.find(id)
                    && flight.copy == SendCopy::Wanted
                    && let Operation::Send { data, .. } = &mut flight.operation
                {
                    data.copy_rest();
                    flight.copy = SendCopy::Made;
                }
                self.push(id);
                None
            }
            Step::Quiet => {
                self.finish(id);
                None
            }
            Step::Done(result) => {
                self.finish(id);
                Some(Completion { token, more: false, result })
            }
        }
    }

    /// Removes an operation, or hides it while the kernel still reads the buffers of its send.
    fn finish(&mut self, id: OperationId) {
        if self.awaits_notification(id) {
            return self.flights.hide(id);
        }
        let flight = self.flights.remove(id);
        if let Some(mut data) = flight.operation.into_spare() {
            data.clear();
            if self.spare.len() < SPARE_COUNT_MAX {
                self.spare.push(data);
            }
        }
    }

    fn launch(&mut self, token: Token, operation: Operation) -> OperationId {
        let id = self.flights.insert(token, operation);
        self.push(id);
        id
    }

    /// Queues an operation's next entry. The kernel must not be working on the operation.
    fn push(&mut self, id: OperationId) {
        let flight = self.flights.find(id).expect("the operation is in flight");
        let (data, blocks) = (id.user_data(), flight.retry_count > 0);
        // SAFETY: what the entry points to is owned by the operation, on the heap, and its
        // descriptor by a handle in it. The operation stays in `flights`, unchanged, until the
        // completion of this entry is drained: only `finish` removes, on the last completion, and
        // `drop` leaks all flights that it cannot drain.
        unsafe { self.engine.push(&mut flight.operation, data, blocks) };
    }

    /// Cancels all operations and waits for them to end. Returns false on timeout or ring failure.
    fn drain(&mut self) -> bool {
        let ids: Vec<OperationId> = self.flights.ids().map(|(id, _)| id).collect();
        for id in ids {
            self.cancel(id);
        }
        let started = clock::now();
        let mut ended = Vec::new();
        while self.flights.count() > 0 {
            let spent = span(started, clock::now());
            if spent >= ZERO_COPY_TIMEOUT {
                self.abandon_zero_copy();
            }
            let left = DRAIN_TIMEOUT.saturating_sub(spent).min(ZERO_COPY_TIMEOUT);
            if left.is_zero() || self.engine.submit_and_wait(1, Some(left)).is_err() {
                return false;
            }
            self.collect(&mut ended);
            // No caller will see these completions. Dropping them returns leases and closes
            // sockets.
            ended.clear();
        }
        true
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if !self.drain() {
            // Leak the memory: the kernel may still write to it, so it must never be reused.
            std::mem::forget(std::mem::take(&mut self.flights));
            self.pool.abandon();
        }
    }
}

fn accepted(result: i32) -> Result<Outcome, IoError> {
    op::count(Family::Accept, result)?;
    // SAFETY: a successful accept returns a new descriptor, and each completion is handled only
    // once.
    let fd = unsafe { OwnedFd::from_raw_fd(result) };
    Ok(Outcome::Accepted(Socket::adopt(fd)))
}

fn received(result: i32, lease: Option<Lease>) -> Result<Outcome, IoError> {
    match (op::count(Family::Receive, result)?, lease) {
        (0, _) => Ok(Outcome::Ended),
        (_, Some(lease)) => Ok(Outcome::Received(lease)),
        (_, None) => unreachable!("a receive completed without a buffer"),
    }
}

fn span(from: Nanos, to: Nanos) -> Duration {
    Duration::from_nanos(to.since(from).0)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
