//! Decides when the catalog's leader rebuilds the replicas of dead nodes.

use std::collections::BTreeMap;

use super::{Catalog, Change};
use crate::gossip::State;
use crate::id::{Nanos, NodeId};

/// If more than one node and more than one in this many look dead, the cause is more likely the
/// network, and copying their data would add to the trouble.
const DEAD_SHARE_MAX: usize = 5;

/// Since when each member has been dead. A new leader starts counting afresh.
#[derive(Debug, Default)]
pub struct DeadNodes {
    since: BTreeMap<NodeId, Nanos>,
}

impl DeadNodes {
    /// The change that is due, given gossip's view. Nodes that shut down cleanly or are drained are
    /// expected back. Planning the change checks again that the nodes do not answer.
    pub fn poll(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        states: &BTreeMap<NodeId, State>,
    ) -> Option<Change> {
        let holders: std::collections::BTreeSet<NodeId> = match catalog.replace_dead_after_ms {
            Some(_) => catalog
                .topology
                .logs
                .values()
                .flat_map(|log| &log.holders)
                .copied()
                .collect(),
            None => Default::default(),
        };
        let is_dead = |node: &NodeId| {
            matches!(states.get(node), None | Some(State::Dead))
                && catalog.members.get(node).is_some_and(|it| !it.is_drained)
        };
        let failing = holders
            .iter()
            .filter(|node| states.get(node) != Some(&State::Alive))
            .count();
        let member_count = catalog
            .members
            .values()
            .filter(|member| !member.is_joining)
            .count();
        let is_plausible = failing <= (member_count / DEAD_SHARE_MAX).max(1);
        let dead = holders
            .into_iter()
            .filter(|node| is_plausible && is_dead(node));
        self.since = dead
            .map(|node| (node, self.since.get(&node).copied().unwrap_or(now)))
            .collect();

        let delay = Nanos(catalog.replace_dead_after_ms?.saturating_mul(1_000_000));
        let due = self
            .since
            .iter()
            .filter(|(_, since)| now.since(**since) >= delay);
        let due: Vec<NodeId> = due.map(|(node, _)| *node).collect();
        let Some(running) = &catalog.running else {
            return (!due.is_empty()).then_some(Change::ReplaceDead(due));
        };
        // The plan may rely on a node that has died since.
        let known = running.automatic.as_ref()?;
        due.iter()
            .any(|node| !known.contains(node))
            .then_some(Change::Cancel(running.id))
    }
}
