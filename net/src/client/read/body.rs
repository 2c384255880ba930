//! Fetches the fragments of a large append, whose stub a page holds.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use ringwood_core::client::{FetchedBlocks, Fragments, Isolation};
use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;
use tokio::sync::Semaphore;

use super::page::await_archive;
use super::{Page, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};

/// Fragments in flight for one body. A node queues 8 MiB for a client.
const PARALLEL_COUNT_MAX: usize = 4;
/// The bytes of the bodies that a client joins at a time.
const JOINING_SIZE_MAX: usize = 48 << 20;
/// How long a read that fails fast waits for an archived fragment. It would have to begin again.
const ARCHIVE_WAIT: Duration = Duration::from_millis(200);

/// One permit per byte of that limit.
#[derive(Debug)]
pub(in crate::client) struct Joining(Semaphore);

impl Default for Joining {
    fn default() -> Self {
        Self(Semaphore::new(JOINING_SIZE_MAX))
    }
}

#[doc(hidden)]
impl Client {
    /// Adds the body to a page that [lacks one](Page::fragments).
    pub async fn complete(&self, mut page: Page) -> Result<Page, FetchError> {
        while let Some(fragments) = page.fragments() {
            // A task frees its permits also if the caller stops polling.
            let (client, log) = (self.clone(), page.log);
            let stub = ReadRequest {
                mode: page.mode,
                reader: page.reader,
                fails_fast: page.origin.as_ref().is_some_and(|it| it.1.fails_fast),
                ..ReadRequest::new(page.from, 0)
            };
            let join = async move { client.join(log, fragments, stub).await };
            let joined = self.shared().calls.in_task(join).await;
            match (joined.ok_or(FetchError::Closed)?, page.origin.take()) {
                // Compaction may have moved the record to the kept log meanwhile.
                (Err(FetchError::Trimmed { .. }), Some(origin)) => {
                    page = Box::pin(self.read_incomplete(&origin.0, log, origin.1)).await?;
                }
                (body, _) => page.set_body(body?),
            }
        }
        Ok(page)
    }

    /// The part of a large append's body that the block with this index holds. The caller checks its bytes.
    pub async fn read_fragment(
        &self,
        log: GroupId,
        mut fragments: Fragments,
        index: u64,
        stub: ReadRequest,
    ) -> Result<Vec<u8>, FetchError> {
        fragments.indexes = index..index + 1;
        let mut replies = std::pin::pin!(self.read_fragments(log, &fragments, stub));
        let reply = replies.try_next().await?.ok_or(FetchError::Damaged)?;
        let block = fragments.check(&reply).map_err(FetchError::BadBlocks)?;
        Ok(block.fragment().unwrap_or_default().to_vec())
    }

    async fn join(
        &self,
        log: GroupId,
        mut fragments: Fragments,
        stub: ReadRequest,
    ) -> Result<Bytes, FetchError> {
        let size = fragments.body_size();
        let _permits = self.handle.joining.0.acquire_many(size as u32).await;
        let mut replies = std::pin::pin!(self.read_fragments(log, &fragments, stub));
        let mut body = Vec::with_capacity(size);
        while let Some(reply) = replies.try_next().await? {
            let block = fragments.check(&reply).map_err(FetchError::BadBlocks)?;
            body.extend_from_slice(block.fragment().unwrap_or_default());
        }
        Ok(body.into())
    }

    /// The replies for [`Fragments::check`], in order. `stub` is the read that found the stub.
    pub(in crate::client) fn read_fragments(
        &self,
        log: GroupId,
        fragments: &Fragments,
        stub: ReadRequest,
    ) -> impl Stream<Item = Result<FetchedBlocks, FetchError>> + Send + use<> {
        let (client, end) = (self.clone(), fragments.end.0);
        // A replica that lacks the fragments of an untrimmed record must not make its reader skip it.
        let explain = move |error| match error {
            FetchError::Trimmed { first_offset } if first_offset < end => FetchError::Damaged,
            error => error,
        };
        let read = move |index| {
            let client = client.clone();
            async move {
                let mut request = ReadRequest::new(index, FETCH_SIZE_MAX);
                (request.isolation, request.fails_fast) = (Isolation::Fragment, stub.fails_fast);
                request.reader = stub.reader;
                let wait = if stub.fails_fast { ARCHIVE_WAIT } else { Duration::ZERO };
                request.mode = match stub.mode {
                    ReadMode::AnyReplica => stub.mode,
                    _ => ReadMode::Committed,
                };
                match await_archive(wait, || client.fetch_blocks(log, request)).await {
                    // That replica, or a new leader, does not know yet that the block is committed.
                    Err(FetchError::BeyondEnd { .. }) => request.mode = ReadMode::Linearizable,
                    result => return result,
                }
                client.fetch_blocks(log, request).await
            }
        };
        stream::iter(fragments.indexes.clone())
            .map(read)
            .buffered(PARALLEL_COUNT_MAX)
            .map_err(explain)
    }
}
