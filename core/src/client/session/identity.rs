//! Keeps a client with the cluster whose identity it has seen first. Another cluster can have the same id,
//! nodes and logs: one that was founded again, or restored from the same backup.

use super::{Endpoint, LinkFault, Session, wrong_cluster};
use crate::id::ConnectionId;
use crate::topology::are_foreign;

#[derive(Debug, Default)]
pub(in crate::client) struct ClusterIdentity {
    /// 0 until a node has named one.
    pub(in crate::client) value: u64,
    /// Only the node at the first address may name it.
    pub(in crate::client) is_from_first: bool,
    /// The open connections have yet to be compared with it.
    pub(in crate::client) needs_check: bool,
}

impl Session {
    /// A node has named its cluster's identity, before its welcome or later.
    pub(in crate::client) fn on_identity(&mut self, connection: ConnectionId, identity: u64) {
        if let Some(at) = self.by_connection(connection)
            && std::mem::replace(&mut self.endpoints[at].identity, identity) != identity
            && self.endpoints[at].open().is_some()
        {
            self.adopt_identity(at);
            self.identity.needs_check = true;
        }
    }

    pub(super) fn may_name_cluster(&self, at: usize) -> bool {
        !self.identity.is_from_first || self.endpoints[at].node == self.endpoints[0].node
    }

    /// Takes the identity of an accepted node, if the client has none.
    pub(super) fn adopt_identity(&mut self, at: usize) {
        let may_name = self.may_name_cluster(at);
        let (endpoint, own) = (&mut self.endpoints[at], &mut self.identity);
        endpoint.has_had_identity |= endpoint.identity > 0;
        if own.value == 0 && endpoint.identity > 0 && may_name {
            (own.value, own.needs_check) = (endpoint.identity, self.cluster.is_some());
        }
    }

    /// A node without an identity may be founding another cluster. It counts as a member that lags only
    /// while the client is connected to its own cluster.
    pub(super) fn check_identity(&self, endpoint: &Endpoint) -> Result<(), LinkFault> {
        let own = self.identity.value;
        let is_connected =
            || self.endpoints.iter().any(|it| it.open().is_some() && it.identity == own);
        if are_foreign(own, endpoint.identity) {
            Err(wrong_cluster(format!(
                "it belongs to another cluster with the same names (identity {:016x}, not {own:016x})",
                endpoint.identity
            )))
        } else if own > endpoint.identity
            && endpoint.open().is_none()
            && (endpoint.has_had_identity || !is_connected())
        {
            Err(LinkFault::Unreachable("the node does not know its cluster's identity yet".into()))
        } else {
            Ok(())
        }
    }

    /// An open connection that has turned out to lead to another cluster.
    pub(in crate::client) fn foreign_connection(&self) -> Option<(ConnectionId, LinkFault)> {
        self.endpoints.iter().find_map(|it| Some((it.open()?, self.check_identity(it).err()?)))
    }
}
