//! Deletes old backups, and the objects that no remaining one needs.
//!
//! It takes no lock. It lists the objects, deletes manifests, and only then reads the manifests that remain.
//! A backup announces itself before it writes any object, and then checks that the manifest which it continues
//! still exists. So either this sees the announcement, or the backup uses nothing that this deletes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringwood_core::archive::Name;

use super::exclude::Excluded;
use super::format_1;
use super::inventory::{Inventory, Sizes};
use super::manifest::{self, Manifest, time_of};
use super::previous::now;
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

/// A run saves its progress every hour. It has ended if a backup completes this long after its last manifest.
const ABANDONED_MS: u64 = 86_400_000;

/// Ages count up to at most this long after the latest backup, because this host's clock may be ahead.
const CLOCK_TRUST_MS: u64 = 86_400_000;

/// A backup stays if either limit keeps it. The latest always stays.
pub struct Keep {
    pub count: usize,
    pub age: Option<Duration>,
}

impl Keep {
    fn is_young(&self, time: u64, now: u64) -> bool {
        self.age.is_some_and(|age| Duration::from_millis(now.saturating_sub(time)) <= age)
    }

    /// The time up to which ages count, with a warning if `now` would have deleted more of these backups.
    /// The latest backup was taken no earlier than `reached`.
    fn date(&self, ids: &[&String], reached: u64, now: u64) -> (u64, Option<String>) {
        let times = ids.iter().rev().filter_map(|id| time_of(id));
        let date = now.min(reached.saturating_add(CLOCK_TRUST_MS));
        let mut others = times.skip(self.count.max(1));
        let spares = others.any(|it| self.is_young(it, date) && !self.is_young(it, now));
        let warning = spares.then(|| format!(
            "ages count up to {}, a day after the latest backup; check that backups still run and that the clocks of this host and the nodes are right",
            manifest::show_time(date)
        ));
        (date, warning)
    }
}

#[derive(Default)]
pub struct Pruned {
    /// The ids of backups.
    pub kept: Vec<String>,
    pub deleted: Vec<String>,
    pub object_count: usize,
    pub size: u64,
    pub warnings: Vec<String>,
}

/// What the remaining manifests need.
#[derive(Default)]
struct Needs {
    objects: BTreeSet<String>,
    /// The folders of logs whose links are lost.
    folders: BTreeSet<String>,
    /// Runs that have not finished, and whose objects may be in no manifest yet.
    runs: BTreeSet<u64>,
}

/// Only the `forgotten` logs may lose their last backup.
pub async fn prune(
    store: &Store,
    keep: &Keep,
    forgotten: &Excluded,
    is_dry: bool,
) -> Result<Pruned, Failure> {
    let (mut inventory, mut it) = (Inventory::list(store).await?, Pruned::default());
    let (sizes, mut needs) = (Sizes::list(store).await?, Needs::default());
    let ids = manifest::ids(&inventory.names);
    let Some(latest) = ids.last().and_then(|id| time_of(id)) else {
        let fix = "give the location that 'ringwood backup create' was given";
        return Err(Failure::new(Exit::Refused, format!("{store} has no complete backup")).fix(fix));
    };
    let newest = Manifest::load(store, ids[ids.len() - 1]).await;
    let reached = newest.map_err(explain)?.earliest_ms.unwrap_or(latest);
    let (date, warning) = keep.date(&ids, reached, now());
    it.warnings.extend(warning);
    let kept = choose(store, &inventory.names, keep, latest.min(date), date).await?;
    let mut has_whole_backup = false;
    let mut left_out = BTreeSet::new();
    let mut held = BTreeSet::new();
    for name in kept.iter().rev() {
        let manifest = inventory.load(name).await.map_err(explain)?;
        let damage = sizes.first_damage(store, &manifest).await?;
        if manifest.catalog.is_some() {
            left_out.extend(manifest.left_out.iter().filter(|log| !forgotten.has(log)).cloned());
            if damage.is_none() {
                has_whole_backup = true;
                held.extend(log_names(&manifest));
            }
            it.warnings.extend(damage.map(|cause| format!("backup {name} is damaged: {cause}")));
        }
        needs.add(&manifest);
    }
    if !has_whole_backup {
        let damage = it.warnings.last().expect("the latest is damaged");
        let cause = format!("no intact backup would remain; {damage}");
        return Err(Failure::new(Exit::Unhealthy, cause)
            .fix("run 'ringwood backup create' first; nothing was deleted"));
    }
    (it.kept, it.deleted) = ids.into_iter().cloned().partition(|id| kept.contains(id));
    check_last_copies(store, &it.deleted, &(&left_out - &held)).await?;
    if !is_dry {
        // A run's announcement goes before its complete manifest, and a format 1 manifest before its parent.
        let (dead, is_format_1) =
            (inventory.names.iter(), sizes.0.keys().any(|it| it.starts_with("data/")));
        let mut dead = Vec::from_iter(dead.filter(|name| !kept.contains(*name)));
        if is_format_1 {
            dead.reverse();
        }
        for name in dead {
            store.delete(&[Manifest::path(name)]).await?;
        }
        inventory.names = manifest::names(store).await?;
        for name in inventory.names.iter().filter(|name| !kept.contains(*name)) {
            needs.add(&inventory.load(name).await?);
        }
    }
    let mut unneeded = sizes.0;
    unneeded
        .extend(store.sizes(manifest::FOLDER).await?.into_iter().filter(|it| it.0.contains('#')));
    unneeded.retain(|name, _| !needs.has(name, latest));
    (it.object_count, it.size) = (unneeded.len(), unneeded.values().sum());
    if let Some(id) = it.kept.last().filter(|_| it.object_count > 0) {
        // S3 calls the one version in a bucket without versioning "null".
        let version = store.head(&Manifest::path(id)).await?.and_then(|it| it.version);
        it.warnings.extend(version.filter(|it| it != "null").map(|_| format!(
            "{store} keeps versions of deleted objects, so this frees no space until a lifecycle rule expires noncurrent versions"
        )));
    }
    if !is_dry {
        store.delete(&Vec::from_iter(unneeded.into_keys())).await?;
    }
    Ok(it)
}

/// The logs whose records a backup holds.
fn log_names(manifest: &Manifest) -> impl Iterator<Item = String> {
    let logs = manifest.catalog.iter().flat_map(|catalog| &catalog.topology().logs);
    logs.filter(|(group, _)| manifest.logs.contains_key(group)).map(|(_, log)| log.name.clone())
}

/// Refuses to delete a backup of one of the logs that the remaining backups have `left_out`.
async fn check_last_copies(
    store: &Store,
    deleted: &[String],
    left_out: &BTreeSet<String>,
) -> Result<(), Failure> {
    if left_out.is_empty() {
        return Ok(());
    }
    for id in deleted.iter().rev() {
        let manifest = match Manifest::load(store, id).await {
            Err(failure) if failure.exit() == Exit::Unhealthy => continue,
            manifest => manifest?,
        };
        let logs = Vec::from_iter(log_names(&manifest).filter(|log| left_out.contains(log)));
        if !logs.is_empty() {
            let cause = format!(
                "backup {id} is the last that has {}; nothing was deleted",
                logs.join(", ")
            );
            return Err(Failure::new(Exit::Refused, cause).fix(
                "take a backup without --exclude, keep more backups, or give up those logs or their topics with --forget NAME,..",
            ));
        }
    }
    Ok(())
}

fn explain(failure: Failure) -> Failure {
    match failure.exit() {
        Exit::Unhealthy => failure.fix("put that manifest back, or delete it; nothing was deleted"),
        _ => failure,
    }
}

/// The manifests that stay: those within the limits, their ancestors of format 1, and those of unfinished runs.
async fn choose(
    store: &Store,
    names: &[String],
    keep: &Keep,
    latest: u64,
    now: u64,
) -> Result<BTreeSet<String>, Failure> {
    let (mut kept, mut count) = (BTreeSet::new(), 0);
    let (ids, mut is_running) = (manifest::ids(names), BTreeMap::new());
    for name in names.iter().rev() {
        let (time, is_complete) =
            (time_of(name).expect("a manifest's name"), ids.binary_search(&name).is_ok());
        let is_young = keep.is_young(time, now);
        let is_recent = time + ABANDONED_MS > latest;
        count += usize::from(is_complete);
        let mut stays =
            kept.contains(name) || is_complete && (count <= keep.count.max(1) || is_young);
        let manifest = match Manifest::load(store, name).await {
            Err(it) if it.exit() == Exit::Unhealthy && !stays && (is_complete || !is_recent) => {
                continue;
            }
            manifest => manifest.map_err(explain)?,
        };
        stays |= match manifest.format {
            1 => time > latest,
            // The run's last manifest decides.
            _ => *is_running.entry(manifest.run).or_insert(!is_complete && is_recent),
        };
        if stays {
            kept.insert(name.clone());
            kept.extend(manifest.parent.filter(|it| names.binary_search(it).is_ok()));
        }
    }
    Ok(kept)
}

impl Needs {
    fn add(&mut self, manifest: &Manifest) {
        if manifest.catalog.is_none() {
            self.runs.insert(manifest.run);
        }
        for (group, copy) in &manifest.logs {
            self.objects.extend(copy.objects(*group).map(|(name, _)| name));
            if copy.damage.is_some() {
                self.folders.insert(if manifest.format == format_1::FORMAT {
                    format_1::FOLDER.into()
                } else {
                    group.0.to_string()
                });
            }
        }
    }

    /// Names that no backup writes are left alone.
    fn has(&self, path: &str, latest: u64) -> bool {
        let time = |text: &str, separator| time_of(text.split(separator).next()?);
        self.objects.contains(path)
            || match Vec::from_iter(path.split('/'))[..] {
                ["logs", group, name] => {
                    self.folders.contains(group)
                        || Name::parse(name).is_none_or(|it| self.runs.contains(&it.origin))
                }
                // Release 0.1.2 announces no run.
                ["data", run, _] => {
                    self.folders.contains("data") || time(run, '-').is_none_or(|it| it >= latest)
                }
                [manifest::FOLDER, name] => {
                    time(name, '#').is_none_or(|it| it + ABANDONED_MS > latest)
                }
                _ => true,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_ages_backups_by_a_day_at_most() {
        let day = 86_400_000;
        let ids = [100, 120, 125].map(|it| manifest::id_at(it * day));
        let age = Some(Duration::from_millis(10 * day));
        let date = |now| Keep { count: 1, age }.date(&ids.each_ref(), 125 * day, now * day);
        assert_eq!(date(125), (125 * day, None));
        assert_eq!(date(128), (126 * day, None));
        assert!(matches!(date(185), (date, Some(_)) if date == 126 * day));
    }
}
