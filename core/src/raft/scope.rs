//! The nodes that an unsure replica must hear from.
//!
//! The replica may have lost configurations, so it cannot rely on its own. Each report therefore
//! carries the sender's committed and latest configuration. The *scope* is the newest committed
//! one, K, plus every newer one that a member of K holds. The rules in `unsure.rs` apply once all
//! members of these have reported, and the unsure ones are no majority of the voters of any.
//! "Voters" means the new voters of a joint configuration.
//!
//! This suffices because every quorum of a configuration, or of its successor, contains a majority
//! of its voters, and thus a sure replica:
//!
//! - Had a successor committed, that replica would have reported it. So the scope contains the
//!   newest committed configuration, M.
//! - A sure voter of M has every committed block, and one has seen the last leader's term.
//! - Only a candidate with M or a successor can still win, and it is a member of M. It may be a
//!   learner that alone holds the block that promotes it, so learners must report too.

use std::collections::{BTreeMap, BTreeSet};

use super::configuration::MEMBER_COUNT_MAX;
use super::membership::is_majority;
use super::{Configuration, ConfigurationEntry};
use crate::bugs::{self, Bug};
use crate::id::NodeId;

/// The configurations that accompany a [`super::Report`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConfigurationReport {
    /// The newest that the sender knows to be committed.
    pub committed: ConfigurationEntry,
    /// The last in the sender's log.
    pub latest: ConfigurationEntry,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Scope {
    committed: ConfigurationEntry,
    /// The latest configuration of each node that has reported one.
    pub(super) latest: BTreeMap<NodeId, ConfigurationEntry>,
    /// The members of all configurations in scope.
    nodes: BTreeSet<NodeId>,
    /// Nodes outside the scope that were asked since the report timer last fired.
    pub(super) outsiders: BTreeSet<NodeId>,
}

impl Scope {
    pub(super) fn new(committed: ConfigurationEntry) -> Self {
        Self {
            nodes: committed.configuration.members().iter().copied().collect(),
            committed,
            latest: BTreeMap::new(),
            outsiders: BTreeSet::new(),
        }
    }

    /// Records a node's configurations. Returns whether the set of nodes changed.
    pub(super) fn update(&mut self, node: NodeId, report: ConfigurationReport) -> bool {
        if report.committed.is_newer_than(&self.committed) {
            self.committed = report.committed;
        }
        self.latest.insert(node, report.latest);
        let members = self.configurations().flat_map(Configuration::members);
        let mut nodes: BTreeSet<_> = members.copied().collect();
        if bugs::is_on(Bug::UnsureSkipsLearners) {
            nodes.retain(|node| self.configurations().any(|known| known.is_voter(*node)));
        }
        self.latest.retain(|node, _| nodes.contains(node));
        std::mem::replace(&mut self.nodes, nodes) != self.nodes
    }

    fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        let members = self.committed.configuration.members().iter();
        let latest = members.filter_map(|node| self.latest.get(node));
        let newer = latest.filter(|entry| entry.is_newer_than(&self.committed));
        newer.chain([&self.committed]).map(|entry| &entry.configuration)
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    pub(super) fn others(&self, me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().copied().filter(move |node| *node != me)
    }

    /// Returns whether `node` is outside the scope and should be asked now.
    pub(super) fn note_outsider(&mut self, node: NodeId) -> bool {
        !self.contains(node)
            && self.outsiders.len() < MEMBER_COUNT_MAX
            && self.outsiders.insert(node)
    }

    /// Whether the node is a voter according to its own log.
    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.latest.get(&node).unwrap_or(&self.committed).configuration.is_voter(node)
    }

    /// Whether the selected nodes are a majority of the voters of any configuration in scope.
    pub(super) fn has_majority(&self, selects: impl Fn(NodeId) -> bool) -> bool {
        self.configurations().map(Configuration::voters).any(|voters| is_majority(voters, &selects))
    }
}
