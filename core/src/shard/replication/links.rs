//! Leadership on bad links: probes, challenges to an idle leader, and handover after packet loss.

use super::Replication;
use crate::fitness::Obstacle;
use crate::frame::Lane;
use crate::frame::extension::{self, Probe};
use crate::id::{GroupId, Nanos, NodeId};
use crate::raft::Membership;
use crate::shard::common::Slot;

const CHECK_INTERVAL: Nanos = Nanos::from_millis(100);
/// While a link is broken, probes tell the peers so, and ask for their links.
const ASK_INTERVAL: Nanos = Nanos::from_millis(2_000);
/// A transfer needs a successor that is up to date. If loss prevents that for so long, the leader
/// resigns.
const TRANSFER_TIME: Nanos = Nanos::from_millis(1_000);

#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    check_at: Nanos,
    ask_at: Nanos,
    /// Since when some group has had a voter with better links.
    worse_since: Option<Nanos>,
}

impl Replication<'_> {
    pub(crate) fn on_probe(&mut self, from: NodeId, probe: &Probe) {
        let now = self.cx.now;
        self.peers.liveness.on_probe(now, from, probe);
        // Lanes are not ordered with each other, so a probe cannot announce an epoch.
        let quiescence = &mut self.replicas.quiescence;
        if !quiescence.is_new(from, Some(probe.epoch)) {
            match probe.is_reply {
                0 => quiescence.on_heartbeat(now, from),
                _ => quiescence.on_answer(now, from),
            }
        }
        if probe.is_reply == 0 {
            self.send_probe(from, probe.sent_at, true);
        }
    }

    fn send_probe(&mut self, to: NodeId, sent_at: u64, is_reply: bool) {
        if !self.peers.liveness.is_connected(to) {
            return;
        }
        let frame = self.cx.encoder.extension_frame(&extension::Message::Probe(Probe {
            sent_at,
            epoch: self.replicas.quiescence.epoch(),
            troubled: self.peers.liveness.troubled(self.cx.now),
            is_reply: is_reply.into(),
        }));
        self.cx.send(to, Lane::Data, frame.clone());
        self.cx.send(to, Lane::Bulk, frame);
    }

    /// A client or a candidate has turned to this node, perhaps because the group's leader is silent.
    pub(crate) fn challenge_leader(&mut self, group: GroupId) {
        if self.peers.liveness.is_idle(self.cx.now)
            && let Some(slot) = self.replicas.active_slot(group)
            && let Some(leader) = self.replicas.groups[slot].raft().leader()
        {
            self.peers.liveness.challenge(self.cx.now, leader);
        }
    }

    /// A client has turned to a replica that does not lead. The idle timeout must not keep it waiting.
    pub(crate) fn on_client_waiting(&mut self, slot: Slot) {
        let (now, group) = (self.cx.now, &self.replicas.groups[slot]);
        if group.raft().leader().is_some() {
            self.challenge_leader(group.id());
        } else if self.peers.liveness.is_idle(now) && !group.is_stopped() {
            let timeout = self.peers.liveness.busy_timeout(now, group.raft().membership());
            self.replicas.groups.wake(slot);
            self.replicas().notify_raft(slot, |raft, _| raft.expedite_election(now, timeout));
        }
    }

    pub(crate) fn advance_links(&mut self) {
        let now = self.cx.now;
        while let Some(peer) = self.peers.liveness.take_probe_due(now) {
            self.send_probe(peer, now.0, false);
        }
        while let Some(peer) = self.peers.liveness.take_failed(now, self.cx.lateness()) {
            for slot in self.replicas.groups.slots() {
                let group = &self.replicas.groups[slot];
                if group.raft().leader() == Some(peer) && !group.is_stopped() {
                    self.replicas()
                        .with_raft(slot, |raft, out| raft.on_peer_silent(now, peer, out));
                }
            }
        }
        if now >= self.replication.links.check_at {
            self.replication.links.check_at = now.after(CHECK_INTERVAL);
            self.leave_lossy_links();
        }
    }

    /// The nodes that have long been silent here, although a peer reaches them.
    pub(super) fn find_unlinked(&mut self) -> Vec<NodeId> {
        let (now, links) = (self.cx.now, self.peers.liveness.bad_links(self.cx.now));
        let broken = links.filter(|it| matches!(it, Obstacle::BrokenLink(_)));
        let mut broken = Vec::from_iter(broken.filter_map(|it| it.peer()));
        if broken.is_empty() {
            return Vec::new();
        }
        let mut peers = self.peers.nodes().to_vec();
        peers.retain(|it| !broken.contains(it));
        if now >= self.replication.links.ask_at {
            self.replication.links.ask_at = now.after(ASK_INTERVAL);
            peers.iter().for_each(|it| self.send_probe(*it, now.0, false));
        }
        let liveness = &self.peers.liveness;
        broken.retain(|to| peers.iter().any(|it| liveness.reports_clean(now, *it, *to)));
        broken
    }

    /// Whether this node reaches a quorum only over lossy links, and `peer` has clean ones to a quorum
    /// without this node.
    fn has_better_links(&self, members: Membership<'_>, peer: NodeId) -> bool {
        let (now, liveness) = (self.cx.now, &self.peers.liveness);
        liveness.is_lossy(now, peer)
            && !members.is_quorum_with_me(|node| {
                liveness.is_heard(now, node) && !liveness.is_lossy(now, node)
            })
            && members
                .is_quorum(|node| members.is_other(node) && liveness.reports_clean(now, peer, node))
    }

    fn leave_lossy_links(&mut self) {
        let now = self.cx.now;
        let since = self.replication.links.worse_since.take();
        // Saves a scan of all groups.
        if !self.peers.nodes().iter().any(|peer| self.peers.liveness.is_lossy(now, *peer)) {
            return;
        }
        for slot in self.replicas.groups.slots() {
            let members = self.replicas.groups[slot].raft().membership();
            let helps = |it| self.has_better_links(members, it) && self.can_lead(slot, it).is_ok();
            let Some(to) = self.successor(slot, helps) else {
                continue;
            };
            self.replication.balancer.move_count += u64::from(since.is_none());
            let since = *self.replication.links.worse_since.get_or_insert(since.unwrap_or(now));
            if now.since(since) < TRANSFER_TIME {
                self.replicas().try_transfer(slot, to);
            } else {
                self.replicas().resign(slot);
            }
        }
        if since.is_none() && self.replication.links.worse_since.is_some() {
            self.cx.notice(
                "this node's links lose packets and its peers' do not; handing over leadership"
                    .into(),
            );
        }
    }
}
