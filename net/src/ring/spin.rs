//! Adaptive spinning: decides how long to poll for completions before sleeping.
//!
//! On a virtual machine, a sleep and wake-up cost tens of microseconds, while a poll of the
//! completion queue costs nanoseconds. Spinning lowers latency if a completion arrives soon.
//! Otherwise it wastes a core that other processes may need. The policy does no I/O: the caller
//! supplies the time and reports how each spin ended (`SpinEnd`).
//!
//! - While hits are frequent, the spin lasts three times their average delay. Otherwise there is an
//!   occasional *trial* spin of the maximum length, with exponential backoff while trials miss.
//! - Spinning needs credit. A miss costs its duration. Elapsed time earns credit (`WASTE_SHARE`),
//!   and so does a hit, because it saved the CPU cost of a sleep. So spinning wastes at most what
//!   it saves plus 1/16 of a core, and an idle shard wastes under 0.5 %.
//! - After contention, spinning pauses for `QUIET_SHARE` times the time lost. A thread that yields
//!   to a busy process waits a whole time slice (3 ms), while a sleeper is scheduled as soon as it
//!   wakes. So on a loaded machine, sleeping is both cheaper and faster.
//! - A wait for a small write or a majority's reply has a policy of its own, with a longer limit. Some of
//!   those waits are late on any machine, so contention first costs credit there.
//!
//! Median round trip, and CPU time of both ends per round trip (2 virtual cores, loopback TCP, 256
//! bytes, a ring at each end):
//!
//! | | asleep | adaptive |
//! | --- | --- | --- |
//! | on two cores | 117 us, 96 us | 14 us, 31 us |
//! | on one core | 19 us, 21 us | 19 us, 21 us |

use std::time::Duration;

use ringwood_core::id::Nanos;

/// The default limit of an adaptive spin. A sleep and wake-up take about as long.
pub const SPIN_LIMIT: Duration = Duration::from_micros(50);

/// While a completion is due, the limit is this many times longer. A wake-up adds little to a longer wait.
const DUE_FACTOR: u32 = 20;

/// Credit accrues at 1/`WASTE_SHARE` of elapsed time, which bounds the time spent on misses.
const WASTE_SHARE: u64 = 16;

/// Approximate CPU cost of a sleep and wake-up. Each hit earns this much credit.
const SLEEP_NS: u64 = 20_000;

/// After contention, spinning pauses for this multiple of the time lost.
const QUIET_SHARE: u64 = 64;

/// Fixed-point scale of `hit_share`: this value means 100 %.
const WHOLE: u32 = 1024;

/// Each consecutive failed trial doubles the credit needed for the next, at most this many times.
const FAILED_TRIAL_COUNT_MAX: u32 = 6;

/// Minimum adaptive spin. A shorter one would end before another core could reply.
const SPAN_NS_MIN: u64 = 4_000;

/// When to spin before sleeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpinMode {
    /// Sleep at once. For measurements, and for machines with no CPU time to spare.
    Never,
    /// Spin while it is effective, for at most this long.
    Adaptive(Duration),
    /// Busy-poll until the timeout and never sleep. This occupies a whole core, for the lowest
    /// latency.
    Always,
}

impl Default for SpinMode {
    fn default() -> Self {
        Self::Adaptive(SPIN_LIMIT)
    }
}

/// How a spin ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpinEnd {
    /// A completion or wake-up arrived while polling.
    Hit,
    /// A completion or wake-up arrived during a yield, so its source probably shares this core.
    Handed,
    /// The spin ended with no completion.
    Miss,
    /// A yield let another thread run for long, and no completion arrived.
    Contended,
}

/// The state of the adaptive spin policy.
#[derive(Clone, Debug)]
pub struct Spin {
    mode: SpinMode,
    limit_ns: u64,
    /// Moving average of hits among spins, 0..=WHOLE.
    hit_share: u32,
    /// Moving average of the time a hit took.
    hit_delay_ns: u64,
    /// Remaining budget for misses, in nanoseconds.
    credit_ns: u64,
    /// Failed trials in a row, up to `FAILED_TRIAL_COUNT_MAX`.
    failed_trial_count: u32,
    accrued_at: Option<Nanos>,
    /// The last spin ended with `SpinEnd::Handed`.
    offers_first: bool,
    /// Spinning is paused until this time, after contention.
    quiet_until: Nanos,
    /// Contention causes no pause while the credit covers it.
    pays_for_contention: bool,
}

impl Spin {
    /// Creates a policy with no history.
    #[must_use]
    pub fn new(mode: SpinMode) -> Self {
        let limit_ns = match mode {
            SpinMode::Never => 0,
            SpinMode::Adaptive(limit) => u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX),
            SpinMode::Always => u64::MAX,
        };
        Self {
            mode,
            limit_ns,
            hit_share: 0,
            hit_delay_ns: limit_ns,
            credit_ns: limit_ns,
            failed_trial_count: 0,
            accrued_at: None,
            offers_first: false,
            quiet_until: Nanos(0),
            pays_for_contention: false,
        }
    }

    /// The policy for the waits whose completion is due.
    pub(super) fn while_due(mut mode: SpinMode) -> Self {
        if let SpinMode::Adaptive(limit) = &mut mode {
            *limit = limit.saturating_mul(DUE_FACTOR);
        }
        Self { pays_for_contention: true, ..Self::new(mode) }
    }

    /// How many nanoseconds to spin before sleeping; 0 means sleep at once.
    pub fn next_span(&mut self, now: Nanos) -> u64 {
        match self.mode {
            SpinMode::Never => return 0,
            SpinMode::Always => return u64::MAX,
            SpinMode::Adaptive(_) => self.accrue(now),
        }
        if now < self.quiet_until {
            return 0;
        }
        let (span, price) = if self.hit_share >= WHOLE / 2 {
            let span_min = SPAN_NS_MIN.min(self.limit_ns);
            let span = self.hit_delay_ns.saturating_mul(3).clamp(span_min, self.limit_ns);
            (span, span)
        } else {
            (self.limit_ns, self.limit_ns << self.failed_trial_count)
        };
        if self.credit_ns >= price { span } else { 0 }
    }

    /// Whether the next spin should begin with a yield.
    #[must_use]
    pub fn offers_first(&self) -> bool {
        self.offers_first
    }

    /// Records a spin that has just ended after `spent_ns`.
    pub fn learn(&mut self, end: SpinEnd, spent_ns: u64, now: Nanos) {
        // Time spent spinning earns no credit.
        self.accrued_at = Some(now);
        self.offers_first = end == SpinEnd::Handed;
        match end {
            // A hit after the spin limit means that the thread was descheduled: treat it as
            // contention.
            SpinEnd::Hit | SpinEnd::Handed if spent_ns > self.limit_ns => {
                self.pause(spent_ns, now);
            }
            SpinEnd::Hit | SpinEnd::Handed => {
                self.hit_share += (WHOLE - self.hit_share) / 4;
                self.hit_delay_ns =
                    (self.hit_delay_ns.saturating_mul(7) / 8).saturating_add(spent_ns / 8);
                self.failed_trial_count = 0;
                self.earn(SLEEP_NS);
            }
            SpinEnd::Miss => {
                if self.hit_share >= WHOLE / 2 {
                    self.credit_ns = self.credit_ns.saturating_sub(spent_ns);
                } else {
                    // A failed trial uses up all credit and doubles the credit needed for the next.
                    self.credit_ns = 0;
                    self.hit_delay_ns = self.limit_ns;
                    self.failed_trial_count =
                        (self.failed_trial_count + 1).min(FAILED_TRIAL_COUNT_MAX);
                }
                self.hit_share -= self.hit_share / 4;
            }
            SpinEnd::Contended => self.pause(spent_ns, now),
        }
        assert!(self.hit_share <= WHOLE);
    }

    fn pause(&mut self, spent_ns: u64, now: Nanos) {
        let pause_ns = spent_ns.saturating_mul(QUIET_SHARE);
        match self.credit_ns.checked_sub(pause_ns / WASTE_SHARE) {
            Some(rest) if self.pays_for_contention => self.credit_ns = rest,
            _ => self.quiet_until = now.after(Nanos(pause_ns)),
        }
    }

    fn accrue(&mut self, now: Nanos) {
        let span = self.accrued_at.map_or(0, |last| now.since(last).0);
        self.accrued_at = Some(now);
        self.earn(span / WASTE_SHARE);
    }

    fn earn(&mut self, credit_ns: u64) {
        let credit_ns_max = self.limit_ns << FAILED_TRIAL_COUNT_MAX;
        self.credit_ns = self.credit_ns.saturating_add(credit_ns).min(credit_ns_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates waits of `reply_ns` each, with `gap_ns` of work between them. Returns the number
    /// of sleeps and the nanoseconds spent on misses.
    fn run(spin: &mut Spin, waits: u32, reply_ns: u64, gap_ns: u64) -> (u32, u64) {
        let mut now = Nanos(spin.accrued_at.map_or(1, |at| at.0));
        let mut sleeps = 0;
        let mut wasted = 0;
        for _ in 0..waits {
            now = now.after(Nanos(gap_ns));
            let span = spin.next_span(now);
            if span > reply_ns {
                spin.learn(SpinEnd::Hit, reply_ns, now.after(Nanos(reply_ns)));
            } else {
                sleeps += 1;
                if span > 0 {
                    wasted += span;
                    spin.learn(SpinEnd::Miss, span, now.after(Nanos(span)));
                }
            }
            now = now.after(Nanos(reply_ns.max(span)));
        }
        (sleeps, wasted)
    }

    #[test]
    fn the_spin_adapts_to_quick_replies() {
        let mut spin = Spin::new(SpinMode::default());
        let (sleeps, _) = run(&mut spin, 1_000, 8_000, 5_000);
        assert!(sleeps < 50, "{sleeps} sleeps");
        let span = spin.next_span(spin.accrued_at.unwrap());
        assert!((20_000..30_000).contains(&span), "{span}");
    }

    #[test]
    fn a_due_write_is_polled_for_unless_the_disk_is_slow_or_the_core_is_contended() {
        let mut spin = Spin::while_due(SpinMode::default());
        let (_, wasted) = run(&mut spin, 2_000, 5_000_000, 0);
        assert!(wasted < 50_000_000, "{wasted} ns of 10 s");
        run(&mut spin, 5_000, 300_000, 100_000);
        assert_eq!(run(&mut spin, 1_000, 300_000, 100_000), (0, 0));
        let now = spin.accrued_at.unwrap();
        let goes_on = |_: &u32| {
            spin.learn(SpinEnd::Handed, 3_000_000, now);
            spin.next_span(now) > 0
        };
        assert_eq!((0..100).take_while(goes_on).count(), 5);
    }

    #[test]
    fn an_idle_shard_wastes_under_half_a_percent() {
        let mut spin = Spin::new(SpinMode::default());
        // A tick each millisecond for ten seconds.
        let (_, wasted) = run(&mut spin, 10_000, 1_000_000, 1_000);
        assert!(wasted < 50_000_000, "{wasted} ns of 10 s");
    }

    #[test]
    fn spinning_resumes_when_replies_become_quick() {
        let mut spin = Spin::new(SpinMode::default());
        run(&mut spin, 10_000, 1_000_000, 1_000);
        let (sleeps, _) = run(&mut spin, 20_000, 10_000, 5_000);
        assert!(sleeps < 4_000, "{sleeps} sleeps");
    }

    #[test]
    fn contention_pauses_spinning_in_proportion_to_the_time_lost() {
        let mut spin = Spin::new(SpinMode::default());
        run(&mut spin, 1_000, 8_000, 5_000);
        let mut now = spin.accrued_at.unwrap();
        // A busy process shares this core, so each yield loses a whole time slice.
        let slice = 3_000_000;
        let mut lost = 0;
        for _ in 0..100_000 {
            now = now.after(Nanos(10_000));
            if spin.next_span(now) > 0 {
                now = now.after(Nanos(slice));
                spin.learn(SpinEnd::Contended, slice, now);
                lost += slice;
            }
        }
        assert!(lost < 40_000_000, "{lost} ns of 1 s lost");
        // Brief contention causes only a brief pause.
        now = now.after(Nanos(slice * QUIET_SHARE));
        spin.learn(SpinEnd::Contended, 6_000, now);
        assert_eq!(spin.next_span(now), 0);
        assert!(spin.next_span(now.after(Nanos(1_000_000))) > 0);
    }

    #[test]
    fn a_late_hit_counts_as_contention() {
        let mut spin = Spin::new(SpinMode::default());
        run(&mut spin, 1_000, 8_000, 5_000);
        let now = spin.accrued_at.unwrap();
        assert!(spin.next_span(now) > 0);
        spin.learn(SpinEnd::Handed, 3_000_000, now);
        assert_eq!(spin.next_span(now.after(Nanos(100_000_000))), 0);
    }

    #[test]
    fn the_fixed_modes_do_not_adapt() {
        let mut never = Spin::new(SpinMode::Never);
        let mut always = Spin::new(SpinMode::Always);
        assert_eq!(never.next_span(Nanos(1)), 0);
        always.learn(SpinEnd::Miss, 1_000_000, Nanos(1_000_001));
        assert_eq!(always.next_span(Nanos(1)), u64::MAX);
    }
}
