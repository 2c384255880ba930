//! Relayed appends stay within their reach, and their end disturbs no other append.

use super::*;
use crate::client::relay::{Reach, Relay, SenderEvent};
use crate::id::Term;

const SILENCE_MAX: Nanos = Nanos::from_millis(1_000);
const NOT_FORWARDED: Option<Outcome> = Some(Outcome::NotCommitted(Reason::NotLeader));

impl Harness {
    /// The client of a listener on `own_node`. A leads.
    fn listener(own_node: NodeId) -> (Self, ConnectionId) {
        let (mut harness, a) = Self::led();
        harness.client.prefer_node(own_node);
        harness.client.watch_pauses(harness.now);
        (harness, a)
    }

    /// The token is also the sender.
    fn relay_with(&mut self, token: u64, change: impl FnOnce(&mut Relay)) {
        let now = self.now;
        let own_term = if self.client.session.preferred == Some(A) { Term(1) } else { Term(0) };
        let reach = Reach::AnyLeader;
        let mut relay = Relay {
            sender: token,
            expects_reply: true,
            heard_at: now,
            own_term,
            timeout: SILENCE_MAX,
            reach,
        };
        change(&mut relay);
        let options = Options { relay: Some(relay), ..Options::default() };
        let records = Records::one(Bytes::from(token.to_string())).unwrap();
        self.client.submit(now, GROUP, (token, now, now), records, options, &mut self.effects);
        self.drain();
    }

    fn relay(&mut self, token: u64) {
        self.relay_with(token, |_| {});
    }

    fn tell(&mut self, event: SenderEvent, silence_max: Nanos) {
        self.client.on_sender_event(self.now, event, silence_max, &mut self.effects);
        self.drain();
    }
}

#[test]
fn the_batch_of_a_closed_connection_is_stored_only_by_the_own_node() {
    for (own_node, is_sent) in [(A, true), (C, false)] {
        let (mut harness, _) = Harness::listener(own_node);
        harness.relay_with(1, |relay| relay.reach = Reach::OwnNode);
        assert_eq!(harness.sent.len(), usize::from(is_sent));
        assert_eq!(harness.outcome_of(1), if is_sent { None } else { NOT_FORWARDED });
    }
}

#[test]
fn an_election_that_the_route_has_missed_does_not_bar_the_own_node() {
    let (mut harness, _) = Harness::listener(B);
    harness.relay_with(1, |relay| (relay.reach, relay.own_term) = (Reach::OwnNode, Term(2)));
    harness.fail_over_to_b();
    assert_eq!(harness.outcome_of(1), None);
}

#[test]
fn a_batch_whose_producer_has_left_is_not_stored_by_the_own_node_after_an_election() {
    for has_left in [true, false] {
        let (mut harness, a) = Harness::listener(B);
        harness.relay(1);
        let (_, append) = harness.take_append();
        harness.reply(a, &refused(append.request, Reason::NotLeader, 2, Some(B)));
        if has_left {
            harness.tell(SenderEvent::Closed { sender: 1 }, SILENCE_MAX);
            assert_eq!(harness.outcome_of(1), NOT_FORWARDED);
        } else {
            harness.fail_over_to_b();
            assert_eq!(harness.take_append().1.record_count, 1);
        }
    }
}

#[test]
fn the_own_leader_gets_a_departed_producers_batch_only_within_the_producers_timeout() {
    for (waited, has_left, is_sent) in
        [(100, true, true), (1_100, true, false), (1_100, false, true)]
    {
        let (mut harness, a) = Harness::listener(A);
        harness.relay(1);
        let (_, append) = harness.take_append();
        // An idle client wakes often, so this is no pause.
        (0..waited / 100).for_each(|_| harness.pass(ms(100)));
        harness.sent.clear();
        if has_left {
            harness.tell(SenderEvent::Closed { sender: 1 }, SILENCE_MAX);
        }
        harness.reply(a, &refused(append.request, Reason::Overloaded, 1, None));
        harness.pass(ms(100));
        assert_eq!(harness.outcome_of(1).is_none(), is_sent, "{waited} {has_left}");
    }
}

#[test]
fn an_attempt_in_flight_runs_its_course() {
    let (mut harness, a) = Harness::listener(C);
    harness.relay(1);
    harness.relay(2);
    harness.tell(SenderEvent::Failed { sender: 1, group: GROUP }, SILENCE_MAX);
    for token in [1, 2] {
        let (_, append) = harness.take_append();
        harness.reply(a, &committed(append.request, token, 1));
        assert!(is_committed(harness.outcome_of(token), token));
    }
    // The reply has shown that the connection works.
    harness.relay(3);
    harness.pass(ms(1_500));
    assert!(!harness.closed.contains(&a));
}

#[test]
fn the_appends_behind_a_refused_one_continue_in_a_new_epoch() {
    let (mut harness, a) = Harness::listener(A);
    harness.relay(1);
    harness.relay(2);
    harness.tell(SenderEvent::Closed { sender: 1 }, SILENCE_MAX);
    for _ in 0..2 {
        let (_, append) = harness.take_append();
        harness.reply(a, &refused(append.request, Reason::NotLeader, 2, Some(B)));
    }
    let b = harness.fail_over_to_b();
    let (_, append) = harness.take_append();
    assert_eq!((append.epoch, append.sequence, append.record_count), (1, 0, 1));
    harness.reply(b, &committed(append.request, 0, 2));
    assert_eq!(harness.outcome_of(1), NOT_FORWARDED);
    assert!(is_committed(harness.outcome_of(2), 0));
}

#[test]
fn the_appends_behind_an_uncertain_one_are_retried_as_before() {
    let (mut harness, a) = Harness::listener(C);
    harness.relay(1);
    harness.relay(2);
    harness.sent.clear();
    harness.tell(SenderEvent::Closed { sender: 1 }, SILENCE_MAX);
    harness.close(a);
    let b = harness.fail_over_to_b();
    let (_, append) = harness.take_append();
    assert_eq!((append.epoch, append.sequence), (0, 1));
    harness.reply(b, &committed(append.request, 1, 2));
    assert_eq!(harness.outcome_of(1), Some(Outcome::Unknown));
    assert!(is_committed(harness.outcome_of(2), 1));
}

#[test]
fn only_a_silent_connection_that_carries_an_abandoned_append_to_another_node_is_closed() {
    let far = ms(2_600);
    for (own_node, sender, silence_max, is_closed) in [
        (C, 1, SILENCE_MAX, true),
        (C, 1, far, false),
        (C, 2, SILENCE_MAX, false),
        (A, 1, SILENCE_MAX, false),
    ] {
        let (mut harness, a) = Harness::listener(own_node);
        harness.relay(1);
        harness.pass(ms(500));
        harness.tell(SenderEvent::Failed { sender, group: GROUP }, silence_max);
        assert!(harness.closed.is_empty());
        harness.pass(ms(1_000));
        assert_eq!(harness.closed.contains(&a), is_closed, "{own_node} {sender} {silence_max:?}");
        assert_eq!(harness.outcome_of(1), is_closed.then_some(Outcome::Unknown));
    }
}

/// The listener has had one batch in flight during a pause, and has read one more after it.
fn after_pause(own_node: NodeId) -> Harness {
    let (mut harness, a) = Harness::listener(own_node);
    let before_pause = harness.now;
    // Idle time is no pause.
    harness.pass(ms(3_000));
    harness.relay_with(1, |relay| relay.heard_at = before_pause);
    let (_, append) = harness.take_append();

    harness.now = harness.now.after(ms(1_300));
    harness.reply(a, &refused(append.request, Reason::Overloaded, 1, None));
    harness.relay_with(2, |relay| relay.heard_at = before_pause);
    harness.relay(3);
    harness.pass(ms(10));
    harness
}

#[test]
fn after_a_pause_a_batch_is_forwarded_only_once_its_producer_is_confirmed() {
    assert_eq!(after_pause(A).take_append().1.sequence, 0);

    let mut harness = after_pause(C);
    for sender in [1, 2] {
        assert!(harness.sent.is_empty());
        harness.tell(SenderEvent::Confirmed { sender, at: harness.now }, SILENCE_MAX);
    }
    assert_eq!(harness.take_append().1.sequence, 0);
    assert!(harness.outcomes.is_empty());
}

#[test]
fn a_producer_that_is_never_confirmed_holds_up_the_others_only_briefly() {
    let mut harness = after_pause(C);
    harness.pass(ms(1_900));
    assert!(harness.outcomes.is_empty());
    harness.pass(ms(100));
    let outcomes = [1, 2, 3].map(|token| harness.outcome_of(token));
    assert_eq!(outcomes, [NOT_FORWARDED, NOT_FORWARDED, None]);
    assert_eq!(harness.take_append().1.record_count, 1);
}

#[test]
fn a_pause_does_not_concern_a_producer_that_expects_no_reply() {
    let (mut harness, _) = Harness::listener(C);
    let before_pause = harness.now;
    harness.now = harness.now.after(ms(1_300));
    harness.relay_with(1, |relay| (relay.heard_at, relay.expects_reply) = (before_pause, false));
    assert_eq!(harness.take_append().1.record_count, 1);
}
