use super::*;

const TIMEOUT: Nanos = Nanos::from_millis(1_000);

fn ms(millis: u64) -> Nanos {
    Nanos::from_millis(millis)
}

fn regained_after(millis: u64) -> Option<OwnLeadership> {
    Some(OwnLeadership { lost_at: ms(millis), term: Term(1) })
}

/// A connection that was accepted at 1 s, and has had requests at these times.
fn presence(requests: &[u64]) -> Presence {
    let mut presence = Presence::new(ms(1_000));
    for millis in requests {
        presence.on_request(ms(*millis), TIMEOUT);
    }
    presence
}

#[test]
fn a_batch_after_a_silence_needs_an_unbroken_leadership_or_a_connected_producer() {
    use Admission::{Probe, Submit};
    let steady = presence(&[2_000, 3_000]);
    // The second request may be as old as the first.
    let silent = presence(&[2_001, 2_002]);
    for (presence, is_closed, leadership, expected) in [
        (steady, false, None, Submit(Reach::AnyLeader)),
        (steady, true, None, Submit(Reach::OwnNode)),
        (steady, true, regained_after(2_500), Submit(Reach::OwnNode)),
        (silent, false, regained_after(1_000), Submit(Reach::AnyLeader)),
        (silent, true, regained_after(1_000), Submit(Reach::OwnNode)),
        (silent, false, None, Probe),
        (silent, true, None, Submit(Reach::Nowhere)),
        // Balancing has returned the log to this node.
        (silent, false, regained_after(1_001), Probe),
        (silent, true, regained_after(1_001), Submit(Reach::Nowhere)),
    ] {
        let admission = presence.admit(is_closed, leadership);
        assert_eq!(admission, expected, "{presence:?} {is_closed} {leadership:?}");
    }
    assert_eq!([steady.heard_at(), silent.heard_at()], [ms(3_000), ms(1_000)]);
}

#[test]
fn only_bytes_that_were_written_after_the_latest_request_end_the_doubt() {
    let mut presence = presence(&[5_000]);
    presence.on_delivered(ms(4_999));
    assert!(presence.is_in_doubt(ms(5_000), TIMEOUT));
    presence.on_delivered(ms(5_000));
    assert!(!presence.is_in_doubt(ms(6_000), TIMEOUT));
    assert!(presence.is_in_doubt(ms(6_001), TIMEOUT));
}

#[test]
fn an_event_changes_only_the_appends_of_its_sender_and_log() {
    let (log, other_log) = (GroupId(1), GroupId(2));
    let confirmed = |sender| SenderEvent::Confirmed { sender, at: ms(1) };
    for (expects_reply, before, event, after) in [
        (true, Reach::AnyLeader, SenderEvent::Closed { sender: 7 }, Reach::OwnNode),
        (true, Reach::Unconfirmed, SenderEvent::Closed { sender: 7 }, Reach::OwnNode),
        (true, Reach::Unconfirmed, confirmed(7), Reach::AnyLeader),
        (true, Reach::Unconfirmed, confirmed(8), Reach::Unconfirmed),
        (true, Reach::OwnNode, confirmed(7), Reach::OwnNode),
        (true, Reach::Nowhere, SenderEvent::Closed { sender: 7 }, Reach::Nowhere),
        (true, Reach::AnyLeader, SenderEvent::Closed { sender: 8 }, Reach::AnyLeader),
        (false, Reach::AnyLeader, SenderEvent::Closed { sender: 7 }, Reach::AnyLeader),
        (false, Reach::AnyLeader, SenderEvent::Failed { sender: 7, group: log }, Reach::Nowhere),
        (true, Reach::OwnNode, SenderEvent::Failed { sender: 8, group: log }, Reach::OwnNode),
        (true, Reach::OwnNode, SenderEvent::Failed { sender: 7, group: other_log }, Reach::OwnNode),
    ] {
        let mut relay = Relay { sender: 7, expects_reply, heard_at: Nanos(0), reach: before };
        relay.apply(log, event);
        assert_eq!(relay.reach, after, "{expects_reply} {before:?} {event:?}");
    }
}

#[test]
fn the_batches_behind_a_failure_fail_once() {
    let mut replies = ReplyOrder::default();
    replies.on_failure(4..6);
    assert!(!replies.on_stored(6..7));
    assert!(!replies.on_stored(7..9));
    for retry in [4..6, 6..7, 7..9, 9..10] {
        assert!(replies.on_stored(retry));
    }
    // The producer has sent the failed batch to another broker.
    replies.on_failure(10..11);
    assert!(!replies.on_stored(11..12));
    assert!(replies.on_stored(11..12));
    replies.on_failure(12..13);
    assert!(replies.on_stored(20..21));
}

#[test]
fn a_retry_may_differ_only_in_its_timestamps() {
    let message = |value: &'static str| Message {
        key: Some("k".into()),
        headers: vec![("h".into(), None)],
        ..Message::new(value)
    };
    let stored = |offset, message| StoredMessage { offset, term: 1, message };
    let sent = [message("a"), message("b")];
    for (found, expected) in [
        (stored(11, Message { timestamp: Some(5), ..message("b") }), Comparison::Same),
        (stored(11, message("a")), Comparison::Different),
        (stored(11, Message { key: None, ..message("b") }), Comparison::Different),
        (stored(11, Message { headers: Vec::new(), ..message("b") }), Comparison::Different),
    ] {
        // Compaction may have removed the first record.
        assert_eq!(compare_records(&sent, 10, std::slice::from_ref(&found)), expected);
        assert_eq!(compare_records(&sent, 10, &[stored(10, message("a")), found]), expected);
    }
    let neighbours = [stored(9, message("a")), stored(12, message("b"))];
    assert_eq!(compare_records(&sent, 10, &neighbours), Comparison::Removed);
}

#[test]
fn only_a_wake_up_later_than_the_shortest_timeout_ends_a_pause() {
    let mut watch = PauseWatch::new(ms(5_000));
    assert_eq!(watch.deadline(), ms(5_250));
    // Early, punctual, and late by exactly the timeout.
    for millis in [5_100, 5_350, 6_600] {
        assert!(!watch.on_awake(ms(millis)), "{millis}");
    }
    assert_eq!(watch.resumed_at(), Nanos(0));

    assert!(watch.on_awake(ms(7_851)));
    assert!(!watch.on_awake(ms(7_900)));
    assert_eq!(watch.resumed_at(), ms(7_851));
}

#[test]
fn a_pause_calls_for_a_probe_only_if_the_producer_may_have_given_up() {
    for (expects_reply, heard_at, before, after_pause, after_overdue) in [
        (true, 3_999, Reach::AnyLeader, Reach::Unconfirmed, Reach::OwnNode),
        (true, 4_000, Reach::AnyLeader, Reach::AnyLeader, Reach::AnyLeader),
        (false, 0, Reach::AnyLeader, Reach::AnyLeader, Reach::AnyLeader),
        (true, 0, Reach::Nowhere, Reach::Nowhere, Reach::Nowhere),
    ] {
        let mut relay = Relay { sender: 7, expects_reply, heard_at: ms(heard_at), reach: before };
        relay.on_pause(ms(5_000));
        assert_eq!(relay.reach, after_pause, "{relay:?}");
        relay.on_probe_overdue();
        assert_eq!(relay.reach, after_overdue, "{relay:?}");
    }
}
