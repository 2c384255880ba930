//! The decisions that the speed of appends depends on.

use ringwood_core::shard::Shape;
use ringwood_core::topology::Level;

use crate::support::Bench;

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

#[test]
fn appends_of_one_kibibyte_are_written_once() {
    const LOG_COUNT: u32 = 250;
    let mut bench = Bench::alone(LOG_COUNT, Shape::STANDARD, Level::V5);
    let record = [&1024_u32.to_le_bytes()[..], &[7; 1024]].concat();
    // The first file may have been given up while the journal was idle.
    let is_shared = (0..550).any(|sequence| {
        (1..=LOG_COUNT).for_each(|log| _ = bench.append(log, sequence, &record));
        bench.turns(4);
        bench.share.as_ref().is_some_and(|it| it.spans.len() == LOG_COUNT as usize)
    });
    assert!(is_shared);
}
