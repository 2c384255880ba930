//! Sends one node frames before any handshake, and peer messages with impossible numbers.
//!
//! The node must reject a connection without a handshake before it buffers anything, and must never
//! panic.

use ringwood_core::frame::peer::{AppendEntries, AppendEntriesAck, VoteReply, VoteRequest};
use ringwood_core::frame::{Gate, Kind, Lane};
use ringwood_core::id::ConnectionId;
use ringwood_core::shard::Shape;

use crate::raft::world::Random;
use crate::samples::samples;
use crate::support::peer::{handshake, hello};
use crate::support::wire::assemble;
use crate::support::{Disk, Node};

pub(crate) fn play(seed: u64) {
    let mut node = Node::new(0, 3, 1, Disk::new(Shape::SMALL.ring), Shape::SMALL);
    node.config.seed = seed;
    node.start().expect("an empty disk is valid");
    node.turn();
    assert!(node.is_open(), "the first write has not completed");
    let mut run = Run { node, random: Random::new(seed), connection_count: 0 };
    for _ in 0..100 {
        match run.random.below(3) {
            0 => run.skip_handshake(),
            1 => run.send_partial_frame(),
            _ => run.send_random_messages(),
        }
    }
}

struct Run {
    node: Node,
    random: Random,
    connection_count: u64,
}

impl Run {
    fn connect(&mut self) -> ConnectionId {
        self.connection_count += 1;
        ConnectionId(self.connection_count)
    }

    /// Starts a connection with any frame but `Hello`. It must get one reply and be closed.
    fn skip_handshake(&mut self) {
        let (connection, mut samples) = (self.connect(), samples());
        samples.retain(|sample| sample.kind != Kind::Hello);
        let sample = samples.remove(self.random.below(samples.len() as u64) as usize);
        let node = &mut self.node;
        let others = |node: &Node| (node.outbox.len(), node.notices.len());
        let before = others(node);
        node.inbox.push((connection, sample.bytes.into()));
        node.deliver();
        let is_rejected = node.replies.get(&connection).map(Vec::len) == Some(1)
            && node.closed.last() == Some(&connection)
            && others(node) == before;
        assert!(is_rejected, "a connection without a handshake is rejected");
    }

    /// Starts a connection with the header of a large frame, whose rest never arrives.
    fn send_partial_frame(&mut self) {
        let append = samples().into_iter().find(|one| one.kind == Kind::Append);
        let mut bytes = append.expect("a sample of every kind").bytes;
        bytes.truncate(32 + self.random.below(bytes.len() as u64 - 32) as usize);
        let mut assembler = assemble(bytes.into());
        assembler.set_gate(Gate::Hello);
        assert!(assembler.next_frame().is_err(), "no frame is buffered before the handshake");
    }

    /// A small number, or one beyond the range of terms and indexes.
    fn number(&mut self) -> u64 {
        match self.random.below(4) {
            0 => u64::MAX - self.random.below(3),
            1 => (1 << 62) + 1 + self.random.below(3),
            _ => self.random.below(4),
        }
    }

    fn send_random_messages(&mut self) {
        let control = self.connect_as_peer(Lane::Control);
        let data = self.connect_as_peer(Lane::Data);
        for _ in 0..10 {
            let (term, group) = (self.number(), 1);
            match self.random.below(4) {
                0 => {
                    let body = AppendEntries {
                        term,
                        prev_index: self.number(),
                        prev_term: self.number(),
                        commit: self.number(),
                        group,
                        count: 0,
                        skip: self.number() as u32,
                    };
                    self.node.send(data, &body, &[]);
                }
                1 => {
                    let body = AppendEntriesAck {
                        term,
                        index: self.number(),
                        conflict_term: self.number(),
                        prev_index: self.number(),
                        durable_through: self.number(),
                        group,
                        matched: self.random.below(2) as u8,
                    };
                    self.node.send(control, &body, &[]);
                }
                2 => {
                    let body = VoteRequest {
                        term,
                        last_index: self.number(),
                        last_term: self.number(),
                        group,
                        pre: self.random.below(2) as u8,
                        transfer: self.random.below(2) as u8,
                    };
                    self.node.send(control, &body, &[]);
                }
                _ => {
                    let body = VoteReply {
                        term,
                        voter_term: self.number(),
                        durable_through: self.number(),
                        group,
                        pre: self.random.below(2) as u8,
                        granted: self.random.below(2) as u8,
                    };
                    self.node.send(control, &body, &[]);
                }
            }
            self.node.turn();
        }
    }

    fn connect_as_peer(&mut self, lane: Lane) -> ConnectionId {
        let connection = self.connect();
        self.node.inbox.push((connection, handshake(&hello(2 + self.random.below(2), lane))));
        self.node.deliver();
        assert!(!self.node.closed.contains(&connection), "a peer's handshake is accepted");
        connection
    }
}
