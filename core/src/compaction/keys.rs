//! The latest offset of each key, in bounded memory.

use std::hash::{DefaultHasher, Hasher};

/// 40 MiB, and 50 MiB while the table grows to that size. It holds 1.5 million keys. The rest of the
/// cleaner's 128 MiB is for two copies of a largest record.
pub(super) const SLOT_COUNT_MAX: usize = 1 << 21;
const SLOT_COUNT_MIN: usize = 8;
const GROWTH: usize = 4;

/// A key's 128-bit hash. The seed is secret, so that nobody can prepare a collision.
type Hash = [u32; 4];

/// A hash table with linear probing.
pub(super) struct Keys {
    seed: u64,
    base: u64,
    /// A hash, and its offset minus `base`, plus 1. That number is 0 in a free slot.
    slots: Vec<(Hash, u32)>,
    pub(super) count: usize,
    slot_count_max: usize,
}

impl Keys {
    /// For offsets from `base` on. `slot_count_max` is a power of 2.
    pub(super) fn new(seed: u64, base: u64, slot_count_max: usize) -> Self {
        Self {
            seed,
            base,
            slots: vec![Default::default(); SLOT_COUNT_MIN],
            count: 0,
            slot_count_max,
        }
    }

    /// Returns false, and changes nothing, if there is no room for the key or the offset.
    pub(super) fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let Ok(distance) = u32::try_from(offset - self.base + 1) else {
            return false;
        };
        let hash = self.hash(key);
        let mut at = self.find(hash);
        if self.slots[at].1 == 0 {
            if self.count >= self.slots.len() / 4 * 3 {
                if self.slots.len() >= self.slot_count_max {
                    return false;
                }
                self.grow();
                at = self.find(hash);
            }
            self.count += 1;
        }
        self.slots[at] = (hash, distance);
        true
    }

    pub(super) fn latest(&self, key: &[u8]) -> Option<u64> {
        self.offset(self.slots[self.find(self.hash(key))].1)
    }

    /// The lowest of all latest offsets.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.slots.iter().filter_map(|it| self.offset(it.1)).min()
    }

    fn offset(&self, distance: u32) -> Option<u64> {
        Some(self.base + u64::from(distance.checked_sub(1)?))
    }

    fn hash(&self, key: &[u8]) -> Hash {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.seed);
        hasher.write_usize(key.len());
        hasher.write(key);
        let low = hasher.finish();
        hasher.write_u8(0);
        let high = hasher.finish();
        [low, low >> 32, high, high >> 32].map(|it| it as u32)
    }

    /// The slot that has the hash, or the free one that would take it.
    fn find(&self, hash: Hash) -> usize {
        let mask = self.slots.len() - 1;
        let mut at = hash[0] as usize & mask;
        while self.slots[at].1 != 0 && self.slots[at].0 != hash {
            at = (at + 1) & mask;
        }
        at
    }

    fn grow(&mut self) {
        let count = self.slot_count_max.min(self.slots.len() * GROWTH);
        let larger = vec![Default::default(); count];
        for slot in std::mem::replace(&mut self.slots, larger) {
            if slot.1 != 0 {
                let at = self.find(slot.0);
                self.slots[at] = slot;
            }
        }
    }
}
