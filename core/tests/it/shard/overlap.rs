//! Journal writes overlap with each other and with replication. Benchmarks can switch off each
//! overlap.

use ringwood_core::shard::Shape;

use crate::support::wire::record;
use crate::support::{Bench, SHAPE};

const LOG: u32 = 1;

/// Makes three appends while the journal is stalled. Returns the number of pending journal writes,
/// and of blocks sent to the follower. Checks that all appends get a reply afterwards.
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
    assert!(requests.iter().all(|request| bench.client.appends.contains_key(request)));
    assert_eq!(bench.last_sent(LOG) - before, 3, "a block was not sent");
    seen
}

#[test]
fn blocks_are_sent_while_two_journal_writes_are_pending() {
    assert_eq!(while_stuck(SHAPE), (2, 3));
}

#[test]
fn journal_writes_can_be_limited_to_one() {
    let journal_writes_max = 1;
    let shape = Shape { journal_writes_max, ..SHAPE };
    assert_eq!(while_stuck(shape), (1, 3));
}

#[test]
fn sending_can_wait_for_the_leaders_disk() {
    let shape = Shape { sends_early: false, ..SHAPE };
    assert_eq!(while_stuck(shape), (2, 0));
}
