//! Tracks the age of a log's records for retention by age.
//!
//! Records carry no timestamp, so each replica samples the committed end offset on its monotonic
//! clock. A sample is never earlier than the commit, so no record expires early. Samples are lost in a
//! restart; the dates in segment headers cover that case.

use std::collections::VecDeque;

use crate::id::{Nanos, Offset};

/// Samples kept per retention period, unless the log asks for a finer granularity.
pub(super) const SAMPLE_COUNT: u64 = 64;

/// When a log reached which offset.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// Every record below the offset was committed by that time. Both ascend.
    samples: VecDeque<(Nanos, Offset)>,
    expired: Offset,
}

impl Expiry {
    /// Notes the committed `end`, and returns the offset below which all records have reached `age`.
    /// One sample is kept per `step`, so a record expires at most that late.
    pub(super) fn advance(&mut self, now: Nanos, end: Offset, age: Nanos, step: Nanos) -> Offset {
        while let Some((_, offset)) = self.samples.pop_front_if(|(at, _)| now.since(*at) >= age) {
            self.expired = offset;
        }
        if end
            > self
                .samples
                .back()
                .map_or(self.expired, |(_, offset)| *offset)
        {
            let step = step.0.max(1);
            self.samples
                .pop_back_if(|(at, _)| at.0 / step == now.0 / step);
            self.samples.push_back((now, end));
        }
        self.expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_never_expire_early_and_samples_are_bounded() {
        for age in [1, 2, 63, 640, 1_000, u64::MAX] {
            let mut expiry = Expiry::default();
            // One record per second, then none.
            for second in 0..5_000_u64 {
                let now = Nanos::from_millis(second * 1_000);
                let period = Nanos(age.saturating_mul(1_000_000_000));
                let step = Nanos(period.0 / SAMPLE_COUNT);
                let expired = expiry
                    .advance(now, Offset(second.min(3_000)), period, step)
                    .0;
                let older_than = |age: u64| second.saturating_sub(age).min(3_000);
                assert!(expired <= older_than(age), "{age} s at {second}");
                assert!(expired >= older_than(age.saturating_add(age / SAMPLE_COUNT)));
                assert!(expiry.samples.len() as u64 <= SAMPLE_COUNT + 1);
            }
        }
    }
}
