//! Three shards in memory, driven as by the event loop. Time is simulated, and disk writes complete at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{Append, Transfer};
use ringwood_core::frame::code::Outcome;
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::extension::batch::Packer;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Message;
use ringwood_core::frame::version;
use ringwood_core::frame::writer::FrameWriter;
use ringwood_core::id::{ClusterId, ConnectionId, GroupId, Incarnation, Nanos, NodeId, ShardId};
use ringwood_core::limits::FRAME_ALIGN;
use ringwood_core::log::pins::PINS_FILE_SIZE;
use ringwood_core::placement::Placement;
use ringwood_core::shard::ReadBuffer;
use ringwood_core::shard::{
    Config, Effect, Effects, Input, LogName, Setup, Shape, Shard, Source, Voter,
};
use ringwood_core::topology::Topology;

use crate::frame::{APPEND, chunks, write_append};
use crate::payload;

/// The node that leads all logs, and one of the others.
pub(crate) const LEADER: usize = 0;
pub(crate) const FOLLOWER: usize = 1;

const CLUSTER: ClusterId = ClusterId(1);
const NODE_COUNT: usize = 3;
const CLIENT: ConnectionId = ConnectionId(0);

/// The lanes between two nodes; each has its own connection.
const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

/// Three nodes and a client.
pub(crate) struct Cluster {
    pub(crate) nodes: [Node; NODE_COUNT],
    /// The node whose turns run in [`counted_turn`].
    pub(crate) counted: Option<usize>,
    now: Nanos,
    writer: FrameWriter,
    payload: Vec<u8>,
    /// Appends go to this many logs.
    log_count: u64,
    append_count: u64,
    committed_count: u64,
    /// The stream of replies to the client.
    replies: Assembler<Bytes>,
}

pub(crate) struct Node {
    shard: Shard,
    effects: Effects,
    /// Pending inputs other than frames, mainly completed disk writes.
    completions: Vec<Input<'static>>,
    /// Received bytes that are not yet processed.
    received: Vec<(ConnectionId, Bytes)>,
    streams: BTreeMap<ConnectionId, Assembler<Bytes>>,
    /// The journal's files, if the node keeps them for reads.
    journal: Option<BTreeMap<u32, Vec<u8>>>,
    /// Total time spent in this node's turns.
    pub(crate) spent: Duration,
    /// The allocations in its counted turns.
    pub(crate) allocation_count: u64,
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

/// The id under which a node receives from `from` on `lane`.
fn connection(from: usize, lane: Lane) -> ConnectionId {
    ConnectionId((node_id(from).0 << 8) | u64::from(lane.code()))
}

fn config(node: usize, log_count: u32) -> Config {
    let voter = |node| Voter {
        id: node_id(node),
        name: format!("node-{node}"),
        address: format!("node-{node}:7401"),
    };
    let log = |number| LogName { group: GroupId(number), name: format!("log-{number}") };
    Config {
        cluster: CLUSTER,
        cluster_name: "turns".to_owned(),
        me: node_id(node),
        incarnation: Incarnation(1),
        shard: ShardId(0),
        voters: (0..NODE_COUNT).map(voter).collect(),
        logs: (1..=log_count).map(log).collect(),
        start: 1,
        seed: node as u64,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        storage: "memory".to_owned(),
    }
}

/// A part of a journal file, which grows to hold it.
fn range_of(
    journal: &mut BTreeMap<u32, Vec<u8>>,
    slot: u32,
    position: u64,
    size: usize,
) -> &mut [u8] {
    let (file, start) = (journal.entry(slot).or_default(), position as usize);
    file.resize(file.len().max(start + size), 0);
    &mut file[start..start + size]
}

/// A profiler can count the work inside this function alone.
#[inline(never)]
fn counted_turn(node: &mut Node, now: Nanos) {
    node.turn(now);
    // A tail call would leave the function.
    std::hint::black_box(node);
}

impl Node {
    /// A node with an empty disk.
    fn new(node: usize, log_count: u32) -> Self {
        let mut zeros = |source, _, size| match source {
            // A new node has one page of pins, and each full turn looks at every page.
            Source::Pins => Ok(Bytes::from(vec![0; PINS_FILE_SIZE])),
            _ => Ok(Bytes::from(vec![0; size])),
        };
        let (config, shape) = (config(node, log_count), Shape::STANDARD);
        let placement = &Placement::SINGLE;
        let topology = Topology::in_service(&config.voters, &config.logs, placement).into();
        // One node leads all logs, and there is no catalog and no file to link.
        let setup = Setup {
            balances_leaders: false,
            awaits_catalog: false,
            shared_percent_min: None,
            ..Setup::default()
        };
        let shard = Shard::open(Nanos(0), config, placement, topology, shape, setup, &mut zeros);
        Self {
            shard: shard.expect("a new node opens on an empty disk"),
            effects: Effects::default(),
            completions: Vec::new(),
            received: Vec::new(),
            streams: BTreeMap::new(),
            journal: None,
            spent: Duration::ZERO,
            allocation_count: 0,
        }
    }

    /// Accepts a new connection whose first frame is `hello`.
    fn accept(&mut self, connection: ConnectionId, hello: Bytes) {
        let policy = TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER));
        self.streams.insert(connection, Assembler::new(policy));
        self.received.push((connection, hello));
    }

    /// Takes the slices of one send, as a socket would return them.
    fn receive(&mut self, connection: ConnectionId, slices: &[Bytes]) {
        if self.streams.contains_key(&connection) {
            // The first slice of a vector would allocate, which that of a receive buffer does not.
            let stream = Bytes::from_owner(slices.concat());
            self.received.extend(chunks(&stream).map(|chunk| (connection, chunk)));
        }
    }

    fn has_input(&self) -> bool {
        !self.completions.is_empty() || !self.received.is_empty()
    }

    /// Steps all pending inputs, and ends the turn.
    #[inline(never)]
    fn turn(&mut self, now: Nanos) {
        let (shard, effects) = (&mut self.shard, &mut self.effects);
        for input in self.completions.drain(..) {
            shard.step(now, input, effects);
        }
        for (connection, chunk) in self.received.drain(..) {
            let stream = self.streams.get_mut(&connection).expect("accepted");
            stream.push(chunk);
            while let Some(received) = stream.next().expect("valid frames") {
                match &received {
                    Received::Frame(frame) => {
                        shard.step(now, Input::Frame { connection, frame }, effects)
                    }
                    Received::Extension(message) => {
                        shard.step(now, Input::Message(connection, message), effects)
                    }
                }
            }
            stream.take_released().for_each(drop);
        }
        shard.step(now, Input::TurnEnd, effects);
        shard.step(now, Input::Performed, effects);
    }
}

impl Cluster {
    /// Starts the nodes, and waits until [`LEADER`] leads all logs.
    pub(crate) fn start(log_count: u32) -> Self {
        Self::start_with_idle(log_count, 0)
    }

    /// Adds logs that get no appends. Their first blocks outlast the window, and so are read back from the journal.
    pub(crate) fn start_with_idle(busy_count: u32, idle_count: u32) -> Self {
        let log_count = busy_count + idle_count;
        let tag = ClusterTag::of(CLUSTER);
        let mut cluster = Self {
            nodes: std::array::from_fn(|node| Node::new(node, log_count)),
            counted: None,
            now: Nanos(0),
            writer: FrameWriter::new(tag),
            payload: payload(),
            log_count: busy_count.into(),
            append_count: 0,
            committed_count: 0,
            replies: Assembler::new(TagPolicy::Exact(tag)),
        };
        for node in &mut cluster.nodes {
            node.journal = (idle_count > 0).then(BTreeMap::new);
        }
        cluster.pass(Nanos(1));
        (0..NODE_COUNT).for_each(|node| cluster.connect(node));
        cluster.pass(Nanos::from_millis(10_000));
        let mut requests = BytesMut::new();
        for group in 1..=log_count {
            let (request, to) = (group.into(), node_id(LEADER).0);
            cluster.writer.write(&Transfer { request, to, group }, &mut requests);
        }
        for node in &mut cluster.nodes {
            node.received.push((CLIENT, requests.clone().freeze()));
        }
        cluster.pass(Nanos::from_millis(1_000));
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
            version_min: version::CURRENT,
            version_max: version::CURRENT,
            ..Hello::default()
        };
        let mut out = BytesMut::new();
        self.writer.write(&hello, &mut out);
        self.nodes[node].accept(CLIENT, out.freeze());
    }

    /// Runs the turns for all pending input, and for the deadlines within `span`.
    fn pass(&mut self, span: Nanos) {
        let end = self.now.after(span);
        while self.now < end {
            // The leader has a turn for each write and each acknowledgement, as it does with real disks.
            let is_due = |node: &Node, now| node.has_input() || node.shard.deadline() <= now;
            for node in [LEADER, 1, LEADER, 2] {
                if is_due(&self.nodes[node], self.now) {
                    self.turn(node);
                }
            }
            if !self.nodes.iter().any(Node::has_input) {
                let deadlines = self.nodes.iter().map(|node| node.shard.deadline());
                self.now = deadlines.fold(end, Nanos::min).max(self.now.after(Nanos(1)));
            }
        }
    }

    /// Runs a node's turn and performs its effects.
    fn turn(&mut self, from: usize) {
        let (node, started) = (&mut self.nodes[from], Instant::now());
        match self.counted == Some(from) {
            true => {
                let measured = allocation_counter::measure(|| counted_turn(node, self.now));
                node.allocation_count += measured.count_total;
            }
            false => node.turn(self.now),
        }
        node.spent += started.elapsed();
        let mut sends: BTreeMap<_, (Packer, Vec<Bytes>)> = BTreeMap::new();
        for effect in node.effects.list.drain(..) {
            node.completions.push(match effect {
                Effect::Send { to, lane, frame } => {
                    let (packer, out) = sends.entry((to, connection(from, lane))).or_default();
                    packer.push(frame.head, frame.payload, out);
                    continue;
                }
                Effect::Reply { connection: CLIENT, frame, .. } => {
                    self.replies.push(frame.head);
                    self.committed_count += take_committed_count(&mut self.replies);
                    continue;
                }
                Effect::Load { load, source: Source::Journal { slot }, position, size }
                    if let Some(journal) = &mut node.journal =>
                {
                    let bytes = Bytes::copy_from_slice(range_of(journal, slot, position, size));
                    Input::Loaded { load, read: ReadBuffer::of(bytes) }
                }
                // The other reads are those of the scrub, which then waits for ever.
                Effect::Reply { .. } | Effect::Notice(_) | Effect::Load { .. } => continue,
                // The cache does not grow, as if it were full.
                Effect::AllocateSlab(_) | Effect::FreeSlab(_) => continue,
                Effect::Report(_) | Effect::Clocks(_) | Effect::Leadership(..) => continue,
                Effect::Store(store) => {
                    if let Some(journal) = &mut node.journal {
                        let bytes = store.runs.concat();
                        range_of(journal, store.slot, store.position, bytes.len())
                            .copy_from_slice(&bytes);
                    }
                    Input::Stored(store.write)
                }
                Effect::StorePins { .. } => Input::PinsStored,
                Effect::StorePersist { .. } => Input::PersistStored,
                Effect::SegmentWrite { write, .. } => Input::SegmentStored(write),
                other => panic!("unexpected effect without faults: {other:?}"),
            });
        }
        for ((to, connection), (mut packer, mut out)) in sends {
            packer.finish(&mut out);
            self.nodes[to.0 as usize - 1].receive(connection, &out);
        }
    }

    /// Sends `count` appends at once, to the logs in turn, and lets `span` pass. All must commit.
    pub(crate) fn append(&mut self, count: u64, span: Nanos) {
        let (mut packer, mut out) = (Packer::default(), Vec::new());
        for number in self.append_count..self.append_count + count {
            let append = Append {
                group: 1 + (number % self.log_count) as u32,
                sequence: number / self.log_count,
                ..APPEND
            };
            let mut head = BytesMut::new();
            write_append(&mut self.writer, &append, &self.payload, &mut head);
            let payload =
                head.split_off(head.len() - self.payload.len().next_multiple_of(FRAME_ALIGN));
            packer.push(head.freeze(), [payload.freeze()], &mut out);
        }
        packer.finish(&mut out);
        self.nodes[LEADER].receive(CLIENT, &out);
        self.append_count += count;
        self.pass(span);
        assert_eq!(self.committed_count, self.append_count);
    }
}

/// Consumes the pending replies, and counts those that report a commit.
fn take_committed_count(replies: &mut Assembler<Bytes>) -> u64 {
    let mut count = 0;
    while let Some(received) = replies.next().expect("valid frames") {
        if let Received::Frame(frame) = received
            && let Ok(Message::AppendReply(reply)) = frame.message()
        {
            count += u64::from(reply.outcome == Outcome::Committed.code());
        }
    }
    replies.take_released().for_each(drop);
    count
}
