//! Tests of fetches, transfers, surveys and connection failures.

use super::*;
use crate::frame::Kind;
use crate::frame::client::{TransferReply, TrimReply};
use crate::frame::code::{RefusedReason, TransferOutcome, TrimOutcome};
use crate::frame::extension::append::MODE_ATTRIBUTES;
use crate::frame::greeting::Refused;

#[test]
fn each_fetch_outcome_is_reported() {
    let end_offset = Offset(10);
    let first_offset = Offset(2);
    let rows = [
        (FetchOutcome::UnknownLog, AskError::UnknownLog),
        (FetchOutcome::BeyondEnd, AskError::BeyondEnd { end_offset }),
        (FetchOutcome::Trimmed, AskError::Trimmed { first_offset }),
    ];
    for (outcome, error) in rows {
        let (mut harness, a) = Harness::led();
        harness.fetch(ms(0), ReadMode::Committed);
        let (_, fetch) = harness.take_fetch();
        harness.reply(a, &fetch_reply(fetch.request, outcome, 1, 1));
        assert_eq!(harness.fetched.pop().unwrap().unwrap_err(), error);
    }
}

#[test]
fn a_trim_is_reported_only_once_the_announced_metadata_has_arrived() {
    let (mut harness, a) = Harness::led();
    harness.fetch(ms(0), ReadMode::Committed);
    harness.client.want_revision(1);
    for is_current in [false, true] {
        let (_, fetch) = harness.take_fetch();
        if is_current {
            choice::welcome_at(&mut harness, a, A, 1);
        }
        harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::Trimmed, 1, 1));
        assert_eq!(harness.fetched.len(), usize::from(is_current));
        harness.pass(ms(20));
    }
}

impl Harness {
    fn fetch(&mut self, wait: Nanos, mode: ReadMode) {
        self.start_fetch(GROUP, 1, FetchRequest { from: Offset(5), size_max: 1 << 20, wait, mode });
    }
}

#[test]
fn a_long_poll_is_split_and_continues_at_the_next_leader() {
    let (mut harness, a) = Harness::led();
    harness.fetch(ms(3_000), ReadMode::Linearizable);
    let (_, fetch) = harness.take_fetch();
    assert_eq!((fetch.wait_us, fetch.mode), (1_000_000, MODE_ATTRIBUTES | 1));
    harness.pass(ms(1_000));
    harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::Ok, 1, 1));
    let (_, fetch) = harness.take_fetch();
    assert_eq!((fetch.wait_us, fetch.from), (1_000_000, 5));
    harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::NotLeader, 2, B.0));
    while harness.dials.front().is_some_and(|(_, node)| *node != B) {
        harness.accept();
    }
    harness.sent.clear();
    let (b, _) = harness.accept();
    let (to, fetch) = harness.take_fetch();
    assert_eq!((to, fetch.from), (b, 5));
    let reply = fetch_reply(fetch.request, FetchOutcome::Ok, 2, B.0);
    harness.reply_with(b, &reply, b"0123456789abcdef");
    let fetched = harness.fetched.pop().unwrap().unwrap();
    assert_eq!(fetched.slices().concat(), b"0123456789abcdef");
    assert!(fetched.records(GROUP, Offset(0)).is_err(), "these bytes are not a valid block");
}

#[test]
fn an_any_replica_fetch_uses_a_connected_node() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    let (a, _) = harness.accept();
    harness.fetch(ms(0), ReadMode::AnyReplica);
    let (to, fetch) = harness.take_fetch();
    assert_eq!((to, fetch.from), (a, 5));
    harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::Ok, 2, 0));
    assert!(harness.fetched.pop().unwrap().is_ok());
}

#[test]
fn a_refused_any_replica_fetch_reaches_the_node_that_the_refusal_names() {
    // A node without a replica has no term. A follower refuses what only its leader can answer.
    for term in [0, 2] {
        let mut harness = Harness::new(config(TIMEOUT, 1));
        let (a, _) = harness.accept();
        harness.fetch(ms(0), ReadMode::AnyReplica);
        let (_, fetch) = harness.take_fetch();
        let refusal = fetch_reply(fetch.request, FetchOutcome::NotLeader, term, C.0);
        harness.reply(a, &refusal);
        assert_eq!(harness.dials.len(), 1, "term {term}");
        let (c, node) = harness.accept();
        assert_eq!(node, C);
        let mut attempts = (0..2).map(|_| {
            harness.pass(ms(10));
            let (to, Fetch { request, .. }) = harness.take_fetch();
            harness.reply(to, &FetchReply { request, ..refusal });
            to
        });
        assert!(attempts.any(|to| to == c), "term {term}");
    }
}

#[test]
fn any_replica_fetches_go_to_the_preferred_node_unless_it_has_lost_the_blocks() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    harness.client.prefer_node(NodeId(2));
    harness.accept();
    harness.fetch(ms(0), ReadMode::AnyReplica);
    harness.take_fetch();
    let (preferred, _) = harness.accept();
    for outcome in [FetchOutcome::Ok, FetchOutcome::Ok, FetchOutcome::Damaged] {
        harness.fetch(ms(0), ReadMode::AnyReplica);
        let (to, fetch) = harness.take_fetch();
        assert_eq!(to, preferred);
        harness.reply(to, &fetch_reply(fetch.request, outcome, 2, 0));
    }
    assert_ne!(harness.take_fetch().0, preferred);
}

#[test]
fn a_timeout_names_its_cause() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    harness.fetch(ms(0), ReadMode::Committed);
    harness.pass(ms(5_100));
    assert_eq!(harness.fetched.pop().unwrap().unwrap_err(), AskError::Unreachable);
    let mut harness = Harness::new(config(TIMEOUT, 1));
    harness.accept();
    harness.fetch(ms(0), ReadMode::Committed);
    harness.answer_probe(FetchOutcome::NotLeader, 1, 0);
    for _ in 0..60 {
        harness.pass(ms(100));
        while let Some((connection, Sent::Fetch(probe))) = harness.sent.pop_front() {
            let reply = fetch_reply(probe.request, FetchOutcome::NotLeader, 1, 0);
            harness.reply(connection, &reply);
        }
        harness.dials.clear();
    }
    assert_eq!(harness.fetched.pop().unwrap().unwrap_err(), AskError::NoLeader);
    let (mut harness, _) = Harness::led();
    harness.fetch(ms(0), ReadMode::Committed);
    for _ in 0..11 {
        harness.pass(ms(490));
        harness.dials.clear();
        harness.sent.clear();
    }
    assert!(harness.fetched.pop().unwrap().is_err());
}

#[test]
fn a_transfer_is_polled_until_it_is_done() {
    let (mut harness, a) = Harness::led();
    harness.input(Input::Transfer { group: GROUP, token: 1, to: B });
    let reply = |request, outcome: TransferOutcome, leader: NodeId| TransferReply {
        request,
        leader: leader.0,
        outcome: outcome.code(),
    };
    let take = |harness: &mut Harness| match harness.take_sent() {
        (connection, Sent::Transfer(transfer)) => (connection, transfer.request),
        other => panic!("not a transfer: {other:?}"),
    };
    let (_, request) = take(&mut harness);
    harness.reply(a, &reply(request, TransferOutcome::Started, A));
    harness.pass(ms(11));
    let (_, request) = take(&mut harness);
    harness.reply(a, &reply(request, TransferOutcome::NotLeader, B));
    while harness.dials.front().is_some_and(|(_, node)| *node != B) {
        harness.accept();
    }
    harness.sent.clear();
    let (b, _) = harness.accept();
    let (to, request) = take(&mut harness);
    assert_eq!(to, b);
    harness.reply(b, &reply(request, TransferOutcome::Done, B));
    assert_eq!(harness.transferred, [Ok(())]);
    let (mut harness, a) = Harness::led();
    harness.input(Input::Transfer { group: GROUP, token: 1, to: B });
    let (_, request) = take(&mut harness);
    harness.reply(a, &reply(request, TransferOutcome::NotVoter, A));
    assert_eq!(harness.transferred, [Err(AskError::NotVoter)]);
}

#[test]
fn a_trim_is_retried_until_it_gets_a_final_reply() {
    let (mut harness, a) = Harness::led();
    let reply = |request, outcome: TrimOutcome, leader: NodeId| TrimReply {
        request,
        first_offset: 70,
        end_offset: 90,
        leader: leader.0,
        outcome: outcome.code(),
    };
    let take = |harness: &mut Harness| match harness.take_sent() {
        (connection, Sent::Trim(trim)) => {
            assert_eq!(trim.before, 64);
            (connection, trim.request)
        }
        other => panic!("not a trim: {other:?}"),
    };
    let answer_probe = |harness: &mut Harness| match harness.take_sent() {
        (connection, Sent::Trim(trim)) if trim.before == u64::MAX => {
            harness.reply(connection, &reply(trim.request, TrimOutcome::BeyondEnd, A));
        }
        other => panic!("not a probe: {other:?}"),
    };
    harness.start_trim(1, Offset(64));
    answer_probe(&mut harness);
    let (_, request) = take(&mut harness);
    harness.reply(a, &reply(request, TrimOutcome::Busy, A));
    assert!(harness.trimmed.is_empty());
    harness.pass(ms(11));
    let (_, request) = take(&mut harness);
    harness.reply(a, &reply(request, TrimOutcome::NotLeader, B));
    while harness.dials.front().is_some_and(|(_, node)| *node != B) {
        harness.accept();
    }
    harness.sent.clear();
    let (b, _) = harness.accept();
    let (to, request) = take(&mut harness);
    assert_eq!(to, b);
    harness.reply(b, &reply(request, TrimOutcome::Done, B));
    assert_eq!(harness.trimmed, [Ok(Offset(70))]);
    let (mut harness, _) = Harness::led();
    harness.start_trim(1, Offset(91));
    answer_probe(&mut harness);
    assert!(harness.sent.is_empty(), "a refused trim never leaves the client");
    let end_offset = Offset(90);
    assert_eq!(harness.trimmed, [Err(AskError::BeyondEnd { end_offset })]);
}

#[test]
fn a_survey_reports_a_status_or_an_error_for_each_node() {
    let (mut harness, a) = Harness::led();
    harness.input(Input::Survey { token: 1, wish: Wish::Status, timeout: ms(800) });
    let (to, sent) = harness.take_sent();
    assert_eq!(to, a);
    let Sent::Status(request) = sent else {
        panic!("not a status request: {sent:?}");
    };
    let status = Status { request: request.request, node: A.0, ..Status::default() };
    harness.reply(a, &status);
    assert_eq!(harness.dials.len(), 2, "the survey dials B and C");
    let (connection, node) = harness.dials.pop_front().unwrap();
    assert_eq!(node, B);
    let fault = LinkFault::Unreachable("refused".to_owned());
    harness.input(Input::Closed { connection, fault });
    assert!(harness.surveyed.is_empty(), "C may still reply");
    harness.pass(ms(800));
    let reports = harness.surveyed.pop().unwrap();
    assert_eq!(reports[0].result.as_ref().unwrap().node, A.0);
    let unreachable = LinkFault::Unreachable("refused".to_owned());
    assert_eq!(reports[1].result.as_ref().unwrap_err(), &unreachable);
    assert_eq!(reports[2].result.as_ref().unwrap_err(), &LinkFault::Silent);
    assert_eq!((reports[2].node, &reports[2].name[..]), (Some(C), "node-3"));
}

#[test]
fn an_unexpected_frame_closes_only_its_connection() {
    let (mut harness, a) = Harness::led();
    harness.reply(a, &StatusRequest { request: 1 });
    assert_eq!(harness.closed, [a]);
    let (mut harness, a) = Harness::led();
    harness.append(1);
    let (_, append) = harness.take_append();
    let senseless = AppendReply { outcome: 77, ..committed(append.request, 0, 1) };
    harness.reply(a, &senseless);
    assert_eq!(harness.closed, [a]);
    assert_eq!(harness.outcome_of(1), None);
    // A reply with an unknown request id is ignored.
    let (mut harness, a) = Harness::led();
    harness.reply(a, &committed(12345, 0, 1));
    assert!(harness.closed.is_empty() && harness.outcomes.is_empty());
    // The first frame must be a welcome.
    let mut harness = Harness::new(config(TIMEOUT, 1));
    let (connection, _) = harness.dials.pop_front().unwrap();
    harness.input(Input::Connected { connection });
    harness.reply(connection, &committed(1, 0, 1));
    assert_eq!(harness.closed, [connection]);
    let unexpected = LinkFault::Unexpected(Kind::AppendReply);
    assert_eq!(harness.client.faults()[0].1, unexpected);
    assert!(harness.client.is_unreachable());
}

#[test]
fn a_refused_connection_reports_the_nodes_message() {
    let mut harness = Harness::new(config(TIMEOUT, 1));
    let (connection, _) = harness.dials.pop_front().unwrap();
    harness.input(Input::Connected { connection });
    let refused = Refused {
        detail: b"too many".to_vec(),
        reason: RefusedReason::Overloaded.code(),
        cause: 0,
    };
    harness.reply(connection, &refused);
    let fault = LinkFault::Refused {
        reason: Some(RefusedReason::Overloaded),
        detail: "too many".to_owned(),
    };
    assert_eq!(harness.client.faults(), [(address(A), fault)]);
}

#[test]
fn a_node_of_another_cluster_is_rejected() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    harness.close(a);
    harness.pass(ms(5));
    let (connection, node) = harness.dials.pop_front().unwrap();
    harness.input(Input::Connected { connection });
    let other = Welcome { cluster: 0xD2_u128.to_le_bytes(), ..welcome(node) };
    harness.reply(connection, &other);
    assert!(harness.closed.contains(&connection));
    let other = |(_, fault): &(String, LinkFault)| matches!(fault, LinkFault::OtherCluster { .. });
    assert!(harness.client.faults().iter().any(other));
}

#[test]
fn a_silent_connection_is_closed() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    harness.pass(ms(5_100));
    assert!(harness.closed.contains(&a));
    assert_eq!(harness.outcome_of(1), None, "the append goes on elsewhere");
}

#[test]
fn a_leader_that_commits_slowly_keeps_its_connection() {
    let (mut harness, a) = Harness::led_with(config(ms(30_000), 1));
    harness.append(1);
    harness.take_append();
    for _ in 0..2_000 {
        harness.pass(ms(10));
        while !harness.sent.is_empty() {
            let (connection, probe) = harness.take_fetch();
            let outcome = match connection == a {
                true => FetchOutcome::BeyondEnd,
                false => FetchOutcome::NotLeader,
            };
            harness.reply(connection, &fetch_reply(probe.request, outcome, 1, 1));
        }
        if !harness.dials.is_empty() {
            harness.accept();
        }
    }
    assert_eq!(harness.closed, []);
}

#[test]
fn extra_time_lengthens_the_timeout_of_one_append() {
    use crate::frame::extension::append::Operation;
    for operation in [Operation::Append, Operation::Sequenced] {
        let mut harness = Harness::new(config(ms(1_000), 1));
        for (token, extra_time) in [(1, ms(0)), (2, ms(2_000))] {
            let mut options = Options { extra_time, ..Options::default() };
            options.conditions.operation = operation;
            let (now, records) = (harness.now, Records::one(Bytes::new()).unwrap());
            let effects = &mut harness.effects;
            harness.client.submit(now, GROUP, (token, now, now), records, options, effects);
        }
        for (span, ended) in [(1_100, [true, false]), (1_800, [true, false]), (200, [true; 2])] {
            harness.pass(ms(span));
            assert_eq!([1, 2].map(|it| harness.outcome_of(it).is_some()), ended);
        }
    }
}

#[test]
fn stopping_ends_all_pending_requests() {
    let (mut harness, a) = Harness::led();
    harness.append(1);
    harness.fetch(ms(100), ReadMode::Committed);
    harness.input(Input::Stop);
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
    assert_eq!(harness.fetched.pop().unwrap().unwrap_err(), AskError::Stopped);
    assert_eq!(harness.closed, [a]);
    assert_eq!(harness.client.deadline(), None);
}

/// Answers every sent fetch with the outcome chosen for its connection.
fn answer_fetches(
    harness: &mut Harness,
    outcomes: &mut dyn FnMut(ConnectionId) -> FetchOutcome,
) -> usize {
    let mut count = 0;
    while let Some((connection, sent)) = harness.sent.pop_front() {
        let Sent::Fetch(fetch) = sent else { continue };
        if fetch.from == u64::MAX {
            continue;
        }
        count += 1;
        let outcome = outcomes(connection);
        let blocks: &[u8] = match outcome {
            FetchOutcome::Ok => b"0123456789abcdef",
            _ => b"",
        };
        harness.reply_with(connection, &fetch_reply(fetch.request, outcome, 1, 1), blocks);
    }
    count
}

#[test]
fn corrupt_blocks_are_fetched_from_another_replica() {
    for mode in [ReadMode::Committed, ReadMode::Linearizable] {
        let (mut harness, a) = Harness::led();
        harness.fetch(ms(0), mode);
        let (_, fetch) = harness.take_fetch();
        harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::Damaged, 1, 1));
        let (b, _) = harness.accept();
        // B does not have the blocks yet; C does.
        let (to, fetch) = harness.take_fetch();
        assert_eq!((to, fetch.mode), (b, MODE_ATTRIBUTES | ReadMode::AnyReplica.code()));
        harness.reply(b, &fetch_reply(fetch.request, FetchOutcome::BeyondEnd, 1, 1));
        let (c, _) = harness.accept();
        let (to, fetch) = harness.take_fetch();
        assert_eq!((to, fetch.from), (c, 5));
        let reply = fetch_reply(fetch.request, FetchOutcome::Ok, 1, 1);
        harness.reply_with(c, &reply, b"0123456789abcdef");
        let fetched = harness.fetched.pop().unwrap().unwrap();
        assert_eq!(fetched.slices().concat(), b"0123456789abcdef");
        assert_eq!(fetched.end_offset, Offset(10));
    }
}

#[test]
fn a_silent_replica_does_not_hide_an_intact_one() {
    let (mut harness, a) = Harness::led();
    harness.fetch(ms(0), ReadMode::Committed);
    let (_, fetch) = harness.take_fetch();
    harness.reply(a, &fetch_reply(fetch.request, FetchOutcome::Damaged, 1, 1));
    let [(b, _), (c, _)] = [(); 2].map(|()| harness.accept());
    assert_eq!(harness.take_fetch().0, b);
    harness.pass(ms(1_100));
    assert_eq!(harness.take_fetch().0, c);
}

#[test]
fn a_fetch_is_retried_until_one_replica_is_repaired() {
    for heals in [false, true] {
        let (mut harness, a) = Harness::led();
        harness.fetch(ms(0), ReadMode::Committed);
        let mut count = 0;
        for round in 0..60 {
            while !harness.dials.is_empty() {
                harness.accept();
            }
            count += answer_fetches(&mut harness, &mut |to| match to {
                to if heals && round > 20 && to == a => FetchOutcome::Ok,
                _ => FetchOutcome::Damaged,
            });
            harness.pass(ms(100));
        }
        // Retries are paced: three nodes, ten rounds a second, for at most five seconds.
        assert!((10..200).contains(&count), "asked {count} times");
        let fetched = harness.fetched.pop().expect("it ends");
        assert_eq!(fetched.err(), (!heals).then_some(AskError::Damaged));
    }
}

#[test]
fn a_fetch_that_waits_in_line_is_resent_at_once_and_does_not_time_out() {
    let (mut harness, a) = Harness::led();
    harness.fetch(ms(0), ReadMode::Committed);
    for _ in 0..20 {
        let (_, fetch) = harness.take_fetch();
        harness.pass(ms(750));
        let in_line = FetchReply {
            retry_after_us: extension::fetch::IN_LINE_RETRY_US,
            ..fetch_reply(fetch.request, FetchOutcome::Busy, 1, 1)
        };
        harness.reply(a, &in_line);
    }
    assert!(harness.fetched.is_empty() && harness.sent.len() == 1);
}

impl Harness {
    /// Submits a fetch that does not wait, and returns the reply to it.
    fn ask(&mut self, token: u64) -> FetchReply {
        let request = FetchRequest {
            from: Offset(token),
            size_max: 1 << 20,
            wait: ms(0),
            mode: ReadMode::Committed,
        };
        self.start_fetch(GROUP, token, request);
        let Some((_, Sent::Fetch(fetch))) = self.sent.pop_back() else {
            panic!("no fetch was sent");
        };
        fetch_reply(fetch.request, FetchOutcome::Ok, 1, 1)
    }
}

#[test]
fn a_fetch_waits_while_the_replies_ahead_of_its_own_arrive() {
    let (mut harness, a) = Harness::led();
    for reply in Vec::from_iter((0..100).map(|token| harness.ask(token))) {
        harness.reply(a, &reply);
        harness.pass(ms(200));
        assert!(harness.sent.is_empty(), "nothing is resent");
        assert!(harness.dials.is_empty(), "no other leader is sought");
    }
    assert_eq!(harness.fetched.iter().flatten().count(), 100);
}

#[test]
fn a_fetch_times_out_if_only_much_later_ones_are_answered() {
    let (mut harness, a) = Harness::led();
    harness.ask(0);
    for token in 1..700 {
        let reply = harness.ask(token);
        harness.reply(a, &reply);
        harness.pass(ms(10));
    }
    let errors = harness.fetched.iter().filter_map(|it| it.as_ref().err());
    assert_eq!(Vec::from_iter(errors), [&AskError::TimedOut]);
}

#[test]
fn a_delivery_costs_the_same_with_many_fetches_of_one_log() {
    let [few, many] = [10, 1000].map(|count| {
        let (mut harness, a) = Harness::led();
        let replies = Vec::from_iter((0..count).map(|token| harness.ask(token)));
        VISIT_COUNT.take();
        for (reply, token) in replies.iter().zip(count..) {
            harness.reply(a, reply);
            harness.ask(token);
            harness.pass(Nanos::from_micros(10));
        }
        VISIT_COUNT.get() as u64 / count
    });
    assert!(0 < many && many <= few + 1, "{few} and {many} visits");
}

#[test]
fn waits_last_while_a_connection_makes_progress() {
    let mut harness = Harness::new(config(ms(5_000), 1));
    let (connection, _) = harness.dials[0];
    for _ in 0..3 {
        harness.pass(ms(900));
        harness.client.on_progress(harness.now, connection);
    }
    assert_eq!(harness.closed, []);
    harness.pass(ms(1_001));
    assert_eq!(harness.closed, [connection]);

    let (mut harness, a) = Harness::led();
    harness.fetch(ms(0), ReadMode::Committed);
    let (_, fetch) = harness.take_fetch();
    for _ in 0..40 {
        harness.pass(ms(500));
        harness.client.on_progress(harness.now, a);
    }
    let is_repeated = |(_, it): &_| matches!(it, Sent::Fetch(it) if it.from == fetch.from);
    assert!(!harness.sent.iter().any(is_repeated));
    assert!(!harness.closed.contains(&a) && harness.fetched.is_empty());
    harness.pass(ms(5_001));
    assert!(harness.closed.contains(&a) && harness.fetched[0].is_err());
}

#[test]
fn the_timers_of_idle_logs_wake_the_client_once() {
    let (mut harness, _) = Harness::led();
    harness.pass(ms(5_000));
    let request =
        FetchRequest { from: Offset(0), size_max: 1, wait: Nanos(0), mode: ReadMode::AnyReplica };
    for token in 0..20 {
        let group = GroupId(100 + token as u32);
        harness.start_fetch(group, token, request);
        let (connection, fetch) = harness.take_fetch();
        harness.reply(connection, &fetch_reply(fetch.request, FetchOutcome::Ok, 1, 1));
        harness.now = harness.now.after(ms(1));
    }
    harness.now = harness.client.deadline().expect("the logs keep their timers");
    harness.input(Input::Tick);
    assert_eq!(harness.client.deadline(), None);
}
