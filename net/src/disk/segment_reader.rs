//! Reads segments whose bytes are partly in other files: in a linked journal file, or in packs.

use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::id::GroupId;
use ringwood_core::limits::LOAD_COUNT_MAX;
use ringwood_core::shard::LoadId;

use super::Packs;
use super::link::read_through_link;
use super::split_read::read_around_errors;
use crate::ring::{File, IoError, Waker};
use crate::threading::Worker;

/// A read of one segment.
#[derive(Debug)]
pub(crate) struct SegmentRead {
    pub(crate) load: LoadId,
    pub(crate) segment: (GroupId, u32),
    pub(crate) file: File,
    pub(crate) position: u64,
    pub(crate) size: usize,
}

type Done = (LoadId, Result<Bytes, IoError>);

/// A worker thread, since one such read takes several system calls and a copy.
#[derive(Debug)]
pub(crate) struct SegmentReader(Worker<SegmentRead, Done>);

impl SegmentReader {
    pub(super) fn start(packs: Arc<Packs>, waker: Waker) -> std::io::Result<Self> {
        let work = move |read: SegmentRead| {
            let SegmentRead { position, size, .. } = read;
            let own = || read_through_link(&read.file, position, size, read_around_errors);
            (read.load, packs.read(read.segment, (position, size), own))
        };
        Worker::start("segment reads", LOAD_COUNT_MAX, waker, work).map(Self)
    }

    /// Returns false if too many reads are in flight.
    pub(crate) fn submit(&self, read: SegmentRead) -> bool {
        let has_room = self.0.pending_count() < LOAD_COUNT_MAX;
        if has_room {
            self.0.submit(read);
        }
        has_room
    }

    /// A finished read. An error does not mean that the data is lost.
    pub(crate) fn take(&self) -> Option<Done> {
        self.0.take()
    }
}
