//! A shard's event loop. Each turn feeds completions to the shard, performs the resulting effects,
//! and submits all I/O in one system call. Protocol decisions belong to the shard.

mod access;
mod buffers;
mod certificates;
mod control;
mod effects;
mod expansions;
mod inbound;
mod joint_reads;
mod links;
pub(super) mod mesh;
mod pipes;
mod reads;
mod route;
mod tokens;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::id::{ConnectionId, GroupId, Nanos};
use ringwood_core::router::Router;
use ringwood_core::shard::{Effects, Input, SegmentWriteId, Shard, Shortage};

pub(crate) use self::buffers::Buffers;
pub(crate) use self::control::{Caller, Command, ControlLink, ShardEvent};
pub use self::control::{Elections, ShardObservation};
use self::joint_reads::JointReads;
use self::mesh::Mesh;
use self::reads::Reads;
pub(crate) use self::tokens::{Job, Write};
use crate::clock;
use crate::disk;
use crate::disk::files::Files;
use crate::failure::NodeFailure;
use crate::gossip::board::Board;
use crate::notices::Notices;
use crate::ring::{Completion, IoError, Ring, Socket, Token};
use crate::security::Security;
use crate::transport::conn::Connections;
use crate::transport::peers::Peers;

/// Maximum sleep, which bounds the delay from a lost wake-up.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// How soon a shard retries another shard's full queue.
const BACKLOG_RETRY: Nanos = Nanos::from_micros(200);

/// How long shutdown waits for pending replies, leadership transfers and client notifications.
const SHUTDOWN_TIMEOUT: Nanos = Nanos::from_millis(1_000);

/// How long a stopping shard waits for its last writes.
const DRAIN_TIMEOUT: Nanos = Nanos::from_millis(8_000);

/// How long a shard may take to stop, unless the kernel blocks its thread.
pub(crate) const STOP_TIME_MAX: Duration =
    Duration::from_nanos(SHUTDOWN_TIMEOUT.0 + DRAIN_TIMEOUT.0);

/// A shard's connections to clients, peers and the node's other shards.
pub(crate) struct Network {
    pub(crate) listener: Option<Socket>,
    pub(crate) connections: Connections,
    pub(crate) peers: Peers,
    pub(crate) router: Router,
    pub(crate) mesh: Mesh,
    pub(crate) control: ControlLink,
    pub(crate) board: Arc<Board>,
    pub(crate) security: Security,
}

/// A shard and its I/O resources.
pub(crate) struct EventLoop {
    pub(crate) ring: Ring,
    pub(crate) shard: Shard,
    pub(crate) effects: Effects,
    pub(crate) connections: Connections,
    pub(crate) peers: Peers,
    pub(crate) files: Files,
    buffers: Buffers,
    /// Writes of journal and segments that have not completed.
    pub(crate) writes_in_flight: usize,
    /// The last journal write was small. Under a heavy load, polling would only take CPU time from other threads.
    is_load_light: bool,
    /// In-flight segment writes, with their group and segment number.
    pub(crate) segment_writes: Vec<(SegmentWriteId, GroupId, u32)>,
    pub(crate) reads: Reads,
    joint_reads: JointReads,
    expander: Option<expansions::Expander>,
    listener: Option<Socket>,
    pub(crate) router: Router,
    pub(crate) mesh: Mesh,
    pub(crate) control: ControlLink,
    /// Messages for the operator.
    pub(crate) notices: Notices,
    /// Reused for every gathered send.
    pub(crate) batch: Vec<Bytes>,
    /// When to start or resume accepting connections.
    pub(crate) accept_at: Option<Nanos>,
    /// An accept in this turn ran out of descriptors.
    pub(crate) needs_descriptor: bool,
    /// When to check connection timeouts next.
    pub(crate) sweep_at: Nanos,
    /// When links, files and reads need attention. It is 0 until a full turn has worked that out.
    upkeep_at: Nanos,
    /// When to update the shard's wall-clock time next.
    date_at: Nanos,
    board: Arc<Board>,
    security: Security,
    /// The guard's grants are at least as recent as this revision.
    guard_revision: u64,
    /// The version of the gossiped addresses in use.
    moved_version: u64,
    /// What the mesh held before this turn's time was read. A later request must wait for the next turn:
    /// a lease that was valid before it arrived proves nothing.
    queued: (usize, usize),
    /// Likewise for pipes, with the number of slices in each.
    ready_pipes: Vec<(ConnectionId, usize)>,
    /// The pipes that have just been sent to.
    sent_pipes: Vec<ConnectionId>,
}

impl EventLoop {
    pub(crate) fn new(
        ring: Ring,
        shard: Shard,
        network: Network,
        files: Files,
        buffers: Buffers,
        notices: Notices,
    ) -> Self {
        Self {
            ring,
            shard,
            effects: Effects::default(),
            connections: network.connections,
            peers: network.peers,
            files,
            buffers,
            writes_in_flight: 0,
            is_load_light: false,
            segment_writes: Vec::new(),
            reads: Reads::default(),
            joint_reads: JointReads::default(),
            expander: None,
            listener: network.listener,
            router: network.router,
            mesh: network.mesh,
            control: network.control,
            notices,
            batch: Vec::new(),
            accept_at: None,
            needs_descriptor: false,
            sweep_at: Nanos(0),
            upkeep_at: Nanos(0),
            date_at: Nanos(0),
            board: network.board,
            security: network.security,
            guard_revision: 0,
            moved_version: 0,
            queued: (0, 0),
            ready_pipes: Vec::new(),
            sent_pipes: Vec::new(),
        }
    }

    /// Runs until `is_stopping` returns true, then shuts down gracefully.
    ///
    /// # Errors
    /// A fatal disk or io_uring error.
    pub(crate) fn run(&mut self, is_stopping: impl Fn() -> bool) -> Result<(), NodeFailure> {
        let mut completions = Vec::new();
        if !self.open_journal(&is_stopping, &mut completions)? {
            return self.drain_writes(&mut completions);
        }
        self.accept_at = Some(Nanos(0));
        self.ring.batch_send_completions();
        // Opening may have consumed the wake-up for something in the mesh.
        self.ring.waker().wake();
        let mut stop_by = None;
        loop {
            let now = clock::now();
            self.shard.step(now, Input::Performed, &mut self.effects);
            if self.upkeep_at <= now {
                self.dial_due(now);
                self.upkeep_at = self.next_upkeep(now);
            }
            let sleep = self.sleep(now);
            self.ring.set_completion_due(self.is_load_light && self.shard.query().is_answer_due());
            self.ring.submit_and_wait(Some(sleep), &mut completions)?;
            // The ring lists a wake-up first.
            if completions.first().is_some_and(|it| it.token == Token::WAKER) {
                self.queued = self.mesh.queued();
                self.connections.poll_pipes(&mut self.ready_pipes);
            }
            let now = clock::now();
            if stop_by.is_none() && is_stopping() {
                stop_by = Some(now.after(SHUTDOWN_TIMEOUT));
                self.shard.step(now, Input::Stop, &mut self.effects);
            }
            let mut is_turn = completions.is_empty() || stop_by.is_some();
            for completion in completions.drain(..) {
                is_turn |= self.on_completion(now, completion)?;
            }
            if !is_turn && !self.sleep(now).is_zero() {
                continue;
            }
            if self.upkeep_at <= now || !self.shard.is_turn_short(now) {
                self.upkeep(now)?;
            }
            self.report_link_rooms(now);
            self.shard.step(now, Input::TurnEnd, &mut self.effects);
            self.report_expanded(now);
            self.perform(now)?;
            if self.upkeep_at <= now {
                self.advance_buffers(now);
            }
            let is_gone = || self.shard.is_gone() && !self.connections.is_closing_any();
            if stop_by.is_some_and(|by| is_gone() || by <= now) {
                return self.drain_writes(&mut completions);
            }
        }
    }

    /// The work that a turn skips if it has had only appends.
    fn upkeep(&mut self, now: Nanos) -> Result<(), NodeFailure> {
        self.upkeep_at = Nanos(0);
        self.evict_silent(now);
        self.report_stored(now)?;
        self.report_links(now)?;
        self.report_packed(now)?;
        self.report_rebuilds(now)?;
        self.files.on_removed(now)?;
        self.maintain_shared_files(now);
        self.retry_reads(now);
        self.follow_moves();
        self.peers.refresh_addresses(now, &mut self.notices);
        self.sweep(now);
        self.update_date(now);
        Ok(())
    }

    /// Makes the recovered journal durable before any connection is accepted. Returns false if the
    /// node is stopped first.
    fn open_journal(
        &mut self,
        is_stopping: &impl Fn() -> bool,
        completions: &mut Vec<Completion>,
    ) -> Result<bool, NodeFailure> {
        while !self.shard.is_open() {
            if is_stopping() {
                return Ok(false);
            }
            let now = clock::now();
            self.report_links(now)?;
            self.shard.step(now, Input::TurnEnd, &mut self.effects);
            self.perform(now)?;
            self.ring.submit_and_wait(Some(SLEEP_MAX), completions)?;
            for completion in completions.drain(..) {
                self.on_completion(clock::now(), completion)?;
            }
        }
        Ok(true)
    }

    /// Passes new gossiped addresses to the links and the clients.
    fn follow_moves(&mut self) {
        let Some(moved) = self.board.moved_since(&mut self.moved_version) else {
            return;
        };
        self.peers.set_gossiped(&moved);
        if let Some(frame) = self.board.addresses_frame() {
            self.connections.notify_clients(&frame, &mut self.effects);
        }
    }

    /// Passes the wall-clock time to the shard, at most once a second.
    fn update_date(&mut self, now: Nanos) {
        if self.date_at <= now {
            self.date_at = now.after(Nanos::from_millis(1_000));
            self.tell(now, self.security.clocks().event());
            let input = Input::Date(clock::date());
            self.shard.step(now, input, &mut self.effects);
        }
    }

    fn next_upkeep(&self, now: Nanos) -> Nanos {
        let deadlines = [
            self.peers.deadline(),
            self.accept_at,
            self.reads.deadline(),
            self.files.packer.deadline(),
            self.files.shared.deadline(),
        ];
        let latest = now.after(Nanos(SLEEP_MAX.as_nanos() as u64));
        deadlines.into_iter().flatten().fold(latest, Nanos::min)
    }

    /// Time until the next deadline.
    fn sleep(&self, now: Nanos) -> Duration {
        let mut deadline = self.shard.deadline().min(self.upkeep_at);
        if let Some(resume_at) = self.connections.deadline() {
            deadline = deadline.min(resume_at);
        }
        if self.router.has_backlog() {
            deadline = deadline.min(now.after(BACKLOG_RETRY));
        }
        Duration::from_nanos(deadline.since(now).0)
    }

    /// Returns whether a turn is needed. A completed send with nothing else queued needs none.
    fn on_completion(&mut self, now: Nanos, completion: Completion) -> Result<bool, NodeFailure> {
        if completion.token == Token::WAKER {
            self.upkeep_at = Nanos(0);
            if self.shard.is_open() {
                self.read_mesh(now);
                self.read_pipes(now);
            }
            return Ok(true);
        }
        let Completion { token, more, result } = completion;
        let job = Job::of(token);
        let is_for_appends = matches!(
            job,
            Job::Receive(_)
                | Job::Send(_)
                | Job::LinkSend { .. }
                | Job::LinkReceive { .. }
                | Job::Write(Write::Journal { .. })
        );
        if !is_for_appends || result.is_err() {
            self.upkeep_at = Nanos(0);
        }
        match job {
            Job::Accept => self.on_accepted(now, more, result),
            Job::Receive(id) => self.on_received(now, id, more, result),
            Job::Send(id) => return Ok(self.on_sent(now, id, result.is_ok())),
            Job::Dial { lane, generation } => self.on_dialled(now, lane, generation, result),
            Job::LinkReceive { lane, generation } => {
                self.on_link_received(now, lane, generation, more, result);
            }
            Job::LinkSend { lane, generation } => {
                return Ok(self.on_link_sent(now, lane, generation, result));
            }
            Job::Write(write) => {
                let input = self.written(write, result.map(|_| ()))?;
                self.shard.step(now, input, &mut self.effects);
            }
            Job::Load(load) => self.on_read(now, load, result),
            Job::JointRead(request) => self.on_joint_read(now, request, result),
        }
        Ok(true)
    }

    /// Converts a write's result into a shard input or a fatal error.
    fn written(
        &mut self,
        write: Write,
        result: Result<(), IoError>,
    ) -> Result<Input<'static>, NodeFailure> {
        self.writes_in_flight -= 1;
        match write {
            Write::Journal { write, slot } => match result {
                Ok(()) => Ok(Input::Stored(write)),
                Err(error) => Err(self.write_failure(&disk::journal_name(slot), error)),
            },
            Write::Pins => match result {
                Ok(()) => Ok(Input::PinsStored),
                Err(error) => Err(self.write_failure(disk::PINS_FILE, error)),
            },
            Write::Persist => match result {
                Ok(()) => Ok(Input::PersistStored),
                Err(error) => Err(self.write_failure(disk::PERSIST_FILE, error)),
            },
            Write::Segment(write) => {
                let mut in_flight = self.segment_writes.iter();
                let at = in_flight.position(|(id, ..)| *id == write);
                let at = at.expect("the operation is in flight");
                let (_, group, number) = self.segment_writes.swap_remove(at);
                match result {
                    Ok(()) => Ok(Input::SegmentStored(write)),
                    // The journal still holds the blocks; the write is retried once space is freed.
                    Err(IoError::DiskFull) => Ok(Input::SegmentRefused(write, Shortage::Space)),
                    Err(error) => {
                        let name = disk::segment_name(number);
                        let name = format!("{}/{name}", disk::log_name(group));
                        Err(self.write_failure(&name, error))
                    }
                }
            }
        }
    }

    /// The fatal error for a failed write to the file `name`.
    fn write_failure(&self, name: &str, error: IoError) -> NodeFailure {
        NodeFailure::Disk { doing: "a write to", path: self.files.path().join(name), error }
    }

    /// Waits for the writes in flight, so that a clean stop leaves no torn tail to recover.
    fn drain_writes(&mut self, completions: &mut Vec<Completion>) -> Result<(), NodeFailure> {
        let deadline = clock::now().after(DRAIN_TIMEOUT);
        loop {
            for completion in completions.drain(..) {
                if completion.token == Token::WAKER {
                    continue;
                }
                if let Job::Write(write) = Job::of(completion.token) {
                    // A failed write makes even a requested stop fail.
                    self.written(write, completion.result.map(|_| ()))?;
                }
            }
            let rest = deadline.since(clock::now());
            if self.writes_in_flight == 0 {
                return Ok(());
            } else if rest == Nanos(0) {
                return Err(NodeFailure::Stuck);
            }
            self.ring.submit_and_wait(Some(Duration::from_nanos(rest.0)), completions)?;
        }
    }
}
