//! A restarted node delays its votes until it has heard from all peers, because any of them may
//! know that its disk has lost acknowledged writes.

use ringwood_core::frame::Lane;
use ringwood_core::frame::greeting::Hello;

use crate::support::Bench;
use crate::support::peer::{PEER, THIRD, handshake, hello, vote_request};

const GROUP: u32 = 1;

/// A restarted node that gets vote requests from node 3, while node 2 has not connected yet.
fn restarted() -> Bench {
    let mut bench = Bench::new();
    bench.peers.are_silent = true;
    bench.restart_unconnected();
    bench.peers.votes_granted = 0;
    bench.connect(THIRD, 3, Lane::Control);
    request_votes(&mut bench, 20);
    assert_eq!(bench.peers.votes_granted, 0, "the node voted before hearing from node 2");
    bench
}

/// Sends `count` vote requests, 10 ms apart.
fn request_votes(bench: &mut Bench, count: usize) {
    for _ in 0..count {
        bench.send(THIRD, &vote_request(GROUP, 1_000), &[]);
        bench.turns(10);
    }
}

#[test]
fn a_restarted_node_votes_once_all_peers_have_connected_or_timed_out() {
    let mut bench = restarted();
    bench.connect(PEER, 2, Lane::Control);
    request_votes(&mut bench, 1);
    assert!(bench.peers.votes_granted > 0, "all peers have connected");
    let mut bench = restarted();
    request_votes(&mut bench, 35);
    assert!(bench.peers.votes_granted > 0, "the wait for node 2 should time out");
}

#[test]
fn a_peer_that_reports_a_higher_durable_lsn_stops_a_node_from_voting() {
    let mut bench = restarted();
    let report = Hello { heard_through: 1 << 30, heard_generation: 1, ..hello(2, Lane::Control) };
    bench.inbox.push((PEER, handshake(&report)));
    request_votes(&mut bench, 100);
    assert_eq!(bench.peers.votes_granted, 0);
    let is_report = |text: &String| text.contains("reported durable to node-2");
    assert_eq!(bench.notices.iter().filter(|text| is_report(text)).count(), 1);
}
