//! `backup list` and `backup prune`.

use std::io::IsTerminal;
use std::num::NonZeroUsize;
use std::time::Duration;

use ringwood_net::Client;
use ringwood_ops::backup::create::{self, Options};
use ringwood_ops::backup::exclude::Excluded;
use ringwood_ops::backup::inventory::{Inventory, Sizes};
use ringwood_ops::backup::manifest::{self, show_time};
use ringwood_ops::backup::prune::{self, Keep};
use ringwood_ops::backup::store::Store;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::units::parse_age;
use ringwood_ops::remote::connect::catalog_failure;
use serde_json::json;

use super::{show, timeout, warn};
use crate::command::admin::{Asked, confirm_steps, print};
use crate::command::unasked::print_steps;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("limit").required(true).multiple(true))]
pub(super) struct PruneArgs {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// Keep this many of the latest backups
    #[arg(long, group = "limit", value_name = "N")]
    keep: Option<NonZeroUsize>,
    /// Keep the backups up to this age (36h, 30d), and always the latest. Ages count up to at most a day after the latest backup
    #[arg(long, group = "limit", value_name = "AGE", value_parser = parse_age)]
    keep_for: Option<Duration>,
    /// Delete even the last backup of these logs or topics, which later backups leave out
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    forget: Vec<String>,
    #[command(flatten)]
    flags: Asked,
}

pub(super) async fn list(store: &Store, is_long: bool, global: &Global) -> Result<Exit, Failure> {
    let inventory = Inventory::list(store).await?;
    let ids = manifest::ids(&inventory.names);
    // Scripts read one id per line.
    if !is_long && global.output == Output::Table && !std::io::stdout().is_terminal() {
        return print(
            global,
            &json!({}),
            &String::from_iter(ids.iter().map(|id| format!("{id}\n"))),
        );
    }
    let unfinished = inventory.names.last().filter(|it| ids.last() != Some(it));
    let (sizes, mut backups) = (Sizes::list(store).await?, Vec::new());
    let mut table = output::table(&["ID", "TIME", "SIZE", "STATE"]);
    for id in ids.iter().copied().chain(unfinished) {
        let (manifest, damage) = match inventory.load(id).await {
            Ok(it) => {
                let damage = sizes.first_damage(store, &it).await?;
                (Some(it), damage)
            }
            Err(it) if matches!(it.exit(), Exit::Unhealthy | Exit::Refused) => {
                (None, Some(it.cause().into()))
            }
            Err(failure) => return Err(failure),
        };
        let size = manifest.as_ref().map(|it| it.logs.values().map(|copy| copy.size()).sum());
        let left_out = manifest.map(|it| it.left_out).unwrap_or_default();
        let (state, detail) = match &damage {
            _ if Some(id) == unfinished => ("unfinished", String::new()),
            Some(cause) => ("damaged", format!(": {cause}")),
            None if left_out.is_empty() => ("complete", String::new()),
            None => ("complete", format!(", without {}", left_out.join(", "))),
        };
        let time = manifest::time_of(id).expect("a manifest's name");
        table.add_row([
            id.clone(),
            show_time(time),
            size.map_or("-".into(), show),
            format!("{state}{detail}"),
        ]);
        backups.push(json!({ "id": id, "time_ms": time, "bytes": size.map(Wide), "state": state, "damage": damage, "left_out": left_out }));
    }
    let document = json!({ "schema": "ringwood.backups/v1", "ids": ids, "backups": backups });
    print(global, &document, &output::table_text(&mut table))
}

pub(super) async fn prune(args: PruneArgs, global: &Global) -> Result<Exit, Failure> {
    let store = Store::open(&args.location, false, timeout(global)).await?;
    let keep = Keep { count: args.keep.map_or(1, NonZeroUsize::get), age: args.keep_for };
    let forgotten = Excluded::new(args.forget, |_| false)?;
    if args.flags.needs_confirmation() {
        let plan = prune::prune(&store, &keep, &forgotten, true).await?;
        let mut steps = Vec::from_iter(plan.deleted.iter().map(|id| format!("delete backup {id}")));
        steps.push(format!("delete {} objects of {}", plan.object_count, show(plan.size)));
        confirm_steps(&steps).await?;
    }
    let pruned = prune::prune(&store, &keep, &forgotten, args.flags.dry_run).await?;
    warn(&pruned.warnings);
    let verb = if args.flags.dry_run { "would delete" } else { "deleted" };
    let mut text =
        String::from_iter(pruned.deleted.iter().map(|id| format!("{verb} backup {id}\n")));
    text += &format!(
        "{verb} {} objects of {}; backups kept: {}\n",
        pruned.object_count,
        show(pruned.size),
        pruned.kept.len()
    );
    let document = json!({
        "schema": "ringwood.pruned/v1",
        "dry_run": args.flags.dry_run,
        "kept": pruned.kept,
        "deleted": pruned.deleted,
        "objects": pruned.object_count,
        "bytes": Wide(pruned.size),
        "warnings": pruned.warnings,
    });
    print(global, &document, &text)
}

/// The dry run of `backup create`.
pub(super) async fn plan_backup(
    client: &Client,
    location: &str,
    options: &Options,
    global: &Global,
) -> Result<Exit, Failure> {
    create::check(client, location, options.is_full, timeout(global)).await?;
    let mut logs = client.overview_with_sizes().await.map_err(catalog_failure)?.logs;
    logs.retain(|it| !options.excluded.has(&it.name));
    let sizes = logs.iter().map(|it| it.size.unwrap_or(0) + it.archived.map_or(0, |it| it.bytes));
    let (count, size) = (logs.len(), show(sizes.sum()));
    print_steps(global, &[format!("copy {count} logs to {location}: up to {size}")])
}
