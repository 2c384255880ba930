//! `Difference`: whether two saved results differ by more than each of them varies.
//!
//! A figure differs if its two ranges do not overlap. That assumes nothing about the distribution. With
//! five runs on each side, equal systems get that verdict in 2 of 252 cases.

use std::fmt;

use serde::Serialize;

use crate::intervals::Interval;
use crate::repeats::Spread;
use crate::report::Report;

/// With fewer runs, their range says too little, and that of their intervals is added.
const RUN_COUNT_MIN: usize = 4;
const INTERVAL_COUNT_MIN: usize = 8;

type Figure = (
    &'static str,
    fn(&Report) -> Option<f64>,
    fn(&Report, &Interval) -> Option<f64>,
);

const RATE: &str = "acked_per_s";
const FIGURES: [Figure; 5] = [
    (RATE, |run| Some(run.acked_per_s), rate_in),
    ("p50_us", |run| run.response.p50_us, |_, it| it.p50_us),
    ("p90_us", |run| run.response.p90_us, |_, it| it.p90_us),
    ("p99_us", |run| run.response.p99_us, |_, it| it.p99_us),
    ("p999_us", |run| run.response.p999_us, |_, _| None),
];

/// The comparison of the loads that two results share.
#[derive(Debug, Serialize)]
pub struct Difference {
    schema: &'static str,
    /// Of all figures together.
    pub verdict: Verdict,
    rows: Vec<Row>,
    cautions: Vec<String>,
}

/// How the second result compares with the first. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// There are too few samples for a spread.
    Unknown,
    /// The ranges overlap.
    WithinSpread,
    /// Its whole range is better.
    Better,
    /// Its whole range is worse.
    Worse,
}

#[derive(Debug, Serialize)]
struct Row {
    load: String,
    figure: &'static str,
    before: Spread,
    after: Spread,
    verdict: Verdict,
}

impl Difference {
    /// Pairs the runs by their load. Two results with one load each are compared even if those differ.
    /// `None` if there is nothing to compare.
    #[must_use]
    pub fn new(before: &[Report], after: &[Report]) -> Option<Self> {
        let (mut rows, mut cautions) = (Vec::new(), Vec::new());
        let loads = [before, after].map(by_load);
        for (load, old) in &loads[0] {
            let new = match (&loads[0][..], &loads[1][..]) {
                ([_], [(other, new)]) if other != load => {
                    cautions.push(format!("the second result has another load: {other}"));
                    Some(new)
                }
                (_, all) => all.iter().find(|it| it.0 == *load).map(|it| &it.1),
            };
            match new {
                Some(new) => {
                    rows.extend(FIGURES.iter().filter_map(|it| Row::new(load, it, old, new)))
                }
                None => cautions.push(format!("only the first result has the {load}")),
            }
        }
        for (name, loads) in ["first", "second"].into_iter().zip(&loads) {
            let mut runs = loads.iter().flat_map(|it| &it.1);
            if let Some(cause) = runs.find_map(|run| run.invalid.as_ref()) {
                cautions.push(format!("the {name} result has an invalid run: {cause}"));
            }
            if loads.iter().any(|it| it.1.len() < RUN_COUNT_MIN) {
                cautions.push(format!(
                    "the {name} result has too few runs to show how they vary; use --repeats 5"
                ));
            }
        }
        let mut verdict = rows.iter().map(|row| row.verdict).max()?;
        if rows.iter().all(|row| row.figure == RATE) {
            cautions.push("a result has too few appends for its latency to be compared".into());
            if verdict == Verdict::WithinSpread {
                verdict = Verdict::Unknown;
            }
        }
        Some(Self {
            schema: "ringwood.bench.difference/v1",
            verdict,
            rows,
            cautions,
        })
    }
}

fn by_load(runs: &[Report]) -> Vec<(String, Vec<&Report>)> {
    let mut loads: Vec<(String, Vec<_>)> = Vec::new();
    for run in runs {
        let (name, logs) = (run.load_name(), run.logs.len());
        let Report {
            payload,
            producers,
            durability,
            ..
        } = run;
        let load = format!("{name}: {payload}, producers: {producers}, logs: {logs}, {durability}");
        match loads.iter_mut().find(|it| it.0 == load) {
            Some((_, runs)) => runs.push(run),
            None => loads.push((load, vec![run])),
        }
    }
    loads
}

/// Scales the run's rate, because an interval counts a prepared batch as one append.
fn rate_in(run: &Report, interval: &Interval) -> Option<f64> {
    let total: u64 = run.intervals.iter().map(|it| it.acked).sum();
    let mean = total as f64 / run.intervals.len() as f64;
    (total > 0).then(|| run.acked_per_s * interval.acked as f64 / mean)
}

/// The median of the runs with a range, and whether that range rests on enough samples.
fn spread((_, of_run, of_interval): &Figure, runs: &[&Report]) -> Option<(Spread, bool)> {
    let figures: Vec<f64> = runs.iter().map(|run| of_run(run)).collect::<Option<_>>()?;
    let median = Spread::of(figures.iter().copied())?.median;
    let mut parts = Vec::new();
    for run in runs.iter().filter(|_| runs.len() < RUN_COUNT_MIN) {
        parts.extend(run.intervals.iter().filter_map(|it| of_interval(run, it)));
    }
    let is_enough = runs.len() >= RUN_COUNT_MIN || parts.len() >= INTERVAL_COUNT_MIN;
    let range = Spread::of(figures.into_iter().chain(parts))?;
    Some((Spread { median, ..range }, is_enough))
}

impl Row {
    fn new(load: &str, figure: &Figure, before: &[&Report], after: &[&Report]) -> Option<Self> {
        let ((before, has_old), (after, has_new)) =
            (spread(figure, before)?, spread(figure, after)?);
        let is_higher = after.min > before.max;
        let verdict = if !(has_old && has_new) {
            Verdict::Unknown
        } else if !is_higher && after.max >= before.min {
            Verdict::WithinSpread
        } else if is_higher == (figure.0 == RATE) {
            Verdict::Better
        } else {
            Verdict::Worse
        };
        Some(Self {
            load: load.into(),
            figure: figure.0,
            before,
            after,
            verdict,
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["too few samples", "within the spread", "better", "worse"][*self as usize])
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |it: Spread| format!("{:.1} ({:.1} to {:.1})", it.median, it.min, it.max);
        for rows in self.rows.chunk_by(|a, b| a.load == b.load) {
            writeln!(
                f,
                "{}\n{:12}{:36}{:36}  change",
                rows[0].load, "", "before", "after"
            )?;
            for Row {
                figure,
                before,
                after,
                verdict,
                ..
            } in rows
            {
                let change = (after.median / before.median - 1.0) * 100.0;
                let (before, after) = (cell(*before), cell(*after));
                writeln!(
                    f,
                    "{figure:12}{before:36}{after:36}{change:+6.1} %  {verdict}"
                )?;
            }
        }
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        write!(f, "verdict: {}", self.verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{OPEN, measured, report};

    /// The verdict on the p99 of two lists of runs, and on all figures.
    fn verdicts(before: &[f64], after: &[f64]) -> (Verdict, Verdict) {
        let run = report(OPEN, &measured(0));
        let with = |p99_us: &f64| {
            let mut run = run.clone();
            run.response.p99_us = Some(*p99_us);
            run
        };
        let [before, after] = [before, after].map(|it| Vec::from_iter(it.iter().map(with)));
        let difference = Difference::new(&before, &after).unwrap();
        (difference.rows[3].verdict, difference.verdict)
    }

    #[test]
    fn a_figure_differs_only_if_its_ranges_are_apart_and_rest_on_enough_samples() {
        use Verdict::*;
        let (low, middle, high) = ([1.0, 2.0, 3.0, 4.0], [4.0, 5.0, 6.0, 7.0], [5.0; 4]);
        assert_eq!(verdicts(&low, &middle), (WithinSpread, WithinSpread));
        assert_eq!(verdicts(&low, &high), (Worse, Worse));
        assert_eq!(verdicts(&high, &low), (Better, Better));
        // The intervals of these runs are long enough for a median, but not for a p99.
        assert_eq!(verdicts(&[1.0], &[9.0]), (Unknown, WithinSpread));
    }

    #[test]
    fn equal_rates_without_latencies_give_no_verdict() {
        let mut run = report(OPEN, &measured(0));
        let it = &mut run.response;
        (it.p50_us, it.p90_us, it.p99_us, it.p999_us) = (None, None, None, None);
        let runs = vec![run; RUN_COUNT_MIN];
        assert_eq!(
            Difference::new(&runs, &runs).unwrap().verdict,
            Verdict::Unknown
        );
    }

    #[test]
    fn a_lower_rate_is_worse_and_another_load_is_named() {
        let before = report(OPEN, &measured(0));
        let after = Report {
            acked_per_s: 10.0,
            producers: 2,
            ..before.clone()
        };
        let text = Difference::new(&[before], &[after]).unwrap().to_string();
        assert!(
            text.contains("another load") && text.ends_with("verdict: worse"),
            "{text}"
        );
    }
}
