//! `tail`: prints each committed record once, in order, across leader changes.

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::Reader;
use ringwood_ops::cli::signals;
use ringwood_ops::records::Printer;
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::cursor::{Cursor, Selection, Start};

/// Follow a log: print records as they are committed
///
/// By default it starts at the log's end. It continues across leader changes until Ctrl-C or --count.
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
  ringwood tail log-0 --last 10
  ringwood tail log-0 --from 0 | grep --line-buffered ERROR"
)]
pub(crate) struct Args {
    /// Log to follow
    #[arg(value_parser = parse_log_name)]
    log: String,

    #[command(flatten)]
    selection: Selection,

    /// Print the exact bytes, with no newline after a record
    #[arg(long)]
    raw: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut printer = Printer::new(global.output, args.raw)?;
    let client = connect::open(global).await?;
    connect::require_log(&client, &args.log).await?;
    let start = args.selection.start().unwrap_or(Start::End);
    let mut cursor = Cursor::open(&client, &args.log, start, args.selection.uncommitted).await?;
    let mut quota = args.selection.quota();
    while !quota.is_spent() {
        let records = cursor.follow().await?;
        if printer.print(&args.log, quota.take(&records))? == Reader::Gone {
            break;
        }
    }
    Ok(Exit::Ok)
}
