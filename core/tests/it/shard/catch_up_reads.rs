//! Catch-up from a slow disk: the leader reads one chunk at a time, without delaying appends.

use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::peer::BlockRequest;
use ringwood_core::id::NodeId;
use ringwood_core::limits::ANSWER_COUNT_MAX;

use crate::support::Bench;
use crate::support::block::header_of;
use crate::support::peer::BULK;
use crate::support::wire::record;

const LOGS: [u32; 2] = [1, 2];
const RECORD_SIZE: usize = 40_000;
const COUNT: u64 = 60;

/// A leader of two logs whose blocks have left its cache. Node 2 lacks both logs and has just
/// returned. The first catch-up read is held back.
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
    assert_eq!(bench.hold_read_after, None, "no read was started");
    bench
}

#[test]
fn appends_continue_while_one_chunk_is_read_at_a_time() {
    let mut bench = leader();
    for at in COUNT..COUNT + 20 {
        for log in LOGS {
            assert!(bench.commits(log, at, &record(100, 1)));
        }
    }
    // Node 2 gets no new blocks before the old ones, and no read starts for the other log.
    assert_eq!((bench.disk.segment_read_size, bench.peers.chunks.len()), (0, 0));
    bench.release_read();
    bench.turns(400);
    for log in LOGS {
        assert_eq!(bench.matched(log), COUNT + 21);
    }
    assert!(bench.peers.chunks.len() > 2);
}

#[test]
fn block_requests_beyond_the_limit_are_refused_as_busy() {
    let mut bench = leader();
    let last = bench.sent(1, 40);
    let sum = header_of(&last).sum;
    let count = ANSWER_COUNT_MAX as u64 + 9;
    for number in 0..count {
        let request =
            BlockRequest { number, first: 39, last: 40, group: 1, sum, ..BlockRequest::default() };
        bench.send(BULK, &request, &[]);
    }
    bench.turns(60);
    let outcomes = |bench: &Bench| Vec::from_iter(bench.peers.block_replies.iter().map(|it| it.0));
    assert_eq!(outcomes(&bench), [BlockOutcome::Busy; 9], "the other requests should wait");
    bench.release_read();
    bench.turns(60);
    assert_eq!(outcomes(&bench)[9..], [BlockOutcome::Found; ANSWER_COUNT_MAX]);
}
