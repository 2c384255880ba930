//! Adds the nodes' gossip views to a survey. They never change its verdict.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Survey;
use crate::remote::gossip::{Condition, View};

/// A node's gossip state and health.
#[derive(Debug, Default, Serialize)]
pub(crate) struct NodeGossip {
    /// The best state in which another node sees it.
    pub(crate) state: Option<&'static str>,
    #[serde(flatten)]
    pub(crate) condition: Condition,
}

impl Survey {
    /// `replies` has each reachable node's view by name, or why it gave none.
    pub(crate) fn add_gossip(&mut self, replies: &BTreeMap<String, Result<View, String>>) {
        let is_alone = self.reachable_count() == 1;
        for node in &mut self.nodes {
            let observers = || {
                replies
                    .values()
                    .flatten()
                    .filter(|view| is_alone || view.node != node.name)
            };
            node.gossip.state = ["alive", "suspect", "left", "dead"]
                .into_iter()
                .find(|state| observers().any(|view| view.state_of(&node.name) == Some(state)));
            let condition = &mut node.gossip.condition;
            match replies.get(&node.name) {
                Some(Ok(view)) => {
                    *condition = view.condition.clone();
                    condition.problem = condition
                        .problem
                        .take()
                        .or_else(|| blocked_paths(view, observers()));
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
        .filter(|name| matches!(view.state_of(name), None | Some("dead" | "left")))
        .collect();
    (!silent.is_empty()).then(|| {
        format!(
            "no UDP reply from {}; check that firewalls allow UDP on the nodes' ports",
            silent.join(", ")
        )
    })
}
