//! Which nodes and replicas work, and what that means for each log's quorum.

use std::collections::{BTreeMap, BTreeSet};

use super::access::CertificateId;
use super::change::listed;
use super::{Catalog, Check, Disk, Obstacle, Refusal};
use crate::id::{GroupId, NodeId};
use crate::topology::{ReplicaEnd, ReplicaSummary};

/// What the planning node has observed. The default assumes that everything works.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// Nodes that do not answer.
    pub down: BTreeSet<NodeId>,
    /// Nodes that gossip does not consider alive, and that were not asked. Placement avoids them, and the
    /// failures tolerated count them as failed, but no plan is refused for them.
    pub suspect: BTreeSet<NodeId>,
    /// Replicas of running nodes that cannot count toward a quorum.
    pub unfit: BTreeSet<(GroupId, NodeId)>,
    /// The size of each log's largest replica.
    pub sizes: BTreeMap<GroupId, u64>,
    /// The node that leads each log.
    pub leaders: BTreeMap<GroupId, NodeId>,
    /// The end of the most complete replica that knows no leader.
    pub ends: BTreeMap<GroupId, ReplicaEnd>,
    /// Free space. A node without an entry is assumed to have enough.
    pub disks: BTreeMap<NodeId, Disk>,
    /// What running nodes report. It explains waits, and does not affect plans.
    pub obstacles: BTreeMap<NodeId, Vec<Obstacle>>,
    /// The logs in which a transaction is open, according to their leaders.
    pub transacting: BTreeSet<GroupId>,
    /// The certificate that each node uses.
    pub certificates: BTreeMap<NodeId, CertificateId>,
}

impl Health {
    /// Adds the answer of a node.
    pub fn observe(&mut self, node: NodeId, replicas: &[ReplicaSummary]) {
        for replica in replicas {
            let size = self.sizes.entry(replica.group).or_default();
            *size = replica.size.max(*size);
            if let Some(end) = replica.end {
                let newest = self.ends.entry(replica.group).or_insert(end);
                *newest = end.max(*newest);
            }
            if replica.is_leader {
                self.leaders.insert(replica.group, node);
                if replica.has_open_transaction {
                    self.transacting.insert(replica.group);
                }
            }
            if replica.stalls {
                self.suspect.insert(node);
            }
            if !replica.is_healthy {
                self.unfit.insert((replica.group, node));
            }
        }
    }

    pub(super) fn size_of(&self, group: GroupId) -> u64 {
        self.sizes.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn is_live(&self, group: GroupId, node: NodeId) -> bool {
        !self.down.contains(&node) && !self.unfit.contains(&(group, node))
    }

    pub(super) fn is_trusted(&self, group: GroupId, node: NodeId) -> bool {
        self.is_live(group, node) && !self.suspect.contains(&node)
    }

    /// The further failures that these voters tolerate; `None` without a live majority.
    pub(super) fn tolerance(&self, group: GroupId, voters: &[NodeId]) -> Option<usize> {
        let live = voters.iter().filter(|node| self.is_live(group, **node));
        live.count().checked_sub(voters.len() / 2 + 1)
    }
}

impl Catalog {
    /// Checks that every log on these nodes has a live majority without them all.
    pub fn check_stop(&self, names: &[String], mut health: Health) -> Result<(), Refusal> {
        let nodes = names.iter().map(|name| self.find_node(name));
        let nodes = nodes.collect::<Result<BTreeSet<NodeId>, Refusal>>()?;
        health.down.extend(&nodes);
        let mut failing = self.topology.logs.iter().filter_map(|(group, log)| {
            let sets = [self.origin_of(*group), &log.voters, self.target_of(*group)];
            let fails = |set: &&[NodeId]| {
                set.iter().any(|it| nodes.contains(it)) && health.tolerance(*group, set).is_none()
            };
            Some((*group, log.shown_name(), sets.into_iter().find(fails)?))
        });
        let logs = listed(failing.clone().map(|(_, name, _)| name));
        let Some((group, _, voters)) = failing.next() else {
            return Ok(());
        };
        let others = voters
            .iter()
            .filter(|it| !nodes.contains(it) && !health.is_live(group, **it));
        let fix = match self.names(others) {
            others if others.is_empty() && voters.len() >= 3 => {
                "stop fewer nodes at a time; 'ringwood member balance' spreads logs over racks"
                    .to_owned()
            }
            others if others.is_empty() => {
                "a log needs 3 replicas to survive a stop; see 'ringwood log alter --replicas'"
                    .to_owned()
            }
            others => format!("wait until {others} is up and has caught up"),
        };
        Err(Refusal::new(
            Check::NoMajority,
            format!(
                "without {}, there is no live majority for {logs}",
                self.names(&nodes)
            ),
            fix,
        ))
    }

    /// The logs with a replica on one of the nodes, without kept logs.
    pub(super) fn logs_on(&self, nodes: &[NodeId]) -> Vec<GroupId> {
        let (nodes, logs) = (BTreeSet::from_iter(nodes), self.topology.logs.iter());
        logs.filter(|(_, log)| !log.is_kept() && log.holders.iter().any(|it| nodes.contains(it)))
            .map(|(group, _)| *group)
            .collect()
    }

    pub(super) fn names<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
        let mut names: Vec<&str> = nodes
            .into_iter()
            .map(|node| self.topology.name_of(*node))
            .collect();
        names.sort_unstable();
        listed(names)
    }

    /// The nodes with this name or id, oldest first. There is at least one.
    pub(super) fn find_nodes(&self, name: &str) -> Result<Vec<NodeId>, Refusal> {
        let id = name.parse().ok().map(NodeId);
        let nodes = self
            .topology
            .nodes
            .iter()
            .filter(|(it, node)| node.name == name || Some(**it) == id);
        let mut nodes: Vec<NodeId> = nodes.map(|(id, _)| *id).collect();
        nodes.sort_by_key(|node| self.members[node].since);
        if nodes.is_empty() {
            let fix = format!(
                "its nodes are {}; a new one needs 'ringwood init --join' and 'ringwood serve' first",
                self.names(self.members.keys())
            );
            return Err(Refusal::new(
                Check::NotFound,
                format!("the cluster has no node {name}"),
                fix,
            ));
        }
        Ok(nodes)
    }

    /// The only node with this name or id.
    pub fn find_node(&self, name: &str) -> Result<NodeId, Refusal> {
        match self.find_nodes(name)?[..] {
            [old, .., new] => {
                let fix = format!(
                    "run 'ringwood member replace {name} {name}', or give an id: {old} (old) or {new} (new)"
                );
                Err(Refusal::new(
                    Check::Duplicate,
                    format!("two nodes are named {name}"),
                    fix,
                ))
            }
            ref only => Ok(only[0]),
        }
    }
}
