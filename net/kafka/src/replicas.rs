//! Reports on replicas: their sizes, their moves and their leaders. Ringwood places them itself.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterReplicaLogDirsResponse, DescribeLogDirsResponse, ElectLeadersResponse,
    ListPartitionReassignmentsResponse,
};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Log, Topology};

use crate::Broker;
use crate::access::User;
use crate::names::{log_name, partition_of};
use crate::survey::{broker_id, lacks_quorum};
use crate::wire::request::Selection;
use crate::wire::{Code, code, text};

/// Applies `describe` to the selected partitions that the user may see, and groups its results by topic.
fn by_topic<'a, T>(
    topology: &'a Topology,
    user: &User,
    selection: Selection,
    describe: impl Fn(i32, GroupId, &Log) -> Option<T>,
) -> BTreeMap<&'a str, Vec<T>> {
    let selection: Option<BTreeMap<String, Vec<i32>>> = selection.map(BTreeMap::from_iter);
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (group, log) in &topology.logs {
        if let Some((topic, index)) = partition_of(&log.name)
            && selection
                .as_ref()
                .is_none_or(|it| it.get(topic).is_some_and(|it| it.contains(&index)))
            && user.check_visible(topic).is_ok()
            && let Some(described) = describe(index, *group, log)
        {
            topics.entry(topic).or_default().push(described);
        }
    }
    topics
}

impl Broker {
    pub(crate) async fn describe_log_dirs(
        &self,
        user: &User,
        selection: Selection,
    ) -> DescribeLogDirsResponse {
        let mut dir = DescribeLogDirsResult::default().with_log_dir(text(&self.directory));
        match self.client.node_storage(self.node).await {
            None => dir.error_code = Code::KafkaStorageError.code(),
            Some((replicas, disk)) => {
                let sizes = BTreeMap::from_iter(replicas.iter().map(|it| (it.group, it.size)));
                let describe = |index, group, log: &Log| {
                    let kept = log.kept.and_then(|it| sizes.get(&it));
                    let size = sizes.get(&group)? + kept.unwrap_or(&0);
                    let partition = DescribeLogDirsPartition::default().with_partition_index(index);
                    Some(partition.with_partition_size(size.cast_signed()))
                };
                for (name, partitions) in by_topic(&self.topology(), user, selection, describe) {
                    let topic = DescribeLogDirsTopic::default().with_name(text(name));
                    dir.topics.push(topic.with_partitions(partitions));
                }
                if let Some(disk) = disk {
                    (dir.total_bytes, dir.usable_bytes) =
                        (disk.size.cast_signed(), disk.available.cast_signed());
                }
            }
        }
        DescribeLogDirsResponse::default().with_results(vec![dir])
    }

    /// A node has one directory, so a replica is there already or cannot be.
    pub(crate) fn move_to_dirs(
        &self,
        user: &User,
        dirs: Vec<(String, Selection)>,
    ) -> AlterReplicaLogDirsResponse {
        let topology = self.topology();
        let check = |dir: &str, topic: &str, index| {
            user.check_admin()?;
            if dir != self.directory {
                return Err(Code::LogDirNotFound);
            }
            let group = self.client.log_id(&log_name(topic, index));
            let log = topology
                .logs
                .get(&group.ok_or(Code::UnknownTopicOrPartition)?);
            let held = log.filter(|it| it.holders.contains(&self.node));
            held.map(drop).ok_or(Code::ReplicaNotAvailable)
        };
        let mut response = AlterReplicaLogDirsResponse::default();
        for (dir, topics) in dirs {
            for (name, indexes) in topics.into_iter().flatten() {
                let partitions = indexes.into_iter().map(|index| {
                    AlterReplicaLogDirPartitionResult::default()
                        .with_partition_index(index)
                        .with_error_code(code(&check(&dir, &name, index)))
                });
                let topic = AlterReplicaLogDirTopicResult::default().with_topic_name(text(&name));
                response
                    .results
                    .push(topic.with_partitions(partitions.collect()));
            }
        }
        response
    }

    pub(crate) fn list_reassignments(
        &self,
        user: &User,
        selection: Selection,
    ) -> ListPartitionReassignmentsResponse {
        let describe = |index, _, log: &Log| {
            let ids = |is_wanted: &dyn Fn(&NodeId) -> bool| {
                log.holders
                    .iter()
                    .copied()
                    .filter(is_wanted)
                    .map(broker_id)
                    .collect()
            };
            // The voters change once the new holders have created their replicas.
            let has_new_voters = log.settled.epoch < log.epoch;
            (has_new_voters || log.holders != log.voters).then(|| {
                OngoingPartitionReassignment::default()
                    .with_partition_index(index)
                    .with_replicas(ids(&|_| true))
                    .with_adding_replicas(ids(&|node| {
                        !has_new_voters && !log.voters.contains(node)
                    }))
                    .with_removing_replicas(ids(&|node| {
                        has_new_voters && !log.voters.contains(node)
                    }))
            })
        };
        let mut response = ListPartitionReassignmentsResponse::default().with_error_message(None);
        for (name, partitions) in by_topic(&self.topology(), user, selection, describe) {
            let topic = OngoingTopicReassignment::default().with_name(text(name));
            response.topics.push(topic.with_partitions(partitions));
        }
        response
    }

    /// A partition's leader is always its preferred one, and no election is unclean. A request for the
    /// preferred leaders of all partitions evens out the leaders, which is what operators use it for.
    pub(crate) async fn elect_leaders(
        &self,
        user: &User,
        is_unclean: bool,
        selection: Selection,
    ) -> ElectLeadersResponse {
        let (mut response, allowed) = (ElectLeadersResponse::default(), user.check_admin());
        if selection.is_none() && allowed.is_ok() && !is_unclean {
            let _ = self.client.balance_leaders().await;
        }
        self.refresh().await;
        let status = self.view().await.status;
        for (name, indexes) in selection.into_iter().flatten() {
            let mut topic = ReplicaElectionResult::default().with_topic(text(&name));
            for index in indexes {
                let error = match allowed.and(self.partition(&name, index).await) {
                    Err(code) => code,
                    Ok(log) if !lacks_quorum(&status, &log) => Code::ElectionNotNeeded,
                    Ok(_) if is_unclean => Code::EligibleLeadersNotAvailable,
                    Ok(_) => Code::PreferredLeaderNotAvailable,
                };
                let result = PartitionResult::default().with_partition_id(index);
                topic.partition_result.push(
                    result
                        .with_error_code(error.code())
                        .with_error_message(None),
                );
            }
            response.replica_election_results.push(topic);
        }
        response.with_error_code(code(&allowed))
    }
}
