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

mod archive;
mod config;
mod dispatch;
mod effects;
mod events;
mod input;
#[cfg(feature = "sim")]
mod inspect;
mod lifecycle;
#[doc(hidden)]
pub mod observe;
mod open;
mod peers;
mod reader;
mod repair;
mod replicas;
mod replication;
mod requests;
mod shape;
mod sleep;
mod status;
mod storage;
mod topology;
mod transfer;
mod turn;
mod upkeep;

#[doc(inline)]
pub use crate::topology::{LogName, Retention, Voter};
#[doc(hidden)]
pub use config::shard_tag;
pub use config::{Config, WIRE_VERSION, directory_tag};
pub use effects::{Effect, Effects, LoadId, Outgoing, Read, SegmentWriteId, Source};
pub use input::{Input, Shortage};
pub use open::OpenError;
#[doc(hidden)]
pub use reader::ReadBuffer;
#[doc(hidden)]
pub use requests::{ColdRead, ColdResult, DeferredReply};
pub use shape::Shape;
pub(crate) use status::limit_alarms;
#[doc(hidden)]
pub use storage::JournalLink;

use bytes::Bytes;

use crate::clocks::Clocks;
use crate::frame::client::FetchReply;
use crate::frame::code::RefusedReason;
use crate::frame::message::Body;
use crate::frame::{Gate, Lane};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId, Term};
use crate::log::arena::Region;
use crate::log::block::expand::Expansion;
use crate::topology::Report;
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
    reports: Vec<Report>,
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

    /// The write buffers allocated so far. They do not move while the shard exists.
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

    /// Call it when a peer refuses a link. Returns true if the peer only needs wire version 1: the
    /// caller then redials, and does not report the refusal.
    #[doc(hidden)]
    pub fn try_downgrade(&mut self, peer: NodeId, lane: Lane, reason: RefusedReason) -> bool {
        reason == RefusedReason::UnexpectedKind
            && self.peers.downgrade(peer, lane, self.cx.topology.level)
    }

    /// Call it when a peer refuses a link as `wrong_incarnation`. If that shows that this node has lost its
    /// history, the shard stops serving and returns why. The caller must then stop the node permanently.
    #[doc(hidden)]
    pub fn on_wrong_incarnation(
        &mut self,
        now: Nanos,
        peer: NodeId,
        effects: &mut Effects,
    ) -> Option<String> {
        self.enter(now, effects, |shard| {
            shard.peers().on_wrong_incarnation(peer)
        })
    }

    /// Call it at least once a second while the node's certificate has expired. The shard then hands over its logs.
    #[doc(hidden)]
    pub fn on_certificate_expired(&mut self, now: Nanos, effects: &mut Effects) {
        if self.is_open() {
            self.enter(now, effects, |it| it.peers().report_expired_certificate());
        }
    }

    /// Stops this shard from handing logs to other nodes for balance.
    #[doc(hidden)]
    pub fn disable_balancing(&mut self) {
        self.replication.balancer.disable();
    }

    /// The range in which an operator may bound the election timeout.
    #[doc(hidden)]
    pub const ELECTION_TIMEOUTS: (Nanos, Nanos) = (peers::ELECTION_MIN, peers::ELECTION_MAX);

    /// Keeps the election timeout within these bounds, whatever is measured.
    #[doc(hidden)]
    pub fn bound_election_timeout(&mut self, min: Nanos, max: Nanos) {
        self.peers.liveness.set_bounds(min, max);
    }

    /// Grants and uses read leases. Call it before the first input. If the previous process granted
    /// longer ones, the caller must have waited for those to end.
    #[doc(hidden)]
    pub fn enable_read_leases(&mut self, span: Nanos) {
        self.cx.read_lease = span;
        for slot in self.replicas.groups.slots() {
            self.replicas.groups[slot].extend_lease_promise(self.cx.now.after(span));
        }
    }

    /// Limits the read cache, which starts at [`Shape::read_cache_size_min`].
    #[doc(hidden)]
    pub fn set_read_cache_size(&mut self, size: usize) {
        self.reader.set_cache_limit(size);
    }

    /// Like [`Input::Loaded`], for a result in several slices or in larger buffers.
    #[doc(hidden)]
    pub fn on_loaded(
        &mut self,
        now: Nanos,
        load: LoadId,
        read: &ReadBuffer,
        effects: &mut Effects,
    ) {
        self.enter(now, effects, |shard| shard.reader().on_loaded(load, read));
    }

    /// Links a journal file to segments instead of copying it, if one log or a few have `share` percent of
    /// its bytes. The caller must then ask [`link_of`](Self::link_of) about every segment write.
    #[doc(hidden)]
    pub fn link_journal_files(&mut self, share: Option<u64>) {
        self.storage.set_link_share(share);
    }

    /// The number of logs on this shard; 0 while the cluster still writes the formats of 0.1.0.
    #[doc(hidden)]
    #[must_use]
    pub fn upgraded_log_count(&self) -> usize {
        self.replicas.groups.len() * usize::from(self.cx.topology.has_catalog())
    }

    /// The link that an [`Effect::SegmentWrite`] must create along with its file.
    #[doc(hidden)]
    #[must_use]
    pub fn link_of(&self, write: SegmentWriteId) -> Option<JournalLink> {
        let (file, size) = self.storage.link_of(write)?;
        let slot = self.cx.shape.ring.slot_of(file);
        Some(JournalLink { slot, size })
    }

    /// The slot that the journal enters next, once it is clear that the open file will not be linked. If
    /// that slot gets a new file, the caller should fill it with zeros beforehand.
    #[doc(hidden)]
    #[must_use]
    pub fn slot_to_fill(&self) -> Option<u32> {
        storage::slot_after_copied_file(&self.replicas)
    }

    /// How many of the `left` zeros for that file the caller writes now; `None` if it must wait.
    #[doc(hidden)]
    pub fn pace_fill(&mut self, left: u64) -> Option<u64> {
        let (pace, shape) = (&mut self.cx.pace, &self.cx.shape);
        let rate = pace.write_rate(0, shape.ring.file_size);
        let size = common::Pace::write_size(rate).min(shape.segment_write_size as u64 / 2);
        let size = size
            .next_multiple_of(crate::limits::SECTOR_SIZE as u64)
            .min(left);
        (pace.write_due() <= self.cx.now).then(|| {
            pace.on_write(size, rate.saturating_mul(2));
            size
        })
    }

    /// Balances leaders at once, including logs that were transferred explicitly.
    #[doc(hidden)]
    pub fn rebalance(&mut self) {
        self.replication.balancer.force(self.cx.now);
        (self.cx.deadline, self.upkeep.short_until) = (self.cx.now, self.cx.now);
    }

    /// The nodes that share a log with this shard, in ascending order. The caller links to these.
    #[doc(hidden)]
    #[must_use]
    pub fn linked_nodes(&self) -> &[NodeId] {
        self.peers.nodes()
    }

    /// Takes a log whose leadership this node has gained or lost, with its latest term and role.
    #[doc(hidden)]
    pub fn take_leadership(&mut self) -> Option<(GroupId, (Term, bool))> {
        self.replicas.leadership.pop_first()
    }

    /// The readings of the peers' clocks, about once a second.
    #[doc(hidden)]
    pub fn take_clocks(&mut self) -> Option<Clocks> {
        std::mem::take(&mut self.peers.has_clock_news).then(|| self.cx.clocks.clone())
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

    /// A fetch that waits for [`send_expanded`](Self::send_expanded). Take them all after each turn.
    #[doc(hidden)]
    pub fn take_expansion(&mut self) -> Option<(DeferredReply, Expansion)> {
        self.requests.expansions.pop_front()
    }

    /// Answers a fetch with the result of its expansion, or with `None` tells the client to retry.
    #[doc(hidden)]
    pub fn send_expanded(
        &mut self,
        reply: DeferredReply,
        blocks: Option<Bytes>,
        effects: &mut Effects,
    ) {
        let payload = blocks.map(|it| [it].into_iter().collect());
        effects.push(reply.into_effect(payload, &mut self.cx.encoder));
    }

    /// The corrupt segments that are not rebuilt yet, in no particular order.
    pub fn wounded_segments(&self) -> impl Iterator<Item = (GroupId, u32)> + '_ {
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
        self.enter(self.cx.now, effects, |shard| {
            shard.cx.reply(connection, body)
        });
    }
}
