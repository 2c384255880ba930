//! Creates, grows and deletes topics, and deletes records. Each change to a topic is atomic.

use std::ops::Range;
use std::time::Duration;

use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsResponse, CreateTopicsResponse, DeleteRecordsResponse, DeleteTopicsResponse,
};
use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_net::client::CatalogError;
use ringwood_net::client::admin::{Change, Check, LogOptions, LogView, Overview};

use crate::access::User;
use crate::metadata::{check_topic, log_name};
use crate::wire::request::{ByPartition, NewTopic};
use crate::wire::{Code, Error, code, status, text};
use crate::{Broker, configs, fetch};

/// In requests: use the broker's default, or the end of the log.
const DEFAULT: i16 = -1;

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Self {
        let CatalogError::Refused(refusal) = error else {
            return Self::new(Code::RequestTimedOut, error);
        };
        let code = match refusal.check {
            Check::Duplicate => Code::TopicAlreadyExists,
            Check::NotFound => Code::UnknownTopicOrPartition,
            Check::TooFewNodes | Check::Invalid => Code::InvalidReplicationFactor,
            Check::Denied => Code::TopicAuthorizationFailed,
            Check::Limit => Code::InvalidPartitions,
            _ => Code::PolicyViolation,
        };
        Self::new(code, refusal.reason)
    }
}

/// A topic has the settings of its first partition.
pub(crate) fn first_partition<'a>(
    overview: &'a Overview,
    topic: &str,
) -> Result<&'a LogView, Code> {
    let name = log_name(topic, 0);
    overview
        .logs
        .iter()
        .find(|log| log.name == name)
        .ok_or(Code::UnknownTopicOrPartition)
}

impl Broker {
    pub(crate) async fn change(
        &self,
        user: &User,
        change: Change,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        match is_dry_run {
            true => drop(self.client.plan(&change).await?),
            false => drop(
                self.client
                    .on_behalf_of(&user.principal)
                    .apply(&change)
                    .await?,
            ),
        }
        Ok(())
    }

    pub(crate) fn existing_logs(&self, topic: &str) -> Result<Vec<String>, Code> {
        Some(self.logs_of(topic))
            .filter(|logs| !logs.is_empty())
            .ok_or(Code::UnknownTopicOrPartition)
    }

    async fn create(
        &self,
        user: &User,
        topic: &NewTopic,
        partitions: Range<i32>,
        options: LogOptions,
        is_dry_run: bool,
    ) -> Result<(), Error> {
        check_topic(&topic.name)?;
        if topic.has_assignments {
            return Err(Error::new(
                Code::InvalidReplicaAssignment,
                "Ringwood places replicas itself",
            ));
        }
        if partitions.is_empty() || partitions.end as usize > GROUP_COUNT_MAX {
            return Err(Error::new(
                Code::InvalidPartitions,
                format!(
                    "the partition count must be {} to {GROUP_COUNT_MAX}",
                    partitions.start + 1
                ),
            ));
        }
        self.change(
            user,
            Change::CreateLogs(
                partitions
                    .map(|index| log_name(&topic.name, index))
                    .collect(),
                options,
            ),
            is_dry_run,
        )
        .await
    }

    pub(crate) async fn create_topics(
        &self,
        user: &User,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> CreateTopicsResponse {
        let mut response = CreateTopicsResponse::default();
        for topic in topics {
            let count = if topic.partitions == i32::from(DEFAULT) {
                self.settings.partitions.into()
            } else {
                topic.partitions
            };
            let options = match topic.replicas {
                DEFAULT => LogOptions::default(),
                replicas => LogOptions::default().replicas(replicas.try_into().unwrap_or(0)),
            };
            let created = async {
                self.create(
                    user,
                    &topic,
                    0..count,
                    configs::apply(options, &topic.settings)?,
                    is_dry_run,
                )
                .await
            };
            let mut result = CreatableTopicResult::default().with_name(text(&topic.name));
            (result.error_code, result.error_message) = status(&created.await);
            response.topics.push(
                result
                    .with_num_partitions(count)
                    .with_replication_factor(topic.replicas),
            );
        }
        response
    }

    pub(crate) async fn create_partitions(
        &self,
        user: &User,
        topics: Vec<NewTopic>,
        is_dry_run: bool,
    ) -> CreatePartitionsResponse {
        let (overview, ()) = tokio::join!(self.client.overview(), self.refresh());
        let mut response = CreatePartitionsResponse::default();
        for topic in topics {
            let grown = async {
                let first = first_partition(overview.as_ref().map_err(Clone::clone)?, &topic.name)?;
                let mut options = LogOptions::default();
                // Otherwise the new partitions would not grow with the cluster, as the first will.
                if first.wanted_replicas <= Some(first.voters.len()) {
                    options = options.replicas(first.voters.len());
                }
                if let Some(limits) = first.retention {
                    options = options
                        .retain_size(limits.bytes)
                        .retain_for(limits.seconds.map(Duration::from_secs));
                }
                self.create(
                    user,
                    &topic,
                    self.logs_of(&topic.name).len() as i32..topic.partitions,
                    options,
                    is_dry_run,
                )
                .await
            };
            let mut result = CreatePartitionsTopicResult::default().with_name(text(&topic.name));
            (result.error_code, result.error_message) = status(&grown.await);
            response.results.push(result);
        }
        response
    }

    pub(crate) async fn delete_topics(
        &self,
        user: &User,
        names: Vec<String>,
    ) -> DeleteTopicsResponse {
        self.refresh().await;
        let mut response = DeleteTopicsResponse::default();
        for name in names {
            let deleted = async {
                self.change(user, Change::DeleteLogs(self.existing_logs(&name)?), false)
                    .await
            };
            let mut result = DeletableTopicResult::default().with_name(Some(text(&name)));
            (result.error_code, result.error_message) = status(&deleted.await);
            response.responses.push(result);
        }
        response
    }

    pub(crate) async fn delete_records(&self, topics: ByPartition<i64>) -> DeleteRecordsResponse {
        self.expect_logs(&topics).await;
        let mut response = DeleteRecordsResponse::default();
        for (name, partitions) in topics {
            let mut topic = DeleteRecordsTopicResult::default().with_name(text(&name));
            for (index, offset) in partitions {
                let log = log_name(&name, index);
                let trim = async {
                    // Any other negative offset becomes one past the end, and is refused.
                    let before = if offset == i64::from(DEFAULT) {
                        self.client.end_offset(&log).await?
                    } else {
                        offset.cast_unsigned()
                    };
                    self.client.trim(&log, before).await
                };
                let first = trim.await.map_err(fetch::code_of);
                let result = DeleteRecordsPartitionResult::default()
                    .with_partition_index(index)
                    .with_error_code(code(&first));
                topic
                    .partitions
                    .push(result.with_low_watermark(first.map_or(-1, u64::cast_signed)));
            }
            response.topics.push(topic);
        }
        response
    }
}
