//! Explains what the running operation waits for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::change::listed;
use super::{Catalog, Duty, Health, Obstacle};
use crate::id::{GroupId, NodeId};

/// The waits that are reported. Faults come first.
const WAIT_COUNT_MAX: usize = 16;

/// Something that an operation waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Wait {
    /// `node_down`, `broken_link`, `disk_hung`, `disk_slow`, `disk_full`, `journal_full`, `certificate_expired`,
    /// `not_applying`, `no_leader`, `lost_blocks`, `creating`, `catching_up` or `switching`. Later releases may add others.
    pub cause: String,
    /// The node concerned, if there is one.
    pub node: Option<String>,
    /// Words that continue "waiting for".
    pub text: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Obstacle(NodeId, Obstacle),
    NoLeader,
    LostBlocks,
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
        let mut causes: BTreeMap<Cause, Vec<String>> = BTreeMap::new();
        for group in self.running.iter().flat_map(|it| it.active.keys()) {
            for cause in self.causes(*group, health) {
                let logs = causes.entry(cause).or_default();
                logs.push(self.topology.logs[group].shown_name());
            }
        }
        let causes = causes.into_iter().take(WAIT_COUNT_MAX);
        causes.map(|(cause, logs)| self.describe(&cause, &listed(logs))).collect()
    }

    /// A move needs its learners, its leader, and majorities of the old and the new voters.
    fn causes(&self, group: GroupId, health: &Health) -> Vec<Cause> {
        let judge = |node| health.judge(node, Duty::Hold).and(health.judge(node, Duty::Commit));
        let works = |node: &NodeId| judge(*node).is_ok();
        let leader = health.leaders.get(&group).copied();
        let mut needed: BTreeSet<NodeId> = self.learners_of(group).chain(leader).collect();
        for voters in [self.origin_of(group), self.target_of(group)] {
            if voters.iter().filter(|it| works(it)).count() <= voters.len() / 2 {
                needed.extend(voters);
            }
        }
        let mut causes: Vec<Cause> = needed
            .into_iter()
            .filter_map(|node| Some(Cause::Obstacle(node, judge(node).err()?)))
            .chain(leader.is_none().then_some(Cause::NoLeader))
            .chain(self.awaits_lost_blocks(group, health).then_some(Cause::LostBlocks))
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

    pub(super) fn awaits_lost_blocks(&self, group: GroupId, health: &Health) -> bool {
        health.uncopyable.contains(&group) && self.learners_of(group).next().is_some()
    }

    /// A node's name, and what is wrong with it.
    pub(super) fn explain(&self, node: NodeId, obstacle: &Obstacle) -> String {
        format!("{}{}", self.topology.name_of(node), self.clause(obstacle))
    }

    fn clause(&self, obstacle: &Obstacle) -> String {
        let (_, words) = obstacle.words();
        match obstacle {
            Obstacle::NotApplying(reason) => format!(" ({reason})"),
            Obstacle::BrokenLink(peer) => format!(", {words} {}", self.topology.name_of(*peer)),
            _ => format!(", {words}"),
        }
    }

    fn describe(&self, cause: &Cause, logs: &str) -> Wait {
        let (cause, node, text) = match *cause {
            Cause::Obstacle(node, ref it) => (it.code(), Some(node), self.clause(it)),
            Cause::NoLeader => ("no_leader", None, format!("a leader of {logs}")),
            Cause::LostBlocks => {
                ("lost_blocks", None, format!("blocks of {logs} that no running node has"))
            }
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
