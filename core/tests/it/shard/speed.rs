//! The decisions that the speed of appends depends on.

use ringwood_core::shard::Shape;

use crate::support::Bench;
use crate::support::peer::TIMEOUT;
use crate::support::wire::record;

#[test]
fn an_answer_is_due_until_the_append_is_written_and_committed() {
    let is_due = |bench: &Bench| bench.shard.as_ref().unwrap().query().is_answer_due();
    let mut bench = Bench::new();
    assert!(!is_due(&bench));
    bench.stall_journal(true);
    let request = bench.append(1, 0, &[0; 4]);
    bench.turns(2);
    assert!(is_due(&bench));
    bench.stall_journal(false);
    bench.reply(request);
    bench.turns(2);
    assert!(!is_due(&bench));
}

/// A leader of quiescent logs, each of which has had an append.
fn settled_leader(log_count: u32) -> Bench {
    let mut bench = Bench::with_logs(log_count, Shape::STANDARD);
    bench.join_third();
    bench.peers.quiescence_epoch = Some(7);
    for log in 1..=log_count {
        assert!(bench.commits(log, 0, &record(100, 1)));
    }
    bench.run_for(TIMEOUT);
    bench
}

fn review_count(bench: &Bench) -> u64 {
    bench.shard.as_ref().unwrap().review_count()
}

#[test]
fn ordinary_appends_cause_no_review_of_their_own_log_or_of_any_other() {
    let mut bench = settled_leader(50);
    let before = review_count(&bench);
    for sequence in 1..=4 {
        for log in 1..=25 {
            assert!(bench.commits(log, sequence, &record(100, 1)));
        }
    }
    assert_eq!(review_count(&bench), before);
}

#[test]
fn a_log_is_reviewed_and_written_once_it_has_enough_for_a_segment_write() {
    let mut bench = settled_leader(2).copying();
    let before = review_count(&bench);
    let count = 2 * Shape::STANDARD.segment_write_size / 100_000;
    bench.fill(1, 1..1 + count as u64, 100_000);
    assert!(review_count(&bench) > before);
    assert!(bench.has_segment(1, 0) && !bench.has_segment(2, 0));
}

#[test]
fn appends_of_one_kibibyte_are_written_once() {
    const LOG_COUNT: u32 = 250;
    let mut bench = Bench::alone(LOG_COUNT, Shape::STANDARD);
    let record = [&1024_u32.to_le_bytes()[..], &[7; 1024]].concat();
    // The first file may have been given up while the journal was idle.
    let is_shared = (0..550).any(|sequence| {
        (1..=LOG_COUNT).for_each(|log| _ = bench.append(log, sequence, &record));
        bench.turns(4);
        bench.share.as_ref().is_some_and(|it| it.spans.len() == LOG_COUNT as usize)
    });
    assert!(is_shared);
}
