//! Formats a `Report` as text.

use std::fmt;

use crate::causes::Causes;
use crate::delivery::Delivery;
use crate::histogram::{BEYOND_COUNT_MIN, Estimates, Summary, estimated};
use crate::reading::Reading;
use crate::report::{KAFKA_DURABILITY, LEADERS_UNKNOWN, Report};

impl Report {
    /// Describes the load and its conditions in one line.
    pub(crate) fn load(&self) -> String {
        format!("{}: {}", self.load_name(), self.conditions())
    }

    /// Describes the mode, and the rate or concurrency.
    pub(crate) fn load_name(&self) -> String {
        let arrivals = self.arrivals.as_deref();
        let in_flight = self.concurrency.unwrap_or(0);
        match (self.rate_per_s, arrivals) {
            (Some(rate), arrivals) => {
                format!("open loop at {rate}/s ({})", arrivals.unwrap_or("even"))
            }
            (None, Some(bursts)) => format!("closed loop, {in_flight} in flight, {bursts}"),
            (None, None) => format!("closed loop, {in_flight} in flight"),
        }
    }

    /// The response times, with the percentiles up to p99.9 that have few samples.
    pub(crate) fn response_estimates(&self) -> Summary {
        Summary {
            p50_us: self.p50_us,
            p90_us: self.p90_us,
            p99_us: self.p99_us,
            p999_us: self.p999_us,
            ..self.response
        }
    }

    /// "valid", or "invalid" with the reason.
    pub(crate) fn verdict(&self) -> String {
        match &self.invalid {
            Some(invalid) => format!("invalid: {invalid}"),
            None => "valid".into(),
        }
    }

    /// Writes the environment and the command line.
    pub(crate) fn write_environment(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }

    /// Describes everything but the rate or concurrency, which is what the runs of a sweep share.
    pub(crate) fn conditions(&self) -> String {
        let with_readers = match &self.readers {
            Some(Reading { readers, from, .. }) => {
                format!(" with readers ({readers}, from the {from})")
            }
            None => String::new(),
        };
        let logs = match &self.logs[..] {
            [first, _, _, _, .., last] => format!("{} logs, {first} to {last},", self.logs.len()),
            few => few.join(", "),
        };
        let durability = match self.durability.as_str() {
            KAFKA_DURABILITY => format!("over the Kafka protocol with {KAFKA_DURABILITY}"),
            level => format!("durable on a {level}"),
        };
        format!(
            "{} by {} producer{} to {}{with_readers} for {} s after {} s of warm-up, {durability}",
            self.payload,
            self.producers,
            if self.producers == 1 { "" } else { "s" },
            logs,
            self.duration_s,
            self.warmup_s,
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_with(f, std::iter::empty(), None, None, None)
    }
}

impl Report {
    /// Writes the report with further rows of latencies.
    pub(crate) fn write_with<'a>(
        &'a self,
        f: &mut fmt::Formatter<'_>,
        rows: impl Iterator<Item = (&'a str, Summary)>,
        estimates: Option<&Estimates>,
        delivery: Option<&Delivery>,
        causes: Option<&Causes>,
    ) -> fmt::Result {
        writeln!(f, "{}", self.load())?;
        writeln!(
            f,
            "acked      {}/s  {:.2} MiB/s  ({} appends, {} errors)",
            self.acked_per_s,
            self.bytes_per_s / f64::from(1 << 20),
            self.acked,
            self.errors
        )?;
        for (name, count) in self.errors_by.iter().filter(|(_, count)| **count > 0) {
            writeln!(f, "  {name:<8} {count}")?;
        }
        write_heading(f)?;
        let own = [
            ("response", self.response_estimates()),
            ("service", self.service),
            ("slip", self.slip),
        ];
        for (name, summary) in own.into_iter().chain(rows) {
            write_row(f, name, &estimated(estimates, name, summary))?;
        }
        if self.acked > 0 && self.response.p9999_us.is_none() {
            writeln!(f, "~ fewer than {BEYOND_COUNT_MIN} samples lie above it")?;
        }
        write!(
            f,
            "longest gap {:.1} ms, {:.3} s after the start",
            self.longest_gap_ms, self.longest_gap_at_s
        )?;
        match self.cautions.iter().any(|it| it == LEADERS_UNKNOWN) {
            true => writeln!(f)?,
            false => writeln!(f, "; {} leader changes", self.leader_changes)?,
        }
        match (causes, &self.breakdown) {
            (Some(causes), _) => writeln!(f, "{causes}")?,
            (None, Some(breakdown)) => writeln!(f, "{breakdown}")?,
            (None, None) => {}
        }
        if let Some(delivery) = delivery {
            writeln!(f, "{delivery}")?;
        }
        if let Some(readers) = &self.readers {
            writeln!(f, "{readers}")?;
        }
        writeln!(
            f,
            "generator and client: {:.2} of a core, {:.2} excluding busy-polling",
            self.generator.cpu_share, self.generator.busy_share
        )?;
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        if let Some(invalid) = &self.invalid {
            writeln!(f, "INVALID: {invalid}")?;
        }
        self.write_environment(f)
    }
}

pub(crate) fn write_heading(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let heads = Summary::HEADINGS.map(|head| format!("{head:>11}"));
    writeln!(f, "us       {}", heads.concat())
}

pub(crate) fn write_row(f: &mut fmt::Formatter<'_>, name: &str, summary: &Summary) -> fmt::Result {
    // A long name takes room from the first column.
    let [first, rest @ ..] = summary.figures();
    let (width, rest) = (19usize.saturating_sub(name.len()), rest.map(|it| format!("{it:>11}")));
    writeln!(f, "{name} {first:>width$}{}", rest.concat())
}
