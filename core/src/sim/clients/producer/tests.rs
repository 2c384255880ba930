//! Tests that the producer's checks reject minimally wrong replies.

use super::*;
use crate::sim::check::fixtures::{Fixture, LOG, append, assert_violates, block};

/// A producer whose first append is pending as request 7 and already committed, followed by another
/// producer's.
fn in_flight() -> (Fixture, Producer) {
    let blocks = [block(1, 0, &[append(1, 0, 1)]), block(2, 1, &[append(2, 0, 1)])];
    let mut fixture = Fixture::new(&blocks);
    let mut producer = Producer::new(1, LOG, 0);
    let (_, mut context) = fixture.open();
    let mut pending = producer.new_append(0, 1, 0, &mut context);
    pending.request = Some(7);
    producer.pending.push_back(pending);
    (fixture, producer)
}

fn deliver(fixture: &mut Fixture, producer: &mut Producer, reply: &ArchivedAppendReply) {
    let (connection, mut context) = fixture.open();
    producer.on_reply(reply, connection, &mut context);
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
fn repeated_acknowledgements_must_have_the_same_offset() {
    let (mut fixture, mut producer) = in_flight();
    deliver(&mut fixture, &mut producer, &committed(0));
    deliver(&mut fixture, &mut producer, &committed(0));
    assert_eq!((fixture.marks.acked, fixture.marks.acked_twice), (1, 1));
    assert_violates("append (1, 1) 0 is acknowledged at both 0 and 1", || {
        deliver(&mut fixture, &mut producer, &committed(1));
    });
    let (mut fixture, mut forgetful) = in_flight();
    forgetful.acked.clone_from(&producer.acked);
    forgetful.pending.clear();
    assert_violates("a duplicate acknowledgement has no original", || {
        deliver(&mut fixture, &mut forgetful, &committed(0));
    });
    assert_violates("a pending append was already acknowledged", || {
        let (_, mut producer) = in_flight();
        deliver(&mut fixture, &mut producer, &committed(0));
    });
}

#[test]
fn impossible_append_replies_are_detected() {
    let (mut fixture, mut producer) = in_flight();
    let reply = refused(NotCommittedReason::NotLeader);
    deliver(&mut fixture, &mut producer, &reply);
    assert_eq!(fixture.marks.refused, 1);
    let cases = [
        ("an append acknowledged at 2 is not committed", committed(2)),
        ("an append with the newest token is fenced", refused(NotCommittedReason::Fenced)),
        ("(1, 1) 0 is refused: malformed", refused(NotCommittedReason::Malformed)),
    ];
    for (message, reply) in cases {
        let (mut fixture, mut producer) = in_flight();
        assert_violates(message, || deliver(&mut fixture, &mut producer, &reply));
    }
}
