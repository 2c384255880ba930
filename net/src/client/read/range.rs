//! Where a cursor starts, and how it reads up to the end that its log had then.
//!
//! That end is read linearizably, so it includes every earlier acknowledged append. Records below
//! it are committed, so fetching them needs no quorum round.

use ringwood_core::client::Isolation;

use super::{Cursor, Decode, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};

/// Where a reader starts. See [`Log::read_from`](crate::Log::read_from) and [`Log::tail_from`](crate::Log::tail_from).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// The oldest record kept, also if the log is trimmed before the first is read.
    Oldest,
    /// After the last record, or at the oldest open Kafka transaction.
    End,
    /// A reader fails if this offset is not in the log.
    Offset(u64),
    /// The nearest offset that is in the log.
    #[doc(hidden)]
    Near(u64),
    /// The first record with at least this timestamp, in milliseconds since 1970, or else the end.
    Time(i64),
    /// This many visible records before the end.
    #[doc(hidden)]
    Last(u64),
}

/// The offsets that a cursor reads.
#[derive(Debug)]
pub(super) struct Range {
    pub(super) start: u64,
    /// The start when `end` was read.
    old_start: u64,
    /// It grows if compaction or a trim has replaced records in the range with later ones.
    end: u64,
    end_max: u64,
    /// The log's end when the cursor was opened.
    log_end: u64,
    /// The kept log's end before `end` was read. Every run of the cleaner moves it.
    pub(super) kept_end: Option<u64>,
    /// Trimmed records are skipped, but only before the first is read; later that would leave a gap. A trim
    /// that passes `end_max` is reported too.
    pub(super) skips_trimmed: bool,
    /// The last read has succeeded.
    may_retry: bool,
}

impl Range {
    pub(super) fn empty(at: u64) -> Self {
        Self {
            start: at,
            old_start: at,
            end: 0,
            end_max: 0,
            log_end: 0,
            kept_end: None,
            skips_trimmed: false,
            may_retry: false,
        }
    }

    /// Where a cursor at `from` stops. One that reads on at the range's end follows the log.
    pub(super) fn limit(&self, from: u64) -> u64 {
        if from < self.end_max { self.end_max } else { u64::MAX }
    }

    pub(super) fn extend(&mut self, end: u64) {
        self.end = self.end.max(end).min(self.end_max);
    }
}

impl Client {
    /// A cursor that reads up to the log's present end. With [`Isolation::Committed`], that is its stable end.
    /// Also returns the start, in which a time is replaced by what was found for it.
    #[doc(hidden)]
    pub async fn open_cursor(
        &self,
        log: &str,
        start: Start,
        isolation: Isolation,
    ) -> Result<(Cursor, Start), FetchError> {
        // Before the ends are read, so that they include the record that is found.
        let start = match start {
            Start::Time(time) => {
                let found = Box::pin(self.offset_at_time(log, time)).await?;
                found.map_or(Start::End, Start::Near)
            }
            start => start,
        };
        let mut cursor = self.cursor(log, 0, isolation);
        let id = cursor.id()?;
        let kept_end = match self.compacted(log, id) {
            Some(logs) if start != Start::End => Box::pin(logs.last_kept_end()).await.ok(),
            _ => None,
        };
        let ends = self.ends(id).await?;
        let (end, mut end_max) = match isolation {
            Isolation::Committed => (ends.stable_end, u64::MAX),
            _ => (ends.end, u64::MAX),
        };
        let from = match start {
            Start::Oldest => 0,
            Start::End | Start::Time(_) => end,
            Start::Offset(from) if from > ends.end => {
                let end_offset = ends.end;
                return Err(FetchError::BeyondEnd { end_offset });
            }
            Start::Offset(from) | Start::Near(from) => from.min(ends.end),
            Start::Last(count) => {
                end_max = end;
                Box::pin(self.find_last(log, id, isolation, end, count)).await?
            }
        };
        cursor.seek(from);
        cursor.range = Range {
            start: from,
            old_start: from,
            end,
            end_max,
            log_end: ends.end,
            kept_end,
            skips_trimmed: !matches!(start, Start::Offset(_) | Start::End),
            may_retry: false,
        };
        Ok((cursor, start))
    }
}

impl Cursor {
    /// Makes it start at the oldest record if its own offset is trimmed.
    #[must_use]
    pub fn skipping_trimmed(mut self) -> Self {
        self.range.skips_trimmed = true;
        self
    }

    /// Makes [`read`](Self::read) stop before this offset.
    #[must_use]
    pub fn ending_at(mut self, end: u64) -> Self {
        self.range.end_max = self.range.end_max.min(end);
        self.range.extend(0);
        self
    }

    /// The offset at which it began.
    #[must_use]
    pub fn start(&self) -> u64 {
        self.range.start
    }

    /// Whether it has read what the log held when it was opened.
    #[must_use]
    pub fn is_at_end(&self) -> bool {
        self.offset() >= self.range.end
    }

    /// The first offset of an open transaction, if that ends the range before the log's end.
    #[must_use]
    pub fn open_transaction(&self) -> Option<u64> {
        let Range { start, end, .. } = self.range;
        (end.max(start) < self.range.log_end).then_some(end)
    }

    /// Every user may see a log's end, so a cursor with nothing to read needs this to notice a missing grant.
    pub async fn check_grant(&mut self) -> Result<(), FetchError> {
        if !self.is_at_end() {
            return Ok(());
        }
        let request =
            ReadRequest { mode: ReadMode::Committed, ..ReadRequest::new(self.offset(), 0) };
        let id = self.id()?;
        match self.client.read_stored(id, request).await {
            Err(error @ FetchError::Denied) => Err(error),
            _ => Ok(()),
        }
    }

    /// The next records of the range, which may be none, or `None` at its end. It fails if the log is
    /// unavailable for the request timeout.
    pub async fn read<T: Decode>(&mut self) -> Result<Option<Vec<T>>, FetchError> {
        // The client that trimmed the range may have appended a snapshot of it first.
        if self.range.old_start < self.range.start {
            let id = self.id()?;
            let ends = self.client.ends(id).await?;
            self.range.old_start = self.range.start;
            self.range.extend(match self.isolation {
                Isolation::Committed => ends.stable_end,
                _ => ends.end,
            });
        }
        if self.is_at_end() {
            return Ok(None);
        }
        // A read times out while the caller blocks the runtime or the process is suspended. Only a second
        // failure says something about the cluster.
        let may_retry = std::mem::take(&mut self.range.may_retry) || self.is_reading_ahead();
        let from = self.offset();
        let mut records: Vec<T> = match self.step().await {
            Err(error) if error.is_retryable() && may_retry => return Ok(Some(Vec::new())),
            records => records?,
        };
        let end = self.range.end;
        self.range.may_retry = true;
        let count = records.partition_point(|it| it.offset() < end);
        if let Some(later) = records.get(count) {
            self.seek(later.offset());
            records.truncate(count);
        } else if self.offset() == from {
            // A log that was restored from a backup may never reach the end again.
            let id = self.id()?;
            if self.client.end_of(id).await? < end {
                return Err(FetchError::Rewound { offset: end });
            }
        }
        Ok(Some(records))
    }
}
