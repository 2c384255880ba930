//! Slows producers to the rate that a majority's segment writes allow, by delaying acknowledgements.
//!
//! Every client has a window, so this slows it without a retry. The logs share the rate by self-clocked fair
//! queueing: a log that uses less than an equal share hardly waits. If the windows are too large for delays
//! alone, appends beyond an equal share are refused.

use std::collections::VecDeque;

use super::retries::Ack;
use super::{Requests, RequestsState};
use crate::id::{ConnectionId, Nanos, Term};
use crate::shard::common::{Cause, Commit, Slot, SlotQueue, time_for};
use crate::shard::replicas::is_busy;
use crate::topology::CATALOG;

/// Unused rate is saved for this long, so that a burst below the rate is not delayed.
const BURST: Nanos = Nanos::from_millis(50);
/// Bounds of the time until the next check. The upper one keeps the rate up to date.
const WAIT_MIN: Nanos = Nanos::from_millis(1);
const WAIT_MAX: Nanos = Nanos::from_millis(20);

/// Busy logs may queue this much for the journal's disk, or what that writes in a quarter of a second.
const UNWRITTEN_SIZE_MAX: u64 = 16 << 20;

/// An append waits its turn for this many of its bytes, and its log's next one for the rest. Otherwise a producer
/// of large batches would hear nothing for long.
const QUANTUM: u32 = 16 << 10;

#[derive(Clone, Copy, Debug)]
struct Delayed {
    ack: Ack,
    /// `None` for a fragment of a large append, which delays the request for the next one.
    commit: Option<(Term, Commit)>,
    since: Nanos,
}

/// One log's committed appends that are not acknowledged yet.
#[derive(Debug, Default)]
pub(super) struct DelayedAcks {
    list: VecDeque<Delayed>,
    size: u64,
    /// The value of `Throttle::served` at which its released appends have had their turn.
    served: u64,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The logs with delayed appends, by the value of `served` at which the first is due.
    order: SlotQueue,
    /// The bytes that a log would have had acknowledged, if it had always been waiting.
    served: u64,
    /// The bytes of all delayed appends.
    size: u64,
    /// When the released bytes are paid for.
    paid_at: Nanos,
    cause: Option<Cause>,
    pub(super) due: Option<Nanos>,
}

impl DelayedAcks {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }
}

impl Throttle {
    fn schedule(&mut self, slot: Slot, log: &mut DelayedAcks) {
        // A log keeps a little of the share that it has not used, so a quiet one goes ahead of all busy ones.
        log.served = log.served.max(self.served.saturating_sub(QUANTUM.into()));
        let due = log.list.front().map(|it| log.served + u64::from(it.ack.size.min(QUANTUM)));
        self.order.set(slot, due.unwrap_or(SlotQueue::NEVER));
    }

    /// Drops the acknowledgements for a connection, or with `None` for all.
    pub(super) fn forget(
        &mut self,
        slot: Slot,
        log: &mut DelayedAcks,
        connection: Option<ConnectionId>,
    ) {
        log.list.retain(|it| connection.is_some_and(|closed| it.ack.connection != closed));
        let size = log.list.iter().map(|it| u64::from(it.ack.size)).sum();
        if size < log.size {
            self.size -= std::mem::replace(&mut log.size, size) - size;
            self.schedule(slot, log);
        }
    }
}

impl RequestsState {
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.throttle.due
    }
}

impl Requests<'_> {
    /// Acknowledges a committed append, now or when the rate allows.
    #[inline]
    pub(super) fn acknowledge_in_turn(&mut self, slot: Slot, ack: Ack, term: Term) {
        if !self.delay(slot, ack, Some(term)) {
            self.reply_committed(ack, term);
        }
    }

    /// Queues a request's bytes for the rate, and returns true, if there is a limit.
    #[inline]
    pub(super) fn delay(&mut self, slot: Slot, ack: Ack, term: Option<Term>) -> bool {
        let (group, log) = (&self.replicas.groups[slot], &mut self.requests.logs[slot].delayed);
        let is_limited = self.replicas.intake.is_limited()
            && group.id() != CATALOG
            && self.replicas.append_limit(group).is_some();
        if ack.size == 0 || !is_limited && log.is_empty() {
            return false;
        }
        let (throttle, since) = (&mut self.requests.throttle, self.cx.now);
        if throttle.size == 0 {
            throttle.paid_at = throttle.paid_at.max(since.since(BURST));
        }
        let commit = term.map(|it| (it, self.cx.stages.on_committed(since, ack.arrival)));
        log.list.push_back(Delayed { ack, commit, since });
        log.size += u64::from(ack.size);
        throttle.size += u64::from(ack.size);
        if log.list.len() == 1 {
            throttle.schedule(slot, log);
        }
        true
    }

    /// Sends the acknowledgements that are due.
    pub(crate) fn release_acks(&mut self) {
        let now = self.cx.now;
        self.requests.throttle.due = None;
        while let Some((served, slot)) = self.requests.throttle.order.first() {
            let limit = self.replicas.append_limit(&self.replicas.groups[slot]);
            let throttle = &mut self.requests.throttle;
            if let Some((rate, cause)) = limit.filter(|_| !self.requests.is_stopping) {
                let size = self.requests.logs[slot].delayed.list[0].ack.size;
                // If the rate has collapsed, what is already committed must not run into the clients' timeouts.
                let cost = time_for(size.into(), rate.max(throttle.size / 2));
                let due = throttle.paid_at.after(cost);
                if now < due {
                    (throttle.cause, throttle.due) =
                        (Some(cause), Some(due.clamp(now.after(WAIT_MIN), now.after(WAIT_MAX))));
                    return;
                }
                throttle.paid_at = due;
            }
            throttle.served = throttle.served.max(served);
            self.release_first(slot);
            self.continue_upload(slot);
        }
        self.requests.throttle.cause = None;
    }

    /// Sends a log's oldest delayed acknowledgement, and returns whether it had one.
    pub(super) fn release_first(&mut self, slot: Slot) -> bool {
        let (throttle, log) = (&mut self.requests.throttle, &mut self.requests.logs[slot].delayed);
        let Some(Delayed { ack, commit, since }) = log.list.pop_front() else {
            return false;
        };
        log.served += u64::from(ack.size);
        log.size -= u64::from(ack.size);
        throttle.size -= u64::from(ack.size);
        throttle.schedule(slot, log);
        if let Some(cause) = throttle.cause.filter(|_| since < self.cx.now) {
            self.cx.backpressure.add(cause, since, self.cx.now);
        }
        if let Some((term, commit)) = commit {
            self.send_committed(&ack, term, &commit);
        }
        true
    }

    /// Whether a log's new block must wait, so that quiet logs find room in the journal and no long queue for it.
    pub(super) fn must_spare_journal(&self, slot: Slot, size: u32) -> bool {
        let (group, journal, shape) =
            (&self.replicas.groups[slot], &self.replicas.journal, &self.cx.shape);
        let unwritten = journal.last_lsn().0.saturating_sub(journal.durable().0);
        unwritten > UNWRITTEN_SIZE_MAX
            && unwritten > self.cx.pace.journal_rate() / 4
            && is_busy(group, group.raft().durable(), size, shape)
            || self.replicas.must_leave_room(group, size, 0, shape)
    }

    /// Why an append of `size` bytes must wait, if too much is delayed and its log would exceed an equal share.
    #[inline]
    pub(super) fn excess_cause(&self, slot: Slot, size: u32) -> Option<Cause> {
        let throttle = &self.requests.throttle;
        let (cause, group) = (throttle.cause?, &self.replicas.groups[slot]);
        let (rate, _) = self.replicas.append_limit(group)?;
        let size_max = rate.saturating_mul(2).min(self.cx.shape.ring.file_size / 8);
        let (log, total) =
            (&self.requests.logs[slot].delayed, throttle.size + self.replicas.sizes.uncommitted);
        let own = log.size + group.uncommitted_size();
        // One append may be larger than a share, and must not be refused for ever.
        let has_turn = own == 0 && log.served <= throttle.served;
        let is_excess = total > size_max << u32::from(has_turn)
            && (own + u64::from(size)) * throttle.order.len() as u64 > size_max;
        (is_excess && group.id() != CATALOG).then_some(cause)
    }
}
