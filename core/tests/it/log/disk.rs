//! A model disk for journal tests. Only synced data is sure to survive a crash.
//!
//! Writes in flight at a crash are lost, kept or torn in units of 512 or 4096 bytes. Kept data may
//! be only in the drive's cache: recovery reads it, but a second crash loses it unless it was
//! synced in between.

use bytes::Bytes;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use ringwood_core::log::recovery::{DiskFault, Identity, Recovered, RecoveryError, recover};
use ringwood_core::log::ring::Ring;
use ringwood_core::log::{Store, WriteId};

/// Seeded, so that a failing seed replays exactly.
pub(crate) struct Rng(SplitMix64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }

    pub(crate) fn chance(&mut self, one_in: u64) -> bool {
        self.below(one_in) == 0
    }

    pub(crate) fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.below(list.len() as u64) as usize]
    }
}

pub(crate) struct Disk {
    pub(crate) identity: Identity,
    /// The bytes that survive any crash. Reads see `visible`, which also includes the drive's
    /// cache.
    stable: Vec<Vec<u8>>,
    pub(crate) visible: Vec<Vec<u8>>,
    flying: Vec<Store>,
}

impl Disk {
    pub(crate) fn new(ring: Ring) -> Self {
        let zeros = vec![vec![0; ring.file_size as usize]; ring.file_count as usize];
        let identity = Identity { ring, node_tag: 0x5EED_0001 };
        Self { identity, stable: zeros.clone(), visible: zeros, flying: Vec::new() }
    }

    /// Starts a write. As `Store` requires, all files are synced before an opening flush.
    pub(crate) fn submit(&mut self, store: Store) {
        if store.opens_generation {
            self.stable.clone_from(&self.visible);
        }
        self.flying.push(store);
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.flying.len()
    }

    /// The writes in flight.
    pub(crate) fn flying(&self) -> &[Store] {
        &self.flying
    }

    /// The bytes that survive any crash.
    pub(crate) fn stable(&self) -> &Vec<Vec<u8>> {
        &self.stable
    }

    /// Completes the in-flight write at position `at`, making it durable.
    pub(crate) fn complete(&mut self, at: usize) -> WriteId {
        let store = self.flying.remove(at);
        let bytes = store.runs.concat();
        for image in [&mut self.stable, &mut self.visible] {
            let from = store.position as usize;
            image[store.slot as usize][from..from + bytes.len()].copy_from_slice(&bytes);
        }
        store.write
    }

    pub(crate) fn crash(&mut self, rng: &mut Rng) {
        self.visible.clone_from(&self.stable);
        for store in self.flying.drain(..) {
            let unit = *rng.pick(&[512, 4096]);
            // `torn`: keep all, none or random units. `cached`: whether kept units are durable or
            // only cached.
            let (torn, cached) = (rng.below(4), rng.below(3));
            for (count, piece) in store.runs.concat().chunks(unit).enumerate() {
                let kept = match torn {
                    0 => true,
                    1 => false,
                    _ => rng.chance(2),
                };
                if !kept {
                    continue;
                }
                let from = store.position as usize + count * unit;
                let range = from..from + piece.len();
                self.visible[store.slot as usize][range.clone()].copy_from_slice(piece);
                if cached == 0 || cached == 1 && rng.chance(2) {
                    self.stable[store.slot as usize][range].copy_from_slice(piece);
                }
            }
        }
    }

    pub(crate) fn recover(&self) -> Result<Recovered, RecoveryError> {
        recover_image(&self.identity, &self.visible)
    }
}

pub(crate) fn recover_image(
    identity: &Identity,
    image: &[Vec<u8>],
) -> Result<Recovered, RecoveryError> {
    recover(identity, &mut |slot, position, size| -> Result<Bytes, DiskFault> {
        let from = position as usize;
        Ok(Bytes::copy_from_slice(&image[slot as usize][from..from + size]))
    })
}
