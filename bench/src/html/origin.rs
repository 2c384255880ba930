//! The page's section on the environments and commands of all measurements.

use std::fmt;

use super::escape::Text;
use super::table::{Cell, Row, Table};
use crate::environment::Environment;
use crate::findings::Findings;
use crate::floor_report::{FloorReport, PartReport};

/// The distinct environments, in the order of measurement.
pub(super) fn environments(findings: &Findings) -> Vec<&Environment> {
    let mut environments: Vec<&Environment> = Vec::new();
    for environment in findings.environments() {
        if !environments.contains(&environment) {
            environments.push(environment);
        }
    }
    environments
}

/// Writes the machines, the floor's parts, and the commands that reproduce the measurements.
pub(super) fn write_environment(
    f: &mut fmt::Formatter<'_>,
    findings: &Findings,
    environments: &[&Environment],
) -> fmt::Result {
    let table = Table::new(
        "Machines",
        ["at", "kernel", "CPU", "memory", "load average before", "ringwood"],
        environments.iter().map(|environment| row_of(environment)),
    );
    writeln!(f, "<h2>Environment and commands</h2>\n{table}")?;
    if let Some(floor) = findings.floors().next() {
        write!(f, "{}", parts_of(floor))?;
        let (dir, method, waiting) = (Text(&floor.dir), Text(&floor.method), Text(&floor.waiting));
        writeln!(f, "<ul><li>disk of {dir}: {method}</li><li>waiting: {waiting}</li></ul>")?;
    }
    writeln!(f, "<dl class=\"commands\">")?;
    for (name, command) in findings.commands() {
        let (name, command) = (Text(name), Text(command));
        writeln!(f, "<dt>{name}</dt><dd><code>{command}</code></dd>")?;
    }
    writeln!(f, "</dl>")
}

fn row_of(environment: &Environment) -> Row {
    let [one, five, fifteen] = environment.load_average_before;
    Row {
        name: environment.at.clone(),
        cells: [
            format!("Linux {} {}", environment.kernel, environment.machine),
            format!("{} x {}", environment.cores, environment.cpu),
            format!("{} MiB", environment.memory_bytes >> 20),
            format!("{one} {five} {fifteen}"),
            format!("{} {}", environment.version, environment.profile),
        ]
        .map(Cell::Text)
        .into(),
    }
}

fn parts_of(floor: &FloorReport) -> Table {
    let row = |(name, part): (&str, &PartReport)| Row {
        name: name.into(),
        cells: vec![
            Cell::Figure(Some(part.p50_us)),
            Cell::Figure(part.p99_us),
            Cell::Text(format!("{:.1} to {:.1}", part.p50_us_min, part.p50_us_max)),
        ],
    };
    let head = ["part", "p50", "p99", "p50 by round"];
    let caption = "Components of the latency floor, us";
    Table::new(caption, head, floor.parts().into_iter().map(row))
}
