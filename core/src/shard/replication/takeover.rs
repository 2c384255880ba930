//! Logs which groups this node took over, from whom and why.

use std::collections::BTreeMap;

use super::Replication;
use crate::id::Nanos;
use crate::raft::Loss;
use crate::shard::Effect;
use crate::shard::common::Slot;
use crate::shard::observe::INFO_LABEL;

/// Elections that end within this time share one notice per former leader.
const REPORT_DELAY: Nanos = Nanos::from_millis(1_000);

#[derive(Debug, Default)]
pub(super) struct Takeovers {
    pending: Vec<(Loss, Slot)>,
    since: Nanos,
}

impl Takeovers {
    pub(super) fn note(&mut self, now: Nanos, slot: Slot, before: Loss) {
        if self.pending.is_empty() {
            self.since = now;
        }
        self.pending.push((before, slot));
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.pending.retain(|(_, of)| *of != slot);
    }
}

impl Replication<'_> {
    /// Needs no timer: a leader has a turn for every heartbeat.
    pub(crate) fn report_takeovers(&mut self) {
        let Takeovers { pending, since } = &self.replication.takeovers;
        if pending.is_empty() || self.cx.now.since(*since) < REPORT_DELAY {
            return;
        }
        let mut by_leader = BTreeMap::new();
        for (loss, slot) in self.replication.takeovers.pending.drain(..) {
            let is_planned = matches!(loss, Loss::HandedOver(_));
            let taken = by_leader.entry((loss.leader(), is_planned));
            taken.or_insert((loss, Vec::new())).1.push(slot);
        }
        let me = self.cx.topology.name_of(self.cx.config.me);
        for ((leader, is_planned), (loss, slots)) in by_leader {
            let log = self.replicas.groups[slots[0]].name();
            let more = match slots.len() {
                1 => String::new(),
                count => format!(" and {} more", count - 1),
            };
            let leader = leader.map_or("it", |leader| self.cx.topology.name_of(leader));
            // A leader that hands over because of a fault logs that fault itself.
            let label = if is_planned { INFO_LABEL } else { "" };
            let text = format!("{label}{me} leads {log}{more}: {leader} {loss}");
            self.cx.effects.list.push(Effect::Notice(text));
        }
    }
}
