//! The client's addresses and connections, and the cluster metadata from their handshakes.
//!
//! Each address has a connection state (closed, opening or open) and a backoff. A node may have several
//! addresses, such as a configured and an advertised one, and any of them may be used. A client that speaks
//! wire version 2 has one connection for each shard that it uses.

mod choice;
mod greeting;
mod identity;
mod metadata;

use std::collections::BTreeMap;

pub(super) use greeting::read_refused;
pub use greeting::{Cluster, LinkFault, LogInfo, NodeInfo};
use greeting::{read_welcome, wrong_cluster};

use super::effects::{Effect, Effects};
use super::retry::{Jitter, backoff};
use super::rpc::Rpc;
use crate::frame::assembler::TagPolicy;

use crate::frame::extension::Addresses;
use crate::frame::extension::Settings;
use crate::frame::greeting::{Hello, Welcome};
use crate::frame::header::ClusterTag;
use crate::frame::version;
use crate::frame::{Kind, Lane};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId, ShardId};
use crate::placement::Placement;

/// The most addresses kept, both configured and learned from welcomes.
pub const ADDRESS_COUNT_MAX: usize = 256;

/// Time allowed for each step from dialling to the welcome.
const GREETING_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// A connection that stayed open for this long resets the reconnect backoff.
const STABLE_AFTER: Nanos = Nanos::from_millis(1_000);

/// A connection with outstanding requests is closed after this long without progress. It exceeds the longest
/// wait of a fetch and the longest election timeout.
pub(super) const SILENCE_MAX: Nanos = Nanos::from_millis(5_000);

#[derive(Debug)]
enum State {
    /// No connection; not dialled before `retry_at`.
    Closed {
        retry_at: Nanos,
    },
    /// Connecting, or waiting for the welcome. `greeted` is set once the hello is sent.
    Opening {
        connection: ConnectionId,
        deadline: Nanos,
        greeted: bool,
    },
    Open {
        connection: ConnectionId,
        since: Nanos,
    },
}

#[derive(Debug)]
struct Endpoint {
    address: String,
    /// The node found or expected there.
    node: Option<NodeId>,
    shard: ShardId,
    state: State,
    /// What the node sent ahead of its welcome on the current connection.
    settings: Option<Settings>,
    /// Its welcome, until the cluster is chosen.
    held: Option<Box<choice::HeldWelcome>>,
    /// The catalog revision of the last welcome that was accepted.
    revision: u64,
    /// The node there has this cluster's id, but another history.
    has_other_history: bool,
    /// The cluster identity that the node has named on the current connection, or 0.
    identity: u64,
    has_had_identity: bool,
    /// Why the last connection ended or failed to open.
    fault: Option<LinkFault>,
    /// When the current series of failures began.
    failing_since: Option<Nanos>,
}

impl Endpoint {
    fn new(address: String, node: Option<NodeId>, shard: ShardId) -> Self {
        Self {
            address,
            node,
            state: State::Closed { retry_at: Nanos(0) },
            shard,
            settings: None,
            held: None,
            revision: 0,
            has_other_history: false,
            identity: 0,
            has_had_identity: false,
            fault: None,
            failing_since: None,
        }
    }

    fn leads_to(&self, node: NodeId, shard: ShardId) -> bool {
        self.node == Some(node) && self.shard == shard
    }

    /// Whether it is an address of the node, or a given address that has never answered. With port
    /// forwarding, the latter may be the only way to the node.
    fn may_lead_to(&self, node: NodeId) -> bool {
        self.node.is_none() || self.leads_to(node, ShardId(0))
    }

    fn connection(&self) -> Option<ConnectionId> {
        match self.state {
            State::Closed { .. } => None,
            State::Opening { connection, .. } | State::Open { connection, .. } => Some(connection),
        }
    }

    fn is_greeted(&self) -> bool {
        matches!(self.state, State::Opening { greeted: true, .. })
    }

    fn open(&self) -> Option<ConnectionId> {
        match self.state {
            State::Open { connection, .. } => Some(connection),
            State::Closed { .. } | State::Opening { .. } => None,
        }
    }
}

/// All addresses and connections of a client.
#[derive(Debug)]
pub(super) struct Session {
    endpoints: Vec<Endpoint>,
    cluster: Option<Cluster>,
    placement: Placement,
    /// The latest settings of each node.
    settings: BTreeMap<NodeId, Settings>,
    freshness: metadata::Freshness,
    choice: choice::Choice,
    pub(super) identity: identity::ClusterIdentity,
    /// The node for fetches that any replica may serve.
    pub(super) preferred: Option<NodeId>,
    next_connection: u64,
    jitter: Jitter,
}

impl Session {
    /// # Panics
    ///
    /// If there is no address, or more than `ADDRESS_COUNT_MAX`.
    pub(super) fn new(addresses: Vec<String>, timeout: Nanos, jitter: Jitter) -> Self {
        assert!(!addresses.is_empty(), "a client needs an address");
        assert!(addresses.len() <= ADDRESS_COUNT_MAX);
        let mut endpoints: Vec<Endpoint> = Vec::with_capacity(addresses.len());
        for address in addresses {
            if endpoints.iter().all(|endpoint| endpoint.address != address) {
                endpoints.push(Endpoint::new(address, None, ShardId(0)));
            }
        }
        Self {
            endpoints,
            cluster: None,
            placement: Placement::SINGLE,
            settings: BTreeMap::new(),
            freshness: metadata::Freshness::default(),
            choice: choice::Choice::new(timeout),
            identity: identity::ClusterIdentity::default(),
            preferred: None,
            next_connection: 1,
            jitter,
        }
    }

    pub(super) fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    pub(super) fn settings(&self) -> &BTreeMap<NodeId, Settings> {
        &self.settings
    }

    pub(super) fn shard_of(&self, group: GroupId) -> ShardId {
        self.placement.shard_of(group)
    }

    /// The cluster tag policy for a new connection.
    pub(super) fn tag_policy(&self) -> TagPolicy {
        match &self.cluster {
            Some(cluster) => TagPolicy::Exact(ClusterTag::of(cluster.id)),
            None => TagPolicy::Learn,
        }
    }

    pub(super) fn address(&self, endpoint: usize) -> &str {
        &self.endpoints[endpoint].address
    }

    // ---- lookup

    fn by_connection(&self, connection: ConnectionId) -> Option<usize> {
        let found = |endpoint: &Endpoint| endpoint.connection() == Some(connection);
        self.endpoints.iter().position(found)
    }

    /// Whether the connection is open or opening.
    pub(super) fn has(&self, connection: ConnectionId) -> bool {
        self.by_connection(connection).is_some()
    }

    /// The node at the other end of an open connection.
    pub(super) fn node_of(&self, connection: ConnectionId) -> Option<NodeId> {
        let endpoint = &self.endpoints[self.by_connection(connection)?];
        endpoint.open().and(endpoint.node)
    }

    /// An open connection to a shard of a node.
    pub(super) fn open(&self, node: NodeId, shard: ShardId) -> Option<ConnectionId> {
        let mut there = self.endpoints.iter().filter(|endpoint| endpoint.leads_to(node, shard));
        there.find_map(Endpoint::open)
    }

    pub(super) fn open_endpoint(&self, endpoint: usize) -> Option<ConnectionId> {
        self.endpoints[endpoint].open()
    }

    /// All open connections, one for each member; to `shard` if possible, since another must forward.
    pub(super) fn all_open(&self, shard: ShardId) -> Vec<ConnectionId> {
        let mut nodes: Vec<NodeId> = self
            .endpoints
            .iter()
            .filter(|endpoint| !self.is_removed(endpoint))
            .filter_map(|p| p.open().and(p.node))
            .collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
            .into_iter()
            .filter_map(|node| {
                self.open(node, shard).or_else(|| {
                    self.endpoints
                        .iter()
                        .filter(|endpoint| endpoint.node == Some(node))
                        .find_map(Endpoint::open)
                })
            })
            .collect()
    }

    pub(super) fn has_open(&self) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.open().is_some())
    }

    /// The known nodes, in the order of the cluster's list.
    pub(super) fn nodes(&self) -> &[NodeInfo] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.nodes)
    }

    /// Why the endpoint has no connection, if its last dial failed and none is under way.
    pub(super) fn endpoint_fault(&self, endpoint: usize) -> Option<LinkFault> {
        match &self.endpoints[endpoint].state {
            State::Closed { .. } => self.endpoints[endpoint].fault.clone(),
            State::Opening { .. } | State::Open { .. } => None,
        }
    }

    /// The last fault of each address that was tried and has no open connection.
    pub(super) fn faults(&self) -> Vec<(String, LinkFault)> {
        let closed = self.endpoints.iter().filter(|endpoint| endpoint.open().is_none());
        let faults = closed.filter_map(|p| Some((p.address.clone(), p.fault.clone()?)));
        faults.collect()
    }

    pub(super) fn endpoint_count(&self) -> usize {
        self.endpoints.len()
    }

    /// The targets of a survey: every node once, or the configured addresses while no node is known.
    pub(super) fn survey_targets(&self) -> Vec<(usize, Option<NodeId>, String)> {
        let Some(cluster) = &self.cluster else {
            return (0..self.endpoints.len()).map(|at| (at, None, String::new())).collect();
        };
        let endpoints = cluster.nodes.iter().filter_map(|node| {
            let at = self.best_endpoint(node.id, ShardId(0))?;
            Some((at, Some(node.id), node.name.clone()))
        });
        endpoints.collect()
    }

    /// The address to use for a node: one with a connection, else the one to be dialled next.
    pub(super) fn best_endpoint(&self, node: NodeId, shard: ShardId) -> Option<usize> {
        let key = |at: usize| match self.endpoints[at].state {
            State::Open { .. } => (0, Nanos(0)),
            State::Opening { .. } => (1, Nanos(0)),
            State::Closed { retry_at } => (2, retry_at),
        };
        let there =
            (0..self.endpoints.len()).filter(|at| self.endpoints[*at].leads_to(node, shard));
        there.min_by_key(|at| key(*at))
    }

    // ---- dialling

    /// Dials a shard of a node, unless it is connected or in backoff.
    pub(super) fn want(&mut self, now: Nanos, node: NodeId, shard: ShardId, effects: &mut Effects) {
        for at in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[at];
            if endpoint.leads_to(node, ShardId(0))
                && !self.has_endpoint(&endpoint.address, node, shard)
            {
                // The address that is known to work is dialled first.
                let retry_at = Nanos(endpoint.open().is_none().into());
                let endpoint = Endpoint::new(endpoint.address.clone(), Some(node), shard);
                self.endpoints.push(Endpoint { state: State::Closed { retry_at }, ..endpoint });
            }
        }
        let Some(best) = self.best_endpoint(node, shard) else {
            return;
        };
        let has_failed = self.endpoints[best].fault.is_some();
        for at in 0..self.endpoints.len() {
            if at == best || has_failed && self.endpoints[at].node.is_none() {
                self.dial_endpoint(now, at, effects);
            }
        }
    }

    /// Dials every address that may lead to a node, unless the node is connected.
    pub(super) fn search(&mut self, now: Nanos, node: NodeId, effects: &mut Effects) {
        for at in 0..self.endpoints.len() {
            if self.endpoints[at].may_lead_to(node) && self.open(node, ShardId(0)).is_none() {
                self.dial_endpoint(now, at, effects);
            }
        }
    }

    /// Whether a dial that may lead to a node is in progress.
    pub(super) fn is_searching(&self, node: NodeId) -> bool {
        self.endpoints.iter().any(|endpoint| {
            endpoint.may_lead_to(node) && matches!(endpoint.state, State::Opening { .. })
        })
    }

    fn has_endpoint(&self, address: &str, node: NodeId, shard: ShardId) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.leads_to(node, shard) && endpoint.address == address)
    }

    /// Dials every address that is not connected or in backoff.
    pub(super) fn dial_all(&mut self, now: Nanos, effects: &mut Effects) {
        for endpoint in 0..self.endpoints.len() {
            self.dial_endpoint(now, endpoint, effects);
        }
    }

    pub(super) fn dial_endpoint(&mut self, now: Nanos, endpoint: usize, effects: &mut Effects) {
        let endpoint = &mut self.endpoints[endpoint];
        let State::Closed { retry_at } = endpoint.state else {
            return;
        };
        if retry_at > now {
            return;
        }
        let connection = ConnectionId(self.next_connection);
        self.next_connection += 1;
        endpoint.state =
            State::Opening { connection, deadline: now.after(GREETING_TIMEOUT), greeted: false };
        effects.push(Effect::Connect { connection, address: endpoint.address.clone() });
    }

    /// Sends the hello on a connection that has just opened.
    pub(super) fn on_connected(
        &mut self,
        connection: ConnectionId,
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) {
        let Some(at) = self.by_connection(connection) else {
            return;
        };
        if let State::Opening { greeted, .. } = &mut self.endpoints[at].state
            && !*greeted
        {
            *greeted = true;
            let cluster = self.cluster.as_ref().map_or(0, |cluster| cluster.id.0);
            let hello = Hello {
                cluster: cluster.to_le_bytes(),
                lane: Lane::Client.code(),
                version_min: version::CURRENT,
                version_max: version::CURRENT,
                shard: self.endpoints[at].shard.0,
                ..Hello::default()
            };
            rpc.send(connection, &hello, effects);
        }
    }

    /// Restarts the wait for a welcome. Returns the connection's endpoint.
    pub(super) fn on_progress(&mut self, at: Nanos, connection: ConnectionId) -> Option<usize> {
        let endpoint = self.by_connection(connection)?;
        if let State::Opening { deadline, .. } = &mut self.endpoints[endpoint].state {
            *deadline = at.after(GREETING_TIMEOUT).max(*deadline);
        }
        Some(endpoint)
    }

    /// A connection is gone. Returns whether it was known.
    pub(super) fn on_closed(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        fault: LinkFault,
    ) -> bool {
        let Some(at) = self.by_connection(connection) else {
            return false;
        };
        let endpoint = &mut self.endpoints[at];
        // Keep backing off from a node that repeatedly welcomes and then closes.
        if let State::Open { since, .. } = endpoint.state
            && now.since(since) >= STABLE_AFTER
        {
            endpoint.failing_since = None;
        }
        let since = *endpoint.failing_since.get_or_insert(now);
        endpoint.state =
            State::Closed { retry_at: now.after(backoff(now.since(since), &mut self.jitter)) };
        (endpoint.settings, endpoint.held, endpoint.identity) = (None, None, 0);
        endpoint.fault = Some(fault);
        true
    }

    /// Keeps a node's settings until its welcome.
    pub(super) fn on_settings(&mut self, connection: ConnectionId, settings: Settings) {
        if let Some(at) = self.by_connection(connection) {
            self.endpoints[at].settings = Some(settings);
        }
    }

    /// Adds gossiped addresses of known nodes. Their other addresses stay in use.
    pub(super) fn on_addresses(&mut self, connection: ConnectionId, addresses: Addresses) {
        if !self.endpoints.iter().any(|endpoint| endpoint.open() == Some(connection)) {
            return;
        }
        for moved in addresses.nodes {
            let (node, shard) = (NodeId(moved.node), ShardId(0));
            if let Ok(address) = String::from_utf8(moved.address)
                && self.best_endpoint(node, shard).is_some()
                && !self.has_endpoint(&address, node, shard)
                && self.has_room()
            {
                self.endpoints.push(Endpoint::new(address, Some(node), shard));
            }
        }
    }

    /// Handles a welcome. Returns `Ok(true)` if the cluster metadata changed.
    pub(super) fn on_welcome(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        welcome: Welcome,
    ) -> Result<bool, LinkFault> {
        let invalid = LinkFault::Senseless(Kind::Welcome);
        let at = self.by_connection(connection).ok_or(LinkFault::Stopped)?;
        let settings = self.endpoints[at].settings.take();
        // A node repeats both frames in answer to a request for metadata.
        let is_repeated = settings.is_some() && self.endpoints[at].open().is_some();
        if !is_repeated && !self.endpoints[at].is_greeted() {
            return Err(LinkFault::Unexpected(Kind::Welcome));
        }
        let node = NodeId(welcome.node);
        let revision = settings.as_ref().map_or(0, |settings| settings.revision);
        // A removed node is not in its own list, but still tells clients where the others are.
        let is_listed =
            |cluster: &Cluster| revision > 0 || cluster.nodes.iter().any(|it| it.id == node);
        let cluster = read_welcome(welcome).filter(is_listed).ok_or(invalid)?;
        if let Some(known) = &self.cluster
            && known.id != cluster.id
        {
            return Err(LinkFault::OtherCluster { expected: known.id, found: cluster.id });
        }
        self.check_identity(&self.endpoints[at])?;
        self.check_history(at, &cluster, revision)?;
        self.identify(at, node, &cluster)?;
        self.endpoints[at].revision = revision;
        self.adopt_identity(at);
        // Until a node's own client knows the identity, a node with one may be left over from another cluster.
        let is_trusted = self.cluster.is_none()
            || [0, self.identity.value].contains(&self.endpoints[at].identity);
        let is_newer = is_trusted && revision > self.revision();
        if let Some(settings) = settings {
            if self.cluster.is_none() || is_newer {
                let shards = cluster
                    .logs
                    .iter()
                    .zip(&settings.log_shards)
                    .map(|(log, shard)| (log.group, ShardId(*shard)));
                self.placement = Placement::new(settings.shard_count.into(), shards)
                    .ok_or(LinkFault::Senseless(Kind::Welcome))?;
            }
            self.settings.insert(node, settings);
        }
        if !is_repeated {
            self.endpoints[at].state = State::Open { connection, since: now };
        }
        let is_new = is_newer
            || is_trusted && revision == self.revision() && self.cluster.as_ref() != Some(&cluster);
        if is_new {
            self.freshness.revision = revision;
            self.learn(cluster);
        }
        self.freshness.have_addresses_changed |=
            !is_repeated && self.is_removed(&self.endpoints[at]);
        Ok(is_new)
    }

    /// Records which node answered at an endpoint. If another was expected, that node keeps the address
    /// too: it is reported as unreachable, and found again once the address is right.
    fn identify(&mut self, at: usize, node: NodeId, cluster: &Cluster) -> Result<(), LinkFault> {
        let endpoint = &self.endpoints[at];
        if endpoint.node.is_some_and(|expected| expected != node) {
            let found = cluster.nodes.iter().find(|it| it.id == node);
            let found = found.map_or("a node that is not a member", |it| &it.name);
            let fault = LinkFault::Unreachable(format!("{} leads to {found}", endpoint.address));
            if self.has_endpoint(&endpoint.address, node, endpoint.shard) || !self.has_room() {
                return Err(fault);
            }
            let expected = Endpoint::new(endpoint.address.clone(), endpoint.node, endpoint.shard);
            self.endpoints.push(Endpoint { fault: Some(fault), ..expected });
        }
        self.endpoints[at].node = Some(node);
        Ok(())
    }

    fn has_room(&self) -> bool {
        self.endpoints.len() < ADDRESS_COUNT_MAX * usize::from(self.placement.shard_count())
    }

    fn learn(&mut self, cluster: Cluster) {
        for node in &cluster.nodes {
            let is_its = |endpoint: &&mut Endpoint| {
                endpoint.address == node.address && endpoint.may_lead_to(node.id)
            };
            if let Some(endpoint) = self.endpoints.iter_mut().find(is_its) {
                endpoint.node = Some(node.id);
            } else if self.has_room() || self.best_endpoint(node.id, ShardId(0)).is_none() {
                self.endpoints.push(Endpoint::new(node.address.clone(), Some(node.id), ShardId(0)));
            }
        }
        self.cluster = Some(cluster);
    }

    // ---- time

    /// A connection whose handshake has timed out.
    pub(super) fn overdue_handshake(&self, now: Nanos) -> Option<ConnectionId> {
        self.endpoints.iter().find_map(|endpoint| match endpoint.state {
            State::Opening { connection, deadline, .. } => {
                (deadline <= now && endpoint.held.is_none()).then_some(connection)
            }
            State::Closed { .. } | State::Open { .. } => None,
        })
    }

    pub(super) fn next_timer(&self) -> Option<Nanos> {
        let timers = self.endpoints.iter().filter_map(|endpoint| match endpoint.state {
            State::Opening { deadline, .. } => endpoint.held.is_none().then_some(deadline),
            // Until the cluster is known, every address is redialled.
            State::Closed { retry_at } => self.cluster.is_none().then_some(retry_at),
            State::Open { .. } => None,
        });
        timers
            .chain(self.refresh_at())
            .chain(self.choice.deadline)
            .chain(self.identity.needs_check.then_some(Nanos(0)))
            .min()
    }

    /// All connections, open or not.
    pub(super) fn connections(&self) -> Vec<ConnectionId> {
        self.endpoints.iter().filter_map(Endpoint::connection).collect()
    }
}
