//! Tests of the rules for replication and acknowledgements. Each targets a known Raft implementation bug.

use ringwood_core::id::{GroupId, Index, Lsn, Nanos, Term};
use ringwood_core::limits::{PEER_WINDOW_SIZE, UNDECIDED_SIZE_MAX};
use ringwood_core::raft::{
    After, Beat, BeatAck, BlockId, Bounds, Config, Message, Output, ProposeRefusal, Raft, Timeouts,
};

use super::host::node;

use super::single_replica::*;

#[test]
fn a_repeated_ack_waits_only_for_the_write_that_holds_its_blocks() {
    let mut raft = raft(2, &[]);
    append(&mut raft, 0, (0, 0), &[], 4096);
    raft.stored(Nanos(1), Lsn(4096), &mut outbox(4096));
    let (skip, outputs) = append(&mut raft, 0, (0, 0), &[0, 0], 4096);
    assert_eq!((skip, ack(&outputs)), (Some(0), (true, Index(2), After::Stored(Lsn(4096)))));
    let (skip, outputs) = append(&mut raft, 0, (0, 0), &[0, 0], 8192);
    assert_eq!((skip, ack(&outputs)), (None, (true, Index(2), After::Stored(Lsn(4096)))));
    let (skip, outputs) = append(&mut raft, 0, (1, 0), &[0, 0], 8192);
    assert_eq!((skip, ack(&outputs)), (Some(1), (true, Index(3), After::Stored(Lsn(8192)))));
    raft.stored(Nanos(1), Lsn(8192), &mut outbox(8192));
    let (_, outputs) = append(&mut raft, 0, (0, 0), &[0, 0], 8192);
    assert_eq!(ack(&outputs), (true, Index(2), After::Now));
}

#[test]
fn an_ack_of_old_blocks_waits_until_the_new_term_is_durable() {
    let mut raft = raft(2, &[1, 1]);
    let beat = heartbeat(2, 0, 2);
    let mut out = outbox(8192);
    let reply = raft.on_beat(Nanos(1), node(1), &beat, &mut out);
    assert_eq!(reply, BeatAck { term: Term(2), round: 0, durable: Index(0) });
    let (_, outputs) = append(&mut raft, 2, (0, 0), &[1, 1], 12288);
    assert_eq!(ack(&outputs), (true, Index(2), After::Stored(Lsn(8192))));
    let reply = raft.on_beat(Nanos(1), node(1), &beat, &mut out);
    assert_eq!(reply.durable, Index(0), "the term is not durable yet");
    raft.stored(Nanos(1), Lsn(12288), &mut out);
    let reply = raft.on_beat(Nanos(1), node(1), &beat, &mut out);
    assert_eq!(reply.durable, Index(2));
}

#[test]
fn truncation_lowers_the_durable_index() {
    let mut raft = raft(2, &[1, 1, 1]);
    assert_eq!(raft.durable(), Index(3));
    let (_, outputs) = append(&mut raft, 2, (1, 1), &[2, 2, 2], 8192);
    assert!(outputs.contains(&Output::Truncated { from: Index(2) }));
    assert_eq!((raft.durable(), raft.last()), (Index(1), Index(4)));
    assert_eq!(ack(&outputs), (true, Index(4), After::Stored(Lsn(8192))));
}

#[test]
fn a_stale_append_truncates_nothing_and_acks_only_its_own_blocks() {
    let mut raft = raft(2, &[1, 1, 1]);
    let (skip, outputs) = append(&mut raft, 1, (0, 0), &[1], 8192);
    assert_eq!((skip, ack(&outputs).1, raft.last()), (None, Index(1), Index(3)));
}

#[test]
fn a_heartbeat_commits_only_what_is_known_to_match() {
    let mut raft = raft(2, &[1, 1, 1]);
    append(&mut raft, 2, (1, 1), &[], 8192);
    raft.stored(Nanos(1), Lsn(12288), &mut outbox(12288));
    let beat = heartbeat(2, 3, 3);
    let reply = raft.on_beat(Nanos(1), node(1), &beat, &mut outbox(12288));
    assert_eq!((raft.commit(), reply.durable), (Index(1), Index(1)));
    // A match with one term's leader does not carry over to the next term's.
    let beat = Beat { term: Term(3), ..beat };
    raft.on_beat(Nanos(1), node(3), &beat, &mut outbox(12288));
    assert_eq!(raft.commit(), Index(1));
}

#[test]
fn the_leader_counts_itself_only_when_durable_but_can_commit_without_itself() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    step(&mut raft, now, 2, matched(1, 1), 8192);
    assert_eq!(raft.commit(), Index(0), "only one of three disks has the block");
    step(&mut raft, now, 3, matched(1, 1), 8192);
    assert_eq!((raft.commit(), raft.durable()), (Index(1), Index(0)));
}

#[test]
fn protocol_violations_are_counted_and_not_acknowledged() {
    let mut raft = raft(2, &[1, 1]);
    append(&mut raft, 1, (2, 1), &[], 4096);
    let beat = heartbeat(1, 2, 2);
    raft.on_beat(Nanos(1), node(1), &beat, &mut outbox(4096));
    assert_eq!(raft.commit(), Index(2));
    assert_eq!(raft.on_beat(Nanos(1), node(3), &beat, &mut outbox(4096)).durable, Index(0));
    let (skip, outputs) = append(&mut raft, 2, (1, 1), &[2], 4096);
    assert_eq!((skip, raft.last()), (None, Index(2)), "committed blocks were truncated");
    assert!(!outputs.iter().any(|output| matches!(output, Output::Send { .. })));
    assert_eq!(raft.faults().disagreement_count, 2);
}

#[test]
fn each_turn_sends_one_batch_per_peer_within_the_window() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    replicates(&mut raft, now);
    for peer in [2, 3] {
        step(&mut raft, now, peer, matched(1, 1), 8192);
    }
    for _ in 0..10 {
        raft.propose(entry(1, 8192, 256));
    }
    let sent = replicates(&mut raft, now);
    assert_eq!(sent, [2, 3].map(|to| (node(to), Index(2), Index(11))));
    assert_eq!(replicates(&mut raft, now), [], "nothing is sent twice");
    let size = 1 << 20;
    let fit = PEER_WINDOW_SIZE / u64::from(size);
    for _ in 0..fit + 4 {
        raft.propose(entry(1, 8192, size));
    }
    let sent = replicates(&mut raft, now);
    let to_two: Vec<_> = sent.iter().filter(|(to, ..)| *to == node(2)).collect();
    assert_eq!(
        to_two.last().unwrap().2,
        Index(11 + fit - 1),
        "the ten small blocks use part of the window"
    );
    assert!(to_two.len() as u64 <= fit / 2 + 1, "the frames are not full");
    assert_eq!(replicates(&mut raft, now), []);
    step(&mut raft, now, 2, matched(1, 13), 8192);
    // The ten small blocks and two large ones are acknowledged, so three more fit in the window.
    let sent = replicates(&mut raft, now);
    assert_eq!(sent.last().unwrap().2, Index(11 + fit - 1 + 3));
}

#[test]
fn a_full_group_refuses_proposals_but_a_new_leader_can_still_commit() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let size = 1 << 20;
    let mut count = 0;
    while raft.can_propose().is_ok() {
        raft.propose(entry(1, 8192, size));
        count += 1;
    }
    assert_eq!(raft.can_propose(), Err(ProposeRefusal::Full));
    assert!(count * u64::from(size) <= UNDECIDED_SIZE_MAX);
    let now = raft.deadline().0 - 1;
    step(&mut raft, now, 3, vote_reply(1, false, false, 2), 8192);
    assert_eq!(raft.can_propose(), Err(ProposeRefusal::NotLeader { leader: None }));
    elect(&mut raft, 12288);
    assert_eq!(raft.can_propose(), Err(ProposeRefusal::Full));
    let last = raft.last().0;
    raft.stored(Nanos(now), Lsn(1 << 20), &mut outbox(1 << 20));
    step(&mut raft, now, 2, matched(3, last), 1 << 20);
    assert_eq!(raft.commit(), Index(last));
    assert_eq!(raft.can_propose(), Ok(()));
}

#[test]
fn recent_headers_stay_in_memory_for_lagging_followers() {
    let mut raft = raft_in_group(0, 1, 1, &[]);
    raft.tick(Nanos(0), &mut outbox(4096));
    raft.stored(Nanos(0), Lsn(8192), &mut outbox(8192));
    for _ in 0..3000 {
        raft.propose(entry(1, 8192, 64));
    }
    raft.stored(Nanos(0), Lsn(12288), &mut outbox(12288));
    assert_eq!(raft.commit(), Index(3000));
    raft.released(Index(500));
    assert_eq!(raft.tail().base().index, Index(500));
    raft.released(Index(3000));
    assert_eq!(raft.tail().base().index, Index(3000 - 1024));
    assert_eq!(raft.deadline(), Nanos(u64::MAX), "a single voter needs no timer");
}

#[test]
fn a_compacted_index_matches_because_it_is_committed() {
    let mut raft = raft(2, &[1, 1, 2, 2]);
    append(&mut raft, 2, (4, 2), &[], 4096);
    let beat = heartbeat(2, 4, 4);
    raft.on_beat(Nanos(1), node(1), &beat, &mut outbox(4096));
    assert_eq!(raft.commit(), Index(4));
    // Simulate a restart with the first three blocks compacted into segments.
    let mut tail = raft.tail().clone();
    tail.release_through(Index(3));
    let config = Config {
        group: GroupId(0),
        me: node(2),
        voters: [1, 2, 3].map(node).into(),
        seed: 3,
        bounds: Bounds::STANDARD,
    };
    let mut raft = Raft::new(Nanos(0), config, raft.hard_state(), tail, Index(3));
    let (skip, outputs) = append(&mut raft, 2, (1, 1), &[1, 2, 2, 2], 8192);
    assert_eq!((skip, raft.last()), (Some(3), Index(5)));
    assert_eq!(ack(&outputs), (true, Index(5), After::Stored(Lsn(8192))));
    let (skip, outputs) = append(&mut raft, 2, (0, 0), &[1], 8192);
    assert_eq!(
        (skip, ack(&outputs)),
        (None, (true, Index(3), After::Now)),
        "the ack should cover all compacted blocks"
    );
    assert_eq!(raft.faults().disagreement_count, 0);
}

#[test]
fn a_large_unacknowledged_append_is_probed_before_it_is_resent() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    step(&mut raft, now, 2, matched(1, 1), 8192);
    raft.propose(entry(1, 8192, 1 << 20));
    let message = (node(2), Index(2), Index(2));
    assert!(replicates(&mut raft, now).contains(&message));
    let later = now + 2 * Timeouts::DEFAULT.heartbeat.0;
    let mut out = outbox(8192);
    raft.tick(Nanos(later), &mut out);
    let probe = Output::Replicate {
        to: node(2),
        term: Term(1),
        prev_index: Index(2),
        prev_term: Term(1),
        first: Index(3),
        last: Index(2),
        commit: raft.commit(),
    };
    assert!(out.list.contains(&probe), "{:?}", out.list);
    assert!(!replicates(&mut raft, later).contains(&message));
    let refused = Message::AppendAck {
        term: Term(1),
        matched: false,
        index: Index(1),
        conflict_term: Term(1),
        prev_index: Index(2),
    };
    step(&mut raft, later, 2, refused, 8192);
    assert!(replicates(&mut raft, later).contains(&message));
}

fn block(index: u64) -> BlockId {
    BlockId { index: Index(index), term: Term(1) }
}

#[test]
fn catch_up_continues_after_the_last_chunk() {
    let mut raft = raft(1, &[]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    for _ in 0..9 {
        raft.propose(entry(1, 8192, 64));
    }
    replicates(&mut raft, now);
    let mut out = outbox(8192);
    raft.missed(Nanos(now), node(2), Index(1), &mut out);
    assert_eq!(out.list, [Output::CatchUp { to: node(2), next: Index(1) }]);
    assert!(replicates(&mut raft, now).is_empty(), "Raft should wait for the shard's chunk");
    raft.caught_up(Nanos(now), node(2), block(4), 256, &mut out);
    assert!(replicates(&mut raft, now).is_empty(), "the follower is still being probed");
    step(&mut raft, now, 2, matched(1, 4), 8192);
    assert_eq!(replicates(&mut raft, now), [(node(2), Index(5), Index(10))]);
    raft.missed(Nanos(now), node(2), Index(5), &mut out);
    raft.on_peer_connected(node(2));
    assert_eq!(
        replicates(&mut raft, now),
        [(node(2), Index(5), Index(10))],
        "a reconnect should restart replication"
    );
    out.list.clear();
    raft.caught_up(Nanos(now), node(2), block(7), 256, &mut out);
    assert!(out.list.is_empty(), "the chunk belongs to the old connection");
    raft.missed(Nanos(now), node(2), Index(5), &mut out);
    raft.catch_up_failed(node(2));
    assert!(
        replicates(&mut raft, now).is_empty(),
        "a failed catch-up was retried in the same turn"
    );
    let later = now + 2 * Timeouts::DEFAULT.heartbeat.0;
    raft.tick(Nanos(later), &mut out);
    let sent = replicates(&mut raft, later);
    assert!(sent.contains(&(node(2), Index(5), Index(10))));
}

#[test]
fn a_rejection_from_an_earlier_term_of_the_same_leader_is_ignored() {
    let mut follower = raft(2, &[1, 1]);
    let beat = heartbeat(3, 0, 0);
    follower.on_beat(Nanos(1), node(1), &beat, &mut outbox(4096));
    let (_, outputs) = append(&mut follower, 1, (2, 1), &[1], 4096);
    let Output::Send { message, .. } = outputs[0] else { panic!("{outputs:?}") };
    let mut raft = raft(1, &[1, 1]);
    elect(&mut raft, 4096);
    let now = raft.deadline().0 - 1;
    let before = raft.progress(node(2)).unwrap().next();
    if let Message::AppendAck { prev_index, .. } = message {
        let reply = Message::AppendAck {
            term: raft.term(),
            matched: false,
            index: Index(0),
            conflict_term: Term(0),
            prev_index,
        };
        step(&mut raft, now, 2, reply, 8192);
    }
    assert_eq!(raft.progress(node(2)).unwrap().next(), before);
    assert_eq!(raft.faults().malformed_count, 0);
}
