//! TiKV's `raft` crate: `RawNode` with its own `MemStorage`.
//!
//! The counts cover the documented handling of a `Ready`; committed entries are only counted and
//! dropped. There is no encoding or checksumming. Each batch is one proposal, replication is
//! pipelined, and no message is sent only to announce the commit index.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::storage::MemStorage;
use raft::{Config, RawNode};
use ringwood_compare::{RECORD_SIZE, Record};
use slog::{Discard, Logger, o};

use crate::cluster::{Cluster, NODE_COUNT};

/// Maximum message size, the same as in TiKV.
const MESSAGE_SIZE_MAX: u64 = 1 << 20;

pub(crate) struct RaftRs {
    nodes: [Node; NODE_COUNT],
}

struct Node {
    raw: RawNode<MemStorage>,
    committed_count: u64,
}

impl RaftRs {
    /// Starts the nodes, and has the first one elected.
    pub(crate) fn start() -> Self {
        let mut cluster = Self {
            nodes: [1, 2, 3].map(Node::new),
        };
        cluster.nodes[0].raw.campaign().expect("a voter");
        cluster.settle();
        cluster
    }

    /// Delivers messages until none are left.
    fn settle(&mut self) {
        let mut messages = Vec::new();
        loop {
            for node in &mut self.nodes {
                node.end_turn(&mut messages);
            }
            if messages.is_empty() {
                return;
            }
            for message in messages.drain(..) {
                let node = &mut self.nodes[message.to as usize - 1];
                node.raw.step(message).expect("a valid message");
            }
        }
    }
}

impl Cluster for RaftRs {
    fn append(&mut self, entries: &[&[Record]]) {
        let entry = |records: &&[Record]| Entry {
            data: records.as_flattened().to_vec().into(),
            ..Entry::default()
        };
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = 1;
        message.set_entries(entries.iter().map(entry).collect());
        // What `RawNode::propose` does for one entry.
        let stepped = self.nodes[0].raw.raft.step(message);
        stepped.expect("the first node is the leader");
        self.settle();
    }

    fn committed(&mut self) -> [u64; NODE_COUNT] {
        self.nodes[0].raw.ping();
        self.settle();
        self.nodes.each_ref().map(|node| node.committed_count)
    }
}

impl Node {
    fn new(id: u64) -> Self {
        let config = Config {
            id,
            max_size_per_msg: MESSAGE_SIZE_MAX,
            batch_append: true,
            skip_bcast_commit: true,
            ..Config::default()
        };
        let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let logger = Logger::root(Discard, o!());
        Self {
            raw: RawNode::new(&config, storage, &logger).expect("a valid configuration"),
            committed_count: 0,
        }
    }

    /// Handles one `Ready`, as the crate's documentation describes.
    fn end_turn(&mut self, messages: &mut Vec<Message>) {
        if !self.raw.has_ready() {
            return;
        }
        let mut ready = self.raw.ready();
        messages.extend(ready.take_messages());
        self.apply(ready.take_committed_entries());
        let storage = self.raw.store().clone();
        storage.wl().append(ready.entries()).expect("no gap");
        if let Some(hard) = ready.hs() {
            storage.wl().set_hardstate(hard.clone());
        }
        messages.extend(ready.take_persisted_messages());
        let mut rest = self.raw.advance(ready);
        if let Some(commit) = rest.commit_index() {
            storage.wl().mut_hard_state().set_commit(commit);
        }
        messages.extend(rest.take_messages());
        self.apply(rest.take_committed_entries());
        self.raw.advance_apply();
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let size: usize = entries.iter().map(|entry| entry.data.len()).sum();
        self.committed_count += (size / RECORD_SIZE) as u64;
    }
}
