//! When a log reached which offset.

use crate::clocks::TimeBounds;

/// Marks in one list. Over ten years of activity, their times are then about a tenth of their age apart.
pub(super) const COUNT_MAX: usize = 256;

/// Pairs of an offset and a time by which it had been reached. Both ascend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks(pub(super) Vec<(u64, u64)>);

impl Marks {
    /// Does nothing unless the offset is new. A full list drops a mark, which only makes some records
    /// seem younger.
    pub(super) fn add(&mut self, offset: u64, time: u64) {
        let (last_offset, last_time) = self.last();
        if offset <= last_offset {
            return;
        }
        let now = time.max(last_time);
        self.0.push((offset, now));
        if self.0.len() > COUNT_MAX {
            // The gap that its removal leaves, relative to the age of that gap.
            let error = |at: &usize| {
                let (before, after) = (self.0[at - 1].1, self.0[at + 1].1);
                (u128::from(after - before) << 32) / (u128::from(now - after) + 1)
            };
            let least = (1..COUNT_MAX).min_by_key(error).expect("the list is full");
            self.0.remove(least);
        }
    }

    /// Moves times that are in the future to the present. Returns whether there were any.
    pub(super) fn correct(&mut self, dates: TimeBounds) -> bool {
        let is_wrong = dates.is_future(self.last().1);
        if is_wrong {
            self.0.iter_mut().for_each(|(_, time)| *time = dates.latest().min(*time));
        }
        is_wrong
    }

    pub(super) fn last(&self) -> (u64, u64) {
        self.0.last().copied().unwrap_or_default()
    }

    /// The offset that was reached at least `age` before `now`.
    pub(super) fn older_than(&self, age: u64, now: u64) -> u64 {
        let mut old = self.0.iter().rev();
        let found = old.find(|(_, time)| now.saturating_sub(*time) >= age);
        found.map_or(0, |(offset, _)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_never_seem_older_than_they_are_and_at_most_a_fifth_younger() {
        let mut marks = Marks::default();
        // One record per second.
        (1..=20_000).for_each(|second| marks.add(second, second * 1000));
        assert_eq!(marks.0.len(), COUNT_MAX);
        for age in [0, 1, 10, 100, 1000, 10_000, 15_000] {
            let found = 20_000 - marks.older_than(age * 1000, 20_000_000);
            assert!((age..=age + age / 5).contains(&found), "{age}: {found}");
        }
    }
}
