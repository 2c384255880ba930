//! Makes all replicas unsure when a peer shows that the journal has lost acknowledged writes.

use super::{Replicas, ReplicasState};
use crate::id::{Lsn, NodeId};
use crate::log::PossibleLoss;

impl Replicas<'_> {
    /// The disk does not show which logs lost writes, so all become unsure.
    pub(crate) fn mark_all_unsure(&mut self, reporter: NodeId) {
        let now = self.cx.now;
        if std::mem::replace(&mut self.replicas.has_lost, true) {
            return;
        }
        let name = self.cx.topology.name_of(reporter);
        self.cx.notice(format!(
            "the journal lacks writes that were reported durable to {name}: the disk \
             lost them, or the directory was restored from a snapshot. All replicas are \
             unsure until they have caught up"
        ));
        // Each generation has two recovery numbers. The even one is for loss found at startup.
        let number = 2 * self.replicas.journal.generation() + 1;
        for slot in self.replicas.groups.slots() {
            self.notify_raft(slot, |raft, out| {
                raft.suspect_loss(now, number, out);
            });
        }
        // A deleted replica's vote counts for a later replica on this node.
        for group in self.replicas.journal.groups().collect::<Vec<_>>() {
            let possible_loss =
                PossibleLoss { vote: true, ..self.replicas.journal.possible_loss(group) };
            self.replicas.journal.set_possible_loss(group, possible_loss);
        }
        // Promises made before the loss was known must not be sent.
        self.replicas.held.clear();
    }

    /// The durable LSN to report. After a loss it is 0 until the loss is recorded durably, so that
    /// peers keep their evidence.
    pub(crate) fn reportable_lsn(&mut self, durable: Lsn) -> Lsn {
        let may_report = !self.replicas.has_lost || self.is_loss_durable();
        if may_report { durable } else { Lsn(0) }
    }

    /// Whether a loss was reported and all groups' loss flags are durable.
    pub(crate) fn is_loss_durable(&mut self) -> bool {
        if self.replicas.has_lost && self.replicas.loss_recorded_at.is_none() {
            let is_recorded = self.replicas.groups.iter().all(|group| !group.are_loss_flags_due());
            self.replicas.loss_recorded_at = is_recorded.then(|| self.replicas.journal.last_lsn());
        }
        let loss_recorded_at = self.replicas.loss_recorded_at;
        loss_recorded_at.is_some_and(|lsn| lsn < self.replicas.journal.durable())
    }
}

impl ReplicasState {
    #[cfg(feature = "sim")]
    pub(crate) fn has_lost(&self) -> bool {
        self.has_lost
    }
}
