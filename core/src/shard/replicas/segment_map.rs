//! A log's synced segments and the sparse index into them.
//!
//! Everything but the headers is a cache. Without an index entry, a reader scans from an earlier
//! one.

use std::collections::VecDeque;
use std::ops::Range;

use crate::id::{Index, Offset, Term, UnixSeconds};
use crate::limits::{SECTOR_SIZE, SEGMENT_INDEX_COUNT_MAX};
use crate::log::Base;
use crate::log::block::BlockHeader;
use crate::log::footer::{FooterBuilder, SegmentPoint};
use crate::log::segment::SegmentHeader;
use crate::shard::Retention;

/// End positions of recent reads that are remembered.
const CURSOR_COUNT_MAX: usize = 8;

/// A disk with more unrepaired regions than this should be replaced.
const REENTRY_COUNT_MAX: usize = 256;

/// A sparse index entry: the position of a block, and its predecessor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) number: u32,
    pub(crate) position: u64,
    pub(crate) prev_index: Index,
    /// 0 if unknown; a follower cannot catch up from such a point.
    pub(crate) prev_term: Term,
    pub(crate) prev_sum: Option<u32>,
    /// The offset of the first record at or after this position.
    pub(crate) next_offset: Offset,
}

impl Point {
    pub(crate) fn of(number: u32, point: &SegmentPoint) -> Self {
        Self {
            number,
            position: point.position,
            prev_index: Index(point.index.0 - 1),
            prev_term: point.previous_term,
            prev_sum: None,
            next_offset: point.first_offset,
        }
    }

    pub(crate) fn after(number: u32, position: u64, block: &BlockHeader) -> Self {
        Self {
            number,
            position,
            prev_index: block.index,
            prev_term: block.term,
            prev_sum: Some(block.sum),
            next_offset: block.next_offset(),
        }
    }

    pub(crate) fn behind(number: u32, position: u64, before: &Base) -> Self {
        Self {
            number,
            position,
            prev_index: before.index,
            prev_term: before.term,
            prev_sum: Some(before.sum),
            next_offset: before.next_offset,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentFile {
    pub(crate) header: SegmentHeader,
    /// Synced bytes without the footer; 0 if the header that recorded it is lost.
    pub(crate) size: u64,
    /// Counts rebuilds since startup. Positions are valid for one layout only.
    pub(crate) layout: u32,
}

impl SegmentFile {
    /// The point of the first block.
    fn begin(&self) -> Point {
        Point {
            number: self.header.segment,
            position: u64::from(self.header.state.head_size),
            prev_index: Index(self.header.first_index.0 - 1),
            prev_term: self.header.previous_term,
            prev_sum: Some(self.header.previous_sum),
            next_offset: self.header.first_offset,
        }
    }
}

#[derive(Debug)]
struct SegmentIndex {
    number: u32,
    points: Vec<Point>,
}

#[derive(Debug)]
pub(crate) struct SegmentMap {
    /// Consecutive numbers. The last is the active segment.
    files: VecDeque<SegmentFile>,
    next_number: u32,
    /// The index of the active segment.
    growing: FooterBuilder,
    /// Indexes of sealed segments, oldest first.
    indexes: VecDeque<SegmentIndex>,
    /// Where recent reads ended, oldest first.
    cursors: VecDeque<Point>,
    /// Points after unrepaired corruption, which readers cannot scan past.
    reentries: Vec<Point>,
}

impl SegmentMap {
    /// `growing_size` and `blocks_sum` describe the active segment, as in a checkpoint.
    pub(crate) fn recovered(
        headers: &[SegmentHeader],
        growing_size: u64,
        blocks_sum: u32,
        next_number: u32,
    ) -> Self {
        let sizes = headers.iter().skip(1).map(|header| header.previous_size);
        let files = headers.iter().zip(sizes.chain([growing_size]));
        Self {
            files: files
                .map(|(header, size)| SegmentFile { header: *header, size, layout: 0 })
                .collect(),
            next_number,
            growing: FooterBuilder::resumed(blocks_sum, growing_size),
            indexes: VecDeque::new(),
            cursors: VecDeque::new(),
            reentries: Vec::new(),
        }
    }

    pub(crate) fn last(&self) -> Option<&SegmentFile> {
        self.files.back()
    }

    pub(crate) fn growing(&self) -> &FooterBuilder {
        &self.growing
    }

    pub(crate) fn first(&self) -> Option<&SegmentFile> {
        self.files.front()
    }

    /// The number of the first segment, or of the next if there is none.
    pub(crate) fn first_number(&self) -> u32 {
        self.first().map_or(self.next_number, |file| file.header.segment)
    }

    pub(crate) fn next_number(&self) -> u32 {
        self.next_number
    }

    pub(crate) fn has_several(&self) -> bool {
        self.files.len() > 1
    }

    /// The first segment to keep for a log that starts at `start`. It serves as the snapshot, so it
    /// is the latest one up to `start` whose state is known. Without such a segment, it is the one
    /// that holds `start`, because only a first segment is rebuilt from a peer's snapshot.
    pub(crate) fn number_at(&self, start: Offset) -> u32 {
        let is_before = |file: &SegmentFile| file.header.first_offset <= start;
        let count = self.files.partition_point(is_before);
        let mut candidates = self.files.iter().take(count).rev();
        let known = candidates.clone().find(|file| file.header.state.is_known());
        let first = known.or_else(|| candidates.next());
        first.map_or(self.first_number(), |file| file.header.segment)
    }

    pub(crate) fn release_below(&mut self, number: u32) {
        while let Some(file) = self.files.front()
            && file.header.segment < number
        {
            assert!(self.files.len() > 1, "the active segment is kept");
            self.files.pop_front();
        }
        self.indexes.retain(|index| index.number >= number);
        self.cursors.retain(|cursor| cursor.number >= number);
        self.reentries.retain(|reentry| reentry.number >= number);
    }

    /// The start that retention allows; `None` if no segment has expired. A segment's age is that of the next
    /// one that has a date.
    pub(crate) fn kept_from(&self, retention: &Retention, date: UnixSeconds) -> Option<Offset> {
        let mut size: u64 = self.files.iter().map(|file| file.size).sum();
        let mut kept = None;
        for (file, next) in self.files.iter().zip(self.files.iter().skip(1)) {
            let made_at = next.header.made_at;
            let is_dated = made_at.0 > 0 && date.0 > 0;
            let age = date.0.saturating_sub(made_at.0);
            // Both dates are whole seconds, so the true age may be almost one less.
            let is_old = retention.seconds.is_some_and(|max| is_dated && age > max);
            size -= file.size;
            let is_more = retention.bytes.is_some_and(|min| size >= min);
            if is_old || is_more {
                kept = Some(next.header.first_offset);
            } else if made_at.0 > 0 {
                break;
            }
        }
        kept
    }

    /// The start of the fewest newest segments that hold `bytes` of blocks; `None` if all hold less. It does
    /// not count a file's head or final padding, which are a large part of a small one.
    pub(crate) fn start_of_newest(&self, bytes: u64) -> Option<Offset> {
        let mut size = 0;
        let file = self.files.iter().rev().find(|file| {
            size += file.size.saturating_sub(file.begin().position + SECTOR_SIZE as u64);
            size >= bytes
        });
        file.map(|file| file.header.first_offset)
    }

    pub(crate) fn size(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    /// The bytes from the place where `key` reaches `from`. `end` is the key after the last block.
    /// Beyond the nearest known point, this assumes that the segment's bytes are spread evenly.
    pub(crate) fn size_from(&self, key: impl Fn(&Point) -> u64, from: u64, end: u64) -> u64 {
        let Some(point) = self.last_where(|point| key(point) <= from) else {
            return self.size();
        };
        let mut files = self.files.iter().skip_while(|it| it.header.segment < point.number);
        let rest = files.next().map_or(0, |it| it.size.saturating_sub(point.position));
        let end = files.clone().next().map_or(end, |next| key(&next.begin()));
        share_from(rest, key(&point)..end, from) + files.map(|it| it.size).sum::<u64>()
    }

    /// The lowest index at which the log is known to end at `offset`.
    pub(crate) fn first_index_at(&self, offset: Offset) -> Option<Index> {
        let last = self.last_where(|it| it.next_offset <= offset);
        let earlier = |point: &Point| self.last_where(|it| it.prev_index < point.prev_index);
        let points = std::iter::successors(last, earlier);
        let first = points.take_while(|it| it.next_offset == offset).last();
        first.map(|it| it.prev_index)
    }

    /// Whether a segment was rebuilt since it had this layout.
    pub(crate) fn is_replaced(&self, number: u32, layout: u32) -> bool {
        self.file(number).is_some_and(|file| file.layout != layout)
    }

    pub(crate) fn file(&self, number: u32) -> Option<&SegmentFile> {
        let first = self.files.front()?.header.segment;
        self.files.get(number.checked_sub(first)? as usize)
    }

    /// Records a synced write to the active segment or to a new one.
    pub(crate) fn grow(&mut self, file: SegmentFile, growing: FooterBuilder) {
        let number = file.header.segment;
        match self.files.back_mut() {
            Some(last) if last.header.segment == number => {
                assert!(file.size > last.size, "segments only grow");
                *last = file;
            }
            last => {
                assert!(
                    last.is_none_or(|last| last.header.segment + 1 == number),
                    "segments have no gaps"
                );
                // Keeps the index of the segment just sealed.
                let points = self.growing.points().iter();
                let points = points.map(|point| Point::of(number.saturating_sub(1), point));
                let points: Vec<Point> = points.collect();
                self.files.push_back(file);
                if !points.is_empty() {
                    self.put_index(number - 1, points);
                }
            }
        }
        self.growing = growing;
        self.next_number = number + 1;
    }

    /// Whether a segment is sealed and its footer's index is not cached.
    pub(crate) fn lacks_index(&self, number: u32) -> bool {
        let is_sealed = self.last().is_some_and(|last| number < last.header.segment);
        is_sealed && self.indexes.iter().all(|index| index.number != number)
    }

    pub(crate) fn put_index(&mut self, number: u32, points: Vec<Point>) {
        self.indexes.retain(|index| index.number != number);
        if self.indexes.len() == SEGMENT_INDEX_COUNT_MAX {
            self.indexes.pop_front();
        }
        self.indexes.push_back(SegmentIndex { number, points });
    }

    /// Remembers where a read ended.
    pub(crate) fn learn(&mut self, point: Point) {
        // The end of a segment is the beginning of the next.
        let is_within = self.file(point.number).is_some_and(|file| point.position < file.size);
        if !is_within || self.cursors.contains(&point) {
            return;
        }
        if self.cursors.len() == CURSOR_COUNT_MAX {
            self.cursors.pop_front();
        }
        self.cursors.push_back(point);
    }

    /// Whether a recent read ended just before this record.
    pub(crate) fn has_cursor_at(&self, offset: Offset) -> bool {
        self.cursors.iter().any(|it| it.next_offset == offset)
    }

    /// The position of the first index entry beyond the block at a point, or else the segment's size.
    pub(crate) fn boundary_after(&self, from: &Point) -> Option<u64> {
        let (number, next) = (from.number, from.prev_index.next());
        let file = self.file(number)?;
        let position = match self.indexes.iter().find(|index| index.number == number) {
            Some(SegmentIndex { points, .. }) => {
                let at = points.partition_point(|point| point.prev_index < next);
                points.get(at).map(|point| point.position)
            }
            None if self.lacks_index(number) => None,
            None => {
                let points = self.growing.points();
                let at = points.partition_point(|point| point.index <= next);
                points.get(at).map(|point| point.position)
            }
        };
        Some(position.unwrap_or(file.size))
    }

    pub(crate) fn add_reentry(&mut self, point: Point) {
        if !self.reentries.contains(&point) && self.reentries.len() < REENTRY_COUNT_MAX {
            self.reentries.push(point);
        }
    }

    /// The offset at which reading can resume after a lost block.
    pub(crate) fn offset_after(&self, lost: Index) -> Option<Offset> {
        let begins = self.files.iter().map(SegmentFile::begin);
        let mut points = begins.chain(self.reentries.iter().copied());
        let behind = points.find(|point| point.prev_index == lost);
        behind.map(|point| point.next_offset)
    }

    /// Records a rebuilt segment, and drops its old positions.
    pub(crate) fn replace(&mut self, new: SegmentFile, built: FooterBuilder) {
        let number = new.header.segment;
        self.cursors.retain(|point| point.number != number);
        self.reentries.retain(|point| point.number != number);
        let first = self.first_number();
        let at = (number - first) as usize;
        let file = self.files.get_mut(at);
        let file = file.expect("the segment exists");
        let was = std::mem::replace(file, new);
        file.layout = was.layout + 1;
        assert!(was.size == new.size || was.size == 0, "the size changed");
        if was.size == 0 {
            // The next segment's header is still to be rebuilt.
            let next = self.files.get_mut(at + 1);
            next.expect("it is not the active segment").header.previous_size = new.size;
        }
        if self.last().is_some_and(|last| last.header.segment == number) {
            self.growing = built;
            return;
        }
        let points = built.points().iter();
        let points = points.map(|point| Point::of(number, point)).collect();
        self.put_index(number, points);
    }

    pub(crate) fn first_point(&self, number: u32) -> Option<Point> {
        self.file(number).map(SegmentFile::begin)
    }

    /// The last known point at or before a block.
    pub(crate) fn point_of_index(&self, index: Index) -> Option<Point> {
        self.last_where(|point| point.prev_index < index)
    }

    /// The last known point at or before a record.
    pub(crate) fn point_of_offset(&self, offset: Offset) -> Option<Point> {
        self.last_where(|point| point.next_offset <= offset)
    }

    /// `is_before` must hold for a prefix of the log.
    fn last_where(&self, is_before: impl Fn(&Point) -> bool) -> Option<Point> {
        let count = self.files.partition_point(|file| is_before(&file.begin()));
        let file = &self.files[count.checked_sub(1)?];
        let number = file.header.segment;
        let last = |points: &[Point]| {
            let count = points.partition_point(&is_before);
            count.checked_sub(1).map(|at| points[at])
        };
        let growing = self.growing.points();
        let in_growing = || {
            let count = growing.partition_point(|point| is_before(&Point::of(number, point)));
            count.checked_sub(1).map(|at| Point::of(number, &growing[at]))
        };
        let index = self.indexes.iter().find(|index| index.number == number);
        let indexed = match index {
            Some(index) => last(&index.points),
            None if count == self.files.len() => in_growing(),
            None => None,
        };
        let cursors = self.cursors.iter().copied();
        let cursors = cursors.filter(|point| point.number == number && is_before(point));
        let reentries = self.reentries.iter().copied();
        let reentries = reentries.filter(|point| point.number == number && is_before(point));
        let known = cursors.chain(reentries).chain(indexed).chain([file.begin()]);
        known.max_by_key(|point| (point.prev_index, point.position))
    }
}

/// The part of `size` that falls on `from` and later, if it is spread evenly over `range`.
pub(super) fn share_from(size: u64, range: Range<u64>, from: u64) -> u64 {
    let count = range.end.saturating_sub(range.start);
    let later = range.end.saturating_sub(from).min(count);
    (u128::from(size) * u128::from(later) / u128::from(count.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, GroupId, Term, UnixSeconds};
    use crate::log::segment::StatePlace;

    const STATE: StatePlace = StatePlace { voter_count: 3, ..StatePlace::NONE };
    const HEAD_SIZE: u64 = STATE.head_size as u64;
    const FILE_SIZE: u64 = HEAD_SIZE + 8_192;

    /// Blocks of 1000 bytes and two records each, eight to a file, which has a point before its
    /// fifth once it is sealed.
    fn file(number: u32) -> SegmentFile {
        let before = u64::from(number) * 8;
        SegmentFile {
            header: SegmentHeader {
                cluster: ClusterId(1),
                node_tag: 2,
                group: GroupId(3),
                segment: number,
                first_index: Index(before + 1),
                first_offset: Offset(before * 2),
                previous_term: Term(4),
                previous_sum: 5,
                previous_size: FILE_SIZE,
                made_at: UnixSeconds(0),
                state: STATE,
            },
            size: FILE_SIZE,
            layout: 0,
        }
    }

    fn point(number: u32, block: u64) -> Point {
        let before = u64::from(number) * 8 + block;
        Point {
            number,
            position: HEAD_SIZE + 1000 * block,
            prev_index: Index(before),
            prev_term: Term(4),
            prev_sum: (block == 0).then_some(5),
            next_offset: Offset(before * 2),
        }
    }

    fn map(count: u32) -> SegmentMap {
        let headers: Vec<SegmentHeader> = (0..count).map(|number| file(number).header).collect();
        SegmentMap::recovered(&headers, FILE_SIZE, 0, count)
    }

    #[test]
    fn the_size_from_an_offset_falls_with_each_record() {
        let mut map = map(3);
        map.put_index(1, vec![point(1, 4)]);
        let size = |map: &SegmentMap, from| map.size_from(|it| it.next_offset.0, from, 48);
        assert!((0..48).all(|from| size(&map, from) > size(&map, from + 1)));
        assert_eq!(size(&map, 24), 8_192 - 4_000 + FILE_SIZE);
        assert_eq!([40, 48].map(|from| size(&map, from)), [4_096, 0]);
        map.release_below(2);
        assert_eq!(size(&map, 0), FILE_SIZE);
    }

    #[test]
    fn the_nearest_earlier_point_is_found() {
        let mut map = map(3);
        assert!(map.lacks_index(0) && map.lacks_index(1) && !map.lacks_index(2));
        map.put_index(1, vec![point(1, 4)]);
        assert!(!map.lacks_index(1));
        map.learn(point(1, 6));
        map.learn(point(1, 2));
        let known = [(1, 0), (1, 2), (1, 4), (1, 6), (2, 0)].map(|(number, at)| point(number, at));
        for before in 8..18 {
            let wanted = known.iter().rfind(|point| point.prev_index.0 <= before);
            let index = Index(before + 1);
            assert_eq!(map.point_of_index(index).as_ref(), wanted, "{index}");
            for offset in [Offset(before * 2), Offset(before * 2 + 1)] {
                assert_eq!(map.point_of_offset(offset).as_ref(), wanted, "{offset}");
            }
        }
        assert_eq!(map.point_of_index(Index(0)), None);
        assert_eq!(map.first_point(3), None);
    }

    #[test]
    fn whole_segments_below_the_start_are_dropped() {
        let mut map = map(4);
        for (start, number) in [(0, 0), (15, 0), (16, 1), (47, 2), (48, 3), (999, 3)] {
            assert_eq!(map.number_at(Offset(start)), number, "{start}");
        }
        map.put_index(0, vec![point(0, 4)]);
        map.learn(point(1, 3));
        map.release_below(2);
        assert_eq!((map.first_number(), map.next_number()), (2, 4));
        assert_eq!(map.point_of_index(Index(16)), None);
        assert_eq!(map.point_of_index(Index(17)), Some(point(2, 0)));
        assert!(map.file(1).is_none() && map.file(2).is_some());
        assert!(map.indexes.is_empty() && map.cursors.is_empty());
        // After a snapshot there is no segment, but the numbering continues.
        let empty = SegmentMap::recovered(&[], 0, 0, 7);
        assert_eq!((empty.first_number(), empty.number_at(Offset(5))), (7, 7));
    }

    #[test]
    fn retention_applies_by_size_and_by_age() {
        let mut map = map(4);
        for (file, made_at) in map.files.iter_mut().zip([100, 200, 300, 0]) {
            file.header.made_at = UnixSeconds(made_at);
        }
        let kept = |bytes, seconds, date| {
            let kept = map.kept_from(&Retention { bytes, seconds }, UnixSeconds(date));
            kept.map(|offset| offset.0)
        };
        let size = FILE_SIZE;
        assert_eq!(kept(None, None, 999), None);
        assert_eq!(kept(Some(3 * size), None, 0), Some(16));
        assert_eq!(kept(Some(3 * size + 1), None, 0), None);
        assert_eq!(kept(Some(0), None, 0), Some(48), "the active segment is kept");
        // A segment's records are at least as old as the next segment.
        assert_eq!(kept(None, Some(50), 250), None);
        assert_eq!(kept(None, Some(50), 251), Some(16));
        // Without a date nothing expires.
        assert_eq!(kept(None, Some(50), 999), Some(32));
        assert_eq!(kept(None, Some(50), 0), None);
        assert_eq!(kept(Some(2 * size), Some(50), 250), Some(32), "either limit trims");
    }

    #[test]
    fn segments_without_a_date_expire_with_the_next_dated_one() {
        let kept = |dates: [u64; 4], bytes, date| {
            let mut map = map(4);
            for (file, made_at) in map.files.iter_mut().zip(dates) {
                file.header.made_at = UnixSeconds(made_at);
            }
            let kept = map.kept_from(&Retention { bytes, seconds: Some(50) }, UnixSeconds(date));
            kept.map(|offset| offset.0)
        };
        assert_eq!(kept([0, 0, 0, 0], None, 999), None);
        assert_eq!(kept([0, 0, 200, 300], None, 250), None);
        assert_eq!(kept([0, 0, 200, 300], None, 251), Some(32));
        assert_eq!(kept([0, 0, 0, 300], Some(3 * FILE_SIZE), 251), Some(16));
        // A young segment still protects a later one whose clock was behind.
        assert_eq!(kept([0, 300, 0, 100], None, 251), None);
    }

    #[test]
    fn the_index_cache_is_bounded() {
        let count = 3 * CURSOR_COUNT_MAX as u32;
        let mut map = map(count);
        for number in 0..count {
            map.put_index(number, vec![point(number, 4)]);
            map.learn(point(number, 6));
            assert_eq!(
                map.point_of_index(Index(u64::from(number) * 8 + 8)),
                Some(point(number, 6))
            );
        }
        assert_eq!(map.indexes.len(), SEGMENT_INDEX_COUNT_MAX);
        assert_eq!(map.cursors.len(), CURSOR_COUNT_MAX);
        assert!(map.lacks_index(0), "the least recently used index is evicted");
        assert_eq!(map.point_of_index(Index(8)), Some(point(0, 0)));
        // The end of a file is not remembered.
        map.learn(Point { position: FILE_SIZE, ..point(5, 8) });
        assert_eq!(map.point_of_index(Index(48)), Some(point(5, 0)));
    }

    #[test]
    fn sealing_a_segment_keeps_its_index() {
        let mut map = SegmentMap::recovered(&[], 0, 0, 0);
        let mut growing = FooterBuilder::new(HEAD_SIZE);
        let entry = crate::log::Entry {
            term: Term(4),
            size: 600_000,
            sum: 1,
            place: crate::log::Place::default(),
            first_offset: Offset(0),
            record_count: 1,
        };
        growing.push(&entry, Index(1), HEAD_SIZE, Term(4));
        growing.push(&entry, Index(2), HEAD_SIZE + 600_000, Term(4));
        let mut first = file(0);
        first.size = 1 << 21;
        map.grow(first, growing);
        let inner = map.point_of_index(Index(2)).expect("a point");
        assert_eq!((inner.number, inner.position), (0, HEAD_SIZE + 600_000));
        map.grow(file(1), FooterBuilder::new(HEAD_SIZE));
        assert!(!map.lacks_index(0));
        assert_eq!(map.point_of_index(Index(2)), Some(inner));
        assert_eq!(map.point_of_index(Index(9)), Some(point(1, 0)));
    }
}
