//! One log cannot commit or cannot leave the journal. The ring must keep wrapping for the others.

use ringwood_core::frame::code::{BlockOutcome, NotCommittedReason, Outcome};
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::Shortage;

use super::journal_fixture::{corrupt, record_at};
use crate::support::peer::{PEER, vote_request};
use crate::support::wire::record;
use crate::support::{Bench, RING};

const STUCK: u32 = 1;
const HEALTHY: u32 = 2;
const TURNS_MAX: usize = 20_000;

/// Appends to the healthy log until the journal has started `files` more files. Retries appends
/// that are refused as overloaded.
fn advance_ring(bench: &mut Bench, sequence: &mut u64, files: u64) {
    let end = bench.disk.journal_file_count + files;
    let mut turns = 0;
    while bench.disk.journal_file_count < end {
        let request = bench.append(HEALTHY, *sequence, &record(40_000, *sequence as u8));
        while !bench.client.appends.contains_key(&request) {
            bench.turn();
            turns += 1;
            assert!(turns < TURNS_MAX, "the healthy log is stalled");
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

/// Reads as many bytes of the stuck log as `records` has. This may take several fetches, because no
/// reply spans segments and journal. The records must be of equal size.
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
    advance_ring(&mut bench, &mut sequence, 1);
    bench.peers.unacked.insert(STUCK);
    let records: Vec<_> = (0..4).map(|at| record(30_000, 0xA0 + at)).collect();
    let mut requests = Vec::new();
    for (at, record) in (0..).zip(&records) {
        requests.push(bench.append(STUCK, at, record));
        bench.turn();
    }
    // Each round wraps the ring three times. The last two start from a recovered journal.
    for _ in 0..3 {
        advance_ring(&mut bench, &mut sequence, 12);
        assert!(
            requests.iter().all(|request| !bench.client.appends.contains_key(request)),
            "an append was answered without a quorum"
        );
        bench.restart();
    }
    bench.peers.unacked.clear();
    // Retries find each record at its original offset.
    for (at, record) in (0..).zip(&records) {
        let request = bench.append(STUCK, at, record);
        bench.turns(2_000);
        let reply = bench.client.appends[&request];
        assert_eq!((reply.outcome, reply.offset), (Outcome::Committed.code(), at));
    }
    assert!(read(&mut bench, &records) == records.concat(), "the contents differ");
    // Once committed, the blocks move to a segment.
    advance_ring(&mut bench, &mut sequence, 12);
    assert!(read(&mut bench, &records) == records.concat(), "the contents differ");
}

const UNCOMMITTED: u8 = 5;

/// A log with a few uncommitted blocks in one journal write. The cache is empty, and the peer
/// denies having the blocks. Also returns the healthy log's next sequence number.
fn uncommitted() -> (Bench, u64) {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    bench.peers.unacked.insert(STUCK);
    for at in 0..UNCOMMITTED {
        bench.append(STUCK, at.into(), &record_at(at.into()));
        bench.turn();
    }
    // Relocation puts the blocks next to each other.
    advance_ring(&mut bench, &mut sequence, 6);
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    bench.restart();
    (bench, sequence)
}

/// Lets the peer serve and acknowledge the blocks, and asserts that all become readable.
fn assert_all_recover(bench: &mut Bench) {
    bench.peers.block_outcome = None;
    bench.turns(8_000);
    bench.peers.unacked.clear();
    bench.turns(2_000);
    let records = Vec::from_iter((0..UNCOMMITTED).map(|at| record_at(at.into())));
    assert!(read(bench, &records) == records.concat());
    assert_eq!(bench.alarms(), [""; 0]);
}

/// Corrupts the records whose bits are set in `mask`.
fn corrupt_set(bench: &mut Bench, mask: u8) {
    for at in (0..UNCOMMITTED).filter(|at| mask & 1 << at != 0) {
        assert!(corrupt(bench, at.into()) > 0);
    }
}

#[test]
fn corrupt_uncommitted_blocks_do_not_stop_their_shard() {
    // Every non-empty subset of the blocks.
    for mask in 1..1 << UNCOMMITTED {
        let (mut bench, mut sequence) = uncommitted();
        corrupt_set(&mut bench, mask);
        advance_ring(&mut bench, &mut sequence, 12);
        assert_all_recover(&mut bench);
    }
}

#[test]
fn blocks_after_a_gap_do_not_stop_their_shard() {
    for mask in 1..1 << UNCOMMITTED {
        let (mut bench, mut sequence) = uncommitted();
        corrupt_set(&mut bench, mask);
        for _ in 0..2 {
            bench.restart();
            advance_ring(&mut bench, &mut sequence, 12);
        }
        assert_all_recover(&mut bench);
    }
}

#[test]
fn a_replica_with_lost_blocks_stays_unsure_across_crashes() {
    for (mask, files) in [(0b00100, 1), (0b10000, 1), (0b10101, 2), (0b01010, 6)] {
        let (mut bench, mut sequence) = uncommitted();
        corrupt_set(&mut bench, mask);
        for _ in 0..12 {
            advance_ring(&mut bench, &mut sequence, files);
            // The crash loses the writes in flight.
            bench.stall_journal(true);
            bench.turns(50);
            bench.restart();
            let alarms = bench.alarms();
            let is_unsure = |text: &String| text.starts_with("log log-1: this replica is unsure");
            assert!(alarms.iter().any(is_unsure), "{alarms:?}");
        }
        assert_all_recover(&mut bench);
    }
}

#[test]
fn a_log_with_too_much_uncommitted_data_is_refused_without_affecting_others() {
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
        assert!(taken < 100, "uncommitted data is not bounded");
    }
    assert!(taken >= 6, "only {taken} blocks were accepted");
    advance_ring(&mut bench, &mut 0, 12);
}

/// Makes segment writes fail, appends until an append is refused, and returns the reason.
fn refusal_reason(bench: &mut Bench, sequence: &mut u64, shortage: Shortage) -> u8 {
    advance_ring(bench, sequence, 5);
    bench.disk.shortage = Some(shortage);
    loop {
        let request = bench.append(HEALTHY, *sequence, &record(40_000, 2));
        let reply = bench.reply(request);
        if reply.outcome != Outcome::Committed.code() {
            return reply.reason;
        }
        *sequence += 1;
    }
}

#[test]
fn a_full_disk_stops_appends_but_not_votes() {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    let reason = refusal_reason(&mut bench, &mut sequence, Shortage::Space);
    assert_eq!(reason, NotCommittedReason::DiskFull.code());
    // Hold elections until the votes have wrapped the ring twice.
    let end = bench.disk.journal_file_count + 9;
    let mut term = 1_000;
    while bench.disk.journal_file_count < end {
        let mut request = vote_request(STUCK, term);
        request.transfer = 1;
        let granted = bench.peers.votes_granted;
        bench.send(PEER, &request, &[]);
        bench.turns(3);
        assert!(bench.peers.votes_granted > granted, "no room for a vote in term {term}");
        term += 1;
    }
    bench.disk.shortage = None;
    bench.turns(2_000);
    advance_ring(&mut bench, &mut sequence, 9);
}

#[test]
fn running_out_of_file_descriptors_is_not_reported_as_a_full_disk() {
    let (mut bench, mut sequence) = (Bench::new(), 0);
    let reason = refusal_reason(&mut bench, &mut sequence, Shortage::Descriptors);
    assert_eq!(reason, NotCommittedReason::Overloaded.code());
    let alarms = bench.alarms();
    let has_alarm = |text: &str| alarms.iter().any(|alarm| alarm.starts_with(text));
    assert!(has_alarm("no file descriptor left"), "{alarms:?}");
    assert!(!has_alarm("disk full"), "{alarms:?}");
    bench.disk.shortage = None;
    bench.turns(2_000);
    advance_ring(&mut bench, &mut sequence, 9);
    let alarms = bench.alarms();
    assert!(alarms.is_empty(), "{alarms:?}");
}

/// Returns a leader whose disk is full and whose journal is full of committed blocks, and its
/// number of records. The journal files hold as many writes as in production.
fn full() -> (Bench, u64) {
    let mut bench = Bench::with_ring(Ring { file_size: 32 * RING.run_size as u64, ..RING });
    let mut sequence = 0;
    bench.disk.shortage = Some(Shortage::Space);
    while bench.commits(HEALTHY, sequence, &record(55_000, sequence as u8)) {
        sequence += 1;
    }
    (bench, sequence)
}

/// After a restart without peers, relocating blocks cannot free any journal file. The node must not
/// keep relocating them at the disk's full speed.
#[test]
fn relocation_stops_when_it_cannot_free_space() {
    let (mut bench, mut sequence) = full();
    bench.peers.are_silent = true;
    bench.restart();
    let before = bench.disk.journal_file_count;
    bench.turns(20_000);
    let started = bench.disk.journal_file_count - before;
    assert!(started < 30, "{started} journal files were written in 20 idle seconds");
    bench.peers.are_silent = false;
    bench.disk.shortage = None;
    bench.restart();
    advance_ring(&mut bench, &mut sequence, 9);
}

/// Only committed blocks can leave the journal. Without peers, the node must learn the commit index
/// from the block headers, each of which records it.
#[test]
fn a_full_journal_recovers_its_commit_index_without_peers() {
    let (mut bench, _) = full();
    bench.peers.are_silent = true;
    bench.restart();
    bench.disk.shortage = None;
    bench.turns(2_000);
    assert!(bench.has_segment(HEALTHY, 0), "no block has left the journal");
}

#[test]
fn a_log_that_waits_for_its_segments_leaves_room_to_others() {
    let mut bench = Bench::new();
    bench.disk.shortage = Some(Shortage::Space);
    let mut sequence = 0;
    while bench.commits(STUCK, sequence, &record(40_000, sequence as u8)) {
        sequence += 1;
        assert!(sequence < 100, "more records were accepted than the ring holds");
    }
    for at in 0..3 {
        assert!(bench.commits(HEALTHY, at, &record(40_000, at as u8)));
    }
    // A retry of a committed append still succeeds.
    let last = sequence - 1;
    assert!(bench.commits(STUCK, last, &record(40_000, last as u8)));
    bench.disk.shortage = None;
    let mut turns = 0;
    while !bench.commits(STUCK, sequence, &record(40_000, sequence as u8)) {
        turns += 1;
        assert!(turns < TURNS_MAX, "appends do not resume");
    }
}
