//! `read`: prints a range of records.
//!
//! The end offset is read linearizably, so the range includes every earlier acknowledged append.
//! Records below it are committed, so fetching them needs no quorum round.

use std::time::Duration;

use ringwood_net::client::{Client, FetchError, ReadMode, Tail};

use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::{Global, parse_log_name};
use crate::cli::output;
use crate::cli::output::Reader;
use crate::cli::time::parse_time;
use crate::cli::{refusal, signals};
use crate::records::Printer;
use crate::remote::connect;

/// Print a log's records
///
/// Prints one record per line. Stops after --count records, or at the end offset that the log had
/// when the command started. Of Kafka transactions it prints only committed ones, and it stops
/// before the first that is still open. If a log is compacted meanwhile, it reads on to the records
/// that replace the removed ones.
///
/// With -o json, each line is an object with the record's "offset", and its bytes as "text" if they
/// are UTF-8, otherwise as "base64". 'append --input json' reads that format. On a terminal,
/// control characters are escaped unless --raw is given.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood read log-0 --from 0 --count 10
  ringwood read log-0 --from 990
  ringwood read log-0 --since 15m
  ringwood read log-0 -o json >records.jsonl
  ringwood read log-0 --from 17 --count 1 --raw >record.bin"
)]
pub(crate) struct Args {
    /// Log to read
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Offset of the first record [default: the oldest record kept]
    #[arg(long, value_name = "OFFSET")]
    from: Option<u64>,
    /// Start at the first record whose timestamp is at least TIME: 2025-01-31T12:00:00Z, an age
    /// such as 15m, or milliseconds since 1970
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = parse_time)]
    since: Option<i64>,

    /// Maximum number of records [default: all]
    #[arg(long, value_name = "N")]
    count: Option<u64>,

    /// Also print the records of open and aborted Kafka transactions, and their markers
    #[arg(long)]
    uncommitted: bool,

    /// Print the exact bytes, with no newline after a record
    #[arg(long)]
    raw: bool,

    /// Trust the leader's lease for the end offset, if nodes run with --read-lease
    #[arg(long)]
    lease: bool,
}

/// The offset at which a reader has to stop for now, and the log's end.
pub(super) async fn ends(
    client: &Client,
    log: &str,
    uncommitted: bool,
) -> Result<(u64, u64), FetchError> {
    let group = client.log_id(log).ok_or(FetchError::UnknownLog)?;
    let it = client.transactions(group).await?;
    let end = if uncommitted {
        it.end_offset
    } else {
        it.stable_end
    };
    Ok((end, it.end_offset))
}

pub(super) fn follow(client: &Client, log: &str, from: u64, uncommitted: bool) -> Tail {
    match uncommitted {
        true => client.tail(log, from),
        false => client.tail(log, from).committed_only(),
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut printer = Printer::new(global.output, args.raw)?;
    let client = connect::open_for_read(global, args.lease).await?;
    connect::require_log(&client, &args.log)?;
    let mut from = args.from.unwrap_or(0);
    let fault = |error| connect::fetch_failure(&args.log, args.from.unwrap_or(0), error);
    if let Some(time) = args.since {
        let Some(offset) = client
            .offset_at_time(&args.log, time)
            .await
            .map_err(fault)?
        else {
            output::message(
                "no record has such a timestamp; records get one with 'append --timestamp'",
            );
            return Ok(Exit::Ok);
        };
        from = offset;
    }
    let (mut end, log_end) = ends(&client, &args.log, args.uncommitted)
        .await
        .map_err(fault)?;
    if from > log_end {
        return Err(connect::beyond_end(&args.log, from, log_end));
    }
    if from >= end {
        // Every user may see the end offset, so only a fetch shows a missing grant.
        let fetch = client.fetch(&args.log, from, 0, Duration::ZERO, ReadMode::Committed);
        if let Err(error @ FetchError::Denied) = fetch.await {
            return Err(fault(error));
        }
    }
    let mut tail = follow(&client, &args.log, from, args.uncommitted);
    let mut left = args.count.unwrap_or(u64::MAX);
    let mut may_retry = false;
    loop {
        let next = tail.offset();
        let until = end.min(next.saturating_add(left));
        if next >= until {
            if left > 0 && next < log_end && end < log_end {
                output::message(format_args!(
                    "a transaction is open from offset {end}; --uncommitted prints the records after it"
                ));
            }
            return Ok(Exit::Ok);
        }
        let mut records = match tail.try_next_batch().await {
            Ok(records) => records,
            // Skip trimmed records only before the first is printed; later it would leave a gap.
            Err(FetchError::Trimmed { first_offset }) if args.from.is_none() && next == from => {
                from = first_offset;
                tail = follow(&client, &args.log, from, args.uncommitted);
                continue;
            }
            // The read-ahead times out while stdout is full or the process is suspended. Only a
            // second failure says something about the cluster.
            Err(error) if error.is_retryable() && std::mem::take(&mut may_retry) => continue,
            Err(error) => {
                if error == FetchError::Unreachable {
                    refusal::require_admitted(&client).await?;
                }
                return Err(fault(error));
            }
        };
        may_retry = true;
        end = end.max(tail.cleaned_end());
        if records.is_empty() && client.end_offset(&args.log).await.map_err(fault)? < until {
            return Err(fault(FetchError::Rewound { offset: until }));
        }
        records.truncate(
            records
                .partition_point(|it| it.offset < end)
                .min(left as usize),
        );
        left -= records.len() as u64;
        // Let the client send the read-ahead before printing blocks this thread.
        tokio::task::yield_now().await;
        if printer.print(&tail, &records)? == Reader::Gone {
            return Ok(Exit::Ok);
        }
    }
}
