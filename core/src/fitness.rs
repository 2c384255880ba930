//! The one judgement of what a node can do now. Shards apply it to what heartbeats tell them, and the
//! planner to what the nodes report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{Nanos, NodeId};
use crate::topology::Topology;

/// A write or a silence of this length is a fault. A shorter one may be overload, and refuses no plan.
pub(crate) const FAULT_AFTER: Nanos = Nanos::from_millis(5_000);

/// A far peer's round trip is this many times that of the leader's nearest majority, and this much longer.
const FAR_FACTOR: u64 = 4;
const FAR_MARGIN: Nanos = Nanos::from_millis(5);

/// Whether a leader with this round trip to its nearest majority hands no log to a peer for the sake of balance.
#[must_use]
pub fn is_far(to_peer: Nanos, to_majority: Nanos) -> bool {
    to_peer > Nanos(FAR_FACTOR * to_majority.0).after(FAR_MARGIN)
}

/// What a node may be needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// To count toward a majority in elections and moves, for which space is reserved.
    Vote,
    /// To count toward a majority for appends.
    Commit,
    /// To take a new replica.
    Hold,
    Lead,
    LeadTiered,
}

/// The duties, as `status` and the metrics name them.
pub const DUTIES: [(&str, Duty); 5] = [
    ("vote", Duty::Vote),
    ("commit", Duty::Commit),
    ("hold", Duty::Hold),
    ("lead", Duty::Lead),
    ("lead_tiered", Duty::LeadTiered),
];

/// What is wrong with a node, from the most serious.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    Down,
    DiskHung,
    /// This peer has answered no heartbeat for seconds.
    BrokenLink(NodeId),
    DiskFull,
    JournalFull,
    /// It cannot use the latest topology, for this reason.
    NotApplying(String),
    DiskSlow,
    /// This peer does not answer at the moment. Only the check of a stop waits for it.
    SilentLink(NodeId),
    /// Clients refuse its certificate, for this or another reason.
    CertificateExpired,
    Drained,
    NoArchive,
}

/// Whether a node with these obstacles can do the duty, or else the most serious reason.
pub fn judge(duty: Duty, obstacles: impl IntoIterator<Item = Obstacle>) -> Result<(), Obstacle> {
    let prevents = |it: &Obstacle| match it {
        Obstacle::Down | Obstacle::DiskHung | Obstacle::BrokenLink(_) => true,
        Obstacle::DiskFull | Obstacle::CertificateExpired => duty != Duty::Vote,
        Obstacle::JournalFull | Obstacle::DiskSlow => !matches!(duty, Duty::Vote | Duty::Hold),
        Obstacle::NotApplying(_) => duty == Duty::Hold,
        Obstacle::Drained => matches!(duty, Duty::Lead | Duty::LeadTiered),
        Obstacle::NoArchive => duty == Duty::LeadTiered,
        Obstacle::SilentLink(_) => false,
    };
    let worst = obstacles.into_iter().filter(prevents).min();
    worst.map_or(Ok(()), Err)
}

/// Takes the codes of a node's obstacles by the names of the duties, as the overview has them. Returns the obstacle
/// that keeps a running node out of majorities for good. A passing one prevents only one of the two duties.
#[must_use]
pub fn lasting(unfit: &BTreeMap<String, String>) -> Option<&str> {
    let obstacle = |duty| unfit.get(DUTIES.iter().find(|it| it.1 == duty)?.0);
    let code = obstacle(Duty::Commit).and(obstacle(Duty::Hold))?;
    (code != Obstacle::Down.code()).then_some(code)
}

/// The obstacles that the catalog records, and on which all nodes therefore agree.
pub fn recorded(topology: &Topology, node: NodeId) -> impl Iterator<Item = Obstacle> + use<> {
    let is_drained = topology.nodes.get(&node).is_none_or(|it| it.avoids_leading);
    let drained = is_drained.then_some(Obstacle::Drained).into_iter();
    drained.chain(topology.lacks_archive(node).then_some(Obstacle::NoArchive))
}

/// Whether the catalog lets a node lead.
pub(crate) fn may_lead(topology: &Topology, node: NodeId) -> bool {
    judge(Duty::Lead, recorded(topology, node)).is_ok()
}

impl Obstacle {
    /// The other end, if it is about a link.
    #[must_use]
    pub fn peer(&self) -> Option<NodeId> {
        match self {
            Self::BrokenLink(peer) | Self::SilentLink(peer) => Some(*peer),
            _ => None,
        }
    }

    /// Its name in JSON documents.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.words().0
    }

    /// Its code, and the words that follow the node's name in a message.
    pub(crate) fn words(&self) -> (&'static str, &'static str) {
        match self {
            Self::Down => ("node_down", "which is unreachable"),
            Self::DiskHung => ("disk_hung", "whose disk hangs"),
            Self::BrokenLink(_) | Self::SilentLink(_) => ("broken_link", "which has no link to"),
            Self::DiskFull => ("disk_full", "whose disk is full"),
            Self::JournalFull => ("journal_full", "whose journal is full"),
            Self::NotApplying(_) => ("not_applying", ""),
            Self::DiskSlow => ("disk_slow", "whose disk stalls"),
            Self::CertificateExpired => ("certificate_expired", "whose certificate clients refuse"),
            Self::Drained => ("drained", "which is drained"),
            Self::NoArchive => ("no_archive", "which cannot use the archive"),
        }
    }
}
