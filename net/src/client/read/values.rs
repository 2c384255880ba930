//! The reads of [`Client`] that return decoded records: one fetch, or a tail.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::client::Isolation;

use super::{Bounds, Cursor, Decode, Page, ReadRequest};
use crate::client::{Client, FetchError, ReadMode, StoredMessage};

/// Lower level: a value from [`Client::fetch`] or [`Client::tail`]. A [`log::Record`](crate::client::log::Record) also has
/// the key and the headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's offset. Offsets are consecutive from 0, except that compaction leaves gaps.
    pub offset: u64,
    /// The record's contents. This slice keeps the whole fetch response in memory.
    pub bytes: Bytes,
}

/// Lower level: the result of [`Client::fetch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// Records from the requested offset on. Empty if the wait expired at the end of the log.
    pub records: Vec<Record>,
    /// Offset after the last committed record, according to the responding node.
    pub end_offset: u64,
    /// Offset of the oldest record kept. In a compacted log, a lower bound: see [`Client::start_offset`].
    pub first_offset: u64,
}

/// Lower level: the result of [`Client::fetch_messages`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Messages {
    /// Records from the requested offset on. Empty if the wait expired at the end of the log.
    pub messages: Vec<StoredMessage>,
    /// Offset after the last committed record, according to the responding node.
    pub end_offset: u64,
    /// Offset of the oldest record kept. In a compacted log, a lower bound: see [`Client::start_offset`].
    pub first_offset: u64,
}

impl Fetched {
    fn of(page: Page) -> Result<Self, FetchError> {
        let Bounds { start, end, .. } = page.bounds;
        Ok(Self { records: page.decode()?.0, end_offset: end, first_offset: start })
    }
}

impl Messages {
    pub(super) fn of(page: Page) -> Result<Self, FetchError> {
        let Bounds { start, end, .. } = page.bounds;
        Ok(Self { messages: page.decode()?.0, end_offset: end, first_offset: start })
    }
}

impl Client {
    /// Reads about `size_max` bytes of records starting at `from`, and at least one record if any
    /// exists. At the end of the log, waits up to `wait` for more. The request starts before the
    /// future is awaited, which allows prefetching.
    ///
    /// # Errors
    /// See [`FetchError`]. Retries for `wait` plus the request timeout.
    pub fn fetch(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
    ) -> impl Future<Output = Result<Fetched, FetchError>> + Send + use<> {
        let read = self.read_named(log, from, size_max, wait, mode);
        async move { Fetched::of(read?.await?) }
    }

    /// Like [`fetch`](Self::fetch), with each record's attributes and term.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub fn fetch_messages(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
    ) -> impl Future<Output = Result<Messages, FetchError>> + Send + use<> {
        let read = self.read_named(log, from, size_max, wait, mode);
        async move { Messages::of(read?.await?) }
    }

    fn read_named(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
    ) -> Result<impl Future<Output = Result<Page, FetchError>> + Send + use<>, FetchError> {
        let request = ReadRequest { wait, mode, ..ReadRequest::new(from, size_max) };
        Ok(self.read_page(log, self.known_id(log)?, request))
    }

    /// Follows a log from an offset on, including the records of open and aborted Kafka transactions.
    #[must_use]
    pub fn tail(&self, log: &str, from: u64) -> Tail {
        Tail { cursor: self.cursor(log, from, Isolation::None), fetched: VecDeque::new() }
    }
}

/// Lower level: follows a log's values, across leader changes. Most programs use [`Log::tail`](crate::Log::tail).
#[derive(Debug)]
pub struct Tail {
    cursor: Cursor,
    /// What [`next`](Self::next) has left of a batch.
    fetched: VecDeque<StoredMessage>,
}

impl Tail {
    /// Reads only the records that are outside Kafka transactions or in committed ones. Their offsets have
    /// gaps. Call it before the first read.
    #[must_use]
    pub fn committed_only(mut self) -> Self {
        self.cursor.isolation = Isolation::Committed;
        self
    }

    /// Offset of the record that comes next.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.fetched.front().map_or(self.cursor.offset(), |next| next.offset)
    }

    /// Waits for the next committed record, retrying transient errors. Cancel safe.
    ///
    /// # Errors
    /// An unknown log, an offset out of range, corruption, a log that has gone backwards, another
    /// cluster, or a closed client. The position is unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Record, FetchError> {
        // One fetch can hold many thousand records.
        tokio::task::coop::consume_budget().await;
        loop {
            if let Some(stored) = self.fetched.pop_front() {
                return Ok(Record::from_message(stored));
            }
            self.fetched = self.cursor.follow().await?.into();
        }
    }

    /// Waits for the next non-empty batch of records. Cancel safe.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_batch(&mut self) -> Result<Vec<Record>, FetchError> {
        self.next_decoded().await
    }

    /// Like [`next_batch`](Self::next_batch), with each record's attributes and term.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_messages(&mut self) -> Result<Vec<StoredMessage>, FetchError> {
        self.next_decoded().await
    }

    async fn next_decoded<T: Decode>(&mut self) -> Result<Vec<T>, FetchError> {
        match !self.fetched.is_empty() {
            true => Ok(self.fetched.drain(..).map(T::from_message).collect()),
            false => self.cursor.follow().await,
        }
    }
}
