//! `tail`: prints each committed record once, in order, across leader changes.

use ringwood_net::client::FetchError;

use super::read::{ends, follow};
use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::{Global, parse_log_name};
use crate::cli::output::Reader;
use crate::cli::time::parse_time;
use crate::cli::{refusal, signals};
use crate::records::Printer;
use crate::remote::connect;

/// Follow a log: print records as they are committed
///
/// Starts at the end of the log, or at --from, and continues across leader changes until Ctrl-C.
/// --timeout limits the initial connection, not the wait for records. Never skips records: exits
/// with 5 if they were trimmed, or if the log has gone backwards, as after a restore. The records
/// of a Kafka transaction are printed once it commits, and later records wait for it.
///
/// With -o json, each line is an object with the record's "offset", and its bytes as "text" if they
/// are UTF-8, otherwise as "base64". 'append --input json' reads that format. On a terminal,
/// control characters are escaped unless --raw is given.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood tail log-0
  ringwood tail log-0 --from 0 | grep --line-buffered ERROR"
)]
pub(crate) struct Args {
    /// Log to follow
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Offset of the first record [default: the log's end]
    #[arg(long, value_name = "OFFSET")]
    from: Option<u64>,
    /// Start at the first record whose timestamp is at least TIME: 2025-01-31T12:00:00Z, an age
    /// such as 15m, or milliseconds since 1970
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = parse_time)]
    since: Option<i64>,

    /// Also print the records of open and aborted Kafka transactions, and their markers
    #[arg(long)]
    uncommitted: bool,

    /// Print the exact bytes, with no newline after a record
    #[arg(long)]
    raw: bool,
}

/// Runs until stdout is closed or the process is interrupted.
pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut printer = Printer::new(global.output, args.raw)?;
    let client = connect::open(global).await?;
    connect::require_log(&client, &args.log)?;
    let fault = |error| connect::fetch_failure(&args.log, args.from.unwrap_or(0), error);
    let (end, log_end) = ends(&client, &args.log, args.uncommitted)
        .await
        .map_err(fault)?;
    let from = args.from.unwrap_or(end);
    if from > log_end {
        return Err(connect::beyond_end(&args.log, from, log_end));
    }
    let from = match args.since {
        Some(time) => client
            .offset_at_time(&args.log, time)
            .await
            .map_err(fault)?
            .unwrap_or(end),
        None => from,
    };
    let mut tail = follow(&client, &args.log, from, args.uncommitted);
    loop {
        let records = tail.next_batch().await;
        if records == Err(FetchError::Denied) {
            refusal::require_admitted(&client).await?;
        }
        let records = records.map_err(fault)?;
        if printer.print(&tail, &records)? == Reader::Gone {
            return Ok(Exit::Ok);
        }
    }
}
