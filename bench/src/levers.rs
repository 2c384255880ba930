//! Measures the gain from each optional optimisation ("lever"): an io_uring feature, or spinning.
//!
//! Two clusters run on one machine, one with the optimisation and one without, and are loaded
//! alternately. The machine's speed drifts, so results are ratios within a round.

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::environment::Environment;
use crate::repeats::Spread;
use crate::report::Report;

/// An optimisation helps only if the median ratio of some metric is at least this.
const GAIN_MIN: f64 = 1.03;

/// To rule out noise, a gain counts only if it appears in at least this share of rounds.
const BETTER_SHARE_MIN: f64 = 0.8;

/// One cluster's results under one load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Side {
    pub acked_per_s: f64,
    /// `None` if there were too few appends.
    pub p50_us: Option<f64>,
    /// CPU time of all nodes, user and system.
    pub cpu_us_per_append: f64,
}

/// Both clusters under the same load, in turn.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Round {
    pub with: Side,
    pub without: Side,
}

/// An optimisation's gain under one load, as ratios. A value above 1 is an improvement.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Gain {
    pub in_flight: usize,
    /// Whether any of the three metrics improves by 3 % in the median, and at all in 80 % of the
    /// rounds.
    pub pays: bool,
    pub acked_per_s: Spread,
    pub p50: Option<Spread>,
    pub cpu: Spread,
    pub rounds: Vec<Round>,
}

/// The results for one optimisation.
#[derive(Clone, Debug, Serialize)]
pub struct LeverReport {
    /// Its name, as a node prints it.
    pub lever: String,
    /// Whether it helps under any load.
    pub pays: bool,
    /// One entry per load.
    pub gains: Vec<Gain>,
}

/// The results for all optimisations that were measured.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Levers {
    pub schema: &'static str,
    pub payload: String,
    pub levers: Vec<LeverReport>,
    pub cautions: Vec<String>,
    pub command: String,
    pub environment: Environment,
}

impl Side {
    /// Summarises a run without warm-up, in which all nodes together used `cpu`.
    #[must_use]
    pub fn new(report: &Report, cpu: Duration) -> Self {
        Self {
            acked_per_s: report.acked_per_s,
            p50_us: report.response.p50_us,
            cpu_us_per_append: cpu.as_secs_f64() * 1e6 / report.acked.max(1) as f64,
        }
    }

    /// The mean of two runs.
    #[must_use]
    pub fn mean([one, other]: [Self; 2]) -> Self {
        Self {
            acked_per_s: one.acked_per_s.midpoint(other.acked_per_s),
            p50_us: one.p50_us.zip(other.p50_us).map(|(one, other)| one.midpoint(other)),
            cpu_us_per_append: one.cpu_us_per_append.midpoint(other.cpu_us_per_append),
        }
    }
}

impl Gain {
    /// Computes the ratios of `rounds`, which had `in_flight` concurrent appends.
    ///
    /// # Panics
    /// If `rounds` is empty.
    #[must_use]
    pub fn new(in_flight: usize, rounds: Vec<Round>) -> Self {
        let rate = |Round { with, without }: &Round| with.acked_per_s / without.acked_per_s;
        let p50 = |Round { with, without }: &Round| Some(without.p50_us? / with.p50_us?);
        let cpu =
            |Round { with, without }: &Round| without.cpu_us_per_append / with.cpu_us_per_append;
        let rates: Vec<f64> = rounds.iter().map(rate).collect();
        let p50s: Option<Vec<f64>> = rounds.iter().map(p50).collect();
        let cpus: Vec<f64> = rounds.iter().map(cpu).collect();
        let figures = [Some(&rates), p50s.as_ref(), Some(&cpus)];
        let pays = figures.into_iter().flatten().any(|ratios| pays(ratios));
        let spread = |ratios| Spread::of(ratios).expect("at least one round");
        Self {
            in_flight,
            pays,
            acked_per_s: spread(rates),
            p50: p50s.map(spread),
            cpu: spread(cpus),
            rounds,
        }
    }
}

/// Whether a metric's per-round ratios show a consistent gain.
fn pays(ratios: &[f64]) -> bool {
    let better = ratios.iter().filter(|ratio| **ratio > 1.0).count();
    let median = Spread::of(ratios.iter().copied()).map(|spread| spread.median);
    median >= Some(GAIN_MIN) && better as f64 >= BETTER_SHARE_MIN * ratios.len() as f64
}

impl LeverReport {
    /// Combines an optimisation's gains under all loads.
    #[must_use]
    pub fn new(lever: String, gains: Vec<Gain>) -> Self {
        Self { lever, pays: gains.iter().any(|gain| gain.pays), gains }
    }
}

impl Levers {
    /// Builds the report. `levers` is in the order of measurement, and `payload` describes the
    /// record sizes.
    #[must_use]
    pub fn new(
        payload: String,
        levers: Vec<LeverReport>,
        command: String,
        environment: Environment,
    ) -> Self {
        Self {
            schema: "ringwood.bench.levers/v1",
            payload,
            levers,
            cautions: environment.cautions(),
            command,
            environment,
        }
    }
}

impl fmt::Display for Levers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "gain from each optimisation, with appends of {}; above 1 is an improvement",
            self.payload
        )?;
        let heads = ["appends/s", "p50", "CPU per append"].map(|head| format!("{head:>20}"));
        writeln!(f, "{:<18}{:>10}{}", "", "in flight", heads.concat())?;
        for LeverReport { lever, pays, gains } in &self.levers {
            for (number, gain) in gains.iter().enumerate() {
                let name = if number == 0 { lever } else { "" };
                write!(f, "{name:<18}{:>10}", gain.in_flight)?;
                for spread in [Some(gain.acked_per_s), gain.p50, Some(gain.cpu)] {
                    write!(f, "{:>20}", format_spread(spread))?;
                }
                let verdict = if *pays { "helps" } else { "no clear gain" };
                writeln!(
                    f,
                    "{}",
                    if number == 0 { format!("  {verdict}") } else { String::new() }
                )?;
            }
        }
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }
}

/// Formats as `median (min-max)`.
fn format_spread(spread: Option<Spread>) -> String {
    spread.map_or("n/a".to_string(), |Spread { min, median, max }| {
        format!("{median:.2} ({min:.2}-{max:.2})")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::tests::sample;

    fn side(acked_per_s: f64, p50_us: f64, cpu_us_per_append: f64) -> Side {
        Side { acked_per_s, p50_us: Some(p50_us), cpu_us_per_append }
    }

    fn rounds(without: Side) -> Vec<Round> {
        let with = side(1_000.0, 100.0, 10.0);
        vec![Round { with, without }; 3]
    }

    #[test]
    fn improvements_give_ratios_above_one() {
        let medians = |without| {
            let gain = Gain::new(1, rounds(without));
            [Some(gain.acked_per_s), gain.p50, Some(gain.cpu)].map(|spread| spread.unwrap().median)
        };
        assert_eq!(medians(side(800.0, 150.0, 15.0)), [1.25, 1.5, 1.5]);
        assert_eq!(medians(side(2_000.0, 50.0, 5.0)), [0.5, 0.5, 0.5]);
    }

    #[test]
    fn small_or_inconsistent_gains_do_not_count() {
        assert!(pays(&[1.1, 1.1, 0.9, 1.03, 1.01]));
        assert!(!pays(&[1.02; 5]), "the gain is too small");
        assert!(!pays(&[1.5, 1.5, 1.5, 0.9, 0.9]), "too few rounds improved");
    }

    #[test]
    fn mean_p50_needs_both_values() {
        let (one, mut other) = (side(1.0, 10.0, 3.0), side(3.0, 20.0, 4.0));
        assert_eq!(Side::mean([one, other]), side(2.0, 15.0, 3.5));
        other.p50_us = None;
        assert_eq!(Side::mean([one, other]).p50_us, None);
    }

    #[test]
    fn one_improved_metric_under_one_load_counts_as_a_gain() {
        let even = || Gain::new(1, rounds(side(1_000.0, 100.0, 10.0)));
        let cheaper = Gain::new(1_024, rounds(side(1_000.0, 100.0, 10.4)));
        let pays = |gains| LeverReport::new("Spinning".into(), gains).pays;
        assert!(!pays(vec![even(), even()]));
        assert!(pays(vec![even(), cheaper]));
    }

    #[test]
    fn a_lever_has_a_line_for_each_load() {
        let mut without_p50 = rounds(side(500.0, 100.0, 10.0));
        without_p50[1].without.p50_us = None;
        let gains =
            vec![Gain::new(1, rounds(side(500.0, 100.0, 10.0))), Gain::new(64, without_p50)];
        let lever = LeverReport::new("Spinning".into(), gains);
        let text =
            Levers::new("256 B".into(), vec![lever], "ringwood".into(), sample()).to_string();
        let lines: Vec<Vec<&str>> =
            text.lines().map(|line| line.split_whitespace().collect()).collect();
        let even = ["1.00", "(1.00-1.00)"];
        let twice = ["2.00", "(2.00-2.00)"];
        assert_eq!(lines[2], [&["Spinning", "1"], &twice[..], &even, &even, &["helps"]].concat());
        assert_eq!(lines[3], [&["64"], &twice[..], &["n/a"], &even].concat());
    }
}
