//! Checks what a location already holds, before a run builds on it.

use std::time::Duration;

use ringwood_net::client::Client;

use super::inventory::{Inventory, Sizes};
use super::manifest::{self, FORMAT, Manifest, show_time};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};
use crate::cli::time::{self, SKEW_MAX_MS};
use crate::remote::connect;

/// Where a run starts.
pub(super) struct Previous {
    /// It continues the logs whose earlier copy is whole.
    pub(super) manifest: Manifest,
    /// The name of the manifest that has those copies.
    pub(super) parent: Option<String>,
    /// The latest complete backup.
    pub(super) complete: Option<Manifest>,
    /// How far this host's clock is ahead of the cluster's, in milliseconds.
    pub(super) lead: u64,
    /// The same for the earliest clock, which differs while no majority of the nodes' clocks agrees.
    pub(super) lead_max: u64,
}

pub(super) fn now() -> u64 {
    time::now().unsigned_abs()
}

pub(super) async fn check(
    client: &Client,
    store: &Store,
    is_full: bool,
    warnings: &mut Vec<String>,
) -> Result<Previous, Failure> {
    let catalog = client.catalog().await.map_err(connect::catalog_failure)?;
    let (cluster, inventory) = (client.cluster(), Inventory::list(store).await?);
    let names = &inventory.names;
    let mut manifest = Manifest {
        format: FORMAT,
        cluster: cluster.name,
        cluster_id: format!("{:032x}", cluster.id.0),
        written_ms: names.last().and_then(|it| manifest::time_of(it)).unwrap_or(0),
        ..Manifest::default()
    };
    let (mut parent, mut complete) = (None, None);
    for name in names.iter().rev() {
        let is_parent = !is_full && parent.is_none();
        let earlier = match Manifest::load(store, name).await {
            Err(failure) if !is_parent && failure.exit() == Exit::Unhealthy => continue,
            // It has been pruned meanwhile.
            Err(_) if !manifest::names(store).await?.contains(name) => continue,
            earlier => earlier?,
        };
        // Otherwise a restored or an empty cluster could become the latest backup of the original.
        let (other, id) = (&earlier.cluster, &earlier.cluster_id);
        if *id != manifest.cluster_id {
            let cause =
                format!("{store} has the backups of another cluster: {other}, with id {id}");
            return Err(Failure::new(Exit::Refused, cause).fix("use one location for each cluster"));
        }
        if earlier.catalog.as_ref().is_some_and(|it| it.is_foreign(&catalog)) {
            let cause = format!("{store} has the backups of another cluster with the same names");
            let fix =
                "restore them if this cluster replaces that one; otherwise use a new location";
            return Err(Failure::new(Exit::Refused, cause).fix(fix));
        }
        // The objects of an announcement may have been pruned before it was written.
        if is_parent && !earlier.is_announcement() {
            parent = Some(earlier.clone());
        }
        if earlier.catalog.is_some() {
            complete = Some(earlier);
            break;
        }
    }
    // Pieces of format 1 cannot be linked.
    let mut parent = parent.filter(|it| it.format == FORMAT);
    if let Some(parent) = &mut parent {
        inventory.resolve(parent).await?;
        let (sizes, mut cause) = (Sizes::list(store).await?, None);
        for (group, copy) in std::mem::take(&mut parent.logs) {
            match sizes.damage(store, group, &copy).await? {
                None => drop(manifest.logs.insert(group, copy)),
                damage => cause = damage,
            }
        }
        warnings.extend(cause.map(|cause| {
            format!(
                "{cause}, so earlier backups cannot be restored; this one does not depend on it"
            )
        }));
    }
    let overview = client.overview().await.map_err(connect::catalog_failure)?;
    let [node, earliest] =
        [overview.time, overview.earliest_time].map(|it| Some(it?.saturating_mul(1000)));
    let lead = check_clock(now(), node, manifest.written_ms, warnings);
    let lead_max = lead.max(earliest.map_or(0, |it| now().saturating_sub(it)));
    if lead_max > lead + SKEW_MAX_MS {
        warnings.push(
            "a clock is wrong: the nodes disagree, so this backup's date may be too late".into(),
        );
    }
    Ok(Previous { manifest, parent: parent.map(|it| it.name()), complete, lead, lead_max })
}

/// Returns how far `host` is ahead of `node`, if that matters. Of two clocks that disagree, the earlier dates
/// the backup: later backups can follow a date in the past, but must stay above one in the future.
fn check_clock(host: u64, node: Option<u64>, latest: u64, warnings: &mut Vec<String>) -> u64 {
    let node = node.filter(|it| it.abs_diff(host) > SKEW_MAX_MS);
    if let Some(node) = node {
        let (host, node) = (show_time(host), show_time(node));
        warnings
            .push(format!("a clock is wrong: this host has {host}, and the cluster has {node}"));
    }
    let time = host.min(node.unwrap_or(host));
    if latest > time + SKEW_MAX_MS {
        let ahead = humantime::format_duration(Duration::from_secs((latest - time) / 1000));
        warnings.push(format!(
            "a clock is or was wrong: the latest backup is dated {ahead} ahead, and so is this one's id"
        ));
    }
    host - time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_is_reported_and_dates_no_backup_in_the_future() {
        let (right, day) = (1_900_000_000_000, 86_400_000);
        for (host, node, latest, lead, warning_count) in [
            (right, Some(right - 999), right - day, 0, 0),
            (right, None, right + 5, 0, 0),
            (right + day, Some(right), right - day, day, 1),
            (right, Some(right + day), right - day, 0, 1),
            (right - day, Some(right), right - 1, 0, 2),
            (right, Some(right), right + day, 0, 1),
        ] {
            let mut warnings = Vec::new();
            assert_eq!(check_clock(host, node, latest, &mut warnings), lead);
            assert_eq!(warnings.len(), warning_count, "{warnings:?}");
        }
    }
}
