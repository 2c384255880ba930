//! Tracks who is at the other end of each accepted connection.

use std::collections::BTreeMap;

use crate::frame::code::RefusedReason;
use crate::frame::{Gate, Lane};
use crate::id::{ClusterId, ConnectionId, NodeId};
use crate::limits::CLIENT_COUNT_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Party {
    Peer(NodeId, Lane),
    /// A peer that has reconnected. Only the frame that was cut off still counts.
    Replaced(NodeId),
    Client,
    /// Refused, but not closed yet.
    Refused,
}

/// The frame kinds that a party may send; `None` if it was refused.
pub(crate) fn gate_of(party: Option<Party>) -> Option<Gate> {
    match party {
        None => Some(Gate::Hello),
        Some(Party::Client) => Some(Gate::Lane(Lane::Client)),
        Some(Party::Peer(_, lane)) => Some(Gate::Lane(lane)),
        Some(Party::Replaced(_) | Party::Refused) => None,
    }
}

/// The identity in a connection's `Hello`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) lane: Option<Lane>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    parties: BTreeMap<ConnectionId, Party>,
    pub(super) client_count: usize,
}

impl Sessions {
    pub(super) fn party(&self, connection: ConnectionId) -> Option<Party> {
        self.parties.get(&connection).copied()
    }

    pub(super) fn gate(&self, connection: ConnectionId) -> Option<Gate> {
        gate_of(self.party(connection))
    }

    /// Admits a client whose handshake another shard has accepted, unless it is known already.
    pub(super) fn open_proxy(&mut self, connection: ConnectionId) {
        self.parties.entry(connection).or_insert_with(|| {
            self.client_count += 1;
            Party::Client
        });
    }

    pub(super) fn close(&mut self, connection: ConnectionId) {
        let party = self.parties.remove(&connection);
        self.client_count -= usize::from(party == Some(Party::Client));
    }

    pub(super) fn refuse(&mut self, connection: ConnectionId) {
        self.close(connection);
        self.parties.insert(connection, Party::Refused);
    }

    pub(super) fn replace(&mut self, connection: ConnectionId, peer: NodeId) {
        self.close(connection);
        self.parties.insert(connection, Party::Replaced(peer));
    }

    pub(super) fn clients(&self) -> Vec<ConnectionId> {
        let clients = self.parties.iter();
        let clients = clients.filter(|(_, party)| **party == Party::Client);
        clients.map(|(connection, _)| *connection).collect()
    }

    pub(super) fn peers_other_than(&self, nodes: &[NodeId]) -> Vec<ConnectionId> {
        let others = self.parties.iter().filter(|(_, party)| match party {
            Party::Peer(node, _) | Party::Replaced(node) => !nodes.contains(node),
            Party::Client | Party::Refused => false,
        });
        others.map(|(connection, _)| *connection).collect()
    }

    /// The connections that a peer's new one replaces: the one on the same lane, or all if the peer
    /// has restarted. A peer therefore holds at most one per lane, and needs no other limit.
    pub(super) fn superseded(
        &self,
        connection: ConnectionId,
        has_restarted: bool,
    ) -> Vec<ConnectionId> {
        let Some(Party::Peer(node, lane)) = self.party(connection) else {
            return Vec::new();
        };
        let is_old = |(at, party): &(&ConnectionId, &Party)| {
            let is_own = match party {
                Party::Peer(from, other) => *from == node && (*other == lane || has_restarted),
                Party::Replaced(from) => *from == node && has_restarted,
                Party::Client | Party::Refused => false,
            };
            **at != connection && is_own
        };
        let old = self.parties.iter().filter(is_old);
        old.map(|(at, _)| *at).collect()
    }

    /// Accepts or rejects a `Hello`. A rejection changes nothing.
    pub(super) fn open(
        &mut self,
        connection: ConnectionId,
        claim: Claim,
        cluster: ClusterId,
        peers: &[NodeId],
    ) -> Result<Party, (RefusedReason, String)> {
        assert!(self.party(connection).is_none());
        let is_client = claim.node == NodeId(0);
        let cluster_unknown = claim.cluster == ClusterId(0);
        if claim.cluster != cluster && !(is_client && cluster_unknown) {
            return Err((
                RefusedReason::WrongCluster,
                format!(
                    "this node belongs to cluster {:032x}, not {:032x}",
                    cluster.0, claim.cluster.0
                ),
            ));
        }
        let party = match (is_client, claim.lane) {
            (true, Some(Lane::Client)) => {
                if self.client_count >= CLIENT_COUNT_MAX {
                    return Err((
                        RefusedReason::Overloaded,
                        format!("the limit of {CLIENT_COUNT_MAX} client connections is reached"),
                    ));
                }
                Party::Client
            }
            (false, Some(lane @ (Lane::Control | Lane::Data | Lane::Bulk))) => {
                if !peers.contains(&claim.node) {
                    return Err((
                        RefusedReason::UnknownNode,
                        format!("node {:016x} is not a voter of this cluster", claim.node.0),
                    ));
                }
                Party::Peer(claim.node, lane)
            }
            _ => {
                return Err((
                    RefusedReason::UnknownLane,
                    "wrong lane: clients must use the client lane, and nodes a peer lane"
                        .to_owned(),
                ));
            }
        };
        self.client_count += usize::from(party == Party::Client);
        self.parties.insert(connection, party);
        Ok(party)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const PEER: NodeId = NodeId(3);

    fn claim() -> Claim {
        Claim { cluster: CLUSTER, node: PEER, lane: Some(Lane::Control) }
    }

    fn refusal(claim: Claim) -> RefusedReason {
        let mut sessions = Sessions::default();
        let refused = sessions.open(ConnectionId(1), claim, CLUSTER, &[PEER]);
        assert!(sessions.party(ConnectionId(1)).is_none());
        refused.expect_err("an invalid identity").0
    }

    #[test]
    fn peers_and_clients_are_distinguished() {
        let mut sessions = Sessions::default();
        let peer = sessions.open(ConnectionId(1), claim(), CLUSTER, &[PEER]);
        assert_eq!(peer.expect("fits"), Party::Peer(PEER, Lane::Control));
        let client = Claim { cluster: ClusterId(0), node: NodeId(0), lane: Some(Lane::Client) };
        let client = sessions.open(ConnectionId(2), client, CLUSTER, &[PEER]);
        assert_eq!(client.expect("fits"), Party::Client);
        sessions.close(ConnectionId(1));
        assert_eq!(sessions.party(ConnectionId(1)), None);
    }

    fn client() -> Claim {
        Claim { node: NodeId(0), lane: Some(Lane::Client), ..claim() }
    }

    #[test]
    fn a_refused_connection_is_ignored() {
        let mut sessions = Sessions::default();
        let id = ConnectionId(1);
        assert_eq!(sessions.gate(id), Some(Gate::Hello));
        assert!(sessions.open(id, client(), CLUSTER, &[PEER]).is_ok());
        assert_eq!(sessions.gate(id), Some(Gate::Lane(Lane::Client)));
        sessions.refuse(id);
        assert_eq!(sessions.gate(id), None);
        assert_eq!(sessions.client_count, 0);
        sessions.close(id);
        assert_eq!(sessions.client_count, 0);
    }

    #[test]
    fn clients_are_bounded_and_a_voter_always_gets_in() {
        let mut sessions = Sessions::default();
        for number in 0..CLIENT_COUNT_MAX as u64 {
            let id = ConnectionId(number);
            assert!(sessions.open(id, client(), CLUSTER, &[PEER]).is_ok());
        }
        let late = ConnectionId(1 << 20);
        let refused = sessions.open(late, client(), CLUSTER, &[PEER]);
        assert_eq!(refused.expect_err("full").0, RefusedReason::Overloaded);
        assert!(sessions.open(late, claim(), CLUSTER, &[PEER]).is_ok());
        assert_eq!(sessions.superseded(late, true), []);
        sessions.close(ConnectionId(7));
        let id = ConnectionId(7);
        assert!(sessions.open(id, client(), CLUSTER, &[PEER]).is_ok());
    }

    #[test]
    fn a_peer_has_one_connection_for_each_lane() {
        let mut sessions = Sessions::default();
        let (old, other, new) = (ConnectionId(1), ConnectionId(2), ConnectionId(3));
        let data = Claim { lane: Some(Lane::Data), ..claim() };
        for (id, claim) in [(old, claim()), (other, data), (new, claim())] {
            assert!(sessions.open(id, claim, CLUSTER, &[PEER]).is_ok());
        }
        assert_eq!(sessions.superseded(new, false), [old]);
        assert_eq!(sessions.superseded(new, true), [old, other]);
        assert_eq!(sessions.superseded(other, false), []);
        // A replaced connection is kept until the peer restarts.
        sessions.replace(old, PEER);
        assert_eq!(sessions.gate(old), None);
        assert_eq!(sessions.superseded(new, false), []);
        assert_eq!(sessions.superseded(new, true), [old, other]);
        sessions.refuse(old);
        assert_eq!(sessions.superseded(new, true), [other]);
    }

    #[test]
    fn each_rejection_has_its_own_reason() {
        assert_eq!(
            refusal(Claim { cluster: ClusterId(8), ..claim() }),
            RefusedReason::WrongCluster
        );
        assert_eq!(
            refusal(Claim { cluster: ClusterId(0), ..claim() }),
            RefusedReason::WrongCluster
        );
        assert_eq!(refusal(Claim { node: NodeId(9), ..claim() }), RefusedReason::UnknownNode);
        assert_eq!(
            refusal(Claim { lane: Some(Lane::Client), ..claim() }),
            RefusedReason::UnknownLane
        );
        assert_eq!(refusal(Claim { lane: None, ..claim() }), RefusedReason::UnknownLane);
        assert_eq!(refusal(Claim { node: NodeId(0), ..claim() }), RefusedReason::UnknownLane);
    }
}
