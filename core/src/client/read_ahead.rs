//! Decides which fetches a far reader keeps in flight.
//!
//! A fetch names an offset, and only its reply says where the next one starts. So further fetches start at
//! guesses, which lie far enough apart that their replies do not overlap. Each gap is fetched once both of its
//! neighbours have arrived.
//!
//! The reader looks as far ahead as it has moved in the last few round trips. A near or slow reader, or one of
//! many, thus needs no guess. Guessing also pauses while a sixteenth of the bytes has been fetched twice.

use std::collections::VecDeque;
use std::ops::Range;

use crate::id::Nanos;
use crate::limits::FETCH_SIZE_MAX;

const PAGE_SIZE: u64 = FETCH_SIZE_MAX as u64;
/// A gap takes two round trips to arrive, and the rest lets the rate grow.
const ROUND_TRIP_COUNT: f64 = 6.0;
/// One byte in this many may be fetched twice.
const WASTE_SHARE: u64 = 16;

/// The blocks of one reply.
#[derive(Clone, Debug, Default)]
pub struct Extent {
    /// Those of their records.
    pub offsets: Range<u64>,
    /// In bytes.
    pub size: u64,
}

impl Extent {
    fn count(&self) -> u64 {
        self.offsets.end.saturating_sub(self.offsets.start)
    }

    /// The bytes that `count` such records take.
    fn size_of(&self, count: u64) -> u64 {
        self.size.saturating_mul(count) / self.count().max(1)
    }
}

/// One fetch, with the caller's handle for it.
#[derive(Debug)]
pub struct Slot<T> {
    /// The caller sets it when the reply arrives. Until then it has no offsets, and the requested size.
    pub extent: Extent,
    pub fetch: T,
}

impl<T> Slot<T> {
    fn has_arrived(&self) -> bool {
        self.extent.count() > 0
    }
}

/// The fetches ahead of one reader.
#[derive(Debug)]
pub struct ReadAhead<T> {
    /// In the order of their offsets.
    pub slots: VecDeque<Slot<T>>,
    size_max: u64,
    /// The most offsets that a recent page has held.
    span: u64,
    /// How many offsets to look ahead.
    window: f64,
    /// The bytes that were fetched in vain, less the share that later pages have allowed.
    waste: u64,
    last: Extent,
    last_at: Nanos,
}

impl<T> ReadAhead<T> {
    /// All slots together get up to `size_max` bytes.
    #[must_use]
    pub fn new(size_max: usize) -> Self {
        Self {
            slots: VecDeque::new(),
            size_max: size_max as u64,
            span: 1,
            window: 0.0,
            waste: 0,
            last: Extent::default(),
            last_at: Nanos(0),
        }
    }

    /// The reader has got the page for `from`, whether from a slot or from a fetch of its own.
    pub fn on_page(&mut self, now: Nanos, round_trip: Nanos, from: u64, page: Extent) {
        let memory = round_trip.0.max(1) as f64 * ROUND_TRIP_COUNT;
        self.window *= memory / (memory + now.since(self.last_at).0 as f64);
        self.window += page.offsets.end.saturating_sub(from) as f64;
        self.span = page.count().max(self.span - self.span.div_ceil(16)).max(1);
        self.waste += page.size_of(from.saturating_sub(page.offsets.start));
        self.waste = self.waste.saturating_sub(page.size / WASTE_SHARE);
        (self.last, self.last_at) = (page, now);
    }

    /// The fetch that holds `from`, if it has arrived.
    pub fn take(&mut self, from: u64) -> Option<T> {
        let is_reached = |it: &mut Slot<T>| it.has_arrived() && it.extent.offsets.start <= from;
        while let Some(slot) = self.slots.pop_front_if(is_reached) {
            if from < slot.extent.offsets.end {
                return Some(slot.fetch);
            }
            self.waste += slot.extent.size;
        }
        None
    }

    /// Drops all fetches, because one has failed or the reader has moved elsewhere.
    pub fn clear(&mut self) {
        self.waste += self.slots.drain(..).map(|it| it.extent.size).sum::<u64>();
        self.window = 0.0;
    }

    /// Starts the fetches that are due among the offsets that are left to read. `ask` takes an offset and a size.
    /// If there is no slot afterwards, one fetch at a time is enough, and the reader makes that itself.
    pub fn fill(&mut self, left: Range<u64>, mut ask: impl FnMut(u64, u32) -> T) {
        let (stride, window) = (self.span + self.span * 3 / 4, self.window as u64);
        let may_guess = self.waste <= PAGE_SIZE
            && window > stride + self.span
            && self.size_max >= 4 * PAGE_SIZE;
        let end = left.end.min(left.start.saturating_add(window.max(1)));
        let size_of = |it: &Slot<T>| it.extent.size;
        let mut held: u64 = self.slots.iter().map(size_of).sum();
        let pending = self.slots.iter().filter(|it| !it.has_arrived());
        let mut in_flight: u64 = pending.map(size_of).sum();
        let (mut from, mut is_guess, mut at) = (left.start, false, 0);
        while from < end {
            let next = self.slots.get(at);
            let gap = next.map_or(u64::MAX, |it| it.extent.offsets.start.saturating_sub(from));
            let size = match next {
                None if !may_guess => None,
                _ if is_guess => (may_guess && gap >= stride && 2 * in_flight < self.size_max)
                    .then_some(PAGE_SIZE),
                _ if gap >= stride => Some(PAGE_SIZE),
                Some(next) if gap > 0 && next.has_arrived() => {
                    // A reply that falls short costs another round trip.
                    let size = next.extent.size_of(gap).max(self.last.size_of(gap));
                    Some(PAGE_SIZE.min(size + size / 16))
                }
                _ => None,
            };
            if let Some(size) = size.filter(|it| at == 0 || held + it <= self.size_max) {
                let (offsets, fetch) = (from..from, ask(from, size as u32));
                let extent = Extent { offsets, size };
                self.slots.insert(at, Slot { extent, fetch });
                (held, in_flight) = (held + size, in_flight + size);
            }
            let Some(slot) = self.slots.get(at) else {
                return;
            };
            (is_guess, at) = (!slot.has_arrived(), at + 1);
            from = (slot.extent.offsets.end + u64::from(is_guess) * stride).max(left.start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const LIMIT: u64 = 16 << 20;

    /// The records and the bytes of the block at a position.
    type Block = fn(u64) -> (u64, u64);

    /// Reads 400 MiB over a link that takes `page_time` for a full page. Returns the share of the link that was
    /// used, fetched ÷ delivered, and the most slots.
    fn read(block: Block, round_trip: u64, page_time: u64) -> (f64, f64, usize) {
        // The offset and the position at which each block starts.
        let (mut starts, mut end, mut total) = (vec![(0, 0)], 0, 0);
        while total < 400 * PAGE_SIZE {
            let (count, size) = block(total);
            (end, total) = (end + count, total + size);
            starts.push((end, total));
        }
        let (mut fetched, mut free_at) = (0, 0);
        let mut fetch = |now: u64, from, size_max: u32| {
            let first = starts.partition_point(|it| it.0 <= from) - 1;
            let limit = starts[first].1 + u64::from(size_max);
            let last = (starts.partition_point(|it| it.1 <= limit) - 1).max(first + 1);
            let offsets = starts[first].0..starts[last].0;
            let size = starts[last].1 - starts[first].1;
            fetched += size;
            free_at = free_at.max(now + round_trip) + page_time * size / PAGE_SIZE;
            (free_at, Extent { offsets, size })
        };
        let mut ahead = ReadAhead::new(LIMIT as usize);
        let (mut now, mut from, mut count_max) = (0, 0, 0);
        while from < end {
            let mut page = ahead.take(from);
            if page.is_none() {
                ahead.fill(from..end, |from, size| fetch(now, from, size));
                page = ahead.slots.is_empty().then(|| fetch(now, from, FETCH_SIZE_MAX));
            }
            if let Some((at, page)) = page {
                now = now.max(at);
                ahead.on_page(Nanos(now), Nanos(round_trip), from, page.clone());
                from = page.offsets.end;
                ahead.fill(from..end, |from, size| fetch(now, from, size));
                continue;
            }
            count_max = count_max.max(ahead.slots.len());
            assert!(ahead.slots.iter().map(|it| it.extent.size).sum::<u64>() <= LIMIT + PAGE_SIZE);
            let pending = ahead.slots.iter_mut().filter(|it| !it.has_arrived());
            let first = pending.min_by_key(|it| it.fetch.0).expect("a reply is due");
            (now, first.extent) = first.fetch.clone();
        }
        let used = (total / PAGE_SIZE * page_time) as f64 / now as f64;
        (used, fetched as f64 / total as f64, count_max)
    }

    fn noise(position: u64, bound: u64) -> u64 {
        (position.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 33) % bound
    }

    #[test]
    fn a_far_reader_fills_its_link_and_fetches_little_twice() {
        let rows: [(Block, f64); 8] = [
            (|_| (40, 4_000), 0.9),
            (|_| (2_500, 256_000), 0.9),
            (|_| (1, 600_000), 0.7),
            (|_| (1, 1_000_000), 0.9),
            (|_| (10_000, 1_000_000), 0.9),
            (|at| (1 + noise(at, 3_000), 100 + noise(at, 3_000) * 100), 0.9),
            (|at| (1, 100 + noise(at, 200_000)), 0.7),
            // The size of the records changes a thousandfold, every 10 MiB.
            (|at| ([1, 1_000][(at / PAGE_SIZE / 10 % 2) as usize], 50_000), 0.2),
        ];
        for (row, (block, used_min)) in rows.into_iter().enumerate() {
            // One fetch at a time would use 0.21 of the link.
            let (used, fetched, _) = read(block, 150 * MS, 40 * MS);
            assert!(used > used_min && fetched < 1.1, "{row}: {used}, {fetched}");
        }
    }

    #[test]
    fn a_reader_whose_round_trip_is_not_the_limit_does_not_guess() {
        // One of hundreds on a local network, and one on a slow link.
        for (round_trip, page_time) in [(2 * MS, 200 * MS), (30 * MS, 1_600 * MS)] {
            assert_eq!(read(|_| (40, 4_000), round_trip, page_time).2, 0);
        }
    }
}
