//! The cache: what readers share, what a replay may evict, what they may hold, and what is never served from it.

use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::{Effect, Shape};

use super::rebuild::{LOG, cold, read_on};
use crate::support::block::positions;
use crate::support::wire::record;
use crate::support::{Bench, Cluster, SHAPE};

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

/// Three nodes with large caches, a log, and its leader and followers.
fn cluster_with_caches() -> (Cluster, GroupId, usize, [usize; 2]) {
    let mut cluster = Cluster::new(3);
    let log = cluster.create(&[0, 1, 2]);
    let leader = cluster.leader(log);
    for node in &mut cluster.nodes {
        node.set_read_cache_size(LARGE);
    }
    (cluster, log, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

fn allocated_size(cluster: &mut Cluster, node: usize) -> u64 {
    let usage = cluster.nodes[node].observe().read_cache;
    usage.bytes + usage.free_bytes
}

#[test]
fn only_the_leader_caches_a_log_that_is_read_from_the_leader() {
    let (mut cluster, log, leader, followers) = cluster_with_caches();
    cluster.fill(log, 0..600);
    cluster.assert_holds(leader, log, 0..600);
    assert_eq!(cluster.nodes[leader].observe().counters.read_disk_bytes, 0);
    for follower in followers {
        assert_eq!(allocated_size(&mut cluster, follower), 0);
    }
}

#[test]
fn a_follower_caches_a_log_while_it_has_readers() {
    let (mut cluster, log, _, [serving, idle]) = cluster_with_caches();
    // The reader arrives after the first blocks have reached segments, and then falls far behind.
    cluster.fill(log, 0..60);
    cluster.assert_holds(serving, log, 0..60);
    cluster.fill(log, 60..600);
    cluster.assert_holds(serving, log, 0..600);
    assert_eq!(cluster.nodes[serving].observe().counters.read_disk_bytes, 0);
    assert_eq!(allocated_size(&mut cluster, idle), 0);

    let left_at = cluster.now;
    while cluster.now.since(left_at) < Nanos::from_millis(61_000) {
        cluster.run(1000);
    }
    let before = cluster.nodes[serving].observe().read_cache.bytes;
    cluster.fill(log, 600..900);
    assert_eq!(cluster.nodes[serving].observe().read_cache.bytes, before);
}

#[test]
fn small_records_are_cached_without_the_padding_of_their_write_batches() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(LARGE);
    bench.fill(LOG, 0..3000, 256);
    assert_eq!(bench.read(LOG, 0..3000, |at| record(256, at as u8)), 3000);
    let seen = bench.observe();
    assert_eq!(seen.counters.read_disk_bytes, 0);
    let allocated = seen.read_cache.bytes + seen.read_cache.free_bytes;
    assert!(allocated * 10 <= seen.counters.read_bytes * 13, "{:?}", seen.read_cache);
}

#[test]
fn the_copy_from_the_window_takes_small_steps() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(LARGE);
    let mut copied_size = 0;
    for at in 0..200 {
        bench.fill(LOG, at..at + 1, 10_000);
        let before = copied_size;
        copied_size = bench.observe().counters.read_cache_written_bytes;
        assert!(copied_size - before < SHAPE.arena_size as u64 / 4);
    }
    assert!(copied_size > 1 << 20);
}

#[test]
fn a_turn_that_writes_more_than_the_leaving_slabs_hold_loses_no_block() {
    let mut bench = Bench::with_logs(4, SHAPE);
    bench.set_read_cache_size(LARGE);
    bench.fill(LOG, 0..60, RECORD_SIZE);
    for log in 2..=4 {
        for at in 0..8 {
            bench.send_append(log, (1, 1), at, &record(RECORD_SIZE, at as u8));
        }
    }
    let before = bench.observe().counters.journal_bytes;
    bench.turns(8);
    assert!(bench.observe().counters.journal_bytes - before > 24 * RECORD_SIZE as u64);
    assert_eq!(read_on(&mut bench, 0, 60), 60);
    assert_eq!(bench.observe().counters.read_disk_bytes, 0);
}

#[test]
fn a_pinned_slab_returns_to_the_window_and_its_substitute_to_the_kernel() {
    let mut bench = Bench::new();
    bench.set_read_cache_size(0);
    bench.fill(LOG, 0..60, RECORD_SIZE);
    let regions = bench.call(|shard, _, _| Vec::from_iter(shard.memory()));
    bench.held_slices = Some(Vec::new());
    assert_eq!(read_on(&mut bench, 59, 60), 60);
    bench.fill(LOG, 60..120, RECORD_SIZE);
    let usage = bench.observe().read_cache;
    assert_eq!([usage.held_bytes, usage.bytes], [SHAPE.arena_size as u64; 2]);
    bench.held_slices = None;
    bench.fill(LOG, 120..180, RECORD_SIZE);
    let usage = bench.observe().read_cache;
    assert_eq!([usage.held_bytes, usage.bytes, usage.free_bytes], [0; 3]);
    assert_eq!(bench.call(|shard, _, _| Vec::from_iter(shard.memory())), regions);
}

#[test]
fn a_limit_of_zero_returns_every_slab_and_leaves_the_window() {
    let mut bench = Bench::new().copying();
    bench.set_read_cache_size(LARGE);
    bench.fill(LOG, 0..300, RECORD_SIZE);
    bench.set_read_cache_size(0);
    // A short turn does not return them.
    bench.turns(200);
    let usage = bench.observe().read_cache;
    assert_eq!((usage.bytes, usage.free_bytes, usage.held_bytes), (0, 0, 0));
    assert_eq!(read_on(&mut bench, 293, 300), 300);
    assert_eq!(bench.observe().counters.read_disk_bytes, 0);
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
    bench.fill(LOG, 120..600, RECORD_SIZE);
    // The reader pins no more than the window and the cache had.
    let usage = bench.observe().read_cache;
    assert!((2 << 20..=5 << 20).contains(&usage.held_bytes), "{usage:?}");
    assert!(usage.bytes + usage.free_bytes <= 4 << 20, "{usage:?}");
    assert!(bench.held_slices.take().unwrap().concat().starts_with(&expected));
    bench.fill(LOG, 600..620, RECORD_SIZE);
    assert_eq!(read_on(&mut bench, 0, 620), 620);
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
    assert!(bench.slab_count <= 8 && bench.observe().read_cache.bytes <= 2 << 20);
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
    bench.delay(|it| matches!(it, Effect::SegmentRebuild { .. }));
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
