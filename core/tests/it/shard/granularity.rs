//! Retention follows its limits as closely as the log's granularity asks, and never expires too much.

use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::{Retention, Shape};
use ringwood_core::topology::Granularity;

use crate::support::Cluster;

/// The bytes of a record that `fill` writes, and at most those of its block and its share of the trims.
const RECORD_SIZE: u64 = 4_000;
const STORED_SIZE_MAX: u64 = 4_300;

fn first_offset(cluster: &mut Cluster, group: GroupId) -> u64 {
    let leader = cluster.leader(group);
    cluster.send_fetch(leader, group, 0, 0);
    cluster.fetch_reply().0.first_offset
}

#[test]
fn a_log_keeps_its_size_limit_and_about_one_granule_more() {
    let shape = Shape { segment_size_max: 4 << 20, ..Shape::SMALL };
    for seed in 0..8 {
        let mut cluster = Cluster::seeded(3, shape, seed);
        let group = cluster.create(&[0, 1, 2]);
        // The small limits lie within the headers in memory, and the large ones within segments.
        let limit = (10_000 << (seed % 5)) + cluster.below(10_000) as u64;
        let granule = (16 << 10) + cluster.below(16 << 10) as u64;
        cluster.alter(group, |log, _| {
            log.retention = Some(Retention { bytes: Some(limit), seconds: None });
            log.granularity = Granularity { bytes: Some(granule), millis: None };
        });
        let mut end = 0;
        for _ in 0..4 {
            let count = 1 + cluster.below(80) as u64;
            cluster.fill(group, end..end + count);
            end += count;
            if cluster.below(3) == 0 {
                let leader = cluster.leader(group);
                cluster.restart(leader);
            }
            // A segment of this size is counted as up to a quarter smaller, for its padding.
            let size_max = limit / 3 * 4 + granule;
            let mut first = 0;
            cluster.until("the trim", |it| {
                it.run(100);
                first = first_offset(it, group);
                (end - first) * RECORD_SIZE <= size_max
            });
            let size = (end - first) * STORED_SIZE_MAX;
            assert!(first == 0 || size >= limit, "seed {seed}: {size} of {limit}");
        }
        // Later trims do not push out further records.
        cluster.run(2_100);
        let first = first_offset(&mut cluster, group);
        assert!(first == 0 || (end - first) * STORED_SIZE_MAX >= limit, "seed {seed}");
        for node in 0..3 {
            cluster.assert_holds(node, group, first..end);
        }
    }
}

#[test]
fn records_expire_within_a_granule_of_their_age_in_an_idle_log() {
    // Without the granularity, they would expire up to 10 s late.
    const AGE: u64 = 640;
    const COUNT: u64 = 30;
    let mut cluster = Cluster::new(1);
    let group = cluster.create(&[0]);
    cluster.alter(group, |log, _| {
        log.retention = Some(Retention { bytes: None, seconds: Some(AGE) });
        log.granularity = Granularity { bytes: None, millis: Some(1_000) };
    });
    cluster.leader(group);
    let start = cluster.now;
    for second in 0..AGE + COUNT + 4 {
        cluster.now = start.after(Nanos::from_millis(1_000 * second));
        if second < COUNT {
            cluster.fill(group, second..second + 1);
        }
        cluster.run(20);
        let written_before = |age: u64| second.saturating_sub(age).min(COUNT);
        let allowed = written_before(AGE + 3)..=written_before(AGE - 1);
        let first = first_offset(&mut cluster, group);
        assert!(allowed.contains(&first), "{first} after {second} s");
    }
}
