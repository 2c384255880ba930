//! The blocks that a read returns, and how they are taken from the journal's window or a journal read.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::InlineVec;
use crate::id::{Index, Term};
use crate::log::block::{BLOCK_ALIGN, Block, BlockHeader};
use crate::log::journal::Journal;
use crate::shard::replicas::{Group, Point};

/// Consecutive blocks, each validated or from this shard's own memory.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// Index and term of the block before the first.
    pub(crate) prev_index: Index,
    pub(crate) prev_term: Term,
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) slices: InlineVec<Bytes>,
}

impl Found {
    pub(crate) fn size(&self) -> usize {
        self.slices.iter().map(Bytes::len).sum()
    }

    pub(crate) fn count(&self) -> u32 {
        u32::try_from(self.last.0 + 1 - self.first.0).expect("the count fits")
    }

    pub(crate) fn last_term(&self) -> Term {
        let mut rest = self.slices.last().map_or(&[][..], |slice| slice);
        let mut term = self.prev_term;
        while !rest.is_empty() {
            let header = BlockHeader::read(rest).expect("the blocks are complete");
            term = header.term;
            rest = &rest[header.size as usize..];
        }
        term
    }

    /// Drops about `size` bytes from the first block if its checksum is `sum`. Returns the exact
    /// number, which is rounded down to the block alignment.
    pub(crate) fn omit(&mut self, size: u32, sum: u32) -> u32 {
        let size = size - size % BLOCK_ALIGN as u32;
        let Some(slice) = self.slices.first_mut() else {
            return 0;
        };
        let header = BlockHeader::read(slice).expect("the blocks are complete");
        if header.sum != sum || header.size <= size {
            return 0;
        }
        slice.advance(size as usize);
        size
    }

    /// An empty result that starts at a point.
    pub(super) fn behind(before: &Point) -> Self {
        Self {
            prev_index: before.prev_index,
            prev_term: before.prev_term,
            first: before.prev_index.next(),
            last: before.prev_index,
            slices: InlineVec::new(),
        }
    }

    /// Adds the block in `range` of a buffer.
    pub(super) fn push(&mut self, index: Index, bytes: &Bytes, range: Range<usize>) {
        assert_eq!(index, self.last.next());
        self.last = index;
        let begin = bytes.as_ptr().addr();
        let last = self.slices.last_mut();
        // A different allocation may end exactly where this one begins.
        let last = last.filter(|last| (begin..begin + range.start).contains(&last.as_ptr().addr()));
        match last {
            Some(last) if last.as_ptr().addr() + last.len() == begin + range.start => {
                *last = bytes.slice(last.as_ptr().addr() - begin..range.end);
            }
            _ => self.slices.push(bytes.slice(range)),
        }
    }
}

/// The last index and total size of the blocks from `first` that are adjacent in one flush.
pub(crate) fn same_run(
    group: &Group,
    first: Index,
    last_max: Index,
    size_max: usize,
) -> (Index, usize) {
    let begin = group.entry(first).expect("the journal has the block");
    let mut last = first;
    let mut size = begin.size as usize;
    while last < last_max {
        let Some(next) = group.entry(last.next()) else {
            break;
        };
        let adjacent = next.place.lsn == begin.place.lsn
            && next.place.offset as usize == begin.place.offset as usize + size;
        if !adjacent || size + next.size as usize > size_max {
            break;
        }
        size += next.size as usize;
        last = last.next();
    }
    (last, size)
}

/// The cached blocks from `first`; `None` if that block has left the cache or the tail.
pub(crate) fn cached(
    group: &Group,
    journal: &Journal,
    first: Index,
    last_max: Index,
    size_max: usize,
) -> Option<Found> {
    let tail = group.tail();
    let prev_index = Index(first.0 - 1);
    let prev_term = tail.term_at(prev_index)?;
    let mut slices = InlineVec::new();
    let mut left = size_max;
    let mut next = first;
    while next <= last_max && (left > 0 || slices.is_empty()) {
        let Some(entry) = tail.entry(next) else { break };
        if entry.size as usize > left && !slices.is_empty() {
            break;
        }
        let run = journal.run(entry.place.lsn);
        let Some(run) = run.filter(|_| !entry.place.is_lost()) else {
            break;
        };
        let (last, size) = same_run(group, next, last_max, left);
        let begin = entry.place.offset as usize;
        slices.push(run.slice(begin..begin + size));
        left = left.saturating_sub(size);
        next = last.next();
    }
    if slices.is_empty() {
        return None;
    }
    Some(Found { prev_index, prev_term, first, last: Index(next.0 - 1), slices })
}

/// The leading blocks of a journal read that match the group's entries; `None` if the first does
/// not.
pub(super) fn from_journal(
    group: &Group,
    read: &ReadBuffer,
    first: Index,
    last: Index,
    skip: usize,
) -> Option<Found> {
    let bytes = read.contiguous();
    let prev_index = Index(first.0 - 1);
    // Unknown just after a gap, where it is not needed.
    let prev_term = group.tail().term_at(prev_index).unwrap_or_default();
    let mut at = skip;
    let mut next = first;
    while next <= last {
        let Some(entry) = group.entry(next) else {
            break;
        };
        let block = bytes.get(at..).map(Block::check);
        let Some(Ok(block)) = block else { break };
        let header = block.header();
        let same = header.group == group.id() && header.index == next && header.sum == entry.sum;
        if !same {
            break;
        }
        at += block.bytes().len();
        next = next.next();
    }
    (next > first).then(|| Found {
        prev_index,
        prev_term,
        first,
        last: Index(next.0 - 1),
        slices: InlineVec::from_iter([bytes.slice(skip..at)]),
    })
}

/// The result of a disk read. That of a linked or packed segment is made of slices of several reads.
#[derive(Debug, Default)]
pub struct ReadBuffer {
    /// The file's bytes, in order. A block that spans two slices costs a copy.
    pub slices: InlineVec<Bytes>,
    /// The bytes that were read to get them, and the requests for those.
    pub disk_size: usize,
    pub request_count: usize,
}

impl ReadBuffer {
    /// The result of one request.
    #[must_use]
    pub fn of(bytes: Bytes) -> Self {
        Self { disk_size: bytes.len(), request_count: 1, slices: InlineVec::from_iter([bytes]) }
    }

    /// Copies only if there are several slices.
    pub(super) fn contiguous(&self) -> Bytes {
        match &self.slices[..] {
            [only] => only.clone(),
            slices => slices.concat().into(),
        }
    }
}
