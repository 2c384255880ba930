//! The one rule by which background I/O yields to the journal: segment writes, zero fills, read-ahead for
//! consumers and uploads, and chunks for peers.
//!
//! While the journal is in use, the rate follows the latency of its writes: additive increase,
//! multiplicative decrease. Work that must keep up with the journal goes faster as its backlog grows.

use crate::id::{Lsn, Nanos};
use crate::limits::{CATCH_UP_RATE_MAX, CATCH_UP_SIZE};

/// The rate changes once per interval. After one without a journal write, it does not apply.
const INTERVAL: Nanos = Nanos::from_millis(100);

/// In bytes per second: the lowest rate, the highest when work starts, and the gain per interval.
const RATE_MIN: u64 = 4 << 20;
const RATE_START: u64 = 16 << 20;
const RATE_STEP: u64 = 2 << 20;

/// One read or write takes this part of a second's bytes, so a low rate also means short operations.
pub(crate) const PIECES_PER_SECOND: u64 = CATCH_UP_RATE_MAX / CATCH_UP_SIZE as u64;
/// Each write costs a sync, so none is cut smaller than this.
const WRITE_SIZE_MIN: u64 = 256 << 10;

/// The longest pause between the reads for a client.
const READ_PAUSE_MAX: Nanos = Nanos::from_millis(20);

const SECOND: u64 = 1_000_000_000;

/// `value` × `part` ÷ `whole`, without overflow.
pub(crate) fn scale(value: u64, part: u64, whole: u64) -> u64 {
    let exact = u128::from(value) * u128::from(part) / u128::from(whole.max(1));
    exact.try_into().unwrap_or(u64::MAX)
}

/// How long `size` bytes take at `rate` bytes per second.
pub(crate) fn time_for(size: u64, rate: u64) -> Nanos {
    Nanos(scale(size, SECOND, rate))
}

/// Bytes per second.
pub(crate) fn rate_of(size: u64, span: Nanos) -> u64 {
    scale(size, SECOND, span.0)
}

#[derive(Debug)]
pub(crate) struct Pace {
    now: Nanos,
    busy_until: Nanos,
    rate: u64,
    interval_end: Nanos,
    /// Paced work has run or waited in this interval.
    has_work: bool,
    /// The slowest journal write of this interval.
    slowest: Option<Nanos>,
    /// An estimate of the median of `slowest` without paced work.
    usual: Option<Nanos>,
    /// The journal's growth in the previous interval and in this one.
    growth: (u64, u64),
    /// When the background writes so far are paid for.
    written_until: Nanos,
    /// Segment writes are so far behind that producers may be slowed.
    pub(crate) is_behind: bool,
}

impl Pace {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            now,
            busy_until: now,
            rate: RATE_START,
            interval_end: now.after(INTERVAL),
            has_work: false,
            slowest: None,
            usual: None,
            growth: (0, 0),
            written_until: Nanos(0),
            is_behind: false,
        }
    }

    /// A write has taken `span`, and has made this part of the journal durable.
    pub(crate) fn on_journal_write(&mut self, now: Nanos, span: Nanos, part: std::ops::Range<Lsn>) {
        self.busy_until = now.after(INTERVAL);
        self.slowest = self.slowest.max(Some(span));
        self.growth.1 += part.end.0 - part.start.0;
    }

    pub(crate) fn on_work(&mut self) {
        self.has_work = true;
    }

    /// Call it once per turn.
    pub(crate) fn advance(&mut self, now: Nanos, is_writing: bool) {
        self.now = now;
        if is_writing {
            self.busy_until = now.after(INTERVAL);
        }
        if now >= self.interval_end {
            self.interval_end = now.after(INTERVAL);
            self.growth = (self.growth.1, 0);
            self.adapt();
        }
    }

    fn adapt(&mut self) {
        let has_work = std::mem::take(&mut self.has_work);
        if !has_work {
            self.rate = self.rate.min(RATE_START);
        }
        let Some(slowest) = self.slowest.take() else {
            return;
        };
        let usual = self.usual.get_or_insert(slowest);
        if !has_work {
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

    pub(crate) fn interval_end(&self) -> Nanos {
        self.interval_end
    }

    /// The rate in bytes per second, and until when it applies; `None` while the journal is idle.
    pub(crate) fn limit(&self) -> Option<(u64, Nanos)> {
        (self.now < self.busy_until).then_some((self.rate, self.busy_until))
    }

    /// The bytes per second by which the journal grows.
    pub(crate) fn journal_rate(&self) -> u64 {
        rate_of(self.growth.0.max(self.growth.1), INTERVAL)
    }

    /// The rate for writing `size` bytes well before the journal has grown by `room`.
    pub(crate) fn write_rate(&self, size: u64, room: u64) -> u64 {
        if self.limit().is_none() || size >= 2 * room {
            return u64::MAX;
        }
        self.rate.max(scale(self.journal_rate(), 2 * room + 4 * size, room))
    }

    /// The size of one write at such a rate.
    pub(crate) fn write_size(rate: u64) -> u64 {
        (rate / PIECES_PER_SECOND).max(WRITE_SIZE_MIN)
    }

    /// When the next background write may start.
    pub(crate) fn write_due(&self) -> Nanos {
        self.written_until
    }

    pub(crate) fn on_write(&mut self, size: u64, rate: u64) {
        // Faster writes are a part of the load, whose latency is the usual one.
        self.has_work |= rate == self.rate;
        // Small writes may start together, so that they share a sync.
        let earliest = self.now.since(Nanos(SECOND / PIECES_PER_SECOND));
        self.written_until = self.written_until.max(earliest).after(time_for(size, rate));
    }

    /// How many of the waiting reads for clients start together. Clients wait for these, so even the lowest
    /// rate leaves them most of the disk's time, unless producers wait too.
    pub(crate) fn read_count(&self, waiting_count: usize) -> usize {
        if self.is_behind {
            return waiting_count.min(2);
        }
        (waiting_count as u64 * self.rate).div_ceil(2 * RATE_MIN).min(waiting_count as u64) as usize
    }

    /// The pause after such reads have taken `span`.
    pub(crate) fn read_pause(&self, span: Nanos) -> Nanos {
        Nanos(scale(span.0, RATE_MIN / 8, self.rate)).min(READ_PAUSE_MAX)
    }
}

/// Moves an estimate of a median toward a sample, by a part of itself. An outlier weighs no more than any
/// other sample.
fn approach(estimate: &mut Nanos, sample: Nanos, part: u64) {
    let step = (estimate.0 / part).max(1_000);
    estimate.0 = sample.0.clamp(estimate.0.saturating_sub(step), estimate.0 + step);
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Nanos = Nanos::from_millis;

    /// Runs intervals whose slowest writes take these milliseconds. Returns the rates in MiB/s.
    fn run(pace: &mut Pace, has_work: bool, spans: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let interval = |span| {
            let now = pace.now.after(INTERVAL);
            pace.on_journal_write(now, MS(span), Lsn(0)..Lsn(0));
            pace.on_journal_write(now, Nanos(1), Lsn(0)..Lsn(0));
            pace.has_work = has_work;
            pace.advance(now, false);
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
        assert_eq!(run(&mut pace, true, [2; 40])[39], 64);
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
    fn writes_grow_and_speed_up_with_the_load_and_the_backlog() {
        let mut pace = Pace::new(MS(0));
        assert_eq!(pace.write_rate(1, 100), u64::MAX);
        pace.on_journal_write(MS(0), MS(1), Lsn(0)..Lsn(100_000));
        assert_eq!(Pace::write_size(pace.write_rate(1, 100)), WRITE_SIZE_MIN);
        pace.on_journal_write(MS(0), MS(1), Lsn(100_000)..Lsn(5_000_000));
        let rates = [0, 100, 200].map(|size| pace.write_rate(size, 100));
        assert_eq!(rates, [100_000_000, 300_000_000, u64::MAX]);
    }
}
