//! Plans for logs whose nodes a Kafka client chooses.

use std::collections::{BTreeMap, BTreeSet};

use super::Planner;
use crate::catalog::change::listed;
use crate::catalog::place::Placer;
use crate::catalog::{Check, Edit, Refusal};
use crate::id::{GroupId, NodeId};
use crate::limits::VOTER_COUNT_MAX;
use crate::topology::Level;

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
        self.catalog
            .require_level(Level::V3, "manual assignments")?;
        let factor = assignments.first().map_or(0, Vec::len);
        if names.len() != assignments.len() || assignments.iter().any(|it| it.len() != factor) {
            return Err(invalid(
                "the partitions would have different numbers of replicas".into(),
            ));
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
            return Err(invalid(format!(
                "log {name} would have two replicas on one node"
            )));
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
        catalog.require_level(Level::V3, "reassignments")?;
        if !catalog
            .running
            .as_ref()
            .is_some_and(|it| it.is_reassignment)
        {
            self.require_idle()?;
        }
        let groups = self.find_logs(&Vec::from_iter(assignments.keys().cloned()))?;
        let (mut placer, roster) = (Placer::new(catalog, self.health, &[], &[]), self.roster());
        let (mut logs, mut affected) = (Vec::new(), BTreeSet::<GroupId>::new());
        for group in groups {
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
                    return Err(Refusal::new(
                        Check::NotFound,
                        reason,
                        "see 'ringwood op list'",
                    ));
                }
            };
            placer.set(group, &voters);
            logs.push((group, roster.positions(nodes)));
            affected.extend(log.kept.into_iter().chain([group]));
        }
        self.plan.summary = format!("reassign {}", listed(assignments.keys()));
        let mut targets = placer.targets();
        targets.retain(|group, _| affected.contains(group));
        let mut moves = self.moves(&placer, targets.clone(), Vec::new(), Vec::new())?;
        // The others have their voters now, but an earlier reassignment may be about to move them.
        for (group, ..) in &moves.targets {
            targets.remove(group);
        }
        let others = targets.iter();
        (moves.targets).extend(others.map(|(group, to)| (*group, roster.positions(to), 0)));
        Ok(Edit::Reassign { moves, logs })
    }
}
