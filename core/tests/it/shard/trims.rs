//! Trims and retention: what readers see, when segments are deleted, and what a crash leaves.

use ringwood_core::frame::code::{FetchOutcome, Outcome, TrimOutcome};
use ringwood_core::id::{GroupId, UnixSeconds};
use ringwood_core::shard::{Effect, Input, Retention, Shortage};

use crate::support::Bench;
use crate::support::SHAPE;
use crate::support::wire::record;

const LOG: u32 = 1;
const RECORD_SIZE: usize = 40_000;

fn trim(bench: &mut Bench, before: u64) -> TrimOutcome {
    let request = bench.send_trim(LOG, before);
    bench.turns(8);
    let outcome = bench.client.trims[&request].outcome;
    TrimOutcome::from_code(outcome).expect("a known outcome")
}

fn assert_begins_at(bench: &mut Bench, start: u64) {
    assert!(bench.fetch(LOG, start - 1).is_empty());
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
    assert_eq!(bench.client.last_fetch.first_offset, start);
    assert!(!bench.fetch(LOG, start).is_empty());
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Ok);
}

#[test]
fn a_trim_takes_effect_at_once_and_deletes_whole_segments() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE);
    // A trim within segment 2 deletes segments 0 and 1 only.
    let start = bench.segment_header(LOG, 2).first_offset.0 + 7;
    assert_eq!(trim(&mut bench, start), TrimOutcome::Done);
    assert_begins_at(&mut bench, start);
    assert_eq!(bench.segments(LOG), [2, 3]);
    // A trim at or below the current start succeeds and changes nothing.
    assert_eq!(trim(&mut bench, start), TrimOutcome::Done);
    assert_eq!(trim(&mut bench, 3), TrimOutcome::Done);
    assert_eq!(trim(&mut bench, count + 1000), TrimOutcome::BeyondEnd);
    for _ in 0..2 {
        assert_begins_at(&mut bench, start);
        bench.restart();
    }
    // Retries are still recognised, and segment numbers continue.
    let again = bench.append(LOG, count - 1, &record(RECORD_SIZE, (count - 1) as u8));
    assert_eq!(bench.reply(again).outcome, Outcome::Committed.code());
    assert_eq!(bench.client.appends[&again].offset, count - 1);
    bench.fill_to_segment(LOG, 4, count, RECORD_SIZE);
    bench.restart();
    assert_begins_at(&mut bench, start);
}

#[test]
fn trimming_a_whole_log_deletes_the_active_segment_too() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    let end = bench.end_offset(LOG);
    assert_eq!(trim(&mut bench, end), TrimOutcome::Done);
    assert!(bench.fetch(LOG, end - 1).is_empty());
    assert_eq!(bench.fetch_outcome(), FetchOutcome::Trimmed);
    assert_eq!(bench.segments(LOG), [0; 0]);
    bench.restart();
    let retry = bench.append(LOG, count - 1, &record(RECORD_SIZE, (count - 1) as u8));
    assert_eq!(bench.reply(retry).outcome, Outcome::Committed.code());
    assert_eq!(bench.client.appends[&retry].offset, count - 1);
    bench.fill_to_segment(LOG, 3, count, RECORD_SIZE);
    assert_begins_at(&mut bench, end);
}

#[test]
fn an_uncommitted_trim_has_no_effect() {
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    bench.peers.unacked.insert(LOG);
    let start = bench.segment_header(LOG, 1).first_offset.0;
    let request = bench.send_trim(LOG, start);
    bench.turns(8);
    assert!(!bench.client.trims.contains_key(&request), "the trim was answered without a quorum");
    assert!(!bench.fetch(LOG, 0).is_empty());
    assert_eq!(bench.segments(LOG), [0, 1, 2]);
    // The trim survives a restart in the journal, and takes effect once it commits.
    bench.restart();
    assert!(!bench.fetch(LOG, 0).is_empty());
    bench.peers.unacked.clear();
    bench.turns(2_000);
    assert_begins_at(&mut bench, start);
    assert_eq!(bench.segments(LOG), [1, 2]);
}

#[test]
fn a_crash_before_the_deletion_deletes_after_the_restart() {
    let mut bench = Bench::new();
    bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    bench.delay(|operation| matches!(operation, Effect::SegmentRemove { .. }));
    let start = bench.segment_header(LOG, 1).first_offset.0;
    assert_eq!(trim(&mut bench, start), TrimOutcome::Done);
    assert_eq!(bench.segments(LOG), [0, 1, 2]);
    assert_begins_at(&mut bench, start);

    bench.restart();
    assert_eq!(bench.segments(LOG), [1, 2]);
    assert_begins_at(&mut bench, start);
}

#[test]
fn a_full_disk_is_freed_by_a_trim() {
    let mut bench = Bench::new();
    let count = bench.fill_to_segment(LOG, 2, 0, RECORD_SIZE);
    bench.disk.shortage = Some(Shortage::Space);
    // Append until the journal is full.
    let mut sequence = count;
    for _ in 0..200 {
        sequence += u64::from(bench.commits(LOG, sequence, &record(RECORD_SIZE, sequence as u8)));
    }
    let refused = bench.append(LOG, sequence, &record(RECORD_SIZE, 0));
    assert_eq!(bench.reply(refused).outcome, Outcome::NotCommitted.code());
    let start = bench.segment_header(LOG, 2).first_offset.0;
    assert_eq!(trim(&mut bench, start), TrimOutcome::Done);
    assert_eq!(bench.segments(LOG), [2]);
    bench.disk.shortage = None;
    bench.turns(2_000);
    let taken = bench.append(LOG, sequence, &record(RECORD_SIZE, 0));
    assert_eq!(bench.reply(taken).outcome, Outcome::Committed.code());
}

#[test]
fn retention_deletes_segments_by_size_or_by_age() {
    for (bytes, seconds, date, kept) in [
        (Some(7 << 20), None, 0, 1),
        (None, Some(1000), 2_000_500, 0),
        (None, Some(1000), 2_002_000, 3),
        // Without a wall-clock date, nothing expires.
        (None, Some(1000), 0, 0),
    ] {
        let retention = Retention { bytes, seconds };
        let mut bench = Bench::alone(1, SHAPE).copying();
        bench.retain(GroupId(LOG), retention);
        // The retention setting takes effect at the restart, so nothing is deleted before it.
        set_date(&mut bench, 2_000_000);
        bench.fill_to_segment(LOG, 3, 0, RECORD_SIZE);
        bench.restart();
        set_date(&mut bench, date);
        bench.turns(3_000);
        let first = bench.segments(LOG)[0];
        assert_eq!(first, kept, "{retention:?} at {date}");
    }
}

#[test]
fn a_trim_frees_a_full_disk_whose_log_has_one_segment() {
    let mut bench = Bench::new();
    let mut next = bench.fill_to_segment(LOG, 0, 0, RECORD_SIZE);
    bench.disk.shortage = Some(Shortage::Space);
    for _ in 0..200 {
        next += u64::from(bench.commits(LOG, next, &record(RECORD_SIZE, next as u8)));
    }
    assert!(!bench.commits(LOG, next, &record(RECORD_SIZE, 0)));
    assert_eq!(trim(&mut bench, next - 1), TrimOutcome::Done);
    bench.turns(50);
    assert_eq!(bench.segments(LOG), [0; 0]);
    bench.disk.shortage = None;
    bench.turns(2_000);
    assert_eq!(bench.alarms(), [""; 0]);
    assert!(bench.commits(LOG, next, &record(RECORD_SIZE, 0)));
    bench.restart();
    assert_begins_at(&mut bench, next - 1);
}

#[test]
fn a_quiet_log_expires_although_its_node_restarts_more_often_than_the_age() {
    let mut bench = Bench::alone(1, SHAPE);
    bench.retain(GroupId(LOG), Retention { bytes: None, seconds: Some(1_000) });
    assert!(bench.commits(LOG, 0, &record(100, 0)));
    for elapsed in (0..=1_500).step_by(300) {
        bench.restart();
        set_date(&mut bench, 2_000_000 + elapsed);
        bench.turns(3_000);
        assert_eq!(bench.fetch(LOG, 0).is_empty(), elapsed == 1_500, "at {elapsed} s");
    }
    assert_eq!(bench.client.last_fetch.first_offset, 1);
    assert_eq!(bench.segments(LOG), [0; 0]);
}

#[test]
fn a_node_that_does_not_know_the_time_starts_no_segments_to_date_its_records() {
    let mut bench = Bench::alone(1, SHAPE);
    bench.retain(GroupId(LOG), Retention { bytes: None, seconds: Some(1_000) });
    bench.restart();
    for sequence in 0..5 {
        bench.pass_time(2_000_000, 3);
        bench.step(Input::Date(UnixSeconds(2_000_000)));
        assert!(bench.commits(LOG, sequence, &record(100, 0)));
        bench.turns(3_000);
    }
    assert!(bench.segments(LOG).len() <= 1, "{:?}", bench.segments(LOG));
}

/// The scripted peers report no clocks, so the node's own clock counts.
fn set_date(bench: &mut Bench, date: u64) {
    bench.pass_time(date, 1);
    bench.step(Input::Date(UnixSeconds(date)));
}
