//! The cache's memory: equal slabs, from which write batches and disk reads are split off.
//!
//! A slab is reused only once all its slices are dropped, so no slice ever changes.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::Cache;
use crate::id::{GroupId, Index, Lsn, Nanos};
use crate::limits::SECTOR_SIZE;
use crate::log::arena::Region;

const HUGE_PAGE_SIZE: usize = 2 << 20;
/// The free slabs that a growing cache has ready. They cover a late worker thread.
const SPARE_COUNT: usize = 8;
/// Further free slabs stay until none has been needed for this long. New pages cost more than a write to them.
const IDLE_TIME: Nanos = Nanos::from_millis(60_000);
/// The held slabs that do not count against the limit.
const HELD_COUNT_MAX: usize = 8;
/// Disk reads may take a quarter of the cache from written blocks, and at least this many slabs.
const READ_COUNT_MIN: usize = 8;

/// Memory that is aligned for direct I/O, and for huge pages if it is large enough.
#[derive(Debug)]
pub struct Slab {
    /// The unused rest.
    rest: BytesMut,
    region: Region,
    /// [`Cache::regions`] lists it, so it is never freed.
    is_permanent: bool,
}

impl Slab {
    /// Allocates `size` bytes, and touches none of them.
    #[must_use]
    pub fn new(size: usize) -> Self {
        let mut slab = Self {
            rest: BytesMut::with_capacity(size + alignment(size)),
            region: Region { address: 0, size },
            is_permanent: false,
        };
        slab.align();
        slab
    }

    /// Where it is.
    #[must_use]
    pub fn region(&self) -> Region {
        self.region
    }

    /// Writes to each page, so that the kernel allocates it. Unlike `madvise`, that blocks no other thread's mappings.
    pub fn populate(&mut self) {
        let pages = self.rest.spare_capacity_mut().chunks_mut(SECTOR_SIZE);
        pages.for_each(|page| _ = std::hint::black_box(page[0].write(0)));
    }

    fn align(&mut self) {
        let size = self.region.size;
        let skip = self.rest.as_ptr().addr().wrapping_neg() % alignment(size);
        self.rest = self.rest.split_off(skip);
        drop(self.rest.split_off(size));
        self.region.address = self.rest.as_ptr().addr();
    }

    /// Makes it unused, unless a slice of it exists.
    fn reclaim(&mut self) -> bool {
        let size = self.region.size;
        let is_free = self.rest.try_reclaim(size + alignment(size));
        is_free.then(|| self.align()).is_some()
    }
}

fn alignment(size: usize) -> usize {
    [SECTOR_SIZE, HUGE_PAGE_SIZE][usize::from(size.is_multiple_of(HUGE_PAGE_SIZE))]
}

/// A slab that may have blocks in the index.
#[derive(Debug)]
pub(super) struct Used {
    slab: Slab,
    pub(super) is_read: bool,
    /// Its write batches, while it is in the window.
    runs: Vec<(Lsn, Bytes)>,
    /// The log and the first block of each of its entries in the index, and the memory that those take.
    pub(super) keys: Vec<(GroupId, Index)>,
    pub(super) index_size: usize,
}

impl Used {
    fn new(slab: Slab, is_read: bool) -> Self {
        Self { slab, is_read, runs: Vec::new(), keys: Vec::new(), index_size: 0 }
    }

    pub(super) fn address(&self) -> usize {
        self.slab.region.address
    }
}

/// Each slab is in one of these lists. They start with the oldest.
#[derive(Debug, Default)]
pub(super) struct Slabs {
    size: usize,
    /// The newest written slabs. `open` is the rest of the last one.
    window: VecDeque<Used>,
    window_count: usize,
    open: BytesMut,
    kept: VecDeque<Used>,
    /// Evicted, but slices of them exist.
    held: Vec<Slab>,
    free: Vec<Slab>,
    /// The slabs that the host is allocating.
    ordered_count: usize,
    /// Slabs beyond the window are needed, or soon will be.
    is_growing: bool,
    /// The bytes beyond the window. Without a limit, held slabs are not replaced, and so stop the journal.
    limit: Option<usize>,
    pub(super) index_size: usize,
    regions: Vec<Region>,
    evicted_size: usize,
    /// When the host first saw that no further slab was put to use.
    idle_since: Option<Nanos>,
}

impl Slabs {
    pub(super) fn new(size: usize, window_count: usize) -> Self {
        Self { size, window_count, ..Self::default() }
    }

    /// The slab that has these bytes.
    pub(super) fn find(&mut self, bytes: &[u8]) -> Option<&mut Used> {
        let (size, address) = (self.size, bytes.as_ptr().addr());
        let mut all = self.kept.iter_mut().chain(&mut self.window);
        all.rfind(|it| address.wrapping_sub(it.address()) < size)
    }

    /// The slabs beyond the window that may be kept or free.
    fn count_max(&self) -> usize {
        let count = self.limit.unwrap_or(0) / self.size;
        // However large the index is, reading ahead needs two slabs.
        let count = count.saturating_sub(self.index_size / self.size).max(count.min(2));
        count.saturating_sub(self.held.len().saturating_sub(HELD_COUNT_MAX))
    }

    /// A full cache evicts up to two slabs early, which leaves time to replace one that is held.
    fn kept_count_max(&self) -> usize {
        self.count_max() - (self.count_max() / 16).min(2)
    }

    fn read_share(&self) -> usize {
        (self.count_max() / 4).max(READ_COUNT_MIN)
    }

    fn read_count(&self) -> usize {
        self.kept.iter().filter(|it| it.is_read).count()
    }

    /// How many more slabs may be allocated. It is negative if there are too many.
    fn room(&self) -> isize {
        let count = self.window.len() + self.kept.len() + self.free.len() + self.ordered_count;
        (self.window_count + self.count_max()).cast_signed() - count.cast_signed()
    }
}

/// The journal's part.
impl Cache {
    /// The open write batch.
    pub(crate) fn current(&mut self) -> &mut BytesMut {
        &mut self.slabs.open
    }

    pub(crate) fn written(&self) -> usize {
        self.slabs.open.len()
    }

    /// Ensures that the next write batch has `room` bytes. Returns false if a write must finish first, or, without
    /// a limit, a slice be dropped.
    pub(crate) fn make_room(&mut self, room: usize, durable: Lsn) -> bool {
        assert!(room <= self.slabs.size && self.slabs.open.is_empty());
        while self.slabs.open.capacity() < room {
            let slabs = &mut self.slabs;
            slabs.open = BytesMut::new();
            if slabs.window.len() < slabs.window_count
                && let Some(mut slab) = self.take_slab()
            {
                self.slabs.open = slab.rest.split_off(0);
                self.slabs.window.push_back(Used::new(slab, false));
                self.slabs.idle_since = None;
                self.slabs.is_growing |= 2 * self.slabs.window.len() > self.slabs.window_count;
                continue;
            }
            let is_durable = |it: &mut Used| it.runs.last().is_none_or(|run| run.0 < durable);
            let Some(mut oldest) = self.slabs.window.pop_front_if(is_durable) else {
                return false;
            };
            oldest.runs = Vec::new();
            self.slabs.kept.push_back(oldest);
            self.free_empty_slabs();
            self.shrink(0);
        }
        true
    }

    /// A slab for the window. It is a new one only at the start, or in place of one that is held.
    fn take_slab(&mut self) -> Option<Slab> {
        let slabs = &mut self.slabs;
        if slabs.regions.len() < slabs.window_count && slabs.room() > 0 && slabs.held.is_empty() {
            let mut slab = Slab::new(slabs.size);
            slab.is_permanent = true;
            slabs.regions.push(slab.region);
            return Some(slab);
        }
        self.shrink(0);
        if self.slabs.free.is_empty() && self.slabs.held.is_empty() && !self.slabs.kept.is_empty() {
            self.evict(true);
        }
        let slabs = &mut self.slabs;
        slabs.free.pop().or_else(|| slabs.limit.map(|_| Slab::new(slabs.size)))
    }

    /// Seals the open write batch, which must be whole sectors.
    pub(crate) fn seal(&mut self, lsn: Lsn) -> Bytes {
        let run = self.slabs.open.split().freeze();
        assert!(run.len().is_multiple_of(SECTOR_SIZE), "runs are aligned");
        let newest = self.slabs.window.back_mut().expect("a run was open");
        newest.runs.push((lsn, run.clone()));
        run
    }

    /// A sealed write batch, if it is in the window.
    pub(crate) fn run(&self, lsn: Lsn) -> Option<&Bytes> {
        let mut all = self.slabs.window.iter().map(|it| &it.runs);
        let runs = all.rfind(|runs| runs.first().is_some_and(|it| it.0 <= lsn))?;
        let newest = runs.last().filter(|it| it.0 == lsn);
        let search = || runs.get(runs.binary_search_by_key(&lsn, |it| it.0).ok()?);
        newest.or_else(search).map(|it| &it.1)
    }

    pub(crate) fn run_count(&self) -> usize {
        self.slabs.window.iter().map(|it| it.runs.len()).sum()
    }

    /// The first slabs, which stay allocated so that the host can register them.
    pub(crate) fn regions(&self) -> &[Region] {
        &self.slabs.regions
    }

    pub(crate) fn raise_window(&mut self, count: usize) {
        self.slabs.window_count = self.slabs.window_count.max(count);
    }
}

/// Disk reads, and the cache's size.
impl Cache {
    /// Aligned room for a disk read of `size` bytes; `None` if the cache is too small.
    pub(crate) fn read_memory(&mut self, size: usize) -> Option<BytesMut> {
        let size = size.next_multiple_of(SECTOR_SIZE);
        let newest = self.slabs.kept.iter_mut().rfind(|it| it.is_read);
        if let Some(Used { slab, .. }) = newest.filter(|it| it.slab.rest.capacity() >= size) {
            let rest = slab.rest.split_off(size);
            return Some(std::mem::replace(&mut slab.rest, rest));
        }
        (size <= self.slabs.size && self.slabs.kept_count_max() > 0).then_some(())?;
        self.slabs.is_growing = true;
        self.shrink(1);
        // While the cache grows, the last free slabs are the journal's.
        let is_short = self.slabs.free.len() <= self.slabs.ordered_count.min(SPARE_COUNT / 2);
        if is_short && self.slabs.read_count() >= 2 * READ_COUNT_MIN {
            self.evict(true);
        }
        let slab = self.slabs.free.pop().unwrap_or_else(|| Slab::new(self.slabs.size));
        self.slabs.kept.push_back(Used::new(slab, true));
        self.unread_size_max = self.unread_size_max.saturating_add(self.slabs.size / 16);
        self.slabs.idle_since = None;
        self.read_memory(size)
    }

    /// The bytes that disk reads can take without evicting each other.
    pub(crate) fn read_capacity(&self) -> usize {
        let slabs = &self.slabs;
        let written_count = slabs.kept.len() - slabs.read_count();
        let unused_count = slabs.kept_count_max().saturating_sub(written_count);
        unused_count.max(slabs.read_share().min(slabs.count_max())) * slabs.size
    }

    /// Evicts until the limit leaves room for `read_count` further slabs of disk reads.
    fn shrink(&mut self, read_count: usize) {
        let slabs = &mut self.slabs;
        slabs.free.extend(slabs.held.extract_if(.., Slab::reclaim));
        while !self.slabs.kept.is_empty()
            && self.slabs.kept.len() + read_count > self.slabs.kept_count_max()
        {
            self.evict(self.slabs.read_count() + read_count > self.slabs.read_share());
        }
    }

    /// Evicts the oldest slab, or the oldest one of disk reads if that is preferred.
    fn evict(&mut self, prefers_read: bool) {
        let kept = &mut self.slabs.kept;
        let at = kept.iter().position(|it| it.is_read || !prefers_read);
        let mut used = kept.remove(at.unwrap_or(0)).expect("a slab is kept");
        self.remove_entries(&used);
        let slabs = &mut self.slabs;
        slabs.evicted_size += slabs.size;
        slabs.index_size -= used.index_size;
        match used.slab.reclaim() {
            true => slabs.free.push(used.slab),
            false => slabs.held.push(used.slab),
        }
    }

    /// Frees the kept slabs that have no blocks.
    pub(super) fn free_empty_slabs(&mut self) {
        let slabs = &mut self.slabs;
        for at in (0..slabs.kept.len()).rev() {
            if slabs.kept[at].slab.reclaim()
                && let Some(used) = slabs.kept.remove(at)
            {
                slabs.index_size -= used.index_size;
                slabs.free.push(used.slab);
            }
        }
    }

    pub(crate) fn set_limit(&mut self, size: usize) {
        self.slabs.limit = Some(size);
        self.free_empty_slabs();
        self.shrink(0);
    }

    /// The bytes beyond the window that are in use, free and held, the limit, and the bytes evicted so far.
    pub(crate) fn usage(&self) -> [u64; 5] {
        let (slabs, size) = (&self.slabs, self.slabs.size);
        let [used, free, held] =
            [slabs.kept.len() + slabs.index_size / size, slabs.free.len(), slabs.held.len()];
        [used * size, free * size, held * size, slabs.limit.unwrap_or(0), slabs.evicted_size]
            .map(|it| it as u64)
    }

    /// Whether readers may get slices. Otherwise they hold too many slabs, and must get copies.
    pub(crate) fn may_lend(&self) -> bool {
        self.slabs.held.len() <= HELD_COUNT_MAX
    }

    /// The size of a slab that the host should allocate, and pass to `add_slab`.
    pub(crate) fn order_slab(&mut self) -> Option<usize> {
        self.shrink(0);
        let slabs = &mut self.slabs;
        let is_needed = slabs.is_growing && slabs.free.len() + slabs.ordered_count < SPARE_COUNT;
        (is_needed && slabs.room() > 0).then(|| {
            slabs.ordered_count += 1;
            slabs.size
        })
    }

    pub(crate) fn add_slab(&mut self, slab: Slab) {
        self.slabs.ordered_count -= 1;
        self.slabs.free.push(slab);
    }

    /// A free slab that the host should return to the kernel.
    pub(crate) fn take_surplus(&mut self, now: Nanos) -> Option<Slab> {
        let slabs = &mut self.slabs;
        let is_idle = now.since(*slabs.idle_since.get_or_insert(now)) >= IDLE_TIME;
        (slabs.room() < 0 || is_idle && slabs.free.len() > SPARE_COUNT).then_some(())?;
        let at = slabs.free.iter().position(|it| !it.is_permanent)?;
        Some(slabs.free.swap_remove(at))
    }
}
