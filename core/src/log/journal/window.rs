//! The journal's newest write batches, in a ring of slabs.
//!
//! ```text
//!   oldest                                              newest
//!   | leaving | leaving |        | ... |        | sealed, open, unused |
//!   ▲ start()           ▲ leaving_end()
//! ```
//!
//! When the newest slab is full, the oldest one takes its place. If slices still pin that slab, it waits aside, and the
//! cache lends a substitute for one round. The window's own slabs are never freed, so the host can register them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::arena::Region;
use crate::id::Lsn;
use crate::limits::SECTOR_SIZE;
use crate::log::cache::{Cache, Slab};

/// This many of a full window's slabs are leaving. That is time enough to copy from them in small steps, and for the
/// replies that refer to them to be sent.
const LEAVING_COUNT: usize = 2;

#[derive(Debug)]
struct Run {
    lsn: Lsn,
    bytes: Bytes,
}

/// A slab in the ring.
#[derive(Debug)]
struct Written {
    slab: Slab,
    is_substitute: bool,
    /// The sealed write batches, oldest first.
    runs: Vec<Run>,
}

#[derive(Debug)]
pub(crate) struct Window {
    slab_size: usize,
    count_max: usize,
    ring: VecDeque<Written>,
    /// The open write batch, and the unused rest of the newest slab.
    open: BytesMut,
    leaving_end: Lsn,
    sealed_size: u64,
    /// The window's own slabs that are outside the ring, with and without slices.
    pinned: Vec<Slab>,
    free: Vec<Slab>,
    /// The usable memory and the allocation of each own slab.
    regions: Vec<Region>,
    allocations: Vec<Region>,
}

impl Window {
    pub(super) fn new(slab_size: usize, count_max: usize) -> Self {
        Self {
            slab_size,
            count_max,
            ring: VecDeque::new(),
            open: BytesMut::new(),
            leaving_end: Lsn(0),
            sealed_size: 0,
            pinned: Vec::new(),
            free: Vec::new(),
            regions: Vec::new(),
            allocations: Vec::new(),
        }
    }

    /// The open write batch.
    pub(super) fn current(&mut self) -> &mut BytesMut {
        &mut self.open
    }

    pub(super) fn written(&self) -> usize {
        self.open.len()
    }

    /// Ensures that the next write batch has `room` bytes. Returns false if a write must finish first or, if there is no
    /// substitute, a slice be dropped.
    pub(super) fn make_room(&mut self, room: usize, durable: Lsn, cache: &mut Cache) -> bool {
        assert!(room <= self.slab_size, "a write batch fits in a slab");
        assert!(self.open.is_empty(), "no write batch is open");
        room <= self.open.capacity() || self.open_slab(durable, cache)
    }

    #[cold]
    fn open_slab(&mut self, durable: Lsn, cache: &mut Cache) -> bool {
        self.open = BytesMut::new();
        loop {
            if self.ring.len() < self.count_max
                && let Some(mut newest) = self.next_slab(cache)
            {
                self.open = newest.slab.take(self.slab_size);
                self.ring.push_back(newest);
                self.mark_leaving();
                self.assert_counts();
                return true;
            }
            let is_durable = |it: &mut Written| it.runs.last().is_none_or(|run| run.lsn < durable);
            let Some(oldest) = self.ring.pop_front_if(is_durable) else {
                return false;
            };
            drop(oldest.runs);
            if oldest.is_substitute {
                cache.take_back(oldest.slab);
            } else {
                self.pinned.push(oldest.slab);
            }
        }
    }

    fn next_slab(&mut self, cache: &mut Cache) -> Option<Written> {
        self.reclaim();
        let own = self.free.pop().or_else(|| self.allocate());
        let is_substitute = own.is_none();
        let slab = own.or_else(|| cache.lend())?;
        Some(Written { slab, is_substitute, runs: Vec::new() })
    }

    fn allocate(&mut self) -> Option<Slab> {
        if self.regions.len() == self.count_max {
            return None;
        }
        let slab = Slab::for_huge_pages(self.slab_size)?;
        self.regions.push(slab.region());
        self.allocations.push(slab.allocation());
        Some(slab)
    }

    /// Notices which pinned slabs have lost their last slice.
    pub(crate) fn reclaim(&mut self) {
        self.free.extend(self.pinned.extract_if(.., Slab::reclaim));
    }

    fn mark_leaving(&mut self) {
        // The newest slab is being filled, so it always stays.
        let staying_count = self.count_max.saturating_sub(LEAVING_COUNT).max(1);
        let mut leaving = self.ring.iter().rev().skip(staying_count);
        if let Some(last) = leaving.find_map(|it| it.runs.last()) {
            self.leaving_end = self.leaving_end.max(Lsn(last.lsn.0 + 1));
        }
    }

    fn assert_counts(&self) {
        let in_ring_count = self.ring.iter().filter(|it| !it.is_substitute).count();
        let own_count = in_ring_count + self.pinned.len() + self.free.len();
        assert_eq!(own_count, self.regions.len(), "the window keeps all its own slabs");
    }

    /// Seals the open write batch, which must be whole sectors.
    pub(super) fn seal(&mut self, lsn: Lsn) -> Bytes {
        let bytes = self.open.split().freeze();
        assert!(bytes.len().is_multiple_of(SECTOR_SIZE), "runs are aligned");
        self.sealed_size += bytes.len() as u64;
        let newest = self.ring.back_mut().expect("a run was open");
        newest.runs.push(Run { lsn, bytes: bytes.clone() });
        bytes
    }

    /// A sealed write batch, if it is in the window.
    pub(crate) fn run(&self, lsn: Lsn) -> Option<&Bytes> {
        let starts_before = |it: &&Written| it.runs.first().is_some_and(|run| run.lsn <= lsn);
        let runs = &self.ring.iter().rfind(starts_before)?.runs;
        if let Some(newest) = runs.last()
            && newest.lsn == lsn
        {
            return Some(&newest.bytes);
        }
        let position = runs.binary_search_by_key(&lsn, |it| it.lsn).ok()?;
        Some(&runs[position].bytes)
    }

    pub(super) fn run_count(&self) -> usize {
        self.ring.iter().map(|it| it.runs.len()).sum()
    }

    /// The window has no sealed write batch below this LSN.
    pub(crate) fn start(&self) -> Lsn {
        let oldest = self.ring.iter().find_map(|it| it.runs.first());
        oldest.map_or(Lsn(u64::MAX), |it| it.lsn)
    }

    /// The write batches below this LSN will leave the window soon, or have left it.
    pub(crate) fn leaving_end(&self) -> Lsn {
        self.leaving_end
    }

    /// The bytes of all write batches so far. Unlike an LSN, this does not jump at the end of a journal file.
    pub(crate) fn sealed_size(&self) -> u64 {
        self.sealed_size
    }

    pub(crate) fn slab_size(&self) -> usize {
        self.slab_size
    }

    pub(crate) fn pinned_size(&self) -> usize {
        self.pinned.len() * self.slab_size
    }

    pub(super) fn regions(&self) -> &[Region] {
        &self.regions
    }

    /// The [allocations](Slab::allocation) of the window's own slabs.
    pub(crate) fn allocations(&self) -> &[Region] {
        &self.allocations
    }

    pub(crate) fn raise_count(&mut self, count_max: usize) {
        self.count_max = self.count_max.max(count_max);
    }
}
