//! Registered buffers: memory regions whose pages the kernel pins once, instead of for each write.
//! Writes from other memory still work, as ordinary writes.

use ringwood_core::log::arena::Region;
use ringwood_core::shard::Slab;

use super::backend::Engine;
use super::vectored::Vectored;
use super::{Lever, Ring};

/// Maximum number of registered regions per ring. A shard has up to 24.
const REGION_COUNT_MAX: u16 = 64;

/// The registered regions, in the order of the kernel's buffer indexes.
#[derive(Debug, Default)]
pub(super) struct Regions {
    list: Vec<Region>,
}

impl Regions {
    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// The index of the region that contains all of `data`, if any.
    pub(super) fn find(&self, data: &Vectored) -> Option<u16> {
        let at = self.list.iter().position(|region| data.lies_in(region))?;
        u16::try_from(at).ok()
    }
}

/// Applies advice to the whole pages of a region. A kernel that lacks the advice ignores it.
///
/// # Safety
/// If the advice discards pages, nothing may depend on their contents.
unsafe fn advise(region: Region, advice: i32) {
    let page = rustix::param::page_size();
    let start = region.address.next_multiple_of(page);
    let size = (region.address + region.size).saturating_sub(start) / page * page;
    // SAFETY: no advice here changes the validity of any memory, and the kernel rejects addresses that are not mapped.
    unsafe { libc::madvise(std::ptr::without_provenance_mut(start), size, advice) };
}

/// Asks for huge pages in a region, and for none in the rest of its allocation. Where huge pages are the default, the
/// kernel would otherwise fill that padding, because the allocator writes its header there.
fn prefer_huge_pages(region: Region, allocation: Region) {
    if allocation != region {
        let page = rustix::param::page_size();
        let start = allocation.address / page * page;
        let end = (allocation.address + allocation.size).next_multiple_of(page);
        // SAFETY: the advice discards no page.
        unsafe { advise(Region { address: start, size: end - start }, libc::MADV_NOHUGEPAGE) };
    }
    // SAFETY: the advice discards no page.
    unsafe { advise(region, libc::MADV_HUGEPAGE) };
}

/// Allocates a region's pages, which takes milliseconds. Registering it afterwards is quick.
pub(crate) fn populate(region: Region, allocation: Region) {
    prefer_huge_pages(region, allocation);
    // SAFETY: the advice discards no page.
    unsafe { advise(region, libc::MADV_POPULATE_WRITE) };
}

/// A slab whose pages are allocated, as huge ones if the kernel has any. Returns `None` if the allocator refuses.
pub(crate) fn allocate_slab(size: usize) -> Option<Slab> {
    let mut slab = Slab::for_huge_pages(size)?;
    prefer_huge_pages(slab.region(), slab.allocation());
    slab.populate();
    Some(slab)
}

/// Returns a slab's pages to the kernel. The allocator might keep them.
pub(crate) fn free_slab(mut slab: Slab) {
    assert!(slab.reclaim(), "a slab that leaves the cache has no slices");
    // SAFETY: no slice refers to the pages, and the slab is dropped here.
    unsafe { advise(slab.region(), libc::MADV_DONTNEED_LOCKED) };
}

impl Ring {
    pub(super) fn expect_regions(&mut self) {
        if let Engine::Uring(engine) = &mut self.engine
            && engine.probe().uses(Lever::RegisteredBuffers)
            && let Err(error) = engine.expect_regions(REGION_COUNT_MAX)
        {
            engine.disable(Lever::RegisteredBuffers, &error);
        }
    }

    /// Registers the memory that writes will come from, skipping regions that are already
    /// registered. The regions must stay mapped while the ring lives: after a remapping, the kernel
    /// would write the old pages.
    ///
    /// If registration fails, for example at the locked memory limit, the remaining regions use
    /// ordinary writes. The reason is returned only the first time.
    pub fn register(&mut self, regions: impl Iterator<Item = Region> + Clone) -> Option<String> {
        match regions.clone().count() > self.regions.count() {
            true => regions.filter_map(|region| self.register_one(region)).last(),
            false => None,
        }
    }

    pub(crate) fn register_one(&mut self, region: Region) -> Option<String> {
        let Engine::Uring(engine) = &mut self.engine else {
            return None;
        };
        let is_used = engine.probe().uses(Lever::RegisteredBuffers);
        if !is_used || self.regions.list.contains(&region) {
            return None;
        }
        let number = u16::try_from(self.regions.count()).expect("a few regions");
        match engine.register_region(number, region) {
            Ok(()) => {
                self.regions.list.push(region);
                None
            }
            Err(error) => Some(engine.disable(Lever::RegisteredBuffers, &error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_core::limits::ARENA_SIZE;

    use super::*;

    const HUGE_PAGE_SIZE: usize = 2 << 20;

    /// `MADV_COLLAPSE` does at once what the kernel does over time where huge pages are the default.
    #[test]
    fn no_huge_page_fills_the_padding_of_a_slab() {
        let slabs = Vec::from_iter((0..8).map(|_| allocate_slab(ARENA_SIZE).unwrap()));
        let mut filled_count = 0;
        for slab in &slabs {
            let padding = std::ptr::without_provenance_mut(slab.region().address - HUGE_PAGE_SIZE);
            // SAFETY: the advice keeps the contents of all pages.
            if unsafe { libc::madvise(padding, HUGE_PAGE_SIZE, libc::MADV_COLLAPSE) } == 0 {
                filled_count += 1;
            }
        }
        assert_eq!(filled_count, 0);
    }
}
