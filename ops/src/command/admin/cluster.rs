//! `cluster`: settings of the whole cluster, and the upgrade from an earlier release.

use std::time::Duration;

use ringwood_core::topology::Level;
use ringwood_net::client::admin::Change;
use ringwood_ops::backup::archive::normalise;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::Wide;
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::{parse_age, parse_duration, parse_rate, show_size};
use ringwood_ops::remote::connect::{self};
use serde_json::json;

use super::{Ask, Flags, overview, parse_optional, print, topic_defaults, wait_until};
use crate::command::init::parse_shards;

/// One value to clap, which gives nested options another meaning.
type OrOff<T> = Option<T>;

/// Show or change cluster-wide settings, or finish an upgrade
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Show the settings
    Show,
    /// Change settings
    #[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
    Set {
        /// Raise the number of threads per node; new logs use the new ones
        #[arg(long, group = "setting", value_name = "N", value_parser = parse_shards)]
        shards: Option<u16>,
        /// Rebuild a dead node's replicas on other nodes after this time, or 'off'
        #[arg(long, group = "setting", value_name = "DURATION")]
        #[arg(value_parser = |text: &str| parse_optional(text, parse_duration))]
        replace_dead_after: Option<OrOff<Duration>>,
        /// After this time, rebuild nodes that are down, add missing replicas, repair racks and relieve full disks, or 'off'
        #[arg(long, group = "setting", value_name = "DURATION")]
        #[arg(value_parser = |text: &str| parse_optional(text, parse_duration))]
        heal_after: Option<OrOff<Duration>>,
        /// Limit how fast each node copies data to new replicas (50MB/s, 400Mbit/s), or 'off'
        #[arg(long, group = "setting", value_name = "RATE")]
        #[arg(value_parser = |text: &str| parse_optional(text, parse_rate))]
        move_rate_limit: Option<OrOff<u64>>,
        /// Keep the older records of tiered logs in s3://BUCKET/PREFIX, or in a directory that all nodes share
        #[arg(long, group = "setting", value_name = "LOCATION")]
        archive: Option<String>,
        /// After a start of all nodes, delete no older object in the archive for this time; 3 days unless set
        #[arg(long, group = "setting", value_name = "DURATION", value_parser = parse_age)]
        archive_grace: Option<Duration>,
        /// Write to the archive although another copy of this cluster has used it, and end the grace period
        #[arg(long, group = "setting")]
        take_over_archive: bool,
        /// Give up the records that are only in the present archive, and continue in a new folder at --archive
        #[arg(long, requires = "archive", conflicts_with = "take_over_archive")]
        abandon_archive: bool,
        #[command(flatten)]
        defaults: Box<topic_defaults::Args>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Enable this release's features, once every node runs it
    Upgrade(Flags),
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    match args.subcommand {
        Subcommand::Show => {
            let (name, it) = (client.cluster().name, overview(&client).await?);
            let grace = it.archive_grace.map(Duration::from_secs);
            let [delay, heal_after, grace] =
                [it.replace_dead_after, it.heal_after, grace].map(|delay| {
                    delay.map_or("off".into(), |it| humantime::format_duration(it).to_string())
                });
            let limit = it.move_rate_limit.map_or("off".into(), |it| show_size(it) + "/s");
            let level = it.level;
            let upgrade = if (Level::OLDEST..Level::LATEST).contains(&Level(level)) {
                "; see 'ringwood cluster upgrade'"
            } else {
                ""
            };
            let document = json!({ "schema": "ringwood.cluster/v1", "name": name, "catalog": it.has_catalog, "level": level, "shards": it.shards, "replace_dead_after": delay, "heal_after": heal_after, "move_rate_limit": it.move_rate_limit.map(Wide), "archive": it.archive, "archive_grace": grace, "topic_defaults": topic_defaults::json(it.topic_defaults) });
            print(
                global,
                &document,
                &format!(
                    "cluster: {name}\ncatalog: yes\nfeature level: {level}{upgrade}\nshards: {}\nreplace-dead-after: {delay}\nheal-after: {heal_after}\nmove-rate-limit: {limit}\narchive: {}\narchive-grace: {grace}\n{}",
                    it.shards,
                    it.archive.as_deref().unwrap_or("none"),
                    topic_defaults::text(it.topic_defaults)
                ),
            )
        }
        Subcommand::Set {
            shards,
            replace_dead_after,
            heal_after,
            move_rate_limit,
            archive,
            archive_grace,
            take_over_archive,
            abandon_archive,
            defaults,
            flags,
        } => {
            let mut archive = archive.as_deref().map(normalise).transpose()?;
            // A copy of a cluster cannot set the location that it has before it has taken that over.
            if take_over_archive && archive.is_some() && archive == overview(&client).await?.archive
            {
                archive = None;
            }
            let (id, replacement) =
                (ringwood_net::clock::random_u64(), archive.take_if(|_| abandon_archive));
            let changes = [
                shards.map(Change::SetShards),
                move_rate_limit.map(Change::LimitMoveRate),
                replace_dead_after.map(Change::ReplaceDeadAfter),
                heal_after.map(Change::HealAfter),
                archive.map(|it| Change::SetArchive(it, id)),
                replacement.map(|it| Change::AbandonArchive(it, id)),
                take_over_archive.then_some(Change::TakeOverArchive),
                archive_grace.map(|it| Change::ArchiveGrace(it.as_secs_f64().ceil() as u64)),
                defaults.change()?,
            ];
            let mut changes = Vec::from_iter(changes.into_iter().flatten());
            if changes.len() > 1 {
                changes = vec![Change::Several(changes)];
            }
            let can_delete = take_over_archive || abandon_archive || archive_grace.is_some();
            // The number of shards cannot be lowered again.
            let ask = if can_delete || shards.is_some() { Ask::Always } else { Ask::Never };
            for change in changes {
                let count = shards.filter(|it| change.parts().contains(&Change::SetShards(*it)));
                let started = wait_until(global, async || {
                    let count = count?;
                    // A node's settings are those at the time of connecting.
                    let client = connect::open(global).await.unwrap_or_else(|_| client.clone());
                    client.status().await;
                    let lags = client.settings().values().any(|it| it.shard_count < count);
                    lags.then(|| "not all nodes have started the shards".into())
                });
                flags.run_then(&client, change, ask, global, started).await?;
            }
            Ok(Exit::Ok)
        }
        Subcommand::Upgrade(flags) => {
            // A higher level ends the rollback.
            let is_latest = overview(&client).await?.level >= Level::LATEST.0;
            let ask = if is_latest { Ask::Never } else { Ask::Always };
            flags.run(&client, Change::Upgrade, ask, global).await
        }
    }
}
