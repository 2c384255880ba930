//! The inputs of a shard. A turn steps every input that has arrived, then `TurnEnd`.

use std::sync::Arc;

use bytes::Bytes;

use super::{ColdRead, ColdResult, DeferredReply, FileReport, ReadBuffer, Slab, SpanPart};
use crate::archive::{Import, Offer};
use crate::clocks::TimeBounds;
use crate::frame::{Lane, extension};
use crate::id::GroupId;
use crate::log::segment::span::Usage;
use crate::topology::Topology;

use super::effects::{LoadId, SegmentWriteId};
use crate::frame::Frame;
use crate::frame::code::RefusedReason;
use crate::frame::refusal::Refusal;
use crate::id::{ConnectionId, NodeId, UnixSeconds};
use crate::log::WriteId;

/// A resource that is temporarily exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Disk space.
    Space,
    /// File descriptors, the process's or the system's.
    Descriptors,
    /// The kernel's memory.
    Memory,
}

/// An event for a shard. The simulator matches it without a wildcard, so it must run or skip each new variant.
#[derive(Debug)]
pub enum Input<'a> {
    /// A whole, checked frame on a connection that was accepted.
    Frame {
        /// On which connection.
        connection: ConnectionId,
        /// The frame.
        frame: &'a Frame<'a>,
    },
    /// An accepted connection ended inside this frame. Report it before `ConnectionClosed`.
    FrameCut {
        /// Which connection.
        connection: ConnectionId,
        /// The frame, with as much of its payload as arrived.
        frame: &'a Frame<'a>,
    },
    /// An accepted connection ended.
    ConnectionClosed(ConnectionId),
    /// A link to this peer was established: what was in flight on the old one may be lost.
    PeerConnected(NodeId),
    /// A connection sent invalid frames. The shard replies with the reason and closes it.
    StreamRefused {
        /// Which connection.
        connection: ConnectionId,
        /// Why.
        refusal: Refusal,
    },
    /// A connection timed out or exceeds a limit. The shard refuses it, once, and closes it.
    ConnectionRefused {
        /// Which connection.
        connection: ConnectionId,
        /// Why.
        reason: RefusedReason,
        /// The reason as a sentence.
        detail: &'a str,
    },
    /// The node at this peer's address has refused a link, and the host has closed it.
    LinkRefused {
        /// The peer that was dialled.
        peer: NodeId,
        /// The code of the refusal, if it is a known one.
        reason: Option<RefusedReason>,
        /// Its text.
        why: &'a str,
    },
    /// The control link to this peer ended, or could not be made; nothing is known of its process.
    PeerLost(NodeId),
    /// The control link closed and the redial was refused: the peer's process is gone.
    PeerRefused(NodeId),
    /// A journal write is durable.
    Stored(WriteId),
    /// The write to the pins file is durable.
    PinsStored,
    /// The write to the durable-LSN marker is durable.
    PersistStored,
    /// A segment write is durable.
    SegmentStored(SegmentWriteId),
    /// A segment write failed for lack of a resource. It will be retried.
    SegmentRefused(SegmentWriteId, Shortage),
    /// A read completed. It is short only at the end of the file.
    Loaded {
        /// Which read.
        load: LoadId,
        /// What was read.
        read: ReadBuffer,
    },
    /// The wall-clock time, reported periodically. It may jump or stand still.
    Date(UnixSeconds),
    /// An extension message on an accepted connection.
    Message(ConnectionId, &'a extension::Message),
    /// The results of some requests of a joint read, and the valid blocks in them.
    SpansRead(&'a [Bytes], &'a [SpanPart]),
    /// A joint read has ended, and this fetch's read was left to it.
    LoadSkipped(LoadId),
    /// Answers [`super::Effect::AllocateSlab`]. `None` means that the allocator has refused.
    Slab(Option<Slab>),
    /// The bytes of further fetch replies that fit in a connection's queue or, without a connection, in the node's
    /// memory. A shard that is never told limits only each turn's replies.
    ReplyRoom(Option<ConnectionId>, usize),
    /// A topology that the node has stored durably.
    Topology(Arc<Topology>),
    /// What another thread of the node knows. Unlike a topology, it need not be stored yet.
    Learn(extension::ClusterState),
    /// The node has read the catalog to its end. Retention needs the settings of this revision.
    CatalogRead(u64),
    /// The node's wall clock, and its [bounds](crate::clocks::NodeTime::bounds) at that moment. The event is due with
    /// each `Input::Date`, and before `CatalogRead`.
    Time(u64, Option<TimeBounds>),
    /// Due at least once a second while clients refuse the node's certificate. The shard hands over its logs.
    CertificateExpired,
    /// The node will stop, and may serve its clients a little longer. The shard hands over its logs, and takes none back.
    HandOver,
    /// A peer's frame is arriving over a slow link.
    SlowFrame,
    /// The bytes that a peer's data or bulk lane takes beyond the frames of earlier turns. It counts for each turn
    /// until the next report. A shard that is never told sends whatever each log's own window allows.
    LinkRoom(NodeId, Lane, u64),
    /// Balance leaders at once, including logs that were transferred explicitly.
    Rebalance,
    /// A new limit for the cache. It starts at `Shape::read_cache_size_min`.
    ReadCacheSize(usize),
    /// The file system cannot link journal files, so all segments are copied from now on.
    CannotShare,
    /// A journal file has not become a shared file, although there may be space. Its blocks are copied.
    ShareDeclined(SegmentWriteId),
    /// The host answers [`super::Effect::CheckFiles`] from now on. The shard asks at once, and with each scrub.
    OffersFileChecks,
    /// The answer; `None` if the host lacked a resource.
    FilesChecked(Option<FileReport>),
    /// The totals of the shared files, for metrics.
    SharedUsage(Usage),
    /// Answers [`super::Effect::Expand`]. `None` tells the client to retry.
    Expanded(DeferredReply, Option<Bytes>),
    /// Answers [`super::Effect::ColdRead`].
    ColdRead(&'a ColdRead, ColdResult),
    /// A result of the archiver. It is committed if it still applies.
    Offer(GroupId, Box<Offer>),
    /// Replaces the alarms about the archive in this shard's status.
    ArchiveAlarms(Vec<String>),
    /// Replaces the alarms about refused outsiders in this shard's status.
    OutsiderAlarms(Vec<String>),
    /// Replaces the alarm that says why clients refuse the node's certificate.
    CertificateAlarm(Option<String>),
    /// Append as many of a backup's blocks as there is room for.
    Import(&'a Import, &'a [u8]),
    /// Begin a graceful shutdown.
    Stop,
    /// All pending inputs are stepped: fire timers, seal the flush and send.
    TurnEnd,
    /// The turn's effects are submitted to the kernel. Optional; it only feeds the stage timings.
    Performed,
}
