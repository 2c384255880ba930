//! The listener's memory budget. Each use has a fixed share, so slow consumers cannot delay
//! producers, and nothing waits for a share while it holds a part of that share.

mod pool;
pub(crate) mod throttle;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

pub(crate) use self::pool::{Admission, Charge, Owner, Pool};

const MIB: usize = 1 << 20;
/// What an array element of a request takes once it is decoded and answered.
pub(crate) const ELEMENT_SIZE: usize = 256;
pub(crate) const LARGE_CHECK_COUNT: u32 = 2;

/// The shares, apart from that of the groups.
pub(crate) struct Budget {
    /// Requests that are being received, or that wait for their turn.
    pub(crate) requests: Arc<Pool>,
    /// What connections remember of idempotent producers.
    pub(crate) producers: Arc<Pool>,
    /// Records that wait for their commit. A log without a quorum can fill only its own part.
    pub(crate) appends: Arc<Pool>,
    /// Requests that are being answered, and their unsent replies.
    pub(crate) replies: Arc<Pool>,
    /// The partitions of fetch sessions. Nothing waits for it: a consumer does without a session instead.
    pub(crate) sessions: Arc<Pool>,
    /// Records in unsent Fetch replies, and the reads in flight for them. Consumers queue for it.
    pub(crate) records: Arc<Pool>,
    /// Pages that wait for a consumer's next fetch. Nothing waits for it: the consumer reads them again instead.
    pub(crate) pages: Arc<Pool>,
    consumer_count: AtomicU64,
    /// Reads for the view of `__consumer_offsets`, of about 1 MiB each.
    pub(crate) reads: Semaphore,
    /// Searches by time, which read as much. They are slow, so they do not take the slots of fetches.
    pub(crate) searches: Semaphore,
    /// Those that wait for the archive.
    pub(crate) cold_searches: Semaphore,
    /// Checks of large batches. A compressed batch takes all slots.
    pub(crate) large_checks: Semaphore,
}

/// The full size of the pools below, which can be halved, and what reads add to that.
pub(crate) const POOLS_SIZE: usize = 256 * MIB;
pub(crate) const READS_SIZE: usize = 32 * MIB;

impl Budget {
    /// A budget that is `cut` bytes below the full one.
    pub(crate) fn new(cut: usize) -> Self {
        let unit = (POOLS_SIZE - cut.min(POOLS_SIZE / 2)) / (POOLS_SIZE / MIB);
        Self {
            requests: Pool::new(64 * unit, 32 * unit),
            producers: Pool::new(16 * unit, 8 * unit),
            appends: Pool::new(64 * unit, 8 * unit),
            replies: Pool::new(28 * unit, 14 * unit),
            sessions: Pool::new(20 * unit, 14 * unit),
            records: Pool::new(64 * unit, 32 * unit),
            pages: Pool::new(24 * MIB, 12 * MIB),
            consumer_count: AtomicU64::new(0),
            reads: Semaphore::new(4),
            searches: Semaphore::new(4),
            cold_searches: Semaphore::new(4),
            large_checks: Semaphore::new(LARGE_CHECK_COUNT as usize),
        }
    }
}

/// A view of the shares, for the metrics.
#[derive(Debug, Default)]
pub struct Gauges(Vec<(&'static str, Arc<Pool>)>);

impl Gauges {
    /// Each share's name, used bytes and limit.
    pub fn read(&self) -> impl Iterator<Item = (&'static str, usize, usize)> {
        self.0.iter().map(|(name, pool)| (*name, pool.used_size(), pool.limit))
    }
}

impl Budget {
    pub(crate) fn gauges(&self) -> Gauges {
        let pools = [
            ("requests", &self.requests),
            ("producers", &self.producers),
            ("appends", &self.appends),
            ("replies", &self.replies),
            ("sessions", &self.sessions),
            ("records", &self.records),
            ("large_records", &self.pages),
        ];
        Gauges(pools.map(|(name, pool)| (name, Arc::clone(pool))).into())
    }

    /// A number for the queues of readers.
    pub(crate) fn new_consumer(&self) -> u64 {
        self.consumer_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Whether a share that stalled connections can hold is nearly used up.
    pub(crate) fn is_scarce(&self, owner: &Owner) -> bool {
        [&self.requests, &self.replies].iter().any(|pool| pool.free(owner) < pool.owner_limit / 4)
    }
}
