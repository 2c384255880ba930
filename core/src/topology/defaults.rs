//! What a new topic gets if its creator leaves a setting out.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::limits::{GROUP_COUNT_MAX, LARGE_RECORD_SIZE_MAX, VOTER_COUNT_MAX};

/// The cluster's defaults for new topics, in Kafka's units. A retention of -1 is unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopicDefaults {
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention_bytes: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_bytes: Option<i64>,
}

/// One of the [`TopicDefaults`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopicDefault {
    Partitions,
    /// The replication factor.
    Replicas,
    RetentionMs,
    RetentionBytes,
    /// The size limit of a batch.
    MessageBytes,
}

/// New values of some defaults. `None` removes a default.
pub type DefaultChanges = BTreeMap<TopicDefault, Option<i64>>;

impl TopicDefault {
    pub const ALL: [Self; 5] = [
        Self::Partitions,
        Self::Replicas,
        Self::RetentionMs,
        Self::RetentionBytes,
        Self::MessageBytes,
    ];

    /// Its name among the settings of a Kafka broker.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Partitions => "num.partitions",
            Self::Replicas => "default.replication.factor",
            Self::RetentionMs => "log.retention.ms",
            Self::RetentionBytes => "log.retention.bytes",
            Self::MessageBytes => "message.max.bytes",
        }
    }

    /// The inverse of [`name`](Self::name).
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The values that it may have.
    #[must_use]
    pub fn range(self) -> RangeInclusive<i64> {
        match self {
            Self::Partitions => 1..=GROUP_COUNT_MAX as i64,
            Self::Replicas => 1..=VOTER_COUNT_MAX as i64,
            Self::RetentionMs | Self::RetentionBytes => -1..=i64::MAX,
            Self::MessageBytes => 0..=LARGE_RECORD_SIZE_MAX as i64,
        }
    }

    /// Says which values it may have.
    #[must_use]
    pub fn rule(self) -> String {
        let (name, range) = (self.name(), self.range());
        format!("{name} must be a whole number from {} to {}", range.start(), range.end())
    }
}

impl TopicDefaults {
    /// The value of a default, if it is set.
    #[must_use]
    pub fn get(mut self, default: TopicDefault) -> Option<i64> {
        *self.field(default)
    }

    /// The defaults that are set, with their values.
    pub fn values(self) -> impl Iterator<Item = (TopicDefault, i64)> {
        TopicDefault::ALL.into_iter().filter_map(move |it| Some((it, self.get(it)?)))
    }

    /// The defaults after these changes.
    #[must_use]
    pub fn changed(mut self, changes: &DefaultChanges) -> Self {
        for (default, value) in changes {
            *self.field(*default) = *value;
        }
        self
    }

    fn field(&mut self, default: TopicDefault) -> &mut Option<i64> {
        match default {
            TopicDefault::Partitions => &mut self.partitions,
            TopicDefault::Replicas => &mut self.replicas,
            TopicDefault::RetentionMs => &mut self.retention_ms,
            TopicDefault::RetentionBytes => &mut self.retention_bytes,
            TopicDefault::MessageBytes => &mut self.message_bytes,
        }
    }
}
