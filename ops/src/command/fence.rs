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
}

pub(crate) async fn run(Args { log, token }: Args, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    connect::require_log(&client, &log)?;
    let token = match client.fence(&log, token.unwrap_or(0)).await {
        Ok(()) => token,
        Err(AppendError::StaleToken { current }) if token.is_none() => Some(current),
        Err(error) => return Err(append_failure(&format!("cannot fence {log}"), error)),
    };
    let _ = match (global.output, token) {
        (Output::Json, _) => output::print_json(
            &json!({"schema": "ringwood.fence/v1", "log": log, "token": token.map(Wide)}),
        )?,
        (Output::Table, Some(token)) => {
            output::print(&format!("{log} is fenced with token {token}\n"))?
        }
        (Output::Table, None) => output::print(&format!("{log} has no fencing token\n"))?,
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
