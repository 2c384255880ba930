//! Plans for creating, altering and deleting logs.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use super::topics::is_for_topic;
use crate::catalog::archive::StorageChange;
use crate::catalog::change::{counted, listed};
use crate::catalog::count::REPLICA_COUNT_DEFAULT;
use crate::catalog::entry::{Alterations, NewLog, NewLogs};
use crate::catalog::place::Placer;
use crate::catalog::request::SUBJECT_SIZE;
use crate::catalog::settings::{self, Settings};
use crate::catalog::topics::topic_of_first;
use crate::catalog::{Catalog, Check, Edit, LogOptions, Refusal, SettingChanges};
use crate::id::{GroupId, NodeId};
use crate::limits::{LARGE_RECORD_SIZE_MAX, RECORD_SIZE_MAX, VOTER_COUNT_MAX};
use crate::topology::{Compaction, Granularity, KAFKA_GROUPS_LOG, Log, Retention, Tiering};

/// Room in an entry for its id, summary and author.
const ENTRY_OVERHEAD: usize = 4 << 10;

impl Planner<'_> {
    pub(super) fn create_logs(
        &mut self,
        names: &[String],
        options: &LogOptions,
        changes: &SettingChanges,
        assignments: Option<&[Vec<NodeId>]>,
    ) -> Result<Edit, Refusal> {
        let is_for_topic = is_for_topic(options, changes);
        let options = &self.inherit(names, *options, is_for_topic)?;
        let compaction = Compaction::default().changed(options.compaction);
        self.catalog.check_compaction_settings(compaction)?;
        let main = Vec::from_iter(names.iter().map(String::as_str));
        let kept = Catalog::new_kept_names(compaction, main.iter().copied())?;
        self.catalog.check_new_names(&main, &kept)?;
        for name in names {
            self.catalog.check_storage(
                name,
                &Log::default(),
                options.storage,
                compaction.is_on(),
            )?;
        }
        self.describe_tiering(Tiering::default(), options);
        let settings = settings::changed(Settings::new(), changes);
        self.catalog.check_settings(self.catalog.topology.next_group, &settings)?;
        let granularity = granularity_change(options).unwrap_or_default();
        let mut placer = Placer::new(self.catalog, self.health, &[], &[]);
        let (replicas, has_spare) = match assignments {
            Some(all) => {
                let count = self.check_assignments(names, all, &placer)?;
                (Some(count), all.iter().any(|it| it.len() < count))
            }
            None => (options.replicas, options.has_spare),
        };
        let count = replicas.unwrap_or(REPLICA_COUNT_DEFAULT.min(placer.node_count()));
        self.check_replica_count(count, &placer)?;
        let wanted = replicas.unwrap_or(REPLICA_COUNT_DEFAULT);
        // A backup is restored with the settings that it has.
        if options.storage.restoring.is_none() {
            self.check_in_sync(names.iter().map(|name| (name, Some(wanted))), changes)?;
        }
        let nodes = self.roster();
        let (mut logs, mut used, mut placed) = (Vec::new(), BTreeSet::new(), Vec::new());
        let group = self.catalog.topology.next_group;
        for (at, name) in names.iter().enumerate() {
            let assigned = assignments.map_or(&[][..], |all| &all[at]);
            let (shard, voters) = placer.create(name, assigned, count);
            if self.health.tolerance(group, &voters).is_none() {
                let unfit = self.unfit(voters.iter()).join(", and ");
                let reason = format!("log {name} would have no live majority, because of {unfit}");
                return Err(Refusal::new(
                    Check::NoMajority,
                    reason,
                    "start the nodes, or use fewer --replicas",
                ));
            }
            logs.push(NewLog(name.clone(), shard, nodes.positions(&voters)));
            used.extend(voters.iter().copied());
            placed.push(voters);
        }
        self.plan.summary = format!("create {}", listed(names));
        let placed = names.iter().zip(&placed);
        let placed = Vec::from_iter(placed.map(|(name, to)| (group, &**name, &to[..], &to[..])));
        self.state_risks(&placed, &[]);
        self.step(format!(
            "place {} of {} on {}",
            counted(names.len(), "log"),
            counted(count, "replica"),
            self.catalog.names(&used)
        ));
        for node in used {
            self.warn_if_nearly_full(node, placer.incoming(node));
        }
        if count < wanted {
            self.step(format!("grow to {wanted} replicas when the cluster has {wanted} members"));
        }
        let edit = Edit::CreateLogs(NewLogs {
            wanted: Some(wanted as u8),
            has_spare,
            is_assigned: assignments.is_some(),
            nodes,
            logs,
            retention: options.retention(Retention::default()),
            granularity: Granularity::default().changed(granularity),
            settings,
            compaction,
            record_size_max: self.record_size_change(options)?.flatten(),
            storage: Some(options.storage)
                .filter(StorageChange::changes_storage)
                .unwrap_or_default(),
            is_topic: is_for_topic && names.first().is_some_and(|it| topic_of_first(it).is_some()),
        });
        self.check_entry_size(&edit, names.len())?;
        Ok(edit)
    }

    /// Refuses a creation whose entry would not fit in a record.
    fn check_entry_size(&self, edit: &Edit, log_count: usize) -> Result<(), Refusal> {
        let size = serde_json::to_vec(edit).expect("plain data").len() + log_count * SUBJECT_SIZE;
        let room = RECORD_SIZE_MAX - ENTRY_OVERHEAD;
        if size <= room {
            return Ok(());
        }
        let reason = format!(
            "one change can create only about {} logs with such names, and this one has {log_count}",
            log_count * room / size
        );
        Err(Refusal::new(Check::Limit, reason, "create fewer at a time"))
    }

    /// `None` if the options leave the limit as it is.
    fn record_size_change(&self, options: &LogOptions) -> Result<Option<Option<u64>>, Refusal> {
        let Some(size) = options.record_size_max.filter(|it| *it != u64::MAX) else {
            return Ok(options.record_size_max.map(|_| None));
        };
        if !(RECORD_SIZE_MAX as u64..=LARGE_RECORD_SIZE_MAX as u64).contains(&size) {
            let reason = format!("the size limit of records cannot be {size} bytes");
            let fix = "give a size from 1 MiB to 24 MiB";
            return Err(Refusal::new(Check::Invalid, reason, fix));
        }
        Ok(Some(Some(size)))
    }

    /// `None` if the options leave tiering and a restore as they are.
    fn storage_change(
        &mut self,
        options: &LogOptions,
        groups: &BTreeSet<GroupId>,
    ) -> Result<Option<(StorageChange, Vec<GroupId>)>, Refusal> {
        let (catalog, change) = (self.catalog, options.storage);
        if change.restoring > Some(0) {
            return Err(Refusal::new(
                Check::Invalid,
                "only a new log can be restored",
                "use another name",
            ));
        }
        let mut changed = Vec::new();
        for group in groups {
            let log = &catalog.topology.logs[group];
            catalog.check_storage(&log.name, log, change, options.compaction.is_on())?;
            if log.tiering.changed(change.tiering) != log.tiering
                || change.restoring.is_some()
                || log.restoring.and(change.restored_end).is_some()
            {
                changed.push(*group);
            }
        }
        let Some(first) = changed.first() else {
            return Ok(None);
        };
        self.describe_tiering(catalog.topology.logs[first].tiering, options);
        Ok(Some((change, changed)))
    }

    fn describe_tiering(&mut self, old: Tiering, options: &LogOptions) {
        let new = old.changed(options.storage.tiering);
        let has_limit = new.local_bytes.or(new.local_seconds).is_some();
        match new.is_on() {
            _ if new == old => {}
            true if has_limit => self.step("copy the records to the archive, and remove them from the disks beyond the local limits"),
            true => self.step("copy the records to the archive; without a local limit, they also stay on the disks"),
            false if old.is_on() => self.step("stop archiving; archived records stay readable"),
            false => self.plan.warnings.push("local limits apply only to a tiered log".into()),
        }
    }

    pub(super) fn abandon_archive(&mut self, location: &str, id: u64) -> Result<Edit, Refusal> {
        let old = self.catalog.abandoned_archive(location)?;
        let folder = format!("{}/{:016x}", old.location, old.id);
        self.plan.summary = format!("abandon the archive at {folder}");
        self.step(format!(
            "check that every node can write, read and delete in a new folder of {location}"
        ));
        self.step("start each tiered log at its first record on the disks, and archive it again from there");
        self.plan.warnings.push(format!(
            "the logs lose the records that are only in {folder}; nothing is deleted there"
        ));
        let location = location.to_owned();
        Ok(Edit::AbandonArchive { location, id })
    }

    pub(super) fn archive_grace(&mut self, seconds: u64) -> Result<Edit, Refusal> {
        self.catalog.require_archive()?;
        self.plan.summary = format!("set the archive's grace period to {seconds} s");
        self.step("after a start of all nodes, keep older objects for that long");
        Ok(Edit::ArchiveGrace { seconds })
    }

    /// `None` takes over the present archive.
    pub(super) fn set_archive(&mut self, new: Option<(&str, u64)>) -> Result<Edit, Refusal> {
        let (location, id) = match new {
            Some((location, id)) => {
                self.plan.summary = format!("set the archive to {location}");
                self.step("check that every node can write, read and delete there");
                (location.to_owned(), self.catalog.archive_id(location, id)?)
            }
            None => {
                let old = self.catalog.require_archive()?;
                self.plan.summary = format!("take over the archive at {}", old.location);
                self.step("stop all other copies of this cluster from changing the archive");
                self.plan
                    .warnings
                    .push("records that only another copy has archived will be deleted".into());
                (old.location.clone(), old.id)
            }
        };
        let takes_over = new.is_none();
        Ok(Edit::SetArchive { location, id, takes_over })
    }

    /// `None` if the options leave compaction as it is.
    fn compaction_change(
        &mut self,
        options: &LogOptions,
        groups: &BTreeSet<GroupId>,
    ) -> Result<Option<(Compaction, Vec<GroupId>)>, Refusal> {
        let (change, logs) = (options.compaction, &self.catalog.topology.logs);
        let differs = |it: &GroupId| logs[it].compaction.changed(change) != logs[it].compaction;
        let groups = Vec::from_iter(groups.iter().copied().filter(differs));
        if groups.is_empty() {
            return Ok(None);
        }
        // A new kept log would be left out of the moves that are planned already.
        if !self.catalog.check_compaction(change, &groups)?.is_empty() {
            self.require_idle()?;
            if options.replicas.is_some() {
                let reason = "one change cannot both turn compaction on and set the replicas";
                return Err(Refusal::new(Check::Invalid, reason, "make two changes"));
            }
        }
        self.step(match change.on {
            Some(true) => "keep only the latest record of each key",
            Some(false) => "stop compacting; removed records do not return",
            None => "change when records are compacted",
        });
        Ok(Some((change, groups)))
    }

    /// The first log's group and new settings, if they differ from its present ones.
    fn settings_change(
        &self,
        names: &[String],
        changes: &SettingChanges,
    ) -> Result<Option<(GroupId, Settings)>, Refusal> {
        let mut logs = self.catalog.user_logs();
        let Some((group, log)) = logs.find(|(_, log)| Some(&log.name) == names.first()) else {
            return Ok(None);
        };
        let settings = settings::changed(log.settings.clone(), changes);
        if settings == log.settings {
            return Ok(None);
        }
        self.catalog.check_settings(group, &settings)?;
        Ok(Some((group, settings)))
    }

    pub(super) fn alter_logs(
        &mut self,
        names: &[String],
        options: &LogOptions,
        changes: &SettingChanges,
    ) -> Result<Edit, Refusal> {
        let groups = self.find_logs(names)?;
        self.plan.summary = format!("alter {}", listed(names));
        self.check_partition_limits(&groups, options, changes)?;
        self.check_in_sync(names.iter().map(|name| (name, options.replicas)), changes)?;
        let recorded = self.recorded_partition(names, &groups, options, changes);
        let settings = self.settings_change(names, changes)?;
        let granularity = granularity_change(options);
        let granularity = granularity.map(|change| (change, groups.iter().copied().collect()));
        let compaction = self.compaction_change(options, &groups)?;
        let storage = self.storage_change(options, &groups)?;
        let record_size_max = self.record_size_change(options)?;
        let record_size_max = record_size_max.map(|it| (it, groups.iter().copied().collect()));
        if let Some((Some(size), _)) = record_size_max {
            self.step(format!("accept records of up to {size} bytes"));
        }
        let mut retention: Vec<(Retention, Vec<GroupId>)> = Vec::new();
        for group in &groups {
            let current = self.catalog.topology.logs[group].retention.unwrap_or_default();
            let Some(limits) = options.retention(current) else {
                break;
            };
            match retention.iter_mut().find(|(known, _)| *known == limits) {
                Some((_, groups)) => groups.push(*group),
                None => retention.push((limits, vec![*group])),
            }
        }
        let is_limited = retention.iter().any(|it| it.0 != Retention::default());
        if names.iter().any(|it| it == KAFKA_GROUPS_LOG)
            && (is_limited || options.compaction.is_on())
        {
            return Err(Refusal::new(
                Check::Invalid,
                format!(
                    "retention or compaction of {KAFKA_GROUPS_LOG} would lose offsets and transactions"
                ),
                "leave that log to the coordinator, which trims it",
            ));
        }
        if is_limited {
            self.step("change the retention limits, and delete the records beyond them");
        } else if !retention.is_empty() {
            self.step("remove the retention limits");
        }
        let Some(count) = options.replicas else {
            return Ok(Edit::AlterLogs(Alterations {
                retention,
                moves: None,
                wanted: Vec::new(),
                has_spare: false,
                granularity,
                settings,
                compaction,
                record_size_max,
                storage,
                topic: recorded,
            }));
        };
        self.require_idle()?;
        let mut placer = Placer::new(self.catalog, self.health, &[], &[]);
        self.check_replica_count(count, &placer)?;
        let mut wanted = Vec::new();
        for group in placer.sorted(Vec::from_iter(groups)) {
            self.resize(&mut placer, group, count, None)?;
            wanted.push((group, count as u8));
        }
        self.plan.summary = format!("give {} {}", listed(names), counted(count, "replica"));
        let moves = self.moves(&placer, placer.targets(), Vec::new(), Vec::new())?;
        Ok(Edit::AlterLogs(Alterations {
            retention,
            moves: Some(moves.into()),
            wanted,
            has_spare: options.has_spare,
            granularity,
            settings,
            compaction,
            record_size_max,
            storage,
            topic: recorded,
        }))
    }

    pub(super) fn start_epochs(&mut self, names: &[String]) -> Result<Edit, Refusal> {
        let (health, logs) = (self.health, &self.catalog.topology.logs);
        let cuts = self.find_logs(names)?.into_iter().filter_map(|group| {
            let (log, end) = (&logs[&group], health.ends.get(&group)?);
            let (offset, term) = (end.offset, end.term.0 + 1);
            let is_stuck = log.voters.iter().all(|it| !health.down.contains(it))
                && health.tolerance(group, &log.voters).is_none()
                && !log.is_forced;
            let is_new =
                log.restores.last().is_none_or(|it| (it.offset, it.term) != (offset, term));
            (is_stuck && is_new).then_some((group, offset, term))
        });
        let cuts = cuts.collect();
        self.plan.summary = format!("accept a loss of records in {}", listed(names));
        Ok(Edit::StartEpochs { cuts })
    }

    pub(super) fn delete_logs(&mut self, names: &[String]) -> Result<Edit, Refusal> {
        let groups = self.find_logs(names)?;
        for group in &groups {
            self.check_transactions(*group)?;
        }
        self.plan.summary = format!("delete {}", listed(names));
        self.step(format!("delete all records of {} on every node", counted(groups.len(), "log")));
        if groups.iter().any(|it| self.catalog.topology.logs[it].tiering.has_been_on()) {
            self.step("delete their records in the archive");
        }
        self.plan.warnings.push("this cannot be undone".into());
        if names.iter().any(|it| it == KAFKA_GROUPS_LOG) {
            self.step("delete the offsets of all consumer groups, and all transactional ids");
        }
        let mut terms = self.health.terms.clone();
        terms.retain(|it, _| groups.contains(it));
        let groups = groups.into_iter().collect();
        Ok(Edit::DeleteLogs { groups, terms })
    }

    /// Keeps the log that records the open transactions. Without its majority none of them can end, so it
    /// may then be deleted, and the next coordinator aborts them.
    fn check_transactions(&self, deleted: GroupId) -> Result<(), Refusal> {
        let (logs, health) = (&self.catalog.topology.logs, self.health);
        let log = &logs[&deleted];
        let open = health.transacting.iter().filter(|it| logs.contains_key(it));
        if log.name != KAFKA_GROUPS_LOG
            || open.clone().count() == 0
            || health.tolerance(deleted, &log.voters).is_none()
        {
            return Ok(());
        }
        Err(Refusal::new(
            Check::Conflict,
            format!(
                "{KAFKA_GROUPS_LOG} is needed to end the open transactions in {}",
                self.log_names(open.copied())
            ),
            "stop their producers, and wait until a Kafka listener times them out, or use 'kafka-transactions.sh abort'",
        ))
    }

    pub(super) fn find_logs(&self, names: &[String]) -> Result<BTreeSet<GroupId>, Refusal> {
        let groups: BTreeMap<_, _> =
            self.catalog.user_logs().map(|(group, log)| (&log.name, group)).collect();
        let unknown = |name| {
            Refusal::new(
                Check::NotFound,
                format!("the cluster has no log {name}"),
                "see 'ringwood log list'",
            )
        };
        names.iter().map(|name| groups.get(name).copied().ok_or_else(|| unknown(name))).collect()
    }

    fn check_replica_count(&mut self, count: usize, placer: &Placer<'_>) -> Result<(), Refusal> {
        if !(1..=VOTER_COUNT_MAX).contains(&count) {
            let reason = format!("a log cannot have {count} replicas");
            return Err(Refusal::new(
                Check::Invalid,
                reason,
                format!("use 1 to {VOTER_COUNT_MAX}"),
            ));
        }
        if count > placer.node_count() {
            let reason = format!(
                "{count} replicas need {count} members, and the cluster has {}",
                placer.node_count()
            );
            return Err(Refusal::new(
                Check::TooFewNodes,
                reason,
                "use fewer --replicas, or add members",
            ));
        }
        if count.is_multiple_of(2) {
            self.plan
                .warnings
                .push(format!("{count} replicas tolerate no more failures than {}", count - 1));
        }
        Ok(())
    }
}

/// `None` if the options leave the granularity as it is.
fn granularity_change(options: &LogOptions) -> Option<Granularity> {
    Some(options.granularity).filter(|change| *change != Granularity::default())
}
