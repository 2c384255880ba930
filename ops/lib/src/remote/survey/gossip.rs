//! Adds the nodes' gossip views to a survey. They never change its verdict.

use std::collections::BTreeMap;

use ringwood_core::gossip::State;
use serde::{Serialize, Serializer};

use super::Survey;
use crate::remote::gossip::{Condition, View};

/// A node's gossip state and health.
#[derive(Debug, Default, Serialize)]
pub struct NodeGossip {
    /// The best state in which another node sees it.
    #[serde(serialize_with = "as_text_or_null")]
    pub state: Option<State>,
    #[serde(flatten)]
    pub condition: Condition,
}

fn as_text_or_null<S: Serializer>(state: &Option<State>, serializer: S) -> Result<S::Ok, S::Error> {
    state.map(|it| it.to_string()).serialize(serializer)
}

impl Survey {
    /// `replies` has each reachable node's view by name, or why it gave none.
    pub fn add_gossip(&mut self, replies: &BTreeMap<String, Result<View, String>>) {
        let is_alone = self.reachable_count() == 1;
        for node in &mut self.nodes {
            let observers =
                || replies.values().flatten().filter(|view| is_alone || view.node != node.name);
            let seen = || observers().filter_map(|view| view.member(&node.name)?.state);
            node.gossip.state = [State::Alive, State::Suspect, State::Left, State::Dead]
                .into_iter()
                .find(|state| seen().any(|it| it == *state));
            let condition = &mut node.gossip.condition;
            match replies.get(&node.name) {
                Some(Ok(view)) => {
                    *condition = view.condition.clone();
                    condition.problem =
                        condition.problem.take().or_else(|| blocked_paths(view, observers()));
                }
                Some(Err(error)) => condition.problem = Some(error.clone()),
                None => {}
            }
        }
    }
}

/// Names the nodes that answer over TCP and report no problem, but that `view` does not hear.
fn blocked_paths<'a>(view: &View, others: impl Iterator<Item = &'a View>) -> Option<String> {
    let silent: Vec<_> = others
        .filter(|other| other.condition.problem.is_none())
        .map(|other| other.node.as_str())
        .filter(|name| {
            view.member(name).is_none_or(|it| matches!(it.state, Some(State::Dead | State::Left)))
        })
        .collect();
    (!silent.is_empty()).then(|| {
        format!(
            "no UDP reply from {}; check that firewalls allow UDP on the nodes' ports",
            silent.join(", ")
        )
    })
}
