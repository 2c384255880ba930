//! The leader's view of one follower: match index, next index, flow control and retransmission.
//!
//! A *chunk* is a range of old blocks that the shard reads from disk for a lagging follower. It is
//! sent on a different connection from ordinary appends, so either can overtake the other.
//!
//! ```text
//!                      ack of `next - 1` or above
//!           Probe ────────────────────────────────────▶ Replicate
//!        one message  ◀──────────────────────────────  pipelined, up to a window
//!         at a time    rejection, timeout, reconnect
//!             │  ▲                                         │  ▲
//!   `next` not│  │ chunk sent                    `next` not│  │ chunk sent
//!    in memory▼  │                                in memory▼  │
//!           CatchUp: the shard reads a chunk, or refers the follower to another replica
//!             │
//!             ▼
//!           Referred: nothing is sent. Then Replicate, or Probe on a failure or timeout.
//! ```
//!
//! A timeout cannot distinguish a lost message from a slow link. Before it resends a large amount, the
//! leader therefore sends an empty append, which arrives after the data and shows whether that was lost.

use std::collections::VecDeque;

use super::message::BlockId;
use super::timer::{ROUND_TRIPS_PER_WAIT, Timeouts};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos};
use crate::limits::{FRAME_PAYLOAD_SIZE_MAX, PEER_WINDOW_COUNT, PEER_WINDOW_SIZE};

/// The most bytes in a probe: enough for a new leader's first blocks, but little to waste if the
/// follower's log diverges earlier.
const PROBE_SIZE_MAX: u64 = 64 << 10;

/// After a timeout, up to this many bytes are resent without a check for loss. A check costs hardly less.
const RESEND_SIZE_MAX: u64 = 1 << 10;

/// Limit on the doublings of the retransmission timeout.
const TIMEOUT_COUNT_MAX: u32 = 4;

/// How long a referred follower may make no progress: twice its timeout for one fetch.
const REFERRAL_TIMEOUT: Nanos = Nanos::from_millis(2_000);

// A probe must fit in one frame.
const _: () = assert!(PROBE_SIZE_MAX <= FRAME_PAYLOAD_SIZE_MAX as u64);

/// How blocks are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// The match point is unknown, or a message was lost. One message is sent at a time.
    Probe {
        /// Whether a probe is awaiting its reply.
        sent: bool,
    },
    /// The follower is assumed to match through `next - 1`, so messages are pipelined (thesis 10.2.2).
    Replicate,
    /// The block at `next` is no longer in memory, and the shard is reading a chunk from disk.
    CatchUp {
        /// Whether to return to `Probe`, rather than `Replicate`, once the chunk is sent.
        probing: bool,
    },
    /// The follower is fetching committed blocks from another replica.
    Referred {
        /// The last index to fetch.
        through: Index,
    },
}

/// An unacknowledged AppendEntries message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct InFlight {
    last: BlockId,
    size: u64,
    /// Whether it is a catch-up chunk, which later messages could overtake on their own connection.
    is_chunk: bool,
}

/// A leader's replication state for one follower. Reset at each election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The paper's `matchIndex`: the follower's log matches durably through here. Decreases only if
    /// the follower's disk has lost acknowledged blocks.
    matched: Index,
    /// The paper's `nextIndex`: the next block to send. Invariant: `matched < next`.
    next: Index,
    state: State,
    /// Unacknowledged messages, oldest first. Invariant: their `last` indexes increase and exceed `matched`.
    in_flight: VecDeque<InFlight>,
    in_flight_size: u64,
    /// The unacknowledged probe, if it exceeds `RESEND_SIZE_MAX`.
    large_probe: Option<InFlight>,
    /// Sending is paused until the follower acknowledges some of what is in flight.
    is_held: bool,
    /// When the peer last answered in this term.
    pub(super) heard_at: Nanos,
    /// When the follower last confirmed this leader through a heartbeat that omitted this group.
    known_at: Nanos,
    /// The start of the retransmission timeout: the last acknowledgement, or a send with nothing in flight.
    pub(super) progress_at: Nanos,
    /// The typical round-trip time to the follower; 0 until measured.
    round_trip: Nanos,
    /// Consecutive retransmission timeouts. Each doubles the next.
    pub(super) timeout_count: u32,
    /// The highest ReadIndex round that the follower has acknowledged.
    round: u64,
    /// How often the follower has lost acknowledged blocks.
    forgotten_count: u32,
    /// The follower has rejected an index that it had acknowledged, and has not confirmed it since.
    is_contradicted: bool,
    /// The follower lost acknowledged blocks without detecting the loss itself.
    has_broken_promise: bool,
}

impl Progress {
    /// The state of a follower when the leader's log ends at `next - 1`. The follower counts as just heard,
    /// so it has a full election timeout to reply before check-quorum counts it as silent.
    #[must_use]
    pub fn new(now: Nanos, next: Index) -> Self {
        assert!(next > Index(0), "the first block has index 1");
        Self {
            matched: Index(0),
            next,
            state: State::Probe { sent: false },
            in_flight: VecDeque::new(),
            in_flight_size: 0,
            large_probe: None,
            is_held: false,
            heard_at: now,
            known_at: Nanos(0),
            progress_at: now,
            round_trip: Nanos(0),
            timeout_count: 0,
            round: 0,
            forgotten_count: 0,
            is_contradicted: false,
            has_broken_promise: false,
        }
    }

    /// Highest index the peer is known to have durably.
    #[must_use]
    pub fn matched(&self) -> Index {
        self.matched
    }

    /// First index not sent yet.
    #[must_use]
    pub fn next(&self) -> Index {
        self.next
    }

    /// How blocks are currently sent to the follower.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// When the follower last confirmed this leader.
    #[must_use]
    pub fn heard_at(&self) -> Nanos {
        self.heard_at.max(self.known_at)
    }

    /// Records a heartbeat reply that omitted this group. Unlike `heard`, it does not affect
    /// retransmission, because it does not show that any block arrived.
    pub(super) fn known(&mut self, at: Nanos) {
        self.known_at = self.known_at.max(at);
    }

    /// Bytes sent and not yet acknowledged.
    #[must_use]
    pub fn in_flight_size(&self) -> u64 {
        self.in_flight_size
    }

    /// A wait for this peer: `base`, or longer if the peer is far.
    pub(super) fn wait(&self, base: Nanos) -> Nanos {
        base.max(Nanos(ROUND_TRIPS_PER_WAIT * self.round_trip.0))
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Nanos) {
        self.round_trip = round_trip;
    }

    /// The retransmission timeout, before backoff.
    fn resend(&self, timeouts: &Timeouts) -> Nanos {
        timeouts.resend_to(self.round_trip)
    }

    /// Whether a timeout has lengthened the retransmission timeout. A reply can shorten it again.
    pub(crate) fn is_backed_off(&self) -> bool {
        self.timeout_count > 0
    }

    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Records a reply. After a long silence this resets the backoff: what was sent meanwhile is
    /// probably lost, and waiting would delay the follower's recovery. A small probe is resent at
    /// once; a large amount is first checked with an empty append.
    pub(super) fn heard(&mut self, now: Nanos, timeouts: &Timeouts) {
        if now.since(self.heard_at) > self.resend(timeouts) {
            self.timeout_count = 0;
            if let State::Probe { sent } = &mut self.state
                && self.large_probe.is_none()
            {
                *sent = false;
            }
        }
        self.heard_at = self.heard_at.max(now);
    }

    /// Resets the backoff if the follower replied to a probe but stored nothing, because its journal is full.
    /// Otherwise this group would retry ever less often, while other groups take the space that frees up.
    pub(super) fn on_nothing_stored(&mut self, index: Index) {
        if index == self.matched && self.state == (State::Probe { sent: true }) {
            self.timeout_count = 0;
            self.large_probe = None;
        }
    }

    pub(super) fn answered_round(&mut self, round: u64) {
        self.round = self.round.max(round);
    }

    /// Records that the follower matches durably through `index`. Returns whether the match index
    /// advanced. Acknowledgements are cumulative, and may be reordered or duplicated.
    pub(super) fn maybe_match(&mut self, now: Nanos, index: Index) -> bool {
        self.is_contradicted &= index != self.matched;
        if index == self.matched || index < self.matched && !bugs::is_on(Bug::MatchIndexRegresses) {
            return false;
        }
        self.matched = index;
        self.is_contradicted = false;
        self.is_held = false;
        self.progress_at = now;
        self.timeout_count = 0;
        while self.in_flight.front().is_some_and(|flight| flight.last.index <= index) {
            let flight = self.in_flight.pop_front().expect("checked above");
            self.in_flight_size -= flight.size;
        }
        // An acknowledgement below `next - 1` may come from a heartbeat, and does not answer the probe.
        if matches!(self.state, State::Probe { .. }) && index.next() >= self.next {
            self.state = State::Replicate;
            self.large_probe = None;
        }
        if matches!(self.state, State::Referred { through } if index >= through) {
            self.state = State::Replicate;
        }
        self.next = self.next.max(index.next());
        self.assert_valid();
        true
    }

    /// Handles a rejection of `prev_index`; returns false if it is stale. Otherwise probing resumes
    /// at `next`, but above the match index, unless the follower repeatedly rejects that index too.
    pub(super) fn on_rejected(&mut self, now: Nanos, prev_index: Index, next: Index) -> bool {
        let is_probing_below =
            matches!(self.state, State::Probe { .. }) && self.matched.next() == self.next;
        if prev_index == self.matched && prev_index > Index(0) && is_probing_below {
            self.on_match_rejected(now, next);
            return true;
        }
        if prev_index <= self.matched {
            return false; // Stale: the follower has since acknowledged that index.
        }
        let is_loss_check = self.loss_check().map(|last| last.index) == Some(prev_index);
        let is_reply = is_loss_check || prev_index.next() == self.next;
        if matches!(self.state, State::Probe { .. }) && !is_reply {
            return false; // It rejects an earlier probe, or a window that was abandoned.
        }
        if matches!(self.state, State::Referred { .. }) {
            return false; // It predates the referral, whose failure is reported separately.
        }
        self.become_probe(now);
        self.next = next.min(prev_index).max(self.matched.next());
        self.assert_valid();
        true
    }

    /// Handles a rejection of the match index itself. The first may be a delayed message. A second, with no
    /// acknowledgement in between, means that the follower restarted and its disk silently lost acknowledged
    /// blocks. The match index is then reset, or this leader would never resend them.
    fn on_match_rejected(&mut self, now: Nanos, next: Index) {
        if !std::mem::replace(&mut self.is_contradicted, true) {
            self.become_probe(now);
            return;
        }
        self.is_contradicted = false;
        self.has_broken_promise = true;
        self.forget(now, Index(next.min(self.matched).0 - 1));
    }

    /// Whether the follower has lost acknowledged blocks without detecting the loss itself.
    #[must_use]
    pub fn has_broken_promise(&self) -> bool {
        self.has_broken_promise
    }

    /// Handles a new connection: messages in flight count as lost, and the backoff is reset. Otherwise a
    /// follower that restarts too quickly for `heard` to reset the backoff would have to wait it out.
    pub(super) fn reconnected(&mut self, now: Nanos) {
        self.become_probe(now);
        self.timeout_count = 0;
    }

    /// Treats all messages in flight as lost, and probes from the match index.
    pub(super) fn become_probe(&mut self, now: Nanos) {
        self.state = State::Probe { sent: false };
        self.next = self.matched.next();
        self.in_flight.clear();
        self.in_flight_size = 0;
        self.large_probe = None;
        self.progress_at = now;
        self.assert_valid();
    }

    /// Resets the match index of a follower that has lost acknowledged blocks, and whose log now
    /// ends at `last`. Probing that is already below there continues. Otherwise repeated reports
    /// could keep restarting a slow search, in which each step needs a disk read.
    pub(super) fn forget(&mut self, now: Nanos, last: Index) {
        let next = match self.state {
            State::Probe { .. } | State::CatchUp { probing: true } => self.next.min(last.next()),
            State::CatchUp { probing: false } | State::Replicate | State::Referred { .. } => {
                last.next()
            }
        };
        self.matched = Index(0);
        self.forgotten_count += 1;
        self.become_probe(now);
        self.next = next;
        self.assert_valid();
    }

    pub(super) fn forgotten_count(&self) -> u32 {
        self.forgotten_count
    }

    /// The size limit for the next message; `None` if sending must wait. When nothing is in flight,
    /// a single block may exceed the limit.
    pub(super) fn room(&self) -> Option<u64> {
        match self.state {
            State::Probe { sent: false } => Some(PROBE_SIZE_MAX),
            State::Replicate if self.is_held && !self.is_idle() => None,
            State::Replicate if self.in_flight.len() < PEER_WINDOW_COUNT => {
                let room = PEER_WINDOW_SIZE.saturating_sub(self.in_flight_size);
                (room > 0).then_some(room.min(FRAME_PAYLOAD_SIZE_MAX as u64))
            }
            State::Probe { sent: true }
            | State::Replicate
            | State::CatchUp { .. }
            | State::Referred { .. } => None,
        }
    }

    /// Whether the shard has yet to send a requested catch-up chunk.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        matches!(self.state, State::CatchUp { .. })
    }

    /// Whether a catch-up chunk is in flight.
    #[must_use]
    pub fn awaits_chunk(&self) -> bool {
        let mut sent = self.in_flight.iter().chain(&self.large_probe);
        sent.any(|flight| flight.is_chunk)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Records that the blocks from `next` through `last`, of `size` bytes, were sent.
    pub(super) fn sent(&mut self, now: Nanos, last: BlockId, size: u64) {
        let flight = InFlight { last, size, is_chunk: false };
        self.note_sent(now, flight);
    }

    fn note_sent(&mut self, now: Nanos, flight: InFlight) {
        let InFlight { last, size, .. } = flight;
        assert!(last.index >= self.next, "only new blocks are sent");
        if self.in_flight.is_empty() {
            self.progress_at = now;
        }
        self.is_held = false;
        match &mut self.state {
            State::Probe { sent } => {
                assert!(!*sent, "one probe at a time");
                *sent = true;
                self.large_probe = (size > RESEND_SIZE_MAX).then_some(flight);
            }
            State::Replicate => {
                self.in_flight.push_back(flight);
                self.in_flight_size += size;
                self.next = last.index.next();
            }
            State::CatchUp { .. } => panic!("a peer in catch-up gets only chunks"),
            State::Referred { .. } => panic!("a referred peer is sent nothing"),
        }
        self.assert_valid();
    }

    /// Records that the shard was asked for a chunk starting at `next`.
    pub(super) fn become_catch_up(&mut self) {
        let probing = match self.state {
            State::Probe { sent } => {
                assert!(!sent, "one probe at a time");
                true
            }
            State::Replicate => false,
            State::CatchUp { .. } => panic!("a chunk is already requested"),
            State::Referred { .. } => panic!("a referred peer needs no chunk"),
        };
        self.state = State::CatchUp { probing };
    }

    /// Rewinds to `first`, because the blocks from there on were no longer in memory and were not
    /// sent. Returns whether to request a chunk now.
    pub(super) fn missed(&mut self, first: Index) -> bool {
        let probing = match self.state {
            State::CatchUp { .. } | State::Referred { .. } => return false,
            State::Probe { .. } => true,
            State::Replicate => false,
        };
        if first <= self.matched || first > self.next {
            return false;
        }
        self.rewind(first);
        self.large_probe = None;
        if self.holds_back() {
            return false;
        }
        self.state = State::CatchUp { probing };
        self.assert_valid();
        true
    }

    /// Whether a chunk must wait, because it could overtake ordinary appends in flight and be
    /// rejected. If so, pauses sending until the next acknowledgement.
    pub(super) fn holds_back(&mut self) -> bool {
        let is_first = self.in_flight.iter().all(|flight| flight.is_chunk);
        self.is_held |= !is_first;
        !is_first
    }

    /// Rewinds to the end of the last chunk and pauses. The appends after it were withheld, because
    /// they could overtake it and be rejected.
    pub(super) fn put_off(&mut self) {
        let mut newest_first = self.in_flight.iter().rev();
        if let Some(chunk) = newest_first.find(|flight| flight.is_chunk)
            && self.state == State::Replicate
        {
            self.rewind(chunk.last.index.next());
            self.is_held = true;
            self.assert_valid();
        }
    }

    fn rewind(&mut self, first: Index) {
        while self.in_flight.back().is_some_and(|flight| flight.last.index >= first) {
            let flight = self.in_flight.pop_back().expect("checked above");
            self.in_flight_size -= flight.size;
        }
        self.next = first;
    }

    /// Records that the shard sent a chunk ending at `last`.
    pub(super) fn caught_up(&mut self, now: Nanos, last: BlockId, size: u64) {
        let State::CatchUp { probing } = self.state else {
            return;
        };
        if last.index < self.next {
            // Heartbeat replies have acknowledged the whole chunk in the meantime.
            self.large_probe = None;
            self.state = State::Replicate;
            return;
        }
        self.state = if probing { State::Probe { sent: false } } else { State::Replicate };
        let flight = InFlight { last, size, is_chunk: true };
        self.note_sent(now, flight);
    }

    /// Whether the follower may be told to fetch from another replica. Its log must be known to
    /// match through `next - 1`, apart from messages in flight, whose loss it would detect.
    #[must_use]
    pub fn may_be_referred(&self) -> bool {
        match self.state {
            State::CatchUp { probing } => !probing || self.matched.next() == self.next,
            State::Probe { .. } | State::Replicate | State::Referred { .. } => false,
        }
    }

    /// Records that the follower was told to fetch the blocks through `through` from another replica.
    pub(super) fn referred(&mut self, now: Nanos, through: Index) {
        assert!(self.may_be_referred(), "a referred peer's log must be known to match");
        self.progress_at = now;
        self.state = if through > self.matched {
            State::Referred { through }
        } else {
            State::Replicate // A heartbeat reply has already acknowledged those blocks.
        };
        self.assert_valid();
    }

    /// Resumes probing after a referral. Fetched blocks that are not yet acknowledged are resent.
    pub(super) fn referral_ended(&mut self, now: Nanos) {
        if matches!(self.state, State::Referred { .. }) {
            self.become_probe(now);
        }
    }

    /// Records that a snapshot through `base` was sent. It acts as a probe: the reply gives the match index.
    pub(super) fn restore_sent(&mut self, now: Nanos, base: Index) {
        if matches!(self.state, State::CatchUp { .. }) {
            self.become_probe(now);
            self.next = base.next().max(self.next);
            self.state = State::Probe { sent: true };
            self.assert_valid();
        }
    }

    /// Retries a failed chunk read after the retransmission timeout; at once it would probably fail again.
    pub(super) fn catch_up_failed(&mut self, now: Nanos) {
        if matches!(self.state, State::CatchUp { .. }) {
            let next = self.next;
            self.become_probe(now);
            self.next = next;
            self.state = State::Probe { sent: true };
        }
    }

    /// The retransmission deadline; `None` if no reply is awaited.
    pub(crate) fn deadline(&self, timeouts: &Timeouts) -> Option<Nanos> {
        let waits = match self.state {
            State::Probe { sent } => sent,
            State::Replicate => !self.in_flight.is_empty(),
            State::CatchUp { .. } => false,
            State::Referred { .. } => return Some(self.progress_at.after(REFERRAL_TIMEOUT)),
        };
        waits.then(|| self.progress_at.after(Nanos(self.resend(timeouts).0 << self.timeout_count)))
    }

    /// The last block in flight, if so much is in flight that an empty append should check for loss before it
    /// is resent. Resending would further delay a slow link. For a small amount it is cheaper than checking.
    pub(super) fn loss_check(&self) -> Option<BlockId> {
        match self.state {
            State::Probe { .. } => self.large_probe.map(|probe| probe.last),
            State::Replicate if self.in_flight_size > RESEND_SIZE_MAX => {
                self.in_flight.back().map(|flight| flight.last)
            }
            State::Replicate | State::CatchUp { .. } | State::Referred { .. } => None,
        }
    }

    /// Returns whether the retransmission deadline has passed. If so, backs off and returns to
    /// probing, unless `loss_check` calls for an empty append first.
    pub(super) fn maybe_retransmit(&mut self, now: Nanos, timeouts: &Timeouts) -> bool {
        if self.deadline(timeouts).is_none_or(|deadline| deadline > now) {
            return false;
        }
        self.timeout_count = (self.timeout_count + 1).min(TIMEOUT_COUNT_MAX);
        if self.loss_check().is_some() {
            self.is_held = true;
            self.progress_at = now;
            return true;
        }
        match &mut self.state {
            // Probe the same index again: perhaps only the reply was lost.
            State::Probe { sent } => {
                *sent = false;
                self.progress_at = now;
            }
            State::Replicate | State::CatchUp { .. } | State::Referred { .. } => {
                self.become_probe(now);
            }
        }
        true
    }

    pub(super) fn assert_valid(&self) {
        assert!(self.matched < self.next, "the next index is above the match index");
        assert!(self.in_flight.len() <= PEER_WINDOW_COUNT, "the window is bounded");
        if let (Some(first), Some(last)) = (self.in_flight.front(), self.in_flight.back()) {
            assert!(first.last.index > self.matched, "acknowledged messages leave the window");
            assert!(last.last.index < self.next, "messages in flight are below the next index");
        } else {
            assert!(self.in_flight_size == 0, "an empty window has size 0");
        }
    }
}

#[cfg(test)]
mod tests;
