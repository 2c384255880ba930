//! Checks that the votes and blocks that a frame acknowledges are on its sender's disk.

use rkyv::util::AlignedVec;

use super::{Oracle, Party};
use crate::frame::Kind;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::message::Message;
use crate::id::{Index, NodeId, Term};
use crate::limits::FRAME_ALIGN;

impl Oracle {
    /// Checks an outgoing peer frame: the votes and blocks that it acknowledges must be durable.
    pub(crate) fn on_sent(&self, node: Party, to: NodeId, header: &FrameHeader, head: &[u8]) {
        let promises = matches!(
            header.kind,
            Kind::VoteReply
                | Kind::VoteRequest
                | Kind::AppendEntries
                | Kind::AppendEntriesAck
                | Kind::HeartbeatAck
        );
        if !promises {
            return;
        }
        let disk = &self.ledgers[node];
        let body = &head[HEADER_SIZE..][..header.body_size as usize];
        let mut aligned = AlignedVec::<FRAME_ALIGN>::new();
        let is_aligned = body.as_ptr().addr().is_multiple_of(FRAME_ALIGN);
        if !is_aligned {
            aligned.extend_from_slice(body);
        }
        let body = if is_aligned { body } else { &aligned };
        let Ok(message) = Message::read(header.kind, body) else {
            panic!("a node sends a malformed frame")
        };
        match message {
            Message::VoteReply(body) if body.pre == 0 && body.granted == 1 => {
                let term = Term(body.term.to_native());
                let group = self.group(body.group.to_native());
                let hard = disk.hard(group);
                assert!(
                    disk.has_voted(group, term, to),
                    "a vote for {to} in term {term} is sent before it is durable: the disk has {hard:?}"
                );
            }
            Message::VoteRequest(body) if body.pre == 0 => {
                let term = Term(body.term.to_native());
                let hard = disk.hard(self.group(body.group.to_native()));
                assert!(
                    hard.term >= term,
                    "a vote request is sent before its term is durable: {hard:?}"
                );
            }
            Message::VoteRequest(body) => {
                let end = (Term(body.last_term.to_native()), Index(body.last_index.to_native()));
                assert!(
                    end >= disk.removed_at(self.group(body.group.to_native())),
                    "a replica that was created again campaigns with a log from before its removal"
                );
            }
            Message::AppendEntriesAck(body) if body.matched == 1 => {
                let group = self.group(body.group.to_native());
                let index = Index(body.index.to_native());
                let hard = disk.hard(group);
                // An acknowledgement delayed from an older term may cover blocks that have since been
                // truncated. That is safe: a later leader without them was elected by other nodes, and this
                // node accepted no block of the older term after voting.
                let term = Term(body.term.to_native());
                assert!(
                    hard.term > term || self.is_durable(node, group, term, index),
                    "block {index} is acknowledged before it is durable"
                );
                assert!(
                    hard.term.0 >= body.term.to_native(),
                    "a reply is sent before its term is durable"
                );
            }
            Message::HeartbeatAck(body) => {
                for ack in body.acks.iter() {
                    let group = self.group(ack.group.to_native());
                    let index = Index(ack.durable.to_native());
                    let term = Term(ack.term.to_native());
                    assert!(
                        self.is_durable(node, group, term, index),
                        "a heartbeat reply wrongly reports block {index} as durable"
                    );
                }
            }
            Message::AppendEntries(body) => {
                let term = Term(body.term.to_native());
                let leader = self.records[self.group(body.group.to_native())].leaders.get(&term);
                assert!(
                    leader == Some(&node),
                    "a node sends blocks in term {term} without being its leader"
                );
            }
            _ => {}
        }
    }

    /// Whether a node's disk has the log through `index`, as a reply in `term` claims. Checksums are compared
    /// only if the node is still in that term.
    fn is_durable(&self, node: Party, group: usize, term: Term, index: Index) -> bool {
        let (disk, replica) = (&self.ledgers[node], &self.replicas[node][group]);
        let sum = index.0.checked_sub(1).and_then(|at| replica.sums.get(at as usize));
        if disk.had_before_deletion(group, index) {
            return true;
        }
        match sum {
            // Checksums below the recovered base are unknown, and recorded as 0.
            Some(sum) if *sum != 0 && replica.term == term => disk.has(group, index, *sum),
            _ => disk.index(group) >= index,
        }
    }
}
