//! The pending requests of one log, indexed so that an event costs the same however many there are.

use std::collections::{BTreeMap, BTreeSet};

use super::requests::Request;
use crate::id::Nanos;

/// A request's token, and a number that tells equal tokens apart.
pub(super) type Key = (u64, u64);

const KEY_MAX: Key = (u64::MAX, u64::MAX);

/// The requests in one state, in the order of a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum List {
    /// All, by when they time out or their attempt is overdue.
    Expiring,
    /// Sent to the leader, by when the reply is due.
    Due,
    /// Unsent, by when they may be sent.
    ForLeader,
    ForAny,
    /// Their blocks were reported as lost, by when the replicas are asked again.
    Lost,
    /// A node without a usable replica has refused them.
    Redirected,
}

/// A request changes only while it is taken out, so the index always agrees with [`Request::lists`].
#[derive(Debug, Default)]
pub(super) struct Pending {
    all: BTreeMap<Key, Box<Request>>,
    index: BTreeSet<(List, Nanos, Key)>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn put(&mut self, request: Box<Request>) {
        let key = request.key;
        self.index.extend(request.lists().map(|(list, at)| (list, at, key)));
        self.all.insert(key, request);
    }

    pub(super) fn take(&mut self, key: Key) -> Box<Request> {
        let request = self.all.remove(&key).expect("a pending request");
        for (list, at) in request.lists() {
            self.index.remove(&(list, at, key));
        }
        request
    }

    /// Takes the latest request with this token that `selects` accepts.
    pub(super) fn take_token(
        &mut self,
        token: u64,
        selects: impl Fn(&Request) -> bool,
    ) -> Option<Box<Request>> {
        let mut same = self.all.range((token, 0)..=(token, u64::MAX));
        let key = *same.rfind(|it| selects(it.1))?.0;
        Some(self.take(key))
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Box<Request>> + use<> {
        std::mem::take(self).all.into_values()
    }

    /// The first entry of a list whose time is at least `from`.
    pub(super) fn first(&self, list: List, from: Nanos) -> Option<(Nanos, Key)> {
        let first = self.index.range((list, from, (0, 0))..).next()?;
        (first.0 == list).then_some((first.1, first.2))
    }

    pub(super) fn has(&self, list: List) -> bool {
        self.first(list, Nanos(0)).is_some()
    }

    /// The requests of a list whose time has come.
    pub(super) fn until(&self, list: List, now: Nanos) -> Vec<Key> {
        let entries = self.index.range((list, Nanos(0), (0, 0))..=(list, now, KEY_MAX));
        entries.map(|it| it.2).collect()
    }
}
