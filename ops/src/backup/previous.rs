//! Checks what a location already holds, before a run builds on it.

use std::collections::BTreeMap;
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_net::client::Client;

use super::manifest::{self, FORMAT, LogCopy, Manifest, show_time};
use super::read::add_earlier_pieces;
use super::store::Store;
use crate::cli::exit::{Exit, Failure};
use crate::cli::time;
use crate::remote::connect;

/// Clocks that differ by more are reported.
const SKEW_MAX_MS: u64 = 60_000;

/// Where a run starts.
pub(super) struct Previous {
    /// It has no pieces, and continues the logs whose earlier copy is whole.
    pub(super) manifest: Manifest,
    /// The latest complete backup.
    pub(super) complete: Option<Manifest>,
    /// How far this host's clock is ahead of the cluster's, in milliseconds.
    pub(super) lead: u64,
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
    let (cluster, names) = (client.cluster(), manifest::names(store).await?);
    let mut manifest = Manifest {
        format: FORMAT,
        cluster: cluster.name,
        cluster_id: format!("{:032x}", cluster.id.0),
        written_ms: (names.last().and_then(|it| manifest::time_of(it))).unwrap_or(0),
        ..Manifest::default()
    };
    let (mut parent, mut complete) = (None, None);
    for name in names.iter().rev() {
        let is_parent = !is_full && parent.is_none();
        let earlier = match Manifest::load(store, name).await {
            Err(failure) if !is_parent && failure.exit() == Exit::Unhealthy => continue,
            earlier => earlier?,
        };
        // Otherwise a restored or an empty cluster could become the latest backup of the original.
        let (other, id) = (&earlier.cluster, &earlier.cluster_id);
        if *id != manifest.cluster_id {
            let cause =
                format!("{store} has the backups of another cluster: {other}, with id {id}");
            return Err(Failure::new(Exit::Refused, cause).fix("use one location for each cluster"));
        }
        if (earlier.catalog.as_ref()).is_some_and(|it| it.is_foreign(&catalog)) {
            let cause = format!("{store} has the backups of another cluster with the same names");
            let fix =
                "restore them if this cluster replaces that one; otherwise use a new location";
            return Err(Failure::new(Exit::Refused, cause).fix(fix));
        }
        if is_parent {
            parent = Some(earlier.clone());
        }
        if earlier.catalog.is_some() {
            complete = Some(earlier);
            break;
        }
    }
    if let Some(mut parent) = parent {
        warnings.extend(drop_broken_logs(store, &names, &mut parent).await?);
        (parent.cluster, parent.left_out) = (manifest.cluster, Vec::new());
        parent.make_child();
        manifest = parent;
    }
    let node = client
        .overview()
        .await
        .map_err(connect::catalog_failure)?
        .time;
    let node = node.map(|it| it.saturating_mul(1000));
    let lead = check_clock(now(), node, manifest.written_ms, warnings);
    Ok(Previous {
        manifest,
        complete,
        lead,
    })
}

/// Removes the logs that could not be restored from `parent`, so that they are copied again. Returns why.
async fn drop_broken_logs(
    store: &Store,
    names: &[String],
    parent: &mut Manifest,
) -> Result<Option<String>, Failure> {
    let mut cause = match add_earlier_pieces(store, names, parent).await {
        Ok(()) => None,
        Err(failure) if failure.exit() == Exit::Unhealthy => Some(failure.cause().to_owned()),
        Err(failure) => return Err(failure),
    };
    let sizes = store.sizes("data").await?;
    let is_sound = |_: &GroupId, copy: &mut LogCopy| {
        let lost = copy.pieces.iter().find(|it| {
            it.end > copy.start && sizes.get(&it.object) < Some(&(it.position + it.size))
        });
        if let Some(piece) = lost {
            let failure = store.damaged(&piece.object, "is missing or truncated");
            cause = Some(failure.cause().to_owned());
        }
        lost.is_none() && copy.is_whole()
    };
    BTreeMap::retain(&mut parent.logs, is_sound);
    Ok(cause.map(|cause| {
        format!("{cause}, so earlier backups cannot be restored; this one does not depend on it")
    }))
}

/// Returns how far `host` is ahead of `node`, if that matters. Of two clocks that disagree, the earlier dates
/// the backup: later backups can follow a date in the past, but must stay above one in the future.
fn check_clock(host: u64, node: Option<u64>, latest: u64, warnings: &mut Vec<String>) -> u64 {
    let node = node.filter(|it| it.abs_diff(host) > SKEW_MAX_MS);
    if let Some(node) = node {
        let (host, node) = (show_time(host), show_time(node));
        warnings.push(format!(
            "a clock is wrong: this host has {host}, and the cluster has {node}"
        ));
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
