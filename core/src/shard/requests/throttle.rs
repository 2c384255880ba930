//! Slows producers to the rate that a majority's segment writes allow, by delaying acknowledgements.
//!
//! Every client has a window, so this slows it without a retry. The logs share the rate by self-clocked fair
//! queueing: a log that uses less than an equal share hardly waits. If the windows are too large for delays
//! alone, appends beyond an equal share are refused.

use std::collections::VecDeque;

use super::retries::Ack;
use super::{Requests, RequestsState};
use crate::id::{ConnectionId, Nanos, Term};
use crate::shard::common::{Cause, Slot, SlotQueue, time_for};
use crate::topology::CATALOG;

/// Unused rate is saved for this long, so that a burst below the rate is not delayed.
const BURST: Nanos = Nanos::from_millis(50);
/// Bounds of the time until the next check. The upper one keeps the rate up to date.
const WAIT_MIN: Nanos = Nanos::from_millis(1);
const WAIT_MAX: Nanos = Nanos::from_millis(20);

#[derive(Clone, Copy, Debug)]
struct Delayed {
    ack: Ack,
    term: Term,
    since: Nanos,
}

/// One log's committed appends that are not acknowledged yet.
#[derive(Debug, Default)]
pub(super) struct DelayedAcks {
    list: VecDeque<Delayed>,
    size: u64,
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
    fn schedule(&mut self, slot: Slot, log: &DelayedAcks) {
        let due = log
            .list
            .front()
            .map(|it| self.served + u64::from(it.ack.size));
        self.order.set(slot, due.unwrap_or(SlotQueue::NEVER));
    }

    /// Drops the acknowledgements for a connection, or with `None` for all.
    pub(super) fn forget(
        &mut self,
        slot: Slot,
        log: &mut DelayedAcks,
        connection: Option<ConnectionId>,
    ) {
        log.list
            .retain(|it| connection.is_some_and(|closed| it.ack.connection != closed));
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
        let (group, log) = (
            &self.replicas.groups[slot],
            &mut self.requests.logs[slot].delayed,
        );
        let is_limited = self.replicas.intake.is_limited()
            && group.id() != CATALOG
            && self.replicas.append_limit(group).is_some();
        if ack.size == 0 || !is_limited && log.is_empty() {
            return self.reply_committed(ack, term);
        }
        let (throttle, since) = (&mut self.requests.throttle, self.cx.now);
        if throttle.size == 0 {
            throttle.paid_at = throttle.paid_at.max(since.since(BURST));
        }
        log.list.push_back(Delayed { ack, term, since });
        log.size += u64::from(ack.size);
        throttle.size += u64::from(ack.size);
        if log.list.len() == 1 {
            throttle.schedule(slot, log);
        }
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
                    (throttle.cause, throttle.due) = (
                        Some(cause),
                        Some(due.clamp(now.after(WAIT_MIN), now.after(WAIT_MAX))),
                    );
                    return;
                }
                throttle.paid_at = due;
            }
            throttle.served = served;
            self.release_first(slot);
        }
        self.requests.throttle.cause = None;
    }

    /// Sends a log's oldest delayed acknowledgement, and returns whether it had one.
    pub(super) fn release_first(&mut self, slot: Slot) -> bool {
        let (throttle, log) = (
            &mut self.requests.throttle,
            &mut self.requests.logs[slot].delayed,
        );
        let Some(Delayed { ack, term, since }) = log.list.pop_front() else {
            return false;
        };
        log.size -= u64::from(ack.size);
        throttle.size -= u64::from(ack.size);
        throttle.schedule(slot, log);
        if let Some(cause) = throttle.cause.filter(|_| since < self.cx.now) {
            self.cx.backpressure.add(cause, since, self.cx.now);
        }
        self.reply_committed(ack, term);
        true
    }

    /// Why an append of `size` bytes must wait, if too much is delayed and its log would exceed an equal share.
    #[inline]
    pub(super) fn excess_cause(&self, slot: Slot, size: u32) -> Option<Cause> {
        let throttle = &self.requests.throttle;
        let (cause, group) = (throttle.cause?, &self.replicas.groups[slot]);
        let (rate, _) = self.replicas.append_limit(group)?;
        let size_max = rate.saturating_mul(2).min(self.cx.shape.ring.file_size / 8);
        let own =
            self.requests.logs[slot].delayed.size + group.uncommitted_size() + u64::from(size);
        let is_excess = throttle.size + self.replicas.sizes.uncommitted > size_max
            && own * throttle.order.len() as u64 > size_max;
        (is_excess && group.id() != CATALOG).then_some(cause)
    }
}
