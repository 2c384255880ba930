//! Renews and releases all of a client's leases. Those that are due at about the same time share one request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::Request;
use ringwood_core::id::Nanos;
use ringwood_core::lease::{Answer, BATCH_COUNT_MAX, Command, Owner, Tenure};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::{HEDGE_MAX, Lease, hedge};
use crate::client::queue::Shared;
use crate::client::{CatalogError, nanos};
use crate::clock;
use crate::threading::lock;

/// Renewal times are rounded down to this fraction of the TTL, so that they coincide.
const SLOTS_PER_TTL: u64 = 32;
/// With this many releases in progress, new claims wait.
const RELEASE_COUNT_MAX: usize = 256;

#[derive(Clone, Debug)]
struct Kept {
    name: String,
    ttl: Duration,
    tenure: watch::Sender<Option<Tenure>>,
    /// The program has the guard.
    is_won: bool,
    /// Its entry in `due`.
    due_at: Nanos,
}

#[derive(Debug, Default)]
struct Claims {
    /// Every claim that the cluster may have.
    kept: BTreeMap<u64, Kept>,
    /// When to renew which claim.
    due: BTreeSet<(Nanos, u64)>,
    has_timer: bool,
}

#[derive(Debug, Default)]
pub(in crate::client) struct Keeper {
    claims: Mutex<Claims>,
    /// Notified when the timer must fire earlier.
    rescheduled: Notify,
    /// Has a receiver for each dropped lease that is still being released.
    pub(in crate::client) releasing: watch::Sender<()>,
}

impl Keeper {
    /// Records a claim before it is sent, so that it is released whatever happens.
    pub(super) async fn add(lease: &Lease) {
        let keeper = &lease.client.shared().keeper;
        if keeper.releasing.receiver_count() >= RELEASE_COUNT_MAX {
            keeper.releasing.closed().await;
        }
        keeper.remove(lease.claim);
        let kept = Kept {
            name: lease.name.clone(),
            ttl: lease.ttl,
            tenure: lease.tenure.clone(),
            is_won: false,
            due_at: Nanos(0),
        };
        lock(&keeper.claims).kept.insert(lease.claim, kept);
    }

    /// Marks a claim whose guard goes to the program. Either this fails, or `close` ends the tenure.
    pub(super) fn win(lease: &Lease) -> Result<(), CatalogError> {
        let shared = lease.client.shared();
        let mut claims = lock(&shared.keeper.claims);
        let kept = claims.kept.get_mut(&lease.claim);
        let kept = kept.filter(|_| !shared.calls.is_closed());
        kept.ok_or(CatalogError::Closed)?.is_won = true;
        Ok(())
    }

    /// Forgets a claim, and returns its lease's name.
    pub(super) fn remove(&self, claim: u64) -> Option<String> {
        let mut claims = lock(&self.claims);
        let kept = claims.kept.remove(&claim)?;
        claims.due.remove(&(kept.due_at, claim));
        Some(kept.name)
    }

    /// Releases a claim in the background. If that fails, it expires.
    pub(super) fn release(shared: &Arc<Shared>, claim: u64) {
        let releasing = shared.keeper.releasing.subscribe();
        if let Some(name) = shared.keeper.remove(claim) {
            let (client, owner) = (Arc::clone(shared), Owner::Claim(claim));
            shared.calls.runtime.spawn(async move {
                let request = Request::lease(Command::Release { name, owner });
                let _ = client.calls.call::<(Answer, u64)>(request, HEDGE_MAX).await;
                drop(releasing);
            });
        }
    }

    /// Ends every tenure, and withdraws the candidates.
    pub(in crate::client) fn close(shared: &Arc<Shared>) {
        let all = lock(&shared.keeper.claims).kept.clone();
        for (claim, kept) in all {
            kept.tenure.send_replace(None);
            if !kept.is_won {
                Self::release(shared, claim);
            }
        }
    }

    /// Plans a claim's next renewal.
    pub(super) fn schedule(shared: &Arc<Shared>, claim: u64) {
        let (now, claims) = (clock::now(), &mut *lock(&shared.keeper.claims));
        let Some(kept) = claims.kept.get_mut(&claim) else {
            return;
        };
        let Some(tenure) = kept.tenure.borrow().filter(|it| it.ends_at() > now) else {
            return;
        };
        let slot = nanos(kept.ttl).0 / SLOTS_PER_TTL;
        claims.due.remove(&(kept.due_at, claim));
        kept.due_at = Nanos(tenure.renew_at().0.max(now.0 + slot) / slot * slot);
        if claims.due.first().is_none_or(|it| kept.due_at < it.0) {
            shared.keeper.rescheduled.notify_one();
        }
        claims.due.insert((kept.due_at, claim));
        if !std::mem::replace(&mut claims.has_timer, true) {
            let client = Arc::clone(shared);
            let timer = async move { client.calls.unless_closed(renew_when_due(&client)).await };
            shared.calls.runtime.spawn(timer);
        }
    }
}

/// Never ends. Dropping it also ends the renewals in progress.
async fn renew_when_due(shared: &Arc<Shared>) {
    let mut renewals = JoinSet::new();
    loop {
        while renewals.try_join_next().is_some() {}
        let pause = {
            let (now, claims) = (clock::now(), &mut *lock(&shared.keeper.claims));
            let due = Vec::from_iter(claims.due.extract_if(..(now, u64::MAX), |_| true));
            for batch in due.chunks(BATCH_COUNT_MAX) {
                let batch = batch.iter().map(|(_, id)| (*id, claims.kept[id].clone()));
                renewals.spawn(renew(Arc::clone(shared), batch.collect()));
            }
            claims.due.first().map_or(Duration::MAX, |it| Duration::from_nanos(it.0.since(now).0))
        };
        let _ = tokio::time::timeout(pause, shared.keeper.rescheduled.notified()).await;
    }
}

async fn renew(shared: Arc<Shared>, batch: BTreeMap<u64, Kept>) {
    let Some(ttl) = batch.values().map(|kept| kept.ttl).min() else {
        return;
    };
    let command =
        Command::RenewAll(batch.iter().map(|(id, kept)| (kept.name.clone(), *id)).collect());
    let (request, sent_at) = (Request::lease(command), clock::now());
    let answer = shared.calls.call::<(Answer, u64)>(request, hedge(ttl)).await;
    for (id, kept) in &batch {
        if let Ok((Answer::Missing(missing), _)) = &answer {
            // An extension wakes nobody: a waiter checks again when its timer fires.
            kept.tenure.send_if_modified(|tenure| {
                tenure.iter_mut().for_each(|it| it.renewed(clock::now(), sent_at));
                tenure.take_if(|_| missing.contains(id)).is_some()
            });
        }
        Keeper::schedule(&shared, *id);
    }
}
