//! Searches for the highest rate at which a latency percentile meets an objective (SLO).
//!
//! The search doubles or halves the rate until one rate has passed and another has failed, then
//! bisects by geometric mean. A run in which the cluster fell behind always fails. A run with a
//! late generator passes if its percentile does, because the percentile includes that delay;
//! it is inconclusive if only that delay makes it miss. With subscribers, delivery must meet the objective too.

use std::fmt;
use std::time::Duration;

use ringwood_core::id::Nanos;
use serde::{Deserialize, Serialize};

use crate::delivery::Delivery;
use crate::histogram::{BEYOND_COUNT_MIN, Share, micros};
use crate::report::{LATE, Report};
use crate::runs::RunLine;
use crate::schedule::RATE_MAX;

/// The search ends when the lowest failing rate is within this factor (in thousandths) of the
/// highest passing rate. Smaller differences are noise.
const CLOSE_THOUSANDTHS: u64 = 1_050;

/// An upper limit on a response time percentile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Objective {
    /// The percentile to check.
    pub share: Share,
    /// The highest acceptable value.
    pub limit: Nanos,
}

impl Objective {
    /// How long a run at `rate_per_s` needs to collect enough samples for the percentile, plus a 10
    /// % margin.
    #[must_use]
    pub fn duration_min(&self, rate_per_s: u64) -> Duration {
        assert!(self.share.0 < 100_000, "the percentile must be below 100");
        let above = u128::from(100_000 - self.share.0);
        let count = (u128::from(BEYOND_COUNT_MIN) * 100_000).div_ceil(above) * 11 / 10;
        let span_ns = count * 1_000_000_000 / u128::from(rate_per_s);
        Duration::from_nanos(u64::try_from(span_ns).expect("the duration fits in u64 nanoseconds"))
    }

    /// The lowest rate that collects enough samples within `longest`.
    #[must_use]
    pub fn rate_min(&self, longest: Duration) -> u64 {
        let one = self.duration_min(1).as_nanos();
        let rate = one.div_ceil(longest.as_nanos().max(1));
        u64::try_from(rate).map_or(RATE_MAX, |rate| rate.min(RATE_MAX))
    }

    /// Why `run` misses the objective; `None` if it meets it.
    #[must_use]
    pub fn missed_by(&self, run: &Report) -> Option<String> {
        let invalid = run.invalid.as_ref().map(|why| format!("invalid: {why}"));
        if run.fell_behind() {
            return invalid;
        }
        let (name, limit_us) = (self.share, micros(self.limit));
        match run.response.at(self.share) {
            Some(measured_us) if measured_us <= limit_us => None,
            Some(measured_us) if run.is_within_but_for_slip(name, limit_us) => {
                Some(format!("{LATE}, which took {name} to {measured_us} us, above {limit_us} us"))
            }
            Some(measured_us) => Some(
                invalid
                    .unwrap_or_else(|| format!("{name} {measured_us} us is above {limit_us} us")),
            ),
            None => Some(format!("{name} has fewer than {BEYOND_COUNT_MIN} samples above it")),
        }
    }

    pub(crate) fn missed_with(&self, run: &Report, delivery: Option<&Delivery>) -> Option<String> {
        let (name, limit_us) = (self.share, micros(self.limit));
        let delivery_us = delivery.and_then(|it| it.summary.at(name));
        let Some(us) = delivery_us.filter(|us| *us > limit_us && !run.fell_behind()) else {
            return self.missed_by(run);
        };
        let miss = format!("delivery {name} {us} us is above {limit_us} us");
        Some(match &run.invalid {
            _ if run.slip.at(name).is_some_and(|slip| us - slip <= limit_us) => {
                format!("{LATE}, so {miss}")
            }
            Some(why) => format!("{miss}; invalid: {why}"),
            None => miss,
        })
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at most {} us", self.share, micros(self.limit))
    }
}

/// The state of a search, which chooses the next rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    start: u64,
    /// The lowest rate to try.
    lowest: u64,
    /// The highest rate that passed. Always below `failed`.
    held: Option<u64>,
    /// The lowest rate that failed.
    failed: Option<u64>,
}

impl Search {
    /// Starts at `start` (1 to `RATE_MAX`), and never goes below the smaller of `lowest` and
    /// `start`.
    #[must_use]
    pub fn new(start: u64, lowest: u64) -> Self {
        assert!((1..=RATE_MAX).contains(&start), "the rate is out of range");
        Self { start, lowest: lowest.clamp(1, start), held: None, failed: None }
    }

    /// The rate to try; `None` when the search is over.
    #[must_use]
    pub fn next(&self) -> Option<u64> {
        match (self.held, self.failed) {
            (None, None) => Some(self.start),
            (Some(RATE_MAX), None) => None,
            (None, Some(failed)) if failed == self.lowest => None,
            (Some(held), None) => Some((held * 2).min(RATE_MAX)),
            (None, Some(failed)) => Some((failed / 2).max(self.lowest)),
            (Some(held), Some(failed)) => {
                let close =
                    u128::from(failed) * 1_000 <= u128::from(held) * u128::from(CLOSE_THOUSANDTHS);
                let middle = (u128::from(held) * u128::from(failed)).isqrt();
                let middle = u64::try_from(middle).expect("between two rates");
                (!close && middle > held).then_some(middle)
            }
        }
    }

    /// Records whether the rate from `next` met the objective.
    pub fn learn(&mut self, rate_per_s: u64, holds: bool) {
        assert_eq!(self.next(), Some(rate_per_s), "not the rate that `next` returned");
        match holds {
            true => self.held = Some(rate_per_s),
            false => self.failed = Some(rate_per_s),
        }
    }

    /// The highest rate that has met the objective so far.
    #[must_use]
    pub fn held(&self) -> Option<u64> {
        self.held
    }
}

/// The result of a search, with its runs in the order in which they were made.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct ObjectiveReport {
    pub schema: String,
    pub percentile: String,
    pub limit_us: f64,
    /// The highest rate that met the objective, if any.
    pub highest_per_s: Option<u64>,
    /// The lowest rate that missed the objective, if any.
    pub failed_per_s: Option<u64>,
    /// For each run, why it missed the objective, if it did.
    pub missed_by: Vec<Option<String>>,
    pub runs: Vec<Report>,
}

impl ObjectiveReport {
    /// Builds the report of a finished search.
    #[must_use]
    pub fn new(objective: Objective, search: Search, runs: Vec<Report>) -> Self {
        Self {
            schema: "ringwood.bench.slo/v1".into(),
            percentile: objective.share.to_string(),
            limit_us: micros(objective.limit),
            highest_per_s: search.held,
            failed_per_s: search.failed,
            missed_by: runs.iter().map(|run| objective.missed_by(run)).collect(),
            runs,
        }
    }

    /// The search's conclusion, as one line of text.
    #[must_use]
    pub fn verdict(&self) -> String {
        let (name, limit_us) = (&self.percentile, self.limit_us);
        let mut runs = self.runs.iter().zip(&self.missed_by);
        let failed = runs.find(|(run, _)| run.rate_per_s == self.failed_per_s);
        let is_known = !matches!(failed, Some((run, Some(why))) if is_inconclusive(run, why));
        let rates = match (self.highest_per_s, self.failed_per_s) {
            (Some(held), Some(failed)) if is_known => {
                format!("met up to {held}/s; missed at {failed}/s")
            }
            (Some(held), Some(failed)) => format!("met up to {held}/s; inconclusive at {failed}/s"),
            (Some(held), None) => format!("met at all rates, up to {held}/s"),
            (None, _) if is_known => "not met at any rate".into(),
            (None, _) => "inconclusive: the load generator could not keep up".into(),
        };
        format!("{name} at most {limit_us} us: {rates}")
    }
}

/// A miss that the generator has caused says nothing about the cluster.
fn is_inconclusive(run: &Report, why: &str) -> bool {
    run.is_generators_fault() || why.starts_with(LATE)
}

impl fmt::Display for ObjectiveReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, limit_us) = (&self.percentile, self.limit_us);
        if let Some(first) = self.runs.first() {
            writeln!(f, "highest rate with {name} at most {limit_us} us: {}", first.conditions())?;
        }
        writeln!(f, "{}", RunLine::head("rate/s"))?;
        for (run, missed_by) in self.runs.iter().zip(&self.missed_by) {
            let mut line = RunLine::of(run.rate_per_s.unwrap_or(0), run);
            line.verdict = match missed_by {
                None => "holds".into(),
                Some(why) if is_inconclusive(run, why) => format!("inconclusive: {why}"),
                Some(why) => format!("fails: {why}"),
            };
            writeln!(f, "{line}")?;
        }
        writeln!(f, "{}", self.verdict())?;
        self.runs.first().map_or(Ok(()), |first| first.write_environment(f))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::tests::subscribed;
    use crate::report::tests::{OPEN, delayed, measured, report};

    /// Searches a cluster that passes up to `capacity`. Returns the result and the rates tried.
    fn searched(start: u64, capacity: u64) -> (Option<u64>, Vec<u64>) {
        let mut search = Search::new(start, 1);
        let mut tried = Vec::new();
        while let Some(rate) = search.next() {
            tried.push(rate);
            search.learn(rate, rate <= capacity);
        }
        (search.held(), tried)
    }

    #[test]
    fn search_doubles_and_then_bisects() {
        assert_eq!(
            searched(1_000, 5_000),
            (Some(4_966), vec![1_000, 2_000, 4_000, 8_000, 5_656, 4_756, 5_186, 4_966])
        );
    }

    #[test]
    fn search_converges_below_the_capacity_from_any_start() {
        for start in [1, 7, 1_000, 250_000, RATE_MAX] {
            for capacity in [1, 2, 3, 99, 1_000, 123_456, 77_777_777, RATE_MAX] {
                let (held, tried) = searched(start, capacity);
                let held = held.unwrap();
                assert!(
                    held <= capacity && held * 11 / 10 + 1 >= capacity,
                    "{start} {capacity} {held}"
                );
                assert!(tried.len() <= 40, "{start} {capacity}: {} runs", tried.len());
            }
            assert_eq!(searched(start, 0).0, None);
        }
    }

    #[test]
    fn search_stops_at_the_lowest_rate() {
        let mut search = Search::new(1_000, 300);
        for rate in [1_000, 500, 300] {
            assert_eq!(search.next(), Some(rate));
            search.learn(rate, false);
        }
        assert_eq!((search.next(), search.held()), (None, None));
        assert_eq!(Search::new(5, 300).next(), Some(5));
    }

    const P99: Objective = Objective { share: Share::P99, limit: Nanos(1_000_000) };

    #[test]
    fn objective_needs_a_valid_run_with_enough_samples() {
        // p99 is 500.223 us of 10,000 samples.
        assert_eq!(P99.missed_by(&report(OPEN, &measured(0))), None);
        let strict = Objective { limit: Nanos(500_000), ..P99 };
        let missed = strict.missed_by(&report(OPEN, &measured(0)));
        assert_eq!(missed.as_deref(), Some("p99 500.223 us is above 500 us"));
        let rare = Objective { share: Share::P999, ..P99 };
        let missed = rare.missed_by(&report(OPEN, &measured(0)));
        assert_eq!(missed.as_deref(), Some("p99.9 has fewer than 100 samples above it"));
        let late = P99.missed_by(&report(OPEN, &measured(10))).unwrap();
        assert!(late.starts_with("invalid: 99.0"), "{late}");
    }

    #[test]
    fn subscribers_must_get_every_record_within_the_objective() {
        assert_eq!(P99.missed_by_annotated(&subscribed(0, 0)), None);
        let lost = "fails: invalid: 1 of 20000 acknowledged records never reached the subscribers";
        for (run, why) in [(subscribed(2, 0), "fails: delivery p99 2000"), (subscribed(0, 1), lost)]
        {
            let text = P99.report(Search::new(1, 1), run.map(|it| vec![it])).to_string();
            assert!(text.contains(why), "{text}");
        }
    }

    #[test]
    fn late_generator_passes_or_is_inconclusive() {
        let late = report(OPEN, &delayed(|_| (400_000, 0)));
        // The response time includes the generator's delay, so a pass is still valid.
        assert_eq!(P99.missed_by(&late), None);
        let strict = Objective { limit: Nanos(600_000), ..P99 };
        let missed = strict.missed_by(&late).unwrap();
        assert!(missed.contains("the load generator was late"), "{missed}");
        let mut search = Search::new(5_000, 1);
        search.learn(5_000, true);
        search.learn(10_000, false);
        let text = ObjectiveReport::new(strict, search, vec![late]).to_string();
        assert!(text.contains("met up to 5000/s; inconclusive at 10000/s"), "{text}");
    }

    #[test]
    fn a_step_lasts_as_long_as_its_percentile_needs() {
        assert_eq!(P99.duration_min(1_000), Duration::from_secs(11));
        assert_eq!(P99.rate_min(Duration::from_secs(11)), 1_000);
        let rare = Objective { share: Share::P9999, ..P99 };
        assert_eq!(rare.duration_min(100_000), Duration::from_secs(11));
    }

    #[test]
    fn text_shows_the_verdict_of_each_run() {
        let mut search = Search::new(10_000, 1);
        search.learn(10_000, true);
        search.learn(20_000, false);
        let mut slow = report(OPEN, &measured(0));
        slow.rate_per_s = Some(20_000);
        slow.response.p99_us = Some(4_000.0);
        let runs = vec![report(OPEN, &measured(0)), slow];
        let text = ObjectiveReport::new(P99, search, runs).to_string();
        assert!(text.contains("  holds\n20000 "), "{text}");
        assert!(text.contains("fails: p99 4000 us is above 1000 us"), "{text}");
        assert!(text.contains("met up to 10000/s; missed at 20000/s"), "{text}");
    }
}
