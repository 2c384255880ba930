//! The voters and learners of a group.

use std::fmt;

use crate::id::NodeId;
use crate::limits::VOTER_COUNT_MAX;

/// Enough to replace every voter in one change.
pub(crate) const MEMBER_COUNT_MAX: usize = 2 * VOTER_COUNT_MAX;

/// Inline for three nodes, because every message reads the list.
type Nodes = smallvec::SmallVec<NodeId, 3>;

/// The members of a group. All lists are sorted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Configuration {
    voters: Nodes,
    outgoing: Nodes,
    members: Nodes,
}

/// Why lists of nodes do not form a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum InvalidConfiguration {
    /// The voter set is empty.
    NoVoters,
    /// There are too many voters or members.
    TooLarge,
    /// The node appears twice in one list, or as both voter and learner.
    Duplicate(NodeId),
}

impl fmt::Display for InvalidConfiguration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoVoters => f.write_str("a group needs at least one voter"),
            Self::TooLarge => write!(
                f,
                "a group has at most {VOTER_COUNT_MAX} voters and {MEMBER_COUNT_MAX} members"
            ),
            Self::Duplicate(node) => write!(f, "node {node} is listed twice"),
        }
    }
}

impl std::error::Error for InvalidConfiguration {}

impl Configuration {
    /// Validates and sorts the lists. `outgoing` is empty unless the configuration is joint.
    pub fn new(
        voters: &[NodeId],
        outgoing: &[NodeId],
        learners: &[NodeId],
    ) -> Result<Self, InvalidConfiguration> {
        if voters.is_empty() {
            return Err(InvalidConfiguration::NoVoters);
        }
        if voters.len().max(outgoing.len()) > VOTER_COUNT_MAX {
            return Err(InvalidConfiguration::TooLarge);
        }
        let leaving = outgoing.iter().filter(|node| !voters.contains(node));
        let members = sorted(voters.iter().chain(leaving).chain(learners))?;
        if members.len() > MEMBER_COUNT_MAX {
            return Err(InvalidConfiguration::TooLarge);
        }
        Ok(Self { voters: sorted(voters.iter())?, outgoing: sorted(outgoing.iter())?, members })
    }

    /// The voters; in a joint configuration, the new ones.
    #[must_use]
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// The old voters of a joint configuration, including those that stay. Otherwise empty.
    #[must_use]
    pub fn outgoing(&self) -> &[NodeId] {
        &self.outgoing
    }

    /// Both voter sets and the learners.
    #[must_use]
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// The members that receive the log but count toward no quorum.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().copied().filter(|node| !self.is_voter(*node))
    }

    /// Whether a quorum needs a majority of both voter sets.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether the node is in either voter set.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// The configuration that follows a joint one.
    pub(crate) fn without_outgoing(&self) -> Self {
        let learners: Vec<_> = self.learners().collect();
        Self::new(&self.voters, &[], &learners).expect("a subset of a valid configuration")
    }
}

fn sorted<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> Result<Nodes, InvalidConfiguration> {
    let mut nodes: Nodes = nodes.copied().collect();
    nodes.sort_unstable();
    match nodes.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(InvalidConfiguration::Duplicate(pair[0])),
        None => Ok(nodes),
    }
}
