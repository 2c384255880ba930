//! Detects lost journal writes with the help of peers.
//!
//! Nothing on the local disk shows that the last flushes are missing, or that the directory was
//! restored from a snapshot of a running node. So votes, acknowledgements and heartbeats carry the
//! sender's durable LSN, and each peer returns the highest in its next `Hello`. If the journal
//! resumed below that LSN, all replicas become unsure. Once that is durable, peers forget the LSN.
//!
//! Peers keep the LSN in memory only. After a start, a node neither campaigns nor makes promises
//! until every peer has reported or timed out, because any of them may be the only one that knows.

use std::collections::BTreeMap;

use super::Peers;
use crate::frame::message::Message;
use crate::id::{Lsn, Nanos, NodeId};

/// A peer redials within 200 ms, and a handshake takes three round trips.
const REPORT_TIMEOUT: Nanos = Nanos::from_millis(500);

/// The additional wait for a peer that has taken a connection and was never met. It may be starting or
/// overloaded, and may know that this node had another directory.
const FIRST_CONTACT_TIMEOUT: Nanos = Nanos::from_millis(2_500);

#[derive(Clone, Copy, Debug, Default)]
struct PeerRecord {
    /// The peer's current journal generation.
    generation: u64,
    /// Its highest reported durable LSN, and the generation that reported it.
    through: Lsn,
    reported_in: u64,
    /// It has connected since this node started.
    is_heard: bool,
}

#[derive(Debug, Default)]
pub(super) struct DurabilityReports {
    peers: BTreeMap<NodeId, PeerRecord>,
    /// Set on first use.
    deadline: Option<Nanos>,
    is_over: bool,
}

impl DurabilityReports {
    pub(super) fn set_peers(&mut self, peers: &[NodeId]) {
        let record = |peer: &NodeId| (*peer, self.peers.remove(peer).unwrap_or_default());
        self.peers = peers.iter().map(record).collect();
    }

    fn record(&mut self, peer: NodeId) -> &mut PeerRecord {
        self.peers.get_mut(&peer).expect("the peer is known")
    }

    pub(super) fn awaits_reports(&mut self, now: Nanos, is_unmet: impl Fn(NodeId) -> bool) -> bool {
        let until = *self.deadline.get_or_insert(now.after(REPORT_TIMEOUT));
        if now < until {
            return !self.peers.values().all(|peer| peer.is_heard);
        }
        self.is_over = self.is_over
            || now >= until.after(FIRST_CONTACT_TIMEOUT)
            || !self.peers.keys().copied().any(is_unmet);
        !self.is_over
    }

    /// Until a peer has reported, it is sent no new LSN, which would replace the old one.
    pub(super) fn has_reported(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|record| record.is_heard)
    }

    /// Returns whether the peer has restarted.
    pub(super) fn on_hello(&mut self, peer: NodeId, generation: u64) -> bool {
        let record = self.record(peer);
        let is_new = record.generation != generation;
        (record.generation, record.is_heard) = (generation, true);
        is_new
    }

    /// Records a peer's durable LSN. With `is_reset`, it replaces that of an earlier generation.
    pub(super) fn note(&mut self, peer: NodeId, through: Lsn, is_reset: bool) {
        let record = self.record(peer);
        if through >= record.through || is_reset && record.reported_in < record.generation {
            (record.through, record.reported_in) = (through, record.generation);
        }
    }

    /// The LSN and generation for a `Hello` to this peer.
    pub(super) fn report_for(&mut self, peer: NodeId) -> (Lsn, u64) {
        let record = self.record(peer);
        (record.through, record.reported_in)
    }
}

/// Whether a message asks for a vote or an acknowledgement, or relies on one.
pub(super) fn needs_promise(message: &Message<'_>) -> bool {
    matches!(
        message,
        Message::VoteRequest(_)
            | Message::TimeoutNow(_)
            | Message::Heartbeat(_)
            | Message::AppendEntries(_)
            | Message::Restore(_)
    )
}

impl Peers<'_> {
    /// A peer returns the durable LSN that this node reported in an earlier generation.
    pub(super) fn on_durability_report(
        &mut self,
        peer: NodeId,
        (through, reported_in): (Lsn, u64),
    ) {
        let resumed_at = self.peers.identities.resumed_at(reported_in);
        let is_lost = resumed_at.is_some_and(|lsn| lsn < through);
        if is_lost {
            self.replicas().mark_all_unsure(peer);
        }
    }

    /// A peer's messages are dropped until its identity is durable here, and those that need a
    /// promise also until all peers have reported. Raft resends them.
    pub(crate) fn accepts(&mut self, from: NodeId, message: &Message<'_>) -> bool {
        let is_ignored = self.peers.is_excluded || self.peers.cluster.ignored.contains(&from);
        self.peers.identities.is_pinned(from)
            && !is_ignored
            && !(needs_promise(message) && self.peers.awaits_reports(self.cx.now))
    }

    /// Remembers the durable LSN that a peer's message reports, if it has one.
    pub(crate) fn note_durable(&mut self, from: NodeId, message: &Message<'_>) {
        let (through, is_reset) = match message {
            Message::Heartbeat(body) => (body.durable_through, body.is_unsure == 1),
            Message::AppendEntriesAck(body) => (body.durable_through, false),
            Message::VoteReply(body) => (body.durable_through, false),
            _ => return,
        };
        self.peers.reports.note(from, Lsn(through.to_native()), is_reset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_peer_is_waited_for_longer_only_if_it_was_never_met() {
        let waits = |steps: [(u64, bool); 3]| {
            let mut reports = DurabilityReports::default();
            reports.set_peers(&[NodeId(2)]);
            steps.map(|(at, is_unmet)| reports.awaits_reports(Nanos::from_millis(at), |_| is_unmet))
        };
        assert_eq!(waits([(0, true), (2_999, true), (3_000, true)]), [true, true, false]);
        assert_eq!(waits([(0, false), (500, false), (600, true)]), [true, false, false]);
    }
}
