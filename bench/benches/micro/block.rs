//! Benchmarks of building and validating a block.

use std::hint::black_box;

use bytes::BytesMut;
use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{Epoch, GroupId, Index, Offset, ProducerId, Sequence, Term};
use ringwood_core::limits::BLOCK_SIZE_MAX;
use ringwood_core::log::block::{AppendHeader, Block, BlockKind};
use ringwood_core::log::builder::{BlockBuilder, BlockStart};

use crate::payload;

pub(crate) fn append_header(payload: &[u8], sequence: u64) -> AppendHeader {
    AppendHeader {
        payload_sum: crc32c(payload),
        payload_size: payload.len() as u32,
        producer: ProducerId(11),
        sequence: Sequence(sequence),
        epoch: Epoch(0),
        record_count: 1,
    }
}

pub(crate) fn block_start(index: u64, first_offset: u64, previous_sum: u32) -> BlockStart {
    BlockStart {
        group: GroupId(1),
        kind: BlockKind::Records,
        index: Index(index),
        term: Term(1),
        first_offset: Offset(first_offset),
        previous_sum,
        commit: Index(0),
    }
}

fn build(buffer: &mut BytesMut, header: &AppendHeader, payload: &[u8], append_count: usize) {
    let mut block = BlockBuilder::begin(buffer, block_start(1, 0, 0));
    for _ in 0..append_count {
        let pushed = block.push(buffer, header, std::iter::once(payload));
        pushed.expect("a valid append");
    }
    block.finish(buffer).expect("the block is not empty");
}

pub(crate) fn blocks(criterion: &mut Criterion) {
    let payload = payload();
    let header = append_header(&payload, 0);
    let mut group = criterion.benchmark_group("block");
    for append_count in [1, 64, 1_024] {
        group.throughput(Throughput::Elements(append_count as u64));
        let mut buffer = BytesMut::with_capacity(BLOCK_SIZE_MAX);
        let id = BenchmarkId::new("build, appends of 256 B", append_count);
        group.bench_function(id, |bencher| {
            bencher.iter(|| {
                buffer.clear();
                build(&mut buffer, &header, black_box(&payload), append_count);
            });
        });
        let id = BenchmarkId::new("check, appends of 256 B", append_count);
        group.bench_function(id, |bencher| {
            bencher.iter(|| {
                let block = Block::check(black_box(&buffer)).expect("a valid block");
                black_box(block.header().sum)
            });
        });
    }
    group.finish();
}
