//! Leases and elections, for programs of which only one may be active.
//!
//! A lease alone cannot stop a holder that pauses past its TTL and then continues. Pass its
//! [token](Lease::token) with every write, so that storage can refuse the old holder.
//!
//! ```no_run
//! # async fn work(token: u64) {}
//! # async fn run(client: ringwood_net::client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! let lease = client.campaign("billing", "host-a", std::time::Duration::from_secs(10)).await?;
//! tokio::select! {
//!     () = work(lease.token()) => lease.release().await?,
//!     () = lease.lost() => eprintln!("no longer the leader"),
//! }
//! # Ok(())
//! # }
//! ```

mod keeper;

use std::time::Duration;

use ringwood_core::catalog::call::Request;
use ringwood_core::catalog::{Check, Refusal};
use ringwood_core::lease::{Answer, Command, NAMED_CLAIM, Tenure, Until};
#[doc(inline)]
pub use ringwood_core::lease::{LeaseInfo, LeaseRefusal, Owner};
use thiserror::Error;
use tokio::sync::watch;

pub(super) use self::keeper::Keeper;
use super::FetchError;
use super::{CatalogError, Client, nanos};
use crate::clock;

/// Longer than a node takes to report that the catalog has no quorum.
const HEDGE_MAX: Duration = Duration::from_secs(3);
/// Tokio's timers stop during a suspend, so the boot-time clock is read at least this often.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Why a request about a lease failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseError {
    /// The cluster refused it.
    #[error(transparent)]
    Refused(#[from] LeaseRefusal),
    /// The cluster did not decide it.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// A held lease, which the [client's runtime](super#runtime) renews at a third of its TTL. Dropping it releases it
/// in the background.
///
/// That needs the runtime. Before `main` returns, also with an error, await [`release`](Self::release), or drop the
/// lease and await [`Client::close`]. Otherwise the next holder waits for the TTL.
#[derive(Debug)]
#[must_use = "dropping a lease releases it"]
pub struct Lease {
    client: Client,
    name: String,
    claim: u64,
    ttl: Duration,
    token: u64,
    /// `None` once the cluster has said that the claim is gone, or the client has closed.
    tenure: watch::Sender<Option<Tenure>>,
}

/// Follows the holder of a lease. See [`Client::observe`].
#[derive(Debug)]
pub struct Observer {
    client: Client,
    name: String,
    token: u64,
    /// The latest answer. A task keeps it current until this is dropped.
    latest: Option<watch::Receiver<Observed>>,
}

type Observed = Result<Option<LeaseInfo>, CatalogError>;

impl Client {
    /// Takes a lease if it is free, and keeps it alive. `holder` is only a label: two calls with the
    /// same label still exclude each other. Dropping the future releases what it has taken.
    pub async fn acquire_lease(
        &self,
        name: &str,
        holder: &str,
        ttl: Duration,
    ) -> Result<Lease, LeaseError> {
        let mut lease = Lease::new(self, name, ttl);
        let deadline = clock::now().after(nanos(self.shared().calls.timeout));
        loop {
            let token = lease.claim(holder, false).await?.0.token;
            if lease.is_held() {
                return lease.won(token);
            }
            if clock::now() > deadline {
                let cause = "the catalog takes longer to answer than the lease's TTL";
                return Err(CatalogError::Unavailable(cause.into()).into());
            }
        }
    }

    /// Waits, also through outages, until this candidate holds the lease. Candidates win in order of
    /// arrival. Dropping the future withdraws the candidate; [`Lease::release`] resigns.
    pub async fn campaign(
        &self,
        name: &str,
        holder: &str,
        ttl: Duration,
    ) -> Result<Lease, LeaseError> {
        let mut lease = Lease::new(self, name, ttl);
        loop {
            let (mut info, offset) = match lease.claim(holder, true).await {
                Ok((info, offset)) => (Some(info), offset),
                Err(
                    error @ (LeaseError::Refused(_)
                    | LeaseError::Catalog(CatalogError::Refused(_) | CatalogError::Closed)),
                ) => return Err(error),
                Err(_) => {
                    self.require_same_cluster().await?;
                    continue;
                }
            };
            while lease.is_held() {
                if let Some(info) = info.filter(|info| info.claim == lease.claim) {
                    return lease.won(info.token);
                }
                let watched = self.watch_lease(name, offset, Until::HeldBy(lease.claim)).await;
                if let Err(error @ (CatalogError::Refused(_) | CatalogError::Closed)) = watched {
                    return Err(error.into());
                }
                info = watched.ok().and_then(|(info, _)| info);
            }
        }
    }

    /// Waiting is pointless once another cluster has taken this one's place.
    async fn require_same_cluster(&self) -> Result<(), CatalogError> {
        let fix = "if it was restored from a backup, connect again";
        match self.why_unreachable().await {
            error @ FetchError::OtherCluster => {
                Err(Refusal::new(Check::Outdated, error.to_string(), fix).into())
            }
            _ => Ok(()),
        }
    }

    /// Follows who holds a lease, without competing for it.
    #[must_use]
    pub fn observe(&self, name: &str) -> Observer {
        Observer { client: self.clone(), name: name.to_owned(), token: u64::MAX, latest: None }
    }

    /// Takes a lease that the caller renews by itself. If `holder` already has it from this call, it
    /// is renewed and keeps its token. Count the TTL from before the call, and stop a tenth early.
    pub async fn acquire_unmanaged_lease(
        &self,
        name: &str,
        holder: &str,
        ttl: Duration,
    ) -> Result<LeaseInfo, LeaseError> {
        Ok(self.lease_command(acquire(name, NAMED_CLAIM, holder, ttl, false), HEDGE_MAX).await?.0)
    }

    /// Restarts the TTL of a lease.
    pub async fn renew_lease(&self, name: &str, owner: Owner) -> Result<LeaseInfo, LeaseError> {
        Ok(self.lease_command(Command::Renew { name: name.to_owned(), owner }, HEDGE_MAX).await?.0)
    }

    /// Ends a lease at once. Its holder must have stopped acting on it.
    pub async fn release_lease(&self, name: &str, owner: Owner) -> Result<LeaseInfo, LeaseError> {
        Ok(self
            .lease_command(Command::Release { name: name.to_owned(), owner }, HEDGE_MAX)
            .await?
            .0)
    }

    /// All leases that are held, by name.
    pub async fn leases(&self) -> Result<Vec<LeaseInfo>, LeaseError> {
        Ok(self.query(Request::Leases).await?)
    }

    /// The held leases whose names start with `prefix`, by name. Other leases add no cost.
    #[doc(hidden)]
    pub async fn leases_with_prefix(&self, prefix: &str) -> Result<Vec<LeaseInfo>, LeaseError> {
        Ok(self.query(Request::LeasesWithPrefix(prefix.to_owned())).await?)
    }

    async fn lease_command(
        &self,
        command: Command,
        hedge: Duration,
    ) -> Result<(LeaseInfo, u64), LeaseError> {
        command.check()?;
        match self.shared().calls.call(Request::lease(command), hedge).await? {
            (Answer::Lease(info), offset) => Ok((info, offset)),
            (Answer::Refused(refusal), _) => Err(refusal.into()),
            (Answer::Missing(_), _) => Err(LeaseRefusal::UnknownLease.into()),
        }
    }

    async fn watch_lease(
        &self,
        name: &str,
        offset: u64,
        until: Until,
    ) -> Result<(Option<LeaseInfo>, u64), CatalogError> {
        let watched = self.query(Request::WatchLease { name: name.to_owned(), offset, until });
        self.shared().calls.unless_closed(watched).await?
    }

    /// Publishes each answer about a lease, until an error that waiting does not cure.
    async fn follow_lease(&self, name: &str, latest: &watch::Sender<Observed>) {
        let (mut token, mut offset) = (u64::MAX, 0);
        while !matches!(*latest.borrow(), Err(CatalogError::Refused(_) | CatalogError::Closed)) {
            let until = Until::TokenIsNot(std::mem::replace(&mut token, u64::MAX));
            let observed = match self.watch_lease(name, offset, until).await {
                Ok((info, at)) => {
                    (token, offset) = (info.as_ref().map_or(0, |it| it.token), at);
                    Ok(info)
                }
                Err(error) => self.require_same_cluster().await.and(Err(error)),
            };
            let _ = latest.send(observed);
        }
    }
}

#[doc(hidden)]
#[must_use]
pub fn acquire(name: &str, claim: u64, holder: &str, ttl: Duration, queue: bool) -> Command {
    let ttl_ms = nanos(ttl).0.div_ceil(1_000_000);
    Command::Acquire { name: name.to_owned(), claim, holder: holder.to_owned(), ttl_ms, queue }
}

/// A renewal has time to try several nodes before the lease ends.
fn hedge(ttl: Duration) -> Duration {
    (ttl / 8).min(HEDGE_MAX)
}

impl Lease {
    fn new(client: &Client, name: &str, ttl: Duration) -> Self {
        Self {
            client: client.clone(),
            name: name.to_owned(),
            claim: clock::random_u64().max(NAMED_CLAIM + 1),
            ttl,
            token: 0,
            tenure: watch::Sender::new(None),
        }
    }

    /// Enters or renews the claim, and starts a new tenure.
    async fn claim(&mut self, holder: &str, queue: bool) -> Result<(LeaseInfo, u64), LeaseError> {
        // A late answer about the previous tenure must not end this one.
        self.tenure = watch::Sender::new(None);
        let shared = self.client.shared();
        let claimed = shared.calls.unless_closed(async {
            Keeper::add(self).await;
            let tenure = Tenure::new(clock::now(), nanos(self.ttl));
            let command = acquire(&self.name, self.claim, holder, self.ttl, queue);
            let result = self.client.lease_command(command, hedge(self.ttl)).await;
            self.tenure.send_replace(result.is_ok().then_some(tenure));
            result
        });
        let result = claimed.await?;
        match result {
            Err(LeaseError::Refused(_)) => drop(shared.keeper.remove(self.claim)),
            _ => Keeper::schedule(shared, self.claim),
        }
        result
    }

    fn won(mut self, token: u64) -> Result<Self, LeaseError> {
        self.token = token;
        Keeper::win(&self)?;
        Ok(self)
    }

    /// The fencing token. Every later holder gets a greater one.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// How long the holder may act without a further renewal. It ends a tenth of the TTL before the
    /// cluster lets the lease expire, which allows for clock drift.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        Duration::from_nanos(
            self.tenure.borrow().map_or(0, |it| it.ends_at().since(clock::now()).0),
        )
    }

    /// Whether any time [remains](Self::remaining). Once false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Completes when the lease is no longer held. Cancel safe.
    pub async fn lost(&self) {
        self.ends_within(Duration::ZERO).await;
    }

    /// Completes when at most `notice` remains, for work that takes time to stop. Cancel safe.
    pub async fn ends_within(&self, notice: Duration) {
        let mut changes = self.tenure.subscribe();
        while let Some(left) = self.remaining().checked_sub(notice).filter(|left| !left.is_zero()) {
            let _ = tokio::time::timeout(left.min(CLOCK_CHECK_INTERVAL), changes.changed()).await;
        }
    }

    /// Gives the lease up, so that the next candidate need not wait for it to expire. It is no error
    /// if it has already expired. If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<(), LeaseError> {
        let (name, owner) = (self.name.clone(), Owner::Claim(self.claim));
        let command = Command::Release { name, owner };
        let result = self.client.lease_command(command, hedge(self.ttl)).await;
        self.client.shared().keeper.remove(self.claim);
        match result {
            Ok(_) | Err(LeaseError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        Keeper::release(self.client.shared(), self.claim);
    }
}

impl Observer {
    /// The present holder on the first call; then waits for each change. `None` means that the lease
    /// is free. Short tenures may be skipped, but tokens never go back. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<LeaseInfo>, LeaseError> {
        let calls = &self.client.shared().calls;
        loop {
            let latest = self.latest.get_or_insert_with(|| {
                let (client, name) = (self.client.clone(), self.name.clone());
                let (sender, latest) = watch::channel(Ok(None));
                calls.runtime.spawn(async move {
                    tokio::select! {
                        () = client.follow_lease(&name, &sender) => {}
                        () = sender.closed() => {}
                    }
                });
                latest
            });
            if calls.unless_closed(latest.changed()).await?.is_err() {
                self.latest = None;
                continue;
            }
            let info = latest.borrow_and_update().clone()?;
            let token = info.as_ref().map_or(0, |info| info.token);
            if std::mem::replace(&mut self.token, token) != token {
                return Ok(info);
            }
        }
    }
}
