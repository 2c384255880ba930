//! What a failed append reports, and what happens to the appends behind it.

use super::*;

fn assert_refused(harness: &Harness, tokens: std::ops::Range<u64>, reason: Reason) {
    for token in tokens {
        assert_eq!(
            harness.outcome_of(token),
            Some(Outcome::NotCommitted(reason)),
            "append {token}"
        );
    }
}

#[test]
fn a_timeout_reports_the_first_refusal_and_not_the_gaps_behind_it() {
    for reason in [Reason::DiskFull, Reason::Overloaded, Reason::NotLeader] {
        let (mut harness, a) = Harness::led_with(config(ms(100), 3));
        (0..2).for_each(|token| harness.append(token));
        let sent = [harness.take_append().1, harness.take_append().1];
        harness.reply(a, &refused(sent[0].request, reason, 1, None));
        harness.reply(a, &refused(sent[1].request, Reason::SequenceGap, 1, None));
        harness.close(a);
        harness.pass(ms(150));
        assert_refused(&harness, 0..2, reason);
    }
}

#[test]
fn an_earlier_refusal_is_not_reported_for_a_later_outage() {
    let (mut harness, a) = Harness::led_with(config(ms(100), 3));
    harness.append(0);
    let (_, first) = harness.take_append();
    harness.reply(a, &refused(first.request, Reason::Overloaded, 1, None));
    harness.pass(ms(1));
    let (_, again) = harness.take_append();
    harness.reply(a, &committed(again.request, 0, 1));
    harness.close(a);
    harness.append(1);
    harness.pass(ms(150));
    assert_refused(&harness, 1..2, Reason::NotLeader);
}

#[test]
fn a_client_that_stops_on_failure_does_not_continue_behind_lost_records() {
    let (mut harness, a) = Harness::led();
    harness.client.stop_on_failure();
    for token in 0..2 {
        harness.append(token);
        let (_, sent) = harness.take_append();
        harness.reply(a, &committed(sent.request, token, 1));
    }
    harness.append(2);
    let (_, sent) = harness.take_append();
    let mut gap = refused(sent.request, Reason::SequenceGap, 1, None);
    gap.offset = 1;
    harness.reply(a, &gap);
    harness.append(3);
    assert_refused(&harness, 2..4, Reason::SequenceGap);
    assert!(harness.sent.is_empty());
}

#[test]
fn a_named_producer_is_fenced_if_its_epoch_was_used_before() {
    for reply in [committed(0, 9, 1), refused(0, Reason::WindowPassed, 1, None)] {
        let (mut harness, a) = Harness::named();
        harness.append(0);
        harness.answer_probe(FetchOutcome::Busy, 1, A.0);
        harness.pass(ms(6));
        harness.answer_claim();
        harness.append(1);
        let request = harness.take_append().1.request;
        harness.reply(a, &AppendReply { request, ..reply });
        assert_refused(&harness, 0..2, Reason::Fenced);
        assert!(harness.sent.is_empty(), "the second append is never sent");
    }
}
