//! Runs one shard and performs its effects, in place of the event loop.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use ringwood_core::clocks::{Clocks, NodeTime};
use ringwood_core::frame::Lane;
use ringwood_core::frame::extension::Received;
use ringwood_core::frame::message::Body;
use ringwood_core::id::{ClusterId, ConnectionId, GroupId, Incarnation, Nanos, NodeId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::shard::ReadBuffer;
use ringwood_core::shard::observe::Observation;
use ringwood_core::shard::{
    ColdRead, Config, Effect, Effects, Input, LogName, OpenError, Outgoing, Query, Setup, Shape,
    Shard, Share, Slab, Source, Voter, directory_tag,
};
use ringwood_core::topology::{Report, Retention, Topology};

use super::client::{CLIENT, Client};
use super::wire::{assemble, encode};
use super::{Disk, DiskSpeed, File};

pub(crate) const CLUSTER: ClusterId = ClusterId(0x0F0E_0D0C_0B0A_0908_0706_0504_0302_0100);
const INCARNATION: Incarnation = Incarnation(7);

/// The time that one turn takes.
pub(super) const TURN: Nanos = Nanos::from_millis(1);

/// Tests number nodes from 0. Node 0 has id 1 and the name `node-1`.
pub(crate) fn id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(crate) fn ids(nodes: &[usize]) -> Vec<NodeId> {
    nodes.iter().copied().map(id).collect()
}

/// The directory tag that marks a node's files.
pub(crate) fn node_tag(node: usize) -> u32 {
    directory_tag(CLUSTER, id(node), INCARNATION)
}

pub(crate) struct Node {
    /// Takes effect at the next start.
    pub(crate) config: Config,
    pub(crate) shape: Shape,
    /// The latest topology from the catalog. Without one, the node has the logs in `config`.
    pub(super) topology: Option<Arc<Topology>>,
    /// A real node's, unless a test changes it. Takes effect at the next start.
    pub(crate) setup: Setup,
    /// Whether a start includes reading the catalog, which retention waits for.
    pub(crate) reads_catalog: bool,
    /// `None` while the node is stopped.
    pub(crate) shard: Option<Shard>,
    pub(crate) now: Nanos,
    /// The seconds by which its wall clock is ahead in a cluster. With `None` it has no wall clock.
    pub(crate) clock_error: Option<i64>,
    pub(crate) disk: Disk,
    /// In a cluster, it decides when delayed operations complete.
    pub(crate) speed: Option<DiskSpeed>,
    is_delayed: Box<dyn FnMut(&Effect) -> bool>,
    /// Delayed disk operations, oldest first. A crash loses them.
    pub(crate) pending: VecDeque<Effect>,
    /// After this many more segment reads, the next is performed but its completion is held back.
    pub(crate) hold_read_after: Option<usize>,
    pub(super) held_read: Option<Input<'static>>,
    /// The slabs that the host has allocated, less those that it has freed.
    pub(crate) slab_count: isize,
    /// If it is set, the client keeps the slices of its replies here, as a stalled connection would.
    pub(crate) held_slices: Option<Vec<Bytes>>,
    /// Frames for the next turn.
    pub(crate) inbox: Vec<(ConnectionId, Bytes)>,
    /// Frames for peers.
    pub(crate) outbox: Vec<(NodeId, Lane, Bytes)>,
    pub(crate) client: Client,
    /// Replies on all connections but that of `client`.
    pub(crate) replies: BTreeMap<ConnectionId, Vec<Bytes>>,
    /// Connections that the shard has closed.
    pub(crate) closed: Vec<ConnectionId>,
    /// Lines for the node's log.
    pub(crate) notices: Vec<String>,
    /// Fetches that wait for the archive.
    pub(crate) cold_reads: VecDeque<ColdRead>,
    /// The shard awaits `Input::FilesChecked`.
    pub(crate) is_checking_files: bool,
    /// The last file to share. In `pending`, an empty segment write with its id stands for it.
    pub(crate) share: Option<Share>,
    /// Reports for the catalog.
    pub(super) reports: Vec<Report>,
    /// The readings that `pass_time` has yet to pass to `time`.
    clocks: Option<Clocks>,
    /// What the host knows of the time, once it has a wall clock.
    pub(crate) time: Option<NodeTime>,
}

impl Node {
    /// A stopped node. Its logs are groups 1 to `log_count`, named `log-1` etc.
    pub(crate) fn new(
        node: usize,
        node_count: usize,
        log_count: u32,
        disk: Disk,
        shape: Shape,
    ) -> Self {
        let voter = |NodeId(id)| Voter {
            id: NodeId(id),
            name: format!("node-{id}"),
            address: format!("node-{id}:7401"),
        };
        let log = |group| LogName { group: GroupId(group), name: format!("log-{group}") };
        let config = Config {
            cluster: CLUSTER,
            cluster_name: "test".into(),
            me: id(node),
            incarnation: INCARNATION,
            start: 1,
            shard: ShardId(0),
            voters: (0..node_count).map(id).map(voter).collect(),
            logs: (1..=log_count).map(log).collect(),
            seed: 1,
            version: "test".into(),
            storage: "test".into(),
        };
        Self {
            config,
            shape,
            topology: None,
            // Scripts look at single messages, and drop them.
            setup: Setup { writes_batches: false, ..Setup::default() },
            reads_catalog: true,
            shard: None,
            now: Nanos(0),
            clock_error: None,
            disk,
            speed: None,
            is_delayed: Box::new(|_| false),
            pending: VecDeque::new(),
            hold_read_after: None,
            held_read: None,
            slab_count: 0,
            held_slices: None,
            inbox: Vec::new(),
            outbox: Vec::new(),
            client: Client::default(),
            replies: BTreeMap::new(),
            closed: Vec::new(),
            notices: Vec::new(),
            cold_reads: VecDeque::new(),
            is_checking_files: false,
            share: None,
            reports: Vec::new(),
            clocks: None,
            time: None,
        }
    }

    /// Recovers a shard with this node's configuration from `disk`.
    pub(crate) fn open(&self, disk: &Disk) -> Result<Shard, OpenError> {
        let read = &mut |source: Source, position, size| disk.read(source.into(), position, size);
        let (now, config, shape) = (self.now, self.config.clone(), self.shape);
        let placement = &Placement::SINGLE;
        let topology = self.topology.clone().unwrap_or_else(|| self.own_logs().into());
        Shard::open(now, config, placement, topology, shape, self.setup, read)
    }

    /// Starts the process, after crashing it if it runs.
    pub(crate) fn start(&mut self) -> Result<(), OpenError> {
        self.crash();
        let mut shard = self.open(&self.disk)?;
        if self.reads_catalog {
            shard.step(self.now, Input::CatalogRead(0), &mut Effects::default());
        }
        self.shard = Some(shard);
        Ok(())
    }

    /// The logs in `config`, at the latest level.
    pub(crate) fn own_logs(&self) -> Topology {
        Topology::in_service(&self.config.voters, &self.config.logs, &Placement::SINGLE)
    }

    /// Gives a log these limits, from the next start on.
    pub(crate) fn retain(&mut self, group: GroupId, retention: Retention) {
        let mut topology = self.own_logs();
        let log = topology.logs.get_mut(&group).expect("the log exists");
        Arc::make_mut(log).retention = Some(retention);
        self.topology = Some(Arc::new(topology));
    }

    /// The file that a pending operation shares.
    pub(crate) fn share_of(&self, operation: &Effect) -> Option<&Share> {
        let is_it = |it: &&Share| matches!(operation, Effect::SegmentWrite { write, .. } if *write == it.write);
        self.share.as_ref().filter(is_it)
    }

    /// What readers would see of each span, and where. The blocks come from the journal as it is now.
    pub(super) fn resolve(&self, share: &Share) -> Vec<(File, u64, Bytes)> {
        let spans = share.spans.iter().map(|span| {
            let (range, (group, number)) = (span.range(), span.segment);
            let mut bytes = vec![0; (range.end - range.start) as usize];
            let journal = |at, size| self.disk.read(File::Journal(share.ring_position), at, size);
            span.fill(range.start, &mut bytes, journal).expect("a readable journal");
            (File::Segment(group, number), range.start, bytes.into())
        });
        spans.collect()
    }

    pub(super) fn crash(&mut self) {
        (self.shard, self.held_read, self.clocks) = (None, None, None);
        self.time = None;
        self.share = None;
        self.cold_reads.clear();
        self.reports.clear();
        self.pending.clear();
        self.inbox.clear();
        self.client.is_connected = false;
    }

    /// Applies until the next start.
    pub(crate) fn set_read_cache_size(&mut self, size: usize) {
        self.step(Input::ReadCacheSize(size));
    }

    pub(crate) fn observe(&mut self) -> Observation {
        self.call(Shard::observe)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.shard.is_some()
    }

    /// Whether the shard's first write has completed, so that it accepts connections.
    pub(crate) fn is_open(&self) -> bool {
        self.shard.as_ref().is_some_and(Shard::is_open)
    }

    /// Selects the disk operations that wait in `pending`. All others complete at once.
    pub(crate) fn delay(&mut self, is_delayed: impl FnMut(&Effect) -> bool + 'static) {
        self.is_delayed = Box::new(is_delayed);
    }

    /// Completes the operation at position `at` of `pending`, if there is one.
    pub(crate) fn complete(&mut self, at: usize) {
        if let Some(operation) = self.pending.remove(at) {
            self.perform_on_disk(operation);
        }
    }

    /// Queues a frame for the next turn.
    pub(crate) fn send<B: Body>(&mut self, connection: ConnectionId, body: &B, payload: &[u8]) {
        self.inbox.push((connection, encode(body, payload)));
    }

    /// Passes the queued frames to the shard, without ending the turn.
    pub(crate) fn deliver(&mut self) {
        for (connection, bytes) in std::mem::take(&mut self.inbox) {
            let mut assembler = assemble(bytes);
            while let Some(received) = assembler.next().expect("a valid frame") {
                match &received {
                    Received::Frame(frame) => self.step(Input::Frame { connection, frame }),
                    Received::Extension(message) => self.step(Input::Message(connection, message)),
                }
            }
        }
    }

    pub(crate) fn turn(&mut self) {
        self.now = self.now.after(TURN);
        self.deliver();
        self.step(Input::TurnEnd);
    }

    pub(crate) fn step(&mut self, input: Input<'_>) {
        self.call(|shard, now, effects| shard.step(now, input, effects));
    }

    /// Passes the node's time to the shard, as a host does before each date. `own` is in seconds.
    pub(crate) fn pass_time(&mut self, own: u64, node_count: usize) {
        let (now, own) = (self.now, own * 1000);
        let time = self.time.get_or_insert_with(|| NodeTime::new(self.config.me, node_count));
        time.merge(now, own, self.clocks.take().unwrap_or_default());
        let event = Input::Time(own, time.bounds(now, own));
        self.step(event);
    }

    pub(crate) fn query(&self) -> Query<'_> {
        self.shard.as_ref().expect("the node runs").query()
    }

    /// Calls the shard, and performs the effects of the call.
    pub(crate) fn call<T>(&mut self, call: impl FnOnce(&mut Shard, Nanos, &mut Effects) -> T) -> T {
        let mut effects = Effects::default();
        let shard = self.shard.as_mut().expect("the node runs");
        let result = call(shard, self.now, &mut effects);
        effects.list.into_iter().for_each(|it| self.perform(it));
        result
    }

    fn perform(&mut self, effect: Effect) {
        let join = |it: Outgoing| Bytes::from([&it.head[..], &it.payload.concat()].concat());
        match effect {
            Effect::Send { to, lane, frame } => self.outbox.push((to, lane, join(frame))),
            Effect::Reply { connection, frame, .. } => match connection {
                CLIENT => {
                    if let Some(held) = &mut self.held_slices {
                        held.extend(frame.payload.iter().cloned());
                    }
                    self.client.receive(join(frame))
                }
                _ if self.closed.contains(&connection) => {}
                _ => self.replies.entry(connection).or_default().push(join(frame)),
            },
            Effect::Close(connection) => self.closed.push(connection),
            Effect::Notice(text) => self.notices.push(text),
            Effect::Expand(reply, expansion) => {
                self.step(Input::Expanded(reply, Some(expansion.run())))
            }
            Effect::AllocateSlab(size) => {
                self.slab_count += 1;
                self.step(Input::Slab(Slab::new(size)));
            }
            Effect::FreeSlab(_) => self.slab_count -= 1,
            Effect::ColdRead(read) => self.cold_reads.push_back(*read),
            Effect::Share(share) => {
                let (group, number) = share.spans[0].segment;
                let position = share.spans[0].range().start;
                let write = share.write;
                self.share = Some(share);
                self.perform(Effect::SegmentWrite {
                    write,
                    group,
                    number,
                    position,
                    buffer: Bytes::new(),
                });
            }
            Effect::Report(report) => self.reports.push(report),
            Effect::Clocks(clocks) => self.clocks = Some(*clocks),
            // Tests read the roles from the replicas.
            Effect::Leadership(..) | Effect::SetAside => {}
            Effect::CheckFiles(_) => self.is_checking_files = true,
            Effect::Imported(_) | Effect::Refused(..) | Effect::Exclude(_) => {
                panic!("no test causes {effect:?}")
            }
            operation if (self.is_delayed)(&operation) => self.pending.push_back(operation),
            operation => self.perform_on_disk(operation),
        }
    }

    fn perform_on_disk(&mut self, operation: Effect) {
        if let Some(share) = self.share_of(&operation) {
            let (write, spans) = (share.write, self.resolve(share));
            if !self.disk.has_room(spans.iter().map(|it| it.2.len()).sum()) {
                return self.step(Input::ShareDeclined(write));
            }
            for (file, position, bytes) in spans {
                self.disk.write(file, position, &bytes);
            }
        }
        let mut is_held = false;
        if let Effect::Load { source, .. } = operation
            && let Source::Segment { .. } = source
        {
            is_held = self.hold_read_after == Some(0);
            self.hold_read_after = self.hold_read_after.and_then(|count| count.checked_sub(1));
        }
        let read_size = self.disk.segment_read_size;
        match self.disk.perform(operation) {
            Some(completion) if is_held => {
                // The read has not completed, so it is not counted.
                self.disk.segment_read_size = read_size;
                self.held_read = Some(completion);
            }
            Some(Input::Loaded { load, read }) => {
                let bytes = read.slices[0].clone();
                let bytes = self.call(|shard, _, _| shard.place_read(load, bytes));
                self.step(Input::Loaded { load, read: ReadBuffer::of(bytes) })
            }
            Some(completion) => self.step(completion),
            None => {}
        }
    }
}
