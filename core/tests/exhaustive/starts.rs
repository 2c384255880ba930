//! The start states of the searches. Each is built from empty nodes by the model's own steps, and
//! lies close enough to a risky situation for a bounded search to cover it.

use ringwood_core::id::NodeId;

use super::cluster::{Budget, Cluster};
use super::disk::Loss;
use super::node::Input;
use super::search::{Action, Search};

/// Where a search begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Start {
    /// New nodes with empty disks.
    Fresh,
    /// Node 1 leads term 1, its no-op is committed everywhere.
    Led,
    /// Node 1 leads term 1, with two unreplicated blocks. Node 2 has won term 2 with node 3's vote,
    /// and has one unreplicated block.
    Parted,
    /// Shortly before figure 8 (c) of the Raft paper. Node 1 leads term 3, and is about to replicate a block
    /// of term 1 to node 3. Node 2 has a block of term 2 at that index, and knows of term 3.
    Figure8,
    /// As `Led`, and node 4 is a learner that has caught up.
    Learner,
    /// Node 4 is replacing node 3. Nodes 1 and 4 have the joint configuration.
    Joint,
    /// As `Joint`, but node 1 has lost that block, and node 2 has never heard of node 4.
    HiddenPromotion,
    /// Nodes 1 and 2 have lost a committed block, and only learner 4 still has it.
    OnlyOnLearner,
}

impl Start {
    /// Builds the start state, with `left` as its budget.
    pub(crate) fn state(self, search: &Search, left: Budget) -> Cluster {
        let plenty = Budget {
            elections: 9,
            proposals: 9,
            beats: 9,
            changes: 9,
            damages: 9,
            ..Budget::default()
        };
        let can_change = !matches!(self, Self::Fresh | Self::Led | Self::Parted | Self::Figure8);
        let mut script = Script { search, state: Cluster::new(plenty, can_change) };
        match self {
            Self::Fresh => {}
            Self::Led => script.lead(),
            Self::Learner => script.add_learner(&[1, 2, 3, 4]),
            Self::Joint => {
                script.add_learner(&[1, 2, 3, 4]);
                script.change(&[1, 2, 4], &[], &[1, 4]);
            }
            Self::HiddenPromotion => {
                script.add_learner(&[1, 3, 4]);
                script.change(&[1, 2, 4], &[], &[1, 4]);
                script.at(1, Input::Damage { loss: Loss::Block });
            }
            Self::OnlyOnLearner => {
                script.add_learner(&[1, 2, 3, 4]);
                script.at(1, Input::Propose);
                script.hear(&[1, 2, 4], |_| false);
                for id in [1, 2] {
                    script.at(id, Input::Damage { loss: Loss::Block });
                }
                for id in [3, 4] {
                    script.at(id, Input::Election);
                }
                script.hear(&[], |_| false);
            }
            Self::Parted => {
                script.lead();
                script.propose_alone(1);
                script.propose_alone(1);
                script.elect(2, 3);
            }
            Self::Figure8 => {
                script.lead();
                script.propose_alone(1);
                script.elect(2, 3);
                script.at(1, Input::QuorumSilent);
                // Node 1's first pre-vote is refused, which teaches it term 2. Its second attempt wins.
                script.at(1, Input::Election);
                script.hear(&[1, 3], |_| false);
                script.elect(1, 3);
                script.at(2, Input::QuorumSilent);
                script.at(2, Input::Election);
                script.hear(&[2, 3], |_| false);
            }
        }
        assert!(script.state.violation.is_none(), "the start state violates a property");
        script.state.left = left;
        script.state
    }
}

/// Builds a state by a fixed sequence of steps, without symmetry reduction.
struct Script<'s> {
    search: &'s Search,
    state: Cluster,
}

impl Script<'_> {
    fn at(&mut self, id: u64, input: Input) {
        let action = Action::At(NodeId(id), input);
        let next = self.search.follow(&self.state, &action);
        self.state = next.unwrap_or_else(|| panic!("{action:?} does nothing in\n{:?}", self.state));
    }

    /// Delivers messages and completes writes among `ids`, until none remain or `is_done` holds.
    /// Then drops all other messages.
    fn hear(&mut self, ids: &[u64], is_done: impl Fn(&Cluster) -> bool) {
        loop {
            for id in ids {
                while self.state.node(NodeId(*id)).run_count() > 0 {
                    self.at(*id, Input::Store);
                }
            }
            let among = |id: NodeId| ids.contains(&id.0);
            let wires = &self.state.wires;
            let next = wires.iter().find(|wire| among(wire.from) && among(wire.to));
            let Some(wire) = next.filter(|_| !is_done(&self.state)).cloned() else {
                break;
            };
            let followed = self.search.follow(&self.state, &Action::Deliver(wire.clone()));
            match followed {
                Some(next) => self.state = next,
                None => self.state.take(&wire),
            }
        }
        self.state.wires.clear();
    }

    fn lead(&mut self) {
        self.at(1, Input::Election);
        self.hear(&[1, 2, 3], |_| false);
        self.at(1, Input::Beat);
        self.hear(&[1, 2, 3], |_| false);
    }

    fn add_learner(&mut self, reach: &[u64]) {
        self.lead();
        self.change(&[1, 2, 3], &[4], reach);
    }

    /// Node 1 proposes a change, and only the nodes in `reach` hear of it.
    fn change(&mut self, voters: &[u64], learners: &[u64], reach: &[u64]) {
        let [voters, learners] = [voters, learners].map(|ids| ids.iter().map(|id| 1 << id).sum());
        self.at(1, Input::Change { voters, learners });
        self.hear(reach, |_| false);
    }

    fn propose_alone(&mut self, id: u64) {
        self.at(id, Input::Propose);
        self.hear(&[id], |_| false);
    }

    /// Elects `id` with the vote of `voter`, and drops the messages that it sends as leader.
    fn elect(&mut self, id: u64, voter: u64) {
        for id in [id, voter] {
            let silence = Action::At(NodeId(id), Input::Silence);
            if let Some(next) = self.search.follow(&self.state, &silence) {
                self.state = next;
            }
        }
        self.at(id, Input::Election);
        self.hear(&[id, voter], |state| state.node(NodeId(id)).raft.is_leader());
        assert!(self.state.node(NodeId(id)).raft.is_leader(), "elected");
    }
}
