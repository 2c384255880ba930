//! Reads a range of a [`Log`], or follows it.

use std::collections::VecDeque;
use std::ops::Bound;

use super::{Log, Record};
use crate::client::{self, FetchError, StoredMessage};

/// Follows a log, across leader changes and outages. See [`Log::tail`].
#[derive(Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Tail {
    log: Log,
    batches: client::Tail,
    fetched: VecDeque<StoredMessage>,
}

impl Tail {
    pub(super) fn new(log: Log, from: u64) -> Self {
        Self {
            batches: log.client.tail(&log.name, from).committed_only(),
            fetched: VecDeque::new(),
            log,
        }
    }

    /// The offset from which a new tail would continue this one.
    #[must_use]
    pub fn offset(&self) -> u64 {
        let next = self.fetched.front();
        next.map_or(self.batches.offset(), |it| it.offset)
    }

    /// Waits for the next record, however long the cluster is unavailable. Cancel safe.
    ///
    /// # Errors
    /// An unknown log, a missing grant, an offset that is trimmed or past the end, corruption, a log that has
    /// gone backwards, or a closed client. The position is unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Record, FetchError> {
        loop {
            if let Some(stored) = self.fetched.pop_front() {
                return Ok(Record::from_stored(stored));
            }
            self.log.discover().await;
            self.fetched = self.batches.next_messages().await?.into();
        }
    }
}

/// Reads a range of a log, one fetch at a time. See [`Log::read`].
#[derive(Debug)]
#[must_use = "nothing is read until `next` is called"]
pub struct Reader {
    tail: Tail,
    /// Where the reader stops. It grows if compaction has replaced a record in the range with a later one.
    end: u64,
    /// The end of the caller's range.
    end_max: u64,
    /// The range has no start, and no record was returned yet.
    skips_trimmed: bool,
}

impl Reader {
    pub(super) async fn open(
        log: Log,
        (start, end): (Bound<u64>, Bound<u64>),
    ) -> Result<Self, FetchError> {
        let from = match start {
            Bound::Included(offset) => offset,
            Bound::Excluded(offset) => offset.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end_max = match end {
            Bound::Included(offset) => offset.saturating_add(1),
            Bound::Excluded(offset) => offset,
            Bound::Unbounded => u64::MAX,
        };
        log.discover().await;
        let group = log.client.group(&log.name).ok_or(FetchError::UnknownLog)?;
        let ends = log.client.transactions(group).await?;
        if from > ends.end_offset {
            let end_offset = ends.end_offset;
            return Err(FetchError::BeyondEnd { end_offset });
        }
        Ok(Self {
            tail: Tail::new(log, from),
            end: ends.stable_end.min(end_max),
            end_max,
            skips_trimmed: start == Bound::Unbounded,
        })
    }

    /// The offset from which a [`Log::tail`] would continue this reader.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.tail.offset()
    }

    /// The next record, or `None` at the end of the range. Cancel safe.
    ///
    /// # Errors
    /// As for [`Tail::next`], and also if the log is unavailable for the request timeout. The position is
    /// unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Record>, FetchError> {
        // A read-ahead can time out while the caller blocks the runtime, which says nothing about the cluster.
        let mut may_retry = self.tail.batches.is_reading_ahead();
        while self.offset() < self.end {
            if let Some(stored) = self.tail.fetched.pop_front() {
                self.skips_trimmed = false;
                return Ok(Some(Record::from_stored(stored)));
            }
            match self.fetch().await {
                Err(FetchError::Trimmed { first_offset }) if self.skips_trimmed => {
                    self.tail = Tail::new(self.tail.log.clone(), first_offset);
                }
                Err(error) if error.is_retryable() && std::mem::take(&mut may_retry) => {}
                result => result?,
            }
        }
        Ok(None)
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

    async fn fetch(&mut self) -> Result<(), FetchError> {
        let (tail, offset) = (&mut self.tail, self.end);
        let from = tail.offset();
        let records = tail.batches.try_next_batch().await?;
        tail.fetched = tail.batches.messages_of(&records).into();
        self.end = self.end.max(tail.batches.cleaned_end()).min(self.end_max);
        // A log that was restored from a backup may never reach the end again.
        if tail.batches.offset() == from && tail.log.end_offset().await? < offset {
            return Err(FetchError::Rewound { offset });
        }
        Ok(())
    }
}
