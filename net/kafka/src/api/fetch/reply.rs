//! An unsent response, without I/O. A reply that cannot be sent holds no records.
//!
//! ```text
//!                      the socket is full for 0.5 s           the consumer has read nothing for 0.5 s,
//! slices of the cache ─────────────────────────────▶ copies ───────────────────────────────────────────▶ released
//!          ▲                                                  or others wait for memory                     │
//!          └──────────────────────────── the socket has room: the next pieces are read again ───────────────┘
//! ```

use std::collections::VecDeque;
use std::io::IoSlice;
use std::time::Duration;

use tokio::time::Instant;

use super::HOLD_TIME;
use super::pieces::{Keep, Origin, Piece, Pieces};
use crate::wire::fetch::Encoded;

/// The kernel's limit for one vectored write.
const SLICE_COUNT_MAX: usize = 1024;
/// A reply gets this long before it makes room for others, and as long again for its current piece.
const GRACE_TIME: Duration = Duration::from_millis(25);
/// The consumer's progress is sampled this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Reply {
    /// All bytes other than records.
    headers: Vec<u8>,
    /// The headers that are sent.
    header_count: usize,
    /// The unsent pieces, each with the position in `headers` at which it belongs.
    pieces: VecDeque<(usize, Piece)>,
    /// The bytes of the first piece that are sent.
    piece_count: usize,
    unsent_size: usize,
}

impl Reply {
    /// `records` has an element for each of the frame's positions.
    pub(super) fn new(frame: Encoded, records: Vec<Pieces>) -> Self {
        assert_eq!(frame.positions.len(), records.len(), "each partition's records have a place");
        let records_size: usize = records.iter().map(Pieces::len).sum();
        let mut pieces = VecDeque::with_capacity(records.len());
        for (position, records) in frame.positions.into_iter().zip(records) {
            pieces.extend(records.list.into_iter().map(|piece| (position, piece)));
        }
        let unsent_size = frame.bytes.len() + records_size;
        Self { headers: frame.bytes, header_count: 0, pieces, piece_count: 0, unsent_size }
    }

    pub(crate) fn unsent_size(&self) -> usize {
        self.unsent_size
    }

    /// The memory that it holds even when its records are released.
    pub(crate) fn fixed_size(&self) -> usize {
        let pieces = self.pieces.iter().map(|(_, piece)| piece);
        let framing = pieces.filter(|piece| matches!(piece.origin, Origin::Framing));
        let framing_size: usize = framing.map(Piece::len).sum();
        self.headers.capacity()
            + self.pieces.capacity() * size_of::<(usize, Piece)>()
            + framing_size
    }

    /// The memory that a release would free.
    pub(super) fn records_size(&self) -> usize {
        self.pieces.iter().map(|(_, piece)| piece.memory_size()).sum()
    }

    /// The next bytes, up to the first released piece.
    pub(super) fn io_slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(SLICE_COUNT_MAX.min(3 * self.pieces.len() + 1));
        let mut start = self.header_count;
        let mut end = self.headers.len();
        let mut skipped_size = self.piece_count;
        for (position, piece) in &self.pieces {
            if piece.slices().is_none() || slices.len() >= SLICE_COUNT_MAX {
                end = *position;
                break;
            }
            if start < *position {
                slices.push(IoSlice::new(&self.headers[start..*position]));
                start = *position;
            }
            for mut slice in piece.io_slices() {
                let size = skipped_size.min(slice.len());
                skipped_size -= size;
                if size < slice.len() {
                    slice.advance(size);
                    slices.push(slice);
                }
            }
        }
        if start < end {
            slices.push(IoSlice::new(&self.headers[start..end]));
        }
        slices.truncate(SLICE_COUNT_MAX);
        slices
    }

    /// The socket has taken this many bytes.
    pub(super) fn advance(&mut self, mut size: usize) {
        assert!(size <= self.unsent_size, "only the reply's bytes are sent");
        self.unsent_size -= size;
        while size > 0 {
            let position =
                self.pieces.front().map_or(self.headers.len(), |(position, _)| *position);
            let header_size = size.min(position - self.header_count);
            self.header_count += header_size;
            size -= header_size;
            let Some((_, piece)) = self.pieces.front().filter(|_| size > 0) else { break };
            assert!(piece.slices().is_some(), "a released piece is not sent");
            let piece_size = size.min(piece.len() - self.piece_count);
            self.piece_count += piece_size;
            size -= piece_size;
            if self.piece_count == piece.len() {
                self.pieces.pop_front();
                self.piece_count = 0;
            }
        }
    }

    /// The released pieces to read next: the first, and as many more as fit in `size_max`.
    pub(super) fn released(&mut self, size_max: usize) -> Vec<&mut Piece> {
        let mut size = 0;
        let released = self.pieces.iter_mut().map(|(_, piece)| piece);
        let released = released.filter(|piece| piece.slices().is_none());
        let wanted = released.take_while(|piece| {
            let is_first = size == 0;
            size += piece.len();
            is_first || size <= size_max
        });
        wanted.collect()
    }

    /// Returns the bytes that it has released.
    pub(super) fn shed(&mut self, step: Shed) -> usize {
        let mut released_size = 0;
        let mut is_current = true;
        for (_, piece) in &mut self.pieces {
            if piece.memory_size() == 0 {
                continue;
            }
            piece.keep(match step {
                Shed::Slices => Keep::Copy,
                Shed::Cheap => Keep::CopyIfCostly,
                Shed::Later if is_current => Keep::Copy,
                Shed::Later | Shed::All => Keep::Nothing,
            });
            is_current = false;
            if piece.slices().is_none() {
                released_size += piece.len();
            }
        }
        released_size
    }
}

/// What a reply gives up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shed {
    /// Its slices of other buffers, for copies.
    Slices,
    /// Its records, unless they are costly to read again.
    Cheap,
    /// Its records after the current piece.
    Later,
    All,
}

/// Decides when a reply whose socket is full gives up its records. It lasts for the records of one read.
#[derive(Debug)]
pub(super) struct Hold {
    began_at: Instant,
    checked_at: Instant,
    /// The bytes that the consumer's socket had acknowledged at that check, and when that number last changed.
    acknowledged_size: Option<u64>,
    moved_at: Instant,
    has_made_room: bool,
}

impl Hold {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            began_at: now,
            checked_at: now,
            acknowledged_size: None,
            moved_at: now,
            has_made_room: false,
        }
    }

    /// The next check is due at this time if others wait for memory.
    pub(super) fn earliest_check(&self) -> Instant {
        self.checked_at + GRACE_TIME
    }

    pub(super) fn latest_check(&self) -> Instant {
        if self.acknowledged_size.is_none() {
            return self.earliest_check();
        }
        self.checked_at + CHECK_INTERVAL
    }

    pub(super) fn check(
        &mut self,
        now: Instant,
        acknowledged_size: u64,
        is_wanted: bool,
    ) -> Option<Shed> {
        assert!(now >= self.earliest_check(), "a reply has its grace time");
        self.checked_at = now;
        if self.acknowledged_size.replace(acknowledged_size) != Some(acknowledged_size) {
            self.moved_at = now;
        }
        if is_wanted {
            let has_made_room = std::mem::replace(&mut self.has_made_room, true);
            Some(if has_made_room { Shed::All } else { Shed::Later })
        } else if now >= self.moved_at + HOLD_TIME {
            Some(Shed::Cheap)
        } else if now >= self.began_at + HOLD_TIME {
            Some(Shed::Slices)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of a reply, by their milliseconds. The arguments are functions of the time.
    fn steps(acknowledged_size: fn(u64) -> u64, is_wanted: fn(u64) -> bool) -> Vec<(u64, Shed)> {
        let start = Instant::now();
        let mut hold = Hold::new(start);
        let mut steps = Vec::new();
        for millis in 0..1_100 {
            let now = start + Duration::from_millis(millis);
            if now >= hold.latest_check() || is_wanted(millis) && now >= hold.earliest_check() {
                let step = hold.check(now, acknowledged_size(millis), is_wanted(millis));
                steps.extend(step.map(|step| (millis, step)));
            }
        }
        steps.dedup_by_key(|(_, step)| *step);
        steps
    }

    #[test]
    fn a_stalled_reply_is_released_within_a_second_and_a_slow_one_only_for_others() {
        assert_eq!(steps(|_| 7, |_| false), [(525, Shed::Cheap)]);
        assert_eq!(steps(|at| at.min(26), |_| false), [(525, Shed::Slices), (775, Shed::Cheap)]);
        assert_eq!(steps(|at| at, |_| false), [(525, Shed::Slices)]);
        // A far consumer's acknowledgements come once in a round trip.
        assert_eq!(steps(|at| at / 400, |_| false), [(525, Shed::Slices)]);
        assert_eq!(steps(|at| at, |_| true), [(25, Shed::Later), (50, Shed::All)]);
        assert_eq!(steps(|at| at, |at| at == 100), [(100, Shed::Later), (600, Shed::Slices)]);
    }
}
