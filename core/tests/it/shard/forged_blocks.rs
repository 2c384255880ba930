//! A client stores records that look like blocks, and the disk corrupts the block around them. The
//! search for the next valid block finds the forgeries first, and must never accept one.

use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::id::{GroupId, Index, Offset, Term};
use ringwood_core::log::block::{APPEND_HEADER_SIZE, BLOCK_HEADER_SIZE, Block, BlockKind};
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::Shape;

use super::rebuild::LOG;
use crate::support::block::{build_block, header_of, positions};
use crate::support::wire::record;
use crate::support::{Bench, SHAPE};

const RECORD_SIZE: usize = 30_000;

/// The position of the record's content in a block with one record.
const CONTENT_AT: usize = BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE + 4;

/// Builds a valid block that was never in the log. An empty payload makes it a no-op.
fn block(index: u64, first_offset: u64, previous_sum: u32, payload: &[u8]) -> Vec<u8> {
    let start = BlockStart {
        group: GroupId(LOG),
        kind: match payload.is_empty() {
            true => BlockKind::NoOp,
            false => BlockKind::Records,
        },
        index: Index(index),
        term: Term(1),
        first_offset: Offset(first_offset),
        previous_sum,
        commit: Index(0),
    };
    build_block(start, 0, payload)
}

/// A record of `size` bytes that contains `blocks`, aligned so that a scan finds them.
fn record_with(blocks: &[u8], size: usize) -> Vec<u8> {
    let mut content = vec![0x55; size];
    content[12..][..blocks.len()].copy_from_slice(blocks);
    let mut payload = (size as u32).to_le_bytes().to_vec();
    payload.extend_from_slice(&content);
    payload
}

/// A leader with one record per block, a sealed segment 0, an active segment 1 and an empty cache.
struct Fixture {
    bench: Bench,
    records: Vec<Vec<u8>>,
    /// Segment 0 before the corruption.
    intact: Vec<u8>,
}

impl Fixture {
    /// Block `index` gets the record that `special` builds from the previous block's checksum.
    fn new(mut bench: Bench, index: u64, special: &dyn Fn(u32) -> Vec<u8>) -> Self {
        let mut records: Vec<Vec<u8>> = Vec::new();
        let mut more = 16;
        while more > 0 {
            more -= u64::from(bench.has_segment(LOG, 1));
            let at = records.len() as u64;
            // The leader's first block is a no-op.
            let next = match at + 2 == index {
                true => special(bench.sent_header(LOG, index - 1).sum),
                false => record(RECORD_SIZE, at as u8),
            };
            if bench.commits(LOG, at, &next) {
                records.push(next);
            }
        }
        bench.restart();
        let intact = bench.segment(LOG, 0).clone();
        Self { bench, records, intact }
    }

    /// The position of block `index` in segment 0.
    fn position(&self, index: u64) -> usize {
        let at = positions(&self.intact)[index as usize - 1];
        assert_eq!(header_of(&self.intact[at..]).index.0, index);
        at
    }

    /// Flips a bit of block `index`, before any forged blocks in its record.
    fn corrupt(&mut self, index: u64) {
        let at = self.position(index) + CONTENT_AT + 3;
        self.bench.segment(LOG, 0)[at] ^= 8;
    }

    /// Fetches from every offset and checks the records. Returns how many fetches were refused.
    fn refused_count(&mut self) -> usize {
        let mut refused_count = 0;
        for from in 0..self.records.len() {
            let bytes = self.bench.fetch(LOG, from as u64);
            let (mut rest, mut at) = (&bytes[..], from);
            while !rest.is_empty() {
                let record = &self.records[at];
                assert!(rest.starts_with(record), "record {at}, read from {from}");
                rest = &rest[record.len()..];
                at += 1;
            }
            refused_count += usize::from(at == from);
        }
        refused_count
    }

    /// Asserts that segment 0 has its original blocks, and that all records are readable.
    fn assert_repaired(&mut self) {
        let blocks = |file: &[u8]| -> Vec<Vec<u8>> {
            let sizes = positions(file).into_iter().map(|at| {
                let block = Block::check(&file[at..]).expect("a valid block");
                block.bytes().to_vec()
            });
            sizes.collect()
        };
        let file = self.bench.segment(LOG, 0).clone();
        assert_eq!(file.len(), self.intact.len());
        assert!(blocks(&file) == blocks(&self.intact), "the contents differ");
        assert_eq!(self.refused_count(), 0);
        assert_eq!(self.bench.alarms(), [""; 0]);
    }
}

/// The index of the last block of segment 0, which is the same in every fixture.
fn last_index() -> u64 {
    let fixture = Fixture::new(Bench::new(), 0, &|_| Vec::new());
    let positions = positions(&fixture.intact);
    let last = positions.last().expect("the segment has blocks");
    header_of(&fixture.intact[*last..]).index.0
}

#[test]
fn a_record_that_looks_like_a_later_block_is_not_accepted() {
    let forged_record = record(500, 0xEE);
    for (index, ahead, first_offset) in [(6, 3, 2), (6, 1, 0), (6, 3, 6), (9, 2, 1)] {
        for outcome in [BlockOutcome::Found, BlockOutcome::Absent] {
            let mut fixture = Fixture::new(Bench::new(), index, &|_| {
                let fake = block(index + ahead, first_offset, 77, &forged_record);
                record_with(&fake, RECORD_SIZE)
            });
            fixture.corrupt(index);
            fixture.bench.peers.block_outcome = Some(outcome);
            for _ in 0..3 {
                fixture.refused_count();
                fixture.bench.turns(2_000);
            }
            if outcome == BlockOutcome::Absent {
                assert_eq!(fixture.refused_count(), 1, "only the corrupt block is refused");
                assert_eq!(fixture.bench.alarms().len(), 1);
                fixture.bench.peers.block_outcome = None;
                fixture.bench.start_scrub();
                fixture.bench.turns(60_000);
            }
            fixture.assert_repaired();
        }
    }
}

#[test]
fn a_chain_of_forged_blocks_is_not_accepted() {
    // Three forged blocks form a checksum chain that starts at the real block 5.
    let mut fixture = Fixture::new(Bench::new(), 6, &|previous_sum| {
        let mut blocks = Vec::new();
        let mut link = previous_sum;
        for index in 6..9 {
            let next = block(index, 2, link, &record(300, 0xDD));
            link = header_of(&next).sum;
            blocks.extend_from_slice(&next);
        }
        record_with(&blocks, RECORD_SIZE)
    });
    fixture.corrupt(6);
    for _ in 0..3 {
        fixture.refused_count();
        fixture.bench.turns(2_000);
    }
    fixture.assert_repaired();
}

#[test]
fn a_record_that_looks_like_the_last_block_is_not_accepted() {
    let last = last_index();
    let forged_record = record(700, 0xEE);
    let mut fixture = Fixture::new(Bench::new(), last, &|previous_sum| {
        let fake = block(last, last - 2, previous_sum, &forged_record);
        record_with(&fake, RECORD_SIZE)
    });
    fixture.corrupt(last);
    fixture.bench.peers.block_outcome = Some(BlockOutcome::Absent);
    fixture.refused_count();
    fixture.bench.turns(2_000);
    assert_eq!(fixture.refused_count(), 1);
    fixture.bench.peers.block_outcome = None;
    fixture.bench.start_scrub();
    fixture.bench.turns(60_000);
    fixture.assert_repaired();
}

/// A node that accepts blocks of the production size.
fn large() -> Bench {
    let ring = Ring { file_size: 16 << 20, run_size: 5 << 18, ..SHAPE.ring };
    Bench::with_logs(
        2,
        Shape {
            ring,
            arena_size: 8 << 20,
            segment_size_max: 8 << 20,
            segment_read_size: Shape::STANDARD.segment_read_size,
            ..SHAPE
        },
    )
}

#[test]
fn a_megabyte_of_forged_blocks_neither_crashes_nor_stalls_a_shard() {
    let size = (1 << 20) - 64;
    // No-ops are the smallest blocks, so they give the most candidates.
    let no_ops = |sum: u32| {
        let blocks = (0..16_000).flat_map(|at| block(7 + at % 3, 3, sum, &[]));
        record_with(&blocks.collect::<Vec<u8>>(), size)
    };
    // Consecutive headers that each claim a block almost as large as the record.
    let headers = |sum: u32| {
        let claimed = block(8, 3, sum, &record(size - 80_004, 0));
        let copies = [&claimed[..BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE]; 700];
        record_with(&copies.concat(), size)
    };
    for (name, special) in
        [("no-ops", &no_ops as &(dyn Fn(u32) -> Vec<u8> + Sync)), ("headers", &headers)]
    {
        let run = || {
            let mut fixture = Fixture::new(large(), 6, special);
            fixture.corrupt(6);
            fixture.bench.fetch(LOG, 4);
            let mut turn_count = 0;
            while fixture.bench.damage() != (1, 1) {
                turn_count += 1;
                assert!(turn_count < 20_000, "{name}: the rebuild does not end");
            }
            fixture.assert_repaired();
            turn_count
        };
        let turn_count = std::thread::scope(|scope| {
            let small = std::thread::Builder::new().stack_size(2 << 20);
            let thread = small.spawn_scoped(scope, run).expect("a thread");
            thread.join().expect("the rebuild panicked")
        });
        // Each checksum covers most of a megabyte, so the work must be spread over many turns.
        assert!(name == "no-ops" || turn_count > 600, "{turn_count}");
    }
}
