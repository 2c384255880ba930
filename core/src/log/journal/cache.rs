//! A cache of recently sealed batches, for replication and reads. The oldest are evicted when their
//! arena is needed.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::id::Lsn;

/// Sealed batches in the order of their lsns.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    runs: VecDeque<(Lsn, Bytes)>,
}

impl Cache {
    pub(crate) fn push(&mut self, lsn: Lsn, run: Bytes) {
        assert!(
            self.runs.back().is_none_or(|(last, _)| *last < lsn),
            "runs are cached in LSN order"
        );
        self.runs.push_back((lsn, run));
    }

    pub(crate) fn run(&self, lsn: Lsn) -> Option<&Bytes> {
        if let Some((_, newest)) = self.runs.back().filter(|it| it.0 == lsn) {
            return Some(newest);
        }
        let at = self.runs.binary_search_by_key(&lsn, |(lsn, _)| *lsn).ok()?;
        Some(&self.runs[at].1)
    }

    /// Evicts the oldest write batch if it is durable, and therefore readable from disk.
    pub(crate) fn evict(&mut self, durable: Lsn) -> bool {
        let evictable = self.runs.front().is_some_and(|(lsn, _)| *lsn < durable);
        if evictable {
            self.runs.pop_front();
        }
        evictable
    }

    pub(crate) fn len(&self) -> usize {
        self.runs.len()
    }
}
