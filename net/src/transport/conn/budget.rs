//! The node's memory budget for client buffers: incomplete requests and unsent replies.
//!
//! | in use | behaviour |
//! | --- | --- |
//! | up to 1/2 | no restriction |
//! | above 1/2 | sockets are read one buffer at a time, and a large request must reserve its size, and a reader has one reply at a time |
//! | above 3/4 | large requests wait, unless the client has completed one before; stalled clients are disconnected |
//! | above 7/8 | fetches wait in line |
//! | all | large requests wait |
//!
//! Small requests and replies always pass. Each shard publishes its usage once per turn.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::limits::{BLOCK_SIZE_MAX, READER_PATIENCE};
use ringwood_core::router::Router;

use super::{Connection, Connections, ROOM_STEP};
use crate::pipe::Carrier;
use crate::ring::{OperationId, Ring};
use crate::transport::timeouts::Phase;

/// The budget unless one is configured.
pub(crate) const CLIENT_MEMORY_DEFAULT: usize = 256 << 20;

/// The smallest budget: each quarter holds a few of the largest requests.
pub(crate) const CLIENT_MEMORY_MIN: usize = 16 << 20;

/// A frame up to this size, one receive buffer, needs no reservation.
pub(super) const SMALL_SIZE: usize = 16 << 10;

/// A client that sends nothing for this long within a frame has stalled. Covers one TCP
/// retransmission.
const STALL_TIMEOUT: Nanos = Nanos::from_millis(500);

/// How often paused connections are retried. A shard that frees memory does not wake the others.
const RESUME_INTERVAL: Nanos = Nanos::from_millis(2);

/// One shard's view of the budget. Clone it for each shard before use.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    limit: usize,
    pub(super) shard_count: usize,
    total: Arc<AtomicUsize>,
    /// This shard's usage, and how much of it is in `total`.
    own: usize,
    published: usize,
    /// The other shards' usage at the last publication.
    others: usize,
    /// Whether the budget was tight at the last publication.
    was_tight: bool,
    /// Connections that are not being read, oldest first.
    paused: VecDeque<ConnectionId>,
    resume_at: Nanos,
    /// Receive buffers that peers' incomplete frames may still hold.
    spare_buffer_count: usize,
    /// The room for fetch replies that the shard knows of.
    room: Option<usize>,
}

impl Budget {
    pub(crate) fn new(limit: usize, shard_count: usize) -> Self {
        Self {
            limit,
            shard_count,
            total: Arc::default(),
            own: 0,
            published: 0,
            others: 0,
            was_tight: false,
            paused: VecDeque::new(),
            resume_at: Nanos(0),
            spare_buffer_count: 0,
            room: None,
        }
    }

    /// Lets peers' incomplete frames stay in a part of the ring's receive buffers, which saves a copy.
    /// Stalled peers cannot take the rest.
    pub(crate) fn with_buffers(self, buffer_count: u16) -> Self {
        Self { spare_buffer_count: usize::from(buffer_count / 4), ..self }
    }

    /// Whether `size` more bytes keep the usage within that many quarters of the limit.
    pub(super) fn fits(&self, size: usize, quarters: usize) -> bool {
        self.own + self.others + size <= self.limit / 4 * quarters
    }

    pub(super) fn is_tight(&self) -> bool {
        !self.fits(0, 2)
    }

    /// Brings a client's charge up to date.
    pub(super) fn charge(&mut self, connection: &mut Connection) {
        if connection.timeouts.phase() == Phase::Client || connection.account.charged > 0 {
            let size = connection.assembler.allocated_size() + connection.outbox.size();
            self.own = self.own + size - std::mem::replace(&mut connection.account.charged, size);
        }
    }

    pub(super) fn release(&mut self, connection: &Connection) {
        self.own -= connection.account.charged;
        self.spare_buffer_count += connection.account.buffer_count;
    }

    /// Moves a client's incomplete frame out of the shared receive buffers, into memory for the whole
    /// frame if the budget allows.
    pub(super) fn reserve(&mut self, connection: &mut Connection) {
        let Connection { assembler, account, timeouts, carrier, .. } = connection;
        let size = assembler.pending_size();
        if carrier.pipe().is_some() {
            // The frame stays in the client's memory.
        } else if timeouts.phase() == Phase::Peer {
            let available = self.spare_buffer_count + account.buffer_count;
            account.buffer_count = assembler.keep_chunks(available);
            self.spare_buffer_count = available - account.buffer_count;
        } else if !self.is_tight() || timeouts.phase() != Phase::Client {
            assembler.detach();
            account.is_waiting = false;
        } else {
            let missing = size.saturating_sub(assembler.allocated_size());
            let quarters = if account.has_completed_large { 4 } else { 3 };
            account.is_waiting = size > SMALL_SIZE && missing > 0 && !self.fits(missing, quarters);
            assembler.detach_exact(if account.is_waiting { 0 } else { size });
        }
        // Dropping the leases returns their buffers to the ring.
        assembler.take_released().for_each(drop);
        self.charge(connection);
    }

    fn publish(&mut self) {
        let change = self.own.wrapping_sub(self.published);
        let before = match change {
            0 => self.total.load(Ordering::Relaxed),
            _ => self.total.fetch_add(change, Ordering::Relaxed),
        };
        self.others = before - self.published;
        self.published = self.own;
    }
}

/// One connection's share of the budget.
#[derive(Debug, Default)]
pub(crate) struct Account {
    charged: usize,
    /// Receive buffers that a peer's incomplete frame holds.
    buffer_count: usize,
    /// Its incomplete frame has no reservation yet.
    is_waiting: bool,
    has_completed_large: bool,
    /// The multishot receive in flight, if any.
    multishot: Option<OperationId>,
    is_paused: bool,
}

impl Account {
    /// Records that a frame with this much payload has arrived whole.
    pub(crate) fn on_frame(&mut self, payload_size: usize) {
        self.has_completed_large |= payload_size > SMALL_SIZE;
    }
}

impl Connection {
    pub(super) fn is_paused(&self) -> bool {
        self.account.is_paused
    }

    fn must_pause(&self, id: ConnectionId, budget: &Budget, router: &Router) -> bool {
        let has_unread_replies = budget.is_tight() && self.outbox.size() > SMALL_SIZE;
        !self.is_closing()
            && (self.account.is_waiting || has_unread_replies || router.is_blocked(id))
    }

    fn cancel_multishot(&mut self, ring: &mut Ring) {
        if let Some(operation) = self.account.multishot.take() {
            ring.cancel(operation);
        }
    }

    /// A multishot receive reads all that the socket holds. That is too much while memory is tight,
    /// and before the handshake, when the socket may still move to another ring.
    fn start_receive(&mut self, budget: &Budget, ring: &mut Ring) {
        let socket = match &self.carrier {
            Carrier::Socket(socket) => socket,
            // The wake-ups for these slices may have been used up while the pipe was paused.
            Carrier::Pipe(pipe) if pipe.unread_count() > 0 => return ring.waker().wake(),
            Carrier::Pipe(_) => return,
        };
        let (token, phase) = (self.receive_token, self.timeouts.phase());
        if phase == Phase::Handshake
            || phase == Phase::Client && (budget.is_tight() || budget.was_tight)
        {
            ring.receive_once(token, socket);
        } else {
            self.account.multishot = Some(ring.receive(token, socket));
        }
    }
}

impl Connections {
    /// Continues or pauses reading a connection. `is_in_flight`: its last receive is still active.
    pub(crate) fn keep_reading(
        &mut self,
        id: ConnectionId,
        is_in_flight: bool,
        router: &Router,
        ring: &mut Ring,
    ) {
        let Some(connection) = self.list.get_mut(&id) else {
            return;
        };
        match (connection.must_pause(id, &self.budget, router), is_in_flight) {
            (false, true) => {}
            (false, false) => connection.start_receive(&self.budget, ring),
            (true, true) => connection.cancel_multishot(ring),
            (true, false) => {
                connection.account.is_paused = true;
                self.budget.paused.push_back(id);
            }
        }
    }

    /// Once per turn: publishes this shard's usage, and throttles or resumes clients.
    pub(crate) fn regulate(&mut self, now: Nanos, router: &Router, ring: &mut Ring) {
        let Self { list, budget, .. } = self;
        budget.publish();
        if budget.is_tight() && !budget.was_tight {
            for connection in list.values_mut().filter(|it| it.timeouts.phase() == Phase::Client) {
                connection.cancel_multishot(ring);
                budget.reserve(connection);
            }
        }
        budget.was_tight = budget.is_tight();
        if budget.paused.is_empty() || now < budget.resume_at {
            return;
        }
        budget.resume_at = now.after(RESUME_INTERVAL);
        let mut paused = std::mem::take(&mut budget.paused);
        let mut stays_paused = |id: &ConnectionId| {
            let Some(connection) = list.get_mut(id) else {
                return false;
            };
            budget.reserve(connection);
            connection.timeouts.restart(now);
            connection.account.is_paused = connection.must_pause(*id, budget, router);
            if !connection.account.is_paused {
                connection.start_receive(budget, ring);
            }
            connection.account.is_paused
        };
        // The newest goes first, so that a healthy client does not wait for a crowd of stalled ones.
        paused.pop_back_if(|id| !stays_paused(id));
        paused.retain(stays_paused);
        budget.paused = paused;
    }

    /// This shard's part of the memory for further fetch replies, if it has changed.
    pub(crate) fn take_shard_room(&mut self) -> Option<usize> {
        let it = &mut self.budget;
        let used = (it.own + it.others) / ROOM_STEP * ROOM_STEP;
        let room = (it.limit / 8 * 7).saturating_sub(used) / it.shard_count;
        (it.room.replace(room) != Some(room)).then_some(room)
    }

    /// When [`regulate`](Self::regulate) is due.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        (!self.budget.paused.is_empty()).then_some(self.budget.resume_at)
    }

    /// The clients to disconnect while memory is short: those that have stalled, and the oldest
    /// waiting ones if the waiting clients alone hold a quarter of the budget.
    pub(crate) fn evictions(&self, now: Nanos) -> Vec<ConnectionId> {
        if self.budget.fits(BLOCK_SIZE_MAX, 3) {
            return Vec::new();
        }
        let mut waiting_size = 0;
        let is_evicted = |id: &ConnectionId| {
            let Connection { account, outbox, timeouts, carrier, .. } = &self.list[id];
            if outbox.is_sending_since(now, READER_PATIENCE) {
                return true;
            }
            if account.is_waiting {
                waiting_size += account.charged;
                return waiting_size > self.budget.limit / 4 / self.budget.shard_count;
            }
            !account.is_paused && timeouts.is_stalled(now, STALL_TIMEOUT) && !carrier.has_unread()
        };
        self.clients.iter().rev().copied().filter(is_evicted).collect()
    }
}
