//! `topic consume`: prints the records of a topic's partitions.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use ringwood_net::client::StoredMessage;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{Output, Reader};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::template::{Template, parse_delimiter};
use ringwood_ops::records::Printer;
use ringwood_ops::remote::connect;
use ringwood_ops::remote::topic::{PARALLEL_COUNT, Partitions, parse_topic};
use ringwood_ops::transfer::cursor::{Cursor, Quota, Selection, Start};

/// How often a follower looks for new partitions, which needs no request.
const GROWTH_INTERVAL: Duration = Duration::from_secs(1);

/// Print a topic's records, and follow it
///
/// Starts at the oldest records, and runs until Ctrl-C, --count or --exit. It prints the stored
/// records one partition after another, then new ones as they are committed. --from, --since and
/// --last apply to each partition, and --count to all together. It joins no consumer group.
/// What kcat and rpk call -o is --from here.
///
/// The fields of --format:
///   %t topic    %p partition   %o offset   %T timestamp in ms   %h headers
///   %k key      %K its size    %s value    %S its size          (null has size -1)
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    mut_arg("count", |it| it.short('n').short_alias('c').alias("num")),
    after_help = r"Examples:
  ringwood topic consume orders
  ringwood topic consume orders -e -f '%p %o %k %s\n'
  ringwood topic consume orders --from end -n 1
  ringwood topic consume orders -p 2 --last 10 -e -o json"
)]
pub(super) struct Args {
    /// Topic to read
    #[arg(value_parser = parse_topic)]
    topic: String,
    /// Read only these partitions
    #[arg(long, short, alias = "partitions", value_name = "N,..", value_delimiter = ',')]
    partition: Vec<usize>,
    #[command(flatten)]
    selection: Selection,
    /// Stop at the end of the partitions
    #[arg(long, short)]
    exit: bool,
    /// What to print for each record; \n, \t and \xNN are escapes [default: %s\n]
    #[arg(long, short, value_name = "TEXT", value_parser = Template::parse)]
    format: Option<Template>,
    /// Print the key and this text before each value
    #[arg(long, short = 'K', value_name = "TEXT", conflicts_with = "format")]
    #[arg(value_parser = parse_delimiter)]
    key_delimiter: Option<Bytes>,
    /// Print a null key or value as NULL, not as nothing
    #[arg(long, short = 'Z')]
    show_null: bool,
}

impl Args {
    fn printer(&self, output: Output) -> Result<Printer, Failure> {
        if output == Output::Json && (self.format.is_some() || self.key_delimiter.is_some()) {
            let cause = "--format and --key-delimiter cannot be used with -o json";
            return Err(
                Failure::new(Exit::Usage, cause).fix("leave them out; JSON has every field")
            );
        }
        let line = || Template::line(self.key_delimiter.as_deref());
        let mut template = self.format.clone().unwrap_or_else(line);
        if self.show_null {
            template.null = "NULL";
        }
        Ok(Printer::for_topic(output, template))
    }
}

struct Sink {
    printer: Printer,
    quota: Quota,
}

impl Sink {
    /// Returns whether to stop.
    fn print(&mut self, cursor: &Cursor<'_>, records: &[StoredMessage]) -> Result<bool, Failure> {
        let records = self.quota.take(records);
        let reader = self.printer.print(cursor.log(), records)?;
        Ok(reader == Reader::Gone || self.quota.is_spent())
    }
}

pub(super) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut sink = Sink { printer: args.printer(global.output)?, quota: args.selection.quota() };
    let client = connect::open(global).await?;
    let mut partitions = Partitions::find(&client, &args.topic)?;
    let selected = partitions.select(&args.partition)?;
    let start = match args.selection.start().unwrap_or(Start::Oldest) {
        // Partitions differ in length.
        Start::Offset(offset) if selected.len() > 1 => Start::Near(offset),
        start => start,
    };
    let uncommitted = args.selection.uncommitted;
    let cursors = stream::iter(selected)
        .map(|index| Cursor::open(&client, &partitions.logs[index], start, uncommitted));
    let cursors: Vec<Cursor<'_>> = cursors.buffered(PARALLEL_COUNT).try_collect().await?;
    if sink.quota.is_spent() {
        return Ok(Exit::Ok);
    }

    // Reading all partitions at once would hold a full fetch for each.
    let mut followers = FuturesUnordered::new();
    for mut cursor in cursors {
        if args.exit {
            while let Some(records) = cursor.read().await? {
                if sink.print(&cursor, &records)? {
                    return Ok(Exit::Ok);
                }
            }
            cursor.report_open_transaction();
            continue;
        }
        while let Some(records) = cursor.catch_up().await {
            if sink.print(&cursor, &records)? {
                return Ok(Exit::Ok);
            }
        }
        followers.push(follow(cursor));
    }
    if args.exit {
        return Ok(Exit::Ok);
    }
    let mut growth = tokio::time::interval(GROWTH_INTERVAL);
    loop {
        tokio::select! {
            Some((records, cursor)) = followers.next() => {
                if sink.print(&cursor, &records?)? {
                    return Ok(Exit::Ok);
                }
                followers.push(follow(cursor));
            }
            _ = growth.tick(), if args.partition.is_empty() => {
                for log in partitions.grow(&client) {
                    followers.push(follow(Cursor::new(&client, log, uncommitted)));
                }
            }
        }
    }
}

async fn follow(mut cursor: Cursor<'_>) -> (Result<Vec<StoredMessage>, Failure>, Cursor<'_>) {
    (cursor.follow().await, cursor)
}
