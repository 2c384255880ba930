//! Tests of how a follower's progress reacts to replies and timeouts.

use super::*;
use crate::id::Term;

const T: Timeouts = Timeouts::DEFAULT;
const MEGABYTE: u64 = 1 << 20;

fn block(index: u64) -> BlockId {
    BlockId { index: Index(index), term: Term(1) }
}

fn replicating(through: u64) -> Progress {
    let mut progress = Progress::new(Nanos(0), Index(1));
    assert!(progress.maybe_match(Nanos(0), Index(1)));
    for last in 2..=through {
        progress.sent(Nanos(0), block(last), 100);
    }
    progress
}

#[test]
fn acknowledgements_in_any_order_leave_the_same_window() {
    let mut progress = replicating(5);
    assert!(progress.maybe_match(Nanos(1), Index(4)));
    assert!(!progress.maybe_match(Nanos(2), Index(2)));
    assert!(!progress.maybe_match(Nanos(2), Index(4)));
    assert_eq!((progress.matched(), progress.next()), (Index(4), Index(6)));
    assert_eq!(progress.in_flight_size(), 100);
}

#[test]
fn a_rejection_below_the_match_index_is_stale() {
    let mut progress = replicating(5);
    progress.maybe_match(Nanos(1), Index(4));
    assert!(!progress.on_rejected(Nanos(2), Index(4), Index(2)));
    assert_eq!(progress.state(), State::Replicate);
    assert!(progress.on_rejected(Nanos(2), Index(5), Index(2)));
    assert_eq!(progress.next(), Index(5), "never below the match index");
    assert!(!progress.on_rejected(Nanos(2), Index(5), Index(2)), "a reply to another probe");
}

#[test]
fn a_repeated_rejection_resets_the_match_index() {
    let mut progress = replicating(5);
    progress.maybe_match(Nanos(1), Index(5));
    progress.become_probe(Nanos(2));
    assert!(progress.on_rejected(Nanos(2), Index(5), Index(3)));
    assert_eq!((progress.matched(), progress.next()), (Index(5), Index(6)));
    // A new acknowledgement shows that the rejection was a delayed message.
    progress.maybe_match(Nanos(3), Index(5));
    assert!(progress.on_rejected(Nanos(4), Index(5), Index(3)));
    assert!(!progress.has_broken_promise());
    assert!(progress.on_rejected(Nanos(5), Index(5), Index(3)));
    assert!(progress.has_broken_promise());
    assert_eq!((progress.matched(), progress.next()), (Index(0), Index(3)));
    assert_eq!(progress.forgotten_count(), 1);
    assert!(progress.maybe_match(Nanos(6), Index(2)));
    assert_eq!(progress.state(), State::Replicate);
}

#[test]
fn the_window_is_bounded_by_bytes_and_by_count() {
    let mut progress = replicating(1);
    progress.sent(Nanos(0), block(2), PEER_WINDOW_SIZE - 10);
    assert_eq!(progress.room(), Some(10));
    progress.sent(Nanos(0), block(3), 10);
    assert_eq!(progress.room(), None);
    let progress = replicating(1 + PEER_WINDOW_COUNT as u64);
    assert_eq!(progress.room(), None);
}

#[test]
fn timeouts_return_to_probing_with_backoff() {
    let mut progress = replicating(3);
    let mut now = Nanos(0);
    let mut pauses = vec![];
    for _ in 0..8 {
        let deadline = progress.deadline(&T).unwrap();
        assert!(!progress.maybe_retransmit(Nanos(deadline.0 - 1), &T));
        assert!(progress.maybe_retransmit(deadline, &T));
        pauses.push(deadline.since(now).0 / T.resend().0);
        assert_eq!(progress.next(), Index(2));
        progress.sent(deadline, block(3), 100);
        now = deadline;
    }
    assert_eq!(pauses, [1, 2, 4, 8, 16, 16, 16, 16]);
    progress.heard(now, &T);
    assert_eq!(progress.room(), Some(PROBE_SIZE_MAX), "a returned peer is probed at once");
}

#[test]
fn a_large_window_is_checked_for_loss_before_it_is_resent() {
    let mut progress = replicating(1);
    progress.sent(Nanos(0), block(2), MEGABYTE);
    progress.sent(Nanos(0), block(3), MEGABYTE);
    let mut now = Nanos(0);
    for _ in 0..8 {
        now = progress.deadline(&T).unwrap();
        assert!(progress.maybe_retransmit(now, &T));
        assert_eq!(progress.loss_check(), Some(block(3)));
        assert_eq!(progress.in_flight_size(), 2 * MEGABYTE);
        progress.heard(now.after(T.election), &T);
        assert_eq!(progress.room(), None, "the peer may have been disconnected");
    }
    assert!(progress.maybe_match(now, Index(2)));
    assert_eq!(progress.next(), Index(4));
    assert!(progress.room() > Some(MEGABYTE));
}

#[test]
fn a_large_window_is_resent_once_its_loss_is_confirmed() {
    let mut progress = replicating(1);
    progress.sent(Nanos(0), block(2), MEGABYTE);
    // The timeout is the same as for a small message, which is resent without a check.
    let now = T.resend();
    assert!(progress.maybe_retransmit(now, &T));
    assert_eq!(progress.room(), None);
    assert!(progress.on_rejected(now, Index(2), Index(2)));
    assert_eq!((progress.room(), progress.next()), (Some(PROBE_SIZE_MAX), Index(2)));
}

#[test]
fn a_large_probe_is_checked_for_loss_too() {
    let probing = || {
        let mut progress = replicating(1);
        progress.become_probe(Nanos(0));
        progress.sent(Nanos(0), block(2), MEGABYTE);
        progress
    };
    let mut progress = probing();
    let now = T.resend();
    assert!(progress.maybe_retransmit(now, &T));
    assert_eq!(progress.loss_check(), Some(block(2)));
    // A reply after a long silence does not show that the large probe was lost.
    progress.heard(now.after(T.election), &T);
    assert_eq!(progress.room(), None);
    assert!(!progress.on_rejected(now, Index(7), Index(2)));
    assert!(progress.on_rejected(now, Index(2), Index(2)));
    assert_eq!(progress.room(), Some(PROBE_SIZE_MAX));
    // A probe that arrived at a full journal is no longer in flight.
    let mut progress = probing();
    progress.on_nothing_stored(Index(1));
    assert!(progress.maybe_retransmit(now, &T));
    assert_eq!(progress.room(), Some(PROBE_SIZE_MAX));
}

#[test]
fn a_repeated_loss_report_does_not_restart_probing() {
    let mut progress = replicating(20);
    let now = Nanos(0);
    progress.forget(now, Index(30));
    assert_eq!((progress.matched(), progress.next()), (Index(0), Index(31)));
    for prev in (20..=30).rev() {
        progress.sent(now, block(40), 10);
        assert!(progress.on_rejected(now, Index(prev), Index(prev)));
        progress.forget(now, Index(30));
        assert_eq!(progress.next(), Index(prev));
    }
    // The follower has now lost even more blocks.
    progress.forget(now, Index(5));
    assert_eq!(progress.next(), Index(6));
    let mut progress = replicating(20);
    progress.forget(now, Index(30));
    assert_eq!(progress.next(), Index(31), "probing has not begun");
}

#[test]
fn a_reconnection_resets_the_backoff() {
    let mut progress = replicating(3);
    for _ in 0..4 {
        let deadline = progress.deadline(&T).unwrap();
        assert!(progress.maybe_retransmit(deadline, &T));
        progress.sent(deadline, block(3), 100);
    }
    // The follower was heard recently, so another reply does not reset the backoff.
    let now = progress.progress_at;
    progress.heard_at = now;
    progress.heard(now, &T);
    assert_eq!(progress.deadline(&T), Some(now.after(Nanos(T.resend().0 * 16))));
    progress.reconnected(now);
    // The read of the blocks that the follower needs fails.
    progress.state = State::CatchUp { probing: true };
    progress.catch_up_failed(now);
    assert_eq!(progress.deadline(&T), Some(now.after(T.resend())));
}

#[test]
fn a_distant_peer_gets_a_longer_timeout() {
    let mut progress = replicating(3);
    progress.set_round_trip(Nanos::from_millis(100));
    assert_eq!(progress.deadline(&T), Some(Nanos::from_millis(400)));
    assert!(!progress.maybe_retransmit(Nanos::from_millis(399), &T));
    progress.set_round_trip(Nanos(1));
    assert_eq!(progress.deadline(&T), Some(T.resend()));
}

#[test]
fn a_full_peer_is_probed_without_backoff() {
    let mut progress = replicating(3);
    let mut now = Nanos(0);
    for _ in 0..8 {
        let deadline = progress.deadline(&T).unwrap();
        assert_eq!(deadline.since(now), T.resend());
        assert!(progress.maybe_retransmit(deadline, &T));
        progress.sent(deadline, block(3), 100);
        // A reply to an older message does not reset the backoff.
        progress.on_nothing_stored(Index(0));
        assert_eq!(progress.timeout_count, 1);
        progress.on_nothing_stored(Index(1));
        now = deadline;
    }
}

/// A follower that has acknowledged block 3, when the later blocks are no longer in the leader's memory.
fn missing() -> Progress {
    let mut progress = replicating(5);
    assert!(!progress.missed(Index(4)), "it would overtake the third");
    assert_eq!((progress.room(), progress.next()), (None, Index(4)));
    assert!(progress.maybe_match(Nanos(0), Index(3)));
    assert!(progress.missed(Index(4)));
    progress
}

#[test]
fn a_referred_peer_is_sent_nothing_until_its_referral_ends() {
    let referred = || {
        let mut progress = missing();
        assert!(progress.may_be_referred());
        progress.referred(Nanos(1), Index(90));
        progress
    };
    let mut progress = referred();
    assert!(progress.maybe_match(Nanos(2), Index(40)));
    assert_eq!(progress.room(), None);
    assert!(!progress.missed(Index(41)));
    assert!(progress.maybe_match(Nanos(3), Index(90)));
    assert_eq!((progress.state(), progress.next()), (State::Replicate, Index(91)));
    let mut progress = referred();
    progress.maybe_match(Nanos(7), Index(40));
    let deadline = Nanos(7).after(REFERRAL_TIMEOUT);
    assert_eq!(progress.deadline(&T), Some(deadline));
    assert!(progress.maybe_retransmit(deadline, &T));
    assert_eq!(progress.next(), Index(41), "acknowledged blocks are not resent");
    let mut progress = referred();
    progress.referral_ended(Nanos(9));
    assert_eq!((progress.state(), progress.next()), (State::Probe { sent: false }, Index(4)));
}

#[test]
fn only_a_matching_peer_is_referred() {
    let mut progress = Progress::new(Nanos(0), Index(9));
    progress.become_catch_up();
    assert!(!progress.may_be_referred());
    let mut progress = replicating(5);
    progress.become_probe(Nanos(1));
    progress.become_catch_up();
    assert!(progress.may_be_referred(), "the first block is acknowledged");
    progress.maybe_match(Nanos(2), Index(7));
    progress.referred(Nanos(2), Index(6));
    assert_eq!(progress.state(), State::Replicate);
}

#[test]
fn a_missed_message_turns_into_a_chunk() {
    let mut progress = missing();
    assert_eq!(progress.state(), State::CatchUp { probing: false });
    assert!(!progress.missed(Index(4)), "already requested");
    assert!(!progress.awaits_chunk());
    progress.caught_up(Nanos(1), block(9), 1000);
    assert!(progress.awaits_chunk());
    assert_eq!((progress.state(), progress.next()), (State::Replicate, Index(10)));
}

#[test]
fn nothing_overtakes_a_chunk() {
    let mut progress = missing();
    progress.caught_up(Nanos(1), block(9), 1000);
    progress.sent(Nanos(1), block(10), 100);
    progress.sent(Nanos(1), block(11), 100);
    progress.put_off();
    progress.put_off();
    assert_eq!((progress.room(), progress.next()), (None, Index(10)));
    assert!(progress.maybe_match(Nanos(2), Index(9)));
    assert!(!progress.awaits_chunk());
    assert!(progress.room().is_some());
}

#[test]
fn only_a_small_message_is_resent_without_a_check_for_loss() {
    for size in [RESEND_SIZE_MAX, RESEND_SIZE_MAX + 1] {
        for mut progress in [Progress::new(Nanos(0), Index(2)), replicating(1)] {
            progress.sent(Nanos(0), block(2), size);
            assert!(progress.maybe_retransmit(progress.deadline(&T).unwrap(), &T));
            assert_eq!(progress.room().is_some(), size == RESEND_SIZE_MAX, "{progress:?}");
        }
    }
}
