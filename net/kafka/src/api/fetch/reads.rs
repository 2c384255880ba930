//! Reads logs for the planner, and for replies whose records were released.

use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use ringwood_core::client::{Fragments, Isolation};
use ringwood_net::client::{FetchError, Page, ReadMode, ReadRequest};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use super::planner::{Outcome, Read};
use super::{Consumer, HEADERS_SIZE, Target};
use crate::api::offsets_topic::read_view;
use crate::cluster::found::{Body, Found, Offsets};
use crate::cluster::partition::{Partition, request};
use crate::cluster::tails::Source;
use crate::security::access::User;
use crate::wire::{Code, code_of};

/// How long a partition that has a quorum, but does not answer, may delay the others.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the leader of a slow partition may take to name its ends.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);
/// How often, and for how long, released records are asked of the archive.
const ARCHIVE_PAUSE: Duration = Duration::from_millis(10);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);

impl Consumer<'_> {
    fn request(&self, from: u64, size: usize, isolation: Isolation) -> ReadRequest {
        let size = if size == 0 { 0 } else { size + HEADERS_SIZE };
        ReadRequest { reader: self.number as u16, ..request(from, size, isolation) }
    }

    pub(super) async fn read_all(
        &self,
        user: &User,
        reads: Vec<Read>,
        on_outcome: impl Fn(Read, Outcome),
    ) {
        let start = |read: Read| {
            let Target { log, source, is_view, .. } = &*read.target;
            let mut request = self.request(read.from, read.size, source.isolation);
            request.is_strict = read.is_strict;
            let page =
                (!is_view).then(|| Box::pin(self.cluster.tails().read(log, *source, request)));
            (read, page)
        };
        let mut pending = Vec::new();
        for (read, page) in Vec::from_iter(reads.into_iter().map(start)) {
            let Some(page) = page else {
                let log = read.target.source.log;
                let found = read_view(self.cluster, self.budget, user, log, read.from, None).await;
                on_outcome(read, found.map_or_else(Outcome::Failed, Outcome::Found));
                continue;
            };
            // Once a read has run out of time, so have those that were in flight with it.
            let is_overdue = pending.iter().any(|(_, is_overdue)| *is_overdue);
            let page = async {
                if is_overdue {
                    return unconstrained(page).now_or_never();
                }
                self.cluster.within(READ_TIMEOUT, page).await
            };
            match self.complete_read(&read.target, read.from, read.joins_fragments, page).await {
                Some(Ok(found)) => on_outcome(read, Outcome::Found(found)),
                Some(Err(FetchError::Unavailable)) => pending.push((read, false)),
                Some(Err(error)) => on_outcome(read, Outcome::Failed(code_of(error))),
                None => pending.push((read, true)),
            }
        }
        // A slow read is no error, but consumers need the partition's ends for their lag.
        let client = self.cluster.client();
        let describe = async |(read, _): (Read, bool)| {
            let ends = client.recent_ends(read.target.source.log);
            let ends = timeout(client.with_distance(ENDS_TIMEOUT), ends).await;
            let offsets = ends.ok().and_then(Result::ok).map(|ends| Offsets::of_ends(&ends));
            on_outcome(read, Outcome::Pending(offsets));
        };
        join_all(pending.into_iter().map(describe)).await;
    }

    /// Waits for a page, and then for its fragments if they are wanted. `None` if `page` returns that.
    async fn complete_read(
        &self,
        target: &Target,
        from: u64,
        joins_fragments: bool,
        page: impl Future<Output = Option<Result<Page, FetchError>>>,
    ) -> Option<Result<Found, FetchError>> {
        let partition = Partition::new(self.cluster.client(), &target.log, target.source.log);
        let join = async |page: Page| {
            let Some(fragments) = page.fragments().filter(|_| joins_fragments) else {
                return Found::of(from, page);
            };
            let page = Box::pin(partition.complete(page)).await?;
            // Cleaning may have replaced the page with one of the kept log.
            let body = page.body().cloned();
            let mut found = Found::of(from, page)?;
            found.body = body.map(|bytes| Body { fragments: Rc::new(fragments), bytes });
            Ok(found)
        };
        let found = async {
            Some(match page.await? {
                Ok(page) => join(page).await,
                Err(error) => Err(error),
            })
        };
        let found = self.cluster.unless_leaderless(&target.log, pin!(found)).await;
        if !partition.is_current() {
            return Some(Err(FetchError::UnknownLog));
        }
        found.unwrap_or(Some(Err(FetchError::TimedOut)))
    }

    /// Reads about `size` bytes of the records that a reply has released. They end at `end`.
    pub(super) async fn read_again(
        &self,
        user: &User,
        target: &Target,
        offsets: Range<u64>,
        size: usize,
    ) -> Result<Found, Code> {
        let from = offsets.start;
        if target.is_view {
            let log = target.source.log;
            return read_view(self.cluster, self.budget, user, log, from, Some(offsets.end)).await;
        }
        // The response has listed its aborted transactions already.
        let source = Source { isolation: Isolation::Uncommitted, ..target.source };
        let read = async || {
            let request = self.request(from, size, source.isolation);
            let page = self.cluster.tails().read(&target.log, source, request).map(Some);
            self.complete_read(target, from, true, page).await.expect("it has no timeout")
        };
        await_archive(read).await
    }

    /// Reads one fragment of a large append that a reply has released.
    pub(super) async fn read_fragment(
        &self,
        target: &Target,
        fragments: &Fragments,
        index: u64,
    ) -> Result<Vec<u8>, Code> {
        let mut stub = self.request(fragments.offset.0, 0, Isolation::None);
        if target.source.is_local {
            stub.mode = ReadMode::AnyReplica;
        }
        let client = self.cluster.client();
        await_archive(async || {
            client.read_fragment(target.source.log, fragments.clone(), index, stub).await
        })
        .await
    }
}

/// The reply holds memory meanwhile, so the wait is limited.
async fn await_archive<T>(read: impl AsyncFn() -> Result<T, FetchError>) -> Result<T, Code> {
    let deadline = Instant::now() + ARCHIVE_TIMEOUT;
    loop {
        match read().await {
            Err(FetchError::Unavailable) if Instant::now() < deadline => sleep(ARCHIVE_PAUSE).await,
            result => return result.map_err(code_of),
        }
    }
}
