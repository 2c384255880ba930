//! `recover`: restarts a cluster from a surviving node.

mod limits;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ringwood_core::id::GroupId;
use ringwood_core::topology::{KEPT_LABEL, KEPT_SUFFIX};
use ringwood_kafka::topic::partition_of;
use ringwood_net::node::recover::{EarlierState, PlannedRecovery};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::parse_name;
use ringwood_ops::cli::{output, refusal, signals};
use ringwood_ops::offline::Directory;
use ringwood_ops::offline::damage::Damage;
use ringwood_ops::offline::journal::Journal;
use ringwood_ops::offline::log::Log;

use super::admin::prompt;
use super::set_aside;
use super::verify::damage_table;

/// Restart a cluster whose majority is lost for good
///
/// This is the last resort: it can lose acknowledged records. While a majority is alive, use
/// 'ringwood member replace' instead.
///
///   1. Stop all surviving nodes and all holders of leases. Verify the nodes' directories.
///   2. Compare them with --dry-run. Choose the highest catalog revision, then the most records.
///   3. Run this command on that directory only, with the other survivors in --keep.
///   4. Start that node, then the others. Run 'member add' for new ones, which restores the replicas.
///   5. Set retention and compaction again. A recovery turns both off, and prints what they were.
///
/// All other nodes are shut out: they pause as soon as they and the recovered cluster reach each other,
/// unless their cluster has removed this node, or still runs it from another directory.
/// Each survivor keeps its earlier state in DIR/set-aside, which takes up to 256 MiB per shard. Where that
/// room is lacking, give --set-aside or --no-set-aside: here for this node, and to 'serve' for the others.
/// Until the node starts, running this command again replaces the plan.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Args {
    /// Data directory of a surviving node, which must be stopped
    dir: PathBuf,
    /// Other surviving nodes
    #[arg(long, value_name = "NAME,..", value_delimiter = ',', value_parser = parse_name)]
    keep: Vec<String>,
    /// Continue from a damaged replica, although another survivor may have an intact one
    #[arg(long)]
    accept_damage: bool,
    #[command(flatten)]
    set_aside: set_aside::Flags,
    /// The cluster's name, instead of typing it at the prompt
    #[arg(long, value_name = "CLUSTER", alias = "cluster")]
    confirm: Option<String>,
    /// Do not ask for the cluster's name
    #[arg(long, short)]
    yes: bool,
    /// Show what may be lost, and stop
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let mut planned = PlannedRecovery::new(&args.dir, &args.keep).map_err(refusal::of_start)?;
    let (ends, damage) = examine(&args.dir, &planned)?;
    let _ = output::print(&page(&planned, &ends))?;
    if !damage.is_empty() {
        let _ = output::print(&damage_table(&damage))?;
        if !args.accept_damage {
            return Err(Failure::new(Exit::Refused, "this node's replicas are damaged, and would replace those of other survivors; nothing was changed")
                .fix("for a segment, start another survivor, run 'ringwood verify DIR --repair-from HOST:PORT' here, and stop that survivor; \
                      for the journal, run the survivors together for a minute, and stop them; \
                      or give up the records with --accept-damage"));
        }
    }
    let (is_copy, running) =
        tokio::join!(planned.is_copy_of_running_node(), planned.running_nodes());
    if is_copy {
        let name = &planned.identity.node_name;
        return Err(Failure::new(Exit::Refused, format!("{name} is running with another directory, so this one is a copy; nothing was changed"))
            .fix("rehearse a recovery only on a machine that cannot reach the cluster"));
    }
    if !running.is_empty() {
        return Err(Failure::new(Exit::Refused, format!("still running, and would be shut out: {}", running.join(", ")))
            .fix("if a majority is alive, use 'ringwood member replace'; if this is a rehearsal, use a machine that cannot reach them; otherwise stop them and name them in --keep"));
    }
    planned.set_aside_in(args.set_aside.place());
    let earlier_state = planned.earlier_state().map_err(|error| refusal::of_config(&error))?;
    let _ = output::print(&describe(&earlier_state))?;
    if args.dry_run {
        let _ = output::print("dry run: nothing was changed\n")?;
        return Ok(Exit::Ok);
    }
    let typed = match args.confirm {
        Some(name) => name,
        None if args.yes => planned.identity.cluster_name.clone(),
        None => prompt("Type the cluster's name to continue:").await,
    };
    if typed != planned.identity.cluster_name {
        return Err(Failure::new(
            Exit::Refused,
            format!("{typed:?} is not the cluster's name; nothing was changed"),
        )
        .fix("type it at the prompt, or pass it with --confirm"));
    }
    planned.commit().map_err(|error| refusal::of_config(&error))?;
    let kept = match earlier_state {
        EarlierState::SetAside(home) => format!("the earlier state is in {}; ", home.display()),
        EarlierState::Dropped | EarlierState::Settled => String::new(),
    };
    let _ =
        output::print(&format!("recovered; {kept}next: ringwood serve {}\n", args.dir.display()))?;
    Ok(Exit::Ok)
}

fn describe(earlier_state: &EarlierState) -> String {
    match earlier_state {
        EarlierState::SetAside(home) => {
            format!("this node's state is set aside in {}\n", home.display())
        }
        EarlierState::Dropped => {
            "warning: this node's state is not set aside, so the recovery cannot be undone\n".into()
        }
        EarlierState::Settled => {
            "this replaces an earlier plan, and sets nothing more aside than that did\n".into()
        }
    }
}

/// The survivors that give up their replica of a log, because the log continues from another node's.
fn replaced_nodes(planned: &PlannedRecovery, group: GroupId) -> Vec<&str> {
    let topology = planned.topology();
    let log = topology.logs.get(&group).into_iter();
    log.flat_map(|log| log.holders.iter().filter(|it| !log.voters.contains(it)))
        .map(|node| topology.name_of(*node))
        .collect()
}

/// Returns each log's end offset, and the damage in the replicas that replace another survivor's.
fn examine(
    dir: &Path,
    planned: &PlannedRecovery,
) -> Result<(BTreeMap<GroupId, u64>, Vec<Damage>), Failure> {
    let (mut ends, mut damage) = (BTreeMap::new(), Vec::new());
    let replacing: BTreeSet<GroupId> = planned
        .recovery
        .forced
        .iter()
        .filter_map(|(group, _, node)| (*node == planned.identity.node_name).then_some(*group))
        .filter(|group| !replaced_nodes(planned, *group).is_empty())
        .collect();
    for shard in Directory::open(dir)?.shards() {
        let recovered = shard.tag().map(|tag| shard.recover(tag)).transpose().map_err(|error| {
            Failure::new(Exit::Unhealthy, error)
                .fix("see 'ringwood verify', or recover from another node's directory")
        })?;
        let logs = Log::all(&shard, recovered.as_ref())?;
        ends.extend(
            logs.iter().filter_map(|log| Some((log.group, log.known.as_ref()?.end_offset.0))),
        );
        if let Some(tag) = shard.tag().filter(|_| !replacing.is_empty()) {
            // A damaged part of the journal can belong to any log.
            let mut bad = Journal::read(&shard, tag).bad;
            let audited = logs.iter().filter(|log| replacing.contains(&log.group));
            bad.extend(audited.flat_map(|log| log.audit(&shard, tag).bad));
            shard.label(&mut bad, &mut []);
            damage.extend(bad);
        }
    }
    Ok((ends, damage))
}

/// Warns that a topic ends at its first missing partition.
fn topic_warning(lost: &[String]) -> String {
    let names = lost.iter().map(String::as_str);
    match Vec::from_iter(names.filter(|log| partition_of(log).is_some())) {
        partitions if partitions.is_empty() => String::new(),
        partitions => format!(
            "warning: a lost partition hides the later partitions of its Kafka topic; before clients connect, run 'ringwood log create {}'\n",
            partitions.join(" ")
        ),
    }
}

fn page(planned: &PlannedRecovery, ends: &BTreeMap<GroupId, u64>) -> String {
    let (me, recovery) = (&planned.identity.node_name, &planned.recovery);
    let shown = |log: &str| log.replace(KEPT_SUFFIX, KEPT_LABEL);
    let mut table = output::table(&["LOG", "CONTINUES ON", "MAY BE LOST"]);
    for (group, log, node) in &recovery.forced {
        let mut lost = match node == me {
            true => format!("records from offset {} on", ends.get(group).unwrap_or(&0)),
            false => format!("records that {node} lacks"),
        };
        if let nodes @ [_, ..] = &replaced_nodes(planned, *group)[..] {
            lost = format!("{lost}; the replica is set aside on {}", nodes.join(", "));
        }
        table.add_row([&shown(log), node, &lost]);
    }
    for log in &recovery.lost {
        table.add_row([&*shown(log), "-", "everything: no kept node has it, so it is deleted"]);
    }
    format!(
        "plan: recover cluster {} from {me}, at catalog revision {}\n  shut out: {}\n  logs that keep a majority and lose nothing: {}\n  \
         later changes to logs, members and leases are lost, and lost offsets are used again\n  \
         a lease can get a second holder, unless you stop its holder or wait for its TTL\n  \
         later changes to passwords, rights and quotas are lost too, and deleted users may return\n  \
         with TLS, so may revoked certificates; those of the nodes that are shut out stay valid until 'ringwood cert revoke'\n\n{}\n{}{}",
        planned.identity.cluster_name,
        recovery.revision,
        if recovery.removed.is_empty() { "nobody".into() } else { recovery.removed.join(", ") },
        recovery.intact.len(),
        output::table_text(&mut table),
        limits::text(&planned.lifted, planned.topology()),
        topic_warning(&recovery.lost),
    )
}
