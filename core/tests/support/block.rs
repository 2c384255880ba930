//! Builds and parses blocks.

use bytes::BytesMut;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{Epoch, Index, ProducerId, Sequence, Term};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::block::{AppendHeader, Block, BlockHeader, BlockKind, blocks};
use ringwood_core::log::builder::{BlockBuilder, BlockStart};

/// The start of the block that follows `last`.
pub(crate) fn start_after(
    last: &BlockHeader,
    kind: BlockKind,
    term: u64,
    commit: u64,
) -> BlockStart {
    BlockStart {
        group: last.group,
        kind,
        index: last.index.next(),
        term: Term(term),
        first_offset: last.next_offset(),
        previous_sum: last.sum,
        commit: Index(commit),
    }
}

/// Builds a no-op, or a block with one record of producer 1.
pub(crate) fn build_block(start: BlockStart, sequence: u64, payload: &[u8]) -> Vec<u8> {
    let mut buffer = BytesMut::with_capacity(payload.len() + SECTOR_SIZE);
    let mut builder = BlockBuilder::begin(&mut buffer, start);
    if start.kind == BlockKind::Records {
        let append = AppendHeader {
            payload_sum: crc32c(payload),
            payload_size: payload.len() as u32,
            producer: ProducerId(1),
            sequence: Sequence(sequence),
            epoch: Epoch(0),
            record_count: 1,
        };
        let pushed = builder.push(&mut buffer, &append, [payload].into_iter());
        pushed.expect("a valid append");
    }
    builder.finish(&mut buffer).expect("a block");
    buffer.to_vec()
}

/// The header of the block at the start of `bytes`.
pub(crate) fn header_of(bytes: &[u8]) -> BlockHeader {
    *Block::check(bytes).expect("a valid block").header()
}

/// The positions of a segment's valid blocks.
pub(crate) fn positions(segment: &[u8]) -> Vec<usize> {
    let (mut at, mut positions) = (SECTOR_SIZE, Vec::new());
    while at < segment.len() {
        match blocks(&segment[at..]).next() {
            Some(Ok(block)) => {
                positions.push(at);
                at += block.bytes().len();
            }
            _ => at = (at / SECTOR_SIZE + 1) * SECTOR_SIZE,
        }
    }
    positions
}
