//! Tests of unsure replicas, whose disks may have lost acknowledged state: their restrictions and recovery.

use ringwood_core::id::{Index, Lsn, Nanos, Term};
use ringwood_core::log::{HardState, PossibleLoss};
use ringwood_core::raft::{AppendRequest, Beat, Message, Output, Raft, Report, Role};

use super::host::node;
use super::single_replica::*;

const LOG: PossibleLoss = PossibleLoss { log: true, vote: false, holes: false };
const VOTE: PossibleLoss = PossibleLoss { log: false, vote: true, holes: false };
/// The request number of the second round of reports.
const NUMBER: u64 = 7;

/// An unsure node 1 among `count` voters, with blocks of these terms, after the first round of reports.
fn unsure(count: u64, terms: &[u64], possible_loss: PossibleLoss) -> Raft {
    let mut raft = unsure_without_reports(count, terms, possible_loss);
    for from in 2..=count {
        let first = Report { number: NUMBER - 1, ..report_of(1, (0, 0), 0, false) };
        receive(&mut raft, from, first, 4096);
    }
    raft
}

/// Like `unsure`, before any report has arrived.
fn unsure_without_reports(count: u64, terms: &[u64], possible_loss: PossibleLoss) -> Raft {
    let (config, hard, tail) = beginning(0, 1, count, terms);
    let number = NUMBER / 2;
    Raft::unsure(Nanos(0), config, hard, tail, Index(0), possible_loss, number)
}

fn report_of(term: u64, last: (u64, u64), commit: u64, is_leader: bool) -> Report {
    Report {
        number: NUMBER,
        term: Term(term),
        last_index: Index(last.0),
        last_term: Term(last.1),
        commit: Index(commit),
        possible_loss: PossibleLoss::default(),
        is_leader,
        is_reply: true,
    }
}

fn receive(raft: &mut Raft, from: u64, report: Report, lsn: u64) -> Vec<Output> {
    let mut out = outbox(lsn);
    // All replicas have the founding configuration.
    raft.step_report(
        Nanos(1),
        ringwood_core::id::NodeId(from),
        report,
        raft.configuration_report(),
        &mut out,
    );
    out.list
}

/// Whether `raft` grants a vote that is requested long after it last heard a leader.
fn grants(raft: &mut Raft, term: u64, last: (u64, u64)) -> bool {
    let request = vote_request(term, last, false, false);
    granted(&step(raft, 10 * T, 2, request, 1 << 20))
}

fn blocks_of(raft: &mut Raft, term: u64, prev: (u64, u64), terms: &[u64], commit: u64, lsn: u64) {
    let blocks = blocks_behind(prev.0, terms);
    let request = AppendRequest {
        term: Term(term),
        prev_index: Index(prev.0),
        prev_term: Term(prev.1),
        commit: Index(commit),
        blocks: &blocks,
    };
    let mut out = outbox(lsn);
    let accepted = raft.append_entries(Nanos(1), node(2), &request, &mut out);
    if let Some(accepted) = accepted {
        let entries: Vec<_> =
            terms[accepted.skip..].iter().map(|term| entry(*term, lsn, 64)).collect();
        raft.appended(Nanos(1), &entries, &mut out);
    }
}

#[test]
fn an_unsure_replica_requests_reports_and_neither_campaigns_nor_votes() {
    for possible_loss in [LOG, VOTE] {
        let mut raft = unsure(3, &[1, 1], possible_loss);
        let mut request_count = 0;
        for _ in 0..50 {
            let now = raft.deadline();
            let mut out = outbox(4096);
            raft.tick(now, &mut out);
            assert_eq!((raft.role(), raft.term()), (Role::Follower, Term(1)));
            for output in out.list {
                let Output::Send { message, .. } = output else {
                    panic!("{output:?}");
                };
                assert!(matches!(message, Message::StateReport(report) if !report.is_reply));
                request_count += 1;
            }
        }
        assert!(request_count > 20, "only {request_count} requests were sent");
        for pre in [true, false] {
            let request = vote_request(9, (99, 9), pre, false);
            assert!(!granted(&step(&mut raft, 1 << 40, 2, request, 4096)));
        }
        let now = raft.term();
        let mut out = outbox(8192);
        raft.step(Nanos(1 << 40), node(2), Message::TimeoutNow { term: now }, &mut out);
        raft.on_peer_refused(Nanos(1 << 40), node(2), &mut out);
        assert_eq!(raft.role(), Role::Follower);
    }
}

#[test]
fn an_unsure_log_recovers_at_a_commit_index_from_its_leaders_term() {
    let mut raft = unsure(3, &[1, 1], LOG);
    blocks_of(&mut raft, 2, (2, 1), &[2], 0, 4096);
    raft.stored(Nanos(1), Lsn(8192), &mut outbox(8192));
    assert_eq!(raft.possible_loss(), LOG, "the leader has not reported its commit index");
    // The reported commit index is from an older term, so blocks above it may have been committed too.
    receive(&mut raft, 2, report_of(2, (3, 2), 2, true), 8192);
    assert_eq!(raft.possible_loss(), LOG);
    // The commit index is now from the leader's term, but this log has not reached it.
    receive(&mut raft, 2, report_of(2, (5, 2), 4, true), 8192);
    assert_eq!(raft.possible_loss(), LOG);
    blocks_of(&mut raft, 2, (3, 2), &[2, 2], 4, 8192);
    assert_eq!(raft.possible_loss(), LOG, "not durable");
    let mut out = outbox(12288);
    raft.stored(Nanos(1), Lsn(12288), &mut out);
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
    assert!(out.list.contains(&Output::PossibleLoss(PossibleLoss::default())));
    assert!(grants(&mut raft, 3, (5, 2)));
}

/// An acknowledgement from before the loss can commit a block until all voters know of the loss. A
/// voter may therefore have more blocks than it reported in the first round.
#[test]
fn only_the_second_round_of_reports_counts() {
    let mut raft = unsure_without_reports(3, &[1, 1], LOG);
    let first = |last: u64| Report { number: NUMBER - 1, ..report_of(1, (last, 1), 2, false) };
    receive(&mut raft, 3, first(2), 4096);
    // Scenario: node 1 acknowledged block 3 before losing it, and node 3 did so after its first
    // report. The leader, node 2, then lost its own copy, which was not durable.
    let out = receive(&mut raft, 2, first(2), 4096);
    let is_request = |output: &&Output| {
        matches!(output, Output::Send { message: Message::StateReport(report), .. }
            if !report.is_reply && report.number == NUMBER)
    };
    assert_eq!(out.iter().filter(is_request).count(), 2, "the second round should start at once");
    receive(&mut raft, 2, report_of(1, (2, 1), 2, false), 4096);
    assert!(!grants(&mut raft, 2, (2, 1)), "node 3 has not reported");
    receive(&mut raft, 3, report_of(1, (3, 1), 2, false), 4096);
    assert!(!grants(&mut raft, 3, (2, 1)), "node 3 has a longer log");
    assert!(grants(&mut raft, 4, (3, 1)));
}

#[test]
fn a_report_for_an_earlier_process_is_ignored() {
    let mut raft = unsure(3, &[1, 1], LOG);
    blocks_of(&mut raft, 1, (2, 1), &[], 2, 4096);
    let stale = Report { number: NUMBER - 2, ..report_of(1, (2, 1), 2, true) };
    receive(&mut raft, 2, stale, 4096);
    let follower = report_of(1, (2, 1), 2, false);
    receive(&mut raft, 3, follower, 4096);
    assert_eq!(raft.possible_loss(), LOG);
    receive(&mut raft, 2, report_of(1, (2, 1), 2, true), 4096);
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
}

#[test]
fn a_lost_vote_recovers_by_voting_for_itself_in_the_highest_reported_term() {
    let mut raft = unsure(3, &[1, 1], VOTE);
    // The replica may have forgotten a vote in a later term, so it follows no leader.
    blocks_of(&mut raft, 4, (2, 1), &[4], 0, 4096);
    assert_eq!((raft.last(), raft.leader()), (Index(2), None));
    let beat = Beat { term: Term(4), commit: Index(2), durable: Index(2), round: 3 };
    let ack = raft.on_beat(Nanos(1), node(2), &beat, &mut outbox(4096));
    assert_eq!((ack.round, ack.durable), (0, Index(0)));
    receive(&mut raft, 2, report_of(6, (3, 4), 2, false), 4096);
    assert_eq!(raft.possible_loss(), VOTE, "a report is missing");
    // Two lost votes of three are a quorum, which may have elected a leader in a forgotten term.
    let unsure_report = Report { possible_loss: VOTE, ..report_of(3, (2, 1), 2, false) };
    receive(&mut raft, 3, unsure_report, 4096);
    assert_eq!(raft.possible_loss(), VOTE);
    let out = receive(&mut raft, 3, report_of(5, (2, 1), 2, false), 8192);
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
    let barred = HardState { term: Term(6), vote: Some(node(1)) };
    assert!(out.contains(&Output::PossibleLoss(PossibleLoss::default())));
    assert!(out.contains(&Output::Persist(barred)) || raft.hard_state() == barred);
    assert!(!grants(&mut raft, 6, (9, 6)), "the replica may have voted in this term");
    assert!(grants(&mut raft, 7, (9, 6)));
    // Two lost votes of five are a minority, so neither replica waits for the other to recover.
    let mut raft = unsure(5, &[1, 1], VOTE);
    receive(&mut raft, 2, Report { possible_loss: VOTE, ..report_of(3, (2, 1), 2, false) }, 4096);
    for from in 3..=5 {
        assert_eq!(raft.possible_loss(), VOTE);
        receive(&mut raft, from, report_of(4, (2, 1), 2, false), 8192);
    }
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
}

#[test]
fn with_all_reports_an_unsure_replica_votes_for_a_log_as_new_as_the_sure_ones() {
    let reports = |raft: &mut Raft| {
        receive(raft, 2, report_of(2, (4, 2), 3, false), 4096);
        receive(raft, 3, report_of(3, (5, 2), 3, false), 4096);
    };
    let mut raft = unsure(4, &[1, 1], LOG);
    reports(&mut raft);
    assert!(!grants(&mut raft, 4, (9, 4)), "a voter has not reported");
    receive(&mut raft, 4, report_of(5, (3, 2), 3, false), 1 << 20);
    assert!(!grants(&mut raft, 5, (5, 2)), "the term is not above all reported terms");
    assert!(!grants(&mut raft, 6, (4, 2)), "a sure replica has a longer log");
    assert!(grants(&mut raft, 7, (5, 2)));
    // Three unsure replicas of four are a quorum, so nobody knows what was committed.
    let mut raft = unsure(4, &[1, 1], LOG);
    reports(&mut raft);
    for from in [3, 4] {
        let unsure_report = Report { possible_loss: LOG, ..report_of(2, (3, 2), 3, false) };
        receive(&mut raft, from, unsure_report, 4096);
    }
    assert!(!grants(&mut raft, 9, (9, 9)));
    assert_eq!(raft.unsure_members().count(), 3);
}

#[test]
fn a_gap_can_be_filled_after_the_blocks_before_it_were_compacted() {
    let (mut config, hard, tail) = beginning(0, 1, 3, &[1, 1, 1]);
    config.bounds.tail_keep_count = 0;
    let holes = PossibleLoss { holes: true, ..PossibleLoss::default() };
    let mut whole = tail.clone();
    let mut raft = Raft::unsure(Nanos(0), config, hard, tail, Index(2), holes, 3);
    raft.stored(Nanos(1), Lsn(4096), &mut outbox(4096));
    raft.released(Index(2));
    assert_eq!(raft.tail().base().index, Index(2));
    for _ in 0..2 {
        whole.push(entry(1, 0, 64));
    }
    assert!(raft.restored(whole, &[], Index(2), true, &mut outbox(4096)));
    assert_eq!((raft.last(), raft.possible_loss()), (Index(5), PossibleLoss::default()));
}

/// Even if a gap's last block was never committed, its earlier blocks may have been.
#[test]
fn abandoning_a_gap_leaves_the_end_sure_only_if_its_first_block_cannot_have_committed() {
    let holes = PossibleLoss { holes: true, ..PossibleLoss::default() };
    let gave_up = |others: &[(u64, PossibleLoss)]| {
        let mut raft = unsure(4, &[1, 1], holes);
        for (from, (last, possible_loss)) in (2..).zip(others) {
            let report =
                Report { possible_loss: *possible_loss, ..report_of(2, (*last, 1), 2, false) };
            receive(&mut raft, from, report, 4096);
        }
        let has_given_up = raft.gave_up(&mut outbox(4096));
        (has_given_up, raft.possible_loss())
    };
    let sure = PossibleLoss::default();
    // One voter has not reported.
    assert_eq!(gave_up(&[(2, sure), (2, sure)]), (false, holes));
    // A quorum is three of four, including this replica. A voter that lost blocks may have had block 3.
    assert_eq!(gave_up(&[(2, sure), (2, sure), (3, sure)]), (true, sure));
    assert_eq!(gave_up(&[(2, sure), (3, sure), (3, sure)]), (true, LOG));
    assert_eq!(gave_up(&[(2, sure), (3, sure), (2, LOG)]), (true, LOG));
}

/// Two of three replicas are unsure, so nobody can know what they committed.
#[test]
fn after_an_accepted_loss_the_newest_log_continues() {
    let both = PossibleLoss { vote: true, ..LOG };
    let report = |last: (u64, u64), possible_loss: PossibleLoss| Report {
        possible_loss,
        ..report_of(3, last, 0, false)
    };
    let unsure_with = |possible_loss: PossibleLoss, others: [Report; 2]| {
        let mut raft = unsure(3, &[1, 1], possible_loss);
        receive(&mut raft, 2, others[0], 4096);
        assert_eq!(raft.possible_loss(), possible_loss, "a report is missing");
        raft.accept_loss(&mut outbox(4096));
        assert_eq!(raft.possible_loss(), possible_loss, "the missing voter may have a longer log");
        receive(&mut raft, 3, others[1], 8192);
        raft
    };
    // No log is newer. The term jumps, because a vote may have been cast in a term that nobody remembers.
    let sure = report((2, 1), PossibleLoss::default());
    let raft = unsure_with(both, [report((1, 1), both), sure]);
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
    assert!(raft.term() > Term(1_000_000) && raft.hard_state().vote == Some(node(1)));
    // Another log is newer, whether unsure or not. Only a candidate with such a log gets the vote.
    for longer in [LOG, PossibleLoss::default()] {
        let others = [report((3, 1), longer), report((1, 1), LOG)];
        let mut raft = unsure_with(LOG, others);
        assert_eq!(raft.possible_loss(), LOG);
        assert!(!grants(&mut raft, 4, (2, 1)));
        assert!(grants(&mut raft, 5, (3, 1)));
    }
    // A replica that is still filling a gap may turn out to have a longer log.
    let holes = PossibleLoss { holes: true, ..LOG };
    let mut raft = unsure_with(LOG, [report((1, 1), holes), sure]);
    assert_eq!(raft.possible_loss(), LOG);
    assert!(!grants(&mut raft, 4, (9, 1)));
    receive(&mut raft, 2, report((2, 1), LOG), 8192);
    assert_eq!(raft.possible_loss(), PossibleLoss::default());
}

/// With only a minority unsure, the sure replicas have every committed block, so there is no loss to accept.
#[test]
fn accepting_a_loss_has_no_effect_on_an_unsure_minority() {
    let mut raft = unsure(3, &[1, 1], LOG);
    raft.accept_loss(&mut outbox(4096));
    for from in [2, 3] {
        receive(&mut raft, from, report_of(1, (3, 1), 2, false), 4096);
    }
    assert_eq!(raft.possible_loss(), LOG);
}

#[test]
fn a_leader_resets_the_match_index_of_a_follower_that_lost_blocks() {
    let mut raft = raft(1, &[1, 1]);
    elect(&mut raft, 4096);
    let term = raft.term().0;
    step(&mut raft, 1, 2, matched(term, 3), 8192);
    let has = |raft: &Raft| raft.progress(node(2)).expect("a peer").matched();
    assert_eq!(has(&raft), Index(3));
    let request = |last: (u64, u64), possible_loss: PossibleLoss| Report {
        possible_loss,
        is_reply: false,
        ..report_of(term, last, 0, false)
    };
    // The follower still has every block that it acknowledged, so its match index is kept.
    let out = receive(&mut raft, 2, request((3, term), LOG), 8192);
    assert_eq!(has(&raft), Index(3));
    let is_reply = |output: &Output| {
        matches!(output, Output::Send { message: Message::StateReport(report), .. }
            if report.is_reply && report.is_leader && report.number == NUMBER)
    };
    assert!(out.iter().any(is_reply));
    // The match index is reset if the follower's last block conflicts, or its log is shorter.
    for last in [(3, term - 1), (2, 1)] {
        step(&mut raft, 1, 2, matched(term, 3), 8192);
        receive(&mut raft, 2, request(last, LOG), 8192);
        assert_eq!(has(&raft), Index(0));
        assert!(raft.progress(node(2)).expect("a peer").next() <= Index(last.0 + 1));
        // The log may stay idle forever, so the leader must probe with an existing block.
        let mut out = outbox(8192);
        raft.flush(Nanos(1), &mut out);
        let is_probe =
            |output: &Output| matches!(output, Output::Replicate { to, .. } if *to == node(2));
        assert!(out.list.iter().any(is_probe));
    }
}
