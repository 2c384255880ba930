//! The manifest: which chunks of the kept log are current, and which offsets they replace.

use super::entry::{Entry, RECORD_COUNT};
use super::marks::Marks;
use super::{Error, Logs};
use crate::client::StoredMessage;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    /// Lower offsets are trimmed.
    pub(super) start: u64,
    /// The chunks hold the survivors below this offset, and the main log holds the rest.
    pub(super) end: u64,
    /// The position of the first chunk in the kept log. The others follow it directly.
    pub(super) base: u64,
    pub(super) chunk_count: u64,
    /// Bytes in the chunks.
    pub(super) size: u64,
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
}

/// The kept log at one moment.
pub(super) struct Snapshot {
    pub(super) manifest: Manifest,
    /// The manifest's position; `None` before the first.
    pub(super) at: Option<u64>,
    /// The position of the next entry.
    pub(super) end: u64,
}

impl Default for Manifest {
    fn default() -> Self {
        Self {
            start: 0,
            end: 0,
            base: 0,
            chunk_count: 0,
            size: 0,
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
    pub(super) fn add_chunk(&mut self, span: Span, size: usize, index_count_max: usize) {
        let merge = |first: &Span, last: &Span| Span {
            time_max: first.time_max.max(last.time_max),
            ..*first
        };
        if self.chunk_count == index_count_max as u64 * self.stride {
            let pairs = self.index.chunks_exact(2);
            self.index = pairs.map(|it| merge(&it[0], &it[1])).collect();
            self.stride *= 2;
        }
        match self.index.last_mut() {
            Some(last) if !self.chunk_count.is_multiple_of(self.stride) => {
                *last = merge(last, &span);
            }
            _ => self.index.push(span),
        }
        self.chunk_count += 1;
        self.size += size as u64;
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
        self.index.drain(..span_count);
        self.size -= self.size_of(count);
        self.chunk_count -= count;
        self.base += count * RECORD_COUNT;
    }

    /// The approximate bytes in this many chunks.
    pub(super) fn size_of(&self, count: u64) -> u64 {
        (u128::from(self.size) * u128::from(count) / u128::from(self.chunk_count.max(1))) as u64
    }

    /// Accounts for a trim of the main log that did not go through the manifest.
    pub(super) fn follow_trim(&mut self, first_offset: u64) {
        if first_offset > self.end {
            self.raise_start(first_offset);
        }
    }

    /// Reads about `size` bytes of chunks, and at least the one with this number.
    pub(super) async fn read_chunks<L: Logs>(
        &self,
        logs: &L,
        number: u64,
        size: u32,
    ) -> Result<Vec<Vec<StoredMessage>>, Error<L::Cause>> {
        let records = (logs.read_kept(self.base + number * RECORD_COUNT, size)).await?;
        let entries = records.chunks(RECORD_COUNT as usize);
        let chunks: Option<Vec<_>> = entries
            .take((self.chunk_count - number) as usize)
            .map(|entry| match Entry::decode(entry)? {
                Entry::Chunk(_, records) => Some(records),
                Entry::Manifest(_) => None,
            })
            .collect();
        chunks.filter(|it| !it.is_empty()).ok_or(Error::Malformed)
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

impl Snapshot {
    /// Reads the last entry, which is the current manifest or names it.
    pub(super) async fn load<L: Logs>(logs: &L) -> Result<Self, Error<L::Cause>> {
        let end = logs.kept_end().await?;
        let (mut at, mut manifest) = (end.checked_sub(RECORD_COUNT), Manifest::default());
        while let Some(position) = at {
            let records = logs.read_kept(position, 1).await?;
            match records.get(..RECORD_COUNT as usize).and_then(Entry::decode) {
                Some(Entry::Chunk(named, _)) if named < at => at = named,
                Some(Entry::Manifest(found)) => {
                    manifest = found;
                    break;
                }
                _ => return Err(Error::Malformed),
            }
        }
        Ok(Self { manifest, at, end })
    }

    /// Makes `self.manifest` current, unless another writer has appended since `self.end`.
    pub(super) async fn commit<L: Logs>(&mut self, logs: &L) -> Result<(), Error<L::Cause>> {
        if self.manifest.chunk_count == 0 {
            self.manifest.base = self.end;
        }
        logs.append_kept(self.end, self.manifest.encode()).await?;
        (self.at, self.end) = (Some(self.end), self.end + RECORD_COUNT);
        Ok(())
    }
}
