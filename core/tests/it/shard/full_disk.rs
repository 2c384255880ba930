//! A seeded simulation of full disks: first one, then all. Unlike the main simulator's, these disks have
//! a capacity, and the catalog holds records.

use std::ops::Range;
use std::panic::catch_unwind;

use ringwood_core::bugs::{Bug, inject};
use ringwood_core::frame::code::{NotCommittedReason, Outcome};
use ringwood_core::id::GroupId;
use ringwood_core::log::ring::Ring;
use ringwood_core::log::segment::SegmentHeader;
use ringwood_core::shard::{Retention, Shape};
use ringwood_core::topology::CATALOG;

use crate::support::{Cluster, File, Node};

/// The ratio of file size to write size is the same as in production.
const SHAPE: Shape = Shape {
    ring: Ring {
        file_size: 32 * Shape::SMALL.ring.run_size as u64,
        file_count: 4,
        ..Shape::SMALL.ring
    },
    ..Shape::SMALL
};

const JOURNAL_SIZE: usize = 4 * SHAPE.ring.file_size as usize;

/// Turns within which an append must commit, including a leadership transfer.
const WAIT_MAX: usize = 5_000;

struct Run {
    cluster: Cluster,
    /// The catalog and two logs, with their acknowledged and untrimmed records.
    logs: [(GroupId, Range<u64>); 3],
    record_size: usize,
}

impl Run {
    fn new(seed: u64) -> Self {
        let node_count = [3, 1, 3, 2, 3, 5][seed as usize % 6];
        let mut cluster = Cluster::seeded(node_count, SHAPE, seed);
        let nodes: Vec<usize> = (0..node_count).collect();
        let logs = [CATALOG, cluster.create(&nodes), cluster.create(&nodes)];
        let record_size = 8 * (1_500 + cluster.below(4_000));
        Self { cluster, logs: logs.map(|group| (group, 0..0)), record_size }
    }

    /// Retries an append for `wait_max` turns. The error is the last refusal's reason, or 0.
    fn append(&mut self, log: usize, wait_max: usize) -> Result<(), u8> {
        let (group, offsets) = &mut self.logs[log];
        let size = if log == 0 { 512 } else { self.record_size };
        let value = offsets.end.to_le_bytes().repeat(size / 8);
        let (cluster, mut reason) = (&mut self.cluster, 0);
        for turn in 0..wait_max {
            if turn % 20 == 0 {
                let leader = cluster.leader(*group);
                cluster.send_append(leader, *group, (1, offsets.end), &value);
            }
            cluster.run(1);
            match cluster.take_append_reply() {
                Some(reply) if reply.outcome == Outcome::Committed.code() => {
                    assert_eq!(reply.offset, offsets.end);
                    offsets.end += 1;
                    return Ok(());
                }
                Some(reply) => reason = reply.reason,
                None => {}
            }
        }
        Err(reason)
    }

    fn append_to_both(&mut self, size: usize, what: &str) {
        for log in [1, 2].repeat(size / self.record_size / 2) {
            assert_eq!(self.append(log, WAIT_MAX), Ok(()), "{what}");
        }
    }

    fn trim(&mut self, log: usize, before: u64) {
        self.cluster.trim(self.logs[log].0, before);
        self.logs[log].1.start = before;
    }

    fn fill_disk(&mut self, node: usize) {
        let disk = &mut self.cluster.nodes[node].disk;
        disk.capacity = Some(disk.used_size());
    }

    fn leaders(&mut self) -> [usize; 3] {
        self.logs.clone().map(|(group, _)| self.cluster.leader(group))
    }

    /// Watches the leaders for longer than the balancer waits between transfers.
    fn assert_leaders_stay(&mut self) {
        let leaders = self.leaders();
        for _ in 0..600 {
            self.cluster.run(10);
            assert_eq!(self.leaders(), leaders, "leaders keep moving");
        }
    }

    fn outlast_one_disk(&mut self) {
        let node = self.cluster.leader(CATALOG);
        self.fill_disk(node);
        self.append_to_both(2 * JOURNAL_SIZE, "one full disk stops a log");
        self.cluster.run(2_000);
        for _ in 0..600 {
            assert!(!self.leaders().contains(&node), "a full node leads");
            self.cluster.run(10);
        }
    }

    /// With `is_sudden`, the followers fill first, and the leader sends them more than they can
    /// store.
    fn fill_all_disks(&mut self, is_sudden: bool) {
        let node_count = self.cluster.nodes.len();
        let leader = self.cluster.leader(self.logs[1].0);
        for node in (0..node_count).filter(|node| *node != leader || !is_sudden) {
            self.fill_disk(node);
        }
        if !is_sudden {
            self.append_to_both(JOURNAL_SIZE / 16, "the journal has room");
            self.cluster.run(2_000);
        }
        while [1, 2].map(|log| self.append(log, 100).is_ok()) != [false; 2] {}
        if is_sudden {
            // After a restart of its followers, the leader does not know that they are full.
            let followers = (0..node_count).filter(|node| *node != leader);
            followers.for_each(|node| self.cluster.restart(node));
            while self.append(1, 100).is_ok() {}
        }
        self.fill_disk(leader);
    }

    /// Uses the catalog as the control threads do: small entries, and a trim after each snapshot.
    fn use_catalog(&mut self) {
        for number in 1..=300 {
            assert_eq!(self.append(0, WAIT_MAX), Ok(()), "the catalog is stuck");
            if number % 50 == 0 {
                self.trim(0, self.logs[0].1.end - 1);
            }
        }
    }

    fn assert_holds(&mut self, node: usize, log: usize) {
        let (group, offsets) = self.logs[log].clone();
        let is_right = |offset: u64, value: &[u8]| value[..8] == offset.to_le_bytes();
        self.cluster.assert_serves(node, group, offsets, is_right);
    }
}

fn play(seed: u64) {
    let mut run = Run::new(seed);
    let node_count = run.cluster.nodes.len();
    run.append_to_both(2 * JOURNAL_SIZE, "the disks have room");
    if node_count >= 3 && seed % 6 != 4 {
        run.outlast_one_disk();
    }
    run.fill_all_disks(node_count >= 3 && !seed.is_multiple_of(6));

    // A trim frees space on every replica, however far behind it is.
    let group = run.logs[1].0;
    let first_segment =
        |cluster: &Cluster, node: usize| cluster.nodes[node].disk.segments(group).first().copied();
    let before: Vec<_> = (0..node_count).map(|node| first_segment(&run.cluster, node)).collect();
    // A segment that names a shared journal file is longer than a copied one.
    let second_start = |node: &Node| {
        let number = node.disk.segments(group).get(1).copied()?;
        let header = SegmentHeader::check(&node.disk.files[&File::Segment(group, number)]);
        Some(header.expect("a valid header").first_offset.0)
    };
    let start = run.cluster.nodes.iter().filter_map(second_start).fold(20, u64::max);
    run.trim(1, start);
    run.cluster.until("the trim to free space", |it| {
        (0..node_count).all(|node| first_segment(it, node) != before[node])
    });

    while [1, 2].map(|log| run.append(log, WAIT_MAX).is_ok()) != [false; 2] {}
    let disk_full = NotCommittedReason::DiskFull.code();
    assert_eq!(run.append(1, 100), Err(disk_full), "the refusal names the cause");
    run.assert_leaders_stay();
    for node in 0..node_count {
        if run.cluster.below(2) == 0 {
            run.cluster.restart(node);
        }
    }
    run.use_catalog();

    run.cluster.delete(run.logs[2].0);
    run.cluster.settle();
    // A leader that was elected on a full disk needs no append to commit in its term.
    run.trim(1, start + 1);
    for _ in 0..20 {
        assert_eq!(run.append(1, WAIT_MAX), Ok(()), "a deletion frees no space");
    }
    (0..node_count).for_each(|node| run.cluster.nodes[node].disk.capacity = None);
    for node in 0..node_count {
        run.assert_holds(node, 0);
        run.assert_holds(node, 1);
    }
}

/// `FULL_DISK_SEEDS=600` runs more seeds.
#[test]
fn full_disks_stop_neither_the_catalog_nor_trims_and_deletions() {
    let count = std::env::var("FULL_DISK_SEEDS").map_or(6, |it| it.parse().expect("a number"));
    let failed: Vec<u64> =
        (0..count).filter(|seed| catch_unwind(|| play(*seed)).is_err()).collect();
    assert_eq!(failed, [0; 0], "these seeds failed");
}

#[test]
fn each_full_disk_bug_is_caught() {
    for (bug, first_seed, symptom) in [
        (Bug::FullNodeKeepsLeading, 0, "one full disk stops a log"),
        (Bug::CatalogWithoutReserve, 1, "the catalog is stuck"),
        (Bug::FullFollowerMissesTrim, 0, "the trim to free space"),
        (Bug::UnstorableRecordsBlockTrim, 4, "waiting for the trim:"),
        (Bug::NoOpNotRetried, 1, "waiting for the trim:"),
    ] {
        inject(Some(bug));
        let shows = |seed| {
            let panic = catch_unwind(|| play(seed)).err();
            let text = panic.and_then(|it| it.downcast::<String>().ok());
            text.is_some_and(|text| text.contains(symptom))
        };
        let is_caught = (first_seed..60).step_by(6).any(shows);
        inject(None);
        assert!(is_caught, "{bug:?} goes unnoticed");
    }
}

#[test]
fn retention_by_size_frees_a_journal_when_no_segment_can_be_written() {
    const KEPT_SIZE: usize = 100_000;
    let mut run = Run::new(1);
    let group = run.logs[1].0;
    run.fill_disk(0);
    while run.append(1, 100).is_ok() {}
    run.cluster.alter(group, |log, _| {
        log.retention = Some(Retention { bytes: Some(KEPT_SIZE as u64), seconds: None })
    });
    // Several rounds of retention, of which only the first may trim.
    run.cluster.run(5_000);
    run.cluster.send_fetch(0, group, 0, 0);
    let kept_count = run.logs[1].1.end - run.cluster.fetch_reply().0.first_offset;
    assert_eq!(kept_count as usize, KEPT_SIZE.div_ceil(run.record_size));
    assert_eq!(run.append(1, 100), Ok(()));
}
