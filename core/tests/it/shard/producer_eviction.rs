//! Producers that were evicted from a log's deduplication table. Their retries are never stored
//! twice.

use ringwood_core::frame::client::{Append, AppendReply};
use ringwood_core::frame::code::{NotCommittedReason, Outcome};

use crate::support::Bench;
use crate::support::wire::record;

#[test]
fn a_retry_of_an_evicted_producer_is_refused() {
    let mut bench = Bench::new();
    let once = record(50, 1);
    let first = bench.send_append(1, (u64::MAX, 0), 0, &once);
    assert_eq!(bench.reply(first).outcome, Outcome::Committed.code());
    for producer in 0..bench.shape.producer_count_max() as u64 {
        bench.send_append(1, (producer, 0), 0, &record(50, 2));
        bench.turns(4);
    }
    let end = bench.end_offset(1);
    assert_eq!(end, 1 + bench.shape.producer_count_max() as u64);
    for _ in 0..2 {
        let retry = bench.send_append(1, (u64::MAX, 0), 0, &once);
        let reply = bench.reply(retry);
        assert_eq!(reply.outcome, Outcome::NotCommitted.code());
        assert_eq!(reply.reason, NotCommittedReason::Forgotten.code());
        assert_eq!(reply.offset, end, "the refusal should carry the log's end");
        assert_eq!(bench.end_offset(1), end, "the retry was stored");
        // The eviction survives a restart.
        bench.restart();
    }
}

/// Sends a producer's first append, with the claim that no earlier attempt is below `offset_min`.
fn first_append(bench: &mut Bench, producer: u64, offset_min: u64) -> AppendReply {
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

/// The offset in the refusal stays valid however many producers are evicted in the meantime.
#[test]
fn a_refused_producer_is_readmitted_with_the_offset_from_the_refusal() {
    let mut bench = Bench::new();
    let capacity = bench.shape.producer_count_max() as u64;
    // One producer more than the table holds, which evicts the first.
    for producer in 0..=capacity {
        let reply = first_append(&mut bench, producer, 0);
        assert_eq!(reply.outcome, Outcome::Committed.code());
    }
    let refusal = first_append(&mut bench, u64::MAX, 0);
    assert_eq!(refusal.reason, NotCommittedReason::Forgotten.code());
    // Replace the whole table twice.
    for producer in capacity + 1..3 * capacity {
        let reply = first_append(&mut bench, producer, 0);
        assert_eq!(reply.reason, NotCommittedReason::Forgotten.code());
        let reply = first_append(&mut bench, producer, reply.offset);
        assert_eq!(reply.outcome, Outcome::Committed.code());
    }
    let end = bench.end_offset(1);
    let reply = first_append(&mut bench, u64::MAX, refusal.offset);
    assert_eq!((reply.outcome, reply.offset), (Outcome::Committed.code(), end));
    // Repeating the append is an ordinary retry, because the producer is in the table again.
    let reply = first_append(&mut bench, u64::MAX, refusal.offset);
    assert_eq!((reply.outcome, reply.offset), (Outcome::Committed.code(), end));
    assert_eq!(bench.end_offset(1), end + 1);
}
