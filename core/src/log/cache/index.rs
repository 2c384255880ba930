//! Finds a log's blocks in the cached slabs.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::reply::Reply;
use super::{Bounds, headers};
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, Offset};

/// The memory of an entry and its key, with the spare capacity of their lists.
const ENTRY_SIZE: usize = 2 * (size_of::<Entry>() + size_of::<Key>());

/// Consecutive blocks of one log.
#[derive(Debug)]
struct Entry {
    bounds: Bounds,
    blocks: Bytes,
    /// The address of the slab that has the blocks.
    slab: usize,
    /// The blocks were read ahead, and no fetch has reached them yet.
    is_unread: bool,
}

impl Entry {
    fn unread_size(&self) -> usize {
        if self.is_unread { self.blocks.len() } else { 0 }
    }
}

/// Names an entry by its first block.
#[derive(Debug)]
struct Key {
    log: GroupId,
    first: Index,
}

#[derive(Debug)]
pub(super) struct BlockIndex {
    /// Each log's entries ascend, and do not overlap.
    logs: BTreeMap<GroupId, VecDeque<Entry>>,
    /// The entries that were added for each slab, by the slab's address. A trim may have dropped some since.
    keys: BTreeMap<usize, Vec<Key>>,
    key_count: usize,
    /// The bytes that were read ahead and that no fetch has reached.
    unread_size: usize,
    /// The limit of `unread_size`. It is halved when such blocks are evicted, and rises with each slab of disk reads.
    unread_size_max: usize,
}

impl BlockIndex {
    pub(super) fn new() -> Self {
        Self {
            logs: BTreeMap::new(),
            keys: BTreeMap::new(),
            key_count: 0,
            unread_size: 0,
            unread_size_max: usize::MAX,
        }
    }

    /// The memory that the index itself takes.
    pub(super) fn size(&self) -> usize {
        self.key_count * ENTRY_SIZE
    }

    /// Adds committed blocks, except those that it has.
    pub(super) fn insert(
        &mut self,
        log: GroupId,
        bounds: Bounds,
        blocks: Bytes,
        slab: usize,
        is_unread: bool,
    ) {
        if !self.has_any(log, bounds.first, bounds.last) {
            return self.add(log, Entry { bounds, blocks, slab, is_unread });
        }
        let mut rest = blocks;
        while !rest.is_empty() {
            let is_known = |block: Index| self.has_any(log, block, block);
            let known = headers(&rest).take_while(|it| is_known(it.index));
            drop(rest.split_to(known.map(|it| it.size as usize).sum()));
            let missing = headers(&rest).take_while(|it| !is_known(it.index));
            let blocks = rest.split_to(missing.map(|it| it.size as usize).sum());
            if !blocks.is_empty() {
                self.add(log, Entry { bounds: Bounds::of(&blocks), blocks, slab, is_unread });
            }
        }
    }

    fn has_any(&self, log: GroupId, first: Index, last: Index) -> bool {
        let Some(entries) = self.logs.get(&log) else {
            return false;
        };
        let next = entries.get(position_of(entries, first));
        next.is_some_and(|it| it.bounds.first <= last)
    }

    fn add(&mut self, log: GroupId, entry: Entry) {
        self.keys.entry(entry.slab).or_default().push(Key { log, first: entry.bounds.first });
        self.key_count += 1;
        self.unread_size += entry.unread_size();
        let entries = self.logs.entry(log).or_default();
        entries.insert(position_of(entries, entry.bounds.first), entry);
    }

    /// Adds blocks to a reply, up to the first that is missing.
    pub(super) fn extend(&mut self, log: GroupId, reply: &mut Reply) {
        let entries = if bugs::is_on(Bug::CacheServesOtherLog) {
            self.logs.range_mut(log..).next().map(|(_, entries)| entries)
        } else {
            self.logs.get_mut(&log)
        };
        let Some(entries) = entries else { return };
        let position = entries.partition_point(|it| reply.is_past(&it.bounds));
        for entry in entries.range_mut(position..) {
            if !reply.take(std::slice::from_ref(&entry.blocks)) {
                return;
            }
            if entry.is_unread {
                entry.is_unread = false;
                self.unread_size -= entry.blocks.len();
                reply.has_met_read_ahead = true;
            }
        }
    }

    /// If the index has an offset: the end of the entry with that offset, and the entry's size.
    pub(super) fn end_after(&self, log: GroupId, offset: Offset) -> Option<(Offset, usize)> {
        let entries = self.logs.get(&log)?;
        let entry = entries.get(entries.partition_point(|it| it.bounds.end <= offset))?;
        (entry.bounds.start <= offset).then_some((entry.bounds.end, entry.blocks.len()))
    }

    /// Whether `size` further unread bytes stay within the index's own limit, and within `size_max`.
    pub(super) fn takes_unread(&self, size: usize, size_max: usize) -> bool {
        self.unread_size + size <= self.unread_size_max.min(size_max)
    }

    pub(super) fn allow_unread(&mut self, size: usize) {
        self.unread_size_max = self.unread_size_max.saturating_add(size);
    }

    /// Drops a log's entries that end at or before an offset. Returns whether there were any.
    pub(super) fn drop_before(&mut self, log: GroupId, start: Offset) -> bool {
        let Some(entries) = self.logs.get_mut(&log) else {
            return false;
        };
        let count = entries.partition_point(|it| it.bounds.end <= start);
        self.unread_size -= entries.drain(..count).map(|it| it.unread_size()).sum::<usize>();
        release_spare(entries);
        if entries.is_empty() {
            self.logs.remove(&log);
        }
        count > 0
    }

    /// Drops all entries of a slab.
    pub(super) fn drop_slab(&mut self, slab: usize) {
        let keys = self.keys.remove(&slab).unwrap_or_default();
        self.key_count -= keys.len();
        let unread_size_before = self.unread_size;
        for key in keys {
            let Some(entries) = self.logs.get_mut(&key.log) else {
                continue;
            };
            let position = position_of(entries, key.first);
            if entries.get(position).is_some_and(|it| it.slab == slab) {
                self.unread_size -= entries[position].unread_size();
                entries.remove(position);
                release_spare(entries);
            }
            if entries.is_empty() {
                self.logs.remove(&key.log);
            }
        }
        if self.unread_size < unread_size_before {
            self.unread_size_max = self.unread_size_max.min(unread_size_before) / 2;
        }
    }

    /// The addresses of the slabs that have entries.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn slabs(&self) -> impl Iterator<Item = usize> {
        self.keys.keys().copied()
    }
}

/// Frees the part of a log's list that its entries no longer need.
fn release_spare(entries: &mut VecDeque<Entry>) {
    if entries.len() < entries.capacity() / 4 {
        entries.shrink_to(2 * entries.len());
    }
}

/// The position of the entry that has a block, or else of the next entry.
fn position_of(entries: &VecDeque<Entry>, block: Index) -> usize {
    if entries.back().is_none_or(|it| it.bounds.last < block) {
        return entries.len();
    }
    entries.partition_point(|it| it.bounds.last < block)
}
