//! Sends a catalog request to some node. Every request may be repeated, so a slow node is not waited
//! for: the next one is asked too, and the first answer counts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::call::{CallError, Request};
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::id::ClusterId;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::channel::Channel;
use super::queue::lock;
use crate::security::Tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Why a request to the catalog failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatalogError {
    /// A check failed. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The catalog has no quorum. Nothing was changed, and logs keep working.
    #[error("{0}")]
    Unavailable(String),
    /// No node answered. Nothing was changed.
    #[error("no node answered: {0}")]
    Unreachable(String),
    /// The request was sent and not confirmed. It may have taken effect, or still may.
    #[error("the request was not confirmed in time, and may still take effect")]
    Unknown,
}

type Slot = Arc<tokio::sync::Mutex<Option<Channel>>>;

#[derive(Debug, Default)]
struct Nodes {
    cluster: ClusterId,
    /// The one that answered last comes first.
    addresses: Arc<[String]>,
    /// Long polls have their own connection, so that they cannot delay a lease renewal.
    channels: BTreeMap<(String, bool), Slot>,
}

/// A client's connections for catalog requests.
#[derive(Debug)]
pub(super) struct Calls {
    nodes: Mutex<Nodes>,
    pub(super) timeout: Duration,
    pub(super) tls: Option<Tls>,
}

impl Calls {
    pub(super) fn new(timeout: Duration, tls: Option<Tls>) -> Self {
        // The cap prevents overflow in deadline arithmetic.
        Self {
            nodes: Mutex::default(),
            tls,
            timeout: timeout.min(Duration::from_secs(86_400)),
        }
    }

    pub(super) fn set_nodes(&self, cluster: ClusterId, mut addresses: Vec<String>) {
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(address.clone()));
        let mut nodes = lock(&self.nodes);
        (nodes.cluster, nodes.addresses) = (cluster, addresses.into());
    }

    /// Asks another node after each failure, and after each `hedge` without an answer. Gives up after
    /// `hedge` plus the request timeout.
    pub(super) async fn call<T>(&self, request: Request, hedge: Duration) -> Result<T, CatalogError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let is_write = matches!(request, Request::Apply { .. } | Request::Lease { .. });
        let (request, addresses) = (Arc::new(request), Arc::clone(&lock(&self.nodes).addresses));
        let deadline = Instant::now() + self.timeout + hedge;
        let (mut attempts, mut in_doubt) = (JoinSet::new(), Vec::new());
        let (mut busy, mut old) = (BTreeSet::new(), BTreeSet::new());
        let (mut denied, mut denial) = (BTreeSet::new(), None);
        let (mut unavailable, mut fault) = (None, "timed out".to_owned());
        for at in (0..addresses.len()).cycle() {
            if Instant::now() + hedge < deadline && busy.insert(at) {
                let flag = Arc::new(AtomicBool::new(false));
                let attempt =
                    self.attempt::<T>(&addresses[at], Arc::clone(&request), Arc::clone(&flag));
                attempts.spawn(async move { (at, attempt.await) });
                in_doubt.push(flag);
            }
            let next =
                tokio::time::timeout_at(deadline.min(Instant::now() + hedge), attempts.join_next());
            let (at, result) = match next.await {
                Ok(Some(Ok(finished))) => finished,
                Err(_) if Instant::now() < deadline => continue,
                _ => break,
            };
            busy.remove(&at);
            match result {
                Ok(Ok(answer)) => {
                    self.prefer(&addresses[at]);
                    return Ok(answer);
                }
                Ok(Err(CallError::Refused(refusal))) => return Err(refusal.into()),
                Ok(Err(CallError::Unavailable(reason))) => unavailable = Some(reason),
                Ok(Err(CallError::Unknown)) => {}
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    if !old.insert(at) {
                        return Err(Refusal::not_upgraded().into());
                    }
                }
                Err(error)
                    if error.kind() == io::ErrorKind::PermissionDenied
                        && error.raw_os_error().is_none() =>
                {
                    denial = Some(error.to_string());
                    // Another node may have newer grants or another certificate.
                    if denied.insert(at) && denied.len() == addresses.len() {
                        break;
                    }
                }
                Err(error) => fault = format!("{}: {error}", addresses[at]),
            }
            sleep_until(Instant::now() + RETRY_PAUSE).await;
        }
        attempts.shutdown().await;
        if is_write && in_doubt.iter().any(|flag| flag.load(Ordering::Acquire)) {
            return Err(CatalogError::Unknown);
        }
        if let Some(denial) = denial.filter(|_| unavailable.is_none()) {
            let (reason, fix) = denial
                .split_once("; ")
                .unwrap_or((&denial, "check the certificate"));
            return Err(Refusal::new(Check::Denied, reason, fix).into());
        }
        Err(unavailable.map_or(CatalogError::Unreachable(fault), CatalogError::Unavailable))
    }

    /// `in_doubt` is set while the request may have an effect.
    fn attempt<T: DeserializeOwned>(
        &self,
        address: &str,
        request: Arc<Request>,
        in_doubt: Arc<AtomicBool>,
    ) -> impl Future<Output = io::Result<Result<T, CallError>>> + use<T> {
        let mut nodes = lock(&self.nodes);
        let (cluster, address) = (nodes.cluster, address.to_owned());
        let key = (
            address.clone(),
            matches!(*request, Request::WatchLease { .. }),
        );
        let slot = Arc::clone(nodes.channels.entry(key).or_default());
        let tls = self.tls.clone();
        async move {
            let connect = async {
                let mut slot = slot.lock().await;
                match slot.as_ref().filter(|channel| channel.is_open()) {
                    Some(channel) => io::Result::Ok(channel.clone()),
                    None => Ok(slot
                        .insert(Channel::open(&address, cluster, tls).await?)
                        .clone()),
                }
            };
            let channel = timeout(CONNECT_TIMEOUT, connect).await??;
            in_doubt.store(true, Ordering::Release);
            let result = channel.call(&request).await?;
            in_doubt.store(
                !matches!(result, Err(CallError::Unavailable(_))),
                Ordering::Release,
            );
            Ok(result)
        }
    }

    fn prefer(&self, address: &str) {
        let mut nodes = lock(&self.nodes);
        if let Some(at @ 1..) = nodes.addresses.iter().position(|it| it == address) {
            Arc::make_mut(&mut nodes.addresses).rotate_left(at);
            nodes.channels.retain(|(it, _), _| it == address);
        }
    }
}
