//! Totals since the shard started, for metrics. They decide nothing.

use crate::id::Nanos;

/// Traffic totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Records that this node accepted as leader. Retries are not counted.
    pub appended_records: u64,
    /// Their payload.
    pub appended_bytes: u64,
    /// Large appends that this node accepted as leader.
    pub large_appends: u64,
    /// The fragments that it stored for them, including those of uploads that did not finish.
    pub fragments: u64,
    /// Appends acknowledged as committed.
    pub appends_committed: u64,
    /// Appends refused, for any reason.
    pub appends_refused: u64,
    /// Appends whose outcome was unknown because this node lost its leadership.
    pub appends_unknown: u64,
    /// Bytes of blocks returned to readers.
    pub read_bytes: u64,
    /// Those that were already in the cache.
    pub read_hit_bytes: u64,
    /// Those that waited for the disk.
    pub read_miss_bytes: u64,
    /// Bytes read from the disk for readers, including read-ahead.
    pub read_disk_bytes: u64,
    /// The requests that have read them.
    pub read_disk_requests: u64,
    /// Bytes copied in memory for readers.
    pub read_copied_bytes: u64,
    /// Bytes copied from the journal's window into the cache.
    pub read_cache_written_bytes: u64,
    /// Fetches that have waited in line.
    pub read_waits: u64,
    /// Those among them that waited so long that their clients had to ask again.
    pub read_retries: u64,
    /// How often a log's blocks have waited, because the link to a follower had no room.
    pub link_waits: u64,
    /// Index blocks that leaders have written, because timestamps were out of order.
    pub time_index_blocks: u64,
    /// Durable journal writes.
    pub journal_writes: u64,
    /// Their size.
    pub journal_bytes: u64,
    /// Bytes read from the journal, because their blocks had left the write cache.
    pub journal_read_bytes: u64,
    /// The shared files, as the host has last reported them.
    pub shared: crate::log::segment::span::Usage,
}

/// The memory of the read cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCacheUsage {
    /// In use.
    pub bytes: u64,
    /// Allocated, and ready for use.
    pub free_bytes: u64,
    /// Evicted from the cache or the window, but still pinned by replies.
    pub held_bytes: u64,
    /// The most that it may use.
    pub limit_bytes: u64,
    /// Freed to make room, since the start.
    pub evicted_bytes: u64,
    /// The slabs that the allocator has refused, since the start.
    pub refused_allocations: u64,
}

/// A cumulative histogram of durations, with fixed buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Samples up to each of [`Self::BOUNDS_US`] and above the previous one, then all others.
    pub counts: [u64; Self::BOUNDS_US.len() + 1],
    /// The sum of all samples, in nanoseconds.
    pub sum_ns: u128,
}

impl Histogram {
    /// Upper bounds of the buckets, in microseconds.
    pub const BOUNDS_US: [u64; 16] = [
        10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000,
        1_000_000, 5_000_000,
    ];

    pub(crate) fn record(&mut self, span: Nanos, count: u64) {
        let micros = span.0.div_ceil(1_000);
        self.counts[Self::BOUNDS_US.partition_point(|bound| *bound < micros)] += count;
        self.sum_ns += u128::from(span.0) * u128::from(count);
    }

    /// The number of samples.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Adds the samples of another histogram.
    pub fn add(&mut self, other: &Self) {
        for (count, other) in self.counts.iter_mut().zip(other.counts) {
            *count += other;
        }
        self.sum_ns += other.sum_ns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let mut histogram = Histogram::default();
        for nanos in [0, 10_000, 10_001, 5_000_000_000, 5_000_000_001] {
            histogram.record(Nanos(nanos), 1);
        }
        assert_eq!(histogram.counts[..2], [2, 1]);
        assert_eq!(histogram.counts[15..], [1, 1]);
        assert_eq!(histogram.count(), 5);
    }
}
