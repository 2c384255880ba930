//! `log trim`, and dispatch to the other `log` verbs.

use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::{Global, parse_log_name};
use crate::cli::output::{self, Output, Wide};
use crate::cli::signals;
use crate::remote::connect;

use super::accept_loss;
use super::admin::logs;

/// Create, list, change and delete logs
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    #[command(flatten)]
    Catalog(logs::Subcommand),
    Trim(Trim),
    Fence(super::fence::Args),
    Resolve(super::resolve::Args),
    AcceptLoss(accept_loss::Args),
}

/// Delete a log's oldest records
///
/// Records below --before become unreadable on all nodes. This cannot be undone. Disk space is
/// freed in whole segments of up to 64 MiB, so a small trim may free nothing yet.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood log trim log-0 --before 1000"
)]
struct Trim {
    /// Log to trim
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Offset of the first record to keep
    #[arg(long, value_name = "OFFSET")]
    before: u64,
}

/// The document of `log trim -o json`.
#[derive(Serialize)]
struct Trimmed<'a> {
    schema: &'static str,
    log: &'a str,
    first_offset: Wide,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    match args.subcommand {
        Subcommand::Catalog(subcommand) => logs::run(subcommand, global).await,
        Subcommand::Trim(args) => trim(args, global).await,
        Subcommand::Fence(args) => super::fence::run(args, global).await,
        Subcommand::Resolve(args) => super::resolve::run(args, global).await,
        Subcommand::AcceptLoss(args) => accept_loss::run(args, global).await,
    }
}

async fn trim(args: Trim, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    connect::require_log(&client, &args.log)?;
    let fault = |error| connect::trim_failure(&args.log, args.before, error);
    let first = client.trim(&args.log, args.before).await.map_err(fault)?;
    match global.output {
        Output::Json => {
            let _ = output::print_json(&Trimmed {
                schema: "ringwood.trim/v1",
                log: &args.log,
                first_offset: Wide(first),
            })?;
        }
        Output::Table => {
            let _ = output::print(&format!("{} begins at {first}\n", args.log))?;
        }
    }
    Ok(Exit::Ok)
}
