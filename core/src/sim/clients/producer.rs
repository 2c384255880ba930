//! A model producer. It numbers its records, keeps a few appends in flight, and retries unanswered ones with
//! the same sequence number.
//!
//! It is deliberately simple rather than fast. `Client` chooses the node.

use std::collections::VecDeque;

use super::model::{Connection, Context};
use crate::frame::client::{Append, ArchivedAppendReply};
use crate::frame::code::{NotCommittedReason, Outcome};
use crate::frame::extension::append::Reason;
use crate::frame::sum::crc32c;
use crate::id::{GroupId, Nanos};
use crate::log::block::write_record;
use crate::sim::check::history::{Identity, RECORD_SIZE_MIN, put_record};

/// Total bytes that producers append at full rate: enough to wrap a large journal, while the simulated disks
/// still fit in memory.
const LOAD_SIZE_MAX: usize = 64 << 20;

/// Mean pause between appends beyond `LOAD_SIZE_MAX`.
const PAUSE_BEYOND: Nanos = Nanos::from_millis(500);

/// Number of acknowledged appends remembered, to check duplicate replies.
const ACKED_COUNT_MAX: usize = 16;

/// An unacknowledged append.
#[derive(Debug)]
struct Pending {
    /// The append's ordinal within its epoch.
    number: usize,
    sequence: u64,
    version: u32,
    record_count: u32,
    payload: Vec<u8>,
    sum: u32,
    token: u64,
    /// The request id on the current connection; `None` if it still has to be sent.
    request: Option<u64>,
    sent_at: Nanos,
    try_count: u32,
    /// Every attempt was answered "not committed", so no replica can have it.
    is_absent: bool,
}

/// One producer and its log.
#[derive(Debug)]
pub(crate) struct Producer {
    pub(crate) id: u64,
    epoch: u32,
    pub(crate) group: GroupId,
    /// Position of the group among the logs.
    pub(crate) position: usize,
    next_number: usize,
    next_sequence: u64,
    pending: VecDeque<Pending>,
    /// Request id, producer epoch and sequence number of the latest acknowledged appends.
    acked: VecDeque<(u64, Identity, u64)>,
    /// Total bytes of all its appends.
    created_size: usize,
    append_at: Nanos,
    resend_at: Nanos,
    /// Consecutive unsuccessful replies.
    failure_count: u32,
    /// Whether an append made after the last [`Producer::expect`] was acknowledged.
    fresh_acked: bool,
    fresh_from: u64,
    is_stopped: bool,
    /// Its log is deleted.
    is_abandoned: bool,
}

impl Producer {
    pub(crate) fn new(id: u64, group: GroupId, position: usize) -> Self {
        Self {
            id,
            epoch: 1,
            group,
            position,
            next_number: 0,
            next_sequence: 0,
            pending: VecDeque::new(),
            acked: VecDeque::new(),
            created_size: 0,
            append_at: Nanos(0),
            resend_at: Nanos(0),
            failure_count: 0,
            fresh_acked: false,
            fresh_from: 0,
            is_stopped: false,
            is_abandoned: false,
        }
    }

    fn identity(&self) -> Identity {
        (self.id, self.epoch)
    }

    /// Starts waiting for the acknowledgement of a new append.
    pub(crate) fn expect(&mut self) {
        self.fresh_from = self.next_sequence;
        self.fresh_acked = false;
    }

    /// Whether an append made since `expect` was acknowledged, or the log was deleted.
    pub(crate) fn has_fresh_ack(&self) -> bool {
        self.fresh_acked || self.is_abandoned
    }

    pub(crate) fn abandon(&mut self) {
        self.pending.clear();
        (self.is_stopped, self.is_abandoned) = (true, true);
    }

    /// Resumes appending, unless the log was deleted.
    pub(crate) fn resume(&mut self, now: Nanos) {
        self.is_stopped = self.is_abandoned;
        self.append_at = now;
    }

    /// Makes no new appends.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Whether no append is outstanding.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(crate) fn on_disconnect(&mut self, now: Nanos) {
        for pending in &mut self.pending {
            // The outcome of an append in flight is now unknown.
            pending.is_absent &= pending.request.is_none();
            pending.request = None;
        }
        self.resend_at = now;
    }

    pub(crate) fn on_time(
        &mut self,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) -> Nanos {
        let (now, timeout) = (context.now, context.swarm.client_patience);
        let is_overdue =
            |pending: &Pending| pending.request.is_some() && pending.sent_at.after(timeout) <= now;
        if self.pending.iter().any(is_overdue) {
            connection.redirect(0);
            return now.after(timeout);
        }
        if self.has_room(context) && self.append_at <= now {
            self.create_appends(context);
        }
        if self.resend_at <= now {
            self.send_all(connection, context);
        }
        let mut wake_at = now.after(timeout);
        if let Some(oldest) = self.pending.iter().find(|pending| pending.request.is_some()) {
            wake_at = wake_at.min(oldest.sent_at.after(timeout));
        }
        if self.pending.iter().any(|pending| pending.request.is_none()) {
            wake_at = wake_at.min(self.resend_at);
        }
        if self.has_room(context) {
            wake_at = wake_at.min(self.append_at);
        }
        wake_at.max(now.after(Nanos(1)))
    }

    /// Whether the window allows another append. The log deduplicates only a producer's last few appends, so
    /// the window is measured from the oldest unanswered one.
    fn has_room(&self, context: &Context<'_>) -> bool {
        let oldest = self.pending.front().map_or(self.next_number, |pending| pending.number);
        !self.is_stopped && self.next_number - oldest < context.swarm.window
    }

    /// Creates a random number of appends, within the window, and lengthens the next pause in proportion.
    fn create_appends(&mut self, context: &mut Context<'_>) {
        let swarm = context.swarm;
        let volley = context.rng.between(1, swarm.volley);
        let every = if !context.is_loaded {
            swarm.quiet_append_every
        } else if self.created_size < LOAD_SIZE_MAX / swarm.producer_count {
            swarm.append_every
        } else {
            PAUSE_BEYOND
        };
        let mut pause = Nanos(0);
        for _ in 0..volley {
            if self.has_room(context) {
                self.create_append(context);
                pause = pause.after(context.rng.about(every));
                self.append_at = context.now.after(pause);
            }
        }
    }

    fn create_append(&mut self, context: &mut Context<'_>) {
        let swarm = context.swarm;
        if context.rng.per_mille(swarm.epoch_per_mille) {
            // Forget the appends in flight, as a crashed producer would.
            context.marks.epochs += 1;
            self.begin_epoch();
        }
        let record_count = context.rng.between(1, swarm.record_count_max) as u32;
        let sequence = self.next_sequence;
        self.next_sequence += u64::from(record_count);
        let mut pending = self.new_append(sequence, record_count, 0, context);
        pending.number = self.next_number;
        self.next_number += 1;
        self.created_size += pending.payload.len();
        self.pending.push_back(pending);
    }

    fn begin_epoch(&mut self) {
        self.epoch += 1;
        self.next_number = 0;
        self.next_sequence = 0;
        self.pending.clear();
    }

    fn new_append(
        &self,
        sequence: u64,
        record_count: u32,
        version: u32,
        context: &mut Context<'_>,
    ) -> Pending {
        // Reserve space for the largest records and their headers.
        let size_max = RECORD_SIZE_MIN as u64 + context.swarm.record_size_max;
        let mut payload = Vec::with_capacity(record_count as usize * (size_max as usize + 8));
        let mut record = Vec::with_capacity(size_max as usize);
        for number in sequence..sequence + u64::from(record_count) {
            let size = context.rng.below(context.swarm.record_size_max + 1) as usize;
            let size = RECORD_SIZE_MIN + size;
            put_record(&mut record, self.identity(), version, number, size);
            write_record(&mut payload, &record);
        }
        context.history.on_append(self.identity(), sequence, record_count, version);
        Pending {
            number: 0,
            sequence,
            version,
            record_count,
            sum: crc32c(&payload),
            token: context.history.token_of(self.id),
            payload,
            request: None,
            sent_at: Nanos(0),
            try_count: 0,
            is_absent: true,
        }
    }

    fn send_all(&mut self, connection: &mut Connection, context: &mut Context<'_>) {
        let (group, producer, epoch) = (self.group.0, self.id, self.epoch);
        for pending in self.pending.iter_mut().filter(|pending| pending.request.is_none()) {
            let Pending { sequence, record_count, sum, .. } = *pending;
            let body = |request| Append {
                request,
                producer,
                sequence,
                offset_min: 0,
                group,
                record_count,
                epoch,
            };
            pending.request =
                Some(connection.send_append(body, pending.token, sum, &pending.payload));
            connection.note(context, || {
                format!("sends append {sequence} of {record_count} records to log {group}")
            });
            pending.sent_at = context.now;
            context.marks.retries += u64::from(pending.try_count > 0);
            pending.try_count += 1;
        }
    }

    pub(crate) fn on_reply(
        &mut self,
        reply: &ArchivedAppendReply,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let request = reply.request.to_native();
        let found = self.pending.iter().position(|pending| pending.request == Some(request));
        let Some(at) = found else {
            return self.on_duplicate_reply(reply, context);
        };
        match Outcome::from_code(reply.outcome).expect("a known outcome") {
            Outcome::Committed => {
                let (sequence, offset) = (self.pending[at].sequence, reply.offset.to_native());
                connection.note(context, || format!("append {sequence} is committed at {offset}"));
                self.on_committed(at, offset, context);
            }
            Outcome::Unknown => {
                let sequence = self.pending[at].sequence;
                connection.note(context, || format!("append {sequence} is unknown"));
                context.marks.unknown += 1;
                self.pending[at].request = None;
                self.pending[at].is_absent = false;
                self.back_off(connection, reply.leader.to_native(), context);
            }
            Outcome::NotCommitted => self.on_refused(at, reply, connection, context),
        }
    }

    /// Checks a further reply to an acknowledged append, caused by a duplicated frame. A committed append
    /// must keep its offset.
    fn on_duplicate_reply(&mut self, reply: &ArchivedAppendReply, context: &mut Context<'_>) {
        let request = reply.request.to_native();
        let mut acked = self.acked.iter().rev();
        let acked = acked.find(|(of, _, _)| *of == request);
        let Some((_, identity, sequence)) = acked.copied() else {
            return;
        };
        if Outcome::from_code(reply.outcome) == Some(Outcome::Committed) {
            let offset = reply.offset.to_native();
            let committed = context.oracle.committed(self.position);
            let history = &mut context.history;
            let again = history.on_acked(self.position, identity, sequence, offset, committed);
            assert!(again, "a duplicate acknowledgement has no original");
            context.marks.acked_twice += 1;
        }
    }

    fn on_committed(&mut self, at: usize, offset: u64, context: &mut Context<'_>) {
        self.failure_count = 0;
        let pending = self.pending.remove(at).expect("found above");
        if self.acked.len() == ACKED_COUNT_MAX {
            self.acked.pop_front();
        }
        let request = pending.request.expect("it was found by its request id");
        self.acked.push_back((request, self.identity(), pending.sequence));
        let committed = context.oracle.committed(self.position);
        let identity = self.identity();
        let sequence = pending.sequence;
        let again = context.history.on_acked(self.position, identity, sequence, offset, committed);
        assert!(!again, "a pending append was already acknowledged");
        context.marks.acked += 1;
        self.fresh_acked |= sequence >= self.fresh_from;
    }

    fn on_refused(
        &mut self,
        at: usize,
        reply: &ArchivedAppendReply,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        // A higher token ends an epoch as a higher epoch does.
        let reason = match Reason::from_code(reply.reason) {
            Some(Reason::StaleToken) => NotCommittedReason::Fenced,
            _ => NotCommittedReason::from_code(reply.reason).expect("a known reason"),
        };
        context.marks.refused += 1;
        let sequence = self.pending[at].sequence;
        connection.note(context, || format!("append {sequence} is refused: {reason}"));
        self.pending[at].request = None;
        let leader = reply.leader.to_native();
        match reason {
            NotCommittedReason::NotLeader | NotCommittedReason::Stopping => {
                self.maybe_replace(at, context);
                // This node will refuse the other appends in flight too.
                connection.redirect(leader);
                self.back_off(connection, 0, context);
            }
            // The node detected corruption in transit.
            NotCommittedReason::Malformed if context.marks.corrupted > 0 => {
                context.marks.corruptions_refused += 1;
                self.back_off(connection, 0, context);
            }
            NotCommittedReason::Overloaded
            | NotCommittedReason::DiskFull
            | NotCommittedReason::Transferring => {
                context.marks.overloaded += u64::from(reason == NotCommittedReason::Overloaded);
                self.maybe_replace(at, context);
                let wait = Nanos::from_micros(u64::from(reply.retry_after_us.to_native()));
                self.resend_at = context.now.after(wait);
            }
            NotCommittedReason::SequenceGap => {
                // An earlier append was refused or lost, or this leader is stale.
                self.back_off(connection, 0, context);
                if at == 0 && self.failure_count > 3 {
                    connection.redirect(0);
                }
            }
            // The node has yet to learn of a new log.
            NotCommittedReason::UnknownLog
                if self.position >= context.swarm.group_count as usize =>
            {
                connection.redirect(0);
                self.back_off(connection, 0, context);
            }
            NotCommittedReason::Fenced => {
                context.history.on_stale(self.identity(), sequence);
                self.begin_epoch();
                self.fresh_from = 0;
            }
            reason => {
                panic!("{:?} {} is refused: {reason}", self.identity(), self.pending[at].sequence)
            }
        }
    }

    /// May replace an append that no replica can have by different records with the same sequence number.
    fn maybe_replace(&mut self, at: usize, context: &mut Context<'_>) {
        let Pending { sequence, record_count, version, is_absent, .. } = self.pending[at];
        let is_safe = is_absent && !context.swarm.client_faults;
        if is_safe && context.rng.per_mille(context.swarm.replace_per_mille) {
            context.marks.replaced += 1;
            let mut pending = self.new_append(sequence, record_count, version + 1, context);
            pending.number = self.pending[at].number;
            pending.try_count = self.pending[at].try_count;
            self.pending[at] = pending;
        }
    }

    fn back_off(&mut self, connection: &mut Connection, leader: u64, context: &mut Context<'_>) {
        self.failure_count += 1;
        if leader != 0 {
            connection.redirect(leader);
        }
        let pause = context.rng.spread(Nanos::from_micros(200), Nanos::from_millis(3));
        self.resend_at = context.now.after(pause);
    }
}

#[cfg(test)]
mod tests;
