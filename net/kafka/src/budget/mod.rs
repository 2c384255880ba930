//! The listener's memory budget. Each use has a fixed share, so slow consumers cannot delay
//! producers, and nothing waits for a share while it holds a part of that share.

mod pool;
pub(crate) mod throttle;
mod turns;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::Semaphore;

pub(crate) use self::pool::{Charge, Owner, Pool};
use crate::lock;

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
    /// Records in unsent Fetch replies, and the reads in flight for them. Consumers that are behind take turns at it.
    pub(crate) records: Arc<Pool>,
    /// The same for responses that start with a large record, so that slow readers of those hold up no others.
    /// It also holds the pages that connections keep for their next fetches.
    large_records: Arc<Pool>,
    /// The same for consumers at the end, while `records` is used up. It takes no record beyond a response's limits.
    /// Consumers that have answered a probe may use half of it.
    small_records: Arc<Pool>,
    /// Those among the replies whose consumers have stopped reading.
    stalled: Arc<Pool>,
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
            sessions: Pool::new(12 * unit, 8 * unit),
            records: Pool::new(64 * unit, 32 * unit),
            large_records: Pool::new(24 * MIB, 12 * MIB),
            small_records: Pool::new(8 * unit, 4 * unit),
            stalled: Pool::new(16 * unit, 16 * unit),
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
        self.0.iter().map(|(name, pool)| (*name, lock(&pool.usage).total, pool.limit))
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
            ("large_records", &self.large_records),
            ("small_records", &self.small_records),
        ];
        Gauges(pools.map(|(name, pool)| (name, Arc::clone(pool))).into())
    }

    /// Whether a request may hold this charge for a time that its client chooses. Such requests thus leave half
    /// of a share, half of their user's part, and the whole reserve to others.
    pub(crate) fn allows_waiting(&self, charge: &Charge) -> bool {
        let (pool, usage) = (&charge.pool, lock(&charge.pool.usage));
        let own = usage.by_owner.get(&charge.owner).copied().unwrap_or(0);
        !self.is_reserve(charge) && usage.total <= pool.limit / 2 && own <= pool.owner_limit / 2
    }

    /// Whether a share that stalled connections can hold is nearly used up.
    pub(crate) fn is_scarce(&self, owner: &Owner) -> bool {
        [&self.requests, &self.replies, &self.records, &self.large_records, &self.small_records]
            .iter()
            .any(|pool| pool.free(owner) < pool.owner_limit / 4)
    }
}
