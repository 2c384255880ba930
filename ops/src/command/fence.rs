//! `log fence`: raises or shows a log's fencing token.

use ringwood_net::client::AppendError;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::failure::append_failure;
use serde_json::json;

use crate::command::unasked::Unasked;

/// Raise or show a log's fencing token
///
/// From then on the log refuses appends with a lower token, or with none. This cannot be undone.
/// Exits with 5 if the log's token is already higher.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood log fence log-0 35 --dry-run
  ringwood log fence log-0 35
  ringwood log fence log-0"
)]
pub(crate) struct Args {
    /// Log to fence
    #[arg(value_parser = parse_log_name)]
    log: String,
    /// The new token [default: show the current one]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    token: Option<u64>,
    #[command(flatten)]
    flags: Unasked,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let Args { log, token, flags: Unasked { dry_run, .. } } = args;
    let client = connect::open(global).await?;
    connect::require_log(&client, &log).await?;
    let fault = |error| append_failure(&format!("cannot fence {log}"), error);
    // Token 0 changes nothing, and reads the current one.
    let raised = token.filter(|_| !dry_run);
    let current = match client.fence(&log, raised.unwrap_or(0)).await {
        Ok(()) => raised,
        Err(AppendError::StaleToken { current })
            if token.is_none_or(|it| dry_run && it >= current) =>
        {
            Some(current)
        }
        Err(error) => return Err(fault(error)),
    };
    let mut text = match current {
        Some(token) => format!("{log} is fenced with token {token}\n"),
        None => format!("{log} has no fencing token\n"),
    };
    if let Some(token) = token {
        let refused = format!(
            "appends with a token below {token} or with none, which includes all Kafka producers; this cannot be undone"
        );
        if !dry_run {
            output::message(format!("{log} refuses {refused}"));
        } else if current != Some(token) {
            text += &format!("{log} would refuse {refused}\n");
        }
    }
    if dry_run {
        text += "dry run: nothing was changed\n";
    }
    let _ = match global.output {
        Output::Json => output::print_json(&json!({
            "schema": "ringwood.fence/v1",
            "log": log,
            "token": token.or(current).map(Wide),
            "dry_run": dry_run,
        }))?,
        Output::Table => output::print(&text)?,
    };
    Ok(Exit::Ok)
}
