//! The boundaries of a log's segments, as known without reading them.

use super::Group;
use crate::id::{Index, Offset};
use crate::log::Base;
use crate::log::checkpoint::Checkpoint;
use crate::log::producers::ProducerTable;
use crate::shard::common::BlockRef;
use crate::shard::replicas::SegmentFile;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) file: SegmentFile,
    /// The block before its first.
    pub(crate) before: Base,
    /// Index and checksum of its last block.
    pub(crate) last: Index,
    pub(crate) sum: u32,
    /// Whether a footer ends it.
    pub(crate) is_sealed: bool,
}

impl Extent {
    pub(crate) fn end(&self) -> BlockRef {
        BlockRef { index: self.last, sum: self.sum }
    }
}

impl Group {
    pub(crate) fn segment_extent(&self, number: u32) -> Option<Extent> {
        let map = &self.segments;
        let file = *map.file(number)?;
        let header = file.header;
        let next = map.file(number + 1).map(|next| next.header);
        let (last, sum) = match next {
            Some(next) => (Index(next.first_index.0 - 1), next.previous_sum),
            None => (self.segmented, self.segmented_sum),
        };
        Some(Extent {
            file,
            before: Base::of_segment(&header),
            last,
            sum,
            is_sealed: next.is_some(),
        })
    }

    pub(crate) fn last_of_segment(&self, number: u32) -> Option<Base> {
        match self.segments.file(number + 1) {
            Some(next) => Some(Base::of_segment(&next.header)),
            None => self.tail().base_at(self.segmented),
        }
    }

    /// Whether untrimmed blocks were in a first segment whose header is lost.
    pub(crate) fn is_front_lost(&self) -> bool {
        let first = self.segments.first();
        first.is_some_and(|first| first.header.first_offset > self.trims.start())
    }

    /// The offset from which blocks must stay. A large append at the log's start may have fragments before
    /// the block and the segment that hold that offset, but none before the record that precedes its block.
    /// `None` if there is no such record, so that all blocks stay.
    pub(crate) fn stored_start(&self) -> Option<Offset> {
        let (start, end) = (self.trims.start(), self.end_offset());
        // A replica that is behind the start may have fragments whose stub will reach beyond it.
        let large_end = self.producers().state().large_end;
        if start >= large_end && large_end <= end {
            return Some(start);
        }
        let block_start = self.block_start(start.min(end));
        block_start.0.checked_sub(1).map(Offset)
    }

    /// The first offset of the block that holds `offset`. For a block that has left the tail, it is that of
    /// its segment.
    fn block_start(&self, offset: Offset) -> Offset {
        let (tail, segments) = (self.tail(), &self.segments);
        let index = tail.index_of_offset(offset);
        let before = index.and_then(|it| tail.base_at(Index(it.0.checked_sub(1)?)));
        let segment = segments.file(segments.number_at(offset));
        match (before, segment) {
            (Some(before), _) => before.next_offset,
            (None, Some(it)) if offset < self.end_offset() => it.header.first_offset.min(offset),
            (None, _) => offset,
        }
    }

    /// The first segment that must stay.
    pub(crate) fn first_needed_segment(&self) -> u32 {
        let needed = self.stored_start().map(|it| self.segments.number_at(it));
        needed.unwrap_or_else(|| self.segments.first_number())
    }

    /// Whether the first segment can be deleted.
    pub(crate) fn has_trimmed_segment(&self) -> bool {
        self.segments.has_several() && self.first_needed_segment() > self.segments.first_number()
    }

    /// Whether a rebuild may drop trimmed blocks: this is the first segment, and older ones are
    /// deleted.
    pub(crate) fn may_move_start(&self, number: u32) -> bool {
        let is_trimmed = self.trims.start() > Offset(0) && self.removal.is_none();
        is_trimmed && number == self.segments.first_number()
    }

    /// A checkpoint that continues the log after `base`, in a new segment.
    pub(crate) fn checkpoint_at(
        &self,
        base: Base,
        producers: ProducerTable,
        start: Offset,
    ) -> Checkpoint {
        let number = self.segments.next_number();
        Checkpoint {
            group: self.id,
            index: base.index,
            term: base.term,
            block_sum: base.sum,
            next_offset: base.next_offset,
            segment: number,
            segment_size: 0,
            blocks_sum: 0,
            start,
            first_segment: number,
            restores: false,
            producers,
        }
    }

    /// For an alarm about lost records before `end`. Operators trim to an offset that it names.
    pub(crate) fn describe_loss(&self, end: Offset) -> String {
        if end < self.trims.start() {
            "; reads do not need these blocks".into()
        } else if self.log.is_kept() {
            // Its offsets are not those of the user's log.
            String::new()
        } else {
            format!("; readable records resume at offset {end}")
        }
    }

    /// The first block that this replica still stores.
    pub(crate) fn first_kept(&self) -> Index {
        let first = self.segments.first();
        first.map_or(self.segmented.next(), |first| first.header.first_index)
    }
}
