//! How long a suspect has to refute: Lifeguard's timeout, which shrinks as others confirm.

use super::PERIOD;
use crate::id::{Nanos, NodeId};

/// The first accuser and three confirmations.
pub(super) const ACCUSER_COUNT_MAX: usize = 4;

/// The shortest timeout, in periods per factor of ten in cluster size.
const PERIODS_MIN: f64 = 4.0;

/// An unconfirmed suspicion lasts this many times longer.
const UNCONFIRMED_FACTOR: f64 = 6.0;

#[derive(Debug)]
pub(super) struct Suspicion {
    since: Nanos,
    shortest: f64,
    /// The number of confirmations that gives the shortest timeout.
    expected: usize,
    accusers: Vec<NodeId>,
}

impl Suspicion {
    pub(super) fn new(now: Nanos, member_count: usize) -> Self {
        Self {
            since: now,
            shortest: PERIODS_MIN * (member_count as f64).log10().max(1.0) * PERIOD.0 as f64,
            // Neither the suspect nor the first accuser can confirm.
            expected: member_count.saturating_sub(2).min(ACCUSER_COUNT_MAX - 1),
            accusers: Vec::new(),
        }
    }

    pub(super) fn accusers(&self) -> &[NodeId] {
        &self.accusers
    }

    /// Returns whether any accuser was new, and so is worth passing on.
    pub(super) fn confirm(&mut self, accusers: &[NodeId]) -> bool {
        let before = self.accusers.len();
        for accuser in accusers {
            if self.accusers.len() <= self.expected && !self.accusers.contains(accuser) {
                self.accusers.push(*accuser);
            }
        }
        self.accusers.len() > before
    }

    /// Uses the shortest timeout from now on.
    pub(super) fn expedite(&mut self) {
        self.expected = 0;
    }

    pub(super) fn postpone(&mut self, span: Nanos) {
        self.since = self.since.after(span);
    }

    /// `max - (max - min) * log(confirmations + 1) / log(expected + 1)` after its start.
    pub(super) fn deadline(&self) -> Nanos {
        let confirmed = match self.accusers.len().max(1) {
            count if count > self.expected => 1.0,
            count => (count as f64).log((self.expected + 1) as f64),
        };
        let factor = UNCONFIRMED_FACTOR - (UNCONFIRMED_FACTOR - 1.0) * confirmed;
        self.since.after(Nanos((self.shortest * factor).round() as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_independent_confirmations_shorten_the_timeout() {
        let mut suspicion = Suspicion::new(Nanos(0), 1_000);
        let millis = [1, 1, 2, 3, 2, 4, 5].map(|accuser| {
            suspicion.confirm(&[NodeId(accuser)]);
            suspicion.deadline().0 / 1_000_000
        });
        assert_eq!(millis, [14_400, 14_400, 8_400, 4_890, 4_890, 2_400, 2_400]);
    }
}
