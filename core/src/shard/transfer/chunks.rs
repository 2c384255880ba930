//! Schedules reads of old blocks for peers: catch-up chunks and replies to block requests.
//!
//! One chunk is read at a time, so at most one is ahead of an append's write. While the journal is
//! busy, the rate is limited to `CATCH_UP_RATE_MAX` plus twice the append rate. The second term
//! lets a follower catch up with any log. An idle shard sends as fast as it reads.

use std::collections::VecDeque;

use super::Transfer;
use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::id::{Index, Lsn, Nanos, NodeId};
use crate::limits::{
    ANSWER_COUNT_MAX, CATCH_UP_APPEND_PART, CATCH_UP_RATE_MAX, CATCH_UP_WINDOW_SIZE,
};
use crate::raft::BlockId;
use crate::shard::common::Slot;
use crate::shard::reader::{BlockQuery, Job, Purpose, ReadResult, Want};

/// How long a chunk yields to other reads.
const YIELD_MAX: Nanos = Nanos::from_millis(20);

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
    },
    Query {
        slot: Slot,
        request: BlockQuery,
    },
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

#[derive(Debug)]
pub(super) struct Chunks {
    waiting: VecDeque<Chunk>,
    is_reading: bool,
    sent: Vec<Sent>,
    /// Peers whose report of partial blocks is awaited, with the deadline.
    reconnected: Vec<(NodeId, Nanos)>,
    /// Bytes sent beyond the rate limit.
    debt: u64,
    /// The time and durable LSN at which `debt` was last updated.
    counted: (Nanos, Lsn),
    yields_since: Option<Nanos>,
}

impl Chunks {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            waiting: VecDeque::new(),
            is_reading: false,
            sent: Vec::new(),
            reconnected: Vec::new(),
            debt: 0,
            counted: (now, Lsn(0)),
            yields_since: None,
        }
    }

    pub(super) fn remove_group(&mut self, removed: Slot) {
        self.waiting
            .retain(|(Chunk::Peer { slot, .. } | Chunk::Query { slot, .. })| *slot != removed);
        self.sent.retain(|sent| sent.slot != removed);
    }

    /// Reduces the debt by the elapsed time and the appended bytes.
    fn count(&mut self, now: Nanos, durable: Lsn, is_idle: bool) {
        let (before, lsn) = self.counted;
        self.counted = (now, durable);
        if is_idle {
            self.debt = 0;
            return;
        }
        let span = now.since(before).0.min(1_000_000_000);
        let by_time = span * CATCH_UP_RATE_MAX / 1_000_000_000;
        let by_appends = (durable.0 - lsn.0).saturating_mul(CATCH_UP_APPEND_PART);
        self.debt = self.debt.saturating_sub(by_time.saturating_add(by_appends));
    }

    /// Waits for the peer's next heartbeat reply, so that a partial block is not sent again.
    pub(super) fn on_connected(&mut self, now: Nanos, peer: NodeId, round_trip: Nanos) {
        self.on_fragment_report(peer);
        let until = now.after(REPORT_TIMEOUT).after(round_trip);
        self.reconnected.push((peer, until));
    }

    pub(super) fn on_fragment_report(&mut self, peer: NodeId) {
        self.reconnected
            .retain(|(reconnected, _)| *reconnected != peer);
    }

    pub(super) fn deadline(&self, journal_idle_at: Nanos) -> Option<Nanos> {
        if self.is_reading || self.waiting.is_empty() {
            return None;
        }
        let span = self.debt.saturating_mul(1_000_000_000) / CATCH_UP_RATE_MAX;
        // Rounded up, so that the wake-up is not early.
        let paid = self.counted.0.after(Nanos(span + u64::from(span > 0)));
        let yielded = self.yields_since.map(|since| since.after(YIELD_MAX));
        let due = paid.min(journal_idle_at).max(yielded.unwrap_or(Nanos(0)));
        if self.waiting.iter().any(|chunk| self.is_free(chunk)) {
            return Some(due);
        }
        // All chunks wait for their peers, or for a timeout.
        let lost = self.sent.iter().map(|sent| sent.at.after(LOST_AFTER));
        let reconnected = self.reconnected.iter().map(|(_, until)| *until);
        lost.chain(reconnected.filter(|until| self.counted.0 < *until))
            .min()
    }

    fn sent_size(&self, to: NodeId) -> u64 {
        let sent = self.sent.iter().filter(|sent| sent.peer == to);
        sent.map(|sent| sent.size).sum()
    }

    fn awaits_report(&self, peer: NodeId) -> bool {
        let mut reconnected = self.reconnected.iter();
        reconnected.any(|(reconnected, until)| *reconnected == peer && self.counted.0 < *until)
    }

    /// Whether the peer is ready for the chunk.
    fn is_free(&self, chunk: &Chunk) -> bool {
        match chunk {
            Chunk::Peer { peer, .. } => {
                self.sent_size(*peer) < CATCH_UP_WINDOW_SIZE && !self.awaits_report(*peer)
            }
            Chunk::Query { .. } => true,
        }
    }

    fn take(&mut self) -> Option<Chunk> {
        let at = self.waiting.iter().position(|chunk| self.is_free(chunk))?;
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
        self.transfer
            .chunks
            .waiting
            .push_back(Chunk::Peer { slot, peer, next });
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
        assert!(
            self.transfer.chunks.is_reading,
            "one chunk is read at a time"
        );
        self.transfer.chunks.is_reading = false;
        self.transfer.chunks.debt += size as u64;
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
        let (durable, is_idle) = (
            self.replicas.journal.durable(),
            self.replicas.is_journal_idle(now),
        );
        let chunks = &mut self.transfer.chunks;
        chunks.count(now, durable, is_idle);
        if chunks.is_reading || chunks.debt > 0 || chunks.waiting.is_empty() {
            return false;
        }
        if self.reader.is_reading() && now < chunks.yields_since.get_or_insert(now).after(YIELD_MAX)
        {
            return false;
        }
        let Some(chunk) = chunks.take() else {
            return false;
        };
        chunks.yields_since = None;
        self.read_chunk(chunk);
        true
    }

    fn read_chunk(&mut self, chunk: Chunk) {
        let size_max = self.cx.shape.catch_up_size;
        let (slot, first, last, purpose) = match chunk {
            Chunk::Peer { slot, peer, next } => {
                let raft = self.replicas.groups[slot].raft();
                let is_wanted = raft
                    .progress(peer)
                    .is_some_and(|peer| peer.is_catching_up());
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
        self.transfer.chunks.is_reading = true;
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
                let last = BlockId {
                    index: found.last,
                    term: found.last_term(),
                };
                self.send_blocks(slot, peer, Lane::Bulk, found);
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
                self.replicas()
                    .notify_raft(slot, |raft, _| raft.catch_up_failed(peer));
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
        Chunk::Peer {
            slot: Slot::at(0),
            peer,
            next: Index(1),
        }
    }

    /// A megabyte was sent at 1 ms, while the journal is busy.
    fn with_debt() -> Chunks {
        let mut chunks = Chunks::new(Nanos(0));
        chunks.count(Nanos(MS), Lsn(4096), false);
        chunks.debt += 1 << 20;
        chunks.waiting.push_back(wanted(PEER));
        chunks
    }

    #[test]
    fn the_rate_is_limited_during_appends() {
        let mut chunks = with_debt();
        let due = chunks.deadline(Nanos(11 * MS)).expect("a chunk is queued");
        // The next chunk waits as long as a megabyte takes at 64 MiB/s.
        assert_eq!(due, Nanos(MS + 1_000 * MS / 64 + 1).min(Nanos(11 * MS)));
        for ms in 2..=16 {
            chunks.count(Nanos(ms * MS), Lsn(4096), false);
            assert!(chunks.debt > 0, "at {ms} ms");
        }
        chunks.count(Nanos(17 * MS), Lsn(4096), false);
        assert_eq!(chunks.debt, 0);
    }

    #[test]
    fn appended_bytes_count_twice() {
        let mut chunks = with_debt();
        chunks.count(Nanos(2 * MS), Lsn(4096 + (256 << 10)), false);
        let by_time = CATCH_UP_RATE_MAX / 1_000;
        assert_eq!(chunks.debt, (1 << 20) - (512 << 10) - by_time);
        chunks.count(Nanos(2 * MS), Lsn(4096 + (512 << 10)), false);
        assert_eq!(chunks.debt, 0);
    }

    #[test]
    fn an_idle_shard_has_no_limit() {
        let mut chunks = with_debt();
        chunks.count(Nanos(10 * MS), Lsn(4096), false);
        assert!(chunks.debt > 0);
        assert_eq!(chunks.deadline(Nanos(11 * MS)), Some(Nanos(11 * MS)));
        chunks.count(Nanos(11 * MS), Lsn(4096), true);
        assert_eq!(chunks.debt, 0);
    }

    #[test]
    fn a_chunk_waits_for_the_report_of_a_reconnected_peer() {
        let mut chunks = Chunks::new(Nanos(0));
        chunks.waiting.push_back(wanted(PEER));
        let round_trip = Nanos(30 * MS);
        chunks.on_connected(Nanos(0), PEER, round_trip);
        assert!(chunks.take().is_none());
        let until = REPORT_TIMEOUT.after(round_trip);
        assert_eq!(chunks.deadline(Nanos(11 * MS)), Some(until));
        chunks.on_fragment_report(NodeId(3));
        assert!(chunks.take().is_none());
        chunks.on_fragment_report(PEER);
        assert!(chunks.take().is_some());
        // The wait times out.
        chunks.waiting.push_back(wanted(PEER));
        chunks.on_connected(Nanos(0), PEER, round_trip);
        chunks.count(until, Lsn(0), false);
        assert!(chunks.take().is_some());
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
        assert!(chunks.take().is_none());
        assert_eq!(
            chunks.deadline(Nanos(11 * MS)),
            Some(Nanos(MS).after(LOST_AFTER))
        );
        chunks.waiting.push_back(wanted(NodeId(3)));
        assert_eq!(chunks.deadline(Nanos(11 * MS)), Some(Nanos(0)));
        let taken = chunks.take().expect("the other peer's chunk");
        assert!(matches!(taken, Chunk::Peer { peer, .. } if peer == NodeId(3)));
    }
}
