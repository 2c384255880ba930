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
//! The round trip is the shortest round. But rounds are also late if the route has become longer or uneven, or if other
//! traffic fills its queue. A smaller window then only lowers the rate. A late round whose rate has fallen therefore
//! becomes the new round trip. That may include this connection's own queue, so an old round trip is measured afresh
//! with the smallest window.

use super::receipt::{STEP_MAX, STEP_MIN};
use super::v2::Receipt;
use crate::id::Nanos;

const SECOND: Nanos = Nanos::from_millis(1_000);

/// The round trip until the handshake has measured it: the longest election timeout.
const UNKNOWN: Nanos = Nanos::from_millis(3_000);

/// A whole window can leave at once, and so cause a gap between heartbeats. Election timeouts adapt to gaps of this length.
const QUEUE_TIME: Nanos = Nanos::from_millis(100);

/// Receipts that are closer together than this give no rate.
const FLOW_TIME_MIN: Nanos = Nanos(QUEUE_TIME.0 / 2);

/// Connections in one queue take each other's bytes for distance. This limit keeps their delay at about half the
/// longest election timeout.
const ROUND_TRIP_MAX: Nanos = Nanos::from_millis(900);

/// A longer round may have waited behind other connections. If all then doubled their windows, the link could count as down.
const QUICK_TIME: Nanos = Nanos::from_millis(500);

/// While rounds are late, the round trip is measured this often. The link is then idle for about two round trips.
const ROUND_TRIP_LIFE: Nanos = Nanos::from_millis(20_000);

/// Each round adds this, so that connections in one queue converge to equal windows.
const INCREASE: u64 = 4 << 10;

/// About TCP's initial window. A handshake with its padding fits.
const INITIAL_SIZE: u64 = 16 << 10;

/// A window that is not used falls to [`INITIAL_SIZE`] in this time, because the link may have become slower. It falls
/// evenly, so that a steady load renews it before it is too small.
const DECAY_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug)]
struct Round {
    began_at: Nanos,
    /// The bytes that were confirmed at its start, and those that were sent.
    confirmed_size: u64,
    sent_size: u64,
    /// The first and the last receipt that did not end it.
    flow: Option<(Mark, Mark)>,
}

impl Round {
    /// The bytes per second between its receipts, if they are far enough apart.
    fn rate(&self) -> Option<u64> {
        let (first, last) = self.flow?;
        let span = last.at.since(first.at);
        let scaled = u128::from(last.size - first.size) * u128::from(SECOND.0);
        (span > FLOW_TIME_MIN).then(|| (scaled / u128::from(span.0)) as u64)
    }
}

/// What the current or next round is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// It sets the window.
    Steady,
    /// The rate has fallen. The round's whole time becomes the round trip.
    Stretching,
    /// The round has the smallest window, and its time becomes the round trip.
    Draining,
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
    phase: Phase,
    /// The shortest round so far. The round trip of a far link is not limited by [`ROUND_TRIP_MAX`].
    distance: Nanos,
    round_trip: Nanos,
    /// When the round trip was last measured with the smallest window.
    drained_at: Nanos,
    /// The highest rate since the round trip was last stretched, in bytes per second.
    best_rate: u64,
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
            distance: UNKNOWN,
            round_trip: UNKNOWN,
            drained_at: now,
            phase: Phase::Steady,
            best_rate: 0,
            waited: Nanos(0),
        }
    }

    #[inline]
    fn size(&self, now: Nanos) -> u64 {
        let size_min = 2 * self.step + INCREASE;
        if self.phase == Phase::Draining {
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
        if self.confirmed_size >= round.sent_size {
            return self.on_complete(now, &round);
        }
        let last = Mark { at: now, size: self.confirmed_size };
        round.flow = Some((round.flow.map_or(last, |(first, _)| first), last));
        self.round = Some(round);
        if self.phase == Phase::Steady && self.queued_for(&round) > QUEUE_TIME {
            self.on_late(now, &round);
        }
    }

    fn on_complete(&mut self, now: Nanos, round: &Round) {
        let age = now.since(round.began_at);
        self.distance = self.distance.min(age);
        let age = age.min(ROUND_TRIP_MAX.max(self.distance));
        match std::mem::replace(&mut self.phase, Phase::Steady) {
            Phase::Steady => {
                self.round_trip = self.round_trip.min(age);
                self.best_rate = self.best_rate.max(round.rate().unwrap_or(0));
                // A small round on a link that is not full is no reason to shrink.
                let size = self.size_for(now, round);
                if size >= self.size(now) {
                    self.set_size(now, size);
                }
            }
            Phase::Stretching => {
                self.round_trip = age;
                self.best_rate = round.rate().expect("a late round has a rate");
            }
            Phase::Draining => {
                self.round_trip = age;
                self.drained_at = now;
                self.set_size(now, self.measured_size.min(self.size_at(self.best_rate) + INCREASE));
            }
        }
    }

    fn on_late(&mut self, now: Nanos, round: &Round) {
        let rate = round.rate().expect("a late round has a rate");
        if rate < self.best_rate - self.best_rate / 5 {
            self.phase = Phase::Stretching;
            return;
        }
        self.round = None;
        self.best_rate = self.best_rate.max(rate);
        self.set_size(now, self.size_for(now, round));
        if now.since(self.drained_at) > ROUND_TRIP_LIFE {
            self.phase = Phase::Draining;
        }
    }

    /// What this rate delivers in the time that a round should take on a full link.
    fn size_at(&self, rate: u64) -> u64 {
        let target = self.round_trip.after(QUEUE_TIME);
        (u128::from(rate) * u128::from(target.0) / u128::from(SECOND.0)) as u64
    }

    /// How long a round's bytes were seen to arrive beyond the round trip.
    fn queued_for(&self, round: &Round) -> Nanos {
        let due_at = round.began_at.after(self.round_trip);
        round.flow.map_or(Nanos(0), |(first, last)| last.at.since(first.at.max(due_at)))
    }

    /// The window that a round's delivery calls for.
    fn size_for(&self, now: Nanos, round: &Round) -> u64 {
        let delivered_size = self.confirmed_size - round.confirmed_size;
        let is_quick =
            now.since(round.began_at) <= self.round_trip.after(QUEUE_TIME).max(QUICK_TIME);
        let size_max = delivered_size + if is_quick { delivered_size } else { delivered_size / 4 };
        let Some(rate) = round.rate() else {
            return size_max + INCREASE;
        };
        let mut size = self.size_at(rate);
        // Without a queue, the rate may only reflect the window.
        if self.queued_for(round) <= FLOW_TIME_MIN {
            size += size / 4;
        }
        size.min(size_max) + INCREASE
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
