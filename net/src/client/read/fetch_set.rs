//! One fetch that waits on many logs.
//!
//! The logs have different leaders, so each has its own long poll. The polls outlive a call, and an
//! idle log therefore costs the same however often a busy one ends the wait.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ringwood_core::id::GroupId;

use super::page::PendingPage;
use super::{Messages, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};

/// How long a poll stays open after its log has left the set.
const WAIT: Duration = Duration::from_secs(1);

/// Logs with a read position each. See [`Client::fetch_set`].
#[derive(Debug)]
pub struct FetchSet {
    client: Client,
    /// What all its requests have in common. The set is one reader, however many logs it has.
    request: ReadRequest,
    logs: BTreeMap<String, Position>,
}

#[derive(Debug)]
struct Position {
    group: Option<GroupId>,
    from: u64,
    pending: Option<PendingPage>,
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
                    pending: None,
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
                let Poll::Ready(result) = position.poll(&self.client, log, self.request, cx) else {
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
        mut request: ReadRequest,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Messages, FetchError>> {
        let id = self.group.ok_or(FetchError::UnknownLog)?;
        loop {
            request.from = self.from;
            let ask = || {
                let (read, client) = (client.read_confirmed(log, id, request), client.clone());
                PendingPage::new(async move { client.complete(read.await?).await })
            };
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
