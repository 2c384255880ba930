//! The batch frames that a turn is writing: one for each connection that has got appends, acknowledgements or replies.
//!
//! Each message is encoded once, into its batch. A batch becomes an effect before any other effect for its connection, so a
//! connection's messages keep their order.

use bytes::Bytes;

use super::Encoder;
use crate::frame::Lane;
use crate::frame::extension::batch::BatchWriter;
use crate::frame::message::Body;
use crate::id::{ConnectionId, NodeId};
use crate::shard::{Effect, Effects, Outgoing};

/// Bounds the search for a connection's batch. One more connection ends all batches.
const OPEN_COUNT_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Recipient {
    Peer(NodeId, Lane),
    Client(ConnectionId),
}

impl Recipient {
    pub(super) fn of(effect: &Effect) -> Option<Self> {
        match effect {
            Effect::Send { to, lane, .. } => Some(Self::Peer(*to, *lane)),
            Effect::Reply { connection, .. } | Effect::Close(connection) => {
                Some(Self::Client(*connection))
            }
            _ => None,
        }
    }

    fn effect(self, frame: Outgoing) -> Effect {
        match self {
            Self::Peer(to, lane) => Effect::Send { to, lane, frame },
            Self::Client(connection) => Effect::Reply { connection, frame, or_busy: None },
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Batches {
    /// Each recipient has the writer at its position. The other writers are empty, and only keep their memory.
    recipients: Vec<Recipient>,
    writers: Vec<BatchWriter>,
}

impl Batches {
    pub(super) fn is_empty(&self) -> bool {
        self.recipients.is_empty()
    }

    /// Adds a message whose payload [`BatchWriter::takes`].
    #[inline]
    pub(super) fn push<B: Body>(
        &mut self,
        to: Recipient,
        body: &B,
        payload: &[Bytes],
        encoder: &mut Encoder,
        effects: &mut Effects,
    ) {
        let at = match self.recipients.iter().position(|it| *it == to) {
            Some(at) => at,
            None => self.open(to, encoder, effects),
        };
        let writer = &mut self.writers[at];
        if writer.is_full() {
            effects.push(to.effect(encoder.finish(writer)));
        }
        encoder.add_to(writer, body, payload);
    }

    fn open(&mut self, to: Recipient, encoder: &mut Encoder, effects: &mut Effects) -> usize {
        if self.recipients.len() == OPEN_COUNT_MAX {
            self.finish_all(encoder, effects);
        }
        let at = self.recipients.len();
        self.recipients.push(to);
        if at == self.writers.len() {
            self.writers.push(BatchWriter::default());
        }
        at
    }

    /// Ends a recipient's batch, if it has one.
    pub(super) fn finish(&mut self, to: Recipient, encoder: &mut Encoder, effects: &mut Effects) {
        if let Some(at) = self.recipients.iter().position(|it| *it == to) {
            effects.push(to.effect(encoder.finish(&mut self.writers[at])));
            self.recipients.swap_remove(at);
            self.writers.swap(at, self.recipients.len());
        }
    }

    pub(super) fn finish_all(&mut self, encoder: &mut Encoder, effects: &mut Effects) {
        for (to, writer) in self.recipients.drain(..).zip(&mut self.writers) {
            effects.push(to.effect(encoder.finish(writer)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::frame::assembler::{Assembler, TagPolicy};
    use crate::frame::extension::Received;
    use crate::frame::header::ClusterTag;
    use crate::frame::message::Message;
    use crate::frame::peer::AppendEntries;
    use crate::id::ClusterId;
    use crate::log::test_rng::Rng;

    /// The term of each AppendEntries in a stream, and its payload.
    fn decode(stream: Vec<u8>) -> Vec<(u64, Vec<u8>)> {
        let mut assembler = Assembler::new(TagPolicy::Exact(ClusterTag::of(ClusterId(1))));
        assembler.push(stream);
        let mut messages = Vec::new();
        while let Some(Received::Frame(frame)) = assembler.next().unwrap() {
            let Ok(Message::AppendEntries(body)) = frame.message() else { panic!("another kind") };
            messages.push((body.term.to_native(), frame.payload().contiguous().into_owned()));
        }
        assert!(!assembler.is_within_frame());
        messages
    }

    #[test]
    fn each_recipient_gets_its_messages_once_and_in_order() {
        for (seed, peer_count) in [(1, 1), (2, 3), (3, 2 * OPEN_COUNT_MAX as u64)] {
            let mut rng = Rng::new(seed);
            let mut encoder = Encoder::new(ClusterId(1));
            let mut batches = Batches::default();
            let mut effects = Effects::default();
            let mut sent = BTreeMap::<NodeId, Vec<(u64, Vec<u8>)>>::new();
            for term in 0..3_000 {
                let peer = NodeId(rng.below(peer_count));
                let to = Recipient::Peer(peer, Lane::Data);
                let size_max = if rng.chance(50) { 4_000 } else { 20 };
                let slice =
                    |_| Bytes::from(vec![term as u8; 16 * (1 + rng.below(size_max) as usize)]);
                let payload = Vec::from_iter((0..term % 3).map(slice));
                let body = AppendEntries { term, ..AppendEntries::default() };
                batches.push(to, &body, &payload, &mut encoder, &mut effects);
                sent.entry(peer).or_default().push((term, payload.concat()));
                if rng.chance(500) {
                    batches.finish(to, &mut encoder, &mut effects);
                }
            }
            batches.finish_all(&mut encoder, &mut effects);
            assert!(batches.is_empty());
            assert!(peer_count > 3 || effects.list.len() < 100, "the messages share frames");
            let mut streams = BTreeMap::<NodeId, Vec<u8>>::new();
            let mut counted = 0;
            for effect in effects.list {
                let Effect::Send { to, frame, .. } = effect else { panic!("another effect") };
                counted += crate::frame::extension::batch::message_count(&frame.head);
                let stream = streams.entry(to).or_default();
                stream.extend(frame.head);
                stream.extend(frame.payload.concat());
            }
            assert_eq!(counted, 3_000);
            let received = streams.into_iter().map(|(peer, stream)| (peer, decode(stream)));
            assert!(received.eq(sent), "seed {seed}");
        }
    }
}
