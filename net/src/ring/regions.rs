//! Registered buffers: memory regions whose pages the kernel pins once, instead of for each write.
//! Writes from other memory still work, as ordinary writes.

use ringwood_core::log::arena::Region;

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

/// Allocates a region's pages, which takes milliseconds. Registering it afterwards is quick. A kernel that
/// lacks either advice allocates them on first use.
pub(crate) fn populate(region: Region) {
    // SAFETY: it only reads a constant of the process.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let start = region.address.next_multiple_of(page);
    let size = (region.address + region.size).saturating_sub(start) / page * page;
    for advice in [libc::MADV_HUGEPAGE, libc::MADV_POPULATE_WRITE] {
        // SAFETY: neither advice changes the contents or the validity of any memory, and the kernel
        // rejects addresses that are not mapped.
        unsafe { libc::madvise(std::ptr::without_provenance_mut(start), size, advice) };
    }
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
            true => regions
                .filter_map(|region| self.register_one(region))
                .last(),
            false => None,
        }
    }

    fn register_one(&mut self, region: Region) -> Option<String> {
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
