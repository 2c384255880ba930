//! A shard: the journal, Raft groups and connections of one thread, without any I/O.
//!
//! [`Shard::step`] takes an [`Input`] and appends [`Effect`]s. A reply that depends on a write is held
//! until that write and all earlier ones are durable.
//!
//! | component | job | depends on |
//! | --- | --- | --- |
//! | `replicas` | journal and Raft state | |
//! | `peers` | handshakes, identities, liveness | replicas |
//! | `reader` | block reads and the read cache | replicas |
//! | `storage` | segments, checkpoints, reclaiming space | replicas, reader |
//! | `requests` | client appends, fetches and trims | replicas, reader, storage |
//! | `transfer` | bulk blocks and snapshots | replicas, peers, reader, storage |
//! | `repair` | corruption and divergence | transfer and its dependencies |
//! | `replication` | Raft traffic and leadership | repair and its dependencies |
//!
//! Each component is a state type, such as `StorageState`, and a view, such as `Storage`, that borrows
//! that state and the state of its dependencies. A component calls its dependencies directly. It
//! reaches the others by queueing an event, which the shard routes before the next input and between
//! the phases of a turn.

#[macro_use]
mod common;

mod config;
mod dispatch;
mod effects;
mod events;
mod input;
#[cfg(feature = "sim")]
mod inspect;
mod lifecycle;
pub mod observe;
mod open;
mod peers;
mod query;
mod reader;
pub mod readiness;
mod repair;
mod replicas;
mod replication;
mod requests;
mod shape;
mod sleep;
mod status;
mod step;
mod storage;
mod transfer;
mod turn;
mod upkeep;

pub use crate::log::cache::Slab;
#[doc(inline)]
pub use crate::topology::{LogName, Retention, Voter};
pub use config::{Config, directory_tag};
pub use config::{Setup, shard_tag};
pub use effects::{Effect, Effects, LoadId, Outgoing, Read, SegmentWriteId, Source};
pub use input::{Input, Shortage};
pub use open::OpenError;
pub use query::Query;
pub use reader::{ReadBuffer, SpanPart};
pub use repair::{FileCheck, FileReport, Occasion};
pub use requests::{ColdRead, ColdResult, DeferredReply};
pub use shape::Shape;
pub(crate) use status::limit_alarms;
pub use storage::Share;

use bytes::{Bytes, BytesMut};

use crate::frame::client::FetchReply;
use crate::frame::message::Body;
use crate::frame::{Gate, Lane};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId};
use crate::log::arena::Region;
use common::Context;
use peers::{Party, Peers, PeersState, gate_of};
use reader::{Reader, ReaderState};
use repair::{Repair, RepairState};
use replicas::{Replicas, ReplicasState};
use replication::{Replication, ReplicationState};
use requests::{Requests, RequestsState};
use storage::{Storage, StorageState};
use transfer::{Transfer, TransferState};

/// One thread's part of a node.
#[derive(Debug)]
pub struct Shard {
    cx: Context,
    replicas: ReplicasState,
    peers: PeersState,
    reader: ReaderState,
    storage: StorageState,
    requests: RequestsState,
    transfer: TransferState,
    repair: RepairState,
    replication: ReplicationState,
    shutdown: Shutdown,
    /// The quiescence version with which the sleeping groups were last checked.
    checked_version: u64,
    /// When the open write batch is sealed at the latest, if it has outlasted a turn.
    gathers_until: Option<Nanos>,
    lifecycle: lifecycle::Lifecycle,
    upkeep: upkeep::Upkeep,
}

/// The phases of a graceful shutdown. Pending appends finish before the handover, which would make
/// their outcome unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shutdown {
    Running,
    Draining,
    HandingOver,
    Done,
}

impl Shard {
    calls! { replicas: Replicas, peers: Peers, reader: Reader, storage: Storage }
    calls! { requests: Requests, transfer: Transfer, repair: Repair, replication: Replication }

    /// Whether the recovered state and this start are durable. Until then, frames are dropped.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.replicas.journal.is_open() && self.peers.is_begun()
    }

    /// Whether the shutdown that [`Input::Stop`] began is complete. The caller sets the timeout.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.shutdown == Shutdown::Done && self.storage.marker.is_settled()
    }

    /// The write buffers that a host may register. They do not move while the shard exists.
    pub fn memory(&self) -> impl Iterator<Item = Region> + Clone {
        let journal = self.replicas.journal.memory();
        journal.iter().chain(self.storage.memory()).copied()
    }

    /// When [`Input::TurnEnd`] is due if nothing arrives earlier.
    #[must_use]
    pub fn deadline(&self) -> Nanos {
        self.cx.deadline
    }

    /// The handshake bytes for a new connection to a peer.
    #[must_use]
    pub fn hello(&mut self, peer: NodeId, lane: Lane) -> Bytes {
        self.peers().greeting(peer, lane)
    }

    /// Frames without an effect that fill a packet of any size.
    ///
    /// They go over a peer's lanes once one has timed out. A route that drops only large packets then also stops
    /// the heartbeats, and so counts as a broken link.
    pub fn padding(&mut self) -> Bytes {
        const JUMBO_PACKET_SIZE: usize = 9_216;
        let frame = self.peers().state_frame();
        frame.repeat(JUMBO_PACKET_SIZE.div_ceil(frame.len())).into()
    }

    /// The range in which an operator may bound the election timeout.
    pub const ELECTION_TIMEOUTS: (Nanos, Nanos) = (peers::ELECTION_MIN, peers::ELECTION_MAX);

    /// How many of `left` bytes the host writes now in the background; `None` if it must wait. Zeros for
    /// [`Query::slot_to_fill`] must keep up with the journal, as must overdue copies out of shared files.
    pub fn pace_write(&mut self, left: u64, keeps_up: bool) -> Option<u64> {
        let (pace, shape) = (&mut self.cx.pace, &self.cx.shape);
        let rate = match keeps_up {
            true => pace.write_rate(0, shape.ring.file_size),
            false => pace.limit().map_or(u64::MAX, |(rate, _)| rate),
        };
        let size = common::Pace::write_size(rate).min(shape.segment_write_size as u64 / 2);
        let size = size.next_multiple_of(crate::limits::SECTOR_SIZE as u64).min(left);
        (pace.write_due() <= self.cx.now).then(|| {
            pace.on_write(size, rate.saturating_mul(1 + u64::from(keeps_up)));
            size
        })
    }

    /// The cache's memory for a disk read of `size` bytes, if it has room. Only reads for fetches belong there.
    pub fn read_memory(&mut self, size: usize) -> Option<BytesMut> {
        self.replicas.journal.cache.read_memory(size)
    }

    /// The frame kinds that an accepted connection may send; `None` if it was refused.
    #[must_use]
    pub fn gate(&self, connection: ConnectionId) -> Option<Gate> {
        gate_of(self.peers.party(connection))
    }

    /// The node that an accepted connection is from; `None` for a client or a refused connection.
    #[must_use]
    pub fn peer(&self, connection: ConnectionId) -> Option<NodeId> {
        match self.peers.party(connection) {
            Some(Party::Peer(node, _)) => Some(node),
            _ => None,
        }
    }

    /// Encodes the `or_busy` alternative of an [`Effect::Reply`].
    pub fn frame_of(&mut self, reply: &FetchReply) -> Outgoing {
        self.cx.encoder.frame(reply)
    }

    /// The corrupt segments that are not rebuilt yet, in no particular order.
    pub fn corrupt_segments(&self) -> impl Iterator<Item = (GroupId, u32)> + '_ {
        let segments = self.repair.corrupt_segments();
        segments.map(|(slot, number)| (self.replicas.groups[slot].id(), number))
    }

    /// Admits a client whose requests another shard forwards.
    pub(crate) fn open_proxy(&mut self, connection: ConnectionId, version: u8) {
        self.peers.open_proxy(connection, version);
    }

    pub(crate) fn client_version(&self, connection: ConnectionId) -> u8 {
        self.peers.client_version(connection)
    }

    pub(crate) fn reply<B: Body>(
        &mut self,
        connection: ConnectionId,
        body: &B,
        effects: &mut Effects,
    ) {
        self.enter(self.cx.now, effects, |shard| shard.cx.reply(connection, body));
    }
}
