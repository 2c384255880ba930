//! Routes received frames to the components.

use super::Shard;
use super::common::Slot;
use super::peers::{Party, gate_of};
use super::reader::Origin;
use super::replicas::decode_message;
use super::requests::RequestKind;
use super::transfer::Incoming;
use crate::bugs::{self, Bug};
use crate::frame::status_request::Wish;

use crate::frame::message::Message;
use crate::frame::{Frame, Lane, extension};
use crate::id::{ConnectionId, GroupId, Index, Nanos, NodeId, Term};

impl Shard {
    pub(super) fn on_extension(&mut self, connection: ConnectionId, message: &extension::Message) {
        match message {
            _ if !self.is_open() => {}
            extension::Message::Probe(probe) => {
                if let Some(from) = self.peer(connection) {
                    self.replication().on_probe(from, probe);
                }
            }
            extension::Message::Terms(terms) => {
                if let Some(from) = self.peer(connection) {
                    self.replication().on_terms(from, terms);
                }
            }
            extension::Message::ClockReport(report) => {
                if let Some(from) = self.peer(connection) {
                    self.peers().on_clock_report(from, report);
                    if self.peers.is_pinned(from) {
                        self.requests.votes.on_report(self.cx.now, from, &report.aged);
                    }
                }
            }
            extension::Message::IntakeLimit(limit) => {
                if let Some(from) = self.peer(connection) {
                    let limit = Some(limit.bytes_per_second).filter(|it| *it > 0);
                    self.replicas.intake.set_limit(self.cx.now, from, limit);
                }
            }
            extension::Message::CertificateExpired(_) => {
                if let Some(from) = self.peer(connection) {
                    self.peers.note_expired_certificate(self.cx.now, from);
                }
            }
            extension::Message::FollowerTimes(times) => {
                if let Some(from) = self.peer(connection) {
                    self.cx.stages.on_follower_times(from, *times);
                }
            }
            extension::Message::KeepLeader(keep) if self.peer(connection).is_some() => {
                let group = GroupId(keep.group);
                if self.replicas.groups.find(group).is_some() {
                    self.replication.balancer.keep(group, Term(keep.term));
                }
            }
            extension::Message::MetadataRequest(_)
                if self.peers.party(connection) == Some(Party::Client) =>
            {
                self.peers().send_metadata(connection)
            }
            extension::Message::ClusterState(state) => {
                self.peers().on_cluster_state(connection, *state)
            }
            extension::Message::MemberReport(report) => {
                if let Some(from) = self.peer(connection).filter(|from| self.peers.is_pinned(*from))
                {
                    self.replicas().on_member_report(from, report);
                }
            }
            _ => self.peers().on_expect(connection, message),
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
                    if let Some(refusal) = self.requests().on_append(slot, connection, body, frame)
                    {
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
        let slot = self.replicas.groups.find(group);
        if slot.is_none() {
            let redirect = self.requests().redirect(group, request);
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
