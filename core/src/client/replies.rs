//! Decodes the frames that nodes send, and passes each reply to the request that it answers.

use bytes::Bytes;

use super::AskError;
use super::produce::Advice;
use super::requests::{FetchPayload, Requests};
use super::retry::RoleReport;
use super::rpc::Purpose;
use super::sealed::Reply;
use super::session::read_refused;
use super::subscriptions::is_subscription;
use super::{Client, Effect, Effects, LinkFault};
use crate::frame::client::{ArchivedAppendReply, ArchivedFetchReply, Status};
use crate::frame::code::FetchOutcome;
use crate::frame::greeting::{Refused, Welcome};
use crate::frame::header::ClusterTag;
use crate::frame::message::{Body, Message as Wire};
use crate::frame::{Frame, extension};
use crate::id::{ConnectionId, Nanos, NodeId, RequestId, Term};
use crate::topology::era_of;

impl Client {
    pub(super) fn on_frame(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        frame: &Frame<'_>,
        shared: Option<&[Bytes]>,
        effects: &mut Effects,
    ) -> Result<(), LinkFault> {
        if !self.session.has(connection) {
            // The client has closed this connection, and treats its outstanding requests as lost.
            return Ok(());
        }
        let message = frame.message().map_err(LinkFault::Garbled)?;
        match message {
            Wire::Welcome(welcome) => {
                let welcome = Welcome::owned(welcome).map_err(LinkFault::Garbled)?;
                return match self.session.cluster() {
                    Some(_) => self.on_welcome(now, connection, welcome, effects),
                    None => self.session.hold(now, connection, welcome),
                };
            }
            Wire::Refused(refused) => {
                let refused = Refused::owned(refused).map_err(LinkFault::Garbled)?;
                return Err(read_refused(&refused));
            }
            _ => {}
        }
        let unexpected = LinkFault::Unexpected(frame.kind());
        let Some(from) = self.session.node_of(connection) else {
            return Err(unexpected);
        };
        let source = Source { connection, from };
        let handled = match message {
            Wire::AppendReply(reply) => self.on_append_reply(now, source, reply, effects),
            Wire::FetchReply(reply) if is_subscription(reply.request.to_native()) => {
                let payload = FetchPayload { received: frame.payload(), shared };
                self.on_subscription_reply(connection, reply, payload, effects);
                Some(())
            }
            Wire::FetchReply(reply) if reply.outcome == extension::DENIED => {
                let request = reply.request.to_native();
                self.on_denied(now, connection, request, Some(reply), effects)
            }
            Wire::TrimReply(reply) if reply.outcome == extension::DENIED => {
                self.on_denied(now, connection, reply.request.to_native(), None, effects)
            }
            Wire::TransferReply(reply) if reply.outcome == extension::DENIED => {
                self.on_denied(now, connection, reply.request.to_native(), None, effects)
            }
            Wire::FetchReply(reply) => {
                let payload = FetchPayload { received: frame.payload(), shared };
                self.on_fetch_reply(now, source, reply, payload, effects)
            }
            Wire::TransferReply(reply) => {
                let request = RequestId(reply.request.to_native());
                let hint = hint(reply.leader.to_native());
                let read = |requests: &mut Requests, token, effects: &mut Effects| {
                    requests.on_transfer_reply(now, connection, token, reply, effects)
                };
                self.on_request_reply(now, source, request, hint, effects, read)
            }
            Wire::TrimReply(reply) => {
                let request = RequestId(reply.request.to_native());
                let hint = hint(reply.leader.to_native());
                let read = |requests: &mut Requests, token, effects: &mut Effects| {
                    requests.on_trim_reply(now, connection, token, reply, effects)
                };
                self.on_request_reply(now, source, request, hint, effects, read)
            }
            Wire::Status(status) => {
                let status = Status::owned(status).map_err(LinkFault::Garbled)?;
                self.on_status(now, connection, status);
                Some(())
            }
            _ => return Err(unexpected),
        };
        handled.ok_or(LinkFault::Senseless(frame.kind()))
    }

    /// Acts on the held welcomes, once the cluster can be chosen.
    pub(super) fn release_welcomes(&mut self, now: Nanos, effects: &mut Effects) {
        while let Some((connection, offer)) = self.session.release(now) {
            match self.on_welcome(now, connection, offer.welcome, effects) {
                Ok(()) => {
                    let later_messages = offer.later_messages.into_iter().flatten();
                    later_messages.for_each(|message| self.step_extension(connection, message));
                }
                Err(fault) => self.close(now, connection, fault, effects),
            }
        }
    }

    fn on_welcome(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        welcome: Welcome,
        effects: &mut Effects,
    ) -> Result<(), LinkFault> {
        let era = era_of(self.session.revision());
        let is_new = self.session.on_welcome(now, connection, welcome);
        let is_recovered = era_of(self.session.revision()) > era;
        for (group, log) in &mut self.logs {
            log.producer.may_have_lost |= is_recovered;
            log.shard = self.session.shard_of(*group);
        }
        while let Some((outdated, fault)) = self.session.take_outdated() {
            self.close(now, outdated, fault, effects);
        }
        if self.session.take_addresses_changed() || is_new == Ok(true) {
            if let Some(cluster) = self.session.cluster() {
                self.rpc.on_cluster(ClusterTag::of(cluster.id));
            }
            effects.push(Effect::Welcomed);
        }
        is_new?;
        for log in self.logs.values_mut() {
            log.on_opened(now);
        }
        self.drive_busy(now, effects);
        Ok(())
    }

    /// This and the following handlers return `None` if the reply is invalid or has an unknown code.
    fn on_append_reply(
        &mut self,
        now: Nanos,
        source: Source,
        body: &ArchivedAppendReply,
        effects: &mut Effects,
    ) -> Option<()> {
        let reply = Reply::read(body)?;
        let request = RequestId(body.request.to_native());
        let purpose = self.rpc.take_request(now, source.connection, request);
        let (group, id) = match purpose {
            Some(Purpose::Append(group, id)) => (group, Some(id)),
            Some(Purpose::Direct(group)) => (group, None),
            Some(_) => return None,
            None => return Some(()),
        };
        let hint = hint(body.leader.to_native());
        let log = self.logs.get_mut(&group)?;
        let advice = match id {
            Some(id) => log.producer.on_reply(now, request, id, reply, effects),
            None => log.direct.on_reply(now, request, reply, effects),
        };
        let jitter = &mut self.jitter;
        log.on_advice(now, source.from, reply.term, hint, advice, jitter);
        self.drive(now, group, effects);
        Some(())
    }

    fn on_fetch_reply(
        &mut self,
        now: Nanos,
        source: Source,
        body: &ArchivedFetchReply,
        payload: FetchPayload<'_>,
        effects: &mut Effects,
    ) -> Option<()> {
        let request = RequestId(body.request.to_native());
        let term = Term(body.term.to_native());
        let hint = hint(body.leader.to_native());
        let Source { connection, from } = source;
        self.rpc.on_fetch_reply(now, request);
        let group = match self.rpc.take_request(now, connection, request) {
            Some(Purpose::Probe(group)) => {
                let outcome = FetchOutcome::from_code(body.outcome)?;
                let report = match outcome {
                    FetchOutcome::NotLeader | FetchOutcome::UnknownLog => {
                        RoleReport::NotLeader(hint)
                    }
                    FetchOutcome::Ok
                    | FetchOutcome::BeyondEnd
                    | FetchOutcome::Trimmed
                    | FetchOutcome::Busy
                    | FetchOutcome::Damaged => RoleReport::Leader,
                };
                let log = self.logs.get_mut(&group)?;
                log.on_probe(now, connection, from, term, report);
                log.producer.on_probe_reply(now, body);
                log.direct.end = log.direct.end.max(body.end_offset.to_native());
                if outcome == FetchOutcome::UnknownLog {
                    log.on_unknown(effects);
                }
                group
            }
            Some(Purpose::Request(group, token)) => {
                let log = self.logs.get_mut(&group)?;
                let requests = &mut log.requests;
                // The newer metadata may name a kept log, which has the records.
                let is_trimmed = body.outcome == FetchOutcome::Trimmed.code();
                let advice = match is_trimmed && self.session.is_outdated() {
                    true => requests.repeat(now, connection, token, effects),
                    false => {
                        requests.on_fetch_reply(now, connection, token, body, payload, effects)?
                    }
                };
                log.on_advice(now, from, term, hint, advice, &mut self.jitter);
                // This node has no replica, or only the leader can answer. No connected node may do better.
                let is_refused = body.outcome == FetchOutcome::NotLeader.code();
                if let Some(holder) = hint.filter(|_| is_refused && advice == Advice::None) {
                    self.session.want(now, holder, self.session.shard_of(group), effects);
                }
                group
            }
            Some(_) => return None,
            None => return Some(()),
        };
        self.drive(now, group, effects);
        Some(())
    }

    /// A node has denied a fetch, trim or transfer.
    fn on_denied(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        request: u64,
        fetch: Option<&ArchivedFetchReply>,
        effects: &mut Effects,
    ) -> Option<()> {
        let group = match self.rpc.take_request(now, connection, RequestId(request)) {
            Some(Purpose::Request(group, token)) => {
                self.logs.get_mut(&group)?.requests.refuse(token, AskError::Denied, effects);
                group
            }
            Some(Purpose::Probe(group)) => {
                let log = self.logs.get_mut(&group)?;
                log.producer.on_probe_reply(now, fetch?);
                log.on_denied(connection, effects);
                group
            }
            Some(_) => return None,
            None => return Some(()),
        };
        self.drive(now, group, effects);
        Some(())
    }

    /// Handles a trim or transfer reply. It has no term, so its leader hint is attributed to the route's
    /// term.
    fn on_request_reply(
        &mut self,
        now: Nanos,
        source: Source,
        request: RequestId,
        hint: Option<NodeId>,
        effects: &mut Effects,
        read: impl FnOnce(&mut Requests, u64, &mut Effects) -> Option<Advice>,
    ) -> Option<()> {
        let (group, token) = match self.rpc.take_request(now, source.connection, request) {
            Some(Purpose::Request(group, token)) => (group, token),
            Some(_) => return None,
            None => return Some(()),
        };
        let log = self.logs.get_mut(&group)?;
        let advice = read(&mut log.requests, token, effects)?;
        let term = log.term();
        log.on_advice(now, source.from, term, hint, advice, &mut self.jitter);
        self.drive(now, group, effects);
        Some(())
    }

    fn on_status(&mut self, now: Nanos, connection: ConnectionId, status: Status) {
        let request = RequestId(status.request);
        let purpose = self.rpc.take_request(now, connection, request);
        if let Some(Purpose::Status(token)) = purpose
            && let Some(survey) = self.surveys.iter_mut().find(|survey| survey.is(token))
        {
            survey.on_status(connection, status);
        }
    }
}

/// Where a reply came from.
#[derive(Clone, Copy)]
struct Source {
    connection: ConnectionId,
    from: NodeId,
}

/// Decodes a leader hint; zero means unknown.
fn hint(leader: u64) -> Option<NodeId> {
    (leader != 0).then_some(NodeId(leader))
}
