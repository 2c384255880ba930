//! Stacked bar charts of the latency breakdown and the floor. They are plain SVG, so they also
//! appear without JavaScript and in print.

use std::fmt::{self, Display};

use super::escape::Text;
use crate::breakdown::Breakdown;
use crate::floor_report::FloorReport;
use crate::rounding::latency;

/// Minimum width of a segment that gets a label, in percent of the chart's width.
const LABEL_PERCENT_MIN: f64 = 11.0;

/// A chart of horizontal bars.
pub(super) struct Bars {
    pub(super) scale: Scale,
    pub(super) bars: Vec<Bar>,
}

/// How segment widths are scaled.
#[derive(Clone, Copy)]
pub(super) enum Scale {
    /// By duration: the longest bar fills the width.
    Absolute,
    /// By share of the bar: every bar fills the width.
    Relative,
}

/// One stacked bar.
pub(super) struct Bar {
    name: String,
    segments: Vec<Segment>,
}

struct Segment {
    name: &'static str,
    us: f64,
    spent_on: SpentOn,
}

#[derive(Clone, Copy)]
enum SpentOn {
    Wire,
    Disk,
    Program,
}

impl SpentOn {
    fn word(self) -> &'static str {
        match self {
            Self::Wire => "wire",
            Self::Disk => "disk",
            Self::Program => "program",
        }
    }
}

impl Bar {
    /// The bar of a latency breakdown. The `quorum` stage is replaced by its parts.
    pub(super) fn of_append(name: &str, breakdown: &Breakdown) -> Self {
        let parts = breakdown.parts().into_iter();
        let segments = parts
            .filter(|part| part.name != "quorum")
            .map(|part| Segment {
                name: part.name,
                us: part.us,
                spent_on: match part.name {
                    name if name.ends_with("_wire") => SpentOn::Wire,
                    name if name.ends_with("_disk") => SpentOn::Disk,
                    _ => SpentOn::Program,
                },
            });
        Self {
            name: format!("{name}, mean {}", latency(breakdown.service_us)),
            segments: segments.collect(),
        }
    }

    /// The bar of the floor, with its parts in the order in which an append passes through them.
    pub(super) fn of_floor(floor: &FloorReport) -> Self {
        let round_trip = |name| Segment {
            name,
            us: floor.round_trip.p50_us,
            spent_on: SpentOn::Wire,
        };
        Self {
            name: format!("floor, median {}", latency(floor.floor_us)),
            segments: vec![
                round_trip("client to leader"),
                round_trip("leader to follower"),
                Segment {
                    name: "durable write",
                    us: floor.three_writers.p50_us,
                    spent_on: SpentOn::Disk,
                },
            ],
        }
    }

    fn us(&self) -> f64 {
        self.segments.iter().map(|segment| segment.us).sum()
    }
}

impl Display for Bars {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let longest_us = self.bars.iter().map(Bar::us).fold(0.0, f64::max);
        writeln!(f, "<figure class=\"bars\">")?;
        write!(f, "<figcaption>Time spent in:")?;
        for spent_on in [SpentOn::Wire, SpentOn::Disk, SpentOn::Program] {
            let word = spent_on.word();
            write!(f, " <span class=\"key {word}\">{word}</span>")?;
        }
        writeln!(f, "</figcaption>")?;
        for bar in &self.bars {
            let whole_us = match self.scale {
                Scale::Absolute => longest_us,
                Scale::Relative => bar.us(),
            };
            writeln!(f, "<p>{}</p>\n<svg role=\"img\">", Text(&bar.name))?;
            let mut from = 0.0;
            for Segment { name, us, spent_on } in &bar.segments {
                let width = us / whole_us.max(f64::MIN_POSITIVE) * 100.0;
                let class = spent_on.word();
                write!(
                    f,
                    "<rect class=\"{class}\" x=\"{from:.2}%\" width=\"{width:.2}%\" height=\"100%\">\
                     <title>{name} {us:.1} us</title></rect>"
                )?;
                if width >= LABEL_PERCENT_MIN {
                    let middle = from + width / 2.0;
                    write!(f, "<text x=\"{middle:.2}%\" y=\"50%\">{name}</text>")?;
                }
                from += width;
            }
            writeln!(f, "</svg>")?;
        }
        writeln!(f, "</figure>")
    }
}
