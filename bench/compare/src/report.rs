//! The results of all comparisons, as a table or JSON.
//!
//! Ratios are computed per round, and reported as the median and range of the valid rounds. A ratio
//! above 1 favours Ringwood: higher throughput or lower latency.

use std::fmt;

use comfy_table::{ContentArrangement, Table, presets};
use ringwood_bench::environment::Environment;
use ringwood_bench::histogram::{Latencies, Share, micros};
use serde::Serialize;

use crate::RECORD_SIZE;
use crate::failure::Failure;
use crate::rival::{Durability, SystemInfo};
use crate::rounds::{Loads, Measurement, Round};

/// A client that uses more than this share of its thread may be the bottleneck.
const BUSY_SHARE_MAX: f64 = 0.9;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    schema: &'static str,
    comparisons: Vec<Comparison>,
    skipped: Vec<Skipped>,
    record_bytes: usize,
    window: usize,
    logs: usize,
    cautions: Vec<String>,
    command: String,
    environment: Environment,
}

/// The results for one other system.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    system: String,
    #[serde(flatten)]
    info: SystemInfo,
    rows: Vec<Row>,
    rounds: Vec<Round>,
}

/// A system that is not installed, or did not start.
#[derive(Clone, Debug, Serialize)]
struct Skipped {
    system: String,
    reason: String,
    /// The command that installs it, if it is missing.
    install: Option<&'static str>,
}

/// One metric of both systems; `None` if no round is valid, or a percentile has too few samples.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Row {
    load: String,
    unit: &'static str,
    figure: Option<f64>,
    ringwood: Option<f64>,
    ratio: Option<f64>,
    ratio_min: Option<f64>,
    ratio_max: Option<f64>,
}

impl Report {
    /// Creates an empty report.
    pub(crate) fn new(loads: &Loads, environment: Environment, command: String) -> Self {
        Self {
            schema: "ringwood.compare/v1",
            comparisons: Vec::new(),
            skipped: Vec::new(),
            record_bytes: RECORD_SIZE,
            window: loads.window,
            logs: loads.log_count,
            cautions: environment.cautions(),
            command,
            environment,
        }
    }

    pub(crate) fn add(&mut self, system: String, info: SystemInfo, rounds: Vec<Round>) {
        let mut rows = rows(&rounds, self.window);
        if self.logs > 1 {
            let suffix = format!(", {} logs", self.logs);
            rows.iter_mut().for_each(|row| row.load += &suffix);
        }
        self.comparisons.push(Comparison { system, info, rows, rounds });
    }

    /// Records `system` as skipped if the failure is specific to it. Otherwise returns the failure.
    pub(crate) fn skip(&mut self, system: String, failure: Failure) -> Result<(), Failure> {
        let install = match failure {
            Failure::NotInstalled { install, .. } => Some(install),
            Failure::Exited { .. } | Failure::NotReady { .. } => None,
            failure => return Err(failure),
        };
        self.skipped.push(Skipped { system, reason: failure.to_string(), install });
        Ok(())
    }

    /// Whether an installed system failed to start.
    pub(crate) fn has_failed(&self) -> bool {
        self.skipped.iter().any(|skipped| skipped.install.is_none())
    }

    /// Whether no system has been compared.
    pub(crate) fn is_empty(&self) -> bool {
        self.comparisons.is_empty()
    }
}

impl Comparison {
    /// The CPU share of the other system's client, as the median of the valid rounds.
    fn client_busy(&self) -> Option<f64> {
        let counted = self.rounds.iter().filter(|round| round.exclusion.is_none());
        median(&sorted(counted.map(|round| round.rival.client_busy)))
    }
}

/// Computes the metrics from the valid rounds.
fn rows(rounds: &[Round], window: usize) -> Vec<Row> {
    let counted: Vec<_> = rounds.iter().filter(|round| round.exclusion.is_none()).collect();
    let by_round =
        |load: &str, unit, figure: fn(&Measurement) -> f64, ratio: fn(f64, f64) -> f64| {
            let rival = |round: &&Round| figure(&round.rival);
            let ringwood = |round: &&Round| round.ringwood(figure);
            let ratios = sorted(counted.iter().map(|round| ratio(ringwood(round), rival(round))));
            Row {
                load: load.to_owned(),
                unit,
                figure: median(&sorted(counted.iter().map(rival))),
                ringwood: median(&sorted(counted.iter().map(ringwood))),
                ratio: median(&ratios),
                ratio_min: ratios.first().copied(),
                ratio_max: ratios.last().copied(),
            }
        };
    // Pool the rounds, because a single one has too few samples for a p99.
    let p99 = |measurements: &mut dyn Iterator<Item = &Measurement>| {
        let mut all = Latencies::default();
        measurements.for_each(|measurement| all.add(&measurement.latencies));
        all.percentile(Share::P99).map(micros)
    };
    let figure = p99(&mut counted.iter().map(|round| &round.rival));
    let ringwood = p99(&mut counted.iter().flat_map(|round| &round.ringwood));
    vec![
        by_round(
            &format!("{window} in flight"),
            "appends/s",
            |measurement| measurement.appends_per_s,
            |ringwood, rival| ringwood / rival,
        ),
        by_round(
            "1 in flight, p50",
            "us",
            |measurement| measurement.p50_us,
            |ringwood, rival| rival / ringwood,
        ),
        Row {
            load: "1 in flight, p99".into(),
            unit: "us",
            figure,
            ringwood,
            ratio: figure.zip(ringwood).map(|(rival, ringwood)| rival / ringwood),
            ratio_min: None,
            ratio_max: None,
        },
    ]
}

fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> Option<f64> {
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        count if count % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.is_empty() {
            for line in self.table().lines() {
                writeln!(f, "{}", line.trim_end())?;
            }
            writeln!(f)?;
        }
        for comparison in &self.comparisons {
            write!(f, "{comparison}")?;
        }
        for skipped in &self.skipped {
            writeln!(f, "{} was left out: {}", skipped.system, skipped.reason)?;
            if let Some(install) = skipped.install {
                writeln!(f, "  fix: {install}")?;
            }
        }
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        let size = self.record_bytes;
        writeln!(f, "records of {size} B; ratios above 1 favour ringwood")?;
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }
}

impl Report {
    fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.set_header([
            "SYSTEM", "VERSION", "DURABLE", "LOAD", "UNIT", "FIGURE", "RINGWOOD", "RATIO", "RANGE",
            "ROUNDS",
        ]);
        for comparison in &self.comparisons {
            for row in &comparison.rows {
                table.add_row(comparison.cells(row));
            }
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        table
    }
}

impl Comparison {
    fn cells(&self, row: &Row) -> [String; 10] {
        let format_value = |value: Option<f64>, digits| {
            value.map_or("n/a".to_owned(), |value| format!("{value:.digits$}"))
        };
        let range = row.ratio_min.zip(row.ratio_max);
        let counted = self.rounds.iter().filter(|round| round.exclusion.is_none());
        [
            self.system.clone(),
            self.info.version.clone(),
            self.info.durability.to_string(),
            row.load.clone(),
            row.unit.to_owned(),
            format_value(row.figure, 0),
            format_value(row.ringwood, 0),
            format_value(row.ratio, 2),
            range.map_or(String::new(), |(min, max)| format!("{min:.2} to {max:.2}")),
            format!("{} of {}", counted.count(), self.rounds.len()),
        ]
    }
}

/// Prints the settings, warnings and excluded rounds.
impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.system, self.info.settings)?;
        if let Some(busy) = self.client_busy().filter(|busy| *busy > BUSY_SHARE_MAX) {
            let percent = 100.0 * busy;
            writeln!(
                f,
                "  its client took {percent:.0} % of a core: the rate may be the client's"
            )?;
        }
        for (number, round) in self.rounds.iter().enumerate() {
            if let Some(exclusion) = &round.exclusion {
                writeln!(f, "  round {} does not count: {exclusion}", number + 1)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Synced => "synced",
            Self::Written => "written only",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::rounds::tests::measurement;

    /// A round in which the other system has 100 appends/s at 400 us.
    fn round(ringwood: [(u64, f64); 2], exclusion: Option<&str>) -> Round {
        Round {
            floor_us: [300.0; 2],
            ringwood: ringwood.map(|(p50, rate)| measurement(p50, rate)),
            rival: measurement(400, 100.0),
            exclusion: exclusion.map(str::to_owned),
        }
    }

    #[test]
    fn rows_use_the_median_ratio_of_valid_rounds() {
        let rounds = [
            round([(100, 900.0), (300, 1_100.0)], None),
            round([(100, 200.0), (100, 200.0)], None),
            round([(400, 400.0), (400, 400.0)], None),
            round([(1, 1.0), (1, 1.0)], Some("the floor moved")),
        ];
        let rows = rows(&rounds, 64);
        let text: Vec<_> = rows
            .iter()
            .map(|row| (row.load.as_str(), row.figure, row.ringwood, row.ratio))
            .collect();
        assert_eq!(
            text[..2],
            [
                ("64 in flight", Some(100.0), Some(400.0), Some(4.0)),
                ("1 in flight, p50", Some(400.0), Some(200.0), Some(2.0)),
            ]
        );
        assert_eq!((rows[0].ratio_min, rows[0].ratio_max), (Some(2.0), Some(10.0)));
        assert_eq!((rows[1].ratio_min, rows[1].ratio_max), (Some(1.0), Some(4.0)));
        assert_eq!(rows[2].figure, None, "300 appends have no p99");
    }

    #[test]
    fn rows_are_empty_without_a_valid_round() {
        let rows = rows(&[round([(1, 1.0), (1, 1.0)], Some("the floor moved"))], 64);
        assert!(rows.iter().all(|row| row.ratio.is_none() && row.figure.is_none()));
    }

    #[test]
    fn only_failures_of_one_system_skip_that_system() {
        let loads = Loads {
            dir: "/var/tmp".into(),
            round_count: 1,
            window: 1,
            log_count: 1,
            duration: Duration::from_secs(1),
        };
        let mut report = Report::new(&loads, Environment::look(), "a command".into());
        let absent = Failure::NotInstalled { program: "one", install: "apt-get install one" };
        report.skip("one".into(), absent).expect("the system is skipped");
        assert!(!report.has_failed(), "a missing system is not a failure");
        let ended = Failure::Exited { name: "node-2".into(), log_tail: "no more".into() };
        report.skip("two".into(), ended).expect("the system is skipped");
        assert!(report.has_failed());
        let text = report.to_string();
        for line in [
            "one was left out: one is not installed",
            "  fix: apt-get install one",
            "two was left out: node-2 exited before it was ready; its last output was:",
            "no more",
        ] {
            assert!(text.lines().any(|other| other == line), "{line}: {text}");
        }
        let taken = report.skip("three".into(), Failure::PortInUse(7800));
        assert!(matches!(taken, Err(Failure::PortInUse(7800))));
    }

    #[test]
    fn median_of_two_values_is_their_midpoint() {
        assert_eq!(median(&[1.0, 2.0]), Some(1.5));
        assert_eq!(median(&[]), None);
    }
}
