//! Inspection and repair of a stopped node's files.
//!
//! [`JournalPieces`] and [`SegmentPieces`] split a file into [`Piece`]s with the parsers that the
//! node uses. Every byte belongs to a piece, so corruption never ends a scan early. Unverified
//! sizes cannot cause unbounded allocation. [`Audit`] checks a log's chain of segments, and
//! [`Rebuild`] reconstructs a damaged segment.

mod audit;
pub mod image;
mod journal;
mod rebuild;
mod segment;
mod window;

use bytes::Bytes;

use crate::id::{GroupId, Index, Lsn};
use crate::log::block::{BlockError, BlockHeader};
use crate::log::journal::checkpoint::Checkpoint;
use crate::log::journal::flush::{FlushError, FlushHeader};
use crate::log::recovery::DiskFault;
use crate::log::segment::footer::SegmentFooter;
use crate::log::segment::{SegmentError, SegmentHeader, SegmentState};
use crate::log::{HardState, PossibleLoss};

pub use audit::{Audit, End, Fault, FaultKind, Findings};
pub use journal::JournalPieces;
pub use rebuild::{Missing, Rebuild, RebuildError, SegmentEnd};
pub use segment::SegmentPieces;

/// Reads up to `size` bytes at a position: fewer only where the file ends.
pub type Read<'r> = dyn FnMut(u64, usize) -> Result<Bytes, DiskFault> + 'r;

/// A part of a file. Pieces follow each other without gaps, from the file's start to its end.
#[derive(Clone, Debug)]
pub struct Piece {
    /// Position in the file.
    pub position: u64,
    /// Size in bytes.
    pub size: u64,
    /// What it is.
    pub what: What,
}

/// What a piece is.
#[derive(Clone, Debug)]
pub enum What {
    /// A journal flush with a valid header.
    Flush(FlushPiece),
    /// A segment's first sector.
    Head(Result<SegmentHeader, SegmentError>),
    /// The log state in a segment's head.
    State(Result<SegmentState, SegmentError>),
    /// The end of a sealed segment.
    Footer(Result<SegmentFooter, SegmentError>),
    /// A block in a segment.
    Block(BlockPiece),
    /// Zeros: padding, or never written.
    Zeros,
    /// Unrecognised bytes. In a journal, usually the remains of an older flush.
    Unknown,
    /// A read error.
    Unreadable(DiskFault),
}

/// A flush with a valid header.
#[derive(Clone, Debug)]
pub struct FlushPiece {
    /// Its header.
    pub header: FlushHeader,
    /// Why the flush is invalid, if it is.
    pub error: Option<FlushError>,
    /// Whether the votes' backup copy is valid; `None` if the flush is invalid or has no votes.
    pub copy_is_sound: Option<bool>,
    /// The items that could be delimited.
    pub items: Vec<ItemPiece>,
}

/// An item of a flush.
#[derive(Clone, Debug)]
pub struct ItemPiece {
    /// Offset in the flush.
    pub offset: u32,
    /// All its bytes, or what the flush has of them.
    pub bytes: Bytes,
    /// The decoded item, or the error and the unverified group id.
    pub item: Result<ItemSeen, (FlushError, Option<GroupId>)>,
}

/// A valid item.
#[derive(Clone, Debug)]
pub enum ItemSeen {
    /// A block.
    Block(BlockHeader),
    /// A term and a vote.
    HardState {
        /// The group.
        group: GroupId,
        /// The term and the vote.
        hard: HardState,
        /// Possible-loss flags.
        possible_loss: PossibleLoss,
    },
    /// A checkpoint. A deleted replica's tombstone appears as one that restores index 0.
    Checkpoint(Checkpoint),
    /// The start of each lost range that an earlier recovery handled.
    Scars(Vec<Lsn>),
    /// Summary of the previous flush.
    Summary {
        /// That flush's position.
        lsn: Lsn,
        /// Each log's last block in it. Empty if the summary is incomplete.
        ends: Vec<(GroupId, Index)>,
    },
}

/// A block in a segment.
#[derive(Clone, Debug)]
pub struct BlockPiece {
    /// The header, unreliable if there is an error.
    pub header: BlockHeader,
    /// All its bytes.
    pub bytes: Bytes,
    /// Why the block is invalid, if it is.
    pub error: Option<BlockError>,
}
