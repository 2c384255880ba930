//! `Plot`: latency curves, with a table as the fallback without JavaScript.
//!
//! The data is embedded as JSON in the figure element, where `plots.js` reads it.

use std::fmt::{self, Display};

use serde::Serialize;

use super::escape::{Data, Text};
use super::table::{Cell, Row, Table};

/// Latency curves that share their x values, `points`.
#[derive(Serialize)]
pub(super) struct Plot {
    #[serde(skip)]
    pub(super) caption: String,
    pub(super) x_axis: XAxis,
    pub(super) points: Vec<f64>,
    pub(super) curves: Vec<Curve>,
    /// An x value to highlight, and its label.
    pub(super) mark: Option<(f64, &'static str)>,
    /// A fixed range for the latency axis, to make several plots comparable.
    pub(super) range_us: Option<[f64; 2]>,
}

/// The quantity on the x axis.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum XAxis {
    /// Percentiles, with p90, p99, p99.9 and so on equally spaced.
    Percent,
    Seconds,
    /// Appends per second, on a logarithmic scale.
    Rate,
}

/// One latency for each x value; `None` if it is unavailable.
#[derive(Serialize)]
pub(super) struct Curve {
    pub(super) name: String,
    pub(super) us: Vec<Option<f64>>,
    pub(super) style: LineStyle,
    /// Index into the page's colour palette.
    pub(super) colour: usize,
}

/// How a curve is drawn.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LineStyle {
    Line,
    /// A thick grey line, drawn across missing values.
    Reference,
    /// A dashed line that belongs to the line of the same colour.
    Dashes,
    /// A thin line that belongs to the line of the same colour.
    Dotted,
    /// Unconnected points.
    Dots,
}

impl XAxis {
    fn head(self) -> &'static str {
        match self {
            Self::Percent => "percentile",
            Self::Seconds => "s",
            Self::Rate => "rate/s",
        }
    }
}

impl Plot {
    /// The plot's data as a collapsible table.
    pub(super) fn table(&self) -> Collapsible {
        let row = |(at, point): (usize, &f64)| Row {
            name: point.to_string(),
            cells: self.curves.iter().map(|curve| Cell::Figure(curve.us[at])).collect(),
        };
        let names = self.curves.iter().map(|curve| &*curve.name);
        let head = [self.x_axis.head()].into_iter().chain(names);
        let rows = self.points.iter().enumerate().map(row);
        Collapsible {
            summary: format!("{} as a table", self.caption),
            table: Table::new("us", head, rows),
        }
    }

    /// The minimum and maximum latency of all curves.
    pub(super) fn extremes_us(&self) -> Option<[f64; 2]> {
        let all = self.curves.iter().flat_map(|curve| &curve.us).flatten();
        let all = all.map(|us| [*us, *us]);
        all.reduce(|[min, max], [us, _]| [min.min(us), max.max(us)])
    }
}

impl Display for Plot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (caption, data) = (Text(&self.caption), Data(self));
        writeln!(f, "<figure class=\"plot\"><figcaption>{caption}</figcaption>")?;
        writeln!(f, "<script type=\"application/json\">{data}</script></figure>")
    }
}

/// A table that starts expanded. The script collapses it after drawing the plot.
pub(super) struct Collapsible {
    summary: String,
    table: Table,
}

impl Display for Collapsible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "<details open><summary>{}</summary>{}</details>",
            Text(&self.summary),
            self.table
        )
    }
}
