//! Sizes of parts of a log, estimated without reading it.

use super::Group;
use crate::id::{Index, Offset};
use crate::limits::LARGE_FRAGMENT_SIZE;
use crate::shard::replicas::segment_map::share_from;

impl Group {
    /// The bytes of the blocks from the first untrimmed record on.
    pub(crate) fn untrimmed_size(&self) -> u64 {
        let (tail, start) = (self.tail(), self.trims.start());
        if start >= tail.next_offset() {
            return 0;
        }
        let size = self.size_from(start);
        // A large record's fragments precede its block. Other blocks without records are small.
        let whole = self.first_index_at(start).map(|it| self.size_after(it));
        let has_fragments = |whole: &u64| *whole >= size + LARGE_FRAGMENT_SIZE as u64 / 2;
        whole.filter(has_fragments).unwrap_or(size)
    }

    /// The lowest index at which the log is known to end at `offset`.
    fn first_index_at(&self, offset: Offset) -> Option<Index> {
        let tail = self.tail();
        let last = offset.0.checked_sub(1).map(Offset);
        let index = last.and_then(|it| tail.index_of_offset(it)).unwrap_or(tail.base().index);
        let ends_there = tail.base_at(index).is_some_and(|it| it.next_offset == offset);
        let in_tail = ends_there.then_some(index);
        in_tail.into_iter().chain(self.segments.first_index_at(offset)).min()
    }

    /// The bytes from the block that has this offset on.
    fn size_from(&self, start: Offset) -> u64 {
        let tail = self.tail();
        let next_offset = |index| tail.base_at(index).unwrap_or(tail.base()).next_offset.0;
        let Some(index) = tail.index_of_offset(start) else {
            let end = next_offset(self.segmented);
            return self.segments.size_from(|it| it.next_offset.0, start.0, end)
                + tail.size_between(self.segmented, tail.last_index());
        };
        let before = Index(index.0 - 1);
        let offsets = next_offset(before)..next_offset(index);
        share_from(tail.size_between(before, index), offsets, start.0) + self.size_after(index)
    }

    /// The bytes of the blocks after `index`.
    pub(crate) fn size_after(&self, index: Index) -> u64 {
        let tail = self.tail();
        if index >= tail.base().index {
            return tail.size_between(index, tail.last_index());
        }
        self.segments.size_from(|it| it.prev_index.0, index.0, self.segmented.0)
            + tail.size_between(self.segmented, tail.last_index())
    }
}
