//! Topics as the catalog stores them, for the listener and for tools that use the native client.

pub(crate) mod names;
mod partitioner;
mod planner;
pub(crate) mod settings;

use std::collections::BTreeMap;

use ringwood_core::catalog::in_sync_warning;
use ringwood_core::client::{AppendError, check_batch};
use ringwood_core::log::block::batch::NO_TIMESTAMP;
use ringwood_net::client::admin::{LogView, Overview};
use ringwood_net::client::{Batch, Client, Message, Pending};

pub use self::names::{check_topic, check_vacant, log_name, partition_of};
pub use self::partitioner::partition_for_key;
pub use self::planner::{Planner, Replicas};
pub use self::settings::Rules;
use self::settings::Settings;
pub use self::settings::defaults::in_effect;
pub use crate::wire::Error;
pub use crate::wire::request::Edit;

/// The logs `NAME-0`, `NAME-1` and so on, as far as their numbers are consecutive.
#[derive(Clone, Debug)]
pub struct Topic<'a> {
    pub name: &'a str,
    /// By number. There is at least one.
    pub partitions: Vec<&'a LogView>,
}

/// All topics, by name.
#[must_use]
pub fn all(overview: &Overview) -> Vec<Topic<'_>> {
    let mut logs: BTreeMap<&str, BTreeMap<i32, &LogView>> = BTreeMap::new();
    for log in &overview.logs {
        if let Some((topic, index)) = partition_of(&log.name) {
            logs.entry(topic).or_default().insert(index, log);
        }
    }
    let topics = logs.into_iter().map(|(name, logs)| {
        let partitions = (0..).map_while(|index| logs.get(&index).copied()).collect();
        Topic { name, partitions }
    });
    topics.filter(|it| !it.partitions.is_empty() && check_topic(it.name).is_ok()).collect()
}

#[must_use]
pub fn find<'a>(overview: &'a Overview, name: &str) -> Option<Topic<'a>> {
    all(overview).into_iter().find(|it| it.name == name)
}

/// Queues a record for a partition. One whose key or headers exceed the native limits is stored as a Kafka batch.
pub async fn enqueue(client: &Client, log: &str, message: Message) -> Pending {
    let checked = check_batch(std::slice::from_ref(&message));
    let Err(AppendError::KeyTooLarge | AppendError::HeadersTooLarge) = checked else {
        return client.enqueue_message(log, message).await;
    };
    let time = message.timestamp.unwrap_or(NO_TIMESTAMP);
    let payload = crate::wire::batch::of_message(&message).to_payload(0, time);
    let batch = Batch::encoded(payload, 1).large(true);
    client.enqueue_batch(log, batch).await.into_first()
}

impl Topic<'_> {
    /// The names of its logs.
    #[must_use]
    pub fn logs(&self) -> Vec<String> {
        self.partitions.iter().map(|it| it.name.clone()).collect()
    }

    /// The settings that it was given, or got from the cluster's defaults, under Kafka's names.
    #[must_use]
    pub fn settings(&self) -> Settings {
        in_effect(&self.stored_settings())
    }

    /// The same as the [`Planner`] takes them, with the defaults apart.
    #[must_use]
    pub fn stored_settings(&self) -> Settings {
        let first = self.partitions[0];
        settings::reconcile(
            &first.settings,
            first.retention,
            first.compaction,
            first.max_record_size,
            first.tiering,
        )
    }

    /// The same with the defaults of the others.
    #[must_use]
    pub fn all_settings(&self) -> Settings {
        let (set, first) = (self.settings(), self.partitions[0]);
        let in_sync_min = settings::in_sync_min(first.voters.len(), first.has_spare);
        let all = settings::with_defaults(&set, in_sync_min);
        all.map(|(name, value, _)| (name.into(), value)).collect()
    }

    #[must_use]
    pub fn rules(&self) -> Rules {
        let first = self.partitions[0];
        Rules::new(&first.settings, first.compaction, first.max_record_size)
    }
}

impl Topic<'_> {
    /// Which of its settings is not honoured, in its partition with the fewest replicas.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let fewest = self.partitions.iter().map(|it| it.voters.len()).min()?;
        in_sync_warning(&self.partitions[0].settings, fewest)
    }

    /// A warning for each way in which partitions lack its settings.
    #[must_use]
    pub fn differences(&self) -> Vec<String> {
        type Test = fn(&LogView, &LogView) -> bool;
        let tests: [(&str, Test); 5] = [
            ("retention", |a, b| {
                a.retention.unwrap_or_default() == b.retention.unwrap_or_default()
            }),
            ("compaction", |a, b| a.compaction == b.compaction),
            ("tiering", |a, b| a.tiering.local() == b.tiering.local()),
            ("record size limit", |a, b| a.max_record_size == b.max_record_size),
            ("segment size or time", |a, b| a.granularity == b.granularity),
        ];
        let warning = |(what, is_same): (&str, Test)| {
            let others = self.partitions.iter().filter(|it| !is_same(it, self.partitions[0]));
            let names = Vec::from_iter(others.map(|it| &*it.name)).join(", ");
            (!names.is_empty()).then(|| format!(
                "the {what} of {names} is not the topic's; to give all partitions one value, set it with 'ringwood topic alter {} -c NAME=VALUE'", self.name
            ))
        };
        tests.into_iter().filter_map(warning).collect()
    }
}
