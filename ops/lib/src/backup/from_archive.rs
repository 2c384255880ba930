//! Presents the archive of a lost cluster as a backup of one log or topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::archive::{Chain, Error, Head, Link, Name, newest_intact};
use ringwood_core::catalog::Catalog;
use ringwood_core::id::GroupId;
use ringwood_core::placement::Placement;
use ringwood_core::topology::Topology;
use ringwood_kafka::topic::{log_name, partition_of};
use ringwood_net::archive::Description;

use super::inventory::Folder;
use super::manifest::{LogCopy, Manifest};
use super::read::Backup;
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

const READ_COUNT_MAX: usize = 32;

/// What is taken from an archive.
pub struct Wanted<'a> {
    /// The log or topic.
    pub name: &'a str,
    /// The folder of the cluster. Without it, only one other than `own_folder` may have that name.
    pub folder: Option<&'a str>,
    pub own_folder: Option<String>,
}

/// `open` opens a folder of the archive `root`.
pub async fn open(
    root: &Store,
    open: impl AsyncFn(&str) -> Result<Store, Failure>,
    wanted: &Wanted<'_>,
    warnings: &mut Vec<String>,
) -> Result<Backup, Failure> {
    let (mut folders, mut found) = (root.list("").await?, Vec::new());
    folders.retain(|it| match wanted.folder {
        Some(folder) => it == folder,
        None => {
            it.len() == 16
                && u64::from_str_radix(it, 16).is_ok()
                && Some(it) != wanted.own_folder.as_ref()
        }
    });
    for folder in folders {
        let logs = describe(root, &folder, wanted.name).await?;
        if !logs.is_empty() {
            found.push((folder, logs));
        }
    }
    if found.len() > 1 {
        let folders = Vec::from_iter(found.iter().map(|it| &*it.0)).join(", ");
        let cause = format!("several clusters have archived {} in {root}: {folders}", wanted.name);
        let fix = "choose a folder with --id; --dry-run shows its offsets";
        return Err(Failure::new(Exit::Refused, cause).fix(fix));
    }
    let (folder, logs) = found.pop().ok_or_else(|| {
        let cause = format!("no other cluster has archived a log or topic {} in {root}", wanted.name);
        let fix = "give the location that 'cluster set --archive' was given; names are stored there from feature level 4 on";
        Failure::new(Exit::Refused, cause).fix(fix)
    })?;
    let (store, mut manifest) = (open(&folder).await?, Manifest::default());
    let mut topology = Topology::founding(&[], &[], &Placement::SINGLE);
    for (group, mut it) in logs {
        manifest.logs.insert(group, find_objects(&store, group, &it, warnings).await?);
        Arc::make_mut(&mut it.log).restoring = None;
        topology.logs.insert(group, it.log);
    }
    manifest.cluster_id = folder;
    Ok(Backup { store, manifest, catalog: Catalog::founding(topology), is_archive: true })
}

/// The log with this name, or else the partitions of that topic.
async fn describe(
    root: &Store,
    folder: &str,
    name: &str,
) -> Result<Vec<(GroupId, Description)>, Failure> {
    let names = root.list(&format!("{folder}/names")).await?;
    let groups = BTreeSet::from_iter(names.iter().filter_map(|it| it.parse().ok().map(GroupId)));
    let reads = stream::iter(groups).map(|group| async move {
        let path = format!("{folder}/names/{}", group.0);
        let it = serde_json::from_slice::<Description>(&root.get(&path).await?);
        // A corrupt one must not hide the others.
        Ok::<_, Failure>(it.ok().map(|it| (it.log.name.clone(), (group, it))))
    });
    let mut all: Vec<_> = reads.buffered(READ_COUNT_MAX).try_collect().await?;
    let described = BTreeSet::from_iter(all.iter().flatten().map(|it| it.1.0.0.to_string()));
    // Of the logs with one name, the last owner's counts, and of those the later group.
    all.sort_by_key(|it| it.as_ref().map(|(_, (_, it))| it.claim));
    let mut all = BTreeMap::from_iter(all.into_iter().flatten());
    if let Some(log) = all.remove(name) {
        return Ok(vec![log]);
    }
    all.retain(|log, _| partition_of(log).is_some_and(|(topic, _)| topic == name));
    if all.is_empty() {
        return Ok(Vec::new());
    }
    let fix = "restore the partitions that you want by their names";
    let first = all.get(&log_name(name, 0)).map(|it| it.0);
    if let Some((log, _)) = all.iter().find(|(_, it)| Some(it.0) < first) {
        let cause = format!(
            "{log} in folder {folder} is older than partition 0, so it may belong to a deleted topic with the same name"
        );
        return Err(Failure::new(Exit::Unhealthy, cause).fix(fix));
    }
    let archived = root.list(&format!("{folder}/logs")).await?;
    let is_unnamed =
        |it: &&String| !described.contains(*it) && it.parse().ok().map(GroupId) > first;
    if let Some(group) = archived.iter().find(is_unnamed) {
        let cause = format!(
            "{folder}/logs/{group} may be a partition, but {folder}/names/{group} is missing or corrupt"
        );
        return Err(Failure::new(Exit::Unhealthy, cause).fix(fix));
    }
    Ok(all.into_values().collect())
}

/// The log's objects. They must be consecutive, because offsets cannot have a gap.
async fn find_objects(
    store: &Store,
    group: GroupId,
    it: &Description,
    warnings: &mut Vec<String>,
) -> Result<LogCopy, Failure> {
    let (folder, name) = (format!("logs/{}", group.0), &it.log.name);
    let mut names = store.list(&folder).await?;
    names.retain(|it| !it.contains('#'));
    names.sort_unstable();
    let parsed = |names: &[String]| Vec::from_iter(names.iter().filter_map(|it| Name::parse(it)));
    let listed_end = parsed(&names).iter().map(|it| it.end).max();
    let links = loop {
        let listed = parsed(&names);
        let wanted = listed.iter().filter(|name| name.end > it.start);
        let Some(newest) = wanted.map(|it| (it.origin, it.number)).max() else {
            break Vec::new();
        };
        let is_newest = |it: &Name| (it.origin, it.number) == newest;
        let read = async |name, range| store.get_range(&format!("{folder}/{name}"), range).await;
        let Some(last) = newest_intact(&names, is_newest, read).await? else {
            let name = names.iter().find(|it| Name::parse(it).is_some_and(|it| is_newest(&it)));
            return Err(corrupt(store, &folder, name.expect("it was listed")));
        };
        let is_listed = |link: &Link| names.binary_search(&link.name()).is_ok();
        // After a take-over, the new owner's objects replace the old owner's one by one.
        let is_replaced = |link: &Link| {
            let mut others = listed.iter().filter(|it| it.origin == link.origin);
            !is_listed(link) && others.any(|it| it.number == link.number)
        };
        let head = Head { last, previous: None };
        let start = it.start.max(oldest_offset(&listed, &last));
        match Chain::new(&Folder(store, group), head, start).all().await {
            Err(Error::Request(failure)) => return Err(failure),
            Err(Error::Damaged(link)) if !is_replaced(&link) => {
                return Err(corrupt(store, &folder, &link.name()));
            }
            Ok(mut links) if !links.iter().any(is_replaced) => {
                let lost = links.iter().rposition(|it| !is_listed(it));
                break links.split_off(lost.map_or(0, |it| it + 1));
            }
            _ => names.retain(|it| *it != last.name()),
        }
    };
    let mut copy = LogCopy::default();
    (copy.end, copy.links) = (links.last().map_or(it.start, |it| it.end), links);
    copy.start = it.start.max(copy.links.first().map_or(0, |it| it.first));
    if let Some(end) = listed_end.filter(|it| *it > copy.end) {
        warnings.push(format!(
            "offsets {} to {} of {name} are left out: a recovery or a take-over has replaced their objects",
            copy.end,
            end - 1
        ));
    }
    let is_rival = |name: &Name| {
        let at = copy.links.binary_search_by_key(&name.number, |it| it.number);
        at.is_ok_and(|at| copy.links[at].origin == name.origin && copy.links[at].id != name.id)
    };
    let paths = |is_wanted: &dyn Fn(&Name) -> bool| {
        let wanted = names.iter().filter(|it| Name::parse(it).is_some_and(|it| is_wanted(&it)));
        Vec::from_iter(wanted.map(|it| format!("{folder}/{it}")))
    };
    if let rivals @ [first, ..] = &paths(&is_rival)[..] {
        let what = format!(
            "is a second version of an object of {name}, from a former leader or a clone of the cluster"
        );
        let fix = format!(
            "if a clone has run, move the objects that it has written away, and otherwise {}; then repeat the command",
            rivals.join(", ")
        );
        return Err(store.damaged(first, &what).fix(fix));
    }
    let is_left_out = |name: &Name| it.start < name.end && name.end <= copy.start;
    if let [.., last] = &paths(&is_left_out)[..] {
        let what = format!(
            "is followed by a missing object, so {name} has a gap before offset {}",
            copy.start
        );
        let fix = "put the missing object back; or move away all objects on one side of the gap, and repeat the command";
        return Err(store.damaged(last, &what).fix(fix));
    }
    Ok(copy)
}

/// An offset in the oldest object of the consecutive ones up to `last`. Older objects have expired, or are lost.
fn oldest_offset(listed: &[Name], last: &Link) -> u64 {
    let numbers = BTreeSet::from_iter(listed.iter().map(|it| it.number));
    let consecutive = (0..=last.number).rev().take_while(|it| numbers.contains(it));
    let oldest = consecutive.last();
    let ends = listed.iter().filter(|it| Some(it.number) == oldest);
    ends.map(|it| it.end).min().unwrap_or(last.end) - 1
}

fn corrupt(store: &Store, folder: &str, name: &str) -> Failure {
    let fix = "move that object away, and repeat the command; it then restores the newest consecutive records";
    store.damaged(&format!("{folder}/{name}"), "is corrupt").fix(fix)
}

pub(super) const SKIP_DAMAGE: &str = "move that object away, delete the new log, and repeat the command; it then restores the later records";
