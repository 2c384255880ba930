//! Records what the nodes send and store, for the interactive simulator. It does not affect a run.

use std::collections::BTreeMap;

use rkyv::util::AlignedVec;

use crate::frame::header::{FrameHeader, HEADER_SIZE};
use crate::frame::message::Message;
use crate::id::{Index, Nanos, Term};
use crate::limits::FRAME_ALIGN;
use crate::log::Store;
use crate::log::block::Block;
use crate::sim::check::journal;
use crate::sim::world::network::Party;

/// A Raft message, without the fields that the page does not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Heartbeat,
    HeartbeatReply,
    Append { term: Term },
    AppendReply { term: Term, is_match: bool },
    Vote { term: Term, is_pre: bool },
    VoteReply { is_pre: bool, is_granted: bool },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub(crate) at: Nanos,
    pub(crate) from: Party,
    pub(crate) to: Party,
    pub(crate) content: Content,
    /// The link was cut or down.
    pub(crate) is_blocked: bool,
}

/// The records of one block.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) term: Term,
    pub(crate) records: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Tap {
    /// Messages that the reader has not taken yet.
    pub(crate) sent: Vec<Sent>,
    /// Every block that any node has written, by index and checksum.
    pub(crate) blocks: BTreeMap<(Index, u32), Stored>,
}

impl Tap {
    pub(crate) fn on_sent(
        &mut self,
        at: Nanos,
        ends: [Party; 2],
        is_blocked: bool,
        header: &FrameHeader,
        head: &[u8],
    ) {
        let mut body = AlignedVec::<FRAME_ALIGN>::new();
        body.extend_from_slice(&head[HEADER_SIZE..][..header.body_size as usize]);
        let content = match Message::read(header.kind, &body) {
            Ok(Message::Heartbeat(_)) => Content::Heartbeat,
            Ok(Message::HeartbeatAck(_)) => Content::HeartbeatReply,
            Ok(Message::AppendEntries(body)) => {
                Content::Append { term: Term(body.term.to_native()) }
            }
            Ok(Message::AppendEntriesAck(body)) => Content::AppendReply {
                term: Term(body.term.to_native()),
                is_match: body.matched == 1,
            },
            Ok(Message::VoteRequest(body)) => {
                Content::Vote { term: Term(body.term.to_native()), is_pre: body.pre == 1 }
            }
            Ok(Message::VoteReply(body)) => {
                Content::VoteReply { is_pre: body.pre == 1, is_granted: body.granted == 1 }
            }
            _ => return,
        };
        let [from, to] = ends;
        self.sent.push(Sent { at, from, to, content, is_blocked });
    }

    pub(crate) fn on_store(&mut self, store: &Store) {
        let items = store.runs.iter().flat_map(|run| journal::items(run));
        // Other items hold votes and checkpoints.
        for block in items.filter_map(|item| Block::check(item).ok()) {
            let header = block.header();
            let text = |(_, bytes)| String::from_utf8_lossy(bytes).into_owned();
            let stored = Stored { term: header.term, records: block.records().map(text).collect() };
            self.blocks.insert((header.index, header.sum), stored);
        }
    }
}
