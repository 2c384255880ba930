//! The listener's memory budget. Each use has a fixed share, so slow consumers cannot delay
//! producers, and nothing waits for a share while it holds a part of that share.

pub(crate) mod throttle;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::limits::READER_PATIENCE;
use ringwood_core::line::{Claim, Line};
use ringwood_net::memory::wanted_back;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use crate::lock;

const MIB: usize = 1 << 20;
/// What an array element of a request takes once it is decoded and answered.
pub(crate) const ELEMENT_SIZE: usize = 256;
pub(crate) const LARGE_CHECK_COUNT: u32 = 2;
/// How often a response that is being written is checked for progress.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A consumer that has read some of its response may pause this long. A slow reader's window opens in steps.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A line that has not moved for this long is probably held up by consumers that do not read.
const PROBE_DELAY: Duration = Duration::from_millis(50);
/// A consumer that has no turn by then gets an empty response, long before it would give up on the request.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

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
        (self.0.iter()).map(|(name, pool)| (*name, lock(&pool.usage).total, pool.limit))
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

    /// Waits until a Fetch response has memory, and returns its empty charge.
    pub(crate) async fn admit_records(&self, owner: &Owner) -> Charge {
        tokio::select! {
            biased;
            () = self.records.admit(owner) => {}
            () = self.small_records.admit(owner) => {}
        }
        self.records_without_turn(owner)
    }

    /// An empty charge for records, in the share that has more memory free.
    pub(crate) fn records_without_turn(&self, owner: &Owner) -> Charge {
        match self.records.free(owner) < self.small_records.free(owner) {
            true => self.small_records.charge(owner, 0),
            false => self.records.charge(owner, 0),
        }
    }

    pub(crate) fn new_consumer(&self) -> u64 {
        self.consumer_count.fetch_add(1, Ordering::Relaxed)
    }

    /// Ends when the consumer of a response must be disconnected: it has stopped reading, others wait for its share,
    /// and such responses hold more than their part of the memory. `progress` changes whenever it reads.
    pub(crate) async fn eviction<T: Eq>(
        &self,
        response: &RefCell<Charge>,
        progress: impl Fn() -> T,
    ) {
        let mut charge = self.stalled.charge(&Owner::Anonymous, 0);
        // Until then, the socket's buffers fill.
        sleep(STALL_CHECK_INTERVAL).await;
        let (mut seen, mut stall) = (progress(), STALL_CHECK_INTERVAL);
        let mut stall_timeout = Duration::from_nanos(READER_PATIENCE.0);
        loop {
            sleep(STALL_CHECK_INTERVAL).await;
            stall += STALL_CHECK_INTERVAL;
            if std::mem::replace(&mut seen, progress()) != seen {
                (stall, stall_timeout) = (Duration::ZERO, PAUSE_MAX);
            }
            let response = response.borrow();
            charge.set(response.size * usize::from(stall >= stall_timeout));
            let has_line = || !lock(&response.pool.usage).line.is_empty();
            if stall >= stall_timeout && charge.free() == 0 && has_line() {
                return;
            }
        }
    }

    /// Runs while a response is being written, and ends when its rest must be copied. A slow response is not charged
    /// for what it has in a cache, until the cache wants that back. `None` if there was no room for the copy in time.
    pub(crate) async fn borrow_from_cache(
        &self,
        charge: &RefCell<Charge>,
        cached_size: &dyn Fn() -> usize,
        timeout: Duration,
    ) -> Option<()> {
        sleep(PROBE_DELAY).await;
        let (size, cached_size) = (charge.borrow().size, cached_size());
        charge.borrow_mut().set(size.saturating_sub(cached_size));
        let mut refused_at = None;
        loop {
            wanted_back().await;
            if cached_size == 0 || self.allows_waiting(&charge.borrow()) {
                charge.borrow_mut().set(size);
                return Some(());
            }
            (refused_at.get_or_insert_with(Instant::now).elapsed() < timeout).then_some(())?;
        }
    }

    /// Waits for a response's turn. `None` means that the consumer gets an empty response.
    ///
    /// If the line does not move, that response is a probe. A consumer that has stopped reading does not ask again, and
    /// so takes no memory. One that does ask again is waiting for records, and may take its turn at the reserve.
    pub(crate) async fn turn(
        &self,
        claim: Claim<u64>,
        owner: &Owner,
        is_large: bool,
        is_probed: bool,
    ) -> Option<Charge> {
        let pool = self.records_for(is_large);
        let reserve = self.small_records.take_turn(claim, &Owner::Probed);
        tokio::select! {
            biased;
            charge = pool.take_turn(claim, owner) => Some(charge),
            charge = reserve, if is_probed && !is_large => Some(charge),
            () = pool.standstill(), if !is_probed => None,
            () = sleep(TURN_TIMEOUT) => None,
        }
    }

    /// The share at which a response takes its turn.
    pub(crate) fn records_for(&self, is_large: bool) -> &Arc<Pool> {
        [&self.records, &self.large_records][usize::from(is_large)]
    }

    pub(crate) fn is_reserve(&self, charge: &Charge) -> bool {
        Arc::ptr_eq(&charge.pool, &self.small_records)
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
        [
            &self.requests,
            &self.replies,
            &self.records,
            &self.large_records,
            &self.small_records,
        ]
        .iter()
        .any(|pool| pool.free(owner) < pool.owner_limit / 4)
    }
}

/// Who is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Owner {
    /// Plaintext clients cannot be told apart, so only the pool's total limits them.
    Anonymous,
    User(Arc<str>),
    Log(GroupId),
    /// All consumers that use the reserve after a probe.
    Probed,
}

/// A limited quantity. It admits a charge of any size while anything is free, so large requests do
/// not starve, and it is overdrawn by at most one charge per thread, and those that grow after their admission.
#[derive(Debug)]
pub(crate) struct Pool {
    limit: usize,
    owner_limit: usize,
    usage: Mutex<Usage>,
    released: Arc<Notify>,
}

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    by_owner: BTreeMap<Owner, usize>,
    line: Line<u64, (Owner, oneshot::Sender<Charge>)>,
    turn_count: u64,
}

/// A part of a pool, which is returned on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    pool: Arc<Pool>,
    owner: Owner,
    size: usize,
}

/// A place in a pool's line. A consumer that gives it up gets the same place when it asks again.
struct Place<'a>(&'a Pool, Option<oneshot::Receiver<Charge>>);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.1.take().is_some() {
            lock(&self.0.usage).line.remove(|it| it.1.is_closed());
        }
    }
}

impl Pool {
    pub(crate) fn new(limit: usize, owner_limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            owner_limit,
            usage: Mutex::default(),
            released: Arc::default(),
        })
    }

    pub(crate) fn free(&self, owner: &Owner) -> usize {
        let usage = lock(&self.usage);
        let used = usage.by_owner.get(owner).copied();
        let own = used.map_or(usize::MAX, |used| self.owner_limit.saturating_sub(used));
        own.min(self.limit.saturating_sub(usage.total))
    }

    /// Waits until something is free.
    pub(crate) async fn admit(&self, owner: &Owner) {
        // Each waiter holds a clone. Those that a release has woken go first.
        if Arc::strong_count(&self.released) > 1 {
            tokio::task::yield_now().await;
        }
        while self.free(owner) == 0 {
            // Another thread may release between the check and the wait.
            let released = Arc::clone(&self.released).notified_owned();
            if self.free(owner) == 0 {
                released.await;
            }
        }
    }

    /// Waits in line until something is free, and charges the claimed size.
    async fn take_turn(self: &Arc<Self>, claim: Claim<u64>, owner: &Owner) -> Charge {
        let (sender, turn) = oneshot::channel();
        lock(&self.usage).line.push(claim, (owner.clone(), sender));
        self.grant_turns();
        let mut place = Place(self, Some(turn));
        let charge = place.1.as_mut().expect("set above").await;
        place.1 = None;
        charge.expect("the pool keeps its line")
    }

    /// Ends once the line has stopped moving.
    async fn standstill(&self) {
        let (count, mut seen) = (|| Some(lock(&self.usage).turn_count), None);
        while std::mem::replace(&mut seen, count()) != seen {
            sleep(PROBE_DELAY).await;
        }
    }

    fn grant_turns(self: &Arc<Self>) {
        let next = || {
            let usage = &mut *lock(&self.usage);
            (usage.total < self.limit).then_some(())?;
            let (by_owner, limit) = (&usage.by_owner, Some(&self.owner_limit));
            let next = usage
                .line
                .pop(|_, (owner, _)| by_owner.get(owner) < limit)?;
            usage.turn_count += 1;
            Some(next)
        };
        while let Some((claim, (owner, sender))) = next() {
            let _ = sender.send(self.charge(&owner, claim.size));
        }
    }

    /// Never waits.
    pub(crate) fn charge(self: &Arc<Self>, owner: &Owner, size: usize) -> Charge {
        let mut charge = Charge {
            pool: Arc::clone(self),
            owner: owner.clone(),
            size: 0,
        };
        charge.set(size);
        charge
    }
}

impl Charge {
    /// Tells the line how many bytes this turn has brought.
    pub(crate) fn correct_turn(&self, claim: Claim<u64>, size: usize) {
        lock(&self.pool.usage).line.correct(claim, size);
    }

    /// What the owner could use in all, with this charge.
    pub(crate) fn available(&self) -> usize {
        self.size + self.free()
    }

    pub(crate) fn free(&self) -> usize {
        self.pool.free(&self.owner)
    }

    pub(crate) fn set(&mut self, size: usize) {
        let (pool, old) = (&self.pool, std::mem::replace(&mut self.size, size));
        if size == old {
            return;
        }
        let mut usage = lock(&pool.usage);
        usage.total = usage.total + size - old;
        if self.owner != Owner::Anonymous {
            let used = usage.by_owner.entry(self.owner.clone()).or_default();
            *used = *used + size - old;
            if *used == 0 {
                usage.by_owner.remove(&self.owner);
            }
        }
        let has_line = !usage.line.is_empty();
        drop(usage);
        if size < old {
            if has_line {
                pool.grant_turns();
            }
            pool.released.notify_waiters();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn turns_go_in_order_but_pass_an_owner_at_its_limit() {
        let pool = Pool::new(100, 50);
        let [alice, bob, nobody] = [
            Owner::User("alice".into()),
            Owner::User("bob".into()),
            Owner::Anonymous,
        ];
        let held = [&alice, &nobody].map(|it| pool.charge(it, 50));
        let mut turns = [(1, &alice), (2, &bob), (3, &bob), (4, &nobody)].map(|(reader, owner)| {
            let (size, is_at_end) = (50, false);
            Box::pin(pool.take_turn(
                Claim {
                    reader,
                    size,
                    is_at_end,
                },
                owner,
            ))
        });
        assert!(turns.iter_mut().all(|it| it.now_or_never().is_none()));
        let [of_alice, mut last] = held;
        for at in 1..4 {
            drop(last);
            assert!(
                turns[at + 1..]
                    .iter_mut()
                    .all(|it| it.now_or_never().is_none())
            );
            last = turns[at].as_mut().now_or_never().unwrap();
        }
        drop(of_alice);
        assert!(turns[0].as_mut().now_or_never().is_some());
    }

    #[tokio::test]
    async fn a_line_that_stands_still_probes_its_consumers() {
        let (budget, owner) = (Budget::new(0), Owner::Anonymous);
        let turn = |reader, is_probed| {
            let (size, is_at_end) = (MIB, false);
            budget.turn(
                Claim {
                    reader,
                    size,
                    is_at_end,
                },
                &owner,
                false,
                is_probed,
            )
        };
        let mut stalled = budget.records.charge(&owner, 64 * MIB);
        let start = Instant::now();
        assert!(turn(0, false).await.is_none());
        assert!(start.elapsed() >= PROBE_DELAY);
        assert!(lock(&budget.records.usage).line.is_empty());
        // Probed consumers leave half of the reserve to those at the end.
        let _held = [1, 2, 3, 4].map(|it| turn(it, true).now_or_never().unwrap().unwrap());
        assert_eq!(budget.small_records.free(&owner), 4 * MIB);
        let mut waiting = Box::pin(turn(5, true));
        assert!(waiting.as_mut().now_or_never().is_none());
        stalled.set(0);
        assert!(!budget.is_reserve(&waiting.await.unwrap()));
        assert!(lock(&budget.small_records.usage).line.is_empty());
    }

    #[test]
    fn an_owner_waits_at_its_limit_while_others_are_admitted() {
        let pool = Pool::new(100, 50);
        let [alice, bob] = ["alice", "bob"].map(|name| Owner::User(name.into()));
        let mut held = pool.charge(&alice, 70);
        assert!(pool.admit(&bob).now_or_never().is_some());
        let mut waiting = Box::pin(pool.admit(&alice));
        assert!(waiting.as_mut().now_or_never().is_none());

        let rest = pool.charge(&Owner::Anonymous, 60);
        held.set(40);
        assert_eq!(pool.free(&bob), 0);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(rest);
        assert!(waiting.now_or_never().is_some());
        assert_eq!((pool.free(&alice), pool.free(&bob)), (10, 60));
        drop(held);
        assert!(lock(&pool.usage).by_owner.is_empty());
    }
}
