//! Benchmarks of whole shard turns: what appends cost a leader, from request to reply, and a
//! follower.
//!
//! Three in-memory shards are driven as by the event loop: step each input, then end the turn. Disk
//! writes complete instantly. Only time inside a shard is measured, including its segment and
//! checkpoint work; delivering frames is not.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::Append;
use ringwood_core::frame::code::Outcome;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Message;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::{ClusterId, ConnectionId, GroupId, Incarnation, Nanos, NodeId, ShardId};
use ringwood_core::shard::{
    Config, Effect, Effects, Input, LogName, Outgoing, Shape, Shard, Voter, WIRE_VERSION,
};

use crate::frame::{APPEND, chunks, write_append};
use crate::payload;

const CLUSTER: ClusterId = ClusterId(1);
const NODE_COUNT: usize = 3;
const CLIENT: ConnectionId = ConnectionId(0);

/// The lanes between two nodes; each has its own connection.
const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

/// Three nodes and a client.
struct Cluster {
    nodes: [Node; NODE_COUNT],
    /// Frozen once a leader is elected, so that no timeout fires.
    now: Nanos,
    /// The node that last sent blocks.
    leader: Option<usize>,
    writer: FrameWriter,
    payload: Vec<u8>,
    next_sequence: u64,
    /// The stream of replies to the client.
    replies: Assembler<Bytes>,
}

struct Node {
    shard: Shard,
    effects: Effects,
    /// Pending inputs other than frames, mainly completed disk writes.
    completions: Vec<Input<'static>>,
    /// Received bytes that are not yet processed.
    received: Vec<(ConnectionId, Bytes)>,
    streams: BTreeMap<ConnectionId, Assembler<Bytes>>,
    /// Total time spent in this node's turns.
    spent: Duration,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// The id under which a node receives from `from` on `lane`.
fn connection(from: usize, lane: Lane) -> ConnectionId {
    ConnectionId((node_id(from).0 << 8) | u64::from(lane.code()))
}

fn config(node: usize) -> Config {
    let voter = |node| Voter {
        id: node_id(node),
        name: format!("node-{node}"),
        address: format!("node-{node}:7401"),
    };
    Config {
        cluster: CLUSTER,
        cluster_name: "turns".to_owned(),
        me: node_id(node),
        incarnation: Incarnation(1),
        shard: ShardId(0),
        voters: (0..NODE_COUNT).map(voter).collect(),
        logs: vec![LogName {
            group: GroupId(APPEND.group),
            name: "log".to_owned(),
        }],
        start: 1,
        retention: BTreeMap::new(),
        seed: node as u64,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        storage: "memory".to_owned(),
    }
}

impl Node {
    /// A node with an empty disk.
    fn new(node: usize) -> Self {
        let mut zeros = |_, _, size| Ok(Bytes::from(vec![0; size]));
        let shard = Shard::open(Nanos(0), config(node), Shape::STANDARD, &mut zeros);
        Self {
            shard: shard.expect("a new node opens on an empty disk"),
            effects: Effects::default(),
            completions: Vec::new(),
            received: Vec::new(),
            streams: BTreeMap::new(),
            spent: Duration::ZERO,
        }
    }

    /// Accepts a new connection whose first frame is `hello`.
    fn accept(&mut self, connection: ConnectionId, hello: Bytes) {
        let policy = TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER));
        self.streams.insert(connection, Assembler::new(policy));
        self.received.push((connection, hello));
    }

    fn has_input(&self) -> bool {
        !self.completions.is_empty() || !self.received.is_empty()
    }

    /// Steps all pending inputs, and ends the turn.
    fn turn(&mut self, now: Nanos) {
        let started = Instant::now();
        for input in self.completions.drain(..) {
            self.shard.step(now, input, &mut self.effects);
        }
        for (connection, chunk) in self.received.drain(..) {
            let stream = self.streams.get_mut(&connection).expect("accepted");
            stream.push(chunk);
            while let Some(frame) = &stream.next().expect("valid frames") {
                let input = Input::Frame { connection, frame };
                self.shard.step(now, input, &mut self.effects);
            }
            stream.take_released().for_each(drop);
        }
        self.shard.step(now, Input::TurnEnd, &mut self.effects);
        self.spent += started.elapsed();
    }
}

impl Cluster {
    /// Starts the nodes, and waits until one of them leads.
    fn start() -> Self {
        let tag = ClusterTag::of(CLUSTER);
        let mut cluster = Self {
            nodes: std::array::from_fn(Node::new),
            now: Nanos(0),
            leader: None,
            writer: FrameWriter::new(tag),
            payload: payload(),
            next_sequence: 0,
            replies: Assembler::new(TagPolicy::Exact(tag)),
        };
        cluster.advance_time();
        for node in 0..NODE_COUNT {
            cluster.connect(node);
        }
        while cluster.leader.is_none() {
            cluster.advance_time();
        }
        cluster
    }

    /// Connects a node to the others, and the client to it.
    fn connect(&mut self, node: usize) {
        for peer in (0..NODE_COUNT).filter(|peer| *peer != node) {
            for lane in LANES {
                let hello = self.nodes[node].shard.hello(node_id(peer), lane);
                self.nodes[peer].accept(connection(node, lane), hello);
            }
            let connected = Input::PeerConnected(node_id(peer));
            self.nodes[node].completions.push(connected);
        }
        let hello = Hello {
            cluster: CLUSTER.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: WIRE_VERSION,
            version_max: WIRE_VERSION,
            ..Hello::default()
        };
        let mut out = BytesMut::new();
        self.writer.write(&hello, &mut out);
        self.nodes[node].accept(CLIENT, out.freeze());
    }

    /// Advances the clock to the next deadline, and runs all nodes.
    fn advance_time(&mut self) {
        let deadlines = self.nodes.iter().map(|node| node.shard.deadline());
        self.now = deadlines.min().expect("there are nodes").max(self.now);
        for node in 0..NODE_COUNT {
            self.turn(node);
        }
        self.settle();
    }

    /// Runs turns until no node has pending input.
    fn settle(&mut self) {
        while self.nodes.iter().any(Node::has_input) {
            for node in 0..NODE_COUNT {
                if self.nodes[node].has_input() {
                    self.turn(node);
                }
            }
        }
    }

    /// Runs a node's turn and performs its effects.
    fn turn(&mut self, node: usize) {
        self.nodes[node].turn(self.now);
        let mut effects = std::mem::take(&mut self.nodes[node].effects);
        for effect in effects.list.drain(..) {
            self.perform(node, effect);
        }
        self.nodes[node].effects = effects;
    }

    fn perform(&mut self, node: usize, effect: Effect) {
        let completion = match effect {
            Effect::Send { to, lane, frame } => return self.send(node, to, lane, frame),
            Effect::Reply { frame, .. } => return self.replies.push(frame.head),
            Effect::Store(store) => Input::Stored(store.write),
            Effect::StorePins { .. } => Input::PinsStored,
            Effect::StorePersist { .. } => Input::PersistStored,
            Effect::SegmentWrite { write, .. } => Input::SegmentStored(write),
            other => panic!("unexpected effect without faults: {other:?}"),
        };
        self.nodes[node].completions.push(completion);
    }

    /// Delivers a frame, or drops it if the connection does not exist yet.
    fn send(&mut self, from: usize, to: NodeId, lane: Lane, frame: Outgoing) {
        let connection = connection(from, lane);
        let peer = &mut self.nodes[to.0 as usize - 1];
        if !peer.streams.contains_key(&connection) {
            return;
        }
        if lane == Lane::Data {
            self.leader = Some(from);
        }
        let chunks = std::iter::once(frame.head).chain(frame.payload);
        let chunks = chunks.map(|chunk| (connection, chunk));
        peer.received.extend(chunks);
    }

    /// Sends `append_count` append frames to the leader, and runs the cluster until all are
    /// committed.
    fn append(&mut self, append_count: usize) {
        let mut stream = BytesMut::new();
        for _ in 0..append_count {
            let append = Append {
                sequence: self.next_sequence,
                ..APPEND
            };
            write_append(&mut self.writer, &append, &self.payload, &mut stream);
            self.next_sequence += 1;
        }
        let leader = self.leader.expect("`start` waits for a leader");
        let stream = stream.freeze();
        let chunks = chunks(&stream).map(|chunk| (CLIENT, chunk));
        self.nodes[leader].received.extend(chunks);
        self.settle();
        assert_eq!(self.take_committed_count(), append_count);
    }

    /// Consumes the pending replies, and counts those that report a commit.
    fn take_committed_count(&mut self) -> usize {
        let mut count = 0;
        while let Some(frame) = self.replies.next().expect("valid frames") {
            if let Ok(Message::AppendReply(reply)) = frame.message() {
                count += usize::from(reply.outcome == Outcome::Committed.code());
            }
        }
        self.replies.take_released().for_each(drop);
        count
    }
}

pub(crate) fn turns(criterion: &mut Criterion) {
    let mut cluster = Cluster::start();
    let leader = cluster.leader.expect("`start` waits for a leader");
    let follower = (leader + 1) % NODE_COUNT;
    let mut group = criterion.benchmark_group("turn");
    for append_count in [1, 64, 1_024] {
        group.throughput(Throughput::Elements(append_count as u64));
        for (role, node) in [("leader", leader), ("follower", follower)] {
            let id = BenchmarkId::new(format!("{role}, appends of 256 B"), append_count);
            group.bench_function(id, |bencher| {
                bencher.iter_custom(|round_count| {
                    let before = cluster.nodes[node].spent;
                    (0..round_count).for_each(|_| cluster.append(append_count));
                    cluster.nodes[node].spent - before
                });
            });
        }
    }
    group.finish();
}
