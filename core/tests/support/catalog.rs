//! Replaces the catalog's control threads: publishes topologies and drives the moves of logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_core::id::{GroupId, NodeId, ShardId};
use ringwood_core::shard::{Input, Shape};
use ringwood_core::topology::{CATALOG, CATALOG_NAME, Log, Report, Topology};

use super::{Cluster, Disk, Node, id, ids};

#[derive(Default)]
pub(super) struct Progress {
    /// The last topology revision that each running node has applied.
    pub(super) applied: BTreeMap<usize, u64>,
    /// For each move: the revision that added the replicas, and the voters once they have applied it.
    moves: BTreeMap<GroupId, (u64, Vec<NodeId>)>,
}

impl Cluster {
    /// A running cluster whose only log is the catalog. Disk operations take a few turns.
    pub(crate) fn new(node_count: usize) -> Self {
        Self::seeded(node_count, Shape::SMALL, 1)
    }

    pub(crate) fn seeded(node_count: usize, shape: Shape, seed: u64) -> Self {
        let node = |node| Node::new(node, node_count, 0, Disk::new(shape.ring), shape);
        let mut cluster = Self::of((0..node_count).map(node).collect(), seed);
        // Every node holds the catalog, so all nodes are connected.
        let catalog = Log::new(CATALOG_NAME, ShardId(0), (0..node_count).map(id).collect());
        let topology = Arc::make_mut(&mut cluster.topology);
        topology.logs.insert(CATALOG, Arc::new(catalog));
        for node in 0..node_count {
            cluster.nodes[node].delay(|_| true);
            cluster.restart(node);
        }
        cluster.leader(CATALOG);
        cluster
    }

    pub(crate) fn publish(&mut self, change: impl FnOnce(&mut Topology)) {
        let topology = Arc::make_mut(&mut self.topology);
        topology.revision += 1;
        change(topology);
    }

    /// Changes one log. `change` also gets the new revision.
    pub(crate) fn alter(&mut self, group: GroupId, change: impl FnOnce(&mut Log, u64)) {
        self.publish(|it| {
            let log = it.logs.get_mut(&group).expect("the log exists");
            change(Arc::make_mut(log), it.revision);
        });
    }

    pub(crate) fn create(&mut self, nodes: &[usize]) -> GroupId {
        let group = self.topology.next_group;
        let log = Log::new(&format!("log{group}"), ShardId(0), ids(nodes));
        self.publish(|topology| {
            topology.next_group.0 += 1;
            topology.logs.insert(group, Arc::new(log));
        });
        group
    }

    pub(crate) fn delete(&mut self, group: GroupId) {
        self.progress.moves.remove(&group);
        self.publish(|topology| _ = topology.logs.remove(&group));
    }

    /// Starts moving a log, or redirects a move. `nodes` must be sorted.
    pub(crate) fn retarget(&mut self, group: GroupId, nodes: &[usize]) {
        self.alter(group, |log, _| {
            log.holders.extend(ids(nodes));
            log.holders.sort_unstable();
            log.holders.dedup();
        });
        let target = (self.topology.revision, ids(nodes));
        self.progress.moves.insert(group, target);
    }

    /// Waits until all moves and deletions are complete on the running nodes.
    pub(crate) fn settle(&mut self) {
        self.until("all moves", |it| {
            let is_done = |(number, node): (usize, &Node)| {
                let is_current = it.progress.applied.get(&number) == Some(&it.topology.revision);
                let is_exempt = !node.is_running() || it.lagging.contains(&number);
                is_exempt || is_current && node.pending.is_empty()
            };
            let mut logs = it.topology.logs.values();
            it.progress.moves.is_empty()
                && it.nodes.iter().enumerate().all(is_done)
                && logs.all(|log| log.epoch == log.settled.epoch)
        });
    }

    pub(super) fn push_topology(&mut self, node: usize) {
        if let Some(known) = &mut self.nodes[node].topology
            && known.revision < self.topology.revision
            && !self.lagging.contains(&node)
        {
            *known = Arc::clone(&self.topology);
            let topology = Arc::clone(known);
            self.nodes[node].step(Input::Topology(topology));
        }
    }

    pub(super) fn collect_reports(&mut self, node: usize) {
        for report in std::mem::take(&mut self.nodes[node].reports) {
            match report {
                Report::Applied(revision) => _ = self.progress.applied.insert(node, revision),
                Report::Settled(group, settled) => {
                    let epoch = self.topology.logs.get(&group).map(|log| log.epoch);
                    if epoch == Some(settled.epoch) && !self.progress.moves.contains_key(&group) {
                        self.alter(group, |log, _| {
                            (log.settled, log.holders) = (settled, log.voters.clone())
                        });
                    }
                }
            }
        }
    }

    /// Changes the voters of each moving log whose new voters all hold a replica.
    pub(super) fn advance_moves(&mut self) {
        let Progress { applied, moves } = &mut self.progress;
        let ready = moves.extract_if(.., |_, (revision, voters)| {
            let mut nodes = voters.iter().map(|voter| voter.0 as usize - 1);
            nodes.all(|it| self.lagging.contains(&it) || applied.get(&it) >= Some(revision))
        });
        for (group, (_, voters)) in ready.collect::<Vec<_>>() {
            self.alter(group, |log, epoch| (log.voters, log.epoch) = (voters, epoch));
        }
    }
}
