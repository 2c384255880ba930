//! Accepted connections: assembles received frames and queues replies.

mod budget;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use ringwood_core::InlineVec;
use ringwood_core::catalog::access::{Certificate, Principal};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::batch::message_count;
use ringwood_core::frame::header::{ClusterTag, FRAME_SIZE_MAX};
use ringwood_core::frame::receipt::Receipts;
use ringwood_core::frame::refusal::{Refusal, Stranger};
use ringwood_core::frame::{Frame, Gate, Lane, extension};
use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::limits::{CONNECTION_QUEUE_SIZE_MAX, READER_PATIENCE, STRANGER_COUNT_MAX};
use ringwood_core::router::guard::{Credential, Guard, Remote};
use ringwood_core::shard::{Effect, Effects, Outgoing};

use super::stream::Outbox;
use super::timeouts::{Overdue, Phase, Timeouts};
use crate::pipe::Carrier;
use crate::ring::{Lease, OperationId, Ring, Token};
use crate::security::Session;
use crate::security::acceptor::Handover;
use budget::{Account, SMALL_SIZE};
pub(crate) use budget::{Budget, CLIENT_MEMORY_DEFAULT, CLIENT_MEMORY_MIN};

/// A pipe carries the reads of all the consumers of a Kafka listener's thread.
const PIPE_QUEUE_SIZE_MAX: usize = 4 * CONNECTION_QUEUE_SIZE_MAX;

/// The shard is told a queue's size in these steps, so that small replies cause no reports.
const ROOM_STEP: usize = 256 << 10;

/// The reply to a browser or metrics scraper that connects to the wrong port.
const HTTP_REPLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Connection: close\r\n\r\nThis port speaks Ringwood's own protocol, not HTTP. \
    Try: ringwood status --endpoints HOST:PORT\n";

/// Received bytes.
#[derive(Debug)]
pub(crate) enum Chunk {
    Buffer(Lease),
    /// From a client in this process.
    Shared(Bytes),
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Buffer(lease) => lease,
            Self::Shared(bytes) => bytes,
        }
    }
}

/// One accepted connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) carrier: Carrier,
    pub(crate) outbox: Outbox,
    /// The last send to its socket.
    pub(crate) send: Option<OperationId>,
    pub(crate) tls: Option<Session>,
    pub(crate) remote: Remote,
    pub(crate) certificate: Option<Certificate>,
    /// `None` for a client in this process.
    pub(crate) address: Option<IpAddr>,
    pub(crate) assembler: Assembler<Chunk>,
    receive_token: Token,
    timeouts: Timeouts,
    receipts: Receipts,
    /// Already reported as a slow reader.
    is_slow: bool,
    /// The newest wire version that its hello offered.
    pub(crate) version: u8,
    pub(crate) account: Account,
    /// The room for fetch replies that the shard knows of.
    room: usize,
}

/// All accepted connections of a shard.
#[derive(Debug)]
pub(crate) struct Connections {
    list: BTreeMap<ConnectionId, Connection>,
    /// Connections that have not completed the handshake, oldest first.
    handshaking: BTreeSet<ConnectionId>,
    /// Those among them that are marked for eviction.
    silent: Vec<ConnectionId>,
    /// Client connections that are not closing.
    clients: BTreeSet<ConnectionId>,
    /// Connections through memory.
    pipes: BTreeSet<ConnectionId>,
    /// Connections that may have output, so that a turn need not scan all.
    ready: Vec<ConnectionId>,
    next: u64,
    pub(crate) tag: ClusterTag,
    /// The revocation generation at which all certificates were last checked.
    pub(crate) checked_generation: u64,
    /// The removals of CAs after which the links were last dropped.
    pub(crate) ca_removal_count: u64,
    /// The alarm about the node's certificate that the shard was last given.
    pub(crate) certificate_alarm: Option<String>,
    budget: Budget,
    /// The token with which a connection's receives complete.
    receive_token: fn(ConnectionId) -> Token,
    pub(crate) guard: Guard,
}

impl Connections {
    pub(crate) fn new(
        tag: ClusterTag,
        budget: Budget,
        receive_token: fn(ConnectionId) -> Token,
    ) -> Self {
        Self {
            list: BTreeMap::new(),
            handshaking: BTreeSet::new(),
            silent: Vec::new(),
            clients: BTreeSet::new(),
            pipes: BTreeSet::new(),
            ready: Vec::new(),
            next: 1,
            checked_generation: 0,
            ca_removal_count: 0,
            certificate_alarm: None,
            tag,
            budget,
            receive_token,
            guard: Guard::new(tag),
        }
    }

    pub(crate) fn open(&mut self, now: Nanos, carrier: Carrier) -> ConnectionId {
        let id = ConnectionId(self.next);
        self.next += 1;
        if carrier.pipe().is_some() {
            self.pipes.insert(id);
        }
        let mut assembler = Assembler::new(TagPolicy::ExactOrHello(self.tag));
        assembler.set_gate(Gate::Hello);
        let connection = Connection {
            address: match &carrier {
                // A socket that was reset no longer has one.
                Carrier::Socket(socket) => {
                    Some(socket.peer_address().map_or([0; 4].into(), |it| it.ip()))
                }
                Carrier::Pipe(_) => None,
            },
            carrier,
            outbox: Outbox::new(),
            send: None,
            tls: None,
            remote: Remote::new(Credential::Accepted(Principal::Anonymous)),
            certificate: None,
            assembler,
            receive_token: (self.receive_token)(id),
            timeouts: Timeouts::new(now),
            receipts: Receipts::new(now),
            is_slow: false,
            version: 0,
            account: Account::default(),
            room: CONNECTION_QUEUE_SIZE_MAX / 2,
        };
        self.list.insert(id, connection);
        self.handshaking.insert(id);
        id
    }

    /// Takes over a connection from another thread.
    pub(crate) fn adopt(&mut self, now: Nanos, handover: Handover) -> ConnectionId {
        let id = self.open(now, handover.carrier);
        let connection = self.find(id).expect("just opened");
        connection.assembler.push_copy(&handover.received);
        connection.receipts.on_received(now, handover.received.len());
        connection.certificate = handover.certificate;
        (connection.tls, connection.remote) = (handover.tls, Remote::new(handover.credential));
        id
    }

    pub(crate) fn find(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.list.get_mut(&id)
    }

    pub(crate) fn remote(&mut self, id: ConnectionId) -> Option<(&mut Remote, &Guard)> {
        Some((&mut self.list.get_mut(&id)?.remote, &self.guard))
    }

    /// The connections whose certificates meet a condition.
    pub(crate) fn certified(&self, condition: impl Fn(Certificate) -> bool) -> Vec<ConnectionId> {
        let found = self.list.iter().filter(|(_, it)| it.certificate.is_some_and(&condition));
        found.map(|(id, _)| *id).collect()
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Connection> {
        self.handshaking.remove(&id);
        self.clients.remove(&id);
        self.pipes.remove(&id);
        self.list.remove(&id).inspect(|connection| self.budget.release(connection))
    }

    /// Adds received bytes to a connection's assembler, and lets `route` take the complete frames.
    /// Returns `None` if the connection is closing.
    pub(crate) fn on_received<T>(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        chunk: Option<Chunk>,
        effects: &mut Effects,
        route: impl FnOnce(&mut Connection, &Guard, &mut Effects) -> T,
    ) -> Option<T> {
        let connection = self.list.get_mut(&id).filter(|it| !it.is_closing())?;
        let Connection { tls, assembler, receipts, .. } = connection;
        if let (None, Some(chunk)) = (&tls, &chunk) {
            receipts.on_received(now, chunk.as_ref().len());
        }
        match (tls, chunk) {
            (None, Some(chunk @ Chunk::Buffer(_))) => assembler.push(chunk),
            (None, Some(chunk @ Chunk::Shared(_))) => assembler.hold(chunk),
            (None, None) => {}
            (Some(tls), chunk) => {
                let wanted = chunk.as_ref().filter(|_| !assembler.is_dead());
                let ciphertext = wanted.map(Chunk::as_ref).unwrap_or_default();
                let take = |plaintext: &[u8]| {
                    assembler.push_copy(plaintext);
                    receipts.on_received(now, plaintext.len());
                };
                if tls.decrypt(ciphertext, take).is_err() {
                    assembler.abandon();
                    effects.list.push(Effect::Close(id));
                }
            }
        }
        let result = route(connection, &self.guard, effects);
        effects.list.extend(connection.take_receipt(now, self.tag).map(|it| reply(id, it)));
        self.budget.reserve(connection);
        let phase = connection.timeouts.phase();
        let has_finished_handshake = phase != Phase::Handshake && self.handshaking.remove(&id);
        if has_finished_handshake && phase == Phase::Client {
            self.clients.insert(id);
        }
        Some(result)
    }

    /// Queues a reply, or `or_busy` if the reply would exceed a limit. Does nothing on a closing
    /// connection. Returns true if the client should be dropped as a slow reader.
    pub(crate) fn answer(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        frame: Outgoing,
        or_busy: Option<impl FnOnce() -> Outgoing>,
    ) -> bool {
        let Some(connection) = self.list.get_mut(&id) else {
            return false;
        };
        if connection.is_closing() {
            return false;
        }
        connection.timeouts.on_answered(now, message_count(&frame.head) as u32);
        // Otherwise it is already listed, or will be when its send completes.
        if connection.outbox.is_empty() {
            self.ready.push(id);
        }
        // A shard builds only replies that fit, unless another shard has their connection.
        let (queued, size_max) = (connection.outbox.size(), connection.queue_size_max());
        let is_queue_full = queued > 0 && queued + frame.size() > size_max;
        let is_over_budget =
            queued + frame.size() > SMALL_SIZE && !self.budget.fits(frame.size(), 4);
        // Large replies that cannot be put off, such as statuses, must not pile up either.
        let is_piling_up =
            or_busy.is_none() && queued.min(frame.size()) > SMALL_SIZE && !self.budget.fits(0, 4);
        match or_busy.filter(|_| is_queue_full || is_over_budget) {
            Some(busy) => connection.outbox.push(busy()),
            None => connection.outbox.push(frame),
        }
        self.budget.charge(connection);
        let outbox = &connection.outbox;
        let is_stuck = outbox.is_sending_since(now, READER_PATIENCE);
        // The hard limit allows for replies that cannot be deferred, up to the largest frame.
        let is_slow = is_piling_up
            || is_queue_full && (is_stuck || outbox.size() > size_max + FRAME_SIZE_MAX);
        // Report only once, so that queueing the refusal does not trigger another.
        is_slow && !std::mem::replace(&mut connection.is_slow, is_slow)
    }

    /// The room for further fetch replies to a client, if it has changed. While memory is tight, a client
    /// has one reply at a time.
    pub(crate) fn take_room(&mut self, id: ConnectionId) -> Option<usize> {
        let it = self.list.get_mut(&id)?;
        let queued = it.outbox.size();
        let room = match self.budget.is_tight() {
            true => usize::from(queued <= SMALL_SIZE),
            false => (it.queue_size_max() / 2).saturating_sub(queued - queued % ROOM_STEP),
        };
        (std::mem::replace(&mut it.room, room) != room).then_some(room)
    }

    /// Stops receiving and starts draining. Returns true if nothing is left to send.
    pub(crate) fn close(&mut self, now: Nanos, id: ConnectionId) -> bool {
        self.handshaking.remove(&id);
        self.clients.remove(&id);
        let Some(connection) = self.list.get_mut(&id) else {
            return false;
        };
        if !connection.is_closing() {
            // Keep a peer's partial frame, so that replication can resume from it.
            if connection.timeouts.phase() != Phase::Peer {
                connection.assembler.abandon();
            }
            connection.assembler.take_released().for_each(drop);
            self.budget.charge(connection);
            connection.timeouts.enter(now, Phase::Closing);
        }
        connection.outbox.is_empty()
    }

    /// Queues a final reply in another protocol, and closes.
    pub(crate) fn close_with(&mut self, now: Nanos, id: ConnectionId, answer: Bytes) {
        if let Some(connection) = self.list.get_mut(&id) {
            connection.outbox.push_bytes(answer);
            self.ready.push(id);
            self.close(now, id);
        }
    }

    /// Handles a completed send. Returns true if a closing connection has drained.
    pub(crate) fn on_sent(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.list.get_mut(&id) else {
            return false;
        };
        connection.outbox.on_sent();
        self.budget.charge(connection);
        if !connection.outbox.is_empty() {
            self.ready.push(id);
            return false;
        }
        connection.is_closing()
    }

    /// Replaces the replies that have waited for `stall` by copies, which pin no slab. Call it at intervals of `stall`.
    pub(crate) fn copy_stalled_replies(&mut self, now: Nanos, stall: Nanos, ring: &mut Ring) {
        for connection in self.list.values_mut() {
            if let Some(pipe) = connection.carrier.pipe() {
                pipe.copy_stalled_replies(ring);
            }
            if connection.outbox.is_sending_since(now, stall) {
                connection.outbox.copy_queued();
                if let Some(send) = connection.send.take() {
                    ring.copy_unsent(send);
                }
            }
        }
    }

    /// Whether any connection may have output.
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the list of connections with output. Return it with `give_back` to reuse its
    /// allocation.
    pub(crate) fn take_ready(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.ready)
    }

    pub(crate) fn give_back(&mut self, ready: Vec<ConnectionId>) {
        assert!(ready.is_empty() && self.ready.is_empty());
        self.ready = ready;
    }

    /// Once per turn: the oldest connections without a hello, if there are too many or
    /// `needs_descriptor` is set. They are marked a turn earlier, because a hello may have left the
    /// socket and still be in the completion queue.
    pub(crate) fn take_silent(&mut self, needs_descriptor: bool) -> Vec<ConnectionId> {
        let mut evicted = std::mem::take(&mut self.silent);
        evicted.retain(|id| self.is_silent(*id) && self.handshaking.remove(id));
        let excess = self.handshaking.len().saturating_sub(STRANGER_COUNT_MAX);
        let excess = excess.max(usize::from(needs_descriptor));
        let silent = self.handshaking.iter().filter(|id| self.is_silent(**id));
        self.silent = silent.take(excess).copied().collect();
        evicted
    }

    /// Whether the socket has no unread bytes.
    fn is_silent(&self, id: ConnectionId) -> bool {
        let connection = self.list.get(&id);
        connection.is_some_and(|connection| !connection.carrier.has_unread())
    }

    /// Sends a frame to every client.
    pub(crate) fn notify_clients(&self, frame: &Bytes, effects: &mut Effects) {
        effects.list.extend(self.clients.iter().map(|id| reply(*id, frame.clone())));
    }

    pub(crate) fn set_shard_count(&mut self, count: usize) {
        self.budget.shard_count = count;
    }

    pub(crate) fn is_client(&self, id: ConnectionId) -> bool {
        self.clients.contains(&id)
    }

    pub(crate) fn client_count(&self) -> usize {
        self.clients.len()
    }

    pub(crate) fn pipe_count(&self) -> usize {
        self.pipes.len()
    }

    /// Adds each pipe that needs attention, with the number of slices that may be read from it now.
    pub(crate) fn poll_pipes(&self, ready: &mut Vec<(ConnectionId, usize)>) {
        for id in &self.pipes {
            let connection = &self.list[id];
            let pipe = connection.carrier.pipe().expect("it is listed as a pipe");
            let count = if connection.is_paused() { 0 } else { pipe.unread_count() };
            if count > 0 || pipe.has_ended() || connection.outbox.is_sending() {
                ready.push((*id, count));
            }
        }
    }

    /// Whether any connection is still draining.
    pub(crate) fn is_closing_any(&self) -> bool {
        self.list.values().any(Connection::is_closing)
    }

    /// Extends all deadlines after an event loop stall.
    pub(crate) fn extend_deadlines(&mut self, now: Nanos, stall: Nanos) {
        for connection in self.list.values_mut() {
            connection.timeouts.extend_deadlines(now, stall);
        }
    }

    pub(crate) fn has_slow_frame(&self, now: Nanos) -> bool {
        self.list.values().any(|it| it.timeouts.has_slow_frame(now))
    }

    /// Confirms the bytes that have waited too long for more.
    pub(crate) fn send_receipts(&mut self, now: Nanos, effects: &mut Effects) {
        for (id, connection) in &mut self.list {
            effects.list.extend(connection.take_receipt(now, self.tag).map(|it| reply(*id, it)));
        }
    }

    /// The connections that timed out. One with unread bytes is read before it is refused.
    pub(crate) fn overdue(&self, now: Nanos) -> Vec<(ConnectionId, Overdue)> {
        let overdue = |(id, connection): (&ConnectionId, &Connection)| {
            let is_sending = !connection.outbox.is_empty();
            let overdue = connection.timeouts.overdue(now, is_sending)?;
            let is_late = overdue == Overdue::End || !connection.carrier.has_unread();
            is_late.then_some((*id, overdue))
        };
        self.list.iter().filter_map(overdue).collect()
    }
}

impl Connection {
    /// The frame of the receipt that is due. Only peers get any.
    #[inline]
    fn take_receipt(&mut self, now: Nanos, tag: ClusterTag) -> Option<Bytes> {
        if self.timeouts.phase() != Phase::Peer {
            return None;
        }
        Some(extension::Message::Receipt(self.receipts.take_due(now)?).frame(tag))
    }

    /// Whether the connection is only draining its output.
    pub(crate) fn is_closing(&self) -> bool {
        self.timeouts.phase() == Phase::Closing
    }

    fn queue_size_max(&self) -> usize {
        self.carrier.pipe().map_or(CONNECTION_QUEUE_SIZE_MAX, |_| PIPE_QUEUE_SIZE_MAX)
    }

    pub(crate) fn into_handover(self) -> Handover {
        Handover {
            received: self.assembler.unconsumed(),
            carrier: self.carrier,
            tls: self.tls,
            credential: self.remote.credential,
            certificate: self.certificate,
        }
    }

    /// The partial frame at which the stream ended.
    pub(crate) fn cut(&mut self) -> Option<Frame<'_>> {
        self.assembler.cut()
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.timeouts.phase() == Phase::Handshake
    }

    /// Completes the handshake. From here on only the frames of this lane are accepted.
    pub(crate) fn admit(&mut self, now: Nanos, lane: Lane) {
        self.assembler.set_gate(Gate::Lane(lane));
        let phase = match lane {
            Lane::Client => Phase::Client,
            Lane::Control | Lane::Data | Lane::Bulk => Phase::Peer,
        };
        self.timeouts.enter(now, phase);
    }

    /// Updates the timeouts after `frame_count` frames were taken from the assembler.
    pub(crate) fn on_frames_taken(&mut self, now: Nanos, frame_count: u32) {
        self.outbox.may_pack = self.assembler.has_read_batch();
        let is_within_frame = self.assembler.is_within_frame();
        self.timeouts.on_received(now, frame_count, is_within_frame);
        self.timeouts.on_frame_size(now, self.assembler.held_size());
    }
}

/// A frame that does not come from the shard. As an effect, it stays behind the shard's `Welcome`.
pub(crate) fn reply(connection: ConnectionId, head: Bytes) -> Effect {
    Effect::Reply { connection, frame: Outgoing { head, payload: InlineVec::new() }, or_busy: None }
}

/// A reply in the remote side's own protocol, if that is recognised.
pub(crate) fn foreign_protocol_reply(refusal: &Refusal) -> Option<Bytes> {
    match refusal {
        Refusal::NotAFrame { stranger: Stranger::Http, .. } => Some(Bytes::from_static(HTTP_REPLY)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    const BEGIN: Nanos = Nanos::from_millis(5_000);

    fn frame(size: usize) -> Outgoing {
        Outgoing { head: Bytes::from(vec![0; size]), payload: InlineVec::new() }
    }

    fn connections() -> Connections {
        let budget = Budget::new(CLIENT_MEMORY_DEFAULT, 1);
        Connections::new(ClusterTag::UNKNOWN, budget, |id| Token(id.0))
    }

    /// A connection whose queue is at its limit.
    fn full() -> (Connections, ConnectionId) {
        let mut connections = connections();
        let (own, _) = UnixStream::pair().expect("two descriptors");
        let id = connections.open(BEGIN, Carrier::Socket(OwnedFd::from(own).into()));
        assert!(!answer(&mut connections, BEGIN, id, CONNECTION_QUEUE_SIZE_MAX));
        let connection = connections.find(id).expect("just opened");
        connection.outbox.take_batch(BEGIN, &mut Vec::new());
        (connections, id)
    }

    /// Queues a reply that cannot be deferred. Returns whether the client is a slow reader.
    fn answer(connections: &mut Connections, now: Nanos, id: ConnectionId, size: usize) -> bool {
        connections.answer(now, id, frame(size), None::<fn() -> Outgoing>)
    }

    #[test]
    fn a_full_queue_gets_time_to_drain() {
        let (mut connections, id) = full();
        let in_time = BEGIN.after(READER_PATIENCE);
        for now in [BEGIN, in_time] {
            assert!(!answer(&mut connections, now, id, 64));
        }
        let late = in_time.after(Nanos(1));
        assert!(answer(&mut connections, late, id, 64));
        assert!(!answer(&mut connections, late, id, 64), "a slow reader is reported once");
    }

    #[test]
    fn the_queue_has_a_hard_limit() {
        let (mut connections, id) = full();
        assert!(!answer(&mut connections, BEGIN, id, FRAME_SIZE_MAX));
        assert!(answer(&mut connections, BEGIN, id, 1));

        let (mut connections, id) = full();
        let busy = || Some(|| frame(FRAME_SIZE_MAX));
        assert!(!connections.answer(BEGIN, id, frame(1), busy()));
        assert!(connections.answer(BEGIN, id, frame(1), busy()));
    }

    #[test]
    fn unread_bytes_prevent_timeout_and_eviction() {
        let mut connections = connections();
        let mut open = || {
            let (own, other) = UnixStream::pair().expect("two descriptors");
            let id = connections.open(BEGIN, Carrier::Socket(OwnedFd::from(own).into()));
            (id, other)
        };
        let ((_, mut speaker), (silent, _other)) = (open(), open());
        speaker.write_all(b"hello").expect("there is room");
        let late = connections.overdue(BEGIN.after(Nanos::from_millis(3_000)));
        assert_eq!(late.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [silent]);
        // Evictions are marked one turn ahead.
        assert_eq!(connections.take_silent(true), []);
        assert_eq!(connections.take_silent(false), [silent]);
    }
}
