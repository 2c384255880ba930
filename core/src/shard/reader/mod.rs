//! Reads blocks from the journal's window, its files or segments. Only fetches use the cache, so
//! scrub, repair and peers see the disk.
//!
//! A read that memory can serve returns its result at once. Any other ends with a [`ReadEvent`].

mod copier;
mod fill;
mod found;
mod indexing;
mod load;
mod locate;
mod purpose;
mod read_ahead;
mod read_back;

pub use found::ReadBuffer;
pub(super) use found::{Found, cached, same_run};
pub use indexing::SpanPart;
pub(super) use load::ReadResult;
pub(super) use locate::{Corruption, Job, Want};
pub(super) use purpose::{
    BlockQuery, ChecksumReport, FetchRequest, FragmentStep, HeadLoad, Origin, Purpose, RawPurpose,
    Recipient, ReportedBounds,
};

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::common::{Context, Slot};
use super::replicas::ReplicasState;
use super::{Effect, LoadId, Shape};
use crate::InlineVec;
use crate::id::{Nanos, Offset};
use crate::limits::{LOAD_COUNT_MAX, READER_PATIENCE};
use copier::Copier;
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

/// The disk reads of fetches.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskLoad {
    /// The expected bytes of the replies that wait for them.
    pub(super) size: usize,
    /// Further ones must wait, so that peers and segment writes keep their share.
    pub(super) is_full: bool,
}

#[derive(Debug, Default)]
pub(super) struct ReaderState {
    last_id: u64,
    in_flight: BTreeMap<LoadId, (Slot, Pending)>,
    fills: Fills,
    ahead: ReadAhead,
    pub(super) copier: Copier,
    pub(super) read_back: read_back::ReadBack,
    events: VecDeque<(Slot, ReadEvent)>,
}

impl ReaderState {
    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, ReadEvent)> {
        self.events.pop_front()
    }

    pub(super) fn is_reading(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Whether a read belongs in the cache.
    pub(super) fn is_cached(&self, load: LoadId, replicas: &ReplicasState) -> bool {
        let pending = self.in_flight.get(&load);
        matches!(pending, Some((slot, Pending::Fill(..))) if indexing::keeps_reads(&replicas.groups[*slot]))
    }

    pub(super) fn is_reading_group(&self, slot: Slot) -> bool {
        self.in_flight.values().any(|(of, _)| *of == slot)
            || self.fills.has_any(slot)
            || self.read_back.has_job_of(slot)
    }

    pub(super) fn on_rebuilt(&mut self, slot: Slot) {
        self.fills.damaged.remove(&slot);
    }

    pub(super) fn load(&self, shape: &Shape) -> DiskLoad {
        DiskLoad {
            size: self.fills.waiting_count * shape.segment_read_size,
            is_full: self.in_flight.len().max(self.fills.waiting_count) >= LOAD_COUNT_MAX / 4 * 3,
        }
    }

    /// Whether fetches wait for a disk that completes none of their reads.
    pub(super) fn is_stalled(&self, now: Nanos) -> bool {
        self.fills.waiting_count > 0 && now.since(self.fills.advanced_at) > READER_PATIENCE
    }

    /// Whether queries for blocks must wait too.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.len() >= LOAD_COUNT_MAX
    }

    /// `replica_count` is the number of replicas, on all nodes, of this shard's logs.
    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self, replica_count: usize) {
        // Beyond the clients' limit: one read per replica, scrub, rebuild and read-ahead.
        let internal = replica_count + 2 + read_ahead::FILL_COUNT_MAX;
        assert!(
            self.in_flight.len() <= LOAD_COUNT_MAX + internal
                && self.fills.waiting_count <= LOAD_COUNT_MAX,
            "reads exceed their limit"
        );
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Reader<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) reader: &'a mut ReaderState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Reader<'_> {
    /// Asks the host for the slabs that the cache lacks, and returns those that it can spare.
    pub(super) fn resize_cache(&mut self) {
        self.replicas.journal.window.reclaim();
        let cache = &mut self.replicas.journal.cache;
        while let Some(size) = cache.order_slab(self.cx.now) {
            self.cx.effects.push(Effect::AllocateSlab(size));
        }
        while let Some(slab) = cache.take_surplus(self.cx.now) {
            self.cx.effects.push(Effect::FreeSlab(slab));
        }
    }

    /// A joint read has completed a round of requests, which shows that the disk is not hung.
    pub(super) fn on_joint_round(&mut self, reads: &[Bytes], parts: &[SpanPart]) {
        self.cx.counters.read_disk_requests += reads.len() as u64;
        self.cx.counters.read_disk_bytes += reads.iter().map(|it| it.len() as u64).sum::<u64>();
        self.reader.fills.advanced_at = self.cx.now;
        for part in parts {
            self.on_span_read(part);
        }
    }

    /// Drops all of a log's blocks from the cache and from the window's index.
    pub(super) fn uncache(&mut self, slot: Slot) {
        self.reader.fills.damaged.remove(&slot);
        self.replicas.groups.without_waking(slot).window_index = Default::default();
        let log = self.replicas.groups[slot].id();
        self.replicas.journal.cache.drop_before(log, Offset(u64::MAX));
    }
}
