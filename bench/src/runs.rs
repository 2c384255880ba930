//! `RunLine`: one run as a row in a table of runs.

use std::fmt;

use crate::histogram::Figure;
use crate::report::Report;

#[derive(Clone, Debug)]
pub(crate) struct RunLine {
    pub(crate) name: String,
    pub(crate) acked_per_s: f64,
    /// p50, p99, p99.9 and max.
    pub(crate) latencies_us: [Figure; 4],
    pub(crate) verdict: String,
}

impl RunLine {
    /// The table's header line; `name` is the title of the first column.
    pub(crate) fn head(name: &str) -> String {
        let latencies =
            ["p50 us", "p99 us", "p99.9 us", "max us"].map(|head| format!("{head:>11}"));
        format!("{name:<12}{:>12}{}  verdict", "acked/s", latencies.concat())
    }

    pub(crate) fn of(name: impl fmt::Display, run: &Report) -> Self {
        let [p50, _, p99, p999, _, max] = run.response_estimates().figures();
        Self {
            name: name.to_string(),
            acked_per_s: run.acked_per_s,
            latencies_us: [p50, p99, p999, max],
            verdict: run.verdict(),
        }
    }
}

impl fmt::Display for RunLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let latencies = self.latencies_us.map(|it| format!("{it:>11}"));
        let (name, acked, latencies) = (&self.name, self.acked_per_s, latencies.concat());
        let line = format!("{name:<12}{acked:>12.1}{latencies}  {}", self.verdict);
        write!(f, "{}", line.trim_end())
    }
}
