//! Bounds the producers that the logs of a shard remember.

use super::Requests;
use crate::id::Nanos;
use crate::limits::{PRODUCER_COUNT_MAX, PRODUCER_SHARD_COUNT_MAX};

/// Beyond a log's newest `PRODUCER_COUNT_MAX`, a producer is evicted after one to two such periods
/// without an append. Otherwise short-lived clients would inflate every later checkpoint.
const IDLE_PERIOD: Nanos = Nanos::from_millis(600_000);

impl Requests<'_> {
    pub(super) fn evict_producers(&mut self) {
        let groups = &mut self.replicas.groups;
        let counts = groups.iter().map(|group| group.producers().latest().len());
        let share = fair_share(counts.collect(), PRODUCER_SHARD_COUNT_MAX);
        let is_sweep_due = self.cx.now >= self.requests.sweep_at;
        if is_sweep_due {
            self.requests.sweep_at = self.cx.now.after(IDLE_PERIOD);
        } else if share.is_none() {
            return;
        }
        for slot in groups.slots() {
            let group = groups.without_waking(slot);
            let mut count = share.unwrap_or(PRODUCER_SHARD_COUNT_MAX);
            if is_sweep_due {
                let since =
                    std::mem::replace(&mut self.requests.logs[slot].swept_end, group.end_offset());
                count = count
                    .min(group.producers().latest().count_since(since).max(PRODUCER_COUNT_MAX));
            }
            group.evict_producers(count);
        }
    }
}

/// The highest cap per log that keeps the total within `budget`; `None` if none is needed.
fn fair_share(mut counts: Vec<usize>, mut budget: usize) -> Option<usize> {
    counts.sort_unstable();
    for (at, count) in counts.iter().enumerate() {
        let share = budget / (counts.len() - at);
        if *count > share {
            return Some(share);
        }
        budget -= count;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::fair_share;

    #[test]
    fn only_the_largest_tables_are_cut() {
        assert_eq!(fair_share(vec![90, 0, 10], 100), None);
        assert_eq!(fair_share(vec![90, 0, 10, 60], 100), Some(45));
    }
}
