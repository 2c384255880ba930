//! A scrub finds and repairs damage in data that no client reads.

use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::shard::{FileReport, Input};

use super::journal_fixture::corrupt;
use super::rebuild::{LOG, RECORD_SIZE, cold, read_on};
use crate::support::block::positions;
use crate::support::{Bench, SHAPE};

/// Selects the byte to corrupt, given a segment's bytes and the positions of its blocks.
type Hit = fn(&[u8], &[usize]) -> usize;

#[test]
fn damage_in_any_part_of_a_segment_is_found_and_repaired() {
    let hits: [(u32, Hit); 6] = [
        (0, |_, _| 50),
        (0, |_, positions| positions[0] + 70),
        (0, |_, positions| positions[positions.len() - 1] + 20_000),
        (0, |file, _| file.len() - 2 * SECTOR_SIZE + 40),
        (0, |file, _| file.len() - SECTOR_SIZE + 40),
        (1, |_, positions| positions[3] + 900),
    ];
    for (number, hit) in hits {
        let (mut bench, count) = cold();
        let file = bench.segment(LOG, number);
        let whole = file.clone();
        let at = hit(file, &positions(file));
        file[at] ^= 0x10;
        bench.scrub();
        bench.turns(1_000);
        assert_eq!(bench.damage(), (1, 1), "byte {at} of segment {number}");
        let file = bench.segment(LOG, number);
        assert_eq!(file.len(), whole.len());
        assert_eq!(positions(file).len(), positions(&whole).len());
        let request_count = bench.peers.block_requests.len();
        bench.scrub();
        assert_eq!(bench.damage(), (1, 1), "the second scrub found damage");
        assert_eq!(read_on(&mut bench, 0, count), count);
        assert_eq!(bench.peers.block_requests.len(), request_count);
    }
}

#[test]
fn an_intact_disk_is_read_once_and_not_changed() {
    let (mut bench, _) = cold();
    let before = bench.disk.segment_read_size;
    bench.scrub();
    let size: usize = [0, 1].map(|number| bench.segment(LOG, number).len()).iter().sum();
    let read = bench.disk.segment_read_size - before;
    let limit = size as u64 * 3 / 2;
    assert!((size as u64..limit).contains(&read), "{read} bytes of {size}");
    assert_eq!(bench.damage(), (0, 0));
    assert_eq!((bench.peers.block_requests.len(), bench.notices.len()), (0, 0));
}

#[test]
fn the_journal_is_scrubbed_too() {
    let mut bench = super::journal_repair::cold();
    assert_eq!(corrupt(&mut bench, 4), 1);
    bench.scrub();
    bench.turns(100);
    assert_eq!(bench.damage(), (1, 1));
    bench.scrub();
    assert_eq!(bench.damage(), (1, 1), "the repaired copy is damaged");
}

#[test]
fn unrepairable_damage_is_counted_once() {
    let (mut bench, _) = cold();
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    let at = positions(bench.segment(LOG, 0))[2] + 99;
    bench.segment(LOG, 0)[at] ^= 1;
    for _ in 0..3 {
        bench.scrub();
    }
    assert_eq!(bench.damage(), (1, 0));
    assert_eq!(bench.alarms().len(), 1);
}

#[test]
fn damage_that_a_reader_finds_starts_a_scrub() {
    let mut bench = Bench::alone(2, SHAPE);
    bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    bench.restart();
    let at = positions(bench.segment(LOG, 0))[0] + 99;
    bench.segment(LOG, 0)[at] ^= 1;
    // No fetch reads a head.
    bench.segment(LOG, 1)[SECTOR_SIZE + 20] ^= 1;
    read_on(&mut bench, 0, 1);
    bench.turns(3_000);
    assert_eq!(bench.damage().0, 2);
}

#[test]
fn an_open_segment_without_a_name_is_rebuilt_from_itself_or_stays_damaged() {
    // The segment, and the damage that is found and repaired. No checkpoint covers the second, and the third belongs to
    // no replica.
    for (group, number, damage) in [(LOG, 0, (1, 1)), (LOG, 9, (1, 0)), (99, 0, (0, 0))] {
        let (mut bench, count) = cold();
        bench.step(Input::OffersFileChecks);
        bench.turns(2);
        assert!(bench.is_checking_files);
        let detached_segments = vec![((GroupId(group), number), "name".to_owned())];
        let report = FileReport { detached_segments, ..FileReport::default() };
        bench.step(Input::FilesChecked(Some(report)));
        bench.turns(3_000);
        assert_eq!(bench.damage(), damage, "segment {number} of {group}");
        assert!(bench.peers.block_requests.is_empty());
        assert_eq!(read_on(&mut bench, 0, count), count);
    }
}
