//! A shard's cache: the memory of its write batches and disk reads, and an index of the committed blocks in it.

mod slabs;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, Offset};
use crate::log::block::BlockHeader;
pub use slabs::Slab;
use slabs::{Slabs, Used};

/// What the index takes for an entry and for each of its slices, with the spare capacity of their lists.
const ENTRY_SIZE: usize = 320;
const SLICE_SIZE: usize = 48;

/// The first and last of some consecutive blocks, and the offsets at which their records start and end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
}

impl Bounds {
    /// `blocks` must be valid, and not empty.
    pub(crate) fn of(blocks: &[u8]) -> Self {
        let first = header(blocks);
        let last = headers(blocks).last().unwrap_or(first);
        Self {
            first: first.index,
            last: last.index,
            start: first.first_offset,
            end: last.next_offset(),
        }
    }
}

fn header(blocks: &[u8]) -> BlockHeader {
    BlockHeader::read(blocks).expect("the blocks were validated")
}

fn headers(mut rest: &[u8]) -> impl Iterator<Item = BlockHeader> {
    std::iter::from_fn(move || {
        let header = (!rest.is_empty()).then(|| header(rest))?;
        rest = &rest[header.size as usize..];
        Some(header)
    })
}

/// Consecutive blocks of one log in one slab.
#[derive(Debug)]
struct Entry {
    bounds: Bounds,
    slices: Vec<Bytes>,
    size: usize,
    /// The slab's address.
    slab: usize,
    /// It was read ahead, and no fetch has reached it yet.
    is_unread: bool,
}

#[derive(Debug)]
pub(crate) struct Cache {
    slabs: Slabs,
    /// Each log's entries ascend, and do not overlap.
    logs: BTreeMap<GroupId, VecDeque<Entry>>,
    /// The bytes that were read ahead and that no fetch has reached, and their limit. It is halved when such blocks are
    /// evicted, and rises with each slab of disk reads.
    unread_size: usize,
    unread_size_max: usize,
}

impl Cache {
    pub(crate) fn new(slab_size: usize, window_count: usize) -> Self {
        Self {
            slabs: Slabs::new(slab_size, window_count),
            logs: BTreeMap::new(),
            unread_size: 0,
            unread_size_max: usize::MAX,
        }
    }

    /// Adds committed blocks, except those that it has. Returns false if they are not in one of its slabs.
    pub(crate) fn insert(
        &mut self,
        log: GroupId,
        new: Bounds,
        bytes: Bytes,
        is_unread: bool,
    ) -> bool {
        let Some(used) = self.slabs.find(&bytes) else {
            return false;
        };
        let entries = self.logs.entry(log).or_default();
        let at = match entries.back() {
            Some(it) if it.bounds.last < new.first => entries.len(),
            _ => entries.partition_point(|it| it.bounds.last < new.first),
        };
        if entries.get(at).is_some_and(|it| it.bounds.first <= new.last) {
            let mut rest = bytes;
            while new.first < new.last && !rest.is_empty() {
                let block = rest.split_to(header(&rest).size as usize);
                self.insert(log, Bounds::of(&block), block, is_unread);
            }
            return true;
        }
        let (slab, size, mut index_size) = (used.address(), bytes.len(), SLICE_SIZE);
        let continues = |it: &&mut Entry| {
            (it.bounds.last.next(), it.slab, it.is_unread) == (new.first, slab, is_unread)
        };
        if let Some(before) = entries.get_mut(at.wrapping_sub(1)).filter(continues) {
            (before.bounds.last, before.bounds.end) = (new.last, new.end);
            before.size += size;
            before.slices.push(bytes);
        } else {
            let (bounds, slices) = (new, vec![bytes]);
            entries.insert(at, Entry { bounds, slices, size, slab, is_unread });
            used.keys.push((log, new.first));
            index_size += ENTRY_SIZE;
        }
        used.index_size += index_size;
        self.slabs.index_size += index_size;
        self.unread_size += usize::from(is_unread) * size;
        true
    }

    /// Adds cached blocks to a reply, up to the first that is missing.
    pub(crate) fn extend(&mut self, log: GroupId, reply: &mut Reply) {
        let entries = match bugs::is_on(Bug::CacheServesOtherLog) {
            true => self.logs.range_mut(log..).map(|it| it.1).find(|it| !it.is_empty()),
            false => self.logs.get_mut(&log),
        };
        let Some(entries) = entries else { return };
        let at = entries.partition_point(|it| reply.is_past(it.bounds.last, it.bounds.end));
        for entry in entries.range_mut(at..) {
            if !reply.take(&entry.slices) {
                return;
            }
            if std::mem::take(&mut entry.is_unread) {
                self.unread_size -= entry.size;
                reply.has_met_read_ahead = true;
            }
        }
    }

    /// If the cache has an offset: the end of the entry with that offset, and the entry's size.
    pub(crate) fn end_after(&self, log: GroupId, offset: Offset) -> Option<(Offset, usize)> {
        let entries = self.logs.get(&log)?;
        let entry = entries.get(entries.partition_point(|it| it.bounds.end <= offset))?;
        (entry.bounds.start <= offset).then_some((entry.bounds.end, entry.size))
    }

    /// Whether `size` further bytes of read-ahead are likely to stay until they are fetched.
    pub(crate) fn may_read_ahead(&self, size: usize) -> bool {
        self.unread_size + size <= self.unread_size_max.min(self.read_capacity() / 3)
    }

    /// Drops a log's entries that end at or before an offset.
    pub(crate) fn drop_before(&mut self, log: GroupId, start: Offset) {
        let Some(entries) = self.logs.get_mut(&log) else {
            return;
        };
        let count = entries.partition_point(|it| it.bounds.end <= start);
        let unread = entries.drain(..count).filter(|it| it.is_unread);
        self.unread_size -= unread.map(|it| it.size).sum::<usize>();
        if entries.is_empty() {
            self.logs.remove(&log);
        }
        if count > 0 {
            self.free_empty_slabs();
        }
    }

    fn remove_entries(&mut self, slab: &Used) {
        let unread_size = self.unread_size;
        for (log, first) in &slab.keys {
            if let Some(entries) = self.logs.get_mut(log)
                && let at = entries.partition_point(|it| it.bounds.last < *first)
                && entries.get(at).is_some_and(|it| it.slab == slab.address())
                && let Some(entry) = entries.remove(at)
            {
                self.unread_size -= usize::from(entry.is_unread) * entry.size;
            }
        }
        if self.unread_size < unread_size {
            self.unread_size_max = self.unread_size_max.min(unread_size) / 2;
        }
    }
}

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
    /// Each consists of whole blocks.
    pub(crate) slices: InlineVec<Bytes>,
    /// It is the first to take blocks of an entry that was read ahead.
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

    /// Whether the block with this index and end precedes the next one that the reply needs.
    fn is_past(&self, index: Index, end: Offset) -> bool {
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
                if self.is_past(block.index, block.next_offset()) {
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
            self.slices.extend((!taken.is_empty()).then(|| slice.slice(taken)));
            if is_full {
                break;
            }
        }
        self.size > before
    }
}
