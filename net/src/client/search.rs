//! Reads records with their attributes, and searches a log by time or by receipt.

use std::time::Duration;

use ringwood_core::client::{self as protocol, Isolation};
use ringwood_core::id::{GroupId, Offset};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::log::transactions::Marker;
use thiserror::Error;

use super::{
    AppendError, Client, FetchError, PendingBatch, PendingFetch, ReadMode, Receipt, Resolution,
    StoredMessage,
};

/// The result of [`Client::fetch_messages`].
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

/// Like [`Messages`], but Kafka batches stay as they are stored.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Parts {
    pub parts: Vec<protocol::Part>,
    /// With `Isolation::Committed`: the markers of the aborted transactions that overlap the parts.
    pub aborted: Vec<Marker>,
    /// The log's end with `Isolation::None`.
    pub stable_end: u64,
    pub end_offset: u64,
    pub first_offset: u64,
}

/// Why an outcome is still unknown.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResolveError {
    /// The receipt is for another log, perhaps a deleted one of the same name.
    #[error("the receipt is not for this log")]
    WrongLog,
    /// Delayed attempts could not be ruled out.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The log could not be read. `Trimmed` means that the records are not in what is left of it.
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

impl PendingFetch {
    pub(super) fn messages(&self, fetched: &protocol::Fetched) -> Result<Messages, FetchError> {
        let messages = fetched
            .messages(self.group, self.from)
            .map_err(FetchError::BadBlocks)?;
        Ok(Messages {
            messages,
            end_offset: fetched.end_offset.0,
            first_offset: fetched.first_offset.0,
        })
    }
}

impl Client {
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
        self.joined(log, from, size_max, move |client, group, from| {
            let asked = client.start_fetch(group, from, size_max, wait, mode);
            async move {
                let mut asked = asked?;
                let blocks = asked.blocks().await?;
                asked.messages(&blocks)
            }
        })
    }

    /// Like [`fetch_messages`](Self::fetch_messages), without decoding Kafka batches.
    #[doc(hidden)]
    pub fn fetch_parts(
        &self,
        log: &str,
        from: u64,
        size_max: u32,
        wait: Duration,
        mode: ReadMode,
        isolation: Isolation,
    ) -> impl Future<Output = Result<Parts, FetchError>> + Send + use<> {
        self.joined(log, from, size_max, move |client, group, from| {
            let asked = client.start_isolated(group, from, size_max, wait, mode, isolation);
            let client = client.clone();
            async move {
                let mut asked = asked?;
                let blocks = asked.blocks().await?;
                let (_, aborted) = client.aborted(&asked, &blocks).await?;
                let parts = blocks.parts(asked.group, asked.from);
                Ok(Parts {
                    parts: parts.map_err(FetchError::BadBlocks)?,
                    aborted,
                    stable_end: asked.stable_end(&blocks),
                    end_offset: blocks.end_offset.0,
                    first_offset: blocks.first_offset.0,
                })
            }
        })
    }

    /// The offset of the first record whose timestamp is at least `timestamp`, in milliseconds since
    /// 1970. Records without a timestamp never match.
    ///
    /// Each block holds the highest second so far, so this bisects to that second and reads from there.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn offset_at_time(
        &self,
        log: &str,
        timestamp: i64,
    ) -> Result<Option<u64>, FetchError> {
        let group = self.group(log).ok_or(FetchError::UnknownLog)?;
        let end = self.end_offset(log).await?;
        let (mut low, mut high) = (0, end);
        while low < end {
            let (from, size_max) = if low < high {
                (low.midpoint(high), 1)
            } else {
                (low, FETCH_SIZE_MAX)
            };
            let blocks = match self.read_committed(group, from, size_max).await {
                Err(FetchError::Trimmed { first_offset }) if first_offset > from => {
                    low = match self.compacted(log) {
                        Some(it) => match Box::pin(it.find_time(first_offset, timestamp)).await? {
                            Ok(found) => return Ok(Some(found)),
                            Err(next) => next,
                        },
                        None => first_offset,
                    };
                    continue;
                }
                blocks => blocks?,
            };
            let rewound = FetchError::Rewound { offset: from };
            if low < high {
                match blocks
                    .reaches(group, Offset(from), timestamp)
                    .map_err(FetchError::BadBlocks)?
                    .ok_or(rewound)?
                {
                    (offsets, true) => high = offsets.start,
                    (offsets, false) => low = offsets.end,
                }
                continue;
            }
            let messages = blocks
                .messages(group, Offset(from))
                .map_err(FetchError::BadBlocks)?;
            if let Some(found) = messages
                .iter()
                .find(|it| it.message.timestamp >= Some(timestamp))
            {
                return Ok(Some(found.offset));
            }
            low = messages.last().ok_or(rewound)?.offset + 1;
        }
        Ok(None)
    }

    /// Determines whether records with an unknown outcome are stored. Any client can do this, at
    /// any later time. It reads the log from the last end that the writer had seen.
    ///
    /// It ends the producer's epoch. That matters only after [`Batch::sequenced`](super::Batch::sequenced),
    /// whose caller can instead send the batch again.
    ///
    /// # Errors
    /// See [`ResolveError`]. The call can be repeated.
    pub async fn resolve(
        &self,
        log: &str,
        mut receipt: Receipt,
    ) -> Result<Resolution, ResolveError> {
        let queue = self
            .shared()
            .log(log)
            .filter(|it| it.group == receipt.group())
            .ok_or(ResolveError::WrongLog)?;
        let first = self
            .shared()
            .enqueue(Some(queue), &mut [], receipt.end_epoch())
            .await;
        let end = PendingBatch { first, count: 0 }.await?.offset;
        let (mut found, mut trimmed) = (Resolution::NotCommitted, None);
        while receipt.position() < end {
            let offset = receipt.position();
            match self
                .read_committed(receipt.group(), offset, FETCH_SIZE_MAX)
                .await
            {
                Err(error @ FetchError::Trimmed { first_offset }) => {
                    trimmed = Some(error);
                    receipt.skip_to(first_offset);
                }
                blocks => {
                    if receipt
                        .search(&blocks?, &mut found)
                        .map_err(FetchError::BadBlocks)?
                    {
                        return Ok(found);
                    }
                }
            }
            if receipt.position() <= offset {
                return Err(FetchError::Rewound { offset }.into());
            }
        }
        trimmed.map_or(Ok(found), |error| Err(error.into()))
    }

    /// Linearizable, because a new leader may not know yet that the records are committed.
    async fn read_committed(
        &self,
        group: GroupId,
        from: u64,
        size_max: u32,
    ) -> Result<protocol::Fetched, FetchError> {
        self.start_fetch(
            Some(group),
            from,
            size_max,
            Duration::ZERO,
            ReadMode::Linearizable,
        )?
        .blocks()
        .await
    }
}
