//! How consumers take turns at the shares for records, and what happens to those that stop reading.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::limits::READER_PATIENCE;
use ringwood_core::line::Claim;
use ringwood_net::memory::wanted_back;
use tokio::time::{Instant, sleep};

use super::pool::PROBE_DELAY;
use super::{Budget, Charge, Owner, Pool};
use crate::lock;

/// How often a response that is being written is checked for progress.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A consumer that has read some of its response may pause this long. A slow reader's window opens in steps.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A consumer that has no turn by then gets an empty response, long before it would give up on the request.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

impl Budget {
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
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::budget::MIB;

    #[tokio::test]
    async fn a_line_that_stands_still_probes_its_consumers() {
        let (budget, owner) = (Budget::new(0), Owner::Anonymous);
        let turn = |reader, is_probed| {
            let (size, is_at_end) = (MIB, false);
            budget.turn(Claim { reader, size, is_at_end }, &owner, false, is_probed)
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
}
