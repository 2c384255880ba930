//! Fixtures for testing the checkers: valid and invalid replicas, journal writes, blocks and client contexts.
//!
//! There are three nodes and one log. By default, a block is given as its term and checksum and has one
//! record.

use bytes::BytesMut;

use super::history::{History, RECORD_SIZE_MIN, put_record};
use super::journal::{Appended, Batch, Item};
use super::oracle::Oracle;
use crate::frame::sum::crc32c;
use crate::id::{Epoch, GroupId, Index, Lsn, Nanos, NodeId, Offset, ProducerId, Sequence, Term};
use crate::log::block::{AppendHeader, BlockKind, trim_append, write_record};
use crate::log::builder::{BlockBuilder, BlockStart};
use crate::log::{Base, Entry, HardState, Place, Tail};
use crate::raft::{Bounds, Config, Outbox, Raft};
use crate::sim::clients::model::{Client, Connection, Context, Role};
use crate::sim::clients::reader::Reader;
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::failure::caught;
use crate::sim::report::marks::Marks;
use crate::sim::rng::Rng;

pub(crate) const LOG: GroupId = GroupId(1);

/// Asserts that `act` panics with a message that starts with `message`.
pub(crate) fn assert_violates(message: &str, act: impl FnOnce()) {
    let violation = caught(act).err().map(|violation| violation.invariant);
    let is_found = violation.as_ref().is_some_and(|violation| violation.starts_with(message));
    assert!(is_found, "expected violation {message:?}, found {violation:?}");
}

/// Options for a fault-free run of three nodes and one trimmable log, with full checks after every step.
pub(crate) fn swarm() -> Swarm {
    let mut swarm = Swarm::new(1);
    swarm.disable_faults();
    (swarm.node_count, swarm.group_count) = (3, 1);
    (swarm.trim_per_mille, swarm.check_all) = (1, true);
    swarm
}

/// A term and vote. A `vote` of 0 means none.
pub(crate) fn hard(term: u64, vote: u64) -> HardState {
    HardState { term: Term(term), vote: (vote > 0).then_some(NodeId(vote)) }
}

fn entry(tail: &Tail, (term, sum): (u64, u32)) -> Entry {
    let place = Place { lsn: Lsn(tail.last_index().0 * 4096), offset: 64 };
    Entry {
        term: Term(term),
        size: 64,
        sum,
        place,
        first_offset: tail.next_offset(),
        record_count: 1,
    }
}

/// A log tail with `blocks` after `base`.
pub(crate) fn tail(base: Base, blocks: &[(u64, u32)]) -> Tail {
    let mut tail = Tail::new(base);
    for block in blocks {
        tail.push(entry(&tail, *block));
    }
    tail
}

/// The configuration of node 1 in a group of `voter_count` voters.
pub(crate) fn config(voter_count: u64) -> Config {
    Config {
        group: LOG,
        me: NodeId(1),
        voters: (1..=voter_count).map(NodeId).collect(),
        seed: 1,
        bounds: Bounds::STANDARD,
    }
}

/// A follower that reports its whole log as durable.
pub(crate) fn follower(hard: HardState, log: &[(u64, u32)], commit: u64) -> Raft {
    let tail = tail(Base::default(), log);
    Raft::new(Nanos(0), config(3), hard, tail, Index(commit))
}

/// A leader that believes it is the only voter, so it elects itself and commits alone. It starts with the
/// blocks of earlier terms and the commit index `commit`.
pub(crate) fn leader(term: u64, log: &[(u64, u32)], commit: u64) -> Raft {
    let found = log.partition_point(|(of, _)| *of < term);
    let before = tail(Base::default(), &log[..found]);
    let mut raft = Raft::new(Nanos(0), config(1), hard(term - 1, 0), before, Index(commit));
    let mut out = Outbox { lsn: Lsn(1 << 20), ..Outbox::default() };
    raft.tick(Nanos(1), &mut out);
    raft.stored(Nanos(1), Lsn(2 << 20), &mut out);
    for own in &log[found..] {
        raft.propose(entry(raft.tail(), *own));
    }
    raft.stored(Nanos(1), Lsn(2 << 20), &mut out);
    raft
}

/// A batch of one sector.
pub(crate) fn batch(lsn: Lsn, items: Vec<Item>) -> Batch {
    Batch { lsn, size: 4096, durable_through: Lsn(0), items }
}

/// A term and vote in a batch.
pub(crate) fn vote(term: u64, vote: u64) -> Item {
    Item::Hard { group: LOG, hard: hard(term, vote), is_unsure: false }
}

/// A block in a batch.
pub(crate) fn stored(index: u64, (term, sum): (u64, u32)) -> Item {
    Item::Block { group: LOG, index: Index(index), term: Term(term), sum }
}

/// An append in a producer's first epoch.
pub(crate) fn append(producer: u64, sequence: u64, record_count: u32) -> Appended {
    Appended { producer, epoch: 1, sequence, record_count }
}

fn begin(bytes: &mut BytesMut, kind: BlockKind, index: u64, first_offset: u64) -> BlockBuilder {
    let start = BlockStart {
        group: LOG,
        kind,
        index: Index(index),
        term: Term(1),
        first_offset: Offset(first_offset),
        previous_sum: index as u32 - 1,
        commit: Index(0),
    };
    BlockBuilder::begin(bytes, start)
}

/// Encodes a block with these appends, or a no-op if there are none.
pub(crate) fn block(index: u64, first_offset: u64, appends: &[Appended]) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(4096);
    let kind = match appends {
        [] => BlockKind::NoOp,
        _ => BlockKind::Records,
    };
    let mut builder = begin(&mut bytes, kind, index, first_offset);
    for append in appends {
        let payload = payload(append);
        let header = AppendHeader {
            payload_sum: crc32c(&payload),
            payload_size: payload.len() as u32,
            producer: ProducerId(append.producer),
            sequence: Sequence(append.sequence),
            epoch: Epoch(append.epoch),
            record_count: append.record_count,
        };
        let pushed = builder.push(&mut bytes, &header, [&payload[..]].into_iter());
        pushed.expect("a good append");
    }
    builder.finish(&mut bytes).expect("the block is complete");
    bytes
}

fn payload(append: &Appended) -> Vec<u8> {
    let identity = (append.producer, append.epoch);
    let (mut payload, mut record) = (Vec::new(), Vec::new());
    for sequence in (append.sequence..).take(append.record_count as usize) {
        put_record(&mut record, identity, 0, sequence, RECORD_SIZE_MIN);
        write_record(&mut payload, &record);
    }
    payload
}

/// Encodes a trim block.
pub(crate) fn trim(index: u64, end: u64, before: u64) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(4096);
    let mut builder = begin(&mut bytes, BlockKind::Trim, index, end);
    let (header, payload) = trim_append(Offset(before));
    let pushed = builder.push(&mut bytes, &header, [&payload[..]].into_iter());
    pushed.expect("a good trim");
    builder.finish(&mut bytes).expect("the block is complete");
    bytes
}

/// The state that a client's checks need.
pub(crate) struct Fixture {
    swarm: Swarm,
    rng: Rng,
    pub(crate) oracle: Oracle,
    pub(crate) history: History,
    pub(crate) marks: Marks,
    pub(crate) connection: Connection,
}

impl Fixture {
    /// Treats `blocks` as committed, without validating them.
    pub(crate) fn new(blocks: &[BytesMut]) -> Self {
        let swarm = swarm();
        let mut oracle = Oracle::new(&[LOG], &swarm);
        blocks.iter().for_each(|block| oracle.commit_unchecked(block));
        Self {
            rng: Rng::new(1),
            oracle,
            history: History::new(1),
            marks: Marks::default(),
            connection: Client::new(0, Role::Reader(Reader::new(LOG, 0))).connection,
            swarm,
        }
    }

    /// The connection and context to pass to a client's reply handlers.
    pub(crate) fn open(&mut self) -> (&mut Connection, Context<'_>) {
        let context = Context {
            now: Nanos(0),
            swarm: &self.swarm,
            rng: &mut self.rng,
            oracle: &self.oracle,
            history: &mut self.history,
            marks: &mut self.marks,
            nodes: &[],
            is_loaded: true,
            is_traced: false,
        };
        (&mut self.connection, context)
    }
}
