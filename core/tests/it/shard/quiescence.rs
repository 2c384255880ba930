//! Quiescence: heartbeats omit the logs that all replicas have fully acknowledged. These tests
//! cover what wakes such a log, and how failures are still detected.

use ringwood_core::frame::code::Outcome;
use ringwood_core::frame::peer::{Heartbeat, HeartbeatAck};
use ringwood_core::id::Nanos;

use crate::support::Bench;
use crate::support::peer::{PEER, TIMEOUT, beat, heartbeat};
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;
const TERM: u64 = 1_000;

/// A leader whose two logs are both quiescent.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    bench.peers.quiescence_epoch = Some(7);
    bench.run_for(TIMEOUT);
    assert_eq!(bench.peers.beat_count, 0, "the logs did not quiesce");
    bench
}

#[test]
fn an_append_wakes_only_its_own_log() {
    let mut bench = bench();
    bench.run_for(Nanos(10 * TIMEOUT.0));
    assert!(bench.commits(LOG, 0, &record(100, 1)), "the node lost leadership");
    let mut beat_counts = Vec::new();
    for _ in 0..60 {
        bench.turn();
        beat_counts.push(bench.peers.beat_count);
    }
    assert_eq!(beat_counts.iter().max(), Some(&1), "only one log should wake");
    assert_eq!(beat_counts.last(), Some(&0));
}

#[test]
fn a_heartbeat_names_a_log_whose_acknowledgement_is_lost_before_its_block_is_resent() {
    let mut bench = bench();
    bench.run_for(Nanos(10 * TIMEOUT.0));
    bench.peers.are_silent = true;
    let request = bench.append(LOG, 0, &record(100, 1));
    bench.turns(3);
    bench.peers.are_silent = false;
    let sent_before = bench.last_sent(LOG);
    while bench.peers.beat_count == 0 {
        bench.turn();
        assert_eq!(bench.last_sent(LOG), sent_before, "only the retransmission has woken the log");
    }
    assert_eq!(bench.reply(request).outcome, Outcome::Committed.code());
}

#[test]
fn a_new_follower_epoch_wakes_every_log() {
    let mut bench = bench();
    // A new epoch means that some group on the peer has changed its leader or term, but not which.
    bench.peers.quiescence_epoch = Some(8);
    let mut beat_counts = Vec::new();
    for _ in 0..60 {
        bench.turn();
        beat_counts.push(bench.peers.beat_count);
    }
    assert!(beat_counts.contains(&2), "{beat_counts:?}");
    assert_eq!(beat_counts.last(), Some(&0), "the logs did not quiesce again");
}

#[test]
fn a_quiescent_leader_steps_down_when_its_followers_fall_silent() {
    let mut bench = bench();
    bench.end_rest(OTHER, 0);
    bench.peers.are_silent = true;
    bench.run_for(Nanos(TIMEOUT.0 / 2));
    let before = bench.peers.vote_requests;
    bench.run_for(Nanos(4 * TIMEOUT.0));
    bench.peers.are_silent = false;
    bench.turns(1);
    assert_eq!(bench.peers.vote_requests, before, "silent peers should record no vote requests");
    let request = bench.append(LOG, 0, &record(100, 1));
    let outcome = bench.reply(request).outcome;
    assert_eq!(outcome, Outcome::NotCommitted.code());
}

#[test]
fn a_quiescent_follower_campaigns_only_after_its_leaders_epoch_changes() {
    let mut bench = Bench::new();
    bench.end_rest(OTHER, 0);
    let mut heartbeat =
        Heartbeat { epoch: 5, ..heartbeat(vec![beat(LOG, TERM, 0), beat(OTHER, TERM, 0)]) };
    bench.send(PEER, &heartbeat, &[]);
    bench.turn();
    let before = bench.peers.vote_requests;
    heartbeat.beats.clear();
    let mut run_with_epoch = |bench: &mut Bench, epoch| {
        let end = bench.now.after(Nanos(10 * TIMEOUT.0));
        while bench.now < end {
            heartbeat.epoch = epoch;
            bench.send(PEER, &heartbeat, &[]);
            bench.turn();
        }
        bench.peers.vote_requests
    };
    assert_eq!(run_with_epoch(&mut bench, 5), before, "the node campaigned against a live leader");
    assert!(run_with_epoch(&mut bench, 6) > before, "the leader may have stepped down");
    assert_eq!(bench.peers.beat_count, 2);
}

/// A heartbeat for one log must not affect the others, whenever it arrives.
#[test]
fn an_election_in_one_log_does_not_disturb_another() {
    for phase in 0..40 {
        let mut bench = bench();
        bench.turns(phase);

        let heartbeat = Heartbeat { epoch: 7, ..heartbeat(vec![beat(OTHER, TERM, 0)]) };
        let before = bench.peers.vote_requests;
        bench.send(PEER, &heartbeat, &[]);
        bench.run_for(TIMEOUT);
        assert_eq!(bench.peers.vote_requests, before, "in phase {phase}");
        assert!(bench.commits(LOG, 0, &record(100, 1)), "in phase {phase}");
    }
}

/// The leader's new epoch may arrive in an acknowledgement, before the heartbeat that lists its
/// logs.
#[test]
fn a_follower_waits_for_the_first_heartbeat_of_a_new_epoch() {
    for phase in 0..40 {
        let mut bench = Bench::new();

        let beats = vec![beat(LOG, TERM, 0), beat(OTHER, TERM, 0)];
        let mut heartbeat = Heartbeat { epoch: 5, ..heartbeat(beats.clone()) };
        bench.send(PEER, &heartbeat, &[]);
        heartbeat.beats.clear();
        for _ in 0..phase + 60 {
            bench.send(PEER, &heartbeat, &[]);
            bench.turn();
        }
        let before = bench.peers.vote_requests;
        let ack = HeartbeatAck { epoch: 6, ..HeartbeatAck::default() };
        bench.send(PEER, &ack, &[]);
        bench.turns(5);
        heartbeat.epoch = 6;
        heartbeat.beats = beats;
        bench.send(PEER, &heartbeat, &[]);
        bench.turns(5);
        assert_eq!(bench.peers.vote_requests, before, "in phase {phase}");
    }
}
