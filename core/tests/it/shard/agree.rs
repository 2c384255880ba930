//! Replicas that do not hold the same: who is the odd one, what it does then, and which block it is.

use ringwood_core::frame::code::{FetchOutcome, NotCommittedReason, Outcome, ReadMode};
use ringwood_core::id::NodeId;

use crate::support::Bench;
use crate::support::peer::checksum_report;
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;
const SECOND: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const RECORD_SIZE: usize = 100;
/// Milliseconds, a turn each: what an exchange and all questions after it take.
const SECOND_COUNT: usize = 1_000;

/// A leader of both logs with two peers, and some blocks in each.
fn three(count: u64) -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    fill(&mut bench, 0, count);
    bench
}

fn fill(bench: &mut Bench, from: u64, to: u64) {
    for at in from..to {
        for log in [LOG, OTHER] {
            assert!(bench.commits(log, at, &record(RECORD_SIZE, at as u8)));
        }
    }
}

/// The log has stopped, and only that one.
fn assert_stopped(bench: &mut Bench, sequence: u64) {
    bench.turns(200);
    assert_eq!(bench.peers.beat_count, 1, "it leads the other log only");
    let request = bench.append(LOG, sequence, &record(RECORD_SIZE, 0));
    let reply = bench.reply(request);
    assert_eq!(reply.outcome, Outcome::NotCommitted.code());
    assert_eq!(reply.reason, NotCommittedReason::NotLeader.code());
    // Whoever wants to rely on a leader is sent to it; of this replica is told what it is.
    for (mode, outcome) in [
        (ReadMode::AnyReplica, FetchOutcome::Damaged),
        (ReadMode::Committed, FetchOutcome::NotLeader),
    ] {
        bench.read_mode = mode;
        assert!(bench.fetch(LOG, 0).is_empty(), "nothing of it is given");
        assert_eq!(bench.fetch_outcome(), outcome);
    }
    assert!(!bench.fetch(OTHER, 0).is_empty());
    let (candidacies, granted) = (bench.peers.vote_requests, bench.peers.votes_granted);
    bench.turns(3 * SECOND_COUNT);
    assert_eq!(
        bench.peers.vote_requests, candidacies,
        "it asks for no vote"
    );
    assert_eq!(bench.peers.votes_granted, granted);
}

#[test]
fn replicas_that_agree_tell_each_other_now_and_then_and_nobody_complains() {
    let mut bench = three(20);
    let count = bench.peers.checksum_count;
    for second in 0..5 {
        fill(&mut bench, 20 + second, 21 + second);
        let index = 5 + second;
        bench.report_checksum(SECOND, LOG, index);
        bench.report_checksum(THIRD, LOG, index + 3);
        bench.turns(SECOND_COUNT);
    }
    assert_eq!(bench.alarms(), [""; 0]);
    let told = bench.peers.checksum_count - count;
    assert!((4..=8).contains(&told), "{told} words in five seconds");
    // Where nothing is decided nothing is said but now and then.
    bench.turns(10 * SECOND_COUNT);
    let idle = bench.peers.checksum_count - count - told;
    assert!((1..=2).contains(&idle), "{idle} words in ten idle seconds");
}

#[test]
fn a_peer_that_differs_from_a_majority_is_named_with_its_first_other_block() {
    for first in [1, 2, 7, 20, 21] {
        let mut bench = three(20);
        bench.report_checksum(THIRD, LOG, first - 1);
        bench.peers.diverged.insert(THIRD, (first, 1));
        bench.report_checksum(THIRD, LOG, 21);
        bench.turns(SECOND_COUNT);
        let alarm = format!("log log-1: block {first} differs from the one on node-3");
        assert_eq!(bench.alarms(), [alarm.as_str()]);
        assert_eq!(
            bench.notices.last(),
            Some(&alarm),
            "whoever runs it is told"
        );
        fill(&mut bench, 20, 22);
        assert_eq!(
            bench.peers.beat_count, 2,
            "whoever is one of a majority goes on"
        );
    }
}

#[test]
fn whoever_differs_from_a_majority_stops_that_log_for_good() {
    for first in [2, 13, 21] {
        let mut bench = three(20);
        for peer in [SECOND, THIRD] {
            bench.peers.diverged.insert(peer, (first, 1));
        }
        bench.report_checksum(SECOND, LOG, 21);
        bench.turns(SECOND_COUNT);
        let alarm = format!(
            "log log-1: block {first} differs from the one on node-2, node-3; the majority has \
             different data, so this replica has stopped: replace its directory"
        );
        assert_eq!(bench.alarms(), [alarm.as_str()]);
        assert_stopped(&mut bench, 20);
        assert!(bench.commits(OTHER, 20, &record(RECORD_SIZE, 20)));
        // Whatever the peers say then: the directory remembers.
        bench.peers.diverged.clear();
        bench.restart();
        assert_stopped(&mut bench, 20);
        let complaints = bench.alarms();
        let alarm = "log log-1: this replica has diverged; the majority has \
                     different data, so this replica has stopped: replace its directory";
        assert_eq!(complaints, [alarm]);
    }
}

#[test]
fn where_no_majority_holds_the_same_whoever_differs_stops_until_one_does() {
    let mut bench = three(20);
    bench.peers.diverged.insert(SECOND, (9, 1));
    bench.peers.diverged.insert(THIRD, (9, 2));
    bench.report_checksum(SECOND, LOG, 21);
    bench.turns(SECOND_COUNT);
    let alarm = "log log-1: block 9 differs from the one on node-2, node-3; no version has a majority, \
                 so this replica has stopped";
    assert_eq!(bench.alarms(), [alarm]);
    assert_stopped(&mut bench, 20);
    // One of the two has got another directory, with what this node holds.
    bench.peers.diverged.remove(&SECOND);
    bench.turns(3 * SECOND_COUNT);
    let alarm = "log log-1: block 9 differs from the one on node-3";
    assert_eq!(bench.alarms(), [alarm]);
    bench.turns(2 * SECOND_COUNT);
    assert!(bench.commits(LOG, 20, &record(RECORD_SIZE, 20)));
}

#[test]
fn one_against_one_both_stop_while_the_third_is_away() {
    // The third node never came.
    let mut bench = Bench::new();
    fill(&mut bench, 0, 20);
    bench.peers.diverged.insert(SECOND, (15, 1));
    bench.report_checksum(SECOND, LOG, 21);
    bench.turns(SECOND_COUNT);
    let alarm = "log log-1: block 15 differs from the one on node-2; no version has a majority, so \
                 this replica has stopped";
    assert_eq!(bench.alarms(), [alarm]);
}

#[test]
fn what_is_told_of_blocks_to_come_is_compared_when_they_have_come() {
    let mut bench = three(20);
    // The blocks that come are the same but for what the third node holds.
    bench.peers.diverged.insert(THIRD, (25, 1));
    fill(&mut bench, 20, 30);
    bench.report_checksum(THIRD, LOG, 31);
    bench.turns(2);
    assert!(bench.alarms()[0].contains("node-3"));
    // From before they were committed: another run of the same.
    let mut late = three(20);
    late.peers.diverged.insert(THIRD, (25, 1));
    late.inbox.push(checksum_report(THIRD, LOG, 25, 0xBAD));
    late.turns(SECOND_COUNT);
    assert_eq!(late.alarms(), [""; 0]);
    fill(&mut late, 20, 30);
    late.turns(SECOND_COUNT);
    let alarm = "log log-1: block 25 differs from the one on node-3";
    assert_eq!(late.alarms(), [alarm]);
}

#[test]
fn a_block_that_memory_has_let_go_of_is_read_to_be_compared() {
    let mut bench = Bench::new();
    bench.join_third();
    let count = bench.fill_to_segment(LOG, 0, 0, 20_000);
    let count = count + 20;
    for at in count - 20..count {
        assert!(bench.commits(LOG, at, &record(20_000, at as u8)));
    }
    bench.turns(SECOND_COUNT);
    bench.restart();
    let read_size = bench.disk.segment_read_size;
    bench.peers.diverged.insert(THIRD, (3, 1));
    bench.report_checksum(THIRD, LOG, 4);
    bench.turns(SECOND_COUNT);
    let alarm = "log log-1: block 3 differs from the one on node-3";
    assert_eq!(bench.alarms(), [alarm]);
    assert!(
        bench.disk.segment_read_size > read_size,
        "the segment was read"
    );
}

#[test]
fn a_place_before_the_first_is_a_peers_fault_and_nothing_else() {
    let mut bench = three(2);
    bench.inbox.push(checksum_report(THIRD, LOG, 0, 7));
    bench.inbox.push(checksum_report(THIRD, 99, 1, 7));
    bench.turns(5);
    assert_eq!(
        bench.alarms(),
        ["received 1 frames with damaged blocks from peers"]
    );
    fill(&mut bench, 2, 4);
}
