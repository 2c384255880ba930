//! Runs an operation: starts its moves a batch at a time, and completes them as nodes report.
//!
//! This is part of the state machine, so an operation needs no coordinator that could fail.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::entry::Moves;
use super::{Catalog, Operation, OperationState, Outcome, Refusal};
use crate::id::{GroupId, NodeId, UnixSeconds};
use crate::topology::{CATALOG, Settled, is_default};

/// Moves in progress. Each batch costs every node a few writes of the catalog file.
const ACTIVE_COUNT_MAX: usize = 256;
/// Beyond [`ACTIVE_COUNT_MIN`] moves, the bytes that they may copy together.
const ACTIVE_SIZE_MAX: u64 = 256 << 20;
const ACTIVE_COUNT_MIN: usize = 4;

/// A log whose voters are changing. It outlives a cancelled operation, and may get a new target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Move {
    /// The last settled voters.
    pub(super) from: Vec<NodeId>,
    pub(super) to: Vec<NodeId>,
    /// The revision that the new holders must apply before the leader is told; `None` afterwards.
    /// A holder that lags could otherwise delete an earlier replica that is in use again.
    awaits: Option<u64>,
    /// If a recovery has removed nodes from `from`: how many voters the log needs until it has removed them too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) quorum: usize,
}

/// A log, its new voters, and the bytes to copy.
pub(super) type Target = (GroupId, Vec<NodeId>, u64);

/// The operation in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) id: u64,
    pub(super) adding: Vec<NodeId>,
    pub(super) leaving: Vec<NodeId>,
    pub(super) automatic: Option<Vec<NodeId>>,
    pub(super) pending: VecDeque<Target>,
    /// The moves that it has started, with their bytes.
    pub(super) active: BTreeMap<GroupId, u64>,
    /// Further reassignments may join it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_reassignment: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) successor: Option<NodeId>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) pins: Vec<GroupId>,
}

impl Running {
    /// Whether the operator has chosen this target, so that no other may take its place.
    pub(super) fn names(&self, node: NodeId) -> bool {
        self.is_reassignment || self.adding.contains(&node) || self.successor == Some(node)
    }
}

impl Catalog {
    /// The running operation.
    #[must_use]
    pub fn running(&self) -> Option<&Operation> {
        self.operation(self.running.as_ref()?.id)
    }

    /// An operation that is still in the history.
    #[must_use]
    pub fn operation(&self, id: u64) -> Option<&Operation> {
        self.history.iter().rfind(|operation| operation.id == id)
    }

    /// Whether no replica is moving.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.running.is_none() && self.moves.is_empty()
    }

    /// Whether a move waits to hear that `node` has applied `revision`.
    #[must_use]
    pub fn awaits_applied(&self, node: NodeId, revision: u64) -> bool {
        let known = self.members.get(&node).map_or(u64::MAX, |member| member.applied);
        let awaits =
            |it: &Move| it.awaits.is_some_and(|awaited| known < awaited && awaited <= revision);
        let is_newcomer = |it: &Move| it.to.contains(&node) && !it.from.contains(&node);
        self.moves.values().any(|it| awaits(it) && is_newcomer(it))
            || self.outdates_copies(node, revision)
    }

    /// Whether a move waits for this report.
    #[must_use]
    pub fn awaits_settled(&self, group: GroupId, settled: Settled) -> bool {
        self.moves.get(&group).is_some_and(|it| it.awaits.is_none())
            && self.topology.logs[&group].epoch == settled.epoch
    }

    /// The voters that a log has, or is moving to.
    pub(super) fn target_of(&self, group: GroupId) -> &[NodeId] {
        self.moves.get(&group).map_or(&self.topology.logs[&group].voters, |it| &it.to)
    }

    /// A log's last settled voters.
    pub(super) fn origin_of(&self, group: GroupId) -> &[NodeId] {
        self.moves.get(&group).map_or(&self.topology.logs[&group].voters, |it| &it.from)
    }

    /// See [`Move::quorum`]; 0 if it does not apply.
    pub(super) fn quorum_of(&self, group: GroupId) -> usize {
        self.moves.get(&group).map_or(0, |it| it.quorum)
    }

    /// `None` unless all targets are voter sets of nodes that stay.
    pub(super) fn resolve_targets(&self, moves: &Moves) -> Option<VecDeque<Target>> {
        let stays =
            |node: &NodeId| self.members.contains_key(node) && !moves.leaving.contains(node);
        let resolve = |(group, to, size): &(GroupId, Vec<u16>, u64)| {
            let to = moves.nodes.resolve(to).filter(|to| to.iter().all(stays))?;
            Some((*group, to, *size))
        };
        moves.targets.iter().map(resolve).collect()
    }

    pub(super) fn start(
        &mut self,
        time: UnixSeconds,
        summary: String,
        moves: Moves,
    ) -> Result<Outcome, Refusal> {
        let pending = self
            .resolve_targets(&moves)
            .filter(|_| self.running.is_none())
            .ok_or_else(Refusal::outdated)?;
        self.store_wanted_counts();
        for (id, member) in &mut self.members {
            member.is_joining &= !moves.adding.contains(id);
        }
        let operation = self.record(time, summary);
        (operation.state, operation.ended_at) = (OperationState::Running, None);
        operation.logs_total = pending.len();
        operation.bytes_total = total(pending.iter().map(|(.., size)| size));
        let id = operation.id;
        self.running = Some(Running {
            id,
            adding: moves.adding,
            leaving: moves.leaving,
            automatic: moves.automatic,
            successor: moves.successor,
            pending,
            ..Running::default()
        });
        Ok(Outcome::Operation(id))
    }

    /// Ends the operation at once. Its unfinished moves are reversed in the background.
    pub(super) fn cancel(&mut self, time: UnixSeconds, id: u64) -> Result<Outcome, Refusal> {
        let running =
            self.running.take_if(|running| running.id == id).ok_or_else(Refusal::outdated)?;
        for group in running.active.into_keys() {
            self.begin_move(group, self.origin_of(group).to_vec());
        }
        self.reverse_reassignments();
        for node in running.adding {
            let is_used =
                self.topology.logs.keys().any(|group| self.target_of(*group).contains(&node));
            self.members.entry(node).and_modify(|member| member.is_joining = !is_used);
        }
        self.end(time, id, OperationState::Cancelled);
        Ok(Outcome::Operation(id))
    }

    pub(super) fn on_progress(
        &mut self,
        time: UnixSeconds,
        node: NodeId,
        applied: u64,
        settled: Vec<(GroupId, Settled)>,
    ) {
        if self.outdates_copies(node, applied) {
            // The nodes store the catalog when its revision changes, and must know this after a restart without a quorum.
            self.topology.revision += 1;
        }
        self.members.entry(node).and_modify(|member| member.applied = member.applied.max(applied));
        for (group, settled) in settled {
            if self.awaits_settled(group, settled) {
                self.moves.remove(&group);
                let log = Arc::make_mut(self.topology.logs.get_mut(&group).expect("it was moving"));
                (log.holders, log.settled) = (log.voters.clone(), settled);
                log.end_force();
                self.topology.revision += 1;
            }
        }
        self.advance_moves(time);
    }

    /// Starts and publishes the moves that are due, and ends a finished operation.
    pub(super) fn advance_moves(&mut self, time: UnixSeconds) {
        if let Some(mut running) = self.running.take() {
            running.active.retain(|group, _| self.moves.contains_key(group));
            self.begin_batch(&mut running);
            if running.is_reassignment {
                self.complete_reassignments(&running);
            }
            let left = running.pending.iter().map(|(.., size)| size).chain(running.active.values());
            let operation =
                self.history.iter_mut().rfind(|it| it.id == running.id).expect("it is kept");
            operation.logs_done = operation.logs_total - left.clone().count();
            operation.bytes_done = operation.bytes_total - total(left);
            if running.active.is_empty() {
                self.remove_members(&running.leaving);
                self.end(time, running.id, OperationState::Done);
            } else {
                self.running = Some(running);
            }
        }
        let epoch = self.topology.revision + 1;
        for (group, it) in &mut self.moves {
            let Some(awaited) = it.awaits else { continue };
            let has_applied =
                |node: &NodeId| self.members.get(node).is_some_and(|it| it.applied >= awaited);
            if it.to.iter().all(|node| it.from.contains(node) || has_applied(node)) {
                it.awaits = None;
                let log = Arc::make_mut(self.topology.logs.get_mut(group).expect("it is moving"));
                (log.voters, log.epoch) = (it.to.clone(), epoch);
                self.topology.revision = epoch;
            }
        }
    }

    fn begin_batch(&mut self, running: &mut Running) {
        if running.active.len() > ACTIVE_COUNT_MAX / 2 {
            return;
        }
        while let Some((group, _, size)) = running.pending.front() {
            // Cancelling needs the catalog, so it must not depend on a node that cannot finish a copy.
            if *group == CATALOG && !running.active.is_empty() && self.moves_catalog_last() {
                break;
            }
            let fits = total(running.active.values().chain([size])) <= ACTIVE_SIZE_MAX;
            if running.active.len() >= if fits { ACTIVE_COUNT_MAX } else { ACTIVE_COUNT_MIN } {
                break;
            }
            let (group, to, size) = running.pending.pop_front().expect("it has a front");
            if self.topology.logs.contains_key(&group) {
                self.begin_move(group, to);
                running.active.insert(group, size);
            }
        }
    }

    pub(super) fn begin_move(&mut self, group: GroupId, to: Vec<NodeId>) {
        self.topology.revision += 1;
        let from = self.origin_of(group).to_vec();
        let log = Arc::make_mut(self.topology.logs.get_mut(&group).expect("the log exists"));
        log.holders.extend(&to);
        log.holders.sort_unstable();
        log.holders.dedup();
        self.moves.insert(
            group,
            Move { from, to, awaits: Some(self.topology.revision), quorum: self.quorum_of(group) },
        );
    }

    pub(super) fn end(&mut self, time: UnixSeconds, id: u64, state: OperationState) {
        let operation = self.history.iter_mut().rfind(|it| it.id == id).expect("it is kept");
        (operation.state, operation.ended_at) = (state, Some(time.0));
        self.version += 1;
        self.topology.revision += 1;
    }
}

pub(super) fn total<'a>(sizes: impl Iterator<Item = &'a u64>) -> u64 {
    sizes.fold(0, |sum, size| sum.saturating_add(*size))
}
