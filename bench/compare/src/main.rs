//! Compares Ringwood with other replicated logs, in alternating runs on one machine.
//!
//! ```text
//! cargo build --release
//! cargo run --release --manifest-path bench/compare/Cargo.toml -- --help
//! ```
//! This is a separate workspace, because the other systems' clients have more dependencies than
//! Ringwood itself.

mod etcd;
mod failure;
mod nats;
mod report;
mod requests;
mod ringwood;
mod rival;
mod rounds;
mod servers;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum};
use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::target::Target;
use tokio::signal::unix::{SignalKind, signal};

use crate::failure::{Failure, io};
use crate::report::Report;
use crate::requests::Shape;
use crate::ringwood::Ringwood;
use crate::rival::{Durability, Ports, Rival};
use crate::rounds::Loads;
use crate::servers::NODE_COUNT;

/// Size of every record, in bytes.
const RECORD_SIZE: usize = 256;

/// Maximum records per request for the systems that are batched.
const BATCH_SIZE_MAX: usize = 128;

/// Batched requests in flight, so that sending overlaps with the server's writes and syncs.
const BATCH_REQUEST_COUNT: usize = 8;

/// Exit codes, the same as those of `ringwood`.
const FAILED: u8 = 1;
const REFUSED: u8 = 5;
const INTERRUPTED: u8 = 130;

/// Compare Ringwood with other systems on this machine
///
/// Starts three nodes of each, appends 256 B records one at a time and then with many in flight,
/// and reports the ratios. Each round measures the latency floor, Ringwood, the other system,
/// Ringwood and the floor again. A round is excluded if the floor changed by more than 25 %, or
/// Ringwood's results by more than 50 %. Systems that are not installed are skipped. All servers
/// are stopped on exit.
#[derive(Debug, Parser)]
#[command(
    name = "ringwood-compare",
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood-compare etcd
  ringwood-compare nats nats-lazy --dir /mnt/nvme -o json
  ringwood-compare nats --logs 100
  ringwood-compare --rounds 9 --window 4096

Exit codes:
    0  at least one system was compared
    1  internal error, or a system did not start
    2  bad command line
    5  none of the systems is installed
  130  interrupted; completed comparisons are printed"
)]
struct Args {
    /// Systems to compare with [default: all]
    #[arg(value_name = "SYSTEM")]
    systems: Vec<System>,

    /// Directory for node data, on the disk to measure
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,

    /// First of up to 20 consecutive ports
    #[arg(long, default_value_t = 7800)]
    #[arg(value_parser = RangedU64ValueParser::<u16>::new().range(1..=65_000))]
    port: u16,

    /// Valid rounds required, 1 to 100; up to twice as many are run
    #[arg(long, value_name = "N", default_value = "5")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    rounds: usize,

    /// Records in flight for the throughput load, 1 to 65536
    #[arg(long, value_name = "N", default_value = "1024")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=65_536))]
    window: usize,

    /// Logs or streams to append to in turn, 1 to 4096; above 1, only for nats and nats-lazy
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=4_096))]
    logs: usize,

    /// Seconds per load, 1 to 3600
    #[arg(long, value_name = "N", default_value = "3")]
    #[arg(value_parser = RangedU64ValueParser::<u64>::new().range(1..=3_600))]
    seconds: u64,

    /// Path of the ringwood binary [default: target/release/ringwood]
    #[arg(long, value_name = "PATH")]
    ringwood: Option<PathBuf>,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: Output,

    /// Also save the results as JSON, for 'ringwood bench report --rivals FILE'
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// A system to compare with, and its configuration.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum System {
    /// A put for each record
    Etcd,
    /// Up to 128 puts in a transaction
    EtcdTxn,
    /// JetStream with sync_interval: always
    Nats,
    /// The same, up to 128 messages in an atomic batch
    NatsBatch,
    /// JetStream defaults: syncs every two minutes, not before acknowledging
    NatsLazy,
}

fn main() -> ExitCode {
    if let Some(error) = servers::become_server() {
        eprintln!("error: cannot start the server: {error}");
        return FAILED.into();
    }
    let args = Args::parse();
    let is_single = |system: &System| !matches!(system, System::Nats | System::NatsLazy);
    if args.logs > 1 && (args.systems.is_empty() || args.systems.iter().any(is_single)) {
        let text = "--logs works only with the systems nats and nats-lazy";
        Args::command().error(ErrorKind::ArgumentConflict, text).exit();
    }
    // The generator and all clients share one thread, as in `ringwood bench`. It must be the main
    // thread, because the servers are killed when the thread that started them exits.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime
        .map_err(io("a runtime"))
        .and_then(|runtime| runtime.block_on(compare_or_stop(&args)));
    match ended {
        Ok(code) => code.into(),
        Err(failure) => {
            eprintln!("error: {failure}");
            match failure {
                Failure::Interrupted => INTERRUPTED.into(),
                _ => FAILED.into(),
            }
        }
    }
}

/// Runs the comparisons until they finish, fail or are interrupted. In each case the servers are
/// stopped, and completed results are printed.
async fn compare_or_stop(args: &Args) -> Result<u8, Failure> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("listening for Ctrl-C"))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(io("listening for SIGTERM"))?;
    let loads = Loads {
        dir: args.dir.clone(),
        round_count: args.rounds,
        window: args.window,
        log_count: args.logs,
        duration: Duration::from_secs(args.seconds),
    };
    let command = command_line().replacen("ringwood", "ringwood-compare", 1);
    let mut report = Report::new(&loads, Environment::look(), command);
    let ended = tokio::select! {
        ended = compare(args, &loads, &mut report) => ended,
        _ = interrupt.recv() => Err(Failure::Interrupted),
        _ = terminate.recv() => Err(Failure::Interrupted),
    };
    if ended.is_ok() || !report.is_empty() {
        print_report(args, &report)?;
    }
    ended?;
    Ok(if report.has_failed() {
        FAILED
    } else if report.is_empty() {
        REFUSED
    } else {
        0
    })
}

fn print_report(args: &Args, report: &Report) -> Result<(), Failure> {
    let json = serde_json::to_string_pretty(report).expect("plain data");
    let text = match args.output {
        Output::Table => report.to_string(),
        Output::Json => json.clone(),
    };
    // A closed pipe must not change the exit code.
    let _ = writeln!(std::io::stdout(), "{text}");
    match &args.save {
        Some(path) => std::fs::write(path, json).map_err(io(path.display().to_string())),
        None => Ok(()),
    }
}

async fn compare(args: &Args, loads: &Loads, report: &mut Report) -> Result<(), Failure> {
    let systems = match &args.systems[..] {
        [] => System::value_variants(),
        systems => systems,
    };
    for system in systems {
        eprintln!("{}", system.name());
        let compared = Comparing { args, loads, report, system: *system };
        if let Err(failure) = compared.run().await {
            report.skip(system.name(), failure)?;
            eprintln!("  left out");
        }
    }
    Ok(())
}

impl System {
    /// The name used on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        value.get_name().to_owned()
    }
}

/// The comparison with one system.
struct Comparing<'a> {
    args: &'a Args,
    loads: &'a Loads,
    report: &'a mut Report,
    system: System,
}

impl Comparing<'_> {
    async fn run(self) -> Result<(), Failure> {
        let (dir, ports) = (&self.args.dir, Ports::new(self.args.port + NODE_COUNT));
        let single = Shape { request_count_max: self.args.window, record_count_max: 1 };
        let batched =
            Shape { request_count_max: BATCH_REQUEST_COUNT, record_count_max: BATCH_SIZE_MAX };
        match self.system {
            System::Etcd => self.compare_with(etcd::start(dir, ports, single).await?).await,
            System::EtcdTxn => self.compare_with(etcd::start(dir, ports, batched).await?).await,
            System::Nats => {
                let nats = nats::start(dir, ports, Durability::Synced, self.args.logs).await?;
                self.compare_with(nats).await
            }
            System::NatsBatch => {
                let nats = nats::start_batched(dir, ports, batched).await?;
                self.compare_with(nats).await
            }
            System::NatsLazy => {
                let nats = nats::start(dir, ports, Durability::Written, self.args.logs).await?;
                self.compare_with(nats).await
            }
        }
    }

    async fn compare_with<T: Target>(self, rival: Rival<T>) -> Result<(), Failure> {
        let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/release/ringwood");
        let program = self.args.ringwood.clone().unwrap_or(built);
        let ringwood =
            Ringwood::start(&program, &self.args.dir, Ports::new(self.args.port), self.args.logs)
                .await
                .map_err(|failure| Failure::Ringwood(failure.into()))?;
        let rounds = self.loads.run_rounds(&ringwood.target, &rival.target).await?;
        self.report.add(self.system.name(), rival.info, rounds);
        Ok(())
    }
}
