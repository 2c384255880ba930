//! Checks one replica's invariants, and that each step is a legal transition.
//!
//! For tests and the simulator: `let seen = Seen::of(&raft); ...; check(&seen, &raft)`. The
//! simulator checks the properties that span several nodes.

use super::{Raft, Role, RoleState};
use crate::id::{Index, NodeId, Term};
use crate::log::HardState;

/// A summary of a replica's state, to compare with its state after a step.
#[derive(Clone, Debug)]
pub struct Seen {
    hard: HardState,
    role: Role,
    leader: Option<NodeId>,
    commit: Index,
    /// The term of the block at `commit`.
    commit_term: Option<Term>,
    base: Index,
    last: Index,
    /// The term of the block at `last`, to check that a leader only appends.
    last_term: Term,
    round: u64,
    /// On a leader, for each follower: how often it has lost acknowledged blocks, and its match index.
    matched: Vec<(NodeId, (u32, Index))>,
}

impl Seen {
    /// Captures the current state of `raft`.
    #[must_use]
    pub fn of(raft: &Raft) -> Self {
        let matched = match &raft.role {
            RoleState::Leader(leader) => leader
                .peers
                .iter()
                .map(|(node, peer)| (*node, (peer.forgotten_count(), peer.matched())))
                .collect(),
            _ => Vec::new(),
        };
        Self {
            hard: raft.hard,
            role: raft.role(),
            leader: raft.leader,
            commit: raft.commit,
            commit_term: raft.tail.term_at(raft.commit),
            base: raft.tail.base().index,
            last: raft.tail.last_index(),
            last_term: raft.tail.last_term(),
            round: raft.round,
            matched,
        }
    }
}

/// Panics if `after` violates an invariant, or cannot follow `before` without a restart.
pub fn check(before: &Seen, after: &Raft) {
    check_state(after);
    check_delta(before, &Seen::of(after), after);
}

fn check_state(raft: &Raft) {
    let (base, last) = (raft.tail.base().index, raft.tail.last_index());
    assert!(base <= raft.commit, "the base is committed");
    assert!(raft.commit <= last, "the commit index is within the log");
    assert!(raft.durable() <= last, "the durable index is within the log");
    assert!(raft.durable() >= base || raft.installing.is_some(), "segments are durable");
    assert!(raft.verified <= last.max(raft.commit), "the verified index is within the log");
    assert!(raft.tail.last_term() <= raft.hard.term, "no block is newer than the term");
    let mut term = raft.tail.base().term;
    for index in base.0 + 1..=last.0 {
        let entry = raft.tail.entry(Index(index)).expect("the tail is dense");
        assert!(entry.term >= term, "terms never go down in a log");
        term = entry.term;
    }
    if raft.recovery.is_some() {
        assert!(raft.possible_loss().is_any(), "an unsure replica has a loss flag");
        assert!(
            matches!(raft.role, RoleState::Follower { .. }),
            "an unsure replica does not campaign"
        );
    }
    match &raft.role {
        RoleState::Leader(leader) => {
            assert!(raft.leader == Some(raft.config.me), "a leader's known leader is itself");
            assert!(raft.hard.vote == Some(raft.config.me), "a leader voted for itself");
            assert!(raft.hard_pending.is_none(), "a leader's term is durable");
            assert!(raft.heard_at.is_none(), "a leader has no contact with another leader");
            assert!(
                leader.peers.iter().map(|(node, _)| *node).eq(raft.membership().others()),
                "a leader tracks exactly the other members"
            );
            leader.assert_valid(last);
        }
        RoleState::Candidate(_) => {
            assert!(raft.leader.is_none(), "a candidate follows nobody");
            assert!(raft.hard.vote == Some(raft.config.me), "a candidate votes for itself");
        }
        RoleState::PreCandidate(_) => {
            assert!(raft.leader.is_none(), "a pre-candidate follows nobody");
        }
        RoleState::Follower { .. } => {
            assert!(raft.leader != Some(raft.config.me), "a follower does not follow itself");
            assert!(
                raft.heard_at.is_none() || raft.leader.is_some(),
                "leader contact implies a known leader"
            );
        }
    }
}

fn check_delta(before: &Seen, after: &Seen, raft: &Raft) {
    assert!(after.hard.term >= before.hard.term, "terms never go down");
    assert!(after.commit >= before.commit, "the commit index never goes down");
    assert!(after.base >= before.base, "the base never goes down");
    assert!(after.round >= before.round, "rounds never go down");
    let is_same = raft.tail.term_at(before.commit) == before.commit_term;
    assert!(is_same || before.commit < after.base, "committed blocks never change");
    if after.hard.term > before.hard.term {
        return;
    }
    let kept = before.hard.vote.is_none() || after.hard.vote == before.hard.vote;
    assert!(kept, "a vote is never moved or taken back");
    if let (Some(was), Some(is)) = (before.leader, after.leader) {
        assert!(was == is, "a term has one leader");
    }
    assert!(
        after.role != Role::Leader || before.role != Role::Follower,
        "only a candidate becomes leader"
    );
    if before.role == Role::Leader {
        assert!(after.last >= before.last, "a leader only appends");
        let term = raft.tail.term_at(before.last);
        let same = term == Some(before.last_term) || before.last < after.base;
        assert!(same, "a leader changes no block");
        assert!(after.role != Role::Candidate, "a leader does not campaign");
    }
    if before.role == Role::Leader && after.role == Role::Leader {
        let mut pairs = before.matched.iter().filter_map(|(node, was)| {
            let (_, is) = after.matched.iter().find(|(other, _)| other == node)?;
            Some((was, is))
        });
        assert!(pairs.all(|(was, is)| is >= was), "match never goes down in a leadership");
    }
}
