//! Reads a range of a [`Log`], or follows it.

use std::collections::VecDeque;
use std::ops::Bound;

use ringwood_core::client::Isolation;

use super::{Log, Record};
use crate::client::{self, Cursor, FetchError, Start, StoredMessage};

/// Follows a log, across leader changes and outages. See [`Log::tail`].
#[derive(Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Tail {
    log: Log,
    records: client::Tail,
}

impl Tail {
    pub(super) fn new(log: Log, from: u64) -> Self {
        let records = log.client.tail(&log.name, from).committed_only();
        Self { log, records }
    }

    /// The offset from which a new tail would continue this one.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.records.offset()
    }

    /// Waits for the next record, however long the cluster is unavailable. Cancel safe.
    ///
    /// # Errors
    /// An unknown log, a missing grant, an offset that is trimmed or past the end, corruption, a log that has
    /// gone backwards, or a closed client. The position is unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Record, FetchError> {
        if !self.records.has_fetched() {
            self.log.discover().await;
        }
        self.records.next_message().await.map(Record::from_stored)
    }
}

/// Reads a range of a log, one fetch at a time. See [`Log::read`].
#[derive(Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Reader {
    cursor: Cursor,
    fetched: VecDeque<StoredMessage>,
}

impl Reader {
    pub(super) async fn open(
        log: Log,
        (start, end): (Bound<u64>, Bound<u64>),
    ) -> Result<Self, FetchError> {
        let start = match start {
            Bound::Included(offset) => Start::Offset(offset),
            Bound::Excluded(offset) => Start::Offset(offset.saturating_add(1)),
            Bound::Unbounded => Start::Oldest,
        };
        log.discover().await;
        let opened = (log.client).open_cursor(&log.name, start, Isolation::Committed);
        let (cursor, _) = opened.await?;
        Ok(Self {
            cursor: match end {
                Bound::Included(offset) => cursor.ending_at(offset.saturating_add(1)),
                Bound::Excluded(offset) => cursor.ending_at(offset),
                Bound::Unbounded => cursor,
            },
            fetched: VecDeque::new(),
        })
    }

    /// The offset from which a [`Log::tail`] would continue this reader.
    #[must_use]
    pub fn offset(&self) -> u64 {
        (self.fetched.front()).map_or(self.cursor.offset(), |it| it.offset)
    }

    /// The next record, or `None` at the end of the range. Cancel safe.
    ///
    /// # Errors
    /// As for [`Tail::next`], and also if the log is unavailable for the request timeout. The position is
    /// unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Record>, FetchError> {
        while self.fetched.is_empty()
            && let Some(records) = self.cursor.read().await?
        {
            self.fetched = records.into();
        }
        Ok(self.fetched.pop_front().map(Record::from_stored))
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
