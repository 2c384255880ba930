//! Stacked bar charts of the latency breakdown and the floor. They are plain SVG, so they also
//! appear without JavaScript and in print.

use std::fmt::{self, Display};

use super::escape::Text;
use crate::causes::Split;
use crate::floor_report::FloorReport;
use crate::rounding::latency;

/// Minimum width of a segment that gets a label, in percent of the chart's width.
const LABEL_PERCENT_MIN: f64 = 16.0;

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
    name: String,
    us: f64,
    spent_on: SpentOn,
}

#[derive(Clone, Copy)]
enum SpentOn {
    Wire,
    Disk,
    Program,
    Other,
}

impl SpentOn {
    fn word(self) -> &'static str {
        match self {
            Self::Wire => "wire",
            Self::Disk => "disk",
            Self::Program => "program",
            Self::Other => "other",
        }
    }
}

impl Bar {
    pub(super) fn of_append(name: &str, split: &Split) -> Self {
        let segments = split.parts.iter().map(|cause| Segment {
            name: cause.to_string(),
            us: cause.us,
            spent_on: match cause.part.as_str() {
                part if part.ends_with("_wire") => SpentOn::Wire,
                part if part.ends_with("_disk") => SpentOn::Disk,
                part if part.ends_with("_turn") || part.starts_with("client") => SpentOn::Program,
                "acknowledge" | "follower_answer" => SpentOn::Program,
                _ => SpentOn::Other,
            },
        });
        Self {
            name: format!("{name}, mean {}", latency(split.mean_us)),
            segments: segments.collect(),
        }
    }

    /// The bar of the floor, with its parts in the order in which an append passes through them.
    pub(super) fn of_floor(floor: &FloorReport) -> Self {
        let round_trip = |name: &str| Segment {
            name: name.into(),
            us: floor.round_trip.p50_us,
            spent_on: SpentOn::Wire,
        };
        Self {
            name: format!("floor, median {}", latency(floor.floor_us)),
            segments: vec![
                round_trip("client to leader"),
                round_trip("leader to follower"),
                Segment {
                    name: "durable write".into(),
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
        for spent_on in [SpentOn::Wire, SpentOn::Disk, SpentOn::Program, SpentOn::Other] {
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
                let (class, name) = (spent_on.word(), Text(name));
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
