//! Producers that a log has forgotten: a retry of theirs is not written a second time.

use ringwood_core::frame::client::{Append, AppendReply};
use ringwood_core::frame::code::{NotCommittedReason, Outcome};
use ringwood_core::limits::PRODUCER_COUNT_MAX;

use crate::support::Bench;
use crate::support::wire::record;

#[test]
fn a_retry_of_a_producer_that_was_forgotten_meanwhile_is_refused() {
    let mut bench = Bench::new();
    let once = record(50, 1);
    let first = bench.send_append(1, (1_000, 0), 0, &once);
    assert_eq!(bench.reply(first).outcome, Outcome::Committed.code());
    for producer in 0..PRODUCER_COUNT_MAX as u64 {
        bench.send_append(1, (producer, 0), 0, &record(50, 2));
        bench.turns(4);
    }
    let end = bench.end_offset(1);
    assert_eq!(end, 1 + PRODUCER_COUNT_MAX as u64);
    for _ in 0..2 {
        let retry = bench.send_append(1, (1_000, 0), 0, &once);
        let reply = bench.reply(retry);
        assert_eq!(reply.outcome, Outcome::NotCommitted.code());
        assert_eq!(reply.reason, NotCommittedReason::Forgotten.code());
        assert_eq!(reply.offset, end, "whatever comes now stands from here on");
        assert_eq!(bench.end_offset(1), end, "nothing was written");
        // What was forgotten stays so, whoever asks.
        bench.restart();
    }
}

/// Asks for a producer's first append, of which no try stands below `offset_min`.
fn begin(bench: &mut Bench, producer: u64, offset_min: u64) -> AppendReply {
    let append = |request| Append {
        request,
        producer,
        sequence: 0,
        offset_min,
        group: 1,
        record_count: 1,
        epoch: 0,
    };
    let request = bench.request(append, &record(50, 1));
    bench.reply(request)
}

/// However many write while a client hears of it: who comes back with what it was told gets in.
#[test]
fn who_was_told_that_it_may_be_forgotten_gets_in_the_next_time() {
    let mut bench = Bench::new();
    let crowd = PRODUCER_COUNT_MAX as u64;
    // One more than the log remembers: with that one, the first is forgotten.
    for producer in 0..=crowd {
        let reply = begin(&mut bench, producer, 0);
        assert_eq!(reply.outcome, Outcome::Committed.code());
    }
    let told = begin(&mut bench, 10_000, 0);
    assert_eq!(told.reason, NotCommittedReason::Forgotten.code());
    // All whom the log remembered are forgotten, and those after them.
    for producer in crowd + 1..3 * crowd {
        let reply = begin(&mut bench, producer, 0);
        assert_eq!(reply.reason, NotCommittedReason::Forgotten.code());
        let reply = begin(&mut bench, producer, reply.offset);
        assert_eq!(reply.outcome, Outcome::Committed.code());
    }
    let end = bench.end_offset(1);
    let reply = begin(&mut bench, 10_000, told.offset);
    assert_eq!(
        (reply.outcome, reply.offset),
        (Outcome::Committed.code(), end)
    );
    // Once: the same again is a retry, as long as it is remembered.
    let reply = begin(&mut bench, 10_000, told.offset);
    assert_eq!(
        (reply.outcome, reply.offset),
        (Outcome::Committed.code(), end)
    );
    assert_eq!(bench.end_offset(1), end + 1);
}
