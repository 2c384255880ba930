//! Plans that rebuild the replicas of lost nodes, and that heal the placement.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Planner, delay_millis};
use crate::catalog::change::listed;
use crate::catalog::entry::Moves;
use crate::catalog::place::Placer;
use crate::catalog::{Catalog, Check, Edit, Health, Refusal};
use crate::id::{GroupId, NodeId, UnixSeconds};

/// Moves what can be moved from these nodes. Returns the logs that move, and those that stay.
fn rebuild(
    catalog: &Catalog,
    health: &Health,
    placer: &mut Placer<'_>,
    dead: &[NodeId],
) -> (Vec<GroupId>, Vec<GroupId>) {
    let mut groups = placer.sorted(catalog.logs_on(dead));
    groups.retain(|group| placer.voters(*group).iter().any(|it| dead.contains(it)));
    groups.into_iter().partition(|&group| {
        let count = catalog.target_of(group).len();
        let voters = placer.resized_within_room(group, count, None);
        let moves = voters.len() == count
            && health.tolerance(group, &voters).is_some()
            && placer.can_move(group);
        if moves {
            placer.set(group, &voters);
        }
        moves
    })
}

impl Planner<'_> {
    pub(super) fn set_heal_delay(&mut self, delay: Option<Duration>) -> Result<Edit, Refusal> {
        self.plan.summary = match delay {
            Some(delay) => format!("heal the cluster after {delay:?}"),
            None => "turn --heal-after off".into(),
        };
        let millis = delay_millis(delay)?;
        self.describe_delays(self.catalog.replace_dead_after_ms, millis);
        Ok(Edit::HealAfter { millis })
    }

    /// States what the cluster does with both delays.
    pub(super) fn describe_delays(&mut self, dead_ms: Option<u64>, heal_ms: Option<u64>) {
        let [dead, heal] = [dead_ms, heal_ms].map(|it| it.map(Duration::from_millis));
        if let Some(delay) = dead.filter(|dead| heal.is_none_or(|it| *dead < it)) {
            self.step(format!(
                "rebuild the replicas of nodes that are dead for {delay:?}, by --replace-dead-after"
            ));
        }
        if let Some(delay) = heal {
            self.step(format!("rebuild the replicas of nodes that are down for {delay:?} and not drained, by --heal-after"));
            self.step("also add missing replicas, repair racks, and relieve nearly full disks");
        } else if dead.is_none() {
            self.step("never move a replica automatically");
            let running = self.catalog.running.iter().filter(|it| it.automatic.is_some());
            let warning = |id| format!("operation {id} goes on, until 'ringwood op cancel'");
            self.plan.warnings.extend(running.map(|it| warning(it.id)));
        }
    }

    pub(super) fn rebuild_members(&mut self, names: &[String]) -> Result<Edit, Refusal> {
        let nodes = self.find_all(names)?;
        if let Some(node) = nodes.iter().find(|it| !self.has_failed(**it)) {
            let reason = format!("{} is running", self.catalog.names([node]));
            let fix =
                "use 'ringwood member remove' or 'ringwood member replace' for a running node";
            return Err(Refusal::new(Check::Invalid, reason, fix));
        }
        self.require_idle()?;
        self.plan.summary = format!("rebuild the replicas of {}", self.catalog.names(&nodes));
        let placer = Placer::new(self.catalog, self.health, &[], &nodes);
        self.rebuild(placer, &nodes, false).map(Edit::Move)
    }

    /// Refuses to copy logs with lost blocks, because the copy would never end.
    pub(super) fn require_blocks(&self, groups: &[GroupId]) -> Result<(), Refusal> {
        let is_lost = |group| self.health.uncopyable.contains(&group);
        let names = listed(groups.iter().filter_map(|group| {
            let log = self.catalog.topology.logs.get(group)?;
            (is_lost(*group) || log.kept.is_some_and(is_lost)).then(|| log.shown_name())
        }));
        if names.is_empty() {
            return Ok(());
        }
        Err(Refusal::new(
            Check::Invalid,
            format!("{names} cannot get a new replica, because no running node has all the blocks"),
            "start all nodes and run 'ringwood scrub'; if the alarm stays, see \"Lost blocks\" in the troubleshooting guide",
        ))
    }

    /// What these logs lack for a move.
    pub(super) fn lack_of(&self, groups: &[GroupId]) -> &'static str {
        match self.require_blocks(groups) {
            Ok(()) => "live majority",
            Err(_) => "live majority with all the blocks",
        }
    }

    /// The nodes stay members, and keep the logs that cannot move.
    fn rebuild(
        &mut self,
        mut placer: Placer<'_>,
        dead: &[NodeId],
        is_automatic: bool,
    ) -> Result<Moves, Refusal> {
        let (_, left) = rebuild(self.catalog, self.health, &mut placer, dead);
        let mut targets = placer.targets();
        if is_automatic {
            // A node behind a broken link keeps the logs whose majorities it reaches.
            targets = self.harmless_targets(&placer);
            targets.retain(|group, _| {
                let voters = self.catalog.origin_of(*group);
                let is_lost = |it: &NodeId| !self.health.is_in_contact(*it, voters);
                dead.iter().filter(|it| voters.contains(it)).any(is_lost)
                    || !dead.iter().any(|it| voters.contains(it))
            });
        }
        let moves = self.moves(&placer, targets, Vec::new(), Vec::new())?;
        let names = self.catalog.names(dead);
        if moves.targets.is_empty() && left.is_empty() {
            let (reason, fix) =
                (format!("there is no replica on {names}"), "see 'ringwood member list'");
            return Err(Refusal::new(Check::NotFound, reason, fix));
        }
        let (cramped, lost): (Vec<_>, Vec<_>) = left.iter().partition(|it| placer.can_move(**it));
        if moves.targets.is_empty() && cramped.is_empty() {
            return Err(self.lost_logs(&lost));
        } else if moves.targets.is_empty() {
            let reason = format!("no other node can take {}", self.log_names(cramped));
            let fix = "add a node or disk space, or use 'ringwood member replace'";
            return Err(Refusal::new(Check::TooFewNodes, reason, fix));
        }
        let majority = format!("a {}", self.lack_of(&lost));
        for (groups, cause) in [(lost, &*majority), (cramped, "another node with room")] {
            if !groups.is_empty() {
                let logs = self.log_names(groups);
                self.plan
                    .warnings
                    .push(format!("{logs} will stay on {names}, for lack of {cause}"));
            }
        }
        Ok(moves)
    }

    /// Rebuilds those of the nodes that have failed, or first cancels an operation that is in the way.
    pub(super) fn replace_dead(&mut self, nodes: &[NodeId]) -> Result<Edit, Refusal> {
        let mut dead = nodes.to_vec();
        dead.retain(|it| self.has_failed(*it) && !self.catalog.is_in_contact(*it, self.health));
        let names = self.catalog.names(&dead);
        if let Some(id) = self.operation_in_the_way(&dead) {
            let edit = self.cancel(id)?;
            self.plan.summary += &format!(", to rebuild the replicas of {names}");
            return Ok(edit);
        }
        self.require_idle()?;
        self.plan.summary = format!("rebuild the replicas of {names} (dead)");
        let placer = Placer::new(self.catalog, self.health, &[], &dead).with_reserve();
        let moves = self.rebuild(placer, &dead, true)?;
        Ok(self.automatic(moves))
    }

    /// The running operation, if a rebuild would restore a replica that it does not.
    fn operation_in_the_way(&self, dead: &[NodeId]) -> Option<u64> {
        let running = self.catalog.running.as_ref()?;
        let planned = Placer::new(self.catalog, self.health, &[], &[]);
        let needs_dead = |group| planned.voters(group).iter().any(|it| dead.contains(it));
        // An operation that copies to a dead node, or moves a lost log, cannot end. Operators cancel their own.
        // Only dead nodes count here. A node that is slow to answer must not make a rebuild start over.
        let dead_count = |it: &GroupId| {
            let origin = self.catalog.origin_of(*it).iter();
            origin.filter(|it| dead.contains(it)).count()
        };
        let is_lost = |it: &GroupId| {
            let origin = self.catalog.origin_of(*it);
            2 * dead_count(it) >= origin.len() && self.health.tolerance(*it, origin).is_none()
        };
        let is_stuck = self.catalog.copies().keys().any(|it| dead.contains(it))
            || running.active.keys().any(is_lost);
        match &running.automatic {
            Some(_) if is_stuck => return Some(running.id),
            // It rebuilds these nodes already. The next rebuild takes the logs that it has left out.
            Some(known)
                if dead.iter().all(|it| known.contains(it))
                    && running.active.keys().any(|it| dead_count(it) > 0) =>
            {
                return None;
            }
            _ => {}
        }
        let mut idle = self.catalog.clone();
        idle.cancel(UnixSeconds(0), running.id).ok()?;
        let mut placer = Placer::new(&idle, self.health, &[], dead).with_reserve();
        let (rebuilt, _) = rebuild(&idle, self.health, &mut placer, dead);
        rebuilt.into_iter().any(needs_dead).then_some(running.id)
    }

    /// Adds missing replicas, or else repairs racks and relieves disks, without the `unsteady` nodes.
    pub(super) fn heal(&mut self, unsteady: &[NodeId]) -> Result<Edit, Refusal> {
        self.require_idle()?;
        let mut health = self.health.clone();
        health.down.extend(unsteady);
        let mut placer = Placer::new(self.catalog, &health, &[], &[]).with_reserve();
        // Two founders keep their two voters. A failure for lack of nodes must not hold up the logs.
        if placer.catalog_size() >= 3 {
            let _ = self.resize_catalog(&mut placer, None);
        }
        self.grow_logs(&mut placer);
        self.plan.summary = "heal: add missing replicas".into();
        let grows =
            |(group, to): (&GroupId, &Vec<NodeId>)| to.len() > self.catalog.target_of(*group).len();
        if !placer.targets().iter().any(grows) {
            placer.repair();
            self.plan.summary = "heal: repair racks and relieve disks".into();
        }
        let targets = self.harmless_targets(&placer);
        let moves = self.moves(&placer, targets, Vec::new(), Vec::new())?;
        if moves.targets.is_empty() || self.catalog.heal_after_ms.is_none() {
            let (reason, fix) = ("there is nothing to heal", "see 'ringwood status'");
            return Err(Refusal::new(Check::NotFound, reason, fix));
        }
        Ok(self.automatic(moves))
    }

    /// The placer's moves, without those after which a log would survive the loss of fewer racks.
    fn harmless_targets(&self, placer: &Placer<'_>) -> BTreeMap<GroupId, Vec<NodeId>> {
        let (racks, mut targets) = (self.catalog.racks_with(&[]), placer.targets());
        let tolerance = |voters: &[NodeId]| {
            let works = |it: &&NodeId| self.health.is_in_contact(**it, voters);
            let live = Vec::from_iter(voters.iter().filter(works).copied());
            racks.tolerance_of(&live, voters.len())
        };
        targets.retain(|group, to| {
            !racks.are_used() || tolerance(to) >= tolerance(self.catalog.origin_of(*group))
        });
        targets
    }

    fn automatic(&self, moves: Moves) -> Edit {
        let members = self.catalog.members.keys().copied();
        let automatic = Some(members.filter(|it| self.has_failed(*it)).collect());
        Edit::Move(Moves { automatic, ..moves })
    }

    pub(super) fn lost_logs(&self, groups: &[GroupId]) -> Refusal {
        if let Err(refusal) = self.require_blocks(groups) {
            return refusal;
        }
        let logs = self.log_names(groups.iter().copied());
        let members = self.catalog.members.keys();
        let down = self.catalog.names(members.filter(|it| self.has_failed(**it)));
        Refusal::new(
            Check::NoMajority,
            format!("there is no live majority for {logs}; down: {down}"),
            "start or reconnect those nodes, which may still serve clients; if they are lost for good, use 'ringwood log delete', or see 'ringwood recover --help'",
        )
    }
}
