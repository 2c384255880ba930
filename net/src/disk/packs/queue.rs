//! Collects small segment writes for the next pack, and hands them to a worker thread.

use std::sync::Arc;

use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::PACK_LOG_COUNT_MIN;
use ringwood_core::shard::SegmentWriteId;

use super::format::{PACKED_SIZE_MAX, Segment};
use super::{PackWrite, Packs};
use crate::disk::{Directory, DiskError};
use crate::ring::Waker;
use crate::threading::Worker;

/// A pack is written once it has this many writes, or its first has waited this long. No
/// acknowledgement waits for it.
const WRITE_COUNT_MIN: usize = 128;
const WAIT_MAX: Nanos = Nanos::from_millis(50);

/// The writes of one batch, and its result.
type Stored = (Vec<SegmentWriteId>, Result<(), DiskError>);

#[derive(Debug)]
pub(crate) struct PackQueue {
    pub(crate) packs: Arc<Packs>,
    worker: Worker<Vec<PackWrite>, Stored>,
    next: Vec<PackWrite>,
    /// When the next batch starts at the latest. An empty one only deletes packs.
    due: Option<Nanos>,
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
        Ok(Self {
            packs,
            worker: Worker::start("packs", 1, waker, work)?,
            next: Vec::new(),
            due: None,
        })
    }

    /// Whether a write belongs in this queue, on a shard with that many logs.
    pub(crate) fn wants(&self, segment: Segment, at: u64, size: usize, log_count: usize) -> bool {
        at > 0 && size < PACKED_SIZE_MAX && log_count >= PACK_LOG_COUNT_MIN
            || self.packs.holds(segment)
    }

    pub(crate) fn push(&mut self, now: Nanos, write: PackWrite) {
        self.due.get_or_insert(now.after(WAIT_MAX));
        self.next.push(write);
    }

    /// Drops the packed writes of a group's segments below a number.
    pub(in crate::disk) fn forget(&mut self, group: GroupId, below: u32) {
        if self.packs.forget(group, below) {
            self.due = Some(Nanos(0));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Nanos> {
        self.due.filter(|_| self.worker.pending_count() == 0)
    }

    /// Starts the next batch if it is due.
    pub(crate) fn advance(&mut self, now: Nanos) {
        let is_due = |due| due <= now || self.next.len() >= WRITE_COUNT_MIN;
        if self.deadline().is_some_and(is_due) {
            self.due = None;
            self.worker.submit(std::mem::take(&mut self.next));
        }
    }

    pub(crate) fn take_stored(&self) -> Option<Stored> {
        self.worker.take()
    }
}
