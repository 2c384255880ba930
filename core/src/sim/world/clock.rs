//! A node's monotonic clock, with an arbitrary origin and drift.

use crate::id::Nanos;

/// The rate of a clock without drift.
pub(crate) const RATE: u64 = 1024;

/// The clock of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// True time at the start or the last jump.
    since: Nanos,
    /// Local time at `since`.
    first: Nanos,
    rate: u64,
}

impl Clock {
    /// A clock that gains (or loses) `drift` parts in 1024.
    pub(crate) fn new(since: Nanos, first: Nanos, drift: i64) -> Self {
        let rate = RATE.checked_add_signed(drift).expect("a clock runs forward");
        assert!(rate > RATE / 2, "the drift exceeds 50 %");
        Self { since, first, rate }
    }

    /// Jumps forward by `by`.
    pub(crate) fn jump(&mut self, now: Nanos, by: Nanos) {
        self.first = self.local(now).after(by);
        self.since = now;
    }

    /// Converts true time to local time.
    pub(crate) fn local(&self, now: Nanos) -> Nanos {
        self.first.after(Nanos(now.since(self.since).0 * self.rate / RATE))
    }

    /// The earliest true time at which the clock shows at least `local`.
    pub(crate) fn true_time(&self, local: Nanos) -> Nanos {
        // Cap at one day to avoid overflow. No timer is that long.
        let span = local.since(self.first).0.min(86_400_000_000_000);
        self.since.after(Nanos((span * RATE).div_ceil(self.rate)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_continues_from_a_jump() {
        let mut clock = Clock::new(Nanos(1_000), Nanos(77_000), 10);
        let before = clock.local(Nanos(5_000));
        clock.jump(Nanos(5_000), Nanos(300));
        assert_eq!(clock.local(Nanos(5_000)), Nanos(before.0 + 300));
        assert!(clock.local(Nanos(6_000)).0 >= before.0 + 1_300);
    }

    #[test]
    fn a_deadline_is_reached_when_the_clock_shows_it() {
        for drift in [-20, -1, 0, 1, 20] {
            let clock = Clock::new(Nanos(1_000), Nanos(77_000), drift);
            for local in (77_000..2_000_000).step_by(997) {
                let now = clock.true_time(Nanos(local));
                assert!(clock.local(now) >= Nanos(local));
                assert!(clock.local(Nanos(now.0 - 2)) <= Nanos(local));
            }
        }
    }
}
