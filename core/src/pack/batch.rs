//! Decides which writes are packed and which are merged, and orders the disk operations.

use std::collections::VecDeque;

use bytes::Bytes;

use super::format::{self, ENTRY_COUNT_MAX, Entry, PACKED_SIZE_MAX, Segment};
use super::index::{PackIndex, Packed};
use crate::bugs::{self, Bug};
use crate::id::GroupId;
use crate::limits::{PACK_LOG_COUNT_MIN, SEGMENT_WRITE_COUNT_MAX};
use crate::shard::SegmentWriteId;
use crate::topology::CATALOG;

/// Segments that one batch merges because the packs are too many or too large. Each is open meanwhile.
const EVICTED_COUNT_MAX: usize = 128;

const _: () = assert!(SEGMENT_WRITE_COUNT_MAX + EVICTED_COUNT_MAX <= ENTRY_COUNT_MAX);

/// A segment's packed writes are merged each time that it has grown by this much.
const MERGE_INTERVAL: u64 = 96 << 10;

/// The number of the interval that has this position. Each log's intervals are shifted by another amount, so that logs that
/// grow alike are merged at an even rate from their first write on.
fn merge_period(group: GroupId, position: u64) -> u64 {
    // Steps of the golden ratio cover the range evenly, also for the groups of one shard.
    let shift = (u64::from(group.0.wrapping_mul(0x9e37_79b9)) * MERGE_INTERVAL) >> 32;
    (position + shift) / MERGE_INTERVAL
}

/// The fields of an [`Effect::SegmentWrite`](crate::shard::Effect::SegmentWrite).
#[derive(Clone, Debug)]
pub struct PackWrite {
    /// Identifies the write to the shard.
    pub write: SegmentWriteId,
    /// The segment.
    pub segment: Segment,
    /// The position in the segment.
    pub position: u64,
    /// Whole sectors.
    pub buffer: Bytes,
}

/// A disk operation. It must be durable, directory entries included, before the next starts.
#[derive(Debug)]
pub enum Step {
    /// Write to these segment files.
    Merge(Vec<Merge>),
    /// Create a pack, and [`add`](PackIndex::add) it. If that fails, durably remove the file: its header
    /// may be valid, and the writes may be repeated elsewhere.
    Write(NewPack),
    /// Delete the pack with this number, and [`remove`](PackIndex::remove) it. Earlier reads must not be affected.
    /// A later pack may be all that marks an earlier one as merged.
    Delete(u64),
}

/// What goes into one segment's file.
#[derive(Debug)]
pub struct Merge {
    /// The segment.
    pub segment: Segment,
    packed: Option<Packed>,
    /// It supersedes the pieces from its position on.
    write: Option<PackWrite>,
}

/// A pack to write.
#[derive(Debug)]
pub struct NewPack {
    /// The number in its name.
    pub number: u64,
    writes: Vec<(Segment, u64, Bytes)>,
}

/// The remaining steps of a batch. If one fails, the host drops the batch and refuses all its writes.
#[derive(Debug)]
pub struct Batch {
    steps: VecDeque<Step>,
    deletes: bool,
}

impl PackIndex {
    /// Whether a write must go through a batch, on a shard with that many logs.
    #[must_use]
    pub fn wants(&self, segment: Segment, position: u64, size: usize, log_count: usize) -> bool {
        position > 0 && size < PACKED_SIZE_MAX && log_count >= PACK_LOG_COUNT_MIN
            || self.holds(segment)
    }

    /// Whether a write stays in a pack, instead of being merged with the pieces before it.
    fn keeps(&self, write: &PackWrite) -> bool {
        let ((group, _), size) = (write.segment, write.buffer.len());
        let first = self.pieces(write.segment).first();
        let start = first.map_or(write.position, |piece| piece.position);
        let end = write.position + size as u64;
        // The catalog is rarely trimmed, and one of its writes would keep all later packs.
        group != CATALOG
            && write.position > 0
            && size < PACKED_SIZE_MAX
            && merge_period(group, start) == merge_period(group, end)
    }
}

impl Batch {
    /// Makes writes to different segments durable, and deletes the packs that are not needed.
    #[must_use]
    pub fn store(index: &PackIndex, writes: &[PackWrite]) -> Self {
        let (small, large): (Vec<_>, Vec<_>) = writes.iter().partition(|write| index.keeps(write));
        let mut evicted = match index.is_crowded() {
            true => index.oldest(EVICTED_COUNT_MAX),
            false => Vec::new(),
        };
        evicted.retain(|segment| large.iter().all(|write| write.segment != *segment));
        let evicted = evicted.into_iter().map(|segment| (segment, None));
        let large = large.into_iter().map(|it| (it.segment, Some(it.clone())));
        Self::new(index, evicted.chain(large), &small, true)
    }

    /// Moves the oldest packed writes into their segments' files, and deletes the packs that this empties.
    #[must_use]
    pub fn evict(index: &PackIndex) -> Self {
        let oldest = index.oldest(EVICTED_COUNT_MAX).into_iter();
        Self::new(index, oldest.map(|it| (it, None)), &[], true)
    }

    /// Moves a segment's packed writes into its file. It must end before the file is replaced, and goes on
    /// if a corrupt file refuses the merge, because the replacement has the data.
    #[must_use]
    pub fn unpack(index: &PackIndex, segment: Segment) -> Self {
        let is_needed = index.holds(segment) && !bugs::is_on(Bug::PiecesSurviveReplacement);
        Self::new(index, is_needed.then_some((segment, None)).into_iter(), &[], false)
    }

    fn new(
        index: &PackIndex,
        merged: impl Iterator<Item = (Segment, Option<PackWrite>)>,
        small: &[&PackWrite],
        deletes: bool,
    ) -> Self {
        let merges = Vec::from_iter(merged.map(|(segment, write)| Merge {
            segment,
            packed: index.packed(segment),
            write,
        }));
        let emptied = merges.iter().filter(|merge| merge.packed.is_some());
        let markers = emptied.map(|merge| (merge.segment, 0, Bytes::new()));
        let small = small.iter().map(|it| (it.segment, it.position, it.buffer.clone()));
        let (number, writes) = (index.next_number(), Vec::from_iter(markers.chain(small)));
        let mut steps = [
            (!merges.is_empty()).then_some(Step::Merge(merges)),
            (!writes.is_empty()).then_some(Step::Write(NewPack { number, writes })),
        ];
        if bugs::is_on(Bug::MergeRecordedBeforeSync) {
            steps.reverse();
        }
        let steps = steps.into_iter().flatten().collect();
        Self { steps, deletes }
    }

    /// The next step, once the previous one is durable. `None` if the batch's writes are durable.
    pub fn next_step(&mut self, index: &PackIndex) -> Option<Step> {
        let deletion = || index.obsolete().filter(|_| self.deletes).map(Step::Delete);
        self.steps.pop_front().or_else(deletion)
    }
}

impl Merge {
    /// Whether a missing file is created. Otherwise the segment was deleted, and the merge is skipped.
    #[must_use]
    pub fn may_create(&self) -> bool {
        self.write.is_some()
    }

    /// The contiguous ranges to write, with their positions. `read` is as for [`Packed::fill`].
    pub fn runs<E>(
        &self,
        mut read: impl FnMut(u64, u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<Vec<(u64, Vec<u8>)>, E> {
        let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
        let write = self.write.as_ref();
        if let Some(packed) = &self.packed {
            let end = write.map_or(u64::MAX, |write| write.position);
            let count = packed.pieces.partition_point(|piece| piece.position < end);
            for run in packed.pieces[..count].chunk_by(|a, b| a.end() >= b.position) {
                let (position, mut bytes) = (run[0].position, Vec::new());
                let size = run[run.len() - 1].end().min(end) - position;
                packed.fill(position, size as usize, &mut bytes, &mut read)?;
                runs.push((position, bytes));
            }
        }
        match (runs.last_mut(), write) {
            (Some((at, bytes)), Some(write)) if *at + bytes.len() as u64 == write.position => {
                bytes.extend_from_slice(&write.buffer);
            }
            (_, write) => runs.extend(write.map(|it| (it.position, it.buffer.to_vec()))),
        }
        Ok(runs)
    }
}

impl NewPack {
    /// Puts the file's bytes in `pack`, and returns its entries.
    pub fn encode(&self, pack: &mut Vec<u8>) -> Vec<Entry> {
        let writes = self.writes.iter().map(|(segment, at, bytes)| (*segment, *at, &bytes[..]));
        format::encode(&Vec::from_iter(writes), pack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_that_grow_alike_are_merged_at_an_even_rate() {
        const LOG_COUNT: u32 = 1_200;
        let buffer = Bytes::from(vec![1; 8 << 10]);
        let mut index = PackIndex::new(u64::MAX / 4);
        for round in 1..=24 {
            let write = |group| PackWrite {
                write: SegmentWriteId(0),
                segment: (GroupId(group), 0),
                position: round * buffer.len() as u64,
                buffer: buffer.clone(),
            };
            let writes = Vec::from_iter((1..=LOG_COUNT).map(write));
            let mut merged_count = 0;
            for writes in writes.chunks(128) {
                let mut batch = Batch::store(&index, writes);
                while let Some(step) = batch.next_step(&index) {
                    match step {
                        Step::Merge(merges) => merged_count += merges.len(),
                        Step::Write(pack) => {
                            let mut bytes = Vec::new();
                            let entries = pack.encode(&mut bytes);
                            index.add(pack.number, bytes.len() as u64, &entries);
                        }
                        Step::Delete(number) => index.remove(number),
                    }
                }
            }
            assert!((90..=110).contains(&merged_count), "{merged_count} merges in round {round}");
        }
    }
}
