//! What each reply to an append means for the producer, and for the choice of the leader.

use super::{Advice, EpochBreak, Producer, RETRY_AFTER_MAX, RETRY_AFTER_MIN};
use crate::bugs::{self, Bug};
use crate::client::AppendError;
use crate::client::effects::Effects;
use crate::client::outcome::Outcome;
use crate::client::sealed::{AppendId, AppendResult, Reply, Sealed};
use crate::frame::client::ArchivedFetchReply;
use crate::frame::code::NotCommittedReason as Reason;
use crate::id::{Nanos, RequestId, Term};
use crate::limits::PRODUCER_WINDOW;

/// Consecutive `SequenceGap` replies after which the client backs off. One refusal can cause a window's worth
/// of them, so the limit is higher than that.
const GAP_COUNT_MAX: u32 = 4 * PRODUCER_WINDOW as u32;

impl Producer {
    /// Handles the reply to a probe, which may be the claim's request for the log's end.
    pub(in crate::client) fn on_probe_reply(&mut self, now: Nanos, reply: &ArchivedFetchReply) {
        self.probed_end = self.probed_end.max(reply.end_offset.to_native());
        if let Some(pause) = self.claim.on_reply(reply) {
            self.pause_until(now.after(pause));
        }
    }

    /// Handles the reply to an append's current or earlier attempt.
    pub(in crate::client) fn on_reply(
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
        let is_current = sealed.current.is_some_and(|current| current.request == request);
        if is_current {
            sealed.current = None;
        }
        match self.claim.check(reply.result) {
            AppendResult::Committed { offset, durability } => {
                let outcome = Outcome::Committed { offset, term: reply.term.0, durability };
                let end = offset.saturating_add(u64::from(sealed.record_count));
                sealed.resolve(outcome, effects);
                self.offset_min = self.offset_min.max(end);
                self.committed_term = self.committed_term.max(reply.term);
                self.gap_count = 0;
                (self.is_throttled, self.may_have_lost) = (false, false);
                let is_refused = |sealed: &Sealed| !sealed.resolved && sealed.current.is_none();
                if self.last_reason != Reason::NotLeader && !self.window.iter().any(is_refused) {
                    self.last_reason = Reason::NotLeader;
                }
                Advice::Serving
            }
            // The earlier attempt already counts as possibly stored. Wait for the current one's reply.
            _ if !is_current => Advice::None,
            AppendResult::Continue(step) => {
                (sealed.step, self.gap_count) = (step, 0);
                // If it times out now, the log was too slow.
                self.last_reason = Reason::Overloaded;
                Advice::Serving
            }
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
            AppendResult::NotCommitted { reason: Reason::Forgotten, detail, .. } => {
                self.last_reason = Reason::Forgotten;
                self.on_forgotten(now, position, reply.term, detail, effects)
            }
            AppendResult::NotCommitted { reason: Reason::SequenceGap, detail, .. } => {
                self.on_gap(position, reply.term, detail, effects)
            }
            AppendResult::NotCommitted { reason, retry_after, .. } => {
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
        let broken = EpochBreak { sequence: sealed.sequence, absent: sealed.is_absent() };
        if self.end_if_named() {
            self.reject(position, Reason::Forgotten, effects);
        } else if std::mem::take(&mut self.may_have_lost) || self.stops_on_failure && expected > 0 {
            // The log lacks acknowledged records: it was recovered, or restored from a backup.
            self.reject(position, Reason::SequenceGap, effects);
        } else {
            self.break_at(broken);
        }
        Advice::Serving
    }
}
