//! The results, one row per batch size and metric, as a table or JSON.

use std::error::Error;
use std::fmt;
use std::path::Path;

use comfy_table::{ContentArrangement, Table, presets};
use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::histogram::Share;
use ringwood_bench::repeats::Spread;
use ringwood_compare::RECORD_SIZE;
use serde::Serialize;

use crate::measurement::Measurement;
use crate::rounds::{Loads, Pair, Round};

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    schema: &'static str,
    rows: Vec<Row>,
    entry_bytes: usize,
    rounds: usize,
    ringwood: String,
    raft_engine: String,
    cautions: Vec<String>,
    command: String,
    environment: Environment,
}

/// One metric of both journals, as the median of the rounds. A percentile is `None` with too few
/// samples.
#[derive(Debug, Serialize)]
struct Row {
    batch: usize,
    figure: &'static str,
    ringwood: Option<f64>,
    raft_engine: Option<f64>,
    /// Ringwood's value divided by raft-engine's, per round.
    ratio: Option<Spread>,
}

/// A metric's name, and the function that computes it.
type Figure = (&'static str, fn(&Measurement) -> Option<f64>);

const FIGURES: [Figure; 6] = [
    ("batches/s", |measurement| Some(measurement.batches_per_s())),
    ("entries/s", |measurement| Some(measurement.entries_per_s())),
    ("us a batch, p50", |measurement| {
        measurement.percentile_us(Share::P50)
    }),
    ("us a batch, p99", |measurement| {
        measurement.percentile_us(Share::P99)
    }),
    ("CPU us an entry", |measurement| {
        Some(measurement.cpu_us_per_entry())
    }),
    ("written by payload", Measurement::write_amplification),
];

impl Report {
    /// Measures both journals in a temporary directory under `dir`.
    pub(crate) fn measure(dir: &Path, loads: &Loads) -> Result<Self, Box<dyn Error>> {
        let environment = Environment::look();
        let home = tempfile::Builder::new()
            .prefix("ringwood-journals-")
            .tempdir_in(dir)?;
        let mut pair = Pair::new(home.path())?;
        let results = pair.run(loads)?;
        let [ringwood, raft_engine] = pair.settings();
        Ok(Self {
            schema: "ringwood.journals/v1",
            rows: loads
                .batch_sizes
                .iter()
                .zip(&results)
                .flat_map(|(batch, rounds)| FIGURES.map(|figure| Row::new(*batch, figure, rounds)))
                .collect(),
            entry_bytes: RECORD_SIZE,
            rounds: loads.round_count,
            ringwood,
            raft_engine,
            cautions: environment.cautions(),
            command: command_line().replacen("ringwood", "journals", 1),
            environment,
        })
    }
}

impl Row {
    fn new(batch: usize, (name, figure): Figure, rounds: &[Round]) -> Self {
        let ratio = |round: &Round| Some(figure(&round.ringwood)? / figure(&round.raft_engine)?);
        let ratios: Option<Vec<f64>> = rounds.iter().map(ratio).collect();
        Self {
            batch,
            figure: name,
            ringwood: median_or_pooled(rounds.iter().map(|round| &round.ringwood), figure),
            raft_engine: median_or_pooled(rounds.iter().map(|round| &round.raft_engine), figure),
            ratio: ratios.and_then(Spread::of),
        }
    }

    fn cells(&self) -> [String; 6] {
        let format_value = |value: Option<f64>| match value {
            Some(value) if value < 100.0 => format!("{value:.2}"),
            Some(value) => format!("{value:.0}"),
            None => "n/a".to_owned(),
        };
        let range = |ratio: Spread| format!("{:.2} to {:.2}", ratio.min, ratio.max);
        [
            self.batch.to_string(),
            self.figure.to_owned(),
            format_value(self.ringwood),
            format_value(self.raft_engine),
            format_value(self.ratio.map(|ratio| ratio.median)),
            self.ratio.map_or(String::new(), range),
        ]
    }
}

/// The median of a metric. If any measurement has too few samples for it, uses the pooled samples
/// instead.
fn median_or_pooled<'a>(
    measurements: impl Iterator<Item = &'a Measurement> + Clone,
    figure: fn(&Measurement) -> Option<f64>,
) -> Option<f64> {
    let each: Option<Vec<f64>> = measurements.clone().map(figure).collect();
    match each {
        Some(figures) => Spread::of(figures).map(|spread| spread.median),
        None => figure(&Measurement::pool(measurements)),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_content_arrangement(ContentArrangement::Disabled);
        table.set_header([
            "BATCH",
            "FIGURE",
            "RINGWOOD",
            "RAFT-ENGINE",
            "RATIO",
            "RANGE",
        ]);
        for row in &self.rows {
            table.add_row(row.cells());
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        for line in table.lines() {
            writeln!(f, "{}", line.trim_end())?;
        }
        writeln!(f)?;
        writeln!(f, "ringwood: {}", self.ringwood)?;
        writeln!(f, "raft-engine: {}", self.raft_engine)?;
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }
}
