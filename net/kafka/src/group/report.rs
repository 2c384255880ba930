//! Reads the groups straight from their log, so that no listener is needed.

use std::collections::BTreeMap;

use ringwood_net::client::{Client, FetchError};

use super::store::Groups;
use super::wire::assigned_partitions;
use crate::names::log_name;

/// A consumer group, as of its last completed rebalance.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerGroup {
    /// Its `group.id`.
    pub name: String,
    /// The ids of its members.
    pub members: Vec<String>,
    /// The partitions that are assigned to a member or have a committed offset.
    pub partitions: Vec<PartitionOffset>,
}

/// A group's position in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionOffset {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The member that reads it.
    pub member: Option<String>,
    /// The offset of the next record to read.
    pub committed: Option<u64>,
    /// The end of the partition, if a replica has answered.
    pub end_offset: Option<u64>,
    /// The stored records from `committed` on, or all of them if nothing is committed.
    pub lag: Option<u64>,
}

/// All consumer groups, by name.
pub async fn consumer_groups(client: &Client) -> Result<Vec<ConsumerGroup>, FetchError> {
    let groups = match Groups::load(client).await {
        Err(FetchError::UnknownLog) => return Ok(Vec::new()),
        groups => groups?,
    };
    let logs = client.cluster_status().await.logs;
    let groups = groups.by_name.into_iter().map(|(name, group)| {
        let mut readers: BTreeMap<_, _> =
            group.offsets.keys().map(|it| (it.clone(), None)).collect();
        for (id, member) in &group.membership.members {
            for (topic, indexes) in assigned_partitions(&member.assignment)
                .into_iter()
                .flatten()
            {
                let known = indexes
                    .into_iter()
                    .filter(|index| logs.contains_key(&log_name(&topic, *index)));
                readers.extend(known.map(|index| ((topic.clone(), index), Some(id.clone()))));
            }
        }
        let partitions = readers.into_iter().filter_map(|(key, member)| {
            let name = log_name(&key.0, key.1);
            let committed = group
                .offsets
                .get(&key)
                .filter(|it| client.log_id(&name) == Some(it.log));
            let committed = committed.and_then(|it| u64::try_from(it.offset).ok());
            let log = logs.get(&name).filter(|log| !log.replicas.is_empty());
            (member.is_some() || committed.is_some()).then(|| PartitionOffset {
                topic: key.0,
                partition: key.1,
                member,
                committed,
                end_offset: log.map(|it| it.end_offset),
                lag: log.map(|it| {
                    it.end_offset
                        .saturating_sub(it.first_offset.max(committed.unwrap_or(0)))
                }),
            })
        });
        ConsumerGroup {
            name,
            partitions: partitions.collect(),
            members: group.membership.members.into_keys().collect(),
        }
    });
    Ok(groups.collect())
}
