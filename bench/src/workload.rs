//! The load generator: one task that sends appends according to a plan and records their outcomes.
//!
//! The default is an open loop. Its schedule does not wait for the cluster, so a stall counts
//! against every append that was due during it. A closed loop hides those appends ("coordinated
//! omission"). The backlog of overdue appends needs no memory, because the schedule is computed on
//! demand.
//!
//! ```text
//!   schedule -- due --> produce -- offer --> target
//!                           | in flight, oldest first
//!                       collect <-- poll the oldest of each log --> tally
//! ```
//! Acknowledgements arrive in batches and in order, so only the oldest append of each lane (one
//! producer of one log) is polled, and one wake-up collects a whole batch.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use ringwood_core::id::Nanos;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_net::client::Outcome;
use ringwood_net::clock;
use ringwood_net::ring::SpinMode;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use crate::control::Control;
use crate::environment::MachineTime;
use crate::in_flight::{InFlight, Offered};
use crate::ledger::Ledger;
use crate::offer::Target;
use crate::payload::Payload;
use crate::schedule::{Arrivals, Schedule, Window, after};
use crate::stamp::stamp;
use crate::tally::Tally;
use crate::wait::{Spinner, Timer};

/// Minimum sleep between sends, so that high rates do not need a timer per append. Appends that
/// become due meanwhile are sent together, and their wait counts as latency.
const PACE: Duration = Duration::from_micros(50);

/// Maximum appends sent before acknowledgements are collected again.
const BURST_COUNT: u64 = 64;

/// Maximum produce-and-collect passes before yielding to the client's tasks on this thread.
const PASS_COUNT: usize = 16;

/// How long after the window ends a late generator keeps sending its backlog.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

/// The default for `Plan::drain`. It exceeds the client's own append timeout.
pub const DRAIN: Duration = Duration::from_secs(35);

/// How long a run that was stopped waits for its last outcomes.
pub(crate) const STOP_DRAIN: Duration = Duration::from_secs(2);

/// Number of start offsets in the random buffer from which records are sliced.
const SOURCE_SIZE: usize = 64 << 10;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Open or closed loop.
    pub mode: Mode,
    /// How large records are.
    pub payload: Payload,
    /// The seed for record sizes.
    pub seed: u64,
    /// Duration of the unmeasured load at the start.
    pub warmup: Duration,
    /// Duration of the measurement window.
    pub duration: Duration,
    /// How long to wait for outstanding appends after the last send. The rest count as unknown.
    pub drain: Duration,
    /// Number of logs, loaded round-robin; at least 1.
    pub log_count: usize,
    /// Producers, each of which appends to all logs; at least 1.
    pub producer_count: usize,
    /// Whether to spin for acknowledgements before sleeping.
    pub spin: SpinMode,
}

impl Plan {
    fn lane_count(&self) -> usize {
        self.log_count * self.producer_count
    }
}

/// How appends are paced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Open loop: appends follow a fixed schedule, regardless of acknowledgements.
    Open {
        /// Appends per second, 1 to `RATE_MAX`.
        rate_per_s: u64,
        /// The arrival pattern.
        arrivals: Arrivals,
    },
    /// Closed loop: a new append is sent when an earlier one completes.
    Closed {
        /// Maximum appends in flight; at least 1.
        concurrency: usize,
        /// Appends are sent in groups of this size, once a whole group fits; 1 to `concurrency`.
        burst_size: usize,
    },
}

impl Mode {
    /// A closed loop without bursts.
    #[must_use]
    pub fn closed(concurrency: usize) -> Self {
        Self::Closed { concurrency, burst_size: 1 }
    }
}

/// The raw results of a run.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The measurement window.
    pub window: Window,
    /// Outcomes, latencies and gaps.
    pub tally: Tally,
    /// Appends scheduled in the window. In a closed loop, this equals `sent_count`.
    pub planned_count: u64,
    /// How many of them were sent.
    pub sent_count: u64,
    /// CPU time of the thread during the run: generator, client and runtime.
    pub cpu: Duration,
    /// The part of `cpu` that was spent spinning.
    pub looked: Duration,
    /// Length of the run, warm-up and drain included.
    pub elapsed: Duration,
    /// Steal time during the run, as a share of the machine's non-idle CPU time.
    pub stolen_share: f64,
}

/// Runs `plan` on the calling task, whose thread also runs the target's tasks.
///
/// # Errors
/// If the schedule's timer cannot be created or read.
pub async fn run<T: Target>(target: &T, plan: &Plan) -> io::Result<Measured> {
    run_under(target, plan, &[], &Control::default()).await
}

/// As `run`. If `control` stops it, its window ends at that moment.
///
/// With `ledgers`, records carry their scheduled time, and the acknowledged ones are entered there.
pub(crate) async fn run_under<T: Target>(
    target: &T,
    plan: &Plan,
    ledgers: &[Arc<Ledger>],
    control: &Control,
) -> io::Result<Measured> {
    let source = Source::new(plan.payload.sizes(plan.seed));
    let (started, cpu, machine) = (clock::now(), thread_cpu(), MachineTime::now());
    let mut window = Window::new(started, plan.warmup, plan.duration);
    ledgers.iter().for_each(|ledger| ledger.open(window));
    let none_in_flight = |window| InFlight::new(window, plan.log_count, plan.lane_count(), ledgers);
    let in_flight = RefCell::new(none_in_flight(window));
    let mut spinner = Spinner::new(plan.spin);
    let schedule = match plan.mode {
        Mode::Open { rate_per_s, arrivals } => Some(Schedule::new(started, rate_per_s, arrivals)),
        Mode::Closed { .. } => None,
    };
    let schedule = RefCell::new(schedule);
    let producer = Producer {
        target,
        schedule: &schedule,
        in_flight: &in_flight,
        source,
        stamps: !ledgers.is_empty(),
        lane_count: plan.lane_count(),
        window,
        backpressure: Cell::new((started, started)),
    };
    // A target that stops accepting or answering must not block the run forever.
    let time_limit = match plan.mode {
        Mode::Open { .. } => plan.warmup + plan.duration + BACKLOG_TIMEOUT + plan.drain,
        Mode::Closed { .. } => plan.warmup + plan.duration,
    };
    let timer = Timer::new(plan.spin)?;
    let mut produced = pin!(producer.produce(plan.mode, &timer));
    let all = poll_fn(|context| {
        control.publish(in_flight.borrow().tally());
        turn(&in_flight, &mut spinner, context, |at| produced.as_mut().poll(at))
    });
    tokio::select! {
        result = timeout(time_limit, unconstrained(all)) => result.unwrap_or(Ok(()))?,
        () = control.stopped() => {
            window.until = clock::now().clamp(window.measured_from, window.until);
            in_flight.borrow_mut().cut_short(window);
        }
    }
    let drained = |_: &mut Context<'_>| match in_flight.borrow().in_flight_count() {
        0 => Poll::Ready(()),
        _ => Poll::Pending,
    };
    let rest = poll_fn(|context| turn(&in_flight, &mut spinner, context, drained));
    // After the timeout, appends still in flight count as unknown.
    tokio::select! {
        _ = timeout(plan.drain, unconstrained(rest)) => {}
        () = async { control.stopped().await; sleep(STOP_DRAIN).await } => {}
    }
    let ended = clock::now();
    let sent_count = in_flight.borrow().sent_count();
    // Count appends that were scheduled but never sent, so that the report shows the shortfall.
    let unsent_count = schedule.take().map_or(0, |schedule| schedule.rest_count(window));
    let tally = in_flight.replace(none_in_flight(window)).give_up(ended);
    Ok(Measured {
        window,
        tally,
        planned_count: sent_count + unsent_count,
        sent_count,
        cpu: thread_cpu().saturating_sub(cpu),
        looked: spinner.spin_time() + timer.polled_time(),
        elapsed: Duration::from_nanos(ended.since(started).0),
        stolen_share: MachineTime::now().stolen_share_since(machine),
    })
}

/// Alternates between `produce` and collecting completions, until neither makes progress. Ready
/// when `produce` is.
fn turn<P: Future<Output = Outcome> + Unpin, R>(
    in_flight: &RefCell<InFlight<P>>,
    spinner: &mut Spinner,
    context: &mut Context<'_>,
    mut produce: impl FnMut(&mut Context<'_>) -> Poll<R>,
) -> Poll<R> {
    for _ in 0..PASS_COUNT {
        let progress_count = in_flight.borrow().progress_count();
        let result = produce(context);
        // Collect after producing, so that newly sent appends get their wakers registered.
        in_flight.borrow_mut().collect(context);
        if result.is_ready() {
            return result;
        }
        if in_flight.borrow().progress_count() == progress_count {
            spinner.on_idle(context);
            return Poll::Pending;
        }
        spinner.on_progress();
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

struct Producer<'a, T: Target> {
    target: &'a T,
    /// The open loop's schedule, positioned at the first unsent append.
    schedule: &'a RefCell<Option<Schedule>>,
    in_flight: &'a RefCell<InFlight<T::Pending>>,
    source: Source,
    stamps: bool,
    lane_count: usize,
    window: Window,
    /// Start and end of the latest period of backpressure, which does not count as slip. The period
    /// is extended if an append that was due during it also has to wait.
    backpressure: Cell<(Nanos, Nanos)>,
}

impl<T: Target> Producer<'_, T> {
    async fn produce(&self, mode: Mode, timer: &Timer) -> io::Result<()> {
        match mode {
            Mode::Open { .. } => self.produce_open(timer).await,
            Mode::Closed { concurrency, burst_size } => {
                self.produce_closed(concurrency, burst_size).await;
                Ok(())
            }
        }
    }

    async fn produce_open(&self, timer: &Timer) -> io::Result<()> {
        let deadline = after(self.window.until, BACKLOG_TIMEOUT);
        loop {
            let now = clock::now();
            let (_, planned) = self.next();
            if planned >= self.window.until || now >= deadline {
                return Ok(());
            }
            if planned > now {
                let pace = after(now, PACE);
                timer.wait_until(planned.max(pace)).await?;
                continue;
            }
            for _ in 0..BURST_COUNT {
                let (number, planned) = self.next();
                if planned > now || planned >= self.window.until {
                    break;
                }
                self.offer(number, Some(planned)).await;
                self.with_schedule(Schedule::advance);
            }
            yield_once().await;
        }
    }

    /// The index and scheduled time of the next append.
    fn next(&self) -> (u64, Nanos) {
        self.with_schedule(|schedule| (schedule.number(), schedule.planned()))
    }

    fn with_schedule<R>(&self, action: impl FnOnce(&mut Schedule) -> R) -> R {
        let mut schedule = self.schedule.borrow_mut();
        action(schedule.as_mut().expect("an open loop has a schedule"))
    }

    async fn produce_closed(&self, concurrency: usize, burst_size: usize) {
        let sizes = 1..=concurrency;
        assert!(sizes.contains(&burst_size), "the burst size exceeds the concurrency");
        let mut number = 0;
        while clock::now() < self.window.until {
            let room = concurrency.saturating_sub(self.in_flight.borrow().in_flight_count());
            let room = room.min(burst_size.max(BURST_COUNT as usize));
            for _ in 0..room - room % burst_size {
                self.offer(number, None).await;
                number += 1;
            }
            yield_once().await;
        }
    }

    /// Offers append `number`, due at `planned` or, in a closed loop, now.
    async fn offer(&self, number: u64, planned: Option<Nanos>) {
        let lane =
            usize::try_from(number % self.lane_count as u64).expect("a lane index fits in usize");
        let mut record = self.source.record(number);
        let size = record.len();
        let sent = clock::now();
        let planned = planned.unwrap_or(sent);
        assert!(planned <= sent, "nothing is sent before it is due");
        if self.stamps {
            record = stamp(record, planned);
        }
        let mut offer = pin!(self.target.offer(lane, record));
        let mut has_room = true;
        let pending = poll_fn(|context| {
            let taken = offer.as_mut().poll(context);
            has_room &= taken.is_ready();
            taken
        });
        let pending = pending.await;
        let (blocked_since, blocked_until) = self.backpressure.get();
        let blocked = blocked_until.since(planned.max(blocked_since));
        let slip = Nanos(sent.since(planned).0 - blocked.0);
        if !has_room {
            let is_same = blocked > Nanos(0);
            let since = if is_same { blocked_since } else { sent };
            self.backpressure.set((since, clock::now()));
        }
        let offered = Offered { lane, size, planned, sent, slip };
        self.in_flight.borrow_mut().push(offered, pending);
    }
}

/// Returns `Pending` once, without registering a waker. That is safe because `turn` polls again
/// after any send or completion.
async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|_| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

/// Makes records by slicing one random buffer, so that they differ but need no copy or allocation.
struct Source {
    bytes: Bytes,
    /// Record sizes, used cyclically.
    sizes: Vec<usize>,
}

impl Source {
    fn new(sizes: Vec<usize>) -> Self {
        let size_max = sizes.iter().max().copied();
        let size_max = size_max.expect("at least one record size");
        assert!(size_max <= RECORD_SIZE_MAX, "a record exceeds the size limit");
        Self { bytes: random_bytes(SOURCE_SIZE + size_max).into(), sizes }
    }

    fn record(&self, number: u64) -> Bytes {
        // An odd stride is coprime to `SOURCE_SIZE`, so every offset is used before any repeats.
        let at = (number.wrapping_mul(4_099) % SOURCE_SIZE as u64) as usize;
        let size = self.sizes[(number % self.sizes.len() as u64) as usize];
        self.bytes.slice(at..at + size)
    }
}

/// The same bytes in every run.
fn random_bytes(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut bytes);
    bytes
}

/// CPU time of the calling thread.
pub(crate) fn thread_cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        u64::try_from(time.tv_sec).expect("CPU time is not negative"),
        u32::try_from(time.tv_nsec).expect("less than a second"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{FakeTarget, Stall};
    use crate::histogram::Share;

    const STALL: Duration = Duration::from_millis(200);

    fn run_on<T: Target>(
        plan: &Plan,
        make: impl FnOnce(FakeTarget) -> T,
        stall: Option<Stall>,
    ) -> Measured {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let fake = FakeTarget::default();
            tokio::task::spawn_local(fake.clone().serve(stall));
            run(&make(fake), plan).await.unwrap()
        })
    }

    fn plan(mode: Mode) -> Plan {
        Plan {
            mode,
            payload: Payload::fixed(100).unwrap(),
            seed: 1,
            warmup: Duration::ZERO,
            duration: Duration::from_millis(1_100),
            drain: DRAIN,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::Never,
        }
    }

    fn stall_after(after_count: u64) -> Option<Stall> {
        let span = STALL;
        Some(Stall { after_count, span })
    }

    const OPEN: Mode = Mode::Open { rate_per_s: 10_000, arrivals: Arrivals::Even };

    #[test]
    fn open_loop_charges_a_stall_to_every_append_due_during_it() {
        let measured = run_on(&plan(OPEN), |fake| fake, stall_after(3_000));
        let tally = &measured.tally;
        assert_eq!((measured.planned_count, tally.acked_count), (11_000, 11_000));
        // 2,000 of 11,000 appends were due during the stall, so it shows even in the p90.
        let p99 = tally.response.percentile(Share::P99).unwrap();
        assert!(p99.0 >= 150_000_000, "p99 hides the stall: {p99}");
        assert!(tally.response.at(Share::P90).unwrap().0 >= 50_000_000);
        assert!(tally.longest_gap.span.0 >= 200_000_000);
        assert_eq!((tally.leader_change_count, tally.error_count()), (1, 0));
    }

    #[test]
    fn a_stall_is_one_sample_of_a_closed_loop() {
        // This is coordinated omission, the reason why the closed loop is not the default.
        let measured = run_on(&plan(Mode::closed(1)), |fake| fake, stall_after(100));
        let tally = &measured.tally;
        let slow = |share| tally.response.at(share).is_some_and(|at| at.0 >= 150_000_000);
        assert!(tally.response.max().0 >= 200_000_000 && tally.acked_count > 200);
        assert!(!slow(Share::P50) && measured.sent_count == measured.planned_count);
    }

    /// A target that blocks the generator's thread once.
    struct Late(FakeTarget, Cell<u32>);

    impl Target for Late {
        type Pending = <FakeTarget as Target>::Pending;

        async fn offer(&self, lane: usize, record: Bytes) -> Self::Pending {
            self.1.set(self.1.get() + 1);
            if self.1.get() == 3_000 {
                std::thread::sleep(STALL);
            }
            self.0.offer(lane, record).await
        }
    }

    #[test]
    fn generator_delay_counts_as_response_time_and_slip() {
        let measured = run_on(&plan(OPEN), |fake| Late(fake, 0.into()), None);
        let tally = &measured.tally;
        assert_eq!(tally.acked_count, 11_000);
        assert!(tally.response.percentile(Share::P99).unwrap().0 >= 150_000_000);
        assert!(tally.slip.percentile(Share::P99).unwrap().0 >= 150_000_000);
    }

    /// A target that applies backpressure once.
    struct Backpressured(FakeTarget, Cell<u32>);

    impl Target for Backpressured {
        type Pending = <FakeTarget as Target>::Pending;

        async fn offer(&self, lane: usize, record: Bytes) -> Self::Pending {
            self.1.set(self.1.get() + 1);
            if self.1.get() == 3_000 {
                sleep(STALL).await;
            }
            self.0.offer(lane, record).await
        }
    }

    #[test]
    fn backpressure_does_not_count_as_slip() {
        // A busy host adds slip to some runs; charging the wait as slip would add it to all.
        let has_punctual_run = (0..10).any(|_| {
            let measured = run_on(&plan(OPEN), |fake| Backpressured(fake, 0.into()), None);
            let tally = &measured.tally;
            let response = tally.response.percentile(Share::P99).unwrap();
            assert!(
                response.0 >= 150_000_000,
                "the response time must include the wait: {response}"
            );
            tally.slip.percentile(Share::P99).unwrap().0 < 100_000_000
        });
        assert!(has_punctual_run);
    }

    /// A target that blocks the generator's thread, and applies backpressure right afterwards.
    struct LateAndBackpressured(FakeTarget, Cell<u32>);

    impl Target for LateAndBackpressured {
        type Pending = <FakeTarget as Target>::Pending;

        async fn offer(&self, lane: usize, record: Bytes) -> Self::Pending {
            self.1.set(self.1.get() + 1);
            match self.1.get() {
                3_000 => std::thread::sleep(STALL),
                3_001 => sleep(Duration::from_millis(1)).await,
                _ => {}
            }
            self.0.offer(lane, record).await
        }
    }

    #[test]
    fn generator_delay_before_backpressure_counts_as_slip() {
        let measured = run_on(&plan(OPEN), |fake| LateAndBackpressured(fake, 0.into()), None);
        let slip = measured.tally.slip.percentile(Share::P99).unwrap();
        assert!(slip.0 >= 150_000_000, "{slip}");
    }

    /// A target that is late once, and delivers only the records of the first log.
    struct Lossy(Late, Arc<Ledger>);

    impl Target for Lossy {
        type Pending = <FakeTarget as Target>::Pending;

        async fn offer(&self, lane: usize, record: Bytes) -> Self::Pending {
            if lane == 0 {
                self.1.on_arrived(crate::stamp::planned_at(&record).unwrap());
            }
            self.0.offer(lane, record).await
        }
    }

    #[tokio::test]
    async fn records_carry_their_scheduled_time_and_are_owed_once_acknowledged() {
        let (fake, ledger) = (FakeTarget::default(), Arc::new(Ledger::new(vec![1, 3])));
        let target = Lossy(Late(fake.clone(), 0.into()), Arc::clone(&ledger));
        let (mut plan, ledgers, control) = (plan(OPEN), [ledger], Control::default());
        plan.log_count = 2;
        tokio::select! {
            _ = run_under(&target, &plan, &ledgers, &control) => {}
            () = fake.serve(None) => {}
        }
        assert_eq!(ledgers[0].missing_count(), 3 * 5_500);
    }

    /// A target that never acknowledges.
    struct Unresponsive;

    impl Target for Unresponsive {
        type Pending = std::future::Pending<Outcome>;

        async fn offer(&self, _: usize, _: Bytes) -> Self::Pending {
            std::future::pending()
        }
    }

    #[test]
    fn unanswered_appends_count_as_unknown() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        // Only whole bursts are sent.
        for (burst_size, sent_count) in [(1, 7), (3, 6), (7, 7)] {
            let mut plan = plan(Mode::Closed { concurrency: 7, burst_size });
            plan.duration = Duration::from_millis(20);
            plan.drain = Duration::from_millis(20);
            let measured = runtime.block_on(run(&Unresponsive, &plan)).unwrap();
            assert_eq!(measured.tally.unknown_count, sent_count);
            let counts = (measured.tally.acked_count, measured.sent_count);
            assert_eq!(counts, (0, sent_count));
        }
    }

    #[test]
    fn closed_loop_completes_over_several_logs_and_producers() {
        let mut plan = plan(Mode::closed(1_024));
        plan.duration = Duration::from_millis(50);
        plan.warmup = Duration::from_millis(10);
        (plan.log_count, plan.producer_count) = (3, 2);
        let measured = run_on(&plan, |fake| fake, None);
        assert!(measured.tally.acked_count >= 1_024 && measured.tally.error_count() == 0);
        assert_eq!(measured.tally.acked_count, measured.sent_count);
    }

    #[test]
    fn records_have_the_planned_sizes() {
        for size in [0, 1, 256, RECORD_SIZE_MAX] {
            let source = Source::new(vec![size]);
            assert!((0..1_000).all(|number| source.record(number).len() == size));
        }
        let source = Source::new(vec![3, 1, 2]);
        let sizes: Vec<usize> = (0..5).map(|number| source.record(number).len()).collect();
        assert_eq!(sizes, [3, 1, 2, 3, 1]);
    }

    #[test]
    fn interval_log_covers_the_whole_run() {
        let measured = run_on(&plan(OPEN), |fake| fake, None);
        let mut log = Vec::new();
        let intervals = measured.tally.intervals;
        let epoch = std::time::SystemTime::UNIX_EPOCH;
        intervals.write(&mut log, epoch, "a run").unwrap();
        let log = String::from_utf8(log).unwrap();
        // One line per 100 ms, until the last append completed.
        let lines = log.lines().filter(|line| line.contains(",HIST")).count();
        assert!(lines >= 10, "{log}");
    }
}
