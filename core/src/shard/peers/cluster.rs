//! Exchanges the cluster's identity and its access revision with peers and clients.
//!
//! **Identity.** Node and cluster ids come from names, so a node that is left over from another cluster can
//! have both. Such a node is refused, and its refusals stop no other node.
//!
//! **Access revision.** A shard announces a new one on every connection before any later record, and stores
//! it before any later journal write. A node that holds a record therefore knows how recent its grants must
//! be before it gives that record to a user, also after a crash. Retention waits for that revision too.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::handshake::Rejection;
use super::{Party, Peers, PeersState};
use crate::frame::code::RefusedReason;
use crate::frame::extension::{self, ClusterState};
use crate::frame::{Lane, version};
use crate::id::{ConnectionId, NodeId};
use crate::log::pins::Change;
use crate::topology::are_foreign;

#[derive(Debug, Default)]
pub(super) struct Knowledge {
    identity: u64,
    /// The change of the pins file that has the access revision.
    storing: Option<Change>,
    /// What callers have sent ahead of their `Expect`.
    pub(super) pending: BTreeMap<ConnectionId, ClusterState>,
    /// The identity of each accepted peer.
    peers: BTreeMap<NodeId, u64>,
    /// Those among them whose messages are dropped.
    pub(super) ignored: Vec<NodeId>,
    /// The links whose last handshake had no identity.
    unidentified: BTreeSet<(NodeId, Lane)>,
    /// The peers that know an earlier directory of this restored node.
    refusers: BTreeSet<NodeId>,
}

impl Knowledge {
    pub(super) fn new(identity: u64) -> Self {
        Self { identity, ..Self::default() }
    }

    /// Refuses a peer of another cluster.
    pub(super) fn check(&self, theirs: u64) -> Result<(), Rejection> {
        if !are_foreign(self.identity, theirs) {
            return Ok(());
        }
        let detail = format!(
            "the nodes belong to two clusters with the same names (identities {:016x} and {theirs:016x}); \
             stop the node that is left over, or correct the address",
            self.identity
        );
        Err((RefusedReason::WrongCluster, detail))
    }

    /// The code for a refused directory. `wrong_incarnation` can stop the caller, so a caller with an
    /// identity gets it only from a node with the same one.
    pub(super) fn reason_for(&self, theirs: u64, reason: RefusedReason) -> RefusedReason {
        match reason {
            RefusedReason::WrongIncarnation if ![0, self.identity].contains(&theirs) => {
                RefusedReason::WrongCluster
            }
            reason => reason,
        }
    }
}

impl PeersState {
    pub(crate) fn cluster_state(&self) -> ClusterState {
        ClusterState {
            identity: self.cluster.identity,
            access_revision: self.identities.file.access_revision(),
        }
    }

    /// Whether the journal may start a write.
    pub(crate) fn is_access_stored(&self) -> bool {
        self.cluster.storing.is_none_or(|it| self.identities.file.is_durable(it))
    }
}

impl Peers<'_> {
    /// The frame for a handshake.
    pub(crate) fn state_frame(&mut self) -> Bytes {
        let state = extension::Message::ClusterState(self.peers.cluster_state());
        self.cx.encoder.extension_frame(&state).head
    }

    /// The same for a new link.
    pub(super) fn state_frame_for(&mut self, link: (NodeId, Lane)) -> Bytes {
        match self.peers.cluster.identity {
            0 => self.peers.cluster.unidentified.insert(link),
            _ => self.peers.cluster.unidentified.remove(&link),
        };
        self.state_frame()
    }

    /// Takes what is new in `state`, and passes it on.
    pub(crate) fn learn(&mut self, state: ClusterState) {
        let old = self.peers.cluster_state();
        if old.identity == 0 {
            self.peers.cluster.identity = state.identity;
        }
        if state.access_revision > old.access_revision {
            let file = &mut self.peers.identities.file;
            self.peers.cluster.storing = Some(file.set_access_revision(state.access_revision));
            self.cx.deadline = self.cx.now;
        }
        self.update_ignored();
        let new = self.peers.cluster_state();
        if new == old {
            return;
        }
        let frame = self.cx.encoder.extension_frame(&extension::Message::ClusterState(new));
        for peer in &self.peers.nodes {
            for lane in [Lane::Control, Lane::Data, Lane::Bulk] {
                self.cx.send(*peer, lane, frame.clone());
            }
        }
        for client in &self.peers.metadata.subscribers {
            if self.peers.client_version(*client) >= version::IDENTITY {
                self.cx.reply_frame(*client, frame.clone());
            }
        }
    }

    pub(crate) fn on_cluster_state(&mut self, connection: ConnectionId, state: ClusterState) {
        match self.peers.party(connection) {
            None => _ = self.peers.cluster.pending.insert(connection, state),
            Some(Party::Peer(peer, _) | Party::Replaced(peer)) => {
                if let Err((reason, detail)) = self.peers.cluster.check(state.identity) {
                    return self.refuse(connection, reason, &detail);
                }
                self.peers.cluster.peers.insert(peer, state.identity);
                // A node takes its identity only from the catalog.
                self.learn(ClusterState { identity: 0, ..state });
            }
            Some(Party::Client | Party::Refused) => {}
        }
    }

    /// A restored node that has met a peer with an identity joins that peer. It then ignores the peers
    /// without one, which may be founding a second restore of the same backup.
    fn update_ignored(&mut self) {
        let Knowledge { identity, peers, ignored, .. } = &mut self.peers.cluster;
        let is_joining =
            *identity == 0 && self.cx.topology.awaits_epoch() && peers.values().any(|it| *it > 0);
        let others =
            peers.iter().filter(|(_, it)| are_foreign(*identity, **it) || is_joining && **it == 0);
        *ignored = others.map(|(peer, _)| *peer).collect();
    }

    /// A peer knows an earlier directory of this node. Returns whether that peer may be the leftover.
    pub(super) fn may_be_leftover(&mut self, peer: NodeId) -> bool {
        let (cluster, topology) = (&mut self.peers.cluster, &self.cx.topology);
        if cluster.identity > 0 {
            // The next handshake compares the identities.
            return cluster.unidentified.iter().any(|(it, _)| *it == peer);
        }
        // An empty founder always gives way, because the peer may have the only copy of the records.
        cluster.refusers.insert(peer);
        topology.awaits_epoch() && !topology.leaves_no_majority(cluster.refusers.len())
    }
}
