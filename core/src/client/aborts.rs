//! Finds the aborted transactions that own records of a fetch.
//!
//! Most markers are in the fetch itself. For the other records, the search follows the links between
//! abort markers back from the last one. Links cannot skip the aborts that a long transaction spans, so
//! there it also scans the log forwards, and remembers the result for the following fetches. If a read meets
//! damage, the search continues in the other way.

use std::collections::BTreeMap;
use std::ops::Range;

use super::Outline;
use crate::id::GroupId;
use crate::log::transactions::{Marker, Stability};

/// The markers in each half of an [`AbortCache`], which then takes about 5 MiB.
const CACHED_COUNT_MAX: usize = 16_384;
/// The links that are followed without a shortcut for each read of a scan.
const LINKS_PER_SCAN: u32 = 16;
/// A search's reads double from the first size to the second.
const SCAN_SIZES: Range<u32> = 16 << 10..1 << 20;

/// What a client's searches have read.
#[derive(Debug, Default)]
pub struct AbortCache {
    /// By log and offset.
    links: BTreeMap<(GroupId, u64), Marker>,
    /// By log and first offset. They may overlap.
    sections: BTreeMap<(GroupId, u64), Section>,
    /// The sum of [`Section::cost`].
    section_cost: usize,
}

/// A scanned part of a log.
#[derive(Clone, Debug)]
struct Section {
    offsets: Range<u64>,
    /// Its markers whose transactions began before it.
    markers: Vec<Marker>,
}

#[derive(Clone, Copy, Debug)]
enum Read {
    Link(u64),
    Near,
    Far,
}

/// One fetch's search. It does no I/O.
#[derive(Debug)]
pub struct AbortSearch {
    log: GroupId,
    /// The offset after the fetch's records.
    end: u64,
    /// By producer, the offset of a record whose outcome is still unknown.
    undecided: BTreeMap<u64, u64>,
    /// Where the links continue without a shortcut.
    previous: Option<u64>,
    /// A shortcut to try first.
    earlier: Option<u64>,
    /// The links followed since the shortcuts ended.
    link_count: u32,
    /// The scan from the end of the fetch, which finds the markers of short transactions.
    near: Section,
    /// The scan from the last abort that a long transaction spans, which finds that one's marker.
    far: Option<Section>,
    scan_count: u32,
    /// The links, and the near scan, have met damage.
    are_links_lost: bool,
    is_near_lost: bool,
    wanted: Read,
    found: Vec<Marker>,
}

impl Section {
    fn at(offset: u64) -> Self {
        Self { offsets: offset..offset, markers: Vec::new() }
    }

    fn cost(&self) -> usize {
        1 + self.markers.len()
    }
}

impl AbortCache {
    /// A section that holds `offset`, and that starts at or after `start`.
    fn section(&self, log: GroupId, start: u64, offset: u64) -> Option<&Section> {
        let mut candidates = self.sections.range((log, start)..=(log, offset));
        let (_, section) = candidates.next_back()?;
        section.offsets.contains(&offset).then_some(section)
    }

    /// To make room, it first drops the sections below `position`, which the reader has passed.
    fn add_section(&mut self, log: GroupId, section: Section, position: u64) {
        if self.section_cost > CACHED_COUNT_MAX {
            self.sections.retain(|key, _| !((log, 0)..(log, position)).contains(key));
            self.section_cost = self.sections.values().map(Section::cost).sum();
            if self.section_cost > CACHED_COUNT_MAX / 2 {
                (self.sections, self.section_cost) = <_>::default();
            }
        }
        self.section_cost += section.cost();
        let replaced = self.sections.insert((log, section.offsets.start), section);
        self.section_cost -= replaced.as_ref().map_or(0, Section::cost);
    }
}

impl AbortSearch {
    /// `outline` must end at or before the stable end.
    #[must_use]
    pub fn new(log: GroupId, outline: &Outline, stability: &Stability) -> Self {
        let end = outline.end().unwrap_or(0);
        let aborts = outline.markers.iter().filter(|it| !it.is_commit);
        Self {
            log,
            end,
            undecided: outline.undecided.clone(),
            previous: stability.last_abort,
            earlier: None,
            link_count: 0,
            near: Section::at(end),
            far: None,
            scan_count: 0,
            are_links_lost: false,
            is_near_lost: false,
            wanted: Read::Near,
            found: aborts.copied().collect(),
        }
    }

    /// The offset and the size limit of the next read; `None` at the end. It is never below the fetch.
    pub fn wanted(&mut self, cache: &AbortCache) -> Option<(u64, u32)> {
        while !self.undecided.is_empty() {
            let (near, far) = (self.near.offsets.end, self.far.as_ref());
            let far = far.map(|it| it.offsets.end);
            let previous = self.previous.filter(|it| *it >= near)?;
            let link = self.earlier.unwrap_or(previous);
            let cached = |offset| cache.section(self.log, self.end, offset);
            if let Some(section) = cached(near) {
                self.near = Section::at(section.offsets.end);
                section.markers.iter().for_each(|it| self.decide(it));
            } else if let Some(section) = far.and_then(cached) {
                self.far = Some(Section::at(section.offsets.end));
                section.markers.iter().for_each(|it| self.on_scanned(it));
            } else if self.are_links_lost
                || !self.is_near_lost && self.link_count / LINKS_PER_SCAN > self.scan_count
            {
                let size = (SCAN_SIZES.start << self.scan_count.min(8)).min(SCAN_SIZES.end);
                let far = far.filter(|_| self.scan_count % 2 == 1);
                self.wanted = far.map_or(Read::Near, |_| Read::Far);
                return Some((far.unwrap_or(near), size));
            } else if let Some(marker) = cache.links.get(&(self.log, link)) {
                self.follow(marker);
            } else {
                self.wanted = Read::Link(link);
                return Some((link, 1));
            }
        }
        None
    }

    /// Continues with the result of the wanted read. Returns false if that ends too early.
    pub fn on_read(&mut self, read: &Outline, cache: &mut AbortCache) -> bool {
        let section = match (self.wanted, &mut self.far) {
            (Read::Link(offset), _) => {
                let Some(marker) = read.marker(offset) else {
                    return false;
                };
                if cache.links.len() == CACHED_COUNT_MAX {
                    cache.links.clear();
                }
                cache.links.insert((self.log, offset), marker);
                self.follow(&marker);
                return true;
            }
            (Read::Far, Some(far)) => far,
            _ => &mut self.near,
        };
        let Range { start, end } = section.offsets;
        let Some(read_end) = read.end().filter(|it| *it > end) else {
            return false;
        };
        // Sections grow with their distance, so a scan of any length leaves few.
        if end - start > (start - self.end) / 4 {
            *section = Section::at(end);
        }
        section.offsets.end = read_end;
        let began_before = |it: &&Marker| it.transaction.first_offset < section.offsets.start;
        let markers = Vec::from_iter(read.markers.iter().filter(began_before));
        section.markers.extend(markers.iter().copied());
        cache.add_section(self.log, section.clone(), self.end);
        self.scan_count += 1;
        markers.into_iter().for_each(|it| self.on_scanned(it));
        // The scan has passed the ends of all transactions with records in the fetch.
        if matches!(self.wanted, Read::Near)
            && read.markers.iter().any(|it| it.stable_end >= self.end)
        {
            self.undecided.clear();
        }
        true
    }

    /// Continues after the wanted read has met damage. Returns false if the outcome depends on those records.
    pub fn on_damage(&mut self) -> bool {
        match self.wanted {
            Read::Link(_) => self.are_links_lost |= self.earlier.take().is_none(),
            Read::Near => self.is_near_lost = true,
            Read::Far => self.far = None,
        }
        !(self.are_links_lost && self.is_near_lost)
    }

    fn decide(&mut self, marker: &Marker) {
        let transaction = marker.transaction;
        let record = self.undecided.get(&transaction.producer);
        if record.is_some_and(|it| (transaction.first_offset..marker.offset).contains(it)) {
            self.undecided.remove(&transaction.producer);
            self.found.extend((!marker.is_commit).then_some(marker));
        }
    }

    fn on_scanned(&mut self, marker: &Marker) {
        self.decide(marker);
        if marker.stable_end >= self.end {
            self.far = None;
        }
    }

    fn follow(&mut self, marker: &Marker) {
        let is_spanned = marker.stable_end < self.end;
        // A shortcut passes over the later aborts, which all begin at or after its stable end.
        if self.earlier.take().is_some() && is_spanned {
            return;
        }
        if is_spanned && self.link_count == 0 {
            self.far = Some(Section::at(marker.offset + 1));
        }
        self.link_count += u32::from(is_spanned);
        self.decide(marker);
        self.previous = marker.previous_abort;
        self.earlier = marker
            .earlier_abort
            .filter(|it| Some(*it) != self.previous && *it >= self.end && !is_spanned);
    }

    /// The abort markers that are in the fetch or that own records of it, by ascending first offset.
    #[must_use]
    pub fn finish(mut self) -> Vec<Marker> {
        self.found.sort_by_key(|it| it.transaction.first_offset);
        self.found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Offset;
    use crate::log::test_rng::Rng;
    use crate::log::transactions::{OpenTransaction, Step, Ticket, Transactions};

    const ENTRY_SIZE: u32 = 256;
    /// What a request costs, in entries.
    const READ_COST: u64 = 16;

    /// A log with one record or marker per offset.
    #[derive(Default)]
    struct Log {
        state: Transactions,
        /// The producer, and whether the record may be in a transaction.
        entries: Vec<Result<(u64, bool), Marker>>,
        aborted: BTreeMap<u64, Vec<Range<u64>>>,
        damaged: Range<u64>,
    }

    impl Log {
        fn end(&self) -> u64 {
            self.entries.len() as u64
        }

        fn write(&mut self, producer: u64) {
            if self.state.of(producer).is_none() {
                let transaction = OpenTransaction { producer, epoch: 0, first_offset: self.end() };
                self.state.apply(&Step::Begin(Ticket::default(), transaction));
            }
            self.entries.push(Ok((producer, true)));
        }

        fn close(&mut self, producer: u64, is_commit: bool) {
            let (Some(open), end) = (self.state.of(producer), self.end()) else {
                return;
            };
            let marker = self.state.marker(open, is_commit, Ticket::default(), Offset(end));
            self.state.apply(&Step::End(marker));
            self.entries.push(Err(marker));
            if !is_commit {
                let aborted = self.aborted.entry(producer).or_default();
                aborted.push(open.first_offset..end);
            }
        }

        /// Short transactions of the producers from 10 on. `between` writes before some of them.
        fn churn(&mut self, rng: &mut Rng, count: u64, between: impl Fn(&mut Self, &mut Rng)) {
            for _ in 0..count {
                if rng.chance(20) {
                    between(self, rng);
                }
                self.write(10 + rng.below(8));
                self.close(10 + rng.below(8), rng.chance(3));
            }
            (10..18).for_each(|it| self.close(it, false));
        }

        fn outline(&self, from: u64, count: u64) -> Outline {
            let mut outline = Outline::default();
            for offset in from..self.end().min(from + count) {
                match self.entries[offset as usize] {
                    Ok((producer, may)) => outline.push(producer, offset..offset + 1, may, None),
                    Err(it) => {
                        outline.push(it.transaction.producer, offset..offset + 1, false, Some(it));
                    }
                }
            }
            outline
        }

        /// Checks what a fetch hides, and returns the cost of its search.
        fn fetch(&self, from: u64, count: u64, cache: &mut AbortCache) -> u64 {
            let stability = Stability {
                stable_end: self.end(),
                last_abort: self.state.last_abort(),
                open: Vec::new(),
            };
            let outline = self.outline(from, count);
            let (end, mut cost) = (outline.end().unwrap(), 0);
            let mut search = AbortSearch::new(GroupId(1), &outline, &stability);
            while let Some((offset, size)) = search.wanted(cache) {
                assert!(offset >= from, "it may be trimmed");
                if self.damaged.contains(&offset) {
                    assert!(search.on_damage(), "{from} needs {offset}");
                    continue;
                }
                let readable = self.damaged.start.checked_sub(offset).filter(|it| *it > 0);
                let count = readable.unwrap_or(u64::MAX).min(size.div_ceil(ENTRY_SIZE).into());
                assert!(search.on_read(&self.outline(offset, count), cache));
                cost += READ_COST + count;
            }
            let hidden = outline.hidden(&search.finish());
            for offset in from..end {
                let is_hidden = self.entries[offset as usize].map_or(true, |(producer, _)| {
                    let all = self.aborted.get(&producer).map_or(&[][..], Vec::as_slice);
                    let next = all.get(all.partition_point(|it| it.end <= offset));
                    next.is_some_and(|it| it.contains(&offset))
                });
                assert_eq!(hidden.contains(offset), is_hidden, "offset {offset}");
            }
            cost
        }
    }

    #[test]
    fn fetches_at_any_offsets_hide_exactly_the_aborted_records() {
        for seed in 0..20 {
            let (rng, mut log) = (&mut Rng::new(seed), Log::default());
            log.churn(rng, 5000, |log, rng| match rng.below(5 + seed * 5) {
                0 => log.close(rng.below(3), rng.chance(2)),
                1 | 2 => log.entries.push(Ok((100 + log.end(), true))),
                _ => log.write(rng.below(3)),
            });
            (0..3).for_each(|it| log.close(it, rng.chance(2)));
            let cache = &mut AbortCache::default();
            for _ in 0..200 {
                log.fetch(rng.below(log.end()), 1 + rng.below(50), cache);
            }
        }
    }

    #[test]
    fn damage_stops_no_fetch_whose_transactions_end_outside_it() {
        let (rng, mut log) = (&mut Rng::new(1), Log::default());
        let ends = [(); 3].map(|()| {
            log.churn(rng, 1000, |log, _| log.entries.push(Ok((100 + log.end(), true))));
            log.write(0);
            log.close(0, true);
            log.end()
        });
        log.damaged = ends[0]..ends[1];
        for from in (0..ends[0] - 20).chain(ends[1]..ends[2]).step_by(7) {
            log.fetch(from, 20, &mut AbortCache::default());
        }
    }

    #[test]
    fn a_first_fetch_within_a_long_transaction_reads_little_of_it() {
        for is_commit in [true, false] {
            let (rng, mut log) = (&mut Rng::new(1), Log::default());
            log.churn(rng, 200_000, |log, _| {
                log.write(0);
                log.entries.push(Ok((1, false)));
            });
            log.close(0, is_commit);
            log.churn(rng, 5000, |_, _| ());
            for _ in 0..50 {
                let cost = log.fetch(rng.below(log.end()), 50, &mut AbortCache::default());
                assert!(cost < 250 * READ_COST, "{cost} of {}", log.end());
            }
        }
    }

    #[test]
    fn a_reader_scans_nested_long_transactions_and_native_records_only_a_few_times() {
        let (rng, mut log) = (&mut Rng::new(1), Log::default());
        log.write(0);
        for is_commit in [true, false, true] {
            log.churn(rng, 100_000, |log, _| {
                log.write(1);
                log.entries.push(Ok((100 + log.end(), true)));
            });
            log.close(1, is_commit);
        }
        log.close(0, true);
        let cache = &mut AbortCache::default();
        let starts = (0..log.end()).step_by(1000);
        let cost: u64 = starts.map(|from| log.fetch(from, 1000, cache)).sum();
        assert!(cost < 8 * log.end(), "{cost} of {}", log.end());
    }
}
