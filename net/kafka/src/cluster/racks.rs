//! Chooses the replica from which a consumer with `client.rack` reads (KIP-392).

use std::sync::atomic::Ordering;

use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::Log;

use super::Cluster;
use super::survey::{View, is_in_sync};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Replica {
    #[default]
    Leader,
    /// This node's, which is not known to lead.
    Own,
    /// The consumer is sent to this node.
    Other(NodeId),
}

impl Cluster {
    pub(crate) fn rack_of(&self, node: NodeId) -> Option<String> {
        self.shared.racks.borrow().get(&node).cloned()
    }

    /// `view` is filled once it is needed, and serves the request's other partitions too.
    pub(crate) async fn replica_in(
        &self,
        rack: &str,
        (id, log): (GroupId, &Log),
        view: &mut Option<View>,
    ) -> Replica {
        let is_near =
            |node: &NodeId| self.shared.racks.borrow().get(node).is_some_and(|it| it == rack);
        let near = log.voters.iter().copied().filter(is_near);
        if near.clone().any(|it| it == self.node()) {
            return match self.survey.leader(id) {
                Some((leader, _)) if leader == self.node() => Replica::Leader,
                _ => Replica::Own,
            };
        }
        if near.clone().next().is_none() {
            return Replica::Leader;
        }
        let view = match view {
            Some(view) => view,
            None => view.insert(self.recent_view(&self.shared.default_port).await),
        };
        let Some(state) = view.status.logs.get(&id) else {
            return Replica::Leader;
        };
        // The Java client does not go to a broker that the metadata does not list as a replica.
        let listed = log.listed_replicas(state.leader);
        let usable = near
            .filter(|it| listed.contains(it) && log.voters.contains(it))
            .filter(|it| view.brokers.contains_key(it) && is_in_sync(&view.status, id, log, *it))
            .min_by_key(|it| Some(*it) != state.leader);
        usable.map_or(Replica::Leader, |node| {
            self.counters.rack_hints.fetch_add(1, Ordering::Relaxed);
            Replica::Other(node)
        })
    }
}
