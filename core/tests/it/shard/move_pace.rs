//! Moves yield to appends and obey the operator's limit, but end under any load.

use ringwood_core::frame::code::Outcome;
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::Effect;

use crate::support::{Cluster, ids};

const RECORD_SIZE: usize = 16 << 10;

/// A log on all nodes but the last. Disk operations complete at once.
struct Move {
    cluster: Cluster,
    group: GroupId,
    /// The number of committed appends.
    sequence: u64,
    is_appending: bool,
}

impl Move {
    fn new(node_count: usize, log_size: usize) -> Self {
        let mut cluster = Cluster::new(node_count);
        cluster.nodes.iter_mut().for_each(|it| it.delay(|_| false));
        let group = cluster.create(&Vec::from_iter(0..node_count - 1));
        let mut it = Self { cluster, group, sequence: 0, is_appending: false };
        it.cluster.settle();
        while it.is_appending || it.sequence < (log_size / RECORD_SIZE) as u64 {
            let is_full =
                it.sequence + u64::from(it.is_appending) >= (log_size / RECORD_SIZE) as u64;
            it.turn(if is_full { 0 } else { RECORD_SIZE });
        }
        // A referral needs a divergence check of the whole log.
        it.cluster.run(2_000);
        it
    }

    /// Runs a turn, and keeps one append of `size` bytes in flight unless that is 0.
    fn turn(&mut self, size: usize) {
        if let Some(reply) = self.cluster.take_append_reply() {
            self.sequence += u64::from(reply.outcome == Outcome::Committed.code());
            self.is_appending = false;
        }
        if size > 0 && !std::mem::replace(&mut self.is_appending, true) {
            let leader = self.cluster.leader(self.group);
            self.cluster.send_append(leader, self.group, (1, self.sequence), &vec![7; size]);
        }
        self.cluster.run(1);
    }

    fn limit(&mut self, bytes_per_second: u64) {
        self.cluster.publish(|it| it.move_rate_limit = Some(bytes_per_second));
    }

    /// Adds a replica under appends of `size` bytes. Returns the milliseconds taken, and the bytes appended
    /// per millisecond.
    fn run(&mut self, size: usize) -> (u64, u64) {
        let nodes = Vec::from_iter(0..self.cluster.nodes.len());
        self.cluster.retarget(self.group, &nodes);
        let (start, first) = (self.cluster.now, self.sequence);
        loop {
            let (log, span) =
                (&self.cluster.topology.logs[&self.group], self.cluster.now.since(start));
            if log.voters == ids(&nodes) && log.epoch == log.settled.epoch {
                let millis = span.0 / 1_000_000;
                return (millis, (self.sequence - first) * size as u64 / millis);
            }
            assert!(span < Nanos::from_millis(5_000), "the move does not end");
            self.turn(size);
        }
    }
}

#[test]
fn a_move_slows_down_if_journal_writes_do() {
    let [usual, delayed] = [false, true].map(|is_delayed| {
        let mut it = Move::new(2, 6 << 20);
        it.cluster.nodes[0].delay(move |effect| is_delayed && matches!(effect, Effect::Store(_)));
        it.run(10).0
    });
    assert!(2 * delayed > 3 * usual, "{usual} and {delayed} ms");
}

#[test]
fn a_limit_holds_on_idle_nodes_with_any_number_of_sources() {
    for node_count in [2, 4] {
        let mut it = Move::new(node_count, 2 << 20);
        it.limit(1 << 20);
        let (millis, _) = it.run(0);
        assert!((1_500..2_500).contains(&millis), "{millis} ms");
    }
}

#[test]
fn a_move_ends_while_appends_exceed_the_limit() {
    let mut it = Move::new(2, 2 << 20);
    it.limit(64 << 10);
    let (millis, load) = it.run(4_000);
    assert!(load > 1_000, "{load} bytes per ms, for {millis} ms");
}

/// A chunk that always yielded to other reads would carry 64 KiB in 20 ms, which is less than the load.
#[test]
fn a_move_ends_while_clients_append_and_keep_the_disk_reading() {
    let mut it = Move::new(2, 2 << 20);
    it.cluster.nodes[0].hold_read_after = Some(0);
    it.cluster.send_fetch(0, it.group, 0, 0);
    it.cluster.run(5);
    assert_eq!(it.cluster.nodes[0].hold_read_after, None, "no read is held");
    let (millis, load) = it.run(8_000);
    assert!(load > 4_000, "{load} bytes per ms, for {millis} ms");
}
