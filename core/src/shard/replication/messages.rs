//! Passes messages, timers and link changes to each group's Raft.

use super::Replication;
use crate::id::{GroupId, Nanos, NodeId};
use crate::raft::{self, Outbox, Raft};
use crate::shard::common::Slot;
use crate::shard::replicas::Group;

/// Elections that one turn starts. Without a limit, thousands of them time out behind each other's
/// messages and start again, forever.
const TURN_ELECTION_COUNT_MAX: u64 = 128;

/// A shard with fewer groups holds all their elections at once, which takes fewer journal writes.
const UNLIMITED_GROUP_COUNT_MAX: usize = 1024;

/// The other elections are spread over this much time for each.
const ELECTION_SPACING: Nanos = Nanos::from_micros(200);

/// From this many groups on, an election that waits for the peers' reports gets a new random delay.
/// Otherwise the first node that stops waiting wins all of them, and balancing must move most leaders.
const SPREAD_GROUP_COUNT_MIN: usize = 64;

impl Replication<'_> {
    pub(crate) fn on_raft_message(&mut self, from: NodeId, group: GroupId, message: raft::Message) {
        let Some(slot) = self.replicas.groups.find(group) else {
            return;
        };
        let is_vote_request = matches!(message, raft::Message::VoteRequest { .. });
        if is_vote_request {
            self.challenge_leader(group);
        }
        if is_vote_request && self.cx.lateness() >= self.peers.liveness.timeouts().heartbeat {
            // Requests beyond one per peer and group are dropped, and will be resent.
            if self.replication.vote_requests.len()
                < self.peers.nodes().len() * self.replicas.groups.len()
            {
                self.replication.vote_requests.push((from, slot, message));
            }
            return;
        }
        self.step_raft(from, slot, message);
    }

    /// Vote requests that arrived during a stall are answered last. The leader's heartbeat may have
    /// been queued on another link, and the leader would have looked dead.
    pub(crate) fn answer_vote_requests(&mut self) {
        for (from, slot, message) in std::mem::take(&mut self.replication.vote_requests) {
            self.step_raft(from, slot, message);
        }
    }

    fn step_raft(&mut self, from: NodeId, slot: Slot, message: raft::Message) {
        let now = self.cx.now;
        let group = &self.replicas.groups[slot];
        if group.is_stopped() || group.lease().forbids(now, &message) {
            return;
        }
        let step = |raft: &mut Raft, out: &mut Outbox| raft.step(now, from, message, out);
        match message {
            raft::Message::AppendAck { term, .. } => {
                self.replicas().pass_reply(slot, from, term, step);
            }
            raft::Message::VoteRequest { pre: false, .. } => {
                let round_trip = self.peers.liveness.round_trip(from);
                self.replicas().with_raft(slot, |raft, out| {
                    step(raft, out);
                    raft.await_candidate(from, round_trip);
                });
            }
            // Elections persist hard state.
            _ => self.replicas().with_raft(slot, step),
        }
    }

    /// Fires a group's timers. A leader's run even with a full journal, so that it can step down.
    /// `election_count` counts the elections that were due in this turn.
    pub(crate) fn maybe_tick(&mut self, slot: Slot, election_count: &mut u64) {
        let now = self.cx.now;
        let is_due = |group: &Group| group.raft().deadline() <= now && !group.is_stopped();
        if !is_due(&self.replicas.groups[slot]) {
            return;
        }
        self.replicas.groups.wake(slot);
        self.replicas.apply_liveness_to(slot);
        if !is_due(&self.replicas.groups[slot]) {
            return;
        }
        if self.replicas.groups[slot].raft().is_leader() {
            self.replicas().notify_raft(slot, |raft, out| raft.tick(now, out));
        } else if !self.replication.stall.is_declared() && !self.defers_election(slot) {
            *election_count += 1;
            if *election_count > TURN_ELECTION_COUNT_MAX
                && self.replicas.groups.len() > UNLIMITED_GROUP_COUNT_MAX
            {
                let spread = Nanos(ELECTION_SPACING.0 * *election_count);
                self.replicas.groups[slot].postpone_election(now, spread);
            }
            self.replicas().with_raft(slot, |raft, out| raft.tick(now, out));
        }
    }

    /// A peer may yet report that this node has lost writes, or be a better leader.
    fn defers_election(&mut self, slot: Slot) -> bool {
        let (now, groups) = (self.cx.now, &mut self.replicas.groups);
        // An unsure replica does not campaign, and needs its timer to query the others.
        if groups[slot].raft().possible_loss().is_any() {
            return false;
        }
        if !self.peers.awaits_reports(now) {
            return self.yields_election(slot);
        }
        if groups.len() >= SPREAD_GROUP_COUNT_MIN {
            let spread = groups[slot].raft().timeouts().spread;
            groups[slot].postpone_election(now, spread);
        }
        true
    }

    pub(crate) fn on_peer_connected(&mut self, peer: NodeId) {
        let now = self.cx.now;
        self.peers.liveness.on_connected(peer, true);
        self.replicas().on_peer_epoch(peer, None);
        self.set_fullness(peer, None);
        // The peer may have just started, and know neither leaders nor timeouts.
        self.peers.liveness.heartbeat_now(now);
        self.repair().resend_checksums();
        self.replication.referrals.forget(peer);
        let round_trip = self.peers.liveness.round_trip(peer);
        self.transfer.on_connected(now, peer, round_trip);
        for slot in self.replicas.groups.slots() {
            self.replicas.groups[slot].on_peer_connected(peer);
        }
    }

    pub(crate) fn on_peer_refused(&mut self, peer: NodeId) {
        let now = self.cx.now;
        self.peers.liveness.on_connected(peer, false);
        for slot in self.replicas.groups.slots() {
            if !self.replicas.groups[slot].is_stopped() && !self.should_yield(slot) {
                self.replicas().with_raft(slot, |raft, out| raft.on_peer_refused(now, peer, out));
            }
        }
    }
}
