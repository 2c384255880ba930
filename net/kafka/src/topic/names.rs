//! The names of topics, and of their partitions' logs.

use std::ops::Range;

use ringwood_net::client::Client;

use crate::wire::{Code, Error};

/// The view of the log of groups.
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";
pub(crate) const READ_ONLY: &str = "__consumer_offsets is a read-only view of the consumer groups";

/// Kafka's limit.
const TOPIC_SIZE_MAX: usize = 249;

/// The log of a partition. An impossible one gets the empty name, which no log has.
#[must_use]
pub fn log_name(topic: &str, partition: i32) -> String {
    if partition < 0 || topic.len() > TOPIC_SIZE_MAX {
        String::new()
    } else {
        [topic, "-", itoa::Buffer::new().format(partition)].concat()
    }
}

/// The inverse of [`log_name`].
#[must_use]
pub fn partition_of(log: &str) -> Option<(&str, i32)> {
    let (topic, index) = log.rsplit_once('-')?;
    let index = index.parse().ok()?;
    (log_name(topic, index) == log).then_some((topic, index))
}

/// Checks the name of a topic.
pub fn check_topic(name: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=TOPIC_SIZE_MAX).contains(&name.len())
        && name.bytes().all(is_plain)
        && !name.starts_with(['.', '-'])
    {
        return Ok(());
    }
    let rule = format!(
        "a topic name has 1 to {TOPIC_SIZE_MAX} letters, digits, '.', '_' or '-', and does not start with '.' or '-'"
    );
    Err(Error::new(Code::InvalidTopicException, rule))
}

/// Refuses new partitions if an existing log would be among them or follow them, and so bring its records
/// into the topic. If the first one exists, the catalog refuses it as a duplicate.
pub fn check_vacant(client: &Client, topic: &str, partitions: Range<i32>) -> Result<(), Error> {
    if topic == OFFSETS_TOPIC && partitions.start == 0 {
        return Err(Error::new(Code::TopicAlreadyExists, READ_ONLY));
    }
    let exists = |index: &i32| client.log_id(&log_name(topic, *index)).is_some();
    let found = (partitions.start..=partitions.end).find(exists);
    let Some(index) = found.filter(|it| *it != partitions.start) else {
        return Ok(());
    };
    let cause = format!(
        "the log {topic}-{index} exists, and would become a partition of topic {topic}; delete it with \
         `ringwood log delete`, or keep it and add the logs before it with `ringwood log create`"
    );
    Err(Error::new(Code::PolicyViolation, cause))
}
