//! A response, or a part of one, that refers to large slices of other buffers in place of copying them.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::ops::Range;

use bytes::Bytes;
use ringwood_net::memory::cached_size;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Fewer encoded bytes cost less to copy than to pass to the kernel.
const SHARED_SIZE_MIN: usize = 2 << 10;
/// The kernel's limit for one vectored write.
const WRITE_COUNT_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Slices {
    /// The bytes between the shared slices. Encoders append to it.
    pub(crate) copied: Vec<u8>,
    /// Each with the position in `copied` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_size: usize,
    /// The size of the buffers that the shared slices keep in memory.
    pub(crate) retained_size: usize,
}

impl From<Vec<u8>> for Slices {
    fn from(copied: Vec<u8>) -> Self {
        Self { copied, ..Self::default() }
    }
}

impl Slices {
    pub(crate) fn len(&self) -> usize {
        self.copied.len() + self.shared_size
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn shared_size(&self) -> usize {
        self.shared_size
    }

    /// The memory that it holds, without spare capacity.
    pub(crate) fn memory_size(&self) -> usize {
        self.copied.len() + self.retained_size + size_of_val(&self.shared[..])
    }

    /// The caller adds the slice's buffer to `retained_size`.
    pub(crate) fn push(&mut self, bytes: Bytes) {
        self.shared_size += bytes.len();
        self.shared.push((self.copied.len(), bytes));
    }

    fn push_encoded(&mut self, all: &Bytes, range: Range<usize>) {
        match range.len() < SHARED_SIZE_MIN {
            true => self.copied.extend_from_slice(&all[range]),
            false => self.push(all.slice(range)),
        }
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        other.copied.shrink_to_fit();
        let (copied, mut start) = (Bytes::from(other.copied), 0);
        let shared_size = self.shared_size + other.shared_size;
        for (end, shared) in other.shared {
            self.push_encoded(&copied, start..end);
            self.push(shared);
            start = end;
        }
        self.push_encoded(&copied, start..copied.len());
        let is_retained = self.shared_size > shared_size;
        self.retained_size += other.retained_size + if is_retained { copied.len() } else { 0 };
    }

    /// All its bytes, in order.
    pub(crate) fn io_slices(&self) -> Vec<IoSlice<'_>> {
        let (mut all, mut start) = (Vec::with_capacity(2 * self.shared.len() + 1), 0);
        for (end, shared) in &self.shared {
            all.extend([&self.copied[start..*end], shared].map(IoSlice::new));
            start = *end;
        }
        all.push(IoSlice::new(&self.copied[start..]));
        all.retain(|it| !it.is_empty());
        all
    }

    /// The part of [`memory_size`](Self::memory_size) that is in a cache.
    fn cached_size(&self) -> usize {
        cached_size(self.shared.iter().map(|it| &it.1[..]))
    }

    /// Once `stalled` ends, the rest is written from a copy, and the shared slices are dropped. It gets a function
    /// that counts the bytes which belong to a cache.
    pub(crate) async fn write(
        self,
        writer: &mut (impl AsyncWrite + Unpin),
        stalled: impl AsyncFnOnce(&dyn Fn() -> usize) -> io::Result<()>,
        written_size: &Cell<usize>,
    ) -> io::Result<()> {
        let (mut all, cached_size) = (self.io_slices(), || self.cached_size());
        let mut stalled = Box::pin(stalled(&cached_size));
        let count = |size: usize| {
            written_size.update(|it| it + size);
            (size > 0).then_some(size).ok_or(io::ErrorKind::WriteZero)
        };
        let mut rest = &mut all[..];
        while !rest.is_empty() {
            let first = &rest[..rest.len().min(WRITE_COUNT_MAX)];
            let size = tokio::select! {
                biased;
                size = writer.write_vectored(first) => size?,
                result = &mut stalled => { result?; break }
            };
            IoSlice::advance_slices(&mut rest, count(size)?);
        }
        let copy = Vec::from_iter(rest.iter().map(|it| &**it)).concat();
        drop((all, stalled));
        drop(self);
        let mut rest = &copy[..];
        while !rest.is_empty() {
            rest = &rest[count(writer.write(rest).await?)?..];
        }
        writer.flush().await
    }
}
