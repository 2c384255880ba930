//! An append with a fixed sequence, its attempts, and the decoding of replies to it.
//!
//! It tracks whether any attempt may have been stored.

use super::effects::{Effect, Effects};
use super::outcome::Outcome;
use super::records::Waiting;
use super::rpc::{Purpose, Rpc};
use super::{AppendError, Receipt, Sequencing};
use crate::frame::client::Append;
use crate::frame::client::ArchivedAppendReply;
use crate::frame::code::{self, Durability, NotCommittedReason};
use crate::frame::extension::append::{Conditions, Operation, Reason, Waited};
use crate::frame::sum::Sum;
use crate::frame::writer::PayloadClaim;
use crate::frame::writer::padding;
use crate::id::GroupId;
use crate::id::{ConnectionId, Epoch, Nanos, RequestId, Term};
use bytes::Bytes;

/// Identifies an append. It is recorded with each request, so that late replies can be matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppendId {
    pub(super) epoch: Epoch,
    pub(super) sequence: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) connection: ConnectionId,
    pub(super) request: RequestId,
    pub(super) sent: Nanos,
}

/// The submissions in an append. Most have one.
pub(super) type Parts = smallvec::SmallVec<Waiting, 1>;

/// Submitted records without an outcome.
pub(super) struct Submission<'a> {
    pub(super) waiting: &'a mut Waiting,
    /// The connection of their attempt in flight.
    pub(super) connection: Option<ConnectionId>,
}

/// An append whose records and sequence are fixed.
#[derive(Debug)]
pub(super) struct Sealed {
    pub(super) sequence: u64,
    pub(super) record_count: u32,
    pub(super) payload: PayloadClaim,
    pub(super) parts: Parts,
    pub(super) conditions: Conditions,
    pub(super) receipt: Receipt,
    /// No attempt is stored below this offset.
    pub(super) offset_min: u64,
    /// When the oldest record was submitted.
    pub(super) since: Nanos,
    pub(super) extra_time: Nanos,
    /// The outstanding attempt. Earlier ones were answered or abandoned.
    pub(super) current: Option<Attempt>,
    pub(super) was_sent: bool,
    /// An earlier attempt may have been stored.
    pub(super) is_uncertain: bool,
    /// The outcome has been reported.
    pub(super) resolved: bool,
    /// What the leader wants next of a large append: 0 for the stub, then each fragment, then the stub again.
    pub(super) step: u64,
}

impl Sealed {
    /// The parts have the same conditions. `known_end` is a committed end of the log.
    pub(super) fn new(
        group: GroupId,
        first: Sequencing,
        parts: Parts,
        offset_min: u64,
        known_end: u64,
    ) -> Self {
        let (mut sum, mut size, mut record_count) = (Sum::new(), 0, 0);
        for part in &parts {
            part.records.sum_into(&mut sum);
            size += part.records.size() as u32;
            record_count += part.records.record_count();
        }
        Self {
            sequence: first.sequence,
            record_count,
            payload: PayloadClaim { size, sum: sum.value() },
            conditions: parts[0].conditions,
            receipt: Receipt {
                group,
                first,
                count: record_count.into(),
                from: offset_min.max(known_end),
            },
            offset_min,
            since: parts[0].since,
            extra_time: parts[0].extra_time,
            parts,
            current: None,
            was_sent: false,
            is_uncertain: false,
            resolved: false,
            step: 0,
        }
    }

    /// Whether later appends must wait, because the leader would refuse them until it has this one's stub.
    pub(super) fn is_uploading(&self) -> bool {
        let count = self.parts.first().map_or(0, |it| it.records.fragments().len());
        count > 0 && (self.step <= count as u64 || self.current.is_none())
    }

    /// Starts an attempt.
    pub(super) fn send(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        purpose: Purpose,
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) {
        let request = rpc.register(now, connection, purpose);
        let Sequencing { producer, epoch, sequence } = self.receipt.first;
        let mut body = Append {
            request: request.0,
            producer,
            sequence,
            offset_min: self.offset_min,
            group: self.receipt.group.0,
            record_count: self.record_count,
            epoch,
        };
        let mut payload = effects.spare_payloads.pop().unwrap_or_default();
        let (mut claim, mut conditions) = (self.payload, self.conditions);
        let fragments = self.parts[0].records.fragments();
        if let Some(fragment) = fragments.get(self.step.wrapping_sub(1) as usize) {
            (claim, conditions, body.offset_min) = (fragment.claim, Conditions::NONE, self.step);
            conditions.operation = Operation::Fragment;
            payload.extend_from_slice(&fragment.chunks);
        } else {
            for part in &self.parts {
                payload.extend_from_slice(part.records.chunks());
            }
        }
        let zeros = padding(claim.size as usize);
        if !zeros.is_empty() {
            payload.push(Bytes::from_static(zeros));
        }
        let micros = |since| u32::try_from(now.since(since).0 / 1_000).unwrap_or(u32::MAX);
        let waited = Waited {
            oldest_us: micros(self.since),
            newest_us: micros(self.parts[self.parts.len() - 1].until),
        };
        rpc.send_with_payload(connection, &body, (&conditions, waited), claim, payload, effects);
        self.was_sent = true;
        self.current = Some(Attempt { connection, request, sent: now });
    }

    /// Ends with `error`, or as unknown if an attempt may be stored. Returns whether it is absent.
    pub(super) fn refuse(&mut self, error: AppendError, effects: &mut Effects) -> bool {
        let is_absent = self.is_absent() || error.is_final(self.conditions.if_end);
        match is_absent {
            true => self.finish(error.outcome(), Some(error), effects),
            false => self.resolve(Outcome::Unknown, effects),
        }
        is_absent
    }

    pub(super) fn submissions(&mut self) -> impl Iterator<Item = Submission<'_>> {
        let connection = self.current.map(|attempt| attempt.connection);
        self.parts.iter_mut().map(move |waiting| Submission { waiting, connection })
    }

    /// Ends a relayed append that may not be sent again.
    pub(super) fn abandon(&mut self, effects: &mut Effects) {
        assert!(self.current.is_none(), "an attempt in flight runs its course");
        let error = AppendError::Abandoned { may_be_stored: self.is_uncertain };
        self.finish(error.outcome(), Some(error), effects);
    }

    /// Whether it waits to be sent, and `is_barred` selects it. Its parts have the same relay.
    pub(super) fn is_unsent_and(&self, is_barred: impl Fn(&Waiting) -> bool) -> bool {
        self.current.is_none() && self.parts.first().is_some_and(is_barred)
    }

    /// Whether no attempt so far is stored or can still be stored.
    pub(super) fn is_absent(&self) -> bool {
        !self.is_uncertain && self.current.is_none()
    }

    pub(super) fn resolve(&mut self, outcome: Outcome, effects: &mut Effects) {
        self.finish(outcome, None, effects);
    }

    fn finish(&mut self, outcome: Outcome, error: Option<AppendError>, effects: &mut Effects) {
        assert!(!self.resolved, "an append has one outcome");
        self.resolved = true;
        self.current = None;
        let mut before = 0;
        for part in &self.parts {
            let outcome = outcome.further(before);
            let count = u64::from(part.records.record_count());
            let unknown =
                || AppendError::Unknown((count > 0).then(|| self.receipt.part(before, count)));
            let error = error.or_else(|| (outcome == Outcome::Unknown).then(unknown));
            effects.push(Effect::appended(part.token, outcome, error));
            before += count;
        }
        // Frees the payload: a resolved append may stay in the window for a while.
        self.parts.clear();
    }
}

/// A decoded append reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reply {
    pub(super) result: AppendResult,
    pub(super) term: Term,
}

/// The result in an append reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppendResult {
    Committed {
        offset: u64,
        durability: Durability,
    },
    NotCommitted {
        reason: NotCommittedReason,
        retry_after: Nanos,
        /// A sequence, epoch or offset, depending on the reason.
        detail: u64,
    },
    /// For a reason that wire version 2 added.
    Refused(AppendError),
    /// The leader wants this step of a large append.
    Continue(u64),
    Unknown,
}

impl Reply {
    /// Returns `None` if the reply has an unknown code.
    pub(super) fn read(body: &ArchivedAppendReply) -> Option<Self> {
        let result = match code::Outcome::from_code(body.outcome)? {
            code::Outcome::Committed if body.reason == Reason::OtherBytes.code() => {
                AppendResult::Refused(AppendError::OtherBytes { offset: body.offset.to_native() })
            }
            code::Outcome::Committed => AppendResult::Committed {
                offset: body.offset.to_native(),
                durability: Durability::from_code(body.durability)?,
            },
            code::Outcome::NotCommitted if body.reason >= Reason::StaleToken.code() => {
                let detail = body.offset.to_native();
                AppendError::of(Reason::from_code(body.reason)?, detail)
                    .map_or(AppendResult::Continue(detail), AppendResult::Refused)
            }
            code::Outcome::NotCommitted => AppendResult::NotCommitted {
                reason: NotCommittedReason::from_code(body.reason)?,
                retry_after: Nanos::from_micros(u64::from(body.retry_after_us.to_native())),
                detail: body.offset.to_native(),
            },
            code::Outcome::Unknown => AppendResult::Unknown,
        };
        Some(Self { result, term: Term(body.term.to_native()) })
    }
}
