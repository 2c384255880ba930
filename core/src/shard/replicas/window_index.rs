//! Finds a log's committed blocks in the journal's window, also after Raft has dropped their headers.
//!
//! The index is updated only when it is needed, so that an append costs nothing here. It holds places, and pins no slab.

use std::collections::VecDeque;
use std::ops::Range;

use crate::id::{Index, Lsn, Offset};
use crate::log::cache::{Bounds, Reply};
use crate::log::journal::{Journal, Window};
use crate::log::{Place, Tail};

/// Blocks are listed and copied together up to this part of a slab. That bounds a fetch's search for its first block, a
/// step of the copy, and the rest of a cached slab that stays unused.
const PIECE_PART: usize = 64;

/// Consecutive blocks that are adjacent in one write batch.
#[derive(Debug)]
struct Piece {
    bounds: Bounds,
    place: Place,
    size: usize,
}

impl Piece {
    /// The piece's position in its write batch.
    fn range(&self) -> Range<usize> {
        let start = self.place.offset as usize;
        start..start + self.size
    }
}

/// The first pieces of an index, which become one entry of the cache.
#[derive(Debug)]
pub(crate) struct Leaving {
    pub(crate) bounds: Bounds,
    pub(crate) size: usize,
    piece_count: usize,
}

#[derive(Debug, Default)]
pub(crate) struct WindowIndex {
    /// The pieces ascend by block. So do their places, unless a block was relocated.
    pieces: VecDeque<Piece>,
    /// The last block that `add` has seen.
    seen: Index,
}

impl WindowIndex {
    /// Lists the blocks through `commit` that are in sealed write batches of the window.
    pub(super) fn add(&mut self, tail: &Tail, commit: Index, journal: &Journal) {
        let mut block = self.seen.next().max(tail.first_index());
        if block > commit {
            return;
        }
        let window_start = journal.window.start();
        let size_max = journal.window.slab_size() / PIECE_PART;
        while block <= commit
            && let Some(entry) = tail.entry(block)
            && Some(entry.place.lsn) != journal.run_lsn()
        {
            let size = entry.size as usize;
            if let Some(last) = self.pieces.back_mut()
                && last.place.lsn == entry.place.lsn
                && last.range().end == entry.place.offset as usize
                && last.bounds.last.next() == block
                && last.size + size <= size_max
            {
                last.bounds.last = block;
                last.bounds.end = entry.next_offset();
                last.size += size;
            } else if entry.place.lsn >= window_start && !entry.place.is_lost() {
                let (start, end) = (entry.first_offset, entry.next_offset());
                let bounds = Bounds { first: block, last: block, start, end };
                self.pieces.push_back(Piece { bounds, place: entry.place, size });
            }
            self.seen = block;
            block = block.next();
        }
    }

    /// Drops the first pieces if they have left the window, or if their records precede the log's start.
    pub(crate) fn drop_outdated(&mut self, window: &Window, start: Offset) {
        let window_start = window.start();
        let is_outdated = |it: &mut Piece| {
            it.place.lsn < window_start || it.bounds.start < start && it.bounds.end <= start
        };
        while self.pieces.pop_front_if(is_outdated).is_some() {}
        if self.pieces.len() < self.pieces.capacity() / 4 {
            self.pieces.shrink_to(2 * self.pieces.len());
        }
    }

    /// Whether the window has the block with this offset.
    pub(crate) fn has(&self, offset: Offset, window: &Window) -> bool {
        let piece = self.pieces.get(self.pieces.partition_point(|it| it.bounds.end <= offset));
        piece.is_some_and(|it| it.bounds.start <= offset && window.run(it.place.lsn).is_some())
    }

    /// Adds blocks to a reply, up to the first that is missing.
    pub(crate) fn extend(&self, reply: &mut Reply, window: &Window) {
        let position = self.pieces.partition_point(|it| reply.is_past(&it.bounds));
        for piece in self.pieces.range(position..) {
            let Some(run) = window.run(piece.place.lsn) else {
                return;
            };
            if !reply.take(&[run.slice(piece.range())]) {
                return;
            }
        }
    }

    /// The first consecutive blocks that are in the window below `end`. Call `drop_outdated` first.
    pub(crate) fn leaving(&self, end: Lsn, window: &Window) -> Option<Leaving> {
        let places = window.start()..end;
        let size_max = window.slab_size() / PIECE_PART;
        let mut pieces = self.pieces.iter().take_while(|it| places.contains(&it.place.lsn));
        let first = pieces.next()?;
        let mut leaving = Leaving { bounds: first.bounds, size: first.size, piece_count: 1 };
        for piece in pieces {
            if piece.bounds.first != leaving.bounds.last.next()
                || leaving.size + piece.size > size_max
            {
                break;
            }
            leaving.bounds.last = piece.bounds.last;
            leaving.bounds.end = piece.bounds.end;
            leaving.size += piece.size;
            leaving.piece_count += 1;
        }
        Some(leaving)
    }

    /// Removes the pieces that `leaving` has just returned, and yields their blocks.
    pub(crate) fn take<'a>(
        &mut self,
        leaving: &Leaving,
        window: &'a Window,
    ) -> impl Iterator<Item = &'a [u8]> {
        self.pieces.drain(..leaving.piece_count).map(|piece| {
            let run = window.run(piece.place.lsn).expect("a leaving piece is in the window");
            &run[piece.range()]
        })
    }
}
