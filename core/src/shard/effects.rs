//! The outputs of a shard: I/O, and work or news for its host. Effects may run at once and in any order: anything that must wait
//! for a write stays inside the shard until then.

use bytes::Bytes;

use super::{ColdRead, DeferredReply, FileCheck, Share, Slab};
use crate::InlineVec;
use crate::archive::{ImportError, Imported};
use crate::clocks::Clocks;
use crate::frame::Lane;
use crate::frame::client::FetchReply;
use crate::id::Term;
use crate::id::{ConnectionId, GroupId, NodeId};
use crate::log::Store;
use crate::log::block::expand::Expansion;
use crate::log::recovery::DiskFault;
use crate::topology::Report;

/// Identifies a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadId(pub u64);

/// Identifies a segment write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentWriteId(pub u64);

/// The file to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file of the journal's ring.
    Journal {
        /// Which of the ring's files.
        slot: u32,
    },
    /// A segment of a log.
    Segment {
        /// The log's group.
        group: GroupId,
        /// Number of the segment, dense from 0.
        number: u32,
    },
    /// The recorded starts of this node and its peers; see `log::pins`.
    Pins,
    /// The durable-LSN marker; see `log::persist`.
    Persist,
}

/// A frame to send. Its size is a multiple of the frame alignment, so it needs no padding.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// Encoded header and body with its padding.
    pub head: Bytes,
    /// Blocks, sent unchanged.
    pub payload: InlineVec<Bytes>,
}

impl Outgoing {
    /// Bytes on the wire.
    #[must_use]
    pub fn size(&self) -> usize {
        self.head.len() + self.payload.iter().map(Bytes::len).sum::<usize>()
    }
}

/// What a shard asks of its host.
#[derive(Debug)]
pub enum Effect {
    /// Send to a peer on a lane; dropped if the link is down (Raft sends again).
    Send {
        /// The peer.
        to: NodeId,
        /// The lane.
        lane: Lane,
        /// The frame.
        frame: Outgoing,
    },
    /// Answer on an accepted connection; dropped if it is gone.
    Reply {
        /// The connection.
        connection: ConnectionId,
        /// The frame.
        frame: Outgoing,
        /// Sent instead if the connection's send queue would grow too large.
        or_busy: Option<FetchReply>,
    },
    /// Close an accepted connection after its queued replies are sent.
    Close(ConnectionId),
    /// Write sealed flushes durably to a journal file.
    Store(Store),
    /// Write one sector of the pins file durably; one at a time.
    StorePins {
        /// Byte position.
        position: u64,
        /// The sector.
        sector: Bytes,
    },
    /// Write one sector of the durable-LSN marker durably; one at a time.
    StorePersist {
        /// Byte position.
        position: u64,
        /// The sector.
        sector: Bytes,
    },
    /// Write durably into a segment file, which is created when it does not exist.
    SegmentWrite {
        /// Reported when the write is durable.
        write: SegmentWriteId,
        /// The log's group.
        group: GroupId,
        /// Number of the segment.
        number: u32,
        /// Byte position, a multiple of the sector size.
        position: u64,
        /// The data, a multiple of the sector size.
        buffer: Bytes,
    },
    /// Write to a segment's replacement file, which a write at position 0 recreates. It is reported
    /// like a segment write, but need not be durable.
    SegmentRebuild {
        /// Reported when written.
        write: SegmentWriteId,
        /// The log's group.
        group: GroupId,
        /// Number of the segment.
        number: u32,
        /// Byte position, a multiple of the sector size.
        position: u64,
        /// The data, a multiple of the sector size.
        buffer: Bytes,
    },
    /// Sync the replacement file, then rename it over the segment, atomically and durably.
    SegmentReplace {
        /// Reported when done.
        write: SegmentWriteId,
        /// The log's group.
        group: GroupId,
        /// Number of the segment.
        number: u32,
        /// The new file lacks blocks that no replica has. Keep the first corrupt file for manual
        /// recovery until the segment is deleted or complete.
        keeps_old: bool,
    },
    /// Delete the replacement file if it exists. Nothing is reported; startup deletes leftovers.
    SegmentDiscard {
        /// The log's group.
        group: GroupId,
        /// Number of the segment.
        number: u32,
    },
    /// A line for the node's log.
    Notice(String),
    /// Delete a group's segments below a number. It may be delayed or interrupted, because it is
    /// repeated at the next start.
    SegmentRemove {
        /// The log's group.
        group: GroupId,
        /// Number of the first segment that stays.
        below: u32,
    },
    /// Read from a file: position and size are multiples of the sector size.
    Load {
        /// Reported with the bytes.
        load: LoadId,
        /// Which file.
        source: Source,
        /// Byte position.
        position: u64,
        /// Bytes wanted.
        size: usize,
    },
    /// Run the expansion that a fetch waits for.
    Expand(DeferredReply, Box<Expansion>),
    /// Read the archived blocks that a fetch waits for.
    ColdRead(Box<ColdRead>),
    /// The result of an [`super::Input::Import`]. Each has one, in order.
    Imported(Result<Imported, ImportError>),
    /// Allocate a slab of this size and its pages, on another thread.
    AllocateSlab(usize),
    /// Return this slab's pages to the kernel, on another thread.
    FreeSlab(Slab),
    /// Make a journal file a shared file.
    Share(Share),
    /// Check and repair the files that only a start reads.
    CheckFiles(Box<FileCheck>),
    /// Pass this on to the catalog.
    Report(Report),
    /// Tell the operator why this peer refuses links.
    Refused(NodeId, String),
    /// This node has lost its history, and the shard has stopped serving. Stop the node permanently.
    Exclude(String),
    /// An accepted loss is about to cut a replica. Keep a copy of the node's state.
    SetAside,
    /// The readings of the peers' clocks, about once a second.
    Clocks(Box<Clocks>),
    /// This node has gained (true) or lost the leadership of a log. A turn reports only its last change.
    Leadership(GroupId, Term, bool),
}

/// The effects of a turn. The caller drains the list after every `TurnEnd`.
#[derive(Debug, Default)]
pub struct Effects {
    /// Oldest first.
    pub list: Vec<Effect>,
}

impl Effects {
    pub(super) fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }
}

/// A blocking read during startup: a byte position and a size. It is short at the end of the file.
pub type Read<'r> = dyn FnMut(Source, u64, usize) -> Result<Bytes, DiskFault> + 'r;

/// `ENOENT`.
pub(super) const MISSING: i32 = 2;
