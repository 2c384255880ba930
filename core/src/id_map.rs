//! A hash map for the ids that every message looks up.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// The hash is fast and has no random seed, so the keys must be numbers that the program has assigned.
/// Iteration is not in key order.
pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// Multiplicative hashing.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    #[inline]
    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    #[inline]
    fn write_u32(&mut self, number: u32) {
        self.write_u64(number.into());
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64((*byte).into()));
    }

    /// The map indexes by the low bits, which a product mixes least.
    #[inline]
    fn finish(&self) -> u64 {
        self.0.rotate_left(26)
    }
}
