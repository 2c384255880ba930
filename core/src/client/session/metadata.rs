//! Keeps a client's list of nodes and logs up to date while the cluster changes.

use super::{Cluster, Endpoint, LinkFault, Session, State, wrong_cluster};
use crate::client::effects::{Effect, Effects};
use crate::frame::extension::{Message, MetadataRequest};
use crate::frame::header::ClusterTag;
use crate::id::{ConnectionId, Nanos};
use crate::topology::{are_rivals, era_of};

/// The pause between two requests for metadata, and between two dials of an idle client.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(100);

/// A kept survivor may be waiting, so this must not suggest that the node was left out.
const BEFORE_RECOVERY: &str = "it has not entered the cluster's recovery; its log says why";

/// How recent the client's metadata is.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    pub(super) revision: u64,
    /// The highest revision that is known to exist.
    wanted: u64,
    /// The position of the address to try next.
    cursor: usize,
    retry_at: Nanos,
    pub(super) have_addresses_changed: bool,
}

impl Session {
    pub(in crate::client) fn revision(&self) -> u64 {
        self.freshness.revision
    }

    /// A revision exists. `source` is a connection that has it.
    pub(in crate::client) fn want_revision(&mut self, revision: u64, source: Option<ConnectionId>) {
        if self.freshness.wanted <= self.freshness.revision {
            self.freshness.retry_at = Nanos(0);
        }
        self.freshness.wanted = self.freshness.wanted.max(revision);
        self.freshness.cursor =
            source.and_then(|it| self.by_connection(it)).unwrap_or(self.freshness.cursor);
    }

    /// Whether a newer revision is known to exist.
    pub(in crate::client) fn is_outdated(&self) -> bool {
        self.freshness.wanted > self.freshness.revision
    }

    /// An idle client stays connected, because all nodes that it knows may be replaced meanwhile.
    pub(super) fn refresh_at(&self) -> Option<Nanos> {
        let Freshness { revision, retry_at, .. } = self.freshness;
        (self.is_outdated() || revision > 0 && !self.has_open()).then_some(retry_at)
    }

    /// Asks the next node for its metadata, if that is due.
    pub(in crate::client) fn refresh(&mut self, now: Nanos, effects: &mut Effects) {
        if self.refresh_at().is_none_or(|at| at > now) {
            return;
        }
        let at = self.freshness.cursor % self.endpoints.len();
        (self.freshness.cursor, self.freshness.retry_at) = (at + 1, now.after(RETRY_INTERVAL));
        match (&self.endpoints[at], &self.cluster) {
            (
                Endpoint { state: State::Open { connection, .. }, node: Some(node), .. },
                Some(cluster),
            ) if self.settings.contains_key(node) => {
                let head = Message::MetadataRequest(MetadataRequest { reserved: 0 })
                    .frame(ClusterTag::of(cluster.id));
                effects.push(Effect::Send { connection: *connection, head, payload: Vec::new() });
            }
            _ => self.dial_endpoint(now, at, effects),
        }
    }

    /// Refuses a node whose history differs. Requests name logs by group, so they would reach the
    /// wrong logs there.
    pub(super) fn check_history(
        &mut self,
        at: usize,
        told: &Cluster,
        revision: u64,
    ) -> Result<(), LinkFault> {
        let (era, own_era) = (era_of(revision), era_of(self.revision()));
        let result = if era < own_era {
            Err(wrong_cluster(BEFORE_RECOVERY))
        } else if are_rivals(revision, self.revision()) {
            Err(wrong_cluster("it follows another recovery of the cluster"))
        } else if era > own_era && self.cluster.is_some() && !self.may_name_cluster(at) {
            // A node's own client must not choose another recovery than its node.
            Err(LinkFault::Unreachable(
                "the node follows a recovery that this node has not joined".into(),
            ))
        } else if self.cluster().is_some_and(|it| it.has_other_logs(told)) {
            Err(wrong_cluster("its log list differs from that of the other nodes"))
        } else {
            Ok(())
        };
        self.set_other_history(at, result.is_err());
        result
    }

    fn set_other_history(&mut self, at: usize, is_other: bool) {
        let was_other = std::mem::replace(&mut self.endpoints[at].has_other_history, is_other);
        self.freshness.have_addresses_changed |= was_other != is_other;
    }

    /// A connection that was accepted before the client learned of a recovery.
    pub(in crate::client) fn take_outdated(&mut self) -> Option<(ConnectionId, LinkFault)> {
        let era = era_of(self.revision());
        let is_outdated =
            |endpoint: &Endpoint| endpoint.open().is_some() && era_of(endpoint.revision) < era;
        let at = self.endpoints.iter().position(is_outdated)?;
        self.set_other_history(at, true);
        Some((self.endpoints[at].open()?, wrong_cluster(BEFORE_RECOVERY)))
    }

    /// Whether an address has left or rejoined [`addresses`](Self::addresses) since the last call.
    pub(in crate::client) fn take_addresses_changed(&mut self) -> bool {
        std::mem::take(&mut self.freshness.have_addresses_changed)
    }

    /// Whether the node there is no longer a member. If it was down at its removal, it may never learn
    /// of that, and answers from an outdated catalog and outdated replicas.
    pub(super) fn is_removed(&self, endpoint: &Endpoint) -> bool {
        endpoint.node.is_some_and(|node| self.nodes().iter().all(|it| it.id != node))
    }

    /// The addresses of the nodes; connected ones first, and of those the preferred one. Catalog requests
    /// check only the cluster's id, so removed nodes and those with another history are left out.
    pub(in crate::client) fn addresses(&self) -> Vec<String> {
        let mut endpoints: Vec<&Endpoint> = self
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.shard.0 == 0 && !endpoint.has_other_history)
            .filter(|endpoint| !self.is_removed(endpoint))
            .collect();
        endpoints.sort_by_key(|it| {
            let is_other = self.preferred.is_some_and(|node| it.node != Some(node));
            (it.open().is_none(), it.fault.is_some(), is_other)
        });
        endpoints.into_iter().map(|endpoint| endpoint.address.clone()).collect()
    }
}
