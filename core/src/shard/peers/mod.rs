//! Connections and other nodes: handshakes, recorded identities, liveness and timeouts.
//!
//! A peer's messages count only after its identity is verified and durable here.

mod certificates;
mod clocks;
mod cluster;
mod connections;
mod durability;
mod handshake;
mod liveness;
mod metadata;
mod pins;
mod session;

pub(super) use handshake::Handshake;
pub(super) use liveness::{ELECTION_MAX, ELECTION_MIN, PeerTimings, WRITE_TIME_MAX};
pub(super) use pins::Identities;
pub(super) use session::{Party, gate_of};

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Effect;
use super::common::Context;
use super::replicas::{Replicas, ReplicasState};
use crate::frame::extension;
use crate::id::{ConnectionId, GroupId, Nanos, NodeId};
use crate::topology::Topology;
use durability::DurabilityReports;
use liveness::Liveness;
use metadata::Metadata;
use session::Sessions;

/// A refusal is an alarm for this long. While its cause lasts, redials repeat it much sooner.
const REFUSAL_TTL: Nanos = Nanos::from_millis(5_000);
/// Corrupt frames are an alarm until none has arrived for this long, so that monitoring sees it.
const FAULT_TTL: Nanos = Nanos::from_millis(600_000);

#[derive(Clone, Copy, Debug)]
pub(super) enum PeerEvent {
    /// A connection is closed or refused, and gets no more replies.
    Closed(ConnectionId),
    Restarted(NodeId),
}

#[derive(Debug)]
pub(super) struct PeersState {
    pub(super) liveness: Liveness,
    nodes: Vec<NodeId>,
    sessions: Sessions,
    metadata: Metadata,
    handshake: Handshake,
    identities: Identities,
    cluster: cluster::Knowledge,
    reports: DurabilityReports,
    clock_links: BTreeMap<NodeId, clocks::ClockLink>,
    /// Until when each report counts, including this node's own.
    expired_certificates: BTreeMap<NodeId, Nanos>,
    /// The node's other threads should get the readings of the peers' clocks.
    pub(super) has_clock_news: bool,
    events: VecDeque<PeerEvent>,
    /// The number of corrupt frames from peers, and until when it is an alarm.
    faults: (u64, Nanos),
    /// A peer knows an earlier directory of this node, so it serves neither peers nor clients.
    is_excluded: bool,
    /// The shard neither votes nor campaigns until it has accepted those that are its peers.
    pub(super) awaited_founders: Vec<NodeId>,
}

impl PeersState {
    pub(super) fn new(
        now: Nanos,
        handshake: Handshake,
        identities: Identities,
        identity: u64,
    ) -> Self {
        Self {
            cluster: cluster::Knowledge::new(identity),
            liveness: Liveness::new(now),
            reports: DurabilityReports::default(),
            nodes: Vec::new(),
            clock_links: BTreeMap::new(),
            expired_certificates: BTreeMap::new(),
            has_clock_news: false,
            metadata: Metadata::default(),
            sessions: Sessions::default(),
            handshake,
            identities,
            events: VecDeque::new(),
            faults: (0, Nanos(0)),
            is_excluded: false,
            awaited_founders: Vec::new(),
        }
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<PeerEvent> {
        self.events.pop_front()
    }

    /// The nodes that this shard has links to. Quorums come from a group's membership instead.
    pub(super) fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    pub(super) fn party(&self, connection: ConnectionId) -> Option<Party> {
        self.sessions.party(connection)
    }

    pub(super) fn open_proxy(&mut self, connection: ConnectionId, version: u8) {
        self.sessions.open_proxy(connection);
        self.metadata.versions.insert(connection, version);
    }

    /// Whether this start is recorded on disk.
    pub(super) fn is_begun(&self) -> bool {
        self.identities.is_begun()
    }

    pub(super) fn on_pins_stored(&mut self) {
        self.identities.on_stored();
    }

    /// A client's wire version; 0 for any other connection.
    pub(super) fn client_version(&self, connection: ConnectionId) -> u8 {
        *self.metadata.versions.get(&connection).unwrap_or(&0)
    }

    /// Whether a peer's identity is durable here.
    pub(super) fn is_pinned(&self, peer: NodeId) -> bool {
        self.identities.is_pinned(peer)
    }

    /// The read lease that a peer grants.
    pub(super) fn read_lease_of(&self, peer: NodeId) -> Nanos {
        self.handshake.read_lease_of(peer)
    }

    /// Whether a peer may yet report that this node has lost writes, or its whole directory.
    pub(super) fn awaits_reports(&mut self, now: Nanos) -> bool {
        let is_unmet =
            |peer| self.liveness.is_connected(peer) && self.identities.incarnation(peer).is_none();
        self.awaited_founders = self.missing_founders().collect();
        self.reports.awaits_reports(now, is_unmet) || !self.awaited_founders.is_empty()
    }

    fn missing_founders(&self) -> impl Iterator<Item = NodeId> {
        let is_missing =
            |it: &NodeId| self.nodes.contains(it) && self.identities.incarnation(*it).is_none();
        self.awaited_founders.iter().copied().filter(is_missing)
    }

    /// Whether a connected peer is silent for a good reason: founders answer no heartbeat until all have met.
    pub(super) fn waits_with(&self, peer: NodeId) -> bool {
        self.missing_founders().next().is_some() && self.liveness.is_connected(peer)
    }

    pub(super) fn has_reported(&self, peer: NodeId) -> bool {
        self.reports.has_reported(peer)
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        assert_eq!(
            self.sessions.clients().len(),
            self.sessions.client_count,
            "clients are miscounted"
        );
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Peers<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) peers: &'a mut PeersState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Peers<'_> {
    calls! { replicas: Replicas }

    pub(super) fn store_pins(&mut self) {
        if let Some((position, sector)) = self.peers.identities.next_write() {
            self.cx.effects.push(Effect::StorePins { position, sector });
        }
    }

    /// Whether the pins file marks a replica as diverged.
    pub(super) fn is_marked_diverged(&self, group: GroupId) -> bool {
        self.peers.identities.file.diverged().any(|it| it == group)
    }

    pub(super) fn mark_diverged(&mut self, group: GroupId) {
        self.peers.identities.file.set_diverged(group, true);
    }

    pub(super) fn clear_diverged(&mut self, group: GroupId) {
        self.peers.identities.file.set_diverged(group, false);
    }

    /// Updates links and clients after the topology has replaced `old`.
    pub(super) fn follow_topology(&mut self, old: &Topology) {
        self.update_links();
        self.learn(extension::ClusterState {
            identity: self.cx.topology.identity,
            access_revision: self.cx.topology.restriction_revision,
        });
        self.announce_changes(old);
    }

    /// Keeps state for exactly the nodes that share a log with this shard.
    pub(super) fn update_links(&mut self) {
        let (topology, me) = (&self.cx.topology, self.cx.config.me);
        let is_member = |node: &NodeId| topology.nodes.contains_key(node);
        let logs = topology.logs_of(me, self.cx.config.shard).filter(|_| is_member(&me));
        let mut holders = BTreeSet::new();
        logs.for_each(|(_, log)| holders.extend(&log.holders));
        let nodes: Vec<NodeId> =
            holders.into_iter().filter(|node| *node != me && is_member(node)).collect();
        self.peers.identities.set_peers(&nodes);
        if nodes != self.peers.nodes {
            self.peers.liveness.set_peers(self.cx.now, &nodes);
            self.peers.reports.set_peers(&nodes);
            self.replicas().set_peers(&nodes);
            self.peers.nodes = nodes;
            self.close_unlinked();
        }
    }

    /// Runs in every turn. Recomputes the timeouts when that is due, and passes them to the groups.
    pub(super) fn retune(&mut self) {
        let now = self.cx.now;
        if self.cx.peer_fault_count > self.peers.faults.0 {
            self.peers.faults = (self.cx.peer_fault_count, now.after(FAULT_TTL));
        }
        let PeersState { liveness, nodes, .. } = &mut *self.peers;
        let groups = &mut self.replicas.groups;
        if liveness.retune(now, groups.memberships()) {
            liveness.review_outages(now, self.replicas.term_changed_at);
            for peer in nodes {
                self.replicas.quiescence.set_timeout(*peer, liveness.pace(*peer).shortest);
            }
            groups.tune(liveness.tuning());
        }
    }

    pub(super) fn peer_alarms(&self, alarms: &mut Vec<String>) {
        let now = self.cx.now;
        let (topology, liveness) = (&self.cx.topology, &self.peers.liveness);
        let (count, until) = self.peers.faults;
        if now < until {
            alarms.push(format!("received {count} frames with damaged blocks from peers"));
        }
        let missing = Vec::from_iter(self.peers.missing_founders().map(|it| topology.name_of(it)));
        if !missing.is_empty() {
            alarms.push(format!(
                "waiting for {}: a new cluster serves only once all its voters have connected",
                missing.join(", ")
            ));
        }
        let refuses = |peer, why| format!("this node refuses {}: {why}", topology.name_of(peer));
        alarms.extend(self.peers.identities.refused(now).map(|(peer, why)| refuses(peer, why)));
        for (peer, why) in self.peers.handshake.mismatches(now) {
            if liveness.refusals(now).all(|(other, _)| other != peer) {
                alarms.push(refuses(peer, why));
            }
        }
        for (peer, why) in liveness.refusals(now) {
            alarms.push(format!("{} refuses this node: {why}", topology.name_of(peer)));
        }
    }
}
