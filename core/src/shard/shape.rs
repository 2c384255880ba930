//! The sizes of a shard's journal, buffers, segments and reads.

use crate::limits::{
    ARENA_COUNT_MAX, ARENA_LOG_COUNT, ARENA_SIZE, BLOCK_SIZE_MAX, CARRY_DECIDED_PART,
    CATCH_UP_SIZE, JOURNAL_WRITES_MAX, LARGE_BODY_SIZE_MAX, SECTOR_SIZE, SEGMENT_SIZE_MAX,
    SEGMENT_WRITE_SIZE, SEGMENT_WRITE_SIZE_MIN,
};
use crate::limits::{EXTENDED_PRODUCER_SIZE_MAX, LOG_PRODUCER_COUNT_MAX};
use crate::log::ring::Ring;
use crate::log::segment::SEGMENT_HEAD_SIZE_MAX;
use crate::raft::Bounds;
use crate::topology::Log;

/// A log's granularity is no finer than this part of its retention limit. That bounds its files and samples.
pub(super) const GRANULE_COUNT_MAX: u64 = 1024;

/// Compaction frees whole segments, so those of a compacted log start at this size.
const COMPACTED_SEGMENT_SIZE: u64 = 4 << 20;
/// They grow to this part of the log, which bounds the number of files.
const COMPACTED_SEGMENT_PART: u64 = 32;

/// A segment of a tiered log is at most this part of its local size limit.
const LOCAL_SEGMENT_PART: u64 = 4;

fn is_compacted(log: &Log) -> bool {
    log.compaction.is_on() || log.is_kept()
}

/// Sizes in bytes, and concurrency limits. Nodes use [`Shape::STANDARD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The geometry of the journal files.
    pub ring: Ring,
    /// The size of one journal buffer.
    pub arena_size: usize,
    /// The number of journal buffers.
    pub arena_count: usize,
    /// The committed bytes of a log that trigger a segment write.
    pub segment_write_size: usize,
    /// A segment is closed rather than grow beyond this.
    pub segment_size_max: u64,
    /// The size of a segment read, in whole sectors.
    pub segment_read_size: usize,
    /// The size of a catch-up chunk.
    pub catch_up_size: usize,
    /// The memory for the fragments of large appends that are still arriving.
    pub held_size_max: u64,
    /// The limits of one group.
    pub bounds: Bounds,
    /// Journal writes in flight at a time, 1 to [`JOURNAL_WRITES_MAX`].
    pub journal_writes_max: usize,
    /// Whether a leader sends blocks before they are durable on its own disk.
    pub sends_early: bool,
}

impl Shape {
    /// The sizes in `limits`.
    pub const STANDARD: Self = Self {
        ring: Ring::STANDARD,
        arena_size: ARENA_SIZE,
        arena_count: ARENA_COUNT_MAX,
        segment_write_size: SEGMENT_WRITE_SIZE,
        segment_size_max: SEGMENT_SIZE_MAX,
        segment_read_size: (BLOCK_SIZE_MAX + 2 * SECTOR_SIZE - 1) & !(SECTOR_SIZE - 1),
        catch_up_size: CATCH_UP_SIZE,
        held_size_max: 2 * LARGE_BODY_SIZE_MAX as u64,
        bounds: Bounds::STANDARD,
        journal_writes_max: JOURNAL_WRITES_MAX,
        sends_early: true,
    };

    /// More logs need more cache: their blocks are scattered in the journal, so segment writes take
    /// them from memory.
    pub(super) fn for_logs(self, log_count: usize) -> Self {
        Self { arena_count: self.arena_count.max(log_count.div_ceil(ARENA_LOG_COUNT)), ..self }
    }

    /// The size of a log's segments, if compaction, or its size limit and granularity, ask for less than the usual one.
    pub(super) fn small_segment_size(&self, log: &Log) -> Option<u64> {
        if is_compacted(log) {
            return Some(COMPACTED_SEGMENT_SIZE.min(self.segment_size_max));
        }
        let local = log.tiering.local().and_then(|it| it.bytes);
        let wanted = [log.granularity.bytes, local.map(|it| it / LOCAL_SEGMENT_PART)];
        let size = wanted
            .into_iter()
            .flatten()
            .min()?
            .max(local.or(log.retention?.bytes)? / GRANULE_COUNT_MAX)
            .max(self.segment_write_size as u64 / 2);
        (size < self.segment_size_max).then_some(size)
    }

    /// The size at which a log's segment is closed. Its segments hold `stored` bytes.
    #[must_use]
    pub fn segment_size(&self, log: &Log, stored: u64) -> u64 {
        match self.small_segment_size(log) {
            Some(least) if is_compacted(log) => {
                (stored / COMPACTED_SEGMENT_PART).clamp(least, self.segment_size_max)
            }
            size => size.unwrap_or(self.segment_size_max),
        }
    }

    /// The bytes that one segment write of a log collects.
    pub(super) fn batch_size(&self, log: &Log) -> usize {
        let small = self.small_segment_size(log);
        small.map_or(self.segment_write_size, |size| self.segment_write_size.min(size as usize))
    }

    /// The producers that a log remembers. Its checkpoint must fit in a flush.
    #[must_use]
    pub fn producer_count_max(&self) -> usize {
        LOG_PRODUCER_COUNT_MAX
            .min((self.ring.run_size - 5 * SECTOR_SIZE) / EXTENDED_PRODUCER_SIZE_MAX)
    }

    /// For tests: in a short run the journal wraps, caches evict and segments are sealed.
    #[cfg(feature = "sim")]
    pub const SMALL: Self = Self {
        ring: Ring { file_size: 512 << 10, file_count: 3, run_size: 64 << 10 },
        arena_size: 256 << 10,
        arena_count: 4,
        segment_write_size: 32 << 10,
        segment_size_max: 96 << 10,
        segment_read_size: 128 << 10,
        catch_up_size: 64 << 10,
        held_size_max: 512 << 10,
        bounds: Bounds { tail_keep_count: 10, undecided_size_full: 256 << 10 },
        journal_writes_max: JOURNAL_WRITES_MAX,
        sends_early: true,
    };

    /// A leader refuses appends when this many committed bytes wait for segments. The journal frees
    /// whole files, so filling it would stall every log.
    pub(super) fn backlog_size_max(&self) -> u64 {
        // The limit must leave enough to trigger a write.
        let write_size = self.segment_write_size as u64;
        (self.ring.undecided_size_max() / 4 * 3).max(2 * write_size)
    }

    /// Fewer committed bytes than this are relocated in the journal instead of written to a
    /// segment.
    pub(super) fn segment_write_size_min(&self) -> u64 {
        let part = SEGMENT_WRITE_SIZE / SEGMENT_WRITE_SIZE_MIN;
        (self.segment_write_size / part) as u64
    }

    /// The limit on such bytes over all logs.
    pub(super) fn relocated_size_max(&self) -> u64 {
        self.ring.file_size * u64::from(self.ring.file_count) / CARRY_DECIDED_PART
    }

    /// The journal bytes that the write cache always holds. One arena is being filled, and each may end with
    /// the unused room for a flush.
    pub(super) fn cached_size(&self) -> u64 {
        ((self.arena_count - 1).max(1) * (self.arena_size - self.ring.run_size)) as u64
    }

    /// When many bytes wait, logs are written to segments once their blocks are this many journal
    /// bytes old. The rest of the cache leaves time to write them all.
    pub(super) fn small_log_lag(&self) -> u64 {
        (self.ring.file_size / 4 * 3).min(self.cached_size() / 8 * 5)
    }

    /// One segment write with head and padding. A half-full batch may still take the largest block.
    pub(super) fn segment_memory_size(&self) -> usize {
        let gathered =
            self.segment_write_size.max(self.segment_write_size / 2 + self.block_size_max());
        (gathered + SEGMENT_HEAD_SIZE_MAX + SECTOR_SIZE).next_multiple_of(SECTOR_SIZE)
    }

    /// The number of segment write buffers.
    pub(super) fn segment_memory_count(&self) -> usize {
        (self.arena_count / 2).max(2)
    }

    /// How far a sequential reader's blocks are read ahead: about two fetch replies.
    pub(super) fn read_ahead_size(&self) -> usize {
        2 * self.segment_read_size
    }

    /// The smallest read cache that leaves room to read ahead for a few readers: 16 MiB on a node.
    #[must_use]
    pub fn read_cache_size_min(&self) -> usize {
        16 << self.segment_read_size.ilog2()
    }

    /// The size of a client's read in an unindexed part of a segment while the journal is busy.
    pub(super) fn busy_read_size(&self) -> usize {
        (self.segment_read_size / 4).next_multiple_of(SECTOR_SIZE)
    }

    fn block_size_max(&self) -> usize {
        self.ring.run_size.min(BLOCK_SIZE_MAX)
    }

    pub(super) fn assert_valid(&self) {
        self.ring.assert_sound();
        assert!(
            self.arena_size >= 4 * self.ring.run_size,
            "an arena must hold at least four flushes"
        );
        assert!(
            self.segment_read_size >= self.block_size_max() + SECTOR_SIZE
                && self.segment_read_size.is_multiple_of(SECTOR_SIZE),
            "a block must be whole in one read, wherever it begins"
        );
        assert!(
            self.segment_size_max <= SEGMENT_SIZE_MAX,
            "the segment size exceeds what a footer can index"
        );
    }
}
