//! Cuts the power of one, two or all three nodes under load, each a real process on its own file
//! system. Everything acknowledged must survive. So must the segment writes of many small logs that
//! share one sync.

use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::shard::SegmentWriteId;
use ringwood_net::disk::{Access, Directory, SegmentWrite};
use ringwood_net::ring::AlignedBuffer;

use crate::cycles::cycle_count;
use crate::file_system::file_systems;
use crate::load::Load;
use crate::processes::{Processes, dice, make_homes};

/// Default number of power-cut cycles. `POWER_CYCLES` overrides it.
const CYCLE_COUNT: usize = 5;

#[test]
fn nothing_acknowledged_is_lost_to_power_cuts() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(file_systems) = file_systems(home.path(), 3) else {
        return;
    };
    let dirs: Vec<_> = (1..=3)
        .map(|number| home.path().join(format!("node-{number}")))
        .collect();
    let endpoints = make_homes(&dirs);
    let mut processes = Processes::start(dirs);
    let load = Load::start(endpoints);
    let mut draw = dice();
    let cycle_count = cycle_count("POWER_CYCLES", CYCLE_COUNT);
    let mut cut_count = 0;
    for cycle in 0..cycle_count {
        load.wait_for_progress();
        std::thread::sleep(Duration::from_millis(u64::from(draw(60))));
        let first = draw(3) as usize;
        let victim_count = [1, 1, 2, 1, 3][cycle % 5];
        let victims: Vec<usize> = (0..victim_count).map(|more| (first + more) % 3).collect();
        for victim in &victims {
            if let Err(why) = file_systems[*victim].cut_power() {
                assert_eq!(cut_count, 0, "{why}");
                crate::skip::skip(format!("cannot shut down a file system: {why}"));
                return;
            }
            cut_count += 1;
        }
        for victim in &victims {
            processes.end(*victim);
            file_systems[*victim].restore_power();
        }
        for victim in victims {
            processes.restart(victim);
        }
    }
    load.wait_for_progress();
    let sum = load.judge();
    println!("{cycle_count} cycles, {cut_count} cuts of power, {sum}");
    assert!(sum.acknowledged_count > 1_000, "the load was real: {sum}");
}

/// One write for each of 200 logs: a sector filled with `byte`, at `position` of the first segment.
fn sectors(position: u64, byte: u8) -> Vec<SegmentWrite> {
    let sector = |group| {
        let mut buffer = AlignedBuffer::zeroed(4096);
        buffer.as_mut_slice().fill(byte);
        SegmentWrite {
            write: SegmentWriteId(0),
            group: GroupId(group),
            number: 0,
            position,
            buffer: buffer.into_bytes(4096),
            file: None,
        }
    };
    (0..200).map(sector).collect()
}

#[test]
fn segment_writes_that_share_one_sync_survive_a_power_cut() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let Some(file_systems) = file_systems(home.path(), 1) else {
        return;
    };
    let home = home.path().join("node-1");
    let cuts = [(0, 1), (4096, 2), (4096, 3)];
    for (cycle, (position, byte)) in cuts.into_iter().enumerate() {
        let directory = Directory::open(&home, Access::Direct).expect("it is there");
        let stored = directory.store_together(sectors(position, byte));
        stored.synced.expect("there is room");
        assert!(stored.writes.iter().all(|write| write.result.is_ok()));
        if let Err(why) = file_systems[0].cut_power() {
            assert_eq!(cycle, 0, "{why}");
            crate::skip::skip(format!("cannot shut down a file system: {why}"));
            return;
        }
        drop((stored.writes, directory));
        file_systems[0].restore_power();
        let directory = Directory::open(&home, Access::Direct).expect("it is there");
        for group in 0..200 {
            let found = std::fs::read(directory.segment_path(GroupId(group), 0));
            let found = found.expect("its name is stored too");
            let mut expected = vec![1; 4096];
            expected.resize(4096 * (1 + usize::from(cycle > 0)), byte);
            assert!(
                found == expected,
                "segment of group {group} in cycle {cycle}"
            );
        }
    }
}
