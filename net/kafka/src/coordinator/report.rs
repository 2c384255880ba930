//! Reads the groups straight from their log, so that no listener is needed.

use std::collections::BTreeMap;

use ringwood_net::client::{Client, ClusterStatus, FetchError};

use super::classic::member::Profile;
use super::classic::membership::Membership;
use super::losses::lost_count;
use super::offsets::Partition;
use super::store;
use super::table::Group;
use crate::topic::names::log_name;
use crate::wire::consumer::Named;
use crate::wire::group::assigned_partitions;

/// A consumer group, as it is stored. A classic group is stored only when a phase of a rebalance ends.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerGroup {
    /// Its `group.id`.
    pub name: String,
    /// The ids of its members.
    pub members: Vec<String>,
    /// The partitions that are assigned to a member or have a committed offset.
    pub partitions: Vec<PartitionOffset>,
    /// Its `group.protocol`: `classic` or `consumer`.
    pub protocol: String,
    /// Kafka's name for its state, such as `Stable` or `Empty`.
    pub state: String,
    /// Its members, by id.
    pub clients: BTreeMap<String, GroupMember>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// Its `client.id`.
    pub client: String,
    /// The address from which it has joined.
    pub host: String,
    /// Its `group.instance.id`.
    pub instance: Option<String>,
    /// Its `group.protocol`. It differs from that of the group during a migration.
    pub protocol: String,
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
    /// The records from `committed` on that retention or a trim has deleted. The group's next commit resets it.
    pub lost: u64,
}

/// All consumer groups, by name.
pub async fn consumer_groups(client: &Client) -> Result<Vec<ConsumerGroup>, FetchError> {
    let groups = match store::load(client).await {
        Err(FetchError::UnknownLog) => return Ok(Vec::new()),
        loaded => loaded?,
    };
    let status = client.cluster_status().await;
    let groups = groups.by_name.into_iter();
    let groups = groups.map(|(name, group)| {
        let ((protocol, state), clients) = (group.membership.status(), clients(&group.membership));
        ConsumerGroup {
            name,
            members: clients.keys().cloned().collect(),
            partitions: partitions(&status, &group),
            protocol: protocol.into(),
            state,
            clients,
        }
    });
    Ok(groups.collect())
}

fn clients(group: &Membership) -> BTreeMap<String, GroupMember> {
    let member = |it: &Profile| GroupMember {
        client: it.client.clone(),
        host: it.host.trim_start_matches('/').into(),
        instance: it.instance.clone(),
        protocol: if it.protocols.is_empty() { "consumer" } else { "classic" }.into(),
    };
    let consumers = group.consumers.iter().flat_map(|it| &it.members);
    let consumers = consumers.map(|(id, it)| (id.clone(), member(&it.profile())));
    let classic = group.members.iter();
    classic.map(|(id, it)| (id.clone(), member(&it.profile))).chain(consumers).collect()
}

/// The partitions of each member, by topic.
fn assignments(group: &Membership) -> Vec<(&String, Named)> {
    let Some(group) = &group.consumers else {
        let members = group.members.iter();
        let assigned = |bytes| assigned_partitions(bytes).unwrap_or_default();
        return members.map(|(id, it)| (id, assigned(&it.assignment))).collect();
    };
    let name = group.namer();
    let members = group.members.iter().map(|(id, it)| {
        let topics = name(&mut it.owned()).into_iter();
        (id, topics.map(|(topic, all)| (topic.into(), all)).collect())
    });
    members.collect()
}

fn partitions(status: &ClusterStatus, group: &Group) -> Vec<PartitionOffset> {
    let offsets = group.offsets.all();
    let mut readers: BTreeMap<_, _> = offsets.keys().map(|it| (it.clone(), None)).collect();
    for (id, topics) in assignments(&group.membership) {
        let assigned = topics
            .iter()
            .flat_map(|(topic, indexes)| indexes.iter().map(|index| Partition::new(topic, *index)));
        let known = assigned.filter(|it| status.logs.contains_key(&log_name(&it.topic, it.index)));
        readers.extend(known.map(|partition| (partition, Some(id.clone()))));
    }
    let partitions = readers.into_iter().filter_map(|(partition, member)| {
        let name = log_name(&partition.topic, partition.index);
        let log = status.logs.get(&name);
        let committed = offsets.get(&partition).and_then(|it| it.offset_in(log.map(|it| it.id)));
        let log = log.filter(|it| !it.replicas.is_empty());
        let unread_from = |first_offset: u64| first_offset.max(committed.unwrap_or(0));
        (member.is_some() || committed.is_some()).then(|| PartitionOffset {
            topic: partition.topic,
            partition: partition.index,
            member,
            committed,
            end_offset: log.map(|it| it.end_offset),
            lag: log.map(|it| it.end_offset.saturating_sub(unread_from(it.first_offset))),
            lost: committed
                .zip(log)
                .map_or(0, |(offset, log)| lost_count(offset, log.first_offset)),
        })
    });
    partitions.collect()
}
