//! `bench gossip`: flags and output of the gossip benchmark.

use ringwood_bench::gossip::{self, Plan};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::count_in;

/// Measure gossip load, crash detection and false alarms
///
/// Needs no cluster: all members run in this process. Idle load and crash detection use a UDP socket
/// per member, on loopback. Joining, memory and stalls are always simulated, with at most 1000
/// members. The defaults take about two minutes.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood bench gossip
  ringwood bench gossip --members 10000 --virtual-time"
)]
pub(super) struct Args {
    /// Cluster size, 10 to 10000
    #[arg(long, value_name = "N", default_value = "1000")]
    #[arg(value_parser = count_in::<usize>(10..=10_000))]
    members: usize,

    /// Simulate network and clock; always on above 2000 members, which one thread cannot keep up with
    #[arg(long)]
    virtual_time: bool,

    /// Members to crash, one after another, 1 to 8
    #[arg(long, value_name = "N", default_value = "5")]
    #[arg(value_parser = count_in::<usize>(1..=8))]
    crashes: usize,

    /// Random seed
    #[arg(long, value_name = "N", default_value = "1")]
    seed: u64,
}

const SOCKET_COUNT_MAX: usize = 2_000;

pub(super) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let plan = Plan {
        members: args.members,
        virtual_time: args.virtual_time || args.members > SOCKET_COUNT_MAX,
        crashes: args.crashes,
        seed: args.seed,
    };
    let report = gossip::run(plan, |step| output::message(format!("measuring {step}"))).map_err(
        |error| {
            Failure::new(
                Exit::Refused,
                format!("cannot open {} UDP sockets: {error}", plan.members),
            )
            .fix("raise the limit on open files, or use --virtual-time")
        },
    )?;
    let _ = match global.output {
        Output::Json => output::print_json(&report)?,
        Output::Table => output::print(&report.to_string())?,
    };
    Ok(Exit::Ok)
}
