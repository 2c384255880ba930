//! The idempotent producer for one log: sequences, pipelines, retries and resolves appends.
//!
//! It holds the queued records, the window of sealed appends and the producer's epoch in this log. A sealed
//! append has its final records and sequence. The caller supplies the leader's connection.
//!
#![doc = include_str!("produce.md")]

mod abandon;
mod replies;

use std::collections::VecDeque;

use super::Sequencing;
use super::claim::Claim;
use super::effects::Effects;
use super::records::Waiting;
use super::rpc::{Purpose, Rpc};
use super::sealed::{AppendId, Parts, Sealed};
use crate::bugs::{self, Bug};
use crate::frame::code::NotCommittedReason as Reason;
use crate::id::{ConnectionId, Epoch, GroupId, Nanos, ProducerId, Term};
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, PRODUCER_WINDOW};

/// Batching stops at this size, unless the first submission alone is larger. Eight such appends keep a leader
/// busy; larger ones would only add latency.
pub const SEALED_SIZE_SOFT_MAX: usize = 256 << 10;

/// Below this size, an append's messages cost the nodes more than its bytes.
const SMALL_SIZE: u32 = 16 << 10;

/// Records submitted further apart than this are not batched together. An append times out with its oldest
/// record, which would be too early for the others.
pub const AGE_SPREAD_MAX: Nanos = Nanos::from_millis(1_000);

/// Bounds on the retry delay that a node may request.
pub(super) const RETRY_AFTER_MIN: Nanos = Nanos::from_micros(100);
pub(super) const RETRY_AFTER_MAX: Nanos = Nanos::from_millis(1_000);

const _: () = assert!(SEALED_SIZE_SOFT_MAX <= APPEND_PAYLOAD_SIZE_MAX);

/// A client's producer identity, fixed at creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The producer.
    pub producer: ProducerId,
    /// The initial epoch in each log.
    pub epoch: Epoch,
    /// The highest epoch that the client may advance to when it must abandon an epoch in a log.
    pub epoch_max: Epoch,
    /// The caller chose the id, so other clients may use it. After eviction, the log cannot tell whether a
    /// higher epoch has written.
    pub is_named: bool,
}

/// What a reply implies about the log's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// The node leads and accepts appends.
    Serving,
    /// The node does not lead.
    NotLeader,
    /// The node refuses for now; another node might accept.
    Unavailable,
    /// The reply says nothing about the leader.
    None,
}

/// The sequence at which the current epoch cannot continue.
#[derive(Clone, Copy, Debug)]
struct EpochBreak {
    sequence: u64,
    /// The append at `sequence` is known not to be stored, so no later one is.
    absent: bool,
}

/// One producer's appends to one log.
#[derive(Debug)]
pub(super) struct Producer {
    group: GroupId,
    identity: Identity,
    epoch: Epoch,
    /// Sequence of the next append to be sealed.
    next_sequence: u64,
    /// Records that have no sequence yet, in order.
    queue: VecDeque<Waiting>,
    /// Sealed appends in order; the first is unresolved.
    window: VecDeque<Sealed>,
    broken: Option<EpochBreak>,
    /// Why the producer has stopped permanently, for example because a higher epoch has or may have written.
    ended: Option<Reason>,
    /// All of the log below this offset is committed.
    offset_min: u64,
    /// The highest committed end that a probe has seen. It shortens the search for a receipt.
    probed_end: u64,
    /// The highest term in which a leader acknowledged one of our appends. A leader of an earlier term may
    /// lack that append, whatever the term of its block.
    committed_term: Term,
    /// Nothing is sent before this time, after a refusal or a requested delay.
    resend_at: Nanos,
    /// The leader is overloaded, so only one append is in flight until one commits. Resending the whole
    /// window would keep the leader from recovering.
    is_throttled: bool,
    /// `SequenceGap` replies since the last accepted append.
    gap_count: u32,
    /// The latest reason why appends do not commit. It is reported for those that time out.
    last_reason: Reason,
    claim: Claim,
    /// End at the first append that is not committed, so that the log holds a prefix of the input.
    pub(super) stops_on_failure: bool,
    /// The cluster was recovered since the last acknowledgement, so a gap means that acknowledged records are gone.
    pub(super) may_have_lost: bool,
    /// Cause of the first append that was not committed.
    first_failure: Option<Reason>,
}

impl Producer {
    pub(super) fn new(group: GroupId, identity: Identity) -> Self {
        assert!(identity.epoch <= identity.epoch_max);
        Self {
            group,
            identity,
            epoch: identity.epoch,
            next_sequence: 0,
            // A deque cycles through all its memory, and with many logs most hold one append.
            queue: VecDeque::with_capacity(1),
            window: VecDeque::with_capacity(1),
            broken: None,
            ended: None,
            offset_min: 0,
            probed_end: 0,
            committed_term: Term(0),
            resend_at: Nanos(0),
            is_throttled: false,
            gap_count: 0,
            last_reason: Reason::NotLeader,
            claim: Claim::new(identity.is_named),
            stops_on_failure: false,
            may_have_lost: false,
            first_failure: None,
        }
    }

    /// Whether nothing waits for an outcome.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.window.is_empty()
    }

    /// Whether records submitted now would be sealed at once, given a connected leader. A busy client adds
    /// none behind a small append, so that the next one is larger.
    pub(super) fn has_room(&self, is_busy: bool) -> bool {
        let is_small = |last: &Sealed| last.payload.size < SMALL_SIZE;
        let gathers = is_busy && self.window.back().is_some_and(is_small);
        self.queue.is_empty()
            && self.window.len() < PRODUCER_WINDOW
            && self.broken.is_none()
            && !gathers
    }

    pub(super) fn push(&mut self, waiting: Waiting, effects: &mut Effects) {
        self.queue.push_back(waiting);
        if let Some(reason) = self.ended {
            self.fail_queue(reason, effects);
        }
    }

    // ---- sending

    /// Abandons attempts on connections other than the leader's. Their appends may or may not be stored.
    pub(super) fn retarget(&mut self, leader: ConnectionId) {
        self.abandon_attempts(|connection| connection != leader);
    }

    /// A connection is lost.
    pub(super) fn on_closed(&mut self, lost: ConnectionId) {
        self.abandon_attempts(|connection| connection == lost);
        if matches!(self.last_reason, Reason::Stopping | Reason::Transferring) {
            self.last_reason = Reason::NotLeader;
        }
    }

    fn abandon_attempts(&mut self, is_abandoned: impl Fn(ConnectionId) -> bool) {
        self.claim.abandon_request(&is_abandoned);
        for sealed in &mut self.window {
            if sealed.current.is_some_and(|current| is_abandoned(current.connection)) {
                sealed.current = None;
                sealed.is_uncertain |= !bugs::is_on(Bug::LostAppendRenumbered);
            }
        }
    }

    /// Sends the appends that are due. Call `retarget` first.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        leader: ConnectionId,
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) {
        if now < self.resend_at || self.is_idle() {
            return;
        }
        self.claim.request_end(now, self.group, leader, rpc, effects);
        while self.may_send()
            && let Some(position) = self.next_to_send()
        {
            let sealed = &mut self.window[position];
            assert!(!sealed.resolved && sealed.current.is_none());
            let id = AppendId { epoch: self.epoch, sequence: sealed.sequence };
            sealed.send(now, leader, Purpose::Append(self.group, id), rpc, effects);
        }
    }

    fn may_send(&self) -> bool {
        let is_outstanding = |sealed: &Sealed| sealed.current.is_some();
        !self.is_throttled || !self.window.iter().any(is_outstanding)
    }

    /// The window index of the next append to send. Seals a new one if none is waiting.
    fn next_to_send(&mut self) -> Option<usize> {
        // Appends at or after a break are not sent in this epoch.
        let end = self.broken.map_or(self.next_sequence, |b| b.sequence);
        let unsent = |sealed: &Sealed| !sealed.resolved && sealed.current.is_none();
        let position = self.window.iter().position(unsent);
        let mut before = self.window.range(..position.unwrap_or(self.window.len()));
        if before.any(Sealed::is_uploading) {
            return None;
        }
        let Some(position) = position else {
            return self.maybe_seal().then(|| self.window.len() - 1);
        };
        if self.window[position].sequence >= end {
            return None;
        }
        let mut behind = self.window.range(position + 1..);
        let has_later_attempt =
            behind.any(|sealed| sealed.current.is_some() && sealed.sequence < end);
        (!has_later_attempt).then_some(position)
    }

    /// Seals queued records into one append, up to the size limits, if the window has room.
    fn maybe_seal(&mut self) -> bool {
        if self.window.len() >= self.claim.window() || self.broken.is_some() || self.ended.is_some()
        {
            return false;
        }
        let Some(&Waiting { since, conditions, extra_time, relay, .. }) = self.queue.front() else {
            return false;
        };
        let (mut size, mut count) = (0, 0);

        let mut parts = Parts::new();
        while let Some(waiting) = self.queue.front() {
            let records = &waiting.records;
            let fits = size + records.size() <= SEALED_SIZE_SOFT_MAX
                && count + records.record_count() as usize <= APPEND_RECORD_COUNT_MAX
                && waiting.since.since(since) <= AGE_SPREAD_MAX
                && (waiting.conditions, waiting.extra_time) == (conditions, extra_time)
                && waiting.relay == relay
                && conditions.is_mergeable();
            if !parts.is_empty() && !fits {
                break;
            }
            size += records.size();
            count += records.record_count() as usize;

            parts.push(self.queue.pop_front().expect("it has a front"));
        }
        assert!(size <= APPEND_PAYLOAD_SIZE_MAX && count <= APPEND_RECORD_COUNT_MAX);
        let first = Sequencing {
            producer: self.identity.producer.0,
            epoch: self.epoch.0,
            sequence: self.next_sequence,
        };
        self.window.push_back(Sealed::new(
            self.group,
            first,
            parts,
            self.offset_min,
            self.probed_end,
        ));
        self.next_sequence += count as u64;
        true
    }

    // ---- time

    /// Nothing is sent before `at`.
    pub(super) fn pause_until(&mut self, at: Nanos) {
        self.resend_at = self.resend_at.max(at);
    }

    /// Cancels the backoff after a leader change.
    pub(super) fn resume(&mut self) {
        self.resend_at = Nanos(0);
        self.is_throttled = false;
    }

    /// When the oldest append times out.
    pub(super) fn expires_at(&self, timeout: Nanos) -> Option<Nanos> {
        let oldest = self.window.front().map(|it| (it.since, it.extra_time));
        let oldest = oldest.or_else(|| self.queue.front().map(|it| (it.since, it.extra_time)));
        oldest.map(|(since, extra_time)| since.after(timeout).after(extra_time))
    }

    /// When the backoff ends, if appends are waiting for it.
    pub(super) fn resumes_at(&self, now: Nanos) -> Option<Nanos> {
        (self.resend_at > now && !self.is_idle()).then_some(self.resend_at)
    }

    /// When the oldest outstanding attempt was sent.
    pub(super) fn oldest_sent(&self) -> Option<Nanos> {
        let attempts = self.window.iter().filter_map(|sealed| sealed.current);
        let attempts = attempts.chain(self.claim.request());
        attempts.map(|current| current.sent).min()
    }
}
