//! The ids without an unfinished transaction. Some programs leave one behind for each transaction, so
//! each is packed into one allocation.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::{Buf, BufMut};

use super::state::{State, Transaction};
use crate::wire::transaction::Producer;

/// The most memory that an id takes here, without its name and its owner's.
pub(super) const ID_OVERHEAD: usize = 128;
const STATES: [State; 3] = [State::Empty, State::CompleteCommit, State::CompleteAbort];

#[derive(Debug, Default)]
pub(super) struct Finished(BTreeSet<Packed>);

/// The length of the id (u32), the id, and the fields. It compares as its id.
#[derive(Debug)]
struct Packed(Box<[u8]>);

impl Finished {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, id: &str) -> Option<Transaction> {
        self.0.get(id.as_bytes()).map(Packed::unpack)
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Transaction> {
        self.0.take(id.as_bytes()).map(|it| it.unpack())
    }

    pub(super) fn insert(&mut self, id: &str, transaction: &Transaction) {
        self.0.replace(Packed::new(id, transaction));
    }

    /// The ids that follow `id`, or all of them.
    pub(super) fn after(&self, id: Option<&str>) -> impl Iterator<Item = (&str, Transaction)> {
        let start = id.map_or(Bound::Unbounded, |it| Bound::Excluded(it.as_bytes()));
        let all = self.0.range::<[u8], _>((start, Bound::Unbounded));
        all.map(|it| (text(it.split().0), it.unpack()))
    }
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("it was a string")
}

impl Packed {
    fn new(id: &str, it: &Transaction) -> Self {
        let producers = [Some(it.producer), it.next, it.previous, it.committed];
        let flags = [it.is_fenced, it.is_reused, it.owner.is_some()];
        let flags = flags.into_iter().chain([it.started_at.is_some()]);
        let flags = flags.chain(producers.map(|it| it.is_some()));
        let state = STATES.iter().position(|state| *state == it.state);
        let mut out = Vec::with_capacity(ID_OVERHEAD + id.len());
        out.put_u32(id.len() as u32);
        out.put_slice(id.as_bytes());
        out.put_u8(flags.rev().fold(0, |bits, it| bits << 1 | u8::from(it)));
        out.put_u8(state.expect("it is finished") as u8);
        for producer in producers.into_iter().flatten() {
            out.put_i64(producer.id);
            out.put_i16(producer.epoch);
        }
        it.started_at.into_iter().for_each(|at| out.put_i64(at));
        out.put_i64(it.changed_at);
        out.put_i32(it.timeout);
        out.put_u32(it.origin);
        out.put_u64(it.connection);
        out.put_slice(it.owner.as_deref().unwrap_or_default().as_bytes());
        Self(out.as_slice().into())
    }

    /// The id and the fields.
    fn split(&self) -> (&[u8], &[u8]) {
        let mut bytes = &self.0[..];
        let size = bytes.get_u32() as usize;
        bytes.split_at(size)
    }

    fn unpack(&self) -> Transaction {
        let mut bytes = self.split().1;
        let flags = bytes.get_u8();
        let has = |bit: u8| flags >> bit & 1 == 1;
        let state = STATES[usize::from(bytes.get_u8())];
        let [producer, next, previous, committed] = [4, 5, 6, 7].map(|bit| {
            let (id, epoch) = has(bit).then(|| (bytes.get_i64(), bytes.get_i16()))?;
            Some(Producer { id, epoch })
        });
        Transaction {
            producer: producer.expect("it is always there"),
            next,
            state,
            previous,
            committed,
            is_fenced: has(0),
            is_reused: has(1),
            started_at: has(3).then(|| bytes.get_i64()),
            changed_at: bytes.get_i64(),
            timeout: bytes.get_i32(),
            origin: bytes.get_u32(),
            connection: bytes.get_u64(),
            owner: has(2).then(|| text(bytes).into()),
            logs: BTreeSet::new(),
            offsets: BTreeMap::new(),
        }
    }
}

impl Borrow<[u8]> for Packed {
    fn borrow(&self) -> &[u8] {
        self.split().0
    }
}

impl Ord for Packed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.split().0.cmp(other.split().0)
    }
}

impl PartialOrd for Packed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Packed {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_ids_read_back_in_order_and_take_no_more_than_they_are_charged() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut finished, mut expected) = (Finished::default(), BTreeMap::new());
        for _ in 0..3000 {
            let mut name = || String::from_iter((0..random.u8(..4)).map(|_| random.char(..)));
            let (id, owner) = (name(), name());
            let mut producer = || {
                let (id, epoch) = (random.i64(..), random.i16(..));
                random.bool().then_some(Producer { id, epoch })
            };
            let it = Transaction {
                producer: producer().unwrap_or(Producer::NONE),
                next: producer(),
                previous: producer(),
                committed: producer(),
                state: STATES[random.usize(..3)],
                timeout: random.i32(..),
                started_at: random.bool().then(|| random.i64(..)),
                changed_at: random.i64(..),
                logs: BTreeSet::new(),
                offsets: BTreeMap::new(),
                is_fenced: random.bool(),
                is_reused: random.bool(),
                owner: random.bool().then_some(owner),
                origin: random.u32(..),
                connection: random.u64(..),
            };
            // The allocator rounds up and adds a header, and a node of the tree may be half empty.
            assert!(Packed::new(&id, &it).0.len() + 16 + 32 <= it.size(&id));
            finished.insert(&id, &it);
            expected.insert(id, it);
        }
        let all = finished.after(None).map(|(id, it)| (id.to_owned(), it));
        assert_eq!(Vec::from_iter(all), Vec::from_iter(expected));
    }
}
