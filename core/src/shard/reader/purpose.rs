//! The tags of reads. The reader returns a tag with the result, and the shard routes by it.

use crate::frame::code::ReadMode;
use crate::frame::extension::fetch::Isolation;
use crate::id::{ConnectionId, GroupId, Index, Nanos, NodeId, Offset, RequestId};

/// Why blocks are read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// For a follower that is catching up.
    Peer(NodeId),
    /// For the next segment write.
    Batch,
    /// To move them out of the oldest journal file.
    Relocation,
    Scrub,
    Query(BlockQuery),
    /// To compare a checksum with a peer's.
    Compare(ChecksumReport),
    /// For a client that reads a large append.
    Fragment(FetchRequest, FragmentStep),
}

/// A log's start may lie within a large append, and a fragment does not tell where that ends. So a fragment
/// from before the start takes three reads.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FragmentStep {
    /// Reads the fragment.
    First,
    /// Reads the block at the start, to see whether its records begin at the fragment's offset.
    Compare(Offset),
    /// They do, so it reads the fragment again.
    Confirmed,
}

/// Why bytes of a segment are read without being parsed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RawPurpose {
    Head(HeadLoad),
    Rebuild,
    Scrub,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchRequest {
    pub(crate) connection: ConnectionId,
    pub(crate) request: RequestId,
    pub(crate) from: Offset,
    pub(crate) size_max: u32,
    /// The end of the long poll.
    pub(crate) deadline: Nanos,
    pub(crate) mode: ReadMode,
    pub(crate) reads_attributes: bool,
    pub(crate) isolation: Isolation,
    pub(crate) reads_batches: bool,
    /// Which of the connection's readers asks.
    pub(crate) reader: u16,
    /// It takes no first block above `size_max`.
    pub(crate) is_strict: bool,
    /// Set for a subscription, which gets a reply whenever the log's bounds differ from these.
    pub(crate) reported: Option<ReportedBounds>,
}

/// The bounds in a subscription's latest reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportedBounds {
    pub(crate) start: Offset,
    pub(crate) end: Offset,
}

impl FetchRequest {
    pub(crate) fn takes(&self, size: usize) -> bool {
        !self.is_strict || size <= self.size_max as usize
    }
}

/// A peer's checksum of a block, its query for ours, or both.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChecksumReport {
    pub(crate) from: NodeId,
    pub(crate) index: Index,
    pub(crate) sum: Option<u32>,
    pub(crate) is_asked: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    Peer(NodeId),
    Client(ConnectionId),
}

/// A request for blocks, from a peer or a repair tool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockQuery {
    pub(crate) from: Origin,
    pub(crate) number: u64,
    pub(crate) group: GroupId,
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) sum: u32,
    /// Size and checksum of the part of the first block that the requester has.
    pub(crate) fragment: (u32, u32),
}

/// A read of the first segment's head, which serves as the log's snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeadLoad {
    pub(crate) recipient: Recipient,
    /// The log's first segment and first block when the read began.
    pub(crate) number: u32,
    pub(crate) first: Index,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    Follower(NodeId),
    /// A requester of trimmed blocks.
    Origin(BlockQuery),
}
