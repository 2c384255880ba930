//! Decides when the catalog's leader rebuilds the replicas of dead nodes, and when it heals the placement.
//!
//! Gossip only sets the time. Planning a change asks the nodes, and finds out whether anything is to do.

use std::collections::{BTreeMap, BTreeSet};

use super::{Catalog, Change};
use crate::gossip::State;
use crate::id::{Nanos, NodeId};

/// If more than one node and more than one in this many look dead, the cause is more likely the
/// network, and copying their data would add to the trouble.
const DEAD_SHARE_MAX: usize = 5;
/// The least time between two looks at the placement, for each member. Each look asks them all.
const LOOK_PAUSE_PER_NODE_MS: u64 = 50;

/// Since when each member has been dead or alive. A new leader starts counting afresh.
#[derive(Debug, Default)]
pub struct Healer {
    dead_since: BTreeMap<NodeId, Nanos>,
    alive_since: BTreeMap<NodeId, Nanos>,
    /// When it last saw an operation, or looked at the placement.
    idle_since: Option<Nanos>,
}

/// Keeps the times of the nodes that are known already.
fn track(since: &mut BTreeMap<NodeId, Nanos>, now: Nanos, nodes: impl Iterator<Item = NodeId>) {
    let time = |node| (node, since.get(&node).copied().unwrap_or(now));
    *since = nodes.map(time).collect();
}

fn has_passed(now: Nanos, since: Nanos, millis: u64) -> bool {
    now.since(since) >= Nanos(millis.saturating_mul(1_000_000))
}

impl Healer {
    /// The changes to try, given gossip's view. The most urgent is first.
    pub fn poll(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        states: &BTreeMap<NodeId, State>,
    ) -> Vec<Change> {
        let rebuild = self.rebuild(now, catalog, states);
        let heal = self.heal(now, catalog, states);
        rebuild.into_iter().chain(heal).collect()
    }

    /// Drained nodes are expected back. So are those that shut down cleanly, unless the cluster heals itself.
    fn rebuild(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        states: &BTreeMap<NodeId, State>,
    ) -> Option<Change> {
        let delay = |node: &NodeId| match states.get(node) {
            _ if catalog.members.get(node).is_none_or(|it| it.is_drained) => None,
            None | Some(State::Dead) => {
                let delays = [catalog.replace_dead_after_ms, catalog.heal_after_ms];
                delays.into_iter().flatten().min()
            }
            Some(State::Left) => catalog.heal_after_ms,
            Some(_) => None,
        };
        let is_on = (catalog.replace_dead_after_ms.or(catalog.heal_after_ms)).is_some();
        let logs = catalog.topology.logs.values().take_while(|_| is_on);
        let mut failing = BTreeSet::from_iter(logs.flat_map(|log| &log.holders).copied());
        failing.retain(|node| states.get(node) != Some(&State::Alive));
        let member_count = catalog.members.values().filter(|it| !it.is_joining).count();
        let is_plausible = failing.len() <= (member_count / DEAD_SHARE_MAX).max(1);
        failing.retain(|node| is_plausible && delay(node).is_some());
        track(&mut self.dead_since, now, failing.into_iter());
        let is_due = |(node, since): &(&NodeId, &Nanos)| {
            delay(node).is_some_and(|it| has_passed(now, **since, it))
        };
        let due = Vec::from_iter(self.dead_since.iter().filter(is_due).map(|it| *it.0));
        (!due.is_empty()).then_some(Change::ReplaceDead(due))
    }

    /// A node takes part only once it has been alive for the delay, so one that keeps failing causes no moves.
    fn heal(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        states: &BTreeMap<NodeId, State>,
    ) -> Option<Change> {
        let members = || catalog.members.keys().copied();
        let is_alive = |node: &NodeId| states.get(node) == Some(&State::Alive);
        track(&mut self.alive_since, now, members().filter(is_alive));
        let since = *self.idle_since.get_or_insert(now);
        let Some(delay) = catalog.heal_after_ms.filter(|_| catalog.running.is_none()) else {
            self.idle_since = Some(now);
            return None;
        };
        let pause = delay.max(LOOK_PAUSE_PER_NODE_MS * catalog.members.len() as u64);
        has_passed(now, since, pause).then(|| {
            self.idle_since = Some(now);
            let is_steady = |it: &Nanos| has_passed(now, *it, delay);
            let is_unsteady = |node: &NodeId| !self.alive_since.get(node).is_some_and(is_steady);
            Change::Heal(members().filter(is_unsteady).collect())
        })
    }
}
