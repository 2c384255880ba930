//! The caller's side of flow control between nodes: limits a connection's unconfirmed bytes.
//!
//! Bytes that have left the node cannot be overtaken. They delay other logs on their connection, and heartbeats too
//! if the link has one queue for all connections. The window is therefore about what the link delivers in one round
//! trip plus [`QUEUE_TIME`], as the callee's [receipts](super::receipt) show it.
//!
//! A *round* lasts from a send until a receipt confirms that send. A quick round lets the window grow to at most twice
//! what the round has delivered. A round is *late* if its bytes keep arriving for `QUEUE_TIME` beyond the round trip, and
//! their rate then sets the window. Bytes that arrive all at once after a stall of either node shrink nothing.
//!
//! The round trip is the shortest round. Rounds are also late if the route has become longer, or if other traffic fills
//! its queue. While rounds are late, one of them therefore measures the round trip afresh, with the smallest window.

use super::receipt::{STEP_MAX, STEP_MIN};
use super::v2::Receipt;
use crate::id::Nanos;

/// A whole window can leave at once, and so cause a gap between heartbeats. Election timeouts adapt to gaps of this length.
const QUEUE_TIME: Nanos = Nanos::from_millis(100);

/// Receipts that are closer together than this give no rate.
const FLOW_TIME_MIN: Nanos = Nanos(QUEUE_TIME.0 / 2);

/// Connections in one queue take each other's bytes for distance. This limit keeps their delay at a third of the
/// longest election timeout.
const ROUND_TRIP_MAX: Nanos = Nanos::from_millis(900);

/// A measured round trip counts for the time of this many rounds. A fresh measurement costs about two.
const ROUND_TRIP_LIFE: u64 = 50;

/// Each round adds this, so that connections in one queue converge to equal windows.
const INCREASE: u64 = 4 << 10;

/// About TCP's initial window. A handshake with its padding fits.
const INITIAL_SIZE: u64 = 16 << 10;

/// A window that is not used falls to [`INITIAL_SIZE`] in this time, because the link may have become slower. It falls
/// evenly, so that a steady load renews it before it is too small.
const DECAY_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug)]
struct Round {
    began_at: Nanos,
    /// The bytes that were confirmed at its start, and those that were sent.
    confirmed_size: u64,
    sent_size: u64,
    /// The first and the last receipt that did not end it.
    flow: Option<(Mark, Mark)>,
}

/// A receipt's arrival, and the bytes that it has confirmed.
#[derive(Clone, Copy, Debug)]
struct Mark {
    at: Nanos,
    size: u64,
}

/// The send window of one connection. Sizes count from its first byte.
#[derive(Debug)]
pub struct Window {
    /// Invariant: `confirmed_size <= sent_size`.
    sent_size: u64,
    confirmed_size: u64,
    /// The step that the last receipt has announced.
    step: u64,
    /// The window at `measured_at`.
    measured_size: u64,
    measured_at: Nanos,
    round: Option<Round>,
    /// The shortest round since the last fresh measurement, and when it ended.
    round_trip: Nanos,
    round_trip_at: Nanos,
    /// The current or next round is a fresh measurement.
    is_draining: bool,
    /// The wait for a receipt, while bytes are unconfirmed.
    waited: Nanos,
}

/// A receipt that does not fit what was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidReceipt;

impl Window {
    #[must_use]
    pub fn new(now: Nanos) -> Self {
        Self {
            sent_size: 0,
            confirmed_size: 0,
            step: STEP_MIN,
            measured_size: INITIAL_SIZE,
            measured_at: now,
            round: None,
            round_trip: ROUND_TRIP_MAX,
            round_trip_at: now,
            is_draining: false,
            waited: Nanos(0),
        }
    }

    #[inline]
    fn size(&self, now: Nanos) -> u64 {
        let size_min = 2 * self.step + INCREASE;
        if self.is_draining {
            return size_min;
        }
        let unused_ms = now.since(self.measured_at).0 / Nanos::from_millis(1).0;
        let decayed = self.measured_size * DECAY_MS.saturating_sub(unused_ms) / DECAY_MS;
        decayed.max(self.measured_size.min(INITIAL_SIZE)).max(size_min)
    }

    /// The bytes that may be sent now. Without room, a receipt is sure to follow once the sent bytes arrive.
    #[inline]
    #[must_use]
    pub fn room(&self, now: Nanos) -> u64 {
        self.size(now).saturating_sub(self.sent_size - self.confirmed_size)
    }

    /// Call it before bytes leave, so that their receipt cannot come first. A send may exceed the room.
    #[inline]
    pub fn on_send(&mut self, now: Nanos, size: usize) {
        self.sent_size += size as u64;
        if size > 0 && self.round.is_none() {
            self.round = Some(Round {
                began_at: now,
                confirmed_size: self.confirmed_size,
                sent_size: self.sent_size,
                flow: None,
            });
        }
    }

    /// # Errors
    /// If the receipt goes back, confirms bytes that were not sent, or has a step outside the limits.
    pub fn on_receipt(&mut self, now: Nanos, receipt: Receipt) -> Result<(), InvalidReceipt> {
        if !(self.confirmed_size..=self.sent_size).contains(&receipt.size)
            || !(STEP_MIN..=STEP_MAX).contains(&receipt.step)
        {
            return Err(InvalidReceipt);
        }
        self.confirmed_size = receipt.size;
        self.step = receipt.step;
        self.waited = Nanos(0);
        self.advance_round(now);
        assert!(self.size(now) > self.step, "a full window is confirmed without a timer");
        Ok(())
    }

    fn advance_round(&mut self, now: Nanos) {
        let Some(mut round) = self.round.take() else {
            return;
        };
        assert!(round.sent_size <= self.sent_size, "a round covers only sent bytes");
        let age = now.since(round.began_at);
        if self.confirmed_size >= round.sent_size {
            if self.is_draining || age <= self.round_trip {
                self.round_trip = age.min(ROUND_TRIP_MAX);
                self.round_trip_at = now;
            }
            self.is_draining = false;
            // A small round on a link that is not full is no reason to shrink.
            let size = self.size_for(&round);
            if size >= self.size(now) {
                self.set_size(now, size);
            }
            return;
        }
        let last = Mark { at: now, size: self.confirmed_size };
        round.flow = Some((round.flow.map_or(last, |(first, _)| first), last));
        if self.is_draining || self.queued_for(&round) <= QUEUE_TIME {
            self.round = Some(round);
            return;
        }
        self.set_size(now, self.size_for(&round));
        self.is_draining = now.since(self.round_trip_at).0 > ROUND_TRIP_LIFE * self.target().0;
    }

    /// The time that a round should take on a full link.
    fn target(&self) -> Nanos {
        self.round_trip.after(QUEUE_TIME)
    }

    /// How long a round's bytes were seen to arrive beyond the round trip.
    fn queued_for(&self, round: &Round) -> Nanos {
        let due_at = round.began_at.after(self.round_trip);
        round.flow.map_or(Nanos(0), |(first, last)| last.at.since(first.at.max(due_at)))
    }

    /// The window that a round's delivery calls for.
    fn size_for(&self, round: &Round) -> u64 {
        let doubled_size = 2 * (self.confirmed_size - round.confirmed_size);
        let is_measurable = |(first, last): &(Mark, Mark)| last.at.since(first.at) > FLOW_TIME_MIN;
        let Some((first, last)) = round.flow.filter(is_measurable) else {
            return doubled_size + INCREASE;
        };
        let scaled = u128::from(last.size - first.size) * u128::from(self.target().0);
        let mut size = (scaled / u128::from(last.at.since(first.at).0)) as u64;
        // Without a queue, the rate may only reflect the window.
        if self.queued_for(round) <= FLOW_TIME_MIN {
            size += size / 4;
        }
        size.min(doubled_size) + INCREASE
    }

    fn set_size(&mut self, now: Nanos, size: u64) {
        self.measured_size = size;
        self.measured_at = now;
    }

    /// The caller has listened for this long. Its own stalls must not count, because a receipt may be unread.
    pub fn on_listened(&mut self, span: Nanos) {
        if self.confirmed_size < self.sent_size {
            self.waited = self.waited.after(span);
        }
    }

    /// How long unconfirmed bytes have waited for a receipt.
    #[must_use]
    pub fn waited(&self) -> Nanos {
        self.waited
    }
}

#[cfg(test)]
mod tests;
