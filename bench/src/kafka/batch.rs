//! Writes Kafka's record batches, and counts the records of fetched ones.

use std::io::{self, Write};
use std::str::FromStr;
use std::time::SystemTime;

use bytes::{Buf, BufMut, Bytes};
use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::Nanos;

use super::wire::{Reply, malformed};
use crate::stamp;

pub(super) const HEADER_SIZE: usize = 61;
/// The length field counts the bytes from here.
const LENGTH_END: usize = 12;
/// The checksum covers the bytes from here.
const CHECKSUM_END: usize = 21;
/// Among a batch's attributes.
const CODEC_MASK: i16 = 0b111;
const TRANSACTION_MARKER: i16 = 0b10_0000;

/// A codec, with its number in a batch's attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are the codecs' names")]
pub enum Compression {
    #[default]
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Compression {
    const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    pub(super) fn name(self) -> &'static str {
        ["none", "gzip", "snappy", "lz4", "zstd"][self as usize]
    }

    fn apply(self, plain: &[u8]) -> io::Result<Vec<u8>> {
        Ok(match self {
            Self::None => plain.to_vec(),
            Self::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Default::default());
                encoder.write_all(plain)?;
                encoder.finish()?
            }
            Self::Snappy => snap::raw::Encoder::new().compress_vec(plain)?,
            Self::Lz4 => {
                // The Java client's block size.
                let frame = FrameInfo::new().block_size(BlockSize::Max64KB);
                let mut encoder = FrameEncoder::with_frame_info(frame, Vec::new());
                encoder.write_all(plain)?;
                encoder.finish()?
            }
            // The Java client's level.
            Self::Zstd => zrip_encode::compress(plain, 3).map_err(io::Error::other)?,
        })
    }
}

impl FromStr for Compression {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|it| it.name() == name);
        found.ok_or("expected none, gzip, snappy, lz4 or zstd")
    }
}

/// Records without keys or headers.
#[derive(Clone, Debug, Default)]
pub(super) struct Builder {
    records: Vec<u8>,
    count: u32,
    compression: Compression,
}

/// The totals of some fetched records.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Fetched {
    pub(crate) count: u64,
    /// Of the values. Compressed records count with their compressed size.
    pub(crate) size: u64,
    /// The scheduled times of the stamped records.
    pub(crate) stamps: Vec<Nanos>,
}

/// A producer, and the sequence of its next record for a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sequence {
    pub(super) producer: i64,
    pub(super) epoch: i16,
    pub(super) next: i32,
}

impl Builder {
    pub(super) fn size(&self) -> usize {
        HEADER_SIZE + self.records.len()
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    pub(super) fn push(&mut self, value: &[u8]) {
        let (index, size, out) = (self.count as usize, value.len(), &mut self.records);
        put_varint(out, 4 + varint_size(index) + varint_size(size) + size);
        // No attributes, and the batch's timestamp.
        out.put_slice(&[0, 0]);
        put_varint(out, index);
        // A null key.
        out.push(1);
        put_varint(out, size);
        out.put_slice(value);
        // No headers.
        out.push(0);
        self.count += 1;
    }

    /// No record may be pushed afterwards.
    pub(super) fn compress(self, compression: Compression) -> Self {
        let records = compression.apply(&self.records);
        Self { records: records.expect("compression into memory succeeds"), compression, ..self }
    }

    /// Appends the batch to `out`, and advances the sequence.
    pub(super) fn write(&self, sequence: &mut Sequence, out: &mut Vec<u8>) {
        let (start, time) = (out.len(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        out.put_i64(0);
        out.put_u32((self.size() - LENGTH_END) as u32);
        out.put_i32(-1);
        out.put_i8(2);
        out.put_u32(0);
        out.put_i16(self.compression as i16);
        out.put_u32(self.count - 1);
        out.put_u64(time.as_millis() as u64);
        out.put_u64(time.as_millis() as u64);
        out.put_i64(sequence.producer);
        out.put_i16(sequence.epoch);
        out.put_i32(sequence.next);
        out.put_u32(self.count);
        out.put_slice(&self.records);
        let (head, rest) = out[start..].split_at_mut(CHECKSUM_END);
        head[CHECKSUM_END - 4..].copy_from_slice(&crc32c(rest).to_be_bytes());
        sequence.next = sequence.next.wrapping_add_unsigned(self.count) & i32::MAX;
    }
}

/// In zigzag encoding.
fn varint_size(value: usize) -> usize {
    (value << 1 | 1).ilog2() as usize / 7 + 1
}

fn put_varint(out: &mut Vec<u8>, value: usize) {
    let mut rest = value << 1;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn varint(bytes: &mut &[u8]) -> io::Result<i64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().map_err(|_| malformed())?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(malformed())
}

/// A null field counts as empty.
fn field<'a>(bytes: &mut &'a [u8]) -> io::Result<&'a [u8]> {
    let size = usize::try_from(varint(bytes)?).unwrap_or(0);
    bytes.split_off(..size).ok_or_else(malformed)
}

/// Counts the records from offset `next` on, which is advanced. The last batch may be cut short.
///
/// Compressed batches are counted by their headers, because decompression would limit the rate.
pub(super) fn read(batches: Bytes, next: &mut u64) -> io::Result<Fetched> {
    let (mut batches, mut fetched) = (Reply(batches), Fetched::default());
    while let (Ok(base), Ok(size)) = (batches.i64(), batches.i32())
        && let Ok(batch) = batches.take(size)
    {
        let mut batch = Reply(batch);
        batch.take((CHECKSUM_END - LENGTH_END) as i64)?;
        let (attributes, last_delta) = (batch.i16()?, batch.i32()?);
        let end = base.wrapping_add(i64::from(last_delta) + 1).cast_unsigned();
        batch.take((HEADER_SIZE - CHECKSUM_END - 10) as i64)?;
        let count = match attributes & TRANSACTION_MARKER {
            0 => u64::from(batch.i32()?.cast_unsigned()),
            _ => 0,
        };
        let records = &mut &batch.0[..];
        if attributes & CODEC_MASK != 0 {
            fetched.count += count.min(end.saturating_sub(*next));
            fetched.size += records.len() as u64;
        } else {
            for _ in 0..count {
                let record = &mut field(records)?.get(1..).ok_or_else(malformed)?;
                let (_time, delta) = (varint(record)?, varint(record)?);
                let (_key, value) = (field(record)?, field(record)?);
                if base.wrapping_add(delta).cast_unsigned() >= *next {
                    fetched.count += 1;
                    fetched.size += value.len() as u64;
                    fetched.stamps.extend(stamp::planned_at(value));
                }
            }
        }
        *next = end.max(*next);
    }
    Ok(fetched)
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn batches_round_trip_and_any_damage_is_survived() {
        for seed in 0..50 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut below = |bound: usize| random.next_u32() as usize % bound;
            let values =
                Vec::from_iter((0..=below(100)).map(|_| vec![7; below(1 << 14) >> below(14)]));
            let (mut builder, mut bytes) = (Builder::default(), Vec::new());
            values.iter().for_each(|value| builder.push(value));
            let compression = [Compression::None, Compression::Snappy][below(2)];
            let builder = builder.compress(compression);
            let mut sequence = Sequence { producer: 1, epoch: 0, next: i32::MAX };
            builder.write(&mut sequence, &mut bytes);
            assert_eq!((bytes.len(), sequence.next), (builder.size(), values.len() as i32 - 1));

            let from = below(values.len());
            let mut next = from as u64;
            let cut_short = [&bytes, &bytes[..below(bytes.len())]].concat();
            let expected = Fetched {
                count: (values.len() - from) as u64,
                size: match compression {
                    Compression::None => values[from..].concat().len() as u64,
                    _ => (bytes.len() - HEADER_SIZE) as u64,
                },
                stamps: Vec::new(),
            };
            let fetched = read(cut_short.into(), &mut next).unwrap();
            assert_eq!(fetched, expected, "seed {seed}");
            assert_eq!(next, values.len() as u64);

            let at = below(bytes.len().min(80));
            bytes[at] = below(256) as u8;
            let count = read(bytes.into(), &mut 0).map_or(0, |it| it.count);
            assert!(count <= values.len() as u64 || compression != Compression::None);
        }
    }
}
