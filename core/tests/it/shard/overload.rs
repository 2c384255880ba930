//! Producers that outrun the segment writes are slowed, but never stopped, and quiet logs are not slowed.

use ringwood_core::client::Options;
use ringwood_core::frame::code::Outcome;
use ringwood_core::id::GroupId;
use ringwood_core::id::Nanos;
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::observe::Cause;
use ringwood_core::shard::{Input, Shape};

use crate::support::remote::Remote;
use crate::support::wire::record;
use crate::support::{Cluster, DiskSpeed};

/// A sixteenth of a node's sizes.
const SHAPE: Shape = Shape {
    ring: Ring { file_size: 4 << 20, file_count: 4, run_size: 128 << 10 },
    arena_size: 512 << 10,
    arena_count: 16,
    segment_write_size: 128 << 10,
    segment_size_max: 4 << 20,
    segment_read_size: 256 << 10,
    ..Shape::SMALL
};
const LOG_COUNT: usize = 48;
const QUIET_INTERVAL: u32 = 30;
const RECORD_SIZE: usize = 3_000;
/// Speeds of segment writes in bytes per millisecond, below and above that of the journal.
const SLOW: usize = 3_000;
const FAST: usize = 60_000;

/// Keeps one append in flight, and sends it again after a refusal.
#[derive(Default)]
struct Producer {
    group: u32,
    size: usize,
    node: usize,
    /// Milliseconds between an acknowledgement and the next append.
    interval: u32,
    sequence: u64,
    request: Option<u64>,
    /// Milliseconds until its next attempt, since its last acknowledgement, and the most of the latter.
    pause: u32,
    wait: u64,
    longest_wait: u64,
}

/// The first producer is quiet.
struct Load {
    cluster: Cluster,
    producers: Vec<Producer>,
}

impl Load {
    fn new(speeds: [usize; 3], leader: Option<usize>) -> Self {
        let mut cluster = Cluster::seeded(3, SHAPE, 1);
        let producers = Vec::from_iter((0..LOG_COUNT).map(|at| Producer {
            group: cluster.create(&[0, 1, 2]).0,
            size: if at == 0 { 20 } else { RECORD_SIZE },
            interval: if at == 0 { QUIET_INTERVAL } else { 0 },
            ..Producer::default()
        }));
        cluster.publish(|it| {
            for (at, node) in it.nodes.values_mut().enumerate() {
                std::sync::Arc::make_mut(node).avoids_leading = leader.is_some_and(|it| it != at);
            }
        });
        for (node, speed) in cluster.nodes.iter_mut().zip(speeds) {
            node.speed = Some(DiskSpeed::new(speed));
            // Shared journal files need no segment writes.
            node.setup.shared_percent_min = None;
            node.step(Input::CannotShare);
        }
        cluster.run(2_000);
        Self { cluster, producers }
    }

    /// Returns the bytes per millisecond in each quarter of a second.
    fn run(&mut self, seconds: usize) -> Vec<usize> {
        self.producers.iter_mut().for_each(|it| it.longest_wait = 0);
        let quarter = |_| (0..250).map(|_| self.turn()).sum::<usize>() / 250;
        (0..4 * seconds).map(quarter).collect()
    }

    fn turn(&mut self) -> usize {
        let mut size = 0;
        self.cluster.run(1);
        for it in &mut self.producers {
            let node = &mut self.cluster.nodes[it.node];
            (it.wait, it.pause) = (it.wait + 1, it.pause.saturating_sub(1));
            it.longest_wait = it.longest_wait.max(it.wait);
            if it.request.is_none() && it.pause == 0 {
                it.request = Some(node.send_append(
                    it.group,
                    (1, 1),
                    it.sequence,
                    &record(it.size, it.sequence as u8),
                ));
            } else if let Some(reply) = it.request.and_then(|it| node.client.appends.remove(&it)) {
                (it.request, it.pause) = (None, it.interval.max(reply.retry_after_us / 1000));
                it.node = (reply.leader as usize).checked_sub(1).unwrap_or(it.node);
                if reply.outcome == Outcome::Committed.code() {
                    assert_eq!(reply.offset, it.sequence);
                    (it.sequence, it.wait, size) = (it.sequence + 1, 0, size + it.size);
                }
            }
        }
        size
    }

    /// The milliseconds in which a node has slowed its producers.
    fn slowed(&mut self, node: usize, cause: Cause) -> u64 {
        self.cluster.nodes[node].observe().backpressure.of(cause).1.0 / 1_000_000
    }
}

fn assert_steady(rates: &[usize], speed: usize) {
    let mean = rates.iter().sum::<usize>() / rates.len();
    assert!(mean > speed * 2 / 3 && rates.iter().all(|it| *it > speed / 4), "{rates:?}");
}

#[test]
fn busy_logs_follow_the_segment_writes_and_a_quiet_one_does_not_wait() {
    let mut it = Load::new([SLOW; 3], None);
    assert_steady(&it.run(2), SLOW);
    let before = [0, 1].map(|at| it.producers[at].sequence);
    assert_steady(&it.run(3), SLOW);
    let [quiet, busy] = [0, 1].map(|at| 3_000 / (it.producers[at].sequence - before[at]));
    assert!(4 * (quiet - u64::from(QUIET_INTERVAL)) < busy, "{quiet} and {busy} ms per append");
    for node in 0..3 {
        assert!(it.cluster.nodes[node].disk.journal_read_count < 100);
        assert_eq!(it.slowed(node, Cause::JournalFull), 0);
    }
}

#[test]
fn a_follower_slows_the_leader_if_the_majority_needs_it() {
    for third in [SLOW, FAST] {
        let mut it = Load::new([FAST, SLOW, third], Some(0));
        if third == FAST {
            it.cluster.crash(2);
        }
        assert_steady(&it.run(3), SLOW);
        assert!(it.slowed(0, Cause::FollowerSegments) > 2_000);
    }
}

#[test]
fn a_slow_minority_hands_its_logs_over_and_slows_nobody() {
    let mut it = Load::new([FAST, FAST, SLOW / 4], None);
    it.run(3);
    assert_steady(&it.run(1), 4 * SLOW);
    assert!(it.producers.iter().all(|it| it.node != 2 && it.longest_wait < 100));
}

#[test]
fn large_windows_do_not_fill_the_journal() {
    let mut it = Load::new([SLOW; 3], None);
    it.run(1);
    it.producers[1..].iter_mut().for_each(|it| it.size = 60_000);
    let rates = it.run(4);
    assert!(!rates.contains(&0), "{rates:?}");
    assert!((0..3).all(|node| it.slowed(node, Cause::JournalFull) == 0));
}

#[test]
fn after_a_restart_the_journal_is_read_in_chunks() {
    let mut it = Load::new([SLOW; 3], Some(0));
    it.producers.iter_mut().for_each(|it| it.size = 400);
    it.run(1);
    let block_count: u64 = it.producers.iter().map(|it| it.sequence).sum();
    it.cluster.restart(1);
    it.cluster.crash(2);
    let rates = it.run(4);
    let read_count = it.cluster.nodes[1].disk.journal_read_count;
    assert!(
        (1..block_count / 10).contains(&read_count),
        "{read_count} reads of {block_count} blocks"
    );
    assert!(!rates.contains(&0), "{rates:?}");
    let Producer { group, sequence, .. } = it.producers[1];
    it.cluster.assert_serves(1, GroupId(group), 0..sequence, |at, value| value == [at as u8; 400]);
}

#[test]
fn a_quiet_log_goes_on_when_the_majority_comes_to_need_a_lagging_follower() {
    let mut it = Load::new([FAST, FAST, SLOW], Some(0));
    it.run(2);
    it.cluster.crash(1);
    it.run(1);
    assert!(it.producers[0].longest_wait < 300, "{} ms", it.producers[0].longest_wait);
}

#[test]
fn delayed_appends_are_acknowledged_when_their_log_is_deleted() {
    let mut it = Load::new([SLOW; 3], Some(0));
    it.run(1);
    let before = it.cluster.nodes[0].observe().counters;
    assert!(before.appended_records > before.appends_committed + 30);
    it.producers.iter().for_each(|log| it.cluster.delete(GroupId(log.group)));
    it.cluster.run(500);
    let after = it.cluster.nodes[0].observe().counters;
    assert!(after.appends_committed > before.appends_committed + 30);
}

#[test]
fn the_fragments_of_large_records_are_slowed_too() {
    let mut it = Load::new([SLOW; 3], Some(0));
    let groups = Vec::from_iter(it.producers.drain(..).take(20).map(|it| GroupId(it.group)));
    for group in &groups {
        it.cluster.alter(*group, |log, _| log.record_size_max = Some(4 << 20));
    }
    it.cluster.run(100);
    let mut remote = Remote::new(100, Nanos::from_millis(20_000));
    for (group, id) in groups.iter().zip(0..) {
        remote.submit(
            it.cluster.now,
            *group,
            id,
            super::large::records(id, 600_000),
            Options::default(),
        );
    }
    it.cluster.until("the results", |cluster| {
        remote.turn(cluster);
        remote.results.len() == groups.len()
    });
    assert!(remote.results.values().all(|it| *it == Ok(0)), "{:?}", remote.results);
    assert!(it.slowed(0, Cause::OwnSegments) + it.slowed(0, Cause::FollowerSegments) > 1_000);
    assert_eq!(it.slowed(0, Cause::JournalFull), 0);
}
