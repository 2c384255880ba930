//! The cache's memory: equal slabs, up to a limit that the host changes at any time.
//!
//! ```text
//!             order_slab            add_slab            take_surplus
//!   (host) ─────────────▶ ordered ───────────▶ free ────────────────▶ (host)
//!                                             │ ▲ ▲ │
//!                     ┌─────── allocate ──────┘ │ │ └────── lend ───────┐
//!                     ▼                         │ │                     ▼
//!                  cached ─── evicted ──────────┘ ├──── take_back ──── lent
//!                     │                           │                     │
//!                     │                  its last slice is dropped      │
//!                     │                           │                     │
//!                     └─ evicted, with slices ─▶ pinned ◀─ with slices ─┘
//! ```
//!
//! | state | holders of its slices |
//! | --- | --- |
//! | free | none |
//! | cached | the index, replies, and disk reads in flight |
//! | lent | the journal's window, in place of one of its own slabs that is pinned |
//! | pinned | replies, and disk reads in flight |
//!
//! If no slab is free, `allocate` and `lend` make one themselves. Each of its pages then costs the shard's thread a fault on
//! first use. That suits a slow load, so the host allocates slabs ahead only for a fast one.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use bytes::BytesMut;

use super::index::BlockIndex;
use super::slab::Slab;
use crate::id::Nanos;

/// The most slabs that a growing pool has ready. They cover a late worker thread.
const READY_COUNT_MAX: usize = 4;
/// A load is fast if it puts more than one slab to use in this time.
const DEMAND_INTERVAL: Nanos = Nanos::from_millis(1_000);
/// Free slabs stay until none has been needed for this long. New pages cost more than a write to them.
const IDLE_TIME: Nanos = Nanos::from_millis(60_000);
/// This many pinned slabs are replaced beyond the limit. With more, a search for a slab without slices could empty the
/// cache, so a copy from the window tries one eviction, and a disk read none.
const PINNED_COUNT_MAX: usize = 8;
/// Disk reads may take a quarter of the pool from written blocks, and at least this many slabs.
const READ_COUNT_MIN: usize = 8;
/// Reading ahead needs this many slabs, however large the index is.
const COUNT_MIN: usize = 2;

/// Where a cached slab's blocks come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Window,
    Disk,
}

#[derive(Debug)]
struct Cached {
    slab: Slab,
    origin: Origin,
}

/// The pool's memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// The filled part of cached slabs, the lent slabs and the index.
    pub(crate) used: usize,
    /// The free slabs, and the rest of those that are being filled.
    pub(crate) free: usize,
    pub(crate) pinned: usize,
    pub(crate) limit: usize,
    /// The total of all evictions.
    pub(crate) evicted: usize,
}

#[derive(Debug)]
pub(super) struct Pool {
    slab_size: usize,
    /// A journal without a shard sets no limit. Its pool stays empty, and lends nothing.
    limit: Option<usize>,

    ordered_count: usize,
    free: Vec<Slab>,
    /// The oldest slab is first. The newest one of each origin is being filled.
    cached: VecDeque<Cached>,
    lent_count: usize,
    pinned: Vec<Slab>,
    /// The slabs that have entered the pool, less those that have left it.
    slab_count: usize,

    /// The slabs that were put to use lately. The count falls by one in each `DEMAND_INTERVAL`, last at `demand_fell_at`.
    demand: usize,
    demand_fell_at: Nanos,
    /// The allocator has refused a slab since the limit was last set.
    is_refused: bool,
    /// When the host first saw that no further slab was put to use.
    idle_since: Option<Nanos>,
    evicted_count: usize,
    refused_count: u64,
}

impl Pool {
    pub(super) fn new(slab_size: usize) -> Self {
        Self {
            slab_size,
            limit: None,
            ordered_count: 0,
            free: Vec::new(),
            cached: VecDeque::new(),
            lent_count: 0,
            pinned: Vec::new(),
            slab_count: 0,
            demand: 0,
            demand_fell_at: Nanos(0),
            is_refused: false,
            idle_since: None,
            evicted_count: 0,
            refused_count: 0,
        }
    }

    /// An empty buffer of `size` bytes in a cached slab. Returns `None` if the pool has no room, and can make none.
    pub(super) fn allocate(
        &mut self,
        origin: Origin,
        size: usize,
        index: &mut BlockIndex,
    ) -> Option<BytesMut> {
        let newest = self.cached.iter_mut().rfind(|it| it.origin == origin);
        if let Some(newest) = newest
            && size <= newest.slab.room()
        {
            return Some(newest.slab.take(size));
        }
        if size > self.slab_size {
            return None;
        }
        let mut slab = self.next_slab(origin, index)?;
        assert_eq!(slab.room(), self.slab_size, "a slab is empty when it is put to use");
        let memory = slab.take(size);
        self.cached.push_back(Cached { slab, origin });
        self.demand = (self.demand + 1).min(READY_COUNT_MAX + 1);
        self.idle_since = None;
        if origin == Origin::Disk {
            index.allow_unread(self.slab_size / 16);
        }
        self.assert_counts();
        Some(memory)
    }

    /// A free slab, else a new one, else an evicted one.
    fn next_slab(&mut self, origin: Origin, index: &mut BlockIndex) -> Option<Slab> {
        self.enforce_limit(index);
        let mut has_evicted = false;
        loop {
            let is_below_limit = self.cached.len() + self.lent_count < self.count_max(index);
            if is_below_limit && let Some(slab) = self.free.pop() {
                return Some(slab);
            }
            // A long replay reuses its own slabs rather than slow the shard with page faults.
            let is_long_replay = origin == Origin::Disk && self.read_count() >= 2 * READ_COUNT_MIN;
            let may_grow = self.may_grow(index);
            if may_grow
                && !is_long_replay
                && let Some(slab) = self.make_slab()
            {
                return Some(slab);
            }
            let is_too_pinned = self.pinned.len() >= PINNED_COUNT_MAX;
            if self.cached.is_empty() || is_too_pinned && (has_evicted || origin == Origin::Disk) {
                return None;
            }
            let read_count = self.read_count() + usize::from(origin == Origin::Disk);
            self.evict(read_count > self.read_share(index) || may_grow && is_long_replay, index);
            has_evicted = true;
        }
    }

    fn make_slab(&mut self) -> Option<Slab> {
        let slab = Slab::new(self.slab_size);
        self.count_allocation(slab.is_some());
        slab
    }

    fn count_allocation(&mut self, has_succeeded: bool) {
        if has_succeeded {
            self.slab_count += 1;
        } else {
            self.is_refused = true;
            self.refused_count += 1;
        }
    }

    /// Evicts the oldest slab, or the oldest one of disk reads.
    fn evict(&mut self, is_replay_first: bool, index: &mut BlockIndex) {
        let position =
            self.cached.iter().position(|it| !is_replay_first || it.origin == Origin::Disk);
        let evicted = self.cached.remove(position.unwrap_or(0)).expect("a slab is cached");
        index.drop_slab(evicted.slab.region().address);
        self.evicted_count += 1;
        self.release(evicted.slab);
    }

    fn release(&mut self, mut slab: Slab) {
        if slab.reclaim() {
            self.free.push(slab);
        } else {
            self.pinned.push(slab);
        }
        self.assert_counts();
    }

    /// Frees the pinned slabs whose slices are gone, and evicts what exceeds the limit.
    fn enforce_limit(&mut self, index: &mut BlockIndex) {
        self.free.extend(self.pinned.extract_if(.., Slab::reclaim));
        while !self.cached.is_empty() && self.cached.len() + self.lent_count > self.count_max(index)
        {
            self.evict(self.read_count() > self.read_share(index), index);
        }
    }

    /// Frees the cached slabs that have no blocks left.
    pub(super) fn free_empty_slabs(&mut self, index: &mut BlockIndex) {
        for position in (0..self.cached.len()).rev() {
            if self.cached[position].slab.reclaim() {
                let empty = self.cached.remove(position).expect("the position is in range");
                index.drop_slab(empty.slab.region().address);
                self.free.push(empty.slab);
            }
        }
        self.assert_counts();
    }

    /// The address of the cached slab that contains these bytes.
    pub(super) fn slab_of(&self, bytes: &[u8]) -> Option<usize> {
        let cached = self.cached.iter().rfind(|it| it.slab.contains(bytes))?;
        Some(cached.slab.region().address)
    }
}

/// The journal's substitutes.
impl Pool {
    /// Lends a slab whatever the limit, because appends must not wait. Cached slabs make up for it later.
    pub(super) fn lend(&mut self) -> Option<Slab> {
        self.limit?;
        let slab = self.free.pop().or_else(|| self.make_slab())?;
        self.lent_count += 1;
        self.idle_since = None;
        self.assert_counts();
        Some(slab)
    }

    pub(super) fn take_back(&mut self, slab: Slab) {
        assert!(self.lent_count > 0, "only a lent slab comes back");
        self.lent_count -= 1;
        self.release(slab);
    }
}

/// The host's part.
impl Pool {
    pub(super) fn set_limit(&mut self, size: usize, index: &mut BlockIndex) {
        self.limit = Some(size);
        self.is_refused = false;
        self.free_empty_slabs(index);
        self.enforce_limit(index);
    }

    /// The size of a slab that the host should allocate, and pass to `add_slab`.
    pub(super) fn order_slab(&mut self, now: Nanos, index: &mut BlockIndex) -> Option<usize> {
        self.enforce_limit(index);
        let interval_count = now.since(self.demand_fell_at).0 / DEMAND_INTERVAL.0;
        if interval_count > 0 {
            self.demand = self.demand.saturating_sub(interval_count as usize);
            self.demand_fell_at = now;
        }
        let ready_count = self.free.len() + self.ordered_count;
        if ready_count + 1 >= self.demand || !self.may_grow(index) {
            return None;
        }
        self.ordered_count += 1;
        Some(self.slab_size)
    }

    /// Takes the result of an order, which is `None` if the allocator has refused it.
    pub(super) fn add_slab(&mut self, slab: Option<Slab>) {
        assert!(self.ordered_count > 0, "a slab arrives only if it was ordered");
        self.ordered_count -= 1;
        self.count_allocation(slab.is_some());
        if let Some(slab) = slab {
            assert_eq!(slab.room(), self.slab_size, "all slabs have one size");
            self.free.push(slab);
        }
        self.assert_counts();
    }

    /// A free slab that the host should return to the kernel.
    pub(super) fn take_surplus(&mut self, now: Nanos, index: &BlockIndex) -> Option<Slab> {
        let is_idle = now.since(*self.idle_since.get_or_insert(now)) >= IDLE_TIME;
        if !is_idle && self.charged_count() <= self.count_max(index) {
            return None;
        }
        let slab = self.free.pop()?;
        self.slab_count -= 1;
        self.assert_counts();
        Some(slab)
    }
}

/// Sizes.
impl Pool {
    pub(super) fn sizes(&self, index: &BlockIndex) -> Sizes {
        let room_of = |origin: Origin| {
            let newest = self.cached.iter().rfind(|it| it.origin == origin);
            newest.map_or(0, |it| it.slab.room())
        };
        let open_room = room_of(Origin::Window) + room_of(Origin::Disk);
        Sizes {
            used: (self.cached.len() + self.lent_count) * self.slab_size - open_room + index.size(),
            free: self.free.len() * self.slab_size + open_room,
            pinned: self.pinned.len() * self.slab_size,
            limit: self.limit.unwrap_or(0),
            evicted: self.evicted_count * self.slab_size,
        }
    }

    /// How often the allocator has refused a slab.
    pub(super) fn refused_count(&self) -> u64 {
        self.refused_count
    }

    /// The bytes that disk reads can take without evicting each other.
    pub(super) fn read_capacity(&self, index: &BlockIndex) -> usize {
        let count_max = self.count_max(index);
        let written_count = self.cached.len() - self.read_count();
        let unused_count = count_max.saturating_sub(written_count);
        unused_count.max(self.read_share(index).min(count_max)) * self.slab_size
    }

    /// The slabs that fit in the limit beside the index.
    fn count_max(&self, index: &BlockIndex) -> usize {
        let limit = self.limit.unwrap_or(0);
        let count_min = COUNT_MIN.min(limit / self.slab_size);
        count_min.max(limit.saturating_sub(index.size()) / self.slab_size)
    }

    /// The slabs that count against the limit.
    fn charged_count(&self) -> usize {
        self.slab_count + self.ordered_count - self.pinned.len().min(PINNED_COUNT_MAX)
    }

    fn may_grow(&self, index: &BlockIndex) -> bool {
        !self.is_refused && self.charged_count() < self.count_max(index)
    }

    fn read_share(&self, index: &BlockIndex) -> usize {
        (self.count_max(index) / 4).max(READ_COUNT_MIN)
    }

    fn read_count(&self) -> usize {
        self.cached.iter().filter(|it| it.origin == Origin::Disk).count()
    }

    fn assert_counts(&self) {
        let listed_count = self.free.len() + self.cached.len() + self.pinned.len();
        assert_eq!(listed_count + self.lent_count, self.slab_count, "each slab has one state");
    }

    /// The checks that are too slow for a node.
    #[cfg(any(test, feature = "sim"))]
    pub(super) fn assert_invariants(&self, index: &BlockIndex) {
        self.assert_counts();
        for slab in &self.free {
            assert_eq!(slab.room(), self.slab_size, "a free slab has no slices");
        }
        for address in index.slabs() {
            let is_cached = self.cached.iter().any(|it| it.slab.region().address == address);
            assert!(is_cached, "the index refers only to cached slabs");
        }
        let sizes = self.sizes(index);
        assert_eq!(
            sizes.used + sizes.free + sizes.pinned,
            self.slab_count * self.slab_size + index.size(),
            "the sizes add up"
        );
    }
}
