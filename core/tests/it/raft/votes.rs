//! Tests of the rules for terms and votes. Each targets a known Raft implementation bug.

use std::collections::BTreeSet;

use ringwood_core::id::{Index, Lsn, Nanos, Term};
use ringwood_core::raft::{After, Message, Output, Raft, Role, Timeouts};

use super::host::node;

use super::single_replica::*;

/// Whether `raft` grants a request that arrives at time `now`.
fn grants(raft: &mut Raft, now: u64, from: u64, request: Message) -> bool {
    granted(&step(raft, now, from, request, 4096))
}

#[test]
fn acks_and_votes_of_older_terms_are_not_counted() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    raft.propose(entry(1, 8192, 64));
    let now = raft.deadline().0;
    step(&mut raft, now, 3, vote_reply(1, false, false, 2), 8192);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, Term(2)));
    elect(&mut raft, 12288);
    assert_eq!(raft.term(), Term(3));
    step(&mut raft, now, 2, matched(1, 2), 20480);
    assert_eq!(raft.progress(node(2)).unwrap().matched(), Index(0));
    step(&mut raft, now, 2, matched(3, 2), 20480);
    assert_eq!(raft.progress(node(2)).unwrap().matched(), Index(2));
    assert_eq!(raft.commit(), Index(0), "two blocks of term 1 on two of three are not committed");
    raft.stored(Nanos(now), Lsn(20480), &mut outbox(20480));
    step(&mut raft, now, 2, matched(3, 3), 20480);
    assert_eq!(raft.commit(), Index(3));

    let mut raft = self::raft(1, &[]);
    let now = raft.deadline();
    raft.tick(now, &mut outbox(4096));
    step(&mut raft, now.0, 2, vote_reply(1, true, true, 0), 4096);
    step(&mut raft, now.0, 3, vote_reply(1, true, true, 0), 4096);
    raft.stored(now, Lsn(8192), &mut outbox(8192));
    assert_eq!(raft.role(), Role::Candidate, "a pre-vote was counted as a vote");
    step(&mut raft, now.0, 2, vote_reply(0, false, true, 0), 8192);
    assert_eq!(raft.role(), Role::Candidate, "a vote of an older term was counted");
}

#[test]
fn a_follower_with_a_live_leader_votes_only_for_that_leader_or_a_transfer() {
    let contact = || {
        let mut raft = raft(2, &[1]);
        append(&mut raft, 1, (1, 1), &[], 4096);
        raft
    };
    for pre in [true, false] {
        let mut raft = contact();
        let request = vote_request(2, (9, 1), pre, false);
        assert!(!grants(&mut raft, T - 1, 3, request));
        assert_eq!(raft.term(), Term(1), "a refused vote raises no term");
        let request = vote_request(2, (9, 1), pre, false);
        assert!(grants(&mut raft, T + 1, 3, request));
        let mut raft = contact();
        let request = vote_request(2, (9, 1), pre, false);
        assert!(grants(&mut raft, 2, 1, request));
    }
    let request = vote_request(2, (9, 1), false, true);
    assert!(grants(&mut contact(), 2, 3, request));
    let mut raft = contact();
    raft.on_peer_refused(Nanos(2), node(1), &mut outbox(4096));
    let request = vote_request(2, (9, 1), true, false);
    assert!(grants(&mut raft, 2, 3, request));
}

#[test]
fn a_long_election_timeout_does_not_delay_votes_for_others() {
    let mut raft = raft(2, &[1]);
    raft.set_timeouts(Timeouts { election: Nanos(20 * T), patience: Nanos(T), ..*raft.timeouts() });
    append(&mut raft, 1, (1, 1), &[], 4096);
    for (now, is_granted) in [(T - 1, false), (T + 1, true)] {
        let request = vote_request(2, (9, 1), true, false);
        assert_eq!(granted(&step(&mut raft, now, 3, request, 4096)), is_granted, "{now}");
    }
    assert!(raft.deadline() > Nanos(20 * T), "the replica's own timer should use the long timeout");
}

#[test]
fn a_leader_steps_down_for_a_vote_request_only_in_a_transfer() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    for pre in [true, false] {
        let request = vote_request(9, (9, 1), pre, false);
        assert!(!granted(&step(&mut raft, now, 3, request, 8192)));
        assert!(raft.is_leader());
    }
    let request = vote_request(9, (9, 1), false, true);
    assert!(granted(&step(&mut raft, now, 3, request, 8192)));
    assert_eq!((raft.role(), raft.term()), (Role::Follower, Term(9)));
}

#[test]
fn logs_are_compared_by_term_and_then_by_length() {
    for (last, expected) in [((3, 2), true), ((2, 3), true), ((2, 2), false), ((9, 1), false)] {
        for pre in [true, false] {
            let mut raft = raft(2, &[1, 2, 2]);
            let outputs = step(&mut raft, 0, 3, vote_request(7, last, pre, false), 4096);
            assert_eq!(granted(&outputs), expected, "{last:?}");
        }
    }
}

#[test]
fn a_vote_is_repeated_to_the_same_candidate_and_refused_to_others() {
    let mut raft = raft(2, &[]);
    let request = vote_request(1, (0, 0), false, false);
    assert!(grants(&mut raft, 0, 3, request));
    let outputs = step(&mut raft, 0, 3, vote_request(1, (0, 0), false, false), 8192);
    assert!(granted(&outputs));
    assert_eq!(outputs.len(), 1, "nothing new is persisted");
    assert!(matches!(outputs[0], Output::Send { after: After::Stored(Lsn(4096)), .. }));
    let request = vote_request(1, (9, 0), false, false);
    assert!(!granted(&step(&mut raft, 0, 1, request, 8192)));
}

#[test]
fn granting_a_pre_vote_does_not_reset_the_election_timer() {
    let mut raft = raft(2, &[]);
    let deadline = raft.deadline();
    let request = vote_request(1, (0, 0), true, false);
    assert!(grants(&mut raft, 5, 3, request));
    assert_eq!((raft.deadline(), raft.term()), (deadline, Term(0)));
}

#[test]
fn a_pre_vote_rejection_raises_the_candidates_term() {
    let mut raft = raft(1, &[]);
    let now = raft.deadline();
    raft.tick(now, &mut outbox(4096));
    step(&mut raft, now.0, 2, vote_reply(1, true, false, 5), 4096);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, Term(5)));
}

#[test]
fn invalid_numbers_and_unknown_senders_change_nothing() {
    let mut raft = raft(2, &[1]);
    let huge = u64::MAX;
    let invalid = [
        matched(huge, 1),
        matched(1, huge),
        vote_request(huge, (1, 1), false, true),
        vote_request(2, (huge, 1), false, true),
        vote_request(2, (1, 3), false, true),
        vote_reply(huge, false, false, huge),
        Message::TimeoutNow { term: Term(huge) },
    ];
    for message in invalid {
        assert!(step(&mut raft, 1, 1, message, 4096).is_empty(), "{message:?}");
    }
    let (skip, outputs) = append(&mut raft, huge, (0, 0), &[1], 4096);
    assert_eq!((skip, outputs.len()), (None, 0));
    for terms in [[2, 1], [3, 9]] {
        assert!(
            append(&mut raft, 3, (1, 1), &terms, 4096).1.is_empty(),
            "the blocks' terms are invalid"
        );
    }
    assert_eq!(raft.faults().malformed_count, 10);
    assert!(step(&mut raft, 1, 8, matched(9, 1), 4096).is_empty());
    assert!(step(&mut raft, 1, 2, matched(9, 1), 4096).is_empty());
    assert_eq!((raft.term(), raft.last()), (Term(1), Index(1)));
}

#[test]
fn a_dead_leaders_groups_spread_over_the_others() {
    let mut first = [0; 6];
    for group in 0..12 {
        for me in 2..=5 {
            let mut raft = raft_in_group(group, me, 5, &[]);
            append(&mut raft, 0, (0, 0), &[], 4096);
            raft.on_peer_refused(Nanos(2), node(1), &mut outbox(4096));
            let rank = raft.deadline().since(Nanos(2)).0 / Nanos::from_millis(3).0;
            if raft.role() == Role::PreCandidate {
                first[me as usize] += 1;
            } else {
                assert!((1..4).contains(&rank), "{rank}");
            }
        }
    }
    assert_eq!(first, [0, 0, 3, 3, 3, 3]);
}

#[test]
fn a_candidate_counts_its_own_vote_only_when_durable() {
    let mut raft = raft_in_group(0, 1, 1, &[]);
    raft.tick(Nanos(0), &mut outbox(8192));
    raft.stored(Nanos(0), Lsn(8192), &mut outbox(8192));
    assert_eq!(raft.role(), Role::Candidate);
    // A disk slower than the election timeout does not restart the election.
    raft.tick(raft.deadline(), &mut outbox(8192));
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, Term(1)));
    raft.stored(Nanos(0), Lsn(12288), &mut outbox(12288));
    assert_eq!(raft.role(), Role::Leader);
}

/// Regression test. With disks slower than the election timeout, candidates gave up just before the votes
/// arrived, and voters campaigned before their votes were sent. Electing a leader took ten terms.
#[test]
fn the_wait_for_votes_grows_with_the_disks_latency() {
    let second = Nanos::from_millis(1_000);
    let mut candidate = raft(1, &[]);
    let begun = candidate.deadline();
    candidate.tick(begun, &mut outbox(4096));
    let reply = vote_reply(1, true, true, 0);
    step(&mut candidate, begun.0, 2, reply, 4096);
    let stored = begun.after(second);
    while candidate.deadline() < stored {
        candidate.tick(candidate.deadline(), &mut outbox(8192));
    }
    candidate.stored(stored, Lsn(8192), &mut outbox(8192));
    assert_eq!((candidate.role(), candidate.term()), (Role::Candidate, Term(1)));
    assert!(candidate.deadline().since(stored).0 >= 2 * second.0);

    let mut voter = raft(2, &[]);
    step(&mut voter, 1, 1, vote_request(1, (0, 0), false, false), 4096);
    while voter.deadline() < second {
        voter.tick(voter.deadline(), &mut outbox(8192));
    }
    assert_eq!(voter.role(), Role::Follower);
    voter.stored(second, Lsn(8192), &mut outbox(8192));
    assert!(voter.deadline().since(second).0 >= T);
}

/// Regression test. The first round-trip samples after a partition include its duration. A node without a
/// leader waited ten times that long to retry, although its peers were replying within a millisecond again.
#[test]
fn a_lower_election_timeout_shortens_the_running_timer() {
    let timeouts = |ms| Timeouts {
        election: Nanos::from_millis(ms),
        patience: Nanos::from_millis(ms),
        ..*raft(1, &[]).timeouts()
    };
    let mut raft = raft(1, &[]);
    raft.set_timeouts(timeouts(3_000));
    raft.tick(raft.deadline(), &mut outbox(4096));
    assert_eq!(raft.role(), Role::PreCandidate);
    let began = raft.deadline().0 - 3_000_000_000;
    raft.set_timeouts(timeouts(150));
    let left = raft.deadline().0 - began;
    assert!(left < 400_000_000, "{left}");
    // A later increase of the timeout does not postpone the running timer.
    let deadline = raft.deadline();
    raft.set_timeouts(timeouts(3_000));
    assert_eq!(raft.deadline(), deadline);
}

/// Regression test. With one of three voters down, two candidates can neither win nor lose. On slow
/// links both waited exactly the maximum time for votes, and so kept retrying at the same moment.
#[test]
fn the_longest_wait_for_votes_is_still_randomised() {
    let mut raft = raft(1, &[]);
    raft.set_timeouts(Timeouts {
        election: Nanos::from_millis(2_000),
        patience: Nanos::from_millis(2_000),
        spread: Nanos::from_millis(1_000),
        heartbeat: Nanos::from_millis(400),
        rtt: Nanos::from_millis(100),
    });
    let mut waits = BTreeSet::new();
    for term in 1..=8 {
        let (now, lsn) = (raft.deadline(), 8192 * term);
        raft.tick(now, &mut outbox(lsn));
        let reply = vote_reply(term, true, true, term - 1);
        step(&mut raft, now.0, 2, reply, lsn);
        raft.stored(now, Lsn(lsn + 4096), &mut outbox(lsn + 4096));
        assert_eq!((raft.role(), raft.term()), (Role::Candidate, Term(term)));
        waits.insert(raft.deadline().since(now));
    }
    assert_eq!(waits.len(), 8, "the waits are not random: {waits:?}");
}
