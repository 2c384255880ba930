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

/// Allocates a region's pages, which takes milliseconds. Registering it afterwards is quick.
pub(crate) fn populate(region: Region) {
    for advice in [libc::MADV_HUGEPAGE, libc::MADV_POPULATE_WRITE] {
        // SAFETY: neither advice discards a page.
        unsafe { advise(region, advice) };
    }
}

/// A slab whose pages are allocated, as huge ones if the kernel has any.
pub(crate) fn allocate_slab(size: usize) -> Slab {
    let mut slab = Slab::new(size);
    // SAFETY: it discards no page.
    unsafe { advise(slab.region(), libc::MADV_HUGEPAGE) };
    slab.populate();
    slab
}

/// Returns a slab's pages to the kernel. The allocator might keep them.
pub(crate) fn free_slab(slab: Slab) {
    // SAFETY: a slab that leaves the cache has no slices, and is dropped here.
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
