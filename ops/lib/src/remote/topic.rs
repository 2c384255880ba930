//! Finds a topic's partitions among the client's logs, and explains a name of the wrong kind.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_kafka::topic::{check_topic, log_name, partition_of};
use ringwood_net::client::Client;

use crate::cli::exit::{Exit, Failure};

/// How many partitions a command asks at a time.
pub const PARALLEL_COUNT: usize = 32;

pub fn parse_topic(text: &str) -> Result<String, String> {
    check_topic(text).map_err(|error| error.to_string())?;
    Ok(text.into())
}

/// The logs of a topic.
pub struct Partitions {
    topic: String,
    /// By number.
    pub logs: Vec<String>,
}

impl Partitions {
    pub fn find(client: &Client, topic: &str) -> Result<Self, Failure> {
        Self::known(client, topic).ok_or_else(|| unknown_topic(client, topic))
    }

    fn known(client: &Client, topic: &str) -> Option<Self> {
        let mut partitions = Self { topic: topic.into(), logs: Vec::new() };
        (!partitions.grow(client).is_empty()).then_some(partitions)
    }

    /// Adds the logs that the client has learnt of, and returns them.
    pub fn grow(&mut self, client: &Client) -> &[String] {
        let known = self.logs.len();
        let names = (known..).map(|index| log_name(&self.topic, index as i32));
        self.logs.extend(names.take_while(|log| client.log_id(log).is_some()));
        &self.logs[known..]
    }

    /// The wanted numbers in order, or all if none is given.
    pub fn select(&self, wanted: &[usize]) -> Result<BTreeSet<usize>, Failure> {
        let count = self.logs.len();
        match wanted.iter().max() {
            None => Ok((0..count).collect()),
            Some(index) if *index < count => Ok(wanted.iter().copied().collect()),
            Some(index) => Err(Failure::new(
                Exit::Refused,
                format!("topic {} has no partition {index}", self.topic),
            )
            .fix(format!("its last partition is {}", count - 1))),
        }
    }
}

/// For each topic that loses one of these logs: a warning that names its logs with higher numbers. A topic
/// ends at its first missing partition. They are not deleted, because `events-2024` may be unrelated.
pub fn gap_warnings(client: &Client, deleted: &[String]) -> Vec<String> {
    let deleted = BTreeSet::from_iter(deleted.iter().filter_map(|it| partition_of(it)));
    let (cluster, mut later) = (client.cluster(), BTreeMap::<_, BTreeSet<_>>::new());
    for (topic, index) in cluster.logs.iter().filter_map(|it| partition_of(&it.name)) {
        let follows_gap = deleted.range((topic, 0)..(topic, index)).next().is_some();
        if follows_gap && !deleted.contains(&(topic, index)) {
            later.entry(topic).or_default().insert(index);
        }
    }
    later.retain(|topic, _| client.log_id(&log_name(topic, 0)).is_some());
    let warning = |(topic, mut indexes): (&str, BTreeSet<i32>)| {
        let (count, first) = (indexes.len(), indexes.pop_first()?);
        let logs = match indexes.last() {
            Some(last) => format!("{count} logs from {topic}-{first} to {topic}-{last} stay"),
            None => format!("the log {topic}-{first} stays"),
        };
        Some(format!("{logs}, outside topic {topic}: a topic ends at its first missing partition"))
    };
    later.into_iter().filter_map(warning).collect()
}

/// The failure for a name that is not a topic.
pub fn unknown_topic(client: &Client, name: &str) -> Failure {
    let refused = |cause: String| Failure::new(Exit::Refused, cause);
    if client.log_id(name).is_none() {
        let cause = format!("cluster {} has no topic {name}", client.cluster().name);
        return refused(cause).fix("see 'ringwood topic list', or 'ringwood topic create'");
    }
    let is_in_topic = |(topic, index): &(&str, i32)| {
        Partitions::known(client, topic).is_some_and(|it| it.logs.len() > *index as usize)
    };
    match partition_of(name).filter(is_in_topic) {
        Some((topic, index)) => {
            refused(format!("{name} is not a topic, but partition {index} of topic {topic}"))
                .fix(format!("name the topic, {topic}"))
        }
        None => refused(format!("{name} is a log, not a topic"))
            .fix(format!("use 'ringwood read {name}', 'ringwood append {name}' or 'ringwood log'")),
    }
}

/// Fails if one of these names is not a log, but a topic.
pub fn refuse_topics(
    client: &Client,
    names: impl IntoIterator<Item: AsRef<str>>,
) -> Result<(), Failure> {
    let mut unknown = names.into_iter().filter(|it| client.log_id(it.as_ref()).is_none());
    let Some(Partitions { topic, logs }) =
        unknown.find_map(|it| Partitions::known(client, it.as_ref()))
    else {
        return Ok(());
    };
    let logs = match &logs[..] {
        [first, .., last] => format!("one of its logs, {first} to {last}"),
        _ => format!("its log, {}", logs[0]),
    };
    let cause = format!("{topic} is a topic, not a log");
    Err(Failure::new(Exit::Refused, cause).fix(format!(
        "name {logs}; or use 'ringwood topic consume|produce|describe|alter|delete {topic}'"
    )))
}
