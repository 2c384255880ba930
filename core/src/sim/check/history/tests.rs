//! Tests that each check of the client history rejects a minimal violation.

use bytes::BytesMut;

use super::*;
use crate::sim::check::fixtures::{Court, append, assert_breaks, block, trim};
use crate::sim::check::journal::Appended;

const FIRST: Life = (1, 1);
const SECOND: Life = (2, 1);

/// What two producers send, in the order of the log: five records.
fn sent() -> [Appended; 4] {
    [
        append(1, 0, 2),
        append(2, 0, 1),
        append(1, 2, 1),
        append(2, 1, 1),
    ]
}

/// A no-op followed by one block per append.
fn blocks(appends: &[Appended]) -> Vec<BytesMut> {
    let mut end = 0;
    let mut blocks = vec![block(1, 0, &[])];
    for (append, index) in appends.iter().zip(2..) {
        blocks.push(block(index, end, &[*append]));
        end += u64::from(append.record_count);
    }
    blocks
}

/// A history in which the producers sent `sent()`, and `blocks` are committed without validation.
fn asked(blocks: &[BytesMut]) -> Court {
    let mut court = Court::new(blocks);
    for append in sent() {
        let life = (append.producer, append.epoch);
        let (sequence, count) = (append.sequence, append.record_count);
        court.history.on_made(life, sequence, count, 0);
    }
    court
}

/// A history in which all appends are committed and each producer's first is acknowledged.
fn told() -> Court {
    let mut court = asked(&blocks(&sent()));
    assert!(!acknowledge(&mut court, FIRST, 0, 0));
    assert!(!acknowledge(&mut court, SECOND, 0, 2));
    court
}

/// Records an acknowledgement. Returns whether it is a duplicate.
fn acknowledge(court: &mut Court, life: Life, sequence: u64, offset: u64) -> bool {
    let committed = court.oracle.committed(0);
    court.history.on_acked(0, life, sequence, offset, committed)
}

/// Audits a replica whose whole log arrives in these replies.
fn audit(court: &Court, answers: &[&[BytesMut]]) {
    let mut audit = Audit::new(0);
    for answer in answers {
        audit.on_blocks(&answer.concat(), &court.oracle, &court.history);
    }
    audit.finish(&court.history, |_| 0);
}

#[test]
fn a_replica_with_all_that_was_acknowledged_is_accepted() {
    let (log, mut court) = (blocks(&sent()), told());
    assert!(acknowledge(&mut court, FIRST, 0, 0), "it is told again");
    audit(&court, &[&log]);
    audit(&court, &[&log[..2], &log[2..]]);
    audit(&court, &[&log[1..]]);
}

#[test]
fn a_replica_that_gives_something_else_is_found() {
    let log = blocks(&sent());
    let mut other = log.clone();
    other[2] = block(3, 2, &[append(2, 1, 1)]);
    let lies: [(&str, &[&[BytesMut]]); 5] = [
        ("a replica has another block at 3", &[&other]),
        (
            "blocks come without gaps",
            &[&[log[1].clone(), log[3].clone()]],
        ),
        ("indexes go on", &[&log, &log[4..]]),
        ("offsets are dense", &[&log[2..]]),
        ("offsets are dense", &[&log[..2], &log[3..]]),
    ];
    for (sentence, answers) in lies {
        assert_breaks(sentence, || audit(&told(), answers));
    }
}

#[test]
fn a_decided_log_that_nobody_asked_for_is_found() {
    let next_life = |sequence| Appended {
        epoch: 2,
        ..append(1, sequence, 1)
    };
    let lies: [(&str, &[Appended]); 6] = [
        ("(3, 1) 0 was never sent", &[append(3, 0, 1)]),
        ("an append changed its shape", &[append(1, 0, 3)]),
        ("(1, 1) goes on with 2 after 0", &[append(1, 2, 1)]),
        (
            "(1, 1) goes on with 0 after 2",
            &[append(1, 0, 2), append(1, 0, 2)],
        ),
        (
            "a fenced life of (1, 1) appends",
            &[append(1, 0, 2), next_life(0), append(1, 2, 1)],
        ),
        ("(1, 2) goes on with 1 after 0", &[next_life(1)]),
    ];
    for (sentence, appends) in lies {
        let log = blocks(appends);
        let mut court = asked(&log);
        court.history.on_made((1, 2), 0, 1, 0);
        court.history.on_made((1, 2), 1, 1, 0);
        assert_breaks(sentence, || audit(&court, &[&log]));
    }
}

#[test]
fn a_log_that_belies_what_clients_were_told_is_found() {
    type Lie = fn(&mut Court);
    let lies: [(&str, Lie); 9] = [
        ("(1, 1) 3 was acknowledged and is lost", |court| {
            court.history.on_made(FIRST, 3, 1, 0);
            acknowledge(court, FIRST, 3, 4);
        }),
        ("(2, 1) 1 has moved", |court| {
            acknowledge(court, SECOND, 1, 3);
        }),
        ("(1, 1) 0 is at 0 and at 1", |court| {
            acknowledge(court, FIRST, 0, 1);
        }),
        ("acknowledged at 5 and not committed", |court| {
            acknowledge(court, FIRST, 2, 5);
        }),
        ("only what was sent is acknowledged", |court| {
            acknowledge(court, FIRST, 9, 0);
        }),
        ("a producer replaces what was acknowledged", |court| {
            court.history.on_made(FIRST, 0, 2, 1);
        }),
        ("(1, 1) 2 is not what was sent", |court| {
            court.history.on_made(FIRST, 2, 1, 1);
        }),
        ("what clients were told is not linearizable", |court| {
            let asked_at = court.history.moment();
            court.history.on_end(0, 2, asked_at);
        }),
        ("a reader is told of 6, committed is 5", |court| {
            let committed = court.oracle.committed(0);
            court.history.on_end_seen(0, 6, committed);
        }),
    ];
    for (sentence, lie) in lies {
        assert_breaks(sentence, || {
            let mut court = told();
            lie(&mut court);
            audit(&court, &[&blocks(&sent())]);
        });
    }
}

#[test]
fn an_append_stands_where_its_block_says() {
    let log = blocks(&sent());
    let block = Block::check(&log[1]).expect("a block as it is built");
    let mut append = block.appends().next().expect("it has one");
    Audit::new(0).check_records(&append, 0);
    append.first_offset.0 += 1;
    let sentence = "offsets are dense";
    assert_breaks(sentence, || Audit::new(0).check_records(&append, 0));
}

#[test]
fn an_auditor_is_told_where_a_log_begins_once() {
    let mut log = blocks(&sent());
    log.push(trim(6, 5, 3));
    let court = asked(&log);
    let mut audit = Audit::new(0);
    audit.on_start(3, &court.oracle, &court.history);
    assert_breaks("told of what it did not ask", || {
        audit.on_start(3, &court.oracle, &court.history);
    });
    let kept = log[3..].concat();
    audit.on_blocks(&kept, &court.oracle, &court.history);
    audit.finish(&court.history, |_| 0);
}

#[test]
fn a_reader_gets_what_is_committed_and_what_it_asked_for() {
    let log = blocks(&sent());
    let judge = |group, from, blocks: &[BytesMut]| {
        let (court, payload) = (Court::new(&log), blocks.concat());
        judge_blocks(group, from, &payload, court.oracle.committed(0))
    };
    assert_eq!(judge(1, 0, &log), 5);
    assert_eq!(judge(1, 1, &log[1..3]), 3);
    assert_eq!(judge(1, 5, &[]), 5);
    let mut torn = log[1].clone();
    torn.truncate(torn.len() - 1);
    let other = block(3, 2, &[append(1, 2, 1)]);
    let leap = block(3, 4, &[append(1, 2, 1)]);
    let lies: [(&str, u32, u64, &[BytesMut]); 7] = [
        ("a block of another log", 2, 0, &log),
        (
            "blocks come without gaps",
            1,
            0,
            &[log[1].clone(), log[3].clone()],
        ),
        ("offsets come without gaps", 1, 0, &[log[1].clone(), leap]),
        (
            "the first block begins behind what was asked",
            1,
            1,
            &log[2..],
        ),
        (
            "a reader gets a block at 3 that is not committed",
            1,
            2,
            &[other],
        ),
        ("blocks hold what was asked", 1, 2, &log[1..2]),
        ("a reader gets whole blocks", 1, 0, &[torn]),
    ];
    for (sentence, group, from, blocks) in lies {
        assert_breaks(sentence, || {
            judge(group, from, blocks);
        });
    }
}
