//! One share of the memory budget, with its charges and its queue of consumers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ringwood_core::fair_queue::{Demand, FairQueue};
use ringwood_core::id::GroupId;
use tokio::sync::{Notify, oneshot};

use crate::lock;

/// An admission allows at most this part of the free memory, unless it has demanded more. Responses therefore shrink as the
/// share fills up.
const ALLOWANCE_PART: usize = 8;

/// Who is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Owner {
    /// Plaintext clients cannot be told apart, so only the pool's total limits them.
    Anonymous,
    User(Arc<str>),
    Log(GroupId),
}

/// A limited quantity. It admits a charge of any size while anything is free, so large requests do
/// not starve, and it is overdrawn by at most one charge per thread, and those that grow after their admission.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(super) limit: usize,
    pub(super) owner_limit: usize,
    pub(super) usage: Mutex<Usage>,
    released: Arc<Notify>,
    /// A consumer has had to wait in the queue.
    queued: Notify,
}

#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) total: usize,
    pub(super) by_owner: BTreeMap<Owner, usize>,
    pub(super) queue: FairQueue<u64, (Owner, oneshot::Sender<Charge>)>,
}

/// A part of a pool, which is returned on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    pub(super) pool: Arc<Pool>,
    pub(super) owner: Owner,
    pub(super) size: usize,
}

/// A consumer's admission at a pool.
#[derive(Debug)]
pub(crate) struct Admission {
    /// The demanded size.
    pub(crate) charge: Charge,
    /// The size to which the charge may grow.
    pub(crate) allowance: usize,
}

impl Admission {
    fn new(charge: Charge, free_size: usize) -> Self {
        let allowance = charge.size.max((charge.size + free_size) / ALLOWANCE_PART);
        Self { charge, allowance }
    }
}

/// A place in a pool's queue. A consumer that gives it up gets the same place when it asks again.
struct Place<'a>(&'a Pool, Option<oneshot::Receiver<Charge>>);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.1.take().is_some() {
            lock(&self.0.usage).queue.remove(|it| it.1.is_closed());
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
            queued: Notify::new(),
        })
    }

    pub(crate) fn free(&self, owner: &Owner) -> usize {
        self.free_in(&lock(&self.usage), owner)
    }

    fn free_in(&self, usage: &Usage, owner: &Owner) -> usize {
        let mut free_size = self.limit.saturating_sub(usage.total);
        if *owner != Owner::Anonymous
            && let Some(used) = usage.by_owner.get(owner)
        {
            free_size = free_size.min(self.owner_limit.saturating_sub(*used));
        }
        free_size
    }

    pub(crate) fn used_size(&self) -> usize {
        lock(&self.usage).total
    }

    pub(crate) fn is_half_free(&self, owner: &Owner) -> bool {
        self.free(owner) >= self.owner_limit / 2 && self.used_size() <= self.limit / 2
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

    /// An admission without a wait, if something is free. Whoever is then in the queue waits at the limit of another owner.
    pub(crate) fn try_admission(self: &Arc<Self>, owner: &Owner, size: usize) -> Option<Admission> {
        let free_size = self.free(owner);
        (free_size > 0)
            .then(|| Admission::new(self.charge(owner, size), free_size.saturating_sub(size)))
    }

    /// Waits in the queue until something is free, and charges the demanded size.
    pub(crate) async fn await_admission(
        self: &Arc<Self>,
        demand: Demand<u64>,
        owner: &Owner,
    ) -> Admission {
        let (sender, admission) = oneshot::channel();
        lock(&self.usage).queue.push(demand, (owner.clone(), sender));
        self.admit_queued();
        let mut place = Place(self, Some(admission));
        let charge = place.1.as_mut().expect("set above").await;
        place.1 = None;
        Admission::new(charge.expect("the pool keeps its queue"), self.free(owner))
    }

    /// Tells the queue how many bytes an admission has brought.
    pub(crate) fn correct_demand(&self, demand: Demand<u64>, size: usize) {
        lock(&self.usage).queue.correct(demand, size);
    }

    /// Ends when a consumer waits in the queue for memory that this owner could free.
    pub(crate) async fn wanted(&self, owner: &Owner) {
        loop {
            let queued = self.queued.notified();
            {
                let usage = lock(&self.usage);
                if !usage.queue.is_empty() && self.free_in(&usage, owner) == 0 {
                    return;
                }
            }
            queued.await;
        }
    }

    fn admit_queued(self: &Arc<Self>) {
        let next = || {
            let usage = &mut *lock(&self.usage);
            (usage.total < self.limit).then_some(())?;
            let (by_owner, limit) = (&usage.by_owner, Some(&self.owner_limit));
            usage.queue.pop(|_, (owner, _)| by_owner.get(owner) < limit)
        };
        while let Some((demand, (owner, sender))) = next() {
            let _ = sender.send(self.charge(&owner, demand.size));
        }
        if !lock(&self.usage).queue.is_empty() {
            self.queued.notify_waiters();
        }
    }

    /// `None` unless all of the size is free.
    pub(crate) fn try_charge(self: &Arc<Self>, owner: &Owner, size: usize) -> Option<Charge> {
        (self.free(owner) >= size).then(|| self.charge(owner, size))
    }

    /// Never waits.
    pub(crate) fn charge(self: &Arc<Self>, owner: &Owner, size: usize) -> Charge {
        let mut charge = Charge { pool: Arc::clone(self), owner: owner.clone(), size: 0 };
        charge.set(size);
        charge
    }
}

impl Charge {
    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Takes over another charge of the same pool and owner.
    pub(crate) fn merge(&mut self, mut other: Self) {
        let is_alike = Arc::ptr_eq(&self.pool, &other.pool) && self.owner == other.owner;
        assert!(is_alike, "only charges of one pool and owner add up");
        self.size += std::mem::take(&mut other.size);
    }

    /// Whether a request may hold it for a time that its client chooses. Such requests thus leave half of a share, and
    /// half of their user's part, to others.
    pub(crate) fn allows_waiting(&self) -> bool {
        let usage = lock(&self.pool.usage);
        let own = usage.by_owner.get(&self.owner).copied().unwrap_or(0);
        usage.total <= self.pool.limit / 2 && own <= self.pool.owner_limit / 2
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
        let has_line = !usage.queue.is_empty();
        drop(usage);
        if size < old {
            if has_line {
                pool.admit_queued();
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
        let mut admissions =
            [(1, &alice), (2, &bob), (3, &bob), (4, &nobody)].map(|(reader, owner)| {
                let (size, is_at_end) = (50, false);
                Box::pin(pool.await_admission(Demand { reader, size, is_at_end }, owner))
            });
        assert!(admissions.iter_mut().all(|it| it.now_or_never().is_none()));
        let [of_alice, mut last] = held;
        for at in 1..4 {
            drop(last);
            assert!(admissions[at + 1..].iter_mut().all(|it| it.now_or_never().is_none()));
            last = admissions[at].as_mut().now_or_never().unwrap().charge;
        }
        drop(of_alice);
        assert!(admissions[0].as_mut().now_or_never().is_some());
    }

    #[test]
    fn memory_is_wanted_only_from_those_who_could_free_it() {
        let pool = Pool::new(100, 50);
        let [alice, bob] = ["alice", "bob"].map(|name| Owner::User(name.into()));
        let is_wanted = || [&alice, &bob].map(|owner| pool.wanted(owner).now_or_never().is_some());
        assert_eq!(pool.try_admission(&alice, 4).unwrap().allowance, 12);
        let _held = pool.try_admission(&alice, 50).unwrap();
        assert!(pool.try_admission(&alice, 1).is_none());
        assert_eq!(is_wanted(), [false, false]);

        let mut wanted = Box::pin(pool.wanted(&alice));
        assert!(wanted.as_mut().now_or_never().is_none());
        let demand = Demand { reader: 1, size: 1, is_at_end: false };
        let mut admission = Box::pin(pool.await_admission(demand, &alice));
        assert!(admission.as_mut().now_or_never().is_none());
        assert!(wanted.now_or_never().is_some());
        assert_eq!(is_wanted(), [true, false]);
        let _rest = pool.try_admission(&bob, 50).unwrap();
        assert_eq!(is_wanted(), [true, true]);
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
