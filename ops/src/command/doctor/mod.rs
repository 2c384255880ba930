//! `doctor`: checks the host. Changes nothing and needs no cluster.

mod checks;

use std::path::PathBuf;

use ringwood_bench::environment::Environment;
use ringwood_bench::floor::Floor;
use ringwood_bench::histogram::micros;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::finding::{self, Finding, State};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::signals;
use serde::Serialize;

use crate::command::bench::floor_failure;

/// Check whether this machine is suitable for a node
///
/// Checks the kernel, io_uring, polled mode, memlock and file descriptor limits, clock source, CPU
/// governor, load, direct I/O support and durable write latency. Each problem is listed with a cause
/// and a fix. Takes a few seconds and 50 MiB of temporary space in DIR; changes no settings.
///
/// Exits with 4 if a node cannot run here. Warnings exit with 0.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood doctor --dir /var/lib/ringwood
  ringwood doctor -o json | jq -r '.findings[] | select(.state != \"ok\") | .fix'"
)]
pub(crate) struct Args {
    /// A directory on the disk that the node would use
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

/// The document of `doctor -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
struct Report {
    schema: &'static str,
    /// The worst of all findings: "ok", "warn" or "bad".
    state: State,
    findings: Vec<Finding>,
    /// The latency floor, as in `bench --floor`; null if not measured.
    floor_us: Option<f64>,
    environment: Environment,
}

pub(crate) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    // Read the load average before the disk test adds to it.
    let environment = Environment::look();
    let (disk, floor) = checks::disk(&args.dir).map_err(floor_failure)?;
    let findings = vec![
        checks::kernel(&environment.kernel),
        checks::io_uring(),
        checks::polled_mode(environment.cores),
        disk,
        checks::memlock(),
        checks::nofile(),
        checks::clock_source(),
        checks::governor(),
        checks::load(environment.load_average_before[0], environment.cores),
    ];
    let report = Report::new(findings, floor.as_ref(), environment);
    finding::conclude(&report, &report.findings, global.output)
}

impl Report {
    fn new(findings: Vec<Finding>, floor: Option<&Floor>, environment: Environment) -> Self {
        Self {
            schema: "ringwood.doctor/v1",
            state: finding::worst(&findings),
            findings,
            floor_us: floor.map(|floor| micros(floor.floor)),
            environment,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_finding_sets_the_state_and_fixes_follow_the_table() {
        let report = |kernel: &str, load| {
            let findings = vec![checks::kernel(kernel), checks::load(load, 2)];
            Report::new(findings, None, Environment::look())
        };
        assert_eq!(report("6.1.0", 0.0).state, State::Ok);
        assert_eq!(report("6.1.0", 9.0).state, State::Warn);
        let bad = report("5.4.0", 9.0);
        assert_eq!(bad.state, State::Bad);
        assert_eq!(
            finding::page(&bad.findings),
            "CHECK   STATE  FINDING\n\
             kernel  BAD    Linux 5.4.0\n\
             load    warn   9 on 2 cores\n\
             kernel BAD: a node needs io_uring features from Linux 6.1\n  \
             fix: run on Linux 6.1 or later\n\
             load warn: other processes compete for CPU, which distorts measurements\n  \
             fix: measure when the machine is idle\n"
        );
        let json = serde_json::to_value(&bad).expect("plain data");
        assert_eq!(
            (&json["state"], &json["findings"][1]["state"]),
            (&"bad".into(), &"warn".into())
        );
    }
}
