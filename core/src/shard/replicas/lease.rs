//! Leader leases: linearizable reads without a quorum round (thesis 6.4.1).
//!
//! A follower that acknowledges a new read round promises to help elect nobody for a time, by its
//! own clock. The leader counts that time from before it sent the round, less a margin for clock
//! drift. Only reads start rounds, so the failover of a log that nobody reads is not delayed.

use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId, Term};
use crate::raft::{BeatAck, Message, Raft};

/// The leader uses this much of a promise, so clock rates may differ by 10 %.
const USED_PERCENT: u64 = 90;

#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// The latest round for which this replica has promised, and until when.
    promised_for: (Term, u64),
    promised_until: Nanos,
    /// A transfer lets voters ignore their promises, and its message may arrive at any later time. This
    /// term therefore has no lease any more.
    revoked_in: Term,
    held: Option<Box<Held>>,
}

/// The promises that a leader holds.
#[derive(Debug)]
struct Held {
    /// They count for one term and one configuration block.
    scope: (Term, Index),
    /// The renewing round, and a time before it was sent.
    renewal: (u64, Nanos),
    expiries: Vec<(NodeId, Nanos)>,
}

fn scope(raft: &Raft) -> (Term, Index) {
    let configuration = raft.configuration_at(raft.last());
    (raft.term(), configuration.map_or(Index(0), |it| it.block.index))
}

impl Lease {
    /// This replica sends `ack`.
    pub(crate) fn promise(&mut self, ack: &BeatAck, until: Nanos) {
        if ack.round > 0 && (ack.term, ack.round) > self.promised_for {
            self.promised_for = (ack.term, ack.round);
            self.extend_promise(until);
        }
    }

    pub(crate) fn extend_promise(&mut self, until: Nanos) {
        self.promised_until = self.promised_until.max(until);
    }

    /// Whether a message could lead to a vote, for another node or for this one, that breaks a promise.
    pub(crate) fn forbids(&self, now: Nanos, message: &Message) -> bool {
        now < self.promised_until
            && !bugs::is_on(Bug::LeasePromiseBroken)
            && matches!(
                message,
                Message::VoteRequest { transfer: false, .. } | Message::VoteReply { pre: true, .. }
            )
    }

    pub(super) fn revoke(&mut self, term: Term) {
        if !bugs::is_on(Bug::LeaseSurvivesTransfer) {
            self.revoked_in = term;
        }
    }

    /// Returns true, at most once per `interval`, if the leader must start a read round to renew.
    pub(crate) fn renew(&mut self, now: Nanos, raft: &Raft, interval: Nanos) -> bool {
        let Some(beat) = raft.beat() else {
            return false;
        };
        let (scope, renewal) = (scope(raft), (beat.round + 1, now));
        match self.held.as_mut().filter(|held| held.scope == scope) {
            Some(held) if now.since(held.renewal.1) < interval => return false,
            Some(held) => held.renewal = renewal,
            None => self.held = Some(Box::new(Held { scope, renewal, expiries: Vec::new() })),
        }
        true
    }

    /// A peer that promises `span` has sent `ack`.
    pub(crate) fn on_ack(&mut self, from: NodeId, ack: &BeatAck, span: Nanos) {
        if let Some(held) = &mut self.held
            && ack.term == held.scope.0
            && ack.round >= held.renewal.0
        {
            held.expiries.retain(|(node, _)| *node != from);
            held.expiries.push((from, held.renewal.1.after(Nanos(span.0 / 100 * USED_PERCENT))));
        }
    }

    /// Whether this replica leads at `now`, and knows every commit.
    pub(crate) fn is_held(&self, now: Nanos, raft: &Raft) -> bool {
        let Some(held) = self.held.as_ref().filter(|held| held.scope == scope(raft)) else {
            return false;
        };
        let has_promised =
            |node| held.expiries.iter().any(|(from, until)| *from == node && now < *until);
        raft.is_leader()
            && raft.term() != self.revoked_in
            && raft.tail().term_at(raft.commit()) == Some(raft.term())
            && raft.membership().is_quorum_with_me(has_promised)
    }
}
