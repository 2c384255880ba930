//! `backup`: copies a running cluster, and makes a new cluster from the copy.

mod last;
mod manage;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::catalog::Spread;
use ringwood_core::catalog::access::{Need, Principal};
use ringwood_core::id::{GroupId, UnixSeconds};
use ringwood_core::topology::KAFKA_GROUPS_LOG;
use ringwood_net::node::restore::{Restore, Source};
use ringwood_net::{Client, Layout, StartError, VoterAddress};
use ringwood_ops::backup::create::{Options, create};
use ringwood_ops::backup::exclude::Excluded;
use ringwood_ops::backup::from_archive::{self, Wanted};
use ringwood_ops::backup::import;
use ringwood_ops::backup::manifest::{Manifest, show_time};
use ringwood_ops::backup::read::{Backup, blocks};
use ringwood_ops::backup::store::Store;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name, parse_name};
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::remote::connect;
use serde_json::{Value, json};

use super::admin::{Asked, confirm_steps, print};
use super::init::{layout_failure, parse_shards, parse_voter};
use super::unasked::{Unasked, print_steps};

/// A backup should outlast an election, a paused node, or a restart of the store.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// Back up a running cluster, and restore it or one of its logs
///
/// A LOCATION is a directory or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID,
/// AWS_SECRET_ACCESS_KEY and AWS_REGION, and for other providers AWS_ENDPOINT_URL. AWS_PROFILE,
/// AWS_CA_BUNDLE and the variables of an ECS task or EKS pod also work. For an EC2 instance's role,
/// set AWS_METADATA_ENDPOINT. An outage of the store may last for --timeout [default: 30s].
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood backup create /mnt/backups/orders
  ringwood backup verify s3://backups/orders
  ringwood backup prune s3://backups/orders --keep 7 --yes
  ringwood backup restore-log s3://backups/orders payments --as payments-old
  ringwood backup restore s3://backups/orders d1 --cluster drill --node n1 --voters n1=a:7401"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Copy the records, settings, users and group offsets that the location does not have yet
    Create {
        /// A directory, or s3://BUCKET/PREFIX
        location: String,
        /// Copy all records, so that this backup needs no earlier one
        #[arg(long)]
        full: bool,
        /// Leave out these logs or topics; a restored cluster does not have them
        #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
        exclude: Vec<String>,
        #[command(flatten)]
        flags: Unasked,
    },
    /// List the backups
    List {
        /// A directory, or s3://BUCKET/PREFIX
        location: String,
        /// Show the time, size and state of each, and unfinished ones [default: only on a terminal]
        #[arg(long, short)]
        long: bool,
    },
    /// Delete old backups, and the objects that only they need
    Prune(manage::PruneArgs),
    /// Read all of a backup, and check its checksums
    Verify(Choice),
    /// Create the data directory of one node of a new cluster
    ///
    /// Run this in place of 'init' for each node, with the same --id and other options, except for --node.
    Restore(RestoreArgs),
    /// Restore one log or topic into a running cluster, at its offsets
    ///
    /// Its clients wait until it is complete. If the command is interrupted, repeat it with the same --id.
    /// It asks for confirmation only if the log would lose its fencing token.
    RestoreLog {
        #[command(flatten)]
        backup: Choice,
        /// The log or topic in the backup
        #[arg(value_parser = parse_log_name)]
        name: String,
        /// Its name in the cluster, which must be free [default: the same]
        #[arg(long = "as", value_name = "NAME", value_parser = parse_log_name)]
        new_name: Option<String>,
        /// The location is the archive of a lost cluster; --id then chooses among several clusters' folders
        #[arg(long)]
        from_archive: bool,
        #[command(flatten)]
        flags: Asked,
    },
}

#[derive(Debug, clap::Args)]
struct Choice {
    /// A directory, or s3://BUCKET/PREFIX
    location: String,
    /// The backup's id, or a date for the last backup of that day in UTC [default: the latest]
    #[arg(long)]
    id: Option<String>,
}

#[derive(Debug, clap::Args)]
struct RestoreArgs {
    #[command(flatten)]
    backup: Choice,
    /// Data directory; must be new or empty
    dir: PathBuf,
    /// Name of the new cluster
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    cluster: String,
    /// Name of this node
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    node: String,
    /// All nodes of the new cluster
    #[arg(long, required = true, value_name = "NAME=HOST:PORT,..")]
    #[arg(value_delimiter = ',', value_parser = parse_voter)]
    voters: Vec<VoterAddress>,
    /// The nodes' racks, over which replicas are spread [default: as in the backup, by name]
    #[arg(long, value_name = "NAME=RACK,..", value_delimiter = ',', value_parser = parse_rack)]
    racks: Vec<(String, String)>,
    /// Threads per node [default: as in the backup]
    #[arg(long, value_name = "N", value_parser = parse_shards)]
    shards: Option<u16>,
    /// Leave out these logs or topics, such as damaged ones
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    exclude: Vec<String>,
    /// Leave the records of these logs or topics to 'backup restore-log', which can pass them on to an archive
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    defer: Vec<String>,
    #[command(flatten)]
    flags: Unasked,
}

impl Choice {
    async fn open(&self, global: &Global) -> Result<Backup, Failure> {
        let store = Store::open(&self.location, false, timeout(global)).await?;
        Backup::open(store, self.id.as_deref()).await
    }

    async fn open_archive(
        &self,
        name: &str,
        warnings: &mut Vec<String>,
        global: &Global,
    ) -> Result<Backup, Failure> {
        let catalog = connect(global).await?.catalog().await.map_err(connect::catalog_failure)?;
        let wanted = Wanted {
            name,
            folder: self.id.as_deref(),
            own_folder: catalog.topology().archive.as_ref().map(|it| format!("{:016x}", it.id)),
        };
        let root = Store::open(&self.location, false, timeout(global)).await?;
        let open = async |folder: &str| {
            let location = format!("{}/{folder}", self.location.trim_end_matches('/'));
            Store::open(&location, false, timeout(global)).await
        };
        from_archive::open(&root, open, &wanted, warnings).await
    }
}

fn timeout(global: &Global) -> Duration {
    global.timeout.unwrap_or(TIMEOUT_DEFAULT)
}

async fn connect(global: &Global) -> Result<Client, Failure> {
    let timeout = Some(timeout(global));
    connect::open(&Global { timeout, ..global.clone() }).await
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    match args.subcommand {
        Subcommand::Create { location, full, exclude, flags } => {
            let client = connect(global).await?;
            let options = Options {
                is_full: full,
                excluded: Excluded::new(exclude, |it| client.log_id(it).is_some())?,
                has_tls: global.tls.load()?.is_some(),
            };
            if flags.dry_run {
                return manage::plan_backup(&client, &location, &options, global).await;
            }
            let store = Store::open(&location, true, timeout(global)).await?;
            let it = create(&client, &store, &options).await?;
            last::record(&client, it.manifest.cut_ms.0).await;
            report(global, &it.manifest, it.copied_size, "copied", it.warnings)
        }
        Subcommand::List { location, long } => {
            let store = Store::open(&location, false, timeout(global)).await?;
            manage::list(&store, long, global).await
        }
        Subcommand::Prune(args) => manage::prune(args, global).await,
        Subcommand::RestoreLog { backup, name, new_name, from_archive, flags } => {
            let mut warnings = Vec::new();
            let backup = match from_archive {
                true => backup.open_archive(&name, &mut warnings, global).await?,
                false => backup.open(global).await?,
            };
            restore_log(&backup, warnings, &name, new_name.as_ref().unwrap_or(&name), flags, global)
                .await
        }
        Subcommand::Verify(choice) => verify(&choice.open(global).await?, global).await,
        Subcommand::Restore(args) => restore(args, global).await,
    }
}

/// Reports every damaged object, so that the operator knows which logs are affected.
async fn verify(backup: &Backup, global: &Global) -> Result<Exit, Failure> {
    let (logs, mut last_damage) = (&backup.manifest.logs, None);
    let reads = backup.read(logs.keys().copied().collect(), 0).map_ok(drop);
    let mut results = pin!(stream::iter(logs.keys().map(|it| backup.check(*it))).chain(reads));
    while let Some(result) = results.next().await {
        match result {
            Err(failure) if failure.exit() == Exit::Unhealthy => {
                if let Some(earlier) = last_damage.replace(failure) {
                    // The fix is printed once, with the last.
                    output::message(earlier.to_string().lines().next().unwrap_or_default());
                }
            }
            result => result?,
        }
    }
    let size = logs.values().map(|it| it.size()).sum();
    last_damage.map_or_else(|| report(global, &backup.manifest, size, "verified", Vec::new()), Err)
}

async fn restore_log(
    backup: &Backup,
    mut warnings: Vec<String>,
    name: &str,
    new_name: &str,
    flags: Asked,
    global: &Global,
) -> Result<Exit, Failure> {
    let mut targets = import::select(backup, name, new_name)?;
    import::require_whole(backup, name)?;
    let client = connect(global).await?;
    let unfencing = import::unfencing_steps(&client, backup, &targets).await?;
    if !unfencing.is_empty() && flags.needs_confirmation() {
        confirm_steps(&unfencing).await?;
    }
    let size = import::restore(&client, backup, &mut targets, &mut warnings, flags.dry_run).await?;
    warn(&warnings);
    if flags.dry_run {
        let step = |it: &import::Target<'_>| {
            let (name, copy) = (&it.name, &backup.manifest.logs[&it.group]);
            let kept = backup.catalog.topology().logs[&it.group].kept;
            let size = copy.size() + kept.map_or(0, |it| backup.manifest.logs[&it].size());
            let records = format!("the records below offset {}, {}", copy.end, show(size));
            match client.log_id(name) {
                None => format!("create {name} with {records}"),
                Some(_) => format!("continue {name} with {records}"),
            }
        };
        return print_steps(global, &Vec::from_iter(targets.iter().map(step).chain(unfencing)));
    }
    let id = backup.id();
    let logs = targets.iter().map(
        |it| json!({ "name": it.name, "end_offset": Wide(backup.manifest.logs[&it.group].end) }),
    );
    let document = json!({ "schema": "ringwood.restored_logs/v1", "id": id, "bytes": Wide(size), "logs": Vec::from_iter(logs), "warnings": warnings });
    print(
        global,
        &document,
        &format!("restored {new_name} from {}: {} copied\n", backup.title(), show(size)),
    )
}

/// Removes the logs that a restore excludes, and marks those whose records it leaves to `restore-log`.
fn leave_out(backup: &mut Backup, args: &RestoreArgs) -> Result<(), Failure> {
    let excluded = Excluded::new(args.exclude.clone(), |it| backup.has_log(it))?;
    for (name, is_deferred) in
        args.exclude.iter().map(|it| (it, false)).chain(args.defer.iter().map(|it| (it, true)))
    {
        if is_deferred || name != KAFKA_GROUPS_LOG {
            let groups =
                Vec::from_iter(import::select(backup, name, name)?.iter().map(|it| it.group));
            let source = is_deferred.then(|| backup.source(name, name));
            groups.iter().for_each(|it| backup.catalog.set_restoring(*it, source));
        }
    }
    let logs = backup.catalog.topology().logs.clone();
    backup.catalog.retain_logs(|it| !excluded.has(&logs[&it].name));
    backup.manifest.logs.retain(|it, _| backup.catalog.topology().logs.contains_key(it));
    Ok(())
}

async fn restore(args: RestoreArgs, global: &Global) -> Result<Exit, Failure> {
    let mut backup = args.backup.open(global).await?;
    leave_out(&mut backup, &args)?;
    let (manifest, id) = (&backup.manifest, backup.manifest.name());
    let layout =
        Layout { cluster: args.cluster, node: args.node, voters: args.voters, logs: Vec::new() };
    let warnings = check_names(&backup, &layout)?;
    let ends = manifest.logs.iter().map(|(group, it)| (*group, it.end));
    let is_main = |(group, _): &(GroupId, u64)| !backup.catalog.topology().logs[group].is_kept();
    let ends = BTreeMap::from_iter(ends.filter(is_main));
    let is_known = |name: &String| layout.voters.iter().any(|it| it.name == *name);
    if let Some((name, _)) = args.racks.iter().find(|it| !is_known(&it.0)) {
        let cause = format!("--racks names {name}, which is not one of --voters");
        return Err(Failure::new(Exit::Usage, cause).fix("use the names in --voters"));
    }
    let spread = Spread {
        racks: args.racks.into_iter().collect(),
        sizes: manifest.logs.iter().map(|(group, it)| (*group, it.size())).collect(),
    };
    let source = Source {
        spread: &spread,
        ends: &ends,
        catalog: &backup.catalog,
        description: &format!("backup {id} of {} ({})", manifest.cluster, manifest.cluster_id),
        time: UnixSeconds(manifest.written_ms / 1000),
    };
    let shard_count = args.shards.unwrap_or(backup.catalog.topology().shard_count);
    let failure = |error| match error {
        StartError::Config(error) => layout_failure(&error),
        error => refusal::of_start(error),
    };
    let disk_failure = |error| refusal::of_disk(&error);
    let groups = Restore::plan(&args.dir, &layout, shard_count, source).map_err(failure)?;
    let held = groups.iter().filter_map(|it| manifest.logs.get_key_value(it));
    let (held, dir) = (Vec::from_iter(held), args.dir.display());
    held.iter().try_for_each(|(it, _)| backup.check(**it))?;
    let size = held.iter().map(|(_, it)| it.size()).sum();
    let begin = || Restore::begin(&args.dir, &layout, shard_count, source).map_err(failure);
    let node = (!args.flags.dry_run).then(begin).transpose()?;
    // An unfinished restore gives its space back only when the next one begins.
    let is_cleared = node.is_some() || ringwood_net::config::is_unused(&args.dir).unwrap_or(true);
    if let Some(room) = Restore::room(&args.dir, shard_count).filter(|it| is_cleared && size >= *it)
    {
        let (size, room) = (show(size), show(room));
        let cause = format!("{dir} has room for {room} beside the journals, and needs {size}");
        return Err(Failure::new(Exit::Refused, cause)
            .fix("use a larger disk or more nodes, or --defer the tiered logs"));
    }
    let Some(mut node) = node else {
        warn(&warnings);
        let (node, size) = (&layout.node, show(size));
        let step = format!("create {node} in {dir}, with {size} from backup {id}");
        return print_steps(global, &[step]);
    };
    let mut objects = backup.read(held.iter().map(|(group, _)| **group).collect(), 0);
    for &(group, copy) in &held {
        let mut log = node.log(*group, copy.first(), copy.size()).map_err(disk_failure)?;
        for _ in copy.objects(*group) {
            let bytes = objects.next().await.expect("one for each object")?;
            log.push(&blocks(&bytes)).map_err(disk_failure)?;
        }
        log.finish(copy.start, copy.fence, &copy.open(), &copy.committed).map_err(disk_failure)?;
    }
    node.finish().map_err(failure)?;
    let exit = report(global, manifest, size, "restored", warnings)?;
    if layout.voters.len() > 1 {
        output::message(format!("next: restore each other node with --id {id}"));
    }
    output::message(format!("next: ringwood serve {dir}"));
    if backup.catalog.topology().logs.values().any(|it| it.tiering.is_on()) {
        output::message(
            "next: ringwood cluster set --archive LOCATION; until then, tiered logs stay on the disks",
        );
    }
    for name in &args.defer {
        output::message(format!(
            "next: ringwood backup restore-log {} {name} --id {id}",
            args.backup.location
        ));
    }
    Ok(exit)
}

fn parse_rack(text: &str) -> Result<(String, String), String> {
    let (node, rack) = text.split_once('=').ok_or("expected NAME=RACK")?;
    Ok((parse_name(node)?, parse_name(rack)?))
}

/// A node with the name of a removed one makes all certificates of that name valid again. That is only
/// a warning if the cluster is not known to have used any.
fn check_names(backup: &Backup, layout: &Layout) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for name in layout.voters.iter().map(|it| &it.name) {
        if !backup.catalog.policy().allows(&Principal::Node(name.clone()), Need::Node) {
            let cause = format!(
                "node {name} was removed, and a node of that name ends the revocation of its certificates"
            );
            if backup.manifest.has_tls {
                return Err(Failure::new(Exit::Refused, cause).fix("give the node another name"));
            }
            warnings.push(cause);
        }
    }
    Ok(warnings)
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::message(format_args!("warning: {warning}"));
    }
}

fn show(size: u64) -> String {
    bytesize::ByteSize(size).to_string()
}

/// Prints a backup, and the `size` that the command has `done` something with.
fn report(
    global: &Global,
    manifest: &Manifest,
    size: u64,
    done: &str,
    mut warnings: Vec<String>,
) -> Result<Exit, Failure> {
    if !manifest.left_out.is_empty() {
        let names = manifest.left_out.join(", ");
        warnings.push(format!("this backup leaves out {names}"));
    }
    warnings.extend(manifest.omissions().map(|what| {
        format!("an older release than the cluster's took this backup, so it lacks {what}; set that again after a restore")
    }));
    warn(&warnings);
    let logs = manifest.catalog.iter().flat_map(|it| &it.topology().logs);
    let logs = logs.filter(|(_, log)| !log.is_kept());
    let logs = logs.filter_map(|(group, log)| {
        let end = manifest.logs.get(group)?.end;
        Some(json!({ "name": log.name, "end_offset": Wide(end) }))
    });
    let (logs, id): (Vec<Value>, _) = (logs.collect(), manifest.name());
    let (from, to) = manifest.cut_ms;
    let text = format!(
        "backup {id} of cluster {}: {} logs, {} {done}\nthe ends of the logs were read from {}, within {} ms\n",
        manifest.cluster,
        logs.len(),
        show(size),
        show_time(from),
        to.saturating_sub(from),
    );
    let document = json!({
        "schema": "ringwood.backup/v1",
        "id": id,
        "cluster": manifest.cluster,
        "cut_from_ms": from,
        "cut_to_ms": to,
        "bytes": Wide(size),
        "logs": logs,
        "left_out": manifest.left_out,
        "warnings": warnings,
    });
    print(global, &document, &text)
}
