//! Keeps the partitions of a [recorded topic](crate::catalog::topics) alike.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::catalog::change::listed;
use crate::catalog::count::REPLICA_COUNT_DEFAULT;
use crate::catalog::topics::{Topic, topic_of_first};
use crate::catalog::{Check, LogOptions, Refusal, SettingChanges};
use crate::id::GroupId;
use crate::topology::{Level, Log, topic_of};

/// What a change to existing logs does to their topic.
pub(super) struct TopicChange {
    /// The options of the change, with those that align the partitions.
    pub(super) options: LogOptions,
    /// The first partition, if its new settings are recorded as the topic's.
    pub(super) recorded: Option<GroupId>,
}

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
                if first.is_none() && !is_for_topic {
                    self.warn_of_lost_settings(name, &others, &logs);
                }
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
                    "{name}-0 has other settings than its topic was given; 'ringwood topic alter {name}' \
                     gives all partitions those of {name}-0"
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
        if is_for_topic || self.catalog.topology.level < Level::V6 {
            return first.filter(|first| self.catalog.starts_topic(first)).map(Topic::of);
        }
        self.catalog.topics.get(name).cloned()
    }

    /// Without records, a topic's settings are deleted with its first partition.
    fn warn_of_lost_settings(
        &mut self,
        topic: &str,
        new: &BTreeSet<&str>,
        logs: &BTreeMap<&str, &Log>,
    ) {
        if self.catalog.topology.level < Level::V6
            && new.contains(&*format!("{topic}-0"))
            && let Some(second) = logs.get(&*format!("{topic}-1"))
            && !LogOptions::default().aligns(second, &[&Log::default()])
        {
            self.plan.warnings.push(format!(
                "{topic}-0 gets none of the settings of {topic}-1; if they are partitions of one topic, set its \
                 settings again with 'ringwood topic alter {topic}'"
            ));
        }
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

    /// Extends a change to a topic, so that the partitions which differ get the settings of the first.
    ///
    /// Logs without a record may be unrelated, and one's limit must not delete another's records. If they differ,
    /// they become a topic only through `follows_first`, which a tool sets once its user has seen the plan.
    pub(super) fn change_topic(
        &mut self,
        names: &[String],
        groups: &BTreeSet<GroupId>,
        options: LogOptions,
        changes: &SettingChanges,
    ) -> TopicChange {
        let catalog = self.catalog;
        let logs = Vec::from_iter(groups.iter().map(|it| &*catalog.topology.logs[it]));
        let named_first = groups.iter().zip(&logs).find(|it| Some(&it.1.name) == names.first());
        let Some((&first_group, &first)) = named_first else {
            return TopicChange { options, recorded: None };
        };
        let topic = topic_of_first(&first.name);
        let is_recorded = topic.is_some_and(|it| catalog.topics.contains_key(it));
        let differing = logs.iter().copied().filter(|it| !options.aligns(first, &[it]));
        let differing = Vec::from_iter(differing);

        // `restore-log` creates the partitions first, and gives them their settings later.
        let is_restoring = logs.iter().any(|it| it.restoring.is_some());
        let ends_restore = options.storage.restoring == Some(0);
        let aligns = !is_restoring && (options.follows_first || options.is_topic && is_recorded);
        let records = aligns
            || is_for_topic(&options, changes) && (is_recorded || differing.is_empty())
            || ends_restore && is_recorded;
        let can_record = topic.is_some() && catalog.topology.level >= Level::V6;
        let recorded = (records && can_record).then_some(first_group);
        if !aligns || differing.is_empty() {
            return TopicChange { options, recorded };
        }
        let names = listed(differing.iter().map(|it| &it.name));
        self.step(format!("give {names} the settings of {}", first.name));
        TopicChange { options: options.following(first, &differing), recorded }
    }
}
