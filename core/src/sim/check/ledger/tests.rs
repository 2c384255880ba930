//! Tests that each check of the ledger rejects a minimal violation.

use super::*;
use crate::id::Nanos;
use crate::log::{Base, Doubt};
use crate::sim::check::fixtures::{
    LOG, assert_breaks, config, follower, hard, run, stored, swarm, tail, vote,
};

/// What the disk has durably.
const DURABLE: [(u64, u32); 2] = [(1, 11), (2, 12)];
/// `DURABLE`, plus a block that was in flight at the crash.
const ALL: [(u64, u32); 3] = [(1, 11), (2, 12), (2, 13)];

/// A disk with a vote for node 1 in term 2, two durable blocks, and a third in flight.
fn writing() -> Ledger {
    let mut ledger = Ledger::new(&[LOG], swarm().shape.ring);
    let items = vec![vote(2, 1), stored(1, ALL[0]), stored(2, ALL[1])];
    ledger.on_store(WriteId(1), true, vec![run(Lsn(0), items)]);
    ledger.on_stored(WriteId(1));
    let items = vec![stored(3, ALL[2])];
    ledger.on_store(WriteId(2), false, vec![run(Lsn(4096), items)]);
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

/// A replica that is unsure about the state named in `doubt`.
fn doubter(hard: HardState, log: &[(u64, u32)], doubt: Doubt) -> Raft {
    let tail = tail(Base::default(), log);
    Raft::doubting(Nanos(0), config(3), hard, tail, Index(0), doubt, 1)
}

#[test]
fn a_disk_brings_back_what_was_durable_and_perhaps_more() {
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
        assert_breaks("a restart found what was never there", || {
            recover(&mut ended(), &raft);
        });
    }
}

#[test]
fn what_a_damaged_disk_has_lost_is_missed() {
    let (log, votes) = (
        Doubt {
            log: true,
            ..Doubt::default()
        },
        Doubt {
            vote: true,
            ..Doubt::default()
        },
    );
    recover(&mut damaged(), &doubter(hard(2, 1), &ALL[..1], log));
    recover(&mut damaged(), &doubter(hard(2, 0), &DURABLE, votes));
    recover(&mut damaged(), &doubter(hard(1, 0), &[], Doubt::ALL));
    let lies = [
        ("lost blocks are not missed", hard(2, 1), &ALL[..1], votes),
        ("a lost vote is not missed", hard(2, 0), &DURABLE[..], log),
        ("a lost vote is not missed", hard(2, 2), &DURABLE, log),
    ];
    for (sentence, hard, blocks, doubt) in lies {
        let raft = doubter(hard, blocks, doubt);
        assert_breaks(sentence, || recover(&mut damaged(), &raft));
        let raft = follower(hard, blocks, 0);
        assert_breaks(sentence, || recover(&mut damaged(), &raft));
    }
}

#[test]
fn a_vote_counts_though_its_disk_has_lost_it() {
    let mut ledger = damaged();
    recover(&mut ledger, &doubter(hard(2, 0), &DURABLE, Doubt::ALL));
    let opening = run(Lsn(8192), vec![vote(3, 2)]);
    ledger.on_store(WriteId(1), true, vec![opening]);
    ledger.on_stored(WriteId(1));
    let has = |term, candidate| ledger.has_voted(0, Term(term), NodeId(candidate));
    assert!(has(2, 1) && has(3, 2));
    assert!(!has(2, 2) && !has(1, 1));
}

#[test]
fn what_a_life_found_counts_once_it_is_synced() {
    let next = |log: &[(u64, u32)], opens_life| {
        let mut ledger = ended();
        recover(&mut ledger, &follower(hard(2, 1), log, 0));
        // The new process writes after the recovered runs.
        let lsn = Lsn(4096 * (log.len() as u64 - 1));
        let opening = run(lsn, vec![vote(3, 0)]);
        ledger.on_store(WriteId(1), opens_life, vec![opening]);
    };
    next(&DURABLE, true);
    next(&ALL, true);
    assert_breaks("a life goes on with what it found and did not sync", || {
        next(&ALL, false);
    });
}

#[test]
fn what_a_life_found_behind_a_gap_counts_once_it_has_opened() {
    let next = |has_opened: bool| {
        let mut ledger = damaged();
        recover(&mut ledger, &doubter(hard(3, 2), &DURABLE, Doubt::ALL));
        ledger.on_store(WriteId(1), true, vec![run(Lsn(8192), Vec::new())]);
        if has_opened {
            ledger.on_stored(WriteId(1));
        }
        ledger.on_crash();
        // The unreadable range is readable again, so the data after it looks like a torn write.
        recover(&mut ledger, &follower(hard(2, 1), &DURABLE, 0));
    };
    next(false);
    assert_breaks("a lost vote is not missed", || next(true));
}

#[test]
fn runs_say_what_can_follow_what_was_there() {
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
        ledger.on_store(WriteId(3), false, vec![run(Lsn(8192), vec![item])]);
        ledger.on_stored(WriteId(3));
        ledger.on_stored(WriteId(2));
    };
    [vote(3, 2), vote(2, 1)].into_iter().for_each(write);
    let blocks = [stored(4, (2, 14)), stored(2, (3, 15))];
    blocks.into_iter().for_each(write);
    let checkpoints = [checkpoint(3, false), checkpoint(9, true)];
    checkpoints.into_iter().for_each(write);
    let lies = [
        ("a block leaves a hole behind it", stored(5, (2, 15))),
        ("a durable term goes back", vote(1, 0)),
        ("a durable vote is moved or taken back", vote(2, 2)),
        ("a durable vote is moved or taken back", vote(2, 0)),
        (
            "a checkpoint speaks of blocks unheard of",
            checkpoint(4, false),
        ),
        ("a snapshot has a last block", checkpoint(0, true)),
    ];
    for (sentence, item) in lies {
        assert_breaks(sentence, || write(item));
    }
    assert_breaks("runs are written in order", || {
        writing().on_store(WriteId(3), false, vec![run(Lsn(0), Vec::new())]);
    });
}

#[test]
fn the_persist_record_says_no_more_than_the_disk_has() {
    let ledger = ended();
    ledger.on_record(Lsn(4096));
    let sentence = "the persist record says more than the disk has: 8192";
    assert_breaks(sentence, || ledger.on_record(Lsn(8192)));
}

#[test]
fn segments_go_once_a_durable_checkpoint_has_given_them_up() {
    let checkpoint = Item::Checkpoint {
        group: LOG,
        index: Index(2),
        sum: 12,
        restores: false,
        is_bare: false,
        first_segment: 2,
    };
    let sentence = "segments are deleted that nobody gave up";
    let mut ledger = writing();
    ledger.on_store(WriteId(3), false, vec![run(Lsn(8192), vec![checkpoint])]);
    assert_breaks(sentence, || ledger.on_removed(LOG, 1));
    ledger.on_stored(WriteId(2));
    ledger.on_stored(WriteId(3));
    ledger.on_removed(LOG, 2);
    assert_breaks(sentence, || ledger.on_removed(LOG, 3));
}

#[test]
fn a_disk_is_sound_again_once_a_restart_would_doubt_nothing() {
    let doubt = Doubt {
        log: true,
        ..Doubt::default()
    };
    let mut ledger = damaged();
    recover(&mut ledger, &doubter(hard(2, 1), &ALL[..1], doubt));
    let sure = follower(hard(2, 1), &ALL[..1], 0);
    for (write, is_doubted) in [(1, true), (2, false)] {
        let said = Item::Hard {
            group: LOG,
            hard: hard(2, 1),
            is_doubted,
        };
        let lsn = Lsn(4096 * (1 + write));
        ledger.on_store(WriteId(write), write == 1, vec![run(lsn, vec![said])]);
        ledger.on_stored(WriteId(write));
        ledger.mend(std::iter::once(&sure));
        assert_eq!(ledger.take_mended(), !is_doubted);
    }
}
