//! Divergence: replicas compare block checksums to find which of them differs, and from which
//! block.

use ringwood_core::frame::code::{FetchOutcome, NotCommittedReason, Outcome, ReadMode};
use ringwood_core::id::NodeId;
use ringwood_core::shard::Effect;

use crate::support::Bench;
use crate::support::peer::checksum_report;
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;
const SECOND: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const RECORD_SIZE: usize = 100;
/// Turns in one second, which is enough for a checksum exchange and the search that follows it.
const TURNS_PER_SECOND: usize = 1_000;

/// A leader with two followers, and `count` records in each of its two logs.
fn leader(count: u64) -> Bench {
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

/// Asserts that the replica of `LOG` has stopped, and that the other log still works.
fn assert_stopped(bench: &mut Bench, sequence: u64) {
    bench.turns(200);
    assert_eq!(bench.peers.beat_count, 1, "the node should lead only the other log");
    let request = bench.append(LOG, sequence, &record(RECORD_SIZE, 0));
    let reply = bench.reply(request);
    assert_eq!(reply.outcome, Outcome::NotCommitted.code());
    assert_eq!(reply.reason, NotCommittedReason::NotLeader.code());
    // A committed read is redirected to the leader. A read of this replica reports the damage.
    for (mode, outcome) in [
        (ReadMode::AnyReplica, FetchOutcome::Damaged),
        (ReadMode::Committed, FetchOutcome::NotLeader),
    ] {
        bench.read_mode = mode;
        assert!(bench.fetch(LOG, 0).is_empty(), "a stopped replica served records");
        assert_eq!(bench.fetch_outcome(), outcome);
    }
    assert!(!bench.fetch(OTHER, 0).is_empty());
    let (candidacies, granted) = (bench.peers.vote_requests, bench.peers.votes_granted);
    bench.turns(3 * TURNS_PER_SECOND);
    assert_eq!(bench.peers.vote_requests, candidacies, "a stopped replica requested votes");
    assert_eq!(bench.peers.votes_granted, granted);
}

#[test]
fn equal_replicas_exchange_checksums_periodically_without_alarms() {
    let mut bench = leader(20);
    let count = bench.peers.checksum_count;
    for second in 0..5 {
        fill(&mut bench, 20 + second, 21 + second);
        let index = 5 + second;
        bench.report_checksum(SECOND, LOG, index);
        bench.report_checksum(THIRD, LOG, index + 3);
        bench.turns(TURNS_PER_SECOND);
    }
    assert_eq!(bench.alarms(), [""; 0]);
    let busy = bench.peers.checksum_count - count;
    assert!((4..=8).contains(&busy), "{busy} exchanges in five seconds");
    // Without new commits, exchanges become rare.
    bench.turns(10 * TURNS_PER_SECOND);
    let idle = bench.peers.checksum_count - count - busy;
    assert!((1..=2).contains(&idle), "{idle} exchanges in ten idle seconds");
}

#[test]
fn a_diverged_peer_is_reported_with_its_first_differing_block() {
    for first in [1, 2, 7, 20, 21] {
        let mut bench = leader(20);
        bench.report_checksum(THIRD, LOG, first - 1);
        bench.peers.diverged.insert(THIRD, (first, 1));
        bench.report_checksum(THIRD, LOG, 21);
        bench.turns(TURNS_PER_SECOND);
        let alarm = format!("log log-1: block {first} differs from the one on node-3");
        assert_eq!(bench.alarms(), [alarm.as_str()]);
        assert_eq!(bench.notices.last(), Some(&alarm), "the alarm should also be logged");
        fill(&mut bench, 20, 22);
        assert_eq!(bench.peers.beat_count, 2, "a member of the majority should keep leading");
    }
}

#[test]
fn a_replica_that_differs_from_the_majority_stops_permanently() {
    for first in [2, 13, 21] {
        let mut bench = leader(20);
        for peer in [SECOND, THIRD] {
            bench.peers.diverged.insert(peer, (first, 1));
        }
        bench.report_checksum(SECOND, LOG, 21);
        bench.turns(TURNS_PER_SECOND);
        let alarm = format!(
            "log log-1: block {first} differs from the one on node-2, node-3; the majority has \
             different data, so this replica has stopped: replace its directory"
        );
        assert_eq!(bench.alarms(), [alarm.as_str()]);
        assert_stopped(&mut bench, 20);
        assert!(bench.commits(OTHER, 20, &record(RECORD_SIZE, 20)));
        // The divergence is stored on disk, so it survives a restart even if the peers then agree.
        bench.peers.diverged.clear();
        bench.restart();
        assert_stopped(&mut bench, 20);
        let alarms = bench.alarms();
        let alarm = "log log-1: this replica has diverged; the majority has \
                     different data, so this replica has stopped: replace its directory";
        assert_eq!(alarms, [alarm]);
    }
}

#[test]
fn without_a_majority_version_a_replica_stops_until_there_is_one() {
    let mut bench = leader(20);
    bench.peers.diverged.insert(SECOND, (9, 1));
    bench.peers.diverged.insert(THIRD, (9, 2));
    bench.report_checksum(SECOND, LOG, 21);
    bench.turns(TURNS_PER_SECOND);
    let alarm = "log log-1: block 9 differs from the one on node-2, node-3; no version has a majority, \
                 so this replica has stopped";
    assert_eq!(bench.alarms(), [alarm]);
    assert_stopped(&mut bench, 20);
    // Node 2 gets a new directory with the same data as this node.
    bench.peers.diverged.remove(&SECOND);
    bench.turns(3 * TURNS_PER_SECOND);
    let alarm = "log log-1: block 9 differs from the one on node-3";
    assert_eq!(bench.alarms(), [alarm]);
    bench.turns(2 * TURNS_PER_SECOND);
    assert!(bench.commits(LOG, 20, &record(RECORD_SIZE, 20)));
}

#[test]
fn a_replica_that_differs_from_its_only_reachable_peer_stops() {
    // Node 3 has not joined.
    let mut bench = Bench::new();
    fill(&mut bench, 0, 20);
    bench.peers.diverged.insert(SECOND, (15, 1));
    bench.report_checksum(SECOND, LOG, 21);
    bench.turns(TURNS_PER_SECOND);
    let alarm = "log log-1: block 15 differs from the one on node-2; no version has a majority, so \
                 this replica has stopped";
    assert_eq!(bench.alarms(), [alarm]);
}

#[test]
fn a_checksum_for_a_future_block_is_compared_when_the_block_commits() {
    let mut bench = leader(20);
    // Node 3 diverges at a block that does not exist yet.
    bench.peers.diverged.insert(THIRD, (25, 1));
    fill(&mut bench, 20, 30);
    bench.report_checksum(THIRD, LOG, 31);
    bench.turns(2);
    assert!(bench.alarms()[0].contains("node-3"));
    // The same case, but the checksum arrives before its block is committed.
    let mut late = leader(20);
    late.peers.diverged.insert(THIRD, (25, 1));
    late.inbox.push(checksum_report(THIRD, LOG, 25, 0xBAD));
    late.turns(TURNS_PER_SECOND);
    assert_eq!(late.alarms(), [""; 0]);
    fill(&mut late, 20, 30);
    late.turns(TURNS_PER_SECOND);
    let alarm = "log log-1: block 25 differs from the one on node-3";
    assert_eq!(late.alarms(), [alarm]);
}

#[test]
fn an_uncached_block_is_read_from_its_segment_for_comparison() {
    let mut bench = Bench::new();
    bench.join_third();
    let count = bench.fill_to_segment(LOG, 0, 0, 20_000);
    let count = count + 20;
    bench.fill(LOG, count - 20..count, 20_000);
    bench.turns(TURNS_PER_SECOND);
    bench.restart();
    let read_size = bench.disk.segment_read_size;
    bench.peers.diverged.insert(THIRD, (3, 1));
    bench.report_checksum(THIRD, LOG, 4);
    bench.turns(TURNS_PER_SECOND);
    let alarm = "log log-1: block 3 differs from the one on node-3";
    assert_eq!(bench.alarms(), [alarm]);
    assert!(bench.disk.segment_read_size > read_size, "the segment was not read");
}

/// A peer that returns after an outage announces an old block of every log.
#[test]
fn old_blocks_of_several_logs_are_read_one_at_a_time_and_all_are_compared() {
    let mut bench = Bench::new().copying();
    bench.join_third();
    for log in [LOG, OTHER] {
        let count = bench.fill_to_segment(log, 0, 0, 20_000);
        bench.fill(log, count..count + 20, 20_000);
    }
    bench.turns(TURNS_PER_SECOND);
    bench.restart();
    bench.delay(|operation| matches!(operation, Effect::Load { .. }));
    bench.peers.diverged.insert(THIRD, (3, 1));
    for log in [OTHER, LOG] {
        bench.report_checksum(THIRD, log, 4);
        bench.turns(10);
    }
    assert_eq!(bench.pending.len(), 1);
    bench.delay(|_| false);
    bench.complete(0);
    bench.turns(20);
    assert_eq!(bench.alarms(), [""; 0], "the next read has no pause");
    bench.turns(TURNS_PER_SECOND);
    let alarm = "log log-1: block 3 differs from the one on node-3";
    assert_eq!(bench.alarms(), [alarm]);
}

#[test]
fn a_checksum_for_index_zero_or_an_unknown_log_does_not_stop_the_replica() {
    let mut bench = leader(2);
    bench.inbox.push(checksum_report(THIRD, LOG, 0, 7));
    bench.inbox.push(checksum_report(THIRD, 99, 1, 7));
    bench.turns(5);
    assert_eq!(bench.alarms(), ["received 1 frames with damaged blocks from peers"]);
    fill(&mut bench, 2, 4);
}
