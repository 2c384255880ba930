//! The seeded random generator of a run.
//!
//! It uses only integer arithmetic, so that results never depend on floating-point rounding.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use crate::id::Nanos;

#[derive(Clone, Debug)]
pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        // Decorrelate consecutive seeds.
        let seed = seed.wrapping_mul(0xd6e8_feb8_6659_fd93);
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `bound`, which is not zero.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the range is empty");
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// A uniform number in `low..=high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True `count` times in 1000.
    pub(crate) fn per_mille(&mut self, count: u32) -> bool {
        self.below(1000) < u64::from(count)
    }

    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, list: &[T]) -> T {
        list[self.below(list.len() as u64) as usize].clone()
    }

    /// A uniform duration in `0..=2 * mean`.
    pub(crate) fn about(&mut self, mean: Nanos) -> Nanos {
        Nanos(self.below(2 * mean.0 + 1))
    }

    /// A roughly exponential duration with the given mean, interpolated linearly between powers of two.
    pub(crate) fn tail(&mut self, mean: Nanos) -> Nanos {
        let halvings = u64::from(self.next().leading_zeros());
        let part = self.below(1024);
        // The probability halves with every `mean * ln 2` of duration, and 1477 is 1024 / ln 2.
        Nanos(mean.0 * (halvings * 1024 + part) / 1477)
    }

    /// A uniform duration in `low..=low + spread`.
    pub(crate) fn spread(&mut self, low: Nanos, spread: Nanos) -> Nanos {
        low.after(Nanos(self.below(spread.0 + 1)))
    }
}

/// Hashes a number with SplitMix64's output function.
pub(crate) fn hash(number: u64) -> u64 {
    // The generator adds this to its state before mixing.
    const INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;
    SplitMix64::seed_from_u64(number.wrapping_sub(INCREMENT)).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_has_the_given_mean_and_large_outliers() {
        let mut rng = Rng::new(7);
        let mean = Nanos::from_millis(10);
        let spans: Vec<u64> = (0..100_000).map(|_| rng.tail(mean).0).collect();
        let found = spans.iter().sum::<u64>() / spans.len() as u64;
        assert!(found.abs_diff(mean.0) < mean.0 / 10, "{found}");
        assert!(spans.iter().any(|span| *span > 8 * mean.0), "no tail");
    }
}
