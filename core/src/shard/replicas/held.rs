//! Messages that wait until a flush is durable.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::frame::Lane;
use crate::frame::peer::AppendEntriesAck;
use crate::id::{Lsn, NodeId};
use crate::shard::Outgoing;

/// A message for a peer.
#[derive(Debug)]
pub(crate) enum Content {
    /// An acknowledgement is encoded when it leaves, so that it can join a batch.
    Ack(AppendEntriesAck),
    Frame(Lane, Box<Outgoing>),
}

#[derive(Debug)]
pub(super) struct Message {
    /// The flush that it waits for.
    pub(super) lsn: Lsn,
    pub(super) to: NodeId,
    pub(super) content: Content,
}

/// What tells two messages apart. A key without content precedes all others of its flush.
type Key = (Lsn, Option<(NodeId, ContentKey)>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ContentKey {
    Ack([u64; 7]),
    Head(Bytes),
}

impl Message {
    fn key(&self) -> Key {
        let content = match &self.content {
            Content::Ack(ack) => ContentKey::Ack([
                ack.group.into(),
                ack.matched.into(),
                ack.term,
                ack.index,
                ack.conflict_term,
                ack.prev_index,
                ack.durable_through,
            ]),
            Content::Frame(_, frame) => ContentKey::Head(frame.head.clone()),
        };
        (self.lsn, Some((self.to, content)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Held {
    /// Oldest first.
    pub(super) list: Vec<Message>,
    /// The keys of the whole list once it is long, and otherwise empty. A follower that lags holds
    /// thousands of acknowledgements, and a scan for each would slow it further.
    keys: BTreeSet<Key>,
}

impl Held {
    /// Adds a message, unless it is a duplicate and more than `limit` are held.
    #[inline]
    pub(super) fn push(&mut self, message: Message, limit: usize) {
        if self.list.len() <= limit {
            if !self.keys.is_empty() {
                self.keys.clear();
            }
        } else if !self.is_new(&message) {
            return;
        }
        self.list.push(message);
    }

    fn is_new(&mut self, message: &Message) -> bool {
        if self.keys.is_empty() {
            self.keys = self.list.iter().map(Message::key).collect();
        }
        self.keys.insert(message.key())
    }

    pub(super) fn clear(&mut self) {
        self.list.clear();
        self.keys.clear();
    }

    /// Removes the messages whose flush is below `durable`.
    pub(super) fn release(&mut self, durable: Lsn) -> impl Iterator<Item = Message> {
        if !self.keys.is_empty() {
            self.keys = self.keys.split_off(&(durable, None));
        }
        self.list.extract_if(.., move |it| it.lsn < durable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deduplication_agrees_with_a_scan() {
        let mut rng = crate::log::test_rng::Rng::new(1);
        let (mut held, mut model, mut durable) = (Held::default(), Vec::<Key>::new(), 0);
        let mut dropped_count = 0;
        for _ in 0..5_000 {
            if rng.chance(20) {
                durable += rng.below(3);
                let count = held.release(Lsn(durable)).count();
                assert_eq!(count, model.extract_if(.., |it| it.0.0 < durable).count());
            }
            if rng.chance(100) {
                held.clear();
                model.clear();
            }
            let number = rng.below(4);
            let content = if rng.chance(2) {
                Content::Ack(AppendEntriesAck { index: number, ..AppendEntriesAck::default() })
            } else {
                let head = vec![number as u8].into();
                Content::Frame(Lane::Control, Box::new(Outgoing { head, payload: <_>::default() }))
            };
            let lsn = Lsn(durable + rng.below(3));
            let message = Message { lsn, to: NodeId(rng.below(2)), content };
            let limit = 20;
            if model.len() > limit && model.contains(&message.key()) {
                dropped_count += 1;
            } else {
                model.push(message.key());
            }
            held.push(message, limit);
            assert!(held.list.iter().map(Message::key).eq(model.iter().cloned()));
        }
        assert!(dropped_count > 100);
    }
}
