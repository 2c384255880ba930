//! After a stall of the event loop, vote requests and heartbeats are waiting together.

use ringwood_core::frame::Lane;
use ringwood_core::frame::peer::VoteRequest;
use ringwood_core::id::Nanos;

use crate::support::Bench;
use crate::support::peer::{THIRD, vote_request};

const GROUP: u32 = 1;
const TERM: u64 = 1_000;

/// Returns the votes granted after a stall, with or without a waiting heartbeat from the leader.
fn grants(has_heartbeat: bool) -> u64 {
    let mut bench = Bench::new();
    bench.peers.are_silent = true;
    bench.connect(THIRD, 3, Lane::Control);
    for _ in 1..20 {
        bench.send_heartbeat(TERM, GROUP, 0);
        bench.turn();
    }
    let granted = bench.peers.votes_granted;
    bench.now = bench.now.after(Nanos::from_millis(1_000));
    // Connections are not ordered among each other, so the request may be processed first.
    let request = vote_request(GROUP, TERM + 1);
    bench.send(THIRD, &VoteRequest { pre: 1, ..request }, &[]);
    if has_heartbeat {
        bench.send_heartbeat(TERM, GROUP, 0);
    }
    bench.turns(3);
    bench.peers.votes_granted - granted
}

#[test]
fn a_stalled_follower_does_not_vote_against_a_live_leader() {
    assert_eq!(grants(false), 1, "the leader is gone");
    assert_eq!(grants(true), 0, "the leader's heartbeat was waiting behind the request");
}
