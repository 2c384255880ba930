//! Crash images: the disks that a crash can leave while operations are pending.

use std::rc::Rc;

use bytes::Bytes;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::Store;
use ringwood_core::shard::Effect;

use super::{Disk, File, Node};

/// Above this many parts of journal writes, adjacent parts are merged.
const PART_COUNT_MAX: usize = 9;

/// A byte range of a journal write that either reaches the disk or does not.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) slot: usize,
    pub(crate) position: usize,
    pub(crate) bytes: Vec<u8>,
}

/// A change that reaches the disk independently of all others.
pub(crate) enum Piece {
    Write(File, u64, Bytes),
    Remove(File),
}

/// Splits off the first sector of a write, which holds a header, and the last, which holds the
/// second copy of any votes or the end of a block. Returns the parts with their positions.
fn split(bytes: &Bytes) -> impl Iterator<Item = (usize, Bytes)> {
    let last = (bytes.len() - SECTOR_SIZE).max(SECTOR_SIZE);
    let ranges = [0..SECTOR_SIZE, SECTOR_SIZE..last, last..bytes.len()];
    let ranges = ranges.into_iter().filter(|range| !range.is_empty());
    ranges.map(|range| (range.start, bytes.slice(range)))
}

/// Splits journal writes into parts, in submission order.
pub(crate) fn parts<'s>(stores: impl IntoIterator<Item = &'s Store>) -> Vec<Part> {
    let mut parts = Vec::new();
    for store in stores {
        let mut position = store.position as usize;
        for run in &store.runs {
            parts.extend(split(run).map(|(at, bytes)| Part {
                slot: store.slot as usize,
                position: position + at,
                bytes: bytes.into(),
            }));
            position += run.len();
        }
    }
    while parts.len() > PART_COUNT_MAX {
        merge_neighbours(&mut parts);
    }
    parts
}

/// Merges the smallest pair of parts that are adjacent on disk.
fn merge_neighbours(parts: &mut Vec<Part>) {
    let adjoin = |at: &usize| {
        let (one, next) = (&parts[*at], &parts[at + 1]);
        one.slot == next.slot && one.position + one.bytes.len() == next.position
    };
    let size = |at: &usize| parts[*at].bytes.len() + parts[at + 1].bytes.len();
    let at = (0..parts.len() - 1).filter(adjoin).min_by_key(size);
    let at = at.expect("two writes with this many parts have adjacent ones");
    let next = parts.remove(at + 1);
    parts[at].bytes.extend(next.bytes);
}

impl Node {
    pub(crate) fn pending_stores(&self) -> impl Iterator<Item = &Store> {
        self.pending.iter().filter_map(|operation| match operation {
            Effect::Store(store) => Some(store),
            _ => None,
        })
    }

    /// Splits the pending journal writes, segment writes and deletions into pieces.
    pub(crate) fn pieces(&self) -> Vec<Piece> {
        let piece = |it: Part| {
            Piece::Write(File::Journal(it.slot as u32), it.position as u64, it.bytes.into())
        };
        let mut pieces: Vec<_> = parts(self.pending_stores()).into_iter().map(piece).collect();
        for operation in &self.pending {
            match *operation {
                // One table has all spans, but the test does not rely on that.
                _ if let Some(share) = self.share_of(operation) => {
                    let piece = |(file, position, bytes)| Piece::Write(file, position, bytes);
                    pieces.extend(self.resolve(share).into_iter().map(piece));
                }
                Effect::SegmentWrite { group, number, position, ref buffer, .. } => {
                    let file = File::Segment(group, number);
                    let piece = |(at, bytes)| Piece::Write(file, position + at as u64, bytes);
                    pieces.extend(split(buffer).map(piece));
                }
                Effect::SegmentRemove { group, below } => {
                    let numbers = self.disk.segments(group).into_iter().filter(|it| *it < below);
                    pieces.extend(numbers.map(|it| Piece::Remove(File::Segment(group, it))));
                }
                _ => {}
            }
        }
        pieces
    }
}

impl Disk {
    /// Returns a copy of this disk that `pieces` have reached.
    pub(crate) fn with<'p>(&self, pieces: impl IntoIterator<Item = &'p Piece>) -> Self {
        let mut image = Self::default();
        image.reset(self, pieces);
        image
    }

    /// Like `base.with(pieces)`, but reuses this disk's memory, which is faster for many images.
    pub(crate) fn reset<'p>(&mut self, base: &Self, pieces: impl IntoIterator<Item = &'p Piece>) {
        for (file, mut spare) in std::mem::replace(self, base.clone()).files {
            if let (Some(buffer), Some(shared)) =
                (Rc::get_mut(&mut spare), self.files.get_mut(&file))
            {
                buffer.clear();
                buffer.extend_from_slice(shared.as_slice());
                *shared = spare;
            }
        }
        for piece in pieces {
            match piece {
                Piece::Write(file, position, bytes) => self.write(*file, *position, bytes),
                Piece::Remove(file) => self.remove(*file),
            }
        }
    }
}
