//! Rewrites stored Kafka batches as ordinary blocks, for clients before wire version 3.
//!
//! Decompression is slow, so a shard only describes the work, and its caller does it on another thread.

use bytes::{Bytes, BytesMut};

use super::builder::{BlockBuilder, BlockStart, block_size};
use super::message::Message;
use super::{Append, AppendHeader, Block, RECORD_PREFIX_SIZE, blocks};
use crate::frame::sum::crc32c;
use crate::id::{Index, Offset, Sequence};
use crate::limits::APPEND_PAYLOAD_SIZE_MAX;

/// A stored block yields fewer than half as many blocks as this.
const INDEX_SCALE: u64 = 1 << 18;

/// The blocks of a fetch reply, some of which the client cannot read.
#[derive(Debug)]
pub struct Expansion {
    pub(crate) blocks: Vec<Bytes>,
    pub(crate) from: Offset,
    pub(crate) size_max: usize,
    pub(crate) reads_attributes: bool,
}

impl Expansion {
    /// Returns blocks from the one that holds the fetch offset, until they reach the size limit.
    #[must_use]
    pub fn run(&self) -> Bytes {
        let mut out = BytesMut::new();
        for block in self.blocks.iter().flat_map(|it| blocks(it)).flatten() {
            if self.is_full(&out) {
                break;
            } else if block.needs_expansion() {
                self.expand(&block, &mut out);
            } else if self.reads_attributes {
                out.extend_from_slice(block.bytes());
            } else {
                block.write_plain(&mut out);
            }
        }
        out.freeze()
    }

    fn is_full(&self, out: &[u8]) -> bool {
        !out.is_empty() && out.len() >= self.size_max
    }

    /// Writes a block per append, or several for a large one.
    ///
    /// They cannot continue the log's checksum chain. They therefore get indexes that are never adjacent,
    /// and a client compares the last one with a second read instead. So the result must depend only on
    /// the stored block, and it includes that block's checksum.
    fn expand(&self, block: &Block<'_>, out: &mut BytesMut) {
        let stored = block.header();
        for (number, append) in (0..).zip(block.appends()) {
            let end = append.first_offset.0 + u64::from(append.header.record_count);
            if end <= self.from.0 {
                continue;
            }
            let mut offset = append.first_offset.0;
            for (piece, (payload, record_count)) in (0..).zip(self.payloads(append)) {
                let first_offset = Offset(offset);
                offset += u64::from(record_count);
                if self.is_full(out) {
                    return;
                } else if offset <= self.from.0 {
                    continue;
                }
                let start = BlockStart {
                    group: stored.group,
                    kind: stored.kind,
                    index: Index(stored.index.0 * INDEX_SCALE + number * 64 + piece * 2),
                    term: stored.term,
                    first_offset,
                    previous_sum: stored.sum,
                    commit: stored.commit,
                };
                let header = AppendHeader {
                    payload_sum: crc32c(&payload),
                    payload_size: payload.len() as u32,
                    sequence: Sequence(
                        append.header.sequence.0 + first_offset.0 - append.first_offset.0,
                    ),
                    record_count,
                    ..append.header
                };
                out.reserve(block_size(payload.len()));
                let mut builder = BlockBuilder::begin(out, start);
                if self.reads_attributes {
                    (builder.time_mark, builder.allows_attributes) = (block.time_mark(), true);
                }
                let pushed = builder.push(out, &header, [&payload[..]].into_iter());
                pushed.expect("the records are within the limits");
                builder.finish(out).expect("the block has an append");
            }
        }
    }

    /// An append's records as native payloads, each with its record count.
    fn payloads(&self, append: Append<'_>) -> Vec<(Vec<u8>, u32)> {
        let mut payloads = vec![(Vec::new(), 0)];
        for mut message in append.to_messages() {
            if !self.reads_attributes {
                message = Message::new(message.value.unwrap_or_default());
            }
            let size = payloads.last().map_or(0, |it| it.0.len());
            if size + RECORD_PREFIX_SIZE + message.size() > APPEND_PAYLOAD_SIZE_MAX {
                payloads.push((Vec::new(), 0));
            }
            let (payload, count) = payloads.last_mut().expect("it is not empty");
            message.encode_prefix(payload);
            payload.extend_from_slice(message.value.as_deref().unwrap_or_default());
            *count += 1;
        }
        payloads
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use bytes::BufMut;

    use super::*;
    use crate::client::FetchedBlocks;
    use crate::id::{Epoch, GroupId, ProducerId, Term};
    use crate::log::block::BlockKind;
    use crate::log::block::batch::{ATTRIBUTES_AT, Batch, seal};

    const GROUP: GroupId = GroupId(3);
    const VALUE_SIZE: usize = 1 << 19;

    /// An lz4 batch that claims `count` records, and has six whose values repeat `byte`.
    fn payload(byte: u8, count: u32) -> Bytes {
        let mut batch = vec![0; ATTRIBUTES_AT];
        batch.put_u16(3);
        batch.put_u32(count - 1);
        batch.put_bytes(0, 16);
        batch.put_bytes(0xff, 14);
        batch.put_u32(count);
        let mut encoder = lz4_flex::frame::FrameEncoder::new(batch);
        for number in 0..6 {
            // The sizes of the record and of its value are 2^19 + 8 and 2^19.
            let start = [0x90, 0x80, 0x40, 0, 0, 2 * number, 1, 0x80, 0x80, 0x40];
            let record = [&start[..], &vec![byte; VALUE_SIZE], &[0]].concat();
            encoder.write_all(&record).unwrap();
        }
        let mut batch = encoder.finish().unwrap();
        seal(0, &mut batch);
        Batch::parse(batch).unwrap().to_payload(3, 0)
    }

    /// One block with 47 records. The second batch is malformed, so its five records are null.
    fn block() -> Bytes {
        let start = BlockStart {
            group: GROUP,
            kind: BlockKind::Records,
            index: Index(1),
            term: Term(1),
            first_offset: Offset(0),
            previous_sum: 0,
            commit: Index(0),
        };
        let mut out = BytesMut::with_capacity(1 << 20);
        let mut builder = BlockBuilder::begin(&mut out, start);
        builder.allows_batch = true;
        for (byte, record_count) in (0..).zip([6, 5, 6, 6, 6, 6, 6, 6]) {
            let payload = payload(byte, record_count);
            let header = AppendHeader {
                payload_sum: crc32c(&payload),
                payload_size: payload.len() as u32,
                producer: ProducerId(1),
                sequence: Sequence(builder.next_offset().0),
                epoch: Epoch(1),
                record_count,
            };
            let chunks = [&payload[..]].into_iter();
            builder.push(&mut out, &header, chunks).unwrap();
        }
        builder.finish(&mut out).unwrap();
        out.freeze()
    }

    #[test]
    fn old_and_current_clients_read_the_same_records_in_bounded_steps() {
        let stored = block();
        let read = |blocks: Bytes, from: u64| {
            let fetched = FetchedBlocks::new(blocks, Offset(0), Offset(47));
            let records = fetched.records(GROUP, Offset(from)).unwrap();
            (records, fetched.marks(Offset(from)).next().unwrap())
        };
        let (mut all, _) = read(stored.clone(), 0);
        assert_eq!(all.len(), 41, "decoding stops at 16 MiB");
        all.extend(read(stored.clone(), 41).0);
        let sizes = Vec::from_iter(all.iter().map(|it| it.bytes.len()));
        assert_eq!(sizes, [&[VALUE_SIZE; 6][..], &[0; 5], &[VALUE_SIZE; 36]].concat());

        let expand = |from: u64| {
            let expansion = Expansion {
                blocks: vec![stored.clone()],
                from: Offset(from),
                size_max: 1,
                reads_attributes: true,
            };
            read(expansion.run(), from)
        };
        let (mut from, mut last) = (0, None);
        while from < 47 {
            let (records, mark) = expand(from as u64);
            assert!(!records.is_empty() && records == all[from..][..records.len()]);
            assert!(records.iter().map(|it| it.bytes.len()).sum::<usize>() <= 2 * VALUE_SIZE);
            assert_eq!(last.and_then(|last| mark.continues(&last)), None);
            from += records.len();
            // A tail compares its last block with a second read.
            assert_eq!(expand(from as u64 - 1).1, mark);
            last = Some(mark);
        }
    }
}
