//! Logs that heartbeats leave out, since everybody knows all of them: what brings them back, and who
//! still counts as there.

use ringwood_core::frame::code::Outcome;
use ringwood_core::frame::peer::{Heartbeat, HeartbeatAck};
use ringwood_core::id::Nanos;

use crate::support::Bench;
use crate::support::peer::{PEER, TIMEOUT, beat, heartbeat};
use crate::support::wire::record;

const LOG: u32 = 1;
const OTHER: u32 = 2;
const TERM: u64 = 1_000;

/// A shard that leads both logs, and has said all of them.
fn bench() -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    bench.peers.quiescence_epoch = Some(7);
    bench.run_for(TIMEOUT);
    assert_eq!(bench.peers.beat_count, 0, "nothing is left to be said");
    bench
}

#[test]
fn a_leader_says_what_is_new_and_leads_on() {
    let mut bench = bench();
    bench.run_for(Nanos(10 * TIMEOUT.0));
    assert!(bench.commits(LOG, 0, &record(100, 1)), "it still leads");
    let mut said = Vec::new();
    for _ in 0..60 {
        bench.turn();
        said.push(bench.peers.beat_count);
    }
    assert_eq!(said.iter().max(), Some(&1), "one log has news");
    assert_eq!(said.last(), Some(&0));
}

#[test]
fn whoever_may_have_left_is_asked_about_every_log() {
    let mut bench = bench();
    // One of its groups has another leader, or another term. Which one it does not say.
    bench.peers.quiescence_epoch = Some(8);
    let mut said = Vec::new();
    for _ in 0..60 {
        bench.turn();
        said.push(bench.peers.beat_count);
    }
    assert!(said.contains(&2), "{said:?}");
    assert_eq!(said.last(), Some(&0), "and pledges anew");
}

#[test]
fn a_leader_whose_followers_fall_silent_leads_no_more() {
    let mut bench = bench();
    bench.peers.are_silent = true;
    bench.run_for(Nanos(TIMEOUT.0 / 2));
    let before = bench.peers.vote_requests;
    bench.run_for(Nanos(4 * TIMEOUT.0));
    bench.peers.are_silent = false;
    bench.turns(1);
    assert_eq!(
        bench.peers.vote_requests, before,
        "nobody hears whether it stands for election"
    );
    let request = bench.append(LOG, 0, &record(100, 1));
    let outcome = bench.reply(request).outcome;
    assert_eq!(outcome, Outcome::NotCommitted.code());
}

#[test]
fn a_follower_is_patient_while_its_leader_says_nothing_new() {
    let mut bench = Bench::new();

    let mut heartbeat = Heartbeat {
        epoch: 5,
        ..heartbeat(vec![beat(LOG, TERM, 0), beat(OTHER, TERM, 0)])
    };
    bench.send(PEER, &heartbeat, &[]);
    bench.turn();
    let before = bench.peers.vote_requests;
    heartbeat.beats.clear();
    let mut play = |bench: &mut Bench, epoch| {
        let end = bench.now.after(Nanos(10 * TIMEOUT.0));
        while bench.now < end {
            heartbeat.epoch = epoch;
            bench.send(PEER, &heartbeat, &[]);
            bench.turn();
        }
        bench.peers.vote_requests
    };
    assert_eq!(play(&mut bench, 5), before, "its leader lives");
    assert!(play(&mut bench, 6) > before, "it lives, and may not lead");
    assert_eq!(bench.peers.beat_count, 2);
}

/// A peer's word about one log says nothing against the others, whenever it comes.
#[test]
fn an_election_in_one_log_moves_no_other() {
    for phase in 0..40 {
        let mut bench = bench();
        bench.turns(phase);

        let heartbeat = Heartbeat {
            epoch: 7,
            ..heartbeat(vec![beat(OTHER, TERM, 0)])
        };
        let before = bench.peers.vote_requests;
        bench.send(PEER, &heartbeat, &[]);
        bench.run_for(TIMEOUT);
        assert_eq!(bench.peers.vote_requests, before, "in phase {phase}");
        assert!(bench.commits(LOG, 0, &record(100, 1)), "in phase {phase}");
    }
}

/// The leader's epoch may be heard from its answer first, and what it leads a while later.
#[test]
fn a_follower_waits_until_its_leader_has_said_everything_again() {
    for phase in 0..40 {
        let mut bench = Bench::new();

        let beats = vec![beat(LOG, TERM, 0), beat(OTHER, TERM, 0)];
        let mut heartbeat = Heartbeat {
            epoch: 5,
            ..heartbeat(beats.clone())
        };
        bench.send(PEER, &heartbeat, &[]);
        heartbeat.beats.clear();
        for _ in 0..phase + 60 {
            bench.send(PEER, &heartbeat, &[]);
            bench.turn();
        }
        let before = bench.peers.vote_requests;
        let answer = HeartbeatAck {
            epoch: 6,
            ..HeartbeatAck::default()
        };
        bench.send(PEER, &answer, &[]);
        bench.turns(5);
        heartbeat.epoch = 6;
        heartbeat.beats = beats;
        bench.send(PEER, &heartbeat, &[]);
        bench.turns(5);
        assert_eq!(bench.peers.vote_requests, before, "in phase {phase}");
    }
}
