//! The logs that a backup or a restore leaves out.

use ringwood_core::topology::Log;
use ringwood_kafka::topic::{log_name, partition_of};
use ringwood_net::client::{Client, FetchError};

use crate::cli::exit::{Exit, Failure};
use crate::remote::connect;

/// Names of logs and topics.
#[derive(Debug)]
pub struct Excluded(Vec<String>);

impl Excluded {
    /// A name that matches nothing is no error, so that a job outlasts the deletion of its log.
    pub fn new(names: Vec<String>, exists: impl Fn(&str) -> bool) -> Result<Self, Failure> {
        for name in &names {
            if let Some(topic) = topic_of(name, &exists) {
                let cause =
                    format!("{name} is a partition, and a topic cannot be restored in part");
                return Err(Failure::new(Exit::Usage, cause)
                    .fix(format!("name its topic, as in --exclude {topic}")));
            }
        }
        Ok(Self(names))
    }

    /// Whether a backup copies this log. Kept logs go with their main logs.
    pub(super) fn admits(&self, log: &Log) -> bool {
        !log.is_kept() && log.restoring.is_none() && !self.has(&log.name)
    }

    pub fn has(&self, log: &str) -> bool {
        self.0.iter().any(|name| is_named(log, name))
    }

    /// The names that match none of these logs.
    pub(super) fn unused(&self, logs: &[String]) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|name| !logs.iter().any(|log| is_named(log, name)))
    }
}

fn is_named(log: &str, name: &str) -> bool {
    log == name || partition_of(log).is_some_and(|(topic, _)| topic == name)
}

/// The topic, if this log is one of several partitions.
pub(super) fn topic_of(log: &str, exists: impl Fn(&str) -> bool) -> Option<&str> {
    let (topic, index) = partition_of(log)?;
    (0..=index.max(1)).all(|it| exists(&log_name(topic, it))).then_some(topic)
}

/// If the log alone is at fault, the fix tells how to leave it out.
pub(super) async fn read_failure(client: &Client, log: &str, error: FetchError) -> Failure {
    let is_down =
        matches!(error, FetchError::NoLeader | FetchError::Unreachable | FetchError::TimedOut);
    let failure = match is_down && connect::is_any_reachable(client).await {
        true => Failure::new(Exit::NoLeader, format!("{log} has no leader that answers")),
        false if matches!(error, FetchError::Damaged | FetchError::Unavailable) => {
            connect::fetch_failure(log, 0, error)
        }
        false => return connect::fetch_failure(log, 0, error),
    };
    let name = topic_of(log, |it| client.log_id(it).is_some()).unwrap_or(log);
    failure.fix(format!("see 'ringwood status', or back up the other logs with --exclude {name}"))
}
