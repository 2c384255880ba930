//! The cluster's [archive](crate::archive), and the logs that use it or are being restored.

use serde::{Deserialize, Serialize};

use super::{Catalog, Check, Refusal};
use crate::id::{GroupId, NodeId};
use crate::topology::{
    Archive, ArchiveUse, Claim, Grace, GraceChange, KAFKA_GROUPS_LOG, Log, Tiering, is_default,
};

const LOCATION_SIZE_MAX: usize = 1024;
/// Claims pile up only while the store refuses them.
const CLAIM_COUNT_MAX: usize = 1024;

/// A change to where a log's records are.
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
    /// The epoch of its records in the backup. Release 0.1.5 ignores it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) restored_epoch: Option<i32>,
}

impl StorageChange {
    /// Whether it means anything to a log without such settings.
    pub(super) fn changes_storage(&self) -> bool {
        !is_default(&Tiering::default().changed(self.tiering)) || self.restoring.is_some()
    }
}

fn check_location(location: &str) -> Result<(), Refusal> {
    if location.len() > LOCATION_SIZE_MAX || location.contains(char::is_control) {
        let reason = "a location has at most 1,024 bytes, and no control characters";
        return Err(Refusal::new(Check::Invalid, reason, "use another one"));
    }
    Ok(())
}

impl Catalog {
    /// The archive that a new folder at this location would replace.
    pub fn abandoned_archive(&self, location: &str) -> Result<&Archive, Refusal> {
        check_location(location)?;
        self.require_archive()
    }

    /// The id that the archive would have at this location. It is `new_id` unless there are objects to keep.
    pub fn archive_id(&self, location: &str, new_id: u64) -> Result<u64, Refusal> {
        check_location(location)?;
        let uploading = self.user_logs().find(|(_, log)| log.tiering.is_on());
        match (&self.topology.archive, uploading) {
            (Some(old), _) if old.location == location => Ok(old.id),
            (Some(old), Some((_, log))) => Err(Refusal::new(
                Check::Conflict,
                format!("log {} is uploading to {}", log.name, old.location),
                "to move the archive, turn --tier off for all logs, and copy its contents first; if it is lost, add --abandon-archive",
            )),
            (Some(old), None) if self.topology.has_tiered_log() => Ok(old.id),
            _ => Ok(new_id),
        }
    }

    pub fn require_archive(&self) -> Result<&Archive, Refusal> {
        let fix = "set one with 'ringwood cluster set --archive LOCATION'";
        let missing =
            || Refusal::new(Check::Invalid, "the cluster has no archive for tiered storage", fix);
        self.topology.archive.as_ref().ok_or_else(missing)
    }

    pub(super) fn set_archive(&mut self, location: String, id: u64, takes_over: bool) {
        let generation = self.topology.archive_generation();
        let old = self.topology.archive.take();
        let mut grace = old.as_ref().map_or_else(Grace::default, |it| it.grace.clone());
        // No copy of the cluster knows a new folder.
        (grace.ended, grace.logs) = (grace.began, <_>::default());
        let mut it = old.filter(|it| it.id == id).unwrap_or(Archive {
            id,
            claims: vec![Claim::default()],
            generation,
            grace,
            ..Archive::default()
        });
        (it.location, it.takes_over) = (location, takes_over);
        if takes_over {
            it.nodes.clear();
            it.grace.ended = it.grace.began;
        }
        self.topology.archive = Some(it);
    }

    /// Continues with a new folder. Each log then drops its objects by itself.
    pub(super) fn abandon_archive(&mut self, location: String, id: u64) {
        if let Some(old) = self.topology.archive.as_mut().filter(|it| it.id != id) {
            old.generation += 1;
        }
        self.set_archive(location, id, false);
    }

    /// The first node to report is confirmed. From then on, only one that has kept its home confirms others.
    pub(super) fn use_archive(
        &mut self,
        node: NodeId,
        home: u32,
        is_cut_off: bool,
    ) -> Result<(), Refusal> {
        let (members, archive) = (&self.topology.nodes, self.topology.archive.as_mut());
        let it = archive.filter(|_| members.contains_key(&node));
        let it = it.ok_or_else(Refusal::outdated)?;
        let is_confirmed = it.nodes.is_empty() || it.confirms(node, home);
        it.nodes.insert(node, ArchiveUse { home, is_confirmed, is_cut_off });
        it.nodes.retain(|node, other| {
            other.is_confirmed |= is_confirmed;
            members.contains_key(node)
        });
        self.topology.revision += 1;
        Ok(())
    }

    pub(super) fn move_home(&mut self, node: NodeId, from: u32, to: u32) {
        let known = self.topology.archive.as_mut().and_then(|it| it.nodes.get_mut(&node));
        if let Some(it) = known.filter(|it| it.home == from) {
            it.home = to;
            self.topology.revision += 1;
        }
    }

    pub(super) fn change_grace(&mut self, change: GraceChange, random: u64) {
        let Some(Archive { grace, claims, .. }) = &mut self.topology.archive else {
            return;
        };
        match change {
            GraceChange::Begin { after, .. } if after != grace.began => return,
            GraceChange::Begin { after, time } => {
                (grace.uptime, grace.began) = (random as u32, time.max(after + 1));
                // Nothing is uploaded before the first claim.
                if *claims == [Claim::default()] {
                    grace.ended = grace.began;
                }
            }
            GraceChange::Age(period, age) => grace.record_age(period, age),
            GraceChange::Hold(logs) => {
                for (group, held) in logs {
                    // The report of a log's leader can arrive after the log is deleted.
                    if held.end == u64::MAX || self.topology.logs.contains_key(&group) {
                        grace.hold(group, held);
                    }
                }
            }
        }
        grace.ages.retain(|period, _| *period > grace.ended);
        self.topology.revision += 1;
    }

    /// Adds a claim above `seen`, which is the newest in the store.
    pub(super) fn claim_archive(&mut self, seen: Claim, random: u64) -> Result<(), Refusal> {
        let archive = self.topology.archive.as_mut();
        let it = archive.filter(|it| it.takes_over || it.claims.contains(&seen));
        let it = it.ok_or_else(Refusal::outdated)?;
        let last = it.claims.last().map_or(seen, |last| seen.max(*last));
        it.claims.retain(|claim| *claim > seen);
        it.claims.drain(..it.claims.len().saturating_sub(CLAIM_COUNT_MAX));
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
            if let Some(end) = log.restoring.and(change.restored_end) {
                log.continue_history(change.restored_epoch, end);
            }
            if log.tiering.is_on() {
                // Up to release 0.1.7, a node's own limits applied to a log without any. Replays must agree.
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
            archive.grace.logs.remove(&first);
            archive.lost.push(first..GroupId(first.0.saturating_add(count)));
        }
    }
}
