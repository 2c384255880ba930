//! A loop that comes late finds questions and heartbeats waiting side by side.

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

/// The third node, which does not hear the leader, asks whether it might be elected.
fn question() -> VoteRequest {
    VoteRequest {
        term: TERM + 1,
        last_index: 1 << 40,
        last_term: TERM,
        group: GROUP,
        pre: 1,
        transfer: 0,
    }
}

/// Answers given while the leader's heartbeats come, or do not.
fn grants(is_leader_there: bool) -> u64 {
    let mut bench = Bench::new();
    bench.peers.are_silent = true;
    bench.connect(THIRD, 3, Lane::Control);
    for round in 1..20 {
        bench.send(PEER, &heartbeat(round), &[]);
        bench.turn();
    }
    let granted = bench.peers.votes_granted;
    bench.now = bench.now.after(Nanos::from_millis(1_000));
    // The question came first, by chance: links have no order among each other.
    bench.send(THIRD, &question(), &[]);
    if is_leader_there {
        bench.send(PEER, &heartbeat(20), &[]);
    }
    bench.turns(3);
    bench.peers.votes_granted - granted
}

#[test]
fn a_freeze_of_its_own_does_not_turn_a_voter_against_its_leader() {
    assert_eq!(grants(false), 1, "the leader is gone");
    assert_eq!(grants(true), 0, "its word lay behind the question");
}
