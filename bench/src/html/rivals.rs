//! The page's section that compares Ringwood with other systems.

use std::fmt::{self, Display};

use super::escape::Text;
use super::table::{Cell, Row, Table};
use crate::comparison::{Comparison, Rival, RivalRow};

/// Writes the ratios with their ranges on a common scale, then each system's settings and the
/// warnings.
pub(super) fn write_rivals(f: &mut fmt::Formatter<'_>, comparison: &Comparison) -> fmt::Result {
    let rivals = &comparison.comparisons;
    let scale = Scale::of(rivals.iter().flat_map(|rival| &rival.rows));
    let rows =
        rivals.iter().flat_map(|rival| rival.rows.iter().map(|row| row_of(rival, row, scale)));
    let head = ["system", "load", "unit", "theirs", "ringwood", "ratio", "range", ""];
    let caption = format!(
        "{} B records on the same machine, in alternating runs; a ratio above 1 favours Ringwood",
        comparison.record_bytes
    );
    let table = Table::new(&caption, head, rows);
    writeln!(f, "<h2>Comparison with other systems</h2>\n{table}<ul>")?;
    for rival in rivals {
        write_facts(f, rival)?;
    }
    for skipped in &comparison.skipped {
        let (system, reason) = (Text(&skipped.system), Text(&skipped.reason));
        writeln!(f, "<li>{system} was skipped: {reason}</li>")?;
    }
    for caution in &comparison.cautions {
        writeln!(f, "<li>caution: {}</li>", Text(caution))?;
    }
    writeln!(f, "</ul>")
}

fn row_of(rival: &Rival, row: &RivalRow, scale: Scale) -> Row {
    let range = row.ratio_min.zip(row.ratio_max);
    Row {
        name: rival.system.clone(),
        cells: vec![
            Cell::Text(row.load.clone()),
            Cell::Text(row.unit.clone()),
            Cell::Figure(row.figure),
            Cell::Figure(row.ringwood),
            Cell::Ratio(row.ratio),
            Cell::Text(range.map_or(String::new(), |(min, max)| format!("{min:.2} to {max:.2}"))),
            Cell::Markup(scale.draw(row).to_string()),
        ],
    }
}

/// Writes a system's version, durability, settings and excluded rounds.
fn write_facts(f: &mut fmt::Formatter<'_>, rival: &Rival) -> fmt::Result {
    let durability = match &*rival.durability {
        "synced" => "acknowledges after a majority has synced to disk",
        "written" => {
            "acknowledges before syncing, so a simultaneous power failure can lose records"
        }
        other => other,
    };
    let (system, version) = (Text(&rival.system), Text(&rival.version));
    let (durability, settings) = (Text(durability), Text(&rival.settings));
    write!(f, "<li>{system} {version}: {durability}; {settings}; {} rounds", rival.rounds.len())?;
    let rounds = rival.rounds.iter().enumerate();
    for (at, doubt) in rounds.filter_map(|(at, round)| Some((at, round.doubt.as_ref()?))) {
        write!(f, "<br>round {} excluded: {}", at + 1, Text(doubt))?;
    }
    writeln!(f, "</li>")
}

/// A logarithmic axis for ratios, so that 0.5 and 2 are equally far from 1.
#[derive(Clone, Copy)]
struct Scale {
    from: f64,
    to: f64,
}

impl Scale {
    fn of<'a>(rows: impl Iterator<Item = &'a RivalRow>) -> Self {
        let ratios = rows.flat_map(|row| [row.ratio, row.ratio_min, row.ratio_max]);
        let places = ratios.flatten().filter_map(place);
        let (from, to) = places
            .fold((0.0, 0.0), |(from, to): (f64, f64), place| (from.min(place), to.max(place)));
        // Leave room for the marker's radius at either end.
        let margin = ((to - from) * 0.05).max(0.05);
        Self { from: from - margin, to: to + margin }
    }

    fn percent(self, ratio: f64) -> Option<f64> {
        Some((place(ratio)? - self.from) / (self.to - self.from) * 100.0)
    }

    fn draw(self, row: &RivalRow) -> impl Display {
        let percent = |ratio: Option<f64>| self.percent(ratio?);
        let line = |from: f64, to: f64, y: [u8; 2], class| {
            format!(
                "<line class=\"{class}\" x1=\"{from:.1}%\" x2=\"{to:.1}%\" y1=\"{}%\" y2=\"{}%\"></line>",
                y[0], y[1]
            )
        };
        let even = percent(Some(1.0)).map(|even| line(even, even, [0, 100], "even"));
        let range = percent(row.ratio_min).zip(percent(row.ratio_max));
        let range = range.map(|(min, max)| line(min, max, [50, 50], "range"));
        let middle = percent(row.ratio)
            .map(|middle| format!("<circle cx=\"{middle:.1}%\" cy=\"50%\" r=\"4\"></circle>"));
        let drawn: String = [even, range, middle].into_iter().flatten().collect();
        format!("<svg class=\"ratio\" role=\"img\">{drawn}</svg>")
    }
}

fn place(ratio: f64) -> Option<f64> {
    (ratio > 0.0).then(|| ratio.log2())
}
