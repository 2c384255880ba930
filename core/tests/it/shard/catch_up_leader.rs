//! Catch-up from another follower, as the leader sees it: when it refers a lagging follower to
//! another, and when it sends the blocks itself.

use ringwood_core::frame::peer::{Referral, ReferralEnd};
use ringwood_core::id::{Nanos, NodeId};
use ringwood_core::shard::Input;

use crate::support::Bench;
use crate::support::peer::PEER;
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;
/// More records than the cache or the journal holds.
const COUNT: u64 = 60;

/// Returns a leader whose node 2 is offline and far behind, and that node's match index. Node 3 has
/// all blocks. With `has_reported`, it has also sent their checksum.
fn leader(has_reported: bool) -> (Bench, u64) {
    leader_with_latency(has_reported, Nanos(0))
}

/// Like `leader`, with added network latency.
fn leader_with_latency(has_reported: bool, latency: Nanos) -> (Bench, u64) {
    let mut bench = Bench::new();
    bench.peers.latency = latency;
    bench.join_third();
    bench.fill(LOG, 0..4, RECORD_SIZE);
    bench.turns(200);
    let matched = bench.matched(LOG);
    bench.peers.offline = Some(NodeId(2));
    bench.fill(LOG, 4..COUNT, RECORD_SIZE);
    if has_reported {
        bench.report_checksum(NodeId(3), LOG, COUNT + 1);
        bench.turns(2);
    }
    assert!(bench.peers.chunks.is_empty(), "blocks were sent to an offline node");
    (bench, matched)
}

fn reconnect(bench: &mut Bench) {
    bench.peers.offline = None;
    bench.turns(60);
}

/// Node 2 acknowledges the log through `index`.
fn acknowledge(bench: &mut Bench, referral: &Referral, index: u64) {
    let ack = bench.peers.ack(NodeId(2), LOG, referral.term, index);
    bench.inbox.push(ack);
}

fn end_of(referral: &Referral) -> ReferralEnd {
    ReferralEnd { term: referral.term, source: referral.source, group: referral.group }
}

#[test]
fn a_follower_far_behind_is_referred_to_one_that_has_the_blocks() {
    let (mut bench, matched) = leader(true);
    reconnect(&mut bench);
    let [referral] = bench.peers.referrals[..] else {
        panic!("expected exactly one: {:?}", bench.peers.referrals)
    };
    assert_eq!((referral.first, referral.last), (matched + 1, COUNT + 1));
    assert_eq!((referral.source, referral.group), (3, LOG));
    // While the follower makes progress, the leader sends it no blocks.
    let mut through = matched;
    while through < COUNT + 1 {
        through = (through + 3).min(COUNT + 1);
        acknowledge(&mut bench, &referral, through);
        bench.turns(1_500);
        assert!(bench.peers.chunks.is_empty());
    }
    assert_eq!(bench.peers.referrals.len(), 1);
    // Then normal replication resumes.
    assert!(bench.commits(LOG, COUNT, &record(RECORD_SIZE, 1)));
    bench.turns(4);
    assert_eq!(bench.matched(LOG), COUNT + 2);
    assert!(bench.peers.chunks.is_empty());
}

#[test]
fn the_leader_sends_the_rest_when_a_follower_ends_its_referral() {
    let (mut bench, matched) = leader(true);
    reconnect(&mut bench);
    let referral = bench.peers.referrals[0];
    acknowledge(&mut bench, &referral, matched + 9);
    bench.send(PEER, &end_of(&referral), &[]);
    bench.turns(400);
    assert_eq!(bench.peers.chunks[0], matched + 10, "acknowledged blocks were sent again");
    assert!(bench.peers.chunks.is_sorted(), "a chunk was sent twice: {:?}", bench.peers.chunks);
    assert_eq!(bench.matched(LOG), COUNT + 1);
    assert_eq!(bench.peers.referrals.len(), 1, "the failed source was used again");
}

#[test]
fn the_leader_sends_the_blocks_when_a_referral_makes_no_progress() {
    let (mut bench, matched) = leader(true);
    reconnect(&mut bench);
    bench.turns(1_900);
    assert_eq!((bench.peers.referrals.len(), bench.peers.chunks.len()), (1, 0));
    bench.turns(600);
    assert_eq!(bench.peers.chunks[0], matched + 1);
    assert_eq!(bench.matched(LOG), COUNT + 1);
    assert_eq!(bench.peers.referrals.len(), 1);
}

#[test]
fn a_source_must_have_reported_a_matching_checksum() {
    // Node 3 has reported no checksum, or a different one.
    for differs in [false, true] {
        let (mut bench, matched) = leader(false);
        if differs {
            bench.peers.diverged.insert(NodeId(3), (matched + 5, 1));
            bench.report_checksum(NodeId(3), LOG, matched + 1);
            bench.turns(2);
            bench.report_checksum(NodeId(3), LOG, COUNT + 1);
            bench.turns(2);
        }
        reconnect(&mut bench);
        bench.turns(400);
        assert!(bench.peers.referrals.is_empty());
        assert_eq!(bench.peers.chunks[0], matched + 1);
        if !differs {
            assert_eq!(bench.matched(LOG), COUNT + 1);
        }
    }
}

#[test]
fn nothing_is_read_for_an_offline_follower() {
    let (mut bench, _) = leader(true);
    bench.turns(400);
    let read = bench.disk.segment_read_size;
    bench.turns(5_000);
    assert_eq!(bench.disk.segment_read_size, read);
    // The referral follows soon after the follower returns.
    reconnect(&mut bench);
    assert_eq!(bench.peers.referrals.len(), 1);
}

#[test]
fn no_referral_is_made_over_a_high_latency_link() {
    let (mut bench, matched) = leader_with_latency(true, Nanos::from_millis(30));
    reconnect(&mut bench);
    bench.turns(400);
    assert!(bench.peers.referrals.is_empty());
    assert_eq!(bench.peers.chunks[0], matched + 1);
    assert_eq!(bench.matched(LOG), COUNT + 1);
}

#[test]
fn an_unexpected_referral_end_is_ignored() {
    let (mut bench, _) = leader(true);
    let mut stray = ReferralEnd { term: 1, source: 3, group: LOG };
    bench.send(PEER, &stray, &[]);
    stray.group = 77;
    bench.send(PEER, &stray, &[]);
    reconnect(&mut bench);
    let referral = bench.peers.referrals[0];
    let end = end_of(&referral);
    for term in [referral.term - 1, referral.term + 1] {
        bench.send(PEER, &ReferralEnd { term, ..end }, &[]);
    }
    for source in [0, 1, 2, u64::MAX] {
        bench.send(PEER, &ReferralEnd { source, ..end }, &[]);
    }
    bench.turns(100);
    assert_eq!((bench.peers.referrals.len(), bench.peers.chunks.len()), (1, 0));
}

#[test]
fn a_reconnect_repeats_the_referral_with_the_same_source() {
    let (mut bench, matched) = leader(true);
    reconnect(&mut bench);
    let referral = bench.peers.referrals[0];
    acknowledge(&mut bench, &referral, matched + 6);
    bench.turns(2);
    bench.step(Input::PeerConnected(NodeId(2)));
    bench.turns(60);
    assert_eq!(bench.peers.referrals.len(), 2);
    let again = bench.peers.referrals[1];
    assert_eq!((again.first, again.source), (matched + 7, 3));
    assert!(bench.peers.chunks.is_empty());
}
