//! Applies a new topology, and reports back to the catalog.

use std::sync::Arc;

use super::{Effects, Shard};
use crate::id::Nanos;
use crate::topology::{ReplicaSummary, Report, Topology};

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

    /// The reports since the last call.
    #[doc(hidden)]
    pub fn take_reports(&mut self) -> Vec<Report> {
        std::mem::take(&mut self.reports)
    }

    /// The state of every replica on this shard.
    #[doc(hidden)]
    #[must_use]
    pub fn replica_summaries(&self) -> Vec<ReplicaSummary> {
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
                has_open_transaction: !group.producers().state().transactions.open.is_empty(),
            })
            .collect()
    }
}
