//! The record of each topic: how many partitions it has, and which settings it was given.
//!
//! Clients see any logs `T-0`, `T-1` and so on as a topic, but such names do not make logs share their settings.
//! Only a record does. A change to a whole topic writes it, a change to single logs leaves it alone, and it ends
//! with the topic's last partition.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Catalog;
use super::settings::Settings;
use crate::id::GroupId;
use crate::topology::{Compaction, Granularity, Log, Retention, Tiering, is_default, partition_of};

/// A topic. Apart from the count, the fields are those of its first partition after the topic's last change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Topic {
    /// The number of its last partition, plus one. Earlier partitions may be missing.
    pub(super) partition_count: u32,
    #[serde(skip_serializing_if = "is_default")]
    retention: Option<Retention>,
    #[serde(skip_serializing_if = "is_default")]
    granularity: Granularity,
    #[serde(skip_serializing_if = "is_default")]
    compaction: Compaction,
    #[serde(skip_serializing_if = "is_default")]
    record_size_max: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    tiering: Tiering,
    #[serde(skip_serializing_if = "is_default")]
    wanted: Option<u8>,
    #[serde(skip_serializing_if = "is_default")]
    has_spare: bool,
    /// The [`Log::settings`] of its first partition, while that is missing.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) settings: Settings,
}

impl Topic {
    /// A topic whose only partition is `first`.
    pub(super) fn of(first: &Log) -> Self {
        Self {
            partition_count: 1,
            retention: first.retention,
            granularity: first.granularity,
            compaction: first.compaction,
            record_size_max: first.record_size_max,
            tiering: first.tiering,
            wanted: first.wanted,
            has_spare: first.has_spare,
            settings: Settings::new(),
        }
    }

    /// Turns off the retention and compaction that new partitions inherit.
    pub(super) fn lift_limits(&mut self) {
        self.retention = self.retention.map(|_| Retention::default());
        self.compaction.on = self.compaction.on.map(|_| false);
    }

    /// A log with the topic's settings, and without a name or replicas.
    pub(super) fn model(&self) -> Log {
        Log {
            retention: self.retention,
            granularity: self.granularity,
            compaction: self.compaction,
            record_size_max: self.record_size_max,
            tiering: self.tiering,
            wanted: self.wanted,
            has_spare: self.has_spare,
            ..Log::default()
        }
    }
}

/// The topic whose first partition has this name.
pub(super) fn topic_of_first(log: &str) -> Option<&str> {
    partition_of(log).filter(|(_, index)| *index == 0).map(|(topic, _)| topic)
}

impl Catalog {
    /// Whether this log is the first partition of a recorded topic. Earlier levels have no records, but store
    /// settings as text only for a topic.
    #[must_use]
    pub fn starts_topic(&self, log: &Log) -> bool {
        match topic_of_first(&log.name) {
            Some(topic) if self.records_topics() => self.topics.contains_key(topic),
            Some(_) => !log.settings.is_empty(),
            None => false,
        }
    }

    /// The recorded topic of which this log is a partition.
    pub(super) fn recorded_topic_of<'a>(&self, log: &'a str) -> Option<&'a str> {
        let (name, index) = partition_of(log)?;
        (index < self.topics.get(name)?.partition_count).then_some(name)
    }

    /// Records the settings of a first partition as those of its topic.
    pub(super) fn record_topic(&mut self, first: GroupId) {
        if let Some(log) = self.topology.logs.get(&first)
            && let Some(name) = topic_of_first(&log.name)
        {
            let partition_count = self.topics.get(name).map_or(1, |topic| topic.partition_count);
            self.topics.insert(name.to_owned(), Topic { partition_count, ..Topic::of(log) });
        }
    }

    /// Records the topics that were given settings before level 6.
    pub(super) fn record_earlier_topics(&mut self) {
        let with_settings = self.user_logs().filter(|(_, log)| !log.settings.is_empty());
        for first in Vec::from_iter(with_settings.map(|(group, _)| group)) {
            self.record_topic(first);
        }
        self.count_partitions();
    }

    /// Keeps the settings of a deleted first partition in its topic's record.
    pub(super) fn keep_topic_settings(&mut self, deleted: &Log) {
        if let Some(topic) = topic_of_first(&deleted.name).and_then(|it| self.topics.get_mut(it)) {
            topic.settings.clone_from(&deleted.settings);
        }
    }

    /// Moves those settings to a new first partition. With `is_topic`, that log starts a topic of its own instead.
    pub(super) fn take_topic_settings(&mut self, new: &mut Log, is_topic: bool) {
        let Some(name) = topic_of_first(&new.name) else {
            return;
        };
        if is_topic {
            self.topics.remove(name);
        } else if let Some(topic) = self.topics.get_mut(name) {
            let kept = std::mem::take(&mut topic.settings);
            if new.settings.is_empty() {
                new.settings = kept;
            }
        }
    }

    /// Updates the records after logs were created or deleted. A topic ends at its last partition that still
    /// exists, and takes in the logs whose numbers follow without a gap.
    pub(super) fn count_partitions(&mut self) {
        assert!(self.topics.is_empty() || self.records_topics());
        let mut indices: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
        for (name, index) in self.topology.logs.values().filter_map(|it| partition_of(&it.name)) {
            if self.topics.contains_key(name) {
                indices.entry(name).or_default().insert(index);
            }
        }
        self.topics.retain(|name, topic| {
            let Some(present) = indices.get(name.as_str()) else {
                return false;
            };
            let Some(last) = present.range(..topic.partition_count).next_back() else {
                return false;
            };
            topic.partition_count = last + 1;
            while present.contains(&topic.partition_count) {
                topic.partition_count += 1;
            }
            assert!(topic.settings.is_empty() || !present.contains(&0), "one place has them");
            true
        });
    }
}
