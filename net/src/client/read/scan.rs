//! Finds the first or the last records in a range of offsets, with a bounded number of fetches.
//!
//! Compaction and aborted transactions leave gaps of any size, which only a read shows. `show` converts a
//! record, so that no page stays in memory.

use std::ops::Range;

use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;

use super::{Decode, ReadRequest, Record};
use crate::client::{Client, FetchError, StoredMessage};

/// After this many, a scan returns what it has found, and the next one continues the search.
const FETCH_COUNT_MAX: usize = 64;
/// The most fetches in one step of a backward scan that filters.
const STEP_FETCH_COUNT_MAX: usize = 8;

/// Records with their offsets, and the offset at which the next fetch continues.
type Fetched<R> = Result<(Vec<(u64, R)>, u64), FetchError>;

/// What a scan has found.
#[doc(hidden)]
#[derive(Debug)]
pub struct Scan<T> {
    /// All wanted records in `offsets`, in order.
    pub records: Vec<T>,
    pub offsets: Range<u64>,
}

#[doc(hidden)]
impl Client {
    /// Up to `count` committed records from the start of a range, in fetches of `size_max` bytes.
    pub async fn first_records<T>(
        &self,
        (log, id): (&str, GroupId),
        range: Range<u64>,
        count: usize,
        size_max: u32,
        is_wanted: impl Fn(&StoredMessage) -> bool,
        show: impl Fn(&StoredMessage) -> T,
    ) -> Result<Scan<T>, FetchError> {
        let fetch = |from| self.scan_page(log, id, Isolation::Committed, from, size_max);
        forward(range, count, fetch, |it| is_wanted(&it.1), |it| show(&it.1)).await
    }

    /// The same from its end.
    pub async fn last_records<T>(
        &self,
        (log, id): (&str, GroupId),
        range: Range<u64>,
        count: usize,
        size_max: u32,
        is_wanted: impl Fn(&StoredMessage) -> bool,
        show: impl Fn(&StoredMessage) -> T,
    ) -> Result<Scan<T>, FetchError> {
        let fetch = |from| self.scan_page(log, id, Isolation::Committed, from, size_max);
        backward(range, count, fetch, |it| is_wanted(&it.1), |it| show(&it.1)).await
    }

    /// The offset from which `count` records below `end` are visible.
    pub(super) async fn find_last(
        &self,
        log: &str,
        id: GroupId,
        isolation: Isolation,
        mut end: u64,
        mut count: u64,
    ) -> Result<u64, FetchError> {
        let first = self.start_offset(log).await?;
        let fetch = |from| self.scan_page::<Record>(log, id, isolation, from, FETCH_SIZE_MAX);
        while count > 0 && end > first {
            if end - first <= count {
                return Ok(first);
            }
            let found = backward(first..end, count as usize, fetch, |_| true, |_| ()).await?;
            if found.offsets.is_empty() {
                return Err(FetchError::Rewound { offset: end });
            }
            (end, count) = (found.offsets.start, count - found.records.len() as u64);
        }
        Ok(end)
    }

    /// Trimmed offsets count as a gap.
    async fn scan_page<R: Decode>(
        &self,
        log: &str,
        id: GroupId,
        isolation: Isolation,
        from: u64,
        size_max: u32,
    ) -> Fetched<R> {
        let request = ReadRequest { isolation, ..ReadRequest::new(from, size_max) };
        let (records, next) = match self.read_page(log, id, request).await {
            Err(FetchError::Trimmed { first_offset }) => (Vec::<R>::new(), first_offset),
            page => page?.decode()?,
        };
        let records = records.into_iter().map(|it| (it.offset(), it));
        Ok((records.collect(), next))
    }
}

/// `fetch` returns some records from an offset on.
async fn forward<R, T, F: Future<Output = Fetched<R>>>(
    range: Range<u64>,
    count: usize,
    fetch: impl Fn(u64) -> F,
    is_wanted: impl Fn(&(u64, R)) -> bool,
    show: impl Fn(&(u64, R)) -> T,
) -> Result<Scan<T>, FetchError> {
    let (mut records, mut next) = (Vec::new(), range.start);
    for _ in 0..FETCH_COUNT_MAX {
        if next >= range.end || records.len() == count {
            break;
        }
        let (mut fetched, end) = fetch(next).await?;
        fetched.retain(|it| it.0 < range.end && is_wanted(it));
        let wanted = count - records.len();
        next = fetched.get(wanted).map_or(end.min(range.end), |it| it.0);
        records.extend(fetched.iter().take(wanted).map(&show));
    }
    Ok(Scan { records, offsets: range.start..next })
}

/// Fetches only go forward, so this guesses where one must begin to reach the records found so far.
/// The distance doubles while fetches reach them, and is bisected after one that does not.
/// A filter has to read most records anyway, so then a step may take several fetches.
async fn backward<R, T, F: Future<Output = Fetched<R>>>(
    range: Range<u64>,
    count: usize,
    fetch: impl Fn(u64) -> F,
    is_wanted: impl Fn(&(u64, R)) -> bool,
    show: impl Fn(&(u64, R)) -> T,
) -> Result<Scan<T>, FetchError> {
    let (mut records, mut start) = (Vec::new(), range.end);
    let (mut distance, mut fell_short_at) = (count as u64, None);
    let mut fetches_left = FETCH_COUNT_MAX;
    while fetches_left > 0 && start > range.start && records.len() < count {
        let from = match fell_short_at.filter(|it| *it < start) {
            Some(offset) => start.midpoint(offset),
            None => start.saturating_sub(distance).max(range.start),
        };
        let (mut fetched, mut end, mut seen, mut fetch_count) = (Vec::new(), from, 0, 0);
        while end < start && fetch_count < STEP_FETCH_COUNT_MAX.min(fetches_left) {
            let (mut page, next) = fetch(end).await?;
            page.retain(|it| it.0 < start);
            (end, seen, fetch_count) = (next, seen + page.len(), fetch_count + 1);
            fetched.extend(page.into_iter().filter(&is_wanted));
            if fetched.len() == seen {
                break;
            }
        }
        fetches_left -= fetch_count;
        if end < start {
            fell_short_at = Some(end);
            continue;
        }
        let may_double = 2 * fetch_count < STEP_FETCH_COUNT_MAX;
        distance = (start - from).saturating_mul(if may_double { 2 } else { 1 });
        if seen > 0 {
            fell_short_at = None;
        }
        let surplus = fetched.len().saturating_sub(count - records.len());
        start = if surplus > 0 { fetched[surplus].0 } else { from };
        records.splice(..0, fetched[surplus..].iter().map(&show));
    }
    Ok(Scan { records, offsets: start..range.end })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_backward_search_wastes_few_fetches() {
        let fetch = |from: u64| {
            let end = (from + 1).next_multiple_of(1000);
            std::future::ready(Ok(((from..end).map(|it| (it, ())).collect(), end)))
        };
        let scan = backward(0..1_000_000, 25, fetch, |_| false, |_| ()).await;
        assert!(scan.unwrap().offsets.count() > 1000 * FETCH_COUNT_MAX / 2);
    }

    #[tokio::test]
    async fn paging_in_either_direction_finds_each_record_once() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (gap_bits, per_fetch) = ([0, 4, 54][seed as usize % 3], 1 << random.usize(..7));
            let first = random.u64(..1 << 60);
            let mut end = first;
            let stored = Vec::from_iter((0..random.usize(..200)).map(|_| {
                let bits = if random.u8(..8) == 0 { gap_bits } else { 0 };
                end += random.u64(1..=1 << bits);
                end - 1
            }));
            end += random.u64(..1 << gap_bits);
            let fetch_count = Cell::new(0);
            let fetch = |from: u64| {
                fetch_count.set(fetch_count.get() + 1);
                let offsets = stored.iter().filter(|it| **it >= from).take(per_fetch);
                let records = Vec::from_iter(offsets.map(|it| (*it, ())));
                let next = records.last().map_or(end, |it| it.0 + 1);
                std::future::ready(Ok((records, next)))
            };
            for (is_forward, step) in [(true, 1), (false, 1), (true, 7), (false, 7)] {
                let stored = Vec::from_iter(stored.iter().copied().filter(|it| it % step == 0));
                let (mut left, mut found) = (first..end, Vec::new());
                while !left.is_empty() {
                    let Scan { records, offsets } = match is_forward {
                        true => {
                            forward(left.clone(), 25, fetch, |it| it.0 % step == 0, |it| it.0).await
                        }
                        false => {
                            backward(left.clone(), 25, fetch, |it| it.0 % step == 0, |it| it.0)
                                .await
                        }
                    }
                    .unwrap();
                    let expected = stored.iter().filter(|it| offsets.contains(it));
                    assert!(records.iter().eq(expected), "seed {seed}");
                    assert!(!offsets.is_empty() && records.len() <= 25, "seed {seed}");
                    assert!(fetch_count.take() <= FETCH_COUNT_MAX);
                    // Without gaps or a filter, only the last page is short.
                    assert!(
                        gap_bits > 0 || step > 1 || records.len() == 25 || offsets == left,
                        "seed {seed}"
                    );
                    left = match is_forward {
                        true => offsets.end..left.end,
                        false => left.start..offsets.start,
                    };
                    found.extend(records);
                }
                found.sort_unstable();
                assert_eq!(found, stored, "seed {seed}");
            }
        }
    }
}
