//! One node of three, with scripted peers. It starts as the leader of its logs, with node 2 as its
//! only follower. Disk operations complete at once, and a turn is a millisecond.

use std::mem::take;
use std::ops::{Deref, DerefMut, Range};

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::client::{AppendReply, ScrubRequest, StatusRequest};
use ringwood_core::frame::code::{BlockOutcome, FetchOutcome, Outcome, ReadMode};
use ringwood_core::frame::peer::{BlockRequest, Heartbeat};
use ringwood_core::id::{ConnectionId, GroupId, Nanos, NodeId};
use ringwood_core::log::block::{BlockHeader, blocks};
use ringwood_core::log::ring::Ring;
use ringwood_core::log::segment::SegmentHeader;
use ringwood_core::shard::{Effect, Input, Shape};

use super::block::header_of;
use super::node::TURN;
use super::peer::{
    BULK, PEER, Peers, THIRD, THIRD_BULK, THIRD_DATA, beat, handshake, heartbeat, hello,
};
use super::wire::record;
use super::{Disk, File, Node};

pub(crate) const RING: Ring = Ring { file_count: 4, ..Shape::SMALL.ring };

pub(crate) const SHAPE: Shape =
    Shape { ring: RING, segment_write_size: 64 << 10, segment_size_max: 4 << 20, ..Shape::SMALL };

pub(crate) struct Bench {
    node: Node,
    pub(crate) peers: Peers,
    pub(crate) read_mode: ReadMode,
}

impl Deref for Bench {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Bench {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

impl Bench {
    /// The leader of logs 1 and 2.
    pub(crate) fn new() -> Self {
        Self::with_ring(RING)
    }

    pub(crate) fn with_ring(ring: Ring) -> Self {
        Self::with_logs(2, Shape { ring, ..SHAPE })
    }

    pub(crate) fn with_logs(log_count: u32, shape: Shape) -> Self {
        Self::of(Node::new(0, 3, log_count, Disk::new(shape.ring), shape))
    }

    /// The only voter of its logs.
    pub(crate) fn alone(log_count: u32, shape: Shape) -> Self {
        Self::of(Node::new(0, 1, log_count, Disk::new(shape.ring), shape))
    }

    /// Makes the node copy all blocks to segments, as on a file system that cannot share journal files.
    pub(crate) fn copying(mut self) -> Self {
        self.setup.shared_percent_min = None;
        self.step(Input::CannotShare);
        self
    }

    fn of(mut node: Node) -> Self {
        // The scripted peers cannot lead.
        node.setup.balances_leaders = false;
        let mut bench = Self {
            node,
            peers: Peers { write_time: TURN, ..Peers::default() },
            read_mode: ReadMode::Committed,
        };
        bench.restart();
        bench
    }

    /// Crashes and restarts the node, and gives it time to be elected.
    pub(crate) fn restart(&mut self) {
        self.restart_unconnected();
        if self.config.voters.len() == 1 {
            return self.turns(2_000);
        }
        // Node 3 always completes one handshake, so that the node does not wait for it.
        self.connect(THIRD_DATA, 3, Lane::Data);
        self.connect(PEER, 2, Lane::Control);
        self.connect(BULK, 2, Lane::Bulk);
        self.step(Input::PeerConnected(NodeId(2)));
        if self.peers.has_third {
            self.connect(THIRD, 3, Lane::Control);
            self.step(Input::PeerConnected(NodeId(3)));
        }
        self.turns(2_000);
    }

    /// Crashes and restarts the node, and completes its first writes. No peer connects.
    pub(crate) fn restart_unconnected(&mut self) {
        self.delay(|_| false);
        self.start().expect("the disk is valid");
        for _ in 0..3 {
            self.node.turn();
            self.forward();
            self.inbox.clear();
        }
    }

    /// Queues a peer's handshake.
    pub(crate) fn connect(&mut self, connection: ConnectionId, peer: u64, lane: Lane) {
        self.inbox.push((connection, handshake(&hello(peer, lane))));
    }

    /// Connects node 3. Afterwards both peers send heartbeats of their own.
    pub(crate) fn join_third(&mut self) {
        self.peers.has_third = true;
        self.connect(THIRD, 3, Lane::Control);
        self.connect(THIRD_BULK, 3, Lane::Bulk);
        self.step(Input::PeerConnected(NodeId(3)));
        self.turns(200);
    }

    pub(crate) fn turn(&mut self) {
        let now = self.now.after(TURN);
        if self.peers.has_third && now.0.is_multiple_of(6 * TURN.0) {
            let heartbeat = Heartbeat {
                sent_at: now.0,
                write_span: self.peers.write_time.0,
                epoch: self.peers.quiescence_epoch.unwrap_or(0),
                ..heartbeat(Vec::new())
            };
            if self.peers.offline != Some(NodeId(2)) {
                self.send(PEER, &heartbeat, &[]);
            }
            self.send(THIRD, &heartbeat, &[]);
        }
        self.node.turn();
        self.forward();
    }

    pub(crate) fn turns(&mut self, count: usize) {
        (0..count).for_each(|_| self.turn());
    }

    pub(crate) fn run_for(&mut self, duration: Nanos) {
        self.turns(duration.0.div_ceil(TURN.0) as usize);
    }

    pub(crate) fn step(&mut self, input: Input<'_>) {
        self.node.step(input);
        self.forward();
    }

    /// Passes the node's frames to the peers, and queues their replies.
    fn forward(&mut self) {
        for (peer, lane, frame) in take(&mut self.outbox) {
            self.node.inbox.extend(self.peers.receive(peer, lane, frame));
        }
    }

    /// Stops journal writes from completing, or completes them again.
    pub(crate) fn stall_journal(&mut self, is_stalled: bool) {
        self.delay(move |operation| is_stalled && matches!(operation, Effect::Store(_)));
        while !is_stalled && !self.pending.is_empty() {
            self.complete(0);
            self.forward();
        }
    }

    /// Completes the read that `hold_read_after` held back, with the bytes that it read then.
    pub(crate) fn release_read(&mut self) {
        let completion = self.held_read.take().expect("a read is held back");
        self.step(completion);
    }

    /// Queues a heartbeat in which node 2 leads a log.
    pub(crate) fn send_heartbeat(&mut self, term: u64, group: u32, commit: u64) {
        let heartbeat = Heartbeat {
            sent_at: self.now.0,
            write_span: self.peers.write_time.0,
            ..heartbeat(vec![beat(group, term, commit)])
        };
        self.send(PEER, &heartbeat, &[]);
    }

    /// Queues a peer's report of a block's checksum, if it has the block.
    pub(crate) fn report_checksum(&mut self, peer: NodeId, group: u32, index: u64) {
        let report = self.peers.checksum(peer, group, index);
        self.inbox.extend(report);
    }

    /// Sends a block request from node 2, and returns the reply.
    pub(crate) fn request_blocks(&mut self, request: &BlockRequest) -> (BlockOutcome, Vec<u8>) {
        self.send(BULK, request, &[]);
        self.turns(8);
        self.peers.block_replies.pop().expect("a reply")
    }

    /// A block that the peers have received.
    pub(crate) fn sent(&self, group: u32, index: u64) -> Bytes {
        self.peers.blocks[&(group, index)].clone()
    }

    /// Messages that Raft has rejected as violations of its protocol.
    pub(crate) fn malformed_count(&self) -> u64 {
        let rafts = self.shard.iter().flat_map(|shard| shard.rafts());
        rafts.map(|raft| raft.faults().malformed_count).sum()
    }

    pub(crate) fn sent_header(&self, group: u32, index: u64) -> BlockHeader {
        header_of(&self.sent(group, index))
    }

    /// The last index that the node has acknowledged as a follower.
    pub(crate) fn acked(&self, group: u32) -> u64 {
        *self.peers.acked.get(&group).unwrap_or(&0)
    }

    /// The highest index that the peers have received.
    pub(crate) fn last_sent(&self, group: u32) -> u64 {
        let mut sent = self.peers.blocks.range(..=(group, u64::MAX));
        sent.next_back().expect("a block was sent").0.1
    }

    /// Node 2's match index.
    pub(crate) fn matched(&self, group: u32) -> u64 {
        *self.peers.matched.get(&(NodeId(2), group)).unwrap_or(&0)
    }

    /// Queues an append, and returns its request id.
    pub(crate) fn append(&mut self, group: u32, sequence: u64, payload: &[u8]) -> u64 {
        self.send_append(group, (5, 0), sequence, payload)
    }

    /// Waits four turns, or longer under backpressure, and returns the reply to an append.
    pub(crate) fn reply(&mut self, request: u64) -> AppendReply {
        self.turns(4);
        for _ in 0..3_000 {
            if self.client.appends.contains_key(&request) {
                break;
            }
            self.turn();
        }
        self.client.appends[&request]
    }

    /// Appends a record, and returns whether it commits.
    pub(crate) fn commits(&mut self, group: u32, sequence: u64, payload: &[u8]) -> bool {
        let request = self.append(group, sequence, payload);
        self.reply(request).outcome == Outcome::Committed.code()
    }

    /// The appends that end a node's rest.
    pub(crate) const LOAD_COUNT: u64 = 10;

    /// Puts load on a log that ends at `end`, and waits until the node has its short timeout.
    pub(crate) fn end_rest(&mut self, group: u32, end: u64) {
        self.fill(group, end..end + Self::LOAD_COUNT, 100);
        self.run_for(Nanos::from_millis(600));
    }

    /// Commits one record for each offset: `size` bytes of the offset's low byte.
    pub(crate) fn fill(&mut self, group: u32, offsets: Range<u64>, size: usize) {
        for at in offsets {
            assert!(self.commits(group, at, &record(size, at as u8)));
        }
    }

    /// Like `fill`, from offset `end` on until segment `number` exists. Returns the new end.
    pub(crate) fn fill_to_segment(
        &mut self,
        group: u32,
        number: u32,
        mut end: u64,
        size: usize,
    ) -> u64 {
        while !self.has_segment(group, number) {
            end += u64::from(self.commits(group, end, &record(size, end as u8)));
        }
        end
    }

    /// Returns the payloads of one fetch, or nothing if it fails or takes more than three turns.
    pub(crate) fn fetch(&mut self, group: u32, from: u64) -> Vec<u8> {
        self.node.send_fetch(group, from, self.read_mode, 0);
        self.turns(3);
        self.take_fetched()
    }

    /// Removes and returns the payloads of all fetch replies that have arrived.
    pub(crate) fn take_fetched(&mut self) -> Vec<u8> {
        let mut payloads = Vec::new();
        for (_, bytes) in take(&mut self.client.fetches).values() {
            let appends = blocks(bytes).flat_map(|it| it.expect("a valid block").appends());
            // A trim is stored as an append without records.
            for append in appends.filter(|it| it.header.record_count > 0) {
                payloads.extend_from_slice(append.payload);
            }
        }
        payloads
    }

    pub(crate) fn fetch_outcome(&self) -> FetchOutcome {
        FetchOutcome::from_code(self.client.last_fetch.outcome).expect("a known outcome")
    }

    /// Fetches until the end of `offsets` or a failed fetch, and returns the offset reached. Checks
    /// that each offset has the payload `expected(offset)`.
    pub(crate) fn read(
        &mut self,
        group: u32,
        offsets: Range<u64>,
        expected: impl Fn(u64) -> Vec<u8>,
    ) -> u64 {
        let mut at = offsets.start;
        while at < offsets.end {
            let bytes = self.fetch(group, at);
            if bytes.is_empty() {
                break;
            }
            for found in bytes.chunks(expected(at).len()) {
                assert!(found == expected(at), "record {at} is wrong");
                at += 1;
            }
        }
        at
    }

    /// The offset after the last committed record.
    pub(crate) fn end_offset(&mut self, group: u32) -> u64 {
        self.fetch(group, u64::MAX);
        self.client.last_fetch.end_offset
    }

    /// Requests the status, and returns its alarms.
    pub(crate) fn alarms(&mut self) -> Vec<String> {
        self.request(|request| StatusRequest { request }, &[]);
        self.turn();
        self.client.alarms()
    }

    /// The numbers of damaged places found and repaired since the node started.
    pub(crate) fn damage(&mut self) -> (u64, u64) {
        self.alarms();
        let status = &self.client.status;
        (status.damage_found, status.damage_healed)
    }

    /// Starts a scrub, and returns the number of scrubs completed before.
    pub(crate) fn start_scrub(&mut self) -> u64 {
        self.request(|request| ScrubRequest { request }, &[]);
        self.turn();
        self.client.status.scrub_passes
    }

    /// Runs a scrub to its end.
    pub(crate) fn scrub(&mut self) {
        let passes = self.start_scrub();
        let ends = (0..20_000).any(|_| {
            self.turn();
            self.alarms();
            self.client.status.scrub_passes > passes
        });
        assert!(ends, "the scrub does not end");
    }

    pub(crate) fn segments(&self, group: u32) -> Vec<u32> {
        self.disk.segments(GroupId(group))
    }

    pub(crate) fn has_segment(&self, group: u32, number: u32) -> bool {
        self.segments(group).contains(&number)
    }

    pub(crate) fn segment(&mut self, group: u32, number: u32) -> &mut Vec<u8> {
        self.disk.file_mut(File::Segment(GroupId(group), number))
    }

    pub(crate) fn segment_header(&mut self, group: u32, number: u32) -> SegmentHeader {
        SegmentHeader::check(self.segment(group, number)).expect("a valid header")
    }

    pub(crate) fn delete_segment(&mut self, group: u32, number: u32) {
        self.disk.remove(File::Segment(GroupId(group), number));
    }
}
