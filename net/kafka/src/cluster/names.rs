//! Maps topics to logs. A topic's id contains the id of its first partition's log, so a topic that is
//! deleted and created again gets a new one.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures_util::StreamExt;
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::id::GroupId;
use ringwood_core::topology::Log;
use uuid::Uuid;

use super::Cluster;
use crate::CATALOG_TIMEOUT;
use crate::topic::names::{OFFSETS_TOPIC, READ_ONLY, log_name};
use crate::topic::settings::Rules;
use crate::wire::request::TopicRef;
use crate::wire::{Code, Error};

/// Partitions of one request that are handled at a time.
const PARALLEL_COUNT_MAX: usize = 8;

impl Cluster {
    /// The rest of the id comes from the cluster's. Its top bit is clear, so that its base64 form
    /// does not start with a dash, which command lines would take for an option.
    pub(crate) fn id_of_group(&self, group: GroupId) -> Uuid {
        Uuid::from_u128(self.id.0 >> 33 << 32 | u128::from(group.0))
    }

    /// The log of groups, if this topic is its view. A real topic of that name comes first.
    pub(crate) fn viewed_log(&self, topic: &str) -> Option<GroupId> {
        let is_view = topic == OFFSETS_TOPIC && self.client.log_id(&log_name(topic, 0)).is_none();
        is_view.then(|| self.client.log_id(KAFKA_GROUPS_LOG))?
    }

    pub(crate) fn check_writable(&self, topic: &str) -> Result<(), Error> {
        let refused = |_| Err(Error::new(Code::InvalidTopicException, READ_ONLY));
        self.viewed_log(topic).map_or(Ok(()), refused)
    }

    /// Nil if there is no such topic.
    pub(crate) fn topic_id(&self, topic: &str) -> Uuid {
        let group = self.client.log_id(&log_name(topic, 0));
        let group = group.or_else(|| self.viewed_log(topic));
        group.map_or(Uuid::nil(), |group| self.id_of_group(group))
    }

    /// The name of a topic, which need not exist unless it is given by id.
    pub(crate) async fn resolve(&self, topic: &TopicRef) -> Result<String, Code> {
        let id = match topic {
            TopicRef::Name(name) => return Ok(name.clone()),
            TopicRef::Id(id) => *id,
        };
        let group = GroupId(id.as_u128() as u32);
        let find = async {
            (self.id_of_group(group) == id).then_some(())?;
            let log = self.log_of_group(group).await?;
            let name = match log.name.as_str() {
                KAFKA_GROUPS_LOG => OFFSETS_TOPIC,
                name => name.strip_suffix("-0")?,
            };
            if self.topic_id(name) != id {
                self.refresh().await;
            }
            (self.topic_id(name) == id).then(|| name.to_owned())
        };
        find.await.ok_or(Code::UnknownTopicId)
    }

    /// Waits briefly if the log is newer than this node's topology.
    pub(crate) async fn log_of_group(&self, group: GroupId) -> Option<Arc<Log>> {
        if self.topology().next_group <= group {
            let mut updates = self.watch_topology();
            let known = updates.wait_for(|it| it.next_group > group);
            self.within(CATALOG_TIMEOUT, known).await;
        }
        self.topology().logs.get(&group).cloned()
    }

    /// A partition's replicas and settings. A topic has the settings of its first partition.
    pub(crate) async fn partition(&self, topic: &str, index: i32) -> Result<Arc<Log>, Code> {
        Ok(self.find_log(topic, index).await?.1)
    }

    /// The same, with the log's id.
    pub(crate) async fn find_log(
        &self,
        topic: &str,
        index: i32,
    ) -> Result<(GroupId, Arc<Log>), Code> {
        let group =
            self.client.log_id(&log_name(topic, index)).ok_or(Code::UnknownTopicOrPartition)?;
        match self.log_of_group(group).await {
            Some(log) => Ok((group, log)),
            None if self.topology().is_deleted(group) => Err(Code::UnknownTopicOrPartition),
            None => Err(Code::LeaderNotAvailable),
        }
    }

    /// A log whose topic has no first partition gets the default rules.
    pub(crate) async fn rules(&self, topic: &str) -> Result<Rules, Code> {
        self.check_writable(topic).map_err(|it| it.0)?;
        match self.partition(topic, 0).await {
            Err(Code::UnknownTopicOrPartition) => Ok(Rules::default()),
            first => first.map(|it| Rules::new(&it.settings, it.compaction, it.record_size_max)),
        }
    }

    /// The logs of a topic, as far as their numbers are consecutive from 0.
    pub(crate) fn logs_of(&self, topic: &str) -> Result<Vec<String>, Code> {
        let names = (0..).map(|partition| log_name(topic, partition));
        let logs = Vec::from_iter(names.take_while(|log| self.client.log_id(log).is_some()));
        Some(logs).filter(|it| !it.is_empty()).ok_or(Code::UnknownTopicOrPartition)
    }

    /// Checks a right, and then runs `operation` on each partition's log.
    pub(crate) async fn on_partitions<V, T>(
        &self,
        allowed: Result<(), Code>,
        topic: &str,
        partitions: Vec<(i32, V)>,
        operation: impl AsyncFn(&str, V) -> Result<T, Code>,
    ) -> Vec<(i32, Result<T, Code>)> {
        if allowed.is_ok() {
            self.expect_named(partitions.iter().map(|it| log_name(topic, it.0))).await;
        }
        let run = async |index, value| {
            allowed?;
            let log = log_name(topic, index);
            let result = self.unless_leaderless(&log, pin!(operation(&log, value))).await;
            result.unwrap_or(Err(Code::NotLeaderOrFollower))
        };
        let all = futures_util::stream::iter(partitions).map(|(index, value)| {
            let run = run(index, value);
            async move { (index, run.await) }
        });
        all.buffered(PARALLEL_COUNT_MAX).collect().await
    }

    /// Learns of the logs that other listeners have created, if one of these is unknown.
    pub(crate) async fn expect_logs<T>(&self, topics: &[(String, Vec<(i32, T)>)]) {
        let partitions = topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(|(index, _)| log_name(topic, *index))
        });
        self.expect_named(partitions).await;
    }

    pub(crate) async fn expect_named(&self, mut logs: impl Iterator<Item: AsRef<str>>) {
        let deletions = self.shared.deletions.load(Ordering::Relaxed);
        if deletions != self.deletions_seen.get()
            || logs.any(|log| self.client.log_id(log.as_ref()).is_none())
        {
            self.refresh().await;
            self.deletions_seen.set(deletions);
        }
    }

    /// Learns of all logs. After a failure this pauses, so that requests are not delayed while the
    /// catalog has no quorum.
    pub(crate) async fn refresh(&self) {
        let failed_at = &self.refresh_failed_at;
        if failed_at.get().is_none_or(|at| at.elapsed() > 5 * CATALOG_TIMEOUT) {
            let refreshed = self.within(CATALOG_TIMEOUT, self.client.refresh()).await;
            failed_at.set((refreshed != Some(Ok(()))).then(Instant::now));
        }
    }
}
