//! Ringwood's Raft core, with the blocks and journal that it always needs.
//!
//! A minimal shard that follows the order of `core/src/shard`. A log entry is a block with one
//! append per record. The counts include the client's checksum, the leader's copy into its journal,
//! each follower's validation and copy, and sealing each write batch. They exclude frames, sessions
//! and segments.

use bytes::Bytes;
use ringwood_compare::{Record, put_records};
use ringwood_core::id::{GroupId, Index, Nanos, NodeId, Term};
use ringwood_core::log::block::{Block, BlockKind};
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::journal::{Journal, JournalRecovered};
use ringwood_core::log::ring::Ring;
use ringwood_core::log::{Base, Entry, HardState, Tail};
use ringwood_core::raft::{AppendRequest, BlockId, Bounds, Config, Message, Outbox, Output, Raft};

use crate::cluster::{Cluster, NODE_COUNT};

/// The id of the only log.
const GROUP: GroupId = GroupId(1);

pub(crate) struct Ringwood {
    nodes: [Node; NODE_COUNT],
    /// Frozen once a leader is elected, so that no timeout fires.
    now: Nanos,
}

/// A message between two nodes.
struct Envelope {
    from: NodeId,
    to: NodeId,
    content: Content,
}

enum Content {
    Message(Message),
    Blocks {
        fields: AppendEntries,
        blocks: Vec<Bytes>,
    },
}

/// The fields of an AppendEntries request, other than its entries.
#[derive(Clone, Copy)]
struct AppendEntries {
    term: Term,
    prev_index: Index,
    prev_term: Term,
    commit: Index,
}

/// A range of blocks to send to a peer.
struct Replicate {
    to: NodeId,
    fields: AppendEntries,
    first: Index,
    last: Index,
}

struct Node {
    id: NodeId,
    raft: Raft,
    journal: Journal,
    outbox: Outbox,
    messages: Vec<(NodeId, Message)>,
    replicates: Vec<Replicate>,
}

impl Ringwood {
    /// Starts the nodes, and has the first one elected.
    pub(crate) fn start() -> Self {
        let nodes = [1, 2, 3].map(|id| Node::new(NodeId(id)));
        let now = nodes[0].raft.deadline();
        let mut cluster = Self { nodes, now };
        cluster.nodes[0].call(|raft, out| raft.tick(now, out));
        cluster.settle();
        assert!(
            cluster.nodes[0].raft.is_leader(),
            "the first node wins the election"
        );
        cluster
    }

    /// Delivers messages until none are left.
    fn settle(&mut self) {
        let mut envelopes = Vec::new();
        loop {
            for node in &mut self.nodes {
                node.end_turn(self.now, &mut envelopes);
            }
            if envelopes.is_empty() {
                return;
            }
            for envelope in envelopes.drain(..) {
                self.nodes[envelope.to.0 as usize - 1].receive(self.now, envelope);
            }
        }
    }
}

impl Cluster for Ringwood {
    fn append(&mut self, entries: &[&[Record]]) {
        for records in entries {
            self.nodes[0].propose(records);
        }
        self.settle();
    }

    fn committed(&mut self) -> [u64; NODE_COUNT] {
        let [leader, followers @ ..] = &mut self.nodes;
        let beat = leader.raft.beat().expect("the first node is the leader");
        for follower in followers {
            follower.call(|raft, out| raft.on_beat(self.now, leader.id, &beat, out));
        }
        self.nodes.each_ref().map(|node| {
            let committed = node.raft.tail().base_at(node.raft.commit());
            committed
                .expect("the commit index is in the tail")
                .next_offset
                .0
        })
    }
}

impl Node {
    fn new(id: NodeId) -> Self {
        let config = Config {
            group: GROUP,
            me: id,
            voters: [1, 2, 3].map(NodeId).to_vec(),
            seed: 1,
            bounds: Bounds::STANDARD,
        };
        let tail = Tail::new(Base::default());
        let mut node = Self {
            id,
            raft: Raft::new(Nanos(0), config, HardState::default(), tail, Index(0)),
            journal: Journal::open(JournalRecovered::fresh(Ring::STANDARD, id.0 as u32)),
            outbox: Outbox::default(),
            messages: Vec::new(),
            replicates: Vec::new(),
        };
        node.store(Nanos(0));
        node
    }

    /// Proposes a block with an append for each record.
    fn propose(&mut self, records: &[Record]) {
        let start = self.block_start(BlockKind::Records);
        let entry = put_records(&mut self.journal, start, records);
        self.raft.propose(entry);
    }

    fn propose_no_op(&mut self) {
        let start = self.block_start(BlockKind::NoOp);
        let place = self.journal.begin_block(start, 0);
        place.expect("the journal has space");
        let entry = self.journal.finish_block().expect("a no-op is never empty");
        self.raft.propose(entry);
    }

    fn block_start(&self, kind: BlockKind) -> BlockStart {
        let tail = self.raft.tail();
        BlockStart {
            group: GROUP,
            kind,
            index: tail.last_index().next(),
            term: self.raft.term(),
            first_offset: tail.next_offset(),
            previous_sum: tail.last_sum(),
            commit: self.raft.commit(),
        }
    }

    /// Calls Raft, then performs or queues its outputs.
    fn call<R>(&mut self, call: impl FnOnce(&mut Raft, &mut Outbox) -> R) -> R {
        self.outbox.lsn = self.journal.open_lsn().expect("the journal has space");
        let result = call(&mut self.raft, &mut self.outbox);
        let mut list = std::mem::take(&mut self.outbox.list);
        for output in list.drain(..) {
            self.perform(output);
        }
        self.outbox.list = list;
        result
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Persist(hard) => self.journal.put_hard_state(GROUP, hard),
            // Messages leave at the end of the turn, when everything is already durable.
            Output::Send { to, message, .. } => self.messages.push((to, message)),
            Output::Replicate {
                to,
                term,
                prev_index,
                prev_term,
                first,
                last,
                commit,
            } => {
                let fields = AppendEntries {
                    term,
                    prev_index,
                    prev_term,
                    commit,
                };
                self.replicates.push(Replicate {
                    to,
                    fields,
                    first,
                    last,
                });
            }
            Output::BecameLeader { .. } => self.propose_no_op(),
            // Other outputs concern clients, readers or faults, which do not occur here.
            _ => {}
        }
    }

    /// Ends a turn: replicates new blocks, stores the journal, and sends the queued messages.
    fn end_turn(&mut self, now: Nanos, envelopes: &mut Vec<Envelope>) {
        self.call(|raft, out| raft.flush(now, out));
        self.journal.seal();
        let from = self.id;
        for replicate in self.replicates.drain(..) {
            let indexes = replicate.first.0..=replicate.last.0;
            let block = |index| self.journal.block(self.raft.tail().entry(Index(index))?);
            let blocks = indexes.map(|index| block(index).expect("the block is in memory"));
            let content = Content::Blocks {
                fields: replicate.fields,
                blocks: blocks.collect(),
            };
            envelopes.push(Envelope {
                from,
                to: replicate.to,
                content,
            });
        }
        self.store(now);
        envelopes.extend(self.messages.drain(..).map(|(to, message)| Envelope {
            from,
            to,
            content: Content::Message(message),
        }));
    }

    /// Completes all pending writes. Committed entries are then dropped from the journal and the
    /// tail, as if they had been copied to segments.
    fn store(&mut self, now: Nanos) {
        let before = self.journal.durable();
        while let Some(store) = self.journal.next_store() {
            self.journal.stored(store.write);
        }
        let durable = self.journal.durable();
        if durable > before {
            self.call(|raft, out| raft.stored(now, durable, out));
            self.journal.release_below(durable);
            self.raft.released(self.raft.commit());
        }
    }

    fn receive(&mut self, now: Nanos, envelope: Envelope) {
        let from = envelope.from;
        match envelope.content {
            Content::Message(message) => {
                self.call(|raft, out| raft.step(now, from, message, out));
            }
            Content::Blocks { fields, blocks } => self.receive_blocks(now, from, &fields, &blocks),
        }
    }

    /// Validates all blocks, asks Raft which are new, and copies those into the journal.
    fn receive_blocks(
        &mut self,
        now: Nanos,
        from: NodeId,
        fields: &AppendEntries,
        blocks: &[Bytes],
    ) {
        let check = |bytes| Block::check(bytes).expect("a valid block");
        let checked: Vec<Block<'_>> = blocks.iter().map(|bytes| check(bytes)).collect();
        let block_id = |block: &Block<'_>| BlockId {
            index: block.header().index,
            term: block.header().term,
        };
        let ids: Vec<BlockId> = checked.iter().map(block_id).collect();
        let request = AppendRequest {
            term: fields.term,
            prev_index: fields.prev_index,
            prev_term: fields.prev_term,
            commit: fields.commit,
            blocks: &ids,
        };
        let accepted = self.call(|raft, out| raft.append_entries(now, from, &request, out));
        let Some(accepted) = accepted else {
            return;
        };
        let new = &checked[accepted.skip..];
        let copy = |block| {
            self.journal
                .copy_block(block)
                .expect("the journal has space")
        };
        let entries: Vec<Entry> = new.iter().map(copy).collect();
        self.call(|raft, out| raft.appended(now, &entries, out));
    }
}
