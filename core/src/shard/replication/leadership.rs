//! Leadership transfers: for balance, from a drained, full or overrun node, from one that is cut off from
//! the archive or whose certificate has expired, on request, and at shutdown.

use super::Replication;
use super::balance::{LAG_SIZE_MAX, LogView, may_lead};
use crate::frame::Lane;
use crate::frame::client::{ArchivedTransfer, TransferReply};
use crate::frame::code::TransferOutcome;
use crate::frame::v2::{self, KeepLeader};
use crate::id::{ConnectionId, GroupId, NodeId};
use crate::raft::TransferRefusal;
use crate::shard::common::Slot;
use crate::shard::replicas::Fullness;

impl Replication<'_> {
    /// Needs no timer: a leader has a turn for every heartbeat.
    pub(crate) fn balance_leaders(&mut self) {
        let now = self.cx.now;
        let is_drained = !may_lead(&self.cx.topology, self.cx.config.me);
        let is_full = self.must_hand_over();
        let is_leaving = is_drained || is_full || self.is_overrun();
        // A version 1 peer would never give a log back.
        let stable_since = |peer| {
            self.peers
                .liveness
                .stable_since(now, peer)
                .filter(|_| self.peers.speaks_v2(peer))
                .filter(|_| is_leaving || !self.peers.liveness.is_lossy(now, peer))
        };
        let peers = self
            .peers
            .nodes()
            .iter()
            .map(|peer| (*peer, stable_since(*peer)));
        if !self
            .replication
            .balancer
            .begin_round(now, &self.cx.topology, peers)
        {
            return;
        }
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
        let is_cut_off = |node| self.cx.topology.is_cut_off(node);
        let has_expired = |node| self.peers.has_expired_certificate(now, node);
        let is_tiered = |at: usize| self.replicas.groups[slots[at]].log().tiering.has_been_on();
        // A node that is unfit for a log leads that log only if no fit node can take it.
        let is_unfit = |at, node| has_expired(node) || is_cut_off(node) && is_tiered(at);
        let can_take = |at: usize, peer| {
            let slot = slots[at];
            let group = &self.replicas.groups[slot];
            let is_current = group.raft().progress(peer).is_some_and(|progress| {
                let (matched, tail) = (progress.matched(), group.tail());
                !progress.is_catching_up()
                    && tail.term_at(matched) == Some(group.raft().term())
                    && tail.size_between(matched, tail.last_index()) <= LAG_SIZE_MAX
            });
            // Without a writable quorum no leader is better than another, so only a drain moves it.
            let has_fit_disk = match self.replicas.is_full(peer) {
                true => is_drained && !self.replicas.has_writable_quorum(group),
                false if is_full && !is_drained => self.replicas.has_writable_quorum(group),
                false if is_leaving && !is_drained && !self.replicas.has_faster_majority(group) => {
                    false
                }
                false => self.peers.liveness.has_timely_disk(peer),
            };
            is_current
                && has_fit_disk
                && (is_leaving || !is_unfit(at, peer))
                && !self.repair.agreement(slot).differs(peer)
        };
        let epoch = self.replicas.quiescence.change_count;
        let (me, mut handed_over) = (self.cx.config.me, Vec::new());
        if (is_cut_off(me) || has_expired(me)) && !is_leaving {
            let can_take = |at, peer| is_unfit(at, me) && can_take(at, peer);
            handed_over = (self.replication.balancer).plan_drain(now, logs(), can_take);
        }
        let moves = match is_leaving {
            false if !handed_over.is_empty() => handed_over,
            false => self.replication.balancer.plan(now, epoch, logs(), can_take),
            true => self.replication.balancer.plan_drain(now, logs(), can_take),
        };
        for (at, to) in moves {
            // The next round sees a refused transfer as one that timed out.
            self.replicas().try_transfer(slots[at], to);
        }
    }

    /// Excludes the log of a client's transfer request from balancing on the target node.
    pub(super) fn keep_transferred(&mut self, body: &ArchivedTransfer) {
        let (group, to) = (GroupId(body.group.to_native()), NodeId(body.to.to_native()));
        let raft = self
            .replicas
            .active_slot(group)
            .map(|slot| self.replicas.groups[slot].raft());
        let Some(term) = raft.filter(|raft| raft.is_leader()).map(|raft| raft.term()) else {
            return;
        };
        if to == self.cx.config.me {
            self.replication.balancer.keep(group, term);
        } else if self.peers.speaks_v2(to) {
            let keep = KeepLeader {
                term: term.0 + 1,
                group: group.0,
            };
            let frame = self.cx.encoder.frame_v2(&v2::Message::KeepLeader(keep));
            self.cx.send(to, Lane::Control, frame);
        }
    }

    /// Hands each log led here to its most up-to-date live peer, for a shutdown.
    pub(crate) fn hand_over_all(&mut self) {
        for slot in self.replicas.groups.slots() {
            if let Some(to) = self.live_successor(slot) {
                self.replicas().try_transfer(slot, to);
            }
        }
    }

    /// Redirects running transfers: the first target may be waiting for a lost block.
    pub(crate) fn retarget_all(&mut self) {
        for slot in self.replicas.groups.slots() {
            if self.replicas.groups[slot].is_transferring()
                && let Some(to) = self.live_successor(slot)
            {
                self.replicas()
                    .notify_raft(slot, |raft, out| raft.retarget(to, out));
            }
        }
    }

    fn live_successor(&self, slot: Slot) -> Option<NodeId> {
        let group = &self.replicas.groups[slot];
        let is_heard = |peer| self.peers.liveness.is_heard(self.cx.now, peer);
        // If a full peer is needed to commit, it is as good as any.
        let avoids_full = !self.replicas.needs_full_peer(group, Fullness::Disk);
        group.successor(|peer| is_heard(peer) && !(avoids_full && self.replicas.is_full(peer)))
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
                leader = self.replicas.groups[slot]
                    .raft()
                    .leader()
                    .unwrap_or_default()
                    .0;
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
        let reply = TransferReply {
            request,
            leader,
            outcome: outcome.code(),
        };
        self.cx.reply(connection, &reply);
    }
}
