//! Reads and trims the part of a compacted log that the main log has trimmed.
//!
//! `first_offset` is the main log's, and must be read before the call: a manifest that is loaded
//! afterwards has reached it, unless the main log was trimmed directly.

use super::manifest::Manifest;
use super::snapshot::Snapshot;
use super::{Error, Logs};
use crate::client::StoredMessage;
use crate::limits::FETCH_SIZE_MAX;

/// The result of [`read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kept {
    /// At least one record, from the requested offset on, and the log's start.
    Records(Vec<StoredMessage>, u64),
    /// No record lies between the requested offset and this one, at which the main log continues.
    Resume(u64),
    /// The offset is below the log's start, which is this.
    Trimmed(u64),
}

/// Repeats an attempt that another writer has overtaken.
macro_rules! retry {
    ($attempt:expr) => {
        loop {
            match $attempt.await {
                Err(Error::Overtaken) => {}
                result => break result,
            }
        }
    };
}

async fn current<L: Logs>(logs: &L, first_offset: u64) -> Result<Manifest, Error<L::Cause>> {
    let mut manifest = Snapshot::load(logs).await?.manifest;
    manifest.follow_trim(first_offset);
    // The main log decides wherever it has records. They differ from the kept ones after a recovery.
    manifest.end = first_offset;
    Ok(manifest)
}

/// The lowest offset that can be read.
pub async fn start<L: Logs>(logs: &L, first_offset: u64) -> Result<u64, Error<L::Cause>> {
    Ok(retry!(current(logs, first_offset))?.start)
}

/// Reads about `size` bytes from an offset below `first_offset`.
pub async fn read<L: Logs>(
    logs: &L,
    first_offset: u64,
    from: u64,
    size: u32,
) -> Result<Kept, Error<L::Cause>> {
    retry!(async {
        let manifest = current(logs, first_offset).await?;
        if from < manifest.start {
            return Ok(Kept::Trimmed(manifest.start));
        }
        let records = search(logs, &manifest, from, size, |_| true).await?;
        Ok(match records.is_empty() {
            true => Kept::Resume(manifest.end),
            false => Kept::Records(records, manifest.start),
        })
    })
}

/// The first kept record with at least this timestamp, or else the offset at which the search continues
/// in the main log.
pub async fn find_time<L: Logs>(
    logs: &L,
    first_offset: u64,
    time: i64,
) -> Result<Result<u64, u64>, Error<L::Cause>> {
    retry!(async {
        let manifest = current(logs, first_offset).await?;
        let Some(span) = manifest.index.iter().find(|it| it.time_max >= Some(time)) else {
            return Ok(Err(manifest.end));
        };
        let from = span.first_offset.max(manifest.start);
        let matches = |it: &StoredMessage| it.message.timestamp >= Some(time);
        let found = search(logs, &manifest, from, FETCH_SIZE_MAX, matches).await?;
        Ok(found.first().map(|it| it.offset).ok_or(manifest.end))
    })
}

/// The first matching records from an offset on.
async fn search<L: Logs>(
    logs: &L,
    manifest: &Manifest,
    from: u64,
    size: u32,
    matches: impl Fn(&StoredMessage) -> bool,
) -> Result<Vec<StoredMessage>, Error<L::Cause>> {
    // Bisects the span for the last chunk that starts at or below `from`.
    let mut number = manifest.span_of(from) as u64 * manifest.stride;
    let mut after = manifest.chunk_count.min(number + manifest.stride);
    while number + 1 < after {
        let middle = number.midpoint(after);
        match manifest.read_chunks(logs, middle, 1).await?[0].records[0].offset <= from {
            true => number = middle,
            false => after = middle,
        }
    }
    let mut records = Vec::new();
    while records.is_empty() && number < manifest.chunk_count {
        let chunks = manifest.read_chunks(logs, number, size).await?;
        if chunks[0].records[0].offset >= manifest.end {
            break;
        }
        number += chunks.len() as u64;
        let all = chunks.into_iter().flat_map(|it| it.records);
        records.extend(all.filter(|it| (from..manifest.end).contains(&it.offset) && matches(it)));
    }
    Ok(records)
}

/// Discards the records below `before`, which the main log must have reached. Returns the log's start.
pub async fn trim<L: Logs>(logs: &L, before: u64) -> Result<u64, Error<L::Cause>> {
    retry!(async {
        let (mut kept, offsets) = Snapshot::load_checked(logs).await?;
        if before > kept.manifest.end {
            // This frees both logs without an append, which a full disk would refuse.
            logs.trim(before).await?;
            logs.trim_kept(kept.at.unwrap_or(0)).await?;
        }
        let known_start = kept.manifest.start;
        kept.manifest.follow_trim(offsets.stored.start);
        kept.manifest.raise_start(before);
        if kept.manifest.start > known_start {
            kept.commit(logs).await?;
        }
        kept.manifest.release(logs).await?;
        Ok(kept.manifest.start)
    })
}
