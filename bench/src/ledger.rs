//! `Ledger`: which acknowledged records a group of readers has not received yet.
//!
//! The load generator counts what the readers are owed, and they count what arrives. Both count by
//! slices of the scheduled time. So memory is constant, and the age of a missing record is still known.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringwood_core::id::Nanos;

use crate::schedule::Window;

const SLICE_COUNT: u64 = 4_096;

/// The deliveries that one run owes one group of readers.
#[derive(Debug)]
pub struct Ledger {
    /// How many of the readers follow each log.
    follower_counts: Vec<u64>,
    window: OnceLock<Window>,
    /// Two lists, so that the two threads write to different cache lines.
    owed: Vec<AtomicU64>,
    arrived: Vec<AtomicU64>,
}

impl Ledger {
    pub(crate) fn new(follower_counts: Vec<u64>) -> Self {
        let slices = || (0..SLICE_COUNT).map(|_| AtomicU64::new(0)).collect();
        Self { follower_counts, window: OnceLock::new(), owed: slices(), arrived: slices() }
    }

    /// From now on, the records that are scheduled in `window` count.
    pub(crate) fn open(&self, window: Window) {
        self.window.set(window).expect("a ledger serves one run");
    }

    pub(crate) fn on_acked(&self, log: usize, planned: Nanos) {
        if let Some(slice) = self.slice(planned) {
            self.owed[slice].fetch_add(self.follower_counts[log], Relaxed);
        }
    }

    /// Returns whether the record counts. It may arrive before its acknowledgement.
    pub(crate) fn on_arrived(&self, planned: Nanos) -> bool {
        let slice = self.slice(planned);
        let counted = slice.map(|it| self.arrived[it].fetch_add(1, Relaxed));
        counted.is_some()
    }

    /// The deliveries that are still owed: the latest time for which they can have been scheduled, and their number.
    pub(crate) fn missing(&self) -> impl Iterator<Item = (Nanos, u64)> {
        let slices = self.owed.iter().zip(&self.arrived).zip(1..);
        slices.filter_map(|((owed, arrived), number)| {
            let window = self.window.get()?;
            let end = window.measured_from.after(Nanos(number * slice_ns(window)));
            let count = owed.load(Relaxed).saturating_sub(arrived.load(Relaxed));
            (count > 0).then_some((end, count))
        })
    }

    pub(crate) fn missing_count(&self) -> u64 {
        self.missing().map(|(_, count)| count).sum()
    }

    fn slice(&self, planned: Nanos) -> Option<usize> {
        let window = self.window.get().filter(|it| it.measures(planned))?;
        Some((planned.since(window.measured_from).0 / slice_ns(window)) as usize)
    }
}

fn slice_ns(window: &Window) -> u64 {
    let span = window.until.since(window.measured_from);
    span.0.div_ceil(SLICE_COUNT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_the_window_is_owed_to_each_follower_of_its_log() {
        let ledger = Ledger::new(vec![2, 0]);
        ledger.open(Window { measured_from: Nanos(100), until: Nanos(100 + 10 * SLICE_COUNT) });
        for (log, planned) in [(0, 99), (0, 105), (1, 115), (0, 125), (0, 41_059)] {
            ledger.on_acked(log, Nanos(planned));
        }
        // Nobody has acknowledged 500, so it cannot stand in for a missing record.
        let counted = [99, 105, 105, 125, 500, 41_060].map(|it| ledger.on_arrived(Nanos(it)));
        assert_eq!(counted, [false, true, true, true, true, false]);
        let missing = Vec::from_iter(ledger.missing());
        assert_eq!(missing, [(Nanos(130), 1), (Nanos(41_060), 2)]);
    }
}
