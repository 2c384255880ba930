//! The settings of [tiered storage](crate::archive): a log's limits, and the cluster's archive.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Grace, Permit, Retention, Topology, era_of, is_default};
use crate::id::{GroupId, NodeId};

/// Whether a log's records move to the archive, and how many stay on the disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tiering {
    /// In a log, `Some(false)` means that it has been on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_seconds: Option<u64>,
}

/// Where a cluster keeps the objects of its tiered logs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub location: String,
    /// Names its folder there. It is random, because two clusters can have the same id.
    pub id: u64,
    /// The newest that was seen in the store, and all later ones.
    pub claims: Vec<Claim>,
    /// The next claim may follow one that this cluster does not know.
    #[serde(default, skip_serializing_if = "is_default")]
    pub takes_over: bool,
    /// The groups of logs that a recovery has lost. Their objects are the last copy, and stay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<Range<GroupId>>,
    /// Counts the archives that were abandoned. A log drops objects of an earlier generation. This and the
    /// next are stored from [`Level::V4`](super::Level::V4) on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generation: u32,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<NodeId, ArchiveUse>,
    /// Stored from [`Level::V5`](super::Level::V5) on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub grace: Grace,
}

/// What a node has reported about its use of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveUse {
    /// A checksum of what a copy of the node does not share: its directory's inode, its host and its address.
    pub home: u32,
    /// It has run in one cluster with a node that had kept its confirmed home. Only then may it write a claim.
    pub is_confirmed: bool,
    /// It cannot use the store, and another node could. It hands over its tiered logs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_cut_off: bool,
}

/// Tells a cluster from copies of its data directories, which have the same archive.
///
/// After each start, a node commits a new claim and then writes it to the store. A copy that finds a claim
/// which it has not committed may only read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Claim {
    pub number: u64,
    pub random: u64,
}

impl Tiering {
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.on == Some(true)
    }

    /// Whether the log may have objects in the archive.
    #[must_use]
    pub fn has_been_on(&self) -> bool {
        self.on.is_some()
    }

    /// The limits of the disks, if they apply.
    #[must_use]
    pub fn local(&self) -> Option<Retention> {
        self.is_on().then_some(Retention { bytes: self.local_bytes, seconds: self.local_seconds })
    }

    /// Takes the fields that `change` sets. There, `u64::MAX` lifts a limit.
    pub(crate) fn changed(self, change: Self) -> Self {
        let field = |new: Option<u64>, old| new.or(old).filter(|it| *it != u64::MAX);
        Self {
            on: change.on.filter(|it| *it || self.has_been_on()).or(self.on),
            local_bytes: field(change.local_bytes, self.local_bytes),
            local_seconds: field(change.local_seconds, self.local_seconds),
        }
    }
}

impl Archive {
    /// Whether the node, with this home, is known to belong to the original cluster and not to a copy.
    #[must_use]
    pub fn confirms(&self, node: NodeId, home: u32) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.home == home && it.is_confirmed)
    }

    #[must_use]
    pub fn lacks_archive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.is_cut_off)
    }

    /// Whether a report with these values would change anything.
    #[must_use]
    pub fn needs_report(&self, node: NodeId, home: u32, is_cut_off: bool) -> bool {
        let known = self.nodes.get(&node).map(|it| (it.home, it.is_cut_off));
        known != Some((home, is_cut_off))
            || self.confirms(node, home) && self.nodes.values().any(|it| !it.is_confirmed)
    }

    /// Whether a store with this newest claim is an older copy of the archive.
    #[must_use]
    pub fn has_outgrown(&self, newest: Claim) -> bool {
        !self.claims.contains(&newest)
            && (newest.number == 0 || self.claims.first() > Some(&newest))
    }
}

impl Claim {
    /// The inverse of its `Display`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (number, random) = name.split_once('-')?;
        Some(Self { number: number.parse().ok()?, random: random.parse().ok()? })
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.number, self.random)
    }
}

impl Topology {
    /// Whether an operator has deleted the log, so that its objects must go too.
    #[must_use]
    pub fn is_purged(&self, group: GroupId) -> bool {
        let mut lost = self.archive.iter().flat_map(|it| &it.lost);
        self.is_deleted(group) && !lost.any(|it| it.contains(&group))
    }

    #[must_use]
    pub fn permit(&self, group: GroupId) -> Permit {
        let grace = self.archive.as_ref().map(|it| &it.grace);
        grace.unwrap_or(&Grace::default()).permit(group)
    }

    pub(crate) fn archive_generation(&self) -> u32 {
        self.archive.as_ref().map_or(0, |it| it.generation)
    }

    /// The origin of the objects that are uploaded now.
    pub(crate) fn archive_origin(&self) -> u64 {
        u64::from(self.archive_generation()) << 32 | era_of(self.revision)
    }

    /// Whether the node cannot use the archive, although another can.
    pub(crate) fn lacks_archive(&self, node: NodeId) -> bool {
        self.archive.as_ref().is_some_and(|it| it.lacks_archive(node))
    }

    /// Whether any log may have objects in the archive.
    #[must_use]
    pub fn has_tiered_log(&self) -> bool {
        self.archive.is_some() && self.logs.values().any(|it| it.tiering.has_been_on())
    }
}
