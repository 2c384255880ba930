//! Reads the groups straight from their log, so that no listener is needed.

use std::collections::BTreeMap;

use ringwood_net::client::{Client, ClusterStatus, FetchError};

use super::offsets::Partition;
use super::store;
use super::table::Group;
use crate::names::log_name;
use crate::wire::group::assigned_partitions;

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
    let groups = match store::load(client).await {
        Err(FetchError::UnknownLog) => return Ok(Vec::new()),
        loaded => loaded?,
    };
    let status = client.cluster_status().await;
    let groups = groups.by_name.into_iter();
    let groups = groups.map(|(name, group)| ConsumerGroup {
        name,
        partitions: partitions(client, &status, &group),
        members: group.membership.members.into_keys().collect(),
    });
    Ok(groups.collect())
}

fn partitions(client: &Client, status: &ClusterStatus, group: &Group) -> Vec<PartitionOffset> {
    let offsets = group.offsets.all();
    let mut readers: BTreeMap<_, _> = offsets.keys().map(|it| (it.clone(), None)).collect();
    for (id, member) in &group.membership.members {
        let topics = assigned_partitions(&member.assignment).unwrap_or_default();
        let assigned = topics
            .iter()
            .flat_map(|(topic, indexes)| indexes.iter().map(|index| Partition::new(topic, *index)));
        let known = assigned.filter(|it| status.logs.contains_key(&log_name(&it.topic, it.index)));
        readers.extend(known.map(|partition| (partition, Some(id.clone()))));
    }
    let partitions = readers.into_iter().filter_map(|(partition, member)| {
        let name = log_name(&partition.topic, partition.index);
        let committed = (offsets.get(&partition)).and_then(|it| it.offset_in(client.log_id(&name)));
        let log = status.logs.get(&name).filter(|it| !it.replicas.is_empty());
        let unread_from = |first_offset: u64| first_offset.max(committed.unwrap_or(0));
        (member.is_some() || committed.is_some()).then(|| PartitionOffset {
            topic: partition.topic,
            partition: partition.index,
            member,
            committed,
            end_offset: log.map(|it| it.end_offset),
            lag: log.map(|it| it.end_offset.saturating_sub(unread_from(it.first_offset))),
        })
    });
    partitions.collect()
}
