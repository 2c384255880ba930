//! Reads a range of a [`Log`], or follows it.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use ringwood_core::client::Isolation;
use tokio::task::coop;

use super::{Log, Record};
use crate::client::{Cursor, FetchError, ReadMode, Start, StoredMessage};
use crate::threading::lock;

/// The result of one read, and the offset of the next.
type Fetch = (Result<Vec<StoredMessage>, FetchError>, u64);

/// Follows a log, across leader changes and outages. See [`Log::tail`].
///
/// It is also a [`Stream`], which ends after its first error.
#[derive(Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Tail(Reader);

impl Tail {
    pub(super) fn new(log: Log, from: u64, mode: ReadMode) -> Self {
        let mut cursor = log.client.cursor(&log.name, from, Isolation::Committed);
        cursor.mode = mode;
        Self::of(log, cursor)
    }

    pub(super) async fn open(log: Log, start: Start) -> Result<Self, FetchError> {
        log.discover().await?;
        let (client, name) = (&log.client, &*log.name);
        // The end comes first, so that no record is missed that is appended during a search.
        let end = client.ends(client.known_id(name)?).await?.stable_end;
        let start = match start {
            Start::Oldest => Start::Near(client.start_offset(name).await?),
            Start::Time(time) => {
                Start::Near(client.offset_at_time(name, time).await?.unwrap_or(end))
            }
            start => start,
        };
        let (cursor, _) = client.open_cursor(name, start, Isolation::Committed).await?;
        Ok(Self::of(log, cursor))
    }

    fn of(log: Log, cursor: Cursor) -> Self {
        let from = cursor.offset();
        let fetches = stream::unfold((log, cursor), |(log, mut cursor)| async move {
            while log.discover().await.is_err() {}
            Some(((cursor.advance().await, cursor.offset()), (log, cursor)))
        });
        Self(Reader::new(from, fetches.boxed()))
    }

    /// The offset from which a new tail would continue this one.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.0.offset()
    }

    /// Waits for the next record, however long the cluster is unavailable. Cancel safe.
    ///
    /// # Errors
    /// An unknown log, a missing grant, an offset that is trimmed or past the end, corruption, a log that has
    /// gone backwards, or a closed client. The position is unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Record, FetchError> {
        Ok(self.0.next().await?.expect("a tail has no end"))
    }

    /// Waits until the [offset](Self::offset) advances, and returns the records up to there. There are none if it has
    /// passed only aborted transactions, their markers or compacted records. Cancel safe.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_batch(&mut self) -> Result<Vec<Record>, FetchError> {
        let offset = self.offset();
        poll_fn(|cx| match self.0.poll_fill(cx) {
            Poll::Pending if self.offset() > offset => Poll::Ready(Ok(())),
            polled => polled,
        })
        .await?;
        Ok(self.0.fetched.drain(..).map(Record::from_stored).collect())
    }
}

impl Stream for Tail {
    type Item = Result<Record, FetchError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx)
    }
}

/// Reads a range of a log, one fetch at a time. See [`Log::read`].
///
/// It is also a [`Stream`], which ends after its first error.
#[must_use = "nothing is read until `next` is called"]
pub struct Reader {
    /// The lock only makes it `Sync`.
    fetches: Mutex<BoxStream<'static, Fetch>>,
    fetched: VecDeque<StoredMessage>,
    /// Where the next fetch starts.
    from: u64,
    has_stream_failed: bool,
}

impl Reader {
    fn new(from: u64, fetches: BoxStream<'static, Fetch>) -> Self {
        Self {
            fetches: Mutex::new(fetches),
            fetched: VecDeque::new(),
            from,
            has_stream_failed: false,
        }
    }

    pub(super) async fn open(
        log: Log,
        mut start: Start,
        end: Bound<u64>,
    ) -> Result<Self, FetchError> {
        log.discover().await?;
        // A range that is trimmed already is empty, but a later trim of all of it is an error.
        if start == Start::Oldest && end != Bound::Unbounded {
            start = Start::Near(log.start_offset().await?);
        }
        let opened = log.client.open_cursor(&log.name, start, Isolation::Committed);
        let (cursor, _) = opened.await?;
        let cursor = match end {
            Bound::Included(offset) => cursor.ending_at(offset.saturating_add(1)),
            Bound::Excluded(offset) => cursor.ending_at(offset),
            Bound::Unbounded => cursor,
        };
        let from = cursor.offset();
        let fetches = stream::unfold(cursor, |mut cursor| async move {
            Some(((cursor.read().await.transpose()?, cursor.offset()), cursor))
        });
        Ok(Self::new(from, fetches.fuse().boxed()))
    }

    /// Fetches until there is a record, or the range has ended.
    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), FetchError>> {
        while self.fetched.is_empty()
            && let Some((records, from)) = ready!(lock(&self.fetches).poll_next_unpin(cx))
        {
            (self.fetched, self.from) = (records?.into(), from);
        }
        Poll::Ready(Ok(()))
    }

    /// One fetch can hold many thousand records, so this yields to the runtime now and then, as tokio's channels do.
    fn poll_record(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Record>, FetchError>> {
        ready!(self.poll_fill(cx))?;
        ready!(coop::poll_proceed(cx)).made_progress();
        Poll::Ready(Ok(self.fetched.pop_front().map(Record::from_stored)))
    }

    /// The offset from which a [`Log::tail`] would continue this reader.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.fetched.front().map_or(self.from, |it| it.offset)
    }

    /// The next record, or `None` at the end of the range. Cancel safe.
    ///
    /// # Errors
    /// As for [`Tail::next`], and also if the log is unavailable for the request timeout. The position is
    /// unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Record>, FetchError> {
        poll_fn(|cx| self.poll_record(cx)).await
    }

    /// The next records, at least one, or `None` at the end of the range. Cancel safe.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Record>>, FetchError> {
        poll_fn(|cx| self.poll_fill(cx)).await?;
        let records = Vec::from_iter(self.fetched.drain(..).map(Record::from_stored));
        Ok((!records.is_empty()).then_some(records))
    }

    /// All remaining records, in memory.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn collect(mut self) -> Result<Vec<Record>, FetchError> {
        let mut records = Vec::new();
        while let Some(record) = self.next().await? {
            records.push(record);
        }
        Ok(records)
    }
}

impl Stream for Reader {
    type Item = Result<Record, FetchError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_stream_failed {
            return Poll::Ready(None);
        }
        let record = ready!(self.poll_record(cx));
        self.has_stream_failed = record.is_err();
        Poll::Ready(record.transpose())
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.offset()).finish()
    }
}
