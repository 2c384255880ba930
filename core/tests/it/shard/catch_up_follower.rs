//! Catch-up from another follower, as the lagging replica sees it: which blocks it accepts.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_core::frame::code::BlockOutcome;
use ringwood_core::frame::peer::{BlockReply, BlockRequest, Referral};
use ringwood_core::id::NodeId;

use crate::support::Bench;
use crate::support::peer::{BULK, THIRD, THIRD_BULK, append_entries, beat, block_reply, heartbeat};
use crate::support::wire::record;

pub(super) const LOG: u32 = 1;
const RECORD_SIZE: usize = 20_000;
const COUNT: u64 = 12;
/// The log's last index. A no-op precedes the records.
pub(super) const LAST: u64 = COUNT + 1;
/// The term of the current leader, node 2.
pub(super) const TERM: u64 = 100;

/// Builds the blocks of a log in term 1. `fill` selects the records' contents.
fn history(fill: u8) -> BTreeMap<(u32, u64), Bytes> {
    let mut bench = Bench::new();
    for at in 0..COUNT {
        assert!(bench.commits(LOG, at, &record(RECORD_SIZE, fill + at as u8)));
    }
    bench.peers.blocks
}

/// A follower of node 2 that has only the no-op. Node 3 has all blocks.
pub(super) fn follower() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    bench.peers.blocks = history(1);
    bench.send_heartbeat(TERM, LOG, 1);
    send_after_no_op(&mut bench, &[]);
    bench.turns(4);
    bench
}

/// The leader sends these blocks, starting at index 2.
fn send_after_no_op(bench: &mut Bench, blocks: &[Bytes]) {
    let body = append_entries(LOG, TERM, (1, 1), 1, blocks.len());
    bench.send(BULK, &body, &blocks.concat());
}

fn referral(bench: &Bench) -> Referral {
    Referral {
        term: TERM,
        first: 2,
        last: LAST,
        source: 3,
        group: LOG,
        sum: bench.sent_header(LOG, LAST).sum,
    }
}

/// Runs `count` periods of 10 ms, each with a heartbeat from the leader.
pub(super) fn turns(bench: &mut Bench, count: usize) {
    for _ in 0..count {
        bench.send_heartbeat(TERM, LOG, 1);
        bench.turns(10);
    }
}

/// The blocks `first..=last` of the leader's log.
pub(super) fn blocks(bench: &Bench, first: u64, last: u64) -> Vec<Bytes> {
    (first..=last).map(|at| bench.sent(LOG, at)).collect()
}

/// The first index of each block request.
fn requested(bench: &Bench) -> Vec<u64> {
    let requests = bench.peers.block_requests.iter();
    requests.map(|(_, request)| request.first).collect()
}

/// The numbers of block requests and of ended referrals.
fn counts(bench: &Bench) -> (usize, usize) {
    let peers = &bench.peers;
    (peers.block_requests.len(), peers.referral_ends.len())
}

/// Refers the node to node 3, and returns its block request, which the test must answer.
pub(super) fn refer(bench: &mut Bench) -> BlockRequest {
    bench.peers.ignore_block_requests = true;
    let body = referral(bench);
    bench.send(BULK, &body, &[]);
    bench.turns(2);
    let (node, request) = *bench.peers.block_requests.last().expect("a block request");
    assert_eq!(node, NodeId(3));
    request
}

pub(super) fn reply(bench: &mut Bench, request: &BlockRequest, blocks: &[Bytes]) {
    let body = block_reply(request, blocks.len());
    bench.send(THIRD_BULK, &body, &blocks.concat());
    bench.turns(3);
}

#[test]
fn blocks_from_another_follower_are_acknowledged_to_the_leader() {
    let mut bench = follower();
    let body = referral(&bench);
    bench.send(BULK, &body, &[]);
    turns(&mut bench, 10);
    assert_eq!(bench.acked(LOG), LAST);
    assert!(bench.peers.referral_ends.is_empty());
    // Each block is requested once, in order, from node 3.
    assert_eq!(requested(&bench), [2, 6, 10], "four blocks to a chunk");
    for (node, request) in &bench.peers.block_requests {
        assert_eq!(*node, NodeId(3));
        assert_eq!((request.last, request.sum), (LAST, body.sum));
    }
    // A late or duplicate referral causes no more requests.
    bench.send(BULK, &body, &[]);
    turns(&mut bench, 2);
    assert_eq!(bench.peers.block_requests.len(), 3);
}

#[test]
fn the_next_chunk_waits_for_the_disk() {
    let mut bench = follower();
    bench.stall_journal(true);
    let body = referral(&bench);
    bench.send(BULK, &body, &[]);
    turns(&mut bench, 4);
    assert_eq!(bench.peers.block_requests.len(), 1);
    bench.stall_journal(false);
    turns(&mut bench, 4);
    assert_eq!(bench.acked(LOG), LAST);
}

#[test]
fn a_second_referral_does_not_request_stored_blocks_again() {
    // The transfer breaks off after one chunk.
    let mut bench = follower();
    let request = refer(&mut bench);
    let first = blocks(&bench, 2, 5);
    reply(&mut bench, &request, &first);
    assert_eq!(bench.acked(LOG), 5);
    assert_eq!(requested(&bench), [2, 6]);
    // The second request gets no reply. The leader repeats its referral, with a stale first index.
    bench.peers.ignore_block_requests = false;
    let body = referral(&bench);
    bench.send(BULK, &body, &[]);
    turns(&mut bench, 6);
    assert_eq!(bench.acked(LOG), LAST);

    assert_eq!(requested(&bench), [2, 6, 6, 10], "only the unanswered request should be repeated");
}

#[test]
fn a_source_without_the_blocks_ends_the_referral() {
    let outcomes =
        [BlockOutcome::Absent, BlockOutcome::Lost, BlockOutcome::Trimmed, BlockOutcome::Busy];
    for outcome in outcomes {
        let mut bench = follower();
        bench.peers.block_outcome = Some(outcome);
        let body = referral(&bench);
        bench.send(BULK, &body, &[]);
        bench.turns(4);
        let [end] = bench.peers.referral_ends[..] else {
            panic!("expected exactly one: {:?}", bench.peers.referral_ends)
        };
        assert_eq!((end.term, end.source, end.group), (TERM, 3, LOG));
        assert_eq!(bench.acked(LOG), 1);
    }
}

#[test]
fn a_silent_source_ends_the_referral_after_a_second() {
    let mut bench = follower();
    refer(&mut bench);
    turns(&mut bench, 98);
    assert!(bench.peers.referral_ends.is_empty());
    turns(&mut bench, 4);
    assert_eq!(bench.peers.referral_ends.len(), 1);
    // A late reply is ignored.
    let (_, request) = bench.peers.block_requests[0];
    let late = blocks(&bench, 2, 5);
    reply(&mut bench, &request, &late);
    assert_eq!(bench.acked(LOG), 1);
}

#[test]
fn blocks_that_are_not_the_leaders_are_refused() {
    let other = history(101);
    let at = |history: &BTreeMap<(u32, u64), Bytes>, range: std::ops::RangeInclusive<u64>| {
        range.map(|at| history[&(LOG, at)].clone()).collect::<Vec<_>>()
    };
    let own = history(1);
    assert_eq!(own[&(LOG, 1)], other[&(LOG, 1)], "the logs should share the no-op");
    let mut damaged = at(&own, 2..=5);
    let mut bytes = damaged[2].to_vec();
    bytes[700] ^= 1;
    damaged[2] = bytes.into();
    let cases: [(&str, Vec<Bytes>); 7] = [
        ("another log, to its end", at(&other, 2..=LAST)),
        ("the middle of another log", at(&other, 3..=5)),
        ("another log behind the first block", [at(&own, 2..=2), at(&other, 3..=6)].concat()),
        ("a gap", [at(&own, 2..=3), at(&own, 5..=6)].concat()),
        ("nothing", Vec::new()),
        ("damaged", damaged),
        ("another order", [at(&own, 3..=3), at(&own, 2..=2)].concat()),
    ];
    for (name, blocks_sent) in cases {
        let mut bench = follower();
        let request = refer(&mut bench);
        reply(&mut bench, &request, &blocks_sent);
        assert_eq!(bench.acked(LOG), 1, "{name}: blocks were accepted");
        assert_eq!(bench.peers.referral_ends.len(), 1, "{name}");
        // The leader's own blocks are still accepted.
        let blocks = at(&own, 2..=5);
        send_after_no_op(&mut bench, &blocks);
        bench.turns(3);
        assert_eq!(bench.acked(LOG), 5, "{name}");
    }
}

#[test]
fn a_block_reply_must_match_the_source_and_number_of_the_request() {
    let mut bench = follower();
    let request = refer(&mut bench);
    let payload = blocks(&bench, 2, 5).concat();
    let right = block_reply(&request, 4);
    bench.send(BULK, &right, &payload);
    for number in [0, request.number + 1, u64::MAX] {
        bench.send(THIRD_BULK, &BlockReply { number, ..right }, &payload);
    }
    bench.turns(3);
    assert_eq!(bench.acked(LOG), 1);
    bench.send(THIRD_BULK, &right, &payload);
    bench.send(THIRD_BULK, &right, &payload);
    bench.turns(3);
    assert_eq!(bench.acked(LOG), 5);
}

#[test]
fn an_unusable_referral_is_ended_or_ignored() {
    let good = referral(&follower());
    // Referrals that are stale, invalid or already satisfied are ignored.
    let range = |first, last| Referral { first, last, ..good };
    let from = |source| Referral { source, ..good };
    let term = TERM - 1;
    let ignored = [
        Referral { term, ..good },
        Referral { group: 77, ..good },
        range(0, LAST),
        range(9, 8),
        range(1, 1),
        from(1),
        from(2),
    ];
    for body in ignored {
        let mut bench = follower();
        bench.send(BULK, &body, &[]);
        turns(&mut bench, 3);
        assert_eq!(counts(&bench), (0, 0), "{body:?}");
        assert_eq!(bench.acked(LOG), 1);
    }
    let mut bench = follower();
    bench.send(THIRD_BULK, &good, &[]);
    turns(&mut bench, 3);
    assert_eq!(counts(&bench).0, 0, "node 3 is not the leader");
    // These would leave a gap. The node ends them, so that the leader finds the match index again.
    bench.send(BULK, &range(3, LAST), &[]);
    bench.send(BULK, &range(u64::MAX, u64::MAX), &[]);
    turns(&mut bench, 3);
    assert_eq!(counts(&bench), (0, 2));
    // An unreachable end with an arbitrary checksum is harmless, so this referral is followed.
    let endless = range(2, u64::MAX);
    bench.send(BULK, &Referral { sum: 7, ..endless }, &[]);
    bench.turns(2);
    assert_eq!(bench.peers.block_requests.len(), 1);
}

/// Lanes are not ordered. If the follower ignored the referral, the leader would wait two seconds.
#[test]
fn a_referral_that_overtakes_its_leaders_first_heartbeat_is_ended() {
    let mut bench = follower();
    let early = Referral { term: TERM + 1, ..referral(&bench) };
    bench.send(BULK, &early, &[]);
    bench.turns(1);
    assert_eq!(counts(&bench), (0, 1));
    assert_eq!(bench.peers.referral_ends[0].term, TERM + 1);
}

#[test]
fn a_new_leader_cancels_the_catch_up() {
    let mut bench = follower();
    let request = refer(&mut bench);
    bench.send(THIRD, &heartbeat(vec![beat(LOG, TERM + 1, 1)]), &[]);
    bench.turns(3);
    let blocks = blocks(&bench, 2, 5);
    reply(&mut bench, &request, &blocks);
    assert_eq!(bench.acked(LOG), 1, "blocks of the old referral were accepted");
    assert!(bench.peers.referral_ends.is_empty());
}

#[test]
fn blocks_from_another_follower_do_not_reset_the_election_timer() {
    let mut bench = follower();
    let before = bench.peers.vote_requests;
    let request = refer(&mut bench);
    bench.peers.offline = Some(NodeId(2));
    let mut next = request;
    for at in 2..LAST {
        let block = [bench.sent(LOG, at)];
        reply(&mut bench, &next, &block);
        bench.turns(40);
        match bench.peers.block_requests.last() {
            Some((_, request)) if request.number != next.number => next = *request,
            _ => break,
        }
    }
    assert!(bench.peers.vote_requests > before, "the node did not campaign");
}

#[test]
fn blocks_from_the_leader_cancel_the_catch_up() {
    let mut bench = follower();
    refer(&mut bench);
    let blocks = blocks(&bench, 2, 5);
    send_after_no_op(&mut bench, &blocks);
    turns(&mut bench, 120);
    assert_eq!(bench.acked(LOG), 5);
    assert_eq!(counts(&bench), (1, 0));
}
