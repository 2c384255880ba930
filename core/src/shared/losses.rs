//! Decides whether a segment's spans are all known, so that its map may be written.
//!
//! A map says that its segment needs no other span of the files below its `next_file`, and files are deleted on that
//! evidence. A map that is written while a table or the earlier map is lost would cancel the spans of the lost list.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::GroupId;
use crate::log::segment::span::Segment;

/// What a read of a segment's map has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoredMap {
    Missing,
    Unreadable,
    Valid { next_file: u64 },
}

impl StoredMap {
    /// The map has the segment's spans in the files before this one.
    fn next_file(self) -> u64 {
        match self {
            Self::Valid { next_file } => next_file,
            Self::Missing | Self::Unreadable => 0,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The files whose spans memory lacks, because the start could not read their tables.
    pub(super) lost_tables: BTreeSet<u64>,
    /// The files whose tables are older than those that the start has read. They show which maps must exist.
    pub(super) unread_tables: Vec<u64>,
    /// For each segment with spans that memory lacks: the lowest `next_file` of a map that has them all.
    floors: BTreeMap<Segment, u64>,
}

impl Losses {
    /// Only the segment's map has its spans in the files before `next_file`.
    pub(super) fn require_map(&mut self, segment: Segment, next_file: u64) {
        let floor = self.floors.entry(segment).or_default();
        *floor = next_file.max(*floor);
    }

    pub(super) fn floor(&self, segment: Segment) -> u64 {
        self.floors.get(&segment).copied().unwrap_or(0)
    }

    /// A group's segments below a number are deleted.
    pub(super) fn release(&mut self, group: GroupId, below: u32) {
        self.floors.extract_if((group, 0)..(group, below), |_, _| true).for_each(drop);
    }

    /// Whether the map is known to be damaged, deleted, or replaced by an older one.
    pub(super) fn is_map_lost(&self, segment: Segment, map: StoredMap) -> bool {
        map == StoredMap::Unreadable || map.next_file() < self.floor(segment)
    }

    /// Whether this map and memory have all spans of the segment.
    pub(super) fn knows_all_spans(&self, segment: Segment, map: StoredMap) -> bool {
        let may_be_deleted = map == StoredMap::Missing && !self.unread_tables.is_empty();
        let lacks_table = self.lost_tables.range(map.next_file()..).next().is_some();
        !self.is_map_lost(segment, map) && !may_be_deleted && !lacks_table
    }

    /// Whether a start needs none of the lost tables up to this file, should they be put back.
    pub(super) fn may_leave(&self, file: u64) -> bool {
        self.lost_tables.range(..=file).next().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::StoredMap::{Missing, Unreadable, Valid};
    use super::*;

    const SEGMENT: Segment = (GroupId(1), 3);
    const NEIGHBOUR: Segment = (GroupId(2), 3);

    #[test]
    fn a_lost_table_concerns_only_the_maps_that_lack_its_spans() {
        let losses = Losses { lost_tables: BTreeSet::from([7]), ..Losses::default() };
        assert!(!losses.knows_all_spans(SEGMENT, Missing));
        assert!(!losses.knows_all_spans(SEGMENT, Valid { next_file: 7 }));
        assert!(losses.knows_all_spans(SEGMENT, Valid { next_file: 8 }));
        assert!(losses.may_leave(6) && !losses.may_leave(7));
    }

    #[test]
    fn a_lost_map_concerns_only_its_segment_until_that_is_deleted() {
        let mut losses = Losses::default();
        losses.require_map(SEGMENT, 5);
        for map in [Missing, Unreadable, Valid { next_file: 4 }] {
            assert!(losses.is_map_lost(SEGMENT, map) && !losses.knows_all_spans(SEGMENT, map));
        }
        assert!(losses.knows_all_spans(SEGMENT, Valid { next_file: 5 }));
        assert!(losses.knows_all_spans(NEIGHBOUR, Missing));
        losses.release(SEGMENT.0, 3);
        assert!(losses.is_map_lost(SEGMENT, Missing));
        losses.release(SEGMENT.0, 4);
        assert!(!losses.is_map_lost(SEGMENT, Missing));
    }

    #[test]
    fn a_missing_map_means_nothing_until_the_older_tables_are_read() {
        let losses = Losses { unread_tables: vec![1], ..Losses::default() };
        assert!(!losses.is_map_lost(SEGMENT, Missing) && !losses.knows_all_spans(SEGMENT, Missing));
        assert!(losses.knows_all_spans(SEGMENT, Valid { next_file: 2 }));
    }
}
