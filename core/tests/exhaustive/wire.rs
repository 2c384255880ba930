//! The model's messages and blocks.
//!
//! A message is identified by its endpoints and content, and messages may be delivered in any
//! order. A block is identified by its index, term and record count.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use ringwood_core::id::{Index, Lsn, NodeId, Offset, Term};
use ringwood_core::log::{Entry, Place};
use ringwood_core::raft::{Beat, BeatAck, ConfigurationReport, Message, Report};

/// The founding voters: 1, 2 and 3. Searches that change members add node 4.
pub(crate) const NODE_COUNT: usize = 3;

/// A block as the model sees it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Block {
    pub(crate) term: Term,
    /// 0 for a no-op, 1 for a client's block, or a configuration (see `payload`).
    pub(crate) record_count: u32,
}

impl Block {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self { term: entry.term, record_count: entry.record_count }
    }

    /// The block's header. A client's block fills a whole probe, so that a follower can receive
    /// only part of the leader's log.
    pub(crate) fn entry(self, lsn: Lsn, first_offset: Offset) -> Entry {
        Entry {
            term: self.term,
            size: if self.record_count == 1 { 64 << 10 } else { 64 },
            sum: 0,
            place: Place { lsn, offset: 0 },
            first_offset,
            record_count: self.record_count,
        }
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(configuration) = super::payload::decode(self.record_count) {
            let ids =
                |nodes: &[NodeId]| nodes.iter().map(|node| node.0.to_string()).collect::<String>();
            let sets = [configuration.voters(), configuration.outgoing(), configuration.members()];
            return write!(f, "{}({})", self.term, sets.map(ids).join("/"));
        }
        let mark = if self.record_count == 1 { "r" } else { "" };
        write!(f, "{}{mark}", self.term)
    }
}

/// A message's content.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Body {
    Message(Message),
    Report(Report, Box<ConfigurationReport>),
    Append { term: Term, prev: (Index, Term), commit: Index, blocks: Vec<Block> },
    Beat(Beat),
    BeatAck(BeatAck),
}

/// A message in flight.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Wire {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) body: Arc<Body>,
    /// The hash of `body`, which makes comparisons cheap.
    pub(crate) digest: u64,
}

impl Wire {
    pub(crate) fn new(from: NodeId, to: NodeId, body: Body) -> Self {
        let digest = digest(&body);
        Self { from, to, body: Arc::new(body), digest }
    }

    /// The key by which messages are sorted and compared.
    pub(crate) fn key(&self) -> (NodeId, NodeId, u64) {
        (self.from, self.to, self.digest)
    }
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}->{} ", self.from, self.to)?;
        match &*self.body {
            Body::Message(Message::StateReport(report)) | Body::Report(report, _) => {
                let kind = if report.is_reply { "reports" } else { "requests a report, and is" };
                let (term, index, last) = (report.term, report.last_index, report.last_term);
                let (possible_loss, commit) = (report.possible_loss, report.commit);
                write!(f, "{kind} in {term} at {index}@{last}, commit {commit}, {possible_loss:?}")
            }
            Body::Message(message) => f.write_str(&super::text::message_text(message)),
            Body::Append { term, prev: (index, prev_term), commit, blocks } => {
                write!(f, "blocks in {term} after {index}@{prev_term}: {blocks:?}, commit {commit}")
            }
            Body::Beat(beat) => write!(f, "heartbeat in {}, commit {}", beat.term, beat.commit),
            Body::BeatAck(ack) => write!(f, "heartbeat ack in {}: has {}", ack.term, ack.durable),
        }
    }
}

/// A 64-bit hash that is the same in every run.
pub(crate) fn digest(content: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}
