//! A simulated node: a machine with a disk and, while it is up, a process that runs a shard.
//!
//! Like the real event loop, the process collects inputs, steps the shard with each, ends the turn and
//! performs the effects. It makes no protocol decisions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::clock::Clock;
use super::disk::{Disk, Lost};
use super::link::Link;
use super::network::{Chunk, Party, StreamId};
use super::packs::PackHost;
use super::services::NodeServices;
use crate::archive::{Import, Offer};
use crate::clocks::NodeTime;
use crate::frame::OwnedFrame;
use crate::frame::assembler::{Assembler, TagPolicy};
use crate::frame::code::RefusedReason;
use crate::frame::extension::ClusterState;
use crate::frame::header::ClusterTag;
use crate::id::{ClusterId, ConnectionId, GroupId, Incarnation, Lsn, Nanos, NodeId, ShardId};
use crate::log::WriteId;
use crate::log::ring::Ring;
use crate::raft::Raft;
use crate::router::{Envelope, Router};
use crate::shard::SpanPart;
use crate::shard::{
    ColdRead, ColdResult, Config, Effect, Effects, LoadId, LogName, SegmentWriteId, Shard, Voter,
};
use crate::shared::Announcements;
use crate::sim::faults::operator::Reports;
use crate::sim::plan::swarm::Swarm;
use crate::topology::Topology;

/// The id of every simulated cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId(0x5249_4e47_574f_4f44);

/// An input queued for a process's next turn.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// The node has stored a later topology.
    Topology(Arc<Topology>),
    /// Another thread of the node knows of a revocation.
    Learn(ClusterState),
    /// A result of the node's archiver.
    Offer(GroupId, Box<Offer>),
    /// The archive's answer to a fetch.
    ColdRead(Box<ColdRead>, ColdResult),
    /// The blocks of a joint read, and the read that it has replaced.
    SpansRead(Vec<SpanPart>, LoadId),
    /// A request of a restore, with its blocks.
    Import(Box<Import>, Bytes),
    /// Bytes on an accepted connection.
    Bytes(ConnectionId, Chunk),
    /// An accepted connection ended.
    Ended(ConnectionId),
    /// A dial succeeded.
    Connected(StreamId),
    /// An outgoing connection closed or failed. `refused` means that the peer's process is down.
    Lost {
        stream: StreamId,
        refused: bool,
    },
    /// The peer's reply on an outgoing connection, such as its reason for refusing the link.
    PeerReply(StreamId, Bytes),
    /// An accepted connection is evicted because of a timeout or the connection limit.
    Evicted(ConnectionId, RefusedReason),
    /// A message from a router of the same node.
    Envelope(Box<Envelope>),
    /// On shard 0: a frame from a single-connection client of another shard's world, or its disconnection.
    Input(ConnectionId, Option<Box<OwnedFrame>>),
    /// On that client's shard: the response of shard 0.
    Output(Box<Effect>),
    /// The process is asked to stop.
    Stop,
    Stored(WriteId),
    /// The recorded peer identities are durable.
    IdentitiesStored,
    /// The durable-LSN marker is durable.
    MarkerStored,
    /// A segment write completed (true) or was refused for lack of resources (false).
    SegmentStored(SegmentWriteId, bool),
    Loaded(LoadId, Bytes),
}

#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) stream: StreamId,
    /// Taken out while its frames are processed.
    pub(crate) assembler: Option<Box<Assembler<Bytes>>>,
    /// Whether the connection has received corrupted bytes.
    pub(crate) has_corruption: bool,
    /// The connection ignores further input and closes at the end of the turn.
    pub(crate) is_closing: bool,
}

/// A node's process, from start to exit.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) reports: Reports,
    pub(crate) shard: Shard,
    pub(crate) router: Router,
    pub(crate) effects: Effects,
    pub(crate) inbox: Vec<Arrival>,
    pub(crate) links: Vec<Link>,
    pub(crate) connections: BTreeMap<ConnectionId, Accepted>,
    next_connection: u64,
    /// Connections to close at the end of the turn.
    pub(crate) closing: Vec<ConnectionId>,
    /// The event loop is busy or frozen until this time.
    pub(crate) busy_until: Nanos,
    sleep_span: Nanos,
    pub(crate) clock: Clock,
    /// When the process next reads the wall clock.
    pub(crate) date_at: Nanos,
    pub(super) time: NodeTime,
    /// When the process has read the catalog. Retention waits for that.
    pub(super) catalog_at: Nanos,
    /// Crash after this many more steps and effects.
    pub(crate) crash_countdown: Option<u64>,
    /// During a graceful stop, the deadline for exiting even with work outstanding.
    pub(crate) stop_by: Option<Nanos>,
    /// The process has stopped and only waits for writes in flight.
    pub(crate) is_exiting: bool,
    pub(super) packs: PackHost,
    pub(super) services: NodeServices,
    /// A step of the background work on shared files is scheduled.
    pub(super) is_maintaining: bool,
    /// The sizes of the slabs that the shard waits for. One arrives with each journal write.
    pub(super) ordered_slabs: Vec<usize>,
    pub(super) announcements: Announcements,
}

impl Process {
    pub(crate) fn new(
        now: Nanos,
        shard: Shard,
        router: Router,
        clock: Clock,
        time: NodeTime,
        swarm: &Swarm,
    ) -> Self {
        Self {
            reports: Reports::default(),
            shard,
            router,
            effects: Effects::default(),
            inbox: Vec::new(),
            links: Vec::new(),
            connections: BTreeMap::new(),
            next_connection: 0,
            closing: Vec::new(),
            busy_until: now,
            sleep_span: swarm.sleep_span,
            clock,
            // Only age-based retention needs the wall clock.
            date_at: match swarm.retained_age_s {
                0 => Nanos(u64::MAX),
                _ => now,
            },
            time,
            catalog_at: now,
            crash_countdown: None,
            stop_by: None,
            is_exiting: false,
            packs: PackHost::new(),
            services: NodeServices::default(),
            is_maintaining: false,
            ordered_slabs: Vec::new(),
            announcements: Announcements::default(),
        }
    }

    /// `home` is the shard whose world has the client, if shard 0 owns the connection; else 0.
    pub(crate) fn accept(&mut self, stream: StreamId, home: ShardId) -> ConnectionId {
        self.next_connection += 1;
        let id = ConnectionId(u64::from(home.0) << u32::BITS | self.next_connection);
        let policy = TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER));
        let assembler = Some(Box::new(Assembler::new(policy)));
        self.connections
            .insert(id, Accepted { stream, assembler, has_corruption: false, is_closing: false });
        id
    }

    /// Counts replicas that are installing a snapshot whose checkpoint is not durable yet.
    pub(crate) fn snapshots_in_progress(&self) -> u64 {
        let rafts = self.shard.rafts();
        let is_cut = |raft: &&Raft| raft.durable() < raft.tail().base().index;
        rafts.filter(is_cut).count() as u64
    }

    /// Counts one step or effect against `crash_countdown`. Returns true if the process must crash now.
    pub(crate) fn count_step(&mut self) -> bool {
        match &mut self.crash_countdown {
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }

    /// Whether a graceful stop has finished or reached its deadline.
    pub(crate) fn is_over(&self, now: Nanos) -> bool {
        self.stop_by.is_some_and(|by| self.shard.is_gone() || by <= now)
    }

    /// When the process wants its next turn, if nothing arrives before.
    pub(crate) fn deadline(&self) -> Nanos {
        let mut deadline = self.clock.true_time(self.shard.deadline());
        for link in &self.links {
            deadline = link.due_at().map_or(deadline, |due| deadline.min(due));
        }
        if let Some(stop_by) = self.stop_by {
            deadline = deadline.min(stop_by);
        }
        // Like the real loop, cap the sleep to bound the delay from a lost wake-up.
        deadline.min(self.busy_until.after(self.sleep_span))
    }
}

/// A fault that triggers at a disk completion, after letting the given number pass.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DiskTrigger {
    /// The operation fails. A failed write is never retried, so it ends the process.
    Error(u64),
    /// The process crashes before it sees the completion.
    Crash(u64),
    /// A journal write is reported complete but is not stored.
    Lose(u64),
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The stored topology; `None` in a cluster without a catalog.
    pub(crate) topology: Option<Arc<Topology>>,
    pub(crate) disk: Disk,
    /// Two nodes whose addresses it confuses.
    pub(crate) swapped: Option<[Party; 2]>,
    /// Number of process starts. Identifies the current process.
    pub(crate) generation: u32,
    pub(crate) process: Option<Process>,
    /// A powered machine refuses connections while its process is down; an unpowered one is silent.
    pub(crate) has_power: bool,
    /// Segment writes fail for lack of space.
    pub(crate) is_full: bool,
    pub(crate) trigger: Option<DiskTrigger>,
    /// The disk completes no read or write before this time.
    pub(crate) stuck_until: Nanos,
    /// Extra latency of each disk operation.
    pub(crate) store_lag: Nanos,
    /// Multiplier for the duration of a turn.
    pub(crate) turn_factor: u64,
    /// The next process crashes after this many steps and effects.
    pub(crate) next_crash_countdown: Option<u64>,
    /// Frames that its processes sent to peers.
    pub(crate) sent_count: u64,
    /// Durable data on its disk was corrupted.
    pub(crate) is_damaged: bool,
    /// When `is_damaged` was last cleared.
    pub(crate) healed_at: Option<Nanos>,
    /// The corruption happened under the running process, which has not detected it.
    pub(crate) has_latent_damage: bool,
    /// The data is intact, but some was temporarily unreadable.
    pub(crate) is_misread: bool,
    /// The contents and end LSN of a lost write.
    pub(crate) lost: Option<(Lost, Lsn)>,
    /// The process permanently refuses to start.
    pub(crate) is_permanently_down: bool,
}

impl Node {
    /// A machine with an empty disk, its process not yet started.
    pub(crate) fn new(id: NodeId, ring: &Ring) -> Self {
        Self {
            id,
            topology: None,
            disk: Disk::new(ring),
            swapped: None,
            generation: 0,
            process: None,
            has_power: true,
            is_full: false,
            trigger: None,
            stuck_until: Nanos(0),
            store_lag: Nanos(0),
            turn_factor: 1,
            next_crash_countdown: None,
            sent_count: 0,
            is_damaged: false,
            healed_at: None,
            has_latent_damage: false,
            is_misread: false,
            lost: None,
            is_permanently_down: false,
        }
    }
}

/// For a single-connection client of a shard other than 0: that shard.
pub(crate) fn home_of(connection: ConnectionId) -> Option<ShardId> {
    let shard = (connection.0 >> u32::BITS) as u16;
    (shard > 0).then_some(ShardId(shard))
}

/// The initial id of the node with this index.
pub(crate) fn node_id(party: Party) -> NodeId {
    NodeId(party as u64 + 1)
}

/// The index of the node with this id.
pub(crate) fn party_of(node: NodeId) -> Party {
    (node.0 % WIPE_STEP - 1) as usize
}

/// Added to a machine's id each time that it is wiped.
const WIPE_STEP: u64 = 100;

pub(crate) fn next_id(old: NodeId) -> NodeId {
    NodeId(old.0 + WIPE_STEP)
}

pub(crate) fn voter(party: Party) -> Voter {
    Voter {
        id: node_id(party),
        name: format!("node-{}", party + 1),
        address: format!("node-{}:7401", party + 1),
    }
}

/// The shard configuration with which a node starts.
pub(crate) fn config(me: Party, node_count: usize, groups: &[GroupId], seed: u64) -> Config {
    let log = |group: &GroupId| LogName { group: *group, name: format!("log-{}", group.0) };
    Config {
        cluster: CLUSTER,
        cluster_name: "sim".to_owned(),
        me: node_id(me),
        incarnation: Incarnation(7 + me as u64),
        start: seed | 1,
        shard: ShardId(0),
        voters: (0..node_count).map(voter).collect(),
        logs: groups.iter().map(log).collect(),
        seed,
        version: "sim".to_owned(),
        storage: "sim".to_owned(),
    }
}
