//! The results, one row per implementation, as a table or JSON.

use std::fmt;
use std::io;

use comfy_table::{Table, presets};
use ringwood_bench::environment::{Environment, command_line};
use ringwood_compare::RECORD_SIZE;
use serde::Serialize;

use crate::Core;
use crate::measure::{Cost, Instrument};

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    schema: &'static str,
    cores: Vec<Row>,
    record_bytes: usize,
    records: usize,
    batch: usize,
    command: String,
    environment: Environment,
}

#[derive(Debug, Serialize)]
struct Row {
    core: Core,
    #[serde(flatten)]
    cost: Cost,
}

impl Report {
    /// Measures each implementation in turn.
    pub(crate) fn measure(
        cores: &[Core],
        record_count: usize,
        batch_size: usize,
    ) -> io::Result<Self> {
        let instrument = Instrument::find();
        if instrument == Instrument::None {
            eprintln!("valgrind is not installed: instructions are not counted");
            eprintln!("  fix: apt-get install valgrind");
        }
        let measure = |core: &Core| {
            eprintln!("{}", core.name());
            let cost = instrument.measure(*core, record_count, batch_size)?;
            Ok(Row { core: *core, cost })
        };
        Ok(Self {
            schema: "ringwood.cores/v1",
            cores: cores.iter().map(measure).collect::<io::Result<_>>()?,
            record_bytes: RECORD_SIZE,
            records: record_count,
            batch: batch_size,
            command: command_line().replacen("ringwood", "cores", 1),
            environment: Environment::look(),
        })
    }

    /// A row's instruction count relative to that of `Core::Ringwood`.
    fn ratio(&self, row: &Row) -> Option<f64> {
        let mut rows = self.cores.iter();
        let ringwood = rows.find(|row| row.core == Core::Ringwood)?;
        Some(row.cost.instructions? / ringwood.cost.instructions?)
    }

    fn cells(&self, row: &Row) -> [String; 4] {
        let format_value = |value: Option<f64>, digits| {
            value.map_or("n/a".to_owned(), |value| format!("{value:.digits$}"))
        };
        [
            row.core.name(),
            format_value(row.cost.instructions, 0),
            format_value(self.ratio(row), 2),
            format_value(Some(row.cost.allocations), 2),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(["CORE", "INSTRUCTIONS", "VS RINGWOOD", "ALLOCATIONS"]);
        for row in &self.cores {
            table.add_row(self.cells(row));
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        write!(formatter, "{table}")
    }
}
