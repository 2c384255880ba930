//! The hiccup meter: a thread that sleeps for a millisecond at a time and records how late it wakes.
//! It does no other work, so its delays are the machine's: CPU quotas, the hypervisor, or busy cores.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_net::clock;
use serde::{Deserialize, Serialize};

use crate::histogram::{Latencies, Quantile, Summary};
use crate::intervals::Intervals;
use crate::schedule::Window;

const SLEEP: Nanos = Nanos::from_millis(1);

/// The machine's stalls during one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Hiccups {
    /// How late the meter woke.
    #[serde(flatten)]
    pub summary: Summary,
    /// The distribution of the delays.
    pub distribution: Vec<Quantile>,
    /// The longest delay in each of the run's intervals.
    pub interval_max_us: Vec<Option<f64>>,
    #[serde(skip)]
    pub(crate) estimates: Option<Summary>,
}

/// A running meter.
#[derive(Debug)]
pub struct Meter {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<Hiccups>,
}

impl Meter {
    /// Measures during `window`.
    ///
    /// # Errors
    /// If the thread cannot start.
    pub fn start(window: Window) -> io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopped);
        let thread = thread::Builder::new().name("hiccups".into()).spawn(move || {
            let mut samples = Samples::new(window);
            let mut now = clock::now();
            while now < window.until && !flag.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_nanos(SLEEP.0));
                let due = now.after(SLEEP);
                now = clock::now();
                samples.on_wake(due, now);
            }
            samples.finish(now)
        })?;
        Ok(Self { is_stopped, thread })
    }

    /// Stops the meter.
    #[must_use]
    pub fn end(self) -> Hiccups {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("the meter does not panic")
    }
}

struct Samples {
    window: Window,
    delays: Latencies,
    intervals: Intervals,
}

impl Samples {
    fn new(window: Window) -> Self {
        Self { window, delays: Latencies::default(), intervals: Intervals::new(window) }
    }

    /// Records a wake-up, and also those that a stall prevented, to avoid coordinated omission.
    fn on_wake(&mut self, due: Nanos, now: Nanos) {
        for due in (due.0..=now.0.max(due.0)).step_by(SLEEP.0 as usize).map(Nanos) {
            if self.window.measures(due) {
                self.delays.record(now.since(due));
                self.intervals.record(now, now.since(due));
            }
        }
    }

    fn finish(mut self, now: Nanos) -> Hiccups {
        self.intervals.finish(now.min(self.window.until));
        Hiccups {
            summary: self.delays.summary(),
            estimates: Some(self.delays.estimates()),
            distribution: self.delays.distribution(),
            interval_max_us: self.intervals.told().iter().map(|it| it.max_us).collect(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Twenty seconds with a stall of 20 ms in every tenth of a second.
    pub(crate) fn sample() -> Hiccups {
        let window = Window::new(Nanos(0), Duration::ZERO, Duration::from_secs(20));
        let (mut samples, mut now) = (Samples::new(window), Nanos(0));
        while now < window.until {
            let due = now.after(SLEEP);
            let is_stall = due.0 % 100_000_000 == 50_000_000;
            now = due.after(Nanos::from_millis(if is_stall { 20 } else { 0 }));
            samples.on_wake(due, now);
        }
        samples.finish(now)
    }

    #[test]
    fn a_stall_counts_for_every_wake_up_that_it_prevents() {
        let hiccups = sample();
        let millis = |us: Option<f64>| (us.unwrap() / 1_000.0).round();
        assert_eq!(hiccups.summary.count, 19_999);
        assert_eq!(millis(hiccups.summary.p50_us), 0.0);
        assert_eq!(millis(hiccups.summary.p90_us), 11.0);
        assert_eq!(millis(hiccups.summary.p99_us), 20.0);
        assert_eq!(hiccups.interval_max_us.len(), 40);
        assert!(hiccups.interval_max_us.iter().all(|us| millis(*us) == 20.0));
    }
}
