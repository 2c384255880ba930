//! Collects the consecutive blocks that a fetch gets, from wherever memory has them.

use bytes::Bytes;

use super::{Bounds, header, headers};
use crate::InlineVec;
use crate::id::{Index, Offset};
use crate::log::block::BlockHeader;

/// The blocks of a fetch reply, while they are collected.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// The fetch's offset at first, then the offset after the last block.
    pub(crate) end: Offset,
    /// The next block, once that is known.
    next: Option<Index>,
    last_max: Index,
    size_max: usize,
    pub(crate) size: usize,
    /// Each slice consists of whole blocks.
    pub(crate) slices: InlineVec<Bytes>,
    /// The reply is the first to take blocks of an entry that was read ahead.
    pub(crate) has_met_read_ahead: bool,
}

impl Reply {
    /// Takes blocks from the one that holds `from` up to `last_max`: at most `size_max` bytes, but at least one block.
    pub(crate) fn new(from: Offset, last_max: Index, size_max: usize) -> Self {
        Self { end: from, last_max, size_max, ..Self::default() }
    }

    /// Takes only this block.
    pub(crate) fn of_block(index: Index) -> Self {
        Self { next: Some(index), last_max: index, ..Self::default() }
    }

    /// Whether all these blocks precede the next one that the reply needs.
    pub(crate) fn is_past(&self, blocks: &Bounds) -> bool {
        self.is_past_block(blocks.last, blocks.end)
    }

    fn is_past_block(&self, index: Index, end: Offset) -> bool {
        self.next.map_or(end <= self.end, |next| index < next)
    }

    /// Whether a block precedes the next one that the reply needs, or is that one.
    fn has_reached(&self, block: &BlockHeader) -> bool {
        self.next.map_or(block.first_offset <= self.end, |next| block.index <= next)
    }

    /// Takes those of some consecutive blocks that continue it. Returns whether there were any.
    pub(crate) fn take(&mut self, slices: &[Bytes]) -> bool {
        let before = self.size;
        let first = slices.partition_point(|it| self.has_reached(&header(it)));
        for slice in first.checked_sub(1).map_or(&[][..], |at| &slices[at..]) {
            let mut taken = 0..0;
            for block in headers(slice) {
                let size = block.size as usize;
                if self.is_past_block(block.index, block.next_offset()) {
                    taken.start += size;
                } else if block.index <= self.last_max
                    && (self.size == 0 || self.size + size <= self.size_max)
                {
                    (self.end, self.next) = (block.next_offset(), Some(block.index.next()));
                    self.size += size;
                } else {
                    break;
                }
                taken.end += size;
            }
            let is_full = taken.end < slice.len();
            if !taken.is_empty() {
                self.slices.push(slice.slice(taken));
            }
            if is_full {
                break;
            }
        }
        self.size > before
    }
}
