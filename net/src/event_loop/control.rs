//! A shard's exchange with the node's control thread.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender};
use ringwood_core::archive::{Import, ImportError, Imported, Offer, Tier};
use ringwood_core::catalog::access::CertificateId;
use ringwood_core::catalog::access::Principal;
use ringwood_core::clocks::Clocks;
use ringwood_core::frame::extension::Call;
use ringwood_core::id::{ConnectionId, GroupId, Nanos, NodeId, ShardId, Term};
use ringwood_core::placement::Placement;
use ringwood_core::shard::observe::{Election, Observation, Timings};
use ringwood_core::shard::{ColdRead, ColdResult, Input};
use ringwood_core::topology::{ReplicaSummary, Report, Topology};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use super::EventLoop;
use crate::transport::conn;

/// Unanswered calls of one connection.
const CALL_COUNT_MAX: usize = 1024;
/// Memory for the unanswered calls of one shard.
const CALLS_SIZE_MAX: usize = 32 << 20;
/// Further memory that only nodes may use, so that users cannot keep a listener from renewing its leases.
const NODE_CALLS_SIZE: usize = 4 << 20;
/// What a call is charged in addition to its body.
const CALL_OVERHEAD: usize = 1024;
/// Unanswered fetches of archived records. Further ones are told to retry.
const COLD_READ_COUNT_MAX: usize = 32;

/// From the control thread to a shard.
#[derive(Debug)]
pub(crate) enum Command {
    Topology(Arc<Topology>),
    /// Takes the node's current grants, and replies.
    Access(UnboundedSender<()>),
    /// See [`Input::CatalogRead`].
    CatalogRead(u64),
    Reply {
        to: Caller,
        frame: Bytes,
        is_last: bool,
    },
    Summarize(UnboundedSender<Vec<ReplicaSummary>>),
    Observe(UnboundedSender<ShardObservation>),
    Elections(UnboundedSender<Vec<Election>>),
    Timings(UnboundedSender<Timings>),
    Rebalance,
    /// See [`Input::HandOver`]. The reply says whether the shard is still handing over a log.
    HandOver(UnboundedSender<bool>),
    /// Drops the sender, and blocks until the receiver is disconnected.
    Pause(Sender<()>, Receiver<()>),
    Tiers(UnboundedSender<Vec<Tier>>),
    Offer(GroupId, Box<Offer>),
    ColdRead(Box<ColdRead>, ColdResult),
    ArchiveAlarms(Vec<String>),
    OutsiderAlarms(Vec<String>),
    Import(Import, Bytes, ImportReply),
}

type ImportReply = oneshot::Sender<Result<Imported, ImportError>>;

/// From a shard to the control thread.
#[derive(Debug)]
pub(crate) enum ShardEvent {
    Report(ShardId, Report),
    Clocks(Clocks),
    /// It counts against the limits until its last reply, even if the client has gone.
    Call(Caller, Principal, Call),
    Leadership {
        group: GroupId,
        term: Term,
        is_leader: bool,
    },
    /// It counts against a limit until its `Command::ColdRead`.
    ColdRead(ShardId, Box<ColdRead>),
    /// The node must stop permanently, for this reason.
    Excluded(String),
    /// This peer has refused a link.
    Refused(NodeId),
    /// The shard has denied the certificate of the removed node with this name.
    RemovedCaller(String, Option<IpAddr>),
    /// See [`Effect::SetAside`].
    SetAside,
    /// The console requests the recent elections of these nodes.
    AskElections(Vec<NodeId>, oneshot::Sender<Elections>),
}

/// The state of a shard and its event loop.
#[derive(Clone, Debug)]
pub struct ShardObservation {
    /// The shard's own report.
    pub state: Observation,
    /// Open client connections.
    pub client_count: usize,
    /// Open connections through memory.
    pub pipe_count: usize,
    /// Lanes to peers whose frames take a detour.
    pub detour_count: usize,
    /// The time spent polling for its own write or a majority's reply.
    pub poll_time: Nanos,
}

/// Each node's recent elections, for the nodes that answered.
pub type Elections = BTreeMap<NodeId, Vec<Election>>;

/// Where the replies to one call go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Caller {
    pub(crate) shard: ShardId,
    pub(crate) address: Option<IpAddr>,
    pub(crate) certificate: Option<CertificateId>,
    connection: ConnectionId,
    /// The newest wire version that its hello offered.
    pub(crate) version: u8,
    size: usize,
}

/// Sends a shard's events, and bounds its unanswered calls.
#[derive(Debug)]
pub(crate) struct ControlLink {
    pub(super) shard: ShardId,
    events: UnboundedSender<ShardEvent>,
    call_counts: BTreeMap<ConnectionId, usize>,
    calls_size: usize,
    cold_read_count: usize,
    /// Where the results of imports go, oldest first.
    imports: VecDeque<ImportReply>,
}

impl ControlLink {
    pub(crate) fn new(shard: ShardId, events: UnboundedSender<ShardEvent>) -> Self {
        Self {
            shard,
            events,
            call_counts: BTreeMap::new(),
            calls_size: 0,
            cold_read_count: 0,
            imports: VecDeque::new(),
        }
    }

    /// Passes a call on, or says why the client must be refused.
    pub(crate) fn forward(
        &mut self,
        connection: ConnectionId,
        version: u8,
        address: Option<IpAddr>,
        certificate: Option<CertificateId>,
        principal: Principal,
        call: Call,
    ) -> Result<(), &'static str> {
        let (shard, size) = (self.shard, call.body.len() + CALL_OVERHEAD);
        let size_max = match principal {
            Principal::Node(_) => CALLS_SIZE_MAX + NODE_CALLS_SIZE,
            _ => CALLS_SIZE_MAX,
        };
        if self.calls_size + size > size_max
            || self.call_counts.get(&connection) == Some(&CALL_COUNT_MAX)
        {
            return Err("too many catalog requests at once");
        }
        self.events
            .send(ShardEvent::Call(
                Caller { shard, certificate, connection, address, version, size },
                principal,
                call,
            ))
            .map_err(|_| "this node is not serving catalog requests")?;
        self.calls_size += size;
        *self.call_counts.entry(connection).or_default() += 1;
        Ok(())
    }

    /// Passes a read to the thread of tiered storage, or returns it if too many are waiting.
    pub(super) fn read_archive(&mut self, read: Box<ColdRead>) -> Option<Box<ColdRead>> {
        if self.cold_read_count >= COLD_READ_COUNT_MAX {
            return Some(read);
        }
        self.cold_read_count += 1;
        self.send(ShardEvent::ColdRead(self.shard, read));
        None
    }

    pub(super) fn on_imported(&mut self, result: Result<Imported, ImportError>) {
        if let Some(reply) = self.imports.pop_front() {
            let _ = reply.send(result);
        }
    }

    /// Sending fails only when the node is stopping.
    pub(super) fn send(&self, event: ShardEvent) {
        let _ = self.events.send(event);
    }

    fn finish(&mut self, caller: Caller) {
        self.calls_size = self.calls_size.saturating_sub(caller.size);
        if let Some(count @ 2..) = self.call_counts.remove(&caller.connection) {
            self.call_counts.insert(caller.connection, count - 1);
        }
    }
}

impl EventLoop {
    pub(super) fn run_commands(&mut self, now: Nanos) {
        while let Some(command) = self.mesh.next_command() {
            match command {
                Command::Topology(topology) => {
                    self.tell(now, Input::Topology(Arc::clone(&topology)));
                    self.follow_topology(now, &topology);
                }
                Command::CatalogRead(revision) => {
                    self.tell(now, self.security.clocks().event());
                    self.tell(now, Input::CatalogRead(revision));
                }
                Command::Access(reply) => {
                    self.update_guard(Arc::clone(self.connections.guard.topology()));
                    self.share_cluster_state(now);
                    let _ = reply.send(());
                }
                Command::Reply { to, frame, is_last } => {
                    self.effects.list.push(conn::reply(to.connection, frame));
                    if is_last {
                        self.control.finish(to);
                    }
                }
                Command::Summarize(reply) => _ = reply.send(self.shard.query().replica_summaries()),
                Command::Observe(reply) => {
                    let _ = reply.send(ShardObservation {
                        state: self.shard.observe(now, &mut self.effects),
                        client_count: self.connections.client_count(),
                        pipe_count: self.connections.pipe_count(),
                        detour_count: self
                            .peers
                            .ids()
                            .filter(|it| self.peers.is_on_detour(*it))
                            .count(),
                        poll_time: self.ring.due_poll_time,
                    });
                }
                Command::Elections(reply) => {
                    _ = reply.send(self.shard.query().recent_elections(now))
                }
                Command::Timings(reply) => _ = reply.send(self.shard.query().timings()),
                Command::Rebalance => self.tell(now, Input::Rebalance),
                Command::HandOver(reply) => {
                    self.tell(now, Input::HandOver);
                    let _ = reply.send(self.shard.query().is_handing_over());
                }
                Command::Pause(running, resumed) => {
                    drop(running);
                    let _ = resumed.recv();
                }
                Command::Tiers(reply) => _ = reply.send(self.shard.query().tiers()),
                Command::Offer(group, offer) => self.tell(now, Input::Offer(group, offer)),
                Command::ColdRead(read, result) => {
                    self.control.cold_read_count -= 1;
                    self.tell(now, Input::ColdRead(&read, result));
                }
                Command::ArchiveAlarms(alarms) => self.tell(now, Input::ArchiveAlarms(alarms)),
                Command::OutsiderAlarms(alarms) => self.tell(now, Input::OutsiderAlarms(alarms)),
                Command::Import(request, blocks, reply) => {
                    self.control.imports.push_back(reply);
                    self.tell(now, Input::Import(&request, &blocks));
                }
            }
        }
    }

    /// Brings links, routing and grants in line with the topology that the shard has.
    pub(crate) fn follow_topology(&mut self, now: Nanos, topology: &Arc<Topology>) {
        self.update_guard(Arc::clone(topology));
        self.router.set_placement(Placement::of(topology));
        self.connections.set_shard_count(topology.shard_count.into());
        self.divide_cache(now, topology.shard_count.into());
        self.notices.set_nodes(topology.nodes.clone());
        let nodes = self.shard.query().linked_nodes();
        for socket in self.peers.set_nodes(now, nodes, topology) {
            self.ring.close(&socket);
        }
        self.peers.set_gossiped(&self.board.moved());
    }

    pub(crate) fn tell(&mut self, now: Nanos, event: Input<'_>) {
        self.shard.step(now, event, &mut self.effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_calls_are_bounded_by_count_and_size() {
        let (sender, mut events) = tokio::sync::mpsc::unbounded_channel();
        let mut link = ControlLink::new(ShardId(0), sender);
        let fill = |link: &mut ControlLink, id, size| {
            (0..)
                .take_while(|&request| {
                    link.forward(
                        ConnectionId(id),
                        0,
                        None,
                        None,
                        Principal::Anonymous,
                        Call { request, body: vec![0; size] },
                    )
                    .is_ok()
                })
                .count()
        };
        assert_eq!(fill(&mut link, 1, 0), CALL_COUNT_MAX);
        assert_eq!(fill(&mut link, 2, 1 << 20), 30);
        fill(&mut link, 3, 0);
        let call = Call { request: 0, body: vec![0; 1 << 20] };
        let node = Principal::Node("n1".into());
        assert_eq!(link.forward(ConnectionId(4), 0, None, None, node, call), Ok(()));
        while let Ok(ShardEvent::Call(caller, ..)) = events.try_recv() {
            link.finish(caller);
        }
        assert_eq!((link.calls_size, link.call_counts.len()), (0, 0));
    }
}
