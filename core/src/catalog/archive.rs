//! The cluster's [archive](crate::archive), and the logs that use it or are being restored.

use serde::{Deserialize, Serialize};

use super::{Catalog, Check, Refusal};
use crate::id::GroupId;
use crate::topology::{Archive, Claim, KAFKA_GROUPS_LOG, Level, Log, Tiering, is_default};

const LOCATION_SIZE_MAX: usize = 1024;
/// Claims pile up only while the store refuses them.
const CLAIM_COUNT_MAX: usize = 1024;

/// A change to where a log's records are. It needs [`Level::V3`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageChange {
    /// The argument of `Tiering::changed`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) tiering: Tiering,
    /// The new [`Log::restoring`]. 0 ends the restore.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) restoring: Option<u64>,
    /// The end in the backup of a log that is being restored.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) restored_end: Option<u64>,
}

impl StorageChange {
    /// Whether it means anything to a log without such settings.
    pub(super) fn needs_level_3(&self) -> bool {
        !is_default(&Tiering::default().changed(self.tiering)) || self.restoring.is_some()
    }
}

impl Catalog {
    /// The id that the archive would have at this location. It is `new_id` unless there are objects to keep.
    pub fn archive_id(&self, location: &str, new_id: u64) -> Result<u64, Refusal> {
        self.require_level(Level::V3, "tiered logs")?;
        if location.len() > LOCATION_SIZE_MAX || location.contains(char::is_control) {
            let reason = "a location has at most 1,024 bytes, and no control characters";
            return Err(Refusal::new(Check::Invalid, reason, "use another one"));
        }
        let uploading = self.user_logs().find(|(_, log)| log.tiering.is_on());
        match (&self.topology.archive, uploading) {
            (Some(old), _) if old.location == location => Ok(old.id),
            (Some(old), Some((_, log))) => Err(Refusal::new(
                Check::Conflict,
                format!("log {} is uploading to {}", log.name, old.location),
                "to move the archive, turn --tier off for all logs, and copy its contents first",
            )),
            (Some(old), None) if self.topology.has_tiered_log() => Ok(old.id),
            _ => Ok(new_id),
        }
    }

    pub(super) fn require_archive(&self) -> Result<&Archive, Refusal> {
        let fix = "set one with 'ringwood cluster set --archive LOCATION'";
        let missing = || {
            Refusal::new(
                Check::Invalid,
                "the cluster has no archive for tiered storage",
                fix,
            )
        };
        self.topology.archive.as_ref().ok_or_else(missing)
    }

    pub(super) fn set_archive(&mut self, location: String, id: u64, takes_over: bool) {
        let old = self.topology.archive.take().filter(|it| it.id == id);
        let (claims, lost) = old.map_or((vec![Claim::default()], Vec::new()), |it| {
            (it.claims, it.lost)
        });
        self.topology.archive = Some(Archive {
            location,
            id,
            claims,
            takes_over,
            lost,
        });
    }

    /// Adds a claim above `seen`, which is the newest in the store.
    pub(super) fn claim_archive(&mut self, seen: Claim, random: u64) -> Result<(), Refusal> {
        let archive = self.topology.archive.as_mut();
        let it = archive.filter(|it| it.takes_over || it.claims.contains(&seen));
        let it = it.ok_or_else(Refusal::outdated)?;
        let last = it.claims.last().map_or(seen, |last| seen.max(*last));
        it.claims.retain(|claim| *claim > seen);
        it.claims
            .drain(..it.claims.len().saturating_sub(CLAIM_COUNT_MAX));
        it.claims.insert(0, seen);
        let number = last.number.saturating_add(1);
        it.claims.push(Claim { number, random });
        it.takes_over = false;
        self.topology.revision += 1;
        Ok(())
    }

    /// Checks a change to a log, which need not exist yet. `compacts` says that it also turns compaction on.
    pub(super) fn check_storage(
        &self,
        name: &str,
        log: &Log,
        change: StorageChange,
        compacts: bool,
    ) -> Result<(), Refusal> {
        if change.needs_level_3() {
            self.require_level(Level::V3, "tiered and restored logs")?;
        }
        let new = log.tiering.changed(change.tiering);
        if new.is_on() && !log.tiering.is_on() {
            self.require_archive()?;
        }
        if new.has_been_on() && (compacts || log.kept.is_some() || name == KAFKA_GROUPS_LOG) {
            let reason = format!(
                "log {name} cannot be both tiered and compacted, also not one after the other"
            );
            return Err(Refusal::new(Check::Invalid, reason, "use a new log"));
        }
        Ok(())
    }

    pub(super) fn change_storage(&mut self, group: GroupId, change: StorageChange) {
        self.alter(group, |log| {
            log.tiering = log.tiering.changed(change.tiering);
            if let Some((point, end)) = log.restores.last_mut().zip(change.restored_end)
                && log.restoring.is_some()
            {
                point.offset = end;
            }
            if log.tiering.is_on() {
                // Explicit limits keep the nodes' own `--retain` flags away.
                log.retention.get_or_insert_default();
            }
        });
        if let Some(source) = change.restoring {
            self.set_restoring(group, Some(source).filter(|it| *it > 0));
        }
    }

    /// Marks a log and its kept log as being restored from this source, or as complete.
    pub fn set_restoring(&mut self, group: GroupId, source: Option<u64>) {
        let kept = self.topology.logs.get(&group).and_then(|it| it.kept);
        for group in kept.into_iter().chain([group]) {
            self.alter(group, |log| log.restoring = source);
        }
    }

    /// Keeps the objects of groups that a recovery loses.
    pub(super) fn spare_objects(&mut self, first: GroupId, count: u32) {
        if let Some(archive) = &mut self.topology.archive {
            archive
                .lost
                .push(first..GroupId(first.0.saturating_add(count)));
        }
    }
}
