//! A node that has just begun and is asked for its vote: somebody else may know that it has forgotten one.

use ringwood_core::frame::Lane;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::peer::VoteRequest;

use crate::support::Bench;
use crate::support::peer::{PEER, THIRD, hello};

const GROUP: u32 = 1;

/// A node that comes back, and the third, which asks whether it might be elected; not the second yet.
fn asked() -> Bench {
    let mut bench = Bench::new();
    bench.peers.are_silent = true;
    bench.restart_unconnected();
    bench.peers.votes_granted = 0;
    bench.send(THIRD, &hello(3, Lane::Control), &[]);
    ask(&mut bench, 20);
    assert_eq!(
        bench.peers.votes_granted, 0,
        "the second may have been told more"
    );
    bench
}

/// Asks so many times, once in 10 ms.
fn ask(bench: &mut Bench, count: usize) {
    for _ in 0..count {
        bench.send(THIRD, &question(), &[]);
        bench.turns(10);
    }
}

fn question() -> VoteRequest {
    VoteRequest {
        term: 1_000,
        last_index: 1 << 40,
        last_term: 999,
        group: GROUP,
        pre: 0,
        transfer: 0,
    }
}

#[test]
fn nobody_gets_a_vote_before_who_may_know_more_was_there() {
    let mut bench = asked();
    bench.send(PEER, &hello(2, Lane::Control), &[]);
    ask(&mut bench, 1);
    assert!(bench.peers.votes_granted > 0, "nobody knows more");
    let mut bench = asked();
    ask(&mut bench, 35);
    assert!(bench.peers.votes_granted > 0, "it does not come");
}

#[test]
fn who_was_told_more_keeps_a_node_from_voting() {
    let mut bench = asked();
    let witness = Hello {
        heard_through: 1 << 30,
        heard_life: 1,
        ..hello(2, Lane::Control)
    };
    bench.send(PEER, &witness, &[]);
    ask(&mut bench, 100);
    assert_eq!(bench.peers.votes_granted, 0);
    let is_told = |text: &String| text.contains("reported durable to node-2");
    assert_eq!(bench.notices.iter().filter(|text| is_told(text)).count(), 1);
}
