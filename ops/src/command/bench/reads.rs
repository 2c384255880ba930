//! `bench reads`: compares lease reads with quorum reads.

use std::fmt;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::count_in;
use ringwood_ops::remote::connect;
use serde::Serialize;

/// Consecutive reads of one kind. The first batch of each kind is a warm-up.
const BATCH_COUNT: usize = 100;

/// Compare the latency of lease reads and quorum reads
///
/// Reads a log's end offset linearizably, one read at a time, and alternates between the two kinds.
/// Unless the nodes run with --read-lease, both kinds ask a quorum.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment, after_help = "Examples:\n  ringwood bench reads --count 50000")]
pub(super) struct Args {
    /// Log to read
    #[arg(long, default_value = "log-0", value_parser = parse_log_name)]
    log: String,

    /// Reads of each kind, 100 to 10000000
    #[arg(long, value_name = "N", default_value = "10000")]
    #[arg(value_parser = count_in::<usize>(100..=10_000_000))]
    count: usize,
}

#[derive(Serialize)]
struct Latency {
    p50_us: f64,
    p99_us: f64,
}

#[derive(Serialize)]
struct Report {
    schema: &'static str,
    count: usize,
    quorum: Latency,
    lease: Latency,
}

pub(super) async fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let clients =
        [connect::open_for_read(global, false).await?, connect::open_for_read(global, true).await?];
    connect::require_log(&clients[0], &args.log).await?;
    let mut samples = [Vec::new(), Vec::new()];
    while samples[0].len() < BATCH_COUNT + args.count {
        for (client, samples) in clients.iter().zip(&mut samples) {
            for _ in 0..BATCH_COUNT {
                samples.push(connect::time_end_offset(client, &args.log).await?);
            }
        }
    }
    let [quorum, lease] = samples.map(|mut samples| {
        let samples = &mut samples[BATCH_COUNT..][..args.count];
        samples.sort_unstable();
        let [p50_us, p99_us] =
            [50, 99].map(|percent| samples[args.count * percent / 100].as_nanos() as f64 / 1e3);
        Latency { p50_us, p99_us }
    });
    super::print(
        global.output,
        &Report { schema: "ringwood.bench.reads/v1", count: args.count, quorum, lease },
    )?;
    Ok(Exit::Ok)
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, Latency { p50_us, p99_us }) in [("quorum", &self.quorum), ("lease", &self.lease)]
        {
            writeln!(f, "{name:<6}  p50 {p50_us:>8.1} us  p99 {p99_us:>8.1} us")?;
        }
        write!(f, "lease / quorum at p50: {:.2}", self.lease.p50_us / self.quorum.p50_us)
    }
}
