//! An append that comes again when another term has begun.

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

/// A client believes a refusal only of who leads in the highest term in which it had an answer, or
/// later. A leader between the block's term and that one may lack the block, which was not decided
/// then: were the block's term answered, that one's word would count.
#[test]
fn a_retry_is_answered_in_the_term_of_who_answers() {
    let mut bench = Bench::new();
    let before = appended(&mut bench, 0);
    bench.restart();
    let after = appended(&mut bench, 0);
    assert_eq!(after.offset, before.offset, "it is in the log once");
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
