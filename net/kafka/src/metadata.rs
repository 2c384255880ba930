//! Tells clients about brokers, topics and leaders. Any listener serves any partition, so a client
//! with outdated metadata only pays an extra hop.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterResponse, FindCoordinatorResponse, MetadataResponse,
};
use kafka_protocol::protocol::StrBytes;
use ringwood_core::id::NodeId;
use ringwood_core::topology::{KAFKA_GROUPS_LOG, Level, Log, Topology};
use ringwood_net::client::admin::LogOptions;
use tokio::time::timeout;

use crate::access::{Operation, User};
use crate::names::{check_topic, check_vacant, log_name, partition_of};
use crate::port::{DEFAULT, Port};
use crate::survey::{View, broker_id, is_in_sync, is_up, lacks_quorum};
use crate::wire::request::{Metadata, TopicRef};
use crate::wire::{Code, Error, status, text};
use crate::{Broker, CATALOG_TIMEOUT, epochs};

/// How long FindCoordinator waits for a new coordinator. librdkafka may not ask again for a second.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);
const NO_BROKER: BrokerId = BrokerId(-1);
const ELECTION_WAIT: Duration = Duration::from_millis(150);

impl Broker {
    fn cluster_id(&self) -> StrBytes {
        format!("{:032x}", self.cluster.0).into()
    }

    pub(crate) async fn metadata(
        &self,
        user: &User,
        version: i16,
        request: Metadata,
    ) -> MetadataResponse {
        let asked: Option<BTreeSet<TopicRef>> = request.topics.map(BTreeSet::from_iter);
        let names = asked.iter().flatten().map(|topic| topic.fields().0);
        self.create_missing(user, names, request.may_create).await;
        let view = self.view_after_elections(&user.port, asked.as_ref()).await;
        let all = || {
            let logs = self.client.cluster().logs.into_iter();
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
                .with_rack(self.rack_of(*node).map(Into::into))
        });
        let mut response = MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_cluster_id(Some(self.cluster_id()))
            .with_controller_id(view.controller());
        if request.wants_cluster_operations {
            response.cluster_authorized_operations = user.cluster_operations();
        }
        for topic in asked.unwrap_or_else(all) {
            let (name, id) = topic.fields();
            // A name can be null from version 12 on.
            let name = (id.is_nil() || version < 12).then(|| text(name));
            let failed = MetadataResponseTopic::default()
                .with_name(name)
                .with_topic_id(id);
            let found = self.describe_topic(&view, user, &topic, request.wants_topic_operations);
            let found = found
                .await
                .unwrap_or_else(|code| failed.with_error_code(code.code()));
            response.topics.push(found);
        }
        response
    }

    /// Waits briefly for the elections in these topics. A client that is told no new leader backs off for longer.
    async fn view_after_elections(&self, port: &Port, topics: Option<&BTreeSet<TopicRef>>) -> View {
        let (began_at, mut view) = (Instant::now(), self.view_from(port).await);
        let is_asked = |log: &Log| {
            let is_among = |topics: &BTreeSet<_>, name: &str| {
                topics.contains(&TopicRef::Name(name.into()))
                    || topics.contains(&TopicRef::Id(self.topic_id(name)))
            };
            partition_of(&log.name)
                .is_some_and(|(name, _)| topics.is_none_or(|it| is_among(it, name)))
        };
        let is_electing = |view: &View, log: &Log| {
            (view.status.logs.get(&log.name)).is_some_and(|it| it.leader.is_none())
                && !lacks_quorum(&view.status, log)
                && is_asked(log)
        };
        while began_at.elapsed() < ELECTION_WAIT
            && (self.topology().logs.values()).any(|log| is_electing(&view, log))
        {
            view = self.view_from(port).await;
        }
        view
    }

    /// Learns of the topics that are unknown, and creates those that do not exist if that is allowed.
    async fn create_missing(
        &self,
        user: &User,
        names: impl Iterator<Item = &str> + Clone,
        may_create: bool,
    ) {
        let mut missing = names.filter(|name| {
            check_topic(name).is_ok()
                && self.topic_id(name).is_nil()
                && user.on_topic(Operation::Describe, name)
        });
        if missing.clone().next().is_some() {
            self.refresh().await;
        }
        let client = user.client(&self.client);
        let partitions = 0..self.settings.partitions.into();
        let is_allowed = |name: &&str| {
            user.check_topic(Operation::Create, name).is_ok()
                && check_vacant(&client, name, partitions.clone()).is_ok()
        };
        while may_create
            && self.settings.auto_create
            && let Some(name) = missing.find(is_allowed)
        {
            let logs = partitions.clone().map(|index| log_name(name, index));
            if client
                .create_logs(logs, LogOptions::default())
                .await
                .is_err()
            {
                // Another listener may have been first. Otherwise the client asks again.
                return self.refresh().await;
            }
        }
    }

    async fn describe_topic(
        &self,
        view: &View,
        user: &User,
        topic: &TopicRef,
        wants_operations: bool,
    ) -> Result<MetadataResponseTopic, Code> {
        let name = self.resolve(topic).await?;
        user.check_topic(Operation::Describe, &name)?;
        check_topic(&name).map_err(|it| it.0)?;
        let mut topic = MetadataResponseTopic::default()
            .with_name(Some(text(&name)))
            .with_topic_id(self.topic_id(&name));
        for index in 0..self.logs_of(&name)?.len() as i32 {
            let log = self.partition(&name, index).await?;
            let partition = view.partition(self.node, &self.topology(), &log);
            topic.partitions.push(partition.with_partition_index(index));
        }
        if wants_operations {
            topic.topic_authorized_operations = user.topic_operations(&name);
        }
        Ok(topic)
    }

    pub(crate) async fn describe_cluster(
        &self,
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
        let view = self.view_from(&user.port).await;
        let brokers = view.brokers.iter().map(|(node, (host, port))| {
            DescribeClusterBroker::default()
                .with_broker_id(broker_id(*node))
                .with_host(text(host))
                .with_port((*port).into())
                .with_rack(self.rack_of(*node).map(Into::into))
        });
        response
            .with_cluster_id(self.cluster_id())
            .with_controller_id(view.controller())
            .with_brokers(brokers.collect())
    }

    /// Waits a while for a coordinator that is not about to be replaced. librdkafka reports an error to its
    /// program if the coordinator has moved before it fetches the first offsets.
    async fn await_coordinator(&self, port: &Port) -> View {
        let follows_leader = self.topology().level >= Level::V3;
        if follows_leader && self.client.log_id(KAFKA_GROUPS_LOG).is_none() {
            let create = (self.client).create_logs([KAFKA_GROUPS_LOG], LogOptions::default());
            let _ = timeout(CATALOG_TIMEOUT, create).await;
            self.refresh().await;
        }
        let start = Instant::now();
        loop {
            let view = self.view_from(port).await;
            let leader = (view.status.logs.get(KAFKA_GROUPS_LOG)).and_then(|it| it.leader);
            let stays = |it| leader == view.coordinator || !view.brokers.contains_key(&it);
            let is_settled = !follows_leader || leader.is_some_and(stays);
            if is_settled && view.coordinator().is_some() || start.elapsed() > SUCCESSOR_WAIT {
                return view;
            }
        }
    }

    pub(crate) async fn find_coordinator(
        &self,
        peer: IpAddr,
        user: &User,
        version: i16,
        kind: i8,
        keys: Vec<String>,
    ) -> FindCoordinatorResponse {
        let port = &*user.port;
        let is_served = match kind {
            0 => Ok(()),
            1 => self.check_transactions_enabled(peer),
            _ => Err(Error::new(
                Code::InvalidRequest,
                "only groups and transactions have a coordinator",
            )),
        };
        let view = match is_served {
            Ok(()) => self.await_coordinator(port).await,
            Err(_) => self.view_from(port).await,
        };
        let (found, name) = (view.coordinator(), &port.name);
        let is_running = (view.coordinator)
            .is_some_and(|it| is_up(&view.status, it) && self.survey.has_listener(it));
        if found.is_none() && is_running && name != DEFAULT {
            let cause =
                format!("the coordinator's node has no listener '{name}'; give it to all nodes");
            self.report(peer, &cause);
        }
        let found = is_served.and(found.ok_or(Code::CoordinatorNotAvailable.into()));
        let answer = |key: &String| {
            let allowed = match kind {
                0 if !user.has_grants() => user.check_group(Operation::Describe, key),
                1 if !user.has_grants() => user.check_transactional_id(Operation::Describe, key),
                _ => Ok(()),
            };
            let found = allowed.map_err(Error::from).and(found.clone());
            let mut it = Coordinator::default().with_node_id(NO_BROKER).with_port(-1);
            (it.error_code, it.error_message) = status(&found);
            if let Ok((node, (host, port))) = found {
                (it.node_id, it.host, it.port) = (broker_id(*node), text(host), (*port).into());
            }
            it.with_key(text(key))
        };
        let response = FindCoordinatorResponse::default();
        if version >= 4 {
            return response.with_coordinators(keys.iter().map(answer).collect());
        }
        let it = answer(&keys[0]);
        response
            .with_error_code(it.error_code)
            .with_error_message(it.error_message)
            .with_node_id(it.node_id)
            .with_host(it.host)
            .with_port(it.port)
    }
}

impl View {
    fn coordinator(&self) -> Option<(&NodeId, &(String, u16))> {
        self.brokers.get_key_value(&self.coordinator?)
    }

    /// Any listener can administer the cluster.
    fn controller(&self) -> BrokerId {
        self.brokers
            .keys()
            .next()
            .map_or(NO_BROKER, |node| broker_id(*node))
    }

    /// During an election, or if the leader has no listener, another broker stands in. It holds the
    /// request until there is a leader, which is quicker than a client's retry.
    pub(crate) fn partition(
        &self,
        own: NodeId,
        topology: &Topology,
        log: &Log,
    ) -> MetadataResponsePartition {
        let state = self.status.logs.get(&log.name);
        let leader = state.and_then(|it| it.leader);
        let replicas = log.listed_replicas(leader);
        let select = |is_wanted: &dyn Fn(NodeId) -> bool| {
            replicas
                .iter()
                .copied()
                .filter(|it| is_wanted(*it))
                .map(broker_id)
                .collect()
        };
        let is_online = |node| is_up(&self.status, node);
        let epoch = epochs::leader_epoch(topology, log, state.map_or(0, |it| it.term));
        let partition = MetadataResponsePartition::default()
            .with_replica_nodes(select(&|_| true))
            .with_leader_epoch(epoch.unwrap_or(-1))
            .with_isr_nodes(select(&|node| is_in_sync(&self.status, log, node)))
            .with_offline_replicas(select(&|node| !is_online(node)));
        if epoch.is_none() || is_online(own) && lacks_quorum(&self.status, log) {
            let error = Code::LeaderNotAvailable.code();
            return partition.with_error_code(error).with_leader_id(NO_BROKER);
        }
        let mut candidates = leader.iter().chain(&replicas).chain(&log.holders);
        let broker = candidates.find(|node| self.brokers.contains_key(node));
        partition.with_leader_id(broker.map_or(self.controller(), |node| broker_id(*node)))
    }
}
