//! A log that goes nowhere, beside one that goes on: the ring goes round all the same.

use ringwood_core::frame::code::{BlockOutcome, NotCommittedReason, Outcome};
use ringwood_core::frame::peer::VoteRequest;
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::Shortage;

use super::journaled::{corrupt, record_at};
use crate::support::peer::PEER;
use crate::support::wire::record;
use crate::support::{Bench, RING};

const STUCK: u32 = 1;
const WELL: u32 = 2;
const TURNS_MAX: usize = 20_000;

/// Appends to the log that is well, one record after another, until `files` more files were begun.
/// Every one of them must be committed.
fn turn_the_ring(bench: &mut Bench, sequence: &mut u64, files: u64) {
    let end = bench.disk.journal_file_count + files;
    let mut turns = 0;
    while bench.disk.journal_file_count < end {
        let request = bench.append(WELL, *sequence, &record(40_000, *sequence as u8));
        while !bench.client.appends.contains_key(&request) {
            bench.turn();
            turns += 1;
            assert!(turns < TURNS_MAX, "the other log stands still");
        }
        let reply = bench.client.appends[&request];
        if reply.outcome == Outcome::Committed.code() {
            assert_eq!(reply.offset, *sequence);
            *sequence += 1;
        } else {
            assert_eq!(reply.reason, NotCommittedReason::Overloaded.code());
            bench.turn();
        }
    }
}

/// As many records of the stuck log as these, which are of one size: some may be in segments by now, and
/// no answer has both.
fn read(bench: &mut Bench, records: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < records.concat().len() {
        let next = bytes.len() / records[0].len();
        let more = bench.fetch(STUCK, next as u64);
        assert!(!more.is_empty(), "nothing from {next} on");
        bytes.extend(more);
    }
    bytes
}

#[test]
fn a_log_without_a_quorum_does_not_stop_its_shard() {
    let mut bench = Bench::new();
    let mut sequence = 0;
    turn_the_ring(&mut bench, &mut sequence, 1);
    bench.peers.unacked.insert(STUCK);
    let records: Vec<_> = (0..4).map(|at| record(30_000, 0xA0 + at)).collect();
    let mut requests = Vec::new();
    for (at, record) in (0..).zip(&records) {
        requests.push(bench.append(STUCK, at, record));
        bench.turn();
    }
    // Three times round, twice from what a restart found.
    for _ in 0..3 {
        turn_the_ring(&mut bench, &mut sequence, 12);
        assert!(
            requests
                .iter()
                .all(|request| !bench.client.appends.contains_key(request)),
            "nobody else has these"
        );
        bench.restart();
    }
    bench.peers.unacked.clear();
    // The client tries again: each is there, once, at its offset.
    for (at, record) in (0..).zip(&records) {
        let request = bench.append(STUCK, at, record);
        bench.turns(2_000);
        let reply = bench.client.appends[&request];
        assert_eq!(
            (reply.outcome, reply.offset),
            (Outcome::Committed.code(), at)
        );
    }
    assert!(
        read(&mut bench, &records) == records.concat(),
        "byte for byte"
    );
    // And now it leaves the journal like any other.
    turn_the_ring(&mut bench, &mut sequence, 12);
    assert!(
        read(&mut bench, &records) == records.concat(),
        "byte for byte"
    );
}

const UNDECIDED: u8 = 5;

/// A log of a few blocks that no quorum has acknowledged, all in one run; nothing of it is in memory, and
/// the peer says that it has none of it.
fn undecided() -> (Bench, u64) {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    bench.peers.unacked.insert(STUCK);
    for at in 0..UNDECIDED {
        bench.append(STUCK, at.into(), &record_at(at.into()));
        bench.turn();
    }
    // Once put again they stand side by side.
    turn_the_ring(&mut bench, &mut sequence, 6);
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    bench.restart();
    (bench, sequence)
}

/// The peer has the blocks after all, and acknowledges them: all are there.
fn assert_all_come_back(bench: &mut Bench) {
    bench.peers.block_outcome = None;
    bench.turns(8_000);
    bench.peers.unacked.clear();
    bench.turns(2_000);
    let records = (0..UNDECIDED).map(|at| record_at(at.into()));
    assert!(bench.fetch(STUCK, 0) == records.collect::<Vec<_>>().concat());
    assert_eq!(bench.alarms(), [""; 0]);
}

/// The disk loses those of them whose bit is set.
fn rot(bench: &mut Bench, rotten: u8) {
    for at in (0..UNDECIDED).filter(|at| rotten & 1 << at != 0) {
        assert!(corrupt(bench, at.into()) > 0);
    }
}

#[test]
fn undecided_blocks_that_rot_do_not_stop_their_shard() {
    // Each set of them, the last one and all of them, too.
    for rotten in 1..1 << UNDECIDED {
        let (mut bench, mut sequence) = undecided();
        rot(&mut bench, rotten);
        turn_the_ring(&mut bench, &mut sequence, 12);
        assert_all_come_back(&mut bench);
    }
}

#[test]
fn blocks_behind_a_hole_do_not_stop_their_shard() {
    for rotten in 1..1 << UNDECIDED {
        let (mut bench, mut sequence) = undecided();
        rot(&mut bench, rotten);
        for _ in 0..2 {
            bench.restart();
            turn_the_ring(&mut bench, &mut sequence, 12);
        }
        assert_all_come_back(&mut bench);
    }
}

#[test]
fn whenever_a_crash_comes_the_voter_knows_that_it_lacks_blocks() {
    for (rotten, files) in [(0b00100, 1), (0b10000, 1), (0b10101, 2), (0b01010, 6)] {
        let (mut bench, mut sequence) = undecided();
        rot(&mut bench, rotten);
        for _ in 0..12 {
            turn_the_ring(&mut bench, &mut sequence, files);
            // What is on its way then is lost.
            bench.stall_journal(true);
            bench.turns(50);
            bench.restart();
            let complaints = bench.alarms();
            let is_unsure = |text: &String| text.starts_with("log log-1: this replica is unsure");
            assert!(complaints.iter().any(is_unsure), "{complaints:?}");
        }
        assert_all_come_back(&mut bench);
    }
}

#[test]
fn a_log_that_takes_too_much_is_refused_alone() {
    let mut bench = Bench::new();
    bench.peers.unacked.insert(STUCK);
    let mut taken = 0;
    loop {
        let request = bench.append(STUCK, taken, &record(40_000, 1));
        bench.turn();
        bench.turn();
        match bench.client.appends.get(&request) {
            None => taken += 1,
            Some(reply) => {
                assert_eq!(reply.reason, NotCommittedReason::Overloaded.code());
                break;
            }
        }
        assert!(taken < 100, "what is undecided was to be bounded");
    }
    assert!(taken >= 6, "{taken} blocks are far from the bound");
    turn_the_ring(&mut bench, &mut 0, 12);
}

/// Appends to a log until that is refused, for want of something, and says by which reason.
fn refused_for_want(bench: &mut Bench, sequence: &mut u64, shortage: Shortage) -> u8 {
    turn_the_ring(bench, sequence, 5);
    bench.disk.shortage = Some(shortage);
    loop {
        let request = bench.append(WELL, *sequence, &record(40_000, 2));
        let reply = bench.reply(request);
        if reply.outcome != Outcome::Committed.code() {
            return reply.reason;
        }
        *sequence += 1;
    }
}

#[test]
fn a_full_disk_stops_appends_and_no_vote() {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    let reason = refused_for_want(&mut bench, &mut sequence, Shortage::Space);
    assert_eq!(reason, NotCommittedReason::DiskFull.code());
    // Elections without end fill the ring several times with votes.
    let end = bench.disk.journal_file_count + 9;
    let mut term = 1_000;
    while bench.disk.journal_file_count < end {
        let request = VoteRequest {
            term,
            last_index: 1 << 40,
            last_term: term - 1,
            group: STUCK,
            pre: 0,
            transfer: 1,
        };
        let granted = bench.peers.votes_granted;
        bench.send(PEER, &request, &[]);
        bench.turns(3);
        assert!(
            bench.peers.votes_granted > granted,
            "no room for a vote in term {term}"
        );
        term += 1;
    }
    bench.disk.shortage = None;
    bench.turns(2_000);
    turn_the_ring(&mut bench, &mut sequence, 9);
}

#[test]
fn a_node_without_descriptors_goes_on_and_does_not_blame_its_disk() {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    let reason = refused_for_want(&mut bench, &mut sequence, Shortage::Descriptors);
    assert_eq!(reason, NotCommittedReason::Overloaded.code());
    let alarms = bench.alarms();
    let is_said = |text: &str| alarms.iter().any(|alarm| alarm.starts_with(text));
    assert!(is_said("no file descriptor left"), "{alarms:?}");
    assert!(!is_said("disk full"), "{alarms:?}");
    bench.disk.shortage = None;
    bench.turns(2_000);
    turn_the_ring(&mut bench, &mut sequence, 9);
    let alarms = bench.alarms();
    assert!(alarms.is_empty(), "{alarms:?}");
}

/// A disk that takes no segment, and a ring that is full for that: of decided blocks, in files of as
/// many runs as a node's have. And how many records were taken.
fn full() -> (Bench, u64) {
    let mut bench = Bench::with_ring(Ring {
        file_size: 32 * RING.run_size as u64,
        ..RING
    });
    let mut sequence = 0;
    bench.disk.shortage = Some(Shortage::Space);
    while bench.commits(WELL, sequence, &record(55_000, sequence as u8)) {
        sequence += 1;
    }
    (bench, sequence)
}

/// A full disk, then a restart without the others: all that the ring holds is undecided by then, and
/// no file of it can be made free by putting its blocks again. The loop did so all the same, as fast
/// as the disk wrote.
#[test]
fn what_cannot_make_room_is_not_put_again_and_again() {
    let (mut bench, mut sequence) = full();
    bench.peers.are_silent = true;
    bench.restart();
    let begun = bench.disk.journal_file_count;
    bench.turns(20_000);
    let entered = bench.disk.journal_file_count - begun;
    assert!(
        entered < 30,
        "{entered} files were written in 20 s for nothing"
    );
    bench.peers.are_silent = false;
    bench.disk.shortage = None;
    bench.restart();
    turn_the_ring(&mut bench, &mut sequence, 9);
}

/// What is decided leaves the journal. A node whose ring is full of such blocks must know that they
/// are though it has no room for others, and nobody is there to tell: each says it of those before.
#[test]
fn a_full_journal_tells_after_a_restart_what_is_decided() {
    let (mut bench, _) = full();
    bench.peers.are_silent = true;
    bench.restart();
    bench.disk.shortage = None;
    bench.turns(2_000);
    assert!(bench.has_segment(WELL, 0), "what is decided has left");
}

#[test]
fn a_log_that_waits_for_its_segments_leaves_room_to_others() {
    let mut bench = Bench::new();
    bench.disk.shortage = Some(Shortage::Space);
    let mut sequence = 0;
    while bench.commits(STUCK, sequence, &record(40_000, sequence as u8)) {
        sequence += 1;
        assert!(sequence < 100, "more than the ring holds");
    }
    for at in 0..3 {
        assert!(bench.commits(WELL, at, &record(40_000, at as u8)));
    }
    // What was acknowledged is told again to whoever asks.
    let last = sequence - 1;
    assert!(bench.commits(STUCK, last, &record(40_000, last as u8)));
    bench.disk.shortage = None;
    let mut turns = 0;
    while !bench.commits(STUCK, sequence, &record(40_000, sequence as u8)) {
        turns += 1;
        assert!(turns < TURNS_MAX, "it does not go on with space");
    }
}
