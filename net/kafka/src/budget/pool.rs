//! One share of the memory budget, with its charges and its line of consumers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::line::{Claim, Line};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use crate::lock;

/// A line that has not moved for this long is probably held up by consumers that do not read.
pub(super) const PROBE_DELAY: Duration = Duration::from_millis(50);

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
    pub(super) limit: usize,
    pub(super) owner_limit: usize,
    pub(super) usage: Mutex<Usage>,
    released: Arc<Notify>,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) total: usize,
    pub(super) by_owner: BTreeMap<Owner, usize>,
    pub(super) line: Line<u64, (Owner, oneshot::Sender<Charge>)>,
    turn_count: u64,
}

/// A part of a pool, which is returned on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    pub(super) pool: Arc<Pool>,
    pub(super) owner: Owner,
    pub(super) size: usize,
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
        Arc::new(Self { limit, owner_limit, usage: Mutex::default(), released: Arc::default() })
    }

    pub(crate) fn free(&self, owner: &Owner) -> usize {
        let usage = lock(&self.usage);
        let used = usage.by_owner.get(owner).copied();
        let own = used.map_or(usize::MAX, |used| self.owner_limit.saturating_sub(used));
        own.min(self.limit.saturating_sub(usage.total))
    }

    pub(crate) fn is_half_free(&self, owner: &Owner) -> bool {
        self.free(owner) >= self.owner_limit / 2 && lock(&self.usage).total <= self.limit / 2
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
    pub(super) async fn take_turn(self: &Arc<Self>, claim: Claim<u64>, owner: &Owner) -> Charge {
        let (sender, turn) = oneshot::channel();
        lock(&self.usage).line.push(claim, (owner.clone(), sender));
        self.grant_turns();
        let mut place = Place(self, Some(turn));
        let charge = place.1.as_mut().expect("set above").await;
        place.1 = None;
        charge.expect("the pool keeps its line")
    }

    /// Ends once the line has stopped moving.
    pub(super) async fn standstill(&self) {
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
            let next = usage.line.pop(|_, (owner, _)| by_owner.get(owner) < limit)?;
            usage.turn_count += 1;
            Some(next)
        };
        while let Some((claim, (owner, sender))) = next() {
            let _ = sender.send(self.charge(&owner, claim.size));
        }
    }

    /// Never waits.
    pub(crate) fn charge(self: &Arc<Self>, owner: &Owner, size: usize) -> Charge {
        let mut charge = Charge { pool: Arc::clone(self), owner: owner.clone(), size: 0 };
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
        let [alice, bob, nobody] =
            [Owner::User("alice".into()), Owner::User("bob".into()), Owner::Anonymous];
        let held = [&alice, &nobody].map(|it| pool.charge(it, 50));
        let mut turns = [(1, &alice), (2, &bob), (3, &bob), (4, &nobody)].map(|(reader, owner)| {
            let (size, is_at_end) = (50, false);
            Box::pin(pool.take_turn(Claim { reader, size, is_at_end }, owner))
        });
        assert!(turns.iter_mut().all(|it| it.now_or_never().is_none()));
        let [of_alice, mut last] = held;
        for at in 1..4 {
            drop(last);
            assert!(turns[at + 1..].iter_mut().all(|it| it.now_or_never().is_none()));
            last = turns[at].as_mut().now_or_never().unwrap();
        }
        drop(of_alice);
        assert!(turns[0].as_mut().now_or_never().is_some());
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
