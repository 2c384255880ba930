//! `log fence`: raises or shows a log's fencing token.

use ringwood_net::client::{AppendError, NotCommittedReason};
use serde_json::json;

use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::{Global, parse_log_name};
use crate::cli::output::{self, Output, Wide};
use crate::remote::connect;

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
    /// Show which writers would be refused, and stop
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let Args {
        log,
        token,
        dry_run,
    } = args;
    let client = connect::open(global).await?;
    connect::require_log(&client, &log)?;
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

/// Maps an append error to an exit code and a fix. `what` prefixes the cause.
pub(crate) fn append_failure(what: &str, error: AppendError) -> Failure {
    if error == AppendError::NotCommitted(NotCommittedReason::NotLeader) {
        return Failure::new(Exit::NoLeader, format!("{what}: the log has no leader"))
            .fix("run 'ringwood status' to check that a majority of nodes is up");
    }
    if error == AppendError::Denied {
        return connect::denied(format!("{what}: {error}"), "append");
    }
    let fix = match error {
        AppendError::StaleToken { .. } => {
            "a writer needs at least that token (--fence); 'ringwood lease acquire' issues a new one"
        }
        AppendError::EndMismatch { .. } => "read the log up to there before you try again",
        AppendError::SequenceGap { .. }
        | AppendError::SequenceTooOld
        | AppendError::SequenceConflict
        | AppendError::UnknownProducer
        | AppendError::StaleEpoch { .. } => {
            "correct --sequence, or start a higher --epoch at --sequence 0"
        }
        AppendError::NotUpgraded => "update every node, then run 'ringwood cluster upgrade'",
        AppendError::EmptyBatch => "give at least one record on stdin",
        AppendError::BatchTooLarge => "split the input into several batches",
        AppendError::KeyTooLarge | AppendError::HeadersTooLarge => {
            "move the data into the record's value"
        }
        _ => "check 'ringwood status', then repeat the command",
    };
    let exit = if let AppendError::Unknown(_) = error {
        Exit::Unknown
    } else {
        Exit::Refused
    };
    Failure::new(exit, format!("{what}: {error}")).fix(fix)
}
