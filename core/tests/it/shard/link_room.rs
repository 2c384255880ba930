//! A leader whose host reports little room on the links to node 2.

use ringwood_core::frame::Lane;
use ringwood_core::frame::code::Outcome;
use ringwood_core::id::NodeId;
use ringwood_core::shard::Input;

use crate::support::Bench;
use crate::support::wire::record;

const SLOW: NodeId = NodeId(2);
const LAGGING: u32 = 1;
const QUIET: u32 = 2;

fn set_room(bench: &mut Bench, lane: Lane, room: u64) {
    bench.step(Input::LinkRoom(SLOW, lane, room));
}

/// Node 2 lacks `count` blocks of one log, which have committed through node 3. No lane to node 2 has room.
fn lagging(count: u64, size: usize) -> Bench {
    let mut bench = Bench::new();
    bench.join_third();
    set_room(&mut bench, Lane::Data, 0);
    set_room(&mut bench, Lane::Bulk, 0);
    bench.fill(LAGGING, 0..count, size);
    bench.turns(1_000);
    assert_eq!(bench.matched(LAGGING), 1, "only the leader's first block was sent");
    bench
}

/// Gives the data lane this room for one turn.
fn open_for_a_turn(bench: &mut Bench, room: u64) {
    set_room(bench, Lane::Data, room);
    bench.turn();
    set_room(bench, Lane::Data, 0);
}

#[test]
fn a_log_sends_blocks_until_the_room_is_used_up() {
    let mut bench = lagging(10, 1_000);
    assert_eq!(bench.observe().counters.link_waits, 1);
    for (room, matched) in [(1, 2), (3_500, 6), (u64::MAX, 11)] {
        open_for_a_turn(&mut bench, room);
        bench.turns(100);
        assert_eq!(bench.matched(LAGGING), matched, "with a room of {room}");
    }
}

#[test]
fn a_log_that_has_used_a_turns_room_asks_for_another_turn_only_while_the_link_has_room() {
    let mut bench = lagging(10, 1_000);
    let is_due = |bench: &Bench| bench.shard.as_ref().unwrap().deadline() <= bench.now;
    set_room(&mut bench, Lane::Data, 1);
    for matched in 2..11 {
        bench.turn();
        assert_eq!(bench.matched(LAGGING), matched);
        assert!(is_due(&bench));
    }
    set_room(&mut bench, Lane::Data, 0);
    bench.turns(3);
    assert!(!is_due(&bench));
}

#[test]
fn a_quiet_log_goes_ahead_of_a_lagging_one() {
    let mut bench = lagging(5, 10_000);
    let request = bench.append(QUIET, 0, &record(100, 0));
    assert_eq!(bench.reply(request).outcome, Outcome::Committed.code());
    assert_eq!(bench.matched(QUIET), 1);
    open_for_a_turn(&mut bench, 1);
    assert_eq!((bench.matched(QUIET), bench.matched(LAGGING)), (2, 1));
    open_for_a_turn(&mut bench, 1);
    assert_eq!(bench.matched(LAGGING), 2);
}

#[test]
fn two_lagging_logs_get_equal_bytes_whatever_their_blocks() {
    let mut bench = lagging(40, 1_000);
    bench.fill(QUIET, 0..5, 10_000);
    for _ in 0..5 {
        open_for_a_turn(&mut bench, 9_000);
    }
    let sizes = [(bench.matched(LAGGING) - 1) * 1_000, (bench.matched(QUIET) - 1) * 10_000];
    assert!(sizes.iter().all(|it| (15_000..=30_000).contains(it)), "{sizes:?}");
}

#[test]
fn chunks_wait_for_the_bulk_lane_and_fit_its_room() {
    let mut bench = lagging(60, 40_000);
    set_room(&mut bench, Lane::Data, u64::MAX);
    bench.turns(500);
    assert!(bench.peers.chunks.is_empty());
    set_room(&mut bench, Lane::Bulk, 1);
    bench.turns(2_000);
    assert_eq!(bench.peers.chunks[..3], [2, 3, 4], "each chunk has one block");
    assert_eq!(bench.matched(LAGGING), 61);
}
