//! Runs seeds in parallel. Runs are independent, so the totals do not depend on the thread count.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use ringwood_core::sim::{self, Failure, Marks, Report};
use ringwood_ops::cli::panics;

use super::Overrides;

/// Refresh interval of the progress bar.
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// A range of seeds, and the number of threads that run them.
#[derive(Debug)]
pub(super) struct Campaign {
    pub(super) first: u64,
    pub(super) count: u64,
    pub(super) thread_count: usize,
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) seed_count: u64,
    pub(super) event_count: u64,
    pub(super) simulated: Duration,
    pub(super) wall: Duration,
    pub(super) marks: Marks,
    pub(super) trace_sum: u128,
    /// The failure with the lowest seed.
    pub(super) failure: Option<Box<Failure>>,
}

/// The result of one seed.
struct Outcome {
    seed: u64,
    simulated: Duration,
    result: Result<Report, Box<Failure>>,
}

impl Campaign {
    /// Runs seeds until one fails or the user interrupts. Runs in progress always finish.
    pub(super) fn play(&self, overrides: &Overrides, is_interrupted: &AtomicBool) -> Totals {
        let started = Instant::now();
        let (next, has_failed) = (AtomicU64::new(0), AtomicBool::new(false));
        let (sender, outcomes) = mpsc::channel();
        let bar = bar(self.count);
        let mut totals = Totals::default();
        thread::scope(|scope| {
            for _ in 0..self.thread_count {
                let sender = sender.clone();
                scope.spawn(|| {
                    let sender = sender;
                    overrides.inject_bug();
                    while !has_failed.load(Ordering::Relaxed)
                        && !is_interrupted.load(Ordering::Relaxed)
                    {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= self.count {
                            break;
                        }
                        let outcome = outcome(self.first.wrapping_add(number), overrides);
                        if sender.send(outcome).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            for outcome in outcomes {
                if outcome.result.is_err() {
                    has_failed.store(true, Ordering::Relaxed);
                }
                totals.add(outcome);
                totals.wall = started.elapsed();
                bar.set_position(totals.seed_count);
                bar.set_message(totals.progress());
            }
        });
        bar.finish_and_clear();
        totals
    }
}

fn outcome(seed: u64, overrides: &Overrides) -> Outcome {
    let swarm = overrides.swarm_for(seed);
    let result = panics::expected(|| sim::run_sharded(&swarm, overrides.shard_count, None));
    let simulated = match &result {
        Ok(report) => swarm.fault_span.0 + report.heal_span.0,
        Err(failure) => failure.at.0,
    };
    Outcome { seed, simulated: Duration::from_nanos(simulated), result }
}

/// A progress bar on stderr, hidden unless that is a terminal.
fn bar(count: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} seeds  {msg}  {eta} left");
    let bar = ProgressBar::new(count).with_style(style.expect("a valid template"));
    bar.enable_steady_tick(REFRESH_INTERVAL);
    bar
}

impl Totals {
    fn add(&mut self, outcome: Outcome) {
        self.seed_count += 1;
        self.simulated += outcome.simulated;
        let (marks, trace_sum, event_count) = match &outcome.result {
            Ok(report) => (&report.marks, report.trace_sum, report.event_count),
            Err(failure) => (&failure.marks, failure.trace_sum, failure.event),
        };
        self.marks.add(marks);
        self.event_count += event_count;
        // Weighted by seed, and independent of completion order.
        let factor = u128::from(outcome.seed) * 2 + 1;
        self.trace_sum = self.trace_sum.wrapping_add(trace_sum.wrapping_mul(factor));
        if let Err(failure) = outcome.result
            && self.failure.as_ref().is_none_or(|before| failure.seed < before.seed)
        {
            self.failure = Some(failure);
        }
    }

    /// Adds the totals of a later campaign.
    pub(super) fn join(&mut self, more: Self) {
        self.seed_count += more.seed_count;
        self.event_count += more.event_count;
        self.simulated += more.simulated;
        self.wall += more.wall;
        self.marks.add(&more.marks);
        self.trace_sum = self.trace_sum.wrapping_add(more.trace_sum);
        self.failure = self.failure.take().or(more.failure);
    }

    pub(super) fn seeds_per_s(&self) -> f64 {
        self.seed_count as f64 / self.wall.as_secs_f64().max(1e-9)
    }

    /// The coverage marks that no run reached.
    pub(super) fn unreached_marks(&self) -> Vec<&'static str> {
        let list = self.marks.list().into_iter();
        list.filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }

    fn progress(&self) -> String {
        let mark_count = self.marks.list().len();
        format!(
            "{:.1}/s  {} of {mark_count} marks",
            self.seeds_per_s(),
            mark_count - self.unreached_marks().len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::Size;
    use super::*;

    fn overrides() -> Overrides {
        Overrides {
            shard_count: 1,
            size: Size::Quick,
            span: Some(ringwood_core::id::Nanos(50_000_000)),
            node_count: None,
            without: Vec::new(),
            #[cfg(feature = "bugs")]
            bug: None,
        }
    }

    #[test]
    fn digest_is_independent_of_the_thread_count() {
        let sums: Vec<_> = [1, 3]
            .map(|thread_count| {
                let campaign = Campaign { first: 40, count: 12, thread_count };
                let totals = campaign.play(&overrides(), &AtomicBool::new(false));
                assert!(totals.failure.is_none(), "{:?}", totals.failure);
                assert_eq!(totals.seed_count, 12);
                (totals.trace_sum, totals.event_count)
            })
            .into();
        assert_eq!(sums[0], sums[1]);
        let [mut half, rest] = [40, 46].map(|first| {
            let campaign = Campaign { first, count: 6, thread_count: 2 };
            campaign.play(&overrides(), &AtomicBool::new(false))
        });
        half.join(rest);
        assert_eq!((half.trace_sum, half.event_count), sums[0]);
        let other = Campaign { first: 41, count: 12, thread_count: 2 };
        let totals = other.play(&overrides(), &AtomicBool::new(false));
        assert_ne!(totals.trace_sum, sums[0].0);
        let totals = other.play(&overrides(), &AtomicBool::new(true));
        assert_eq!(totals.seed_count, 0, "an interrupted campaign runs no seed");
    }
}
