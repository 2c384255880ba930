//! What this node knows first-hand about another process: its packets and their timing.

use std::net::SocketAddr;

use crate::id::Nanos;

/// Phi is reported once this many intervals have been seen.
const INTERVAL_COUNT_MIN: u64 = 3;

/// The mean interval follows roughly this many recent ones.
const INTERVAL_COUNT_MAX: u64 = 32;

#[derive(Debug)]
pub(super) struct Contact {
    /// The source of its latest packet. Behind NAT this differs from the address it advertises.
    pub(super) source: SocketAddr,
    pub(super) round_trip: Nanos,
    pub(super) heartbeats: Heartbeats,
    newest_counter: u64,
    /// Bit `k` is set if packet `newest_counter - k` has arrived.
    seen: u64,
}

impl Contact {
    pub(super) fn new(source: SocketAddr) -> Self {
        Self {
            source,
            round_trip: Nanos(0),
            heartbeats: Heartbeats::default(),
            newest_counter: 0,
            seen: 0,
        }
    }

    /// Records a packet counter. Returns false if it has arrived before, or is too old to tell.
    pub(super) fn admit(&mut self, counter: u64) -> bool {
        let shift = |bits: u64, by: u64| bits.unbounded_shl(by.min(64) as u32);
        if counter > self.newest_counter {
            self.seen = shift(self.seen, counter - self.newest_counter);
            self.newest_counter = counter;
        }
        let unseen = shift(1, self.newest_counter - counter) & !self.seen;
        self.seen |= unseen;
        unseen != 0
    }
}

/// A phi-accrual estimate from a member's pings and acks.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    latest: Option<Nanos>,
    mean_interval: f64,
    interval_count: u64,
}

impl Heartbeats {
    pub(super) fn record(&mut self, now: Nanos) {
        if let Some(previous) = self.latest.replace(now) {
            self.interval_count = (self.interval_count + 1).min(INTERVAL_COUNT_MAX);
            self.mean_interval +=
                (now.since(previous).0 as f64 - self.mean_interval) / self.interval_count as f64;
        }
    }

    /// `-log10` of the probability of so long a silence. Probes go in random order, so intervals
    /// are modelled as exponential.
    pub(super) fn phi(&self, now: Nanos) -> Option<f64> {
        let silence = now.since(self.latest?).0 as f64;
        (self.interval_count >= INTERVAL_COUNT_MIN)
            .then(|| silence / self.mean_interval.max(1.0) * std::f64::consts::LOG10_E)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reordered_counters_pass_once() {
        let mut contact = Contact::new(([127, 0, 0, 1], 1).into());
        let mut counters = vec![5, 3, 5, 3, 100, 37, 36, 37, u64::MAX, 101];
        counters.retain(|counter| contact.admit(*counter));
        assert_eq!(counters, [5, 3, 100, 37, u64::MAX]);
    }

    #[test]
    fn phi_is_one_at_a_probability_of_one_in_ten() {
        let mut heartbeats = Heartbeats::default();
        for now in [0, 500, 2_000, 3_000] {
            assert_eq!(heartbeats.phi(Nanos(now)), None);
            heartbeats.record(Nanos(now));
        }
        assert!((heartbeats.phi(Nanos(3_000 + 2_303)).unwrap() - 1.0).abs() < 0.001);
    }
}
