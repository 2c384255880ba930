//! Applies a new topology, and reports back to the catalog.

use std::sync::Arc;

use super::{Effects, Shard};
use crate::frame::v2::ClusterState;
use crate::id::Nanos;
use crate::topology::{ReplicaEnd, ReplicaSummary, Report, Topology};

impl Shard {
    /// Switches to a topology that the node has stored durably.
    #[doc(hidden)]
    pub fn set_topology(&mut self, now: Nanos, topology: Arc<Topology>, effects: &mut Effects) {
        self.enter(now, effects, |shard| {
            let old = std::mem::replace(&mut shard.cx.topology, topology);
            shard.peers().follow_topology(&old);
            if shard.is_open() {
                shard.reconcile();
            }
            shard.cx.deadline = now;
        });
    }

    /// What the shard knows from its topology, its peers and [`learn`](Self::learn).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster_state(&self) -> ClusterState {
        self.peers.cluster_state()
    }

    /// Takes what another thread of the node knows. Unlike a topology, it need not be stored yet.
    #[doc(hidden)]
    pub fn learn(&mut self, now: Nanos, state: ClusterState, effects: &mut Effects) {
        self.enter(now, effects, |shard| shard.peers().learn(state));
    }

    /// The reports since the last call.
    #[doc(hidden)]
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// The state of every replica on this shard.
    #[doc(hidden)]
    #[must_use]
    pub fn replica_summaries(&self) -> Vec<ReplicaSummary> {
        let stalls = self.replication.has_stalled_disk(self.cx.now);
        let groups = self.replicas.groups.iter();
        groups
            .map(|group| ReplicaSummary {
                group: group.id(),
                size: group.segments().size()
                    + group
                        .tail()
                        .size_between(group.segmented(), group.raft().last()),
                commit: group.raft().commit(),
                is_leader: group.raft().is_leader(),
                is_healthy: !group.is_stopped() && !group.raft().doubt().is_any(),
                stalls,
                end: group.raft().leader().is_none().then(|| ReplicaEnd {
                    term: group.tail().last_term(),
                    index: group.tail().last_index(),
                    offset: group.tail().next_offset().0,
                }),
                has_open_transaction: !group.producers().state().transactions.open.is_empty(),
            })
            .collect()
    }
}
