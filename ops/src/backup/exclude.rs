//! The logs that a backup leaves out.

use ringwood_kafka::topic::{log_name, partition_of};
use ringwood_net::client::{Client, FetchError};

use crate::cli::exit::{Exit, Failure};
use crate::remote::connect;

/// Names of logs and topics.
#[derive(Debug)]
pub(crate) struct Excluded(Vec<String>);

impl Excluded {
    /// A name that matches nothing is no error, so that a job outlasts the deletion of its log.
    pub(crate) fn new(client: &Client, names: Vec<String>) -> Result<Self, Failure> {
        for name in &names {
            if let Some(topic) = topic_of(client, name) {
                let cause =
                    format!("{name} is a partition, and a topic cannot be restored in part");
                return Err(Failure::new(Exit::Usage, cause).fix(format!("use --exclude {topic}")));
            }
        }
        Ok(Self(names))
    }

    pub(super) fn has(&self, log: &str) -> bool {
        self.0.iter().any(|name| is_named(log, name))
    }

    /// The names that match none of these logs.
    pub(super) fn unused(&self, logs: &[String]) -> impl Iterator<Item = &String> {
        (self.0.iter()).filter(|name| !logs.iter().any(|log| is_named(log, name)))
    }
}

fn is_named(log: &str, name: &str) -> bool {
    log == name || partition_of(log).is_some_and(|(topic, _)| topic == name)
}

/// The topic, if this log is one of several partitions.
fn topic_of<'a>(client: &Client, log: &'a str) -> Option<&'a str> {
    let (topic, index) = partition_of(log)?;
    let mut partitions = (0..=index.max(1)).map(|it| client.log_id(&log_name(topic, it)));
    partitions.all(|it| it.is_some()).then_some(topic)
}

/// If the log alone is at fault, the fix tells how to leave it out.
pub(super) async fn read_failure(client: &Client, log: &str, error: FetchError) -> Failure {
    let is_down = matches!(
        error,
        FetchError::NoLeader | FetchError::Unreachable | FetchError::TimedOut
    );
    let failure = match is_down && connect::is_any_reachable(client).await {
        true => Failure::new(Exit::NoLeader, format!("{log} has no leader that answers")),
        false if error == FetchError::Damaged => connect::fetch_failure(log, 0, error),
        false => return connect::fetch_failure(log, 0, error),
    };
    let name = topic_of(client, log).unwrap_or(log);
    failure.fix(format!(
        "see 'ringwood status', or back up the other logs with --exclude {name}"
    ))
}
