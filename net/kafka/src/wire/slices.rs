//! Bytes that refer to large slices of other buffers in place of copying them.

use bytes::Bytes;

#[derive(Debug, Default)]
pub(crate) struct Slices {
    /// The bytes between the shared slices. Encoders append to it.
    pub(crate) copied: Vec<u8>,
    /// Each with the position in `copied` at which it belongs.
    shared: Vec<(usize, Bytes)>,
    shared_size: usize,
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

    pub(crate) fn shared_size(&self) -> usize {
        self.shared_size
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.copied.capacity() + self.shared_size + size_of_val(&self.shared[..])
    }

    pub(crate) fn push(&mut self, bytes: Bytes) {
        self.shared_size += bytes.len();
        self.shared.push((self.copied.len(), bytes));
    }

    /// All its bytes, in order. Some chunks are empty.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        let pairs = self.shared.iter().flat_map(move |(end, shared)| {
            [&self.copied[std::mem::replace(&mut start, *end)..*end], &shared[..]]
        });
        let last_start = self.shared.last().map_or(0, |(end, _)| *end);
        pairs.chain([&self.copied[last_start..]])
    }

    /// Copies the shared slices, so that their buffers can be freed.
    pub(crate) fn unshare(&mut self) {
        if !self.shared.is_empty() {
            let mut copied = Vec::with_capacity(self.len());
            self.chunks().for_each(|chunk| copied.extend_from_slice(chunk));
            *self = copied.into();
        }
    }
}
