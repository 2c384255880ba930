//! The callee's side of flow control between nodes: counts a connection's bytes, and confirms them.
//!
//! TCP acknowledges only that the next hop has the bytes, and that hop may be a proxy. A *receipt* shows that the
//! peer itself has them. Each receipt announces a *step*: the next one follows as soon as so many more bytes have
//! arrived. The caller's [window](super::window) always exceeds the step, so the caller never waits for a timer.

use super::v2::Receipt;
use crate::id::Nanos;

/// A step is what arrives in this time, so that a busy connection gets about 50 receipts a second.
const STEP_TIME: Nanos = Nanos::from_millis(20);

pub(super) const STEP_MIN: u64 = 2 << 10;
pub(super) const STEP_MAX: u64 = 1 << 20;

/// Less than a step is confirmed after this time.
const DELAY: Nanos = Nanos::from_millis(1_000);

/// What has arrived on one connection, counted from its first byte. TLS is not counted.
#[derive(Debug)]
pub struct Receipts {
    received_size: u64,
    last: Receipt,
    last_at: Nanos,
    /// When the first bytes after the last receipt arrived.
    unconfirmed_since: Option<Nanos>,
}

impl Receipts {
    /// The first receipt is due with the first bytes. It tells the caller to expect more.
    #[must_use]
    pub fn new(now: Nanos) -> Self {
        let last = Receipt { size: 0, step: 0 };
        Self { received_size: 0, last, last_at: now, unconfirmed_since: None }
    }

    #[inline]
    pub fn on_received(&mut self, now: Nanos, size: usize) {
        if size > 0 {
            self.received_size += size as u64;
            self.unconfirmed_since.get_or_insert(now);
        }
    }

    /// The receipt that is due, which counts as sent. Call it after bytes have arrived, and a few times a second.
    #[inline]
    pub fn take_due(&mut self, now: Nanos) -> Option<Receipt> {
        let waited = now.since(self.unconfirmed_since?);
        let size = self.received_size - self.last.size;
        assert!(size > 0, "a receipt confirms new bytes");
        if size < self.last.step && waited < DELAY {
            return None;
        }
        // A burst says little about the rate, so the step at most doubles.
        let span = now.since(self.last_at).0.max(STEP_TIME.0 / 2);
        let step = (size.saturating_mul(STEP_TIME.0) / span).clamp(STEP_MIN, STEP_MAX);
        self.last = Receipt { size: self.received_size, step };
        self.last_at = now;
        self.unconfirmed_since = None;
        Some(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Nanos = Nanos::from_millis;

    fn receive(receipts: &mut Receipts, now: Nanos, size: u64) -> Option<Receipt> {
        receipts.on_received(now, size as usize);
        receipts.take_due(now)
    }

    #[test]
    fn the_first_bytes_and_each_whole_step_are_confirmed_at_once() {
        let mut receipts = Receipts::new(MS(0));
        assert_eq!(receive(&mut receipts, MS(0), 0), None);
        assert_eq!(receive(&mut receipts, MS(0), 100), Some(Receipt { size: 100, step: STEP_MIN }));
        assert_eq!(receive(&mut receipts, MS(0), STEP_MIN - 1), None);
        let second = Receipt { size: 100 + STEP_MIN, step: 2 * STEP_MIN };
        assert_eq!(receive(&mut receipts, MS(0), 1), Some(second));
        assert_eq!(receive(&mut receipts, MS(0), STEP_MAX).map(|it| it.step), Some(STEP_MAX));
    }

    #[test]
    fn the_rest_is_confirmed_a_second_after_its_first_byte() {
        let mut receipts = Receipts::new(MS(0));
        receive(&mut receipts, MS(0), STEP_MAX);
        assert_eq!(receipts.take_due(MS(5_000)), None);
        assert_eq!(receive(&mut receipts, MS(5_000), 1), None);
        assert_eq!(receive(&mut receipts, MS(5_999), 1), None);
        let rest = Receipt { size: STEP_MAX + 2, step: STEP_MIN };
        assert_eq!(receipts.take_due(MS(6_000)), Some(rest));
        assert_eq!(receipts.take_due(MS(9_000)), None);
    }

    #[test]
    fn a_busy_connection_gets_about_fifty_receipts_a_second_at_any_rate() {
        for size in [100, 1_000, 4_000] {
            let mut receipts = Receipts::new(MS(0));
            let arrivals = (0..10_000).map(|it| Nanos::from_micros(100 * it));
            let count = arrivals.filter_map(|now| receive(&mut receipts, now, size)).count();
            assert!((45..60).contains(&count), "{count} receipts for pieces of {size} bytes");
        }
    }
}
