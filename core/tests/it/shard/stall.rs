//! A leader whose own journal writes do not end: it goes when the others can do without it, and only
//! then.

use ringwood_core::frame::code::{NotCommittedReason, Outcome};
use ringwood_core::id::{Nanos, NodeId};

use crate::support::Bench;
use crate::support::peer::TIMEOUT;
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;

/// A shard that leads both logs, of three nodes that are all there.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    assert_eq!(bench.peers.beat_count, 2);
    bench
}

/// How long the disk stands still until both logs are handed over; none if that takes a second.
fn handed_over_after(bench: &mut Bench) -> Option<Nanos> {
    let begun = bench.now;
    bench.peers.successors.clear();
    bench.stall_journal(true);
    while bench.now.since(begun) < Nanos::from_millis(1_000) {
        bench.turn();
        if bench.peers.successors.len() == 2 {
            return Some(bench.now.since(begun));
        }
    }
    assert!(bench.peers.successors.is_empty(), "all logs go, or none");
    None
}

#[test]
fn a_leader_whose_disk_stands_still_hands_all_over() {
    let mut bench = bench();
    let request = bench.append(LOG, 0, &record(100, 1));
    bench.stall_journal(true);
    bench.run_for(Nanos::from_millis(5));
    assert_eq!(
        bench.client.appends[&request].outcome,
        Outcome::Committed.code()
    );
    let span = handed_over_after(&mut bench).expect("the others can do without it");
    let span = Nanos::from_millis(5).after(span);
    assert!((TIMEOUT.0..2 * TIMEOUT.0).contains(&span.0), "after {span}");
    let groups: Vec<u32> = bench
        .peers
        .successors
        .iter()
        .map(|(_, group)| *group)
        .collect();
    assert_eq!(groups, [LOG, OTHER]);
    let said = bench.notices.last().expect("whoever runs it is told");
    assert!(said.ends_with("leadership was handed over"), "{said}");
}

#[test]
fn a_log_that_nobody_appends_to_finds_out_as_well() {
    let mut bench = bench();
    bench.stall_journal(true);
    // Any write will do; here it is a vote, refused or not.
    bench.append(OTHER, 0, &record(100, 1));
    bench.run_for(Nanos::from_millis(5));
    let span = handed_over_after(&mut bench).expect("the others were asked");
    assert!(span.0 < 2 * TIMEOUT.0, "after {span}");
}

#[test]
fn nothing_moves_while_the_others_cannot_do_without_it() {
    // All disks stand still: nobody answers for any block.
    let mut bench = bench();
    bench.peers.unacked = [LOG, OTHER].into();
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(handed_over_after(&mut bench), None);
    // All disks are as slow.
    let mut bench = self::bench();
    bench.peers.write_time = Nanos::from_millis(300);
    bench.run_for(Nanos::from_millis(20));
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(handed_over_after(&mut bench), None);
    // The third is gone: two are no majority without this one's disk.
    let mut bench = Bench::new();
    bench.append(LOG, 0, &record(100, 1));
    assert_eq!(handed_over_after(&mut bench), None);
    assert_eq!(bench.peers.beat_count, 2);
}

#[test]
fn whoever_nobody_relieves_steps_down_and_does_not_stand_again() {
    let mut bench = bench();
    bench.append(LOG, 0, &record(100, 1));
    let asked = bench.peers.vote_requests;
    let span = handed_over_after(&mut bench);
    assert!(span.is_some());
    // Both peers let it pass.
    bench.run_for(Nanos(2 * TIMEOUT.0));
    let request = bench.append(LOG, 1, &record(100, 2));
    bench.run_for(Nanos::from_millis(2_000));
    let reply = bench.client.appends[&request];
    assert_eq!(reply.reason, NotCommittedReason::NotLeader.code());
    assert_eq!(
        bench.peers.beat_count, 0,
        "its heartbeats speak for nothing"
    );
    assert_eq!(
        bench.peers.vote_requests, asked,
        "its vote could not become durable"
    );
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(1_000));
    assert!(bench.peers.vote_requests > asked);
    assert_eq!(bench.peers.beat_count, 2, "its disk is well again");
}

#[test]
fn a_disk_that_stalls_again_at_once_moves_nothing_for_a_while() {
    let mut bench = bench();
    bench.append(LOG, 0, &record(100, 1));
    assert!(handed_over_after(&mut bench).is_some());
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(3_000));
    assert_eq!(bench.peers.beat_count, 2, "nobody took over");
    bench.append(LOG, 1, &record(100, 2));
    assert_eq!(handed_over_after(&mut bench), None);
    bench.stall_journal(false);
    bench.run_for(Nanos::from_millis(9_000));
    // Its first write ends a rest, in which it was patient with its disk, too.
    bench.append(LOG, 2, &record(100, 3));
    bench.run_for(Nanos::from_millis(1_000));
    bench.append(LOG, 3, &record(100, 4));
    let span = handed_over_after(&mut bench).expect("a while has passed");
    assert!(span.0 < 2 * TIMEOUT.0, "after {span}");
    assert!(
        bench
            .peers
            .successors
            .iter()
            .all(|(to, _)| [NodeId(2), NodeId(3)].contains(to))
    );
}
