//! Reads blocks from the write cache, the journal or segments. Only fetches use the read cache, so scrub,
//! repair and peers see the disk.
//!
//! A read that memory can serve returns its result at once. Any other ends with a [`ReadEvent`].

mod cache;
mod fill;
mod found;
mod load;
mod locate;
mod piece;
mod purpose;
mod read_ahead;
mod read_back;

pub use found::ReadBuffer;
pub(super) use found::{Found, cached, same_run};
pub(super) use load::ReadResult;
pub(super) use locate::{Corruption, Job, Want};
pub(super) use purpose::{
    BlockQuery, ChecksumReport, FetchRequest, FragmentStep, HeadLoad, Origin, Purpose, RawPurpose,
    Recipient,
};

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::LoadId;
use super::common::{Context, ReadCacheUsage, Slot};
use super::replicas::ReplicasState;
use crate::InlineVec;
use crate::id::{Nanos, Offset};
use crate::limits::LOAD_COUNT_MAX;
use cache::Cache;
use fill::Fills;
use load::Pending;
use read_ahead::ReadAhead;

#[derive(Debug)]
pub(super) enum ReadEvent {
    /// A read met a corrupt block. Its result is reported as well.
    Corrupt(Corruption),
    Blocks(Purpose, ReadResult),
    Bytes(RawPurpose, Bytes),
    /// The blocks for a fetch; `None` if they are trimmed or corrupt.
    Fetched(FetchRequest, Option<InlineVec<Bytes>>),
}

#[derive(Debug, Default)]
pub(super) struct ReaderState {
    last_id: u64,
    in_flight: BTreeMap<LoadId, (Slot, Pending)>,
    cache: Cache,
    fills: Fills,
    ahead: ReadAhead,
    pub(super) read_back: read_back::ReadBack,
    events: VecDeque<(Slot, ReadEvent)>,
}

impl ReaderState {
    pub(super) fn new(cache_size: usize) -> Self {
        let mut reader = Self::default();
        reader.set_cache_limit(cache_size);
        reader.cache.scan_size = 4 * cache_size;
        reader
    }

    pub(super) fn set_cache_limit(&mut self, size: usize) {
        self.cache.set_limit(size);
    }

    pub(super) fn cache_usage(&self) -> ReadCacheUsage {
        ReadCacheUsage {
            bytes: self.cache.size() as u64,
            limit_bytes: self.cache.target() as u64,
            evicted_bytes: self.cache.evicted_size(),
        }
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, ReadEvent)> {
        self.events.pop_front()
    }

    pub(super) fn is_reading(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn is_reading_group(&self, slot: Slot) -> bool {
        self.in_flight.values().any(|(of, _)| *of == slot)
            || self.fills.has_any(slot)
            || self.read_back.has_job_of(slot)
    }

    /// Drops all of a log's blocks from the read cache.
    pub(super) fn uncache(&mut self, slot: Slot) {
        self.fills.damaged.remove(&slot);
        self.uncache_before(slot, Offset(u64::MAX));
    }

    pub(super) fn uncache_before(&mut self, slot: Slot, start: Offset) {
        self.cache.drop_through(slot, start);
    }

    /// Whether client reads must wait, so that peers and segment writes keep their share.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.len().max(self.fills.waiting_count) >= LOAD_COUNT_MAX
    }

    /// `replica_count` is the number of replicas, on all nodes, of this shard's logs.
    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self, replicas: &ReplicasState, replica_count: usize) {
        // Beyond the clients' limit: one read per replica, scrub, rebuild and read-ahead.
        let internal = replica_count + 2 + read_ahead::FILL_COUNT_MAX;
        assert!(
            self.in_flight.len() <= LOAD_COUNT_MAX + internal
                && self.fills.waiting_count <= LOAD_COUNT_MAX,
            "reads exceed their limit"
        );
        self.cache.assert_invariants(|slot, piece| {
            let group = &replicas.groups[slot];
            piece.last <= group.raft().commit() && piece.end > group.trims().start()
        });
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Reader<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) reader: &'a mut ReaderState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Reader<'_> {
    pub(super) fn end_turn(&mut self) {
        self.advance_read_ahead();
        if self.reader.cache.is_releasing() {
            self.reader.cache.release();
        }
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        match self.reader.cache.is_releasing() {
            true => Some(self.cx.now),
            false => self.read_ahead_deadline(),
        }
    }
}
