//! Leadership transfers: for balance, from a drained, full or overrun node, from one that is cut off from
//! the archive or a replica or whose certificate has expired, on request, and at shutdown.

use super::Replication;
use super::balance::LogView;
use crate::fitness::{Duty, Obstacle, may_lead};
use crate::frame::Lane;
use crate::frame::client::{ArchivedTransfer, TransferReply};
use crate::frame::code::TransferOutcome;
use crate::frame::extension::{self, KeepLeader};
use crate::id::{ConnectionId, GroupId, NodeId};
use crate::raft::TransferRefusal;
use crate::shard::common::Slot;

/// Whether a leader with this obstacle replicates well, but fails some of its clients.
fn affects_clients(obstacle: Obstacle) -> bool {
    matches!(obstacle, Obstacle::CertificateExpired | Obstacle::NoArchive)
}

impl Replication<'_> {
    /// Needs no timer: a leader has a turn for every heartbeat.
    pub(crate) fn balance_leaders(&mut self) {
        let now = self.cx.now;
        let is_drained =
            self.replication.declines_leadership || !may_lead(&self.cx.topology, self.cx.config.me);
        let is_full = self.must_hand_over();
        let is_leaving = is_drained || is_full || self.is_overrun();
        let stable_since = |peer| {
            self.peers
                .liveness
                .stable_since(now, peer)
                .filter(|_| is_leaving || !self.peers.liveness.is_lossy(now, peer))
        };
        let peers = self.peers.nodes().iter().map(|peer| (*peer, stable_since(*peer)));
        if !self.replication.balancer.begin_round(now, &self.cx.topology, peers) {
            return;
        }
        let unlinked = self.find_unlinked();
        // The plan borrows the rest of this component.
        let mut balancer = std::mem::take(&mut self.replication.balancer);
        let logs = || {
            self.replicas.groups.iter().map(|group| LogView {
                group: group.id(),
                topic: crate::topology::topic_of(&group.log().name),
                voters: group.raft().voters(),
                assigned: &group.log().assigned,
                term: group.raft().term(),
                leader: group.raft().leader(),
                is_transferring: group.is_transferring(),
                is_balanced: group.log().is_balanced(),
            })
        };
        let slots = self.replicas.groups.slots();
        let liveness = &self.peers.liveness;
        let troubled = liveness.troubled(now);
        let others = |at: usize| self.replicas.groups[slots[at]].raft().membership().others();
        let me = self.cx.config.me;
        let must_leave =
            |slot| is_leaving || !unlinked.is_empty() || self.can_lead(slot, me).is_err();
        let can_take = |at: usize, peer| {
            let (slot, group) = (slots[at], &self.replicas.groups[slots[at]]);
            // Without a writable or faster quorum no leader is better than another, so only a drain moves it.
            let helps = match is_full {
                _ if is_drained || !is_leaving => true,
                true => self.replicas.has_writable_quorum(group),
                false => self.replicas.has_faster_majority(group),
            };
            let is_fit = |it| self.is_caught_up(slot, it) && self.can_lead(slot, it).is_ok();
            let is_acceptable = match self.can_lead(slot, peer) {
                Ok(()) if self.is_far(slot, peer) && group.log().assigned.is_empty() => {
                    let is_near = |it| is_fit(it) && !self.is_far(slot, it);
                    must_leave(slot) && self.successor(slot, is_near).is_none()
                }
                Ok(()) => true,
                Err(_) if !is_leaving || self.successor(slot, is_fit).is_some() => false,
                Err(Obstacle::DiskFull) => is_drained && !self.replicas.has_writable_quorum(group),
                Err(Obstacle::DiskSlow) => is_full && !is_drained,
                Err(it) => affects_clients(it),
            };
            let lacks = |it: NodeId| {
                !troubled.contains(&it.0)
                    && liveness.report(now, peer).is_some_and(|list| list.contains(&it.0))
            };
            let is_linked = is_leaving || !others(at).any(lacks);
            helps && is_linked && is_acceptable && self.is_caught_up(slot, peer)
        };
        let epoch = self.replicas.quiescence.change_count;
        let mut handed_over = Vec::new();
        let fails_clients = self.judge(me, Duty::LeadTiered).is_err_and(affects_clients);
        if (fails_clients || !unlinked.is_empty()) && !is_leaving {
            let is_better = |at: usize, peer| {
                let reaches =
                    |it: NodeId| unlinked.contains(&it) && liveness.reports_clean(now, peer, it);
                fails_clients && self.can_lead(slots[at], me).is_err() || others(at).any(reaches)
            };
            let can_take = |at, peer| is_better(at, peer) && can_take(at, peer);
            handed_over = balancer.plan_drain(now, logs(), can_take);
        }
        let moves = match is_leaving {
            false if !handed_over.is_empty() => handed_over,
            false => balancer.plan(now, epoch, logs(), can_take),
            true => balancer.plan_drain(now, logs(), can_take),
        };
        self.replication.balancer = balancer;
        for (at, to) in moves {
            // The next round sees a refused transfer as one that timed out.
            self.replicas().try_transfer(slots[at], to);
        }
    }

    /// Excludes the log of a client's transfer request from balancing on the target node.
    pub(super) fn keep_transferred(&mut self, body: &ArchivedTransfer) {
        let (group, to) = (GroupId(body.group.to_native()), NodeId(body.to.to_native()));
        let raft = self.replicas.active_slot(group).map(|slot| self.replicas.groups[slot].raft());
        let Some(term) = raft.filter(|raft| raft.is_leader()).map(|raft| raft.term()) else {
            return;
        };
        if to == self.cx.config.me {
            self.replication.balancer.keep(group, term);
        } else {
            let keep = KeepLeader { term: term.0 + 1, group: group.0 };
            let frame = self.cx.encoder.extension_frame(&extension::Message::KeepLeader(keep));
            self.cx.send(to, Lane::Control, frame);
        }
    }

    /// Hands each log led here to its successor, for a shutdown.
    pub(crate) fn hand_over_all(&mut self) {
        for slot in self.replicas.groups.slots() {
            if let Some(to) = self.successor(slot, |_| true) {
                self.replicas().try_transfer(slot, to);
            }
        }
    }

    /// Redirects running transfers: the first target may be waiting for a lost block.
    pub(crate) fn retarget_all(&mut self) {
        for slot in self.replicas.groups.slots() {
            if self.replicas.groups[slot].is_transferring()
                && let Some(to) = self.successor(slot, |_| true)
            {
                self.replicas().notify_raft(slot, |raft, out| raft.retarget(to, out));
            }
        }
    }

    /// Hands over a log that is moving off this node. Raft would choose by progress alone.
    pub(crate) fn hand_over_if_departing(&mut self, slot: Slot) {
        let raft = self.replicas.groups[slot].raft();
        if let Some(to) = self.successor(slot, |it| raft.must_hand_over() && raft.is_live(it)) {
            self.replicas().try_transfer(slot, to);
        }
    }

    pub(crate) fn on_transfer(&mut self, connection: ConnectionId, body: &ArchivedTransfer) {
        let now = self.cx.now;
        self.keep_transferred(body);
        let to = NodeId(body.to.to_native());
        let mut leader = 0;
        let outcome = match self.replicas.groups.find(GroupId(body.group.to_native())) {
            None => TransferOutcome::UnknownLog,
            Some(slot) => {
                let mut result = Ok(());
                self.replicas().notify_raft(slot, |raft, out| {
                    result = raft.transfer(now, to, out);
                });
                leader = self.replicas.groups[slot].raft().leader().unwrap_or_default().0;
                match result {
                    Ok(()) => TransferOutcome::Started,
                    Err(TransferRefusal::NotLeader { .. }) => TransferOutcome::NotLeader,
                    Err(TransferRefusal::UnknownVoter) => TransferOutcome::NotVoter,
                    Err(TransferRefusal::AlreadyLeader) => TransferOutcome::Done,
                    Err(TransferRefusal::Silent { .. }) => TransferOutcome::TimedOut,
                    Err(TransferRefusal::InProgress { .. }) => TransferOutcome::Busy,
                }
            }
        };
        let request = body.request.to_native();
        let reply = TransferReply { request, leader, outcome: outcome.code() };
        self.cx.reply(connection, &reply);
    }
}
