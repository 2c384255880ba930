//! Exhaustive searches of membership changes on four nodes.
//!
//! A change with a disk fault takes dozens of messages, too many to try in every order. A step here
//! is a *burst*: one input, then any number of message hops among any subset of the nodes. What has
//! not arrived is lost, except that vote messages can be delayed into a later step.

use std::collections::HashSet;

use ringwood_core::bugs::Bug;
use ringwood_core::id::NodeId;
use ringwood_core::raft::Message;
use stateright::{Expectation, Model, Property};

use super::cases::{CASES, NOTHING};
use super::cluster::{Budget, Cluster};
use super::mark::Mark;
use super::node::Input;
use super::payload;
use super::search::{Action, Bounds, Search};
use super::starts::Start;
use super::wire::{Body, Wire, digest};

/// A burst that needs more hops is a livelock.
const HOP_COUNT_MAX: usize = 60;

struct Walk {
    search: Search,
    rules: Vec<Property<Search>>,
    seen: HashSet<u64>,
}

/// The rule that was broken, then the steps that led there, last first.
type Counterexample = Vec<String>;

impl Walk {
    fn run(start: Start, budget: Budget, bug: Option<Bug>) -> Result<Self, Counterexample> {
        let mut search = Search::new(Bounds {
            term_max: u64::MAX,
            last_max: usize::MAX,
            budget,
            ..CASES[0].bounds
        });
        search.table.bug = bug.or(search.table.bug);
        let state = start.state(&search, budget);
        let mut rules = search.properties();
        rules.retain(|rule| matches!(rule.expectation, Expectation::Always));
        let mut walk = Self { search, rules, seen: HashSet::new() };
        walk.visit(&state)?;
        Ok(walk)
    }

    fn visit(&mut self, state: &Cluster) -> Result<(), Counterexample> {
        if !self.seen.insert(digest(state)) {
            return Ok(());
        }
        if let Some(rule) = self.rules.iter().find(|rule| !(rule.condition)(&self.search, state)) {
            return Err(vec![rule.name.into(), format!("{state:?}")]);
        }
        let mut actions = Vec::new();
        self.search.actions(state, &mut actions);
        for action in actions {
            let (origin, is_local) = match &action {
                Action::At(_, Input::Silence | Input::QuorumSilent | Input::HandoverOver) => {
                    continue;
                }
                Action::At(node, input) => {
                    (*node, matches!(input, Input::Crash { .. } | Input::Damage { .. }))
                }
                Action::Deliver(wire) => (wire.to, false),
                Action::AcceptLoss => (NodeId(1), true),
                _ => continue,
            };
            let subsets = (1..1 << state.nodes.len()).map(|bits| payload::nodes(bits << 1));
            for reach in
                subsets.filter(|reach| reach.contains(&origin) && (!is_local || reach.len() == 1))
            {
                self.burst(state, &action, &reach).map_err(|mut path| {
                    path.push(format!("after {action:?} among {reach:?} in\n{state:?}"));
                    path
                })?;
            }
        }
        Ok(())
    }

    /// Visits the state after each hop.
    fn burst(
        &mut self,
        state: &Cluster,
        action: &Action,
        reach: &[NodeId],
    ) -> Result<(), Counterexample> {
        let mut state = state.clone();
        let mut delayed = std::mem::take(&mut state.wires);
        match action {
            Action::Deliver(wire) => {
                delayed.retain(|other| other != wire);
                state.send(wire.clone());
            }
            Action::At(_, Input::Election) => {
                for node in reach {
                    for input in [Input::Silence, Input::QuorumSilent] {
                        state =
                            self.search.follow(&state, &Action::At(*node, input)).unwrap_or(state);
                    }
                }
            }
            _ => {}
        }
        let Some(mut state) = self.search.follow(&state, action) else {
            return Ok(());
        };
        for _ in 0..HOP_COUNT_MAX {
            let mut end = state.clone();
            end.wires.clone_from(&delayed);
            self.visit(&end)?;
            if end.left.delays > 0 && state.wires.iter().any(is_vote) {
                end.left.delays -= 1;
                state
                    .wires
                    .iter()
                    .filter(|wire| is_vote(wire))
                    .for_each(|wire| end.send(wire.clone()));
                self.visit(&end)?;
            }
            let mut hop = state.wires.clone();
            hop.retain(|wire| reach.contains(&wire.to));
            if hop.is_empty() {
                return Ok(());
            }
            for wire in hop {
                match self.search.follow(&state, &Action::Deliver(wire.clone())) {
                    Some(next) => state = next,
                    None => state.take(&wire),
                }
            }
        }
        Err(vec!["messages stop without timers".into(), format!("{state:?}")])
    }
}

fn is_vote(wire: &Wire) -> bool {
    matches!(
        *wire.body,
        Body::Message(
            Message::VoteRequest { pre: false, .. }
                | Message::VoteReply { pre: false, granted: true, .. }
        )
    )
}

/// Explores every state within the budget. The search must see `states_min` states and `mark`.
fn check(start: Start, budget: Budget, mark: Mark, states_min: usize) {
    let walk = Walk::run(start, budget, None).unwrap_or_else(|path| panic!("{}", path.join("\n")));
    super::print_line(&format!("bursts from {start:?}: all {} states", walk.seen.len()));
    assert!(walk.search.table.met(mark) > 0, "never: {mark:?}");
    assert!(walk.seen.len() >= states_min, "the model has shrunk");
}

const CHANGE: Budget = Budget { changes: 1, elections: 1, ..NOTHING };
const FAULT: Budget = Budget { damages: 1, asks: 1, elections: 1, ..NOTHING };
const LOST_VOTE: Budget = Budget { delays: 1, ..FAULT };
const LOSS: Budget = Budget { accepts: 1, asks: 3, ..NOTHING };

#[test]
fn every_change_survives_an_election() {
    check(Start::Learner, CHANGE, Mark::LeftJoint, 10_000);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn every_change_survives_an_election_and_a_crash() {
    check(Start::Learner, Budget { crashes: 1, ..CHANGE }, Mark::LeftJoint, 200_000);
}

#[test]
fn a_disk_fault_during_a_change_loses_nothing() {
    check(Start::Joint, FAULT, Mark::LogSettled, 12_000);
    check(Start::HiddenPromotion, LOST_VOTE, Mark::VoteSettled, 120_000);
}

#[test]
fn accepting_a_loss_keeps_what_only_a_learner_has() {
    check(Start::OnlyOnLearner, LOSS, Mark::LearnerElected, 1_500);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn competing_changes_are_safe() {
    let budget = Budget { changes: 2, ..CHANGE };
    check(Start::Learner, budget, Mark::Truncated, 800_000);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn every_change_survives_a_disk_fault() {
    let budget = Budget { changes: 1, elections: 0, ..FAULT };
    check(Start::Learner, budget, Mark::VoteSettled, 50_000);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn two_elections_with_an_unsure_replica_are_safe() {
    let budget = Budget { elections: 2, ..FAULT };
    check(Start::Joint, budget, Mark::LeftJoint, 550_000);
}

#[test]
#[ignore = "slow: .ci/soak runs it"]
fn accepting_a_loss_during_a_change_keeps_a_complete_log() {
    let budget = Budget { damages: 2, accepts: 1, ..FAULT };
    check(Start::Joint, budget, Mark::LogSettled, 250_000);
}

#[test]
fn the_searches_catch_injected_bugs() {
    let durable = "what is committed is on a quorum of disks";
    for (bug, start, budget, rule) in [
        (Bug::NonVoterAckCounted, Start::Learner, Budget { proposals: 1, ..NOTHING }, durable),
        (Bug::QuorumGrowsLate, Start::Learner, CHANGE, durable),
        (Bug::JointCommitChecksOneHalf, Start::Learner, CHANGE, durable),
        (
            Bug::ReplayLeavesOneVoter,
            Start::Learner,
            Budget { crashes: 1, ..CHANGE },
            "a term has one leader",
        ),
        (Bug::UnsureSkipsLearners, Start::HiddenPromotion, LOST_VOTE, "votes are remembered"),
        (
            Bug::UnsureTrustsOwnConfiguration,
            Start::HiddenPromotion,
            LOST_VOTE,
            "votes are remembered",
        ),
    ] {
        let path = Walk::run(start, budget, Some(bug)).err();
        assert_eq!(path.as_ref().map(|path| &*path[0]), Some(rule), "{bug:?}");
    }
}
