//! Encodes requests and matches replies to them.
//!
//! Tracks the outstanding requests of each connection, and how long it has gone without replying.

use std::collections::hash_map::Entry;

use bytes::{Bytes, BytesMut};

use super::effects::{Effect, Effects};
use super::sealed::AppendId;
use super::session::SILENCE_MAX;
use crate::IdMap;
use crate::frame::client::{Fetch, TrimRequest};
use crate::frame::extension::append::{Conditions, Waited};
use crate::frame::extension::fetch::Isolation;
use crate::frame::extension::trim;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::writer::{FrameWriter, PayloadClaim};
use crate::id::{ConnectionId, GroupId, Nanos, RequestId};

/// Frame headers and bodies are sliced from shared allocations of this size.
const SCRATCH_SIZE: usize = 16 << 10;

/// A shorter wait is not worth the longer frame.
const WAIT_US_MIN: u32 = 50;

/// The purpose of an outstanding request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// An append with this epoch and sequence.
    Append(GroupId, AppendId),
    /// A request that the client does not number.
    Direct(GroupId),
    /// A fetch, trim or transfer with this token.
    Request(GroupId, u64),
    /// A probe for the group's leader.
    Probe(GroupId),
    /// A status request for the survey with this token.
    Status(u64),
}

impl Purpose {
    fn is_append(self) -> bool {
        matches!(self, Self::Append(..))
    }
}

/// The outstanding requests on all connections.
#[derive(Debug)]
pub(super) struct Rpc {
    /// Linearizable fetches may use the leader's lease.
    pub(super) uses_leases: bool,
    writer: FrameWriter,
    scratch: BytesMut,
    next_request: u64,
    /// Each with the time at which it was sent.
    outstanding: IdMap<RequestId, (ConnectionId, Purpose, Nanos)>,
    /// How many of them are `Purpose::Append`.
    append_count: usize,
    /// The connections with outstanding requests.
    awaiting: Vec<Awaiting>,
    /// The shortest time in which each connection has answered a fetch.
    round_trips: IdMap<ConnectionId, Nanos>,
}

#[derive(Debug)]
struct Awaiting {
    connection: ConnectionId,
    /// Since when the connection has not replied.
    since: Nanos,
    /// Since when it has not even carried a part of a frame.
    still_since: Nanos,
    /// The connection is closed after this long without progress.
    silence_max: Nanos,
    request_count: usize,
    flow: Flow,
}

impl Awaiting {
    fn silent_at(&self) -> Nanos {
        self.still_since.after(self.silence_max)
    }
}

/// The fetch replies that have arrived on a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Flow {
    /// When the last one arrived, or a part of any frame got through.
    pub(super) heard_at: Nanos,
    /// When the newest of their requests was sent.
    pub(super) asked_at: Nanos,
}

impl Rpc {
    pub(super) fn new() -> Self {
        Self {
            uses_leases: false,
            writer: FrameWriter::new(ClusterTag::UNKNOWN),
            scratch: BytesMut::new(),
            next_request: 1,
            outstanding: IdMap::default(),
            append_count: 0,
            awaiting: Vec::new(),
            round_trips: IdMap::default(),
        }
    }

    /// From now on all frames carry this cluster's tag.
    pub(super) fn on_cluster(&mut self, tag: ClusterTag) {
        self.writer = FrameWriter::new(tag);
    }

    /// Registers a request that is about to be sent, and returns its id.
    pub(super) fn register(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        purpose: Purpose,
    ) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.outstanding.insert(request, (connection, purpose, now));
        self.append_count += usize::from(purpose.is_append());
        match self.position(connection) {
            Some(at) => self.awaiting[at].request_count += 1,
            None => self.awaiting.push(Awaiting {
                connection,
                since: now,
                still_since: now,
                silence_max: SILENCE_MAX,
                request_count: 1,
                flow: Flow::default(),
            }),
        }
        request
    }

    fn position(&self, connection: ConnectionId) -> Option<usize> {
        self.awaiting.iter().position(|it| it.connection == connection)
    }

    pub(super) fn send<B: Body>(
        &mut self,
        connection: ConnectionId,
        body: &B,
        effects: &mut Effects,
    ) {
        self.send_with_payload(
            connection,
            body,
            (&Conditions::NONE, Waited::default()),
            PayloadClaim::default(),
            Vec::new(),
            effects,
        );
    }

    pub(super) fn send_fetch(
        &mut self,
        connection: ConnectionId,
        body: &Fetch,
        (isolation, reader): (Isolation, u16),
        effects: &mut Effects,
    ) {
        self.write(body, PayloadClaim::default());
        isolation.write(reader, &mut self.scratch);
        self.send_written(connection, Vec::new(), effects);
    }

    pub(super) fn send_trim(
        &mut self,
        connection: ConnectionId,
        body: &TrimRequest,
        fence: u64,
        effects: &mut Effects,
    ) {
        self.write(body, PayloadClaim::default());
        if fence > 0 {
            trim::add_token(fence, &mut self.scratch);
        }
        self.send_written(connection, Vec::new(), effects);
    }

    /// `payload` ends with its padding.
    pub(super) fn send_with_payload<B: Body>(
        &mut self,
        connection: ConnectionId,
        body: &B,
        (conditions, waited): (&Conditions, Waited),
        claim: PayloadClaim,
        payload: Vec<Bytes>,
        effects: &mut Effects,
    ) {
        self.write(body, claim);
        if waited.oldest_us >= WAIT_US_MIN {
            conditions.extend_with(waited, &mut self.scratch);
        } else if *conditions != Conditions::NONE {
            conditions.extend(&mut self.scratch);
        }
        self.send_written(connection, payload, effects);
    }

    fn write<B: Body>(&mut self, body: &B, claim: PayloadClaim) {
        if self.scratch.capacity() < 512 {
            self.scratch = BytesMut::with_capacity(SCRATCH_SIZE);
        }
        self.writer.write_with_payload(body, claim, &mut self.scratch);
    }

    fn send_written(
        &mut self,
        connection: ConnectionId,
        payload: Vec<Bytes>,
        effects: &mut Effects,
    ) {
        effects.push(Effect::Send { connection, head: self.scratch.split().freeze(), payload });
    }

    /// Records a fetch reply in the connection's round trip and flow. Call it before `take_request`.
    pub(super) fn on_fetch_reply(&mut self, now: Nanos, request: RequestId) {
        let Some(&(connection, purpose, sent_at)) = self.outstanding.get(&request) else {
            return;
        };
        let shortest = self.round_trips.entry(connection).or_insert(Nanos(u64::MAX));
        *shortest = now.since(sent_at).min(*shortest);
        if let Purpose::Request(..) = purpose
            && let Some(at) = self.position(connection)
        {
            let flow = &mut self.awaiting[at].flow;
            (flow.heard_at, flow.asked_at) = (now, flow.asked_at.max(sent_at));
        }
    }

    pub(super) fn on_progress(&mut self, at: Nanos, connection: ConnectionId) {
        if let Some(it) = self.awaiting.iter_mut().find(|it| it.connection == connection) {
            (it.still_since, it.flow.heard_at) = (it.still_since.max(at), it.flow.heard_at.max(at));
        }
    }

    pub(super) fn round_trip(&self, connection: ConnectionId) -> Nanos {
        self.round_trips.get(&connection).copied().unwrap_or_default()
    }

    pub(super) fn flow(&self, connection: ConnectionId) -> Flow {
        self.position(connection).map_or_else(Flow::default, |at| self.awaiting[at].flow)
    }

    /// Removes and returns the request that a reply answers; `None` if it is not outstanding.
    pub(super) fn take_request(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        request: RequestId,
    ) -> Option<Purpose> {
        let at = self.position(connection)?;
        let (_, purpose, _) = match self.outstanding.entry(request) {
            Entry::Occupied(it) if it.get().0 == connection => it.remove(),
            _ => return None,
        };
        let awaiting = &mut self.awaiting[at];
        self.append_count -= usize::from(purpose.is_append());
        (awaiting.since, awaiting.still_since) = (now, now);
        awaiting.silence_max = SILENCE_MAX;
        awaiting.request_count -= 1;
        if awaiting.request_count == 0 {
            self.awaiting.swap_remove(at);
        }
        Some(purpose)
    }

    /// The unanswered appends that the client has numbered, in all logs.
    pub(super) fn append_count(&self) -> usize {
        self.append_count
    }

    /// Compares the counts with a full scan.
    #[cfg(test)]
    pub(super) fn assert_counts(&self) {
        let all = || self.outstanding.values();
        assert_eq!(self.append_count, all().filter(|it| it.1.is_append()).count());
        let mut counts = IdMap::<_, usize>::default();
        all().for_each(|it| *counts.entry(it.0).or_default() += 1);
        let kept = self.awaiting.iter().map(|it| (it.connection, it.request_count));
        assert_eq!(counts, kept.collect());
    }

    pub(super) fn unanswered_count(&self) -> usize {
        self.outstanding.len()
    }

    /// Drops the outstanding requests of a closed connection.
    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.round_trips.remove(&connection);
        if let Some(at) = self.position(connection) {
            self.awaiting.swap_remove(at);
            let lost = self.outstanding.extract_if(|_, it| it.0 == connection);
            self.append_count -= lost.filter(|(_, it)| it.1.is_append()).count();
        }
    }

    /// Since when this connection has had outstanding requests without replying.
    pub(super) fn awaiting_since(&self, connection: ConnectionId) -> Option<Nanos> {
        self.position(connection).map(|at| self.awaiting[at].since)
    }

    /// Shortens the silence after which a connection is closed, until its next reply.
    pub(super) fn limit_silence(&mut self, connection: ConnectionId, silence_max: Nanos) {
        if let Some(at) = self.position(connection) {
            let awaiting = &mut self.awaiting[at];
            awaiting.silence_max = awaiting.silence_max.min(silence_max);
        }
    }

    /// A connection whose outstanding requests have made no progress for too long.
    pub(super) fn silent(&self, now: Nanos) -> Option<ConnectionId> {
        let silent = self.awaiting.iter().filter(|it| it.silent_at() <= now);
        silent.map(|it| it.connection).min()
    }

    /// When the first connection becomes [`silent`](Self::silent) if nothing arrives.
    pub(super) fn next_silent_at(&self) -> Option<Nanos> {
        self.awaiting.iter().map(Awaiting::silent_at).min()
    }
}
