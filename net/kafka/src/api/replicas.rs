//! The sizes of replicas, their reassignments and their leaders.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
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
    AlterPartitionReassignmentsResponse, AlterReplicaLogDirsResponse, DescribeLogDirsResponse,
    ElectLeadersResponse, ListPartitionReassignmentsResponse,
};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Log, Topology};
use ringwood_net::client::admin::{Change, Check};
use ringwood_net::client::{CatalogError, Client};

use crate::CATALOG_TIMEOUT;
use crate::cluster::Cluster;
use crate::cluster::survey::{Status, broker_id, is_up, lacks_quorum};
use crate::security::access::{Operation, User};
use crate::topic::names::{log_name, partition_of};
use crate::wire::request::{ByPartition, Selection};
use crate::wire::{Code, Error, code, status, text};

/// The partitions in one change. They fit in a catalog request with the longest names and lists.
const REASSIGNMENT_COUNT_MAX: usize = 2048;

/// Applies `describe` to the selected partitions that the user may see, and groups its results by topic.
fn by_topic<'a, T>(
    topology: &'a Topology,
    user: &User,
    selection: Selection,
    describe: impl Fn(i32, GroupId, &Log) -> Option<T>,
) -> BTreeMap<&'a str, Vec<T>> {
    let selection: Option<BTreeMap<String, Vec<i32>>> = selection.map(BTreeMap::from_iter);
    let mut topics: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    let sees_all = user.on_cluster(Operation::Describe);
    for (group, log) in &topology.logs {
        if let Some((topic, index)) = partition_of(&log.name)
            && selection
                .as_ref()
                .is_none_or(|it| it.get(topic).is_some_and(|it| it.contains(&index)))
            && (sees_all || user.on_topic(Operation::Describe, topic))
            && let Some(described) = describe(index, *group, log)
        {
            topics.entry(topic).or_default().push(described);
        }
    }
    topics
}

fn reassignment_error(error: CatalogError) -> Error {
    let code = match &error {
        CatalogError::Refused(refusal) => match refusal.check {
            Check::Conflict => Code::ReassignmentInProgress,
            Check::NotFound => Code::NoReassignmentInProgress,
            Check::Denied => Code::ClusterAuthorizationFailed,
            Check::NotUpgraded => Code::PolicyViolation,
            _ => Code::InvalidReplicaAssignment,
        },
        _ => Code::RequestTimedOut,
    };
    Error(code, Error::from(error).1)
}

pub(crate) async fn describe_log_dirs(
    cluster: &Cluster,
    user: &User,
    selection: Selection,
) -> DescribeLogDirsResponse {
    if let Err(code) = user.check_status(Operation::Describe) {
        return DescribeLogDirsResponse::default().with_error_code(code.code());
    }
    let mut dir = DescribeLogDirsResult::default().with_log_dir(text(cluster.directory()));
    match cluster.client().node_storage(cluster.node()).await {
        None => dir.error_code = Code::KafkaStorageError.code(),
        Some((replicas, disk)) => {
            let sizes = BTreeMap::from_iter(replicas.iter().map(|it| (it.group, it.size)));
            let describe = |index, group, log: &Log| {
                let kept = log.kept.and_then(|it| sizes.get(&it));
                let size = sizes.get(&group)? + kept.unwrap_or(&0);
                let partition = DescribeLogDirsPartition::default().with_partition_index(index);
                Some(partition.with_partition_size(size.cast_signed()))
            };
            for (name, partitions) in by_topic(&cluster.topology(), user, selection, describe) {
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
    cluster: &Cluster,
    user: &User,
    dirs: Vec<(String, Selection)>,
) -> AlterReplicaLogDirsResponse {
    let topology = cluster.topology();
    let check = |dir: &str, topic: &str, index| {
        user.check_cluster(Operation::Alter)?;
        if dir != cluster.directory() {
            return Err(Code::LogDirNotFound);
        }
        let group = cluster.client().log_id(&log_name(topic, index));
        let log = topology.logs.get(&group.ok_or(Code::UnknownTopicOrPartition)?);
        let held = log.filter(|it| it.holders.contains(&cluster.node()));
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
            response.results.push(topic.with_partitions(partitions.collect()));
        }
    }
    response
}

/// Each partition is checked by itself. Those that pass are accepted or refused together, as far as
/// they fit in one change.
pub(crate) async fn reassign(
    cluster: &Cluster,
    user: &User,
    may_resize: bool,
    topics: ByPartition<Option<Vec<i32>>>,
) -> AlterPartitionReassignmentsResponse {
    let mut response = AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(may_resize);
    let allowed =
        async { user.check_cluster(Operation::Alter).map(|()| cluster.catch_up())?.await }.await;
    (response.error_code, response.error_message) = status(&allowed);
    if allowed.is_err() {
        return response;
    }
    let (mut results, mut passed) = (BTreeMap::new(), BTreeMap::new());
    for (topic, partitions) in &topics {
        for (index, brokers) in partitions {
            let name = log_name(topic, *index);
            let checked =
                check_reassignment(cluster, topic, *index, brokers.as_deref(), may_resize);
            let result = checked.await.map(|nodes| drop(passed.insert(name.clone(), nodes)));
            results.insert(name, result);
        }
    }
    passed.retain(|name, _| results[name].is_ok());

    for batch in Vec::from_iter(passed).chunks(REASSIGNMENT_COUNT_MAX) {
        let names = batch.iter().map(|it| it.0.clone());
        let change = Change::Reassign(batch.iter().cloned().collect());
        let apply = async |client: Client| client.apply(&change).await;
        match user.act(cluster.client(), apply).await.map_err(reassignment_error) {
            Ok(accepted) => drop(cluster.await_topology(accepted.revision).await),
            Err(error) => results.extend(names.map(|it| (it, Err(error.clone())))),
        }
    }
    for (name, partitions) in topics {
        let partitions = partitions.into_iter().map(|(index, _)| {
            let mut it = ReassignablePartitionResponse::default().with_partition_index(index);
            (it.error_code, it.error_message) = status(&results[&log_name(&name, index)]);
            it
        });
        let topic = ReassignableTopicResponse::default().with_name(text(&name));
        response.responses.push(topic.with_partitions(partitions.collect()));
    }
    response
}

/// Returns the partition's new nodes, or none for a cancellation.
async fn check_reassignment(
    cluster: &Cluster,
    topic: &str,
    index: i32,
    brokers: Option<&[i32]>,
    may_resize: bool,
) -> Result<Vec<NodeId>, Error> {
    cluster.check_writable(topic)?;
    let log = cluster.partition(topic, index).await?;
    let Some(brokers) = brokers else {
        let cause = "the partition is not being reassigned; `ringwood op cancel` stops other moves";
        let none = || Error::new(Code::NoReassignmentInProgress, cause);
        return log.reassignment.as_ref().map(|_| Vec::new()).ok_or_else(none);
    };
    let (nodes, target) = (cluster.nodes_of(brokers)?, log.reassignment.as_ref());
    let factor = target.map_or(log.declared_replicas(None).len(), |it| it.to.len());
    if !may_resize && nodes.len() != factor {
        let cause = format!("the request may not change the replication factor, which is {factor}");
        return Err(Error::new(Code::InvalidReplicationFactor, cause));
    }
    Ok(nodes)
}

/// It includes the moves of other operations. A tool that has just started a reassignment through
/// another listener takes an empty list for its end, so this one catches up first.
pub(crate) async fn list_reassignments(
    cluster: &Cluster,
    user: &User,
    selection: Selection,
) -> ListPartitionReassignmentsResponse {
    if let Err(code) = user.check_status(Operation::Describe) {
        return ListPartitionReassignmentsResponse::default().with_error_code(code.code());
    }
    cluster.within(CATALOG_TIMEOUT, cluster.catch_up()).await;
    let describe = |index, _, log: &Log| {
        // The voters change once the new holders have created their replicas.
        let has_new_voters = log.settled.epoch < log.epoch;
        let (all, old, new) = match &log.reassignment {
            Some(it) => (log.listed_replicas(None), &log.declared_replicas(None), &it.to),
            None if has_new_voters => (log.holders.clone(), &log.holders, &log.voters),
            None if log.holders != log.voters => (log.holders.clone(), &log.voters, &log.holders),
            None => return None,
        };
        let without = |others: &[NodeId]| {
            let nodes = all.iter().filter(|it| !others.contains(it));
            nodes.copied().map(broker_id).collect()
        };
        let partition = OngoingPartitionReassignment::default()
            .with_partition_index(index)
            .with_replicas(without(&[]))
            .with_adding_replicas(without(old))
            .with_removing_replicas(without(new));
        Some(partition)
    };
    let mut response = ListPartitionReassignmentsResponse::default().with_error_message(None);
    for (name, partitions) in by_topic(&cluster.topology(), user, selection, describe) {
        let topic = OngoingTopicReassignment::default().with_name(text(name));
        response.topics.push(topic.with_partitions(partitions));
    }
    response
}

/// Without an assignment, a partition's leader is always its preferred one.
async fn elect_preferred(
    cluster: &Cluster,
    status: &Status,
    id: GroupId,
    log: &Log,
) -> Result<(), Code> {
    let leader = status.logs.get(&id).and_then(|it| it.leader);
    let preferred = log.assigned.iter().find(|it| log.voters.contains(it));
    let preferred = preferred.filter(|it| Some(**it) != leader);
    let (preferred, topology) = (*preferred.ok_or(Code::ElectionNotNeeded)?, cluster.topology());
    let name = topology.name_of(preferred);
    let is_elected = is_up(status, preferred)
        && cluster.client().transfer_leadership(&log.name, name).await.is_ok();
    is_elected.then_some(()).ok_or(Code::PreferredLeaderNotAvailable)
}

/// No election is unclean. A request for the preferred leaders of all partitions also evens out the
/// leaders of those without an assignment, which is what operators use it for.
pub(crate) async fn elect_leaders(
    cluster: &Cluster,
    user: &User,
    is_unclean: bool,
    selection: Selection,
) -> ElectLeadersResponse {
    let (mut response, allowed) =
        (ElectLeadersResponse::default(), user.check_cluster(Operation::Alter));
    if selection.is_none() && allowed.is_ok() && !is_unclean {
        let _ = cluster.client().balance_leaders().await;
    }
    cluster.refresh().await;
    let status = cluster.view().await.status;
    for (name, indexes) in selection.into_iter().flatten() {
        let mut topic = ReplicaElectionResult::default().with_topic(text(&name));
        for index in indexes {
            let elected = match allowed.and(cluster.find_log(&name, index).await) {
                Err(code) => Err(code),
                Ok((id, log)) if !lacks_quorum(&status, id, &log) && is_unclean => {
                    Err(Code::ElectionNotNeeded)
                }
                Ok((id, log)) if !lacks_quorum(&status, id, &log) => {
                    elect_preferred(cluster, &status, id, &log).await
                }
                Ok(_) if is_unclean => Err(Code::EligibleLeadersNotAvailable),
                Ok(_) => Err(Code::PreferredLeaderNotAvailable),
            };
            let result = PartitionResult::default().with_partition_id(index);
            topic
                .partition_result
                .push(result.with_error_code(code(&elected)).with_error_message(None));
        }
        response.replica_election_results.push(topic);
    }
    response.with_error_code(code(&allowed))
}
