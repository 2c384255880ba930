use super::*;

fn ms(millis: u64) -> Nanos {
    Nanos::from_millis(millis)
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
        let mut relay = Relay {
            sender: 7,
            expects_reply,
            heard_at: Nanos(0),
            own_term: Term(0),
            timeout: PRODUCER_TIMEOUT_MIN,
            reach: before,
        };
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
fn a_refusal_permits_only_its_own_sequence_and_only_in_place_of_an_older_batch() {
    let refused = RefusedReuse { sequence: 4, end: 10 };
    assert_eq!([3, 4, 5].map(|it| refused.reusable_offset_max(it)), [None, Some(9), None]);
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
        let mut relay = Relay {
            sender: 7,
            expects_reply,
            heard_at: ms(heard_at),
            own_term: Term(0),
            timeout: PRODUCER_TIMEOUT_MIN,
            reach: before,
        };
        relay.on_pause(ms(5_000));
        assert_eq!(relay.reach, after_pause, "{relay:?}");
        relay.on_probe_overdue();
        assert_eq!(relay.reach, after_overdue, "{relay:?}");
    }
}
