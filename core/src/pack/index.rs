//! Which parts of which segments are in packs, and reading them.

use std::collections::BTreeMap;
use std::ops::Range;

use super::format::{self, DATA_AT, Entry, Segment};
use crate::id::GroupId;

/// Beyond these totals, or this much waste, the oldest writes are merged however small they are.
const SIZE_MAX: u64 = 1 << 30;
const COUNT_MAX: usize = 2048;
const WASTE_SIZE_MAX: u64 = 64 << 20;

/// A write that is in a pack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece {
    pub(super) position: u64,
    pub(super) size: u32,
    stored_size: u32,
    pack: u64,
    /// Where its data starts in the pack.
    offset: u32,
}

impl Piece {
    pub(super) fn end(&self) -> u64 {
        self.position + u64::from(self.size)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Pack {
    size: u64,
    piece_count: usize,
}

/// The packs of one shard.
#[derive(Debug)]
pub struct PackIndex {
    /// By ascending position. No list is empty.
    segments: BTreeMap<Segment, Vec<Piece>>,
    packs: BTreeMap<u64, Pack>,
    /// Bytes of all packs, and of the pieces that are still needed.
    size: u64,
    pub(super) live_size: u64,
    waste_size_max: u64,
    next_number: u64,
}

impl Default for PackIndex {
    fn default() -> Self {
        Self::new(WASTE_SIZE_MAX)
    }
}

impl PackIndex {
    pub(crate) fn new(waste_size_max: u64) -> Self {
        Self {
            segments: BTreeMap::new(),
            packs: BTreeMap::new(),
            size: 0,
            live_size: 0,
            waste_size_max,
            next_number: 0,
        }
    }

    /// Adds a pack that a start has found, given its first [`DATA_AT`] bytes. A pack without a valid
    /// header was never acknowledged, or leaves holes that readers find corrupt.
    pub fn add_found(&mut self, number: u64, size: u64, start: &[u8]) {
        self.add(number, size, &format::decode(start).unwrap_or_default());
    }

    /// Adds a pack of `size` bytes. Numbers must ascend.
    pub fn add(&mut self, number: u64, size: u64, entries: &[Entry]) {
        self.next_number = number.saturating_add(1);
        self.size += size;
        let piece_count = entries.iter().filter(|entry| entry.size > 0).count();
        self.packs.insert(number, Pack { size, piece_count });
        let mut offset = DATA_AT as u32;
        for entry in entries {
            self.drop_from(entry.segment, entry.position);
            if entry.size > 0 {
                self.segments.entry(entry.segment).or_default().push(Piece {
                    position: entry.position,
                    size: entry.size,
                    stored_size: entry.stored_size,
                    pack: number,
                    offset,
                });
            }
            self.live_size += u64::from(entry.stored_size);
            offset += entry.stored_size;
        }
    }

    fn drop_from(&mut self, segment: Segment, position: u64) {
        let Some(pieces) = self.segments.get_mut(&segment) else {
            return;
        };
        while let Some(piece) = pieces.pop_if(|piece| piece.position >= position) {
            let pack = self.packs.get_mut(&piece.pack);
            pack.expect("a pack outlives its pieces").piece_count -= 1;
            self.live_size -= u64::from(piece.stored_size);
        }
        if pieces.is_empty() {
            self.segments.remove(&segment);
        }
    }

    /// Forgets a group's segments below a number. Returns whether any had pieces.
    pub fn forget(&mut self, group: GroupId, below: u32) -> bool {
        let deleted = self.segments.range((group, 0)..(group, below));
        let deleted: Vec<Segment> = deleted.map(|(segment, _)| *segment).collect();
        deleted.iter().for_each(|it| self.drop_from(*it, 0));
        !deleted.is_empty()
    }

    /// Whether reads and writes of a segment must go through the packs.
    #[must_use]
    pub fn holds(&self, segment: Segment) -> bool {
        self.segments.contains_key(&segment)
    }

    pub(super) fn pieces(&self, segment: Segment) -> &[Piece] {
        self.segments.get(&segment).map_or(&[], Vec::as_slice)
    }

    /// The part of a segment that is in packs, if any.
    #[must_use]
    pub fn packed(&self, segment: Segment) -> Option<Packed> {
        Some(Packed { pieces: self.segments.get(&segment)?.clone() })
    }

    /// The first bytes of a segment, at or after a position, that are in a pack.
    #[must_use]
    pub fn locate(&self, segment: Segment, position: u64) -> Option<PackedRange> {
        let pieces = self.pieces(segment);
        // A write supersedes what it overlaps of the one before.
        let count = pieces.partition_point(|piece| piece.position <= position);
        let holds = |at: &usize| pieces[*at].end() > position;
        let at = count.checked_sub(1).filter(holds).unwrap_or(count);
        let piece = pieces.get(at)?;
        let start = piece.position.max(position);
        let next = pieces.get(at + 1).map_or(u64::MAX, |next| next.position);
        let (offset, stored_size) = (u64::from(piece.offset), u64::from(piece.stored_size));
        Some(PackedRange {
            range: start..piece.end().min(next),
            pack: piece.pack,
            stored: offset + stored_size.min(start - piece.position)..offset + stored_size,
        })
    }

    /// The newest pack. A start must sync it, which a killed process may not have done.
    #[must_use]
    pub fn newest(&self) -> Option<u64> {
        self.packs.keys().next_back().copied()
    }

    /// The numbers of the packs, in order.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.packs.keys().copied()
    }

    /// The number of packs.
    #[must_use]
    pub fn pack_count(&self) -> usize {
        self.packs.len()
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next_number
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.size > SIZE_MAX.min(2 * self.live_size + self.waste_size_max)
            || self.packs.len() > COUNT_MAX
    }

    /// The oldest pack, unless it is still needed.
    pub(super) fn obsolete(&self) -> Option<u64> {
        let (number, pack) = self.packs.first_key_value()?;
        (pack.piece_count == 0).then_some(*number)
    }

    /// Removes a pack whose deletion is durable.
    pub fn remove(&mut self, number: u64) {
        self.size -= self.packs.remove(&number).map_or(0, |pack| pack.size);
    }

    /// Up to `count` segments, those with the oldest pieces first.
    pub(super) fn oldest(&self, count: usize) -> Vec<Segment> {
        let ages = self.segments.iter().map(|(it, pieces)| (pieces[0].pack, *it));
        let mut ages: Vec<_> = ages.collect();
        ages.sort_unstable();
        ages.into_iter().take(count).map(|(_, it)| it).collect()
    }
}

/// A range of a segment that is in one pack.
#[derive(Clone, Debug)]
pub struct PackedRange {
    /// The positions in the segment.
    pub range: Range<u64>,
    /// The pack's number.
    pub pack: u64,
    /// The positions in the pack. If they are fewer, the other bytes are zeros.
    pub stored: Range<u64>,
}

/// The part of one segment that is in packs.
#[derive(Clone, Debug)]
pub struct Packed {
    pub(super) pieces: Vec<Piece>,
}

impl Packed {
    /// The size of the segment, unless its file is longer.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.pieces.last().map_or(0, Piece::end)
    }

    /// Completes `bytes`, which a read of `size` bytes at `position` has returned from the segment file.
    /// `read` gets a pack's number, a position in it and zeroed memory. It leaves lost bytes zero.
    pub fn fill<E>(
        &self,
        position: u64,
        size: usize,
        bytes: &mut Vec<u8>,
        mut read: impl FnMut(u64, u64, &mut [u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = self.end().min(position + size as u64);
        bytes.resize(bytes.len().max(end.saturating_sub(position) as usize), 0);
        for piece in &self.pieces {
            let (from, to) = (piece.position.max(position), piece.end().min(end));
            if from < to {
                let target = &mut bytes[(from - position) as usize..(to - position) as usize];
                let skip = from - piece.position;
                let stored = u64::from(piece.stored_size).saturating_sub(skip);
                target.fill(0);
                let target = &mut target[..stored.min(to - from) as usize];
                read(piece.pack, u64::from(piece.offset) + skip, target)?;
            }
        }
        Ok(())
    }
}
