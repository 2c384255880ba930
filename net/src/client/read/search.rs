//! Searches a log by time or by receipt. The reads are linearizable, because a new leader may not know yet
//! that the records are committed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::log::time_index::{SearchStep, TimeIndex, TimeSearch};
use thiserror::Error;

use super::ReadRequest;
use crate::client::queue::Content;
use crate::client::{
    AppendError, Client, FetchError, PendingBatch, Receipt, Resolution, StoredMessage,
};

/// A search gives up after this many probes between damaged offsets.
const INNER_PROBE_COUNT_MAX: u32 = 16;
/// The reads after which an index block should have come.
const INDEX_READ_COUNT_MAX: usize = 3;

/// The offsets at which a bisection has met damage.
#[derive(Default)]
struct Damage {
    offsets: BTreeSet<u64>,
    inner_count: u32,
}

impl Damage {
    /// The next offset to read: after the damage, then before it, and then in its largest gap.
    fn probe(&mut self, range: Range<u64>) -> Option<u64> {
        let damaged = self.offsets.range(range.clone()).copied();
        let starts = [range.start].into_iter().chain(damaged.clone().map(|it| it + 1));
        let gaps = Vec::from_iter(starts.zip(damaged.chain([range.end])));
        let outer = [gaps[gaps.len() - 1], gaps[0]].into_iter().find(|it| it.0 < it.1);
        self.inner_count += u32::from(outer.is_none());
        let inner = gaps.into_iter().max_by_key(|it| it.1 - it.0);
        let gap =
            outer.or(inner.filter(|it| it.0 < it.1 && self.inner_count <= INNER_PROBE_COUNT_MAX));
        gap.map(|(start, end)| start.midpoint(end))
    }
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

impl Client {
    /// The offset of the first record whose timestamp is at least `timestamp`, in milliseconds since
    /// 1970. Records without a timestamp never match.
    ///
    /// Each block holds the highest second so far, so this bisects to that second and reads from there. After a
    /// record with a later second, the log's index blocks tell it what to skip.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn offset_at_time(
        &self,
        log: &str,
        timestamp: i64,
    ) -> Result<Option<u64>, FetchError> {
        self.offset_at_time_within(log, timestamp, self.shared().calls.timeout).await
    }

    /// The same, where each read that needs the archive waits for up to `wait`.
    #[doc(hidden)]
    pub async fn offset_at_time_within(
        &self,
        log: &str,
        timestamp: i64,
        wait: Duration,
    ) -> Result<Option<u64>, FetchError> {
        let group = self.known_id(log)?;
        let end = self.end_of(group).await?;
        let (mut low, mut high) = (0, end);
        // Records on the disks are searched first, so that a recent time needs no archive.
        let (mut archived_end, mut damage) = (0, Damage::default());
        let mut indexed: Option<TimeSearch> = None;
        while low < end {
            match indexed.as_mut().map(|it| (it.next(low), it)) {
                Some((SearchStep::End, _)) => break,
                Some((SearchStep::Probe(offsets), search)) => {
                    search.on_probe(Box::pin(self.find_time_index(group, offsets)).await?);
                    continue;
                }
                Some((SearchStep::Scan(from), _)) => low = from,
                None => {}
            }
            let may_be_local = low.max(archived_end) < high;
            let (from, size_max) = match low < high {
                true if may_be_local => (low.max(archived_end).midpoint(high), 1),
                true => (damage.probe(low..high).ok_or(FetchError::Damaged)?, 1),
                false => (low, FETCH_SIZE_MAX),
            };
            let wait = if may_be_local { Duration::ZERO } else { wait };
            let (started, limit) = (tokio::time::Instant::now(), self.shared().calls.timeout);
            let page = match self.read_within(group, ReadRequest::new(from, size_max), wait).await {
                Err(FetchError::Unavailable) if may_be_local => {
                    archived_end = from + 1;
                    continue;
                }
                // Damage on the disks takes the request timeout, which further probes would take again.
                Err(FetchError::Damaged) if low < high && started.elapsed() < limit => {
                    archived_end = archived_end.max(from + 1);
                    damage.offsets.insert(from);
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
            if let Some(large) = page.fragments().filter(|it| !it.reaches(timestamp)) {
                low = large.end.0;
                continue;
            }
            // Unless the page has a match, such a later second is that of a trimmed record.
            let is_hidden = page.reaches(timestamp.saturating_add(1000))?.is_some_and(|it| it.1)
                || page.time_index(end).is_some();
            let page = match self.complete(page).await {
                // The next read finds the new start.
                Err(FetchError::Trimmed { .. }) => continue,
                page => page?,
            };
            let (messages, _) = page.decode::<StoredMessage>()?;
            if let Some(found) = messages.iter().find(|it| it.message.timestamp >= Some(timestamp))
            {
                return Ok(Some(found.offset));
            }
            low = messages.last().ok_or(rewound)?.offset + 1;
            if is_hidden && indexed.is_none() {
                indexed = Some(TimeSearch::new(low..end, timestamp, low - from));
            }
        }
        Ok(None)
    }

    /// An index block that directly follows one of these offsets.
    async fn find_time_index(
        &self,
        log: GroupId,
        offsets: Range<u64>,
    ) -> Result<Option<TimeIndex>, FetchError> {
        let mut from = offsets.start;
        for _ in 0..INDEX_READ_COUNT_MAX {
            let request = ReadRequest::new(from, FETCH_SIZE_MAX);
            let page = match self.read_within(log, request, Duration::ZERO).await {
                // The archive has no index blocks, and the search may not need these records.
                Err(FetchError::Unavailable | FetchError::Trimmed { .. } | FetchError::Damaged) => {
                    break;
                }
                page => page?,
            };
            match (page.time_index(offsets.end), page.extent()) {
                (None, Some(it)) if it.offsets.end < offsets.end => from = it.offsets.end,
                (index, _) => return Ok(index),
            }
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
            .submit(Some(queue), Content::Messages(&mut []), receipt.end_epoch())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bisection_finds_every_offset_that_does_not_follow_damage() {
        let is_damaged = |it: u64| (100..480).contains(&it) || (600..900).contains(&it);
        for wanted in 0..1000 {
            let (mut low, mut high, mut damage, mut count) = (0, 1000, Damage::default(), 0);
            while let Some(at) = (low < high).then(|| damage.probe(low..high)).flatten() {
                count += 1;
                match at < wanted {
                    _ if is_damaged(at) => drop(damage.offsets.insert(at)),
                    true => low = at + 1,
                    false => high = at,
                }
            }
            let is_hidden = is_damaged(wanted) || is_damaged(wanted.saturating_sub(1));
            assert_eq!((low, high) == (wanted, wanted), !is_hidden, "{wanted}");
            assert!(count < 64, "{count} reads for {wanted}");
        }
    }
}
