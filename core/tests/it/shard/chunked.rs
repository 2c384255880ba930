//! Chunks of the past while the disk is slow: one read at a time, and nobody else waits for it.

use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::peer::BlockRequest;
use ringwood_core::id::NodeId;
use ringwood_core::limits::ANSWER_COUNT_MAX;

use super::forged::sum_of;
use crate::support::Bench;
use crate::support::peer::BULK;
use crate::support::wire::record;

const LOGS: [u32; 2] = [1, 2];
const RECORD_SIZE: usize = 40_000;
const COUNT: u64 = 60;

/// A leader of two logs that are not in its memory any more, and a node that lacks both and is back; the
/// read for one of them does not end.
fn leader() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    bench.peers.offline = Some(NodeId(2));
    for at in 0..COUNT {
        for log in LOGS {
            assert!(bench.commits(log, at, &record(RECORD_SIZE, at as u8)));
        }
    }
    bench.turns(400);
    bench.hold_read_after = Some(0);
    bench.disk.segment_read_size = 0;
    bench.peers.offline = None;
    bench.turns(60);
    assert_eq!(bench.hold_read_after, None, "a read is under way");
    bench
}

#[test]
fn one_chunk_is_read_at_a_time_and_appends_go_on() {
    let mut bench = leader();
    for at in COUNT..COUNT + 20 {
        for log in LOGS {
            assert!(bench.commits(log, at, &record(100, 1)));
        }
    }
    // What is new waits behind what the peer lacks; and for the other log nothing is read.
    assert_eq!(
        (bench.disk.segment_read_size, bench.peers.chunks.len()),
        (0, 0)
    );
    bench.release_read();
    bench.turns(400);
    for log in LOGS {
        assert_eq!(bench.matched(log), COUNT + 21);
    }
    assert!(bench.peers.chunks.len() > 2);
}

#[test]
fn who_asks_too_much_is_told_that_the_node_is_busy() {
    let mut bench = leader();
    let last = bench.sent(1, 40);
    let sum = sum_of(&last);
    let count = ANSWER_COUNT_MAX as u64 + 9;
    for number in 0..count {
        let request = BlockRequest {
            number,
            first: 39,
            last: 40,
            group: 1,
            sum,
            ..BlockRequest::default()
        };
        bench.send(BULK, &request, &[]);
    }
    bench.turns(60);
    let outcomes = |bench: &Bench| Vec::from_iter(bench.peers.block_replies.iter().map(|it| it.0));
    assert_eq!(outcomes(&bench), [BlockOutcome::Busy; 9], "the others wait");
    bench.release_read();
    bench.turns(60);
    assert_eq!(
        outcomes(&bench)[9..],
        [BlockOutcome::Found; ANSWER_COUNT_MAX]
    );
}
