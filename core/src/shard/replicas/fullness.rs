//! Which nodes have run out of space, and what that leaves of a group's quorum.

use super::{Group, ReplicasState};
use crate::id::NodeId;

/// How much of a node's storage is full. Each level includes the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fullness {
    /// Segments cannot grow, so committed blocks pile up in the journal.
    Disk,
    /// The journal has only its reserves left.
    Journal,
}

impl ReplicasState {
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.full_nodes.contains_key(&node)
    }

    /// Whether live voters whose disks have room form a quorum.
    pub(crate) fn has_writable_quorum(&self, group: &Group) -> bool {
        let is_live = |node| node == group.raft().me() || !self.quiescence.is_silent(node);
        let members = group.raft().membership();
        members.is_quorum(|node| is_live(node) && !self.is_full(node))
    }

    /// Whether this node cannot commit a block without a peer that has reached `level`.
    pub(crate) fn needs_full_peer(&self, group: &Group, level: Fullness) -> bool {
        if self.full_nodes.is_empty() {
            return false;
        }
        let is_full = |node| self.full_nodes.get(&node).is_some_and(|it| *it >= level);
        let is_live = |node| !self.quiescence.is_silent(node);
        let members = group.raft().membership();
        members.is_quorum_with_me(is_live)
            && !members.is_quorum_with_me(|node| is_live(node) && !is_full(node))
    }
}
