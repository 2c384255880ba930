//! The stateright model: the actions possible in each state, and the properties that must hold.
//!
//! The checker chooses the order of messages, timers, disk writes and crashes. The production Raft
//! code makes every protocol decision.

use stateright::{Model, Property};

use ringwood_core::id::{NodeId, Term};

use super::cluster::{Budget, Cluster, Shared};
use super::disk::Loss;
use super::node::Input;
use super::table::Table;
use super::turn::Host;
use super::violation::Violation;
use super::wire::{Body, NODE_COUNT, Wire, digest};

/// The limits of a search's state space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// The highest term that a node may reach.
    pub(crate) term_max: u64,
    /// The most blocks in a log.
    pub(crate) last_max: usize,
    /// The most messages in flight.
    pub(crate) wires_max: usize,
    /// The most write batches in flight per node. If 0, writes are durable at once.
    pub(crate) runs_max: usize,
    pub(crate) budget: Budget,
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Deliver(Wire),
    /// Delivers an append, of which the follower can store only this many blocks.
    DeliverShort(Wire, usize),
    Drop(Wire),
    Duplicate(Wire),
    At(NodeId, Input),
    /// An operator accepts data loss on every member.
    AcceptLoss,
}

/// The model: start states, bounds and cached node steps.
pub(crate) struct Search {
    pub(crate) bounds: Bounds,
    pub(crate) starts: Vec<Cluster>,
    /// Enables symmetry reduction, which merges states that differ only in node ids.
    pub(crate) merges_names: bool,
    pub(crate) table: Table,
}

impl Search {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            starts: Vec::new(),
            merges_names: true,
            table: Table::new(Host {
                prompt_disk: bounds.runs_max == 0,
                prompt_beat: bounds.budget.reads > 0,
            }),
        }
    }

    /// The state after `action`, without symmetry reduction; `None` if the action has no effect.
    pub(crate) fn follow(&self, state: &Cluster, action: &Action) -> Option<Cluster> {
        let mut next = state.clone();
        match action {
            Action::Deliver(wire) => self.deliver(&mut next, wire, None)?,
            Action::DeliverShort(wire, room) => {
                next.left.shortages -= 1;
                self.deliver(&mut next, wire, Some(*room))?;
            }
            Action::Drop(wire) => next.take(wire),
            Action::Duplicate(wire) => {
                next.left.duplicates -= 1;
                next.double(wire);
            }
            Action::AcceptLoss => {
                next.left.accepts -= 1;
                for id in state.committed_configuration().members() {
                    self.step(&mut next, *id, &Input::AcceptLoss, digest(&Input::AcceptLoss));
                }
            }
            Action::At(id, input) => {
                let left = &mut next.left;
                match input {
                    Input::Election => left.elections -= 1,
                    Input::Propose => left.proposals -= 1,
                    Input::Crash { .. } => left.crashes -= 1,
                    Input::Transfer { .. } => left.transfers -= 1,
                    Input::Beat => left.beats -= 1,
                    Input::Resend => left.resends -= 1,
                    Input::Read { .. } => left.reads -= 1,
                    Input::Damage { .. } => left.damages -= 1,
                    Input::Ask => left.asks -= 1,
                    Input::Change { .. } => left.changes -= 1,
                    Input::Store
                    | Input::AcceptLoss
                    | Input::Silence
                    | Input::QuorumSilent
                    | Input::HandoverOver
                    | Input::Receive { .. } => {}
                }
                self.step(&mut next, *id, input, digest(input))?;
            }
        }
        Some(next)
    }

    fn deliver(&self, next: &mut Cluster, wire: &Wire, room: Option<usize>) -> Option<()> {
        next.take(wire);
        let input = Input::Receive { from: wire.from, body: wire.body.clone(), room };
        let digest = digest(&(wire.from, wire.digest, room));
        self.step(next, wire.to, &input, digest)
    }

    fn step(&self, next: &mut Cluster, id: NodeId, input: &Input, digest: u64) -> Option<()> {
        let step = self.table.step(next.node(id), input, digest)?;
        next.nodes[id.0 as usize - 1] = step.node.clone();
        for wire in &step.sent {
            next.send(wire.clone());
        }
        next.violation = next.violation.take().or_else(|| step.violation.clone());
        if let Some(term) = step.leads {
            next.note_leader(term, id);
        }
        next.note_commits(id);
        Some(())
    }

    /// The canonical form of `state`, shared by all states that differ from it only in node ids.
    pub(crate) fn merged(&self, state: Cluster) -> Cluster {
        // Configurations name nodes, so there is no symmetry to use.
        if !self.merges_names || state.nodes[0].disk.can_change {
            return state;
        }
        match state.canonical_order() {
            0 => state,
            order => state
                .reordered(order, |node, order, digest| self.table.renamed(node, order, digest)),
        }
    }

    fn inputs_of(&self, node: &Shared, state: &Cluster, add: &mut impl FnMut(Input)) {
        let (raft, bounds, left) = (&node.raft, &self.bounds, &state.left);
        if node.run_count() > 0 {
            add(Input::Store);
        }
        if raft.is_leader() {
            add(Input::QuorumSilent);
            add(Input::HandoverOver);
            if left.resends > 0 {
                add(Input::Resend);
            }
            if left.beats > 0 {
                add(Input::Beat);
            }
            if left.proposals > 0 && node.log().len() < bounds.last_max {
                add(Input::Propose);
            }
            if left.reads > 0 {
                let known = state.history.committed.len() as u64;
                add(Input::Read { known });
            }
            if left.changes > 0 {
                let sets = || (0..1 << state.nodes.len()).map(|bits| bits << 1);
                for voters in sets() {
                    sets()
                        .filter(|learners| voters & learners == 0)
                        .for_each(|learners| add(Input::Change { voters, learners }));
                }
            }
            if left.transfers > 0 {
                let others = (1..=NODE_COUNT as u64).map(NodeId).filter(|id| *id != node.me);
                others.for_each(|to| add(Input::Transfer { to }));
            }
        } else {
            add(Input::Silence);
            if left.elections > 0 && raft.term() < Term(bounds.term_max) {
                add(Input::Election);
            }
        }
        if left.damages > 0 {
            add(Input::Damage { loss: Loss::Block });
            add(Input::Damage { loss: Loss::Vote });
        }
        if left.asks > 0 && raft.possible_loss().is_any() {
            add(Input::Ask);
        }
        if left.crashes > 0 {
            for reached_count in 0..=node.run_count() {
                add(Input::Crash { reached_count });
            }
        }
    }
}

impl Model for Search {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        self.starts.iter().cloned().map(|start| self.merged(start)).collect()
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Action>) {
        if state.violation.is_some() {
            return; // Do not explore beyond a violation.
        }
        // Leave room for the next step to send one message to every other node.
        let is_full = state.wires.len() + state.nodes.len() - 1 > self.bounds.wires_max;
        let mut previous = None;
        for wire in &state.wires {
            if previous == Some(wire) {
                continue;
            }
            previous = Some(wire);
            actions.push(Action::Deliver(wire.clone()));
            if let Body::Append { blocks, .. } = &*wire.body
                && state.left.shortages > 0
            {
                let rooms = 0..blocks.len();
                actions.extend(rooms.map(|room| Action::DeliverShort(wire.clone(), room)));
            }
            // Never delivering a message already models its loss. A drop is needed only to make room.
            if is_full {
                actions.push(Action::Drop(wire.clone()));
            }
            if state.left.duplicates > 0 {
                actions.push(Action::Duplicate(wire.clone()));
            }
        }
        // While a complete log remains, accepting the loss must lose nothing, so all rules apply.
        if state.left.accepts > 0 && state.left.damages == 0 && state.has_complete_member() {
            actions.push(Action::AcceptLoss);
        }
        for node in &state.nodes {
            self.inputs_of(node, state, &mut |input| {
                actions.push(Action::At(node.me, input));
            });
        }
    }

    fn next_state(&self, state: &Cluster, action: Action) -> Option<Cluster> {
        Some(self.merged(self.follow(state, &action)?))
    }

    fn within_boundary(&self, state: &Cluster) -> bool {
        let Bounds { term_max, last_max, wires_max, runs_max, .. } = self.bounds;
        state.violation.is_some()
            || state.wires.len() <= wires_max
                && state.nodes.iter().all(|node| {
                    node.raft.term() <= Term(term_max)
                        && node.log().len() <= last_max
                        && node.run_count() <= runs_max
                })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a term has one leader", |_, state: &Cluster| {
                state.has_one_leader_a_term()
            }),
            Property::always("logs match", |_, state: &Cluster| state.has_matching_logs()),
            Property::always("leaders are complete", |_, state: &Cluster| {
                state.has_complete_leaders()
            }),
            Property::always("all commit one history", |_, state: &Cluster| {
                state.has_one_history()
            }),
            Property::always("what is committed is on a quorum of disks", |_, state: &Cluster| {
                state.has_durable_history()
            }),
            Property::always("votes are remembered", |_, state: &Cluster| state.remembers_votes()),
            Property::always(
                "blocks are durable before they are acknowledged",
                |_, state: &Cluster| state.violation != Some(Violation::AckNotDurable),
            ),
            Property::always(
                "a read sees all that was committed before it",
                |_, state: &Cluster| !matches!(state.violation, Some(Violation::StaleRead(_))),
            ),
            Property::always("no assertion fails", |_, state: &Cluster| {
                !matches!(state.violation, Some(Violation::Invariant(_)))
            }),
            Property::always("no replica sees a protocol violation", |_, state: &Cluster| {
                !matches!(state.violation, Some(Violation::Fault(_)))
            }),
            Property::sometimes("a leader is elected", |_, state: &Cluster| {
                state.nodes.iter().any(|node| node.raft.is_leader())
            }),
            Property::sometimes("two nodes lead, in different terms", |_, state: &Cluster| {
                state.nodes.iter().filter(|node| node.raft.is_leader()).count() == 2
            }),
            Property::sometimes("blocks of two terms are committed", |_, state: &Cluster| {
                let committed = &state.history.committed;
                committed.first().map(|(block, _)| block.term)
                    != committed.last().map(|(block, _)| block.term)
            }),
            Property::sometimes(
                "a term's block is committed in a later term",
                |_, state: &Cluster| {
                    state.history.committed.iter().any(|(block, term)| block.term < *term)
                },
            ),
        ]
    }
}
