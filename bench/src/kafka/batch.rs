//! Writes and reads Kafka's uncompressed record batches.

use std::io;
use std::time::SystemTime;

use bytes::{Buf, BufMut, Bytes};
use ringwood_core::frame::sum::crc32c;
use ringwood_net::client::Record;

use super::wire::{Reply, malformed};

pub(super) const HEADER_SIZE: usize = 61;
/// The length field counts the bytes from here.
const LENGTH_END: usize = 12;
/// The checksum covers the bytes from here.
const CHECKSUM_END: usize = 21;
/// The codec, and the flag of a transaction's marker.
const UNREADABLE_MASK: i16 = 0b10_0111;

/// Records without keys or headers.
#[derive(Debug, Default)]
pub(super) struct Builder {
    records: Vec<u8>,
    count: u32,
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

    /// Appends the batch to `out`, and advances the sequence.
    pub(super) fn write(&self, sequence: &mut Sequence, out: &mut Vec<u8>) {
        let (start, time) = (
            out.len(),
            SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(),
        );
        out.put_i64(0);
        out.put_u32((self.size() - LENGTH_END) as u32);
        out.put_i32(-1);
        out.put_i8(2);
        out.put_bytes(0, size_of::<u32>() + size_of::<i16>());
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

fn varint(reply: &mut Reply) -> io::Result<i64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = reply.0.try_get_u8().map_err(|_| malformed())?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    Err(malformed())
}

fn field(reply: &mut Reply) -> io::Result<Bytes> {
    let size = varint(reply)?;
    reply.take(size)
}

/// The values from offset `next` on, which is advanced. The last batch may be cut short.
pub(super) fn read(batches: Bytes, next: &mut u64) -> io::Result<Vec<Record>> {
    let (mut batches, mut records) = (Reply(batches), Vec::new());
    while let (Ok(base), Ok(size)) = (batches.i64(), batches.i32())
        && let Ok(batch) = batches.take(size)
    {
        let mut batch = Reply(batch);
        batch.take((CHECKSUM_END - LENGTH_END) as i64)?;
        if batch.i16()? & UNREADABLE_MASK != 0 {
            return Err(io::Error::other(
                "the partition has compressed or transactional batches",
            ));
        }
        let end = base
            .wrapping_add(i64::from(batch.i32()?) + 1)
            .cast_unsigned();
        batch.take((HEADER_SIZE - CHECKSUM_END - 10) as i64)?;
        for _ in 0..batch.i32()? {
            let record = &mut Reply(field(&mut batch)?);
            let (_attributes, _time, delta) = (record.take(1)?, varint(record)?, varint(record)?);
            let (offset, _key, bytes) = (
                base.wrapping_add(delta).cast_unsigned(),
                field(record)?,
                field(record)?,
            );
            records.extend((offset >= *next).then_some(Record { offset, bytes }));
        }
        *next = end.max(*next);
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{RngCore, SeedableRng};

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
            let mut sequence = Sequence {
                producer: 1,
                epoch: 0,
                next: i32::MAX,
            };
            builder.write(&mut sequence, &mut bytes);
            assert_eq!(
                (bytes.len(), sequence.next),
                (builder.size(), values.len() as i32 - 1)
            );

            let from = below(values.len());
            let mut next = from as u64;
            let cut_short = [&bytes, &bytes[..below(bytes.len())]].concat();
            let records = read(cut_short.into(), &mut next).unwrap();
            assert!(
                records.iter().map(|it| &it.bytes[..]).eq(&values[from..]),
                "seed {seed}"
            );
            assert_eq!(next, values.len() as u64);

            let at = below(bytes.len().min(80));
            bytes[at] = below(256) as u8;
            assert!(
                read(bytes.into(), &mut 0)
                    .ok()
                    .is_none_or(|it| it.len() <= values.len())
            );
        }
    }
}
