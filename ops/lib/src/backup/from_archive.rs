//! Presents the archive of a lost cluster as a backup of one log or topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::archive::{Chain, Error, Head, Name, newest_intact};
use ringwood_core::catalog::Catalog;
use ringwood_core::id::GroupId;
use ringwood_core::placement::Placement;
use ringwood_core::topology::Topology;
use ringwood_kafka::topic::partition_of;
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
        found.extend((!logs.is_empty()).then_some((folder, logs)));
    }
    if found.len() > 1 {
        let folders = Vec::from_iter(found.iter().map(|it| &*it.0)).join(", ");
        let cause = format!(
            "several clusters have archived {} in {root}: {folders}",
            wanted.name
        );
        let fix = "choose a folder with --id; --dry-run shows its offsets";
        return Err(Failure::new(Exit::Refused, cause).fix(fix));
    }
    let (folder, logs) = found.pop().ok_or_else(|| {
        let cause = format!("no other cluster has archived a log or topic {} in {root}", wanted.name);
        let fix = "give the location that 'cluster set --archive' was given; names are stored there from feature level 4 on";
        Failure::new(Exit::Refused, cause).fix(fix)
    })?;
    let (store, mut manifest) = (open(&folder).await?, Manifest::default());
    let mut topology = Topology::fixed(&[], &[], &Placement::SINGLE);
    for (group, mut it) in logs {
        manifest
            .logs
            .insert(group, find_objects(&store, group, &it, warnings).await?);
        Arc::make_mut(&mut it.log).restoring = None;
        topology.logs.insert(group, it.log);
    }
    manifest.cluster_id = folder;
    Ok(Backup {
        store,
        manifest,
        catalog: Catalog::founding(topology),
        is_archive: true,
    })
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
    let all: Vec<_> = reads.buffered(READ_COUNT_MAX).try_collect().await?;
    // A later group replaces a deleted log with the same name.
    let mut all = BTreeMap::from_iter(all.into_iter().flatten());
    if let Some(log) = all.remove(name) {
        return Ok(vec![log]);
    }
    all.retain(|log, _| partition_of(log).is_some_and(|(topic, _)| topic == name));
    Ok(all.into_values().collect())
}

/// The newest consecutive objects. Offsets cannot have a gap.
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
    let read = async |name, range| store.get_range(&format!("{folder}/{name}"), range).await;
    let last = newest_intact(&names, |name| name.end > it.start, read).await?;
    let mut copy = LogCopy::default();
    (copy.start, copy.end) = (it.start, last.map_or(it.start, |it| it.end));
    let listed = Vec::from_iter(names.iter().filter_map(|it| Name::parse(it)));
    if let Some(end) = listed
        .iter()
        .map(|it| it.end)
        .max()
        .filter(|it| *it > copy.end)
    {
        warnings.push(format!("offsets {} to {} of {name} are left out: their objects are corrupt, or a recovery has replaced them", copy.end, end - 1));
    }
    let Some(last) = last else {
        return Ok(copy);
    };
    // Older objects have expired, or are lost.
    let numbers = BTreeSet::from_iter(listed.iter().map(|it| it.number));
    let oldest = (0..=last.number)
        .rev()
        .take_while(|it| numbers.contains(it))
        .last();
    let ends = listed
        .iter()
        .filter(|it| Some(it.number) == oldest)
        .map(|it| it.end);
    let start = it.start.max(ends.min().unwrap_or(last.end) - 1);
    let head = Head {
        last,
        previous: None,
    };
    copy.links = match Chain::new(&Folder(store, group), head, start).all().await {
        Ok(links) => links,
        Err(Error::Request(failure)) => return Err(failure),
        Err(Error::Damaged(link)) => {
            let failure = store.damaged(&format!("{folder}/{}", link.name()), "is corrupt");
            return Err(failure.fix(SKIP_DAMAGE));
        }
    };
    let lost_count = copy
        .links
        .iter()
        .rposition(|it| names.binary_search(&it.name()).is_err());
    copy.links.drain(..lost_count.map_or(0, |it| it + 1));
    copy.start = it.start.max(copy.first());
    if listed
        .iter()
        .any(|name| it.start < name.end && name.end <= copy.start)
    {
        warnings.push(format!(
            "the offsets of {name} below {} are left out, because an object there is missing",
            copy.start
        ));
    }
    Ok(copy)
}

pub(super) const SKIP_DAMAGE: &str = "move that object away, delete the new log, and repeat the command; it then restores the later records";
