//! The state of a run: nodes, clients, the network and the event queue.
//!
//! Events run one at a time, ordered by due time and then by creation. Nothing depends on the host's
//! addresses, hashes or clocks. `turn` and `effects` model a node's event loop.

pub(crate) mod clock;
mod connections;
pub(crate) mod disk;
mod effects;
mod host;
mod lifecycle;
pub(crate) mod link;
pub(crate) mod network;
pub(crate) mod node;
mod packs;
mod services;
pub(crate) mod sharded;
mod shared;
mod turn;

use std::cmp::Ordering;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;

use self::network::{Direction, Network, Party, StreamId};
use self::node::{Arrival, DiskTrigger, Node, node_id};
use self::services::Services;
use self::sharded::Export;
use crate::id::{GroupId, Lsn, Nanos, ShardId};
use crate::log::WriteId;
use crate::placement::Placement;
use crate::shard::{LoadId, SegmentWriteId, Source};
use crate::sim::check::history::History;
use crate::sim::check::oracle::Oracle;
use crate::sim::clients::model::Role;
use crate::sim::clients::producer::Producer;
use crate::sim::clients::reader::Reader;
use crate::sim::clients::real::REAL_CLIENT_COUNT;
use crate::sim::clients::{AnyClient, ClientInput};
use crate::sim::faults::Undo;
use crate::sim::faults::disk::failed_read;
use crate::sim::faults::operator::{NEW_LOG_COUNT, Operator};
use crate::sim::plan::schedule::{Burst, Planned};
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::report::tap::Tap;
use crate::sim::report::trace::{Lane, Trace};
use crate::sim::rng::Rng;
use crate::topology::CATALOG;

#[derive(Debug)]
pub(crate) enum Event {
    /// The operator and the catalog take a step.
    Operate,
    /// The archivers, the restore and the revocations take a step.
    Serve,
    /// An input reaches the process with this generation.
    Arrive(Party, u32, Box<Arrival>),
    /// A connection attempt reaches its target machine.
    Dial {
        stream: StreamId,
    },
    /// The dialler learns whether its connection was accepted.
    Dialled {
        stream: StreamId,
        accepted: bool,
    },
    DialTimeout {
        stream: StreamId,
    },
    /// A connection may have packets to deliver.
    Deliver {
        stream: StreamId,
        direction: Direction,
    },
    /// A disk operation of the process with this generation completes.
    Completion {
        node: Party,
        generation: u32,
        operation: DiskOperation,
    },
    /// A batch of packed writes may be due.
    Packs {
        node: Party,
    },
    /// A machine starts its process.
    Start {
        node: Party,
    },
    Fault(Planned),
    /// A fault ends. The number is the `burst_epoch` of its burst.
    Undo(Box<(u32, Undo)>),
}

/// A disk operation in flight. A write has the number that `Disk::write` returned.
#[derive(Debug)]
pub(crate) enum DiskOperation {
    Journal(u64, WriteId),
    /// A write of the recorded peer identities.
    Identities(u64),
    /// A write of the durable-LSN marker, with its value.
    Marker(u64, Lsn),
    /// A segment write, rebuild write or replacement.
    Segment(u64, SegmentWriteId),
    /// The current step of a batch of packed writes.
    PackStep,
    Shared(Box<shared::SharedTask>),
    Read(Box<PendingRead>),
}

impl DiskOperation {
    fn write_number(&self) -> Option<u64> {
        match *self {
            Self::Journal(number, _)
            | Self::Identities(number)
            | Self::Marker(number, _)
            | Self::Segment(number, _) => Some(number),
            Self::PackStep | Self::Shared(_) | Self::Read(_) => None,
        }
    }
}

/// When a timer is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DueTime {
    at: Nanos,
    /// Scheduling order, which breaks ties.
    number: u64,
}

impl DueTime {
    const NEVER: Self = Self { at: Nanos(u64::MAX), number: u64::MAX };
}

#[derive(Clone, Debug)]
pub(crate) struct PendingRead {
    pub(crate) load: LoadId,
    pub(crate) source: Source,
    pub(crate) position: u64,
    pub(crate) size: usize,
}

#[derive(Debug)]
struct Due {
    at: Nanos,
    number: u64,
    event: Event,
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        // Reversed, because `BinaryHeap` is a max-heap.
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Due {}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It stopped gracefully on request.
    Stopped,
    /// It was killed, or exited on a fatal error.
    Killed,
    /// Its machine lost power.
    PowerLoss,
}

pub(crate) struct World<'s> {
    /// The current options: those of `burst_swarm` during a burst, and with faults disabled between bursts.
    pub(crate) swarm: Swarm,
    pub(crate) burst_swarm: Swarm,
    pub(crate) rng: Rng,
    pub(crate) now: Nanos,
    events: BinaryHeap<Due>,
    next_event: u64,
    /// One timer per party: a process's next turn or a client's next tick. Timers change often, and each
    /// change would leave a stale event in the heap. There are few, so they are scanned before each event.
    timers: Vec<DueTime>,
    /// Which shard of every node this world runs; see `sharded`.
    pub(crate) shard: ShardId,
    pub(crate) placement: Placement,
    pub(crate) exports: VecDeque<(Party, Export)>,
    /// When each leadership transfer for balance began.
    pub(crate) balance_moves: Vec<Nanos>,
    /// The groups of this shard.
    pub(crate) groups: Vec<GroupId>,
    pub(crate) nodes: Vec<Node>,
    /// Number of initial members. The other nodes join later.
    pub(crate) founder_count: usize,
    pub(crate) operator: Option<Operator>,
    pub(crate) services: Option<Services>,
    pub(crate) clients: Vec<AnyClient>,
    pub(crate) network: Network,
    pub(crate) oracle: Oracle,
    pub(crate) history: History,
    pub(crate) marks: Marks,
    pub(crate) trace: Trace<'s>,
    pub(crate) tap: Option<Tap>,
    /// The operator's ceiling for the election timeout.
    pub(crate) timeout_max: Option<Nanos>,
    /// The nodes campaign without a pre-vote.
    pub(crate) skips_pre_vote: bool,
    /// Whether a burst of faults is in progress.
    pub(crate) in_burst: bool,
    /// Whether clients run at full load.
    pub(crate) is_loaded: bool,
    /// Incremented when a burst begins or ends, which invalidates the events of earlier bursts.
    pub(crate) burst_epoch: u32,
    /// When the current last-replica fault ends. No other may begin before then.
    pub(crate) last_replica_end: Nanos,
    /// The shortest heartbeat interval of any node since the fault-free period began.
    pub(crate) shortest_heartbeat: Option<Nanos>,
}

impl<'s> World<'s> {
    pub(crate) fn new(swarm: Swarm, trace: Trace<'s>) -> Self {
        Self::of_shard(swarm, ShardId(0), 1, trace)
    }

    pub(crate) fn of_shard(
        swarm: Swarm,
        shard: ShardId,
        shard_count: u16,
        trace: Trace<'s>,
    ) -> Self {
        let mut groups = all_groups(&swarm, shard_count);
        let placement =
            Placement::even(shard_count.into(), groups.len()).expect("a valid shard count");
        groups.retain(|group| placement.shard_of(*group) == shard);
        let node_count = swarm.node_count;
        let client_count =
            swarm.producer_count + swarm.reader_count + NEW_LOG_COUNT + REAL_CLIENT_COUNT;
        let first_new = all_groups(&swarm, shard_count).len() as u32 + 1;
        let new = (first_new..).map(GroupId).take(NEW_LOG_COUNT);
        let possible: Vec<_> = groups.iter().copied().chain(new).chain([CATALOG]).collect();
        // Reserve a party for each replica's final auditor.
        let party_count = node_count + client_count + node_count * (groups.len() + 1);
        Self {
            rng: Rng::new(swarm.seed),
            now: Nanos(0),
            events: BinaryHeap::new(),
            next_event: 0,
            timers: vec![DueTime::NEVER; node_count],
            nodes: (0..node_count)
                .map(|node| Node::new(node_id(node), &swarm.shape.ring))
                .collect(),
            clients: Vec::new(),
            network: Network::new(party_count),
            oracle: Oracle::new(&possible, &swarm),
            founder_count: node_count,
            operator: None,
            services: None,
            history: History::new(possible.len()),
            marks: Marks::default(),
            trace,
            tap: None,
            timeout_max: None,
            skips_pre_vote: false,
            in_burst: false,
            is_loaded: true,
            burst_epoch: 0,
            last_replica_end: Nanos(0),
            shortest_heartbeat: None,
            shard,
            placement,
            exports: VecDeque::new(),
            balance_moves: Vec::new(),
            groups,
            burst_swarm: swarm.clone(),
            swarm,
        }
    }

    /// Starts every node and every client.
    pub(crate) fn begin(&mut self) {
        for node in 0..self.swarm.node_count {
            let at = self.now.after(Nanos(self.rng.below(20_000_000)));
            self.schedule(at, Event::Start { node });
        }
        if let Some(before) = self.swarm.crash_after.checked_sub(1) {
            self.nodes[self.swarm.crash_after_node].trigger = Some(DiskTrigger::Crash(before));
        }
        for number in 0..self.swarm.producer_count {
            let position = number % self.groups.len();
            let producer = Producer::new(number as u64 + 1, self.groups[position], position);
            self.add_client(Role::Producer(producer), None);
        }
        for number in 0..self.swarm.reader_count {
            let position = number % self.groups.len();
            let reader = Reader::new(self.groups[position], position);
            self.add_client(Role::Reader(reader), None);
        }
    }

    /// Begins a burst and schedules its faults.
    pub(crate) fn begin_burst(&mut self, burst: &Burst) {
        self.in_burst = true;
        self.burst_epoch += 1;
        self.swarm = self.burst_swarm.clone();
        self.trace.emit(Lane::World, "burst", format_args!("{} faults", burst.faults.len()));
        for fault in &burst.faults {
            self.schedule(fault.at, Event::Fault(*fault));
        }
        self.resume_clients(true);
        self.schedule_operator();
    }

    /// Schedules an event, no earlier than now.
    pub(crate) fn schedule(&mut self, at: Nanos, event: Event) {
        self.next_event += 1;
        self.events.push(Due { at: at.max(self.now), number: self.next_event, event });
    }

    /// Returns when the next event is due and, if it is a timer, its owner.
    fn first(&self) -> (DueTime, Option<Party>) {
        let head = self.events.peek();
        let mut first =
            head.map_or(DueTime::NEVER, |due| DueTime { at: due.at, number: due.number });
        let mut owner = None;
        for (party, timer) in self.timers.iter().enumerate() {
            if *timer < first {
                (first, owner) = (*timer, Some(party));
            }
        }
        (first, owner)
    }

    pub(crate) fn due_at(&self) -> Option<Nanos> {
        let (first, _) = self.first();
        (first != DueTime::NEVER).then_some(first.at)
    }

    /// Processes the next event. Returns false if there is none.
    pub(crate) fn next(&mut self) -> bool {
        let (first, timer) = self.first();
        if first == DueTime::NEVER {
            return false;
        }
        let DueTime { at, number } = first;
        assert!(at >= self.now, "time went backwards");
        self.now = at;
        self.trace.begin(at);
        self.trace.mix(number);
        match timer {
            Some(party) => {
                self.timers[party] = DueTime::NEVER;
                match party.checked_sub(self.swarm.node_count) {
                    None => self.on_turn(party),
                    Some(client) => self.step_client(client, ClientInput::Tick),
                }
            }
            None => {
                let due = self.events.pop().expect("checked above");
                self.on_event(due.event);
            }
        }
        true
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Dial { stream } => self.on_dial(stream),
            Event::Dialled { stream, accepted } => self.on_dialled(stream, accepted),
            Event::DialTimeout { stream } => self.on_dial_timeout(stream),
            Event::Deliver { stream, direction } => self.on_deliver(stream, direction),
            Event::Completion { node, generation, .. }
                if self.nodes[node].generation != generation
                    || self.nodes[node].process.is_none() => {}
            Event::Completion { node, .. } if self.nodes[node].stuck_until > self.now => {
                // The disk is stalled. Retry periodically, because the stall also ends with its burst.
                let again = Nanos(self.swarm.election_timeout().0 / 4);
                let at = self.nodes[node].stuck_until.min(self.now.after(again));
                self.schedule(at, event);
            }
            Event::Completion { node, operation: DiskOperation::PackStep, .. } => {
                let number = self.pack_write_number(node);
                if !self.fire_trigger(node, number) {
                    self.end_pack_step(node);
                }
            }
            Event::Completion { node, operation: DiskOperation::Shared(task), .. } => {
                self.end_shared_task(node, *task)
            }
            Event::Completion { node, generation, operation } => {
                if !self.fire_trigger(node, operation.write_number()) {
                    let arrival = self.complete(node, operation);
                    self.arrive(node, generation, arrival);
                }
            }
            Event::Packs { node } => self.advance_packs(node),
            Event::Operate => self.operate(),
            Event::Serve => self.serve(),
            Event::Arrive(node, generation, arrival) => self.arrive(node, generation, *arrival),
            Event::Start { node } => self.start(node),
            Event::Fault(fault) => self.on_fault(fault),
            Event::Undo(undo) => self.on_undo(undo.0, undo.1),
        }
    }

    /// Applies an operation to the disk, and returns the completion that its process sees.
    fn complete(&mut self, node: Party, operation: DiskOperation) -> Arrival {
        let machine = &mut self.nodes[node];
        match operation {
            DiskOperation::Journal(number, write) => {
                self.complete_store(node, number, write);
                self.oracle.ledgers[node].on_stored(write);
                Arrival::Stored(write)
            }
            DiskOperation::Identities(number) => {
                machine.disk.complete(number);
                Arrival::IdentitiesStored
            }
            DiskOperation::Marker(number, through) => {
                machine.disk.complete(number);
                self.oracle.ledgers[node].on_marker_stored(through);
                self.marks.records_persisted += 1;
                Arrival::MarkerStored
            }
            DiskOperation::Segment(number, write) if machine.is_full => {
                machine.disk.refuse(number);
                self.marks.disk_full += 1;
                Arrival::SegmentStored(write, false)
            }
            DiskOperation::Segment(number, write) => {
                let before = machine.disk.segment_count();
                machine.disk.complete(number);
                assert!(
                    machine.disk.segment_count() == before,
                    "a write's completion created a file"
                );
                self.on_segment_stored(node, write);
                Arrival::SegmentStored(write, true)
            }
            DiskOperation::PackStep | DiskOperation::Shared(_) => {
                unreachable!("it has its own handler")
            }
            DiskOperation::Read(read) => match self.read_jointly(node, &read) {
                Some(parts) => Arrival::SpansRead(parts, read.load),
                None => Arrival::Loaded(read.load, self.read(node, &read)),
            },
        }
    }

    fn read(&mut self, node: Party, read: &PendingRead) -> Bytes {
        let is_failed = self.fails_read(node);
        let machine = &self.nodes[node];
        let result = machine.disk.read(read.source, read.position, read.size, &mut self.rng);
        // A node that lost its last checkpoint may read segments that it has deleted.
        assert!(
            result.is_ok() || machine.is_damaged,
            "a node with an intact disk reads a missing file"
        );
        let bytes = result.unwrap_or_default();
        if is_failed { failed_read(&bytes, &mut self.rng) } else { bytes }
    }

    /// Queues input for a process and schedules its turn. Drops input meant for an earlier process.
    pub(crate) fn arrive(&mut self, node: Party, generation: u32, arrival: Arrival) {
        if self.nodes[node].generation != generation {
            return;
        }
        let Some(process) = &mut self.nodes[node].process else {
            return;
        };
        process.inbox.push(arrival);
        self.schedule_turn(node, self.now);
    }

    /// Sets a party's timer. Timers and events share one sequence for breaking ties.
    fn set_timer(&mut self, party: Party, at: Nanos) {
        self.next_event += 1;
        self.timers[party] = DueTime { at, number: self.next_event };
    }

    /// Adds a timer for a new party.
    pub(crate) fn add_timer(&mut self) {
        self.timers.push(DueTime::NEVER);
    }

    /// Schedules a client's next tick.
    pub(crate) fn wake(&mut self, client: usize, at: Nanos) {
        let party = self.swarm.node_count + client;
        let at = at.max(Nanos(self.now.0 + 1));
        if self.timers[party].at != at {
            self.set_timer(party, at);
        }
    }

    /// Schedules a process's turn, unless an earlier one is scheduled.
    pub(crate) fn schedule_turn(&mut self, node: Party, at: Nanos) {
        let Some(process) = &self.nodes[node].process else {
            return;
        };
        let at = at.max(process.busy_until).max(Nanos(self.now.0 + 1));
        if self.timers[node].at > at {
            self.set_timer(node, at);
        }
    }

    /// Reschedules a process's turn, even if that delays it.
    pub(crate) fn reschedule_turn(&mut self, node: Party, at: Nanos) {
        self.timers[node] = DueTime::NEVER;
        self.schedule_turn(node, at);
    }
}

/// The groups of all shards.
fn all_groups(swarm: &Swarm, shard_count: u16) -> Vec<GroupId> {
    (1..=swarm.group_count * u32::from(shard_count)).map(GroupId).collect()
}
