//! Reads and trims the part of a compacted log that the main log has trimmed.
//!
//! `first_offset` is the main log's, and must be read before the call: a manifest that is loaded
//! afterwards has reached it, unless the main log was trimmed directly.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::manifest::Manifest;
use super::records::Records;
use super::snapshot::Snapshot;
use super::{Error, Logs};
use crate::limits::FETCH_SIZE_MAX;

/// A view remembers where this many reads have ended.
const RESUME_COUNT_MAX: usize = 32;

/// The result of [`read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kept {
    /// At least one record, from the requested offset on, and the log's start.
    Records(Vec<Records>, u64),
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

/// A manifest as readers use it. It stays current until the main log's start or the kept log's end moves.
#[derive(Debug)]
pub struct View {
    manifest: Manifest,
    kept_end: u64,
    has_unfinished_run: bool,
    /// The offsets at which recent reads continue, and the numbers of their next chunks.
    resumes: Mutex<VecDeque<(u64, u64)>>,
}

impl View {
    async fn load<L: Logs>(logs: &L, first_offset: u64) -> Result<Self, Error<L::Cause>> {
        let snapshot = Snapshot::load(logs).await?;
        if snapshot.needs_salvage(logs, first_offset) {
            return Err(Error::Overtaken);
        }
        let has_unfinished_run = snapshot.has_unfinished_run();
        let mut manifest = snapshot.manifest;
        manifest.follow_trim(first_offset);
        // The main log decides wherever it has records. They differ from the kept ones after a recovery.
        manifest.end = first_offset;
        Ok(Self { manifest, kept_end: snapshot.end, has_unfinished_run, resumes: Mutex::default() })
    }

    /// The main log's first offset before the manifest was loaded.
    #[must_use]
    pub fn main_start(&self) -> u64 {
        self.manifest.end
    }

    /// The kept log's end when the manifest was loaded.
    #[must_use]
    pub fn kept_end(&self) -> u64 {
        self.kept_end
    }

    /// Whether chunks followed the manifest.
    #[must_use]
    pub fn has_unfinished_run(&self) -> bool {
        self.has_unfinished_run
    }

    /// About the bytes that it takes in memory.
    #[must_use]
    pub fn size(&self) -> usize {
        let it = &self.manifest;
        let mark_count = it.appended.0.len() + it.cleaned.0.len() + RESUME_COUNT_MAX;
        size_of::<Self>() + size_of_val(&it.index[..]) + mark_count * size_of::<(u64, u64)>()
    }

    /// Reads about `size` bytes from an offset below the main log's start. A size of 0 only checks the offset.
    pub async fn read<L: Logs>(
        &self,
        logs: &L,
        from: u64,
        size: u32,
    ) -> Result<Kept, Error<L::Cause>> {
        let Manifest { start, end, .. } = self.manifest;
        if from < start {
            return Ok(Kept::Trimmed(start));
        } else if size == 0 {
            return Ok(Kept::Records(Vec::new(), start));
        }
        let (records, number) = self.search(logs, from, size, Some).await?;
        let Some(last) = records.last() else {
            return Ok(Kept::Resume(end));
        };
        let mut resumes = self.resumes();
        resumes.truncate(RESUME_COUNT_MAX - 1);
        resumes.push_front((last.offsets().end, number));
        Ok(Kept::Records(records, start))
    }

    fn resumes(&self) -> MutexGuard<'_, VecDeque<(u64, u64)>> {
        self.resumes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of a chunk before which all records are below `from`.
    async fn find_chunk<L: Logs>(&self, logs: &L, from: u64) -> Result<u64, Error<L::Cause>> {
        if let Some((_, number)) = self.resumes().iter().find(|it| it.0 == from) {
            return Ok(*number);
        }
        // Bisects the span for the last chunk that starts at or below `from`.
        let manifest = &self.manifest;
        let mut number = manifest.span_of(from) as u64 * manifest.stride;
        let mut after = manifest.chunk_count.min(number + manifest.stride);
        while number + 1 < after {
            let middle = number.midpoint(after);
            match manifest.read_chunks(logs, middle, 1).await?[0].records.offsets().start <= from {
                true => number = middle,
                false => after = middle,
            }
        }
        Ok(number)
    }

    /// What `pick` finds in the first read from an offset on in which it finds anything, and the number of the
    /// next chunk.
    async fn search<L: Logs, T>(
        &self,
        logs: &L,
        from: u64,
        size: u32,
        pick: impl Fn(Records) -> Option<T>,
    ) -> Result<(Vec<T>, u64), Error<L::Cause>> {
        let (manifest, mut number) = (&self.manifest, self.find_chunk(logs, from).await?);
        let mut found = Vec::new();
        while found.is_empty() && number < manifest.chunk_count {
            let chunks = manifest.read_chunks(logs, number, size).await?;
            if chunks[0].records.offsets().start >= manifest.end {
                break;
            }
            number += chunks.len() as u64;
            let records = chunks.into_iter().map(|it| it.records);
            found.extend(records.filter_map(|it| pick(it.within(from..manifest.end)?)));
        }
        Ok((found, number))
    }
}

/// The lowest offset that can be read.
pub async fn start<L: Logs>(logs: &L, first_offset: u64) -> Result<u64, Error<L::Cause>> {
    Ok(retry!(View::load(logs, first_offset))?.manifest.start)
}

/// Reads about `size` bytes from an offset below `first_offset`, through the current manifest.
pub async fn read<L: Logs>(
    logs: &L,
    first_offset: u64,
    from: u64,
    size: u32,
) -> Result<(Kept, View), Error<L::Cause>> {
    retry!(async {
        let view = View::load(logs, first_offset).await?;
        Ok((view.read(logs, from, size).await?, view))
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
        let view = View::load(logs, first_offset).await?;
        let manifest = &view.manifest;
        let Some(span) = manifest.index.iter().find(|it| it.time_max >= Some(time)) else {
            return Ok(Err(manifest.end));
        };
        let from = span.first_offset.max(manifest.start);
        let pick = |it: Records| Some(it.iter().find(|it| it.timestamp >= Some(time))?.offset);
        let (found, _) = view.search(logs, from, FETCH_SIZE_MAX, pick).await?;
        Ok(found.first().copied().ok_or(manifest.end))
    })
}

/// Discards the records below `before`, which the main log must have reached. Returns the log's start.
///
/// Only the main log has a fencing token, so a trim of kept records checks it between loading the manifest and
/// replacing it. A later fence [interrupts](interrupt_trims) that.
pub async fn trim<L: Logs>(logs: &L, before: u64) -> Result<u64, Error<L::Cause>> {
    retry!(async {
        let (mut kept, offsets) = Snapshot::load_checked(logs).await?;
        let (first, known_start) = (offsets.stored.start, kept.manifest.start);
        if before < first && kept.needs_salvage(logs, first) {
            return Err(Error::Overtaken);
        } else if before > kept.manifest.end {
            // This frees both logs without an append, which a full disk would refuse.
            if before > first {
                logs.trim_fenced(before).await?;
            }
            logs.trim_kept(kept.at.unwrap_or(0)).await?;
        } else if before > known_start && first <= kept.manifest.end {
            logs.check_token().await?;
        }
        kept.manifest.follow_trim(first);
        kept.manifest.raise_start(before);
        if kept.manifest.start > known_start {
            kept.commit(logs).await?;
        }
        kept.manifest.release(logs).await?;
        Ok(kept.manifest.start)
    })
}

/// Completes a fence of the main log. It moves the kept log's end, so that a [`trim`] that has checked its token
/// already must start again.
pub async fn interrupt_trims<L: Logs>(logs: &L) -> Result<(), Error<L::Cause>> {
    retry!(async {
        let (mut kept, offsets) = Snapshot::load_checked(logs).await?;
        // Otherwise every trim goes through the main log.
        if kept.manifest.start < kept.manifest.end && offsets.stored.start <= kept.manifest.end {
            return match kept.commit(logs).await {
                // Another writer has moved it.
                Err(Error::Overtaken) if logs.kept_end().await? > kept.end => Ok(()),
                result => result,
            };
        }
        Ok(())
    })
}
