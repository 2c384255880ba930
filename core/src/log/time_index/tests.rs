//! Searches logs whose blocks have one record, and whose intervals have ten.

use std::collections::BTreeMap;

use super::*;
use crate::id::Offset;
use crate::log::Place;
use crate::log::test_rng::Rng;

const INTERVAL: usize = 10;

struct Log {
    marks: Vec<u32>,
    /// The payloads of the index blocks, by the offset that follows them.
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Log {
    /// `term` gives each record's leader. A term of 0 stands for an older release, which writes no index.
    fn new(marks: Vec<u32>, mut term: impl FnMut(u64) -> u64) -> Self {
        let (mut writer, mut blocks, mut log_mark) =
            (TimeIndexWriter::default(), BTreeMap::new(), 0);
        for (offset, mark) in (0..).zip(marks.iter().copied()) {
            let term = Term(term(offset));
            if writer.is_due(INTERVAL, term, offset) {
                blocks.extend(writer.close_interval(log_mark).map(|it| (offset, it)));
            }
            let entry = Entry {
                term,
                size: 1,
                sum: 0,
                place: Place::default(),
                first_offset: Offset(offset),
                record_count: 1,
            };
            if term.0 > 0 {
                writer.on_block(&entry, mark);
            }
            log_mark = log_mark.max(mark);
        }
        Self { marks, blocks }
    }

    /// The first match, and the reads of one interval that the search has taken.
    fn search(&self, mut from: u64, mark: u32) -> (Option<u64>, usize) {
        let end = self.marks.len() as u64;
        let mut search = TimeSearch::new(from..end, 1000 * i64::from(mark), INTERVAL as u64);
        for read_count in 0.. {
            match search.next(from) {
                SearchStep::End => return (None, read_count),
                SearchStep::Probe(it) => {
                    let mut near = self.blocks.range(it.start + 1..=it.end.min(it.start + 30));
                    search.on_probe(near.next().and_then(|it| TimeIndex::parse(it.1, *it.0)));
                }
                SearchStep::Scan(start) => {
                    from = end.min(start + INTERVAL as u64);
                    if let Some(found) = (start..from).find(|it| self.marks[*it as usize] >= mark) {
                        return (Some(found), read_count);
                    }
                }
            }
        }
        unreachable!("the loop has no end")
    }
}

#[test]
fn ascending_times_need_no_index() {
    assert!(Log::new((1..1000).collect(), |_| 1).blocks.is_empty());
    assert!(Log::new(vec![0; 1000], |_| 1).blocks.is_empty());
}

#[test]
fn a_search_takes_few_reads_after_strays() {
    for term_length in [u64::MAX, 30_000] {
        let mut marks = Vec::from_iter(1..=100_000);
        (marks[0], marks[500]) = (u32::MAX, 200_000);
        let log = Log::new(marks, |offset| 1 + offset / term_length);
        for mark in [600, 33_333, 99_999, 150_000] {
            let (found, read_count) = log.search(501, mark);
            assert_eq!(found, (mark <= 100_000).then_some(u64::from(mark) - 1));
            assert!(read_count <= 40, "{read_count} reads for {mark}");
        }
    }
}

#[test]
fn a_search_is_exact_with_any_times_leaders_and_missing_blocks() {
    for seed in 0..300 {
        let (mut rng, mut term) = (Rng::new(seed), 1);
        let rarity = 1 << rng.below(10);
        let mark = |offset: u32| match rng.chance(rarity) {
            true => rng.below(4000) as u32,
            false => offset,
        };
        let mut log = Log::new([5000].into_iter().chain((1..2000).map(mark)).collect(), |_| {
            term += u64::from(rng.chance(400));
            term * u64::from(term % 4 > 0)
        });
        log.blocks.retain(|_, _| !rng.chance(8));
        for _ in 0..20 {
            let (from, mark) = (rng.below(2000), 2 + rng.below(4200) as u32);
            let first = (from..2000).find(|it| log.marks[*it as usize] >= mark);
            assert_eq!(log.search(from, mark).0, first, "seed {seed}");
        }
    }
}

#[test]
fn only_ascending_ranges_below_the_block_are_valid() {
    for seed in 0..2000 {
        let mut rng = Rng::new(seed);
        let starts = Vec::from_iter((0..rng.below(4)).map(|_| rng.below(12)));
        let mut payload = vec![TAG_TIME_INDEX];
        for start in &starts {
            payload.put_u64_le(*start);
            payload.put_u32_le(rng.next() as u32);
        }
        let is_valid =
            !starts.is_empty() && [&starts[..], &[10]].concat().is_sorted_by(|a, b| a < b);
        assert_eq!(TimeIndex::parse(&payload, 10).is_some(), is_valid, "{starts:?}");
        payload.push(0);
        assert!(TimeIndex::parse(&payload, 10).is_none());
    }
}
