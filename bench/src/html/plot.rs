//! `Plot`: latencies over something else, as curves where there is a script, and as a table.
//!
//! The data stands beside its figure; `plots.js` finds it there. Knows no run.

use std::fmt::{self, Display};

use serde::Serialize;

use super::escape::{Data, Text};
use super::table::{Cell, Row, Table};

/// Latencies at points that all curves share.
#[derive(Serialize)]
pub(super) struct Plot {
    #[serde(skip)]
    pub(super) caption: String,
    pub(super) over: Over,
    pub(super) points: Vec<f64>,
    pub(super) curves: Vec<Curve>,
    /// A point that stands out, and what it is.
    pub(super) mark: Option<(f64, &'static str)>,
    /// The latencies that its axis goes from and to, where plots are to be compared.
    pub(super) range_us: Option<[f64; 2]>,
}

/// What the points are.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Over {
    /// Each nine has as much room as the one before it.
    Percent,
    Seconds,
    /// Appends a second, by decades.
    Rate,
}

/// One latency at every point; `None` is n/a, or was not looked for.
#[derive(Serialize)]
pub(super) struct Curve {
    pub(super) name: String,
    pub(super) us: Vec<Option<f64>>,
    pub(super) look: Look,
    /// Of a line: which of the page's colours it has.
    pub(super) colour: usize,
}

/// How a curve is drawn.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Look {
    Line,
    /// Through holes: something to compare with.
    Dashes,
    /// A thin line that belongs to the line of the same colour.
    Dotted,
    /// Points that do not belong together.
    Dots,
}

impl Over {
    fn head(self) -> &'static str {
        match self {
            Self::Percent => "percentile",
            Self::Seconds => "s",
            Self::Rate => "rate/s",
        }
    }
}

impl Plot {
    /// The same figures for those who read, or whose browser does not draw.
    pub(super) fn table(&self) -> Folded {
        let row = |(at, point): (usize, &f64)| Row {
            name: point.to_string(),
            cells: (self.curves.iter())
                .map(|curve| Cell::Figure(curve.us[at]))
                .collect(),
        };
        let names = self.curves.iter().map(|curve| &*curve.name);
        let head = [self.over.head()].into_iter().chain(names);
        let rows = self.points.iter().enumerate().map(row);
        Folded {
            summary: format!("{} as a table", self.caption),
            table: Table::new("us", head, rows),
        }
    }

    /// The shortest and the longest latency in it.
    pub(super) fn extremes_us(&self) -> Option<[f64; 2]> {
        let all = self.curves.iter().flat_map(|curve| &curve.us).flatten();
        let all = all.map(|us| [*us, *us]);
        all.reduce(|[least, most], [us, _]| [least.min(us), most.max(us)])
    }
}

impl Display for Plot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (caption, data) = (Text(&self.caption), Data(self));
        writeln!(
            f,
            "<figure class=\"plot\"><figcaption>{caption}</figcaption>"
        )?;
        writeln!(
            f,
            "<script type=\"application/json\">{data}</script></figure>"
        )
    }
}

/// A table that the script folds, since it draws the same.
pub(super) struct Folded {
    summary: String,
    table: Table,
}

impl Display for Folded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "<details open><summary>{}</summary>{}</details>",
            Text(&self.summary),
            self.table
        )
    }
}
