//! Plans that give single logs their nodes, also while an operation runs.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::catalog::change::listed;
use crate::catalog::entry::Moves;
use crate::catalog::place::Placer;
use crate::catalog::{Check, Edit, Refusal, SettingChanges};
use crate::id::{GroupId, NodeId};
use crate::limits::VOTER_COUNT_MAX;

type Logs = BTreeSet<GroupId>;

fn invalid(reason: String) -> Refusal {
    let fix = format!("name 1 to {VOTER_COUNT_MAX} different members for each partition");
    Refusal::new(Check::Invalid, reason, fix)
}

impl Planner<'_> {
    /// Checks the assignments of new logs, and returns the number of replicas of each.
    pub(super) fn check_assignments(
        &self,
        names: &[String],
        assignments: &[Vec<NodeId>],
        placer: &Placer<'_>,
    ) -> Result<usize, Refusal> {
        let factor = assignments.first().map_or(0, Vec::len);
        if names.len() != assignments.len() || assignments.iter().any(|it| it.len() != factor) {
            return Err(invalid("the partitions would have different numbers of replicas".into()));
        }
        for (name, nodes) in names.iter().zip(assignments) {
            self.check_assignment(name, nodes)?;
        }
        Ok(placer.replica_count(factor))
    }

    fn check_assignment(&self, name: &str, nodes: &[NodeId]) -> Result<(), Refusal> {
        let count = nodes.len();
        if !(1..=VOTER_COUNT_MAX).contains(&count) {
            return Err(invalid(format!("log {name} cannot have {count} replicas")));
        }
        if BTreeSet::from_iter(nodes).len() < count {
            return Err(invalid(format!("log {name} would have two replicas on one node")));
        }
        match nodes.iter().find(|it| !self.catalog.takes_replicas(**it)) {
            Some(node) => Err(invalid(format!(
                "log {name} cannot be on {}, which is not a member, or is leaving",
                self.catalog.names([node])
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn reassign(
        &mut self,
        assignments: &BTreeMap<String, Vec<NodeId>>,
    ) -> Result<Edit, Refusal> {
        let catalog = self.catalog;
        let groups = self.find_logs(&Vec::from_iter(assignments.keys().cloned()))?;
        let (mut placer, roster) = (Placer::new(catalog, self.health, &[], &[]), self.roster());
        let mut logs = Vec::new();
        for &group in &groups {
            let log = &catalog.topology.logs[&group];
            let nodes = &assignments[&log.name];
            let voters = match &log.reassignment {
                _ if !nodes.is_empty() => {
                    self.check_assignment(&log.name, nodes)?;
                    placer.with_spare(group, nodes)
                }
                Some(reassignment) => reassignment.from.clone(),
                None => {
                    let reason = format!("log {} is not being reassigned", log.name);
                    return Err(Refusal::new(Check::NotFound, reason, "see 'ringwood op list'"));
                }
            };
            placer.set(group, &voters);
            logs.push((group, roster.positions(nodes)));
        }
        // A cancellation only returns to the earlier count.
        let assigned = assignments.iter().filter(|(_, nodes)| !nodes.is_empty());
        let counts = assigned.map(|(name, nodes)| (name, Some(placer.replica_count(nodes.len()))));
        self.check_in_sync(counts, &SettingChanges::new())?;
        self.plan.summary = format!("reassign {}", listed(assignments.keys()));
        let moves = self.join_reassignments(&placer, groups)?;
        Ok(Edit::Reassign { moves, logs })
    }

    pub(super) fn move_replica(
        &mut self,
        name: &str,
        from: NodeId,
        to: NodeId,
    ) -> Result<Edit, Refusal> {
        let (catalog, groups) = (self.catalog, self.find_logs(&[name.to_owned()])?);
        let group = *groups.first().expect("it was found");
        let mut placer = Placer::new(catalog, self.health, &[], &[]);
        let (log, voters) = (&catalog.topology.logs[&group], placer.voters(group));
        if log.reassignment.is_some() || !voters.contains(&from) {
            let (reason, fix) = (format!("{name} is being moved"), "see 'ringwood op list'");
            return Err(Refusal::new(Check::Conflict, reason, fix));
        }
        let swap = |node: &NodeId| if *node == from { to } else { *node };
        let voters = Vec::from_iter(voters.iter().map(swap));
        self.check_assignment(name, &voters)?;
        placer.set(group, &voters);
        // An assignment follows the replica. Storing it also sets the wanted count, which must stay.
        let mut logs = Vec::new();
        if log.assigned.contains(&from) && log.wanted == Some(voters.len() as u8) {
            let nodes = Vec::from_iter(log.declared_replicas(None).iter().map(swap));
            logs.push((group, self.roster().positions(&nodes)));
        }
        let [from, to] = [from, to].map(|it| catalog.topology.name_of(it));
        self.plan.summary = format!("move the replica of {name} from {from} to {to}");
        let mut moves = self.join_reassignments(&placer, groups)?;
        moves.pins = Some(group);
        Ok(Edit::Reassign { moves, logs })
    }

    fn join_reassignments(&mut self, placer: &Placer<'_>, logs: Logs) -> Result<Moves, Refusal> {
        if !self.catalog.running.as_ref().is_some_and(|it| it.is_reassignment) {
            self.require_idle()?;
        }
        self.amend(placer, logs)
    }

    /// Replaces those of the targets that have stopped working, where another node has room.
    pub(super) fn retarget(&mut self, nodes: &[NodeId]) -> Result<Edit, Refusal> {
        let (catalog, health) = (self.catalog, self.health);
        let running = catalog.running.as_ref().ok_or_else(Refusal::outdated)?;
        let mut bad = nodes.to_vec();
        bad.retain(|it| health.is_bad_target(*it) && !running.names(*it));
        let mut placer = Placer::new(catalog, health, &[], &[]).with_reserve();
        let mut moved = Logs::new();
        for (&group, log) in catalog.topology.logs.iter().filter(|it| !it.1.is_kept()) {
            let (old, parts) = (placer.voters(group), [group, log.kept.unwrap_or(group)]);
            let has_all =
                |node: &NodeId| parts.iter().all(|it| catalog.origin_of(*it).contains(node));
            let mut new = old.clone();
            new.retain(|it| !bad.contains(it) || has_all(it));
            if new != old && placer.can_move(group) {
                placer.set(group, &new);
                new = placer.resized_within_room(group, old.len(), None);
                let helps = new.len() == old.len() && new != old;
                placer.set(group, if helps { &new } else { &old });
                moved.extend(helps.then_some(group));
            }
        }
        let (id, names) = (running.id, catalog.names(&bad));
        if moved.is_empty() {
            let reason = format!("no node can take the place of {names}");
            return Err(Refusal::new(Check::TooFewNodes, reason, "repair it"));
        }
        self.plan.summary = format!("give operation {id} another target than {names}");
        self.amend(&placer, moved).map(Edit::Retarget)
    }

    /// Moves the `affected` logs as drafted, whatever the running operation has planned for them.
    fn amend(&mut self, placer: &Placer<'_>, mut affected: Logs) -> Result<Moves, Refusal> {
        let (catalog, roster) = (self.catalog, self.roster());
        let kept = |it: &GroupId| catalog.topology.logs[it].kept;
        affected.extend(Vec::from_iter(affected.iter().filter_map(kept)));
        let mut targets = placer.targets();
        targets.retain(|group, _| affected.contains(group));
        let mut moves = self.moves(placer, targets.clone(), Vec::new(), Vec::new())?;
        // The others have their voters now, but the operation may be about to move them.
        for (group, ..) in &moves.targets {
            targets.remove(group);
        }
        let others = targets.iter();
        moves.targets.extend(others.map(|(group, to)| (*group, roster.positions(to), 0)));
        Ok(moves)
    }
}
