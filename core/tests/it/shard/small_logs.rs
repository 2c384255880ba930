//! Small logs are relocated within the journal and get no segment. If there are too many, they are
//! written to segments before the journal fills up.

use ringwood_core::log::ring::Ring;
use ringwood_core::shard::Shape;

use crate::support::wire::record;
use crate::support::{Bench, RING, SHAPE};

const LARGE: u32 = 1;
const SMALL: u32 = 2;
const RECORD_SIZE: usize = 40_000;

#[test]
fn a_small_log_is_relocated_when_the_ring_wraps() {
    let mut bench = Bench::new().copying();
    let small = record(300, 7);
    bench.append(SMALL, 0, &small);
    bench.turns(4);
    let file_count = u64::from(RING.file_count);
    let (mut started, mut sequence) = (bench.disk.journal_file_count, 0);
    for _ in 0..3 {
        // Overwrite every file of the ring.
        while bench.disk.journal_file_count < started + file_count {
            sequence += u64::from(bench.commits(LARGE, sequence, &record(RECORD_SIZE, 1)));
        }
        started = bench.disk.journal_file_count;
        assert!(bench.fetch(SMALL, 0) == small);
        bench.restart();
        assert!(bench.fetch(SMALL, 0) == small);
    }
    assert!(bench.has_segment(LARGE, 0));
    assert!(!bench.has_segment(SMALL, 0));
    // The log gets a segment once it has enough data for a segment write.
    for sequence in 1..6 {
        bench.append(SMALL, sequence, &record(20_000, 7));
        bench.turns(4);
    }
    assert!(bench.has_segment(SMALL, 0));
    assert!(bench.fetch(SMALL, 0).starts_with(&small));
}

#[test]
fn many_small_logs_never_fill_the_ring() {
    const LOG_COUNT: u32 = 400;
    let mut bench = Bench::with_logs(LOG_COUNT, SHAPE);
    let started = bench.disk.journal_file_count;
    // Every journal file holds blocks of every log, but relocation may use only 1/8 of the ring.
    let mut round = 0;
    while bench.disk.journal_file_count < started + 3 * u64::from(RING.file_count) {
        for log in 1..=LOG_COUNT {
            let is_committed = bench.commits(log, round, &record(900, round as u8));
            assert!(
                is_committed,
                "log {log}, round {round}: {:?}",
                bench.client.appends.last_key_value()
            );
        }
        round += 1;
    }
    // The logs beyond that budget must have segments.
    let written = (1..=LOG_COUNT).filter(|log| bench.has_segment(*log, 0));
    let (written, relocated_size_max) = (written.count(), RING.file_size / 2);
    assert!(written as u64 >= u64::from(LOG_COUNT) - relocated_size_max / 900, "{written}");
    bench.restart();
    for log in 1..=LOG_COUNT {
        for offset in 0..round {
            let found = bench.fetch(log, offset);
            assert!(found.starts_with(&record(900, offset as u8)), "log {log} at {offset}");
        }
    }
}

#[test]
fn busy_logs_are_written_to_segments_while_their_blocks_are_cached() {
    const LOG_COUNT: u32 = 40;
    // As on a node, the cache is as large as one journal file.
    let file_size = (SHAPE.arena_count * SHAPE.arena_size) as u64;
    let ring = Ring { file_size, ..RING };
    let mut bench = Bench::with_logs(LOG_COUNT, Shape { ring, ..SHAPE });
    let (started, read_count) = (bench.disk.journal_file_count, bench.disk.journal_read_count);
    let mut round = 0;
    while bench.disk.journal_file_count < started + 2 * u64::from(ring.file_count) {
        for log in 1..=LOG_COUNT {
            bench.append(log, round, &record(1_000, round as u8));
        }
        bench.turns(4);
        round += 1;
    }
    assert!((1..=LOG_COUNT).all(|log| bench.has_segment(log, 0)));
    assert_eq!(bench.disk.journal_read_count, read_count);
}
