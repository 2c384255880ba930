//! Decides when the catalog's leader rebuilds the replicas of dead nodes, and when it heals the placement.
//!
//! This only sets the time. Planning a change asks the nodes again, and finds out whether anything is to do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Catalog, Change, Duty, Health, OperationState};
use crate::gossip::State;
use crate::id::{GroupId, Nanos, NodeId};

/// If more than one node and more than one in this many are down, the cause is more likely the network,
/// and copying their data would add to the trouble.
const DOWN_SHARE_MAX: usize = 5;
/// The least time between two looks at the placement, for each member. Each look asks them all.
const LOOK_PAUSE_PER_NODE: Duration = Duration::from_millis(50);
/// How long an operation waits for a target or for lost blocks, at most. A restart should not waste its copies.
const TARGET_WAIT_MAX: Duration = Duration::from_secs(30);

/// Since when each member has failed or worked. A new leader starts counting afresh.
#[derive(Debug, Default)]
pub struct Healer {
    dead_since: BTreeMap<NodeId, Nanos>,
    alive_since: BTreeMap<NodeId, Nanos>,
    /// The targets of the running operation that cannot take their copies.
    unfit_since: BTreeMap<NodeId, Nanos>,
    /// The last operation that has met lost blocks, their log, and the time.
    blocked_since: Option<(u64, GroupId, Nanos)>,
    /// When it last saw an operation, or looked at the placement.
    idle_since: Option<Nanos>,
    /// The last cancelled operation that it knows of.
    cancelled: Option<u64>,
    /// The delays that were running at the last poll, as sentences for the operator.
    pub waits: Vec<String>,
}

/// Keeps the times of the nodes that are known already.
fn track(since: &mut BTreeMap<NodeId, Nanos>, now: Nanos, nodes: impl Iterator<Item = NodeId>) {
    let time = |node| (node, since.get(&node).copied().unwrap_or(now));
    *since = nodes.map(time).collect();
}

/// What remains of a delay, rounded up.
fn seconds_left(now: Nanos, since: Nanos, delay: Duration) -> u64 {
    let left = delay.saturating_sub(Duration::from_nanos(now.since(since).0));
    left.as_secs_f64().ceil() as u64
}

impl Catalog {
    /// The time after which a dead node is rebuilt.
    #[must_use]
    pub fn rebuild_delay(&self) -> Option<Duration> {
        let delays = [self.replace_dead_after_ms, self.heal_after_ms].into_iter();
        delays.flatten().min().map(Duration::from_millis)
    }

    fn last_cancelled(&self) -> Option<u64> {
        let mut history = self.history.iter();
        Some(history.rfind(|it| it.state == OperationState::Cancelled)?.id)
    }
}

impl Healer {
    /// The changes to try, the most urgent first. Gossip's `states` tell which nodes have shut down cleanly.
    pub fn poll(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        health: &Health,
        states: &BTreeMap<NodeId, State>,
    ) -> Vec<Change> {
        if self.is_overruled(catalog) {
            *self = Self::default();
            self.on_changed(catalog);
            return Vec::new();
        }
        self.waits.clear();
        let mut changes = self.give_up_targets(now, catalog, health);
        changes.extend(self.give_up_blocks(now, catalog, health));
        if catalog.rebuild_delay().is_some() {
            changes.extend(self.rebuild(now, catalog, health, states));
            changes.extend(self.heal(now, catalog, health));
        } else {
            (self.dead_since, self.alive_since, self.idle_since) = Default::default();
        }
        changes
    }

    /// Whether an operator has cancelled an operation since the last poll. All delays then start again.
    #[must_use]
    pub fn is_overruled(&self, catalog: &Catalog) -> bool {
        catalog.last_cancelled() > self.cancelled
    }

    /// One of its own changes has been made.
    pub fn on_changed(&mut self, catalog: &Catalog) {
        self.cancelled = catalog.last_cancelled();
    }

    /// Replaces the targets that have stopped working. If that fails, an automatic operation is cancelled.
    fn give_up_targets(&mut self, now: Nanos, catalog: &Catalog, health: &Health) -> Vec<Change> {
        let mut targets = catalog.copies();
        targets.retain(|it, _| health.is_bad_target(*it));
        track(&mut self.unfit_since, now, targets.into_keys());
        let Some(running) = &catalog.running else {
            return Vec::new();
        };
        let limit = TARGET_WAIT_MAX.min(catalog.rebuild_delay().unwrap_or(Duration::MAX));
        let (id, mut due) = (running.id, Vec::new());
        for (&node, &since) in &self.unfit_since {
            // A disk that is filling up has no obstacle yet, and gets no time.
            let obstacle = health.judge(node, Duty::Hold).err();
            let left = seconds_left(now, since, limit) * u64::from(obstacle.is_some());
            due.extend((left == 0 && !running.names(node)).then_some(node));
            let end = match left {
                _ if running.names(node) => format!("repair it, or run 'ringwood op cancel {id}'"),
                0 => "no other node has taken its place yet".into(),
                _ => format!("it looks for another target in {left} s"),
            };
            let who = obstacle.map(|it| catalog.explain(node, &it));
            self.waits.extend(who.map(|it| format!("operation {id} waits for {it}; {end}")));
        }
        if due.is_empty() {
            return Vec::new();
        }
        let cancel = running.automatic.as_ref().map(|_| Change::Cancel(id));
        [Change::Retarget(due)].into_iter().chain(cancel).collect()
    }

    /// Cancels an operation whose copy has met lost blocks. The next plan leaves that log out.
    fn give_up_blocks(&mut self, now: Nanos, catalog: &Catalog, health: &Health) -> Option<Change> {
        let running = catalog.running.as_ref()?;
        let group = running.active.keys().find(|it| catalog.awaits_lost_blocks(**it, health))?;
        // A survey that misses the leader does not restart the delay.
        let known = self.blocked_since.filter(|it| (it.0, it.1) == (running.id, *group));
        let (id, since) = (running.id, known.map_or(now, |it| it.2));
        self.blocked_since = Some((id, *group, since));
        let left = seconds_left(now, since, TARGET_WAIT_MAX);
        let log = catalog.topology.logs[group].shown_name();
        self.waits.push(format!(
            "operation {id} is cancelled in {left} s, unless a node supplies the lost blocks of {log}"
        ));
        (left == 0).then_some(Change::Cancel(id))
    }

    /// Drained nodes are expected back. So are those that shut down cleanly, unless the cluster heals itself.
    fn rebuild(
        &mut self,
        now: Nanos,
        catalog: &Catalog,
        health: &Health,
        states: &BTreeMap<NodeId, State>,
    ) -> Option<Change> {
        let logs = catalog.topology.logs.values();
        let holders = BTreeSet::from_iter(logs.flat_map(|log| &log.holders).copied());
        let (known, mut due) = (std::mem::take(&mut self.dead_since), Vec::new());
        let is_down =
            |it: &&NodeId| health.down.contains(it) && states.get(it) != Some(&State::Alive);
        let down_count = holders.iter().filter(is_down).count();
        let count = catalog.members.values().filter(|it| !it.is_joining).count();
        for node in holders {
            let Err(obstacle) = health.judge(node, Duty::Vote) else {
                continue;
            };
            let who = catalog.explain(node, &obstacle);
            if catalog.is_in_contact(node, health) {
                self.waits.push(format!(
                    "healing does not rebuild {who}, because it reaches a majority of each of its logs"
                ));
                continue;
            }
            let delay = match states.get(&node) {
                _ if catalog.members.get(&node).is_none_or(|it| it.is_drained) => None,
                Some(State::Left) => catalog.heal_after_ms.map(Duration::from_millis),
                _ => catalog.rebuild_delay(),
            };
            let since = known.get(&node).copied().unwrap_or(now);
            self.dead_since.extend(delay.map(|_| (node, since)));
            match delay.map(|it| seconds_left(now, since, it)) {
                Some(0) if down_count > (count / DOWN_SHARE_MAX).max(1) => self.waits.push(format!(
                    "healing waits for {who}, because {down_count} of {count} nodes are down; 'ringwood member rebuild' does not wait"
                )),
                Some(0) => due.push(node),
                Some(left) => self.waits.push(format!("healing waits {left} s for {who}")),
                None => self.waits.push(format!(
                    "healing waits for {who}, without a limit, because it was drained or shut down"
                )),
            }
        }
        (!due.is_empty()).then_some(Change::ReplaceDead(due))
    }

    /// A node takes part only once it has worked for the delay, so one that keeps failing causes no moves.
    fn heal(&mut self, now: Nanos, catalog: &Catalog, health: &Health) -> Option<Change> {
        let members = || catalog.members.keys().copied();
        let works = |node: &NodeId| health.judge(*node, Duty::Vote).is_ok();
        track(&mut self.alive_since, now, members().filter(works));
        let since = *self.idle_since.get_or_insert(now);
        let Some(delay) = catalog.heal_after_ms.filter(|_| catalog.running.is_none()) else {
            self.idle_since = Some(now);
            return None;
        };
        let (delay, count) = (Duration::from_millis(delay), catalog.members.len());
        let left = seconds_left(now, since, delay.max(LOOK_PAUSE_PER_NODE * count as u32));
        let is_short = |(group, wanted)| catalog.target_of(group).len() < wanted && wanted <= count;
        if catalog.wanted_counts().any(is_short) {
            self.waits.push(format!("healing waits {left} s, and then adds missing replicas on nodes that have room and have worked for {delay:?}"));
        }
        (left == 0).then(|| {
            self.idle_since = Some(now);
            let is_steady = |it: &Nanos| seconds_left(now, *it, delay) == 0;
            let is_unsteady = |node: &NodeId| !self.alive_since.get(node).is_some_and(is_steady);
            Change::Heal(members().filter(is_unsteady).collect())
        })
    }
}
