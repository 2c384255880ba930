//! `Difference`: whether two saved results differ by more than each of them varies.
//!
//! A figure differs if its two ranges do not overlap. That assumes nothing about the distribution. With
//! five runs on each side, equal systems get that verdict in 2 of 252 cases. What cannot be judged
//! outweighs everything but a figure that is worse.

use std::fmt;

use serde::Serialize;

use crate::histogram::{Share, Summary, estimated};
use crate::intervals::Interval;
use crate::load::{Load, Run};
use crate::repeats::Spread;
use crate::report::Report;

/// With fewer runs, their range says too little, and that of their intervals is added.
const RUN_COUNT_MIN: usize = 4;
const INTERVAL_COUNT_MIN: usize = 8;

/// A median that is worse by more than this factor is never within the spread. A stall widens a
/// result's range, and would otherwise hide behind it.
const FACTOR_MAX: f64 = 2.0;

/// The rows of latencies, each with the start of its figures' names.
const ROWS: [(&str, &str); 3] =
    [("response", ""), ("delivery", "delivery_"), ("reader", "reader_")];
const SHARES: [(Share, &str); 4] = [
    (Share::P50, "p50_us"),
    (Share::P90, "p90_us"),
    (Share::P99, "p99_us"),
    (Share::P999, "p999_us"),
];

#[derive(Clone, Copy, PartialEq)]
enum Figure {
    Rate,
    Latency(&'static str, Share),
}

/// The comparison of the loads that two results share.
#[derive(Debug, Serialize)]
pub struct Difference {
    schema: &'static str,
    /// Of all figures together.
    pub verdict: Verdict,
    /// Whether something that cannot be judged looks much worse.
    pub may_be_worse: bool,
    rows: Vec<Row>,
    cautions: Vec<String>,
}

/// How the second result compares with the first. A later variant outweighs an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The ranges overlap.
    WithinSpread,
    /// Its whole range is better.
    Better,
    /// The samples are too few, or cannot be compared.
    Unknown,
    /// Its whole range is worse.
    Worse,
}

#[derive(Debug, Serialize)]
struct Row {
    load: String,
    figure: String,
    before: Spread,
    after: Spread,
    verdict: Verdict,
}

impl Difference {
    /// Pairs the runs by their load. Two results with one load each are compared even if those differ.
    /// `None` if there is nothing to compare.
    #[must_use]
    pub fn new(before: &[Run], after: &[Run]) -> Option<Self> {
        let mut all = Self {
            schema: "ringwood.bench.difference/v1",
            verdict: Verdict::WithinSpread,
            may_be_worse: false,
            rows: Vec::new(),
            cautions: Vec::new(),
        };
        let (old, new) = (Load::all(before), Load::all(after));
        let are_single = old.len() == 1 && new.len() == 1;
        let is_pair = |a: &Load<'_>, b: &Load<'_>| are_single || a.name == b.name;
        for load in &old {
            match new.iter().find(|it| is_pair(load, it)) {
                Some(other) => all.compare(load, other),
                None => all.doubt(format!("only the first result has the {}", load.name)),
            }
        }
        for load in new.iter().filter(|load| !old.iter().any(|it| is_pair(it, load))) {
            all.caution(format!("only the second result has the {}", load.name));
        }
        for (name, loads) in [("first", old), ("second", new)] {
            let mut runs = loads.iter().flat_map(|it| &it.runs);
            if let Some(cause) = runs.find_map(|run| run.document.invalid.as_ref()) {
                all.doubt(format!("the {name} result has an invalid run: {cause}"));
            }
            if loads.iter().any(|it| it.runs.len() < RUN_COUNT_MIN) {
                all.caution(format!(
                    "the {name} result has too few runs to show how they vary; use --repeats 5"
                ));
            }
        }
        all.verdict = all.rows.iter().map(|row| row.verdict).max()?.max(all.verdict);
        Some(all)
    }

    fn compare(&mut self, old: &Load<'_>, new: &Load<'_>) {
        let differences = old.differences(new).join("; ");
        if !differences.is_empty() {
            self.caution(format!("the second result has another load: {differences}"));
        }
        let fell_behind = |load: &Load<'_>| load.runs.iter().any(|it| it.document.fell_behind());
        self.may_be_worse |= fell_behind(new) && !fell_behind(old);
        self.add_row("acked_per_s".into(), Figure::Rate, old, new);
        for (row, prefix) in ROWS {
            let has_row = |load: &Load<'_>| load.runs.iter().all(|it| summary(it, row).is_some());
            if has_row(old) && !has_row(new) {
                self.doubt(format!("only the first result has the row {row}"));
            }
            // Few runs are long enough for a p99.9, so it counts only if one is.
            let mut summaries = old.runs.iter().chain(&new.runs).filter_map(|it| summary(it, row));
            let has_p999 = summaries.any(|it| it.p999_us.is_some());
            for (share, name) in SHARES.into_iter().filter(|it| it.0 != Share::P999 || has_p999) {
                self.add_row(format!("{prefix}{name}"), Figure::Latency(row, share), old, new);
            }
        }
    }

    fn add_row(&mut self, name: String, figure: Figure, old: &Load<'_>, new: &Load<'_>) {
        let spreads = figure.spread(&old.runs).zip(figure.spread(&new.runs));
        let Some(((before, has_old), (after, has_new))) = spreads else {
            return;
        };
        // With the rates exchanged, higher is worse for every figure.
        let (low, high) = if figure == Figure::Rate { (after, before) } else { (before, after) };
        let is_far_worse = high.median > low.median * FACTOR_MAX;
        let verdict = match has_old && has_new {
            true if high.min > low.max => Verdict::Worse,
            true if high.max < low.min => Verdict::Better,
            true if !is_far_worse => Verdict::WithinSpread,
            _ => Verdict::Unknown,
        };
        if is_far_worse && verdict == Verdict::Unknown {
            self.may_be_worse = true;
            self.caution(format!("{name} cannot be judged, but is more than twice as bad"));
        }
        self.rows.push(Row { load: old.name.clone(), figure: name, before, after, verdict });
    }

    fn caution(&mut self, text: String) {
        if !self.cautions.contains(&text) {
            self.cautions.push(text);
        }
    }

    /// Notes something that keeps the second result from passing.
    fn doubt(&mut self, text: String) {
        self.verdict = Verdict::Unknown;
        self.caution(text);
    }
}

/// A row of latencies, if it has any samples.
fn summary(run: &Run, row: &str) -> Option<Summary> {
    let summary = match row {
        "delivery" => run.delivery.first()?.summary,
        "reader" => *run.append_to_reader.first()?,
        _ => run.document.response,
    };
    (summary.count > 0).then_some(summary)
}

/// Scales the run's rate, because an interval counts a prepared batch as one append.
fn rate_in(run: &Report, interval: &Interval) -> Option<f64> {
    let total: u64 = run.intervals.iter().map(|it| it.acked).sum();
    let mean = total as f64 / run.intervals.len() as f64;
    (total > 0).then(|| run.acked_per_s * interval.acked as f64 / mean)
}

impl Figure {
    /// The run's figure, and whether it rests on enough samples. Without them, a result of an older
    /// release may have only the maximum.
    fn of_run(self, run: &Run) -> Option<(f64, bool)> {
        let Self::Latency(row, share) = self else {
            return Some((run.document.acked_per_s, true));
        };
        let plain = summary(run, row)?;
        let fallback = if row == "response" { run.document.response_estimates() } else { plain };
        let estimate = estimated(run.estimates.first(), row, fallback).at(share);
        let known = plain.at(share);
        Some((known.or(estimate).unwrap_or(plain.max_us), known.is_some()))
    }

    fn of_interval(self, run: &Report, interval: &Interval) -> Option<f64> {
        match self {
            Self::Rate => rate_in(run, interval),
            Self::Latency("response", Share::P50) => interval.p50_us,
            Self::Latency("response", Share::P90) => interval.p90_us,
            Self::Latency("response", Share::P99) => interval.p99_us,
            Self::Latency(..) => None,
        }
    }

    /// The median of the runs with a range, and whether that range rests on enough samples.
    fn spread(self, runs: &[&Run]) -> Option<(Spread, bool)> {
        let figures = runs.iter().map(|run| self.of_run(run));
        let (figures, are_known): (Vec<f64>, Vec<bool>) = figures.collect::<Option<_>>()?;
        let median = Spread::of(figures.iter().copied())?.median;
        let mut parts = Vec::new();
        for Run { document: run, .. } in runs.iter().filter(|_| runs.len() < RUN_COUNT_MIN) {
            parts.extend(run.intervals.iter().filter_map(|it| self.of_interval(run, it)));
        }
        let is_enough = runs.len() >= RUN_COUNT_MIN || parts.len() >= INTERVAL_COUNT_MIN;
        let range = Spread::of(figures.into_iter().chain(parts))?;
        Some((Spread { median, ..range }, is_enough && !are_known.contains(&false)))
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["within the spread", "better", "too few samples", "worse"][*self as usize])
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cell = |it: Spread| format!("{:.1} ({:.1} to {:.1})", it.median, it.min, it.max);
        for rows in self.rows.chunk_by(|a, b| a.load == b.load) {
            writeln!(f, "{}\n{:18}{:36}{:36}  change", rows[0].load, "", "before", "after")?;
            for Row { figure, before, after, verdict, .. } in rows {
                let change = (after.median / before.median - 1.0) * 100.0;
                let (before, after) = (cell(*before), cell(*after));
                writeln!(f, "{figure:18}{before:36}{after:36}{change:+6.1} %  {verdict}")?;
            }
        }
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        let has_row = self.rows.iter().any(|row| row.verdict == self.verdict);
        match self.verdict {
            Verdict::Unknown if !has_row => write!(f, "verdict: unknown"),
            verdict => write!(f, "verdict: {verdict}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::*;
    use super::*;
    use crate::delivery::tests::subscribed;
    use crate::report::tests::{OPEN, measured, report};

    /// The verdict on the p99 of two lists of runs, and on all figures.
    fn verdicts(before: &[f64], after: &[f64]) -> (Verdict, Verdict) {
        let run = report(OPEN, &measured(0));
        let with = |p99_us: &f64| {
            let mut run = run.clone();
            run.response.p99_us = Some(*p99_us);
            Run::new(run)
        };
        let [before, after] = [before, after].map(|it| Vec::from_iter(it.iter().map(with)));
        let difference = Difference::new(&before, &after).unwrap();
        (difference.rows[3].verdict, difference.verdict)
    }

    #[test]
    fn a_figure_differs_only_if_its_ranges_are_apart_and_rest_on_enough_samples() {
        let (low, middle, high) = ([1.0, 2.0, 3.0, 4.0], [4.0, 4.0, 6.0, 7.0], [5.0; 4]);
        assert_eq!(verdicts(&low, &middle), (WithinSpread, WithinSpread));
        assert_eq!(verdicts(&low, &high), (Worse, Worse));
        assert_eq!(verdicts(&high, &low), (Better, Better));
        // The intervals of these runs are long enough for a median, but not for a p99.
        assert_eq!(verdicts(&[1.0], &[1.0]), (Unknown, Unknown));
        // One fast run must not hide three slow ones.
        assert_eq!(verdicts(&low, &[1.0, 90.0, 90.0, 90.0]), (Unknown, Unknown));
    }

    #[test]
    fn delivery_is_judged_and_a_result_without_it_or_with_lost_records_does_not_pass() {
        let judge = |after: Run| {
            let all = Difference::new(&vec![subscribed(2, 0); 4], &vec![after; 4]).unwrap();
            (all.verdict, all.may_be_worse)
        };
        assert_eq!(judge(subscribed(2, 0)), (WithinSpread, false));
        assert_eq!(judge(subscribed(3, 0)), (Worse, false));
        assert_eq!(judge(subscribed(1, 1)), (Unknown, true));
        assert_eq!(judge(Run::new(subscribed(2, 0).document)), (Unknown, false));
        let single = Difference::new(&[subscribed(2, 0)], &[subscribed(5, 0)]).unwrap();
        assert_eq!((single.verdict, single.may_be_worse), (Unknown, true));
    }

    #[test]
    fn equal_rates_without_latencies_give_no_verdict() {
        let mut run = report(OPEN, &measured(0));
        let it = &mut run.response;
        (it.p50_us, it.p90_us, it.p99_us, it.p999_us) = (None, None, None, None);
        let runs = vec![Run::new(run); RUN_COUNT_MIN];
        assert_eq!(Difference::new(&runs, &runs).unwrap().verdict, Unknown);
    }

    #[test]
    fn a_lower_rate_is_worse_and_every_difference_of_the_loads_is_named() {
        let (before, mut after) = (Run::new(report(OPEN, &measured(0))), subscribed(1, 0));
        let it = &mut after.document;
        (it.acked_per_s, it.producers, it.warmup_s) = (10.0, 2, 0.0);
        it.command.push_str(" --spin=never");
        let text = Difference::new(&[before], &[after]).unwrap().to_string();
        let named = "another load: producers 1, then 2; subscribers 0, then 2; \
                     warm-up 2 s, then 0 s; --spin not given, then never\n";
        assert!(text.contains(named) && text.ends_with("verdict: worse"), "{text}");
    }
}
