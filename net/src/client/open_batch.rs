//! A batch of records from its first record to its outcome, and the reuse of its memory.

use std::collections::VecDeque;
use std::sync::Arc;

use ringwood_core::client::{Options, Records, RecordsBuilder};
use ringwood_core::id::Nanos;

use super::pending::SharedOutcome;

/// The memory that a client keeps for reuse. Spares in use count too, because they may be nearly empty.
const SPARES_SIZE_MAX: usize = 4 << 20;

/// A larger buffer holds so many bytes that its allocation does not matter.
const BUFFER_SIZE_MAX: usize = 32 << 10;

/// Records that are sent together and share one outcome.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    pub(super) builder: RecordsBuilder,
    /// In place of the builder's records.
    pub(super) large: Option<Records>,
    pub(super) options: Options,
    pub(super) count: u64,
    /// Its place among its log's batches, from 1.
    pub(super) number: u64,
    /// Its share of the queue limit, in bytes.
    pub(super) cost: usize,
    /// When its first and its last record were queued.
    pub(super) since: Nanos,
    pub(super) until: Nanos,
    pub(super) shared_outcome: Arc<SharedOutcome>,
    /// Its share of `SPARES_SIZE_MAX`.
    spare_size: usize,
}

impl OpenBatch {
    pub(super) fn take_records(&mut self) -> Records {
        match self.large.take() {
            Some(records) => records,
            None if self.count > 0 => self.builder.take(),
            None => Records::NONE,
        }
    }
}

/// Batches that have had their outcome. The oldest is the least likely to be still awaited.
#[derive(Debug, Default)]
pub(super) struct Spares {
    list: VecDeque<Box<OpenBatch>>,
    size: usize,
}

impl Spares {
    /// An empty batch.
    pub(super) fn take(&mut self) -> Box<OpenBatch> {
        let mut batch = self.list.pop_front().unwrap_or_default();
        match Arc::get_mut(&mut batch.shared_outcome) {
            Some(unshared) => unshared.reset(),
            None => batch.shared_outcome = Arc::default(),
        }
        (batch.count, batch.cost) = (0, 0);
        batch
    }

    pub(super) fn put(&mut self, mut batch: Box<OpenBatch>) {
        self.size -= batch.spare_size;
        let buffer_size = batch.builder.reclaim();
        batch.spare_size = size_of::<(OpenBatch, SharedOutcome)>() + buffer_size;
        if buffer_size <= BUFFER_SIZE_MAX && self.size + batch.spare_size <= SPARES_SIZE_MAX {
            self.size += batch.spare_size;
            self.list.push_back(batch);
        }
    }
}
