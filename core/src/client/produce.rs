//! The idempotent producer for one log: sequences, pipelines, retries and resolves appends.
//!
//! It holds the queued records, the window of sealed appends and the producer's epoch in this log. A sealed
//! append has its final records and sequence. The caller supplies the leader's connection.
//!
#![doc = include_str!("produce.md")]

use std::collections::VecDeque;

use super::claim::Claim;
use super::effects::{Effect, Effects};
use super::outcome::Outcome;
use super::records::Waiting;
use super::rpc::{Purpose, Rpc};
use super::sealed::{AppendId, AppendResult, Parts, Reply, Sealed};
use super::{AppendError, Sequencing};
use crate::bugs::{self, Bug};
use crate::frame::client::ArchivedFetchReply;
use crate::frame::code::NotCommittedReason as Reason;
use crate::frame::v2::append::Conditions;
use crate::id::{ConnectionId, Epoch, GroupId, Nanos, ProducerId, RequestId, Term};
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, PRODUCER_WINDOW};

/// Batching stops at this size, unless the first submission alone is larger. Eight such appends keep a leader
/// busy; larger ones would only add latency.
pub const SEALED_SIZE_SOFT_MAX: usize = 256 << 10;

/// Below this size, an append's messages cost the nodes more than its bytes.
const SMALL_SIZE: u32 = 16 << 10;

/// Records submitted further apart than this are not batched together. An append times out with its oldest
/// record, which would be too early for the others.
pub const AGE_SPREAD_MAX: Nanos = Nanos::from_millis(1_000);

/// Consecutive `SequenceGap` replies after which the client backs off. One refusal can cause a window's worth
/// of them, so the limit is higher than that.
const GAP_COUNT_MAX: u32 = 4 * PRODUCER_WINDOW as u32;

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
            if sealed
                .current
                .is_some_and(|current| is_abandoned(current.connection))
            {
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
        self.claim
            .request_end(now, self.group, leader, rpc, effects);
        while self.may_send()
            && let Some(position) = self.next_to_send()
        {
            let sealed = &mut self.window[position];
            assert!(!sealed.resolved && sealed.current.is_none());
            let id = AppendId {
                epoch: self.epoch,
                sequence: sealed.sequence,
            };
            if sealed.conditions == Conditions::NONE || rpc.is_v2(leader) {
                sealed.send(now, leader, Purpose::Append(self.group, id), rpc, effects);
            } else {
                self.refuse_with(position, AppendError::NotUpgraded, effects);
                self.settle(effects);
            }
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
        let Some(position) = self.window.iter().position(unsent) else {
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
        let Some(&Waiting {
            since, conditions, ..
        }) = self.queue.front()
        else {
            return false;
        };
        let (mut size, mut count) = (0, 0);

        let mut parts = Parts::new();
        while let Some(waiting) = self.queue.front() {
            let records = &waiting.records;
            let fits = size + records.size() <= SEALED_SIZE_SOFT_MAX
                && count + records.record_count() as usize <= APPEND_RECORD_COUNT_MAX
                && waiting.since.since(since) <= AGE_SPREAD_MAX
                && waiting.conditions == conditions
                && conditions.is_mergeable();
            if !parts.is_empty() && !fits {
                break;
            }
            size += records.size();
            count += records.record_count() as usize;

            parts.extend(self.queue.pop_front());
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

    // ---- replies

    /// Handles the reply to a probe, which may be the claim's request for the log's end.
    pub(super) fn on_probe_reply(&mut self, now: Nanos, reply: &ArchivedFetchReply) {
        self.probed_end = self.probed_end.max(reply.end_offset.to_native());
        if let Some(pause) = self.claim.on_reply(reply) {
            self.pause_until(now.after(pause));
        }
    }

    /// Handles the reply to an append's current or earlier attempt.
    pub(super) fn on_reply(
        &mut self,
        now: Nanos,
        request: RequestId,
        id: AppendId,
        reply: Reply,
        effects: &mut Effects,
    ) -> Advice {
        let advice = match self.find(id) {
            Some(position) => self.apply_reply(now, request, position, reply, effects),
            // The append is already resolved, or belongs to an earlier epoch.
            None => Advice::None,
        };
        if let Some(reason) = self.ended {
            self.fail_idle(reason, effects);
        }
        self.settle(effects);
        advice
    }

    fn find(&self, id: AppendId) -> Option<usize> {
        if id.epoch != self.epoch {
            return None;
        }
        let found = |sealed: &Sealed| sealed.sequence == id.sequence && !sealed.resolved;
        self.window.iter().position(found)
    }

    fn apply_reply(
        &mut self,
        now: Nanos,
        request: RequestId,
        position: usize,
        reply: Reply,
        effects: &mut Effects,
    ) -> Advice {
        let sealed = &mut self.window[position];
        let is_current = sealed
            .current
            .is_some_and(|current| current.request == request);
        if is_current {
            sealed.current = None;
        }
        match self.claim.check(reply.result) {
            AppendResult::Committed { offset, durability } => {
                let outcome = Outcome::Committed {
                    offset,
                    term: reply.term.0,
                    durability,
                };
                let end = offset.saturating_add(u64::from(sealed.record_count));
                sealed.resolve(outcome, effects);
                self.offset_min = self.offset_min.max(end);
                self.committed_term = self.committed_term.max(reply.term);
                self.gap_count = 0;
                self.is_throttled = false;
                let is_refused = |sealed: &Sealed| !sealed.resolved && sealed.current.is_none();
                if self.last_reason != Reason::NotLeader && !self.window.iter().any(is_refused) {
                    self.last_reason = Reason::NotLeader;
                }
                Advice::Serving
            }
            // The earlier attempt already counts as possibly stored. Wait for the current one's reply.
            _ if !is_current => Advice::None,
            // Any node may deny a request, whether or not it leads.
            AppendResult::Refused(AppendError::Denied) => {
                self.refuse_with(position, AppendError::Denied, effects);
                Advice::None
            }
            // A deposed leader does not know where the log ends.
            AppendResult::Refused(_) if reply.term < self.committed_term => Advice::Unavailable,
            AppendResult::Refused(error) => {
                self.gap_count = 0;
                self.refuse_with(position, error, effects);
                Advice::Serving
            }
            AppendResult::Unknown => {
                sealed.is_uncertain |= !bugs::is_on(Bug::UnknownTakenForNotStored);
                Advice::NotLeader
            }
            AppendResult::NotCommitted {
                reason: Reason::Forgotten,
                detail,
                ..
            } => {
                self.last_reason = Reason::Forgotten;
                self.on_forgotten(now, position, reply.term, detail, effects)
            }
            AppendResult::NotCommitted {
                reason: Reason::SequenceGap,
                detail,
                ..
            } => self.on_gap(position, reply.term, detail, effects),
            AppendResult::NotCommitted {
                reason,
                retry_after,
                ..
            } => {
                self.last_reason = reason;
                self.on_refusal(now, position, reason, retry_after, effects)
            }
        }
    }

    fn on_refusal(
        &mut self,
        now: Nanos,
        position: usize,
        reason: Reason,
        retry_after: Nanos,
        effects: &mut Effects,
    ) -> Advice {
        match reason {
            Reason::NotLeader => Advice::NotLeader,
            Reason::Transferring | Reason::Stopping | Reason::DiskFull => Advice::Unavailable,
            Reason::Overloaded => {
                let wait = retry_after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
                self.pause_until(now.after(wait));
                self.is_throttled = true;
                Advice::Serving
            }
            Reason::Fenced => {
                self.ended = Some(reason);
                self.reject(position, reason, effects);
                Advice::None
            }
            Reason::UnknownLog
            | Reason::RecordTooLarge
            | Reason::Malformed
            | Reason::WindowPassed
            | Reason::SequenceGap
            | Reason::Forgotten => {
                self.reject(position, reason, effects);
                Advice::None
            }
        }
    }

    /// Handles `Forgotten`: the leader does not know this producer, and may have evicted it after storing an
    /// attempt of this append. The log is committed below `end`.
    fn on_forgotten(
        &mut self,
        now: Nanos,
        position: usize,
        term: Term,
        end: u64,
        effects: &mut Effects,
    ) -> Advice {
        if term < self.committed_term {
            return Advice::Unavailable; // Deposed: it may lack what this producer has written.
        }
        let is_lost = self.end_if_named();
        let sealed = &mut self.window[position];
        if is_lost || !sealed.is_absent() {
            self.offset_min = self.offset_min.max(end);
            self.reject(position, Reason::Forgotten, effects);
            return Advice::Serving;
        }
        let has_advanced = end > sealed.offset_min;
        sealed.offset_min = sealed.offset_min.max(end);
        self.offset_min = self.offset_min.max(end);
        if !has_advanced {
            // The offset from which the leader can deduplicate is not committed yet.
            self.pause_until(now.after(RETRY_AFTER_MIN));
        }
        Advice::Serving
    }

    /// Stops a named producer that was evicted after it wrote, because a higher epoch may have written since.
    /// Returns whether it did.
    fn end_if_named(&mut self) -> bool {
        let is_lost = self.identity.is_named && self.committed_term > Term(0);
        if is_lost {
            self.ended = Some(Reason::Forgotten);
        }
        is_lost
    }

    fn on_gap(
        &mut self,
        position: usize,
        term: Term,
        expected: u64,
        effects: &mut Effects,
    ) -> Advice {
        // Behind an unresolved append, a gap is only a consequence of that append's refusal.
        if position == 0 {
            self.last_reason = Reason::SequenceGap;
        }
        self.gap_count = self.gap_count.saturating_add(1);
        if self.gap_count > GAP_COUNT_MAX {
            return Advice::Unavailable;
        }
        let mut before = self.window.range(..position);
        if before.any(|sealed| !sealed.resolved) {
            // An earlier append was refused or is being resent. This one is resent after it.
            return Advice::None;
        }
        let sealed = &self.window[position];
        if sealed.sequence == 0 || term < self.committed_term {
            return Advice::Unavailable;
        }
        let broken = EpochBreak {
            sequence: sealed.sequence,
            absent: sealed.is_absent(),
        };
        if self.end_if_named() {
            self.reject(position, Reason::Forgotten, effects);
        } else if self.stops_on_failure && expected > 0 {
            // The log knows this epoch but lacks acknowledged records: it was restored from a backup.
            self.reject(position, Reason::SequenceGap, effects);
        } else {
            self.break_at(broken);
        }
        Advice::Serving
    }

    fn reject(&mut self, position: usize, reason: Reason, effects: &mut Effects) {
        self.refuse_with(position, AppendError::NotCommitted(reason), effects);
    }

    fn refuse_with(&mut self, position: usize, error: AppendError, effects: &mut Effects) {
        let sealed = &mut self.window[position];
        assert!(
            sealed.current.is_none(),
            "a refused append has no attempt in flight"
        );
        let (sequence, absent) = (sealed.sequence, sealed.refuse(error, effects));
        self.first_failure = self.first_failure.or(error.reason());
        self.break_at(EpochBreak { sequence, absent });
    }

    /// Records a break. The one with the lowest sequence wins.
    fn break_at(&mut self, broken: EpochBreak) {
        if self.broken.is_none_or(|old| broken.sequence < old.sequence) {
            // That a higher sequence is absent proves nothing about the appends in between.
            self.broken = Some(broken);
        }
    }

    /// Drops resolved appends, and starts a new epoch once all appends below a break are resolved.
    fn settle(&mut self, effects: &mut Effects) {
        while self.window.front().is_some_and(|sealed| sealed.resolved) {
            self.window.pop_front();
        }
        if let Some(broken) = self.broken {
            let mut below = self.window.iter().filter(|s| s.sequence < broken.sequence);
            if below.all(|sealed| sealed.resolved) {
                self.restart(effects);
            }
        }
    }

    /// Ends the epoch: see "Abandoning an append" in the module's documentation.
    fn restart(&mut self, effects: &mut Effects) {
        let broken = self.broken.take();
        let was_used = broken.is_some() || self.window.iter().any(|sealed| sealed.was_sent);
        let hole = broken.filter(|broken| broken.absent).map(|b| b.sequence);
        let absent = |sealed: &Sealed| {
            !sealed.resolved
                && (sealed.is_absent() || hole.is_some_and(|hole| hole <= sealed.sequence))
        };
        let first_sequence = self.window.front().map(|sealed| sealed.sequence);
        let cut = self.window.iter().position(absent);
        let absent = self.window.split_off(cut.unwrap_or(self.window.len()));
        for mut sealed in self.window.drain(..) {
            if !sealed.resolved {
                sealed.resolve(Outcome::Unknown, effects);
                self.first_failure.get_or_insert(self.last_reason);
            }
        }
        for sealed in absent.into_iter().rev() {
            for part in sealed.parts.into_iter().rev() {
                self.queue.push_front(part);
            }
        }
        if !was_used {
            // Nothing in the window was sent, so its sequences can be reused.
            self.next_sequence = first_sequence.unwrap_or(self.next_sequence);
        } else if self.epoch < self.identity.epoch_max {
            self.epoch.0 += 1;
            self.next_sequence = 0;
        } else {
            // Higher epochs are reserved for this producer's next instance.
            self.ended.get_or_insert(Reason::Fenced);
        }
        self.fail_queue_if_ended(effects);
    }

    fn fail_queue_if_ended(&mut self, effects: &mut Effects) {
        if self.stops_on_failure {
            self.ended = self.first_failure.or(self.ended);
        }
        if let Some(reason) = self.ended {
            self.fail_queue(reason, effects);
        }
    }

    // ---- giving up

    /// Nothing is sent before `at`.
    pub(super) fn pause_until(&mut self, at: Nanos) {
        self.resend_at = self.resend_at.max(at);
    }

    /// Cancels the backoff after a leader change.
    pub(super) fn resume(&mut self) {
        self.resend_at = Nanos(0);
        self.is_throttled = false;
    }

    /// Ends the appends that have waited for longer than `timeout`.
    pub(super) fn expire(&mut self, now: Nanos, timeout: Nanos, effects: &mut Effects) {
        let expired = |since: Nanos| since.after(timeout) <= now;
        if self.window.front().is_some_and(|s| expired(s.since)) {
            self.restart(effects);
        }
        while self.queue.front().is_some_and(|w| expired(w.since)) {
            if let Some(waiting) = self.queue.pop_front() {
                effects.push(Effect::Appended {
                    token: waiting.token,
                    outcome: Outcome::NotCommitted(self.last_reason),
                });
                self.first_failure.get_or_insert(self.last_reason);
                self.fail_queue_if_ended(effects);
            }
        }
    }

    /// Fails queued records because the log does not exist. Sent appends get their own reply or time out.
    pub(super) fn on_unknown(&mut self, effects: &mut Effects) {
        if self.window.is_empty() && !self.queue.is_empty() {
            self.fail_queue(Reason::UnknownLog, effects);
            self.first_failure.get_or_insert(Reason::UnknownLog);
            self.fail_queue_if_ended(effects);
        }
    }

    /// The user has lost all grants. Appends that were sent get their own denial, or end as unknown.
    pub(super) fn on_denied(&mut self, effects: &mut Effects) {
        if !self.window.is_empty() {
            return;
        }
        let error = AppendError::Denied;
        for Waiting { token, .. } in self.queue.drain(..) {
            let outcome = error.outcome();
            effects.push_with_error(Effect::Appended { token, outcome }, Some(error));
            self.first_failure = self.first_failure.or(error.reason());
        }
        self.fail_queue_if_ended(effects);
    }

    /// Resolves all appends because the client is closing.
    pub(super) fn stop(&mut self, effects: &mut Effects) {
        self.last_reason = Reason::Stopping;
        self.restart(effects);
        self.fail_queue(Reason::Stopping, effects);
        assert!(self.is_idle());
    }

    /// Resolves the appends of a stopped producer, except those whose outstanding attempt may still commit.
    fn fail_idle(&mut self, reason: Reason, effects: &mut Effects) {
        // An append that follows an absent one is absent itself.
        let mut absent = false;
        for sealed in self.window.iter_mut().filter(|sealed| !sealed.resolved) {
            absent |= sealed.is_absent();
            if absent {
                sealed.resolve(Outcome::NotCommitted(reason), effects);
            } else if sealed.current.is_none() {
                sealed.resolve(Outcome::Unknown, effects);
            }
        }
        self.fail_queue(reason, effects);
    }

    fn fail_queue(&mut self, reason: Reason, effects: &mut Effects) {
        for waiting in self.queue.drain(..) {
            effects.push(Effect::Appended {
                token: waiting.token,
                outcome: Outcome::NotCommitted(reason),
            });
        }
    }

    // ---- time

    /// When the oldest append times out.
    pub(super) fn expires_at(&self, timeout: Nanos) -> Option<Nanos> {
        let oldest = self.window.front().map(|sealed| sealed.since);
        let oldest = oldest.or_else(|| self.queue.front().map(|waiting| waiting.since));
        oldest.map(|since| since.after(timeout))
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
