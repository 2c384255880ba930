//! Tests that each check of the client history rejects a minimal violation.

use bytes::BytesMut;

use super::*;
use crate::sim::check::fixtures::{Fixture, append, assert_violates, block, trim};
use crate::sim::check::journal::Appended;

const FIRST: Identity = (1, 1);
const SECOND: Identity = (2, 1);

/// What two producers send, in the order of the log: five records.
fn sent() -> [Appended; 4] {
    [append(1, 0, 2), append(2, 0, 1), append(1, 2, 1), append(2, 1, 1)]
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
fn with_appends(blocks: &[BytesMut]) -> Fixture {
    let mut fixture = Fixture::new(blocks);
    for append in sent() {
        let identity = (append.producer, append.epoch);
        let (sequence, count) = (append.sequence, append.record_count);
        fixture.history.on_append(identity, sequence, count, 0);
    }
    fixture
}

/// A history in which all appends are committed and each producer's first is acknowledged.
fn with_acks() -> Fixture {
    let mut fixture = with_appends(&blocks(&sent()));
    assert!(!acknowledge(&mut fixture, FIRST, 0, 0));
    assert!(!acknowledge(&mut fixture, SECOND, 0, 2));
    fixture
}

/// Records an acknowledgement. Returns whether it is a duplicate.
fn acknowledge(fixture: &mut Fixture, identity: Identity, sequence: u64, offset: u64) -> bool {
    let committed = fixture.oracle.committed(0);
    fixture.history.on_acked(0, identity, sequence, offset, committed)
}

/// Audits a replica whose whole log arrives in these replies.
fn audit(fixture: &Fixture, replies: &[&[BytesMut]]) {
    let mut audit = Audit::new(0);
    for reply in replies {
        audit.on_blocks(&reply.concat(), &fixture.oracle, &fixture.history);
    }
    audit.finish(&fixture.history, |_| 0);
}

#[test]
fn a_complete_replica_passes_the_audit() {
    let (log, mut fixture) = (blocks(&sent()), with_acks());
    assert!(acknowledge(&mut fixture, FIRST, 0, 0), "the acknowledgement is a duplicate");
    audit(&fixture, &[&log]);
    audit(&fixture, &[&log[..2], &log[2..]]);
    audit(&fixture, &[&log[1..]]);
}

#[test]
fn wrong_or_missing_blocks_fail_the_audit() {
    let log = blocks(&sent());
    let mut other = log.clone();
    other[2] = block(3, 2, &[append(2, 1, 1)]);
    let cases: [(&str, &[&[BytesMut]]); 5] = [
        ("a replica's block 3 differs from the committed one", &[&other]),
        ("block indexes have a gap", &[&[log[1].clone(), log[3].clone()]]),
        ("block indexes decrease", &[&log, &log[4..]]),
        ("record offsets have a gap", &[&log[2..]]),
        ("record offsets have a gap", &[&log[..2], &log[3..]]),
    ];
    for (message, replies) in cases {
        assert_violates(message, || audit(&with_acks(), replies));
    }
}

#[test]
fn unsent_or_misordered_appends_fail_the_audit() {
    let next_epoch = |sequence| Appended { epoch: 2, ..append(1, sequence, 1) };
    let cases: [(&str, &[Appended]); 6] = [
        ("stored append (3, 1) 0 was never sent", &[append(3, 0, 1)]),
        ("an append's record count changed", &[append(1, 0, 3)]),
        ("producer (1, 1) has sequence 2 instead of 0", &[append(1, 2, 1)]),
        ("producer (1, 1) has sequence 0 instead of 2", &[append(1, 0, 2), append(1, 0, 2)]),
        (
            "fenced producer epoch (1, 1) has appended",
            &[append(1, 0, 2), next_epoch(0), append(1, 2, 1)],
        ),
        ("producer (1, 2) has sequence 1 instead of 0", &[next_epoch(1)]),
    ];
    for (message, appends) in cases {
        let log = blocks(appends);
        let mut fixture = with_appends(&log);
        fixture.history.on_append((1, 2), 0, 1, 0);
        fixture.history.on_append((1, 2), 1, 1, 0);
        assert_violates(message, || audit(&fixture, &[&log]));
    }
}

#[test]
fn replies_that_contradict_the_log_are_detected() {
    type Mutation = fn(&mut Fixture);
    let cases: [(&str, Mutation); 9] = [
        ("acknowledged append (1, 1) 3 is lost", |fixture| {
            fixture.history.on_append(FIRST, 3, 1, 0);
            acknowledge(fixture, FIRST, 3, 4);
        }),
        ("append (2, 1) 1 is not at its acknowledged offset", |fixture| {
            acknowledge(fixture, SECOND, 1, 3);
        }),
        ("append (1, 1) 0 is acknowledged at both 0 and 1", |fixture| {
            acknowledge(fixture, FIRST, 0, 1);
        }),
        ("an append acknowledged at 5 is not committed", |fixture| {
            acknowledge(fixture, FIRST, 2, 5);
        }),
        ("an append that was never sent is acknowledged", |fixture| {
            acknowledge(fixture, FIRST, 9, 0);
        }),
        ("a producer replaces an acknowledged append", |fixture| {
            fixture.history.on_append(FIRST, 0, 2, 1);
        }),
        ("record (1, 1) 2 differs from what was sent", |fixture| {
            fixture.history.on_append(FIRST, 2, 1, 1);
        }),
        ("the history is not linearizable", |fixture| {
            let requested_at = fixture.history.tick();
            fixture.history.on_end(0, 2, requested_at);
        }),
        ("a read returns end 6 beyond the committed end 5", |fixture| {
            let committed = fixture.oracle.committed(0);
            fixture.history.on_end_seen(0, 6, committed);
        }),
    ];
    for (message, mutate) in cases {
        assert_violates(message, || {
            let mut fixture = with_acks();
            mutate(&mut fixture);
            audit(&fixture, &[&blocks(&sent())]);
        });
    }
}

#[test]
fn a_gap_within_a_block_is_detected() {
    let log = blocks(&sent());
    let block = Block::check(&log[1]).expect("a valid block");
    let mut append = block.appends().next().expect("it has one");
    Audit::new(0).check_records(&append, 0, None);
    append.first_offset.0 += 1;
    let message = "record offsets have a gap";
    assert_violates(message, || Audit::new(0).check_records(&append, 0, None));
}

#[test]
fn the_audit_continues_after_a_trim() {
    let mut log = blocks(&sent());
    log.push(trim(6, 5, 3));
    let fixture = with_appends(&log);
    let mut audit = Audit::new(0);
    audit.on_start(3, &fixture.oracle, &fixture.history);
    assert_violates("a read above the start offset is answered as trimmed", || {
        audit.on_start(3, &fixture.oracle, &fixture.history);
    });
    let kept = log[3..].concat();
    audit.on_blocks(&kept, &fixture.oracle, &fixture.history);
    audit.finish(&fixture.history, |_| 0);
}

#[test]
fn reads_must_return_the_requested_committed_blocks() {
    let log = blocks(&sent());
    let check = |group, from, blocks: &[BytesMut]| {
        let (fixture, payload) = (Fixture::new(&log), blocks.concat());
        check_blocks(group, from, &payload, fixture.oracle.committed(0))
    };
    assert_eq!(check(1, 0, &log), 5);
    assert_eq!(check(1, 1, &log[1..3]), 3);
    assert_eq!(check(1, 5, &[]), 5);
    let mut torn = log[1].clone();
    torn.truncate(torn.len() - 1);
    let other = block(3, 2, &[append(1, 2, 1)]);
    let leap = block(3, 4, &[append(1, 2, 1)]);
    let cases: [(&str, u32, u64, &[BytesMut]); 7] = [
        ("a read returns a block of another log", 2, 0, &log),
        ("block indexes have a gap", 1, 0, &[log[1].clone(), log[3].clone()]),
        ("block offsets have a gap", 1, 0, &[log[1].clone(), leap]),
        ("the first block starts after the requested offset", 1, 1, &log[2..]),
        ("a read returns uncommitted block 3", 1, 2, &[other]),
        ("the blocks end before the requested offset", 1, 2, &log[1..2]),
        ("a read returns an invalid block", 1, 0, &[torn]),
    ];
    for (message, group, from, blocks) in cases {
        assert_violates(message, || {
            check(group, from, blocks);
        });
    }
}
