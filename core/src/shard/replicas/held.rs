//! Messages that wait until a flush is durable.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::id::{Lsn, NodeId};
use crate::shard::Effect;

/// A message's flush, and its recipient and head.
type Key = (Lsn, Option<(NodeId, Bytes)>);

#[derive(Debug, Default)]
pub(super) struct Held {
    /// Oldest first.
    pub(super) list: Vec<(Lsn, Effect)>,
    /// The keys of the whole list once it is long, and otherwise empty. A follower that lags holds
    /// thousands of acknowledgements, and a scan for each would slow it further.
    keys: BTreeSet<Key>,
}

fn key((lsn, effect): &(Lsn, Effect)) -> Key {
    match effect {
        Effect::Send { to, frame, .. } => (*lsn, Some((*to, frame.head.clone()))),
        _ => (*lsn, None),
    }
}

impl Held {
    /// Adds a message, unless it is a duplicate and more than `limit` are held.
    pub(super) fn push(&mut self, lsn: Lsn, effect: Effect, limit: usize) {
        let entry = (lsn, effect);
        if self.list.len() <= limit {
            if !self.keys.is_empty() {
                self.keys.clear();
            }
        } else {
            if self.keys.is_empty() {
                self.keys = self.list.iter().map(key).collect();
            }
            if !self.keys.insert(key(&entry)) {
                return;
            }
        }
        self.list.push(entry);
    }

    pub(super) fn discard(&mut self, selects: impl Fn(&Effect) -> bool) {
        self.list.retain(|(_, effect)| !selects(effect));
        self.keys.clear();
    }

    /// Removes the messages whose flush is below `durable`.
    pub(super) fn release(&mut self, durable: Lsn) -> impl Iterator<Item = Effect> {
        if !self.keys.is_empty() {
            self.keys = self.keys.split_off(&(durable, None));
        }
        let ready = self.list.extract_if(.., move |(lsn, _)| *lsn < durable);
        ready.map(|(_, effect)| effect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Lane;
    use crate::shard::Outgoing;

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
                held.discard(|it| matches!(it, Effect::Send { to: NodeId(0), .. }));
                model.retain(|it| !matches!(it.1, Some((NodeId(0), _))));
            }
            let effect = Effect::Send {
                to: NodeId(rng.below(2)),
                lane: Lane::Control,
                frame: Outgoing {
                    head: vec![rng.below(8) as u8].into(),
                    payload: Default::default(),
                },
            };
            let (entry, limit) = ((Lsn(durable + rng.below(3)), effect), 20);
            match model.len() > limit && model.contains(&key(&entry)) {
                true => dropped_count += 1,
                false => model.push(key(&entry)),
            }
            held.push(entry.0, entry.1, limit);
            assert!(held.list.iter().map(key).eq(model.iter().cloned()));
        }
        assert!(dropped_count > 100);
    }
}
