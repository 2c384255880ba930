//! InstallSnapshot (`Restore`): a follower behind the leader's first block gets a segment head, and
//! continues from there.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome, Outcome, ReadMode, TrimOutcome};
use ringwood_core::frame::peer::{BlockRequest, Restore};
use ringwood_core::id::NodeId;
use ringwood_core::log::segment::SegmentHeader;

use crate::support::Bench;
use crate::support::peer::BULK;
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

/// Returns a leader whose log is trimmed to an offset in segment 2, and that offset.
fn leader() -> (Bench, u64) {
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE);
    let header = bench.segment_header(LOG, 2);
    let start = header.first_offset.0 + 3;
    let request = bench.send_trim(LOG, start);
    bench.turns(8);
    assert_eq!(bench.client.trims[&request].outcome, TrimOutcome::Done.code());
    (bench, start)
}

/// Node 2 requests the blocks `first..=last`, of which the last has checksum `sum`.
pub(super) fn request_blocks(
    bench: &mut Bench,
    first: u64,
    last: u64,
    sum: u32,
) -> (BlockOutcome, Vec<u8>) {
    bench.request_blocks(&BlockRequest {
        number: 1,
        first,
        last,
        group: LOG,
        sum,
        ..BlockRequest::default()
    })
}

fn restore() -> (Restore, Vec<u8>, u64) {
    let (mut bench, start) = leader();
    bench.peers.matched.insert((NodeId(2), LOG), 0);
    bench.restart();
    let (body, head) = bench.peers.snapshots.first().expect("a snapshot").clone();
    (body, head, start)
}

#[test]
fn a_leader_sends_a_snapshot_and_then_the_remaining_blocks() {
    let (mut bench, start) = leader();
    let matched_before = bench.matched(LOG);
    bench.peers.matched.insert((NodeId(2), LOG), 0);
    bench.restart();
    assert_eq!(bench.peers.snapshots.len(), 1, "expected one snapshot");
    let (body, head) = &bench.peers.snapshots[0];
    assert_eq!((body.start, body.group), (start, LOG));
    let header = SegmentHeader::check(head).expect("a header");
    assert_eq!(header.segment, 2);
    assert!(header.first_offset.0 <= start);
    assert!(bench.matched(LOG) > matched_before, "the follower did not catch up");
}

/// A replica that started from a later head would discard records that are not trimmed.
#[test]
fn a_head_from_another_segment_is_never_sent() {
    let (mut bench, _) = leader();
    let (first, later) = (bench.segment(LOG, 2).clone(), bench.segment(LOG, 3).clone());
    let sent_segment = |bench: &mut Bench| {
        let (outcome, head) = request_blocks(bench, 1, 3, 0);
        assert_eq!(outcome, BlockOutcome::Trimmed);
        let header = SegmentHeader::check(&head).ok();
        header.map(|header| header.segment)
    };
    assert_eq!(sent_segment(&mut bench), Some(2));
    let size = SegmentHeader::check(&later).expect("a header").state.copy_size();
    for copies in [1, 2] {
        bench.segment(LOG, 2)[..copies * size].copy_from_slice(&later[..copies * size]);
        // The second copy is sent if it is still the segment's own.
        assert_eq!(sent_segment(&mut bench), (copies == 1).then_some(2));
    }
    bench.segment(LOG, 2)[..2 * size].copy_from_slice(&first[..2 * size]);
    assert_eq!(sent_segment(&mut bench), Some(2));
}

#[test]
fn an_installed_snapshot_replaces_the_log_and_survives_restarts() {
    let (body, head, start) = restore();
    let header = SegmentHeader::check(&head).expect("a header");
    let base = header.first_index.0 - 1;
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    // The snapshot comes from the leader of a later term.
    let body = Restore { term: 100, ..body };
    bench.read_mode = ReadMode::AnyReplica;
    assert!(!bench.fetch(LOG, 0).is_empty());
    // A corrupt snapshot is ignored.
    let mut damaged = head.clone();
    damaged[4096] ^= 1;
    bench.send(BULK, &body, &damaged);
    bench.turns(4);
    assert!(!bench.fetch(LOG, 0).is_empty());
    for _ in 0..2 {
        // Installing it twice has the same result.
        bench.send(BULK, &body, &head);
        bench.turns(4);
        assert_eq!(bench.acked(LOG), base);
        assert!(bench.segments(LOG).is_empty());
    }
    for _ in 0..2 {
        assert!(bench.fetch(LOG, start - 1).is_empty());
        assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
        assert_eq!(bench.client.last_fetch.first_offset, start);
        assert_eq!(bench.end_offset(LOG), header.first_offset.0);
        bench.restart();
    }
    // The node can lead again. Its offsets and segment numbers continue after the snapshot.
    bench.read_mode = ReadMode::Committed;
    let mut count = header.first_offset.0;
    while bench.segments(LOG).len() < 2 {
        let request =
            bench.send_append(LOG, (77, 0), count - header.first_offset.0, &record(RECORD_SIZE, 1));
        let reply = bench.reply(request);
        if reply.outcome == Outcome::Committed.code() {
            assert_eq!(reply.offset, count);
            count += 1;
        }
    }
    // Segments that received only records below the start are deleted already.
    let numbers = bench.segments(LOG);
    assert!(numbers[0] >= 2 && numbers[1] == numbers[0] + 1, "{numbers:?}");
    bench.restart();
    assert!(!bench.fetch(LOG, start).is_empty());
}

#[test]
fn a_snapshot_that_the_log_already_covers_discards_nothing() {
    let (body, head, _) = restore();
    // This node has the same log, beyond the snapshot.
    let (mut bench, start) = leader();
    let numbers = bench.segments(LOG);
    let body = Restore { term: 100, ..body };
    bench.send(BULK, &body, &head);
    bench.turns(8);
    assert_eq!(bench.segments(LOG), numbers);
    bench.read_mode = ReadMode::AnyReplica;
    assert!(!bench.fetch(LOG, start).is_empty());
}

/// The snapshot discards the diverged block.
#[test]
fn a_snapshot_clears_an_earlier_divergence() {
    let (body, head, start) = restore();
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    // Node 2 has a different block 5, and node 3 is not there to break the tie.
    bench.peers.diverged.insert(NodeId(2), (5, 1));
    bench.report_checksum(NodeId(2), LOG, 5);
    bench.turns(2);
    assert_eq!(bench.alarms().len(), 1, "the divergence was not detected");
    let body = Restore { term: 100, ..body };
    bench.send(BULK, &body, &head);
    bench.turns(1_000);
    assert_eq!(bench.alarms(), [""; 0]);
    bench.read_mode = ReadMode::AnyReplica;
    bench.fetch(LOG, start - 1);
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
}
