//! Readers of segments: what comes next is there before they ask, and only if it is right.

use ringwood_core::frame::code::FetchOutcome;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;

use crate::support::wire::record;
use crate::support::{Bench, File};

const LOG: u32 = 1;
/// More than is read at a time.
const RECORD_SIZE: usize = 40_000;

/// A shard that has nothing of its log's segments in memory, and how many records they hold.
fn cold() -> (Bench, u64) {
    cold_with(RECORD_SIZE)
}

fn cold_with(record_size: usize) -> (Bench, u64) {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 1, 0, record_size);
    bench.restart();
    (bench, count)
}

/// Reads one answer's records, each as it was appended; says where the next one begins.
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

/// A reader that has read on a few times.
fn reader(bench: &mut Bench) -> u64 {
    (0..3).fold(0, |from, _| read(bench, from))
}

#[test]
fn what_comes_next_is_there_before_it_is_asked_for() {
    let (mut bench, count) = cold();
    let from = reader(&mut bench);
    assert!(from > 0 && from < count);
    bench.hold_read_after = Some(0);
    let next = read(&mut bench, from);
    assert!(next > from, "the disk answers nothing");
    // What was not read yet comes to whoever has caught up, once the disk answers.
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
fn beside_an_append_the_disk_rests_for_as_long_as_it_reads() {
    let (mut bench, count) = cold();
    let from = reader(&mut bench);
    bench.stall_journal(true);
    bench.append(LOG, count, &record(RECORD_SIZE, 0));
    bench.turns(1);
    bench.hold_read_after = Some(0);
    assert!(read(&mut bench, from) > from);
    bench.turns(6);
    bench.release_read();
    let size = bench.disk.segment_read_size;
    bench.turns(6);
    assert_eq!(bench.disk.segment_read_size, size, "the append goes before");
    bench.turns(20);
    assert!(bench.disk.segment_read_size > size);
}

#[test]
fn beside_an_append_a_reader_who_has_just_come_reads_little() {
    let (mut bench, count) = cold_with(3_000);
    bench.disk.segment_read_size = 0;
    bench.fetch(LOG, 0);
    let size_at_rest = bench.disk.segment_read_size;
    let (mut bench, _) = cold_with(3_000);
    bench.stall_journal(true);
    bench.append(LOG, count, &record(3_000, 0));
    bench.turns(1);
    bench.disk.segment_read_size = 0;
    assert!(!bench.fetch(LOG, 0).is_empty());
    assert!(
        bench.disk.segment_read_size < size_at_rest / 2,
        "{}",
        bench.disk.segment_read_size
    );
}

#[test]
fn who_reads_a_segment_through_reads_each_byte_once() {
    let (mut bench, count) = cold();
    bench.disk.segment_read_size = 0;
    let mut from = 0;
    while from < count {
        let next = read(&mut bench, from);
        assert!(next > from);
        from = next;
    }
    let size = bench.segment(LOG, 0).len() as u64;
    // The first answers were read alone; the second segment has but begun.
    let most = size + size / 8;
    assert!(
        (size..most).contains(&bench.disk.segment_read_size),
        "{} of {size}",
        bench.disk.segment_read_size
    );
}

#[test]
fn an_answer_is_put_together_of_all_that_was_read_ahead() {
    // Some forty of them are read at a time.
    const SIZE: usize = 3_000;
    let (mut bench, count) = cold_with(SIZE);
    let (mut from, mut counts) = (0, Vec::new());
    while from < count {
        let next = check_records(&bench.fetch(LOG, from), from, SIZE);
        counts.push(next - from);
        from = next;
    }
    let first = counts[0];
    assert!((1..=45).contains(&first), "{counts:?}");
    let large_count = counts
        .iter()
        .filter(|count| **count > first * 3 / 2)
        .count();
    assert!(large_count > counts.len() / 2, "{counts:?}");
}

#[test]
fn what_was_read_amiss_is_read_again() {
    for is_unreadable in [false, true] {
        let (mut bench, count) = cold();
        let mut from = reader(&mut bench);
        let sound = bench.segment(LOG, 0).clone();
        if is_unreadable {
            let file = File::Segment(GroupId(LOG), 0);
            bench.disk.unreadable = (0..sound.len() / SECTOR_SIZE)
                .map(|at| (file, at))
                .collect();
        } else {
            bench.segment(LOG, 0).fill(1);
        }
        let next = read(&mut bench, from);
        assert!(next > from, "what was read before is sound");
        from = next;
        bench.disk.unreadable.clear();
        *bench.segment(LOG, 0) = sound;
        while from < count {
            let next = read(&mut bench, from);
            assert!(next > from, "all is right again");
            from = next;
        }
        assert_eq!(bench.damage(), (0, 0));
    }
}

#[test]
fn who_waits_for_a_piece_of_a_file_that_goes_is_told() {
    let (mut bench, count) = cold();
    let mut from = reader(&mut bench);
    bench.hold_read_after = Some(0);
    loop {
        bench.append(LOG, count, &record(10, 0));
        match read(&mut bench, from) {
            next if next == from => break,
            next => from = next,
        }
    }
    bench.release_read();
    from = check(&bench.take_fetched(), from);
    // The disk rests now for as long as that took, beside appends.
    bench.append(LOG, count + 1, &record(10, 0));
    assert_eq!(read(&mut bench, from), from);
    let size = bench.disk.segment_read_size;
    bench.send_trim(LOG, count);
    bench.turns(8);
    assert!(!bench.has_segment(LOG, 0));
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
    assert_eq!(
        bench.disk.segment_read_size, size,
        "nothing is read for that"
    );
}

#[test]
fn what_nobody_wants_any_more_is_forgotten() {
    let (mut bench, _) = cold();
    let from = reader(&mut bench);
    bench.turns(1_100);
    bench.hold_read_after = Some(0);
    assert_eq!(read(&mut bench, from), from, "the disk is asked");
    bench.release_read();
    let late = bench.take_fetched();
    assert!(check(&late, from) > from);
}
