//! Decides which history of a cluster continues. Each recovery starts one, and two must not serve side by side.
//!
//! | the other node's history | this node |
//! | --- | --- |
//! | has fewer recoveries | continues |
//! | has as many, but another last one | stops, unless its own recovery started first |
//! | has more, and lacks this node, its recovery or a change that it has applied | stops |
//! | has more, and continues this node's | sets its state aside, and joins |

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Catalog, FollowError};
use crate::id::NodeId;
use crate::topology::Node;

/// When a recovery first started (the maximum until then), and on which node. Release 0.1.4 does not record it.
type Start = Option<(u64, NodeId)>;

/// One recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fork {
    era: u64,
    /// The revision from which it started.
    from: u64,
    by: Start,
}

/// What nodes tell each other about a recovered state. Release 0.1.5 omits the lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    era: u64,
    recovered_by: Start,
    /// Oldest first.
    #[serde(default)]
    forks: Vec<Fork>,
    #[serde(default)]
    members: Vec<NodeId>,
}

impl Catalog {
    /// `None` unless the cluster was recovered.
    #[must_use]
    pub fn lineage(&self) -> Option<Lineage> {
        self.recovered_by.map(|_| self.any_lineage())
    }

    pub(super) fn any_lineage(&self) -> Lineage {
        Lineage {
            era: self.era(),
            recovered_by: self.recovered_by,
            forks: self.forks(),
            members: self.members.keys().copied().collect(),
        }
    }

    pub(super) fn forks(&self) -> Vec<Fork> {
        let latest = (self.era() > 0).then_some(Fork {
            era: self.era(),
            from: self.recovered_from,
            by: self.recovered_by,
        });
        self.earlier_forks.iter().copied().chain(latest).collect()
    }

    /// The nodes that recoveries have shut out. They may return, and serve an earlier history.
    #[must_use]
    pub fn former_nodes(&self) -> &BTreeMap<NodeId, Arc<Node>> {
        &self.former_nodes
    }

    /// Whether a node with this lineage has the same history.
    #[must_use]
    pub fn shares_history(&self, peer: Option<&Lineage>) -> bool {
        let own = self.recovered_by.map(|by| (self.era(), Some(by)));
        own == peer.map(|it| (it.era, it.recovered_by))
    }

    /// Fails if the node `me` must stop, because another has this lineage.
    pub fn check_lineage(&self, me: NodeId, peer: &Lineage) -> Result<(), FollowError> {
        let era = self.era();
        if peer.era <= era {
            let starts = self.recovered_by.zip(peer.recovered_by).filter(|_| peer.era == era);
            return match starts {
                Some((own, other)) if other < own => Err(FollowError::OtherRecovery),
                _ => Ok(()),
            };
        }
        let is_rival =
            |it: &Fork| it.era == era && self.recovered_by.zip(it.by).is_some_and(|(a, b)| a != b);
        let next = peer.forks.iter().find(|it| it.era > era);
        if !peer.members.is_empty() && !peer.members.contains(&me) {
            Err(FollowError::ShutOut)
        } else if peer.forks.iter().any(is_rival) {
            Err(FollowError::OtherRecovery)
        } else if next.is_some_and(|it| it.from < self.topology.revision) {
            // Logs would vanish, and others would go back to replicas that they have left.
            Err(FollowError::RecoveredFromOlder)
        } else {
            Ok(())
        }
    }
}
