//! `Repeats`: the median and range of several identical runs.
//!
//! The median is robust against one disturbed run. The range shows how large a difference between
//! two medians must be to mean anything.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::histogram::Figure;
use crate::report::Report;
use crate::runs::RunLine;

/// The reports of identical runs, and the spread of their main figures.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Repeats {
    pub schema: String,
    /// Which runs are invalid; `None` if all are valid.
    pub invalid: Option<String>,
    pub acked_per_s: Spread,
    /// A percentile is `None` if any run has too few samples for it.
    pub p50_us: Option<Spread>,
    pub p90_us: Option<Spread>,
    pub p99_us: Option<Spread>,
    pub p999_us: Option<Spread>,
    pub max_us: Option<Spread>,
    pub longest_gap_ms: Spread,
    pub runs: Vec<Report>,
}

/// The minimum, median and maximum of one figure over all runs.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Spread {
    pub min: f64,
    /// For an even count, the lower of the two middle values, so that it is always a measured
    /// value.
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// Returns `None` if `figures` is empty.
    #[must_use]
    pub fn of(figures: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut figures: Vec<f64> = figures.into_iter().collect();
        figures.sort_unstable_by(f64::total_cmp);
        Some(Self {
            min: *figures.first()?,
            median: figures[(figures.len() - 1) / 2],
            max: *figures.last()?,
        })
    }
}

impl Repeats {
    /// Summarises `runs`, given in the order in which they were made.
    ///
    /// # Panics
    /// If `runs` is empty.
    #[must_use]
    pub fn new(runs: Vec<Report>) -> Self {
        let all = |figure: fn(&Report) -> f64| {
            Spread::of(runs.iter().map(figure)).expect("a run is repeated at least once")
        };
        let if_all_known = |figure: fn(&Report) -> Option<f64>| {
            let figures: Option<Vec<f64>> = runs.iter().map(figure).collect();
            figures.and_then(Spread::of)
        };
        Self {
            schema: "ringwood.bench.repeats/v1".into(),
            invalid: invalidity(&runs),
            acked_per_s: all(|run| run.acked_per_s),
            p50_us: if_all_known(|run| run.response.p50_us),
            p90_us: if_all_known(|run| run.response.p90_us),
            p99_us: if_all_known(|run| run.response.p99_us),
            p999_us: if_all_known(|run| run.response.p999_us),
            max_us: if_all_known(|run| run.max_us),
            longest_gap_ms: all(|run| run.longest_gap_ms),
            runs,
        }
    }
}

fn invalidity(runs: &[Report]) -> Option<String> {
    let number = |(at, run): (usize, &Report)| run.invalid.is_some().then(|| (at + 1).to_string());
    let numbers: Vec<String> = runs.iter().enumerate().filter_map(number).collect();
    (!numbers.is_empty()).then(|| format!("of {} runs: {}", runs.len(), numbers.join(", ")))
}

impl fmt::Display for Repeats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.runs.first().expect("`new` requires a run");
        writeln!(f, "{}", first.load())?;
        writeln!(f, "{}", RunLine::head("run"))?;
        let lines = Vec::from_iter((1..).zip(&self.runs).map(|(at, run)| RunLine::of(at, run)));
        lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        let column = |at: usize| lines.iter().map(move |line| line.latencies_us[at]);
        for (name, pick) in [
            ("min", (|spread| spread.min) as fn(Spread) -> f64),
            ("median", |spread| spread.median),
            ("max", |spread| spread.max),
        ] {
            let line = RunLine {
                name: name.into(),
                acked_per_s: pick(self.acked_per_s),
                latencies_us: std::array::from_fn(|at| Figure {
                    us: Spread::of(column(at).filter_map(|it| it.us)).map(pick),
                    has_few_samples: column(at).any(|it| it.has_few_samples),
                }),
                verdict: String::new(),
            };
            writeln!(f, "{line}")?;
        }
        if let Some(invalid) = &self.invalid {
            writeln!(f, "INVALID: {invalid}")?;
        }
        first.write_environment(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{OPEN, measured, report};

    #[test]
    fn median_is_always_a_measured_value() {
        let spread =
            |figures: &[f64]| Spread::of(figures.iter().copied()).map(|s| (s.min, s.median, s.max));
        assert_eq!(spread(&[]), None);
        assert_eq!(spread(&[3.0]), Some((3.0, 3.0, 3.0)));
        assert_eq!(spread(&[9.0, 1.0, 4.0]), Some((1.0, 4.0, 9.0)));
        assert_eq!(spread(&[9.0, 1.0, 4.0, 2.0]), Some((1.0, 2.0, 9.0)));
    }

    #[test]
    fn one_invalid_run_is_listed_and_does_not_change_the_median() {
        let runs = [0, 10, 0].map(|late_count| report(OPEN, &measured(late_count)));
        let repeats = Repeats::new(runs.to_vec());
        assert_eq!(repeats.invalid.as_deref(), Some("of 3 runs: 2"));
        assert_eq!(repeats.acked_per_s.median, 10_000.0);
        assert!(repeats.acked_per_s.min < 10_000.0);
        assert_eq!(repeats.p999_us, None, "no run has enough samples");
        assert_eq!(repeats.p99_us.map(|spread| spread.median), Some(500.223));
        let text = repeats.to_string();
        let words = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name));
            line.map(|line| line.split_whitespace().take(5).collect::<Vec<_>>().join(" "))
        };
        assert_eq!(words("median").as_deref(), Some("median 10000.0 500.2 500.2 ~500.2"));
        assert!(text.contains("INVALID: of 3 runs: 2"), "{text}");
    }
}
