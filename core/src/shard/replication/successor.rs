//! What a shard knows against itself and its peers, and which peer should therefore take over a log.

use std::cmp::Reverse;

use super::Replication;
use super::balance::LAG_SIZE_MAX;
use crate::fitness::{self, Duty, FAULT_AFTER, Obstacle};
use crate::id::NodeId;
use crate::raft::Progress;
use crate::shard::common::Slot;
use crate::shard::peers::WRITE_TIME_MAX;

impl Replication<'_> {
    /// The obstacles of this node or a peer, without its links and what the catalog records.
    pub(crate) fn obstacles(&self, node: NodeId) -> impl Iterator<Item = Obstacle> + use<> {
        let (now, liveness) = (self.cx.now, &self.peers.liveness);
        let disk = match liveness.write_span(node) {
            _ if node == self.cx.config.me => self.replication.stall.obstacle(now),
            _ if !liveness.is_heard(now, node) => Some(Obstacle::Down),
            _ if self.replicas.is_full(node) => None,
            Some(span) if span < WRITE_TIME_MAX => None,
            Some(span) if span >= FAULT_AFTER => Some(Obstacle::DiskHung),
            _ => Some(Obstacle::DiskSlow),
        };
        let full = self.replicas.is_full(node).then_some(Obstacle::DiskFull);
        let has_expired = self.peers.has_expired_certificate(now, node);
        let certificate = has_expired.then_some(Obstacle::CertificateExpired);
        [disk, full, certificate].into_iter().flatten()
    }

    pub(super) fn judge(&self, node: NodeId, duty: Duty) -> Result<(), Obstacle> {
        let recorded = fitness::recorded(&self.cx.topology, node);
        fitness::judge(duty, self.obstacles(node).chain(recorded))
    }

    pub(super) fn can_lead(&self, slot: Slot, node: NodeId) -> Result<(), Obstacle> {
        match self.replicas.groups[slot].log().tiering.has_been_on() {
            true => self.judge(node, Duty::LeadTiered),
            false => self.judge(node, Duty::Lead),
        }
    }

    /// Whether a peer's replica could take over without a long pause.
    pub(super) fn is_caught_up(&self, slot: Slot, peer: NodeId) -> bool {
        let group = &self.replicas.groups[slot];
        group.raft().progress(peer).is_some_and(|progress| {
            let (matched, tail) = (progress.matched(), group.tail());
            !progress.is_catching_up()
                && tail.term_at(matched) == Some(group.raft().term())
                && tail.size_between(matched, tail.last_index()) <= LAG_SIZE_MAX
                && !self.repair.agreement(slot).differs(peer)
        })
    }

    /// Whether commits would be much slower if this peer led. Any majority of the peer includes a node of this node's
    /// nearest one, so this node's own round trips show that. A voter that is down keeps counting as near.
    pub(super) fn is_far(&self, slot: Slot, peer: NodeId) -> bool {
        let (liveness, raft) = (&self.peers.liveness, self.replicas.groups[slot].raft());
        let Reverse(own) = raft.membership().reached(|it| Reverse(liveness.distance(it)));
        fitness::is_far(liveness.distance(peer), own)
    }

    /// The best live voter to take over a log that this node leads, among those for which a transfer `helps`.
    /// It is unfit to lead only if no fit one is current, and far only if no near one is as fit.
    pub(super) fn successor(&self, slot: Slot, helps: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let raft = Some(self.replicas.groups[slot].raft()).filter(|it| it.is_leader())?;
        let is_heard = |peer| self.peers.liveness.is_heard(self.cx.now, peer);
        let rank = |&peer: &NodeId| {
            let can_win = self.judge(peer, Duty::Vote).is_ok();
            let (is_current, verdict) = (self.is_caught_up(slot, peer), self.can_lead(slot, peer));
            let matched = raft.progress(peer).map(Progress::matched);
            let is_near = !self.is_far(slot, peer);
            (can_win, is_current, verdict.is_ok(), verdict.err(), is_near, matched)
        };
        let peers = raft.membership().others();
        let able = peers.filter(|it| raft.voters().contains(it) && is_heard(*it) && helps(*it));
        able.max_by_key(rank)
    }
}
