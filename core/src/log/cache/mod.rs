//! A shard's cache: committed blocks that were copied from the journal's window, or read from the disk.
//!
//! | module | job |
//! | --- | --- |
//! | `slab` | the unit of memory |
//! | `pool` | which slabs exist, and which are evicted |
//! | `index` | where a log's blocks are |
//! | `reply` | the blocks that a fetch gets |

mod index;
mod pool;
mod reply;
mod slab;

use bytes::{Bytes, BytesMut};

use crate::id::{GroupId, Index, Nanos, Offset};
use crate::limits::SECTOR_SIZE;
use crate::log::block::BlockHeader;
use index::BlockIndex;
use pool::{Origin, Pool, Sizes};
pub(crate) use reply::Reply;
pub use slab::Slab;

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
        if rest.is_empty() {
            return None;
        }
        let header = header(rest);
        rest = &rest[header.size as usize..];
        Some(header)
    })
}

#[derive(Debug)]
pub(crate) struct Cache {
    pool: Pool,
    index: BlockIndex,
}

/// Blocks.
impl Cache {
    pub(crate) fn new(slab_size: usize) -> Self {
        Self { pool: Pool::new(slab_size), index: BlockIndex::new() }
    }

    /// Room for a copy of `size` bytes from the window; `None` if the cache has none.
    pub(crate) fn copy_memory(&mut self, size: usize) -> Option<BytesMut> {
        self.pool.allocate(Origin::Window, size, &mut self.index)
    }

    /// Aligned room for a disk read of `size` bytes; `None` if the cache has none.
    pub(crate) fn read_memory(&mut self, size: usize) -> Option<BytesMut> {
        self.pool.allocate(Origin::Disk, size.next_multiple_of(SECTOR_SIZE), &mut self.index)
    }

    /// Adds committed blocks, except those that it has. Returns false if they are not in a cached slab.
    pub(crate) fn insert(
        &mut self,
        log: GroupId,
        bounds: Bounds,
        blocks: Bytes,
        is_unread: bool,
    ) -> bool {
        let Some(slab) = self.pool.slab_of(&blocks) else {
            return false;
        };
        self.index.insert(log, bounds, blocks, slab, is_unread);
        true
    }

    /// Adds cached blocks to a reply, up to the first that is missing.
    pub(crate) fn extend(&mut self, log: GroupId, reply: &mut Reply) {
        self.index.extend(log, reply);
    }

    /// If the cache has an offset: the end of the entry with that offset, and the entry's size.
    pub(crate) fn end_after(&self, log: GroupId, offset: Offset) -> Option<(Offset, usize)> {
        self.index.end_after(log, offset)
    }

    /// The bytes that disk reads can take without evicting each other.
    pub(crate) fn read_capacity(&self) -> usize {
        self.pool.read_capacity(&self.index)
    }

    /// Whether `size` further bytes of read-ahead are likely to stay until they are fetched.
    pub(crate) fn may_read_ahead(&self, size: usize) -> bool {
        self.index.takes_unread(size, self.read_capacity() / 3)
    }

    /// Drops a log's entries that end at or before an offset.
    pub(crate) fn drop_before(&mut self, log: GroupId, start: Offset) {
        if self.index.drop_before(log, start) {
            self.pool.free_empty_slabs(&mut self.index);
        }
    }
}

/// Memory. [`Pool`] describes each method.
impl Cache {
    pub(crate) fn set_limit(&mut self, size: usize) {
        self.pool.set_limit(size, &mut self.index);
    }

    pub(crate) fn order_slab(&mut self, now: Nanos) -> Option<usize> {
        self.pool.order_slab(now, &mut self.index)
    }

    pub(crate) fn add_slab(&mut self, slab: Option<Slab>) {
        self.pool.add_slab(slab);
    }

    pub(crate) fn take_surplus(&mut self, now: Nanos) -> Option<Slab> {
        self.pool.take_surplus(now, &self.index)
    }

    pub(crate) fn lend(&mut self) -> Option<Slab> {
        self.pool.lend()
    }

    pub(crate) fn take_back(&mut self, slab: Slab) {
        self.pool.take_back(slab);
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.pool.sizes(&self.index)
    }

    pub(crate) fn refused_count(&self) -> u64 {
        self.pool.refused_count()
    }

    #[cfg(feature = "sim")]
    pub(crate) fn assert_invariants(&self) {
        self.pool.assert_invariants(&self.index);
    }
}
