//! Encodes requests and matches replies to them.
//!
//! Tracks the outstanding requests of each connection, and how long it has gone without replying.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::effects::{Effect, Effects};
use super::sealed::AppendId;
use crate::frame::client::Fetch;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::v2::append::Conditions;
use crate::frame::v2::fetch::Isolation;
use crate::frame::writer::{FrameWriter, PayloadClaim};
use crate::id::{ConnectionId, GroupId, Nanos, RequestId};

/// Frame headers and bodies are sliced from shared allocations of this size.
const SCRATCH_SIZE: usize = 16 << 10;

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

/// The outstanding requests on all connections.
#[derive(Debug)]
pub(super) struct Rpc {
    /// Linearizable fetches may use the leader's lease.
    pub(super) uses_leases: bool,
    writer: FrameWriter,
    scratch: BytesMut,
    next_request: u64,
    /// The connections to nodes that speak wire version 2.
    v2: BTreeSet<ConnectionId>,
    outstanding: BTreeMap<(ConnectionId, RequestId), Purpose>,
    /// For each connection with outstanding requests, since when it has not replied.
    awaiting: BTreeMap<ConnectionId, Nanos>,
}

impl Rpc {
    pub(super) fn new() -> Self {
        Self {
            uses_leases: false,
            writer: FrameWriter::new(ClusterTag::UNKNOWN),
            scratch: BytesMut::new(),
            next_request: 1,
            v2: BTreeSet::new(),
            outstanding: BTreeMap::new(),
            awaiting: BTreeMap::new(),
        }
    }

    /// From now on all frames carry this cluster's tag.
    pub(super) fn on_cluster(&mut self, tag: ClusterTag) {
        self.writer = FrameWriter::new(tag);
    }

    pub(super) fn on_v2(&mut self, connection: ConnectionId) {
        self.v2.insert(connection);
    }

    pub(super) fn is_v2(&self, connection: ConnectionId) -> bool {
        self.v2.contains(&connection)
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
        self.outstanding.insert((connection, request), purpose);
        self.awaiting.entry(connection).or_insert(now);
        request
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
            &Conditions::NONE,
            PayloadClaim::default(),
            Vec::new(),
            effects,
        );
    }

    pub(super) fn send_fetch(
        &mut self,
        connection: ConnectionId,
        body: &Fetch,
        isolation: Isolation,
        effects: &mut Effects,
    ) {
        self.write(body, PayloadClaim::default());
        isolation.write(&mut self.scratch);
        self.send_written(connection, Vec::new(), effects);
    }

    /// `payload` ends with its padding.
    pub(super) fn send_with_payload<B: Body>(
        &mut self,
        connection: ConnectionId,
        body: &B,
        conditions: &Conditions,
        claim: PayloadClaim,
        payload: Vec<Bytes>,
        effects: &mut Effects,
    ) {
        self.write(body, claim);
        if *conditions != Conditions::NONE {
            conditions.extend(&mut self.scratch);
        }
        self.send_written(connection, payload, effects);
    }

    fn write<B: Body>(&mut self, body: &B, claim: PayloadClaim) {
        if self.scratch.capacity() < 512 {
            self.scratch = BytesMut::with_capacity(SCRATCH_SIZE);
        }
        self.writer
            .write_with_payload(body, claim, &mut self.scratch);
    }

    fn send_written(
        &mut self,
        connection: ConnectionId,
        payload: Vec<Bytes>,
        effects: &mut Effects,
    ) {
        effects.push(Effect::Send {
            connection,
            head: self.scratch.split().freeze(),
            payload,
        });
    }

    /// Removes and returns the request that a reply answers; `None` if it is not outstanding.
    pub(super) fn take_request(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        request: RequestId,
    ) -> Option<Purpose> {
        let purpose = self.outstanding.remove(&(connection, request))?;
        if self.of(connection).next().is_some() {
            self.awaiting.insert(connection, now);
        } else {
            self.awaiting.remove(&connection);
        }
        Some(purpose)
    }

    fn of(&self, connection: ConnectionId) -> impl Iterator<Item = RequestId> + '_ {
        let range = (connection, RequestId(0))..=(connection, RequestId(u64::MAX));
        self.outstanding
            .range(range)
            .map(|((_, request), _)| *request)
    }

    pub(super) fn unanswered_count(&self) -> usize {
        self.outstanding.len()
    }

    /// Drops the outstanding requests of a closed connection.
    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.v2.remove(&connection);
        let lost: Vec<_> = self.of(connection).collect();
        for request in lost {
            self.outstanding.remove(&(connection, request));
        }
        self.awaiting.remove(&connection);
    }

    /// Since when this connection has had outstanding requests without replying.
    pub(super) fn awaiting_since(&self, connection: ConnectionId) -> Option<Nanos> {
        self.awaiting.get(&connection).copied()
    }

    /// A connection that has had outstanding requests for `silence` without replying.
    pub(super) fn silent(&self, now: Nanos, silence: Nanos) -> Option<ConnectionId> {
        let mut awaiting = self.awaiting.iter();
        awaiting
            .find(|(_, since)| since.after(silence) <= now)
            .map(|(connection, _)| *connection)
    }

    /// The earliest `awaiting_since` of all connections.
    pub(super) fn oldest_awaiting(&self) -> Option<Nanos> {
        self.awaiting.values().min().copied()
    }
}
