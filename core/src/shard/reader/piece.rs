//! A piece is the unit of the read cache. A fetch reply is assembled from slices of pieces.

use bytes::Bytes;

use super::found::{Found, join};
use crate::InlineVec;
use crate::id::{Index, Offset};
use crate::log::block::BlockHeader;
use crate::shard::common::trusted_blocks;

/// Consecutive committed blocks of one log, from one read.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) first: Index,
    pub(super) last: Index,
    /// The offset of its first record, and the offset after its last.
    pub(super) start: Offset,
    pub(super) end: Offset,
    /// Each consists of whole blocks.
    slices: InlineVec<Bytes>,
    pub(super) size: usize,
    /// The memory that the slices keep allocated.
    pub(super) memory_size: usize,
}

impl Piece {
    /// See [`Found::into_owned`].
    pub(super) fn new(found: Found, copied_size: &mut u64) -> Self {
        let size = found.size();
        let mut headers = trusted_blocks(&found.slices).map(|block| *block.header());
        let first = headers.next().expect("a block was found");
        let last = headers.last().unwrap_or(first);
        let (slices, memory_size) = found.into_owned(copied_size);
        Self {
            first: first.index,
            last: last.index,
            start: first.first_offset,
            end: last.next_offset(),
            slices,
            size,
            memory_size,
        }
    }
}

/// What a reply has taken from one piece.
#[derive(Debug)]
struct Part {
    slices: InlineVec<Bytes>,
    size: usize,
    memory_size: usize,
}

/// A slow reader is charged for the size of its replies, which may keep at most twice that allocated.
fn is_sparse(size: usize, memory_size: usize) -> bool {
    memory_size > 2 * size
}

/// The blocks of a fetch reply, while they are collected.
#[derive(Debug)]
pub(super) struct Reply {
    /// The fetch's offset at first, then the offset after the last block.
    end: Offset,
    last: Option<Index>,
    last_max: Index,
    size_max: usize,
    size: usize,
    /// A block has not fitted.
    is_full: bool,
    parts: InlineVec<Part>,
    /// It is the first to take blocks of a piece that was read ahead.
    pub(super) has_met_read_ahead: bool,
}

impl Reply {
    /// Takes blocks from the one that holds `from` up to `last_max`: at most `size_max` bytes, but at least
    /// one block.
    pub(super) fn new(from: Offset, last_max: Index, size_max: usize) -> Self {
        Self {
            end: from,
            last: None,
            last_max,
            size_max,
            size: 0,
            is_full: false,
            parts: InlineVec::new(),
            has_met_read_ahead: false,
        }
    }

    pub(super) fn end(&self) -> Offset {
        self.end
    }

    pub(super) fn last(&self) -> Option<Index> {
        self.last
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Whether this block may come next.
    pub(super) fn fits(&self, index: Index, size: usize) -> bool {
        let has_room = self.size == 0 || self.size + size <= self.size_max;
        !self.is_full && index <= self.last_max && has_room
    }

    /// Whether a block precedes the next one that the reply needs.
    fn is_past(&self, header: &BlockHeader) -> bool {
        match self.last {
            Some(last) => header.index <= last,
            None => header.next_offset() <= self.end,
        }
    }

    /// Adds the blocks of a piece that continue the reply. Returns whether there were any.
    pub(super) fn take(&mut self, piece: &Piece) -> bool {
        let follows = match self.last {
            Some(last) => piece.first <= last.next(),
            None => piece.start <= self.end,
        };
        if !follows || self.is_full {
            return false;
        }
        let size = self.size;
        let is_whole = piece.last <= self.last_max
            && size + piece.size <= self.size_max
            && (trusted_blocks(&piece.slices).next()).is_some_and(|it| !self.is_past(it.header()));
        let slices = if is_whole {
            (self.end, self.last, self.size) = (piece.end, Some(piece.last), size + piece.size);
            piece.slices.clone()
        } else {
            let slices = piece.slices.iter();
            slices.filter_map(|it| self.take_blocks(it)).collect()
        };
        if self.size > size {
            self.parts.push(Part {
                slices,
                size: self.size - size,
                memory_size: piece.memory_size,
            });
        }
        self.size > size
    }

    fn take_blocks(&mut self, slice: &Bytes) -> Option<Bytes> {
        let mut taken = 0..0;
        for block in trusted_blocks(std::slice::from_ref(slice)) {
            let (header, size) = (block.header(), block.bytes().len());
            if self.is_past(header) {
                taken.start += size;
            } else if self.fits(header.index, size) {
                (self.end, self.last) = (header.next_offset(), Some(header.index));
                self.size += size;
            } else {
                self.is_full = true;
                break;
            }
            taken.end += size;
        }
        (!taken.is_empty()).then(|| slice.slice(taken))
    }

    /// The blocks, in slices of whole blocks. If they would keep too much memory allocated, the parts that
    /// cause it are copied, and their size is added to `copied_size`.
    pub(super) fn into_slices(self, copied_size: &mut u64) -> InlineVec<Bytes> {
        let memory_size = self.parts.iter().map(|part| part.memory_size).sum();
        let must_copy = is_sparse(self.size, memory_size);
        let mut slices = InlineVec::new();
        for part in self.parts {
            if must_copy && is_sparse(part.size, part.memory_size) {
                *copied_size += part.size as u64;
                slices.push(join(&part.slices));
            } else {
                slices.extend(part.slices);
            }
        }
        slices
    }
}
