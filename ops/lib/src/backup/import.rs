//! Restores a log or a topic into a running cluster.
//!
//! The new logs are marked as being restored, so that their clients wait. All marks go in one change, once
//! every log is complete. A repeated run continues marked logs at their ends.

use std::collections::BTreeMap;

use futures_util::TryStreamExt;
use futures_util::future::LocalBoxFuture;
use ringwood_core::archive::{Import, Undecided, closing_blocks};
use ringwood_core::catalog::{Catalog, Change, LogOptions, MemberState};
use ringwood_core::compaction::Restoration;
use ringwood_core::id::GroupId;
use ringwood_core::log::block::Block;
use ringwood_core::topology::{KAFKA_GROUPS_LOG, Log, Topology};
use ringwood_kafka::topic::{check_topic, log_name, partition_of};
use ringwood_net::client::{CatalogError, Client};

use super::read::{Backup, blocks};
use crate::cli::exit::{Exit, Failure};
use crate::remote::connect::catalog_failure;

/// The offsets below a log's start that one step skips.
const SKIPPED_COUNT_MAX: u64 = 1 << 30;

/// A log of the backup, and its name in the cluster.
pub struct Target<'a> {
    pub group: GroupId,
    pub name: String,
    log: &'a Log,
}

/// The log with this name, or else the partitions of that topic.
pub fn select<'a>(
    backup: &'a Backup,
    name: &str,
    new_name: &str,
) -> Result<Vec<Target<'a>>, Failure> {
    if [name, new_name].contains(&KAFKA_GROUPS_LOG) {
        let cause = format!("{KAFKA_GROUPS_LOG} can be restored only with its cluster");
        return Err(Failure::new(Exit::Refused, cause).fix("use 'ringwood backup restore'"));
    }
    let find = |old: &str, name: String| {
        let mut logs = backup.catalog.topology().logs.iter();
        logs.find(|(_, log)| log.name == old).map(|(&group, log)| Target { group, name, log })
    };
    if let Some(target) = find(name, new_name.into()) {
        return Ok(vec![target]);
    }
    let targets =
        Vec::from_iter((0..).map_while(|it| find(&log_name(name, it), log_name(new_name, it))));
    if targets.is_empty() {
        let cause = format!("{} has no log or topic {name}", backup.title());
        return Err(Failure::new(Exit::Refused, cause)
            .fix("choose an earlier one with --id; see 'ringwood backup list'"));
    }
    if backup.is_archive && targets.len() < backup.manifest.logs.len() {
        let cause = format!("{} lacks {}", backup.title(), log_name(name, targets.len() as i32));
        return Err(
            Failure::new(Exit::Unhealthy, cause).fix("restore the other partitions by their names")
        );
    }
    check_topic(new_name).map_err(|it| Failure::new(Exit::Usage, it))?;
    Ok(targets)
}

/// Refuses a topic of which the backup has left out a partition. Its keys would go to other partitions.
pub fn require_whole(backup: &Backup, name: &str) -> Result<(), Failure> {
    let is_partition = |log: &&String| partition_of(log).is_some_and(|(topic, _)| topic == name);
    match backup.manifest.left_out.iter().find(is_partition) {
        Some(log) if !backup.has_log(name) => {
            let cause = format!("{} has left out partition {log}", backup.title());
            let fix =
                "choose another backup with --id, or restore the other partitions by their names";
            Err(Failure::new(Exit::Unhealthy, cause).fix(fix))
        }
        _ => Ok(()),
    }
}

/// Whether a fencing token may come from a lease of the backup's cluster, and would lock out the holders in this one.
fn must_drop_fence(catalog: &Catalog, backup: &Backup, fence: u64) -> bool {
    catalog.last_token() < fence && fence <= backup.catalog.last_token()
}

/// A step for each fencing token that a restore drops.
pub async fn unfencing_steps(
    client: &Client,
    backup: &Backup,
    targets: &[Target<'_>],
) -> Result<Vec<String>, Failure> {
    let catalog = client.catalog().await.map_err(catalog_failure)?;
    let mut steps = Vec::new();
    for Target { group, name, .. } in targets {
        let fence = backup.manifest.logs[group].fence;
        if must_drop_fence(&catalog, backup, fence) {
            steps.push(format!(
                "let {name} accept any writer, because this cluster's leases have not reached its fencing token {fence}"
            ));
        }
    }
    Ok(steps)
}

/// Returns the bytes that it has sent. It drops the `targets` that an earlier run has finished. A dry run
/// stops before it creates the logs.
pub fn restore<'a>(
    client: &'a Client,
    backup: &'a Backup,
    targets: &'a mut Vec<Target<'_>>,
    warnings: &'a mut Vec<String>,
    is_dry_run: bool,
) -> LocalBoxFuture<'a, Result<u64, Failure>> {
    Box::pin(async move {
        let source = backup.source(&targets[0].log.name, &targets[0].name);
        let catalog = client.catalog().await.map_err(catalog_failure)?;
        let existing =
            BTreeMap::from_iter(catalog.topology().logs.values().map(|it| (&it.name, it)));
        let mark = |it: &Target<'_>| existing.get(&it.name).map(|log| log.restoring);
        if targets.iter().any(|it| mark(it) == Some(Some(source))) {
            let finished = targets.extract_if(.., |it| mark(it) == Some(None));
            warnings.extend(finished.map(|it| format!("{} exists, and stays as it is", it.name)));
        }
        let (targets, has_archive) = (&targets[..], catalog.topology().archive.is_some());
        let mut groups = targets.iter().flat_map(|it| it.log.kept.into_iter().chain([it.group]));
        groups.try_for_each(|it| backup.check(it))?;
        create(client, backup, catalog.topology(), targets, source, is_dry_run).await?;
        if !has_archive && targets.iter().any(|it| it.log.tiering.is_on()) {
            warnings.push("the cluster has no archive, so all records stay on the disks; once it has one, check that the log has --tier".into());
        }
        if is_dry_run {
            return Ok(0);
        }
        let alter = async |targets: &[Target<'_>], options| {
            let names = targets.iter().map(|it| it.name.clone()).collect();
            client.apply(&Change::AlterLogs(names, options)).await.map_err(unfinished)
        };
        // A log that has its settings keeps them, because an operator may have changed them since.
        let is_blank = |it: &Target<'_>| {
            existing.get(&it.name).is_none_or(|log| {
                LogOptions::like(log) == LogOptions::like(&Log::default())
                    || it.log.kept.is_some() && log.kept.is_none()
            })
        };
        let settings =
            |it: &Target<'_>| (LogOptions::like(it.log), it.log.kept.is_some(), is_blank(it));
        for alike in targets.chunk_by(|a, b| settings(a) == settings(b)) {
            let ((options, has_kept, is_blank), log) = (settings(&alike[0]), alike[0].log);
            if is_blank {
                let options = options.tier(has_archive && log.tiering.is_on());
                alter(alike, options.compact(has_kept)).await?;
            }
            if has_kept && !log.compaction.is_on() {
                alter(alike, LogOptions::default().compact(false)).await?;
            }
        }
        let (catalog, mut size) = (client.catalog().await.map_err(unfinished)?, 0);
        let is_foreign = backup.is_archive || catalog.is_foreign(&backup.catalog);
        for it in targets {
            let found = catalog.topology().logs.iter().find(|(_, log)| log.name == it.name);
            let deleted =
                || Failure::new(Exit::Refused, format!("{} was deleted meanwhile", it.name));
            let (&group, log) = found.ok_or_else(deleted)?;
            let (end, mut fence) =
                (backup.manifest.logs[&it.group].end, backup.manifest.logs[&it.group].fence);
            if must_drop_fence(&catalog, backup, fence) {
                warnings.push(format!(
                "{} loses its fencing token {fence}, which this cluster's leases have not reached",
                it.name
            ));
                fence = 0;
            }
            if catalog.is_continued_by(&it.name, it.log, is_foreign) {
                let options = LogOptions::default().continuing(it.log.record_epoch(), end);
                alter(std::slice::from_ref(it), options).await?;
            }
            for (from, to) in it.log.kept.zip(log.kept).into_iter().chain([(it.group, group)]) {
                size += copy(client, backup, from, to, source, fence).await?;
            }
        }
        alter(targets, LogOptions::default().restoring(None)).await?;
        for it in targets.iter().filter(|it| existing.contains_key(&it.name)) {
            check_start(client, backup, it, warnings).await?;
        }
        Ok(size)
    })
}

/// The records of an earlier run are lost if their archive was abandoned since.
async fn check_start(
    client: &Client,
    backup: &Backup,
    it: &Target<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    let (name, wanted) = (&it.name, backup.manifest.logs[&it.group].start);
    if !it.log.tiering.has_been_on() {
        return Ok(());
    }
    let fix = "to restore those too, delete the log, and repeat the command";
    match client.start_offset(name).await {
        Ok(start) if start > wanted => {
            let cause = format!("{name} lacks its records below offset {start}");
            if it.log.retention.is_none_or(|it| it == <_>::default()) {
                return Err(Failure::new(Exit::Unhealthy, cause).fix(fix));
            }
            warnings.push(format!("{cause}, by its retention or an abandoned archive; {fix}"));
        }
        Ok(_) => {}
        Err(error) => warnings.push(format!("the start of {name} was not checked: {error}")),
    }
    Ok(())
}

fn unfinished(error: CatalogError) -> Failure {
    catalog_failure(error).fix("check 'ringwood status', then repeat the command with the same --id, which continues the restore")
}

/// Creates the logs, unless an earlier run has.
async fn create(
    client: &Client,
    backup: &Backup,
    topology: &Topology,
    targets: &[Target<'_>],
    source: u64,
    is_dry_run: bool,
) -> Result<(), Failure> {
    let first = targets[0].log;
    let mut names = Vec::from_iter(targets.iter().map(|it| it.name.clone()));
    // A log with the next number would become a partition of the topic.
    let topic = partition_of(&names[0]).filter(|_| names.len() > 1);
    let next = topic.map(|(topic, _)| log_name(topic, names.len() as i32));
    for log in topology.logs.values().filter(|it| it.restoring == Some(source)) {
        names.retain(|it| *it != log.name);
    }
    let next = next.filter(|_| names.len() == targets.len());
    for log in topology.logs.values() {
        if names.iter().chain(&next).any(|it| *it == log.name) {
            let (cause, fix) = match log.restoring {
                Some(_) => (
                    "is being restored from another backup or log",
                    "repeat that restore with its --id, or delete it",
                ),
                None => ("exists", "give a new name with --as, or delete it"),
            };
            return Err(Failure::new(Exit::Refused, format!("log {} {cause}", log.name)).fix(fix));
        }
    }
    if !names.is_empty() {
        let members = client.overview().await.map_err(catalog_failure)?.members;
        let members = members
            .iter()
            .filter(|it| !matches!(it.state, MemberState::Joining | MemberState::Leaving));
        let (mut options, count) =
            (LogOptions::default(), first.wanted.map_or(first.voters.len(), usize::from));
        if count <= members.count() {
            options = options.replicas(count).spare(first.has_spare);
        }
        if backup.catalog.starts_topic(first) {
            options = options.for_topic();
        }
        let settings =
            first.settings.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
        let change = Change::CreateLogs(names, options.restoring(Some(source)))
            .with_settings(settings.collect());
        match is_dry_run {
            true => drop(client.plan(&change).await.map_err(catalog_failure)?),
            false => drop(client.apply(&change).await.map_err(catalog_failure)?),
        }
    }
    Ok(())
}

async fn copy(
    client: &Client,
    backup: &Backup,
    from: GroupId,
    group: GroupId,
    source: u64,
    fence_max: u64,
) -> Result<u64, Failure> {
    let (copy, mut node, mut size) = (&backup.manifest.logs[&from], 0, 0);
    let mut send = async |blocks: &[Block<'_>], first: u64| {
        let (start, fence) = (copy.start, copy.fence.min(fence_max));
        let request = Import { group, source, first, start, fence };
        let end = blocks.last().map_or(first, |it| it.header().next_offset().0);
        let blocks = Vec::from_iter(blocks.iter().map(Block::bytes));
        client.import(request, &blocks, end, &mut node).await.map_err(unfinished)
    };
    let mut end = send(&[], 0).await?;
    while end < copy.first() {
        end = send(&[], copy.first().min(end + SKIPPED_COUNT_MAX)).await?;
    }
    // A kept log's new manifest depends on all its blocks, and so do an archive's open transactions.
    let mut kept = backup.catalog.topology().logs[&from].is_kept().then(Restoration::default);
    let mut undecided = backup.is_archive.then(Undecided::default);
    let reads_all = kept.is_some() || undecided.is_some();
    let mut objects = backup.read(vec![from], if reads_all { 0 } else { end });
    while let Some(bytes) = objects.try_next().await? {
        let blocks = blocks(&bytes);
        kept.iter_mut().for_each(|kept| blocks.iter().for_each(|it| kept.push(it)));
        undecided.iter_mut().for_each(|it| blocks.iter().for_each(|block| it.push(block)));
        send(&blocks, 0).await?;
        size += bytes.len() as u64;
    }
    let closing = closing_blocks(
        copy.end,
        kept.and_then(Restoration::finish),
        &undecided.map_or_else(|| copy.open(), Undecided::finish),
        &copy.committed,
    );
    send(&blocks(&closing.concat()), 0).await?;
    Ok(size)
}
