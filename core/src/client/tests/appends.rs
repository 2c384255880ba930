//! How the client handles each reply to an append, and missing replies.

use super::*;
use crate::limits::PRODUCER_WINDOW;

#[test]
fn a_client_says_hello_finds_the_leader_and_appends() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    harness.append(1);
    assert!(harness.sent.is_empty(), "no node is connected yet");
    let (connection, node) = harness.dials.pop_front().unwrap();
    harness.input(Input::Connected { connection });
    let (_, hello) = harness.take_sent();
    assert!(matches!(hello, Sent::Hello(hello) if hello.cluster == [0; 16] && hello.lane == 4));
    harness.reply(connection, &welcome(node));
    assert_eq!(harness.client.cluster().unwrap().nodes.len(), 3);
    harness.answer_probe(FetchOutcome::BeyondEnd, 3, 0);
    let (to, append) = harness.take_append();
    assert_eq!((to, append.epoch, append.sequence), (connection, 0, 0));
    assert_eq!((append.record_count, append.group), (1, GROUP.0));
    harness.reply(connection, &committed(append.request, 41, 3));
    assert!(is_committed(harness.outcome_of(1), 41));
}

#[test]
fn records_queued_behind_a_full_window_form_one_append() {
    let (mut harness, a) = Harness::led();
    let window = PRODUCER_WINDOW as u64;
    for token in 0..window + 5 {
        harness.append(token);
    }
    let sent: Vec<Append> = (0..window).map(|_| harness.take_append().1).collect();
    assert!(harness.sent.is_empty(), "the window is full");
    assert!(!harness.client.has_room(GROUP));
    // Resolving an append in the middle frees no slot: retries must stay within the deduplication window.
    harness.reply(a, &committed(sent[3].request, 3, 1));
    assert!(harness.sent.is_empty());
    harness.reply(a, &committed(sent[0].request, 0, 1));
    let (_, append) = harness.take_append();
    assert_eq!((append.sequence, append.record_count), (window, 5));
    harness.reply(a, &committed(append.request, 100, 1));
    assert!(is_committed(harness.outcome_of(window), 100));
    assert!(is_committed(harness.outcome_of(window + 4), 104));
}

/// Sends an append of `size` bytes to a new log that A leads.
fn append_to(harness: &mut Harness, group: u32, size: usize) -> Append {
    harness.submit(
        GroupId(group),
        group.into(),
        harness.now,
        Records::one(vec![0; size].into()).unwrap(),
    );
    harness.answer_probe(FetchOutcome::BeyondEnd, 1, A.0);
    harness.take_append().1
}

#[test]
fn a_busy_client_batches_records_behind_a_small_append() {
    let (mut harness, a) = Harness::led();
    let has_room = |harness: &Harness, group| harness.client.has_room(GroupId(group));
    let (small, large, idle) = (100, 101, 999);
    let first = append_to(&mut harness, small, 100);
    append_to(&mut harness, large, 16 << 10);
    for group in 102..163 {
        append_to(&mut harness, group, 100);
    }
    // Long polls say nothing about the load.
    harness.start_fetch(
        GROUP,
        0,
        FetchRequest { from: Offset(10), size_max: 1, wait: ms(500), mode: ReadMode::Committed },
    );
    harness.take_fetch();
    assert!(has_room(&harness, small), "63 appends are in flight");

    append_to(&mut harness, 163, 100);
    assert!(!has_room(&harness, small));
    assert!(has_room(&harness, large) && has_room(&harness, idle));

    let last = append_to(&mut harness, 164, 100);
    let named = |it: &mut Harness| [(); 2].map(|()| Some(it.client.next_with_room()?.0));
    assert!(!harness.client.poll_room(GroupId(102)) && !harness.client.poll_room(GroupId(small)));
    harness.reply(a, &committed(first.request, 0, 1));
    assert_eq!(named(&mut harness), [Some(small), None]);
    assert!(has_room(&harness, small) && !has_room(&harness, 102));
    harness.reply(a, &committed(last.request, 0, 1));
    assert_eq!(named(&mut harness)[0], Some(102), "no longer busy");
    append_to(&mut harness, 165, 100);
    harness.close(a);
    assert!(has_room(&harness, 102), "lost appends do not count");
}

#[test]
fn a_final_refusal_fails_the_append_and_starts_a_new_epoch() {
    let finals =
        [Reason::UnknownLog, Reason::RecordTooLarge, Reason::Malformed, Reason::WindowPassed];
    for reason in finals {
        let (mut harness, a) = Harness::led();
        for token in 0..3 {
            harness.append(token);
        }
        let sent: Vec<Append> = (0..3).map(|_| harness.take_append().1).collect();
        harness.reply(a, &refused(sent[1].request, reason, 1, None));
        assert_eq!(harness.outcome_of(1), Some(Outcome::NotCommitted(reason)));
        assert!(harness.sent.is_empty(), "{reason}: the one before is not resolved yet");
        harness.reply(a, &refused(sent[2].request, Reason::SequenceGap, 1, None));
        harness.reply(a, &committed(sent[0].request, 7, 1));
        // The following append was never accepted, so its record is resent in a new epoch.
        let (_, append) = harness.take_append();
        assert_eq!((append.epoch, append.sequence), (1, 0), "{reason}");
        harness.reply(a, &committed(append.request, 8, 1));
        assert!(is_committed(harness.outcome_of(0), 7) && is_committed(harness.outcome_of(2), 8));
    }
}

#[test]
fn a_fenced_producer_fails_pending_and_later_appends() {
    let (mut harness, a) = Harness::led();
    (0..3).for_each(|token| harness.append(token));
    let sent: Vec<Append> = (0..3).map(|_| harness.take_append().1).collect();
    for append in &sent {
        harness.reply(a, &refused(append.request, Reason::Fenced, 1, None));
    }
    harness.append(3);
    let fenced = Some(Outcome::NotCommitted(Reason::Fenced));
    (0..4).for_each(|token| assert_eq!(harness.outcome_of(token), fenced));
    assert!(harness.sent.is_empty());
}

#[test]
fn a_temporary_refusal_is_retried_unchanged() {
    let temporary = [
        Reason::Overloaded,
        Reason::Transferring,
        Reason::Stopping,
        Reason::DiskFull,
        Reason::SequenceGap,
    ];
    for reason in temporary {
        let (mut harness, a) = Harness::led();
        harness.append(1);
        let (_, first) = harness.take_append();
        harness.reply(a, &refused(first.request, reason, 1, None));
        assert_eq!(harness.outcome_of(1), None, "{reason}");
        harness.pass(ms(20));
        harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
        let (to, again) = harness.take_append();
        assert_eq!(to, a, "{reason}");
        assert_ne!(again.request, first.request);
        let same = Append { request: first.request, ..again };
        assert_eq!(same, first, "{reason}: a sequence always has the same records");
        harness.reply(a, &committed(again.request, 5, 1));
        assert!(is_committed(harness.outcome_of(1), 5));
    }
}

#[test]
fn an_overloaded_node_sets_the_retry_delay() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    let reply = AppendReply {
        retry_after_us: 8_000,
        ..refused(first.request, Reason::Overloaded, 1, None)
    };
    harness.reply(a, &reply);
    harness.pass(Nanos::from_micros(7_900));
    assert!(harness.sent.is_empty());
    harness.pass(Nanos::from_micros(200));
    assert_eq!(harness.take_append().1.sequence, 0);
}

#[test]
fn an_overloaded_leader_gets_one_append_at_a_time() {
    let (mut harness, a) = Harness::led();
    (0..4).for_each(|token| harness.append(token));
    let sent: Vec<Append> = (0..4).map(|_| harness.take_append().1).collect();
    harness.reply(a, &refused(sent[0].request, Reason::Overloaded, 1, None));
    for behind in &sent[1..] {
        harness.reply(a, &refused(behind.request, Reason::SequenceGap, 1, None));
    }
    for _ in 0..3 {
        harness.pass(Nanos::from_millis(1));
        let (_, first) = harness.take_append();
        assert!(first.sequence == 0 && harness.sent.is_empty());
        harness.reply(a, &refused(first.request, Reason::Overloaded, 1, None));
    }
    harness.pass(Nanos::from_millis(1));
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 5, 1));
    let others: Vec<u64> = (0..3).map(|_| harness.take_append().1.sequence).collect();
    assert_eq!(others, [1, 2, 3]);
}

#[test]
fn after_a_gap_appends_are_resent_in_order_once_all_are_answered() {
    let (mut harness, a) = Harness::led();
    (0..4).for_each(|token| harness.append(token));
    let sent: Vec<Append> = (0..4).map(|_| harness.take_append().1).collect();
    harness.reply(a, &refused(sent[0].request, Reason::NotLeader, 1, Some(A)));
    harness.reply(a, &refused(sent[2].request, Reason::SequenceGap, 1, None));
    harness.answer_probe(FetchOutcome::BeyondEnd, 1, 0);
    assert!(harness.sent.is_empty(), "1 and 3 will fail, and are not answered yet");
    harness.reply(a, &refused(sent[3].request, Reason::SequenceGap, 1, None));
    harness.reply(a, &refused(sent[1].request, Reason::SequenceGap, 1, None));
    let again: Vec<u64> = (0..4).map(|_| harness.take_append().1.sequence).collect();
    assert_eq!(again, [0, 1, 2, 3]);
    assert!(harness.sent.is_empty());
}

#[test]
fn a_node_that_does_not_lead_redirects_with_its_hint() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &refused(first.request, Reason::NotLeader, 2, Some(C)));
    while harness.dials.front().is_some_and(|(_, node)| *node != C) {
        harness.accept();
    }
    harness.sent.clear();
    let (c, _) = harness.accept();
    let (to, again) = harness.take_append();
    assert_eq!((to, again.sequence, again.epoch), (c, 0, 0));
}

#[test]
fn an_unanswered_append_keeps_its_sequence_at_the_next_leader() {
    let (mut harness, a) = Harness::led();
    (1..3).for_each(|token| harness.append(token));
    let first: Vec<Append> = (0..2).map(|_| harness.take_append().1).collect();
    harness.close(a);
    let b = harness.fail_over_to_b();
    for before in &first {
        let (_, again) = harness.take_append();
        assert_eq!((again.epoch, again.sequence), (before.epoch, before.sequence));
        harness.reply(b, &committed(again.request, 20 + again.sequence, 1));
    }
    assert!(is_committed(harness.outcome_of(1), 20) && is_committed(harness.outcome_of(2), 21));
}

#[test]
fn the_next_leader_resolves_an_unknown_outcome() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &unknown(first.request, 2));
    assert_eq!(harness.outcome_of(1), None);
    let b = harness.fail_over_to_b();
    let (_, again) = harness.take_append();
    // Fenced, but the first attempt may have been stored, so the outcome is unknown.
    harness.reply(b, &refused(again.request, Reason::Fenced, 2, None));
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
}

#[test]
fn a_frozen_leader_is_replaced_only_by_a_higher_term_and_its_late_reply_counts() {
    let (mut harness, a) = Harness::led();
    (1..3).for_each(|token| harness.append(token));
    let first: Vec<Append> = (0..2).map(|_| harness.take_append().1).collect();
    harness.pass(ms(30));
    assert!(!harness.dials.is_empty(), "a silent leader makes the client dial the others");
    while !harness.dials.is_empty() {
        harness.accept();
    }
    for _ in 0..3 {
        harness.answer_probe(FetchOutcome::NotLeader, 1, A.0);
        harness.pass(ms(200));
    }
    let appends = |harness: &Harness| {
        let sent = harness.sent.iter();
        sent.filter(|(_, sent)| matches!(sent, Sent::Append(..))).count()
    };
    assert_eq!(appends(&harness), 0, "all say that A leads: nothing is resent");
    while appends(&harness) == 0 {
        harness.answer_probe(FetchOutcome::NotLeader, 2, B.0);
    }
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    assert_eq!(appends(&harness), 2);
    // A resumes and reports that it committed the first append in its term.
    harness.reply(a, &committed(first[0].request, 30, 1));
    assert!(is_committed(harness.outcome_of(1), 30));
    // A's refusal is ignored, because the current attempt is at B.
    harness.reply(a, &refused(first[1].request, Reason::NotLeader, 2, Some(B)));
    assert_eq!(harness.outcome_of(2), None);
    let (b, _) = harness.take_append();
    let (_, second) = harness.take_append();
    harness.reply(b, &committed(second.request, 31, 2));
    assert!(is_committed(harness.outcome_of(2), 31));
}

#[test]
fn an_evicted_producer_starts_a_new_epoch() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 0, 4));
    (2..4).for_each(|token| harness.append(token));
    let sent: Vec<Append> = (0..2).map(|_| harness.take_append().1).collect();
    harness.reply(a, &refused(sent[0].request, Reason::SequenceGap, 4, None));
    let (_, again) = harness.take_append();
    assert_eq!((again.epoch, again.sequence, again.record_count), (1, 0, 2));
    harness.reply(a, &committed(again.request, 9, 4));
    assert!(is_committed(harness.outcome_of(2), 9) && is_committed(harness.outcome_of(3), 10));
}

#[test]
fn eviction_ends_uncertain_appends_as_unknown() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 0, 1));
    (2..4).for_each(|token| harness.append(token));
    harness.sent.clear();
    harness.close(a);
    let b = harness.fail_over_to_b();
    let sent: Vec<Append> = (0..2).map(|_| harness.take_append().1).collect();
    harness.reply(b, &refused(sent[0].request, Reason::SequenceGap, 2, None));
    // A may have committed both before the producer was evicted.
    assert_eq!(harness.outcome_of(2), Some(Outcome::Unknown));
    assert_eq!(harness.outcome_of(3), Some(Outcome::Unknown));
    harness.append(4);
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    let (_, again) = harness.take_append();
    assert_eq!((again.epoch, again.sequence), (1, 0));
}

fn forgotten(request: u64, end: u64) -> AppendReply {
    AppendReply { offset: end, ..refused(request, Reason::Forgotten, 1, None) }
}

#[test]
fn an_absent_append_is_resent_after_a_forgotten_reply() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    assert_eq!(first.offset_min, 0);
    harness.reply(a, &forgotten(first.request, 700));
    let (_, again) = harness.take_append();
    assert_eq!((again.epoch, again.sequence, again.offset_min), (0, 0, 700));
    // The offset from which the node can deduplicate is not committed yet, so the retry is delayed.
    harness.reply(a, &forgotten(again.request, 700));
    assert!(harness.sent.is_empty());
    harness.pass(ms(1));
    let (_, again) = harness.take_append();
    harness.reply(a, &committed(again.request, 700, 1));
    assert!(is_committed(harness.outcome_of(1), 700));
    // The next append starts from the known committed end.
    harness.append(2);
    assert_eq!(harness.take_append().1.offset_min, 701);
}

#[test]
fn an_uncertain_append_ends_as_unknown_after_a_forgotten_reply() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    harness.sent.clear();
    harness.close(a);
    let b = harness.fail_over_to_b();
    let (_, again) = harness.take_append();
    harness.reply(b, &forgotten(again.request, 700));
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
    harness.append(2);
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    let (_, next) = harness.take_append();
    assert_eq!((next.epoch, next.sequence, next.offset_min), (1, 0, 700));
}

#[test]
fn a_named_producer_stops_if_it_is_evicted_after_writing() {
    for reason in [Reason::Forgotten, Reason::SequenceGap] {
        let (mut harness, a) = Harness::named();
        harness.append(1);
        harness.answer_claim();
        let (_, first) = harness.take_append();
        // A new producer is expected to be unknown, so the append is retried.
        harness.reply(a, &forgotten(first.request, 70));
        let (_, again) = harness.take_append();
        harness.reply(a, &committed(again.request, 70, 1));
        (2..4).for_each(|token| harness.append(token));
        let sent: Vec<Append> = (0..2).map(|_| harness.take_append().1).collect();
        for append in &sent {
            harness.reply(a, &refused(append.request, reason, 1, None));
        }
        harness.append(4);
        let ended = Some(Outcome::NotCommitted(Reason::Forgotten));
        (2..5).for_each(|token| assert_eq!(harness.outcome_of(token), ended, "{reason}"));
        assert!(harness.sent.is_empty(), "a higher epoch may have written");
    }
}

#[test]
fn a_forgotten_reply_from_a_deposed_leader_is_ignored() {
    let (mut harness, a) = Harness::named();
    harness.append(1);
    harness.answer_claim();
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 70, 4));
    harness.append(2);
    let (_, second) = harness.take_append();
    let old = AppendReply { term: 3, ..forgotten(second.request, 60) };
    harness.reply(a, &old);
    assert_eq!(harness.outcome_of(2), None);
    harness.pass(ms(30));
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    let (to, again) = harness.take_append();
    harness.reply(to, &committed(again.request, 71, 4));
    assert!(is_committed(harness.outcome_of(2), 71));
}

#[test]
fn a_late_refusal_of_an_earlier_attempt_is_ignored() {
    for reason in Reason::ALL {
        let (mut harness, a) = Harness::led();
        harness.append(1);
        let (_, first) = harness.take_append();
        harness.pass(ms(30));
        harness.sent.clear();
        let b = harness.fail_over_to_b();
        let (_, again) = harness.take_append();
        harness.reply(a, &refused(first.request, *reason, 1, None));
        assert_eq!(harness.outcome_of(1), None, "{reason}");
        harness.reply(b, &committed(again.request, 3, 2));
        assert!(is_committed(harness.outcome_of(1), 3), "{reason}");
    }
}

#[test]
fn a_gap_from_a_deposed_leader_does_not_end_the_epoch() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, first) = harness.take_append();
    harness.reply(a, &committed(first.request, 0, 4));
    harness.append(2);
    let (_, second) = harness.take_append();
    // A is deposed and lacks what was committed in term 4, so its gap proves nothing.
    harness.reply(a, &refused(second.request, Reason::SequenceGap, 3, None));
    harness.pass(ms(50));
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    let (_, again) = harness.take_append();
    assert_eq!((again.epoch, again.sequence), (0, 1));
}

#[test]
fn a_timeout_ends_uncertain_appends_as_unknown_and_requeues_absent_ones() {
    let (mut harness, a) = Harness::led_with(config(ms(100), 3));
    harness.append(0);
    let (_, zero) = harness.take_append();
    harness.append(1);
    let (_, one) = harness.take_append();
    harness.pass(ms(60));
    harness.append(2);
    harness.append(3);
    harness.sent.retain(|(_, sent)| matches!(sent, Sent::Append(..)));
    let (_, two) = harness.take_append();
    harness.reply(a, &committed(zero.request, 5, 1));
    harness.reply(a, &refused(two.request, Reason::SequenceGap, 1, None));
    harness.dials.clear();
    harness.sent.clear();
    harness.pass(ms(60));
    // 1 was sent and never answered. 2 was refused, so 3 cannot be stored either.
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
    assert_eq!((harness.outcome_of(2), harness.outcome_of(3)), (None, None));
    let (_, again) = harness.take_append();
    assert_eq!((again.epoch, again.sequence, again.record_count), (1, 0, 2));
    // The late reply to 1 is ignored. 2 and 3 were resent, and time out as unknown.
    harness.reply(a, &committed(one.request, 6, 1));
    harness.pass(ms(60));
    assert_eq!(harness.outcome_of(2), Some(Outcome::Unknown));
    assert_eq!(harness.outcomes.len(), 4);
}

#[test]
fn an_unsent_append_times_out_without_ending_the_epoch() {
    let mut harness = Harness::new(config(ms(100), 3));
    harness.append(1);
    harness.pass(ms(150));
    let no_leader = Outcome::NotCommitted(Reason::NotLeader);
    assert_eq!(harness.outcome_of(1), Some(no_leader));
    harness.append(2);
    harness.accept();
    harness.answer_probe(FetchOutcome::BeyondEnd, 1, 0);
    let (_, append) = harness.take_append();
    assert_eq!((append.epoch, append.sequence), (0, 0));
}

#[test]
fn a_producer_never_exceeds_its_highest_epoch() {
    let mut config = config(ms(100), 3);
    config.identity.epoch_max = Epoch(0);
    let (mut harness, _) = Harness::led_with(config);
    harness.append(1);
    harness.pass(ms(150));
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
    harness.append(2);
    assert_eq!(harness.outcome_of(2), Some(Outcome::NotCommitted(Reason::Fenced)));
}

#[test]
fn an_append_to_an_unknown_log_fails_at_once() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    harness.accept();
    harness.append(1);
    harness.answer_probe(FetchOutcome::UnknownLog, 0, 0);
    let unknown_log = Outcome::NotCommitted(Reason::UnknownLog);
    assert_eq!(harness.outcome_of(1), Some(unknown_log));
}
