//! Requests that the client does not number: batches under the caller's producer, and operations
//! without records. They are sent in order and retried unchanged.

use std::collections::VecDeque;

use super::produce::{Advice, RETRY_AFTER_MAX, RETRY_AFTER_MIN};
use super::records::Waiting;
use super::relay::Relay;
use super::rpc::{Purpose, Rpc};
use super::sealed::{AppendResult, Reply, Sealed, Submission};
use super::{AppendError, Effects, Outcome};
use crate::frame::code::NotCommittedReason as Reason;
use crate::frame::extension::append::Conditions;
use crate::id::{ConnectionId, GroupId, Nanos, RequestId, Term};
use crate::limits::PRODUCER_WINDOW;

/// Requests in flight to one log, of all producers. Every step scans them.
const WINDOW: usize = 128;

/// The producer, epoch and sequence of an append's first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sequencing {
    /// The producer's id.
    pub producer: u64,
    /// Its epoch.
    pub epoch: u32,
    /// The record's sequence.
    pub sequence: u64,
}

/// How records are appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The operation and its conditions.
    pub conditions: Conditions,
    /// Ignored for an append under the client's own producer.
    pub sequencing: Sequencing,
    /// It is added to the client's append timeout. Appends end in order, so a later one may wait as long.
    pub extra_time: Nanos,
    /// Set if the records are appended for a Kafka producer.
    pub relay: Option<Relay>,
}

#[derive(Debug, Default)]
pub(super) struct Direct {
    /// Requests in order; the first is unresolved.
    list: VecDeque<Sealed>,
    /// The highest committed end that any node has reported.
    pub(super) end: u64,
    /// The highest term that acknowledged a request. A leader of an earlier term may lack that append.
    committed_term: Term,
    pub(super) resend_at: Nanos,
    /// Reported for requests that time out.
    last_reason: Option<Reason>,
}

impl Direct {
    pub(super) fn is_idle(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn push(&mut self, group: GroupId, waiting: Waiting, first: Sequencing) {
        self.list.push_back(Sealed::new(group, first, [waiting].into(), 0, 0));
    }

    pub(super) fn abandon_attempts(&mut self, is_lost: impl Fn(ConnectionId) -> bool) {
        for sealed in self.list.iter_mut().take(WINDOW) {
            sealed.is_uncertain |= sealed.current.take_if(|it| is_lost(it.connection)).is_some();
        }
    }

    /// The earlier requests of the same producer, nearest first.
    fn before(&self, at: usize) -> impl Iterator<Item = &Sealed> {
        let producer = self.list[at].receipt.first.producer;
        self.list.range(..at).rev().filter(move |it| it.receipt.first.producer == producer)
    }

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
        for at in 0..self.list.len().min(WINDOW) {
            if at > 0 && self.list[at - 1].is_uploading() {
                return;
            }
            if self.list[at].resolved
                || self.list[at].current.is_some()
                || self.before(at).nth(PRODUCER_WINDOW - 1).is_some()
            {
                continue;
            }
            let sealed = &mut self.list[at];
            if !sealed.is_uncertain {
                (sealed.offset_min, sealed.receipt.from) = (self.end, self.end);
            }
            sealed.send(now, leader, Purpose::Direct(sealed.receipt.group), rpc, effects);
        }
    }

    pub(super) fn on_reply(
        &mut self,
        now: Nanos,
        request: RequestId,
        reply: Reply,
        effects: &mut Effects,
    ) -> Advice {
        let is_answered =
            |sealed: &mut Sealed| sealed.current.take_if(|it| it.request == request).is_some();
        let Some(at) = self.list.iter_mut().take(WINDOW).position(is_answered) else {
            return Advice::None;
        };
        let follows_unresolved = self.before(at).any(|it| !it.resolved);
        let sealed = &mut self.list[at];
        let error = match reply.result {
            AppendResult::Committed { offset, durability } => {
                if sealed.record_count > 0 {
                    self.end = self.end.max(offset);
                }
                (self.committed_term, self.last_reason) =
                    (self.committed_term.max(reply.term), None);
                sealed.resolve(
                    Outcome::Committed { offset, term: reply.term.0, durability },
                    effects,
                );
                self.pop_resolved();
                return Advice::Serving;
            }
            AppendResult::Unknown => {
                sealed.is_uncertain = true;
                return Advice::NotLeader;
            }
            AppendResult::Continue(step) => {
                (sealed.step, self.last_reason) = (step, Some(Reason::Overloaded));
                return Advice::Serving;
            }
            AppendResult::Refused(error) => error,
            AppendResult::NotCommitted { reason, retry_after, detail } => {
                let mut retry = |advice| {
                    self.last_reason = Some(reason);
                    advice
                };
                match reason {
                    Reason::NotLeader => return retry(Advice::NotLeader),
                    Reason::Transferring | Reason::Stopping | Reason::DiskFull => {
                        return retry(Advice::Unavailable);
                    }
                    Reason::Forgotten if sealed.is_uncertain => AppendError::UnknownProducer,
                    Reason::Overloaded | Reason::Forgotten => {
                        self.end = self.end.max(detail);
                        self.resend_at =
                            now.after(retry_after.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX));
                        return retry(Advice::Serving);
                    }
                    Reason::SequenceGap => AppendError::SequenceGap { expected: detail },
                    Reason::Fenced => AppendError::StaleEpoch { newest: detail as u32 },
                    Reason::WindowPassed => AppendError::SequenceTooOld,
                    Reason::UnknownLog | Reason::RecordTooLarge | Reason::Malformed => {
                        AppendError::NotCommitted(reason)
                    }
                }
            }
        };
        if let AppendError::SequenceGap { .. }
        | AppendError::UnknownProducer
        | AppendError::EndMismatch { .. } = error
        {
            if reply.term < self.committed_term {
                return Advice::Unavailable;
            }
            if follows_unresolved {
                self.resend_at = self.resend_at.max(now.after(RETRY_AFTER_MIN));
                return Advice::None;
            }
        }
        sealed.refuse(error, effects);
        self.pop_resolved();
        Advice::None
    }

    fn pop_resolved(&mut self) {
        while self.list.pop_front_if(|it| it.resolved).is_some() {}
    }

    /// Ends requests from the oldest on.
    pub(super) fn fail_while(
        &mut self,
        is_over: impl Fn(&Sealed) -> bool,
        error: AppendError,
        effects: &mut Effects,
    ) {
        while let Some(mut sealed) = self.list.pop_front_if(|it| is_over(it)) {
            sealed.refuse(error, effects);
            self.pop_resolved();
        }
    }

    /// Ends the requests that `is_barred` selects, except those in flight.
    pub(super) fn end_barred(
        &mut self,
        is_barred: impl Fn(&Waiting) -> bool,
        effects: &mut Effects,
    ) {
        for sealed in &mut self.list {
            if sealed.is_unsent_and(&is_barred) {
                sealed.abandon(effects);
            }
        }
        self.pop_resolved();
    }

    /// All submissions without an outcome.
    pub(super) fn submissions(&mut self) -> impl Iterator<Item = Submission<'_>> {
        self.list.iter_mut().flat_map(Sealed::submissions)
    }

    pub(super) fn expire(&mut self, now: Nanos, timeout: Nanos, effects: &mut Effects) {
        let error = AppendError::NotCommitted(self.last_reason.unwrap_or(Reason::NotLeader));
        self.fail_while(|it| it.since.after(timeout).after(it.extra_time) <= now, error, effects);
    }

    pub(super) fn next_timer(&self, now: Nanos, timeout: Nanos) -> Option<Nanos> {
        let expiry = self.list.front().map(|it| it.since.after(timeout).after(it.extra_time))?;
        Some(if self.resend_at > now { expiry.min(self.resend_at) } else { expiry })
    }

    pub(super) fn oldest_sent(&self) -> Option<Nanos> {
        self.list.iter().take(WINDOW).find_map(|it| Some(it.current?.sent))
    }
}
