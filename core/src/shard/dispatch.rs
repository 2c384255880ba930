//! Routes inputs and frames to the components.

use super::common::Slot;
use super::effects::Effects;
use super::input::Input;
use super::peers::{Party, gate_of};
use super::reader::{Origin, ReadBuffer};
use super::replicas::decode_message;
use super::requests::RequestKind;
use super::transfer::Incoming;
use super::upkeep::Need;
use super::{Shard, Shutdown};
use crate::bugs::{self, Bug};
use crate::frame::status_request::Wish;

use crate::frame::code::NotCommittedReason;
use crate::frame::message::Message;
use crate::frame::v2::append::Reason;
use crate::frame::{Frame, Lane, v2};
use crate::id::{ConnectionId, GroupId, Index, Nanos, NodeId, Term};
use crate::topology::CATALOG;

impl Shard {
    /// Handles one input. `now` must not decrease.
    pub fn step(&mut self, now: Nanos, input: Input<'_>, effects: &mut Effects) {
        let need = match input {
            Input::Performed => return self.cx.stages.on_performed(now),
            Input::TurnEnd if self.is_turn_short(now) => {
                return self.enter_for(Need::ShortTurn, now, effects, Self::on_short_turn_end);
            }
            _ => Need::of(&input),
        };
        self.enter_for(need, now, effects, |shard| shard.on_input(input));
    }

    /// Runs a handler with the caller's time and effect list, then routes its events.
    pub(super) fn enter<T>(
        &mut self,
        now: Nanos,
        effects: &mut Effects,
        handler: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.enter_for(Need::Visit, now, effects, handler)
    }

    pub(super) fn enter_for<T>(
        &mut self,
        need: Need,
        now: Nanos,
        effects: &mut Effects,
        handler: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if need != Need::ShortTurn {
            self.upkeep.short_until = Nanos(0);
        }
        let is_deferred = need != Need::Visit && self.may_defer();
        self.replicas.groups.defer_waking(is_deferred);
        if std::mem::replace(&mut self.cx.now, now) != now {
            self.cx.stages.on_wake(now, self.cx.deadline);
        }
        std::mem::swap(&mut self.cx.effects, effects);
        let result = handler(self);
        self.route_events();
        // One turn can write more than the leaving slabs hold, so the copy cannot wait for the turn's end.
        if self.reader.copier.is_due(&self.replicas.journal.window) {
            self.reader().copy_leaving_blocks();
        }
        self.replicas.groups.defer_waking(false);
        // Only after the inputs of appends and heartbeats is the turn sure to have an end.
        if need == Need::Visit {
            self.cx.finish_batches();
        }
        std::mem::swap(&mut self.cx.effects, effects);
        result
    }

    fn on_input(&mut self, input: Input<'_>) {
        match input {
            Input::Frame { connection, frame } => self.on_frame(connection, frame),
            Input::FrameCut { connection, frame } => self.on_frame_cut(connection, frame),
            Input::ConnectionClosed(connection) => self.peers().on_connection_closed(connection),
            Input::StreamRefused { connection, refusal } => {
                self.peers().on_stream_refused(connection, &refusal)
            }
            Input::ConnectionRefused { connection, reason, detail } => {
                self.peers().refuse(connection, reason, detail)
            }
            Input::LinkRefused { peer, why } => {
                self.peers.liveness.on_refusal(self.cx.now, peer, why)
            }
            Input::PeerLost(peer) => self.peers.liveness.on_connected(peer, false),
            Input::PeerConnected(peer) => {
                self.replication().on_peer_connected(peer);
                self.peers().report_clock(peer, Vec::new());
            }
            Input::PeerRefused(peer) => self.replication().on_peer_refused(peer),
            Input::Stored(write) => self.on_stored(write),
            Input::PinsStored => self.peers.on_pins_stored(),
            Input::PersistStored => {
                self.replication.writes().marker_since = None;
                self.storage.marker.on_stored();
            }
            Input::SegmentStored(_) | Input::SegmentRefused(..)
                if bugs::is_on(Bug::CheckpointBeforeSegmentSync) => {}
            Input::SegmentStored(write) => {
                if !self.repair().on_rebuild_stored(write) {
                    self.storage().on_segment_stored(write);
                }
            }
            Input::SegmentRefused(write, shortage) => {
                if !self.repair().on_rebuild_refused(write, shortage) {
                    self.storage().on_segment_refused(write, shortage);
                }
            }
            Input::Loaded { load, bytes } => self.reader().on_loaded(load, &ReadBuffer::of(bytes)),
            Input::Date(date) => self.cx.set_date(date),
            Input::Stop => {
                self.shutdown = self.shutdown.max(Shutdown::Draining);
                self.requests.stop();
            }
            Input::TurnEnd => self.on_turn_end(),
            Input::Performed => {}
        }
    }

    pub(super) fn on_v2(&mut self, connection: ConnectionId, message: &v2::Message) {
        match message {
            _ if !self.is_open() => {}
            v2::Message::Probe(probe) => {
                if let Some(from) = self.peer(connection) {
                    self.replication().on_probe(from, probe);
                }
            }
            v2::Message::Terms(terms) => {
                if let Some(from) = self.peer(connection) {
                    self.replication().on_terms(from, terms);
                }
            }
            v2::Message::ClockReport(report) => {
                if let Some(from) = self.peer(connection) {
                    self.peers().on_clock_report(from, report);
                    if self.peers.is_pinned(from) {
                        self.requests.votes.on_report(self.cx.now, from, &report.aged);
                    }
                }
            }
            v2::Message::IntakeLimit(limit) => {
                if let Some(from) = self.peer(connection) {
                    let limit = Some(limit.bytes_per_second).filter(|it| *it > 0);
                    self.replicas.intake.set_limit(self.cx.now, from, limit);
                }
            }
            v2::Message::CertificateExpired(_) => {
                if let Some(from) = self.peer(connection) {
                    self.peers.note_expired_certificate(self.cx.now, from);
                }
            }
            v2::Message::FollowerTimes(times) => {
                if let Some(from) = self.peer(connection) {
                    self.cx.stages.on_follower_times(from, *times);
                }
            }
            v2::Message::KeepLeader(keep) if self.peer(connection).is_some() => {
                let group = GroupId(keep.group);
                if self.replicas.groups.find(group).is_some() {
                    self.replication.balancer.keep(group, Term(keep.term));
                }
            }
            v2::Message::MetadataRequest(_)
                if self.peers.party(connection) == Some(Party::Client) =>
            {
                self.peers().send_metadata(connection, v2::VERSION)
            }
            v2::Message::ClusterState(state) => self.peers().on_cluster_state(connection, *state),
            v2::Message::MemberReport(report) => {
                if let Some(from) = self.peer(connection).filter(|from| self.peers.is_pinned(*from))
                {
                    self.replicas().on_member_report(from, report);
                }
            }
            _ => self.peers().on_handshake_v2(connection, message),
        }
    }

    pub(super) fn on_frame(&mut self, connection: ConnectionId, frame: &Frame<'_>) {
        // The recovered state is not durable yet. The sender will retry.
        if !self.is_open() {
            return;
        }
        // Frames that follow a refused one are ignored.
        let party = self.peers.party(connection);
        let Some(gate) = gate_of(party) else {
            return;
        };
        // The kind is checked before the body, so that a client cannot send a peer's messages.
        let skips_handshake = bugs::is_on(Bug::HandshakeSkipped)
            && party.is_none()
            && frame.kind().enters_on(Lane::Client);
        let admitted = match skips_handshake {
            true => Ok(()),
            false => gate.judge(frame.kind()),
        };
        let message = match admitted.and_then(|()| frame.message()) {
            Ok(message) => message,
            Err(refusal) => {
                self.upkeep.short_until = Nanos(0);
                self.peers().on_stream_refused(connection, &refusal);
                return;
            }
        };
        match party {
            Some(Party::Peer(from, _)) => {
                if self.peers().accepts(from, &message) {
                    self.on_peer_message(from, &message, frame);
                }
            }
            Some(Party::Client) => {
                self.on_client_message(connection, &message, frame);
            }
            None if skips_handshake => {
                self.on_client_message(connection, &message, frame);
            }
            Some(Party::Replaced(_) | Party::Refused) => {
                unreachable!("this connection may not send frames")
            }
            None => {
                let is_gone = self.is_gone();
                self.peers().on_first_message(connection, &message, is_gone);
            }
        }
    }

    /// The connection ended inside this frame. A peer's complete blocks are still used.
    pub(super) fn on_frame_cut(&mut self, connection: ConnectionId, frame: &Frame<'_>) {
        let from = match self.peers.party(connection) {
            Some(Party::Peer(from, _) | Party::Replaced(from)) => from,
            Some(Party::Client | Party::Refused) | None => return,
        };
        let Ok(message) = frame.message() else {
            return; // A resent frame will be refused.
        };
        if !self.is_open() || !self.peers().accepts(from, &message) {
            return;
        }
        match message {
            Message::AppendEntries(body) => {
                let sent = Incoming::cut(body.count.to_native(), body.skip.to_native(), frame);
                self.replication().on_append_entries(from, body, &sent);
            }
            Message::BlockReply(body) => {
                let sent = Incoming::cut(body.count.to_native(), body.skip.to_native(), frame);
                if !self.replication().on_pull_reply(from, body, &sent) {
                    // No pull waits for it, but another sender can resume the partial block.
                    let group = GroupId(body.group.to_native());
                    let first = Index(body.first.to_native());
                    self.transfer.fragments.join(group, first, &sent);
                }
            }
            _ => {}
        }
        // The turn may have ended already, and the new blocks need sealing.
        self.cx.deadline = self.cx.deadline.min(self.cx.now);
    }

    fn on_client_message(
        &mut self,
        connection: ConnectionId,
        message: &Message<'_>,
        frame: &Frame<'_>,
    ) {
        if let Some((kind, group, request)) = RequestKind::of(message) {
            let Some(slot) = self.slot_for(connection, kind, group, request) else {
                return;
            };
            if !self.replicas.groups[slot].raft().is_leader() {
                if matches!(kind, RequestKind::Append) {
                    // Its election timer may change.
                    self.replicas.groups.wake(slot);
                }
                self.replication().on_client_waiting(slot);
            }
            return match message {
                Message::Append(body) => {
                    if let Some(mut refusal) =
                        self.requests().on_append(slot, connection, body, frame)
                    {
                        if refusal.reason == Reason::StaleToken.code()
                            && !self.peers.is_v2_client(connection)
                        {
                            (refusal.reason, refusal.offset) =
                                (NotCommittedReason::Fenced.code(), 0);
                        }
                        self.cx.reply(connection, &refusal);
                    }
                }
                Message::Fetch(body) => {
                    let version = self.peers.client_version(connection);
                    self.requests().on_fetch(slot, connection, version, body, frame)
                }
                Message::TrimRequest(body) => {
                    self.requests().on_trim(slot, connection, body, frame)
                }
                Message::Transfer(body) => self.replication().on_transfer(connection, body),
                _ => unreachable!("no other request has a kind"),
            };
        }
        match message {
            Message::BlockRequest(body) => {
                self.transfer().on_block_request(Origin::Client(connection), body);
            }

            _ => {
                let (request, wish) = Wish::of(message).expect("a client's frame kind");
                let status = self.status_after(request, wish);
                self.cx.reply(connection, &status);
            }
        }
    }

    /// The replica that serves a request. If there is none, the request is answered.
    fn slot_for(
        &mut self,
        connection: ConnectionId,
        kind: RequestKind,
        group: GroupId,
        request: u64,
    ) -> Option<Slot> {
        if group == CATALOG && !self.peers.is_v2_client(connection) {
            self.requests().reply_absent(connection, kind, request, None);
            return None;
        }
        let slot = self.replicas.groups.find(group);
        if slot.is_none() {
            // Shard 0 forwards a request only for a log that it knows.
            let follows_catalog = self.peers.is_v2_client(connection) || self.cx.config.shard.0 > 0;
            let redirect = self.requests().redirect(group, request, follows_catalog);
            self.requests().reply_absent(connection, kind, request, redirect);
        }
        slot
    }

    fn on_peer_message(&mut self, from: NodeId, message: &Message<'_>, frame: &Frame<'_>) {
        self.peers().note_durable(from, message);
        self.cx.stages.source = from;
        match message {
            Message::Heartbeat(body) => self.replication().on_heartbeat(from, body),
            Message::HeartbeatAck(body) => self.replication().on_heartbeat_ack(from, body),
            Message::AppendEntries(body) => {
                let sent = Incoming::whole(body.count.to_native(), body.skip.to_native(), frame);
                self.replication().on_append_entries(from, body, &sent);
            }
            Message::Restore(body) => self.transfer().on_restore(from, body, frame),
            Message::BlockRequest(body) => {
                self.transfer().on_block_request(Origin::Peer(from), body)
            }
            Message::BlockReply(body) => {
                let sent = Incoming::whole(body.count.to_native(), body.skip.to_native(), frame);
                if !self.replication().on_pull_reply(from, body, &sent) {
                    self.transfer().on_block_reply(from, body, frame);
                }
            }
            Message::BlockSums(body) => self.repair().on_block_sums(from, body),
            Message::Referral(body) => self.replication().on_referral(from, body),
            Message::ReferralEnd(body) => self.replication().on_referral_end(from, body),
            _ => {
                let (group, message) = decode_message(message).expect("a peer's frame kind");
                self.replication().on_raft_message(from, group, message);
            }
        }
    }
}
