//! `log resolve`: decides the outcome of records that `append` reported as unknown.

use ringwood_net::client::{FetchError, Receipt, Resolution, ResolveError};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::failure::append_failure;
use serde_json::json;

/// Find out how many records with an unknown outcome are stored
///
/// Takes the receipt that 'append' prints when it exits with 6. The answer is final: the other
/// records can no longer be stored. After 'append --producer', continue with a higher --epoch.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood log resolve log-0 \"$(jq -r .receipt append.json)\""
)]
pub(crate) struct Args {
    /// Log that was appended to
    #[arg(value_parser = parse_log_name)]
    log: String,
    /// Receipt from 'append'
    receipt: Receipt,
}

pub(crate) async fn run(Args { log, receipt }: Args, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    connect::require_log(&client, &log).await?;
    let resolution = client.resolve(&log, receipt).await.map_err(|error| match error {
        ResolveError::Append(error) => append_failure("the outcome is still unknown", error),
        ResolveError::Fetch(FetchError::Trimmed { first_offset }) => Failure::new(
            Exit::Unknown,
            format!("the records may have been among those trimmed below offset {first_offset}"),
        )
        .fix("resolve a receipt before retention reaches its records"),
        ResolveError::Fetch(error) => connect::fetch_failure(&log, receipt.position(), error),
        error => Failure::new(Exit::Refused, error).fix("name the log that was appended to"),
    })?;
    let (first, count) = match resolution {
        Resolution::Committed { offset, count } => (Some(offset), count),
        Resolution::NotCommitted => (None, 0),
    };
    let _ = match global.output {
        Output::Json => output::print_json(&json!({
            "schema": "ringwood.resolve/v1",
            "log": log,
            "first": first.map(Wide),
            "count": Wide(count),
            "not_committed": Wide(receipt.count() - count),
        }))?,
        Output::Table => {
            let place = first.map(|first| format!(", from offset {first}")).unwrap_or_default();
            output::print(&format!("committed to {log}: {count} of {}{place}\n", receipt.count()))?
        }
    };
    Ok(Exit::Ok)
}
