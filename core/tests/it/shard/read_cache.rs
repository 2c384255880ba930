//! The cache: what readers share, what a replay may evict, what they may hold, and what is never served from it.

use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Effect, Shape};

use super::rebuild::{LOG, cold, read_on};
use crate::support::block::positions;
use crate::support::wire::record;
use crate::support::{Bench, SHAPE};

const RECORD_SIZE: usize = 30_000;
const LARGE: usize = 64 << 20;

#[test]
fn readers_share_reads_that_end_at_index_entries_and_copy_nothing() {
    let shape = Shape {
        segment_read_size: Shape::STANDARD.segment_read_size,
        arena_size: 2 << 20,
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
fn written_blocks_are_served_without_a_disk_read_or_a_copy() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(LARGE);
    let count = bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    assert_eq!(read_on(&mut bench, 0, count), count);
    let it = bench.observe().counters;
    assert_eq!((it.read_disk_bytes, it.read_copied_bytes, it.read_miss_bytes), (0, 0, 0));
    assert!(it.read_hit_bytes > count * RECORD_SIZE as u64);
}

#[test]
fn a_replay_leaves_the_newest_blocks_in_the_cache() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(8 << 20);
    let count = bench.fill_to_segment(LOG, 4, 0, RECORD_SIZE);
    bench.fill(2, 0..150, RECORD_SIZE);
    assert_eq!(read_on(&mut bench, 0, count), count);
    let before = bench.observe();
    assert!(before.counters.read_disk_bytes > 12 << 20 && before.read_cache.bytes <= 8 << 20);
    assert_eq!(bench.read(2, 0..150, |at| record(RECORD_SIZE, at as u8)), 150);
    assert_eq!(bench.observe().counters.read_disk_bytes, before.counters.read_disk_bytes);
}

#[test]
fn a_reader_that_holds_the_whole_cache_stops_no_append_and_keeps_its_bytes() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(4 << 20);
    bench.fill(LOG, 0..120, RECORD_SIZE);
    bench.held_slices = Some(Vec::new());
    assert_eq!(read_on(&mut bench, 0, 120), 120);
    let expected = bench.held_slices.as_ref().unwrap().concat();
    for at in (120..600).step_by(20) {
        bench.fill(LOG, at..at + 20, RECORD_SIZE);
        assert_eq!(read_on(&mut bench, at, at + 20), at + 20);
    }
    // Further replies are copies, so the reader holds no more than the cache had.
    let it = bench.observe();
    assert!(
        (2 << 20..8 << 20).contains(&it.read_cache.held_bytes)
            && it.counters.read_copied_bytes > 4 << 20
    );
    assert!(bench.held_slices.take().unwrap().concat().starts_with(&expected));
    bench.fill(LOG, 600..620, RECORD_SIZE);
    assert_eq!(bench.observe().read_cache.held_bytes, 0);
}

#[test]
fn trimmed_memory_is_reused_and_returned_once_the_shard_is_idle() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(LARGE);
    bench.fill(LOG, 0..300, RECORD_SIZE);
    let slab_count = bench.slab_count;
    for end in [300, 500] {
        bench.send_trim(LOG, end);
        bench.turns(8);
        assert_eq!(bench.slab_count, slab_count);
        bench.fill(LOG, end..end + 200, RECORD_SIZE);
    }
    bench.send_trim(LOG, 700);
    bench.run_for(Nanos::from_millis(62_000));
    assert!(bench.slab_count < slab_count / 2);
}

#[test]
fn a_lower_limit_frees_the_oldest_blocks() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(LARGE);
    let count = bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    assert!(bench.slab_count > 32);
    bench.set_read_cache_size(2 << 20);
    bench.turns(8);
    assert!(
        bench.slab_count <= 8 + SHAPE.arena_count as isize
            && bench.observe().read_cache.bytes <= 2 << 20
    );
    assert_eq!(read_on(&mut bench, count - 50, count), count);
    assert_eq!(bench.observe().counters.read_disk_bytes, 0);
    assert_eq!(read_on(&mut bench, 0, count), count);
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
fn a_scrub_sees_the_disk_while_the_cache_has_the_blocks() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(LARGE);
    read_on(&mut bench, 0, count);
    bench.segment(LOG, 0)[100_000] ^= 1;
    assert_eq!(read_on(&mut bench, 0, count), count);
    assert_eq!(bench.damage(), (0, 0));
    bench.scrub();
    bench.turns(500);
    assert_eq!(bench.damage(), (1, 1));
    assert_eq!(read_on(&mut bench, 0, count), count);
}

#[test]
fn a_second_replay_reads_nothing_from_the_disk() {
    let (mut bench, count) = cold();
    bench.set_read_cache_size(LARGE);
    let [first, second] = [(); 2].map(|()| {
        assert_eq!(read_on(&mut bench, 0, count), count);
        bench.observe().counters.read_disk_bytes
    });
    assert!(first > 4 << 20 && second == first);
}

#[test]
fn read_ahead_yields_when_a_small_cache_evicts_it_unread() {
    let mut bench = Bench::with_logs(8, SHAPE);
    (1..=8).for_each(|log| bench.fill(log, 0..100, RECORD_SIZE));
    bench.restart();
    bench.set_read_cache_size(1 << 20);
    let mut offsets = [0; 8];
    while offsets.iter().any(|it| *it < 100) {
        for (log, at) in (1..).zip(&mut offsets).filter(|it| *it.1 < 100) {
            *at = bench.read(log, *at..*at + 1, |at| record(RECORD_SIZE, at as u8));
        }
    }
    let it = bench.observe().counters;
    assert!(it.read_disk_bytes < it.read_bytes * 3 / 2, "{it:?}");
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
