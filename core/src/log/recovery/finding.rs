//! Recovery's warnings and errors.

use std::fmt;

use super::DiskFault;
use crate::id::{GroupId, Index, Lsn};

/// An irregularity that recovery found, for reporting to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Unacknowledged flushes at the end of the journal were discarded.
    Dropped {
        /// Where the dropped part begins.
        lsn: Lsn,
    },
    /// A flush was repaired from the backup copy of its votes.
    Mended {
        /// The flush's position.
        lsn: Lsn,
    },
    /// A flush is valid, but the backup copy of its votes is corrupt.
    VoteCopyLost {
        /// The flush's position.
        lsn: Lsn,
    },
    /// An obsolete file is partly overwritten.
    Skipped {
        /// Its number.
        file: u64,
    },
    /// A durable flush is corrupt. Its valid items were recovered.
    Salvaged {
        /// The flush's position.
        lsn: Lsn,
    },
    /// Durable flushes are missing.
    Gap {
        /// Start of the gap.
        from: Lsn,
        /// End of the gap.
        to: Lsn,
    },
    /// Sectors could not be read.
    Unreadable {
        /// File of the ring.
        slot: u32,
        /// Byte position of the first of them in it.
        position: u64,
        /// How many there are, in all files.
        count: usize,
    },
}

/// Why a journal cannot be used. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryError {
    /// An entire file is unreadable, or the readable sectors hold no flush.
    Unreadable {
        /// File of the ring.
        slot: u32,
        /// Byte position in it.
        position: u64,
        /// The OS error.
        fault: DiskFault,
    },
    /// A file is shorter than its configured size.
    Short {
        /// File of the ring.
        slot: u32,
        /// Byte position that could not be read in full.
        position: u64,
    },
    /// Durable data is lost and no usable journal remains.
    Damaged {
        /// File of the ring.
        slot: u32,
        /// Byte position in it.
        position: u64,
    },
    /// The journal belongs to another node.
    Foreign {
        /// File of the ring.
        slot: u32,
        /// The tag found.
        node_tag: u32,
    },
    /// All flushes are valid, but a group's blocks are missing or out of order.
    Contradiction {
        /// The group.
        group: GroupId,
        /// The first block in question; 0 for a hard state.
        index: Index,
    },
    /// No sector is free for the new generation's first flush.
    Full,
}

impl fmt::Display for RecoveryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { slot, position, fault } => {
                write!(
                    f,
                    "journal file {slot} cannot be read at byte {position}: errno {}",
                    fault.errno
                )
            }
            Self::Short { slot, position } => {
                write!(f, "journal file {slot} is truncated: short read at byte {position}")
            }
            Self::Damaged { slot, position } => {
                write!(f, "journal file {slot} is damaged at byte {position}: synced data is lost")
            }
            Self::Foreign { slot, node_tag } => {
                write!(f, "journal file {slot} belongs to another node (tag {node_tag:#010x})")
            }
            Self::Contradiction { group, index } => {
                write!(f, "the journal is inconsistent at group {group}, block {index}")
            }
            Self::Full => f.write_str("the journal is full and cannot be opened"),
        }
    }
}

impl std::error::Error for RecoveryError {}
