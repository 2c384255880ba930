//! A shard's exchange with the node's control thread.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::archive::{Import, ImportError, Imported, Offer, Tier};
use ringwood_core::catalog::access::CertificateId;
use ringwood_core::catalog::access::Principal;
use ringwood_core::catalog::unguarded::Origin;
use ringwood_core::clocks::Clocks;
use ringwood_core::frame::v2::Call;
use ringwood_core::id::{ConnectionId, GroupId, Nanos, NodeId, ShardId, Term};
use ringwood_core::placement::Placement;
use ringwood_core::shard::observe::{Election, Observation, Timings};
use ringwood_core::shard::{ColdRead, ColdResult, Shape};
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
    Tiers(UnboundedSender<Vec<Tier>>),
    Offer(GroupId, Box<Offer>),
    ColdRead(Box<ColdRead>, ColdResult),
    ArchiveAlarms(Vec<String>),
    Import(
        Import,
        Bytes,
        oneshot::Sender<Result<Imported, ImportError>>,
    ),
}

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
}

/// Each node's recent elections, for the nodes that answered.
pub type Elections = BTreeMap<NodeId, Vec<Election>>;

/// The hello of a caller's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Greeting {
    pub(crate) at: Nanos,
    /// The newest wire version that it offered.
    pub(crate) version: u8,
}

/// Where the replies to one call go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Caller {
    pub(crate) shard: ShardId,
    pub(crate) address: Option<IpAddr>,
    pub(crate) certificate: Option<CertificateId>,
    connection: ConnectionId,
    pub(crate) greeting: Greeting,
    size: usize,
}

impl Caller {
    /// The connection that sent the write with this id, and the time of its handshake.
    pub(crate) fn origin(self, id: u64) -> Origin {
        Origin {
            id,
            connection: (self.shard.0, self.connection.0),
            greeted_at: self.greeting.at,
        }
    }
}

/// Sends a shard's events, and bounds its unanswered calls.
#[derive(Debug)]
pub(crate) struct ControlLink {
    shard: ShardId,
    events: UnboundedSender<ShardEvent>,
    call_counts: BTreeMap<ConnectionId, usize>,
    calls_size: usize,
    cold_read_count: usize,
}

impl ControlLink {
    pub(crate) fn new(shard: ShardId, events: UnboundedSender<ShardEvent>) -> Self {
        Self {
            shard,
            events,
            call_counts: BTreeMap::new(),
            calls_size: 0,
            cold_read_count: 0,
        }
    }

    /// Passes a call on, or says why the client must be refused.
    pub(crate) fn forward(
        &mut self,
        connection: ConnectionId,
        greeting: Greeting,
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
                Caller {
                    shard,
                    certificate,
                    connection,
                    address,
                    greeting,
                    size,
                },
                principal,
                call,
            ))
            .map_err(|_| "this node is not serving catalog requests")?;
        self.calls_size += size;
        *self.call_counts.entry(connection).or_default() += 1;
        Ok(())
    }

    pub(super) fn exclude(&self, reason: String) {
        let _ = self.events.send(ShardEvent::Excluded(reason));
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
                    self.shard
                        .set_topology(now, Arc::clone(&topology), &mut self.effects);
                    self.follow_topology(now, &topology);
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
                Command::Summarize(reply) => _ = reply.send(self.shard.replica_summaries()),
                Command::Observe(reply) => {
                    let _ = reply.send(ShardObservation {
                        state: self.shard.observe(now, &mut self.effects),
                        client_count: self.connections.client_count(),
                        pipe_count: self.connections.pipe_count(),
                    });
                }
                Command::Elections(reply) => _ = reply.send(self.shard.recent_elections(now)),
                Command::Timings(reply) => _ = reply.send(self.shard.timings()),
                Command::Rebalance => self.shard.rebalance(),
                Command::Tiers(reply) => _ = reply.send(self.shard.tiers()),
                Command::Offer(group, offer) => {
                    self.shard.offer(now, group, *offer, &mut self.effects)
                }
                Command::ColdRead(read, result) => {
                    self.control.cold_read_count -= 1;
                    (self.shard).finish_cold_read(now, &read, result, &mut self.effects);
                }
                Command::ArchiveAlarms(alarms) => self.shard.set_archive_alarms(alarms),
                Command::Import(request, blocks, reply) => {
                    _ = reply.send(self.shard.import(now, &request, &blocks, &mut self.effects));
                }
            }
        }
    }

    /// Brings links, routing and grants in line with the topology that the shard has.
    pub(crate) fn follow_topology(&mut self, now: Nanos, topology: &Arc<Topology>) {
        self.update_guard(Arc::clone(topology));
        self.router.set_placement(Placement::of(topology));
        self.connections
            .set_shard_count(topology.shard_count.into());
        let share = self.read_cache / usize::from(topology.shard_count);
        self.shard
            .set_read_cache_size(share.max(Shape::STANDARD.read_cache_size_min()));
        self.notices.set_nodes(topology.nodes.clone());
        for socket in self
            .peers
            .set_nodes(now, self.shard.linked_nodes(), topology)
        {
            self.ring.close(&socket);
        }
        self.peers.set_gossiped(&self.board.moved());
    }

    pub(super) fn send_cold_reads(&mut self, now: Nanos) {
        while let Some(read) = self.shard.take_cold_read() {
            let link = &mut self.control;
            if link.cold_read_count < COLD_READ_COUNT_MAX {
                link.cold_read_count += 1;
                let _ = link
                    .events
                    .send(ShardEvent::ColdRead(link.shard, Box::new(read)));
            } else {
                (self.shard).finish_cold_read(
                    now,
                    &read,
                    ColdResult::Unavailable,
                    &mut self.effects,
                );
            }
        }
    }

    /// Sending fails only when the node is stopping.
    pub(super) fn send_events(&mut self) {
        let ControlLink { shard, events, .. } = &self.control;
        for report in self.shard.take_reports() {
            let _ = events.send(ShardEvent::Report(*shard, report));
        }
        if let Some(clocks) = self.shard.take_clocks() {
            let _ = events.send(ShardEvent::Clocks(clocks));
        }
        while let Some((group, (term, is_leader))) = self.shard.take_leadership() {
            let _ = events.send(ShardEvent::Leadership {
                group,
                term,
                is_leader,
            });
        }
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
                        Greeting::default(),
                        None,
                        None,
                        Principal::Anonymous,
                        Call {
                            request,
                            body: vec![0; size],
                        },
                    )
                    .is_ok()
                })
                .count()
        };
        assert_eq!(fill(&mut link, 1, 0), CALL_COUNT_MAX);
        assert_eq!(fill(&mut link, 2, 1 << 20), 30);
        fill(&mut link, 3, 0);
        let call = Call {
            request: 0,
            body: vec![0; 1 << 20],
        };
        let node = Principal::Node("n1".into());
        assert_eq!(
            link.forward(ConnectionId(4), Greeting::default(), None, None, node, call),
            Ok(())
        );
        while let Ok(ShardEvent::Call(caller, ..)) = events.try_recv() {
            link.finish(caller);
        }
        assert_eq!((link.calls_size, link.call_counts.len()), (0, 0));
    }
}
