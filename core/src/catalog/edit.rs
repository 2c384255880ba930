//! Applies a planned [`Edit`] to the catalog.

use std::sync::Arc;

use super::entry::{Alterations, NewLog, NewLogs, Roster};
use super::{Catalog, Edit, Member, MoveRate, Outcome, Refusal};
use crate::id::{GroupId, NodeId, UnixSeconds};
use crate::limits::SHARD_COUNT_MAX;
use crate::topology::{CATALOG, Compaction, Log, Node, replication_factor};

impl Catalog {
    pub(super) fn edit(
        &mut self,
        time: UnixSeconds,
        summary: String,
        edit: Edit,
    ) -> Result<Outcome, Refusal> {
        match edit {
            Edit::CreateLogs(new) => return self.create_logs(time, new),
            Edit::DeleteLogs { groups, terms } => {
                for group in groups.into_iter().filter(|group| *group != CATALOG) {
                    self.retire_epochs(group, *terms.get(&group).unwrap_or(&0), time);
                    self.remove_log(group);
                }
                self.count_partitions();
                return Ok(Outcome::Done);
            }
            Edit::StartEpochs { cuts } if cuts.is_empty() => return Ok(Outcome::Done),
            Edit::StartEpochs { cuts } => self.cut_logs(cuts, time),
            Edit::AlterLogs(changes) => return self.alter_logs(time, summary, changes),
            Edit::Move(moves) => return self.start(time, summary, moves),
            Edit::Reassign { moves, logs } => return self.reassign(time, summary, &moves, &logs),
            Edit::Retarget(moves) => _ = self.retarget(&moves)?,
            Edit::Cancel { operation } => return self.cancel(time, operation),
            Edit::Register { node, name, address, rack, replaces } => {
                if self.members.contains_key(&node) || node == NodeId(0) {
                    return Err(Refusal::outdated());
                }
                self.unregister(&replaces);
                Arc::make_mut(&mut self.policy).removed_nodes.remove(&name);
                let since = self.topology.revision + 1;
                self.members
                    .insert(node, Member { rack, since, is_joining: true, ..Member::default() });
                self.topology
                    .nodes
                    .insert(node, Arc::new(Node { name, address, avoids_leading: false }));
            }
            Edit::SetUser { name, user } => Arc::make_mut(&mut self.policy).set_user(name, user),
            Edit::Access(changes) => {
                let policy = Arc::make_mut(&mut self.policy);
                changes.iter().for_each(|it| policy.change(it));
                // Tools make thousands of these, which must not displace the rest of the history.
                return Ok(Outcome::Done);
            }
            Edit::SetLevel { level } => self.set_level(level),
            Edit::Unregister { nodes } => self.remove_members(&nodes),
            Edit::SetAddress { node, address } => {
                self.members.get_mut(&node).ok_or_else(Refusal::outdated)?.has_set_address = true;
                self.set_address(node, address);
            }
            Edit::Drain { node, is_drained } => {
                self.members.get_mut(&node).ok_or_else(Refusal::outdated)?.is_drained = is_drained;
            }
            Edit::Several(edits) => edits.into_iter().try_for_each(|it| self.set(it))?,
            setting => self.set(setting)?,
        }
        Ok(Outcome::Operation(self.record(time, summary).id))
    }

    /// Changes a setting of the cluster, and refuses any other edit.
    pub(super) fn set(&mut self, edit: Edit) -> Result<(), Refusal> {
        match edit {
            Edit::LimitMoveRate { bytes_per_second } => {
                self.topology.move_rate_limit = bytes_per_second;
                self.suspended_move_rate = None;
            }
            Edit::ThrottleMoves { bytes_per_second } => {
                let limit = self.topology.move_rate_limit;
                let own = self.suspended_move_rate.unwrap_or(MoveRate { limit });
                self.topology.move_rate_limit = bytes_per_second.or(own.limit);
                self.suspended_move_rate = bytes_per_second.and(Some(own));
            }
            Edit::SetArchive { location, id, takes_over } => {
                self.set_archive(location, id, takes_over)
            }
            Edit::AbandonArchive { location, id } => self.abandon_archive(location, id),
            Edit::ArchiveGrace { seconds } => {
                let archive = self.topology.archive.as_mut();
                archive.ok_or_else(Refusal::outdated)?.grace.seconds = Some(seconds);
            }
            Edit::TopicDefaults(defaults) => self.topology.topic_defaults = defaults,
            Edit::HealAfter { millis } => self.heal_after_ms = millis,
            Edit::Settings { shard_count, replace_dead_after_ms } => {
                if !(self.topology.shard_count..=SHARD_COUNT_MAX as u16).contains(&shard_count) {
                    return Err(Refusal::outdated());
                }
                self.topology.shard_count = shard_count;
                self.replace_dead_after_ms = replace_dead_after_ms;
            }
            _ => return Err(Refusal::outdated()),
        }
        Ok(())
    }

    fn create_logs(&mut self, time: UnixSeconds, mut new: NewLogs) -> Result<Outcome, Refusal> {
        let first = self.topology.next_group;
        self.check_settings(first, &new.settings)?;
        let checked = self.check_new_logs(&new.nodes, &new.logs, new.compaction)?;
        let epoch = new.storage.restoring.map(|_| self.next_epoch(time));
        for (mut log, NewLog(.., places)) in checked.into_iter().zip(&new.logs) {
            self.give_first_epoch(&mut log, epoch);
            log.has_spare = new.has_spare;
            if new.is_assigned {
                log.assigned = new.nodes.in_order(places).expect("they are checked");
                log.assigned.truncate(replication_factor(places.len(), new.has_spare));
            }
            (log.retention, log.granularity) = (new.retention, new.granularity);
            log.settings = std::mem::take(&mut new.settings);
            self.take_topic_settings(&mut log, new.is_topic && self.topology.next_group == first);
            log.record_size_max = new.record_size_max;
            self.topology.logs.insert(self.topology.next_group, Arc::new(log));
            if let Some(count) = new.wanted {
                self.set_wanted_count(self.topology.next_group, count);
            }
            self.topology.next_group.0 += 1;
        }
        for group in first.0..self.topology.next_group.0 {
            self.change_compaction(GroupId(group), new.compaction);
            self.change_storage(GroupId(group), new.storage);
        }
        if new.is_topic {
            self.record_topic(first);
        }
        self.count_partitions();
        Ok(Outcome::Done)
    }

    fn alter_logs(
        &mut self,
        time: UnixSeconds,
        summary: String,
        changes: Alterations,
    ) -> Result<Outcome, Refusal> {
        let outcome = match changes.moves {
            Some(moves) => self.start(time, summary, *moves)?,
            None => Outcome::Done,
        };
        let decides_deletion = !changes.retention.is_empty() || changes.compaction.is_some();
        if decides_deletion && self.announces_limits() {
            self.topology.restriction_revision = self.topology.revision + 1;
        }
        for (group, count) in changes.wanted {
            self.set_wanted_count(group, count);
            self.alter(group, |log| {
                log.is_pinned = false;
                (log.assigned, log.has_spare) = (Vec::new(), changes.has_spare)
            });
        }
        for (limits, groups) in changes.retention {
            for group in groups {
                self.alter(group, |log| log.retention = Some(limits));
            }
        }
        if let Some((change, groups)) = changes.granularity {
            for group in groups {
                self.alter(group, |log| log.granularity = log.granularity.changed(change));
            }
        }
        if let Some((change, groups)) = changes.compaction {
            for group in groups {
                self.change_compaction(group, change);
            }
        }
        if let Some((change, groups)) = changes.storage {
            groups.into_iter().for_each(|it| self.change_storage(it, change));
        }
        if let Some((size, groups)) = changes.record_size_max {
            for group in groups {
                self.alter(group, |log| log.record_size_max = size);
            }
        }
        if let Some((group, settings)) = changes.settings {
            self.alter(group, |log| log.settings = settings);
        }
        if let Some(first) = changes.topic {
            self.record_topic(first);
            self.count_partitions();
        }
        Ok(outcome)
    }

    fn check_new_logs(
        &self,
        nodes: &Roster,
        logs: &[NewLog],
        compaction: Compaction,
    ) -> Result<Vec<Log>, Refusal> {
        let names = logs.iter().map(|NewLog(name, ..)| name.as_str());
        let kept = Self::new_kept_names(compaction, names.clone())?;
        self.check_new_names(&Vec::from_iter(names), &kept)?;
        let check = |NewLog(name, shard, places): &NewLog| {
            let voters = nodes.resolve(places)?;
            let is_valid = shard.0 < self.topology.shard_count
                && voters.iter().all(|node| self.takes_replicas(*node));
            is_valid.then(|| Log {
                restores: self.restores_of_new_log(),
                ..Log::new(name, *shard, voters)
            })
        };
        logs.iter().map(|log| check(log).ok_or_else(Refusal::outdated)).collect()
    }
}
