//! After a stall of the event loop, vote requests and heartbeats are waiting together.

use ringwood_core::frame::Lane;
use ringwood_core::frame::peer::{Beat, Heartbeat, VoteRequest};
use ringwood_core::id::Nanos;

use crate::support::Bench;
use crate::support::peer::{PEER, THIRD, TIMEOUT};

const GROUP: u32 = 1;
const TERM: u64 = 1_000;

fn heartbeat(round: u64) -> Heartbeat {
    let beat = Beat {
        term: TERM,
        commit: 0,
        durable: 0,
        round,
        group: GROUP,
    };
    Heartbeat {
        sent_at: round,
        timeout: TIMEOUT.0,
        beats: vec![beat],
        ..Heartbeat::default()
    }
}

/// A pre-vote request from node 3, which cannot reach the leader.
fn vote_request() -> VoteRequest {
    VoteRequest {
        term: TERM + 1,
        last_index: 1 << 40,
        last_term: TERM,
        group: GROUP,
        pre: 1,
        transfer: 0,
    }
}

/// Returns the votes granted after a stall, with or without a waiting heartbeat from the leader.
fn grants(has_heartbeat: bool) -> u64 {
    let mut bench = Bench::new();
    bench.peers.are_silent = true;
    bench.connect(THIRD, 3, Lane::Control);
    for round in 1..20 {
        bench.send(PEER, &heartbeat(round), &[]);
        bench.turn();
    }
    let granted = bench.peers.votes_granted;
    bench.now = bench.now.after(Nanos::from_millis(1_000));
    // Connections are not ordered among each other, so the request may be processed first.
    bench.send(THIRD, &vote_request(), &[]);
    if has_heartbeat {
        bench.send(PEER, &heartbeat(20), &[]);
    }
    bench.turns(3);
    bench.peers.votes_granted - granted
}

#[test]
fn a_stalled_follower_does_not_vote_against_a_live_leader() {
    assert_eq!(grants(false), 1, "the leader is gone");
    assert_eq!(
        grants(true),
        0,
        "the leader's heartbeat was waiting behind the request"
    );
}
