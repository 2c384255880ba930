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
    LOG, append, assert_violates, batch, config, follower, hard, leader, stored, swarm, tail, vote,
};
use crate::sim::check::journal::Item;
use crate::sim::world::node::CLUSTER;

/// The committed blocks: one of term 1 and one of term 2.
const COMMITTED: [(u64, u32); 2] = [(1, 11), (2, 12)];
/// `COMMITTED`, plus a new block of the leader.
const MORE: [(u64, u32); 3] = [(1, 11), (2, 12), (2, 13)];

impl Oracle {
    /// Marks a block of the first log as committed, bypassing the commit checks.
    pub(crate) fn commit_unchecked(&mut self, block: &[u8]) {
        let block = Block::check(block).expect("a valid block");
        let (header, record) = (block.header(), &mut self.records[0]);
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
        record.trim_history.on_commit(header.index, Some(&content), marks);
        record.committed.push(Committed {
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
        let mut cluster = Self { oracle: Oracle::new(&[LOG], &swarm()), marks: Marks::default() };
        for node in [0, 1] {
            cluster.write(node, vote(2, 1));
            cluster.write(node, stored(1, COMMITTED[0]));
            cluster.write(node, stored(2, COMMITTED[1]));
        }
        cluster.observe(0, &leader(2, &COMMITTED, 0));
        cluster.observe(1, &follower(hard(2, 1), &COMMITTED, 2));
        cluster.observe(2, &follower(hard(2, 0), &[], 0));
        cluster
    }

    /// Makes an item durable on a node's disk.
    fn write(&mut self, node: Party, item: Item) {
        let ledger = &mut self.oracle.ledgers[node];
        let (write, lsn) = (WriteId(ledger.write_count()), ledger.end());
        ledger.on_store(write, false, vec![batch(lsn, vec![item])]);
        ledger.on_stored(write);
    }

    /// Checks `raft` as a node's state after a step.
    fn observe(&mut self, node: Party, raft: &Raft) {
        self.oracle.check_replica(node, 0, raft, &mut self.marks);
        self.oracle.check_durable(node, 0, raft);
    }

    /// A node is elected in the third term by itself and another.
    fn elect(&mut self, node: Party, other: Party, log: &[(u64, u32)], commit: u64) {
        for voter in [node, other] {
            self.write(voter, vote(3, node_id(node).0));
        }
        self.observe(node, &leader(3, log, commit));
    }

    /// Checks a message from `node` to the third node.
    fn send(&self, node: Party, body: &impl Body) {
        self.send_frame(node, &frame(body));
    }

    fn send_frame(&self, node: Party, frame: &[u8]) {
        let header = FrameHeader::read(frame).expect("a valid header");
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
    let base = Base { index: Index(index), term: Term(2), sum, next_offset: Offset(index) };
    let (mut raft, mut out) = (follower(hard(2, 0), &[], 0), Outbox::default());
    let (now, from) = (Nanos(1), NodeId(2));
    assert!(raft.offer(now, from, Term(2), &base, &mut out));
    raft.install(Some(from), base, raft.configuration_report().latest, Lsn(4096), &mut out);
    raft
}

/// A replica recovered with segments through this block.
fn found(index: u64, sum: u32) -> Raft {
    let base = Base { index: Index(index), term: Term(2), sum, next_offset: Offset(index) };
    Raft::new(Nanos(0), config(3), hard(2, 0), Tail::new(base), Index(index))
}

/// A replica that follows this node in the second term.
fn follower_of(leader: u64) -> Raft {
    let mut raft = follower(hard(2, 0), &COMMITTED, 2);
    let (now, from, out) = (Nanos(1), NodeId(leader), &mut Outbox::default());
    assert!(!raft.offer(now, from, Term(2), &Base::default(), out));
    raft
}

/// A candidate in term 3 whose vote is not durable yet.
fn candidate() -> Raft {
    let tail = tail(Base::default(), &MORE);
    let mut raft = Raft::new(Nanos(0), config(1), hard(2, 0), tail, Index(1));
    let mut out = Outbox { lsn: Lsn(1 << 20), ..Outbox::default() };
    raft.tick(Nanos(1), &mut out);
    raft
}

/// A leader that has started a round to confirm its leadership for a read.
fn confirming_read() -> Raft {
    let (mut raft, mut out) = (leader(2, &COMMITTED, 0), Outbox::default());
    raft.read(Nanos(1), 1, &mut out);
    raft.flush(Nanos(1), &mut out);
    raft
}

#[test]
fn valid_replica_states_are_accepted() {
    let mut cluster = Cluster::new();
    cluster.observe(2, &restored(2, 12));
    cluster.oracle.begin(2, 0, &found(2, 12));
    cluster.write(0, stored(3, MORE[2]));
    cluster.write(1, stored(3, MORE[2]));
    cluster.observe(0, &leader(2, &MORE, 0));
    // A voter may reach a later term before the leader receives its vote.
    cluster.write(0, vote(3, 2));
    cluster.write(0, vote(4, 1));
    cluster.elect(1, 1, &MORE, 3);
    assert_eq!((cluster.marks.elections, cluster.marks.committed), (2, 3));
}

#[test]
fn safety_violations_are_detected() {
    type Mutation = fn(&mut Cluster);
    let cases: [(&str, Mutation); 18] = [
        ("two leaders of term 2: 0 and 1", |cluster| {
            cluster.observe(1, &leader(2, &COMMITTED, 0));
        }),
        ("a leader of term 3 is elected with only 1 durable votes", |cluster| {
            cluster.elect(1, 1, &COMMITTED, 2)
        }),
        ("a leader of term 3 is elected with only 1 durable votes", |cluster| {
            // A later term on other disks is no evidence that they voted.
            cluster.write(0, vote(4, 0));
            cluster.write(2, vote(4, 0));
            cluster.elect(1, 1, &COMMITTED, 2);
        }),
        ("a leader lacks committed blocks", |cluster| {
            cluster.elect(2, 1, &[], 0);
        }),
        ("a leader's block 2 differs from the committed one", |cluster| {
            cluster.write(2, stored(1, COMMITTED[0]));
            cluster.write(2, stored(2, (1, 99)));
            cluster.elect(2, 1, &[COMMITTED[0], (1, 99)], 0);
        }),
        ("two blocks have index 2 and term 2", |cluster| {
            cluster.observe(2, &follower(hard(2, 0), &[COMMITTED[0], (2, 99)], 0));
        }),
        ("two blocks are committed at 2", |cluster| {
            cluster.observe(2, &follower(hard(2, 0), &[COMMITTED[0], (1, 99)], 2));
        }),
        ("block 3 is committed on only 1 disks", |cluster| {
            cluster.write(0, stored(3, MORE[2]));
            cluster.observe(0, &leader(2, &MORE, 0));
        }),
        ("a follower commits a block before its leader", |cluster| {
            cluster.observe(1, &follower(hard(2, 1), &MORE, 3));
        }),
        ("a leader commits by counting a block of an older term", |cluster| {
            cluster.write(0, stored(3, MORE[2]));
            cluster.write(1, stored(3, MORE[2]));
            cluster.elect(0, 1, &MORE, 3);
        }),
        ("a committed block is truncated", |cluster| {
            cluster.observe(1, &follower(hard(2, 1), &COMMITTED[..1], 1));
        }),
        ("a commit index decreases", |cluster| {
            cluster.observe(1, &follower(hard(2, 1), &COMMITTED, 1));
        }),
        ("a term decreases", |cluster| {
            cluster.observe(2, &follower(hard(1, 0), &[], 0));
        }),
        ("block 3 is reported durable but is not on disk", |cluster| {
            cluster.observe(1, &follower(hard(2, 1), &MORE, 2))
        }),
        ("a snapshot replaces committed blocks", |cluster| {
            cluster.observe(1, &restored(2, 12));
        }),
        ("a snapshot ends at an uncommitted block", |cluster| {
            cluster.observe(2, &restored(2, 99));
        }),
        ("a snapshot ends at an uncommitted block", |cluster| {
            cluster.observe(2, &restored(3, 13));
        }),
        ("a segment holds an uncommitted block", |cluster| {
            cluster.oracle.begin(2, 0, &found(2, 99));
        }),
    ];
    for (message, mutate) in cases {
        let mut cluster = Cluster::new();
        assert_violates(message, || mutate(&mut cluster));
    }
}

#[test]
fn invalid_state_transitions_are_detected() {
    let next = |before: &Raft, after: &Raft| {
        let mut oracle = Cluster::new().oracle;
        assert!(oracle.check_state(0, 0, before));
        oracle.check_state(0, 0, after);
    };
    let voted = follower(hard(3, 1), &MORE, 1);
    let leads = leader(3, &MORE, 1);
    next(&voted, &follower(hard(3, 1), &MORE, 3));
    next(&leads, &leader(3, &MORE, 3));
    next(&leads, &follower(hard(4, 2), &COMMITTED, 2));
    let cases = [
        ("terms never go down", &voted, follower(hard(2, 0), &MORE, 1)),
        ("the commit index never goes down", &leads, leader(3, &MORE, 0)),
        ("the base never goes down", &found(2, 12), follower(hard(2, 0), &COMMITTED, 2)),
        ("a vote is never moved or taken back", &voted, follower(hard(3, 2), &MORE, 1)),
        ("only a candidate becomes leader", &voted, leader(3, &MORE, 1)),
        ("a leader only appends", &leads, leader(3, &COMMITTED, 1)),
        ("a leader changes no block", &leads, leader(3, &[COMMITTED[0], (1, 12), (1, 13)], 1)),
        ("a leader does not campaign", &leads, candidate()),
        ("a term has one leader", &follower_of(2), follower_of(3)),
        ("rounds never go down", &confirming_read(), leader(2, &COMMITTED, 0)),
    ];
    for (message, before, after) in cases {
        assert_violates(message, || next(before, &after));
    }
}

#[test]
fn a_start_offset_must_come_from_a_committed_trim() {
    let cluster = || {
        let mut cluster = Cluster::new();
        let trim =
            Content { group: LOG, index: Index(2), sum: 12, appends: Vec::new(), trim: Some(2) };
        let trim_history = &mut cluster.oracle.records[0].trim_history;
        let first = Content { appends: vec![append(1, 0, 3)], trim: None, ..trim.clone() };
        trim_history.on_commit(Index(1), Some(&first), &mut cluster.marks);
        trim_history.on_commit(Index(2), Some(&trim), &mut cluster.marks);
        cluster.oracle.check_start(1, 0, 2);
        cluster.oracle.check_start(2, 0, 0);
        cluster
    };
    let cases = [
        ("a log's start offset decreases", 1, 0),
        ("a replica starts at 0 despite a committed trim to 2", 0, 0),
        ("no committed trim starts the log at 1", 2, 1),
    ];
    for (message, node, start) in cases {
        let mut cluster = cluster();
        assert_violates(message, || cluster.oracle.check_start(node, 0, start));
    }
}

#[test]
fn messages_sent_before_their_state_is_durable_are_detected() {
    let granted = |term| VoteReply { term, granted: 1, group: LOG.0, ..VoteReply::default() };
    let candidacy = |term| VoteRequest { term, group: LOG.0, ..VoteRequest::default() };
    let ack = |term, index| AppendEntriesAck {
        term,
        index,
        group: LOG.0,
        matched: 1,
        ..AppendEntriesAck::default()
    };
    let beat = |durable| HeartbeatAck {
        acks: vec![BeatAck { term: 2, durable, group: LOG.0, ..BeatAck::default() }],
        ..HeartbeatAck::default()
    };
    let blocks = AppendEntries { term: 2, group: LOG.0, ..AppendEntries::default() };
    let mut cluster = Cluster::new();
    cluster.write(2, vote(2, 3));
    cluster.send(2, &granted(2));
    cluster.send(1, &candidacy(2));
    cluster.send(1, &ack(2, 2));
    cluster.send(1, &beat(2));
    cluster.send(0, &blocks);
    let cases: [(&str, &dyn Fn()); 7] = [
        ("a vote for 3 in term 1 is sent before it is durable: the disk has", &|| {
            cluster.send(1, &granted(1));
        }),
        ("a vote for 3 in term 2 is sent before it is durable: the disk has", &|| {
            cluster.send(1, &granted(2));
        }),
        ("a vote request is sent before its term is durable", &|| {
            cluster.send(1, &candidacy(3));
        }),
        ("block 3 is acknowledged before it is durable", &|| {
            cluster.send(1, &ack(2, 3));
        }),
        ("a reply is sent before its term is durable", &|| {
            cluster.send(1, &ack(3, 2));
        }),
        ("a heartbeat reply wrongly reports block 3 as durable", &|| {
            cluster.send(1, &beat(3));
        }),
        ("a node sends blocks in term 2 without being its leader", &|| cluster.send(1, &blocks)),
    ];
    for (message, mutate) in cases {
        assert_violates(message, mutate);
    }
    let mut torn = frame(&beat(2));
    torn[HEADER_SIZE..].fill(0xff);
    assert_violates("a node sends a malformed frame", || {
        cluster.send_frame(1, &torn);
    });
}

#[test]
fn appends_must_commit_once_and_in_order() {
    let second_epoch = Appended { epoch: 2, ..append(1, 0, 1) };
    let on_commit = |last: Appended| {
        let mut record = GroupRecord::default();
        let appends = [append(1, 0, 2), append(2, 0, 1), append(1, 2, 1)];
        for (index, append) in (1..).map(Index).zip(appends.into_iter().chain([last])) {
            let content = Content { group: LOG, index, sum: 0, appends: vec![append], trim: None };
            record.contents.insert((index, 0), content);
            record.on_commit(index, 0, &mut Marks::default());
        }
        record
    };
    on_commit(append(1, 3, 1));
    let mut record = on_commit(second_epoch);
    for again in [append(1, 2, 1), append(1, 0, 2), append(1, 4, 1)] {
        assert_violates("an append is committed twice or out of order", || {
            on_commit(again);
        });
    }
    let content =
        Content { group: LOG, index: Index(5), sum: 0, appends: vec![append(1, 3, 1)], trim: None };
    record.contents.insert((Index(5), 0), content);
    assert_violates("an append of a fenced producer epoch is committed", || {
        record.on_commit(Index(5), 0, &mut Marks::default());
    });
}

#[test]
fn protocol_faults_reported_by_raft_are_detected() {
    let none = Faults::default();
    assert_no_faults(&none);
    let cases = [
        (
            "a replica reports conflicting committed blocks",
            Faults { disagreement_count: 1, ..none },
        ),
        ("a replica reports a malformed message", Faults { malformed_count: 1, ..none }),
    ];
    for (message, faults) in cases {
        assert_violates(message, || assert_no_faults(&faults));
    }
}
