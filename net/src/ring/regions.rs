//! Memory that the kernel was told of: it has the pages of what is written from there, and need not look for
//! them each time.
//!
//! Knows numbers, not what lies there. What is written from elsewhere is written all the same.

use ringwood_core::log::arena::Region;

use super::backend::Engine;
use super::vectored::Vectored;
use super::{Lever, Ring};

/// Regions that a ring takes: a shard has some ten.
const REGION_COUNT_MAX: u16 = 64;

/// Those that the kernel knows, by its numbers.
#[derive(Debug, Default)]
pub(super) struct Regions {
    list: Vec<Region>,
}

impl Regions {
    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// The number of the region that all of a write lies in.
    pub(super) fn find(&self, data: &Vectored) -> Option<u16> {
        let at = self.list.iter().position(|region| data.lies_in(region))?;
        u16::try_from(at).ok()
    }
}

impl Ring {
    pub(super) fn expect_regions(&mut self) {
        if let Engine::Uring(engine) = &mut self.engine
            && engine.probe().uses(Lever::RegisteredBuffers)
            && let Err(error) = engine.expect_regions(REGION_COUNT_MAX)
        {
            engine.give_up(Lever::RegisteredBuffers, &error);
        }
    }

    /// Tells the kernel of all memory that will be written from, of which it may know some. It must stay
    /// where it is while the ring lives: what comes to lie there later would not be what is written. Where the
    /// kernel takes no more, for want of memory that may be locked, that is written as without; once it
    /// is said why.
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
            Err(error) => Some(engine.give_up(Lever::RegisteredBuffers, &error)),
        }
    }
}
