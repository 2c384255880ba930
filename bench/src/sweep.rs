//! Rate sweeps: runs the same load at ascending rates, and finds the knee of the latency curve.
//!
//! Below the knee, more load adds little latency; above it, latency grows for little extra
//! throughput. The knee is the rate that maximises throughput divided by p99 latency, Kleinrock's
//! *power* (ICC 1979). This definition needs no threshold.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::report::Report;
use crate::runs::RunLine;
use crate::schedule::RATE_MAX;

/// Maximum number of rates in a sweep, which bounds its duration.
pub const RUNG_COUNT_MAX: usize = 200;

/// A sweep stops after this many consecutive saturated runs.
const SATURATED_COUNT: usize = 2;

/// The step from one rate to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rung {
    /// Multiply by this factor, in thousandths: 1,500 means 1.5.
    Times(u64),
    /// Add this many appends per second.
    Plus(u64),
}

/// Rates to try, ascending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ladder {
    rates_per_s: Vec<u64>,
}

/// Why a range of rates is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LadderError {
    /// A rate is zero or above `RATE_MAX`.
    #[error("a rate must be 1 to {RATE_MAX}")]
    Rate,
    /// The last rate is below the first.
    #[error("the last rate is below the first")]
    Descending,
    /// The step does not increase the rate.
    #[error("the step must be greater than x1 or +0")]
    Flat,
    /// Too many rates.
    #[error("more than {RUNG_COUNT_MAX} rates: use larger steps")]
    Long,
}

impl Ladder {
    /// The rates from `first` up to at most `last`, in steps of `rung`.
    ///
    /// # Errors
    /// `LadderError`.
    pub fn new(first: u64, last: u64, rung: Rung) -> Result<Self, LadderError> {
        if first == 0 || last > RATE_MAX {
            return Err(LadderError::Rate);
        }
        if last < first {
            return Err(LadderError::Descending);
        }
        if matches!(rung, Rung::Times(..=1_000) | Rung::Plus(0)) {
            return Err(LadderError::Flat);
        }
        let mut rates_per_s = Vec::new();
        let mut rate = first;
        while rate <= last {
            if rates_per_s.len() == RUNG_COUNT_MAX {
                return Err(LadderError::Long);
            }
            rates_per_s.push(rate);
            rate = match rung {
                // Add at least 1, or rounding down would keep a small rate unchanged.
                Rung::Times(thousandths) => {
                    (rate.saturating_mul(thousandths) / 1_000).max(rate + 1)
                }
                Rung::Plus(step) => rate.saturating_add(step),
            };
        }
        Ok(Self { rates_per_s })
    }

    /// The rate to try after `runs`; `None` at the end, or where the cluster is saturated.
    #[must_use]
    pub fn next(&self, runs: &[Report]) -> Option<u64> {
        let saturated = |run: &&Report| run.is_saturated();
        match runs.iter().rev().take_while(saturated).count() {
            SATURATED_COUNT.. => None,
            _ => self.rates_per_s.get(runs.len()).copied(),
        }
    }
}

/// The reports of all rates that were tried.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Sweep {
    pub schema: String,
    /// The rate of the valid run with the greatest power; `None` if no run is valid.
    pub knee_per_s: Option<u64>,
    /// Whether a higher rate was also tried. If not, the true knee may lie beyond the sweep.
    pub knee_is_inside: bool,
    /// For each valid run, its throughput divided by its p99 response time in seconds.
    pub power: Vec<Option<f64>>,
    pub runs: Vec<Report>,
}

impl Sweep {
    /// Finds the knee of `runs`, which must be at ascending rates.
    #[must_use]
    pub fn new(runs: Vec<Report>) -> Self {
        let power: Vec<Option<f64>> = runs.iter().map(power_of).collect();
        let valid_runs = power.iter().enumerate().filter_map(|(at, power)| Some((at, (*power)?)));
        // On a tie, prefer the lower rate.
        let knee = valid_runs.fold(None, |best: Option<(usize, f64)>, (at, power)| match best {
            Some((_, most)) if most >= power => best,
            _ => Some((at, power)),
        });
        Self {
            schema: "ringwood.bench.sweep/v1".into(),
            knee_per_s: knee.and_then(|(at, _)| runs[at].rate_per_s),
            knee_is_inside: knee.is_some_and(|(at, _)| at + 1 < runs.len()),
            power,
            runs,
        }
    }

    /// A line for each rate.
    pub(crate) fn lines(&self) -> impl Iterator<Item = RunLine> {
        self.runs.iter().map(|run| {
            let mut line = RunLine::of(run.rate_per_s.unwrap_or(0), run);
            if self.knee_per_s == run.rate_per_s {
                line.verdict.push_str(", the knee");
            }
            line
        })
    }

    /// Describes the knee, and whether it is only a lower bound.
    pub(crate) fn knee(&self) -> String {
        match (self.knee_per_s, self.knee_is_inside) {
            (Some(rate), true) => format!("{rate}/s, where rate / p99 is greatest"),
            (Some(rate), false) => {
                format!("at least {rate}/s, the highest rate tried: rate / p99 was still growing")
            }
            (None, _) => "none, no run is valid".into(),
        }
    }
}

fn power_of(run: &Report) -> Option<f64> {
    let p99_s = run.p99_us.filter(|_| run.invalid.is_none())? / 1e6;
    Some((run.acked_per_s / p99_s.max(1e-9)).round())
}

impl fmt::Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(first) = self.runs.first() {
            writeln!(f, "open loop, rate sweep: {}", first.conditions())?;
        }
        writeln!(f, "{}", RunLine::head("rate/s"))?;
        for line in self.lines() {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "knee: {}", self.knee())?;
        self.runs.first().map_or(Ok(()), |first| first.write_environment(f))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{OPEN, measured, report};

    #[test]
    fn ladder_steps_by_factor_or_increment_and_rejects_invalid_ranges() {
        let rates = |first, last, rung| Ladder::new(first, last, rung).map(|l| l.rates_per_s);
        assert_eq!(
            rates(10_000, 60_000, Rung::Times(1_500)),
            Ok(vec![10_000, 15_000, 22_500, 33_750, 50_625])
        );
        assert_eq!(rates(1, 4, Rung::Times(1_001)), Ok(vec![1, 2, 3, 4]));
        assert_eq!(rates(10, 30, Rung::Plus(10)), Ok(vec![10, 20, 30]));
        assert_eq!(rates(5, 5, Rung::Times(2_000)), Ok(vec![5]));
        assert_eq!(rates(0, 5, Rung::Plus(1)), Err(LadderError::Rate));
        assert_eq!(rates(1, RATE_MAX + 1, Rung::Plus(1)), Err(LadderError::Rate));
        assert_eq!(rates(6, 5, Rung::Plus(1)), Err(LadderError::Descending));
        assert_eq!(rates(1, 5, Rung::Times(1_000)), Err(LadderError::Flat));
        assert_eq!(rates(1, 5, Rung::Plus(0)), Err(LadderError::Flat));
        assert_eq!(rates(1, 201, Rung::Plus(1)), Err(LadderError::Long));
        assert_eq!(rates(1, 200, Rung::Plus(1)).map(|rates| rates.len()), Ok(200));
    }

    /// A run at `rate` whose p99 is `p99_us`.
    fn run(rate: u64, p99_us: f64, valid: bool) -> Report {
        let mut run = report(OPEN, &measured(0));
        run.rate_per_s = Some(rate);
        run.acked_per_s = rate as f64;
        run.p99_us = Some(p99_us);
        run.invalid = (!valid).then(|| "too slow".into());
        run
    }

    #[test]
    fn knee_is_the_valid_run_with_the_greatest_power() {
        let curve = [
            run(10, 100.0, true),
            run(20, 110.0, true),
            run(40, 150.0, true),
            run(80, 900.0, true),
            run(160, 100.0, false),
        ];
        let sweep = Sweep::new(curve.to_vec());
        assert_eq!((sweep.knee_per_s, sweep.knee_is_inside), (Some(40), true));
        assert_eq!(sweep.power[0], Some(100_000.0));
        assert_eq!(sweep.power[4], None, "an invalid run has none");
        assert!(sweep.to_string().contains("\nknee: 40/s"), "{sweep}");
        let rising = Sweep::new(curve[..2].to_vec());
        assert_eq!((rising.knee_per_s, rising.knee_is_inside), (Some(20), false));
        assert!(rising.to_string().contains("at least 20/s"));
        let none = Sweep::new(curve[4..].to_vec());
        assert_eq!((none.knee_per_s, none.knee_is_inside), (None, false));
    }

    #[test]
    fn a_sweep_ends_after_two_saturated_runs_in_a_row() {
        let ladder = Ladder::new(1, 9, Rung::Plus(1)).unwrap();
        let offered = |valid| Report { offered_per_s: Some(1.0), ..run(1, 1.0, valid) };
        let (good, late) = (offered(true), offered(false));
        let bad = Report { acked_per_s: 0.5, ..late.clone() };
        let next = |runs: &[&Report]| {
            let runs: Vec<Report> = runs.iter().map(|run| (*run).clone()).collect();
            ladder.next(&runs)
        };
        assert_eq!(next(&[]), Some(1));
        assert_eq!(next(&[&late, &late]), Some(3));
        assert_eq!(next(&[&bad]), Some(2));
        assert_eq!(next(&[&bad, &good, &bad]), Some(4));
        assert_eq!(next(&[&good, &bad, &bad]), None);
        assert_eq!(next(&[&good; 9]), None);
    }
}
