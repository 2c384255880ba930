//! The page's sections about loads. Each load is shown by its median run.

use std::fmt;
use std::iter::once;

use super::bars::{Bar, Bars, Scale};
use super::escape::Text;
use super::plot::{Curve, LineStyle, Plot, XAxis};
use super::table::{Cell, Row, Table};
use crate::causes::{self, Split};
use crate::findings::{Load, RunWithFloor};
use crate::histogram::{BEYOND_COUNT_MIN, Quantile, Share, Summary, estimated};
use crate::intervals::Interval;
use crate::report::Report;
use crate::rounding;

/// Compares each load that has one append in flight with the floor.
pub(super) fn write_floor_comparison(
    f: &mut fmt::Formatter<'_>,
    loads: &[Load<'_>],
) -> fmt::Result {
    for load in loads {
        let Some(floor) = load.median_run().floor else {
            continue;
        };
        writeln!(
            f,
            "<h2>Single-append latency against the floor</h2>\n\
             <p class=\"note\">The floor is the lowest latency that this machine allows a \
             durable append: a round trip from client to leader, one from leader to follower, \
             and one of three concurrent disk writes.</p>"
        )?;
        let append = load.median_run().split();
        let append = append.map(|split| Bar::of_append(&load.label(), &split));
        let bars = append.into_iter().chain([Bar::of_floor(floor)]);
        let bars = Bars { scale: Scale::Absolute, bars: bars.collect() };
        write!(f, "{bars}")?;
        let head = ["pair", "floor", "p50", "ratio", "floor p99", "p99", "ratio", "verdict"];
        let row = |(at, paired): (usize, &RunWithFloor<'_>)| Row {
            name: (at + 1).to_string(),
            cells: vec![
                Cell::Figure(paired.floor.map(|floor| floor.floor_us)),
                Cell::latency(paired.run.response_estimates().figure(Share::P50)),
                Cell::Ratio(paired.p50_ratio()),
                Cell::Figure(paired.floor.and_then(|floor| floor.floor_p99_us)),
                Cell::latency(paired.run.response_estimates().figure(Share::P99)),
                Cell::Ratio(paired.p99_ratio()),
                Cell::Verdict(paired.run.verdict()),
            ],
        };
        let caption = "Each run and the floor measured just before it, us";
        let table = Table::new(caption, head, load.runs.iter().enumerate().map(row));
        write!(f, "{table}")?;
    }
    Ok(())
}

/// Writes the percentiles of all loads, with their conditions and warnings.
pub(super) fn write_latencies(f: &mut fmt::Formatter<'_>, loads: &[Load<'_>]) -> fmt::Result {
    if loads.is_empty() {
        return Ok(());
    }
    let plot = distributions(loads);
    writeln!(
        f,
        "<h2>Latency by load</h2>\n\
         <p class=\"note\">Latency counts from an append's scheduled time to its \
         acknowledgement, so it includes queueing behind a stall. Delivery counts from the same \
         time until a subscriber has the record. Percentiles with fewer than \
         {BEYOND_COUNT_MIN} samples above them are marked ~, and not plotted. \
         Hiccups are the delays of a thread \
         that only sleeps: a tail that they match is the machine's, not Ringwood's.</p>\n\
         {plot}{}",
        plot.table()
    )?;
    let head = ["load", "acked/s"].into_iter().chain(Summary::HEADINGS);
    let rows = loads.iter().flat_map(|load| {
        let RunWithFloor { run, hiccups, append_to_reader, delivery, estimates, .. } =
            load.median_run();
        let row = |name: &str, rate, (key, plain), verdict| Row {
            name: name.into(),
            cells: once(rate)
                .chain(estimated(estimates, key, plain).figures().map(Cell::latency))
                .chain([Cell::Verdict(verdict)])
                .collect(),
        };
        let below = |name, summary| row(name, Cell::Text(String::new()), summary, String::new());
        let rate = Cell::Figure(Some(run.acked_per_s));
        let response = ("response", run.response_estimates());
        once(row(&load.name, rate, response, run.verdict()))
            .chain(delivery.map(|it| below("\u{2003}delivery", ("delivery", it.summary))))
            .chain(append_to_reader.map(|it| below("\u{2003}append to reader", ("reader", *it))))
            .chain(hiccups.map(|it| below("\u{2003}hiccups", ("hiccup", it.summary))))
    });
    let caption = "Response time, scheduled to acknowledged, us";
    let table = Table::new(caption, head.chain(["verdict"]), rows);
    writeln!(f, "{table}<ul>")?;
    write_grouped(f, loads, |run| vec![run.conditions()])?;
    write_grouped(f, loads, |run| {
        let cautions = run.cautions.iter();
        cautions.map(|text| format!("caution: {text}")).collect()
    })?;
    writeln!(f, "</ul>")
}

/// Lists each distinct text from `texts_of` once, with the names of the loads that it applies to.
fn write_grouped(
    f: &mut fmt::Formatter<'_>,
    loads: &[Load<'_>],
    texts_of: impl Fn(&Report) -> Vec<String>,
) -> fmt::Result {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for load in loads {
        for text in texts_of(load.median_run().run) {
            match groups.iter_mut().find(|(earlier, _)| *earlier == text) {
                Some((_, names)) => names.push(&load.name),
                None => groups.push((text, vec![&load.name])),
            }
        }
    }
    for (text, names) in groups {
        let names = match names.len() == loads.len() {
            true => "all".into(),
            false => names.join("; "),
        };
        writeln!(f, "<li>{}: {}</li>", Text(names), Text(text))?;
    }
    Ok(())
}

/// Plots latency by percentile for each load, and the floor's p50 and p99.
fn distributions(loads: &[Load<'_>]) -> Plot {
    let runs = || loads.iter().map(Load::median_run);
    let longest = runs().flat_map(|paired| {
        once(&paired.run.distribution).chain(paired.delivery.map(|it| &it.distribution))
    });
    let longest = longest.max_by_key(|points| points.len());
    let points = longest.into_iter().flatten().map(|point| point.percent);
    let points: Vec<f64> = points.collect();
    let at_points = |known: &[Quantile]| {
        let at = |percent: &f64| known.iter().find(|point| point.percent == *percent);
        points.iter().map(|it| Some(at(it)?.us)).collect()
    };
    let of_loads = loads.iter().enumerate().flat_map(|(colour, load)| {
        let RunWithFloor { run, hiccups, delivery, .. } = load.median_run();
        let curve = |name, known, style| Curve { name, us: at_points(known), style, colour };
        let name = format!("hiccups during {}", load.name);
        let delivered = format!("{}, delivery", load.label());
        once(curve(load.label(), &run.distribution, LineStyle::Line))
            .chain(delivery.map(|it| curve(delivered, &it.distribution, LineStyle::Dashes)))
            .chain(hiccups.map(|it| curve(name, &it.distribution, LineStyle::Dotted)))
    });
    let of_floor = runs().find_map(|paired| paired.floor).map(|floor| Curve {
        name: "floor".into(),
        us: points
            .iter()
            .map(|percent| match percent {
                50.0 => Some(floor.floor_us),
                99.0 => floor.floor_p99_us,
                _ => None,
            })
            .collect(),
        style: LineStyle::Reference,
        colour: 0,
    });
    Plot {
        caption: "Latency by percentile".into(),
        x_axis: XAxis::Percent,
        curves: of_loads.chain(of_floor).collect(),
        points,
        mark: None,
        range_us: None,
    }
}

/// Writes a plot of latency over time for each load, all on the same scale.
pub(super) fn write_time(f: &mut fmt::Formatter<'_>, loads: &[Load<'_>]) -> fmt::Result {
    writeln!(f, "<h2>Latency over time</h2>\n<div class=\"plots\">")?;
    let plots = loads.iter().map(over_time);
    let mut plots: Vec<Plot> = plots.filter(|plot| !plot.points.is_empty()).collect();
    let extremes = plots.iter().filter_map(Plot::extremes_us);
    let range = extremes.reduce(|a, b| [a[0].min(b[0]), a[1].max(b[1])]);
    plots.iter_mut().for_each(|plot| plot.range_us = range);
    plots.iter().try_for_each(|plot| write!(f, "{plot}"))?;
    writeln!(f, "</div>")?;
    let tables = plots.iter().map(Plot::table);
    tables.into_iter().try_for_each(|table| write!(f, "{table}"))
}

fn over_time(load: &Load<'_>) -> Plot {
    let intervals = &load.median_run().run.intervals;
    let percentiles: [(_, fn(&Interval) -> _); 4] = [
        ("p50", |interval| interval.p50_us),
        ("p90", |interval| interval.p90_us),
        ("p99", |interval| interval.p99_us),
        ("max", |interval| interval.max_us),
    ];
    let curves = percentiles.into_iter().enumerate();
    let curves = curves.map(|(colour, (name, us))| Curve {
        name: name.into(),
        us: intervals.iter().map(us).collect(),
        style: LineStyle::Line,
        colour,
    });
    let hiccups = load.median_run().hiccups.map(|hiccups| Curve {
        name: "longest hiccup".into(),
        us: (0..intervals.len()).map(|at| *hiccups.interval_max_us.get(at)?).collect(),
        style: LineStyle::Dotted,
        colour: 3,
    });
    // Omit empty curves: short intervals may all have too few samples for a p99.
    let has_values = |curve: &Curve| curve.us.iter().any(Option::is_some);
    Plot {
        caption: load.label(),
        x_axis: XAxis::Seconds,
        points: intervals.iter().map(|interval| interval.at_s).collect(),
        curves: curves.chain(hiccups).filter(has_values).collect(),
        mark: None,
        range_us: None,
    }
}

/// Writes the latency breakdown of each load, as bars and as a table.
pub(super) fn write_breakdowns(f: &mut fmt::Formatter<'_>, loads: &[Load<'_>]) -> fmt::Result {
    let labelled = loads.iter().flat_map(|load| {
        let (run, name) = (load.median_run(), load.label());
        let slowest = run.causes.map(|it| (format!("{name}, slowest 1 %"), it.slowest.clone()));
        run.split().map(|it| (name, it)).into_iter().chain(slowest)
    });
    let (names, splits): (Vec<String>, Vec<Split>) = labelled.unzip();
    if splits.is_empty() {
        return Ok(());
    }
    let row = |name: String| Row {
        cells: splits
            .iter()
            .map(|split| {
                let us = split.us_of(&name);
                Cell::Text(format!("{} ({:.0} %)", rounding::figure(us), split.percent(us)))
            })
            .collect(),
        name,
    };
    let bars = names.iter().zip(&splits);
    let bars = Bars {
        scale: Scale::Relative,
        bars: bars.map(|(name, it)| Bar::of_append(name, it)).collect(),
    };
    let caption = "Mean time per part (us), and share of the total";
    let head = ["part"].into_iter().chain(names.iter().map(String::as_str));
    let rows = causes::labels(splits.iter()).into_iter().map(row);
    let table = Table::new(caption, head, rows);
    write!(
        f,
        "<h2>Latency breakdown</h2>\n<p class=\"note\">A turn is one pass of a node's event loop. \
         A part names the node that the appends waited for.</p>\n{bars}{table}"
    )
}
