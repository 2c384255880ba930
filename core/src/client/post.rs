//! Encodes requests and matches replies to them.
//!
//! Tracks the outstanding requests of each connection, and how long it has gone without replying.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use super::effects::{Effect, Effects};
use super::sealed::Name;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::v2::append::Conditions;
use crate::frame::writer::{FrameWriter, PayloadClaim};
use crate::id::{ConnectionId, GroupId, Nanos, RequestId};

/// Frame headers and bodies are sliced from shared allocations of this size.
const SCRATCH_SIZE: usize = 16 << 10;

/// The purpose of an outstanding request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// An append with this epoch and sequence.
    Append(GroupId, Name),
    /// A request that the client does not number.
    Direct(GroupId),
    /// A fetch, trim or transfer with this token.
    Ask(GroupId, u64),
    /// A probe for the group's leader.
    Probe(GroupId),
    /// A status request for the survey with this token.
    Status(u64),
}

/// The outstanding requests on all connections.
#[derive(Debug)]
pub(super) struct Post {
    /// Linearizable fetches may use the leader's lease.
    pub(super) uses_leases: bool,
    writer: FrameWriter,
    scratch: BytesMut,
    next_request: u64,
    /// The connections to nodes that speak wire version 2.
    v2: BTreeSet<ConnectionId>,
    asked: BTreeMap<(ConnectionId, RequestId), Asked>,
    /// For each connection with outstanding requests, since when it has not replied.
    owing: BTreeMap<ConnectionId, Nanos>,
}

impl Post {
    pub(super) fn new() -> Self {
        Self {
            uses_leases: false,
            writer: FrameWriter::new(ClusterTag::UNKNOWN),
            scratch: BytesMut::new(),
            next_request: 1,
            v2: BTreeSet::new(),
            asked: BTreeMap::new(),
            owing: BTreeMap::new(),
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
    pub(super) fn ask(&mut self, now: Nanos, connection: ConnectionId, asked: Asked) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.asked.insert((connection, request), asked);
        self.owing.entry(connection).or_insert(now);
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
        if self.scratch.capacity() < 512 {
            self.scratch = BytesMut::with_capacity(SCRATCH_SIZE);
        }
        self.writer
            .write_with_payload(body, claim, &mut self.scratch);
        if *conditions != Conditions::NONE {
            conditions.extend(&mut self.scratch);
        }
        effects.push(Effect::Send {
            connection,
            head: self.scratch.split().freeze(),
            payload,
        });
    }

    /// Removes and returns the request that a reply answers; `None` if it is not outstanding.
    pub(super) fn on_answer(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        request: RequestId,
    ) -> Option<Asked> {
        let asked = self.asked.remove(&(connection, request))?;
        if self.of(connection).next().is_some() {
            self.owing.insert(connection, now);
        } else {
            self.owing.remove(&connection);
        }
        Some(asked)
    }

    fn of(&self, connection: ConnectionId) -> impl Iterator<Item = RequestId> + '_ {
        let range = (connection, RequestId(0))..=(connection, RequestId(u64::MAX));
        self.asked.range(range).map(|((_, request), _)| *request)
    }

    pub(super) fn unanswered_count(&self) -> usize {
        self.asked.len()
    }

    /// Drops the outstanding requests of a closed connection.
    pub(super) fn on_closed(&mut self, connection: ConnectionId) {
        self.v2.remove(&connection);
        let lost: Vec<_> = self.of(connection).collect();
        for request in lost {
            self.asked.remove(&(connection, request));
        }
        self.owing.remove(&connection);
    }

    /// Since when this connection has had outstanding requests without replying.
    pub(super) fn owing_since(&self, connection: ConnectionId) -> Option<Nanos> {
        self.owing.get(&connection).copied()
    }

    /// A connection that has had outstanding requests for `silence` without replying.
    pub(super) fn silent(&self, now: Nanos, silence: Nanos) -> Option<ConnectionId> {
        let mut owing = self.owing.iter();
        owing
            .find(|(_, since)| since.after(silence) <= now)
            .map(|(connection, _)| *connection)
    }

    /// The earliest `owing_since` of all connections.
    pub(super) fn oldest_owing(&self) -> Option<Nanos> {
        self.owing.values().min().copied()
    }
}
