//! A leader whose journal writes stall. It transfers leadership only if the other nodes can commit
//! without it.

use ringwood_core::frame::code::{NotCommittedReason, Outcome};
use ringwood_core::id::{Nanos, NodeId};

use crate::support::Bench;
use crate::support::peer::TIMEOUT;
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;

/// The leader of two logs, with both followers connected.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    bench.end_rest(OTHER, 0);
    assert_eq!(bench.peers.beat_count, 2);
    bench
}

/// Stalls the journal, and returns the time until both logs are transferred. Gives up after a
/// second.
fn time_to_transfer(bench: &mut Bench) -> Option<Nanos> {
    let start = bench.now;
    bench.peers.successors.clear();
    bench.stall_journal(true);
    while bench.now.since(start) < Nanos::from_millis(1_000) {
        bench.turn();
        if bench.peers.successors.len() == 2 {
            return Some(bench.now.since(start));
        }
    }
    assert!(bench.peers.successors.is_empty(), "only one log was transferred");
    None
}

#[test]
fn a_leader_with_a_stalled_disk_transfers_all_logs() {
    let mut bench = bench();
    let request = bench.append(LOG, 0, &record(100, 1));
    bench.stall_journal(true);
    bench.run_for(Nanos::from_millis(5));
    assert_eq!(bench.client.appends[&request].outcome, Outcome::Committed.code());
    let elapsed = time_to_transfer(&mut bench).expect("the logs are transferred");
    let elapsed = Nanos::from_millis(5).after(elapsed);
    assert!((TIMEOUT.0..2 * TIMEOUT.0).contains(&elapsed.0), "after {elapsed}");
    let groups: Vec<u32> = bench.peers.successors.iter().map(|(_, group)| *group).collect();
    assert_eq!(groups, [LOG, OTHER]);
    let text = bench.notices.last().expect("the alarm should also be logged");
    assert!(text.ends_with("leadership was handed over"), "{text}");
}

#[test]
fn an_idle_log_is_transferred_too() {
    let mut bench = bench();
    bench.stall_journal(true);
    // A write of any log reveals the stall.
    bench.append(OTHER, Bench::LOAD_COUNT, &record(100, 1));
    bench.run_for(Nanos::from_millis(5));
    let elapsed = time_to_transfer(&mut bench).expect("the logs are transferred");
    assert!(elapsed.0 < 2 * TIMEOUT.0, "after {elapsed}");
}

#[test]
fn nothing_is_transferred_unless_the_followers_can_commit_alone() {
    // All disks are stalled, so no follower acknowledges a block.
    let mut bench = bench();
    bench.peers.unacked = [LOG, OTHER].into();
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(time_to_transfer(&mut bench), None);
    // The followers' disks are slow too.
    let mut bench = self::bench();
    bench.peers.write_time = Nanos::from_millis(300);
    bench.run_for(Nanos::from_millis(20));
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(time_to_transfer(&mut bench), None);
    // Node 3 is down, and node 2 alone is not a majority.
    let mut bench = Bench::new();
    bench.end_rest(OTHER, 0);
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(time_to_transfer(&mut bench), None);
    assert_eq!(bench.peers.beat_count, 2);
}

#[test]
fn after_a_failed_transfer_a_stalled_leader_steps_down_and_does_not_campaign() {
    let mut bench = bench();
    bench.append(LOG, 0, &record(100, 1));
    let vote_requests = bench.peers.vote_requests;
    let elapsed = time_to_transfer(&mut bench);
    assert!(elapsed.is_some());
    // Both peers ignore `TimeoutNow`.
    bench.run_for(Nanos(2 * TIMEOUT.0));
    let request = bench.append(LOG, 1, &record(100, 2));
    bench.run_for(Nanos::from_millis(2_000));
    let reply = bench.client.appends[&request];
    assert_eq!(reply.reason, NotCommittedReason::NotLeader.code());
    assert_eq!(bench.peers.beat_count, 0, "the node should lead no log");
    assert_eq!(
        bench.peers.vote_requests, vote_requests,
        "the node campaigned without a durable vote"
    );
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(1_000));
    assert!(bench.peers.vote_requests > vote_requests);
    assert_eq!(bench.peers.beat_count, 2, "the node should lead again");
}

#[test]
fn a_second_stall_soon_after_the_first_transfers_nothing() {
    let mut bench = bench();
    bench.append(LOG, 0, &record(100, 1));
    assert!(time_to_transfer(&mut bench).is_some());
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(3_000));
    assert_eq!(bench.peers.beat_count, 2, "the node should lead again");
    bench.end_rest(OTHER, Bench::LOAD_COUNT);
    bench.append(LOG, 1, &record(100, 2));
    assert_eq!(time_to_transfer(&mut bench), None);
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(9_000));
    bench.end_rest(OTHER, 2 * Bench::LOAD_COUNT);
    bench.append(LOG, 2, &record(100, 3));
    let elapsed = time_to_transfer(&mut bench).expect("the hold-off has expired");
    assert!(elapsed.0 < 2 * TIMEOUT.0, "after {elapsed}");
    assert!(bench.peers.successors.iter().all(|(to, _)| [NodeId(2), NodeId(3)].contains(to)));
}
