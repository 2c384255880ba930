//! Benchmarks of the journal: filling, sealing, storing and reclaiming write batches.

use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_core::id::Lsn;
use ringwood_core::log::journal::{Journal, JournalRecovered};
use ringwood_core::log::ring::Ring;

use crate::block::{append_header, block_start};
use crate::payload;

/// A journal whose writes complete instantly and whose files are reclaimed at once, so it never
/// fills up.
struct InstantJournal {
    journal: Journal,
    index: u64,
    offset: u64,
    previous_sum: u32,
    payload: Vec<u8>,
}

impl InstantJournal {
    fn new() -> Self {
        let mut fixture = Self {
            journal: Journal::open(JournalRecovered::fresh(Ring::STANDARD, 1)),
            index: 0,
            offset: 0,
            previous_sum: 0,
            payload: payload(),
        };
        fixture.store();
        fixture
    }

    /// Adds a block of `append_count` appends to the open write batch, as a leader would.
    fn block(&mut self, append_count: u64) {
        let start = block_start(self.index + 1, self.offset, self.previous_sum);
        let size = self.payload.len();
        self.journal.begin_block(start, size).expect("the journal has space");
        for number in 0..append_count {
            let header = append_header(&self.payload, self.offset + number);
            let pushed = self.journal.push_append(&header, std::iter::once(&self.payload[..]));
            pushed.expect("a valid append");
        }
        let entry = self.journal.finish_block().expect("the block is not empty");
        self.index += 1;
        self.offset += append_count;
        self.previous_sum = entry.sum;
    }

    /// Completes all pending writes, and reclaims their space.
    fn store(&mut self) {
        while let Some(store) = self.journal.next_store() {
            self.journal.stored(store.write);
        }
        let durable: Lsn = self.journal.durable();
        self.journal.release_below(durable);
    }
}

pub(crate) fn journals(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("journal");
    for append_count in [1, 64, 1_024] {
        let mut fixture = InstantJournal::new();
        let id = BenchmarkId::new("seal a batch, appends of 256 B", append_count);
        group.bench_function(id, |bencher| {
            bencher.iter_custom(|round_count| {
                let mut spent = Duration::ZERO;
                for _ in 0..round_count {
                    fixture.block(append_count);
                    let started = Instant::now();
                    assert!(fixture.journal.seal(), "the write batch was empty");
                    spent += started.elapsed();
                    fixture.store();
                }
                spent
            });
        });
        group.throughput(Throughput::Elements(append_count));
        let id = BenchmarkId::new("block, seal, store, appends of 256 B", append_count);
        group.bench_function(id, |bencher| {
            bencher.iter(|| {
                fixture.block(append_count);
                fixture.journal.seal();
                fixture.store();
            });
        });
    }
    group.finish();
}
