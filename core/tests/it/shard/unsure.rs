//! A journal that lost blocks while its node was stopped. The replica is unsure, and takes no part
//! in elections until it has fetched the blocks.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::block::BlockKind;
use ringwood_core::log::segment::SegmentHeader;

use super::journal_fixture::{COUNT, LOG, corrupt, leader, read_on, record_at};
use super::rebuild_start::peer_head;
use crate::support::Bench;
use crate::support::block::{build_block, header_of, start_after};
use crate::support::peer::{BULK, append_entries};

/// The index of the first record's block, after the leader's no-op.
const FIRST_INDEX: u64 = 2;

#[test]
fn any_set_of_lost_blocks_is_fetched_and_the_node_leads_again() {
    // Every non-empty subset of the records but the last, whose loss looks like a torn write.
    for lost in 1..1_u64 << (COUNT - 1) {
        let mut bench = leader();
        for at in (0..COUNT).filter(|at| lost & 1 << at != 0) {
            assert_eq!(corrupt(&mut bench, at), 1);
        }
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), COUNT, "lost {lost:b}");
        assert!(!bench.peers.block_requests.is_empty());
        assert_eq!(bench.alarms(), [""; 0]);
        // The fetched blocks are durable, so the next start requests nothing.
        let request_count = bench.peers.block_requests.len();
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.peers.block_requests.len(), request_count);
    }
}

#[test]
fn a_replica_reports_that_it_is_unsure_until_a_peer_serves_the_blocks() {
    for outcome in [BlockOutcome::Lost, BlockOutcome::Absent, BlockOutcome::Busy] {
        let mut bench = leader();
        assert_eq!(corrupt(&mut bench, 2), 1);
        bench.peers.block_outcome = Some(outcome);
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), 0, "nothing is known to be committed");
        let alarms = bench.alarms();
        let begin = "log log-1: this replica is unsure, blocks 4 to 4 are lost, from offset 2 on";
        assert_eq!(alarms.len(), 1, "{alarms:?}");
        assert!(alarms[0].starts_with(begin), "{alarms:?}");
        assert!(alarms[0].contains("; node-2 "), "{alarms:?}");
        // The other log has lost nothing, and keeps working.
        assert!(bench.commits(2, 0, &record_at(0)));
        bench.peers.block_outcome = None;
        bench.turns(2_000);
        assert_eq!(read_on(&mut bench, 0), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
    }
}

/// The leader sends the missing block, but none of those after it.
#[test]
fn filling_a_gap_keeps_the_matching_blocks_after_it() {
    for lost in 0..COUNT - 1 {
        let mut bench = leader();
        assert_eq!(corrupt(&mut bench, lost), 1);
        bench.peers.block_outcome = Some(BlockOutcome::Busy);
        bench.restart();
        assert_eq!(read_on(&mut bench, 0), 0);
        let gap = FIRST_INDEX + lost;
        let request = |prev: u64, count| {
            let prev_term = bench.sent_header(LOG, prev).term.0;
            append_entries(LOG, 100, (prev, prev_term), 0, count)
        };
        let last = FIRST_INDEX + COUNT - 1;
        let (first, after) = (request(gap - 1, 1), request(last, 0));
        let block = bench.sent(LOG, gap);
        for _ in 0..2 {
            bench.send(BULK, &first, &block);
        }
        bench.turns(4);
        bench.send(BULK, &after, &[]);
        bench.turns(2);
        assert_eq!(bench.acked(LOG), last, "lost {lost}");
    }
}

/// The leader's block truncates those after the gap, and the leader dies before it has resent them.
/// The log then has no visible gap, so the replica must remember that its end is missing.
#[test]
fn a_partly_filled_gap_leaves_the_log_end_unsure() {
    let mut bench = leader();
    for lost in [1, 2] {
        assert_eq!(corrupt(&mut bench, lost), 1);
    }
    bench.peers.block_outcome = Some(BlockOutcome::Busy);
    bench.restart();
    let is_unsure = |bench: &mut Bench, why: &str| {
        let alarms = bench.alarms();
        alarms.len() == 1 && alarms[0].contains(why)
    };
    assert!(is_unsure(&mut bench, "blocks 3 to 4 are lost"));
    let before = bench.sent_header(LOG, FIRST_INDEX);
    let part = append_entries(LOG, 100, (FIRST_INDEX, before.term.0), 0, 1);
    let block = bench.sent(LOG, FIRST_INDEX + 1);
    bench.send(BULK, &part, &block);
    bench.turns(4);
    assert_eq!(bench.acked(LOG), FIRST_INDEX + 1);
    for _ in 0..3 {
        assert!(is_unsure(&mut bench, "blocks at its end may be lost"));
        bench.restart();
    }
}

/// Zeroes the first sector of the journal flush that contains `bytes`.
fn erase_flush_header(bench: &mut Bench, bytes: &[u8]) {
    let found = bench.disk.journal_mut().find_map(|file| {
        let at = file.windows(bytes.len()).position(|it| it == bytes)?;
        let mut sectors = file[..at.next_multiple_of(SECTOR_SIZE)].chunks_mut(SECTOR_SIZE);
        sectors.rfind(|sector| sector.starts_with(b"RWFL"))
    });
    found.expect("the bytes are in a flush").fill(0);
}

/// A new leader replaces the node's last block with three of its own, and adds a fourth. The disk
/// loses the three. Recovery finds the old block at the first one's index, but must treat that
/// index as missing too.
#[test]
fn a_truncated_block_does_not_hide_the_loss_of_its_replacement() {
    const NEXT_TERM: u64 = 100;
    let mut bench = leader();
    bench.peers.unacked.insert(LOG);
    bench.append(LOG, COUNT, &record_at(COUNT));
    bench.turns(4);
    bench.peers.unacked.clear();
    let last = FIRST_INDEX + COUNT - 1;
    let mut previous = bench.sent(LOG, last);
    let mut blocks = Vec::new();
    for index in last + 1..=last + 4 {
        let start = start_after(&header_of(&previous), BlockKind::NoOp, NEXT_TERM, last);
        previous = build_block(start, 0, &[]).into();
        bench.peers.blocks.insert((LOG, index), previous.clone());
        blocks.push(previous.clone());
    }
    let mut prev = (last, 1);
    for part in [&blocks[..3], &blocks[3..]] {
        let request = append_entries(LOG, NEXT_TERM, prev, last, part.len());
        bench.send(BULK, &request, &part.concat());
        bench.turns(2);
        prev = (last + 3, NEXT_TERM);
    }
    assert_eq!(bench.acked(LOG), last + 4);
    // Store a later term, so that the lost flush cannot have held the latest vote.
    bench.send_heartbeat(NEXT_TERM + 1, LOG, last);
    bench.turns(2);
    erase_flush_header(&mut bench, &blocks[1]);
    bench.restart();
    assert_eq!(read_on(&mut bench, 0), COUNT, "{:?}", bench.client.alarms());
    assert!(bench.commits(LOG, COUNT, &record_at(0)), "{:?}", bench.client.alarms());
}

/// A leader with a committed trim to `start`, and a corrupt record at `lost`, below it. Its peer
/// has deleted the trimmed blocks.
fn trimmed(start: u64, lost: u64) -> Bench {
    let mut bench = leader();
    bench.send_trim(LOG, start);
    bench.turns(8);
    // The next block's header records that the trim is committed.
    assert!(bench.commits(LOG, COUNT, &record_at(COUNT)));
    assert_eq!(corrupt(&mut bench, lost), 1);
    bench.peers.log_start = (FIRST_INDEX + start, peer_head(&bench, FIRST_INDEX + start));
    bench
}

#[test]
fn lost_blocks_that_peers_have_trimmed_do_not_leave_a_replica_unsure() {
    for lost in 0..4 {
        let mut bench = trimmed(4, lost);
        for _ in 0..3 {
            bench.restart();
            assert_eq!(read_on(&mut bench, 4), COUNT, "{lost}: {:?}", bench.client.alarms());
            assert!(bench.fetch(LOG, 3).is_empty());
            assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
            assert_eq!(bench.client.last_fetch.first_offset, 4);
            assert_eq!(bench.alarms(), [""; 0]);
        }
        let again = bench.append(LOG, COUNT, &record_at(COUNT));
        assert_eq!(bench.reply(again).offset, COUNT, "the retry was stored again");
        assert!(bench.commits(LOG, COUNT + 1, &record_at(0)));
    }
}

#[test]
fn a_peers_log_start_is_ignored_unless_it_fits_the_local_log() {
    let damages: [fn(&mut Bench); 3] = [
        // The head's checksum does not match the local block after the gap.
        |bench| {
            let mut header = SegmentHeader::check(&bench.peers.log_start.1).expect("a header");
            header.previous_sum ^= 1;
            bench.peers.log_start.1[..4096].copy_from_slice(&header.encode());
        },
        // The peer starts after this node's first untrimmed offset.
        |bench| bench.peers.log_start = (FIRST_INDEX + 5, peer_head(bench, FIRST_INDEX + 5)),
        // The peer sends no head.
        |bench| bench.peers.log_start.1.clear(),
    ];
    for damage in damages {
        let mut bench = trimmed(4, 2);
        let intact = bench.peers.log_start.clone();
        damage(&mut bench);
        bench.restart();
        assert_eq!(read_on(&mut bench, 4), 4, "nothing is known to be committed");
        assert_eq!(bench.alarms().len(), 1);
        bench.peers.log_start = intact;
        bench.turns(2_000);
        assert_eq!(read_on(&mut bench, 4), COUNT);
        assert_eq!(bench.alarms(), [""; 0]);
    }
}
