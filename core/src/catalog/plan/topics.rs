//! Keeps the partitions of a [recorded topic](crate::catalog::topics) alike, and its settings true.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::catalog::change::listed;
use crate::catalog::count::REPLICA_COUNT_DEFAULT;
use crate::catalog::settings::{self, Settings, in_sync_warning};
use crate::catalog::topics::{Topic, topic_of_first};
use crate::catalog::{Check, LogOptions, Refusal, SettingChanges};
use crate::id::GroupId;
use crate::topology::{Log, partition_of, topic_of};

/// Whether a change is meant for a whole topic. Tools before 0.1.7 show that only by giving it settings.
pub(super) fn is_for_topic(options: &LogOptions, changes: &SettingChanges) -> bool {
    options.is_topic || !changes.is_empty()
}

impl Planner<'_> {
    /// Adds their topic's settings to the options of new logs that become its partitions.
    pub(super) fn inherit(
        &mut self,
        names: &[String],
        options: LogOptions,
        is_for_topic: bool,
    ) -> Result<LogOptions, Refusal> {
        let topics = BTreeSet::from_iter(names.iter().filter_map(|it| topic_of(it)));
        if options.storage.restoring.is_some() || topics.is_empty() {
            return Ok(options);
        }
        let catalog = self.catalog;
        let logs = BTreeMap::from_iter(catalog.user_logs().map(|(_, it)| (&*it.name, it)));
        let mut others = BTreeSet::from_iter(names.iter().map(String::as_str));
        let mut heirs = Vec::new();
        let mut all_options = Vec::new();
        for name in topics {
            let first = logs.get(&*format!("{name}-0")).copied();
            let Some(topic) = self.topic_to_follow(name, first, is_for_topic) else {
                continue;
            };
            let mut added = Vec::new();
            for index in 0.. {
                let partition = format!("{name}-{index}");
                if others.remove(&*partition) {
                    added.push(partition);
                } else if index >= topic.partition_count && !logs.contains_key(&*partition) {
                    break;
                }
            }
            if added.is_empty() {
                continue;
            }
            let model = topic.model();
            if first.is_some_and(|first| !LogOptions::default().aligns(&model, &[first])) {
                self.plan.warnings.push(format!(
                    "{name}-0 has other settings than its topic was given; see 'ringwood topic describe {name}'"
                ));
            }
            let inherited = options.following(&model, &[&Log::default()]);
            let inherited = self.with_replicas(inherited, &model, first);
            all_options.push(inherited);
            if inherited != options {
                heirs.extend(added);
            }
        }
        if heirs.is_empty() {
            return Ok(options);
        }
        let inherited = all_options[0];
        if !others.is_empty() || all_options.iter().any(|it| *it != inherited) {
            let reason = format!(
                "{} must get a topic's settings, unlike the other new logs",
                listed(&heirs)
            );
            let fix = "create each topic's partitions on their own";
            return Err(Refusal::new(Check::Invalid, reason, fix));
        }
        self.step(format!("give {} the settings of the topic", listed(&heirs)));
        Ok(inherited)
    }

    /// The topic whose settings new logs with its name get.
    fn topic_to_follow(
        &self,
        name: &str,
        first: Option<&Log>,
        is_for_topic: bool,
    ) -> Option<Topic> {
        // A topic grows with the settings that it reports, and a new one replaces what is left of an earlier one.
        if is_for_topic {
            return first.filter(|first| self.catalog.starts_topic(first)).map(Topic::of);
        }
        self.catalog.topics.get(name).cloned()
    }

    /// Gives new partitions their topic's number of replicas, unless the options have one.
    fn with_replicas(&self, options: LogOptions, model: &Log, first: Option<&Log>) -> LogOptions {
        // Kafka's tools raise a replication factor partition by partition, which the record does not show.
        let model = first.filter(|first| first.wanted > model.wanted).unwrap_or(model);
        let Some(count) = model.wanted.map(usize::from) else {
            return options;
        };
        // Logs with the default count grow with the cluster.
        let is_default = count == REPLICA_COUNT_DEFAULT && !model.has_spare;
        if options.replicas.is_some() || is_default || count > self.catalog.member_count() {
            return options;
        }
        options.replicas(count).spare(model.has_spare)
    }

    /// The first partition, if this change to existing logs records its settings as the topic's.
    ///
    /// Logs without a record may be unrelated, so they become a topic only if the change leaves them alike.
    pub(super) fn recorded_partition(
        &self,
        names: &[String],
        groups: &BTreeSet<GroupId>,
        options: &LogOptions,
        changes: &SettingChanges,
    ) -> Option<GroupId> {
        let catalog = self.catalog;
        let logs = Vec::from_iter(groups.iter().map(|it| &*catalog.topology.logs[it]));
        let (&group, &first) =
            groups.iter().zip(&logs).find(|(_, log)| Some(&log.name) == names.first())?;
        let is_recorded = catalog.topics.contains_key(topic_of_first(&first.name)?);

        // `restore-log` creates the partitions first, and gives them their settings later.
        let ends_restore = options.storage.restoring == Some(0);
        let records = is_for_topic(options, changes)
            && (is_recorded || options.aligns(first, &logs))
            || ends_restore && is_recorded;
        records.then_some(group)
    }

    /// Refuses retention or compaction for single partitions. Clients see only the topic's, and would trust those.
    pub(super) fn check_partition_limits(
        &self,
        groups: &BTreeSet<GroupId>,
        options: &LogOptions,
        changes: &SettingChanges,
    ) -> Result<(), Refusal> {
        if is_for_topic(options, changes) || !options.changes_limits() {
            return Ok(());
        }
        for group in groups {
            let log = &self.catalog.topology.logs[group];
            if log.restoring.is_none()
                && let Some(topic) = self.catalog.recorded_topic_of(&log.name)
            {
                let reason = format!(
                    "{} is a partition, and has the retention and compaction of topic {topic}",
                    log.name
                );
                let fix = format!(
                    "use 'ringwood topic alter {topic} -c NAME=VALUE', or 'ringwood log trim' to delete records of one partition"
                );
                return Err(Refusal::new(Check::Invalid, reason, fix));
            }
        }
        Ok(())
    }

    /// Refuses a change after which a partition would acknowledge with fewer copies than its topic's
    /// `min.insync.replicas`. Each of `logs` has its new number of replicas, or `None` if that stays.
    ///
    /// Earlier releases stored any value, so a change passes if it leaves both numbers as they are.
    pub(super) fn check_in_sync<'n>(
        &self,
        logs: impl IntoIterator<Item = (&'n String, Option<usize>)>,
        changes: &SettingChanges,
    ) -> Result<(), Refusal> {
        let catalog = self.catalog;
        let existing = BTreeMap::from_iter(catalog.wanted_counts().map(|(group, count)| {
            let log = &catalog.topology.logs[&group];
            (log.name.as_str(), (&log.settings, count))
        }));
        let unset = Settings::new();
        for (name, new_count) in logs {
            let Some((topic, _)) = partition_of(name) else {
                continue;
            };
            let first = existing.get(&*format!("{topic}-0"));
            let old = first.map_or(&unset, |(settings, _)| settings);
            let old_count = existing.get(name.as_str()).or(first).map(|(_, count)| *count);
            let Some(count) = new_count.or(old_count) else {
                continue;
            };
            let before = old_count.and_then(|count| in_sync_warning(old, count));
            let after = in_sync_warning(&settings::changed(old.clone(), changes), count);
            if after != before
                && let Some(reason) = after
            {
                let fix = format!(
                    "set min.insync.replicas to at most {}, or choose a replication factor whose majority is large enough",
                    count / 2 + 1
                );
                return Err(Refusal::new(Check::Invalid, reason, fix));
            }
        }
        Ok(())
    }
}
