//! What the listener knows of the cluster: its topology, its leaders, and the other listeners.
//!
//! Each listener publishes the address of each port as the holder of a lease. Leaders and leases are read in the
//! background, on demand, so that a node that does not answer delays no request for long.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::BrokerId;
use ringwood_core::catalog::Health;
use ringwood_core::catalog::access::KAFKA_LEASE_PREFIX;
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Log, Topology, topic_of};
use ringwood_net::client::lease::{LeaseError, LeaseInfo, LeaseRefusal, Owner};
use ringwood_net::client::{Client, LogStatus, ReplicaState};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::Cluster;
use crate::port::{DEFAULT, Port};
use crate::{CATALOG_TIMEOUT, RETRY_PAUSE};

pub(crate) const COORDINATOR_LEASE: &str = "kafka/coordinator";
pub(crate) const NO_BROKER: BrokerId = BrokerId(-1);
const BROKER_LEASE_PREFIX: &str = "kafka/broker/";
/// Followed by `NAME/ID`.
const PORT_LEASE_PREFIX: &str = "kafka/listener/";
/// A node that is down is left out at once. This only matters for one that restarts without a listener.
const BROKER_TTL: Duration = Duration::from_secs(15);
/// The cluster is surveyed at most this often, however many clients ask.
const SURVEY_INTERVAL: Duration = Duration::from_millis(20);
/// A result of this age is used if a newer one is slow to come.
const AGE_MAX: Duration = Duration::from_secs(2);
/// How long a request waits for the nodes' status, and for the leases, if it has a recent result.
const STATUS_WAIT: Duration = Duration::from_millis(100);
const LEASES_WAIT: Duration = Duration::from_millis(50);
/// A request for a partition that takes longer makes the listener check the partition's quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A node that is hidden for less may only have restarted.
const BROKEN_LINK_AFTER: Duration = Duration::from_secs(1);

/// The latest result of a query that all requests share.
struct Shared<T> {
    latest: watch::Sender<Option<Sample<T>>>,
    wanted: Notify,
}

struct Sample<T> {
    started_at: Instant,
    ended_at: Instant,
    value: Rc<T>,
}

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self { latest: watch::Sender::new(None), wanted: Notify::new() }
    }
}

impl<T> Shared<T> {
    async fn run(&self, query: impl AsyncFn(Option<Rc<T>>) -> Rc<T>) {
        let mut previous = None;
        loop {
            self.wanted.notified().await;
            let started_at = Instant::now();
            let value = query(previous).await;
            previous = Some(Rc::clone(&value));
            self.latest.send_replace(Some(Sample { started_at, ended_at: Instant::now(), value }));
            sleep(SURVEY_INTERVAL.saturating_sub(started_at.elapsed())).await;
        }
    }

    fn recent(&self) -> Option<Rc<T>> {
        let latest = self.latest.borrow();
        let sample = latest.as_ref().filter(|it| it.ended_at.elapsed() < AGE_MAX);
        sample.map(|it| Rc::clone(&it.value))
    }

    /// A result of a query that began after this call did, or after `wait` any recent one.
    async fn get(&self, wait: Duration) -> Rc<T> {
        let (asked_at, mut updates) = (Instant::now(), self.latest.subscribe());
        self.wanted.notify_one();
        let is_new =
            |it: &Option<Sample<T>>| it.as_ref().is_some_and(|it| it.started_at >= asked_at);
        let _ = timeout(wait, updates.wait_for(is_new)).await;
        loop {
            if let Some(value) = self.recent() {
                return value;
            }
            self.wanted.notify_one();
            let _ = updates.changed().await;
        }
    }
}

/// What the nodes have reported. Logs are found by id, because a name may have passed to a new log since.
#[derive(Default)]
pub(crate) struct Status {
    health: Health,
    /// The nodes that keep failing to answer this one, although others hear them: since when, and for how long.
    hidden: BTreeMap<NodeId, (Instant, Duration)>,
    /// This node cannot speak for the cluster.
    pub(crate) is_minority: bool,
    has_leaderless_log: bool,
    pub(crate) logs: BTreeMap<GroupId, LogStatus>,
}

impl Status {
    pub(super) fn has_majority(&self, nodes: &[NodeId]) -> bool {
        2 * nodes.iter().filter(|it| is_up(self, **it)).count() > nodes.len()
    }

    fn may_be_up(&self, node: NodeId) -> bool {
        self.is_minority
            || self.health.obstacles.is_empty()
            || is_up(self, node)
            || self.hidden.contains_key(&node)
    }

    /// Whether the log's leader seems to be behind a broken link.
    fn hides_leader(&self, id: GroupId, log: &Log) -> bool {
        let is_lost = |it| self.hidden.get(it).is_some_and(|it| it.1 >= BROKEN_LINK_AFTER);
        let is_unknown = self.logs.get(&id).is_some_and(|it| it.leader.is_none());
        is_unknown && log.voters.iter().any(is_lost)
    }

    /// If a broken link hides a partition's leader, a follower of the groups, which is at neither end of it.
    pub(crate) fn next_coordinator(
        &self,
        topology: &Topology,
        groups: GroupId,
        has_listener: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let mut partitions = topology.logs.iter().filter(|it| topic_of(&it.1.name).is_some());
        partitions.find(|(id, log)| self.hides_leader(**id, log))?;
        let log = topology.logs.get(&groups)?;
        let leader = self.logs.get(&groups)?.leader?;
        log.voters
            .iter()
            .copied()
            .find(|&it| it != leader && is_in_sync(self, groups, log, it) && has_listener(it))
    }

    /// Whether a node that this one cannot reach is likely to reach the log's leader.
    pub(crate) fn defers_to(&self, node: NodeId, log: &Log) -> bool {
        self.hidden.contains_key(&node)
            || self.is_minority && !is_up(self, node) && !self.has_majority(&log.voters)
    }
}

/// What the listeners have published.
#[derive(Default)]
struct Leases {
    coordinator: Option<NodeId>,
    /// By the name of the port.
    addresses: BTreeMap<String, BTreeMap<NodeId, String>>,
}

impl Leases {
    fn new(leases: Vec<LeaseInfo>) -> Self {
        let mut all = Self::default();
        for LeaseInfo { name, holder, .. } in leases {
            let default = name.strip_prefix(BROKER_LEASE_PREFIX).map(|node| (DEFAULT, node));
            let named = || name.strip_prefix(PORT_LEASE_PREFIX)?.split_once('/');
            if name == COORDINATOR_LEASE {
                all.coordinator = holder.parse().ok().map(NodeId);
            } else if let Some((port, node)) = default.or_else(named)
                && let Ok(node) = node.parse()
            {
                let addresses = all.addresses.entry(port.into()).or_default();
                addresses.insert(NodeId(node), holder);
            }
        }
        all
    }

    fn of(&self, port: &str) -> &BTreeMap<NodeId, String> {
        static NONE: BTreeMap<NodeId, String> = BTreeMap::new();
        self.addresses.get(port).unwrap_or(&NONE)
    }
}

#[derive(Default)]
pub(crate) struct Survey {
    status: Shared<Status>,
    leases: Shared<Leases>,
}

impl Survey {
    /// Starts a survey, and does not wait for it.
    pub(crate) fn refresh(&self) {
        self.status.wanted.notify_one();
        self.leases.wanted.notify_one();
    }

    pub(crate) async fn recent_status(&self) -> Rc<Status> {
        match self.status.recent() {
            Some(status) => status,
            None => self.status.get(STATUS_WAIT).await,
        }
    }

    /// Waits for a survey, and does not start one.
    pub(super) async fn next_status(&self) {
        let _ = self.status.latest.subscribe().changed().await;
    }

    pub(crate) fn has_run_since(&self, time: Instant) -> bool {
        self.status.latest.borrow().as_ref().is_some_and(|it| it.started_at >= time)
    }

    /// Whether this node was in a minority at the last survey, however old.
    pub(crate) fn was_minority(&self) -> bool {
        self.status.latest.borrow().as_ref().is_some_and(|it| it.value.is_minority)
    }

    /// A log's leader and term at the last survey, however old. If there was none, another survey starts.
    pub(crate) fn leader(&self, log: GroupId) -> Option<(NodeId, u64)> {
        let latest = self.status.latest.borrow();
        let state = latest.as_ref().and_then(|it| it.value.logs.get(&log));
        let leader = state.and_then(|it| Some((it.leader?, it.term)));
        if leader.is_none() {
            self.refresh();
        }
        leader
    }

    pub(crate) fn has_listener(&self, node: NodeId) -> bool {
        let latest = self.leases.latest.borrow();
        latest.as_ref().is_some_and(|it| it.value.of(DEFAULT).contains_key(&node))
    }

    /// Whether every listener had this port at the last survey. If not, that is checked again now and then.
    pub(crate) fn is_everywhere(&self, port: &str) -> bool {
        let has_all = |leases: &Leases| {
            let (all, named) = (leases.of(DEFAULT), leases.of(port));
            all.keys().all(|it| named.contains_key(it))
        };
        let is_everywhere = port == DEFAULT
            || self.leases.latest.borrow().as_ref().is_some_and(|it| has_all(&it.value));
        if !is_everywhere && self.leases.recent().is_none() {
            self.leases.wanted.notify_one();
        }
        is_everywhere
    }

    /// The coordinator's node at the last survey, however old.
    pub(crate) fn coordinator(&self) -> Option<NodeId> {
        self.leases.latest.borrow().as_ref()?.value.coordinator
    }

    /// The host and number of a node's default port at the last survey.
    pub(crate) fn address(&self, node: NodeId) -> Option<(String, u16)> {
        self.find_address(DEFAULT, |it| it == node)
    }

    /// The same for any port, and for the node that meets a condition.
    pub(crate) fn find_address(
        &self,
        port: &str,
        is_wanted: impl Fn(NodeId) -> bool,
    ) -> Option<(String, u16)> {
        let latest = self.leases.latest.borrow();
        let mut addresses = latest.as_ref()?.value.of(port).iter();
        split_address(addresses.find(|it| is_wanted(*it.0))?.1)
    }

    /// A log's term, from a survey that has started since this time if one ends soon enough.
    pub(crate) async fn term_since(&self, log: GroupId, time: Instant) -> u64 {
        let recent = self.status.recent().filter(|_| self.has_run_since(time));
        let status = match recent {
            Some(status) => status,
            None => self.status.get(STATUS_WAIT.saturating_sub(time.elapsed())).await,
        };
        status.logs.get(&log).map_or(0, |it| it.term)
    }
}

/// The cluster at one moment.
pub(crate) struct View {
    pub(crate) status: Rc<Status>,
    /// The host and port of each listener whose node may be up, for one port. It has at least this one.
    pub(crate) brokers: BTreeMap<NodeId, (String, u16)>,
    pub(crate) coordinator: Option<NodeId>,
    /// The coordinator runs, but its node lacks the port.
    pub(crate) needs_stand_in: bool,
}

impl View {
    fn new(own: NodeId, port: &Port, status: Rc<Status>, leases: &Leases) -> Self {
        let brokers: BTreeMap<_, _> = leases
            .of(&port.name)
            .iter()
            .filter(|(node, _)| status.may_be_up(**node))
            .chain([(&own, &port.advertised())])
            .filter_map(|(node, address)| Some((*node, split_address(address)?)))
            .collect();
        let lacks_port = |it: NodeId| {
            is_up(&status, it) && leases.of(DEFAULT).contains_key(&it) && !brokers.contains_key(&it)
        };
        Self {
            needs_stand_in: leases.coordinator.is_some_and(lacks_port),
            coordinator: leases.coordinator,
            status,
            brokers,
        }
    }

    /// The broker to which clients send their requests for the coordinator.
    pub(crate) fn coordinator(&self) -> Option<(&NodeId, &(String, u16))> {
        match self.needs_stand_in {
            true => self.brokers.first_key_value(),
            false => self.brokers.get_key_value(&self.coordinator?),
        }
    }

    /// Any listener can administer the cluster.
    pub(crate) fn controller(&self) -> BrokerId {
        self.brokers
            .keys()
            .min_by_key(|node| !is_up(&self.status, **node))
            .map_or(NO_BROKER, |node| broker_id(*node))
    }
}

/// The advertised address of each node's listener.
pub async fn brokers(client: &Client) -> Result<BTreeMap<NodeId, String>, LeaseError> {
    let leases = client.leases_with_prefix(BROKER_LEASE_PREFIX).await?;
    Ok(Leases::new(leases).of(DEFAULT).clone())
}

/// `None` unless a client could connect to it.
pub(crate) fn split_address(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let (host, port) = (host.trim_matches(['[', ']']), port.parse().ok()?);
    let is_wildcard = host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    (!host.is_empty() && !is_wildcard && port != 0).then(|| (host.to_owned(), port))
}

/// A node's id as a Kafka broker.
#[must_use]
pub fn broker_number(node: NodeId) -> i32 {
    (node.0 % 1_000_000_000) as i32
}

pub(crate) fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(broker_number(node))
}

pub(crate) fn is_up(status: &Status, id: NodeId) -> bool {
    status.health.is_up(id)
}

/// A replica that has not reported yet belongs to a new log, and counts as in sync. One that is being
/// removed stays in sync until it has left, and so does one that stands in an election.
pub(crate) fn is_in_sync(status: &Status, id: GroupId, log: &Log, node: NodeId) -> bool {
    let state = status.logs.get(&id);
    let is_electing = state.is_some_and(|it| it.leader.is_none());
    let state = state.and_then(|it| it.replicas.get(&node));
    is_up(status, node)
        && state.map_or(log.voters.contains(&node), |it| {
            matches!(it, ReplicaState::Leader | ReplicaState::Follower)
                || is_electing && *it == ReplicaState::Candidate
        })
}

/// Whether the log has no leader, and too few usable voters to elect one.
pub(crate) fn lacks_quorum(status: &Status, id: GroupId, log: &Log) -> bool {
    let is_leaderless = status.logs.get(&id).is_some_and(|it| it.leader.is_none());
    is_leaderless && status.health.tolerance(id, &log.voters).is_none()
}

impl Cluster {
    /// Keeps a port's address published.
    pub(crate) async fn register(&self, port: &Port) {
        let (client, address) = (&self.client, &port.advertised());
        let name = match &*port.name {
            DEFAULT => format!("{BROKER_LEASE_PREFIX}{}", self.node()),
            name => format!("{PORT_LEASE_PREFIX}{name}/{}", self.node()),
        };
        loop {
            match client.acquire_unmanaged_lease(&name, address, BROKER_TTL).await {
                Ok(_) => {
                    // Once this node is cut off, it can no longer learn the others' addresses.
                    self.survey.leases.wanted.notify_one();
                    sleep(BROKER_TTL / 3).await;
                }
                // This node had another address before its restart.
                Err(LeaseError::Refused(LeaseRefusal::Held(old))) => {
                    drop(client.release_lease(&name, Owner::Token(old.token)).await);
                }
                Err(_) => self.survey.refresh(),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Runs the queries that [`view`](Self::view) asks for.
    pub(crate) async fn run_surveys(&self) {
        let status = async |previous: Option<Rc<Status>>| {
            let began_at = Instant::now();
            let (found, mut status) = (self.client.cluster_status().await, Status::default());
            status.logs = found.logs.into_values().map(|it| (it.id, it)).collect();
            status.has_leaderless_log = status.logs.values().any(|it| it.leader.is_none());
            status.health = found.health;
            for &node in status.health.down.intersection(&status.health.gossiping) {
                if previous.as_ref().is_none_or(|old| !is_up(old, node)) {
                    let old = previous.as_ref().and_then(|old| old.hidden.get(&node));
                    let since = old.map_or(began_at, |it| it.0);
                    status.hidden.insert(node, (since, since.elapsed()));
                }
            }
            // A node that does not answer itself in time is only busy.
            status.is_minority =
                is_up(&status, self.node()) && self.topology().is_minority(|it| is_up(&status, it));
            Rc::new(status)
        };
        // Without a catalog quorum, the last known leases stay in use.
        let leases = async |previous: Option<_>| {
            let leases = self.client.leases_with_prefix(KAFKA_LEASE_PREFIX);
            match self.within(CATALOG_TIMEOUT, leases).await {
                Some(Ok(leases)) => Rc::new(Leases::new(leases)),
                _ => previous.unwrap_or_default(),
            }
        };
        tokio::join!(self.survey.status.run(status), self.survey.leases.run(leases));
    }

    pub(crate) async fn view(&self) -> View {
        self.view_from(&self.shared.default_port).await
    }

    /// The cluster as a client of this port sees it.
    pub(crate) async fn view_from(&self, port: &Port) -> View {
        let Survey { status, leases } = &self.survey;
        let (status, leases) = tokio::join!(status.get(STATUS_WAIT), leases.get(LEASES_WAIT));
        View::new(self.node(), port, status, &leases)
    }

    /// A view that may be [`AGE_MAX`] old.
    pub(crate) async fn recent_view(&self, port: &Port) -> View {
        match (self.survey.status.recent(), self.survey.leases.recent()) {
            (Some(status), Some(leases)) => View::new(self.node(), port, status, &leases),
            _ => self.view_from(port).await,
        }
    }

    /// Whether a recent survey found no way to a leader of the log. If so, another one is started.
    pub(crate) fn is_leaderless(&self, log: &str) -> bool {
        let latest = self.survey.status.latest.borrow();
        if !latest.as_ref().is_some_and(|it| it.value.has_leaderless_log) {
            return false;
        }
        drop(latest);
        // A survey that this node did not answer itself says nothing about the others.
        let status = self.survey.status.recent().filter(|it| is_up(it, self.node()));
        let is_leaderless = status.is_some_and(|status| {
            let (group, topology) = (self.client.log_id(log), self.topology());
            let log = group.and_then(|group| topology.logs.get_key_value(&group));
            log.is_some_and(|(id, log)| {
                lacks_quorum(&status, *id, log) || status.hides_leader(*id, log)
            })
        });
        if is_leaderless {
            self.survey.status.wanted.notify_one();
        }
        is_leaderless
    }

    /// Waits for a request to a log, but gives up once a survey finds no way to a leader.
    pub(crate) async fn unless_leaderless<T>(
        &self,
        log: &str,
        request: impl Future<Output = T> + Unpin,
    ) -> Option<T> {
        let leaderless = async {
            while !self.is_leaderless(log) {
                sleep(QUORUM_CHECK_INTERVAL).await;
                Box::pin(self.survey.status.get(STATUS_WAIT)).await;
            }
        };
        tokio::select! {
            biased;
            result = request => Some(result),
            () = leaderless => None,
        }
    }
}

#[cfg(test)]
mod tests;
