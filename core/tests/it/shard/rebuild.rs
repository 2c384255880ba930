//! Segments that become corrupt while the node runs. It builds a new file from the valid blocks and
//! from a peer's copies, and then replaces the old file.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome, Outcome};
use ringwood_core::frame::peer::BlockRequest;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::shard::Input;
use ringwood_core::shard::{Effect, Shortage};

use crate::support::block::{header_of, positions};
use crate::support::peer::BULK;
use crate::support::wire::record;
use crate::support::{Bench, File};

pub(super) const LOG: u32 = 1;
pub(super) const RECORD_SIZE: usize = 30_000;

/// Returns a leader with a sealed segment 0, an active segment 1 and an empty cache, and its number
/// of records.
pub(super) fn cold() -> (Bench, u64) {
    let mut bench = Bench::new();
    let (mut count, mut more) = (0, 16);
    while more > 0 {
        more -= u64::from(bench.has_segment(LOG, 1));
        count += u64::from(bench.commits(LOG, count, &record(RECORD_SIZE, count as u8)));
    }
    bench.restart();
    (bench, count)
}

/// Reads until offset `count` or a refusal, and returns the offset reached.
pub(super) fn read_on(bench: &mut Bench, from: u64, count: u64) -> u64 {
    bench.read(LOG, from..count, |at| record(RECORD_SIZE, at as u8))
}

/// Reads the whole log, and retries when a fetch reports damage.
pub(super) fn read_all(bench: &mut Bench, count: u64) {
    let mut at = 0;
    for _ in 0..40 {
        at = read_on(bench, at, count);
        if at == count {
            return;
        }
        assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
        bench.turns(100);
    }
    panic!("{at} of {count} records were read");
}

/// Damages a file, given the positions of its blocks.
type Damage = fn(&mut Vec<u8>, &[usize]);

const DAMAGES: [(&str, Damage); 9] = [
    ("a bit of a payload", |file, positions| file[positions[2] + 500] ^= 4),
    ("a bit of a block's header", |file, positions| file[positions[3] + 17] ^= 1),
    ("a bit of a size", |file, positions| file[positions[1] + 1] ^= 0x40),
    ("a sector of zeros", |file, positions| {
        let at = positions[4] / SECTOR_SIZE * SECTOR_SIZE;
        file[at..at + SECTOR_SIZE].fill(0);
    }),
    ("garbage over several blocks", |file, positions| {
        for (at, byte) in file[positions[2]..positions[6] + 77].iter_mut().enumerate() {
            *byte = (at * 31 % 251) as u8;
        }
    }),
    ("two separate blocks", |file, positions| {
        file[positions[1] + 90] ^= 1;
        file[positions[5] + 90] ^= 1;
    }),
    ("a misdirected write", |file, positions| {
        let (from, to) = (positions[6], positions[2]);
        let size = (positions[7] - from).min(positions[3] - to);
        file.copy_within(from..from + size, to);
    }),
    ("truncation", |file, positions| {
        file.truncate(positions[positions.len() / 2] / SECTOR_SIZE * SECTOR_SIZE);
    }),
    ("zeros after the first sector", |file, _| file[SECTOR_SIZE..].fill(0)),
];

#[test]
fn a_corrupt_segment_is_rebuilt_with_blocks_from_a_peer() {
    for (name, corrupt) in DAMAGES {
        for number in [0, 1] {
            let (mut bench, count) = cold();
            let file = bench.segment(LOG, number);
            let size = file.len();
            let intact = positions(file);
            corrupt(file, &intact);
            read_all(&mut bench, count);
            let file = bench.segment(LOG, number);
            assert_eq!(file.len(), size, "{name}: the next segment records this size");
            assert_eq!(positions(file).len(), intact.len(), "{name}: blocks are missing");
            assert_eq!(bench.alarms(), [""; 0], "{name}");
            assert_eq!(bench.notices.len(), 2, "{name}: {:?}", bench.notices);
            assert!(bench.notices[1].contains("was rebuilt with"), "{name}");
            let request_count = bench.peers.block_requests.len();
            bench.restart();
            assert_eq!(read_on(&mut bench, 0, count), count, "{name}: after a restart");
            assert_eq!(
                bench.peers.block_requests.len(),
                request_count,
                "{name}: the repair was repeated"
            );
            // The active segment can still grow.
            let sequence = bench.fill_to_segment(LOG, 2, count, RECORD_SIZE);
            read_all(&mut bench, sequence);
        }
    }
}

#[test]
fn a_deleted_segment_is_rebuilt_from_a_peer() {
    let (mut bench, count) = cold();
    bench.delete_segment(LOG, 0);
    read_all(&mut bench, count);
    bench.restart();
    assert_eq!(read_on(&mut bench, 0, count), count);
}

#[test]
fn a_full_disk_postpones_a_rebuild() {
    let (mut bench, count) = cold();
    let intact = positions(bench.segment(LOG, 0));
    bench.segment(LOG, 0)[intact[3] + 100] ^= 1;
    bench.disk.shortage = Some(Shortage::Space);
    let read = read_on(&mut bench, 0, count);
    assert!(read < count);
    bench.turns(60_000);
    assert_eq!(read_on(&mut bench, read, count), read, "the rebuild should have failed");
    let alarms = bench.alarms();
    assert!(alarms[0].ends_with("cannot be rebuilt: the disk is full"));
    // The attempts are at 0, 5, 15 and 35 s. Each deletes its partial file.
    assert_eq!((bench.disk.rebuild_count, bench.disk.replacement.len()), (4, 0));
    bench.disk.shortage = None;
    bench.turns(40_000);
    assert_eq!(read_on(&mut bench, 0, count), count);
    assert_eq!((bench.disk.rebuild_count, bench.disk.replacement.len()), (5, 0));
}

#[test]
fn a_rebuild_writes_nothing_until_it_has_all_blocks() {
    let (mut bench, count) = cold();
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    let intact = positions(bench.segment(LOG, 0));
    bench.segment(LOG, 0)[intact[3] + 100] ^= 1;
    assert!(read_on(&mut bench, 0, count) < count);
    let before = bench.disk.segment_read_size;
    bench.turns(60_000);
    assert_eq!((bench.disk.rebuild_count, bench.peers.block_requests.len()), (0, 4));
    let size = bench.segment(LOG, 0).len() as u64;
    assert!(
        bench.disk.segment_read_size - before <= 4 * size,
        "each attempt should read the segment once"
    );
    // A scrub triggers the next attempt at once.
    bench.peers.block_outcome = None;
    bench.start_scrub();
    bench.turns(100);
    assert_eq!(read_on(&mut bench, 0, count), count);
    assert_eq!(bench.alarms(), [""; 0]);
}

#[test]
fn a_trim_cancels_the_rebuild_of_a_deleted_segment() {
    let (mut bench, count) = cold();
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    let intact = positions(bench.segment(LOG, 0));
    bench.segment(LOG, 0)[intact[3] + 100] ^= 1;
    let read = read_on(&mut bench, 0, count);
    assert!(read < count);
    bench.send_trim(LOG, count);
    bench.turns(10_000);
    assert!(!bench.has_segment(LOG, 0));
    assert_eq!(bench.alarms(), [""; 0]);
    assert_eq!(bench.disk.rebuild_count, 0);
    assert_eq!(bench.damage(), (1, 1), "trimmed damage counts as repaired");
}

#[test]
fn a_block_lost_on_all_replicas_is_reported_and_the_rest_is_readable() {
    let (mut bench, count) = cold();
    bench.peers.block_outcome = Some(BlockOutcome::Lost);
    let intact = positions(bench.segment(LOG, 0));
    bench.segment(LOG, 0)[intact[3] + 100] ^= 1;
    let read = read_on(&mut bench, 0, count);
    assert!(read < count);
    bench.turns(100);
    let alarms = bench.alarms();
    assert_eq!(alarms.len(), 1, "{alarms:?}");
    assert!(alarms[0].contains("are lost in segment 0, damaged at byte "));
    let behind = format!("; readable records resume at offset {}; ", read + 1);
    assert!(alarms[0].contains(&behind), "{alarms:?}");
    assert!(alarms[0].contains("; node-2 has lost it too"));
    assert_eq!(read_on(&mut bench, 0, count), read, "the lost block was skipped");
    assert_eq!(read_on(&mut bench, read + 1, count), count, "later records should be readable");
    bench.peers.block_outcome = None;
    bench.turns(6_000);
    assert_eq!(read_on(&mut bench, 0, count), count);
    assert_eq!(bench.alarms(), [""; 0]);
}

#[test]
fn valid_blocks_after_a_short_read_are_not_requested_from_peers() {
    let (mut bench, count) = cold();
    let intact = positions(bench.segment(LOG, 0));
    let file = File::Segment(GroupId(LOG), 0);
    bench.disk.short_read_at = Some((file, intact[1].next_multiple_of(SECTOR_SIZE)));
    assert!(read_on(&mut bench, 0, count) < count);
    bench.turns(100);
    let notices = bench.notices.iter();
    let mut fetched = notices.filter_map(|notice| {
        let (_, fetched) = notice.split_once("was rebuilt with ")?;
        fetched.split_once(' ')?.0.parse::<usize>().ok()
    });
    let fetched = fetched.next().expect("the segment was rebuilt");
    assert!(fetched < intact.len() / 2, "{fetched} of {}", intact.len());
}

#[test]
fn a_late_read_of_a_replaced_file_does_not_affect_reads_of_the_new_one() {
    // The first read of a sealed segment is of its footer, the next of its blocks.
    for (reads, number) in [(0, 0), (1, 0), (2, 0), (0, 1)] {
        let (mut bench, count) = cold();
        let first_of_last = count - 12;
        let from = if number == 0 { 60 } else { first_of_last };
        let file = bench.segment(LOG, number);
        let at = file.len() - 3 * SECTOR_SIZE;
        let near = positions(file);
        let at = near.iter().rfind(|suffix| **suffix < at).expect("a block") + 200;
        let damaged = header_of(&file[at - 200..]);
        file[at] ^= 2;
        bench.hold_read_after = Some(reads);
        let early = bench.fetch(LOG, from);
        assert!(early.is_empty(), "the fetch should wait for the disk");
        // Meanwhile a peer's request finds the damage. Another fetch might share the held read.
        let request = BlockRequest {
            first: damaged.index.0,
            last: damaged.index.0,
            group: LOG,
            sum: damaged.sum,
            ..BlockRequest::default()
        };
        bench.send(BULK, &request, &[]);
        bench.turns(300);
        assert_eq!(bench.disk.rebuild_count, 1, "read {reads} of segment {number}");
        bench.release_read();
        bench.turn();
        for from in (0..count).rev() {
            assert!(read_on(&mut bench, from, from + 1) > from, "from {from}");
        }
        assert_eq!(read_on(&mut bench, 0, count), count);
        assert_eq!(bench.damage(), (1, 1), "read {reads} of segment {number}");
        assert_eq!(bench.disk.rebuild_count, 1);
    }
}

#[test]
fn a_late_scrub_read_of_a_replaced_file_reports_no_new_damage() {
    for reads in [0, 1, 2, 20] {
        let (mut bench, count) = cold();
        let intact = positions(bench.segment(LOG, 0));
        bench.segment(LOG, 0)[intact[intact.len() - 2] + 100] ^= 1;
        bench.hold_read_after = Some(reads);
        let passes = bench.start_scrub();
        bench.turns(200);
        for from in (0..count).rev() {
            read_on(&mut bench, from, from + 1);
        }
        bench.turns(1_000);
        assert_eq!(bench.disk.rebuild_count, 1);
        bench.release_read();
        bench.turns(20_000);
        assert_eq!(bench.damage(), (1, 1), "{reads}");
        assert!(bench.client.status.scrub_passes > passes);
        assert_eq!(read_on(&mut bench, 0, count), count);
    }
}

/// Appends until segment 1 has grown, and stalls the journal before the checkpoint that covers the
/// new blocks. Returns the number of acknowledged records.
fn grow_without_checkpoint(bench: &mut Bench, count: u64) -> u64 {
    let mut count = count;
    bench.step(Input::CannotShare);
    let mut has_grown = false;
    bench.delay(move |operation| {
        has_grown |= matches!(operation, Effect::SegmentWrite { .. });
        has_grown && matches!(operation, Effect::Store(_))
    });
    while bench.pending.is_empty() {
        let request = bench.append(LOG, count, &record(RECORD_SIZE, count as u8));
        bench.turns(4);
        let outcome = bench.client.appends.get(&request).map(|reply| reply.outcome);
        count += u64::from(outcome == Some(Outcome::Committed.code()));
    }
    count
}

#[test]
fn a_rebuild_waits_for_the_segments_checkpoint() {
    let (mut bench, count) = cold();
    let count = grow_without_checkpoint(&mut bench, count);
    let positions = positions(bench.segment(LOG, 1));
    bench.segment(LOG, 1)[positions[1] + 100] ^= 1;
    let read = read_on(&mut bench, 0, count);
    assert!(read < count);
    bench.turns(20);
    assert_eq!(
        bench.disk.rebuild_count, 0,
        "after a crash, the checkpoint would not match the new file"
    );
    // Let the checkpoint become durable.

    bench.stall_journal(false);
    bench.turns(300);
    assert_eq!((bench.disk.rebuild_count, bench.damage()), (1, (1, 1)));
    read_all(&mut bench, count);
}

#[test]
fn a_crash_before_the_checkpoint_leaves_the_old_segment_in_place() {
    let (mut bench, count) = cold();
    let mut count = grow_without_checkpoint(&mut bench, count);
    let positions = positions(bench.segment(LOG, 1));
    bench.segment(LOG, 1)[positions[1] + 100] ^= 1;
    read_on(&mut bench, 0, count);
    bench.turns(20);
    bench.restart();
    count = bench.fill_to_segment(LOG, 2, count, RECORD_SIZE);
    read_all(&mut bench, count);
    bench.start_scrub();
    bench.turns(20_000);
    let found = bench.notices.iter().filter(|text| text.contains("is damaged"));
    let suffix = format!("segment 1 is damaged at byte {}", positions[1]);
    assert_eq!(found.clone().count(), 2, "expected one report before the crash and one after");
    assert!(found.clone().all(|text| text.ends_with(&suffix)), "{suffix}");
    assert_eq!(bench.damage(), (1, 1));
}
