//! Compares Raft implementations by instructions and allocations per record.
//!
//! ```text
//! cargo run --release --manifest-path bench/compare/Cargo.toml --bin cores
//! ```
//! Unlike times, these counts do not depend on the machine's load. Each implementation runs in a
//! short and a long process, and the difference is reported, which cancels out start-up and
//! shutdown.

mod cluster;
mod measure;
mod openraft;
mod raft_rs;
mod report;
mod ringwood;

use std::alloc::System;
use std::io::Write;
use std::process::ExitCode;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use serde::Serialize;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use crate::cluster::run_workload;
use crate::openraft::OpenRaft;
use crate::raft_rs::RaftRs;
use crate::report::Report;
use crate::ringwood::Ringwood;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Count instructions and allocations in Ringwood's Raft core and in other libraries
///
/// Runs three nodes in one process, with in-memory messaging and storage. Appends 256 B records in
/// batches until every node has committed them. Counting instructions needs valgrind.
#[derive(Debug, Parser)]
#[command(name = "cores", verbatim_doc_comment)]
struct Args {
    /// Implementations to measure [default: all]
    #[arg(value_name = "CORE")]
    cores: Vec<Core>,

    /// Number of records, 1 to 10000000
    #[arg(long, value_name = "N", default_value = "100000")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=10_000_000))]
    records: usize,

    /// Records per batch, 1 to 1024
    #[arg(long, value_name = "N", default_value = "64")]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(1..=1_024))]
    batch: usize,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    output: Output,

    /// Run as a measured child process
    #[arg(long, hide = true)]
    measured: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Output {
    Table,
    Json,
}

/// A Raft implementation, and how records are packed into its entries.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Core {
    /// A block for each batch, as a shard makes them
    Ringwood,
    /// A block for each record
    RingwoodSingle,
    /// An entry for each record
    RaftRs,
    /// An entry for each batch
    RaftRsPacked,
    /// An entry for each record
    Openraft,
    /// An entry for each batch
    OpenraftPacked,
}

impl Core {
    /// The name used on the command line.
    fn name(self) -> String {
        let value = self.to_possible_value().expect("no variant is skipped");
        value.get_name().to_owned()
    }

    /// Runs a cluster of this implementation in this process.
    fn run_workload(self, record_count: usize, batch_size: usize) {
        match self {
            Self::Ringwood => run_workload(Ringwood::start(), record_count, batch_size, batch_size),
            Self::RingwoodSingle => run_workload(Ringwood::start(), record_count, batch_size, 1),
            Self::RaftRs => run_workload(RaftRs::start(), record_count, batch_size, 1),
            Self::RaftRsPacked => {
                run_workload(RaftRs::start(), record_count, batch_size, batch_size)
            }
            Self::Openraft => run_workload(OpenRaft::start(), record_count, batch_size, 1),
            Self::OpenraftPacked => {
                run_workload(OpenRaft::start(), record_count, batch_size, batch_size)
            }
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let cores = match &args.cores[..] {
        [] => Core::value_variants(),
        cores => cores,
    };
    if args.measured {
        cores[0].run_workload(args.records, args.batch);
        let counted = ALLOCATOR.stats();
        println!("{}", counted.allocations + counted.reallocations);
        return ExitCode::SUCCESS;
    }
    match Report::measure(cores, args.records, args.batch) {
        Ok(report) => {
            let text = match args.output {
                Output::Table => report.to_string(),
                Output::Json => serde_json::to_string_pretty(&report).expect("plain data"),
            };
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
