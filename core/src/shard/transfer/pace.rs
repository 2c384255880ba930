//! How fast a shard sends old blocks to its peers.
//!
//! While the journal is in use, the rate adapts to the delay of its writes: additive increase,
//! multiplicative decrease. Moves also obey the operator's limit. Under both, the growth of a log that is
//! being copied earns extra bytes, so the copy ends however fast the log grows.

use crate::id::Nanos;
use crate::limits::{CATCH_UP_APPEND_PART, CATCH_UP_RATE_MAX, CATCH_UP_SIZE, CATCH_UP_WINDOW_SIZE};

/// The rate changes once per interval. After one without a journal write, it does not apply.
const INTERVAL: Nanos = Nanos::from_millis(100);

/// In bytes per second: the lowest rate, the highest at the start of a copy, and the gain per interval.
const RATE_MIN: u64 = 4 << 20;
const RATE_START: u64 = 16 << 20;
const RATE_STEP: u64 = 2 << 20;

/// Chunks shrink with the rate, so that the limits on queued requests and round trips hold at any rate.
const CHUNKS_PER_SECOND: u64 = CATCH_UP_RATE_MAX / CATCH_UP_SIZE as u64;
const CHUNK_SIZE_MIN: u64 = 32 << 10;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Bytes that were earned but not sent; negative for a debt. It counts billionths of a byte, because a
/// low rate pays less than a byte per turn.
#[derive(Clone, Copy, Debug, Default)]
struct Balance(i128);

impl Balance {
    fn add(&mut self, bytes: i128) {
        self.0 += bytes * NANOS_PER_SECOND;
    }

    /// Time pays a debt, but earns no surplus. Without a rate, the debt is cancelled.
    fn pay(&mut self, span: Nanos, rate: Option<u64>) {
        if self.0 < 0 {
            let paid = |rate| i128::from(span.0).saturating_mul(i128::from(rate));
            self.0 = rate.map_or(0, |rate| (self.0 + paid(rate)).min(0));
        }
    }

    fn time_to_pay(self, rate: u64) -> Nanos {
        Nanos(self.0.min(0).unsigned_abs().div_ceil(rate.into()) as u64)
    }

    fn surplus(self) -> u64 {
        (self.0.max(0) / NANOS_PER_SECOND) as u64
    }

    fn cap(&mut self) {
        self.0 = (self.0).min(i128::from(CATCH_UP_WINDOW_SIZE) * NANOS_PER_SECOND);
    }
}

#[derive(Debug)]
pub(super) struct Pace {
    /// When the balances were last paid.
    now: Nanos,
    busy_until: Nanos,
    rate: u64,
    balance: Balance,
    /// This shard's part of the operator's limit.
    move_rate: Option<u64>,
    move_balance: Balance,
    interval_end: Nanos,
    /// The slowest journal write of this interval.
    slowest: Option<Nanos>,
    /// An estimate of the median of `slowest` without copies.
    usual: Option<Nanos>,
}

impl Pace {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            now,
            busy_until: now,
            rate: RATE_START,
            balance: Balance::default(),
            move_rate: None,
            move_balance: Balance::default(),
            interval_end: now.after(INTERVAL),
            slowest: None,
            usual: None,
        }
    }

    pub(super) fn now(&self) -> Nanos {
        self.now
    }

    pub(super) fn on_journal_write(&mut self, now: Nanos, span: Nanos) {
        self.busy_until = now.after(INTERVAL);
        self.slowest = self.slowest.max(Some(span));
    }

    /// Pays the debts for the time since the last call.
    pub(super) fn advance(&mut self, now: Nanos, is_writing: bool, move_rate: Option<u64>) {
        let span = now.since(self.now);
        (self.now, self.move_rate) = (now, move_rate);
        if is_writing {
            self.busy_until = now.after(INTERVAL);
        }
        self.balance.pay(span, self.busy_rate());
        self.move_balance.pay(span, move_rate);
    }

    fn busy_rate(&self) -> Option<u64> {
        (self.now < self.busy_until).then_some(self.rate)
    }

    pub(super) fn is_interval_over(&self) -> bool {
        self.now >= self.interval_end
    }

    /// Adapts the rate, and drops the surplus that a whole interval could not use.
    pub(super) fn end_interval(&mut self, is_copying: bool) {
        self.interval_end = self.now.after(INTERVAL);
        if is_copying {
            self.balance.cap();
            self.move_balance.cap();
        } else {
            self.balance.0 = self.balance.0.min(0);
            self.move_balance.0 = self.move_balance.0.min(0);
            self.rate = self.rate.min(RATE_START);
        }
        let Some(slowest) = self.slowest.take() else {
            return;
        };
        let usual = self.usual.get_or_insert(slowest);
        if !is_copying {
            approach(usual, slowest, 8);
        } else if slowest.0 <= 2 * usual.0 {
            self.rate = (self.rate + RATE_STEP).min(CATCH_UP_RATE_MAX);
        } else if self.rate > RATE_MIN {
            self.rate = (self.rate / 2).max(RATE_MIN);
        } else {
            // A delay that persists at the lowest rate probably has another cause.
            approach(usual, slowest, 128);
        }
    }

    /// A log that is being copied has grown by `size` bytes.
    pub(super) fn earn(&mut self, size: u64, is_move: bool) {
        self.add(i128::from(size) * i128::from(CATCH_UP_APPEND_PART), is_move);
    }

    pub(super) fn spend(&mut self, size: usize, is_move: bool) {
        self.add(-(size as i128), is_move);
    }

    fn add(&mut self, bytes: i128, is_move: bool) {
        self.balance.add(bytes);
        if is_move && self.move_rate.is_some() {
            self.move_balance.add(bytes);
        }
    }

    /// Whether less was sent than the logs' growth has earned. Chunks must then not wait for other reads.
    pub(super) fn is_behind(&self) -> bool {
        self.balance.0 > 0
    }

    /// When the next chunk may start, unless more is earned before.
    pub(super) fn due(&self) -> Nanos {
        let paid = self.now.after(self.balance.time_to_pay(self.rate));
        paid.min(self.busy_until)
    }

    /// Until when the operator's limit holds moves back, if it does.
    pub(super) fn moves_due(&self) -> Option<Nanos> {
        let rate = self.move_rate.filter(|_| self.move_balance.0 < 0)?;
        Some(self.now.after(self.move_balance.time_to_pay(rate)))
    }

    /// The size of the next chunk, at most `size_max`.
    pub(super) fn chunk_size(&self, is_move: bool, size_max: usize) -> usize {
        let limits = [
            (self.busy_rate(), self.balance),
            (self.move_rate.filter(|_| is_move), self.move_balance),
        ];
        let sizes = limits.into_iter().filter_map(|(rate, balance)| {
            Some((rate? / CHUNKS_PER_SECOND).max(CHUNK_SIZE_MIN) + balance.surplus())
        });
        sizes.fold(size_max as u64, u64::min) as usize
    }
}

/// Moves an estimate of a median toward a sample, by a part of itself. An outlier weighs no more than any
/// other sample.
fn approach(estimate: &mut Nanos, sample: Nanos, part: u64) {
    let step = (estimate.0 / part).max(1_000);
    estimate.0 = (sample.0).clamp(estimate.0.saturating_sub(step), estimate.0 + step);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Nanos = Nanos::from_millis;

    /// Runs intervals whose slowest writes take these milliseconds. Returns the rates in MiB/s.
    fn run(pace: &mut Pace, is_copying: bool, spans: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let interval = |span| {
            let now = pace.now.after(INTERVAL);
            pace.on_journal_write(now, MS(span));
            pace.on_journal_write(now, Nanos(1));
            pace.advance(now, false, None);
            assert!(pace.is_interval_over());
            pace.end_interval(is_copying);
            pace.rate >> 20
        };
        spans.into_iter().map(interval).collect()
    }

    #[test]
    fn slow_writes_halve_the_rate_and_usual_ones_raise_it() {
        let mut pace = Pace::new(MS(0));
        // The outlier at rest does not become the usual delay.
        run(&mut pace, false, [2, 2, 500, 2]);
        let rates = run(&mut pace, true, [2, 4, 5, 5, 5, 5, 3]);
        assert_eq!(rates, [18, 20, 10, 5, 4, 4, 6]);
        assert_eq!(pace.chunk_size(false, CATCH_UP_SIZE), 96 << 10);
        assert_eq!(run(&mut pace, true, [2; 40])[39], 64);
        assert_eq!(pace.chunk_size(false, CATCH_UP_SIZE), CATCH_UP_SIZE);
        assert_eq!(run(&mut pace, false, [2]), [16]);
    }

    #[test]
    fn a_delay_that_outlasts_the_lowest_rate_becomes_usual() {
        let mut pace = Pace::new(MS(0));
        run(&mut pace, false, [2]);
        let rates = run(&mut pace, true, [8; 200]);
        assert_eq!((rates[50], rates[199]), (4, 64));
    }

    #[test]
    fn only_the_limit_applies_once_the_journal_is_idle() {
        let (mut pace, limit) = (Pace::new(MS(0)), Some(1 << 20));
        pace.advance(MS(0), true, limit);
        pace.spend(1 << 20, true);
        assert_eq!(pace.due(), Nanos::from_micros(62_500));
        pace.spend(8 << 20, false);
        assert_eq!(pace.due(), INTERVAL);
        pace.advance(INTERVAL, false, limit);
        assert_eq!((pace.due(), pace.moves_due()), (INTERVAL, Some(MS(1_000))));
        pace.advance(INTERVAL, false, None);
        assert_eq!(pace.moves_due(), None);
    }

    #[test]
    fn short_turns_pay_for_a_low_limit() {
        let mut pace = Pace::new(MS(0));
        pace.advance(MS(0), true, Some(1_000));
        pace.spend(10, true);
        for micros in (0..=10_000).step_by(10) {
            assert_eq!(pace.moves_due(), Some(MS(10)));
            pace.advance(Nanos::from_micros(micros), true, Some(1_000));
        }
        assert_eq!(pace.moves_due(), None);
    }
}
