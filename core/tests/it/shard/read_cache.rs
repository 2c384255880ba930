//! The read cache: what readers share, what a scan may evict, and what is never served from it.

use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::shard::{Effect, Shape};

use super::rebuild::{LOG, cold, read_on};
use crate::support::block::positions;
use crate::support::{Bench, SHAPE};

const RECORD_SIZE: usize = 30_000;
const LARGE: usize = 64 << 20;

#[test]
fn readers_share_reads_that_end_at_index_entries_and_copy_nothing() {
    let shape = Shape {
        segment_read_size: Shape::STANDARD.segment_read_size,
        ..SHAPE
    };
    let mut bench = Bench::with_logs(2, shape);
    let count = bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE) - 16;
    bench.restart();
    for _ in 0..4 {
        assert!(read_on(&mut bench, 0, count) >= count);
    }
    let counters = bench.observe().counters;
    assert!(counters.read_disk_bytes < counters.read_bytes * 3 / 10);
    assert!(counters.read_hit_bytes > counters.read_bytes * 3 / 4);
    assert!(counters.read_copied_bytes < counters.read_bytes / 20);
}

#[test]
fn concurrent_misses_share_one_read_even_without_a_cache() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(0);
    assert_eq!(read_on(&mut bench, 0, count), count);
    bench.delay(|effect| matches!(effect, Effect::Load { .. }));
    for from in [0, 0, 1, 2] {
        bench.send_fetch(LOG, from, ReadMode::Committed, 0);
    }
    bench.turns(2);
    assert_eq!(bench.pending.len(), 1);
    bench.complete(0);
    let replies = bench.client.fetches.values();
    assert_eq!(replies.filter(|(_, blocks)| !blocks.is_empty()).count(), 4);
    assert_eq!(bench.observe().read_cache.bytes, 0);
}

#[test]
fn recent_blocks_are_copied_once_and_outlast_a_scan() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(1 << 20);
    bench.fill(2, 0..8, RECORD_SIZE);
    let recent = bench.fetch(2, 0);
    assert!(recent.len() > 8 * RECORD_SIZE);
    // The write cache moves on.
    bench.fill(LOG, count..count + 60, RECORD_SIZE);
    assert!(read_on(&mut bench, 0, count - 20) >= count - 20);
    let before = bench.observe();
    assert!(before.read_cache.evicted_bytes > 2 << 20 && before.read_cache.bytes <= 1 << 20);
    assert!(bench.fetch(2, 0) == recent);
    let after = bench.observe().counters;
    assert_eq!(after.read_miss_bytes, before.counters.read_miss_bytes);
    assert_eq!(after.read_copied_bytes, before.counters.read_copied_bytes);
}

#[test]
fn a_trim_frees_its_blocks() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(LARGE);
    read_on(&mut bench, 0, count);
    assert!(bench.observe().read_cache.bytes > 4 << 20);
    bench.send_trim(LOG, count);
    bench.turns(8);
    assert_eq!(bench.observe().read_cache.bytes, 0);
    assert!(bench.fetch(LOG, 0).is_empty());
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
}

#[test]
fn a_scrub_sees_the_disk_and_the_rebuilt_segment_is_read_again() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(LARGE);
    read_on(&mut bench, 0, count);
    bench.segment(LOG, 0)[100_000] ^= 1;
    assert_eq!(read_on(&mut bench, 0, count), count);
    assert_eq!(bench.damage(), (0, 0));
    bench.scrub();
    bench.turns(500);
    assert_eq!(bench.damage(), (1, 1));
    assert_eq!(bench.observe().read_cache.bytes, 0);
    assert_eq!(read_on(&mut bench, 0, count), count);
}

#[test]
fn the_cache_grows_for_a_repeated_scan_but_not_for_a_single_one() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE) - 16;
    bench.restart();
    bench.set_read_cache_size(LARGE);
    let [first, second, third] = [(); 3].map(|()| {
        assert!(read_on(&mut bench, 0, count) >= count);
        bench.observe()
    });
    assert!(first.read_cache.bytes < 9 << 20 && second.read_cache.bytes > 11 << 20);
    assert!(third.counters.read_disk_bytes < second.counters.read_disk_bytes + (1 << 20));
}

#[test]
fn fetches_behind_damage_do_not_search_it_again() {
    let (mut bench, count) = cold();
    // The rebuild waits for its first write.
    bench.delay(|it| matches!(it, Effect::SegmentMend { .. }));
    let at = positions(bench.segment(LOG, 0))[3];
    bench.segment(LOG, 0)[at..at + 4 * RECORD_SIZE].fill(0);
    let end = read_on(&mut bench, 0, count);
    bench.turns(10);
    let before = bench.observe().counters.read_disk_bytes;
    assert!(bench.fetch(LOG, end + 1).is_empty());
    assert_eq!(bench.observe().counters.read_disk_bytes, before);
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
    assert_eq!(read_on(&mut bench, 0, count), end);
}
