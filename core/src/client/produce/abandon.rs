//! Gives up appends that are refused or time out, and ends the epoch that they have broken.

use super::{EpochBreak, Producer};
use crate::client::AppendError;
use crate::client::effects::{Effect, Effects};
use crate::client::outcome::Outcome;
use crate::client::records::Waiting;
use crate::client::sealed::{Sealed, Submission};
use crate::frame::code::NotCommittedReason as Reason;
use crate::id::Nanos;

impl Producer {
    pub(super) fn reject(&mut self, position: usize, reason: Reason, effects: &mut Effects) {
        self.refuse_with(position, AppendError::NotCommitted(reason), effects);
    }

    pub(super) fn refuse_with(
        &mut self,
        position: usize,
        error: AppendError,
        effects: &mut Effects,
    ) {
        let sealed = &mut self.window[position];
        assert!(sealed.current.is_none(), "a refused append has no attempt in flight");
        let (sequence, absent) = (sealed.sequence, sealed.refuse(error, effects));
        self.first_failure = self.first_failure.or(error.reason());
        self.break_at(EpochBreak { sequence, absent });
    }

    /// Records a break. The one with the lowest sequence wins.
    pub(super) fn break_at(&mut self, broken: EpochBreak) {
        if self.broken.is_none_or(|old| broken.sequence < old.sequence) {
            // That a higher sequence is absent proves nothing about the appends in between.
            self.broken = Some(broken);
        }
    }

    /// Drops resolved appends, and starts a new epoch once all appends below a break are resolved.
    pub(super) fn settle(&mut self, effects: &mut Effects) {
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

    /// Ends the epoch: see "Abandoning an append" in `produce.md`.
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

    /// All submissions without an outcome.
    pub(in crate::client) fn submissions(&mut self) -> impl Iterator<Item = Submission<'_>> {
        let queued = self.queue.iter_mut().map(|waiting| Submission { waiting, connection: None });
        self.window.iter_mut().flat_map(Sealed::submissions).chain(queued)
    }

    /// Ends the appends that `is_barred` selects, except those in flight. See "Relayed appends" in `produce.md`.
    pub(in crate::client) fn end_barred(
        &mut self,
        is_barred: impl Fn(&Waiting) -> bool,
        effects: &mut Effects,
    ) {
        for position in 0..self.window.len() {
            let sealed = &mut self.window[position];
            if !sealed.is_unsent_and(&is_barred) {
                continue;
            }
            let gap = EpochBreak { sequence: sealed.sequence, absent: sealed.is_absent() };
            sealed.abandon(effects);
            if gap.absent {
                self.break_at(gap);
            }
        }
        // A new epoch returns appends to the queue, so the queue comes last.
        self.settle(effects);
        let error = AppendError::Abandoned { may_be_stored: false };
        self.queue.retain(|waiting| {
            if !is_barred(waiting) {
                return true;
            }
            effects.push(Effect::appended(waiting.token, error.outcome(), Some(error)));
            false
        });
    }

    /// Ends the appends whose time is over.
    pub(in crate::client) fn expire(&mut self, now: Nanos, timeout: Nanos, effects: &mut Effects) {
        let expired = |since: Nanos, extra_time| since.after(timeout).after(extra_time) <= now;
        if self.window.front().is_some_and(|s| expired(s.since, s.extra_time)) {
            self.restart(effects);
        }
        while self.queue.front().is_some_and(|w| expired(w.since, w.extra_time)) {
            if let Some(waiting) = self.queue.pop_front() {
                effects.push(Effect::appended(
                    waiting.token,
                    Outcome::NotCommitted(self.last_reason),
                    None,
                ));
                self.first_failure.get_or_insert(self.last_reason);
                self.fail_queue_if_ended(effects);
            }
        }
    }

    /// Fails queued records because the log does not exist. Sent appends get their own reply or time out.
    pub(in crate::client) fn on_unknown(&mut self, effects: &mut Effects) {
        if self.window.is_empty() && !self.queue.is_empty() {
            self.fail_queue(Reason::UnknownLog, effects);
            self.first_failure.get_or_insert(Reason::UnknownLog);
            self.fail_queue_if_ended(effects);
        }
    }

    /// The user has lost all grants. Appends that were sent get their own denial, or end as unknown.
    pub(in crate::client) fn on_denied(&mut self, effects: &mut Effects) {
        if !self.window.is_empty() {
            return;
        }
        let error = AppendError::Denied;
        for Waiting { token, .. } in self.queue.drain(..) {
            let outcome = error.outcome();
            effects.push(Effect::appended(token, outcome, Some(error)));
            self.first_failure = self.first_failure.or(error.reason());
        }
        self.fail_queue_if_ended(effects);
    }

    /// Resolves all appends because the client is closing.
    pub(in crate::client) fn stop(&mut self, effects: &mut Effects) {
        self.last_reason = Reason::Stopping;
        self.restart(effects);
        self.fail_queue(Reason::Stopping, effects);
        assert!(self.is_idle());
    }

    /// Resolves the appends of a stopped producer, except those whose outstanding attempt may still commit.
    pub(super) fn fail_idle(&mut self, reason: Reason, effects: &mut Effects) {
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

    pub(super) fn fail_queue(&mut self, reason: Reason, effects: &mut Effects) {
        for waiting in self.queue.drain(..) {
            effects.push(Effect::appended(waiting.token, Outcome::NotCommitted(reason), None));
        }
    }
}
