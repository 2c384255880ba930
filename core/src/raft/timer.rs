//! Timeouts, timers and random jitter. The caller supplies the time.

use std::hash::{Hash, Hasher};

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use crate::id::Nanos;

/// The timeouts follow the nearest quorum. A wait for one peer, which may be farther, lasts at least this many round trips.
pub(super) const ROUND_TRIPS_PER_WAIT: u64 = 4;

/// Raft's timeouts, which the shard derives from measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timeouts {
    /// The election timeout: how long a follower waits for its leader, and a leader for a quorum.
    pub election: Nanos,
    /// A voter that heard its leader this recently refuses other candidates (thesis 4.2.3). It is
    /// the shortest election timeout of the connected members. A voter that was paused has a long
    /// timeout of its own, which must not keep the others from replacing a silent leader.
    pub patience: Nanos,
    /// The maximum random jitter added to the election timeout.
    pub spread: Nanos,
    /// The heartbeat interval: a fifth of `patience`.
    pub heartbeat: Nanos,
    /// The p99 round-trip time to the nearest quorum; 0 until measured.
    pub rtt: Nanos,
}

impl Timeouts {
    /// The values used before any measurement: elections start after 150 to 300 ms.
    pub const DEFAULT: Self = Self {
        election: Nanos::from_millis(150),
        patience: Nanos::from_millis(150),
        spread: Nanos::from_millis(150),
        heartbeat: Nanos::from_millis(30),
        rtt: Nanos(0),
    };

    /// The jitter for an election timeout. It lets one candidate finish before the next starts.
    pub(crate) fn spread_of(election: Nanos, rtt: Nanos) -> Nanos {
        Nanos((election.0 / 2).max(4 * rtt.0))
    }

    /// The delay between successive candidates after their leader has failed. It allows a few round
    /// trips and a disk write, so that one election can finish before the next starts.
    pub(super) fn rank_step(&self) -> Nanos {
        Nanos((3 * self.rtt.0).max(Nanos::from_millis(3).0))
    }

    /// The retransmission timeout. `Progress` extends it for a distant peer.
    pub(super) fn resend(&self) -> Nanos {
        Nanos((2 * self.heartbeat.0).max(4 * self.rtt.0))
    }

    /// The same for a follower with this round trip. It is longer for a follower that is further away than the quorum,
    /// so that blocks are not resent before it can reply.
    pub(crate) fn resend_to(&self, round_trip: Nanos) -> Nanos {
        self.resend().max(Nanos(ROUND_TRIPS_PER_WAIT * round_trip.0))
    }

    pub(super) fn assert_valid(&self) {
        assert!(self.election.0 > 0, "an election timeout of zero would depose every leader");
        assert!(self.heartbeat.0 > 0, "the heartbeat interval is positive");
        assert!(
            self.heartbeat < self.patience && self.patience <= self.election,
            "the heartbeat interval is shorter than the election timeout"
        );
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// A replica's timers. Retransmission deadlines are per peer, in `Progress`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// Starts or retries an election (thesis 3.4).
    Election,
    /// Aborts a leadership transfer (thesis 3.10).
    Transfer,
    /// Makes an unsure replica request state reports from its peers; see `unsure.rs`.
    Report,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Timers {
    deadlines: [Option<Nanos>; 3],
}

impl Timers {
    pub(super) fn set(&mut self, timer: Timer, deadline: Nanos) {
        self.deadlines[timer as usize] = Some(deadline);
    }

    /// Brings a running timer's deadline forward to `latest`, if it is later.
    pub(super) fn expedite(&mut self, timer: Timer, latest: Nanos) {
        if let Some(deadline) = &mut self.deadlines[timer as usize] {
            *deadline = latest.min(*deadline);
        }
    }

    pub(super) fn stop(&mut self, timer: Timer) {
        self.deadlines[timer as usize] = None;
    }

    pub(super) fn deadline(&self, timer: Timer) -> Option<Nanos> {
        self.deadlines[timer as usize]
    }

    pub(super) fn is_due(&self, timer: Timer, now: Nanos) -> bool {
        self.deadline(timer).is_some_and(|deadline| deadline <= now)
    }

    pub(super) fn next(&self) -> Option<Nanos> {
        self.deadlines.iter().flatten().min().copied()
    }
}

/// A seeded generator for election jitter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Random(SplitMix64);

impl Hash for Random {
    fn hash<H: Hasher>(&self, state: &mut H) {
        u64::from_le_bytes(self.0.state()).hash(state);
    }
}

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A random duration in `0..bound`, or zero if `bound` is zero.
    pub(super) fn below(&mut self, bound: Nanos) -> Nanos {
        let wide = u128::from(self.next()) * u128::from(bound.0);
        Nanos((wide >> 64) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_bounded_and_evenly_spread() {
        let mut random = Random::new(7);
        let mut low_count = 0;
        for _ in 0..1000 {
            let span = random.below(Nanos(1000));
            assert!(span < Nanos(1000));
            low_count += usize::from(span < Nanos(500));
        }
        assert!((400..600).contains(&low_count), "{low_count}");
        assert_eq!(random.below(Nanos(0)), Nanos(0));
    }

    #[test]
    fn the_nearest_deadline_is_next() {
        let mut timers = Timers::default();
        assert_eq!(timers.next(), None);
        timers.set(Timer::Transfer, Nanos(5));
        timers.set(Timer::Election, Nanos(3));
        assert_eq!(timers.next(), Some(Nanos(3)));
        assert!(timers.is_due(Timer::Election, Nanos(3)));
        assert!(!timers.is_due(Timer::Transfer, Nanos(4)));
        timers.stop(Timer::Election);
        assert_eq!(timers.next(), Some(Nanos(5)));
    }
}
