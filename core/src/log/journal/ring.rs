//! The journal's geometry: maps LSNs onto a ring of equally sized files.
//!
//! ```text
//!  lsn   0 ........ F ........ 2F ....... 3F ....... 4F ....... 5F
//!  file  |    0     |    1     |    2     |    3     |    4     |
//!  slot  |    0     |    1     |    2     |    3     |    0     |   (with 4 slots)
//!
//!  in a file:  | batch | batch | ...            | batch | end |
//!                                      less than run_size + end_size left: the next batch is
//!                                      in the next file; the end takes only empty flushes
//! ```

use super::checkpoint::CHECKPOINT_SIZE_MAX;
use crate::id::Lsn;
use crate::limits::{
    GROUP_COUNT_MAX, JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE, RUN_SIZE_MAX, SECTOR_SIZE,
    UNDECIDED_SIZE_MAX,
};
use crate::log::block::fields::round_up;

/// [`Ring::undecided_size_max`] of the standard ring.
const UNDECIDED_SHARD_SIZE_MAX: u64 = JOURNAL_FILE_SIZE * (JOURNAL_FILE_COUNT as u64 - 2);

/// A journal's geometry, fixed when its files are created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring {
    /// Bytes of each file; a power of two, at least eight write batches.
    pub file_size: u64,
    /// Files; at least 3.
    pub file_count: u32,
    /// Largest write batch in bytes; a multiple of the sector, at most [`RUN_SIZE_MAX`].
    pub run_size: usize,
}

impl Ring {
    /// The production geometry. Tests and the simulator use smaller rings.
    pub const STANDARD: Self = Self {
        file_size: JOURNAL_FILE_SIZE,
        file_count: JOURNAL_FILE_COUNT,
        run_size: RUN_SIZE_MAX,
    };

    /// Asserts that the sizes fit together.
    pub fn assert_sound(&self) {
        assert!(self.file_size.is_power_of_two(), "the file size is a power of two");
        assert!(self.file_size >= 8 * self.run_size as u64, "a file holds at least eight runs");
        assert!((3..=255).contains(&self.file_count), "a ring has 3 to 255 files");
        assert!(self.run_size.is_multiple_of(SECTOR_SIZE), "runs are whole sectors");
        let run_size_min = CHECKPOINT_SIZE_MAX + 4 * SECTOR_SIZE;
        assert!(
            (run_size_min..=RUN_SIZE_MAX).contains(&self.run_size),
            "a run holds the largest checkpoint"
        );
    }

    /// Number of the file that holds `lsn`. File numbers never wrap.
    #[must_use]
    pub fn file_of(&self, lsn: Lsn) -> u64 {
        lsn.0 / self.file_size
    }

    /// Where file number `file` begins.
    #[must_use]
    pub fn start_of(&self, file: u64) -> Lsn {
        Lsn(file * self.file_size)
    }

    /// The slot that holds file number `file`.
    #[must_use]
    pub fn slot_of(&self, file: u64) -> u32 {
        (file % u64::from(self.file_count)) as u32
    }

    /// The slot and byte position of `lsn`.
    #[must_use]
    pub fn locate(&self, lsn: Lsn) -> (u32, u64) {
        (self.slot_of(self.file_of(lsn)), lsn.0 % self.file_size)
    }

    /// Bytes from `lsn` to the end of its file; the whole file if `lsn` is its start.
    #[must_use]
    pub(in crate::log) fn left_in_file(&self, lsn: Lsn) -> u64 {
        self.file_size - lsn.0 % self.file_size
    }

    /// Whether a write batch may begin at `lsn`, or must go to the next file's start.
    #[must_use]
    pub(in crate::log) fn takes_run(&self, lsn: Lsn) -> bool {
        self.left_in_file(lsn) >= self.run_size as u64 + self.end_size()
    }

    /// Bytes reserved at the end of a file for empty flushes. A flush that releases files or opens
    /// a generation must fit even when the next file is still in use.
    #[must_use]
    fn end_size(&self) -> u64 {
        round_up(self.run_size / 32, SECTOR_SIZE).max(4 * SECTOR_SIZE) as u64
    }

    /// Free bytes that this class of write must leave. New blocks leave a whole file, so that
    /// everything in the oldest file can be relocated.
    #[must_use]
    pub(in crate::log) fn reserve_size(&self, room: SpaceClass) -> u64 {
        // No write batch begins where the largest one might not fit.
        let unused = self.run_size as u64 + self.end_size();
        let part = self.file_size / 16;
        // The priority group may use an eighth of a file, between the limit for copies and
        // `Strain::All`. One write batch of that is always free, because each block is counted as a
        // full batch.
        let priority = (2 * part).saturating_sub(self.run_size as u64);
        match room {
            SpaceClass::Blocks => self.file_size + unused + 4 * part + priority,
            SpaceClass::Copies => self.file_size + unused + 2 * part + priority,
            SpaceClass::Priority => self.file_size + unused + part + part / 2,
            SpaceClass::Votes => unused + part,
        }
    }

    /// Whether new blocks fit if the journal ends at `head` and retains all files from `file` on.
    #[must_use]
    pub(in crate::log) fn has_room_kept_from(&self, file: u64, head: Lsn) -> bool {
        let end = self.start_of(file + u64::from(self.file_count));
        end.0.saturating_sub(head.0) >= self.reserve_size(SpaceClass::Blocks)
    }

    /// What to relocate from the oldest file when `left` bytes are free.
    #[must_use]
    pub(in crate::log) fn strain(&self, left: u64) -> Strain {
        let part = self.file_size / 16;
        if left < self.file_size + self.reserve_size(SpaceClass::Votes) + part {
            Strain::All
        } else if left < self.reserve_size(SpaceClass::Blocks) + 2 * part {
            Strain::Undecided
        } else {
            Strain::None
        }
    }

    /// Limit on the uncommitted bytes of all groups, at which leaders stop accepting appends. It
    /// excludes the newest file and the one being emptied, so relocation frees more than it uses.
    #[must_use]
    pub fn undecided_size_max(&self) -> u64 {
        self.file_size * u64::from(self.file_count - 2)
    }
}

/// Which blocks must be relocated to reclaim the oldest file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Strain {
    /// Nothing.
    None,
    /// Uncommitted blocks, which may stay so indefinitely. Committed blocks move to segments.
    Undecided,
    /// Committed blocks too, because segment writes are not keeping up.
    All,
}

/// Priority classes for journal space. Writes that help to free space may use more of the reserve;
/// checkpoints may use all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum SpaceClass {
    /// New blocks of a leader.
    Blocks,
    /// Blocks from another node's leader, which cannot free its own space until they commit.
    Copies,
    /// Records of the priority group. They run the journal into [`Strain::All`], and relocation then
    /// reclaims the padding and the trimmed ones.
    Priority,
    /// Votes, relocated blocks and no-ops. After a restart, commits wait for a leader's no-op.
    Votes,
}

const _: () = assert!(JOURNAL_FILE_SIZE / 4 >= 4 * RUN_SIZE_MAX as u64);
// One stalled group must leave most of the budget to the others, and each must have a share even if
// all stall.
const _: () = assert!(4 * UNDECIDED_SIZE_MAX <= UNDECIDED_SHARD_SIZE_MAX);
const _: () = assert!(UNDECIDED_SHARD_SIZE_MAX / (GROUP_COUNT_MAX as u64 + 1) >= 8 << 10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_lsn_lies_in_its_file_and_slot() {
        let ring = Ring { file_size: 1 << 20, file_count: 3, run_size: 64 << 10 };
        ring.assert_sound();
        Ring::STANDARD.assert_sound();
        assert_eq!(ring.locate(Lsn(0)), (0, 0));
        assert_eq!(ring.locate(Lsn((7 << 20) + 4096)), (1, 4096));
        assert_eq!(ring.file_of(ring.start_of(7)), 7);
        assert_eq!(ring.left_in_file(ring.start_of(7)), 1 << 20);
        assert!(ring.takes_run(ring.start_of(8)));
        assert!(!ring.takes_run(Lsn((8 << 20) - 4096)));
    }
}
