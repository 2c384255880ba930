//! What a shard does at the same time, and that it can do one thing after the other where that is to be
//! measured.

use ringwood_core::shard::Shape;

use crate::support::wire::record;
use crate::support::{Bench, SHAPE};

const LOG: u32 = 1;

/// Appends while nothing becomes durable: how many journal writes are under way then, and how many of the
/// blocks a follower got; and that all is acknowledged once the disk goes on.
fn while_stuck(shape: Shape) -> (usize, u64) {
    let mut bench = Bench::with_logs(2, shape);
    bench.append(LOG, 0, &record(100, 1));
    bench.turns(100);
    let before = bench.last_sent(LOG);
    bench.stall_journal(true);
    let requests = [1, 2, 3].map(|sequence| {
        let request = bench.append(LOG, sequence, &record(100, 2));
        bench.turns(2);
        request
    });
    let seen = (bench.pending.len(), bench.last_sent(LOG) - before);
    bench.stall_journal(false);
    bench.turns(100);
    assert!(
        requests
            .iter()
            .all(|request| bench.client.appends.contains_key(request))
    );
    assert_eq!(bench.last_sent(LOG) - before, 3, "each is sent");
    seen
}

#[test]
fn blocks_leave_while_two_writes_are_under_way() {
    assert_eq!(while_stuck(SHAPE), (2, 3));
}

#[test]
fn one_write_may_be_all() {
    let journal_writes_max = 1;
    let shape = Shape {
        journal_writes_max,
        ..SHAPE
    };
    assert_eq!(while_stuck(shape), (1, 3));
}

#[test]
fn blocks_may_wait_for_the_leaders_disk() {
    let shape = Shape {
        sends_early: false,
        ..SHAPE
    };
    assert_eq!(while_stuck(shape), (2, 0));
}
