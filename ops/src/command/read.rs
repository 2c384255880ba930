//! `read`: prints a range of records.

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Reader};
use ringwood_ops::cli::signals;
use ringwood_ops::records::Printer;
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::cursor::{Cursor, Selection, Start};

/// Print a log's records
///
/// Prints one record per line, by default from the oldest. Stops after --count records, or at the
/// end offset that the log had when the command started. Of Kafka transactions it prints only
/// committed ones, and it stops before the first that is still open. If a log is compacted
/// meanwhile, it reads on to the records that replace the removed ones.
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
  ringwood read log-0 --last 10
  ringwood read log-0 --since 15m
  ringwood read log-0 -o json >records.jsonl
  ringwood read log-0 --from 17 --count 1 --raw >record.bin"
)]
pub(crate) struct Args {
    /// Log to read
    #[arg(value_parser = parse_log_name)]
    log: String,

    #[command(flatten)]
    selection: Selection,

    /// Print the exact bytes, with no newline after a record
    #[arg(long)]
    raw: bool,

    /// Trust the leader's lease for the end offset, if nodes run with --read-lease
    #[arg(long)]
    lease: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut printer = Printer::new(global.output, args.raw)?;
    let client = connect::open_for_read(global, args.lease).await?;
    connect::require_log(&client, &args.log).await?;
    let start = args.selection.start().unwrap_or(Start::Oldest);
    let mut cursor = Cursor::open(&client, &args.log, start, args.selection.uncommitted).await?;
    if matches!(start, Start::Time(_)) && cursor.start == Start::End {
        output::message(
            "no record has such a timestamp; records get one with 'append --timestamp'",
        );
    }
    let mut quota = args.selection.quota();
    while !quota.is_spent() {
        let Some(records) = cursor.read().await? else {
            cursor.report_open_transaction();
            break;
        };
        if printer.print(&args.log, quota.take(&records))? == Reader::Gone {
            break;
        }
    }
    Ok(Exit::Ok)
}
