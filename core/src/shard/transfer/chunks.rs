//! Schedules reads of old blocks for peers: catch-up chunks and replies to block requests.
//!
//! One chunk is read at a time, so at most one is ahead of an append's write. `allowance` limits their rate,
//! and `room` what a peer's link has to queue.

use std::collections::{BTreeMap, VecDeque};

use super::Transfer;
use super::allowance::Allowance;
use super::room::Rooms;
use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::id::{Index, Nanos, NodeId};
use crate::limits::{ANSWER_COUNT_MAX, CATCH_UP_WINDOW_SIZE};
use crate::raft::BlockId;
use crate::shard::common::Slot;
use crate::shard::common::time_for;
use crate::shard::reader::{BlockQuery, Job, Origin, Purpose, ReadResult, Want};
use crate::shard::replicas::Group;
use crate::shard::replicas::is_busy;

/// How long a chunk yields to other reads.
const YIELD_MAX: Nanos = Nanos::from_millis(20);

/// The longest pause for a peer's intake limit. Its few requests must be served before they time out.
const PAUSE_MAX: Nanos = Nanos::from_millis(200);

/// A chunk may have this size although its link has less room, so that a slow link causes few reads.
const LINK_CHUNK_SIZE_MIN: u64 = 16 << 10;

/// An unacknowledged chunk leaves the window after this.
const LOST_AFTER: Nanos = Nanos::from_millis(1_000);

/// The time, beyond a round trip, for a reconnected peer to report its partial blocks.
const REPORT_TIMEOUT: Nanos = Nanos::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Chunk {
    Peer {
        slot: Slot,
        peer: NodeId,
        next: Index,
        /// The peer is not a voter yet.
        is_move: bool,
        /// The peer lacks little, so it goes ahead of the other logs.
        is_short: bool,
    },
    Query {
        slot: Slot,
        request: BlockQuery,
    },
}

impl Chunk {
    fn slot(&self) -> Slot {
        let (Self::Peer { slot, .. } | Self::Query { slot, .. }) = self;
        *slot
    }

    /// `None` for a repair tool.
    fn peer(&self) -> Option<NodeId> {
        match self {
            Self::Peer { peer, .. } => Some(*peer),
            Self::Query { request, .. } => match request.from {
                Origin::Peer(peer) => Some(peer),
                Origin::Client(_) => None,
            },
        }
    }

    fn is_move(&self) -> bool {
        matches!(self, Self::Peer { is_move: true, .. })
    }
}

/// An unacknowledged catch-up chunk.
#[derive(Clone, Copy, Debug)]
struct Sent {
    slot: Slot,
    peer: NodeId,
    last: Index,
    size: u64,
    at: Nanos,
}

/// Lasts as long as a chunk takes at its peer's present intake limit.
#[derive(Clone, Copy, Debug)]
struct Pause {
    size: u64,
    since: Nanos,
    until: Nanos,
}

#[derive(Debug)]
pub(super) struct Chunks {
    waiting: VecDeque<Chunk>,
    reading: Option<Chunk>,
    sent: Vec<Sent>,
    /// Peers whose report of partial blocks is awaited, with the deadline.
    reconnected: Vec<(NodeId, Nanos)>,
    /// The peers that get no large chunk, because their segment writes are behind.
    paused: BTreeMap<NodeId, Pause>,
    allowance: Allowance,
    /// The end of the pace's current interval.
    interval_end: Nanos,
    /// For each copy, by log and peer: the size up to which the log's growth is credited.
    credited: BTreeMap<(Slot, Option<NodeId>), u64>,
    /// A chunk has been sent in the pace's current interval.
    has_sent: bool,
    yields_since: Option<Nanos>,
}

impl Chunks {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            waiting: VecDeque::new(),
            reading: None,
            sent: Vec::new(),
            reconnected: Vec::new(),
            paused: BTreeMap::new(),
            allowance: Allowance::default(),
            interval_end: now,
            credited: BTreeMap::new(),
            has_sent: false,
            yields_since: None,
        }
    }

    pub(super) fn remove_group(&mut self, removed: Slot) {
        self.waiting.retain(|chunk| chunk.slot() != removed);
        self.credited.retain(|(slot, _), _| *slot != removed);
        self.sent.retain(|sent| sent.slot != removed);
    }

    /// Credits what the log has grown since the last call for the same copy.
    fn credit_growth(&mut self, chunk: &Chunk, group: &Group) {
        let size = group.tail().total_size();
        if let Some(before) = self.credited.insert((chunk.slot(), chunk.peer()), size) {
            self.allowance.earn(size.saturating_sub(before), chunk.is_move());
        }
    }

    /// Waits for the peer's next heartbeat reply, so that a partial block is not sent again.
    pub(super) fn on_connected(&mut self, now: Nanos, peer: NodeId, round_trip: Nanos) {
        self.on_fragment_report(peer);
        let until = now.after(REPORT_TIMEOUT).after(round_trip);
        self.reconnected.push((peer, until));
    }

    pub(super) fn on_fragment_report(&mut self, peer: NodeId) {
        self.reconnected.retain(|(reconnected, _)| *reconnected != peer);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reading.is_none() && self.waiting.is_empty() && self.sent.is_empty()
    }

    pub(super) fn deadline(&self, rooms: &Rooms) -> Option<Nanos> {
        if self.reading.is_some() || self.waiting.is_empty() {
            return None;
        }
        let yielded = self.yields_since.map(|since| since.after(YIELD_MAX));
        let due = self.allowance.due().max(yielded.unwrap_or(Nanos(0)));
        if self.waiting.iter().any(|chunk| self.is_free(chunk, rooms)) {
            return Some(due);
        }
        // All chunks wait for their peers or links, for a timeout, or for the operator's limit.
        let lost = self.sent.iter().map(|sent| sent.at.after(LOST_AFTER));
        let reconnected = self.reconnected.iter().map(|(_, until)| *until);
        lost.chain(reconnected.filter(|until| self.allowance.now() < *until))
            .chain(self.allowance.moves_due())
            .chain(self.paused.values().map(|it| it.until))
            .min()
    }

    fn sent_size(&self, to: NodeId) -> u64 {
        let sent = self.sent.iter().filter(|sent| sent.peer == to);
        sent.map(|sent| sent.size).sum()
    }

    fn awaits_report(&self, peer: NodeId) -> bool {
        let mut reconnected = self.reconnected.iter();
        reconnected
            .any(|(reconnected, until)| *reconnected == peer && self.allowance.now() < *until)
    }

    /// Whether the peer is ready for the chunk, and the operator's limit allows it.
    fn is_free(&self, chunk: &Chunk, rooms: &Rooms) -> bool {
        match chunk {
            _ if chunk.is_move() && self.allowance.moves_due().is_some() => false,
            Chunk::Peer { is_short: false, .. } | Chunk::Query { .. }
                if chunk.peer().is_some_and(|it| self.paused.contains_key(&it)) =>
            {
                false
            }
            Chunk::Peer { peer, .. } => {
                self.sent_size(*peer) < CATCH_UP_WINDOW_SIZE
                    && rooms.bulk_room(*peer) > 0
                    && !self.awaits_report(*peer)
            }
            Chunk::Query { .. } => true,
        }
    }

    fn take(&mut self, rooms: &Rooms) -> Option<Chunk> {
        let at = self.waiting.iter().position(|chunk| self.is_free(chunk, rooms))?;
        self.waiting.remove(at)
    }
}

impl Transfer<'_> {
    /// Queues a catch-up chunk, replacing any queued one for this log and follower.
    pub(crate) fn queue_chunk(&mut self, slot: Slot, peer: NodeId, next: Index) {
        let is_same = |(at, to): (Slot, NodeId)| at == slot && to == peer;
        self.transfer.chunks.waiting.retain(|chunk| match chunk {
            Chunk::Peer { slot, peer, .. } => !is_same((*slot, *peer)),
            Chunk::Query { .. } => true,
        });
        // Chunks that are requested again did not arrive.
        self.transfer
            .chunks
            .sent
            .retain(|sent| !is_same((sent.slot, sent.peer)) || sent.last < next);
        let members = self.replicas.groups[slot].raft().configuration();
        let is_move = !members.is_voter(peer);
        let is_short = !is_busy(&self.replicas.groups[slot], Index(next.0 - 1), 0, &self.cx.shape);
        let chunk = Chunk::Peer { slot, peer, next, is_move, is_short };
        match is_short {
            true => self.transfer.chunks.waiting.push_front(chunk),
            false => self.transfer.chunks.waiting.push_back(chunk),
        }
    }

    /// Returns false if the queue is full.
    pub(super) fn queue_query(&mut self, slot: Slot, request: BlockQuery) -> bool {
        let is_query = |chunk: &&Chunk| matches!(chunk, Chunk::Query { .. });
        let has_space =
            self.transfer.chunks.waiting.iter().filter(is_query).count() < ANSWER_COUNT_MAX;
        if has_space {
            let chunk = Chunk::Query { slot, request };
            self.transfer.chunks.waiting.push_back(chunk);
        }
        has_space
    }

    /// A chunk's read has ended, and `size` bytes are sent.
    pub(super) fn end_chunk(&mut self, size: usize) {
        let chunks = &mut self.transfer.chunks;
        let chunk = chunks.reading.take().expect("a chunk is being read");
        chunks.credit_growth(&chunk, &self.replicas.groups[chunk.slot()]);
        chunks.allowance.spend(size, chunk.is_move());
        chunks.has_sent = true;
        if let Some(peer) = chunk.peer() {
            let (size, now) = (size as u64, self.cx.now);
            chunks.paused.entry(peer).or_insert(Pause { size, since: now, until: now });
            self.transfer.rooms.on_chunk_sent(peer, size);
        }
    }

    fn advance_pace(&mut self) {
        let (chunks, topology) = (&mut self.transfer.chunks, &self.cx.topology);
        let share = |limit: u64| (limit / u64::from(topology.shard_count)).max(1);
        let pace = &mut self.cx.pace;
        if chunks.reading.is_some() || !chunks.waiting.is_empty() {
            pace.on_work();
        }
        let move_rate = topology.move_rate_limit.map(share);
        chunks.allowance.advance(self.cx.now, pace.limit(), move_rate);
        if std::mem::replace(&mut chunks.interval_end, pace.interval_end()) == pace.interval_end() {
            return;
        }
        let is_copying = std::mem::take(&mut chunks.has_sent)
            || chunks.reading.is_some()
            || !chunks.waiting.is_empty();
        chunks.allowance.end_interval(is_copying);
        if !is_copying {
            chunks.credited.clear();
        }
        // One large block can make a copy wait for many intervals.
        for at in 0..chunks.waiting.len() {
            let chunk = chunks.waiting[at];
            chunks.credit_growth(&chunk, &self.replicas.groups[chunk.slot()]);
        }
    }

    /// Starts the next chunk if the limits allow it, and returns whether it did.
    pub(crate) fn advance_chunks(&mut self) -> bool {
        let now = self.cx.now;
        let groups = &self.replicas.groups;
        self.transfer.chunks.sent.retain(|sent| {
            let progress = groups[sent.slot].raft().progress(sent.peer);
            let is_open = progress.is_some_and(|progress| progress.matched() < sent.last);
            is_open && now < sent.at.after(LOST_AFTER)
        });
        self.advance_pace();
        let chunks = &mut self.transfer.chunks;
        if !chunks.paused.is_empty() {
            chunks.paused.retain(|peer, it| {
                let limit = self.replicas.intake.limit_of(*peer).unwrap_or(u64::MAX);
                it.until = it.since.after(time_for(it.size, limit).min(PAUSE_MAX));
                now < it.until
            });
        }
        if chunks.reading.is_some() || chunks.waiting.is_empty() || now < chunks.allowance.due() {
            return false;
        }
        let yields = self.reader.is_reading() && !chunks.allowance.is_behind();
        if yields && now < chunks.yields_since.get_or_insert(now).after(YIELD_MAX) {
            return false;
        }
        let Some(chunk) = chunks.take(&self.transfer.rooms) else {
            return false;
        };
        chunks.yields_since = None;
        self.read_chunk(chunk);
        true
    }

    fn read_chunk(&mut self, chunk: Chunk) {
        let allowance = &self.transfer.chunks.allowance;
        let room = chunk.peer().map_or(u64::MAX, |peer| self.transfer.rooms.bulk_room(peer));
        let size_max = room.max(LINK_CHUNK_SIZE_MIN).min(self.cx.shape.catch_up_size as u64);
        let size_max = allowance.chunk_size(chunk.is_move(), size_max as usize);
        let (slot, first, last, purpose) = match chunk {
            Chunk::Peer { slot, peer, next, .. } => {
                let raft = self.replicas.groups[slot].raft();
                let is_wanted = raft.progress(peer).is_some_and(|peer| peer.is_catching_up());
                if !is_wanted {
                    return;
                }
                let last = raft.tail().last_index();
                (slot, next, last, Purpose::Peer(peer))
            }
            Chunk::Query { slot, request } => {
                (slot, request.first, request.last, Purpose::Query(request))
            }
        };
        self.transfer.chunks.reading = Some(chunk);
        let job = Job::new(&self.cx.shape, Want::Index(first), last, size_max);
        match (self.reader().read_blocks(slot, purpose, job), chunk) {
            (Some(result), Chunk::Peer { peer, .. }) => self.on_chunk_read(slot, peer, result),
            (Some(result), Chunk::Query { request, .. }) => self.on_query_read(&request, result),
            (None, _) => {}
        }
    }

    pub(crate) fn on_chunk_read(&mut self, slot: Slot, peer: NodeId, result: ReadResult) {
        let now = self.cx.now;
        let size = result.size();
        self.end_chunk(size);
        let group = &self.replicas.groups[slot];
        if !group.raft().is_leader() && !bugs::is_on(Bug::SendAfterStepDown) {
            return;
        }
        match result {
            ReadResult::Found(found) => {
                let size = size as u64;
                let last = BlockId { index: found.last, term: found.last_term() };
                self.send_blocks(slot, peer, Lane::Bulk, &found);
                self.transfer.chunks.sent.push(Sent {
                    slot,
                    peer,
                    last: last.index,
                    size,
                    at: now,
                });
                self.replicas().notify_raft(slot, |raft, out| {
                    raft.caught_up(now, peer, last, size, out);
                });
            }
            ReadResult::Absent | ReadResult::Corrupt(_) => {
                self.replicas().notify_raft(slot, |raft, _| raft.catch_up_failed(peer));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const PEER: NodeId = NodeId(2);

    fn wanted(peer: NodeId) -> Chunk {
        Chunk::Peer { slot: Slot::at(0), peer, next: Index(1), is_move: false, is_short: false }
    }

    #[test]
    fn the_limit_holds_back_moves_but_not_voters() {
        let mut chunks = Chunks::new(Nanos(0));
        chunks.allowance.advance(Nanos(0), None, Some(1_000));
        chunks.allowance.spend(500, true);
        chunks.waiting.push_back(Chunk::Peer {
            slot: Slot::at(0),
            peer: NodeId(3),
            next: Index(1),
            is_move: true,
            is_short: false,
        });
        chunks.waiting.push_back(wanted(PEER));
        assert_eq!(chunks.take(&Rooms::default()).and_then(|chunk| chunk.peer()), Some(PEER));
        assert!(chunks.take(&Rooms::default()).is_none());
        assert_eq!(chunks.deadline(&Rooms::default()), Some(Nanos(500 * MS)));
    }

    #[test]
    fn a_chunk_waits_for_the_report_of_a_reconnected_peer() {
        let mut chunks = Chunks::new(Nanos(0));
        chunks.waiting.push_back(wanted(PEER));
        let round_trip = Nanos(30 * MS);
        chunks.on_connected(Nanos(0), PEER, round_trip);
        assert!(chunks.take(&Rooms::default()).is_none());
        let until = REPORT_TIMEOUT.after(round_trip);
        assert_eq!(chunks.deadline(&Rooms::default()), Some(until));
        chunks.on_fragment_report(NodeId(3));
        assert!(chunks.take(&Rooms::default()).is_none());
        chunks.on_fragment_report(PEER);
        assert!(chunks.take(&Rooms::default()).is_some());
        // The wait times out.
        chunks.waiting.push_back(wanted(PEER));
        chunks.on_connected(Nanos(0), PEER, round_trip);
        chunks.allowance.advance(until, None, None);
        assert!(chunks.take(&Rooms::default()).is_some());
    }

    #[test]
    fn a_full_window_does_not_block_other_peers() {
        let mut chunks = Chunks::new(Nanos(0));
        chunks.sent.push(Sent {
            slot: Slot::at(0),
            peer: PEER,
            last: Index(9),
            size: CATCH_UP_WINDOW_SIZE,
            at: Nanos(MS),
        });
        chunks.waiting.push_back(wanted(PEER));
        assert!(chunks.take(&Rooms::default()).is_none());
        assert_eq!(chunks.deadline(&Rooms::default()), Some(Nanos(MS).after(LOST_AFTER)));
        chunks.waiting.push_back(wanted(NodeId(3)));
        assert_eq!(chunks.deadline(&Rooms::default()), Some(Nanos(0)));
        let taken = chunks.take(&Rooms::default()).expect("the other peer's chunk");
        assert!(matches!(taken, Chunk::Peer { peer, .. } if peer == NodeId(3)));
    }
}
