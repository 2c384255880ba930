//! The settings of [tiered storage](crate::archive): a log's limits, and the cluster's archive.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Retention, Topology, is_default};
use crate::id::GroupId;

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
        self.is_on().then_some(Retention {
            bytes: self.local_bytes,
            seconds: self.local_seconds,
        })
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

impl Claim {
    /// The inverse of its `Display`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (number, random) = name.split_once('-')?;
        Some(Self {
            number: number.parse().ok()?,
            random: random.parse().ok()?,
        })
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

    /// Whether any log may have objects in the archive.
    #[must_use]
    pub fn has_tiered_log(&self) -> bool {
        self.archive.is_some() && self.logs.values().any(|it| it.tiering.has_been_on())
    }
}
