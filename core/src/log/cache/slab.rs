//! The unit of the window's and the cache's memory.

use bytes::{Bytes, BytesMut};

use crate::limits::SECTOR_SIZE;
use crate::log::arena::Region;

const HUGE_PAGE_SIZE: usize = 2 << 20;

/// Memory that is aligned for direct I/O, and from which slices are split off. It is reused only once all its slices are
/// dropped, so no slice ever changes.
#[derive(Debug)]
pub struct Slab {
    /// The part that has not been split off.
    rest: BytesMut,
    region: Region,
    allocation: Region,
}

impl Slab {
    /// Allocates `size` bytes, and touches none of them. Returns `None` if the allocator refuses.
    #[must_use]
    pub fn new(size: usize) -> Option<Self> {
        Self::aligned(size, SECTOR_SIZE)
    }

    /// Like `new`, but aligned for huge pages if the slab consists of whole ones.
    #[must_use]
    pub fn for_huge_pages(size: usize) -> Option<Self> {
        if size.is_multiple_of(HUGE_PAGE_SIZE) {
            Self::aligned(size, HUGE_PAGE_SIZE)
        } else {
            Self::new(size)
        }
    }

    fn aligned(size: usize, alignment: usize) -> Option<Self> {
        let mut memory: Vec<u8> = Vec::new();
        memory.try_reserve_exact(size + alignment).ok()?;
        let allocation = Region { address: memory.as_ptr().addr(), size: memory.capacity() };
        let region = Region { address: allocation.address.next_multiple_of(alignment), size };
        let mut slab = Self { rest: BytesMut::from(Bytes::from(memory)), region, allocation };
        slab.cut_to_region();
        Some(slab)
    }

    /// The slab's usable memory.
    #[must_use]
    pub fn region(&self) -> Region {
        self.region
    }

    /// The usable memory, and the padding that aligns it. Nothing is written to the padding.
    #[must_use]
    pub fn allocation(&self) -> Region {
        self.allocation
    }

    /// Writes to each page, so that the kernel allocates it. Unlike `madvise`, that blocks no other thread's mappings.
    pub fn populate(&mut self) {
        for page in self.rest.spare_capacity_mut().chunks_mut(SECTOR_SIZE) {
            std::hint::black_box(page[0].write(0));
        }
    }

    /// Makes the whole slab available again. Returns false, and changes nothing, if a slice of it exists.
    pub fn reclaim(&mut self) -> bool {
        let has_no_slices = self.rest.try_reclaim(self.allocation.size);
        if has_no_slices {
            self.cut_to_region();
        }
        has_no_slices
    }

    fn cut_to_region(&mut self) {
        assert_eq!(self.rest.as_ptr().addr(), self.allocation.address, "a slab never moves");
        self.rest = self.rest.split_off(self.region.address - self.allocation.address);
        drop(self.rest.split_off(self.region.size));
    }

    /// The bytes that can still be split off.
    pub(crate) fn room(&self) -> usize {
        self.rest.capacity()
    }

    /// Splits off an empty buffer with a capacity of `size`.
    pub(crate) fn take(&mut self, size: usize) -> BytesMut {
        let rest = self.rest.split_off(size);
        std::mem::replace(&mut self.rest, rest)
    }

    pub(super) fn contains(&self, bytes: &[u8]) -> bool {
        bytes.as_ptr().addr().wrapping_sub(self.region.address) < self.region.size
    }
}
