//! How the load generator waits: a precise timer for its schedule, and spinning for
//! acknowledgements.
//!
//! tokio's timer has millisecond resolution, an error that would be added to every append. Waking
//! from sleep costs tens of microseconds more, so the generator spins first, with a shard's
//! adaptive policy.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_net::clock;
use ringwood_net::ring::{Spin, SpinEnd, SpinMode};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

/// Interval between `sched_yield` calls while spinning.
const YIELD_NS: u64 = 2_000;

/// A yield that takes longer than this let another thread run.
const HANDOVER_NS: u64 = 1_500;

/// A yield that takes longer than this and brings no progress means that the core is contended.
const CONTENDED_NS: u64 = 5_000;

/// How long before a scheduled time polling starts. It covers a wake-up on a virtual machine.
const APPROACH_NS: u64 = 100_000;

/// The end of a wait that is spent polling. By default most of it is left to nodes that share the core.
fn approach_ns(mode: SpinMode, wait_ns: u64) -> u64 {
    match mode {
        SpinMode::Never => 0,
        SpinMode::Adaptive(_) => APPROACH_NS.min(wait_ns / 4),
        SpinMode::Always => wait_ns,
    }
}

/// A timerfd on the clock of `clock::now`, with the kernel's full precision.
#[derive(Debug)]
pub(crate) struct Timer {
    fd: AsyncFd<OwnedFd>,
    mode: SpinMode,
    /// The time spent polling.
    polled_ns: AtomicU64,
}

impl Timer {
    /// Creates a timer on the current tokio runtime.
    pub(crate) fn new(mode: SpinMode) -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let fd = timerfd_create(TimerfdClockId::Boottime, flags)?;
        #[expect(
            deprecated,
            reason = "its successor is unsafe, for descriptors that may close or change; this one is owned"
        )]
        let fd = AsyncFd::new(fd)?;
        let polled_ns = AtomicU64::new(0);
        Ok(Self { fd, mode, polled_ns })
    }

    pub(crate) fn polled_time(&self) -> Duration {
        Duration::from_nanos(self.polled_ns.load(Ordering::Relaxed))
    }

    /// Sleeps until shortly before `at`, and then polls, while the thread's other tasks go on.
    pub(crate) async fn wait_until(&self, at: Nanos) -> io::Result<()> {
        let now = clock::now();
        let wake_at = Nanos(at.0 - approach_ns(self.mode, at.since(now).0));
        // Otherwise the `Spinner` polls too, and counts the time.
        if wake_at > now {
            self.sleep_until(wake_at).await?;
            let rest = at.since(clock::now());
            self.polled_ns.fetch_add(rest.0, Ordering::Relaxed);
        }
        while clock::now() < at {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn sleep_until(&self, at: Nanos) -> io::Result<()> {
        let instant = Timespec {
            tv_sec: i64::try_from(at.0 / 1_000_000_000).expect("the seconds fit in i64"),
            tv_nsec: i64::try_from(at.0 % 1_000_000_000).expect("less than a second"),
        };
        let once = Itimerspec { it_interval: Timespec::default(), it_value: instant };
        timerfd_settime(&self.fd, TimerfdTimerFlags::ABSTIME, &once)?;
        while clock::now() < at {
            let mut ready = self.fd.readable().await?;
            let mut count = [0; 8];
            let read = rustix::io::read(self.fd.get_ref(), &mut count);
            // Whether or not the read succeeded, the next expiry raises a new readiness event.
            ready.clear_ready();
            match read {
                Ok(_) | Err(Errno::AGAIN | Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }
}

/// Adaptive spinning for a tokio task: keeps it polled for a while before it sleeps.
#[derive(Debug)]
pub(crate) struct Spinner {
    spin: Spin,
    state: State,
    /// Total time spent spinning, without the time yielded to other threads.
    spin_ns: u64,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// The last poll made progress.
    Busy,
    Spinning(Spinning),
    /// Not spinning; the task waits for a wake-up.
    Asleep,
}

#[derive(Clone, Copy, Debug)]
struct Spinning {
    since: Nanos,
    span_ns: u64,
    yielded_at: Nanos,
    /// Duration of the yield in the previous poll, or 0 if there was none.
    last_yield_ns: u64,
    /// Total duration of this spin's yields.
    yielded_ns: u64,
}

impl Spinner {
    pub(crate) fn new(mode: SpinMode) -> Self {
        Self { spin: Spin::new(mode), state: State::Busy, spin_ns: 0 }
    }

    /// Total CPU time spent spinning.
    pub(crate) fn spin_time(&self) -> Duration {
        Duration::from_nanos(self.spin_ns)
    }

    /// Records progress, which ends any current spin.
    pub(crate) fn on_progress(&mut self) {
        if let State::Spinning(spinning) = self.state {
            let end = match spinning.last_yield_ns > HANDOVER_NS {
                true => SpinEnd::Handed,
                false => SpinEnd::Hit,
            };
            self.learn(end, spinning);
        }
        self.state = State::Busy;
    }

    /// Records a poll without progress. While the spin lasts, schedules the task to be polled again
    /// after the thread's other tasks.
    pub(crate) fn on_idle(&mut self, context: &mut Context<'_>) {
        let now = clock::now();
        self.state = match self.state {
            State::Busy => match self.spin.next_span(now) {
                0 => State::Asleep,
                span_ns => {
                    let spinning = Spinning {
                        since: now,
                        span_ns,
                        yielded_at: now,
                        last_yield_ns: 0,
                        yielded_ns: 0,
                    };
                    // If the last reply came from a thread on this core, yield first so that it can
                    // run again.
                    State::Spinning(match self.spin.offers_first() {
                        true => spinning.yield_core(now),
                        false => spinning,
                    })
                }
            },
            State::Spinning(spinning) => self.continue_spin(now, spinning),
            State::Asleep => State::Asleep,
        };
        if let State::Spinning(_) = self.state {
            poll_again(context);
        }
    }

    fn continue_spin(&mut self, now: Nanos, spinning: Spinning) -> State {
        if spinning.last_yield_ns > CONTENDED_NS && spinning.span_ns != u64::MAX {
            self.learn(SpinEnd::Contended, spinning);
            return State::Asleep;
        }
        if now.since(spinning.since).0 >= spinning.span_ns {
            self.learn(SpinEnd::Miss, spinning);
            return State::Asleep;
        }
        State::Spinning(match now.since(spinning.yielded_at).0 >= YIELD_NS {
            true => spinning.yield_core(now),
            false => Spinning { last_yield_ns: 0, ..spinning },
        })
    }

    fn learn(&mut self, end: SpinEnd, spinning: Spinning) {
        let now = clock::now();
        let span_ns = now.since(spinning.since).0;
        self.spin_ns += span_ns.saturating_sub(spinning.yielded_ns);
        self.spin.learn(end, span_ns, now);
    }
}

impl Spinning {
    /// Yields the core, and records how long that took.
    fn yield_core(self, now: Nanos) -> Self {
        rustix::thread::sched_yield();
        let yielded_at = clock::now();
        let last_yield_ns = yielded_at.since(now).0;
        Self { yielded_at, last_yield_ns, yielded_ns: self.yielded_ns + last_yield_ns, ..self }
    }
}

/// Schedules the task to run after the runtime has polled its sockets without blocking. A plain
/// wake-up would run the task again before that poll.
fn poll_again(context: &mut Context<'_>) {
    let mut yielded = std::pin::pin!(tokio::task::yield_now());
    let first = yielded.as_mut().poll(context);
    assert!(first.is_pending(), "the first poll of a yield is pending");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::after;

    fn block_on(work: impl Future<Output = ()>) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap().block_on(work);
    }

    #[test]
    fn a_timer_is_never_early_and_can_be_used_again() {
        block_on(async {
            let timer = Timer::new(SpinMode::default()).unwrap();
            for span in [0, 1, 300, 40, 2_000] {
                let at = after(clock::now(), Duration::from_micros(span));
                timer.wait_until(at).await.unwrap();
                assert!(clock::now() >= at);
            }
            timer.wait_until(Nanos(1)).await.unwrap();
        });
    }

    #[test]
    fn the_end_of_a_wait_is_polled() {
        let polled = |mode| [80_000, 900_000].map(|wait| approach_ns(mode, wait));
        assert_eq!(polled(SpinMode::Never), [0, 0]);
        assert_eq!(polled(SpinMode::default()), [20_000, APPROACH_NS]);
        assert_eq!(polled(SpinMode::Always), [80_000, 900_000]);
    }

    #[test]
    fn spinner_polls_again_until_its_budget_ends() {
        for (mode, spins) in
            [(SpinMode::Never, false), (SpinMode::Adaptive(Duration::from_micros(100)), true)]
        {
            block_on(async move {
                let mut spinner = Spinner::new(mode);
                let mut polls = 0;
                let sleep = tokio::time::sleep(Duration::from_millis(20));
                let mut sleep = std::pin::pin!(sleep);
                std::future::poll_fn(|context| {
                    polls += 1;
                    spinner.on_idle(context);
                    sleep.as_mut().poll(context)
                })
                .await;
                assert!(matches!(spinner.state, State::Asleep));
                assert_eq!(polls > 2, spins);
                assert_eq!(spinner.spin_time() > Duration::ZERO, spins);
            });
        }
    }
}
