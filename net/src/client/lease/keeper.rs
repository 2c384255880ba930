//! Renews all of a client's leases. Those that are due at about the same time share one request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::Request;
use ringwood_core::id::Nanos;
use ringwood_core::lease::{Answer, BATCH_COUNT_MAX, Command, Tenure};
use tokio::sync::watch;

use super::{Lease, hedge};
use crate::client::nanos;
use crate::client::queue::Shared;
use crate::clock;
use crate::threading::lock;

/// Renewal times are rounded down to this fraction of the TTL, so that they coincide.
const SLOTS_PER_TTL: u64 = 32;

#[derive(Clone, Debug)]
struct Kept {
    name: String,
    ttl: Duration,
    tenure: watch::Sender<Option<Tenure>>,
}

#[derive(Debug, Default)]
struct Claims {
    kept: BTreeMap<u64, Kept>,
    /// The claims to renew at each time. A task sleeps for each entry.
    due: BTreeMap<Nanos, Vec<u64>>,
}

#[derive(Debug, Default)]
pub(in crate::client) struct Keeper {
    claims: Mutex<Claims>,
    /// Has a receiver for each dropped lease that is still being released.
    pub(in crate::client) releasing: watch::Sender<()>,
}

impl Keeper {
    pub(super) fn add(lease: &Lease) {
        let shared = &lease.client.handle.shared;
        let kept = Kept {
            name: lease.name.clone(),
            ttl: lease.ttl,
            tenure: lease.tenure.clone(),
        };
        lock(&shared.keeper.claims)
            .kept
            .insert(lease.claim, kept.clone());
        schedule(shared, lease.claim, &kept);
    }

    pub(super) fn remove(lease: &Lease) {
        lock(&lease.client.shared().keeper.claims)
            .kept
            .remove(&lease.claim);
    }
}

fn schedule(shared: &Arc<Shared>, claim: u64, kept: &Kept) {
    let now = clock::now();
    let Some(tenure) = kept.tenure.borrow().filter(|it| it.ends_at() > now) else {
        return;
    };
    let slot = nanos(kept.ttl).0 / SLOTS_PER_TTL;
    let at = Nanos(tenure.renew_at().0.max(now.0 + slot) / slot * slot);
    let mut claims = lock(&shared.keeper.claims);
    let due = claims.due.entry(at).or_default();
    due.push(claim);
    if due.len() > 1 {
        return;
    }
    let shared = Arc::downgrade(shared);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_nanos(at.since(clock::now()).0)).await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let mut claims = lock(&shared.keeper.claims);
        let due = claims.due.remove(&at).unwrap_or_default();
        for batch in due.chunks(BATCH_COUNT_MAX) {
            let batch = batch
                .iter()
                .filter_map(|id| Some((*id, claims.kept.get(id)?.clone())));
            tokio::spawn(renew(Arc::clone(&shared), batch.collect()));
        }
    });
}

async fn renew(shared: Arc<Shared>, batch: BTreeMap<u64, Kept>) {
    let Some(ttl) = batch.values().map(|kept| kept.ttl).min() else {
        return;
    };
    let command = Command::RenewAll(
        batch
            .iter()
            .map(|(id, kept)| (kept.name.clone(), *id))
            .collect(),
    );
    let (request, sent_at) = (Request::lease(command), clock::now());
    let answer = shared
        .calls
        .call::<(Answer, u64)>(request, hedge(ttl))
        .await;
    for (id, kept) in &batch {
        if let Ok((Answer::Missing(missing), _)) = &answer {
            // An extension wakes nobody: a waiter checks again when its timer fires.
            kept.tenure.send_if_modified(|tenure| {
                tenure
                    .iter_mut()
                    .for_each(|it| it.renewed(clock::now(), sent_at));
                tenure.take_if(|_| missing.contains(id)).is_some()
            });
        }
        schedule(&shared, *id, kept);
    }
}
