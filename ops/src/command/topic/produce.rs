//! `topic produce`: appends lines to a topic's partitions.

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::records::Format;
use ringwood_ops::remote::connect;
use ringwood_ops::remote::topic::Partitions;
use ringwood_ops::transfer::produce::{Options, produce};

use crate::command::admin::{overview, topics};
use crate::command::unasked::{Unasked, has_input, print_steps, require};

/// Append each line of stdin to a topic
///
/// A record with a key goes to the partition that Kafka's Java client would choose (murmur2).
/// Records without a key go to one partition after another, 16 KiB at a time. A record gets the
/// present time as its timestamp, unless JSON input gives one.
///
/// Automatic retries never create duplicates. After a failure, each partition holds a prefix of
/// the records that were meant for it.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  seq 1000 | ringwood topic produce orders
  echo user-7:hello | ringwood topic produce orders -K : -H source=web
  echo user-7: | ringwood topic produce prices -K : -Z
  ringwood topic consume orders -e -o json | ringwood topic produce copy --input json"
)]
pub(super) struct Args {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    flags: Unasked,
}

pub(super) async fn run(Args { options, flags }: Args, global: &Global) -> Result<Exit, Failure> {
    if options.key_delimiter.is_some() && options.input == Format::Json {
        let cause = "--key-delimiter cannot be used with --input json";
        return Err(Failure::new(Exit::Usage, cause).fix("give each record a \"key\""));
    }
    let mut stop = Stop::listen()?;
    let opened = async {
        let client = connect::open_for_append(global).await?;
        let overview = overview(&client).await?;
        let rules = topics::find(&client, &overview, &options.topic)?.rules();
        Ok::<_, Failure>((client, rules))
    };
    let (client, rules) = tokio::select! {
        opened = opened => opened?,
        _ = stop.requested() => return Ok(Exit::Interrupted),
    };
    if flags.dry_run {
        let partitions = Partitions::find(&client, &options.topic)?;
        for index in partitions.select(options.partition.as_slice())? {
            let log = &partitions.logs[index];
            require(&client, Right::Append, Resource::Log, log).await?;
        }
        if has_input() {
            tokio::select! {
                checked = options.check_input(&rules) => checked?,
                _ = stop.requested() => return Ok(Exit::Interrupted),
            }
        }
        let step = format!("append each line of the input to {}", options.topic);
        return print_steps(global, &[step]);
    }
    match produce(&client, &options, rules, global, &mut stop).await {
        Ok(exit) => Ok(exit),
        Err(failure) => Err(connect::with_tls_cause(&client, failure).await),
    }
}
