//! Compares Ringwood's journal with raft-engine, by the cost of durable appends on a real disk.
//!
//! ```text
//! cargo run --release --manifest-path bench/compare/Cargo.toml --bin journals
//! ```
//! Both run alternately in this process, so that machine noise affects them alike. Ratios are
//! computed per round, and their median is reported.

mod disk;
mod measurement;
mod raft_engine;
mod report;
mod ringwood;
mod rounds;

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;

use crate::report::Report;
use crate::rounds::{BATCH_SIZE_MAX, Loads};

/// Compare Ringwood's journal with TiKV's raft-engine
///
/// One thread appends 256 B entries in batches, and waits for each batch to be durable. Both
/// journals recycle 256 MiB of files in the same directory. They run alternately, and ratios are
/// computed per round. Bytes written come from the device's counters, so keep the disk otherwise
/// idle.
#[derive(Debug, Parser)]
#[command(name = "journals", verbatim_doc_comment)]
struct Args {
    /// Entries in a batch, 1 to 1024
    #[arg(value_name = "BATCH", default_values = ["1", "64", "1024"])]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=BATCH_SIZE_MAX as u64))]
    batches: Vec<usize>,

    /// Directory for temporary files, on the disk to measure
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,

    /// Rounds per batch size, 1 to 100
    #[arg(long, value_name = "N", default_value = "5")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=100))]
    rounds: usize,

    /// Seconds per measurement, 1 to 3600
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = RangedU64ValueParser::<u64>::new().range(1..=3_600))]
    seconds: u64,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: Output,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Output {
    Table,
    Json,
}

fn main() -> ExitCode {
    match compare(&Args::parse()) {
        Ok(text) => {
            // A closed pipe must not change the exit code.
            let _ = writeln!(std::io::stdout(), "{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn compare(args: &Args) -> Result<String, Box<dyn Error>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        flag::register(signal, Arc::clone(&stop))?;
    }
    let loads = Loads {
        batch_sizes: args.batches.clone(),
        round_count: args.rounds,
        duration: Duration::from_secs(args.seconds),
        stop,
    };
    let report = Report::measure(&args.dir, &loads)?;
    Ok(match args.output {
        Output::Table => report.to_string(),
        Output::Json => serde_json::to_string_pretty(&report)?,
    })
}
