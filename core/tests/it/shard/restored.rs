//! A follower below its leader's start: it is told where the log begins, and goes on from there.

use ringwood_core::frame::code::{BlockOutcome, FetchOutcome, Outcome, ReadMode, TrimOutcome};
use ringwood_core::frame::peer::{BlockRequest, Restore};
use ringwood_core::id::NodeId;
use ringwood_core::log::segment::SegmentHeader;

use crate::support::Bench;
use crate::support::peer::BULK;
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

/// A leader whose log begins in its third segment, and its peer that has nothing.
fn leader() -> (Bench, u64) {
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE);
    let header = SegmentHeader::check(bench.segment(LOG, 2)).expect("a header");
    let start = header.first_offset.0 + 3;
    let request = bench.send_trim(LOG, start);
    bench.turns(8);
    assert_eq!(
        bench.client.trims[&request].outcome,
        TrimOutcome::Done.code()
    );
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
    let (body, head) = bench
        .peers
        .snapshots
        .first()
        .expect("the peer was told")
        .clone();
    (body, head, start)
}

#[test]
fn a_leader_tells_where_its_log_begins_and_sends_what_follows() {
    let (mut bench, start) = leader();
    let has = bench.matched(LOG);
    bench.peers.matched.insert((NodeId(2), LOG), 0);
    bench.restart();
    assert_eq!(bench.peers.snapshots.len(), 1, "once is enough");
    let (body, head) = &bench.peers.snapshots[0];
    assert_eq!((body.start, body.group), (start, LOG));
    let header = SegmentHeader::check(head).expect("a header");
    assert_eq!(header.segment, 2);
    assert!(header.first_offset.0 <= start);
    assert!(
        bench.matched(LOG) > has,
        "it has all that is left, and what came since"
    );
}

/// Whoever began behind it would miss records, and lose what it has of them.
#[test]
fn the_head_of_another_segment_in_the_firsts_place_is_told_to_nobody() {
    let (mut bench, _) = leader();
    let (first, later) = (bench.segment(LOG, 2).clone(), bench.segment(LOG, 3).clone());
    let told = |bench: &mut Bench| {
        let (outcome, head) = request_blocks(bench, 1, 3, 0);
        assert_eq!(outcome, BlockOutcome::Trimmed);
        let header = SegmentHeader::check(&head).ok();
        header.map(|header| header.segment)
    };
    assert_eq!(told(&mut bench), Some(2));
    let size = SegmentHeader::check(&later)
        .expect("a header")
        .state
        .copy_size();
    for copies in [1, 2] {
        bench.segment(LOG, 2)[..copies * size].copy_from_slice(&later[..copies * size]);
        // The second copy says where the log begins, if it is its own.
        assert_eq!(told(&mut bench), (copies == 1).then_some(2));
    }
    bench.segment(LOG, 2)[..2 * size].copy_from_slice(&first[..2 * size]);
    assert_eq!(told(&mut bench), Some(2));
}

#[test]
fn a_follower_begins_anew_and_stays_so() {
    let (body, head, start) = restore();
    let header = SegmentHeader::check(&head).expect("a header");
    let base = header.first_index.0 - 1;
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    // It led in a term of its own; the other leads since.
    let body = Restore { term: 100, ..body };
    bench.read_mode = ReadMode::AnyReplica;
    assert!(!bench.fetch(LOG, 0).is_empty());
    // Damaged, it is nothing.
    let mut damaged = head.clone();
    damaged[4096] ^= 1;
    bench.send(BULK, &body, &damaged);
    bench.turns(4);
    assert!(!bench.fetch(LOG, 0).is_empty());
    for _ in 0..2 {
        // Twice, it is the same.
        bench.send(BULK, &body, &head);
        bench.turns(4);
        assert_eq!(bench.peers.acked.get(&LOG), Some(&base));
        assert!(bench.segments(LOG).is_empty());
    }
    for _ in 0..2 {
        assert!(bench.fetch(LOG, start - 1).is_empty());
        assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
        assert_eq!(bench.client.last_fetch.first_offset, start);
        assert_eq!(bench.end_offset(LOG), header.first_offset.0);
        bench.restart();
    }
    // It may lead again: its log goes on behind, and so do the numbers of its segments.
    bench.read_mode = ReadMode::Committed;
    let mut count = header.first_offset.0;
    while bench.segments(LOG).len() < 2 {
        let request = bench.send_append(
            LOG,
            (77, 0),
            count - header.first_offset.0,
            &record(RECORD_SIZE, 1),
        );
        let reply = bench.reply(request);
        if reply.outcome == Outcome::Committed.code() {
            assert_eq!(reply.offset, count);
            count += 1;
        }
    }
    // Segments that received only records below the start are deleted already.
    let numbers = bench.segments(LOG);
    assert!(
        numbers[0] >= 2 && numbers[1] == numbers[0] + 1,
        "{numbers:?}"
    );
    bench.restart();
    assert!(!bench.fetch(LOG, start).is_empty());
}

#[test]
fn what_a_follower_has_is_not_thrown_away() {
    let (body, head, _) = restore();
    // The same log, further on than what is offered.
    let (mut bench, start) = leader();
    let numbers = bench.segments(LOG);
    let body = Restore { term: 100, ..body };
    bench.send(BULK, &body, &head);
    bench.turns(8);
    assert_eq!(bench.segments(LOG), numbers);
    bench.read_mode = ReadMode::AnyReplica;
    assert!(!bench.fetch(LOG, start).is_empty());
}

/// The block in question is gone, and with it whatever was the matter with it.
#[test]
fn a_follower_that_began_anew_is_not_stopped_for_what_it_held_before() {
    let (body, head, start) = restore();
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 1, 0, RECORD_SIZE);
    // Somebody holds something else there; the third, who could tell who is right, is away.
    bench.peers.diverged.insert(NodeId(2), (5, 1));
    bench.report_checksum(NodeId(2), LOG, 5);
    bench.turns(2);
    assert_eq!(bench.alarms().len(), 1, "they differ");
    let body = Restore { term: 100, ..body };
    bench.send(BULK, &body, &head);
    bench.turns(1_000);
    assert_eq!(bench.alarms(), [""; 0]);
    bench.read_mode = ReadMode::AnyReplica;
    bench.fetch(LOG, start - 1);
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
}
