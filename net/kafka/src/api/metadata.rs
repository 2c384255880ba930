//! Tells clients about brokers, topics and leaders. Any listener serves any partition, so a client
//! with outdated metadata only pays an extra hop.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{DescribeClusterResponse, MetadataResponse};
use kafka_protocol::protocol::StrBytes;
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Log, Topology};

use crate::cluster::Cluster;
use crate::cluster::epochs;
use crate::cluster::survey::{NO_BROKER, View, broker_id, is_in_sync, is_up, lacks_quorum};
use crate::options::Options;
use crate::port::Port;
use crate::security::access::{Operation, User};
use crate::topic::names::{check_topic, check_vacant, partition_of};
use crate::wire::request::{Metadata, TopicRef};
use crate::wire::{Code, text};

const ELECTION_WAIT: Duration = Duration::from_millis(150);

fn cluster_id(cluster: &Cluster) -> StrBytes {
    format!("{:032x}", cluster.id().0).into()
}

pub(crate) async fn metadata(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    version: i16,
    request: Metadata,
) -> MetadataResponse {
    let asked: Option<BTreeSet<TopicRef>> = request.topics.map(BTreeSet::from_iter);
    let names = asked.iter().flatten().map(|topic| topic.fields().0);
    create_missing(cluster, options, user, names, request.may_create).await;
    let view = view_after_elections(cluster, &user.port, asked.as_ref()).await;
    let all = || {
        let logs = cluster.client().cluster().logs.into_iter();
        logs.filter_map(|log| Some(log.name.strip_suffix("-0")?.to_owned()))
            .filter(|topic| user.on_topic(Operation::Describe, topic))
            .map(TopicRef::Name)
            .collect()
    };
    let brokers = view.brokers.iter().map(|(node, (host, port))| {
        MetadataResponseBroker::default()
            .with_node_id(broker_id(*node))
            .with_host(text(host))
            .with_port((*port).into())
            .with_rack(cluster.rack_of(*node).map(Into::into))
    });
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_cluster_id(Some(cluster_id(cluster)))
        .with_controller_id(view.controller());
    if request.wants_cluster_operations {
        response.cluster_authorized_operations = user.cluster_operations();
    }
    for topic in asked.unwrap_or_else(all) {
        let (name, id) = topic.fields();
        // A name can be null from version 12 on.
        let name = (id.is_nil() || version < 12).then(|| text(name));
        let failed = MetadataResponseTopic::default().with_name(name).with_topic_id(id);
        let found = describe_topic(cluster, &view, user, &topic, request.wants_topic_operations);
        let found = found.await.unwrap_or_else(|mut code| {
            let is_unknown = matches!(code, Code::UnknownTopicOrPartition | Code::UnknownTopicId);
            if is_unknown && view.status.is_minority {
                code = Code::LeaderNotAvailable;
            }
            failed.with_error_code(code.code())
        });
        response.topics.push(found);
    }
    response
}

/// Waits briefly for the elections in these topics. A client that is told no new leader backs off for longer.
async fn view_after_elections(
    cluster: &Cluster,
    port: &Port,
    topics: Option<&BTreeSet<TopicRef>>,
) -> View {
    let (began_at, mut view) = (Instant::now(), cluster.view_from(port).await);
    let is_asked = |log: &Log| {
        let is_among = |topics: &BTreeSet<_>, name: &str| {
            topics.contains(&TopicRef::Name(name.into()))
                || topics.contains(&TopicRef::Id(cluster.topic_id(name)))
        };
        partition_of(&log.name).is_some_and(|(name, _)| topics.is_none_or(|it| is_among(it, name)))
    };
    let is_electing = |view: &View, id: GroupId, log: &Log| {
        view.status.logs.get(&id).is_some_and(|it| it.leader.is_none())
            && !lacks_quorum(&view.status, id, log)
            && is_asked(log)
    };
    while began_at.elapsed() < cluster.client().with_distance(ELECTION_WAIT)
        && cluster.topology().logs.iter().any(|(id, log)| is_electing(&view, *id, log))
    {
        view = cluster.view_from(port).await;
    }
    view
}

/// Learns of the topics that are unknown, and creates those that do not exist if that is allowed.
async fn create_missing(
    cluster: &Cluster,
    options: &Options,
    user: &User,
    names: impl Iterator<Item = &str> + Clone,
    may_create: bool,
) {
    let mut missing = names.filter(|name| {
        check_topic(name).is_ok()
            && cluster.topic_id(name).is_nil()
            && user.on_topic(Operation::Describe, name)
    });
    if missing.clone().next().is_some() {
        cluster.refresh().await;
    }

    let planner = cluster.planner();
    let count = planner.default_partitions().unwrap_or(options.partitions.into());
    let is_allowed = |name: &&str| {
        user.check_topic(Operation::Create, name).is_ok()
            && check_vacant(cluster.client(), name, 0..count).is_ok()
    };
    while may_create
        && options.auto_create
        && let Some(name) = missing.find(is_allowed)
    {
        let created = async {
            let replicas = planner.new_replicas(None)?;
            let change = planner.create(name, count, replicas, &planner.new_settings())?;
            cluster.change(user, &change, false).await
        };
        if created.await.is_err() {
            // Another listener may have been first. Otherwise the client asks again.
            return cluster.refresh().await;
        }
    }
}

async fn describe_topic(
    cluster: &Cluster,
    view: &View,
    user: &User,
    topic: &TopicRef,
    wants_operations: bool,
) -> Result<MetadataResponseTopic, Code> {
    let name = cluster.resolve(topic).await?;
    user.check_topic(Operation::Describe, &name)?;
    check_topic(&name).map_err(|it| it.0)?;
    let mut topic = MetadataResponseTopic::default()
        .with_name(Some(text(&name)))
        .with_topic_id(cluster.topic_id(&name));
    for index in 0..cluster.logs_of(&name)?.len() as i32 {
        let (id, log) = cluster.find_log(&name, index).await?;
        let partition = describe_partition(view, cluster.node(), &cluster.topology(), (id, &log));
        topic.partitions.push(partition.with_partition_index(index));
    }
    if wants_operations {
        topic.topic_authorized_operations = user.topic_operations(&name);
    }
    Ok(topic)
}

pub(crate) async fn describe_cluster(
    cluster: &Cluster,
    user: &User,
    wants_operations: bool,
    is_for_brokers: bool,
) -> DescribeClusterResponse {
    let mut response = DescribeClusterResponse::default();
    if !is_for_brokers {
        return response
            .with_error_code(Code::MismatchedEndpointType.code())
            .with_error_message(Some(text("Ringwood has no separate controllers")));
    }
    if wants_operations {
        response.cluster_authorized_operations = user.cluster_operations();
    }
    let view = cluster.view_from(&user.port).await;
    let brokers = view.brokers.iter().map(|(node, (host, port))| {
        DescribeClusterBroker::default()
            .with_broker_id(broker_id(*node))
            .with_host(text(host))
            .with_port((*port).into())
            .with_rack(cluster.rack_of(*node).map(Into::into))
    });
    response
        .with_cluster_id(cluster_id(cluster))
        .with_controller_id(view.controller())
        .with_brokers(brokers.collect())
}

/// During an election, or if the leader has no listener, another broker stands in. It holds the
/// request until there is a leader, which is quicker than a client's retry.
pub(crate) fn describe_partition(
    view: &View,
    own: NodeId,
    topology: &Topology,
    (id, log): (GroupId, &Log),
) -> MetadataResponsePartition {
    let state = view.status.logs.get(&id);
    let leader = state.and_then(|it| it.leader);
    let replicas = log.listed_replicas(leader);
    let select = |is_wanted: &dyn Fn(NodeId) -> bool| {
        replicas.iter().copied().filter(|it| is_wanted(*it)).map(broker_id).collect()
    };
    let is_online = |node| is_up(&view.status, node);
    let epoch = epochs::leader_epoch(topology, log, state.map_or(0, |it| it.term));
    let partition = MetadataResponsePartition::default()
        .with_replica_nodes(select(&|_| true))
        .with_leader_epoch(epoch.unwrap_or(-1))
        .with_isr_nodes(select(&|node| is_in_sync(&view.status, id, log, node)))
        .with_offline_replicas(select(&|node| !is_online(node)));
    let is_listed = |node: &&NodeId| view.brokers.contains_key(node);
    let remote = replicas.iter().filter(is_listed).find(|it| view.status.defers_to(**it, log));
    if epoch.is_none() || remote.is_none() && is_online(own) && lacks_quorum(&view.status, id, log)
    {
        let error = Code::LeaderNotAvailable.code();
        return partition.with_error_code(error).with_leader_id(NO_BROKER);
    }
    let near = replicas.iter().chain(&log.holders);
    let near = near.filter(|it| is_online(**it));
    let broker = leader.iter().chain(remote).chain(near).find(is_listed);
    partition.with_leader_id(broker.map_or(view.controller(), |node| broker_id(*node)))
}
