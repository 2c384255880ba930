//! Reassignments: moves to the nodes that a Kafka client names. All that are in progress form one
//! operation, and each can be given another target or cancelled by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::Moves;
use super::moves::{Running, total};
use super::{Catalog, Outcome, Refusal};
use crate::id::{GroupId, NodeId, UnixSeconds};
use crate::topology::{CATALOG, Reassignment};

impl Catalog {
    pub(super) fn reassign(
        &mut self,
        time: UnixSeconds,
        summary: String,
        moves: &Moves,
        logs: &[(GroupId, Vec<u16>)],
    ) -> Result<Outcome, Refusal> {
        // A reassignment may have ended since its cancellation was planned.
        let resolve = |(group, to): &(GroupId, Vec<u16>)| {
            let (log, to) = (self.topology.logs.get(group)?, moves.nodes.in_order(to)?);
            let from = match &log.reassignment {
                Some(it) => it.from.clone(),
                None if to.is_empty() => return None,
                None => self.target_of(*group).to_vec(),
            };
            Some((*group, (!to.is_empty()).then_some(Reassignment { from, to })))
        };
        let logs: Option<Vec<_>> = logs.iter().map(resolve).collect();
        let (logs, _) = logs.zip(self.resolve_targets(moves)).ok_or_else(Refusal::outdated)?;
        if !self.running.as_ref().is_some_and(|it| it.is_reassignment) {
            self.start(time, summary, Moves::default())?;
        }
        let running = self.running.as_mut().expect("it has started");
        running.pins.extend(moves.pins);
        running.is_reassignment = true;
        for (group, reassignment) in logs {
            self.alter(group, |log| log.reassignment = reassignment);
        }
        self.retarget(moves)
    }

    /// Adds logs to the running operation, or changes their targets.
    pub(super) fn retarget(&mut self, moves: &Moves) -> Result<Outcome, Refusal> {
        let targets = self.resolve_targets(moves).ok_or_else(Refusal::outdated)?;
        let mut running = self.running.take().ok_or_else(Refusal::outdated)?;
        let mut targets: BTreeMap<_, _> = targets.into_iter().map(|it| (it.0, it)).collect();
        running.pending.retain(|it| !targets.contains_key(&it.0));
        targets.retain(|group, _| self.topology.logs.contains_key(group));
        for (group, to, size) in targets.into_values() {
            if let Some(active_size) = running.active.get_mut(&group) {
                *active_size = size;
                if self.target_of(group) != to {
                    self.begin_move(group, to);
                }
            } else if self.target_of(group) != to || self.moves.contains_key(&group) {
                running.pending.push_back((group, to, size));
            }
        }
        running.pending.make_contiguous().sort_by_key(|it| it.0 == CATALOG);
        let left = running.pending.iter().map(|it| &it.2);
        let (left, id) = (left.chain(running.active.values()), running.id);
        let operation = self.history.iter_mut().rfind(|it| it.id == id);
        let operation = operation.expect("it is kept");
        operation.logs_total = operation.logs_done + left.clone().count();
        operation.bytes_total = total(left.chain([&operation.bytes_done]));
        self.running = Some(running);
        Ok(Outcome::Operation(id))
    }

    /// Gives their new assignments to the logs that have moved.
    pub(super) fn complete_reassignments(&mut self, running: &Running) {
        let pending = running.pending.iter().map(|it| it.0);
        let moving: BTreeSet<GroupId> = pending.chain(running.active.keys().copied()).collect();
        for (group, log) in &mut self.topology.logs {
            let has_moved =
                !moving.contains(group) && log.kept.is_none_or(|it| !moving.contains(&it));
            if has_moved && !log.is_pinned && running.pins.contains(group) {
                Arc::make_mut(log).is_pinned = true;
                self.topology.revision += 1;
            }
            if log.reassignment.is_some() && has_moved {
                let log = Arc::make_mut(log);
                log.assigned = log.reassignment.take().expect("it is set").to;
                log.has_spare = log.voters.len() > log.assigned.len();
                log.wanted = Some(log.voters.len() as u8);
                self.topology.revision += 1;
            }
        }
    }

    /// Cancels all reassignments. A log that has moved before its kept log returns too.
    pub(super) fn reverse_reassignments(&mut self) {
        let mut returning: Vec<(GroupId, Vec<NodeId>)> = Vec::new();
        let logs = self.topology.logs.iter_mut();
        for (group, log) in logs.filter(|(_, log)| log.reassignment.is_some()) {
            let from = Arc::make_mut(log).reassignment.take().expect("it is set").from;
            returning.extend(log.kept.map(|kept| (kept, from.clone())));
            returning.push((*group, from));
        }
        for (group, from) in returning {
            if self.target_of(group) != from {
                self.begin_move(group, from);
            }
        }
    }
}
