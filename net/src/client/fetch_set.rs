//! One fetch that waits on many logs.
//!
//! The logs have different leaders, so each has its own long poll. The polls outlive a call, and an
//! idle log therefore costs the same however often a busy one ends the wait.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;

use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ringwood_core::id::GroupId;

use super::{Client, FetchError, Messages, PendingFetch, ReadMode};
use crate::threading::lock;

/// How long a poll stays open after its log has left the set.
const WAIT: Duration = Duration::from_secs(1);

/// Logs with a read position each. See [`Client::fetch_set`].
#[derive(Debug)]
pub struct FetchSet {
    client: Client,
    size_max: u32,
    logs: BTreeMap<String, Position>,
}

#[derive(Debug)]
struct Position {
    group: Option<GroupId>,
    from: u64,
    mode: ReadMode,
    request: Option<PendingFetch>,
    /// In place of `request`, after the main log of a compacted log has reported a trim.
    joined: Option<Joined>,
}

/// The lock only makes it `Sync`.
struct Joined(Mutex<BoxFuture<'static, Result<Messages, FetchError>>>);

impl fmt::Debug for Joined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Joined")
    }
}

impl Client {
    /// An empty set, which reads about `size_max` bytes of each log at a time.
    #[must_use]
    pub fn fetch_set(&self, size_max: u32) -> FetchSet {
        FetchSet {
            client: self.clone(),
            size_max,
            logs: BTreeMap::new(),
        }
    }
}

impl FetchSet {
    /// Adds a log, or changes its position. Seeking to the current position costs nothing.
    pub fn seek(&mut self, log: &str, from: u64) {
        if self.position(log) != Some(from) {
            self.logs.insert(
                log.to_owned(),
                Position {
                    group: self.client.group(log),
                    from,
                    mode: ReadMode::Committed,
                    request: None,
                    joined: None,
                },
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
            self.logs.retain(|log, position| {
                let Poll::Ready(result) = position.poll(&self.client, log, self.size_max, cx)
                else {
                    return true;
                };
                let stays = result.as_ref().err().is_none_or(FetchError::is_retryable);
                results.push((log.clone(), result));
                stays
            });
            if results.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(results)
            }
        });
        // Tokio's budget would otherwise starve the last logs of a large set.
        tokio::time::timeout(wait, tokio::task::unconstrained(any))
            .await
            .unwrap_or_default()
    }
}

impl Position {
    fn poll(
        &mut self,
        client: &Client,
        log: &str,
        size_max: u32,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Messages, FetchError>> {
        loop {
            if let Some(Joined(fetch)) = &self.joined {
                let result = ready!(lock(fetch).as_mut().poll(cx));
                self.joined = None;
                return Poll::Ready(result.inspect(|read| self.advance(read)));
            }
            let request = match &mut self.request {
                Some(request) => request,
                None => self
                    .request
                    .insert(client.start_fetch(self.group, self.from, size_max, WAIT, self.mode)?),
            };
            let blocks = ready!(pin!(request.blocks()).poll(cx));
            let result = blocks.and_then(|blocks| request.messages(&blocks));
            self.request = None;
            match (
                std::mem::replace(&mut self.mode, ReadMode::Committed),
                result,
            ) {
                // A new leader may not know the committed end yet.
                (ReadMode::Committed, Err(FetchError::BeyondEnd { .. })) => {
                    self.mode = ReadMode::Linearizable
                }
                (_, Ok(read)) if read.messages.is_empty() => {}
                (_, Err(FetchError::Trimmed { .. }))
                    if client.compacted(log).is_some_and(|it| it.is_of(self.group)) =>
                {
                    let fetch = client.fetch_messages(log, self.from, size_max, WAIT, self.mode);
                    self.joined = Some(Joined(Mutex::new(Box::pin(fetch))));
                }
                (_, Ok(mut read)) => {
                    if client.has_kept_log(log) {
                        read.first_offset = 0;
                    }
                    self.advance(&read);
                    return Poll::Ready(Ok(read));
                }
                (_, error) => return Poll::Ready(error),
            }
        }
    }

    fn advance(&mut self, read: &Messages) {
        self.from = read.messages.last().map_or(self.from, |it| it.offset + 1);
    }
}
