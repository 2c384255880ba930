//! Cuts the power of one, two or all three nodes under load, each a real process on its own file
//! system. Everything acknowledged must survive. So must the segment writes of many small logs that
//! share one sync.

use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::shard::SegmentWriteId;
use ringwood_net::disk::{Access, Directory, SegmentWrite};
use ringwood_net::ring::AlignedBuffer;
use ringwood_testing::file_system::file_systems;
use ringwood_testing::{setting, skip, tempdir};

use crate::killed::loaded_nodes;
use crate::processes::random_below;

/// Default number of power-cut cycles. `POWER_CYCLES` overrides it.
const CYCLE_COUNT: usize = 5;

#[test]
fn nothing_acknowledged_is_lost_to_power_cuts() {
    let home = tempdir();
    let Some(file_systems) = file_systems(home.path(), 3) else {
        return;
    };
    let (mut processes, load) = loaded_nodes(home.path());
    let mut draw = random_below();
    let cycle_count = setting("POWER_CYCLES", CYCLE_COUNT);
    let mut cut_count = 0;
    for cycle in 0..cycle_count {
        load.wait_for_progress();
        std::thread::sleep(Duration::from_millis(u64::from(draw(60))));
        let first = draw(3) as usize;
        let victim_count = [1, 1, 2, 1, 3][cycle % 5];
        let victims: Vec<usize> = (0..victim_count).map(|more| (first + more) % 3).collect();
        for victim in &victims {
            if let Err(cause) = file_systems[*victim].cut_power() {
                assert_eq!(cut_count, 0, "{cause}");
                return skip(format!("needs to shut down a file system: {cause}"));
            }
            cut_count += 1;
        }
        for victim in &victims {
            processes.kill_if_running(*victim);
            file_systems[*victim].restore_power();
        }
        for victim in victims {
            processes.restart(victim);
        }
    }
    load.wait_for_progress();
    println!("{cycle_count} cycles, {cut_count} power cuts, {}", load.check());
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
    let home = tempdir();
    let Some(file_systems) = file_systems(home.path(), 1) else {
        return;
    };
    let home = home.path().join("node-1");
    let cuts = [(0, 1), (4096, 2), (4096, 3)];
    for (cycle, (position, byte)) in cuts.into_iter().enumerate() {
        let directory = Directory::open(&home, Access::Direct).unwrap();
        let stored = directory.store_together(sectors(position, byte));
        stored.synced.unwrap();
        assert!(stored.writes.iter().all(|write| write.result.is_ok()));
        if let Err(cause) = file_systems[0].cut_power() {
            assert_eq!(cycle, 0, "{cause}");
            return skip(format!("needs to shut down a file system: {cause}"));
        }
        drop((stored.writes, directory));
        file_systems[0].restore_power();
        let directory = Directory::open(&home, Access::Direct).unwrap();
        for group in 0..200 {
            let found = std::fs::read(directory.segment_path(GroupId(group), 0));
            let found = found.expect("the directory entry is durable");
            let mut expected = vec![1; 4096];
            expected.resize(4096 * (1 + usize::from(cycle > 0)), byte);
            assert!(found == expected, "segment of group {group} in cycle {cycle}");
        }
    }
}
