//! A replica's storage: the journal that a shard's groups share, and each group's segments.
//!
//! This module does no I/O. Writes leave as [`Store`] values and return as completions, and
//! recovery reads through a closure, so the simulator runs the production code.
//!
//! | module | contents |
//! | --- | --- |
//! | [`block`] | encoding of a Raft entry |
//! | [`journal`] | the write-ahead log. A *flush* is a write batch on disk; names in the code call the batch in memory a `run` |
//! | `cache` | committed blocks that were copied from the journal's window or read from the disk, and their memory |
//! | [`recovery`] | reading the journal after a restart or corruption |
//! | [`segment`] | per-log files of committed blocks |
//! | `state` | per-log state derived from blocks: [`tail`], [`trims`], [`producers`] |
//! | `meta` | small metadata files: [`pins`], [`persist`] |
//! | `time_index` | blocks that index timestamps which are out of order |
//! | [`offline`] | inspecting and rebuilding the files of a stopped node |

pub mod block;
pub(crate) mod cache;
pub mod journal;
mod meta;
pub mod offline;
pub mod recovery;
pub mod segment;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod test_rng;
pub mod time_index;

pub use block::builder;
pub use journal::{Journal, Store, WriteId, arena, checkpoint, flush, ring};
pub use meta::sector_pair::node_tag_of;
pub use meta::{persist, pins};
pub use recovery::partial_log as pieces;
pub use segment::{footer, lead_in};
pub use state::tail::{Base, Entry, Tail};
pub use state::transactions;
pub use state::{producers, tail, trims};

use std::fmt;

use crate::id::{Lsn, NodeId, Term};

/// Where a block begins: the write batch it was written in, and its byte offset in that batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place {
    /// Start of the write batch in the shard's journal.
    pub lsn: Lsn,
    /// Bytes from the write batch's start; a multiple of 16.
    pub offset: u32,
}

impl Place {
    /// The place of a lost block. The hard state at `lsn` records the loss.
    #[must_use]
    pub(crate) fn lost(lsn: Lsn) -> Self {
        // Offset 0 holds the write batch's header, never a block.
        Self { lsn, offset: 0 }
    }

    /// Whether the block is lost.
    #[must_use]
    pub(crate) fn is_lost(self) -> bool {
        self.offset == 0
    }
}

/// A voter's persistent term and vote (thesis 3.8).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct HardState {
    /// Highest term seen.
    pub term: Term,
    /// The candidate this node voted for in `term`. Never node 0.
    pub vote: Option<NodeId>,
}

/// Acknowledged state that a replica may have lost to a disk fault. The replica is left out of
/// quorums that depend on that state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PossibleLoss {
    /// The end of the log may be missing or stale.
    pub log: bool,
    /// There may have been a higher term, or a vote in this one.
    pub vote: bool,
    /// Blocks with known checksums are missing.
    pub holes: bool,
}

impl fmt::Display for PossibleLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = [(self.log, "log"), (self.vote, "vote"), (self.holes, "holes")];
        let flags: Vec<_> = flags.iter().filter(|(is_set, _)| *is_set).collect();
        let flags: Vec<&str> = flags.iter().map(|(_, name)| *name).collect();
        f.write_str(&flags.join(", "))
    }
}

impl PossibleLoss {
    /// All flags set.
    pub const ALL: Self = Self { log: true, vote: true, holes: true };

    /// Whether any flag is set.
    #[must_use]
    pub fn is_any(self) -> bool {
        self.lacks_blocks() || self.vote
    }

    /// Whether blocks are missing, or may be.
    #[must_use]
    pub fn lacks_blocks(self) -> bool {
        self.log || self.holes
    }

    /// The union of both sets of flags.
    #[must_use]
    pub(crate) fn or(self, other: Self) -> Self {
        Self {
            log: self.log || other.log,
            vote: self.vote || other.vote,
            holes: self.holes || other.holes,
        }
    }

    /// Encodes the flags for disk and wire.
    pub(crate) fn code(self) -> u8 {
        u8::from(self.log) | u8::from(self.vote) << 1 | u8::from(self.holes) << 2
    }

    /// Decodes the flags; `None` if an unknown bit is set.
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        (code < 8).then_some(Self { log: code & 1 != 0, vote: code & 2 != 0, holes: code & 4 != 0 })
    }
}
