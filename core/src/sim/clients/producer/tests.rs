//! Tests that the producer's checks reject minimally wrong replies.

use super::*;
use crate::sim::check::fixtures::{Court, LOG, append, assert_breaks, block};

/// A producer whose first append is pending as request 7 and already committed, followed by another
/// producer's.
fn under_way() -> (Court, Producer) {
    let blocks = [
        block(1, 0, &[append(1, 0, 1)]),
        block(2, 1, &[append(2, 0, 1)]),
    ];
    let mut court = Court::new(&blocks);
    let mut producer = Producer::new(1, LOG, 0);
    let (_, mut context) = court.open();
    let mut pending = producer.sealed(0, 1, 0, &mut context);
    pending.request = Some(7);
    producer.pending.push_back(pending);
    (court, producer)
}

fn tell(court: &mut Court, producer: &mut Producer, reply: &ArchivedAppendReply) {
    let (line, mut context) = court.open();
    producer.on_reply(reply, line, &mut context);
}

fn committed(offset: u64) -> ArchivedAppendReply {
    ArchivedAppendReply {
        request: 7.into(),
        offset: offset.into(),
        term: 1.into(),
        leader: 0.into(),
        retry_after_us: 0.into(),
        outcome: Outcome::Committed.code(),
        reason: 0,
        durability: 0,
    }
}

fn refused(reason: NotCommittedReason) -> ArchivedAppendReply {
    ArchivedAppendReply {
        outcome: Outcome::NotCommitted.code(),
        reason: reason.code(),
        ..committed(0)
    }
}

#[test]
fn an_append_is_acknowledged_at_one_place_however_often() {
    let (mut court, mut producer) = under_way();
    tell(&mut court, &mut producer, &committed(0));
    tell(&mut court, &mut producer, &committed(0));
    assert_eq!((court.marks.acked, court.marks.acked_twice), (1, 1));
    assert_breaks("(1, 1) 0 is at 0 and at 1", || {
        tell(&mut court, &mut producer, &committed(1));
    });
    let (mut court, mut forgetful) = under_way();
    forgetful.acked.clone_from(&producer.acked);
    forgetful.pending.clear();
    assert_breaks("it was acknowledged before", || {
        tell(&mut court, &mut forgetful, &committed(0));
    });
    assert_breaks("it is acknowledged for the first time", || {
        let (_, mut producer) = under_way();
        tell(&mut court, &mut producer, &committed(0));
    });
}

#[test]
fn an_answer_that_cannot_be_is_found() {
    let (mut court, mut producer) = under_way();
    let reply = refused(NotCommittedReason::NotLeader);
    tell(&mut court, &mut producer, &reply);
    assert_eq!(court.marks.refused, 1);
    let lies = [
        ("acknowledged at 2 and not committed", committed(2)),
        (
            "the newest life of a producer is fenced",
            refused(NotCommittedReason::Fenced),
        ),
        (
            "(1, 1) 0 is refused: malformed",
            refused(NotCommittedReason::Malformed),
        ),
    ];
    for (sentence, reply) in lies {
        let (mut court, mut producer) = under_way();
        assert_breaks(sentence, || tell(&mut court, &mut producer, &reply));
    }
}
