//! A [`Cached`] value that comes from the cluster, through a client that exists only while requests come.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ringwood_net::client::{Client, ClientBuilder};
use tokio::time::timeout;

use super::cached::{Cached, REFRESH_WAIT};
use super::{Refusal, unavailable};

/// After this long without a request from a page, the connections close and the value is dropped.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Below the interval at which a page polls.
const LIFETIME_MIN: Duration = Duration::from_millis(700);
const LIFETIME_MAX: Duration = Duration::from_secs(10);

pub(super) struct Remote<T>(Cached<Result<Arc<T>, String>>);

/// The computing task's side, from the first request until requests stop.
pub(super) struct Session<'a, T> {
    pub(super) client: Client,
    remote: &'a Remote<T>,
    idle_timeout: Duration,
    /// When the present computation began; `None` before the first.
    started_at: Option<Instant>,
}

impl<T> Default for Remote<T> {
    fn default() -> Self {
        Self(Cached::default())
    }
}

impl<T> Remote<T> {
    pub(super) async fn value(&self) -> Result<Arc<T>, Refusal> {
        match self.0.recent().await.as_deref() {
            Some(value) => value.clone().map_err(|cause| unavailable(&cause)),
            None => Err(unavailable("the cluster has not answered yet")),
        }
    }

    /// Like `value`, but never waits long.
    pub(super) async fn value_if_ready(&self) -> Option<Arc<T>> {
        let value = self.0.get(REFRESH_WAIT).await.or_else(|| self.0.latest())?;
        Result::clone(&value).ok()
    }

    /// Waits for a request, and connects.
    pub(super) async fn open(
        &self,
        builder: &ClientBuilder,
        idle_timeout: Duration,
    ) -> Session<'_, T> {
        loop {
            self.0.wanted().await;
            match builder.clone().connect().await {
                Ok(client) => {
                    return Session { client, remote: self, idle_timeout, started_at: None };
                }
                Err(error) => {
                    self.0.set(Err(format!("cannot reach the node: {error}")), RETRY_PAUSE)
                }
            }
        }
    }
}

impl<T> Session<'_, T> {
    /// Waits until a new value is needed. Returns false, and drops the old one, if no request comes.
    pub(super) async fn is_wanted(&mut self) -> bool {
        let cached = &self.remote.0;
        if self.started_at.is_some() && timeout(self.idle_timeout, cached.wanted()).await.is_err() {
            cached.clear();
            return false;
        }
        self.started_at = Some(Instant::now());
        true
    }

    pub(super) fn set(&self, value: Result<T, String>, lifetime: Duration) {
        self.remote.0.set(value.map(Arc::new), lifetime);
    }

    /// Keeps the value for ten times as long as it took to compute, which bounds the load of open pages.
    pub(super) fn set_by_cost(&self, value: Result<T, String>) {
        let cost = self.started_at.filter(|_| value.is_ok());
        let cost = cost.map_or(Duration::ZERO, |it| it.elapsed());
        self.set(value, (10 * cost).clamp(LIFETIME_MIN, LIFETIME_MAX));
    }
}
