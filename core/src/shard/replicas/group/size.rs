//! Sizes of parts of a log, estimated without reading it.

use super::Group;
use crate::id::Index;
use crate::shard::replicas::segment_map::share_from;

impl Group {
    /// The bytes of the blocks from the first untrimmed record on.
    pub(crate) fn untrimmed_size(&self) -> u64 {
        let (tail, start) = (self.tail(), self.trims.start());
        if start >= tail.next_offset() {
            return 0;
        }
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
        (self.segments).size_from(|it| it.prev_index.0, index.0, self.segmented.0)
            + tail.size_between(self.segmented, tail.last_index())
    }
}
