//! One peer in its leader's eyes: what it has, what is on the way to it, when to send again.
//!
//! Knows no log and no message. Hop *raft* and *replicate* of the data path.
//!
//! ```text
//!                    ack through `next - 1` or above
//!           Probe ────────────────────────────────────▶ Replicate
//!         one message  ◀──────────────────────────────  a window of messages
//!           at a time     refused, silent, new link
//!             │  ▲                                         │  ▲
//!    `next` is│  │ sent one chunk          `next` is below │  │ sent one chunk
//!    below the│  │                         the tail        │  │
//!    tail     ▼  │                                         ▼  │
//!           CatchUp: the shard reads the chunk from its journal or segments,
//!              │  ▲    or refers the peer to another replica
//!              ▼  │ the other one does not give them, or nothing comes for too long
//!           Referred: nothing is sent until the peer has what the other one gives; then Replicate
//! ```
//! Silence does not tell a lost message from a slow link. Where much is on its way, the peer is asked
//! first whether it has come: by an empty message, which arrives behind it.

use std::collections::VecDeque;

use super::message::BlockId;
use super::timer::Timeouts;
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos};
use crate::limits::{FRAME_PAYLOAD_SIZE_MAX, PEER_WINDOW_COUNT, PEER_WINDOW_SIZE};

/// Bytes of blocks in a probe: enough for a new leader's first blocks, little to lose if the
/// follower's log parts from ours further down.
const PROBE_SIZE_MAX: u64 = 64 << 10;

/// Silence doubles the pause before the next probe, this often at most.
const STALL_COUNT_MAX: u32 = 4;

/// So long a referred peer may get nothing: twice what it waits for one answer of the other replica.
const REFERRED_PATIENCE: Nanos = Nanos::from_millis(2_000);

// A probe is one frame.
const _: () = assert!(PROBE_SIZE_MAX <= FRAME_PAYLOAD_SIZE_MAX as u64);

/// How blocks are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// Where its log matches is not known, or what was sent last got lost: one message at a time.
    Probe {
        /// That message is on its way.
        sent: bool,
    },
    /// Its log matches through `next - 1` unless something got lost: messages follow one another.
    Replicate,
    /// `next` is below the tail's first header; the shard was asked for a chunk.
    CatchUp {
        /// It was probed when the chunk was asked for, and is afterwards.
        probing: bool,
    },
    /// Another replica gives it blocks.
    Referred {
        /// Through here.
        through: Index,
    },
}

/// One message of blocks without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Flight {
    last: BlockId,
    size: u64,
    /// It travels apart: what is sent behind it may overtake it.
    is_chunk: bool,
}

/// What a leader knows of one peer, for one leadership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The peer has everything through here, durably. Goes down only where the peer says, or shows, that
    /// its disk has lost what it promised.
    matched: Index,
    /// First index not sent. Invariant: matched < next.
    next: Index,
    state: State,
    /// Unanswered messages, oldest first. Invariant: `last` goes up, all are above `matched`.
    in_flight: VecDeque<Flight>,
    /// Sum of their sizes.
    in_flight_size: u64,
    /// An unanswered probe that is larger than probes are, for its first block is.
    large_probe: Option<Flight>,
    /// Nothing new is sent before it has taken some of what is on its way.
    is_held: bool,
    /// When the peer last answered in this term.
    pub(super) heard_at: Nanos,
    /// When it was last known to follow without a word about this group.
    known_at: Nanos,
    /// When blocks were last acknowledged, or sent with none unanswered.
    pub(super) moved_at: Nanos,
    /// The usual way to it and back; 0 when not yet measured.
    round_trip: Nanos,
    /// Times in a row that it was silent for too long.
    pub(super) stall_count: u32,
    /// Highest heartbeat round it answered.
    round: u64,
    /// Times that the peer lost what it had promised.
    forgotten_count: u32,
    /// It has refused what it had said it has, and said nothing to the contrary since.
    is_contradicted: bool,
    /// It lost what it had promised, and did not know.
    has_broken_promise: bool,
}

impl Progress {
    /// A peer at the start of a leadership whose log ends before `next`. It counts as heard: it
    /// gets a whole T before its silence counts against the leader.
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
            moved_at: now,
            round_trip: Nanos(0),
            stall_count: 0,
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

    /// How blocks are sent to it.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// When it last followed in this term, as far as it has said.
    #[must_use]
    pub fn heard_at(&self) -> Nanos {
        self.heard_at.max(self.known_at)
    }

    /// It followed at that moment, and said nothing of this group: what it was sent may be lost.
    pub(super) fn known(&mut self, at: Nanos) {
        self.known_at = self.known_at.max(at);
    }

    /// Bytes sent and not answered.
    #[must_use]
    pub fn in_flight_size(&self) -> u64 {
        self.in_flight_size
    }

    pub(super) fn set_round_trip(&mut self, round_trip: Nanos) {
        self.round_trip = round_trip;
    }

    /// Silence about sent blocks after which they count as lost. One behind a longer way than the quorum
    /// must not have all sent again before it can have answered.
    fn resend(&self, timeouts: &Timeouts) -> Nanos {
        timeouts.resend().max(Nanos(4 * self.round_trip.0))
    }

    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// The peer answered something. After a long silence its pause ends: what it was sent
    /// meanwhile is most likely lost, and waiting out a doubled pause would delay its healing. Where that
    /// is much, it is asked at once.
    pub(super) fn heard(&mut self, now: Nanos, timeouts: &Timeouts) {
        if now.since(self.heard_at) > self.resend(timeouts) {
            self.stall_count = 0;
            if let State::Probe { sent } = &mut self.state
                && self.large_probe.is_none()
            {
                *sent = false;
            }
        }
        self.heard_at = self.heard_at.max(now);
    }

    /// The peer answered what it was sent, and has taken nothing of it: its journal is full. It is
    /// there, so the pause before the next try does not grow. Else it would be asked ever more seldom,
    /// while others, who get through now and then, take what room there is.
    pub(super) fn took_nothing(&mut self, index: Index) {
        if index == self.matched && self.state == (State::Probe { sent: true }) {
            self.stall_count = 0;
            self.large_probe = None;
        }
    }

    pub(super) fn answered_round(&mut self, round: u64) {
        self.round = self.round.max(round);
    }

    /// The peer has everything through `index` durably. True if that is news. Answers come in any
    /// order and more than once; each speaks for all below it.
    pub(super) fn maybe_match(&mut self, now: Nanos, index: Index) -> bool {
        self.is_contradicted &= index != self.matched;
        if index == self.matched || index < self.matched && !bugs::is_on(Bug::MatchIndexRegresses) {
            return false;
        }
        self.matched = index;
        self.is_contradicted = false;
        self.is_held = false;
        self.moved_at = now;
        self.stall_count = 0;
        while self
            .in_flight
            .front()
            .is_some_and(|flight| flight.last.index <= index)
        {
            let flight = self.in_flight.pop_front().expect("seen just now");
            self.in_flight_size -= flight.size;
        }
        // An answer below `next - 1` may come from a heartbeat and says nothing about the place
        // that is being probed.
        if matches!(self.state, State::Probe { .. }) && index.next() >= self.next {
            self.state = State::Replicate;
            self.large_probe = None;
        }
        if matches!(self.state, State::Referred { through } if index >= through) {
            self.state = State::Replicate;
        }
        self.next = self.next.max(index.next());
        self.assert_sound();
        true
    }

    /// The peer's log has no match at `prev_index`. True if that is an answer to what was sent;
    /// then `next` moves down to `next`, but never to what the peer has already promised, unless it
    /// insists that it does not have that.
    pub(super) fn maybe_refuse(&mut self, now: Nanos, prev_index: Index, next: Index) -> bool {
        let is_probed_there =
            matches!(self.state, State::Probe { .. }) && self.matched.next() == self.next;
        if prev_index == self.matched && prev_index > Index(0) && is_probed_there {
            self.contradict(now, next);
            return true;
        }
        if prev_index <= self.matched {
            return false; // Overtaken by a later answer: it matches there by now.
        }
        let is_question = self.question().map(|last| last.index) == Some(prev_index);
        let is_answer = is_question || prev_index.next() == self.next;
        if matches!(self.state, State::Probe { .. }) && !is_answer {
            return false; // An answer to an earlier probe, or to a window given up since.
        }
        if matches!(self.state, State::Referred { .. }) {
            return false; // To what was sent before. What it lacks comes from elsewhere, or it says so.
        }
        self.become_probe(now);
        self.next = next.min(prev_index).max(self.matched.next());
        self.assert_sound();
        true
    }

    /// The peer refuses what it had promised. Once that may be a word that was long on its way; again,
    /// and nothing matched between, it has started anew with a disk that did not keep what it had
    /// said is stored, and nothing on it tells. Where it is believed that it has it, it would be sent
    /// nothing below for as long as this leader leads.
    fn contradict(&mut self, now: Nanos, next: Index) {
        if !std::mem::replace(&mut self.is_contradicted, true) {
            self.become_probe(now);
            return;
        }
        self.is_contradicted = false;
        self.has_broken_promise = true;
        self.forget(now, Index(next.min(self.matched).0 - 1));
    }

    /// Whether the peer's disk has lost what it had said is stored, and nothing on it told so.
    #[must_use]
    pub fn has_broken_promise(&self) -> bool {
        self.has_broken_promise
    }

    /// A new link to the peer stands: what was in flight on the old one counts as lost, and how often
    /// silence met what was sent there says nothing of this one. Without that, a peer that starts again
    /// within the span after which a word of it ends the pause would wait out the pause of its last life.
    pub(super) fn reconnected(&mut self, now: Nanos) {
        self.become_probe(now);
        self.stall_count = 0;
    }

    /// What is in flight counts as lost.
    pub(super) fn become_probe(&mut self, now: Nanos) {
        self.state = State::Probe { sent: false };
        self.next = self.matched.next();
        self.in_flight.clear();
        self.in_flight_size = 0;
        self.large_probe = None;
        self.moved_at = now;
        self.assert_sound();
    }

    /// The peer's disk has lost blocks that it had promised, and its log ends at `last`: what it has
    /// is found out anew. A search that is lower already goes on there: a peer that says so again and
    /// again would else never be found a place, where each step of the search needs a read.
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
        self.assert_sound();
    }

    /// How often the peer lost what it had promised.
    pub(super) fn forgotten_count(&self) -> u32 {
        self.forgotten_count
    }

    /// Bytes the next message to it may have; none when it has to wait. The first block may be
    /// larger when nothing is in flight.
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

    /// Whether the shard was asked for a chunk that it has not sent.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        matches!(self.state, State::CatchUp { .. })
    }

    /// Whether a chunk is on its way.
    #[must_use]
    pub fn awaits_chunk(&self) -> bool {
        let mut sent = self.in_flight.iter().chain(&self.large_probe);
        sent.any(|flight| flight.is_chunk)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Blocks from `next` through `last`, of `size` bytes, were sent.
    pub(super) fn sent(&mut self, now: Nanos, last: BlockId, size: u64) {
        let flight = Flight {
            last,
            size,
            is_chunk: false,
        };
        self.note_sent(now, flight);
    }

    fn note_sent(&mut self, now: Nanos, flight: Flight) {
        let Flight { last, size, .. } = flight;
        assert!(last.index >= self.next, "only new blocks are sent");
        if self.in_flight.is_empty() {
            self.moved_at = now;
        }
        self.is_held = false;
        match &mut self.state {
            State::Probe { sent } => {
                assert!(!*sent, "one probe at a time");
                *sent = true;
                self.large_probe = (size > PROBE_SIZE_MAX).then_some(flight);
            }
            State::Replicate => {
                self.in_flight.push_back(flight);
                self.in_flight_size += size;
                self.next = last.index.next();
            }
            State::CatchUp { .. } => panic!("the shard sends to a peer that catches up"),
            State::Referred { .. } => panic!("another replica does"),
        }
        self.assert_sound();
    }

    /// The shard was asked for the chunk at `next`.
    pub(super) fn become_catch_up(&mut self) {
        let probing = match self.state {
            State::Probe { sent } => {
                assert!(!sent, "one probe at a time");
                true
            }
            State::Replicate => false,
            State::CatchUp { .. } => panic!("a chunk was asked for already"),
            State::Referred { .. } => panic!("another replica gives it"),
        };
        self.state = State::CatchUp { probing };
    }

    /// What was sent from `first` on never left: it is no longer in memory.
    pub(super) fn missed(&mut self, first: Index) -> bool {
        let probing = match self.state {
            State::CatchUp { .. } | State::Referred { .. } => return false,
            State::Probe { .. } => true,
            State::Replicate => false,
        };
        if first <= self.matched || first > self.next {
            return false;
        }
        self.take_back(first);
        self.large_probe = None;
        if self.holds_back() {
            return false;
        }
        self.state = State::CatchUp { probing };
        self.assert_sound();
        true
    }

    /// Whether a chunk has to wait, for it would overtake what is on its way, and be refused. It is wanted
    /// again when the peer has taken some of that.
    pub(super) fn holds_back(&mut self) -> bool {
        let is_first = self.in_flight.iter().all(|flight| flight.is_chunk);
        self.is_held |= !is_first;
        !is_first
    }

    /// What was sent behind the last chunk never left: it would overtake that, and be refused.
    pub(super) fn put_off(&mut self) {
        let mut newest_first = self.in_flight.iter().rev();
        if let Some(chunk) = newest_first.find(|flight| flight.is_chunk)
            && self.state == State::Replicate
        {
            self.take_back(chunk.last.index.next());
            self.is_held = true;
            self.assert_sound();
        }
    }

    fn take_back(&mut self, first: Index) {
        while self
            .in_flight
            .back()
            .is_some_and(|flight| flight.last.index >= first)
        {
            let flight = self.in_flight.pop_back().expect("seen just now");
            self.in_flight_size -= flight.size;
        }
        self.next = first;
    }

    /// The shard sent a chunk through `last`.
    pub(super) fn caught_up(&mut self, now: Nanos, last: BlockId, size: u64) {
        let State::CatchUp { probing } = self.state else {
            return;
        };
        if last.index < self.next {
            // Everything in it was acknowledged meanwhile, by way of heartbeats.
            self.large_probe = None;
            self.state = State::Replicate;
            return;
        }
        self.state = if probing {
            State::Probe { sent: false }
        } else {
            State::Replicate
        };
        let flight = Flight {
            last,
            size,
            is_chunk: true,
        };
        self.note_sent(now, flight);
    }

    /// Whether the peer may be told to get what follows elsewhere: its log is known to match ours just
    /// below `next`, unless what is on its way gets lost, which it would notice.
    #[must_use]
    pub fn may_be_referred(&self) -> bool {
        match self.state {
            State::CatchUp { probing } => !probing || self.matched.next() == self.next,
            State::Probe { .. } | State::Replicate | State::Referred { .. } => false,
        }
    }

    /// The shard told the peer who has the blocks through `through`, instead of sending a chunk.
    pub(super) fn referred(&mut self, now: Nanos, through: Index) {
        assert!(self.may_be_referred(), "it would not know what they follow");
        self.moved_at = now;
        self.state = if through > self.matched {
            State::Referred { through }
        } else {
            State::Replicate // It has them by now, as a heartbeat said.
        };
        self.assert_sound();
    }

    /// The peer gets no more from whom it was referred to. What it has of it without having said so
    /// is sent again.
    pub(super) fn referral_ended(&mut self, now: Nanos) {
        if matches!(self.state, State::Referred { .. }) {
            self.become_probe(now);
        }
    }

    /// The shard told the peer that the log begins behind `base`. It answers what it has.
    pub(super) fn restore_sent(&mut self, now: Nanos, base: Index) {
        if matches!(self.state, State::CatchUp { .. }) {
            self.become_probe(now);
            self.next = base.next().max(self.next);
            self.state = State::Probe { sent: true };
            self.assert_sound();
        }
    }

    /// The shard could not read the chunk. It is asked again after a pause, for what a disk did
    /// not give now it will hardly give within the same turn.
    pub(super) fn catch_up_failed(&mut self, now: Nanos) {
        if matches!(self.state, State::CatchUp { .. }) {
            let next = self.next;
            self.become_probe(now);
            self.next = next;
            self.state = State::Probe { sent: true };
        }
    }

    /// When silence about what was sent means that it is lost; none with nothing sent.
    pub(super) fn deadline(&self, timeouts: &Timeouts) -> Option<Nanos> {
        let waits = match self.state {
            State::Probe { sent } => sent,
            State::Replicate => !self.in_flight.is_empty(),
            State::CatchUp { .. } => false,
            State::Referred { .. } => return Some(self.moved_at.after(REFERRED_PATIENCE)),
        };
        waits.then(|| {
            self.moved_at
                .after(Nanos(self.resend(timeouts).0 << self.stall_count))
        })
    }

    /// The last block on its way, if that is much. Behind a slow link it takes its time, and to send it
    /// again unasked would only make that longer. With little that costs less than to ask.
    pub(super) fn question(&self) -> Option<BlockId> {
        match self.state {
            State::Probe { .. } => self.large_probe.map(|probe| probe.last),
            State::Replicate if self.in_flight_size > PROBE_SIZE_MAX => {
                self.in_flight.back().map(|flight| flight.last)
            }
            State::Replicate | State::CatchUp { .. } | State::Referred { .. } => None,
        }
    }

    /// True if that moment has come. Goes back to probing then, unless there is a question first.
    pub(super) fn maybe_stall(&mut self, now: Nanos, timeouts: &Timeouts) -> bool {
        if self
            .deadline(timeouts)
            .is_none_or(|deadline| deadline > now)
        {
            return false;
        }
        self.stall_count = (self.stall_count + 1).min(STALL_COUNT_MAX);
        if self.question().is_some() {
            self.is_held = true;
            self.moved_at = now;
            return true;
        }
        match &mut self.state {
            // The place is kept: perhaps only the answer about it is missing.
            State::Probe { sent } => {
                *sent = false;
                self.moved_at = now;
            }
            State::Replicate | State::CatchUp { .. } | State::Referred { .. } => {
                self.become_probe(now);
            }
        }
        true
    }

    pub(super) fn assert_sound(&self) {
        assert!(
            self.matched < self.next,
            "what a peer has is not sent again"
        );
        assert!(
            self.in_flight.len() <= PEER_WINDOW_COUNT,
            "the window is bounded"
        );
        if let (Some(first), Some(last)) = (self.in_flight.front(), self.in_flight.back()) {
            assert!(
                first.last.index > self.matched,
                "answered messages leave the window"
            );
            assert!(last.last.index < self.next, "what is in flight was sent");
        } else {
            assert!(self.in_flight_size == 0, "an empty window weighs nothing");
        }
    }
}

#[cfg(test)]
mod tests;
