//! The members of one group, and every quorum decision about them.
//!
//! Callers describe nodes with a function and never count. A count cannot express a quorum that
//! needs a majority in each of two voter sets.

use super::quorum::{self, Outcome};
use super::{Configuration, Raft};
use crate::bugs::{self, Bug};
use crate::id::NodeId;
use crate::limits::VOTER_COUNT_MAX;

/// A group's members, as one replica sees them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Membership<'a> {
    me: NodeId,
    voters: &'a [NodeId],
    /// The second voter set of a joint configuration; otherwise empty.
    outgoing: &'a [NodeId],
    members: &'a [NodeId],
}

impl<'a> Membership<'a> {
    pub(crate) fn new(me: NodeId, voters: &'a [NodeId]) -> Self {
        Self { me, voters, outgoing: &[], members: voters }
    }

    /// The members other than this replica, including learners.
    pub(crate) fn others(self) -> impl Iterator<Item = NodeId> + Clone + 'a {
        self.members.iter().copied().filter(move |node| *node != self.me)
    }

    pub(crate) fn is_other(self, node: NodeId) -> bool {
        node != self.me && self.members.contains(&node)
    }

    pub(crate) fn members(self) -> &'a [NodeId] {
        self.members
    }

    /// Whether the selected nodes form a quorum.
    pub(crate) fn is_quorum(self, selects: impl Fn(NodeId) -> bool) -> bool {
        is_majority(self.voters, &selects)
            && (self.outgoing.is_empty() || is_majority(self.outgoing, &selects))
    }

    /// Whether this replica and the selected peers form a quorum.
    pub(crate) fn is_quorum_with_me(self, selects: impl Fn(NodeId) -> bool) -> bool {
        self.is_quorum(|node| node == self.me || selects(node))
    }

    /// The largest value that a quorum has reached.
    pub(crate) fn reached<T: Copy + Ord>(self, value: impl Fn(NodeId) -> T) -> T {
        let of = |voters: &[NodeId]| majority_value(voters, &value);
        match self.outgoing {
            [] => of(self.voters),
            outgoing => of(self.voters).min(of(outgoing)),
        }
    }

    /// The state of an election. `vote` is `None` for a voter that has not replied.
    pub(super) fn outcome(self, vote: impl Fn(NodeId) -> Option<bool>) -> Outcome {
        if self.is_quorum(|node| vote(node) == Some(true)) {
            Outcome::Won
        } else if self.is_quorum(|node| vote(node) != Some(false)) {
            Outcome::Open
        } else {
            Outcome::Lost
        }
    }
}

pub(super) fn is_majority(voters: &[NodeId], selects: impl Fn(NodeId) -> bool) -> bool {
    2 * voters.iter().filter(|node| selects(**node)).count() > voters.len()
}

/// The largest value that a majority has reached. Runs several times per commit.
fn majority_value<T: Copy + Ord>(voters: &[NodeId], value: impl Fn(NodeId) -> T) -> T {
    if let [a, b, c] = *voters {
        let (a, b) = (value(a), value(b));
        return a.min(b).max(a.max(b).min(value(c)));
    }
    let mut values = [value(voters[0]); VOTER_COUNT_MAX];
    for (slot, voter) in values.iter_mut().zip(voters).skip(1) {
        *slot = value(*voter);
    }
    values[..voters.len()].sort_unstable();
    values[voters.len() - quorum::size(voters.len())]
}

impl Configuration {
    pub(crate) fn membership(&self, me: NodeId) -> Membership<'_> {
        Membership { me, voters: self.voters(), outgoing: self.outgoing(), members: self.members() }
    }
}

impl Raft {
    pub(crate) fn membership(&self) -> Membership<'_> {
        self.configuration().membership(self.config.me)
    }

    /// The members whose acknowledgements commit a block. Differs only under an injected bug.
    pub(super) fn commit_membership(&self) -> Membership<'_> {
        let mut members = self.membership();
        if bugs::is_on(Bug::JointCommitChecksOneHalf) {
            members.outgoing = &[];
        }
        if bugs::is_on(Bug::QuorumGrowsLate) && self.configuration().is_joint() {
            members = self.history.committed(self.commit).configuration.membership(members.me);
        }
        members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majorities_agree_with_sorting() {
        for count in 1..=VOTER_COUNT_MAX as u64 {
            let voters: Vec<_> = (0..count).map(NodeId).collect();
            // Two bits of `digits` per voter.
            for digits in 0..1u32 << (2 * count) {
                let value = |node: NodeId| digits >> (2 * node.0) & 3;
                let values: Vec<_> = voters.iter().copied().map(value).collect();
                let expected = quorum::reached(&values);
                assert_eq!(majority_value(&voters, value), expected);
                assert_eq!(is_majority(&voters, |node| value(node) > 1), expected > 1);
            }
        }
    }

    #[test]
    fn only_the_groups_voters_count() {
        let voters = [2, 4, 6, 8].map(NodeId);
        let members = Membership::new(NodeId(4), &voters);
        assert!(members.others().eq([2, 6, 8].map(NodeId)));
        assert!(!members.is_other(NodeId(4)) && !members.is_other(NodeId(5)));
        assert!(!members.is_quorum(|node| node.0 > 4));
        assert!(members.is_quorum_with_me(|node| node.0 > 4));
        assert!(!members.is_quorum_with_me(|node| node.0 > 6));
        assert_eq!(members.reached(|node| node.0), 4);
        assert_eq!(members.outcome(|node| Some(node.0 > 4)), Outcome::Lost);
    }
}
