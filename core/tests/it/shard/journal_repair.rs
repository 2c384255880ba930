//! Journal blocks that become corrupt while the node runs. It fetches them from a peer and writes
//! them to the journal again.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome};
use ringwood_core::id::Nanos;
use ringwood_core::log::ring::Ring;

use super::journal_fixture::{COUNT, LOG, corrupt, leader, read_on, record_at};
use crate::support::wire::record;
use crate::support::{Bench, RING};

/// Like `leader`, with an empty cache.
pub(super) fn cold() -> Bench {
    let mut bench = leader();
    bench.restart();
    assert!(!bench.has_segment(LOG, 0), "the log has left the journal");
    bench
}

#[test]
fn a_corrupt_journal_block_is_fetched_from_a_peer() {
    for hit in 0..COUNT {
        let mut bench = cold();
        assert_eq!(corrupt(&mut bench, hit), 1);
        assert_eq!(read_on(&mut bench, 0), hit, "the read should stop at the corrupt block");
        assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
        bench.turns(10);
        assert_eq!(bench.peers.block_requests.len(), 1, "the block should be requested once");
        let text = format!("log log-1: blocks {} to ", hit + 2);
        assert!(bench.notices[0].starts_with(&text), "{:?}", bench.notices);
        assert_eq!(bench.notices.len(), 1);
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
        // The repaired copy is on disk, so no further request is needed.
        assert_eq!(bench.peers.block_requests.len(), 1);
    }
}

#[test]
fn journal_damage_is_logged_at_startup() {
    let mut bench = cold();
    assert_eq!(corrupt(&mut bench, 2), 1);
    assert_eq!(bench.notices, [""; 0]);
    bench.restart();
    let text = "journal file 0 is damaged at ";
    assert!(bench.notices[0].starts_with(text), "{:?}", bench.notices);
}

#[test]
fn a_block_that_no_peer_serves_is_refused_until_one_does() {
    for outcome in [BlockOutcome::Lost, BlockOutcome::Absent, BlockOutcome::Busy] {
        let mut bench = cold();
        bench.peers.block_outcome = Some(outcome);
        assert_eq!(corrupt(&mut bench, 2), 1);
        for _ in 0..3 {
            assert_eq!(read_on(&mut bench, 0), 2);
            assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
        }
        // One alarm names the blocks and each peer's reply. Node 3 has not joined.
        let alarms = bench.alarms();
        assert_eq!(alarms.len(), 1, "{alarms:?}");
        let begin = "log log-1: blocks 4 to ";
        assert!(alarms[0].starts_with(begin), "{alarms:?}");
        assert!(alarms[0].contains("in journal file 0 at byte "));
        assert!(alarms[0].contains("; readable records resume at offset 3; "));
        assert!(alarms[0].contains("; node-2 "));
        assert!(alarms[0].contains("; node-3 does not answer"));
        // Records after the damage stay readable.
        assert_eq!(read_on(&mut bench, 3), COUNT);
        bench.peers.block_outcome = None;
        bench.turns(6_000);
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
    }
}

#[test]
fn the_journal_wraps_past_a_lost_block_of_its_only_busy_log() {
    // No other log advances the ring, and this log's backlog limit is far below the ring's size.
    let mut bench = Bench::with_ring(Ring { file_count: 5, ..RING });
    for at in 0..COUNT {
        assert!(bench.commits(LOG, at, &record_at(at)));
    }
    bench.restart();
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    assert_eq!(corrupt(&mut bench, 2), 1);
    assert_eq!(read_on(&mut bench, 0), 2);
    let mut sequence = COUNT;
    while bench.disk.journal_file_count < 3 * 5 {
        sequence += u64::from(bench.commits(LOG, sequence, &record(50_000, sequence as u8)));
        assert!(bench.now < Nanos::from_millis(60_000), "{sequence} records");
    }
}

#[test]
fn a_lost_block_does_not_stop_other_logs() {
    let mut bench = cold();
    bench.peers.block_outcome = Some(BlockOutcome::Absent);
    assert_eq!(corrupt(&mut bench, 2), 1);
    assert_eq!(read_on(&mut bench, 0), 2);
    // Wrap the ring three times.
    let ring_size = RING.file_size * u64::from(RING.file_count);
    let mut sequence = 0;
    while bench.disk.journal_file_count < 3 * u64::from(RING.file_count) {
        sequence += u64::from(bench.commits(2, sequence, &record(30_000, sequence as u8)));
        assert!(bench.now < Nanos::from_millis(60_000), "{sequence} records");
    }
    assert!(sequence * 30_000 > 2 * ring_size);
    // The log has moved to a segment, with a gap for the lost block.
    assert!(bench.has_segment(LOG, 0));
    for _ in 0..2 {
        assert_eq!(read_on(&mut bench, 0), 2, "the lost block was skipped");
        assert_eq!(bench.fetch_outcome(), FetchOutcome::Damaged);
        assert_eq!(read_on(&mut bench, 3), COUNT);
        let alarms = bench.alarms();
        assert_eq!(alarms.len(), 1, "{alarms:?}");
        assert!(alarms[0].contains("blocks 4 to 4 are lost in segment 0"));
        bench.restart();
        read_on(&mut bench, 0);
        bench.turns(100);
    }
    bench.peers.block_outcome = None;
    bench.start_scrub();
    bench.turns(1_000);
    assert_eq!(read_on(&mut bench, 0), COUNT);
    assert_eq!(bench.alarms(), [""; 0]);
}
