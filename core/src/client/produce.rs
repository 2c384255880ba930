//! Appends to one log: numbered, in flight, resent, resolved.
//!
//! Keeps the queue of records, the window of sealed appends and the producer's epoch in this log.
//! Knows no node and no connection but by number; who leads is told from outside.
//!
#![doc = include_str!("produce.md")]

use std::collections::VecDeque;

use super::claim::Claim;
use super::effects::{Effect, Effects};
use super::outcome::Outcome;
use super::post::{Asked, Post};
use super::records::Waiting;
use super::sealed::{Answer, Name, Reply, Sealed};
use super::{AppendError, Sequencing};
use crate::bugs::{self, Bug};
use crate::frame::client::ArchivedFetchReply;
use crate::frame::code::NotCommittedReason as Reason;
use crate::frame::v2::append::Conditions;
use crate::id::{ConnectionId, Epoch, GroupId, Nanos, ProducerId, RequestId, Term};
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, PRODUCER_WINDOW};

/// An append is not filled beyond this unless by its first records: eight of them in flight keep
/// a leader busy, and larger ones would only be later to arrive.
pub const SEALED_SIZE_SOFT_MAX: usize = 256 << 10;

/// Records handed over longer apart are not sealed together: an append ends at the timeout of its
/// oldest record, which would be early for the others.
pub const AGE_SPREAD_MAX: Nanos = Nanos::from_millis(1_000);

/// Gaps in a row after which a server is not to be hurried: more than a window's worth of tries
/// doomed by one refusal.
const GAP_COUNT_MAX: u32 = 4 * PRODUCER_WINDOW as u32;

/// Least and greatest wait after a refusal that names one.
pub(super) const RETRY_AFTER_MIN: Nanos = Nanos::from_micros(100);
pub(super) const RETRY_AFTER_MAX: Nanos = Nanos::from_millis(1_000);

const _: () = assert!(SEALED_SIZE_SOFT_MAX <= APPEND_PAYLOAD_SIZE_MAX);

/// Who appends: chosen once for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The producer.
    pub producer: ProducerId,
    /// Its life: the epoch that it begins with in each log.
    pub epoch: Epoch,
    /// The last epoch that it may go on to by itself, where an epoch in a log is over.
    pub epoch_max: Epoch,
    /// Others may have its name, before and after it: where a log has forgotten the name, nobody can tell
    /// whether one of a higher life has written.
    pub is_named: bool,
}

/// What an answer means for the belief about who leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// It leads, and takes appends.
    Serves,
    /// It does not lead.
    Denies,
    /// It refuses for now; another might not.
    Doubt,
    /// Nothing to be learned.
    None,
}

/// The epoch cannot go on from this sequence.
#[derive(Clone, Copy, Debug)]
struct Broken {
    sequence: u64,
    /// The append with that sequence is proved absent, and so all behind it.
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
    /// Records without a number, in order.
    queue: VecDeque<Waiting>,
    /// Sealed appends in order; the first is unresolved.
    window: VecDeque<Sealed>,
    broken: Option<Broken>,
    /// Nothing goes any more: a newer life of this producer has written, or may have.
    ended: Option<Reason>,
    /// All of the log below this offset is committed.
    offset_min: u64,
    /// The highest committed end that a probe has seen. It shortens the search for a receipt.
    probed_end: u64,
    /// Highest term of a leader that acknowledged an append of ours: who leads in an earlier one may lack
    /// that append, whatever the term of its block.
    committed_term: Term,
    /// Nothing is sent before: the leader asked for it, or refused.
    resend_at: Nanos,
    /// The leader had no room: one append at a time asks for it, and with the first that is taken the
    /// others go. All of them again and again would keep it from making room.
    asks_for_room: bool,
    /// Gaps answered since the last append was taken.
    gap_count: u32,
    /// What keeps appends from committing; reported for those that time out.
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
            queue: VecDeque::new(),
            window: VecDeque::new(),
            broken: None,
            ended: None,
            offset_min: 0,
            probed_end: 0,
            committed_term: Term(0),
            resend_at: Nanos(0),
            asks_for_room: false,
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

    /// Whether records handed over now would be sealed at once if the leader is there.
    pub(super) fn has_room(&self) -> bool {
        self.queue.is_empty() && self.window.len() < PRODUCER_WINDOW && self.broken.is_none()
    }

    pub(super) fn push(&mut self, waiting: Waiting, effects: &mut Effects) {
        self.queue.push_back(waiting);
        if let Some(reason) = self.ended {
            self.fail_queue(reason, effects);
        }
    }

    // ---- towards the leader

    /// Tries on other connections than the leader's are given up: they leave doubt.
    pub(super) fn aim_at(&mut self, leader: ConnectionId) {
        self.abandon_tries(|connection| connection != leader);
    }

    /// A connection is lost.
    pub(super) fn on_closed(&mut self, lost: ConnectionId) {
        self.abandon_tries(|connection| connection == lost);
        if matches!(self.last_reason, Reason::Stopping | Reason::Transferring) {
            self.last_reason = Reason::NotLeader;
        }
    }

    fn abandon_tries(&mut self, given_up: impl Fn(ConnectionId) -> bool) {
        self.claim.abandon_request(&given_up);
        for sealed in &mut self.window {
            if sealed
                .current
                .is_some_and(|current| given_up(current.connection))
            {
                sealed.current = None;
                sealed.in_doubt |= !bugs::is_on(Bug::LostAppendRenumbered);
            }
        }
    }

    /// Sends what may be sent to the leader; `aim_at` has been called for it.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        leader: ConnectionId,
        post: &mut Post,
        effects: &mut Effects,
    ) {
        if now < self.resend_at || self.is_idle() {
            return;
        }
        self.claim
            .request_end(now, self.group, leader, post, effects);
        while self.may_send()
            && let Some(place) = self.next_to_send()
        {
            let sealed = &mut self.window[place];
            assert!(!sealed.resolved && sealed.current.is_none());
            let name = Name {
                epoch: self.epoch,
                sequence: sealed.sequence,
            };
            if sealed.conditions == Conditions::NONE || post.is_v2(leader) {
                sealed.send(now, leader, Asked::Append(self.group, name), post, effects);
            } else {
                self.refuse_with(place, AppendError::NotUpgraded, effects);
                self.settle(effects);
            }
        }
    }

    fn may_send(&self) -> bool {
        let is_outstanding = |sealed: &Sealed| sealed.current.is_some();
        !self.asks_for_room || !self.window.iter().any(is_outstanding)
    }

    /// Place in the window of the append to be sent next; seals one if it is time.
    fn next_to_send(&mut self) -> Option<usize> {
        // What lies behind a break is not sent under this epoch.
        let end = self.broken.map_or(self.next_sequence, |b| b.sequence);
        let unsent = |sealed: &Sealed| !sealed.resolved && sealed.current.is_none();
        let Some(place) = self.window.iter().position(unsent) else {
            return self.maybe_seal().then(|| self.window.len() - 1);
        };
        if self.window[place].sequence >= end {
            return None;
        }
        let mut behind = self.window.range(place + 1..);
        let doomed = behind.any(|sealed| sealed.current.is_some() && sealed.sequence < end);
        (!doomed).then_some(place)
    }

    /// Seals all that is queued, up to the bounds, if the window has room.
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

        let mut parts = Vec::new();
        while let Some(waiting) = self.queue.front() {
            let records = &waiting.records;
            let fits = size + records.size() <= SEALED_SIZE_SOFT_MAX
                && count + records.record_count() as usize <= APPEND_RECORD_COUNT_MAX
                && waiting.since.since(since) <= AGE_SPREAD_MAX
                && waiting.conditions == conditions
                && conditions.if_end.is_none();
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

    // ---- answers

    /// Handles the reply to a probe, which may be the claim's request for the log's end.
    pub(super) fn on_probe_reply(&mut self, now: Nanos, reply: &ArchivedFetchReply) {
        self.probed_end = self.probed_end.max(reply.end_offset.to_native());
        if let Some(pause) = self.claim.on_reply(reply) {
            self.pause_until(now.after(pause));
        }
    }

    /// An answer has come, to the current try of an append or to an earlier one.
    pub(super) fn on_reply(
        &mut self,
        now: Nanos,
        request: RequestId,
        name: Name,
        reply: Reply,
        effects: &mut Effects,
    ) -> Advice {
        let advice = match self.find(name) {
            Some(place) => self.judge(now, request, place, reply, effects),
            // Resolved long ago, or of an epoch that is over.
            None => Advice::None,
        };
        if let Some(reason) = self.ended {
            self.fail_idle(reason, effects);
        }
        self.settle(effects);
        advice
    }

    fn find(&self, name: Name) -> Option<usize> {
        if name.epoch != self.epoch {
            return None;
        }
        let found = |sealed: &Sealed| sealed.sequence == name.sequence && !sealed.resolved;
        self.window.iter().position(found)
    }

    fn judge(
        &mut self,
        now: Nanos,
        request: RequestId,
        place: usize,
        reply: Reply,
        effects: &mut Effects,
    ) -> Advice {
        let sealed = &mut self.window[place];
        let is_current = sealed
            .current
            .is_some_and(|current| current.request == request);
        if is_current {
            sealed.current = None;
        }
        match self.claim.check(reply.answer) {
            Answer::Committed { offset, durability } => {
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
                self.asks_for_room = false;
                let is_refused = |sealed: &Sealed| !sealed.resolved && sealed.current.is_none();
                if self.last_reason != Reason::NotLeader && !self.window.iter().any(is_refused) {
                    self.last_reason = Reason::NotLeader;
                }
                Advice::Serves
            }
            // An earlier try is in doubt already; the current one will tell.
            _ if !is_current => Advice::None,
            // Any node may deny a request, whether or not it leads.
            Answer::Refused(AppendError::Denied) => {
                self.refuse_with(place, AppendError::Denied, effects);
                Advice::None
            }
            // A deposed leader does not know where the log ends.
            Answer::Refused(_) if reply.term < self.committed_term => Advice::Doubt,
            Answer::Refused(error) => {
                self.gap_count = 0;
                self.refuse_with(place, error, effects);
                Advice::Serves
            }
            Answer::Unknown => {
                sealed.in_doubt |= !bugs::is_on(Bug::UnknownTakenForNotStored);
                Advice::Denies
            }
            Answer::NotCommitted {
                reason: Reason::Forgotten,
                detail,
                ..
            } => {
                self.last_reason = Reason::Forgotten;
                self.on_forgotten(now, place, reply.term, detail, effects)
            }
            Answer::NotCommitted {
                reason: Reason::SequenceGap,
                detail,
                ..
            } => self.on_gap(place, reply.term, detail, effects),
            Answer::NotCommitted {
                reason,
                retry_after,
                ..
            } => {
                self.last_reason = reason;
                self.on_refusal(now, place, reason, retry_after, effects)
            }
        }
    }

    fn on_refusal(
        &mut self,
        now: Nanos,
        place: usize,
        reason: Reason,
        retry_after: Nanos,
        effects: &mut Effects,
    ) -> Advice {
        match reason {
            Reason::NotLeader => Advice::Denies,
            Reason::Transferring | Reason::Stopping | Reason::DiskFull => Advice::Doubt,
            Reason::Overloaded => {
                let wait = retry_after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
                self.pause_until(now.after(wait));
                self.asks_for_room = true;
                Advice::Serves
            }
            Reason::Fenced => {
                self.ended = Some(reason);
                self.refuse_for_good(place, reason, effects);
                Advice::None
            }
            Reason::UnknownLog
            | Reason::RecordTooLarge
            | Reason::Malformed
            | Reason::WindowPassed
            | Reason::SequenceGap
            | Reason::Forgotten => {
                self.refuse_for_good(place, reason, effects);
                Advice::None
            }
        }
    }

    /// The server does not know this producer, and may have forgotten a try of this append. All of the log
    /// below `end` is committed.
    fn on_forgotten(
        &mut self,
        now: Nanos,
        place: usize,
        term: Term,
        end: u64,
        effects: &mut Effects,
    ) -> Advice {
        if term < self.committed_term {
            return Advice::Doubt; // Deposed: it may lack what this producer has written.
        }
        let is_lost = self.end_if_named();
        let sealed = &mut self.window[place];
        if is_lost || !sealed.is_absent() {
            self.offset_min = self.offset_min.max(end);
            self.refuse_for_good(place, Reason::Forgotten, effects);
            return Advice::Serves;
        }
        let is_news = end > sealed.offset_min;
        sealed.offset_min = sealed.offset_min.max(end);
        self.offset_min = self.offset_min.max(end);
        if !is_news {
            // What the server remembers is not committed yet.
            self.pause_until(now.after(RETRY_AFTER_MIN));
        }
        Advice::Serves
    }

    /// A name that has written here is forgotten here: a higher life may have written since. True if so.
    fn end_if_named(&mut self) -> bool {
        let is_lost = self.identity.is_named && self.committed_term > Term(0);
        if is_lost {
            self.ended = Some(Reason::Forgotten);
        }
        is_lost
    }

    fn on_gap(&mut self, place: usize, term: Term, expected: u64, effects: &mut Effects) -> Advice {
        // Behind an unresolved append, a gap is only a consequence of that append's refusal.
        if place == 0 {
            self.last_reason = Reason::SequenceGap;
        }
        self.gap_count = self.gap_count.saturating_add(1);
        if self.gap_count > GAP_COUNT_MAX {
            return Advice::Doubt;
        }
        let mut before = self.window.range(..place);
        if before.any(|sealed| !sealed.resolved) {
            // A lower one was refused or is on its way again: this one follows it.
            return Advice::None;
        }
        let sealed = &self.window[place];
        if sealed.sequence == 0 || term < self.committed_term {
            return Advice::Doubt;
        }
        let broken = Broken {
            sequence: sealed.sequence,
            absent: sealed.is_absent(),
        };
        if self.end_if_named() {
            self.refuse_for_good(place, Reason::Forgotten, effects);
        } else if self.stops_on_failure && expected > 0 {
            // The log knows this epoch but lacks acknowledged records: it was restored from a backup.
            self.refuse_for_good(place, Reason::SequenceGap, effects);
        } else {
            self.break_at(broken);
        }
        Advice::Serves
    }

    fn refuse_for_good(&mut self, place: usize, reason: Reason, effects: &mut Effects) {
        self.refuse_with(place, AppendError::NotCommitted(reason), effects);
    }

    fn refuse_with(&mut self, place: usize, error: AppendError, effects: &mut Effects) {
        let sealed = &mut self.window[place];
        assert!(sealed.current.is_none(), "the refusal answered its try");
        let (sequence, absent) = (sealed.sequence, sealed.refuse(error, effects));
        self.first_failure = self.first_failure.or(error.reason());
        self.break_at(Broken { sequence, absent });
    }

    /// The lowest break counts.
    fn break_at(&mut self, broken: Broken) {
        if self.broken.is_none_or(|old| broken.sequence < old.sequence) {
            // If a higher one was proved absent, the appends between cannot be told from this.
            self.broken = Some(broken);
        }
    }

    /// Forgets what is resolved, and begins a new epoch if nothing is left to wait for in this.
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

    /// Ends the epoch: see "When an append is given up" above.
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
            // Nothing of it was ever sent: the numbers are as good as new.
            self.next_sequence = first_sequence.unwrap_or(self.next_sequence);
        } else if self.epoch < self.identity.epoch_max {
            self.epoch.0 += 1;
            self.next_sequence = 0;
        } else {
            // Going on would take the epochs of this producer's next life.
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

    /// The leader has changed: what the last one asked for is void.
    pub(super) fn resume(&mut self) {
        self.resend_at = Nanos(0);
        self.asks_for_room = false;
    }

    /// Ends what has waited for longer than `timeout`.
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

    /// The log does not exist. What was sent has been told so itself, or is in doubt.
    pub(super) fn on_unknown(&mut self, effects: &mut Effects) {
        if self.window.is_empty() && !self.queue.is_empty() {
            self.fail_queue(Reason::UnknownLog, effects);
            self.first_failure.get_or_insert(Reason::UnknownLog);
            self.fail_queue_if_ended(effects);
        }
    }

    /// The user has lost all grants. What was sent gets its own denial, or is in doubt.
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

    /// Ends everything: the client closes.
    pub(super) fn stop(&mut self, effects: &mut Effects) {
        self.last_reason = Reason::Stopping;
        self.restart(effects);
        self.fail_queue(Reason::Stopping, effects);
        assert!(self.is_idle());
    }

    /// A producer that has ended sends nothing: ends what has no try outstanding.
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

    /// When `expire` would end something.
    pub(super) fn expires_at(&self, timeout: Nanos) -> Option<Nanos> {
        let oldest = self.window.front().map(|sealed| sealed.since);
        let oldest = oldest.or_else(|| self.queue.front().map(|waiting| waiting.since));
        oldest.map(|since| since.after(timeout))
    }

    /// When the pause ends, if it holds something back.
    pub(super) fn resumes_at(&self, now: Nanos) -> Option<Nanos> {
        (self.resend_at > now && !self.is_idle()).then_some(self.resend_at)
    }

    /// When the oldest outstanding try was sent.
    pub(super) fn oldest_sent(&self) -> Option<Nanos> {
        let tries = self.window.iter().filter_map(|sealed| sealed.current);
        let tries = tries.chain(self.claim.request());
        tries.map(|current| current.sent).min()
    }
}
