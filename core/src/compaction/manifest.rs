//! The manifest: which chunks of the kept log are current, and which offsets they replace.

use std::ops::Range;

use super::entry::{Entry, RECORD_COUNT};
use super::marks::Marks;
use super::records::Records;
use super::{Error, Logs};
use crate::client::Message;
use crate::clocks::TimeBounds;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    /// Lower offsets are trimmed.
    pub(super) start: u64,
    /// The chunks hold the survivors below this offset, and the main log holds the rest.
    pub(super) end: u64,
    /// The position of the first chunk in the kept log. The others follow it directly.
    pub(super) base: u64,
    pub(super) chunk_count: u64,
    /// Bytes in the chunks, as stored.
    pub(super) size: u64,
    /// Bytes between the last chunk and this manifest. Only a run frees them.
    pub(super) waste: u64,
    /// Whether `size`, `waste` and the sizes of the spans are known. Release 0.1.2 stores an estimate.
    pub(super) is_measured: bool,
    pub(super) history: History,
    /// The [`Logs::era`] in which a cleaner last compared it with the main log's start.
    pub(super) era: u64,
    pub(super) first_tombstone: Option<u64>,
    /// Chunks per element of `index`.
    pub(super) stride: u64,
    pub(super) index: Vec<Span>,
    /// When the main log reached which offset.
    pub(super) appended: Marks,
    /// When the main log was trimmed to which `end`. From then on, only tombstones show those deletions.
    pub(super) cleaned: Marks,
}

/// Consecutive chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) first_offset: u64,
    /// The highest timestamp of their records.
    pub(super) time_max: Option<i64>,
    /// Their bytes, as stored.
    pub(super) size: u64,
}

pub(super) struct StoredChunk {
    pub(super) records: Records,
    pub(super) size: u64,
}

/// What a manifest knows about the main log's blocks. After a recovery that lost records, the main
/// log uses their offsets again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// Release 0.1.2 wrote the manifest.
    Unknown,
    /// The witness covers all offsets that the manifest names, unless they were already trimmed.
    Known(Witness),
}

/// Identifies the main log's records below `end`, by the checksum of the block that holds the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Witness {
    pub(super) end: u64,
    pub(super) sum: u32,
}

impl Witness {
    /// The main log must hold the record before `end`.
    pub(super) async fn read<L: Logs>(logs: &L, end: u64) -> Result<Self, Error<L::Cause>> {
        let extents = logs.extents(end - 1, 1).await?;
        let sum = extents.first().ok_or(Error::Overtaken)?.sum;
        Ok(Self { end, sum })
    }

    /// Covers nothing if the records below `end` are trimmed.
    pub(super) async fn of<L: Logs>(
        logs: &L,
        first_offset: u64,
        end: u64,
    ) -> Result<Self, Error<L::Cause>> {
        match end > first_offset {
            true => Self::read(logs, end).await,
            false => Ok(Self::default()),
        }
    }

    /// Whether the main log, which has these offsets, still has the same records.
    pub(super) async fn holds<L: Logs>(
        self,
        logs: &L,
        stored: &Range<u64>,
    ) -> Result<bool, Error<L::Cause>> {
        Ok(self.end <= stored.start
            || self.end <= stored.end && Self::read(logs, self.end).await? == self)
    }
}

impl Default for Manifest {
    fn default() -> Self {
        Self {
            start: 0,
            end: 0,
            base: 0,
            chunk_count: 0,
            size: 0,
            waste: 0,
            is_measured: true,
            history: History::Known(Witness::default()),
            era: 0,
            first_tombstone: None,
            stride: 1,
            index: Vec::new(),
            appended: Marks::default(),
            cleaned: Marks::default(),
        }
    }
}

impl Manifest {
    /// Adds a chunk. A full index merges its elements in pairs.
    pub(super) fn add_chunk(&mut self, span: Span, index_count_max: usize) {
        let merge = |first: &Span, last: &Span| Span {
            time_max: first.time_max.max(last.time_max),
            size: first.size + last.size,
            ..*first
        };
        if self.chunk_count == index_count_max as u64 * self.stride {
            let (pairs, _) = self.index.as_chunks();
            self.index = pairs.iter().map(|[first, second]| merge(first, second)).collect();
            self.stride *= 2;
        }
        match self.index.last_mut() {
            Some(last) if !self.chunk_count.is_multiple_of(self.stride) => {
                *last = merge(last, &span);
            }
            _ => self.index.push(span),
        }
        self.chunk_count += 1;
        self.size += span.size;
    }

    /// The element of the index at which a search for `offset` begins.
    pub(super) fn span_of(&self, offset: u64) -> usize {
        let later = self.index.partition_point(|it| it.first_offset <= offset);
        later.saturating_sub(1)
    }

    /// Trims the offsets below `start`, and drops the spans that hold no others.
    pub(super) fn raise_start(&mut self, start: u64) {
        self.start = self.start.max(start);
        self.end = self.end.max(start);
        let span_count = match self.start == self.end {
            true => self.index.len(),
            false => self.span_of(self.start),
        };
        let count = self.chunk_count.min(span_count as u64 * self.stride);
        self.size -= self.index.drain(..span_count).map(|it| it.size).sum::<u64>();
        self.chunk_count -= count;
        self.base += count * RECORD_COUNT;
        if self.chunk_count == 0 {
            (self.size, self.is_measured, self.first_tombstone) = (0, true, None);
        }
    }

    /// The position after its last chunk.
    pub(super) fn chunks_end(&self) -> u64 {
        self.base + self.chunk_count * RECORD_COUNT
    }

    /// Accounts for a trim of the main log that did not go through the manifest.
    pub(super) fn follow_trim(&mut self, first_offset: u64) {
        if first_offset > self.end {
            self.raise_start(first_offset);
        }
    }

    /// Reads chunks that decompress to about `size` bytes, and at least the one with this number.
    pub(super) async fn read_chunks<L: Logs>(
        &self,
        logs: &L,
        number: u64,
        size: u32,
    ) -> Result<Vec<StoredChunk>, Error<L::Cause>> {
        let appends = logs.read_kept(self.base + number * RECORD_COUNT, size).await?;
        let (mut chunks, mut plain_size) = (Vec::new(), 0);
        for append in appends.into_iter().take((self.chunk_count - number) as usize) {
            let stored_size = append.size();
            let halves = append.into_records().ok_or(Error::Malformed)?;
            let Some(Entry::Chunk { records, .. }) = Entry::decode(&halves) else {
                return Err(Error::Malformed);
            };
            chunks.push(StoredChunk { records, size: stored_size });
            // A caller that has to cut a chunk decodes it again, so stop if another like this would not fit.
            let chunk_size = halves.iter().map(Message::size).sum::<usize>();
            plain_size += chunk_size;
            if plain_size + chunk_size > size as usize {
                break;
            }
        }
        Some(chunks).filter(|it| !it.is_empty()).ok_or(Error::Malformed)
    }

    /// See [`Marks::correct`].
    pub(super) fn correct_times(&mut self, dates: TimeBounds) -> bool {
        self.appended.correct(dates) | self.cleaned.correct(dates)
    }

    /// Frees what a committed manifest has replaced. This is safe at any later time, because `end`
    /// and `base` only rise.
    pub(super) async fn release<L: Logs>(&self, logs: &L) -> Result<(), Error<L::Cause>> {
        if self.end > 0 {
            logs.trim(self.end).await?;
        }
        if self.base > 0 {
            logs.trim_kept(self.base).await?;
        }
        Ok(())
    }
}
