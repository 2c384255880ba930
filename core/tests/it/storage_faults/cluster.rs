//! Three nodes on a perfect network, with disks that tests can corrupt. Only disks fail here, so a
//! case takes milliseconds.
//!
//! The simulated clock jumps to the next deadline. Damage is observed only through recovery and
//! through what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::Lane;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::{
    AcceptLoss, Append, Fetch, ScrubRequest, StatusRequest, TrimRequest,
};
use ringwood_core::frame::code::{FetchOutcome, Outcome, ReadMode, TrimOutcome};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::id::{ClusterId, ConnectionId, GroupId, Incarnation, Nanos, NodeId, ShardId};
use ringwood_core::log::block::{Block, write_record};
use ringwood_core::shard::{
    Config, Effect, Effects, Input, LogName, Outgoing, Shape, Shard, Voter, WIRE_VERSION,
};

use super::disk::{Disk, FileName, is_damaged, name_of, recovered};

pub(super) const CLUSTER: ClusterId = ClusterId(91);
pub(super) const NODE_COUNT: usize = 3;
pub(super) const GROUP: GroupId = GroupId(1);
const CLIENT: ConnectionId = ConnectionId(1);
const PRODUCER: u64 = 5;
/// Long enough for several elections, if any node can be elected.
const PATIENCE: Nanos = Nanos::from_millis(2_000);
const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

/// A node, running or not.
struct Node {
    disk: Disk,
    shard: Option<Shard>,
    /// Startup errors, and connections that this node closed.
    refusals: Vec<String>,
    inbox: Vec<(ConnectionId, Bytes)>,
    /// The peers and lanes to which this node has sent a `Hello`.
    greeted: BTreeSet<(usize, u8)>,
    replies: Vec<Bytes>,
}

/// The result of reading a whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// Every acknowledged record was read back unchanged.
    Whole,
    /// A part was refused as damaged.
    Damaged,
    /// The node does not have everything, or does not answer.
    Short,
}

pub(super) struct Cluster {
    nodes: Vec<Node>,
    now: Nanos,
    writer: FrameWriter,
    next_request: u64,
    /// Counts process starts, to give each a unique start number.
    start_count: u64,
    /// The acknowledged records, by offset.
    pub(super) records: Vec<Vec<u8>>,
    /// The first offset that was not trimmed.
    pub(super) first: u64,
    next_sequence: u64,
    pub(super) leader: usize,
    /// Number of starts at which recovery found journal damage.
    pub(super) damaged_start_count: u64,
    /// A node that receives only control messages, and so no blocks.
    pub(super) starved: Option<usize>,
    /// A node that opens no connections to its peers.
    pub(super) shy: Option<usize>,
}

/// The state of a stopped cluster, from which test cases start.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) disks: Vec<Disk>,
    pub(super) records: Vec<Vec<u8>>,
    /// The first offset that was not trimmed.
    pub(super) first: u64,
    next_sequence: u64,
    start_count: u64,
    /// The last leader.
    pub(super) leader: usize,
    now: Nanos,
}

fn config(node: usize, start: u64) -> Config {
    let voter = |node: usize| Voter {
        id: NodeId(node as u64 + 1),
        name: format!("node-{}", node + 1),
        address: format!("node-{}:7401", node + 1),
    };
    Config {
        cluster: CLUSTER,
        cluster_name: "faults".to_owned(),
        me: NodeId(node as u64 + 1),
        incarnation: Incarnation(7 + node as u64),
        start,
        shard: ShardId(0),
        voters: (0..NODE_COUNT).map(voter).collect(),
        logs: vec![LogName {
            group: GROUP,
            name: "log-1".to_owned(),
        }],
        retention: BTreeMap::new(),
        seed: 40 + node as u64,
        version: "test".to_owned(),
        storage: "test".to_owned(),
    }
}

fn connection(from: usize, lane: Lane) -> ConnectionId {
    ConnectionId(10 + from as u64 * 10 + u64::from(lane.code()))
}

fn joined(frame: &Outgoing) -> Bytes {
    [&frame.head[..], &frame.payload.concat()[..]]
        .concat()
        .into()
}

impl Cluster {
    /// New nodes with empty disks.
    pub(super) fn new() -> Self {
        let base = Base {
            disks: vec![Disk::new(); NODE_COUNT],
            records: Vec::new(),
            first: 0,
            next_sequence: 0,
            start_count: 0,
            leader: 0,
            now: Nanos(0),
        };
        Self::on(&base)
    }

    /// Creates a cluster of stopped nodes from the state in `base`.
    pub(super) fn on(base: &Base) -> Self {
        let node = |disk: &Disk| Node {
            disk: disk.clone(),
            shard: None,
            refusals: Vec::new(),
            inbox: Vec::new(),
            greeted: BTreeSet::new(),
            replies: Vec::new(),
        };
        Self {
            nodes: base.disks.iter().map(node).collect(),
            now: base.now,
            writer: FrameWriter::new(ClusterTag::of(CLUSTER)),
            next_request: 0,
            start_count: base.start_count,
            records: base.records.clone(),
            first: base.first,
            next_sequence: base.next_sequence,
            leader: base.leader,
            damaged_start_count: 0,
            starved: None,
            shy: None,
        }
    }

    /// Copies of all nodes' disks.
    pub(super) fn disks(&self) -> Vec<Disk> {
        self.nodes.iter().map(|node| node.disk.clone()).collect()
    }

    /// Stops all processes and returns the remaining state.
    pub(super) fn end(self) -> Base {
        Base {
            disks: self.nodes.into_iter().map(|node| node.disk).collect(),
            records: self.records,
            first: self.first,
            next_sequence: self.next_sequence,
            start_count: self.start_count,
            leader: self.leader,
            now: self.now,
        }
    }

    pub(super) fn disk(&mut self, node: usize) -> &mut Disk {
        &mut self.nodes[node].disk
    }

    /// Starts or restarts every node.
    pub(super) fn start(&mut self) {
        (0..NODE_COUNT).for_each(|node| self.open(node));
        self.run(20);
        (0..NODE_COUNT).for_each(|node| self.greet_as_client(node));
    }

    /// Starts one process.
    pub(super) fn start_node(&mut self, node: usize) {
        self.open(node);
        self.run(20);
        self.greet_as_client(node);
    }

    /// Kills a node. Its peers see their connections close.
    pub(super) fn kill(&mut self, node: usize) {
        self.nodes[node].shard = None;
        for peer in 0..NODE_COUNT {
            self.nodes[peer].greeted.retain(|(to, _)| *to != node);
            if self.is_up(peer) {
                for lane in LANES {
                    self.step(peer, Input::ConnectionClosed(connection(node, lane)));
                }
                self.step(peer, Input::PeerLost(NodeId(node as u64 + 1)));
            }
        }
    }

    fn open(&mut self, node: usize) {
        self.start_count += 1;
        let config = config(node, self.start_count);
        let machine = &mut self.nodes[node];
        let disk = &machine.disk;
        let is_damaged = recovered(disk, node).is_ok_and(|found| is_damaged(&found));
        self.damaged_start_count += u64::from(is_damaged);
        let mut read = |source, position, size| disk.read(name_of(source), position, size);
        machine.inbox.clear();
        machine.greeted.clear();
        machine.shard = match Shard::open(self.now, config, Shape::SMALL, &mut read) {
            Ok(shard) => Some(shard),
            Err(error) => {
                machine.refusals.push(error.to_string());
                None
            }
        };
    }

    fn greet_as_client(&mut self, node: usize) {
        let hello = Hello {
            cluster: CLUSTER.0.to_le_bytes(),
            lane: Lane::Client.code(),
            version_min: WIRE_VERSION,
            version_max: WIRE_VERSION,
            ..Hello::default()
        };
        self.say(node, &hello, &[]);
    }

    pub(super) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].shard.is_some()
    }

    /// All nodes' startup errors and closed connections.
    pub(super) fn refusals(&self) -> impl Iterator<Item = &String> {
        self.nodes.iter().flat_map(|node| &node.refusals)
    }

    // ---- event loop

    /// Runs `turn_count` event-loop turns on every running node.
    pub(super) fn run(&mut self, turn_count: usize) {
        for _ in 0..turn_count {
            self.turn();
        }
    }

    fn turn(&mut self) {
        let is_busy = self.nodes.iter().any(|node| !node.inbox.is_empty());
        let due = self.nodes.iter().filter_map(|node| node.shard.as_ref());
        let due = due.map(Shard::deadline).min().unwrap_or(self.now);
        let soon = self.now.after(Nanos::from_micros(200));
        self.now = if is_busy { soon } else { due.max(soon) };
        for node in 0..NODE_COUNT {
            if self.is_up(node) {
                self.greet(node);
                self.turn_of(node);
            }
        }
    }

    /// Connects `node` to each running peer, on every lane that is not connected yet.
    fn greet(&mut self, node: usize) {
        for peer in (0..NODE_COUNT).filter(|peer| *peer != node) {
            for lane in LANES {
                let is_open =
                    |node: usize| self.nodes[node].shard.as_ref().is_some_and(Shard::is_open);
                let is_new = !self.nodes[node].greeted.contains(&(peer, lane.code()));
                if !is_new || !is_open(node) || !is_open(peer) || self.shy == Some(node) {
                    continue;
                }
                self.nodes[node].greeted.insert((peer, lane.code()));
                let shard = self.nodes[node].shard.as_mut().expect("it is up");
                let hello = shard.hello(NodeId(peer as u64 + 1), lane);
                self.nodes[peer].inbox.push((connection(node, lane), hello));
                if lane != Lane::Bulk {
                    self.step(node, Input::PeerConnected(NodeId(peer as u64 + 1)));
                }
            }
        }
    }

    fn turn_of(&mut self, node: usize) {
        for (connection, bytes) in std::mem::take(&mut self.nodes[node].inbox) {
            let policy = TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER));
            let mut assembler: Assembler<Bytes> = Assembler::new(policy);
            assembler.push(bytes);
            let frame = assembler
                .next()
                .expect("a good frame")
                .expect("a whole one");
            let frame = &frame;
            self.step(node, Input::Frame { connection, frame });
        }
        self.step(node, Input::TurnEnd);
    }

    fn step(&mut self, node: usize, input: Input<'_>) {
        let mut effects = Effects::default();
        let shard = self.nodes[node].shard.as_mut().expect("it is up");
        shard.step(self.now, input, &mut effects);
        for effect in effects.list {
            self.perform(node, effect);
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) {
        match effect {
            Effect::Send { to, lane, frame } => {
                let peer = to.0 as usize - 1;
                let is_greeted = self.nodes[node].greeted.contains(&(peer, lane.code()));
                let is_starved = self.starved == Some(peer) && lane != Lane::Control;
                if is_greeted && !is_starved && self.is_up(peer) {
                    let frame = joined(&frame);
                    self.nodes[peer].inbox.push((connection(node, lane), frame));
                }
            }
            Effect::Reply {
                connection: CLIENT,
                frame,
                ..
            } => {
                self.nodes[node].replies.push(joined(&frame));
            }
            Effect::Reply { .. } => {}
            Effect::Close(connection) => {
                let text = format!("node {node} closes {connection}");
                self.nodes[node].refusals.push(text);
            }
            Effect::Notice(_) => {}
            Effect::SegmentRemove { below, .. } => {
                let is_kept =
                    |name: &FileName| !matches!(name, FileName::Segment(number) if *number < below);
                let disk = self.disk(node);
                disk.files.retain(|name, _| is_kept(name));
                disk.unreadable.retain(|(name, _)| is_kept(name));
            }
            Effect::SegmentDiscard { .. } => self.disk(node).mended.clear(),
            Effect::Store(store) => {
                let name = FileName::Journal(store.slot);
                let bytes = store.runs.concat();
                self.disk(node).write(name, store.position as usize, &bytes);
                self.step(node, Input::Stored(store.write));
            }
            Effect::StorePins { position, sector } => {
                self.disk(node)
                    .write(FileName::Pins, position as usize, &sector);
                self.step(node, Input::PinsStored);
            }
            Effect::StorePersist { position, sector } => {
                self.disk(node)
                    .write(FileName::Persist, position as usize, &sector);
                self.step(node, Input::PersistStored);
            }
            Effect::SegmentWrite {
                write,
                number,
                position,
                buffer,
                ..
            } => {
                let name = FileName::Segment(number);
                self.disk(node).write(name, position as usize, &buffer);
                self.step(node, Input::SegmentStored(write));
            }
            Effect::SegmentMend {
                write,
                position,
                buffer,
                ..
            } => {
                let mended = &mut self.disk(node).mended;
                mended.truncate(position as usize);
                assert_eq!(mended.len(), position as usize, "in order");
                mended.extend_from_slice(&buffer);
                self.step(node, Input::SegmentStored(write));
            }
            Effect::SegmentReplace { write, number, .. } => {
                let disk = self.disk(node);
                let (name, file) = (FileName::Segment(number), std::mem::take(&mut disk.mended));
                disk.files.insert(name, Rc::new(file));
                disk.unreadable.retain(|(bad, _)| *bad != name);
                self.step(node, Input::SegmentStored(write));
            }
            Effect::Load {
                load,
                source,
                position,
                size,
            } => {
                let disk = &self.nodes[node].disk;
                let bytes = disk.read_around(name_of(source), position, size);
                self.step(node, Input::Loaded { load, bytes });
            }
        }
    }

    // ---- client requests

    fn say<B: Body>(&mut self, node: usize, body: &B, payload: &[u8]) {
        let sum = if payload.is_empty() {
            0
        } else {
            crc32c(payload)
        };
        let claim = PayloadClaim {
            size: payload.len() as u32,
            sum,
        };
        let mut out = BytesMut::new();
        self.writer.write_with_payload(body, claim, &mut out);
        out.extend_from_slice(payload);
        out.extend_from_slice(padding(payload.len()));
        self.nodes[node].inbox.push((CLIENT, out.freeze()));
    }

    fn next_request(&mut self) -> u64 {
        self.next_request += 1;
        self.next_request
    }

    /// Runs up to 300 turns, until `take` accepts a reply from `node`.
    fn answer<T>(
        &mut self,
        node: usize,
        mut take: impl FnMut(&Message<'_>, &[u8]) -> Option<T>,
    ) -> Option<T> {
        for _ in 0..300 {
            if !self.is_up(node) {
                return None;
            }
            self.turn();
            for bytes in std::mem::take(&mut self.nodes[node].replies) {
                let policy = TagPolicy::Exact(ClusterTag::of(CLUSTER));
                let mut assembler: Assembler<Bytes> = Assembler::new(policy);
                assembler.push(bytes);
                let frame = assembler
                    .next()
                    .expect("a good frame")
                    .expect("a whole one");
                let message = frame.message().expect("a good body");
                if let Some(found) = take(&message, &frame.payload().contiguous()) {
                    return Some(found);
                }
            }
        }
        None
    }

    /// Appends one record at the leader. Returns false if no node commits it within `PATIENCE`.
    pub(super) fn append(&mut self, record: &[u8]) -> bool {
        let mut payload = Vec::new();
        write_record(&mut payload, record);
        let until = self.now.after(PATIENCE);
        while self.now < until {
            let (node, request) = (self.leader, self.next_request());
            let append = Append {
                request,
                producer: PRODUCER,
                sequence: self.next_sequence,
                offset_min: 0,
                group: GROUP.0,
                record_count: 1,
                epoch: 1,
            };
            if self.is_up(node) {
                self.say(node, &append, &payload);
            }
            let answer = self.answer(node, |message, _| match message {
                Message::AppendReply(reply) if reply.request.to_native() == request => {
                    Some((reply.outcome, reply.offset.to_native()))
                }
                _ => None,
            });
            match answer {
                Some((outcome, offset)) if outcome == Outcome::Committed.code() => {
                    assert_eq!(offset, self.records.len() as u64, "dense, and nothing lost");
                    self.records.push(record.to_vec());
                    self.next_sequence += 1;
                    return true;
                }
                _ => {
                    self.leader = (self.leader + 1) % NODE_COUNT;
                    self.run(10);
                }
            }
        }
        false
    }

    /// Trims the log below offset `before`, at the leader.
    pub(super) fn trim(&mut self, before: u64) {
        let (node, request) = (self.leader, self.next_request());
        let trim = TrimRequest {
            request,
            before,
            group: GROUP.0,
        };
        self.say(node, &trim, &[]);
        let answer = self.answer(node, |message, _| match message {
            Message::TrimReply(reply) if reply.request.to_native() == request => {
                Some((reply.outcome, reply.first_offset.to_native()))
            }
            _ => None,
        });
        assert_eq!(answer, Some((TrimOutcome::Done.code(), before)), "it leads");
        self.first = before;
    }

    /// Sends `AcceptLoss` to every node, as an operator would to resume the log.
    pub(super) fn accept_loss(&mut self) {
        for node in 0..NODE_COUNT {
            let (request, group) = (self.next_request(), GROUP.0);
            self.say(node, &AcceptLoss { request, group }, &[]);
        }
        self.run(100);
    }

    /// The alarms in a node's status.
    pub(super) fn alarms(&mut self, node: usize) -> Vec<String> {
        let request = self.next_request();
        if !self.is_up(node) {
            return Vec::new();
        }
        self.say(node, &StatusRequest { request }, &[]);
        let answer = self.answer(node, |message, _| match message {
            Message::Status(status) if status.request.to_native() == request => {
                let text = |alarm: &[u8]| String::from_utf8_lossy(alarm).into_owned();
                Some(status.alarms.iter().map(|alarm| text(alarm)).collect())
            }
            _ => None,
        });
        answer.unwrap_or_default()
    }

    /// Fetches from offset `from` on `node`. Returns `None` if the node does not reply.
    fn fetch(&mut self, node: usize, from: u64) -> Option<(FetchOutcome, Vec<u8>)> {
        let request = self.next_request();
        let fetch = Fetch {
            request,
            from,
            group: GROUP.0,
            size_max: 256 << 10,
            wait_us: 0,
            mode: ReadMode::AnyReplica.code(),
        };
        if !self.is_up(node) {
            return None;
        }
        self.say(node, &fetch, &[]);
        self.answer(node, |message, payload| match message {
            Message::FetchReply(reply) if reply.request.to_native() == request => {
                let outcome = FetchOutcome::from_code(reply.outcome);
                Some((outcome.expect("a known outcome"), payload.to_vec()))
            }
            _ => None,
        })
    }

    /// Reads a node's whole log and verifies every record.
    pub(super) fn read(&mut self, node: usize) -> Reading {
        match self.read_around(node) {
            None => Reading::Short,
            Some(refused) if refused.is_empty() => Reading::Whole,
            Some(_) => Reading::Damaged,
        }
    }

    /// Like `read`, but returns the offsets refused as damaged. Returns `None` if the node lacks
    /// other records or does not reply.
    pub(super) fn read_around(&mut self, node: usize) -> Option<BTreeSet<u64>> {
        let mut refused = BTreeSet::new();
        let mut from = self.first;
        while (from as usize) < self.records.len() {
            match self.fetch(node, from)? {
                (FetchOutcome::Ok, payload) if payload.is_empty() => return None,
                (FetchOutcome::Ok, payload) => from = self.judge(from, &payload),
                (FetchOutcome::Damaged, _) => {
                    refused.insert(from);
                    from += 1;
                }
                (FetchOutcome::BeyondEnd, _) => return None,
                (FetchOutcome::Busy, _) => self.run(5),
                (other, _) => panic!("a read from {from} ends: {other}"),
            }
        }
        Some(refused)
    }

    fn judge(&self, from: u64, payload: &[u8]) -> u64 {
        let (mut at, mut next) = (0, from);
        while at < payload.len() {
            let block = Block::check(&payload[at..]).expect("a reader gets sound blocks");
            at += block.bytes().len();
            for (offset, bytes) in block.records().filter(|(offset, _)| offset.0 >= from) {
                assert_eq!(offset.0, next, "offsets are dense");
                // The log may also hold records that were never acknowledged.
                if let Some(record) = self.records.get(next as usize) {
                    assert!(
                        bytes == record,
                        "record {next} is not what was acknowledged"
                    );
                }
                next += 1;
            }
        }
        assert!(next > from, "blocks hold what was asked");
        next
    }

    /// Runs a full scrub on `node`. Returns how many damaged places it has found and repaired since
    /// it started.
    pub(super) fn scrub(&mut self, node: usize) -> Option<(u64, u64)> {
        let mut passes_wanted = None;
        for _ in 0..200 {
            let request = self.next_request();
            if !self.is_up(node) {
                return None;
            }
            match passes_wanted {
                None => self.say(node, &ScrubRequest { request }, &[]),
                Some(_) => {
                    let status = StatusRequest { request };
                    self.say(node, &status, &[]);
                }
            }
            let status = self.answer(node, |message, _| match message {
                Message::Status(status) if status.request.to_native() == request => Some((
                    status.scrub_passes.to_native(),
                    status.damage_found.to_native(),
                    status.damage_healed.to_native(),
                )),
                _ => None,
            })?;
            let wanted = *passes_wanted.get_or_insert(status.0 + 1);
            if status.0 >= wanted {
                return Some((status.1, status.2));
            }
            self.run(20);
        }
        panic!("a scrub of a small disk does not end");
    }
}
