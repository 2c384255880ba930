//! Answers requests for logs that have no replica here.

use super::Requests;
use crate::frame::client::{AppendReply, FetchReply, TransferReply, TrimReply};
use crate::frame::code::{FetchOutcome, NotCommittedReason, Outcome, TransferOutcome, TrimOutcome};
use crate::frame::message::Message;
use crate::id::{ConnectionId, GroupId, NodeId};
use crate::shard::common::Slot;

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestKind {
    Append,
    Fetch,
    Trim,
    Transfer,
}

impl RequestKind {
    /// The kind, log and id of a request that needs a replica.
    pub(crate) fn of(message: &Message<'_>) -> Option<(Self, GroupId, u64)> {
        let (kind, group, request) = match message {
            Message::Append(body) => (Self::Append, body.group, body.request),
            Message::Fetch(body) => (Self::Fetch, body.group, body.request),
            Message::TrimRequest(body) => (Self::Trim, body.group, body.request),
            Message::Transfer(body) => (Self::Transfer, body.group, body.request),
            _ => return None,
        };
        Some((kind, GroupId(group.to_native()), request.to_native()))
    }
}

impl Requests<'_> {
    /// The node to ask instead, or node 0 for any; `None` if the log does not exist. A client
    /// may know a log that this node has yet to learn of.
    pub(crate) fn redirect(&self, group: GroupId, request: u64) -> Option<NodeId> {
        let topology = &self.cx.topology;
        let Some(log) = topology.logs.get(&group) else {
            let may_lag = group >= topology.next_group;
            return may_lag.then_some(NodeId(0));
        };
        // Retries get different voters, since any one may be down.
        let others = log.voters.iter().filter(|node| **node != self.cx.config.me);
        let turn = (request.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as usize;
        Some(others.cycle().nth(turn).copied().unwrap_or_default())
    }

    /// Answers `not_leader` if there is a redirect, and `unknown_log` otherwise.
    pub(crate) fn reply_absent(
        &mut self,
        connection: ConnectionId,
        kind: RequestKind,
        request: u64,
        redirect: Option<NodeId>,
    ) {
        let leader = redirect.unwrap_or_default().0;
        match kind {
            RequestKind::Append => {
                let reason = redirect
                    .map_or(NotCommittedReason::UnknownLog, |_| NotCommittedReason::NotLeader)
                    .code();
                let outcome = Outcome::NotCommitted.code();
                let reply =
                    AppendReply { request, leader, outcome, reason, ..AppendReply::default() };
                self.cx.reply(connection, &reply);
            }
            RequestKind::Fetch => {
                let outcome =
                    redirect.map_or(FetchOutcome::UnknownLog, |_| FetchOutcome::NotLeader).code();
                let reply = FetchReply { request, leader, outcome, ..FetchReply::default() };
                self.cx.reply(connection, &reply);
            }
            RequestKind::Trim => {
                let outcome =
                    redirect.map_or(TrimOutcome::UnknownLog, |_| TrimOutcome::NotLeader).code();
                let reply = TrimReply { request, leader, outcome, ..TrimReply::default() };
                self.cx.reply(connection, &reply);
            }
            RequestKind::Transfer => {
                let outcome = redirect
                    .map_or(TransferOutcome::UnknownLog, |_| TransferOutcome::NotLeader)
                    .code();
                let reply = TransferReply { request, leader, outcome };
                self.cx.reply(connection, &reply);
            }
        }
    }

    /// Answers all pending requests of a replica that is being deleted.
    pub(crate) fn retire(&mut self, slot: Slot) {
        while self.release_first(slot) {}
        let redirect = self.redirect(self.replicas.groups[slot].id(), 0);
        if redirect.is_some() {
            // The other replicas may still commit them.
            self.abandon_acks(slot, None);
        }
        self.abandon_trims(slot);
        let mut log = std::mem::take(&mut self.requests.logs[slot]);
        let confirming = log.confirming.into_values().map(|(ack, _)| ack);
        for ack in confirming.chain(log.acks).chain(log.retried.take_all()) {
            self.reply_absent(ack.connection, RequestKind::Append, ack.request.0, redirect);
        }
        for fetch in log.waiting.into_iter().chain(log.reading.into_values()) {
            self.reply_absent(fetch.connection, RequestKind::Fetch, fetch.request.0, redirect);
        }
    }
}
