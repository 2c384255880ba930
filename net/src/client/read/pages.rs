//! Keeps several fetches in flight for a far reader. [`ReadAhead`] decides which.

use std::future::poll_fn;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use ringwood_core::client::{Isolation, ReadAhead};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::FETCH_SIZE_MAX;

use super::page::PendingPage;
use super::{Page, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};
use crate::clock;

/// With a shorter round trip, one fetch at a time is fast enough.
const ROUND_TRIP_MIN: Nanos = Nanos::from_millis(2);

#[derive(Debug)]
enum Fetch {
    Pending(PendingPage),
    Arrived(Box<Page>),
}

/// The stored pages of one log, for one reader that moves forward.
#[derive(Debug)]
pub struct Pages {
    client: Client,
    pub(in crate::client) log: GroupId,
    /// What all fetches have in common.
    pub(in crate::client) request: ReadRequest,
    /// Nothing is fetched ahead from this offset on.
    end: u64,
    ahead: ReadAhead<Fetch>,
    /// A page that the reader has used only in part.
    pub(in crate::client) rest: Option<Page>,
}

impl Client {
    /// A linearizable reader of a log's blocks. It sends no request.
    #[doc(hidden)]
    #[must_use]
    pub fn pages(&self, log: GroupId, isolation: Isolation) -> Pages {
        Pages {
            client: self.clone(),
            log,
            request: ReadRequest {
                isolation,
                reader: self.new_reader(),
                ..ReadRequest::new(0, FETCH_SIZE_MAX)
            },
            end: 0,
            ahead: ReadAhead::new(self.handle.read_ahead_size),
            rest: None,
        }
    }
}

impl Pages {
    /// Like [`Client::read_stored`], for a reader that goes on to `end`.
    pub(in crate::client) async fn read(
        &mut self,
        from: u64,
        end: u64,
    ) -> Result<Page, FetchError> {
        let holds_from = |it: &Page| it.extent().is_some_and(|it| it.offsets.contains(&from));
        if let Some(page) = self.rest.take().filter(holds_from) {
            return Ok(page.starting_at(from));
        }
        let request = ReadRequest { from, ..self.request };
        let page = match self.take(from).await {
            Some(page) => page,
            None => self.client.read_stored(self.log, request).await?,
        };
        self.on_page(&page, None, end);
        Ok(page)
    }

    /// The reader has got this page, and goes on to `end`: from `next`, or else from the page's end.
    pub(super) fn on_page(&mut self, page: &Page, next: Option<u64>, end: u64) {
        // The round trip is the leader's.
        let is_far = page.round_trip() >= ROUND_TRIP_MIN && page.mode != ReadMode::AnyReplica;
        let Some(extent) = is_far.then(|| page.extent()).flatten() else {
            return self.clear();
        };
        self.end = end.min(match self.request.isolation {
            Isolation::Committed => page.bounds.stable_end,
            _ => page.bounds.end,
        });
        let next = next.unwrap_or(extent.offsets.end);
        self.ahead.on_page(clock::now(), page.round_trip(), page.from, extent);
        self.fill(next);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ahead.slots.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.ahead.clear();
    }

    /// The page for `from`. Without one, the reader makes its own fetch, which also reports any error. Cancel safe.
    pub(super) async fn take(&mut self, from: u64) -> Option<Page> {
        if self.is_empty() {
            return None;
        }
        // Pages that have arrived would otherwise keep the client's other tasks from running.
        tokio::task::yield_now().await;
        poll_fn(|cx| self.poll_take(from, cx)).await
    }

    fn poll_take(&mut self, from: u64, cx: &mut Context<'_>) -> Poll<Option<Page>> {
        loop {
            for slot in &mut self.ahead.slots {
                if let Fetch::Pending(read) = &mut slot.fetch
                    && let Poll::Ready(page) = read.poll_unpin(cx)
                {
                    let Some((extent, page)) = page.ok().and_then(|it| Some((it.extent()?, it)))
                    else {
                        self.clear();
                        return Poll::Ready(None);
                    };
                    (slot.extent, slot.fetch) = (extent, Fetch::Arrived(Box::new(page)));
                }
            }
            if let Some(Fetch::Arrived(page)) = self.ahead.take(from) {
                return Poll::Ready(Some(page.starting_at(from)));
            }
            let count = self.ahead.slots.len();
            self.fill(from);
            if !self.ahead.slots.iter().any(|it| matches!(it.fetch, Fetch::Pending(_))) {
                self.clear();
                return Poll::Ready(None);
            } else if self.ahead.slots.len() == count {
                return Poll::Pending;
            }
        }
    }

    fn fill(&mut self, from: u64) {
        self.ahead.fill(from..self.end, |from, size_max| {
            let request = ReadRequest { from, size_max, ..self.request };
            Fetch::Pending(PendingPage::new(self.client.read_stored(self.log, request)))
        });
    }
}
