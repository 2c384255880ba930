//! Scripted voters. They grant every vote and acknowledge every block, unless a test says otherwise.
//! They have no log: they serve the blocks that they were sent.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::extension::{self, Expect, Probe, Received};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::peer::{
    AppendEntries, AppendEntriesAck, Beat, BeatAck, BlockReply, BlockRequest, BlockSum, BlockSums,
    Fragment, Heartbeat, HeartbeatAck, Referral, ReferralEnd, Restore, VoteReply, VoteRequest,
};
use ringwood_core::frame::version;
use ringwood_core::id::{ConnectionId, Nanos, NodeId};
use ringwood_core::log::block::blocks;
use ringwood_core::log::segment::SegmentHeader;

use super::block::header_of;
use super::wire::{assemble, encode};
use super::{CLUSTER, SHAPE};

/// The control and bulk connections from node 2.
pub(crate) const PEER: ConnectionId = ConnectionId(1);
pub(crate) const BULK: ConnectionId = ConnectionId(9);
/// The connections from node 3.
pub(crate) const THIRD: ConnectionId = ConnectionId(3);
pub(crate) const THIRD_BULK: ConnectionId = ConnectionId(10);
pub(super) const THIRD_DATA: ConnectionId = ConnectionId(11);

/// The election timeout that a node chooses on a network without delays.
pub(crate) const TIMEOUT: Nanos = Nanos::from_millis(30);

/// A frame from a peer, with its connection.
type Reply = (ConnectionId, Bytes);

/// Nodes 2 and 3. The first fields control what they do, and the rest record what they received.
#[derive(Default)]
pub(crate) struct Peers {
    pub(super) has_third: bool,
    /// Both ignore all frames.
    pub(crate) are_silent: bool,
    /// This one neither sends nor receives.
    pub(crate) offline: Option<NodeId>,
    /// Logs whose blocks are not acknowledged.
    pub(crate) unacked: BTreeSet<u32>,
    /// If set, they confirm commit indexes in this epoch, so that idle logs can quiesce.
    pub(crate) quiescence_epoch: Option<u64>,
    /// Added to the round-trip time of heartbeats.
    pub(crate) latency: Nanos,
    /// The slowest recent write that their heartbeats report.
    pub(crate) write_time: Nanos,
    /// Partly received blocks that they report.
    pub(crate) fragments: Vec<Fragment>,
    pub(crate) ignore_block_requests: bool,
    /// Replaces `Found` as the reply to block requests.
    pub(crate) block_outcome: Option<BlockOutcome>,
    /// The first index that they keep, and the segment head that they send for earlier ones.
    pub(crate) log_start: (u64, Vec<u8>),
    /// For each peer whose first log differs: the first such index, and bits to flip in checksums.
    pub(crate) diverged: BTreeMap<NodeId, (u64, u32)>,
    /// Each peer's match index, by group.
    pub(crate) matched: BTreeMap<(NodeId, u32), u64>,

    /// Received blocks, by group and index.
    pub(crate) blocks: BTreeMap<(u32, u64), Bytes>,
    /// The first index of each `AppendEntries` on the bulk lane.
    pub(crate) chunks: Vec<u64>,
    /// Bytes that the node left out because of `fragments`.
    pub(crate) skipped_size: u32,
    pub(crate) reported_fragments: Vec<Fragment>,
    /// The last index that the node acknowledged as a follower, by group.
    pub(crate) acked: BTreeMap<u32, u64>,
    pub(crate) referrals: Vec<Referral>,
    pub(crate) referral_ends: Vec<ReferralEnd>,
    pub(crate) block_requests: Vec<(NodeId, BlockRequest)>,
    pub(crate) block_replies: Vec<(BlockOutcome, Vec<u8>)>,
    pub(crate) snapshots: Vec<(Restore, Vec<u8>)>,
    /// The target and group of each `TimeoutNow`.
    pub(crate) successors: Vec<(NodeId, u32)>,
    /// Number of `BlockSums` messages to node 2.
    pub(crate) checksum_count: u64,
    pub(crate) vote_requests: u64,
    pub(crate) votes_granted: u64,
    /// Number of logs in the node's last heartbeat.
    pub(crate) beat_count: usize,
}

pub(crate) fn hello(node: u64, lane: Lane) -> Hello {
    Hello {
        cluster: CLUSTER.0.to_le_bytes(),
        node,
        incarnation: node,
        generation: 1,
        starts: vec![9],
        lane: lane.code(),
        version_min: version::CURRENT,
        version_max: version::CURRENT,
        ..Hello::default()
    }
}

/// The handshake of a peer that calls node 1. Like a node that has joined later, it names no founding logs.
pub(crate) fn handshake(hello: &Hello) -> Bytes {
    let expect = Expect {
        node: 1,
        incarnation: 0,
        revision: 0,
        read_lease: 0,
        log_count: 0,
        logs_checksum: 0,
        shard_count: 0,
    };
    [encode(hello, &[]), extension::Message::Expect(expect).frame(ClusterTag::of(CLUSTER))]
        .concat()
        .into()
}

pub(crate) fn beat(group: u32, term: u64, commit: u64) -> Beat {
    Beat { term, commit, durable: commit, round: 0, group }
}

pub(crate) fn heartbeat(beats: Vec<Beat>) -> Heartbeat {
    Heartbeat { timeout: TIMEOUT.0, beats, ..Heartbeat::default() }
}

/// `prev` is the index and term of the block before the `count` new ones.
pub(crate) fn append_entries(
    group: u32,
    term: u64,
    prev: (u64, u64),
    commit: u64,
    count: usize,
) -> AppendEntries {
    AppendEntries {
        term,
        prev_index: prev.0,
        prev_term: prev.1,
        commit,
        group,
        count: count as u32,
        skip: 0,
    }
}

/// A request of a candidate whose log is newer than the node's.
pub(crate) fn vote_request(group: u32, term: u64) -> VoteRequest {
    VoteRequest { term, last_index: 1 << 40, last_term: term - 1, group, pre: 0, transfer: 0 }
}

pub(crate) fn block_reply(request: &BlockRequest, count: usize) -> BlockReply {
    BlockReply {
        number: request.number,
        first: request.first,
        group: request.group,
        count: count as u32,
        skip: 0,
        outcome: BlockOutcome::Found.code(),
    }
}

/// A frame on a peer's control connection.
fn control<B: Body>(peer: NodeId, body: &B) -> Reply {
    let connection = if peer == NodeId(2) { PEER } else { THIRD };
    (connection, encode(body, &[]))
}

impl Peers {
    /// Handles a frame from the node, and returns the peer's replies.
    pub(super) fn receive(&mut self, peer: NodeId, lane: Lane, bytes: Bytes) -> Vec<Reply> {
        fn owned<B: Body>(body: &B::Archived) -> B {
            B::owned(body).expect("a valid body")
        }
        let mut assembler = assemble(bytes);
        let received = assembler.next().expect("a valid frame").expect("a whole frame");
        let has_joined = peer == NodeId(2) || self.has_third;
        let is_listening = !self.are_silent && self.offline != Some(peer);
        let frame = match received {
            Received::Frame(frame) => frame,
            Received::Extension(extension::Message::Probe(probe)) if has_joined && is_listening => {
                return vec![self.answer_probe(peer, probe)];
            }
            Received::Extension(_) => return Vec::new(),
        };
        let payload = || frame.payload().contiguous().into_owned();
        match frame.message().expect("a valid body") {
            // Tests send vote requests in the name of node 3 even if it has not joined.
            Message::VoteReply(body) if is_listening || !has_joined => {
                self.votes_granted += u64::from(body.granted)
            }
            _ if !has_joined || !is_listening => {}
            Message::VoteRequest(request) => {
                self.vote_requests += 1;
                let (term, group, pre) = (request.term.into(), request.group.into(), request.pre);
                let reply = VoteReply {
                    term,
                    voter_term: term - u64::from(pre),
                    group,
                    pre,
                    granted: 1,
                    ..VoteReply::default()
                };
                return vec![control(peer, &reply)];
            }
            Message::Heartbeat(body) => return vec![self.ack_heartbeat(peer, &owned(body))],
            Message::AppendEntries(body) => {
                return Vec::from_iter(self.append(peer, lane, &owned(body), payload()));
            }
            Message::Restore(body) => {
                let (body, head): (Restore, _) = (owned(body), payload());
                let header = SegmentHeader::check(&head).expect("a valid header");
                self.snapshots.push((body, head));
                return vec![self.ack(peer, body.group, body.term, header.first_index.0 - 1)];
            }
            Message::BlockRequest(body) => return Vec::from_iter(self.serve(peer, owned(body))),
            Message::BlockSums(body) => {
                self.checksum_count += u64::from(peer == NodeId(2));
                let requested = body.sums.iter().filter(|it| it.is_asked == 1);
                let replies =
                    requested.map(|it| self.checksum(peer, it.group.into(), it.index.into()));
                return replies.flatten().collect();
            }
            Message::BlockReply(body) => {
                let outcome = BlockOutcome::from_code(body.outcome).expect("a known outcome");
                self.skipped_size += body.skip.to_native();
                self.block_replies.push((outcome, payload()));
            }
            Message::HeartbeatAck(body) if peer == NodeId(2) => {
                self.reported_fragments = owned::<HeartbeatAck>(body).fragments;
            }
            Message::AppendEntriesAck(body) if body.matched == 1 => {
                self.acked.insert(body.group.into(), body.index.into());
            }
            Message::TimeoutNow(body) => self.successors.push((peer, body.group.into())),
            Message::Referral(body) => self.referrals.push(owned(body)),
            Message::ReferralEnd(body) => self.referral_ends.push(owned(body)),
            _ => {}
        }
        Vec::new()
    }

    fn answer_probe(&self, peer: NodeId, probe: Probe) -> Reply {
        let epoch = self.quiescence_epoch.unwrap_or(0);
        let reply = Probe { epoch, troubled: Vec::new(), is_reply: 1, ..probe };
        let connection = if peer == NodeId(2) { BULK } else { THIRD_BULK };
        (connection, extension::Message::Probe(reply).frame(ClusterTag::of(CLUSTER)))
    }

    fn ack_heartbeat(&mut self, peer: NodeId, heartbeat: &Heartbeat) -> Reply {
        self.beat_count = heartbeat.beats.len();
        let ack = |&Beat { term, commit, round, group, .. }: &Beat| {
            let matched = self.matched.get(&(peer, group)).copied();
            let durable = matched.filter(|_| !self.unacked.contains(&group));
            let commit = self.quiescence_epoch.map_or(0, |_| commit);
            BeatAck { term, round, durable: durable.unwrap_or(0), commit, group }
        };
        let reply = HeartbeatAck {
            echo: heartbeat.sent_at.saturating_sub(self.latency.0),
            epoch: self.quiescence_epoch.unwrap_or(0),
            acks: heartbeat.beats.iter().map(ack).collect(),
            fragments: self.fragments.clone(),
        };
        control(peer, &reply)
    }

    fn append(
        &mut self,
        peer: NodeId,
        lane: Lane,
        request: &AppendEntries,
        mut payload: Vec<u8>,
    ) -> Option<Reply> {
        let AppendEntries { term, prev_index, group, count, skip, .. } = *request;
        self.chunks.extend((lane == Lane::Bulk).then_some(prev_index + 1));
        self.skipped_size += skip;
        if skip > 0 {
            let fragment = self.blocks[&(group, prev_index + 1)].slice(..skip as usize);
            payload.splice(..0, fragment);
        }
        let received: Vec<_> = blocks(&payload).map(|it| it.expect("a valid block")).collect();
        assert_eq!(received.len(), count as usize, "the block count is wrong");
        for block in received {
            let key = (group, block.header().index.0);
            self.blocks.insert(key, block.bytes().to_vec().into());
        }
        if self.unacked.contains(&group) {
            return None;
        }
        let matched = self.matched.entry((peer, group)).or_default();
        let is_match = prev_index <= *matched;
        if is_match {
            *matched = (*matched).max(prev_index + u64::from(count));
        }
        let ack = AppendEntriesAck {
            term,
            index: *matched,
            prev_index,
            group,
            matched: u8::from(is_match),
            ..AppendEntriesAck::default()
        };
        Some(control(peer, &ack))
    }

    /// Sets a peer's match index, and returns the acknowledgement that reports it.
    pub(crate) fn ack(&mut self, peer: NodeId, group: u32, term: u64, index: u64) -> Reply {
        self.matched.insert((peer, group), index);
        let ack = AppendEntriesAck {
            term,
            index,
            prev_index: index,
            group,
            matched: 1,
            ..AppendEntriesAck::default()
        };
        control(peer, &ack)
    }

    fn serve(&mut self, peer: NodeId, request: BlockRequest) -> Option<Reply> {
        self.block_requests.push((peer, request));
        if self.ignore_block_requests {
            return None;
        }
        let (group, first, last) = (request.group, request.first, request.last);
        let outcome = match self.block_outcome.unwrap_or(BlockOutcome::Found) {
            BlockOutcome::Found if first < self.log_start.0.max(1) => BlockOutcome::Trimmed,
            outcome => outcome,
        };
        let (mut payload, mut count) = (Vec::new(), 0);
        if outcome == BlockOutcome::Trimmed {
            payload.clone_from(&self.log_start.1);
        }
        for index in first..=last {
            if outcome != BlockOutcome::Found || payload.len() >= SHAPE.catch_up_size {
                break;
            }
            payload.extend_from_slice(&self.blocks[&(group, index)]);
            count += 1;
        }
        let mut reply = block_reply(&request, count);
        reply.outcome = outcome.code();
        let connection = if peer == NodeId(2) { BULK } else { THIRD_BULK };
        Some((connection, encode(&reply, &payload)))
    }

    /// A peer's report of a block's checksum, if it has the block.
    pub(super) fn checksum(&self, peer: NodeId, group: u32, index: u64) -> Option<Reply> {
        let sum = header_of(self.blocks.get(&(group, index))?).sum;
        let flipped = match self.diverged.get(&peer) {
            Some(&(from, bits)) if group == 1 && index >= from => bits,
            _ => 0,
        };
        Some(checksum_report(peer, group, index, sum ^ flipped))
    }
}

/// A peer's report that its block at `index` has this checksum.
pub(crate) fn checksum_report(peer: NodeId, group: u32, index: u64, sum: u32) -> Reply {
    let sums = vec![BlockSum { index, group, sum, is_told: 1, is_asked: 0 }];
    control(peer, &BlockSums { sums })
}
