//! Leaves idle groups out of heartbeats, so that ten thousand idle logs cost as much as one.
//!
//! A node's epoch increases when one of its groups loses its leader. Heartbeats and their replies
//! carry it. Once a follower has acknowledged a group's whole log and commit index, the
//! group is omitted. While both epochs stay the same, the node's heartbeat then stands for the
//! group's.
//!
//! A new epoch costs a beat for every group. It is not needed if all members of the one group soon
//! report a later term, as in a leadership transfer: they have then dropped what they knew of it.
//!
//! Liveness is recorded per node, and applied to a group's Raft when that is called, when its timer
//! expires, and before an epoch ends. Safety does not depend on any of this.

use std::collections::{BTreeMap, VecDeque};

use super::Replicas;
use crate::InlineVec;
use crate::bugs::{self, Bug};
use crate::id::{Nanos, NodeId, Term};
use crate::raft::{Beat, Raft, Timeouts};
use crate::shard::common::{Slot, SlotMap};

/// A shard waits this long per group for those reports, and at most half an election timeout.
const REPORT_WAIT: Nanos = Nanos::from_millis(1);

/// A follower's acknowledgement of a beat, valid while both epochs last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct QuiesceAck {
    follower: NodeId,
    /// `None` if it follows, but needs further beats.
    beat: Option<Beat>,
    epoch: u64,
    follower_epoch: u64,
}

#[derive(Clone, Copy, Debug)]
struct PeerEpoch {
    /// The shortest election timeout of the groups shared with it.
    timeout: Nanos,
    /// `None` if the peer may have restarted.
    epoch: Option<u64>,
    /// When its last heartbeat and its last reply arrived.
    beat_at: Nanos,
    answered_at: Nanos,
    /// One of the two was overdue at the last check.
    is_silent: bool,
}

impl PeerEpoch {
    fn silent_at(&self) -> Nanos {
        self.beat_at.min(self.answered_at).after(self.timeout)
    }
}

#[derive(Clone, Debug)]
struct GroupAcks {
    /// The leader, and its epoch when it last named the group.
    leader: Option<(NodeId, u64)>,
    /// At most one per follower.
    acks: InlineVec<QuiesceAck>,
    /// The terms that peers have reported.
    terms: Vec<(NodeId, Term)>,
}

#[derive(Debug)]
pub(crate) struct Quiescence {
    epoch: u64,
    epoch_since: Nanos,
    /// Increases when any epoch changes, and when a peer falls silent or returns.
    version: u64,
    /// All groups have the latest liveness.
    is_applied: bool,
    peers: BTreeMap<NodeId, PeerEpoch>,
    groups: SlotMap<GroupAcks>,
    /// Groups that have left a term with a leader: when all members must have done so, and that term.
    waits: VecDeque<(Nanos, Slot, Term)>,
    /// The groups whose new term is not reported yet.
    pub(crate) unreported: Vec<Slot>,
    /// Counts the changes of any group's leader or term.
    pub(crate) change_count: u64,
}

impl Quiescence {
    /// Epochs include the journal generation, so they are not reused after a restart.
    pub(crate) fn new(now: Nanos, generation: u64) -> Self {
        Self {
            epoch: generation << 32,
            epoch_since: now,
            version: 1,
            is_applied: true,
            peers: BTreeMap::new(),
            groups: SlotMap::default(),
            waits: VecDeque::new(),
            unreported: Vec::new(),
            change_count: 0,
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    fn end_epoch(&mut self, now: Nanos) {
        self.epoch += 1;
        self.epoch_since = now;
        self.change_count += 1;
        self.waits.clear();
        self.version += 1;
    }

    /// While this is unchanged, only an event in its own group can invalidate an acknowledgement.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn set_timeout(&mut self, peer: NodeId, timeout: Nanos) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.timeout = timeout;
        }
    }

    pub(crate) fn is_new(&self, peer: NodeId, epoch: Option<u64>) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.epoch != epoch)
    }

    fn set_epoch(&mut self, peer: NodeId, epoch: Option<u64>) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.epoch = epoch;
            self.version += 1;
        }
    }

    pub(crate) fn on_heartbeat(&mut self, now: Nanos, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.beat_at = now;
            self.is_applied = false;
        }
    }

    pub(crate) fn follow(&mut self, slot: Slot, leader: NodeId, epoch: u64) {
        self.groups[slot].leader = Some((leader, epoch));
    }

    pub(crate) fn on_answer(&mut self, now: Nanos, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.answered_at = now;
            self.is_applied = false;
        }
    }

    /// A peer has acknowledged the heartbeat sent at `sent_at`; with `beat` if it has the whole log.
    pub(crate) fn ack(&mut self, slot: Slot, from: NodeId, beat: Option<Beat>, sent_at: Nanos) {
        if let Some(follower_epoch) = self.peers.get(&from).and_then(|peer| peer.epoch)
            && sent_at > self.epoch_since
        {
            let acks = &mut self.groups[slot].acks;
            acks.retain(|ack| ack.follower != from);
            acks.push(QuiesceAck { follower: from, beat, epoch: self.epoch, follower_epoch });
        }
    }

    fn valid_acks(&self, slot: Slot) -> impl Iterator<Item = (&QuiesceAck, &PeerEpoch)> {
        self.groups[slot].acks.iter().filter_map(|ack| {
            let peer = self.peers.get(&ack.follower)?;
            let is_held =
                peer.epoch == Some(ack.follower_epoch) || bugs::is_on(Bug::StaleQuiescence);
            (ack.epoch == self.epoch && is_held).then_some((ack, peer))
        })
    }

    /// Whether node liveness stands for the group on the link to this peer.
    pub(crate) fn follows(&self, slot: Slot, peer: NodeId) -> bool {
        self.valid_acks(slot).any(|(ack, _)| ack.follower == peer)
    }

    /// Whether the peer does not need `beat`.
    pub(crate) fn knows(&self, slot: Slot, peer: NodeId, beat: &Beat) -> bool {
        self.valid_acks(slot).any(|(ack, _)| ack.follower == peer && ack.beat == Some(*beat))
    }

    fn leader_heard_at(&self, slot: Slot, leader: NodeId) -> Option<Nanos> {
        let party = self.peers.get(&leader)?;
        let is_same = self.groups[slot].leader == Some((leader, party.epoch?));
        is_same.then_some(party.beat_at)
    }

    pub(super) fn take_unapplied(&mut self) -> bool {
        !std::mem::replace(&mut self.is_applied, true)
    }

    pub(crate) fn update_silence(&mut self, now: Nanos) {
        for party in self.peers.values_mut() {
            let is_silent = party.silent_at() <= now;
            if std::mem::replace(&mut party.is_silent, is_silent) != is_silent {
                self.version += 1;
            }
        }
    }

    pub(super) fn is_silent(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_none_or(|peer| peer.is_silent)
    }

    pub(crate) fn on_term_reported(&mut self, slot: Slot, from: NodeId, term: Term) {
        let terms = &mut self.groups[slot].terms;
        terms.retain(|(node, _)| *node != from && self.peers.contains_key(node));
        terms.push((from, term));
    }

    /// When the next peer becomes silent or a wait for reports ends, if nothing arrives.
    pub(crate) fn deadline(&self) -> Nanos {
        let heard = self.peers.values().filter(|party| !party.is_silent);
        let wait = self.waits.front().map(|(until, ..)| *until);
        let deadlines = heard.map(PeerEpoch::silent_at).chain(wait);
        deadlines.min().unwrap_or(Nanos(u64::MAX))
    }

    /// Whether node liveness covers the group's leader or, on the leader, a quorum.
    pub(super) fn is_kept(&self, slot: Slot, raft: &Raft) -> bool {
        if raft.is_leader() {
            let follows = |node| {
                self.valid_acks(slot).any(|(ack, peer)| ack.follower == node && !peer.is_silent)
            };
            raft.membership().is_quorum_with_me(follows)
        } else {
            let leader = raft.leader().and_then(|leader| {
                self.leader_heard_at(slot, leader)?;
                self.peers.get(&leader)
            });
            leader.is_some_and(|peer| !peer.is_silent)
        }
    }

    /// Passes node liveness to a group's Raft.
    pub(crate) fn apply_to(&self, slot: Slot, raft: &mut Raft) {
        if raft.is_leader() {
            for (ack, peer) in self.valid_acks(slot) {
                raft.heard_follower(ack.follower, peer.answered_at);
            }
        } else if let Some(leader) = raft.leader()
            && let Some(at) = self.leader_heard_at(slot, leader)
        {
            raft.heard_leader(at);
        }
    }

    pub(super) fn add_group(&mut self, slot: Slot) {
        let acks = GroupAcks { leader: None, acks: InlineVec::new(), terms: Vec::new() };
        self.groups.insert(slot, acks);
    }

    pub(crate) fn remove_group(&mut self, slot: Slot) {
        self.groups.remove(slot);
        self.unreported.retain(|it| *it != slot);
    }

    /// A member that returns has a new replica, which has acknowledged nothing.
    pub(crate) fn on_members_changed(&mut self, slot: Slot) {
        self.groups[slot].acks.clear();
    }
}

/// Liveness is applied before an epoch ends, because it cannot be attributed afterwards.
impl Replicas<'_> {
    pub(super) fn end_epoch(&mut self) {
        self.apply_liveness();
        self.replicas.quiescence.end_epoch(self.cx.now);
    }

    /// A group's term or leader is no longer `before`.
    pub(super) fn on_leader_changed(&mut self, slot: Slot, before: (Term, Option<NodeId>)) {
        let (groups, quiescence) = (&self.replicas.groups, &mut self.replicas.quiescence);
        let raft = groups[slot].raft();
        quiescence.change_count += 1;
        quiescence.groups[slot].leader = None;
        quiescence.groups[slot].acks.clear();
        let may_wait = raft.term() > before.0 && !groups[slot].is_stopped();
        if may_wait {
            quiescence.unreported.push(slot);
        }
        match before.1 {
            // No peer relies on this replica.
            None => {}
            Some(_) if may_wait => {
                let wait =
                    (REPORT_WAIT.0 * groups.len() as u64).min(raft.timeouts().election.0 / 2);
                let until = self.cx.now.after(Nanos(wait));
                quiescence.waits.push_back((until, slot, before.0));
            }
            Some(_) => self.end_epoch(),
        }
    }

    /// Ends the epoch if some member has not reported a new term in time.
    pub(crate) fn expire_term_waits(&mut self) {
        let (now, me) = (self.cx.now, self.cx.config.me);
        let waits = |it: &mut (Nanos, Slot, Term)| it.0 <= now;
        while let Some((_, slot, left)) = self.replicas.quiescence.waits.pop_front_if(waits) {
            let group = &self.replicas.groups[slot];
            let terms = &self.replicas.quiescence.groups[slot].terms;
            let has_left = |peer| terms.iter().any(|it| it.0 == peer && it.1 > left);
            let others = group.raft().membership().others();
            if !others.chain(group.sources(me)).all(has_left) {
                self.end_epoch();
            }
        }
    }

    pub(crate) fn set_peers(&mut self, nodes: &[NodeId]) {
        self.apply_liveness();
        let Quiescence { peers, version, .. } = &mut self.replicas.quiescence;
        let unheard = PeerEpoch {
            timeout: Timeouts::DEFAULT.election,
            epoch: None,
            beat_at: Nanos(0),
            answered_at: Nanos(0),
            is_silent: true,
        };
        *peers = nodes.iter().map(|node| (*node, peers.remove(node).unwrap_or(unheard))).collect();
        *version += 1;
    }

    pub(crate) fn on_peer_epoch(&mut self, peer: NodeId, epoch: Option<u64>) {
        if self.replicas.quiescence.is_new(peer, epoch) {
            self.apply_liveness();
            self.replicas.quiescence.set_epoch(peer, epoch);
        }
    }

    /// Passes the peers' liveness to all groups, if any peer was heard since the last time.
    fn apply_liveness(&mut self) {
        if self.replicas.quiescence.take_unapplied() {
            for slot in self.replicas.groups.slots() {
                self.replicas.apply_liveness_to(slot);
            }
        }
    }
}
