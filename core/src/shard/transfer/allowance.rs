//! How fast a shard sends old blocks to its peers.
//!
//! Chunks follow the shard's pace, and moves also obey the operator's limit. Under both, the growth of a log that is
//! being copied earns extra bytes, so the copy ends however fast the log grows.

use crate::id::Nanos;
use crate::limits::{CATCH_UP_APPEND_PART, CATCH_UP_WINDOW_SIZE};
use crate::shard::common::PIECES_PER_SECOND;

/// Chunks shrink with the rate, so that the limits on queued requests and round trips hold at any rate.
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

    fn cap(&mut self, size: u64) {
        self.0 = self.0.min(i128::from(size) * NANOS_PER_SECOND);
    }
}

#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// When the balances were last paid.
    now: Nanos,
    /// The pace's rate then, and its end.
    limit: Option<(u64, Nanos)>,
    balance: Balance,
    /// This shard's part of the operator's limit.
    move_rate: Option<u64>,
    move_balance: Balance,
}

impl Allowance {
    pub(super) fn now(&self) -> Nanos {
        self.now
    }

    /// Pays the debts for the time since the last call.
    pub(super) fn advance(
        &mut self,
        now: Nanos,
        limit: Option<(u64, Nanos)>,
        move_rate: Option<u64>,
    ) {
        let span = now.since(self.now);
        (self.now, self.limit, self.move_rate) = (now, limit, move_rate);
        self.balance.pay(span, limit.map(|it| it.0));
        self.move_balance.pay(span, move_rate);
    }

    /// Drops the surplus that a whole interval of the pace could not use.
    pub(super) fn end_interval(&mut self, is_copying: bool) {
        let size_max = if is_copying { CATCH_UP_WINDOW_SIZE } else { 0 };
        self.balance.cap(size_max);
        self.move_balance.cap(size_max);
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
        let paid = |(rate, end)| self.now.after(self.balance.time_to_pay(rate)).min(end);
        self.limit.map_or(self.now, paid)
    }

    /// Until when the operator's limit holds moves back, if it does.
    pub(super) fn moves_due(&self) -> Option<Nanos> {
        let rate = self.move_rate.filter(|_| self.move_balance.0 < 0)?;
        Some(self.now.after(self.move_balance.time_to_pay(rate)))
    }

    /// The size of the next chunk, at most `size_max`.
    pub(super) fn chunk_size(&self, is_move: bool, size_max: usize) -> usize {
        let limits = [
            (self.limit.map(|it| it.0), self.balance),
            (self.move_rate.filter(|_| is_move), self.move_balance),
        ];
        let sizes = limits.into_iter().filter_map(|(rate, balance)| {
            Some((rate? / PIECES_PER_SECOND).max(CHUNK_SIZE_MIN) + balance.surplus())
        });
        sizes.fold(size_max as u64, u64::min) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Nanos = Nanos::from_millis;
    const INTERVAL: Nanos = Nanos::from_millis(100);
    const BUSY: Option<(u64, Nanos)> = Some((16 << 20, INTERVAL));

    #[test]
    fn only_the_limit_applies_once_the_journal_is_idle() {
        let (mut allowance, limit) = (Allowance::default(), Some(1 << 20));
        allowance.advance(MS(0), BUSY, limit);
        assert_eq!(allowance.chunk_size(false, 1 << 20), 256 << 10);
        allowance.spend(1 << 20, true);
        assert_eq!(allowance.due(), Nanos::from_micros(62_500));
        allowance.spend(8 << 20, false);
        assert_eq!(allowance.due(), INTERVAL);
        allowance.advance(INTERVAL, None, limit);
        assert_eq!((allowance.due(), allowance.moves_due()), (INTERVAL, Some(MS(1_000))));
        allowance.advance(INTERVAL, None, None);
        assert_eq!(allowance.moves_due(), None);
    }

    #[test]
    fn short_turns_pay_for_a_low_limit() {
        let mut allowance = Allowance::default();
        allowance.advance(MS(0), BUSY, Some(1_000));
        allowance.spend(10, true);
        for micros in (0..=10_000).step_by(10) {
            assert_eq!(allowance.moves_due(), Some(MS(10)));
            allowance.advance(Nanos::from_micros(micros), BUSY, Some(1_000));
        }
        assert_eq!(allowance.moves_due(), None);
    }
}
