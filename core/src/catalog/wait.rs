//! Explains what the running operation waits for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::change::listed;
use super::{Catalog, Health};
use crate::id::{GroupId, NodeId};

/// The waits that are reported. Faults come first.
const WAIT_COUNT_MAX: usize = 16;

/// Something that an operation waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Wait {
    /// `node_down`, `disk_full`, `journal_full`, `not_applying`, `no_leader`, `creating`,
    /// `catching_up` or `switching`. Later releases may add others.
    pub cause: String,
    /// The node concerned, if there is one.
    pub node: Option<String>,
    /// Words that continue "waiting for".
    pub text: String,
}

/// Why a node cannot take part in a move.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    Down,
    DiskFull,
    JournalFull,
    /// It cannot use the latest topology, for this reason.
    NotApplying(String),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause<'a> {
    Obstacle(NodeId, &'a Obstacle),
    NoLeader,
    Creating(NodeId),
    CatchingUp(NodeId),
    Switching,
}

impl Catalog {
    /// The nodes that keep a replica of a log that is moving.
    #[must_use]
    pub fn moving_holders(&self) -> BTreeSet<NodeId> {
        let logs = self.moves.keys().map(|group| &self.topology.logs[group]);
        logs.flat_map(|log| &log.holders).copied().collect()
    }

    /// What the running operation waits for. `health` describes the [moving holders](Self::moving_holders).
    #[must_use]
    pub fn waits(&self, health: &Health) -> Vec<Wait> {
        let mut causes: BTreeMap<Cause<'_>, Vec<&str>> = BTreeMap::new();
        for group in self.running.iter().flat_map(|it| it.active.keys()) {
            for cause in self.causes(*group, health) {
                let logs = causes.entry(cause).or_default();
                logs.push(&self.topology.logs[group].name);
            }
        }
        let causes = causes.into_iter().take(WAIT_COUNT_MAX);
        causes
            .map(|(cause, logs)| self.describe(&cause, &listed(logs)))
            .collect()
    }

    /// A move needs its learners, its leader, and majorities of the old and the new voters.
    fn causes<'a>(&self, group: GroupId, health: &'a Health) -> Vec<Cause<'a>> {
        let obstacles = |node: NodeId| {
            let reported = health.obstacles.get(&node).into_iter().flatten();
            reported.chain(health.down.contains(&node).then_some(&Obstacle::Down))
        };
        let works = |node: &NodeId| obstacles(*node).next().is_none();
        let leader = health.leaders.get(&group).copied();
        let mut needed: BTreeSet<NodeId> = self.learners_of(group).chain(leader).collect();
        for voters in [self.origin_of(group), self.target_of(group)] {
            if voters.iter().filter(|it| works(it)).count() <= voters.len() / 2 {
                needed.extend(voters);
            }
        }
        let mut causes: Vec<Cause<'_>> = needed
            .into_iter()
            .flat_map(|node| obstacles(node).map(move |it| Cause::Obstacle(node, it)))
            .chain(leader.is_none().then_some(Cause::NoLeader))
            .collect();
        if causes.is_empty() {
            let has_begun = self.topology.logs[&group].voters == self.target_of(group);
            causes.extend(self.learners_of(group).map(|node| match has_begun {
                true => Cause::CatchingUp(node),
                false => Cause::Creating(node),
            }));
        }
        if causes.is_empty() {
            causes.push(Cause::Switching);
        }
        causes
    }

    fn describe(&self, cause: &Cause<'_>, logs: &str) -> Wait {
        let (cause, node, text) = match *cause {
            Cause::Obstacle(node, obstacle) => {
                let (cause, text) = match obstacle {
                    Obstacle::Down => ("node_down", ", which is unreachable".into()),
                    Obstacle::DiskFull => ("disk_full", ", whose disk is full".into()),
                    Obstacle::JournalFull => ("journal_full", ", whose journal is full".into()),
                    Obstacle::NotApplying(reason) => ("not_applying", format!(" ({reason})")),
                };
                (cause, Some(node), text)
            }
            Cause::NoLeader => ("no_leader", None, format!("a leader of {logs}")),
            Cause::Creating(node) => ("creating", Some(node), format!(" to create {logs}")),
            Cause::CatchingUp(node) => {
                ("catching_up", Some(node), format!(" to catch up on {logs}"))
            }
            Cause::Switching => ("switching", None, format!("the new voters of {logs}")),
        };
        let node = node.map(|node| self.topology.name_of(node));
        Wait {
            cause: cause.into(),
            text: format!("{}{text}", node.unwrap_or_default()),
            node: node.map(String::from),
        }
    }
}
