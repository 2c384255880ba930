//! `log trim`, and dispatch to the other `log` verbs.

use std::time::Duration;

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_core::topology::KAFKA_GROUPS_LOG;
use ringwood_net::client::admin::{Change, Check};
use ringwood_net::client::{CatalogError, FetchError};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::parse_count;
use ringwood_ops::remote::connect;
use serde::Serialize;

use super::accept_loss;
use super::admin::consequences::Extent;
use super::admin::{Asked, confirm_steps, logs, replica};
use super::unasked::require;

/// How long a trim waits to learn what it deletes. It must also work on a log that cannot be read.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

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
    Move(replica::Args),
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
  ringwood log trim log-0 --before 1000 --dry-run
  ringwood log trim log-0 --before 1000 --yes"
)]
struct Trim {
    /// Log to trim
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Offset of the first record to keep
    #[arg(long, value_name = "OFFSET", value_parser = parse_count::<u64>)]
    before: u64,

    #[command(flatten)]
    flags: Asked,
}

/// The document of `log trim -o json`.
#[derive(Serialize)]
struct Trimmed<'a> {
    schema: &'static str,
    log: &'a str,
    first_offset: Wide,
    previous_first_offset: Option<Wide>,
    dry_run: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    match args.subcommand {
        Subcommand::Catalog(subcommand) => logs::run(subcommand, global).await,
        Subcommand::Move(args) => replica::run(args, global).await,
        Subcommand::Trim(args) => trim(args, global).await,
        Subcommand::Fence(args) => super::fence::run(args, global).await,
        Subcommand::Resolve(args) => super::resolve::run(args, global).await,
        Subcommand::AcceptLoss(args) => accept_loss::run(args, global).await,
    }
}

async fn trim(Trim { log, before, flags }: Trim, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    connect::require_log(&client, &log).await?;
    // A trim does not need the catalog, so no other failure stops it.
    if log == KAFKA_GROUPS_LOG
        && let Err(CatalogError::Refused(it)) =
            client.plan(&Change::DeleteLogs(vec![log.clone()])).await
        && it.check == Check::Conflict
    {
        return Err(Failure::new(Exit::Refused, it.reason).fix(it.fix));
    }
    let fault = |error| connect::trim_failure(&log, before, error);
    let deleted = |start: Option<u64>| match start {
        Some(start) => describe(&log, start, before, client.has_kept_log(&log)),
        None => format!("all records of {log} below offset {before}"),
    };
    let dry_run = flags.dry_run;
    let (start, first, text) = if dry_run {
        require(&client, Right::Admin, Resource::Log, &log).await?;
        let start = client.start_offset(&log).await.map_err(fault)?;
        let end_offset = client.end_offset(&log).await.map_err(fault)?;
        if before > end_offset {
            return Err(fault(FetchError::BeyondEnd { end_offset }));
        }
        let first = start.max(before);
        let kept = describe(&log, first, end_offset, client.has_kept_log(&log));
        let deleted = deleted(Some(start));
        if let Ok(Ok(overview)) =
            tokio::time::timeout(global.timeout(), client.overview_with_sizes()).await
            && let Some(view) = overview.logs.iter().find(|it| it.name == log && it.size.is_some())
            && let Ok(extent) = Extent::of(&client, view).await
        {
            output::message(format!(
                "bytes to delete: {}",
                extent.below(before).bytes_text(&client).await
            ));
        }
        let text =
            format!("would delete {deleted}\nwould keep {kept}\ndry run: nothing was changed\n");
        (Some(start), first, text)
    } else {
        let start = client.unless_silent(LOOKUP_TIMEOUT, client.start_offset(&log)).await;
        let start = start.ok().and_then(Result::ok);
        if flags.needs_confirmation() {
            confirm_steps(&[format!("delete {}", deleted(start))]).await?;
        }
        let first = client.trim(&log, before).await.map_err(fault)?;
        output::message(format!("deleted {}", deleted(start)));
        (start, first, format!("{log} begins at {first}\n"))
    };
    let _ = match global.output {
        Output::Json => output::print_json(&Trimmed {
            schema: "ringwood.trim/v1",
            log: &log,
            first_offset: Wide(first),
            previous_first_offset: start.map(Wide),
            dry_run,
        })?,
        Output::Table => output::print(&text)?,
    };
    Ok(Exit::Ok)
}

/// Describes the records from offset `start` up to `end`.
fn describe(log: &str, start: u64, end: u64, has_gaps: bool) -> String {
    let bound = if has_gaps { "up to " } else { "" };
    match end.saturating_sub(start) {
        0 => format!("no records of {log}"),
        1 => format!("{bound}1 record of {log}, at offset {start}"),
        count => format!("{bound}{count} records of {log}, at offsets {start} to {}", end - 1),
    }
}
