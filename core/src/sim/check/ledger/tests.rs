//! Tests that each check of the ledger rejects a minimal violation.

use super::*;
use crate::id::Nanos;
use crate::log::{Base, PossibleLoss};
use crate::sim::check::fixtures::{
    LOG, assert_violates, batch, config, follower, hard, stored, swarm, tail, vote,
};

/// What the disk has durably.
const DURABLE: [(u64, u32); 2] = [(1, 11), (2, 12)];
/// `DURABLE`, plus a block that was in flight at the crash.
const ALL: [(u64, u32); 3] = [(1, 11), (2, 12), (2, 13)];

/// A disk with a vote for node 1 in term 2, two durable blocks, and a third in flight.
fn writing() -> Ledger {
    let mut ledger = Ledger::new(&[LOG], swarm().shape.ring);
    let items = vec![vote(2, 1), stored(1, ALL[0]), stored(2, ALL[1])];
    ledger.on_store(WriteId(1), true, vec![batch(Lsn(0), items)]);
    ledger.on_stored(WriteId(1));
    let items = vec![stored(3, ALL[2])];
    ledger.on_store(WriteId(2), false, vec![batch(Lsn(4096), items)]);
    ledger
}

/// `writing()` after a crash.
fn ended() -> Ledger {
    let mut ledger = writing();
    ledger.on_crash();
    ledger
}

/// `ended()` with corrupted durable data.
fn damaged() -> Ledger {
    let mut ledger = ended();
    ledger.damage();
    ledger
}

fn recover(ledger: &mut Ledger, raft: &Raft) {
    ledger.on_recovered(std::iter::once(raft), &mut Marks::default());
}

/// A replica that is unsure about the state named in `possible_loss`.
fn unsure_replica(hard: HardState, log: &[(u64, u32)], possible_loss: PossibleLoss) -> Raft {
    let tail = tail(Base::default(), log);
    Raft::unsure(Nanos(0), config(3), hard, tail, Index(0), possible_loss, 1)
}

#[test]
fn recovery_must_find_the_durable_writes_and_a_prefix_of_the_rest() {
    for log in [&DURABLE[..], &ALL] {
        recover(&mut ended(), &follower(hard(2, 1), log, 0));
        recover(&mut damaged(), &follower(hard(2, 1), log, 0));
    }
    let others = [
        follower(hard(2, 1), &ALL[..1], 0),
        follower(hard(2, 1), &[ALL[0], (2, 99)], 0),
        follower(hard(2, 1), &[ALL[0], ALL[1], ALL[2], (2, 14)], 0),
        follower(hard(2, 2), &DURABLE, 0),
        follower(hard(2, 0), &DURABLE, 0),
        follower(hard(3, 0), &DURABLE, 0),
    ];
    for raft in others {
        assert_violates("the recovered state matches no prefix of the writes", || {
            recover(&mut ended(), &raft);
        });
    }
}

#[test]
fn a_replica_that_lost_data_must_be_unsure() {
    let (log, votes) = (
        PossibleLoss { log: true, ..PossibleLoss::default() },
        PossibleLoss { vote: true, ..PossibleLoss::default() },
    );
    recover(&mut damaged(), &unsure_replica(hard(2, 1), &ALL[..1], log));
    recover(&mut damaged(), &unsure_replica(hard(2, 0), &DURABLE, votes));
    recover(&mut damaged(), &unsure_replica(hard(1, 0), &[], PossibleLoss::ALL));
    let cases = [
        ("a replica lost blocks without becoming unsure", hard(2, 1), &ALL[..1], votes),
        ("a replica lost a vote without becoming unsure", hard(2, 0), &DURABLE[..], log),
        ("a replica lost a vote without becoming unsure", hard(2, 2), &DURABLE, log),
    ];
    for (message, hard, blocks, possible_loss) in cases {
        let raft = unsure_replica(hard, blocks, possible_loss);
        assert_violates(message, || recover(&mut damaged(), &raft));
        let raft = follower(hard, blocks, 0);
        assert_violates(message, || recover(&mut damaged(), &raft));
    }
}

#[test]
fn a_vote_counts_after_its_disk_has_lost_it() {
    let mut ledger = damaged();
    recover(&mut ledger, &unsure_replica(hard(2, 0), &DURABLE, PossibleLoss::ALL));
    let opening = batch(Lsn(8192), vec![vote(3, 2)]);
    ledger.on_store(WriteId(1), true, vec![opening]);
    ledger.on_stored(WriteId(1));
    let has = |term, candidate| ledger.has_voted(0, Term(term), NodeId(candidate));
    assert!(has(2, 1) && has(3, 2));
    assert!(!has(2, 2) && !has(1, 1));
}

#[test]
fn recovered_writes_must_be_synced() {
    let next = |log: &[(u64, u32)], starts_generation| {
        let mut ledger = ended();
        recover(&mut ledger, &follower(hard(2, 1), log, 0));
        // The new process writes after the recovered batches.
        let lsn = Lsn(4096 * (log.len() as u64 - 1));
        let opening = batch(lsn, vec![vote(3, 0)]);
        ledger.on_store(WriteId(1), starts_generation, vec![opening]);
    };
    next(&DURABLE, true);
    next(&ALL, true);
    assert_violates("recovered writes are used without a sync", || {
        next(&ALL, false);
    });
}

#[test]
fn state_recovered_beyond_a_gap_is_binding_after_the_first_write() {
    let next = |has_opened: bool| {
        let mut ledger = damaged();
        recover(&mut ledger, &unsure_replica(hard(3, 2), &DURABLE, PossibleLoss::ALL));
        ledger.on_store(WriteId(1), true, vec![batch(Lsn(8192), Vec::new())]);
        if has_opened {
            ledger.on_stored(WriteId(1));
        }
        ledger.on_crash();
        // The unreadable range is readable again, so the data after it looks like a torn write.
        recover(&mut ledger, &follower(hard(2, 1), &DURABLE, 0));
    };
    next(false);
    assert_violates("a replica lost a vote without becoming unsure", || next(true));
}

#[test]
fn journal_items_must_continue_the_stored_state() {
    let checkpoint = |index, restores| Item::Checkpoint {
        group: LOG,
        index: Index(index),
        sum: 13,
        restores,
        is_bare: false,
        first_segment: 0,
    };
    let write = |item: Item| {
        let mut ledger = writing();
        ledger.on_store(WriteId(3), false, vec![batch(Lsn(8192), vec![item])]);
        ledger.on_stored(WriteId(3));
        ledger.on_stored(WriteId(2));
    };
    [vote(3, 2), vote(2, 1)].into_iter().for_each(write);
    let blocks = [stored(4, (2, 14)), stored(2, (3, 15))];
    blocks.into_iter().for_each(write);
    let checkpoints = [checkpoint(3, false), checkpoint(9, true)];
    checkpoints.into_iter().for_each(write);
    let cases = [
        ("a stored block follows a gap", stored(5, (2, 15))),
        ("a durable term decreases", vote(1, 0)),
        ("a durable vote is changed or withdrawn", vote(2, 2)),
        ("a durable vote is changed or withdrawn", vote(2, 0)),
        ("a checkpoint covers blocks that were never stored", checkpoint(4, false)),
        ("a snapshot has no last block", checkpoint(0, true)),
    ];
    for (message, item) in cases {
        assert_violates(message, || write(item));
    }
    assert_violates("batches are written out of order", || {
        writing().on_store(WriteId(3), false, vec![batch(Lsn(0), Vec::new())]);
    });
}

#[test]
fn the_marker_must_not_be_ahead_of_the_journal() {
    let ledger = ended();
    ledger.on_marker_write(Lsn(4096));
    let message = "the durable-LSN marker is ahead of the journal: 8192";
    assert_violates(message, || ledger.on_marker_write(Lsn(8192)));
}

#[test]
fn deleting_segments_needs_a_durable_checkpoint() {
    let checkpoint = Item::Checkpoint {
        group: LOG,
        index: Index(2),
        sum: 12,
        restores: false,
        is_bare: false,
        first_segment: 2,
    };
    let message = "segments are deleted before a durable checkpoint releases them";
    let mut ledger = writing();
    ledger.on_store(WriteId(3), false, vec![batch(Lsn(8192), vec![checkpoint])]);
    assert_violates(message, || ledger.on_removed(LOG, 1));
    ledger.on_stored(WriteId(2));
    ledger.on_stored(WriteId(3));
    ledger.on_removed(LOG, 2);
    assert_violates(message, || ledger.on_removed(LOG, 3));
}

#[test]
fn a_disk_is_rebuilt_once_the_cleared_unsure_flag_is_durable() {
    let possible_loss = PossibleLoss { log: true, ..PossibleLoss::default() };
    let mut ledger = damaged();
    recover(&mut ledger, &unsure_replica(hard(2, 1), &ALL[..1], possible_loss));
    let sure = follower(hard(2, 1), &ALL[..1], 0);
    for (write, is_unsure) in [(1, true), (2, false)] {
        let said = Item::Hard { group: LOG, hard: hard(2, 1), is_unsure };
        let lsn = Lsn(4096 * (1 + write));
        ledger.on_store(WriteId(write), write == 1, vec![batch(lsn, vec![said])]);
        ledger.on_stored(WriteId(write));
        ledger.track_rebuild(std::iter::once(&sure));
        assert_eq!(ledger.take_rebuilt(), !is_unsure);
    }
}
