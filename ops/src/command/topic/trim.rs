//! `topic trim`: deletes the oldest records of a topic's partitions.

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_net::client::FetchError;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::Wide;
use ringwood_ops::cli::signals;
use ringwood_ops::cli::time::Cutoff;
use ringwood_ops::cli::units::parse_count;
use ringwood_ops::remote::connect::{self, catalog_failure};
use ringwood_ops::remote::topic::{PARALLEL_COUNT, Partitions, parse_topic};
use serde_json::{Value, json};

use crate::command::admin::consequences::{Amount, Extent};
use crate::command::admin::{Ask, Flags, print, topics};

/// Delete a topic's oldest records
///
/// The topic keeps its settings and offsets, and its consumer groups keep theirs. This cannot be undone.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("point").required(true), after_help = "\
Examples:
  ringwood topic trim orders --before-time 7d --dry-run
  ringwood topic trim orders -p 2 --before 1000
  ringwood topic trim orders --all --yes")]
pub(crate) struct Args {
    /// The topic
    #[arg(value_parser = parse_topic)]
    topic: String,
    /// Only these partitions [default: all]
    #[arg(long, short, alias = "partitions", value_name = "N,..", value_delimiter = ',')]
    partition: Vec<usize>,
    /// Offset of the first record to keep in each partition
    #[arg(long, group = "point", value_name = "OFFSET", value_parser = parse_count::<u64>)]
    before: Option<u64>,
    /// Keep the records from the first whose timestamp is this or later: a time with its zone, or an age such as 7d
    #[arg(long, group = "point", value_name = "TIME", value_parser = Cutoff::parse)]
    before_time: Option<Cutoff>,
    /// Delete all records that the topic has now
    #[arg(long, group = "point")]
    all: bool,
    #[command(flatten)]
    flags: Flags,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let overview = client.overview_with_sizes().await.map_err(catalog_failure)?;
    let logs = topics::find(&client, &overview, &args.topic)?.partitions;
    let selected = Partitions::find(&client, &args.topic)?.select(&args.partition)?;
    let cluster_time = overview.earliest_time.or(overview.time);
    let before_time = args.before_time.map(|cutoff| cutoff.time(cluster_time));
    let examine = async |index: usize| {
        let log = &logs[index].name;
        let fault = |error| connect::trim_failure(log, args.before.unwrap_or(0), error);
        // The end comes first, so that a record that arrives during the search stays.
        let extent = Extent::of(&client, logs[index]).await.map_err(fault)?;
        let before = match before_time {
            Some(time) => {
                client.offset_at_time(log, time).await.map_err(fault)?.map(|it| it.min(extent.end))
            }
            None => args.before,
        };
        let cut = before.unwrap_or(extent.end);
        if args.before_time.is_some() && cut > extent.start {
            let last = async { client.log(log).read(cut - 1..cut).await?.next().await };
            if last.await.map_err(fault)?.is_some_and(|it| it.timestamp.is_none()) {
                let cause =
                    format!("offset {} of {log} has no timestamp, so its age is unknown", cut - 1);
                return Err(Failure::new(Exit::Refused, cause)
                    .fix("use --before OFFSET, or set retention.ms"));
            }
        }
        match cut {
            before if before <= extent.end => Ok((index, extent, before.max(extent.start))),
            _ => Err(fault(FetchError::BeyondEnd { end_offset: extent.end })),
        }
    };
    let selected = stream::iter(selected.into_iter().filter(|it| *it < logs.len()));
    let cuts: Vec<_> = selected.map(&examine).buffered(PARALLEL_COUNT).try_collect().await?;

    let (mut text, mut total) = (format!("plan: trim topic {}\n", args.topic), Amount::default());
    let mut partitions = Vec::new();
    for (index, extent, before) in &cuts {
        let amount = extent.below(*before);
        total.add(amount);
        let (count, kept) = (amount.records, extent.end - before);
        text += &format!(
            "  partition {index}: delete {count} offsets below {before}, and keep {kept}\n"
        );
        partitions.push(json!({ "partition": index, "previous_first_offset": Wide(extent.start), "first_offset": Wide(*before) }));
    }
    text += &format!(
        "  bytes to delete: {}\n  warning: this cannot be undone\n",
        total.bytes_text(&client).await
    );
    let document = |state| -> Value {
        json!({ "schema": "ringwood.topic-trim/v1", "state": state, "topic": args.topic, "partitions": partitions })
    };
    if !args.flags.confirm_text(&document("planned"), &text, Ask::Always, global).await? {
        return Ok(Exit::Ok);
    }
    for (index, _, before) in cuts.iter().filter(|it| it.2 > it.1.start) {
        let log = &logs[*index].name;
        client.trim(log, *before).await.map_err(|error| {
            let failure = connect::trim_failure(log, *before, error);
            match failure.exit() {
                Exit::Auth => failure,
                _ => Failure::new(Exit::Unknown, failure.cause())
                    .fix(format!("the partitions before {index} are trimmed; repeat the command")),
            }
        })?;
    }
    print(global, &document("done"), &format!("done: trim topic {}\n", args.topic))
}
