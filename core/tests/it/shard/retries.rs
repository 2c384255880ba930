//! Appends that reuse a sequence number.

use ringwood_core::frame::client::AppendReply;
use ringwood_core::frame::code::{NotCommittedReason, Outcome};

use crate::support::Bench;
use crate::support::wire::record;

const LOG: u32 = 1;

fn appended(bench: &mut Bench, sequence: u64) -> AppendReply {
    let request = bench.append(LOG, sequence, &record(1_000, sequence as u8));
    let reply = bench.reply(request);
    assert_eq!(reply.outcome, Outcome::Committed.code());
    reply
}

/// A client trusts a refusal only if the refusing leader's term is at least that of every reply it
/// has seen. Suppose the reply carried the block's original term. Then a stale leader of a term in
/// between, which may lack the block, could convince the client that the append was not stored.
#[test]
fn the_reply_to_a_retry_carries_the_current_term() {
    let mut bench = Bench::new();
    let before = appended(&mut bench, 0);
    bench.restart();
    let after = appended(&mut bench, 0);
    assert_eq!(after.offset, before.offset, "the retry was stored again");
    assert!(after.term > before.term, "{after:?}");
    assert_eq!(appended(&mut bench, 1).term, after.term);
}

#[test]
fn different_records_under_a_used_sequence_are_refused_with_those_behind_them() {
    let mut bench = Bench::new();
    appended(&mut bench, 0);
    let requests = [0, 1].map(|sequence| bench.append(LOG, sequence, &record(1_000, 99)));
    bench.turns(4);
    for request in requests {
        let reply = bench.client.appends[&request];
        assert_eq!(reply.outcome, Outcome::NotCommitted.code());
        assert_eq!(reply.reason, NotCommittedReason::Fenced.code());
    }
    assert_eq!(bench.end_offset(LOG), 1);
    assert_eq!(appended(&mut bench, 0).offset, 0, "a real retry succeeds");
}
