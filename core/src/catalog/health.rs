//! Which nodes and replicas work, and what that means for each log's quorum.

use std::collections::{BTreeMap, BTreeSet};

use super::access::CertificateId;
use super::change::listed;
use super::{Catalog, Check, Disk, Refusal};
use crate::fitness::{self, DUTIES, Duty, Obstacle};
use crate::frame::client::Status;
use crate::frame::code::ReplicaState;
use crate::id::{GroupId, NodeId};
use crate::topology::{ReplicaEnd, ReplicaSummary};

type Filter<'a> = &'a dyn Fn(NodeId) -> bool;

/// The result of a survey, by which plans, `status` and Kafka listeners judge nodes and quorums. The default assumes
/// that everything works.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Nodes that do not answer.
    pub down: BTreeSet<NodeId>,
    /// Nodes that have been silent lately, and were not waited for. Placement avoids them, and the
    /// failures tolerated count them as failed, but no plan is refused for them.
    pub suspect: BTreeSet<NodeId>,
    /// Nodes that others still hear. Those that are also `down` may run behind a broken link.
    pub gossiping: BTreeSet<NodeId>,
    /// Replicas of running nodes that cannot count toward a quorum.
    pub unfit: BTreeSet<(GroupId, NodeId)>,
    /// The size of each log's largest replica.
    pub sizes: BTreeMap<GroupId, u64>,
    /// The node that leads each log.
    pub leaders: BTreeMap<GroupId, NodeId>,
    /// The highest term of each log.
    pub terms: BTreeMap<GroupId, u64>,
    /// The end of the most complete replica that knows no leader.
    pub ends: BTreeMap<GroupId, ReplicaEnd>,
    /// Free space. A node without an entry is assumed to have enough.
    pub disks: BTreeMap<NodeId, Disk>,
    /// What running nodes report about themselves and their links.
    pub obstacles: BTreeMap<NodeId, Vec<Obstacle>>,
    /// The logs in which a transaction is open, according to their leaders.
    pub transacting: BTreeSet<GroupId>,
    /// The logs that can get no new replica, because their leaders lack blocks that no peer has supplied.
    pub uncopyable: BTreeSet<GroupId>,
    /// The certificate that each node uses.
    pub certificates: BTreeMap<NodeId, CertificateId>,
}

impl Health {
    /// Adds the answer of a node.
    pub fn observe(&mut self, node: NodeId, replicas: &[ReplicaSummary]) {
        for replica in replicas {
            let size = self.sizes.entry(replica.group).or_default();
            *size = replica.size.max(*size);
            let term = self.terms.entry(replica.group).or_default();
            *term = replica.term.max(*term);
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
        }
        self.observe_faults(node, replicas);
    }

    /// Adds only what is wrong.
    pub fn observe_faults(&mut self, node: NodeId, replicas: &[ReplicaSummary]) {
        let unfit = replicas.iter().filter(|it| !it.is_healthy);
        self.unfit.extend(unfit.map(|it| (it.group, node)));
        let lost = replicas.iter().filter(|it| it.is_leader && it.has_lost_blocks);
        self.uncopyable.extend(lost.map(|it| it.group));
        let stalls = replicas.iter().any(|it| it.stalls);
        self.obstacles.entry(node).or_default().extend(stalls.then_some(Obstacle::DiskSlow));
    }

    /// Adds a node's answer to a status request, which has no sizes and no faults of disks.
    pub fn observe_status(&mut self, status: &Status) {
        let node = NodeId(status.node);
        let obstacles = self.obstacles.entry(node).or_default();
        for peer in &status.peers {
            match peer.connected {
                0 => obstacles.push(Obstacle::SilentLink(NodeId(peer.node))),
                _ => _ = self.gossiping.insert(NodeId(peer.node)),
            }
        }
        let unfit = [ReplicaState::Unsure, ReplicaState::Diverged].map(ReplicaState::code);
        let unfit = status.groups.iter().filter(|it| unfit.contains(&it.state));
        self.unfit.extend(unfit.map(|it| (GroupId(it.group), node)));
    }

    /// Whether a node has answered.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        self.obstacles.contains_key(&node) && !self.down.contains(&node)
    }

    /// The pairs of running nodes of which the first gets no answer from the second.
    pub fn bad_links(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        let links = self.obstacles.iter().flat_map(|(node, obstacles)| {
            obstacles.iter().filter_map(Obstacle::peer).map(|peer| (*node, peer))
        });
        links.filter(|it| self.is_up(it.1))
    }

    /// Whether a node can do this now, apart from what the catalog records.
    pub fn judge(&self, node: NodeId, duty: Duty) -> Result<(), Obstacle> {
        self.judge_among(node, duty, &|_| true)
    }

    fn reports(&self, node: NodeId) -> &[Obstacle] {
        self.obstacles.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The peers to which a node's link is broken, according to both ends.
    pub(super) fn unlinked(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let says = move |node, peer| self.reports(node).contains(&Obstacle::BrokenLink(peer));
        let silent = self.reports(node).iter().filter_map(Obstacle::peer);
        silent.filter(move |it| says(node, *it) && says(*it, node))
    }

    /// Whether a node runs, has no fault but broken links, and reaches a majority of these voters.
    pub(super) fn is_in_contact(&self, node: NodeId, voters: &[NodeId]) -> bool {
        let runs = |node: NodeId| {
            let local = self.reports(node).iter().filter(|it| it.peer().is_none());
            (!self.down.contains(&node) || self.gossiping.contains(&node))
                && fitness::judge(Duty::Vote, local.cloned()).is_ok()
        };
        let says = |node, peer| self.reports(node).contains(&Obstacle::BrokenLink(peer));
        let reached =
            voters.iter().filter(|it| runs(**it) && !says(node, **it) && !says(**it, node));
        runs(node) && 2 * reached.count() > voters.len()
    }

    /// Whether a copy to this node cannot go on, or would use up its disk.
    pub(super) fn is_bad_target(&self, node: NodeId) -> bool {
        self.judge(node, Duty::Hold).is_err()
            || self.disks.get(&node).is_some_and(|it| it.is_critical())
    }

    /// A broken link counts against the end that has more such links to `peers` that otherwise work, so
    /// those that pass all reach each other.
    fn judge_among(&self, node: NodeId, duty: Duty, peers: Filter<'_>) -> Result<(), Obstacle> {
        let own = |node| {
            let down = self.down.contains(&node).then_some(Obstacle::Down);
            let local = self.reports(node).iter().filter(|it| it.peer().is_none());
            local.cloned().chain(down)
        };
        let works = |peer| peers(peer) && fitness::judge(duty, own(peer)).is_ok();
        let lost = |node| BTreeSet::from_iter(self.unlinked(node).filter(|it| works(*it)));
        let links = lost(node);
        let blamed = links.iter().find(|it| (lost(**it).len(), **it) < (links.len(), node));
        fitness::judge(duty, own(node).chain(blamed.copied().map(Obstacle::BrokenLink)))
    }

    pub(super) fn size_of(&self, group: GroupId) -> u64 {
        self.sizes.get(&group).copied().unwrap_or(0)
    }

    pub(super) fn is_live(&self, group: GroupId, node: NodeId) -> bool {
        self.judge(node, Duty::Vote).is_ok() && !self.unfit.contains(&(group, node))
    }

    pub(super) fn is_trusted(&self, group: GroupId, node: NodeId) -> bool {
        !self.is_doubtful(node) && !self.unfit.contains(&(group, node))
    }

    pub(super) fn is_doubtful(&self, node: NodeId) -> bool {
        self.suspect.contains(&node) || self.judge(node, Duty::Commit).is_err()
    }

    /// The voters that do not count toward this majority. A replica that is unfit counts as down.
    fn failed(&self, group: GroupId, voters: &[NodeId], duty: Duty) -> Vec<(NodeId, Obstacle)> {
        let is_fit = |node| voters.contains(&node) && !self.unfit.contains(&(group, node));
        let failure = |&node: &NodeId| match self.judge_among(node, duty, &is_fit) {
            Ok(()) => (!is_fit(node)).then_some((node, Obstacle::Down)),
            Err(obstacle) => Some((node, obstacle)),
        };
        voters.iter().filter_map(failure).collect()
    }

    /// The further failures that these voters tolerate; `None` without a live majority.
    #[must_use]
    pub fn tolerance(&self, group: GroupId, voters: &[NodeId]) -> Option<usize> {
        let live_count = voters.len() - self.failed(group, voters, Duty::Vote).len();
        live_count.checked_sub(voters.len() / 2 + 1)
    }
}

impl Catalog {
    /// The names of the duties that a node cannot do, each with the code of the reason.
    #[must_use]
    pub fn unfitness(&self, node: NodeId, health: &Health) -> BTreeMap<String, String> {
        let failed = DUTIES.into_iter().filter_map(|(name, duty)| {
            let all = fitness::recorded(&self.topology, node).chain(health.judge(node, duty).err());
            Some((name.into(), fitness::judge(duty, all).err()?.code().into()))
        });
        failed.collect()
    }

    /// Checks that every log on these nodes has a live majority without them all.
    pub fn check_stop(&self, names: &[String], mut health: Health) -> Result<(), Refusal> {
        let nodes = names.iter().map(|name| self.find_node(name));
        let nodes = nodes.collect::<Result<BTreeSet<NodeId>, Refusal>>()?;
        health.down.extend(&nodes);
        // A stop can wait, so one end's doubt about a link is enough.
        for (node, obstacles) in health.obstacles.clone() {
            let peers = obstacles.iter().filter_map(Obstacle::peer);
            for (from, to) in peers.flat_map(|peer| [(node, peer), (peer, node)]) {
                health.obstacles.entry(from).or_default().push(Obstacle::BrokenLink(to));
            }
        }
        let failed = |group, voters: &[NodeId]| health.failed(group, voters, Duty::Commit);
        let mut failing = self.topology.logs.iter().filter_map(|(group, log)| {
            let sets = [self.origin_of(*group), &log.voters, self.target_of(*group)];
            let fails = |set: &&[NodeId]| {
                set.iter().any(|it| nodes.contains(it))
                    && 2 * failed(*group, set).len() >= set.len()
            };
            Some((*group, log.shown_name(), sets.into_iter().find(fails)?))
        });
        let logs = listed(failing.clone().map(|(_, name, _)| name));
        let Some((group, _, voters)) = failing.next() else {
            return Ok(());
        };
        let mut others = failed(group, voters);
        others.retain(|(node, _)| !nodes.contains(node));
        let fix = match self.names(others.iter().map(|(node, _)| node)) {
            others if others.is_empty() && voters.len() >= 3 => {
                "stop fewer nodes at a time; 'ringwood member balance' spreads logs over racks"
                    .to_owned()
            }
            others if others.is_empty() => {
                "a log needs 3 replicas to survive a stop; see 'ringwood log alter --replicas'"
                    .to_owned()
            }
            names => match others.iter().find(|(_, it)| *it != Obstacle::Down) {
                Some((node, it)) => format!("first repair {}", self.explain(*node, it)),
                None => format!("wait until {names} is up and has caught up"),
            },
        };
        Err(Refusal::new(
            Check::NoMajority,
            format!("without {}, there is no live majority for {logs}", self.names(&nodes)),
            fix,
        ))
    }

    /// Whether a node still works for all its logs, so that a rebuild could only make things worse.
    pub(super) fn is_in_contact(&self, node: NodeId, health: &Health) -> bool {
        let mut logs = self.logs_on(&[node]).into_iter();
        logs.all(|it| health.is_in_contact(node, self.origin_of(it)))
    }

    /// The logs with a replica on one of the nodes, without kept logs.
    pub(super) fn logs_on(&self, nodes: &[NodeId]) -> Vec<GroupId> {
        let (nodes, logs) = (BTreeSet::from_iter(nodes), self.topology.logs.iter());
        logs.filter(|(_, log)| !log.is_kept() && log.holders.iter().any(|it| nodes.contains(it)))
            .map(|(group, _)| *group)
            .collect()
    }

    pub(super) fn names<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
        let mut names: Vec<&str> =
            nodes.into_iter().map(|node| self.topology.name_of(*node)).collect();
        names.sort_unstable();
        listed(names)
    }

    /// The nodes with this name or id, oldest first. There is at least one.
    pub(super) fn find_nodes(&self, name: &str) -> Result<Vec<NodeId>, Refusal> {
        let id = name.parse().ok().map(NodeId);
        let nodes =
            self.topology.nodes.iter().filter(|(it, node)| node.name == name || Some(**it) == id);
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
                Err(Refusal::new(Check::Duplicate, format!("two nodes are named {name}"), fix))
            }
            ref only => Ok(only[0]),
        }
    }
}
