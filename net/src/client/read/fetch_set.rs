//! One fetch that waits on many logs.
//!
//! The logs have different leaders, so each has its own long poll. The polls outlive a call, and an
//! idle log therefore costs the same however often a busy one ends the wait. Each has its own waker, so a
//! wake-up polls only the logs with news.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::panic::RefUnwindSafe;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use ringwood_core::id::GroupId;

use super::page::PendingPage;
use super::{Messages, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};
use crate::threading::lock;

/// How long a poll stays open after its log has left the set.
const WAIT: Duration = Duration::from_secs(1);

/// Logs with a read position each. See [`Client::fetch_set`].
#[derive(Debug)]
pub struct FetchSet {
    client: Client,
    /// What all its requests have in common. The set is one reader, however many logs it has.
    request: ReadRequest,
    logs: BTreeMap<String, Position>,
    woken: Arc<Woken>,
}

/// The logs that must be polled.
#[derive(Debug, Default)]
struct Woken {
    logs: Mutex<BTreeSet<Arc<str>>>,
    task: AtomicWaker,
}

// Keeps `FetchSet` unwind safe. `AtomicWaker` is not, but every poll replaces its waker.
impl RefUnwindSafe for Woken {}

/// The waker of one log.
struct Alarm(Arc<str>, Arc<Woken>);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        lock(&self.1.logs).insert(Arc::clone(&self.0));
        self.1.task.wake();
    }
}

#[derive(Debug)]
struct Position {
    group: Option<GroupId>,
    from: u64,
    pending: Option<PendingPage>,
    waker: Waker,
}

impl Client {
    /// An empty set, which reads about `size_max` bytes of each log at a time.
    #[must_use]
    pub fn fetch_set(&self, size_max: u32) -> FetchSet {
        FetchSet {
            client: self.clone(),
            request: ReadRequest {
                wait: WAIT,
                mode: ReadMode::Committed,
                reader: self.new_reader(),
                ..ReadRequest::new(0, size_max)
            },
            logs: BTreeMap::new(),
            woken: Arc::default(),
        }
    }
}

impl FetchSet {
    /// Adds a log, or changes its position. Seeking to the current position costs nothing.
    pub fn seek(&mut self, log: &str, from: u64) {
        if self.position(log) != Some(from) {
            let waker = Waker::from(Arc::new(Alarm(log.into(), Arc::clone(&self.woken))));
            waker.wake_by_ref();
            self.logs.insert(
                log.to_owned(),
                Position { group: self.client.group(log), from, pending: None, waker },
            );
        }
    }

    /// The offset of the next record of a log in the set.
    #[must_use]
    pub fn position(&self, log: &str) -> Option<u64> {
        Some(self.logs.get(log)?.from)
    }

    /// Keeps only the selected logs.
    pub fn retain(&mut self, mut keep: impl FnMut(&str) -> bool) {
        self.logs.retain(|log, _| keep(log));
    }

    /// Waits until any log has committed records or an error, and returns all that have. Their positions
    /// advance. A log leaves the set after an error that is not retryable.
    ///
    /// The result is empty after `wait`, which includes the round trip. Cancel safe.
    #[must_use = "the positions advance past these records and errors"]
    pub async fn fetch(&mut self, wait: Duration) -> Vec<(String, Result<Messages, FetchError>)> {
        let any = poll_fn(|cx| {
            let mut results = Vec::new();
            self.woken.task.register(cx.waker());
            let woken = std::mem::take(&mut *lock(&self.woken.logs));
            for log in woken {
                let Some(position) = self.logs.get_mut(&*log) else {
                    continue;
                };
                let Poll::Ready(result) = position.poll(&self.client, &log, self.request) else {
                    continue;
                };
                if result.as_ref().err().is_none_or(FetchError::is_retryable) {
                    // The next call asks again.
                    lock(&self.woken.logs).insert(Arc::clone(&log));
                } else {
                    self.logs.remove(&*log);
                }
                results.push((log.to_string(), result));
            }
            if results.is_empty() { Poll::Pending } else { Poll::Ready(results) }
        });
        // Tokio's budget would otherwise starve the last logs of a large set.
        tokio::time::timeout(wait, tokio::task::unconstrained(any)).await.unwrap_or_default()
    }
}

impl Position {
    fn poll(
        &mut self,
        client: &Client,
        log: &str,
        mut request: ReadRequest,
    ) -> Poll<Result<Messages, FetchError>> {
        #[cfg(test)]
        super::tests::count(|it| it.polled_logs += 1);
        let id = self.group.ok_or(FetchError::UnknownLog)?;
        loop {
            request.from = self.from;
            let ask = || {
                let (read, client) = (client.read_confirmed(log, id, request), client.clone());
                PendingPage::new(async move { client.complete(read.await?).await })
            };
            let cx = &mut Context::from_waker(&self.waker);
            let page = ready!(Pin::new(self.pending.get_or_insert_with(ask)).poll(cx));
            self.pending = None;
            let read = Messages::of(page?)?;
            if let Some(last) = read.messages.last() {
                self.from = last.offset + 1;
                return Poll::Ready(Ok(read));
            }
        }
    }
}
