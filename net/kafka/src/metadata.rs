//! Brokers, topics and leaders.
//!
//! Each listener publishes its address as the holder of a lease. Any listener serves any partition,
//! so a client with outdated metadata only pays an extra hop.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, FindCoordinatorResponse, MetadataResponse};
use ringwood_core::id::NodeId;
use ringwood_core::limits::NAME_SIZE_MAX;
use ringwood_net::client::admin::LogOptions;
use ringwood_net::client::lease::{LeaseError, LeaseInfo, LeaseRefusal, Owner};
use ringwood_net::client::{Client, ClusterStatus, LogStatus, ReplicaState};
use ringwood_net::security::Right;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::access::User;
use crate::group::COORDINATOR_LEASE;
use crate::wire::{Code, Error, code, status, text};
use crate::{Broker, RETRY_PAUSE};

const BROKER_LEASE_PREFIX: &str = "kafka/broker/";
/// A node that is down is left out at once. This only matters for one that restarts without a listener.
const BROKER_TTL: Duration = Duration::from_secs(15);
/// Without a catalog quorum, the last known state is used after this time.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
/// The cluster is surveyed at most this often, however many clients ask.
const SURVEY_INTERVAL: Duration = Duration::from_millis(20);
/// Leaves room for a dash and five digits.
const TOPIC_SIZE_MAX: usize = NAME_SIZE_MAX - 6;

#[derive(Default)]
pub(crate) struct Cache {
    view: Mutex<Option<Rc<View>>>,
    refresh_failed_at: Cell<Option<Instant>>,
}

struct View {
    started_at: Instant,
    status: ClusterStatus,
    leases: Vec<LeaseInfo>,
    /// The host and port of each listener whose node answers.
    brokers: BTreeMap<NodeId, (String, u16)>,
}

/// The advertised address of each node's listener.
pub async fn brokers(client: &Client) -> Result<BTreeMap<NodeId, String>, LeaseError> {
    Ok(registered(&client.leases().await?)
        .map(|(node, address)| (node, address.to_owned()))
        .collect())
}

fn registered(leases: &[LeaseInfo]) -> impl Iterator<Item = (NodeId, &str)> {
    leases.iter().filter_map(|it| {
        Some((
            NodeId(it.name.strip_prefix(BROKER_LEASE_PREFIX)?.parse().ok()?),
            it.holder.as_str(),
        ))
    })
}

/// `None` unless a client could connect to it.
pub(crate) fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let (host, port) = (host.trim_matches(['[', ']']), port.parse().ok()?);
    let is_wildcard = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    (!host.is_empty() && !is_wildcard && port != 0).then(|| (host.to_owned(), port))
}

fn broker_id(node: NodeId) -> BrokerId {
    BrokerId((node.0 % 1_000_000_000) as i32)
}

/// The log of a partition. An impossible one gets the empty name, which no log has.
pub(crate) fn log_name(topic: &str, partition: i32) -> String {
    if partition < 0 || topic.len() > NAME_SIZE_MAX {
        String::new()
    } else {
        format!("{topic}-{partition}")
    }
}

pub(crate) fn check_topic(name: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=TOPIC_SIZE_MAX).contains(&name.len())
        && name.bytes().all(is_plain)
        && !name.starts_with(['.', '-'])
    {
        return Ok(());
    }
    let rule = format!(
        "a topic name has 1 to {TOPIC_SIZE_MAX} letters, digits, '.', '_' or '-', and does not start with '.' or '-'"
    );
    Err(Error::new(Code::InvalidTopicException, rule))
}

impl Broker {
    /// Keeps this listener's address published.
    pub(crate) async fn register(&self) {
        let name = format!("{BROKER_LEASE_PREFIX}{}", self.node);
        loop {
            match self
                .client
                .acquire_unmanaged_lease(&name, &self.settings.advertised, BROKER_TTL)
                .await
            {
                Ok(_) => sleep(BROKER_TTL / 3).await,
                // This node had another address before its restart.
                Err(LeaseError::Refused(LeaseRefusal::Held(old))) => drop(
                    self.client
                        .release_lease(&name, Owner::Token(old.token))
                        .await,
                ),
                Err(_) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The logs of a topic, as far as their numbers are consecutive from 0.
    pub(crate) fn logs_of(&self, topic: &str) -> Vec<String> {
        (0..)
            .map(|partition| log_name(topic, partition))
            .take_while(|log| self.client.log_id(log).is_some())
            .collect()
    }

    /// Learns of the logs that other listeners have created, if one of these is unknown.
    pub(crate) async fn expect_logs<T>(&self, topics: &[(String, Vec<(i32, T)>)]) {
        let is_known = |topic, partition| self.client.log_id(&log_name(topic, partition)).is_some();
        if !topics
            .iter()
            .all(|(topic, partitions)| partitions.iter().all(|(index, _)| is_known(topic, *index)))
        {
            self.refresh().await;
        }
    }

    /// After a failure this pauses, so that requests are not delayed while the catalog has no quorum.
    pub(crate) async fn refresh(&self) {
        let failed_at = &self.metadata.refresh_failed_at;
        if failed_at
            .get()
            .is_none_or(|at| at.elapsed() > 5 * CATALOG_TIMEOUT)
        {
            let refreshed = timeout(CATALOG_TIMEOUT, self.client.refresh()).await;
            failed_at.set((refreshed != Ok(Ok(()))).then(Instant::now));
        }
    }

    /// A survey that began after this call did. Concurrent callers share one.
    async fn view(&self) -> Rc<View> {
        let asked_at = Instant::now();
        let mut cached = self.metadata.view.lock().await;
        match &*cached {
            Some(view) if view.started_at >= asked_at => return Rc::clone(view),
            Some(view) => sleep(SURVEY_INTERVAL.saturating_sub(view.started_at.elapsed())).await,
            None => {}
        }
        let started_at = Instant::now();
        let (status, leases) = tokio::join!(
            self.client.cluster_status(),
            timeout(CATALOG_TIMEOUT, self.client.leases())
        );
        let mut leases = leases
            .ok()
            .and_then(Result::ok)
            .or_else(|| Some(cached.as_ref()?.leases.clone()))
            .unwrap_or_default();
        leases.retain(|lease| {
            lease.name.starts_with(BROKER_LEASE_PREFIX) || lease.name == COORDINATOR_LEASE
        });
        let is_up = |id: NodeId| {
            status
                .nodes
                .iter()
                .any(|node| node.id == id && node.fault.is_none())
        };
        let brokers = registered(&leases)
            .filter(|(node, _)| is_up(*node))
            .chain([(self.node, &*self.settings.advertised)]);
        let brokers = brokers
            .filter_map(|(node, address)| Some((node, split_address(address)?)))
            .collect();
        Rc::clone(cached.insert(Rc::new(View {
            started_at,
            status,
            leases,
            brokers,
        })))
    }

    pub(crate) async fn metadata(
        &self,
        user: &User,
        topics: Option<Vec<String>>,
        may_create: bool,
    ) -> MetadataResponse {
        let asked: Option<BTreeSet<String>> = topics.map(BTreeSet::from_iter);
        let missing = || {
            asked.iter().flatten().filter(|name| {
                check_topic(name).is_ok() && self.client.log_id(&log_name(name, 0)).is_none()
            })
        };
        if missing().next().is_some() {
            self.refresh().await;
        }
        for name in missing().filter(|name| {
            may_create && self.settings.auto_create && user.on_topic(Right::Admin, name)
        }) {
            let logs = (0..self.settings.partitions).map(|index| log_name(name, index.into()));
            if self
                .client
                .on_behalf_of(&user.principal)
                .create_logs(logs, LogOptions::default())
                .await
                .is_err()
            {
                // Another listener may have been first. Otherwise the client asks again.
                self.refresh().await;
                break;
            }
        }
        let view = self.view().await;
        let all = || {
            view.status
                .logs
                .keys()
                .filter_map(|log| Some(log.strip_suffix("-0")?.to_owned()))
                .filter(|topic| user.sees_topic(topic))
                .collect()
        };
        let brokers = view.brokers.iter().map(|(node, (host, port))| {
            MetadataResponseBroker::default()
                .with_node_id(broker_id(*node))
                .with_host(text(host))
                .with_port((*port).into())
        });
        MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_cluster_id(Some(text(&format!("{:032x}", self.client.cluster().id.0))))
            .with_controller_id(broker_id(*view.brokers.keys().next().unwrap_or(&self.node)))
            .with_topics(
                asked
                    .unwrap_or_else(all)
                    .iter()
                    .map(|name| view.topic(name))
                    .collect(),
            )
    }

    pub(crate) async fn find_coordinator(&self, is_for_group: bool) -> FindCoordinatorResponse {
        let view = self.view().await;
        let holder = view
            .leases
            .iter()
            .find(|lease| lease.name == COORDINATOR_LEASE)
            .and_then(|it| it.holder.parse().ok());
        let found = match holder.and_then(|node| view.brokers.get_key_value(&NodeId(node))) {
            _ if !is_for_group => Err(Error::no_transactions()),
            found => found.ok_or(Code::CoordinatorNotAvailable.into()),
        };
        let mut response = FindCoordinatorResponse::default()
            .with_node_id(BrokerId(-1))
            .with_port(-1);
        (response.error_code, response.error_message) = status(&found);
        if let Ok((node, (host, port))) = found {
            (response.node_id, response.host, response.port) =
                (broker_id(*node), text(host), (*port).into());
        }
        response
    }
}

impl View {
    fn topic(&self, name: &str) -> MetadataResponseTopic {
        let logs = (0..).map_while(|index| {
            Some(self.partition(index, self.status.logs.get(&log_name(name, index))?))
        });
        let mut topic = MetadataResponseTopic::default()
            .with_name(Some(text(name)))
            .with_partitions(logs.collect());
        if topic.partitions.is_empty() {
            topic.error_code = code(
                &check_topic(name)
                    .map_err(|it| it.0)
                    .and(Err::<(), _>(Code::UnknownTopicOrPartition)),
            );
        }
        topic
    }

    /// During an election, or if the leader has no listener, another broker stands in. It holds the
    /// request until there is a leader, which is quicker than a client's retry.
    fn partition(&self, index: i32, log: &LogStatus) -> MetadataResponsePartition {
        let mut candidates = log
            .leader
            .iter()
            .chain(log.replicas.keys())
            .chain(self.brokers.keys());
        let leader = candidates
            .find(|node| self.brokers.contains_key(node))
            .expect("this listener is a broker");
        let select = |wanted: fn(&ReplicaState) -> bool| {
            log.replicas
                .iter()
                .filter(|(_, state)| wanted(state))
                .map(|(node, _)| broker_id(*node))
                .collect()
        };
        MetadataResponsePartition::default()
            .with_partition_index(index)
            .with_leader_id(broker_id(*leader))
            .with_replica_nodes(select(|_| true))
            .with_isr_nodes(select(|state| {
                matches!(state, ReplicaState::Leader | ReplicaState::Follower)
            }))
            .with_offline_replicas(select(|state| *state == ReplicaState::Absent))
    }
}
