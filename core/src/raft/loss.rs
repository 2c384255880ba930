//! Why a node lost its last leader. Used only for diagnostics.

use std::fmt;

use crate::id::{Nanos, NodeId};

/// What happened to a leader, as seen by one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The leader was silent for this long.
    Silent(NodeId, Nanos),
    /// The leader refused a connection, so its process has probably exited.
    Gone(NodeId),
    /// The leader transferred its leadership.
    HandedOver(NodeId),
    /// Another node started a higher term.
    Challenged(NodeId),
    /// This node was the leader, and stepped down.
    Resigned,
}

impl Loss {
    /// The lost leader; `None` if it was this node.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self {
            Self::Silent(leader, _)
            | Self::Gone(leader)
            | Self::HandedOver(leader)
            | Self::Challenged(leader) => Some(*leader),
            Self::Resigned => None,
        }
    }
}

/// Formats a phrase to follow the leader's name, such as "is gone".
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent(_, span) => write!(f, "was silent for {} ms", span.0 / 1_000_000),
            Self::Gone(_) => f.write_str("is gone"),
            Self::HandedOver(_) => f.write_str("handed over"),
            Self::Challenged(_) => f.write_str("was challenged by another node"),
            Self::Resigned => f.write_str("had to give up leading"),
        }
    }
}
