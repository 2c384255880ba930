//! A value that one task computes on demand and all requests share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// How long a request waits for new data from other nodes before it uses the previous data.
pub(super) const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// The same wait, if there is no previous data.
const FIRST_WAIT: Duration = Duration::from_secs(8);

#[derive(Debug)]
struct Entry<T> {
    value: Arc<T>,
    expires_at: Instant,
}

#[derive(Debug)]
pub(super) struct Cached<T> {
    requested: Notify,
    entry: watch::Sender<Option<Entry<T>>>,
}

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self { requested: Notify::new(), entry: watch::Sender::new(None) }
    }
}

impl<T> Cached<T> {
    fn current(&self) -> Option<Arc<T>> {
        let entry = self.entry.borrow();
        let entry = entry.as_ref().filter(|it| Instant::now() < it.expires_at);
        entry.map(|it| Arc::clone(&it.value))
    }

    /// The value, even if it has expired.
    pub(super) fn latest(&self) -> Option<Arc<T>> {
        self.entry.borrow().as_ref().map(|it| Arc::clone(&it.value))
    }

    /// A value that has not expired, unless computing one takes longer than `wait`.
    pub(super) async fn get(&self, wait: Duration) -> Option<Arc<T>> {
        if let Some(value) = self.current() {
            return Some(value);
        }
        let mut changes = self.entry.subscribe();
        self.requested.notify_one();
        timeout(wait, changes.changed()).await.ok()?.ok()?;
        self.latest()
    }

    /// Like `get`, but falls back on the expired value, and waits longer if there is none.
    pub(super) async fn recent(&self) -> Option<Arc<T>> {
        let previous = self.latest();
        let wait = previous.as_ref().map_or(FIRST_WAIT, |_| REFRESH_WAIT);
        self.get(wait).await.or(previous)
    }

    /// For the computing task: waits until a request has found the value expired.
    pub(super) async fn wanted(&self) {
        self.requested.notified().await;
        // A request during the last computation is already served.
        while self.current().is_some() {
            self.requested.notified().await;
        }
    }

    pub(super) fn set(&self, value: T, lifetime: Duration) {
        self.entry.send_replace(Some(Entry {
            value: Arc::new(value),
            expires_at: Instant::now() + lifetime,
        }));
    }

    pub(super) fn clear(&self) {
        self.entry.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    #[tokio::test]
    async fn requests_share_one_computation_and_none_runs_unasked() {
        let cached = Arc::new(Cached::default());
        let computing = Arc::clone(&cached);
        tokio::spawn(async move {
            for count in 1..=u32::MAX {
                computing.wanted().await;
                tokio::task::yield_now().await;
                computing.set(count, LONG);
            }
        });
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert_eq!(cached.latest(), None);
        let (first, second) = tokio::join!(cached.get(LONG), cached.get(LONG));
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert_eq!([first, second, cached.get(LONG).await], [1; 3].map(|it| Some(Arc::new(it))));
        cached.set(0, Duration::ZERO);
        assert_eq!(cached.get(LONG).await, Some(Arc::new(2)));
    }
}
