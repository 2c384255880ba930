//! Records as programs write them: skewed and changing sizes, tombstones, and every codec.

use std::io::Write;

use bytes::Bytes;
use fastrand::Rng;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, HEADER_SIZE, seal};

const BATCH_SIZE_MAX: usize = 700_000;
/// The limit of topics that take large records.
pub(super) const LARGE_SIZE_MAX: usize = 4 << 20;

pub(super) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

/// A record. Its value follows from these numbers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) key: u32,
    /// `None` for a tombstone.
    size: Option<usize>,
    /// The bytes at the start of the value that no codec can shrink. The others repeat.
    pub(super) noise: usize,
    seed: u64,
}

impl Record {
    pub(super) fn small(key: u32) -> Self {
        Self { key, size: Some(1), noise: 1, seed: 0 }
    }

    pub(super) fn large(key: u32) -> Self {
        Self::of_size(key, LARGE_SIZE_MAX / 2)
    }

    pub(super) fn of_size(key: u32, size: usize) -> Self {
        Self { size: Some(size), ..Self::small(key) }
    }

    /// Whether it spans several blocks.
    pub(super) fn is_large(&self) -> bool {
        self.size > Some(RECORD_SIZE_MAX)
    }

    pub(super) fn key(&self) -> Bytes {
        self.key.to_string().into()
    }

    pub(super) fn value(&self) -> Option<Bytes> {
        let mut value = b"{\"status\":\"unset\"}".repeat(self.size? / 18 + 1);
        value.truncate(self.size?);
        Rng::with_seed(self.seed).fill(&mut value[..self.noise]);
        Some(value.into())
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.size.is_none()
    }

    /// With its key and fields.
    pub(super) fn size(&self) -> usize {
        self.size.unwrap_or(0) + 32
    }
}

/// What a writer sends for a while.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    keys: (u32, u32),
    count_max: usize,
    size: usize,
    /// One record in 20 has this size.
    rare_size: usize,
    ratio: usize,
    tombstone_percent: u8,
    /// As in a batch's attributes.
    pub(super) codec: u8,
}

impl Shape {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let (first_key, size) = (rng.u32(..3) * 1000, pick(rng, &[8, 20, 200, 3000, 100_000]));
        Self {
            keys: (first_key, first_key + pick(rng, &[5, 200, 1_000_000])),
            count_max: pick(rng, &[1, 20, 1000]),
            size,
            rare_size: pick(rng, &[size, size, 10, 50_000]),
            ratio: pick(rng, &[1, 4, 100]),
            tombstone_percent: pick(rng, &[0, 0, 30]),
            codec: pick(rng, &[0, 0, 1, 2, 3, 4, 4]),
        }
    }

    /// Draws a batch, and sometimes changes the shape.
    pub(super) fn batch(&mut self, rng: &mut Rng, allows_large: bool) -> Vec<Record> {
        if rng.u8(..10) == 0 {
            *self = Self::draw(rng);
        }
        let (mut records, mut total) = (Vec::new(), 0);
        let count = rng.usize(1..=self.count_max);
        let mut large = (allows_large && rng.u8(..40) == 0).then_some(LARGE_SIZE_MAX - 100_000);
        while records.len() < count && total < BATCH_SIZE_MAX {
            let size = [self.size, self.rare_size][usize::from(rng.u8(..20) == 0)];
            let size = large.take().unwrap_or(size);
            let size = Some(rng.usize(size / 2..=size));
            let size = size.filter(|_| rng.u8(..100) >= self.tombstone_percent);
            let record = Record {
                key: rng.u32(self.keys.0..self.keys.1),
                size,
                noise: size.unwrap_or(0).div_ceil(self.ratio),
                seed: rng.u64(..),
            };
            total += record.size();
            records.push(record);
        }
        records
    }
}

/// Compresses the records of an encoded batch.
pub(crate) fn compress(batch: &[u8], codec: u8) -> Bytes {
    let (header, plain) = batch.split_at(HEADER_SIZE);
    let records = match codec {
        0 => plain.to_vec(),
        1 => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(plain).unwrap();
            out.finish().unwrap()
        }
        2 => snap::raw::Encoder::new().compress_vec(plain).unwrap(),
        3 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(plain).unwrap();
            out.finish().unwrap()
        }
        _ => zrip_encode::compress(plain, 3).unwrap(),
    };
    let mut batch = [header, &records].concat();
    batch[ATTRIBUTES_AT + 1] |= codec;
    seal(0, &mut batch);
    batch.into()
}
