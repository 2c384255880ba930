//! Several shards on a perfect network, with a minimal catalog that publishes their topology.

mod client;
mod disk;
pub(super) mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::v2::{self, Received};
use ringwood_core::id::{ClusterId, ConnectionId, GroupId, Incarnation, Nanos, NodeId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::shard::{Config, Effect, Effects, Input, Outgoing, Shape, Shard, Voter};
use ringwood_core::topology::{
    CATALOG, CATALOG_NAME, Level, Log, ReplicaSummary, Report, Topology,
};

use disk::Disk;

const CLUSTER: ClusterId = ClusterId(92);
const CLIENT: ConnectionId = ConnectionId(1);
const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];
const TURN: Nanos = Nanos::from_millis(1);

pub(super) struct Node {
    pub(super) disk: Disk,
    /// It gets no new topologies.
    pub(super) lags: bool,
    shard: Option<Shard>,
    topology: Arc<Topology>,
    applied: Option<u64>,
    inbox: Vec<(ConnectionId, Bytes)>,
    linked: BTreeSet<usize>,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) topology: Arc<Topology>,
    pub(super) now: Nanos,
    shape: Shape,
    voters: Vec<Voter>,
    /// The voters that each log gets once they all hold a replica.
    targets: BTreeMap<GroupId, (u64, Vec<NodeId>)>,
    replies: Vec<Bytes>,
    /// What the nodes have sent on the connections of real clients.
    remote: BTreeMap<ConnectionId, Vec<Bytes>>,
    last_request: u64,
    random: u64,
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(super) fn ids(nodes: &[usize]) -> Vec<NodeId> {
    nodes.iter().copied().map(id).collect()
}

fn connection(from: usize, lane: Lane) -> ConnectionId {
    ConnectionId(10 * id(from).0 + u64::from(lane.code()))
}

fn assemble(bytes: Bytes) -> Assembler<Bytes> {
    let mut assembler = Assembler::new(TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER)));
    assembler.push(bytes);
    assembler
}

impl Cluster {
    pub(super) fn new(node_count: usize) -> Self {
        let mut cluster = Self::before_upgrade(node_count, Shape::SMALL, 1);
        cluster.publish(|topology| topology.level = Level::V1);
        cluster
    }

    /// Every node holds the catalog, so all are linked.
    pub(super) fn before_upgrade(node_count: usize, shape: Shape, seed: u64) -> Self {
        let voter = |node| Voter {
            id: id(node),
            name: format!("n{node}"),
            address: format!("n{node}:1"),
        };
        let voters: Vec<Voter> = (0..node_count).map(voter).collect();
        let mut topology = Topology::fixed(&voters, &[], &Placement::SINGLE);
        let catalog = Log::new(CATALOG_NAME, ShardId(0), (0..node_count).map(id).collect());
        topology.logs.insert(CATALOG, Arc::new(catalog));
        let topology = Arc::new(topology);
        let node = |_| Node {
            disk: Disk::new(&shape),
            lags: false,
            shard: None,
            topology: Arc::clone(&topology),
            applied: None,
            inbox: Vec::new(),
            linked: BTreeSet::new(),
        };
        let mut cluster = Self {
            nodes: (0..node_count).map(node).collect(),
            topology,
            now: Nanos(0),
            shape,
            voters,
            targets: BTreeMap::new(),
            replies: Vec::new(),
            remote: BTreeMap::new(),
            last_request: 0,
            random: seed,
        };
        (0..node_count).for_each(|node| cluster.restart(node));
        cluster.leader(CATALOG);
        cluster
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    pub(super) fn crash(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        (it.shard, it.applied) = (None, None);
        it.disk.pending.clear();
        it.inbox.clear();
        it.linked.clear();
        for peer in 0..self.nodes.len() {
            self.nodes[peer].linked.remove(&node);
            if self.is_open(peer) {
                self.deliver(peer);
                for lane in LANES {
                    self.step(peer, Input::ConnectionClosed(connection(node, lane)));
                }
                self.step(peer, Input::PeerRefused(id(node)));
            }
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.crash(node);
        let start = 1 + self.below(1 << 30) as u64;
        let config = Config {
            cluster: CLUSTER,
            cluster_name: "test".into(),
            me: id(node),
            incarnation: Incarnation(7),
            shard: ShardId(0),
            voters: self.voters.clone(),
            logs: Vec::new(),
            start,
            retention: BTreeMap::new(),
            seed: start,
            version: "test".into(),
            storage: "test".into(),
        };
        let it = &mut self.nodes[node];
        if !it.lags {
            it.topology = Arc::clone(&self.topology);
        }
        let mut read = |source, position, size| it.disk.read(source, position, size);
        let shard = Shard::open_in(
            self.now,
            config,
            &Placement::SINGLE,
            Arc::clone(&it.topology),
            self.shape,
            &mut read,
        );
        it.shard = Some(shard.expect("the disk is valid"));
        self.until("the start", |it| it.is_open(node));
        let hello = Hello {
            cluster: CLUSTER.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: 1,
            version_max: v2::VERSION,
            ..Hello::default()
        };
        self.send(node, &hello, &[]);
    }

    fn is_open(&self, node: usize) -> bool {
        self.nodes[node].shard.as_ref().is_some_and(Shard::is_open)
    }

    pub(super) fn publish(&mut self, change: impl FnOnce(&mut Topology)) {
        let topology = Arc::make_mut(&mut self.topology);
        topology.revision += 1;
        change(topology);
    }

    /// `change` also gets the new revision.
    pub(super) fn alter(&mut self, group: GroupId, change: impl FnOnce(&mut Log, u64)) {
        self.publish(|it| {
            change(
                Arc::make_mut(it.logs.get_mut(&group).expect("the log exists")),
                it.revision,
            )
        });
    }

    pub(super) fn create(&mut self, nodes: &[usize]) -> GroupId {
        let group = self.topology.next_group;
        self.publish(|topology| {
            topology.next_group.0 += 1;
            topology.logs.insert(
                group,
                Arc::new(Log::new(&format!("log{group}"), ShardId(0), ids(nodes))),
            );
        });
        group
    }

    pub(super) fn delete(&mut self, group: GroupId) {
        self.targets.remove(&group);
        self.publish(|topology| _ = topology.logs.remove(&group));
    }

    /// Starts moving a log, or redirects a move. `nodes` are sorted.
    pub(super) fn retarget(&mut self, group: GroupId, nodes: &[usize]) {
        self.alter(group, |log, _| {
            log.holders.extend(ids(nodes));
            log.holders.sort_unstable();
            log.holders.dedup();
        });
        self.targets
            .insert(group, (self.topology.revision, ids(nodes)));
    }

    /// Waits until all moves and deletions are complete on the running nodes.
    pub(super) fn settle(&mut self) {
        self.until("all moves", |it| {
            let is_done = |node: &Node| {
                node.shard.is_none()
                    || node.lags
                    || node.applied == Some(it.topology.revision) && node.disk.pending.is_empty()
            };
            it.targets.is_empty()
                && it.nodes.iter().all(is_done)
                && it
                    .topology
                    .logs
                    .values()
                    .all(|log| log.epoch == log.settled.epoch)
        });
    }

    pub(super) fn replica(&self, node: usize, group: GroupId) -> Option<ReplicaSummary> {
        self.nodes[node]
            .shard
            .as_ref()?
            .replica_summaries()
            .into_iter()
            .find(|it| it.group == group)
    }

    pub(super) fn leader(&mut self, group: GroupId) -> usize {
        let find = |it: &Self| {
            (0..it.nodes.len()).find(|node| it.replica(*node, group).is_some_and(|it| it.is_leader))
        };
        self.until("a leader", |it| find(it).is_some());
        find(self).expect("there is one")
    }

    pub(super) fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let end = self.now.after(Nanos::from_millis(30_000));
        while !is_done(self) {
            assert!(
                self.now < end,
                "timed out waiting for {what}: {:?}",
                self.topology.logs
            );
            self.run(1);
        }
    }

    pub(super) fn run(&mut self, turn_count: usize) {
        for _ in 0..turn_count {
            self.now = self.now.after(TURN);
            for node in 0..self.nodes.len() {
                if self.nodes[node].shard.is_some() {
                    self.turn(node);
                }
            }
            let is_ready = |_: &GroupId, (revision, voters): &mut (u64, Vec<NodeId>)| {
                let mut nodes = voters.iter().map(|voter| &self.nodes[voter.0 as usize - 1]);
                nodes.all(|node| node.lags || node.applied >= Some(*revision))
            };
            for (group, (_, voters)) in self.targets.extract_if(.., is_ready).collect::<Vec<_>>() {
                self.alter(group, |log, revision| {
                    (log.voters, log.epoch) = (voters, revision)
                });
            }
        }
    }

    fn turn(&mut self, node: usize) {
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            if self.is_open(node) && self.is_open(peer) && self.nodes[node].linked.insert(peer) {
                for lane in LANES {
                    let hello = self.call(node, |shard, _, _| shard.hello(id(peer), lane));
                    self.nodes[peer].inbox.push((connection(node, lane), hello));
                }
                self.step(node, Input::PeerConnected(id(peer)));
            }
        }
        for _ in 0..self.below(4) {
            if let Some(input) = self.nodes[node].disk.complete() {
                self.step(node, input);
            }
        }
        self.deliver(node);
        if !self.nodes[node].lags && self.nodes[node].topology.revision < self.topology.revision {
            let topology = Arc::clone(&self.topology);
            self.nodes[node].topology = Arc::clone(&topology);
            self.call(node, |shard, now, effects| {
                shard.set_topology(now, topology, effects)
            });
        }
        self.step(node, Input::TurnEnd);
        for report in self.call(node, |shard, _, _| shard.take_reports()) {
            match report {
                Report::Applied(revision) => self.nodes[node].applied = Some(revision),
                Report::Settled(group, settled) => {
                    let is_current = self
                        .topology
                        .logs
                        .get(&group)
                        .is_some_and(|log| log.epoch == settled.epoch);
                    if is_current && !self.targets.contains_key(&group) {
                        self.alter(group, |log, _| {
                            (log.settled, log.holders) = (settled, log.voters.clone())
                        });
                    }
                }
            }
        }
    }

    fn deliver(&mut self, node: usize) {
        for (connection, bytes) in std::mem::take(&mut self.nodes[node].inbox) {
            let mut assembler = assemble(bytes);
            while let Some(received) = assembler.next_any().expect("a valid frame") {
                match &received {
                    Received::V1(frame) => self.step(node, Input::Frame { connection, frame }),
                    Received::V2(message) => self.call(node, |shard, now, effects| {
                        shard.step_v2(now, connection, message, effects)
                    }),
                }
            }
        }
    }

    fn step(&mut self, node: usize, input: Input<'_>) {
        self.call(node, |shard, now, effects| shard.step(now, input, effects));
    }

    fn call<T>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut Shard, Nanos, &mut Effects) -> T,
    ) -> T {
        let mut effects = Effects::default();
        let result = call(
            self.nodes[node].shard.as_mut().expect("it runs"),
            self.now,
            &mut effects,
        );
        let joined =
            |frame: Outgoing| Bytes::from([&frame.head[..], &frame.payload.concat()].concat());
        for effect in effects.list {
            match effect {
                Effect::Send { to, lane, frame } => {
                    let peer = to.0 as usize - 1;
                    if self.nodes[node].linked.contains(&peer) {
                        self.nodes[peer]
                            .inbox
                            .push((connection(node, lane), joined(frame)));
                    }
                }
                Effect::Reply {
                    connection: CLIENT,
                    frame,
                    ..
                } => self.replies.push(joined(frame)),
                Effect::Reply {
                    connection, frame, ..
                } => {
                    if let Some(frames) = self.remote.get_mut(&connection) {
                        frames.push(joined(frame));
                    }
                }
                Effect::Close(_) | Effect::Notice(_) => {}
                effect => self.nodes[node].disk.pending.push_back(effect),
            }
        }
        result
    }
}
