//! Several nodes on a network without losses, with one clock.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::frame::Lane;
use ringwood_core::frame::client::{AppendReply, FetchReply};
use ringwood_core::frame::code::{FetchOutcome, Outcome, ReadMode};
use ringwood_core::id::{ConnectionId, GroupId, Nanos, UnixSeconds};
use ringwood_core::log::block::blocks;
use ringwood_core::shard::{Input, OpenError, Shard};
use ringwood_core::topology::{CATALOG, ReplicaSummary, Topology};

use super::catalog::Progress;
use super::node::TURN;
use super::wire::payload;
use super::{Node, id};

const LANES: [Lane; 3] = [Lane::Control, Lane::Data, Lane::Bulk];

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) now: Nanos,
    pub(crate) topology: Arc<Topology>,
    pub(super) progress: Progress,
    /// Nodes that get no new topologies.
    pub(crate) lagging: BTreeSet<usize>,
    /// A node that receives only control messages, and so no blocks.
    pub(crate) control_only: Option<usize>,
    /// A node that opens no connections to its peers.
    pub(crate) inbound_only: Option<usize>,
    /// Connections that lose everything, as (from, to).
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// A node whose disk completes nothing.
    pub(crate) hung: Option<usize>,
    /// A node, and the time that its frames take in each direction.
    pub(crate) far: Option<(usize, Nanos)>,
    /// Those frames, each with its arrival and its receiver.
    delayed: VecDeque<(Nanos, usize, (ConnectionId, Bytes))>,
    /// Open connections, as (from, to).
    links: BTreeSet<(usize, usize)>,
    /// Number of connections that real clients have opened.
    pub(super) remote_count: u64,
    /// The node and id of the last append or fetch.
    last_request: (usize, u64),
    random: u64,
}

fn connection(from: usize, lane: Lane) -> ConnectionId {
    ConnectionId(10 * id(from).0 + u64::from(lane.code()))
}

/// The record that `fill` stores at an offset. Twenty make a segment.
fn record(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(500)
}

impl Cluster {
    /// A cluster of stopped nodes with fixed logs. See [`Cluster::new`] for one with a catalog.
    pub(crate) fn of(nodes: Vec<Node>, seed: u64) -> Self {
        Self {
            topology: nodes[0].own_logs().into(),
            now: nodes[0].now,
            nodes,
            progress: Progress::default(),
            lagging: BTreeSet::new(),
            control_only: None,
            inbound_only: None,
            cut: BTreeSet::new(),
            hung: None,
            far: None,
            delayed: VecDeque::new(),
            links: BTreeSet::new(),
            remote_count: 0,
            last_request: (0, 0),
            random: seed,
        }
    }

    fn has_catalog(&self) -> bool {
        self.topology.logs.contains_key(&CATALOG)
    }

    /// Returns a seeded random number below `bound`.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let product = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = product.wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    /// Stops a node, and closes its connections. With a catalog, only the process dies: its frames
    /// still arrive, and new connections are refused. Without one, the machine fails and they are lost.
    pub(crate) fn crash(&mut self, node: usize) {
        self.nodes[node].crash();
        self.progress.applied.remove(&node);
        self.links.retain(|(from, to)| *from != node && *to != node);
        for peer in 0..self.nodes.len() {
            if !self.nodes[peer].is_open() {
                continue;
            }
            let connections = LANES.map(|lane| connection(node, lane));
            let last = if self.has_catalog() {
                self.nodes[peer].deliver();
                Input::PeerRefused(id(node))
            } else {
                self.nodes[peer].inbox.retain(|(from, _)| !connections.contains(from));
                Input::PeerLost(id(node))
            };
            for input in connections.map(Input::ConnectionClosed) {
                self.step(peer, input);
            }
            self.step(peer, last);
        }
    }

    /// Starts a stopped node, without running any turn.
    pub(crate) fn start(&mut self, node: usize) -> Result<(), OpenError> {
        let start = 1 + self.below(1 << 30) as u64;
        if self.has_catalog() && !self.lagging.contains(&node) {
            self.nodes[node].topology = Some(Arc::clone(&self.topology));
        }
        let config = &mut self.nodes[node].config;
        (config.start, config.seed) = (start, start);
        self.nodes[node].start()
    }

    pub(crate) fn restart(&mut self, node: usize) {
        self.crash(node);
        self.start(node).expect("the disk is valid");
        self.until("the start", |it| it.nodes[node].is_open());
    }

    /// Runs turns until `is_done` holds, for at most 30 simulated seconds.
    pub(crate) fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let end = self.now.after(Nanos::from_millis(30_000));
        while !is_done(self) {
            let logs = &self.topology.logs;
            assert!(self.now < end, "timed out waiting for {what}: {logs:?}");
            self.run(1);
        }
    }

    /// Runs turns on every running node. With a catalog, each turn takes a millisecond. Without one,
    /// the clock skips idle time, which makes large test matrices affordable.
    pub(crate) fn run(&mut self, turn_count: usize) {
        for _ in 0..turn_count {
            let soon = self.now.after(Nanos::from_micros(200));
            self.now = if self.has_catalog() {
                self.now.after(TURN)
            } else if self.nodes.iter().any(|node| !node.inbox.is_empty()) {
                soon
            } else {
                let shards = self.nodes.iter().flat_map(|node| &node.shard);
                shards.map(Shard::deadline).min().unwrap_or(soon).max(soon)
            };
            while let Some((_, to, frame)) = self.delayed.pop_front_if(|it| it.0 <= self.now) {
                self.nodes[to].inbox.push(frame);
            }
            for node in 0..self.nodes.len() {
                self.nodes[node].now = self.now;
                if self.nodes[node].is_running() {
                    self.turn(node);
                }
            }
            self.advance_moves();
        }
    }

    fn turn(&mut self, node: usize) {
        if let Some(error) = self.nodes[node].clock_error {
            let right = 1_800_000_000 + self.now.0 / 1_000_000_000;
            let own = right.saturating_add_signed(error);
            self.step(node, Input::Date(UnixSeconds(own)));
            let node_count = self.nodes.len();
            self.nodes[node].pass_time(own, node_count);
        }
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            let are_open = self.nodes[node].is_open() && self.nodes[peer].is_open();
            if are_open && self.inbound_only != Some(node) && self.links.insert((node, peer)) {
                for lane in LANES {
                    let hello = self.nodes[node].call(|shard, _, _| shard.hello(id(peer), lane));
                    self.nodes[peer].inbox.push((connection(node, lane), hello));
                }
                self.step(node, Input::PeerConnected(id(peer)));
            }
        }
        match self.nodes[node].speed {
            _ if self.hung == Some(node) => {}
            Some(speed) => speed.run_turn(&mut self.nodes[node]),
            None => (0..self.below(4)).for_each(|_| self.nodes[node].complete(0)),
        }
        self.nodes[node].deliver();
        self.push_topology(node);
        self.step(node, Input::TurnEnd);
        self.collect_reports(node);
    }

    /// Passes an input to a node, and forwards all frames that the node has sent.
    fn step(&mut self, node: usize, input: Input<'_>) {
        self.nodes[node].step(input);
        for (to, lane, frame) in std::mem::take(&mut self.nodes[node].outbox) {
            let peer = to.0 as usize - 1;
            let is_blocked = self.control_only == Some(peer) && lane != Lane::Control;
            if self.links.contains(&(node, peer))
                && !is_blocked
                && !self.cut.contains(&(node, peer))
            {
                let frame = (connection(node, lane), frame);
                match self.far.filter(|it| [node, peer].contains(&it.0)) {
                    Some((_, delay)) => {
                        self.delayed.push_back((self.now.after(delay), peer, frame))
                    }
                    None => self.nodes[peer].inbox.push(frame),
                }
            }
        }
    }

    pub(crate) fn replica(&self, node: usize, group: GroupId) -> Option<ReplicaSummary> {
        let summaries = self.nodes[node].shard.as_ref()?.query().replica_summaries();
        summaries.into_iter().find(|it| it.group == group)
    }

    /// Waits until the log has a leader, and returns it.
    pub(crate) fn leader(&mut self, group: GroupId) -> usize {
        let find = |it: &Self| {
            (0..it.nodes.len()).find(|node| it.replica(*node, group).is_some_and(|it| it.is_leader))
        };
        self.until("a leader", |it| find(it).is_some());
        find(self).expect("there is a leader")
    }

    pub(crate) fn send_append(
        &mut self,
        node: usize,
        group: GroupId,
        (producer, sequence): (u64, u64),
        value: &[u8],
    ) {
        let it = &mut self.nodes[node];
        let request = it.send_append(group.0, (producer, 1), sequence, &payload(value));
        self.last_request = (node, request);
    }

    /// Removes the reply to the last append, if it has arrived.
    pub(crate) fn take_append_reply(&mut self) -> Option<AppendReply> {
        let (node, request) = self.last_request;
        self.nodes[node].client.appends.remove(&request)
    }

    /// Waits for the reply to the last append.
    pub(crate) fn append_reply(&mut self) -> AppendReply {
        self.wait_for(Self::take_append_reply)
    }

    pub(crate) fn send_fetch(&mut self, node: usize, group: GroupId, from: u64, wait_us: u32) {
        let request = self.nodes[node].send_fetch(group.0, from, ReadMode::AnyReplica, wait_us);
        self.last_request = (node, request);
    }

    /// Waits for the reply to the last fetch, and returns it with its blocks.
    pub(crate) fn fetch_reply(&mut self) -> (FetchReply, Vec<u8>) {
        let (node, request) = self.last_request;
        self.wait_for(|it| it.nodes[node].client.fetches.remove(&request))
    }

    fn wait_for<T>(&mut self, take: impl Fn(&mut Self) -> Option<T>) -> T {
        let mut found = None;
        self.until("a reply", |it| {
            found = take(it);
            found.is_some()
        });
        found.expect("the reply has arrived")
    }

    /// Appends one record for each offset, with retries.
    pub(crate) fn fill(&mut self, group: GroupId, offsets: Range<u64>) {
        for offset in offsets {
            self.until("a commit", |it| {
                let leader = it.leader(group);
                it.send_append(leader, group, (1, offset), &record(offset));
                let reply = it.append_reply();
                (reply.outcome, reply.offset) == (Outcome::Committed.code(), offset)
            });
        }
    }

    /// Waits until a node has served the records that `fill` wrote.
    pub(crate) fn assert_holds(&mut self, node: usize, group: GroupId, offsets: Range<u64>) {
        self.assert_serves(node, group, offsets, |offset, value| value == record(offset));
    }

    /// Waits until a node has served these offsets, and checks each offset's value.
    pub(crate) fn assert_serves(
        &mut self,
        node: usize,
        group: GroupId,
        mut offsets: Range<u64>,
        is_right: fn(u64, &[u8]) -> bool,
    ) {
        self.until("the records", |it| {
            it.send_fetch(node, group, offsets.start, 0);
            let bytes = it.fetch_reply().1;
            for (offset, value) in blocks(&bytes).flat_map(|it| it.expect("valid").records()) {
                assert!(offset.0 <= offsets.start, "record {offset} follows a gap");
                assert!(is_right(offset.0, value), "record {offset} is wrong");
                offsets.start = offset.0 + 1;
            }
            offsets.is_empty()
        });
    }

    /// Trims a log, and waits until its leader refuses the trimmed offsets.
    pub(crate) fn trim(&mut self, group: GroupId, before: u64) {
        self.until("the trim", |it| {
            let leader = it.leader(group);
            it.nodes[leader].send_trim(group.0, before);
            it.send_fetch(leader, group, before - 1, 0);
            it.fetch_reply().0.outcome == FetchOutcome::Trimmed.code()
        });
    }
}
