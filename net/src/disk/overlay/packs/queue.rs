//! Hands each batch of packed writes to a worker thread.

use std::sync::Arc;

use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::pack::{Queue, Segment};
use ringwood_core::shard::SegmentWriteId;

use super::{PackWrite, Packs, lock};
use crate::disk::{Directory, DiskError};
use crate::ring::Waker;
use crate::threading::Worker;

/// The writes of one batch, and its result.
type Stored = (Vec<SegmentWriteId>, Result<(), DiskError>);

#[derive(Debug)]
pub(crate) struct PackQueue {
    pub(crate) packs: Arc<Packs>,
    worker: Worker<Vec<PackWrite>, Stored>,
    next: Queue,
}

impl PackQueue {
    pub(in crate::disk) fn start(
        directory: Arc<Directory>,
        packs: Arc<Packs>,
        waker: Waker,
    ) -> std::io::Result<Self> {
        let shared = Arc::clone(&packs);
        let work = move |writes: Vec<PackWrite>| {
            let result = shared.store(&directory, &writes);
            (writes.iter().map(|it| it.write).collect(), result)
        };
        Ok(Self { packs, worker: Worker::start("packs", 1, waker, work)?, next: Queue::default() })
    }

    /// Whether a write belongs in this queue, on a shard with that many logs.
    pub(crate) fn wants(&self, segment: Segment, at: u64, size: usize, log_count: usize) -> bool {
        lock(&self.packs.index).pieces.wants(segment, at, size, log_count)
    }

    /// Whether a pack has bytes of a segment at this position or later.
    pub(crate) fn has_from(&self, segment: Segment, position: u64) -> bool {
        let index = lock(&self.packs.index);
        index.pieces.locate(segment, position).is_some()
    }

    pub(crate) fn push(&mut self, now: Nanos, write: PackWrite) {
        self.next.push(now, write);
    }

    /// Drops the packed writes of a group's segments below a number.
    pub(in crate::disk) fn forget(&mut self, group: GroupId, below: u32) {
        if self.packs.forget(group, below) {
            self.next.expedite();
        }
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.next.deadline().filter(|_| self.worker.pending_count() == 0)
    }

    /// Starts the next batch if it is due.
    pub(crate) fn advance(&mut self, now: Nanos) {
        if self.deadline().is_some()
            && let Some(writes) = self.next.take(now)
        {
            self.worker.submit(writes);
        }
    }

    pub(crate) fn take_stored(&self) -> Option<Stored> {
        self.worker.take()
    }
}
