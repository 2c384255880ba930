//! Read-ahead of segments for sequential readers.

use ringwood_core::frame::code::FetchOutcome;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;

use crate::support::wire::record;
use crate::support::{Bench, File};

const LOG: u32 = 1;
/// Large enough that one disk read holds only a few records.
const RECORD_SIZE: usize = 40_000;

/// Returns a leader with an empty cache and one sealed segment, and its number of records.
fn cold() -> (Bench, u64) {
    cold_with(RECORD_SIZE)
}

fn cold_with(record_size: usize) -> (Bench, u64) {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 1, 0, record_size);
    bench.restart();
    (bench, count)
}

/// Fetches once, checks the records, and returns the next offset.
fn read(bench: &mut Bench, from: u64) -> u64 {
    let bytes = bench.fetch(LOG, from);
    check(&bytes, from)
}

fn check(bytes: &[u8], from: u64) -> u64 {
    check_records(bytes, from, RECORD_SIZE)
}

fn check_records(bytes: &[u8], from: u64, size: usize) -> u64 {
    let one = record(size, 0).len();
    let found = bytes.chunks(one).zip(from..);
    for (found, at) in found {
        assert!(found == record(size, at as u8), "record {at}");
    }
    from + (bytes.len() / one) as u64
}

/// Fetches three times in sequence, which starts read-ahead. Returns the next offset.
fn start_reader(bench: &mut Bench) -> u64 {
    (0..3).fold(0, |from, _| read(bench, from))
}

#[test]
fn a_sequential_reader_is_served_from_read_ahead() {
    let (mut bench, count) = cold();
    let from = start_reader(&mut bench);
    assert!(from > 0 && from < count);
    bench.hold_read_after = Some(0);
    let next = read(&mut bench, from);
    assert!(next > from, "the fetch waited for the disk");
    // A reader that catches up with read-ahead gets its reply when the disk read completes.
    let mut from = next;
    let late = loop {
        let next = read(&mut bench, from);
        if next == from {
            bench.release_read();
            break bench.take_fetched();
        }
        from = next;
    };
    assert!(check(&late, from) > from);
}

#[test]
fn during_an_append_read_ahead_pauses_after_a_slow_read() {
    let (mut bench, count) = cold();
    let from = start_reader(&mut bench);
    bench.stall_journal(true);
    bench.append(LOG, count, &record(RECORD_SIZE, 0));
    bench.turns(1);
    bench.hold_read_after = Some(0);
    assert!(read(&mut bench, from) > from);
    bench.turns(300);
    bench.release_read();
    let size = bench.disk.segment_read_size;
    bench.turns(6);
    assert_eq!(bench.disk.segment_read_size, size, "read-ahead did not pause");
    bench.turns(20);
    assert!(bench.disk.segment_read_size > size);
}

#[test]
fn during_an_append_a_new_reader_gets_small_reads() {
    let (mut bench, count) = cold_with(3_000);
    bench.disk.segment_read_size = 0;
    bench.fetch(LOG, 0);
    let idle_size = bench.disk.segment_read_size;
    let (mut bench, _) = cold_with(3_000);
    bench.stall_journal(true);
    bench.append(LOG, count, &record(3_000, 0));
    bench.turns(1);
    bench.disk.segment_read_size = 0;
    assert!(!bench.fetch(LOG, 0).is_empty());
    assert!(bench.disk.segment_read_size < idle_size / 2, "{}", bench.disk.segment_read_size);
}

#[test]
fn a_sequential_reader_reads_each_byte_once() {
    let (mut bench, count) = cold();
    bench.disk.segment_read_size = 0;
    let mut from = 0;
    while from < count {
        let next = read(&mut bench, from);
        assert!(next > from);
        from = next;
    }
    let size = bench.segment(LOG, 0).len() as u64;
    // Allow for the fetches before read-ahead starts.
    let limit = size + size / 8 + bench.segment(LOG, 1).len() as u64;
    assert!(
        (size..limit).contains(&bench.disk.segment_read_size),
        "{} of {size}",
        bench.disk.segment_read_size
    );
}

#[test]
fn one_reply_combines_several_read_ahead_buffers() {
    // One disk read holds about 40 records of this size.
    const SIZE: usize = 3_000;
    let (mut bench, count) = cold_with(SIZE);
    let (mut from, mut counts) = (0, Vec::new());
    while from < count {
        let next = check_records(&bench.fetch(LOG, from), from, SIZE);
        counts.push(next - from);
        from = next;
    }
    // The last records may still be in the journal, where a reply has only one.
    counts.retain(|count| *count > 1);
    let first = counts[0];
    assert!((1..=45).contains(&first), "{counts:?}");
    let large_count = counts.iter().filter(|count| **count > first * 3 / 2).count();
    assert!(large_count > counts.len() / 2, "{counts:?}");
}

#[test]
fn damage_that_read_ahead_finds_is_repaired_while_cached_records_are_served() {
    for is_unreadable in [false, true] {
        let (mut bench, count) = cold();
        let mut from = start_reader(&mut bench);
        let intact = bench.segment(LOG, 0).clone();
        if is_unreadable {
            let file = File::Segment(GroupId(LOG), 0);
            bench.disk.unreadable = (0..intact.len() / SECTOR_SIZE).map(|at| (file, at)).collect();
        } else {
            bench.segment(LOG, 0).fill(1);
        }
        let next = read(&mut bench, from);
        assert!(next > from, "buffered records should still be served");
        from = next;
        bench.disk.unreadable.clear();
        *bench.segment(LOG, 0) = intact;
        bench.turns(1_000);
        while from < count {
            let next = read(&mut bench, from);
            assert!(next > from, "the retry failed");
            from = next;
        }
        assert_eq!(bench.damage(), (1, 1));
    }
}

#[test]
fn a_reader_waiting_for_a_trimmed_segment_is_refused() {
    let (mut bench, count) = cold();
    let mut from = start_reader(&mut bench);
    bench.hold_read_after = Some(0);
    loop {
        bench.append(LOG, count, &record(10, 0));
        match read(&mut bench, from) {
            next if next == from => break,
            next => from = next,
        }
    }
    bench.turns(300);
    bench.append(LOG, count + 1, &record(10, 0));
    bench.turn();
    bench.release_read();
    from = check(&bench.take_fetched(), from);
    // Read-ahead pauses during this append, so the next fetch has to wait.
    bench.append(LOG, count + 2, &record(10, 0));
    assert_eq!(read(&mut bench, from), from);
    let size = bench.disk.segment_read_size;
    bench.send_trim(LOG, count);
    bench.turns(12);
    assert!(!bench.has_segment(LOG, 0));
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
    assert_eq!(bench.disk.segment_read_size, size, "the trimmed segment was read");
}
