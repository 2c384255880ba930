//! Searches a log by time or by receipt. The reads are linearizable, because a new leader may not know yet
//! that the records are committed.

use ringwood_core::limits::FETCH_SIZE_MAX;
use thiserror::Error;

use super::ReadRequest;
use crate::client::{
    AppendError, Client, FetchError, PendingBatch, Receipt, Resolution, StoredMessage,
};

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

impl Client {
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
        let group = self.known_id(log)?;
        let end = self.end_of(group).await?;
        let (mut low, mut high) = (0, end);
        // Records on the disks are searched first, so that a recent time needs no archive.
        let mut archived_end = 0;
        while low < end {
            let fails_fast = low.max(archived_end) < high;
            let (from, size_max) = match low < high {
                true if fails_fast => (low.max(archived_end).midpoint(high), 1),
                true => (low.midpoint(high), 1),
                false => (low, FETCH_SIZE_MAX),
            };
            let request = ReadRequest {
                fails_fast,
                ..ReadRequest::new(from, size_max)
            };
            let page = match self.read_stored(group, request).await {
                Err(FetchError::Unavailable) if fails_fast => {
                    archived_end = from + 1;
                    continue;
                }
                Err(FetchError::Trimmed { first_offset }) if first_offset > from => {
                    low = match self.compacted(log, group) {
                        Some(it) => match Box::pin(it.find_time(first_offset, timestamp)).await? {
                            Ok(found) => return Ok(Some(found)),
                            Err(next) => next,
                        },
                        None => first_offset,
                    };
                    continue;
                }
                page => page?,
            };
            let rewound = FetchError::Rewound { offset: from };
            if low < high {
                match page.reaches(timestamp)?.ok_or(rewound)? {
                    (offsets, true) => high = offsets.start,
                    (offsets, false) => low = offsets.end,
                }
                continue;
            }
            let page = match self.complete(page).await {
                // The next read finds the new start.
                Err(FetchError::Trimmed { .. }) => continue,
                page => page?,
            };
            let (messages, _) = page.decode::<StoredMessage>()?;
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
    /// It ends the producer's epoch. That matters only after [`Batch::sequenced`](crate::client::Batch::sequenced),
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
            let request = ReadRequest::new(offset, FETCH_SIZE_MAX);
            match self.read_stored(receipt.group(), request).await {
                Err(error @ FetchError::Trimmed { first_offset }) => {
                    trimmed = Some(error);
                    receipt.skip_to(first_offset);
                }
                page => {
                    if page?.search(&mut receipt, &mut found)? {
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
}
