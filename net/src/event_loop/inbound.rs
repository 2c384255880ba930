//! Handles events on accepted connections: accept, receive, timeout and close.

use ringwood_core::catalog::access::Principal;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::limits::{CLIENT_COUNT_MAX, SEGMENT_OPEN_MAX};
use ringwood_core::router::guard::Credential;
use ringwood_core::shard::{Effect, Input};
use rustix::process::{Resource, getrlimit};

use super::EventLoop;
use super::route::{Greeted, Routes};
use crate::pipe::Carrier;
use crate::ring::{IoError, Outcome};
use crate::transport::conn::{self, Chunk};
use crate::transport::timeouts::{self, Overdue, SWEEP_INTERVAL};

/// Delay before accepting again after an error.
const ACCEPT_PAUSE: Nanos = Nanos::from_millis(50);

/// Descriptors reserved for segments, other files and peer connections.
const RESERVED_COUNT: u64 = SEGMENT_OPEN_MAX as u64 + 64;

/// Client connections that only nodes may use, for the catalog and the Kafka listener.
const NODE_CLIENT_COUNT: usize = 64;

/// One shard's client limit. Not cached, because the descriptor limit can change at run time.
fn client_count_max(shard_count: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / shard_count as u64;
    // With a low limit, the node keeps fewer segments open.
    let reserved = RESERVED_COUNT.min(limit / 2);
    usize::try_from(limit - reserved).unwrap_or(usize::MAX)
}

impl EventLoop {
    pub(crate) fn on_accepted(&mut self, now: Nanos, more: bool, result: Result<Outcome, IoError>) {
        match result {
            Ok(Outcome::Accepted(socket)) => {
                let id = self.connections.open(now, Carrier::Socket(socket));
                self.keep_reading(id, false);
            }
            Err(IoError::NoDescriptors) => {
                self.files.close_oldest();
                self.needs_descriptor = true;
            }
            _ => {}
        }
        if !more {
            // The error, usually descriptor exhaustion, may be temporary.
            self.accept_at = Some(now.after(ACCEPT_PAUSE));
        }
    }

    /// Evicts connections that have sent no hello, so that clients cannot lock out a voter. Runs
    /// after the turn's completions, which may include a hello.
    pub(crate) fn evict_silent(&mut self, now: Nanos) {
        let needs_descriptor = std::mem::take(&mut self.needs_descriptor);
        for silent in self.connections.take_silent(needs_descriptor) {
            let detail = "too many connections are waiting for a handshake";
            self.refuse(now, silent, RefusedReason::Overloaded, detail);
        }
    }

    pub(super) fn keep_reading(&mut self, id: ConnectionId, is_in_flight: bool) {
        self.connections.keep_reading(id, is_in_flight, &self.router, &mut self.ring);
    }

    pub(crate) fn on_received(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        more: bool,
        result: Result<Outcome, IoError>,
    ) {
        match result {
            Ok(Outcome::Received(lease)) => {
                if self.connections.is_client(id) {
                    self.ring.note_load();
                }
                self.step_frames(now, id, Some(Chunk::Buffer(lease)));
            }
            Err(IoError::NoBuffers | IoError::Cancelled) => {}
            Ok(_) | Err(_) => self.end_connection(now, id),
        }
        self.keep_reading(id, more);
    }

    /// Takes the connections and envelopes that other shards have sent.
    pub(crate) fn read_mesh(&mut self, now: Nanos) {
        self.share_cluster_state(now);
        self.run_commands(now);
        let (handover_count, envelope_count) = std::mem::take(&mut self.queued);
        for _ in 0..handover_count {
            let Some(handover) = self.mesh.next_handover() else {
                break;
            };
            let id = self.connections.adopt(now, handover);
            self.step_frames(now, id, None);
            self.keep_reading(id, false);
        }
        for envelope in (0..envelope_count).map_while(|_| self.mesh.next_envelope()) {
            self.ring.note_load();
            self.router.receive(now, envelope, &mut self.shard, &mut self.effects);
        }
    }

    pub(super) fn step_frames(&mut self, now: Nanos, id: ConnectionId, chunk: Option<Chunk>) {
        self.end_revoked(now);
        let Self { router, shard, effects, .. } = self;
        let routes = Routes {
            tag: self.connections.tag,
            board: &self.board,
            security: &self.security,
            control: &mut self.control,
            router,
            shard,
        };
        let routed =
            self.connections.on_received(now, id, chunk, effects, |connection, guard, effects| {
                routes.deliver(now, id, connection, guard, effects)
            });
        match routed.unwrap_or(Ok(None)) {
            Ok(None) => {}
            Ok(Some(Greeted::Client)) => self.on_client(now, id),
            // A peer that reaches this node is probably reachable, even if the last dial failed.
            Ok(Some(Greeted::Peer)) => {
                if let Some(peer) = shard.peer(id) {
                    self.peers.redial_now(now, peer);
                }
            }
            // No operation is in flight on it: a handshake is read with single receives.
            Ok(Some(Greeted::Elsewhere(owner))) => {
                let connection = self.connections.remove(id).expect("it was just read");
                self.mesh.hand_over(owner, connection.into_handover());
                shard.step(now, Input::ConnectionClosed(id), effects);
            }
            Err(refusal) => match conn::foreign_protocol_reply(&refusal) {
                Some(answer) => {
                    self.connections.close_with(now, id, answer);
                    shard.step(now, Input::ConnectionClosed(id), effects);
                }
                None => shard.step(now, Input::StreamRefused { connection: id, refusal }, effects),
            },
        }
    }

    /// Rejects a new client if it would use a reserved descriptor, or a connection reserved for nodes.
    fn on_client(&mut self, now: Nanos, id: ConnectionId) {
        let is_user = self.connections.find(id).is_some_and(|it| {
            matches!(it.remote.credential, Credential::Accepted(Principal::User(_)))
        });
        let by_descriptors = client_count_max(self.mesh.shard_count());
        let reserved = if is_user { NODE_CLIENT_COUNT.min(by_descriptors / 8) } else { 0 };
        let count = self.connections.client_count() + reserved;
        let detail = if count > by_descriptors {
            "too many clients for this node's limit on open files"
        } else if is_user && count > CLIENT_COUNT_MAX {
            "too many clients; the remaining connections are reserved for nodes"
        } else {
            return;
        };
        // A client that got the welcome would take the refusal for a lost connection.
        let is_welcome =
            |it: &Effect| matches!(it, Effect::Reply { connection, .. } if *connection == id);
        self.effects.list.retain(|it| !is_welcome(it));
        self.refuse(now, id, RefusedReason::Overloaded, detail);
    }

    /// Returns whether any connection needs a turn.
    pub(crate) fn on_sent(&mut self, now: Nanos, id: ConnectionId, has_succeeded: bool) -> bool {
        let is_over = !has_succeeded || self.connections.on_sent(id);
        if is_over {
            self.end_connection(now, id);
        } else {
            self.report_room(now, id);
        }
        is_over || self.connections.has_ready()
    }

    /// Sends receipts, and closes the connections that have timed out.
    pub(crate) fn sweep(&mut self, now: Nanos) {
        self.end_revoked(now);
        if now < self.sweep_at {
            return;
        }
        while let Some(notice) = self.ring.take_notice() {
            self.notices.report(notice);
        }
        let late = now.since(self.sweep_at);
        self.sweep_at = now.after(SWEEP_INTERVAL);
        self.end_expired(now);
        self.connections.send_receipts(now, &mut self.effects);
        self.watch_links(now, SWEEP_INTERVAL);
        if let Some(stall) = timeouts::stall(late) {
            // Data may have arrived during the stall. Allow one more interval to read it.
            self.connections.extend_deadlines(now, stall);
            return;
        }
        if self.connections.has_slow_frame(now) {
            self.tell(now, Input::SlowFrame);
        }
        for id in self.connections.evictions(now) {
            if self.connections.find(id).is_some_and(|it| it.outbox.is_empty()) {
                let detail = "client memory limit reached while this request was incomplete";
                self.refuse(now, id, RefusedReason::Overloaded, detail);
            } else {
                self.end_connection(now, id);
            }
        }
        for (id, overdue) in self.connections.overdue(now) {
            match overdue {
                Overdue::Refuse(detail) => self.refuse(now, id, Overdue::REASON, detail),
                Overdue::End => self.end_connection(now, id),
            }
        }
    }

    /// Has the shard send a refusal and close the connection.
    pub(crate) fn refuse(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        reason: RefusedReason,
        detail: &str,
    ) {
        let input = Input::ConnectionRefused { connection, reason, detail };
        self.shard.step(now, input, &mut self.effects);
    }

    /// Closes a connection. Completions of its in-flight operations are ignored.
    pub(crate) fn end_connection(&mut self, now: Nanos, id: ConnectionId) {
        if let Some(mut connection) = self.connections.remove(id) {
            if let Carrier::Socket(socket) = &connection.carrier {
                self.ring.close(socket);
            }
            if let Some(frame) = connection.cut() {
                let input = Input::FrameCut { connection: id, frame: &frame };
                self.shard.step(now, input, &mut self.effects);
            }
            self.router.step(now, Input::ConnectionClosed(id), &mut self.shard, &mut self.effects);
        }
    }
}
