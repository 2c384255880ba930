//! Checks that what a frame promises is on its sender's disk.

use rkyv::util::AlignedVec;

use super::{Oracle, Party};
use crate::frame::Kind;
use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::message::Message;
use crate::id::{Index, NodeId, Term};
use crate::limits::FRAME_ALIGN;

impl Oracle {
    /// A frame leaves a node for a peer: what it promises must be on the disk by now.
    pub(in crate::sim) fn on_sent(
        &self,
        node: Party,
        to: NodeId,
        header: &FrameHeader,
        head: &[u8],
    ) {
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
            panic!("a node sends what nobody can read")
        };
        match message {
            Message::VoteReply(body) if body.pre == 0 && body.granted == 1 => {
                let term = Term(body.term.to_native());
                let group = self.group(body.group.to_native());
                let hard = disk.hard(group);
                assert!(
                    disk.has_voted(group, term, to),
                    "a vote for {to} in {term} leaves, durable is {hard:?}"
                );
            }
            Message::VoteRequest(body) if body.pre == 0 => {
                let term = Term(body.term.to_native());
                let hard = disk.hard(self.group(body.group.to_native()));
                assert!(
                    hard.term >= term,
                    "a candidacy leaves before it is durable: {hard:?}"
                );
            }
            Message::VoteRequest(body) => {
                let end = (
                    Term(body.last_term.to_native()),
                    Index(body.last_index.to_native()),
                );
                assert!(
                    end >= disk.removed_at(self.group(body.group.to_native())),
                    "a replica that was created again campaigns with a log from before its removal"
                );
            }
            Message::AppendEntriesAck(body) if body.matched == 1 => {
                let group = self.group(body.group.to_native());
                let index = Index(body.index.to_native());
                let hard = disk.hard(group);
                // What waited in a term that is over by now was durable once, and may be cut since.
                // It harms nobody: who leads a later term and lacks it was elected by others, and
                // this node took no block of the older term after it voted.
                let term = Term(body.term.to_native());
                assert!(
                    hard.term > term || self.is_durable(node, group, term, index),
                    "{index} is acknowledged and not durable"
                );
                assert!(
                    hard.term.0 >= body.term.to_native(),
                    "a term is used and not durable"
                );
            }
            Message::HeartbeatAck(body) => {
                for ack in body.acks.iter() {
                    let group = self.group(ack.group.to_native());
                    let index = Index(ack.durable.to_native());
                    let term = Term(ack.term.to_native());
                    assert!(
                        self.is_durable(node, group, term, index),
                        "{index} is called durable and is not"
                    );
                }
            }
            Message::AppendEntries(body) => {
                let term = Term(body.term.to_native());
                let leader = self.truths[self.group(body.group.to_native())]
                    .leaders
                    .get(&term);
                assert!(
                    leader == Some(&node),
                    "blocks leave in {term}, which their sender does not lead"
                );
            }
            _ => {}
        }
    }

    /// Whether a node's disk has all through `index`, as an answer in `term` says: the very blocks
    /// that the node has now, unless it has gone on to another term since.
    fn is_durable(&self, node: Party, group: usize, term: Term, index: Index) -> bool {
        let (disk, replica) = (&self.ledgers[node], &self.replicas[node][group]);
        let sum = index
            .0
            .checked_sub(1)
            .and_then(|at| replica.sums.get(at as usize));
        if disk.had_before_deletion(group, index) {
            return true;
        }
        match sum {
            // What lay below the base at the start is not known block by block.
            Some(sum) if *sum != 0 && replica.term == term => disk.has(group, index, *sum),
            _ => disk.index(group) >= index,
        }
    }
}
