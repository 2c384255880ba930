//! Turns sealed batches into writes and handles their completion.

use super::summary::Summary;
use super::{Journal, Store, WriteId};
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::Lsn;
use crate::log::meta::persist::PersistRecord;

/// Maximum write batches per write, below the kernel's iovec limit.
const STORE_RUN_COUNT_MAX: usize = 64;

impl Journal {
    /// The next write, if one may start. Combines consecutive sealed batches.
    pub fn next_store(&mut self) -> Option<Store> {
        if !self.in_flight.can_start() {
            return None;
        }
        let opened = self.in_flight.opened();
        let (first, run) = self.sealed.pop_front()?;
        let mut end = Lsn(first.0 + run.len() as u64);
        let mut runs = InlineVec::from_iter([run]);
        while opened && runs.len() < STORE_RUN_COUNT_MAX {
            let file = self.ring.file_of(first);
            let next = self.sealed.front();
            if next.is_none_or(|(lsn, _)| *lsn != end || self.ring.file_of(*lsn) != file) {
                break;
            }
            let (_, run) = self.sealed.pop_front().expect("checked above");
            end = Lsn(end.0 + run.len() as u64);
            runs.push(run);
        }
        let write = self.in_flight.start(end);
        let (slot, position) = self.ring.locate(first);
        Some(Store {
            write,
            slot,
            position,
            runs,
            opens_generation: !opened && !bugs::is_on(Bug::NoSyncAfterRecovery),
        })
    }

    /// Limits concurrent writes, from 1 to `JOURNAL_WRITES_MAX`.
    pub fn limit_writes(&mut self, count_max: usize) {
        self.in_flight.limit(count_max);
    }

    /// Completes a write, in any order, and returns [`Journal::durable`].
    pub fn stored(&mut self, write: WriteId) -> Lsn {
        self.in_flight.stored(write);
        let durable = self.in_flight.durable();
        self.reuse.settle(durable);
        while self.checkpoints.front().is_some_and(|(lsn, _, _)| *lsn < durable) {
            let (_, group, index) = self.checkpoints.pop_front().expect("checked above");
            let state = self.groups.get_mut(&group).expect("the group has a checkpoint");
            state.checkpoint_durable = state.checkpoint_durable.max(index);
        }
        durable
    }

    /// End of the durable prefix: a write batch is durable if its lsn is below.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        self.in_flight.durable()
    }

    /// Everything added so far is durable once [`Journal::durable`] exceeds this.
    #[must_use]
    pub fn last_lsn(&self) -> Lsn {
        let open = self.open.as_ref().filter(|run| run.item_count > 0);
        open.map_or(Lsn(self.head.0.saturating_sub(1)), |run| run.lsn)
    }

    /// The current durable-LSN marker.
    #[must_use]
    pub fn persist_record(&self) -> PersistRecord {
        let durable_through = self.durable();
        PersistRecord {
            durable_through,
            generation: self.generation,
            last: if durable_through == self.head { self.last.clone() } else { Summary::default() },
        }
    }

    /// Whether writes are in flight.
    #[must_use]
    pub fn is_writing(&self) -> bool {
        self.in_flight.is_any()
    }

    /// Whether this generation's first flush is durable. Until then recovered data does not count
    /// as durable, so nothing may be acknowledged.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.in_flight.opened()
    }

    /// The journal generation.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation
    }
}
