//! Checks that a segment reads as it was written, wherever packs keep its bytes.
//!
//! A node would rebuild a segment that packs have corrupted, so no other checker would notice.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::id::GroupId;
use crate::pack::Segment;
use crate::shard::SegmentWriteId;

/// One disk's acknowledged segment writes. It outlives processes.
#[derive(Debug, Default)]
pub(crate) struct WrittenSegments {
    /// The known start of each segment.
    contents: BTreeMap<Segment, Vec<u8>>,
    /// Writes in flight, with their data unless they replace the whole file.
    pending: BTreeMap<SegmentWriteId, (Segment, u64, Option<Bytes>)>,
}

impl WrittenSegments {
    /// The contents from `position` on are unknown until the write is acknowledged.
    pub(crate) fn on_write(
        &mut self,
        write: SegmentWriteId,
        segment: Segment,
        position: u64,
        buffer: Option<Bytes>,
    ) {
        self.contents.entry(segment).or_default().truncate(position as usize);
        self.pending.insert(write, (segment, position, buffer));
    }

    /// `file` returns a segment's file without its packed writes.
    pub(crate) fn on_stored(&mut self, write: SegmentWriteId, file: impl FnOnce(Segment) -> Bytes) {
        if let Some((segment, position, buffer)) = self.pending.remove(&write)
            && let Some(known) = self.contents.get_mut(&segment)
            && known.len() as u64 == position
        {
            known.extend_from_slice(&buffer.unwrap_or_else(|| file(segment)));
        }
    }

    pub(crate) fn on_removed(&mut self, group: GroupId, below: u32) {
        self.contents.retain(|(of, number), _| *of != group || *number >= below);
    }

    /// Write ids restart with the process.
    pub(crate) fn on_start(&mut self) {
        self.pending.clear();
    }

    /// A fault has corrupted some segment.
    pub(crate) fn on_damage(&mut self) {
        self.contents.clear();
    }

    /// Each segment with the size of its known start.
    pub(crate) fn sizes(&self) -> impl Iterator<Item = (Segment, usize)> {
        self.contents.iter().map(|(segment, known)| (*segment, known.len()))
    }

    /// Checks the result of a read of `size` bytes at `position`.
    pub(crate) fn check(&self, segment: Segment, position: u64, size: usize, found: &[u8]) {
        let known = self.contents.get(&segment).and_then(|it| it.get(position as usize..));
        let known = known.unwrap_or_default();
        assert!(
            found.starts_with(&known[..size.min(known.len())]),
            "a segment reads other bytes than were written: {segment:?} from {position}"
        );
    }
}
