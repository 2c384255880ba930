//! `Html`: renders findings as one self-contained page that works offline.
//!
//! Names, figures and verdicts are the same as in the text reports; nothing is computed here.

mod bars;
#[cfg(test)]
mod browser;
mod escape;
mod loads;
mod origin;
mod plot;
mod rivals;
mod table;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display};

use self::escape::Text;
use self::plot::{Curve, LineStyle, Plot, XAxis};
use self::table::{Cell, Row, Table};
use crate::annotated::Annotated;
use crate::findings::{Document, Findings};
use crate::histogram::Share;
use crate::report::Report;
use crate::sweep::Sweep;

/// A content security policy that blocks all requests, even if escaping were to fail.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'";

const PLOT_STYLE: &str = include_str!("../../uplot/uPlot.min.css");
const PLOT_SCRIPT: &str = include_str!("../../uplot/uPlot.iife.min.js");
const PLOT_LICENCE: &str = include_str!("../../uplot/LICENSE");

/// The page; `Display` writes it.
#[derive(Clone, Copy, Debug)]
pub struct Html<'a>(pub &'a Findings);

impl Display for Html<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let loads = self.0.loads();
        let environments = origin::environments(self.0);
        let title = environments.first().map_or("Ringwood".into(), |first| {
            format!("Ringwood {} on {} x {}", first.version, first.cores, first.cpu)
        });
        let (title, style, script) =
            (Text(title), include_str!("style.css"), include_str!("plots.js"));
        writeln!(
            f,
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
             <meta http-equiv=\"content-security-policy\" content=\"{POLICY}\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n\
             <title>{title}</title>\n<style>{PLOT_STYLE}</style>\n<style>\n{style}</style>\n\
             </head>\n<body>\n<h1>{title}</h1>"
        )?;
        if let Some(first) = environments.first() {
            writeln!(f, "<p class=\"note\">{}</p>", Text(first))?;
        }
        self.write_headlines(f)?;
        loads::write_floor_comparison(f, &loads)?;
        loads::write_latencies(f, &loads)?;
        self.0.sweeps().try_for_each(|(sweep, all)| write_sweep(f, sweep, all))?;
        loads::write_time(f, &loads)?;
        loads::write_breakdowns(f, &loads)?;
        self.0.comparisons().try_for_each(|comparison| rivals::write_rivals(f, comparison))?;
        origin::write_environment(f, self.0, &environments)?;
        writeln!(
            f,
            "<script>/*\n{PLOT_LICENCE}\n*/\n{PLOT_SCRIPT}</script>\n<script>\n{script}</script>\n\
             </body>\n</html>"
        )
    }
}

impl Html<'_> {
    fn write_headlines(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "<dl class=\"headlines\">")?;
        for headline in self.0.headlines() {
            let class = match headline.is_invalid {
                true => " class=\"invalid\"",
                false => "",
            };
            let (what, figure) = (Text(&headline.what), Text(&headline.figure));
            let detail = Text(&headline.detail);
            writeln!(f, "<div{class}><dt>{what}</dt><dd><b>{figure}</b> {detail}</dd></div>")?;
        }
        writeln!(f, "</dl>")
    }
}

fn write_sweep(
    f: &mut fmt::Formatter<'_>,
    sweep: &Sweep,
    all: &Annotated<Document>,
) -> fmt::Result {
    let (runs, hiccups) = (&sweep.runs, &all.hiccups);
    let curve = |name: &str, style, colour, us: fn(&Report) -> Option<f64>| Curve {
        name: name.into(),
        us: runs.iter().map(us).collect(),
        style,
        colour,
    };
    let rate = |run: &Report| run.rate_per_s.unwrap_or(0) as f64;
    let mut plot = Plot {
        caption: "Latency by rate".into(),
        x_axis: XAxis::Rate,
        points: runs.iter().map(rate).collect(),
        curves: vec![
            curve("p50", LineStyle::Line, 0, |run| run.response.p50_us),
            curve("p99", LineStyle::Line, 2, |run| run.response.p99_us),
            curve("invalid p50", LineStyle::Dots, 0, |run| run.invalid.as_ref().and(run.p50_us)),
            curve("invalid p99", LineStyle::Dots, 0, |run| {
                run.invalid.as_ref().and(run.response.p99_us)
            }),
            Curve {
                name: "longest hiccup".into(),
                us: (0..runs.len()).map(|at| Some(hiccups.get(at)?.summary.max_us)).collect(),
                style: LineStyle::Dotted,
                colour: 2,
            },
        ],
        mark: sweep.knee_per_s.map(|rate| (rate as f64, "knee")),
        range_us: None,
    };
    if let Some(first) = all.delivery.first() {
        plot.curves.extend([(Share::P50, 0), (Share::P99, 2)].map(|(share, colour)| Curve {
            name: format!("{share} of delivery to {}", first.audience()),
            us: (0..runs.len()).map(|at| all.delivery.get(at)?.summary.at(share)).collect(),
            style: LineStyle::Dashes,
            colour,
        }));
    }
    let row = |line: crate::runs::RunLine| Row {
        name: line.name,
        cells: [Cell::Figure(Some(line.acked_per_s))]
            .into_iter()
            .chain(line.latencies_us.map(Cell::latency))
            .chain([Cell::Verdict(line.verdict)])
            .collect(),
    };
    let head = ["rate/s", "acked/s", "p50", "p99", "p99.9", "max", "verdict"];
    let table = Table::new("Response time by rate, us", head, sweep.lines().map(row));
    writeln!(f, "<h2>Knee: {}</h2>\n{plot}{table}", Text(sweep.knee()))
}
