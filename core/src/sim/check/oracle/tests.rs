//! Tests that each check of the oracle rejects a minimal violation.

use bytes::BytesMut;

use super::*;
use crate::frame::header::ClusterTag;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::message::Body;
use crate::frame::peer::{
    AppendEntries, AppendEntriesAck, BeatAck, HeartbeatAck, VoteReply, VoteRequest,
};
use crate::frame::writer::FrameWriter;
use crate::id::{Lsn, Nanos, Offset};
use crate::log::block::Block;
use crate::log::{Tail, WriteId};
use crate::raft::Outbox;
use crate::sim::check::fixtures::{
    LOG, append, assert_breaks, config, follower, hard, leader, run, stored, swarm, tail, vote,
};
use crate::sim::check::journal::Item;
use crate::sim::world::node::CLUSTER;

/// The committed blocks: one of term 1 and one of term 2.
const DECIDED: [(u64, u32); 2] = [(1, 11), (2, 12)];
/// `DECIDED`, plus a new block of the leader.
const MORE: [(u64, u32); 3] = [(1, 11), (2, 12), (2, 13)];

impl Oracle {
    /// Marks a block of the first log as committed, bypassing the commit checks.
    pub(crate) fn decided(&mut self, block: &[u8]) {
        let block = Block::check(block).expect("a block as it is built");
        let (header, truth) = (block.header(), &mut self.truths[0]);
        let appends = block.appends().map(|append| Appended {
            producer: append.header.producer.0,
            epoch: append.header.epoch.0,
            sequence: append.header.sequence.0,
            record_count: append.header.record_count,
        });
        let content = Content {
            group: header.group,
            index: header.index,
            sum: header.sum,
            appends: appends.filter(|_| block.trim().is_none()).collect(),
            trim: block.trim().map(|before| before.0),
        };
        let marks = &mut Marks::default();
        truth.past.decide(header.index, Some(&content), marks);
        truth.committed.push(Committed {
            sum: header.sum,
            end_offset: header.next_offset().0,
            term: header.term,
        });
    }
}

/// Three nodes. The first leads term 2, with the second's vote. Both have all committed blocks; the third has
/// none.
struct Cluster {
    oracle: Oracle,
    marks: Marks,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            oracle: Oracle::new(&[LOG], &swarm()),
            marks: Marks::default(),
        };
        for node in [0, 1] {
            cluster.write(node, vote(2, 1));
            cluster.write(node, stored(1, DECIDED[0]));
            cluster.write(node, stored(2, DECIDED[1]));
        }
        cluster.hear(0, &leader(2, &DECIDED, 0));
        cluster.hear(1, &follower(hard(2, 1), &DECIDED, 2));
        cluster.hear(2, &follower(hard(2, 0), &[], 0));
        cluster
    }

    /// Makes an item durable on a node's disk.
    fn write(&mut self, node: Party, item: Item) {
        let ledger = &mut self.oracle.ledgers[node];
        let (write, lsn) = (WriteId(ledger.write_count()), ledger.end());
        ledger.on_store(write, false, vec![run(lsn, vec![item])]);
        ledger.on_stored(write);
    }

    /// Checks `raft` as a node's state after a step.
    fn hear(&mut self, node: Party, raft: &Raft) {
        self.oracle.check_replica(node, 0, raft, &mut self.marks);
        self.oracle.check_durable(node, 0, raft);
    }

    /// A node is elected in the third term by itself and another.
    fn elect(&mut self, node: Party, other: Party, log: &[(u64, u32)], commit: u64) {
        for voter in [node, other] {
            self.write(voter, vote(3, node_id(node).0));
        }
        self.hear(node, &leader(3, log, commit));
    }

    /// Checks a message from `node` to the third node.
    fn send(&self, node: Party, body: &impl Body) {
        self.send_frame(node, &frame(body));
    }

    fn send_frame(&self, node: Party, frame: &[u8]) {
        let header = FrameHeader::read(frame).expect("as it was written");
        self.oracle.on_sent(node, NodeId(3), &header, frame);
    }
}

fn frame(body: &impl Body) -> BytesMut {
    let mut frame = BytesMut::new();
    FrameWriter::new(ClusterTag::of(CLUSTER)).write(body, &mut frame);
    frame
}

/// A replica that is installing a snapshot through this block, which is not durable yet.
fn restored(index: u64, sum: u32) -> Raft {
    let base = Base {
        index: Index(index),
        term: Term(2),
        sum,
        next_offset: Offset(index),
    };
    let (mut raft, mut out) = (follower(hard(2, 0), &[], 0), Outbox::default());
    let (now, from) = (Nanos(1), NodeId(2));
    assert!(raft.offer(now, from, Term(2), &base, &mut out));
    raft.install(from, base, Lsn(4096), &mut out);
    raft
}

/// A replica recovered with segments through this block.
fn found(index: u64, sum: u32) -> Raft {
    let base = Base {
        index: Index(index),
        term: Term(2),
        sum,
        next_offset: Offset(index),
    };
    Raft::new(
        Nanos(0),
        config(3),
        hard(2, 0),
        Tail::new(base),
        Index(index),
    )
}

/// A replica that follows this node in the second term.
fn follower_of(leader: u64) -> Raft {
    let mut raft = follower(hard(2, 0), &DECIDED, 2);
    let (now, from, out) = (Nanos(1), NodeId(leader), &mut Outbox::default());
    assert!(!raft.offer(now, from, Term(2), &Base::default(), out));
    raft
}

/// A candidate in term 3 whose vote is not durable yet.
fn candidate() -> Raft {
    let tail = tail(Base::default(), &MORE);
    let mut raft = Raft::new(Nanos(0), config(1), hard(2, 0), tail, Index(1));
    let mut out = Outbox {
        lsn: Lsn(1 << 20),
        ..Outbox::default()
    };
    raft.tick(Nanos(1), &mut out);
    raft
}

/// A leader that has started a round to confirm its leadership for a read.
fn asking() -> Raft {
    let (mut raft, mut out) = (leader(2, &DECIDED, 0), Outbox::default());
    raft.read(Nanos(1), 1, &mut out);
    raft.flush(Nanos(1), &mut out);
    raft
}

#[test]
fn what_is_true_of_replicas_is_accepted() {
    let mut cluster = Cluster::new();
    cluster.hear(2, &restored(2, 12));
    cluster.oracle.begin(2, 0, &found(2, 12));
    cluster.write(0, stored(3, MORE[2]));
    cluster.write(1, stored(3, MORE[2]));
    cluster.hear(0, &leader(2, &MORE, 0));
    // A voter may reach a later term before the leader receives its vote.
    cluster.write(0, vote(3, 2));
    cluster.write(0, vote(4, 1));
    cluster.elect(1, 1, &MORE, 3);
    assert_eq!((cluster.marks.elections, cluster.marks.committed), (2, 3));
}

#[test]
fn a_lie_about_replicas_is_found() {
    type Lie = fn(&mut Cluster);
    let lies: [(&str, Lie); 18] = [
        ("two leaders of term 2: 0 and 1", |cluster| {
            cluster.hear(1, &leader(2, &DECIDED, 0));
        }),
        (
            "elected in term 3, and 1 disks have a vote for it",
            |cluster| cluster.elect(1, 1, &DECIDED, 2),
        ),
        (
            "elected in term 3, and 1 disks have a vote for it",
            |cluster| {
                // A later term on other disks is no evidence that they voted.
                cluster.write(0, vote(4, 0));
                cluster.write(2, vote(4, 0));
                cluster.elect(1, 1, &DECIDED, 2);
            },
        ),
        ("a leader lacks committed blocks", |cluster| {
            cluster.elect(2, 1, &[], 0);
        }),
        ("a leader has another block at 2", |cluster| {
            cluster.write(2, stored(1, DECIDED[0]));
            cluster.write(2, stored(2, (1, 99)));
            cluster.elect(2, 1, &[DECIDED[0], (1, 99)], 0);
        }),
        ("two blocks of index 2 and term 2", |cluster| {
            cluster.hear(2, &follower(hard(2, 0), &[DECIDED[0], (2, 99)], 0));
        }),
        ("two blocks are committed at 2", |cluster| {
            cluster.hear(2, &follower(hard(2, 0), &[DECIDED[0], (1, 99)], 2));
        }),
        ("block 3 is committed, and 1 disks have it", |cluster| {
            cluster.write(0, stored(3, MORE[2]));
            cluster.hear(0, &leader(2, &MORE, 0));
        }),
        ("who does not lead knows of a commit first", |cluster| {
            cluster.hear(1, &follower(hard(2, 1), &MORE, 3));
        }),
        (
            "a leader commits by counting a block of an older term",
            |cluster| {
                cluster.write(0, stored(3, MORE[2]));
                cluster.write(1, stored(3, MORE[2]));
                cluster.elect(0, 1, &MORE, 3);
            },
        ),
        ("what is committed here is cut", |cluster| {
            cluster.hear(1, &follower(hard(2, 1), &DECIDED[..1], 1));
        }),
        ("a commit index goes back", |cluster| {
            cluster.hear(1, &follower(hard(2, 1), &DECIDED, 1));
        }),
        ("a term goes back", |cluster| {
            cluster.hear(2, &follower(hard(1, 0), &[], 0));
        }),
        (
            "claims 3 durable, and the disk does not have it",
            |cluster| cluster.hear(1, &follower(hard(2, 1), &MORE, 2)),
        ),
        ("what is committed is given up", |cluster| {
            cluster.hear(1, &restored(2, 12));
        }),
        ("a log begins behind what is not decided", |cluster| {
            cluster.hear(2, &restored(2, 99));
        }),
        ("a log begins behind what is not decided", |cluster| {
            cluster.hear(2, &restored(3, 13));
        }),
        ("a segment holds what is not committed", |cluster| {
            cluster.oracle.begin(2, 0, &found(2, 99));
        }),
    ];
    for (sentence, lie) in lies {
        let mut cluster = Cluster::new();
        assert_breaks(sentence, || lie(&mut cluster));
    }
}

#[test]
fn a_replica_that_cannot_have_become_another_is_found() {
    let next = |before: &Raft, after: &Raft| {
        let mut oracle = Cluster::new().oracle;
        assert!(oracle.check_state(0, 0, before));
        oracle.check_state(0, 0, after);
    };
    let voted = follower(hard(3, 1), &MORE, 1);
    let leads = leader(3, &MORE, 1);
    next(&voted, &follower(hard(3, 1), &MORE, 3));
    next(&leads, &leader(3, &MORE, 3));
    next(&leads, &follower(hard(4, 2), &DECIDED, 2));
    let lies = [
        (
            "terms never go down",
            &voted,
            follower(hard(2, 0), &MORE, 1),
        ),
        (
            "the commit index never goes down",
            &leads,
            leader(3, &MORE, 0),
        ),
        (
            "the base never goes down",
            &found(2, 12),
            follower(hard(2, 0), &DECIDED, 2),
        ),
        (
            "a vote is never moved or taken back",
            &voted,
            follower(hard(3, 2), &MORE, 1),
        ),
        ("leaders are elected", &voted, leader(3, &MORE, 1)),
        ("a leader only appends", &leads, leader(3, &DECIDED, 1)),
        (
            "a leader changes no block",
            &leads,
            leader(3, &[DECIDED[0], (1, 12), (1, 13)], 1),
        ),
        ("a leader does not run against itself", &leads, candidate()),
        ("a term has one leader", &follower_of(2), follower_of(3)),
        ("rounds never go down", &asking(), leader(2, &DECIDED, 0)),
    ];
    for (sentence, before, after) in lies {
        assert_breaks(sentence, || next(before, &after));
    }
}

#[test]
fn a_log_begins_where_it_was_decided() {
    let cluster = || {
        let mut cluster = Cluster::new();
        let trim = Content {
            group: LOG,
            index: Index(2),
            sum: 12,
            appends: Vec::new(),
            trim: Some(2),
        };
        let past = &mut cluster.oracle.truths[0].past;
        let first = Content {
            appends: vec![append(1, 0, 3)],
            trim: None,
            ..trim.clone()
        };
        past.decide(Index(1), Some(&first), &mut cluster.marks);
        past.decide(Index(2), Some(&trim), &mut cluster.marks);
        cluster.oracle.check_start(1, 0, 2);
        cluster.oracle.check_start(2, 0, 0);
        cluster
    };
    let lies = [
        ("a log's start goes back", 1, 0),
        ("a replica begins at 0, and 2 is decided", 0, 0),
        ("nobody decided to begin at 1", 2, 1),
    ];
    for (sentence, node, start) in lies {
        let mut cluster = cluster();
        assert_breaks(sentence, || cluster.oracle.check_start(node, 0, start));
    }
}

#[test]
fn a_promise_that_is_not_durable_is_found() {
    let granted = |term| VoteReply {
        term,
        granted: 1,
        group: LOG.0,
        ..VoteReply::default()
    };
    let candidacy = |term| VoteRequest {
        term,
        group: LOG.0,
        ..VoteRequest::default()
    };
    let ack = |term, index| AppendEntriesAck {
        term,
        index,
        group: LOG.0,
        matched: 1,
        ..AppendEntriesAck::default()
    };
    let beat = |durable| HeartbeatAck {
        acks: vec![BeatAck {
            term: 2,
            durable,
            group: LOG.0,
            ..BeatAck::default()
        }],
        ..HeartbeatAck::default()
    };
    let blocks = AppendEntries {
        term: 2,
        group: LOG.0,
        ..AppendEntries::default()
    };
    let mut cluster = Cluster::new();
    cluster.write(2, vote(2, 3));
    cluster.send(2, &granted(2));
    cluster.send(1, &candidacy(2));
    cluster.send(1, &ack(2, 2));
    cluster.send(1, &beat(2));
    cluster.send(0, &blocks);
    let lies: [(&str, &dyn Fn()); 7] = [
        ("a vote for 3 in 1 leaves, durable is", &|| {
            cluster.send(1, &granted(1));
        }),
        ("a vote for 3 in 2 leaves, durable is", &|| {
            cluster.send(1, &granted(2));
        }),
        ("a candidacy leaves before it is durable", &|| {
            cluster.send(1, &candidacy(3));
        }),
        ("3 is acknowledged and not durable", &|| {
            cluster.send(1, &ack(2, 3));
        }),
        ("a term is used and not durable", &|| {
            cluster.send(1, &ack(3, 2));
        }),
        ("3 is called durable and is not", &|| {
            cluster.send(1, &beat(3));
        }),
        (
            "blocks leave in 2, which their sender does not lead",
            &|| cluster.send(1, &blocks),
        ),
    ];
    for (sentence, lie) in lies {
        assert_breaks(sentence, lie);
    }
    let mut torn = frame(&beat(2));
    torn[HEADER_SIZE..].fill(0xff);
    assert_breaks("a node sends what nobody can read", || {
        cluster.send_frame(1, &torn);
    });
}

#[test]
fn appends_are_decided_once_and_in_order() {
    let second_life = Appended {
        epoch: 2,
        ..append(1, 0, 1)
    };
    let decide = |last: Appended| {
        let mut truth = Truth::default();
        let appends = [append(1, 0, 2), append(2, 0, 1), append(1, 2, 1)];
        for (index, append) in (1..).map(Index).zip(appends.into_iter().chain([last])) {
            let content = Content {
                group: LOG,
                index,
                sum: 0,
                appends: vec![append],
                trim: None,
            };
            truth.contents.insert((index, 0), content);
            truth.decide(index, 0, &mut Marks::default());
        }
        truth
    };
    decide(append(1, 3, 1));
    let mut truth = decide(second_life);
    for again in [append(1, 2, 1), append(1, 0, 2), append(1, 4, 1)] {
        assert_breaks("an append is decided twice or out of order", || {
            decide(again);
        });
    }
    let content = Content {
        group: LOG,
        index: Index(5),
        sum: 0,
        appends: vec![append(1, 3, 1)],
        trim: None,
    };
    truth.contents.insert((Index(5), 0), content);
    assert_breaks("a fenced life of a producer is decided", || {
        truth.decide(Index(5), 0, &mut Marks::default());
    });
}

#[test]
fn what_raft_rules_out_is_found() {
    let none = Faults::default();
    assert_faultless(&none);
    let lies = [
        (
            "a contradiction was seen",
            Faults {
                disagreement_count: 1,
                ..none
            },
        ),
        (
            "a peer sent nonsense",
            Faults {
                malformed_count: 1,
                ..none
            },
        ),
        (
            "a stranger was heard",
            Faults {
                unknown_sender_count: 1,
                ..none
            },
        ),
    ];
    for (sentence, faults) in lies {
        assert_breaks(sentence, || assert_faultless(&faults));
    }
}
