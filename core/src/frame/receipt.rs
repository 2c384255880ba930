//! Receipts for the bytes of a connection between nodes: the callee's [`Receipts`], and the caller's [`SentBytes`].
//!
//! TCP acknowledges only that the next hop has the bytes, and that hop may be a proxy. A *receipt* shows that the
//! peer itself has them. Each receipt announces a *step*: the next one follows as soon as so many more bytes have
//! arrived.
//!
//! Receipts never hold back a send, because TCP controls congestion. Their step tells the caller the link's rate, and
//! so how few [unsent bytes](SentBytes::unsent_size_max) keep the link busy.

use super::extension::Receipt;
use crate::id::Nanos;

/// A step is what arrives in this time, so that a busy connection gets about 50 receipts a second.
const STEP_TIME: Nanos = Nanos::from_millis(20);

const STEP_MIN: u64 = 2 << 10;
const STEP_MAX: u64 = 1 << 20;

/// A connection may always have this many unsent bytes.
const UNSENT_SIZE_MIN: u64 = 32 << 10;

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

/// What the caller has sent on one connection, and what the callee has confirmed. Sizes count from the first byte.
#[derive(Debug, Default)]
pub struct SentBytes {
    /// Invariant: `last.size <= sent_size`.
    sent_size: u64,
    last: Receipt,
    /// The wait for a receipt, while bytes are unconfirmed.
    waited: Nanos,
}

/// A receipt that does not fit what was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidReceipt;

impl SentBytes {
    /// Call it before bytes leave, so that their receipt cannot come first.
    #[inline]
    pub fn on_send(&mut self, size: usize) {
        self.sent_size += size as u64;
    }

    /// # Errors
    /// If the receipt goes back, confirms bytes that were not sent, or has a step outside the limits.
    pub fn on_receipt(&mut self, receipt: Receipt) -> Result<(), InvalidReceipt> {
        if !(self.last.size..=self.sent_size).contains(&receipt.size)
            || !(STEP_MIN..=STEP_MAX).contains(&receipt.step)
        {
            return Err(InvalidReceipt);
        }
        self.last = receipt;
        self.waited = Nanos(0);
        Ok(())
    }

    /// The limit for the bytes that wait in the socket, and for those that wait for the socket. No other log can overtake
    /// either. It is what the link has lately delivered in 40 to 80 ms: a power of two, so that it seldom changes.
    #[inline]
    #[must_use]
    pub fn unsent_size_max(&self) -> u64 {
        (2 * self.last.step).next_power_of_two().max(UNSENT_SIZE_MIN)
    }

    /// The caller has listened for this long. Its own stalls must not count, because a receipt may be unread.
    pub fn on_listened(&mut self, span: Nanos) {
        assert!(self.last.size <= self.sent_size, "only sent bytes are confirmed");
        if self.last.size < self.sent_size {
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
    fn the_limit_for_unsent_bytes_follows_the_rate_of_the_link() {
        assert_eq!(SentBytes::default().unsent_size_max(), UNSENT_SIZE_MIN);
        for (bytes_per_ms, limit) in [(100, 32 << 10), (10_000, 512 << 10), (1_000_000, 2 << 20)] {
            let (mut sent, mut receipts) = (SentBytes::default(), Receipts::new(MS(0)));
            for millis in 1..500 {
                sent.on_send(bytes_per_ms as usize);
                if let Some(receipt) = receive(&mut receipts, MS(millis), bytes_per_ms) {
                    sent.on_receipt(receipt).unwrap();
                }
            }
            assert_eq!(sent.unsent_size_max(), limit, "{bytes_per_ms} bytes per ms");
        }
    }

    #[test]
    fn a_receipt_must_fit_what_was_sent() {
        let mut sent = SentBytes::default();
        sent.on_send(10);
        assert_eq!(sent.on_receipt(Receipt { size: 5, step: STEP_MIN }), Ok(()));
        for (size, step) in [(4, STEP_MIN), (11, STEP_MIN), (5, STEP_MIN - 1), (5, STEP_MAX + 1)] {
            assert_eq!(sent.on_receipt(Receipt { size, step }), Err(InvalidReceipt));
        }
        assert_eq!(sent.on_receipt(Receipt { size: 10, step: STEP_MAX }), Ok(()));
    }

    #[test]
    fn only_unconfirmed_bytes_wait_and_each_receipt_ends_the_wait() {
        let mut sent = SentBytes::default();
        sent.on_listened(MS(1));
        sent.on_send(10);
        sent.on_listened(MS(2));
        sent.on_listened(MS(4));
        assert_eq!(sent.waited(), MS(6));
        for (size, waited) in [(5, MS(8)), (10, MS(0))] {
            sent.on_receipt(Receipt { size, step: STEP_MIN }).unwrap();
            sent.on_listened(MS(8));
            assert_eq!(sent.waited(), waited);
        }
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
