//! `topic`: Kafka topics through the native client, so that no listener is needed.

mod consume;
mod produce;
mod trim;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;

use super::admin::topics;

/// Create, list, change and delete Kafka topics, and write and read their records
///
/// Partition N of topic T is the log T-N. These commands use --endpoints, and need no Kafka listener.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    #[command(flatten)]
    Catalog(topics::Subcommand),
    Trim(trim::Args),
    Produce(produce::Args),
    Consume(consume::Args),
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    match args.subcommand {
        Subcommand::Catalog(subcommand) => topics::run(subcommand, global).await,
        Subcommand::Trim(args) => trim::run(args, global).await,
        Subcommand::Produce(args) => produce::run(args, global).await,
        Subcommand::Consume(args) => consume::run(args, global).await,
    }
}
