//! The requests in `Call` frames. Any node answers any of them, with a `Result<_, CallError>` in JSON.

use serde::{Deserialize, Serialize};

use super::access::{Resource, Right};
use super::request::{Guard, Stale};
use super::{Change, Lineage, Plan, Refusal};
use crate::archive::Import;
use crate::id::NodeId;
use crate::lease;
use crate::topology::Level;

/// A request, and the type of its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// [`Overview`](super::Overview). It is answered even if the catalog has no quorum.
    Overview,
    /// `BTreeMap<String, u64>`: the known sizes of logs, by name.
    Sizes,
    /// `BTreeMap<String, ArchivedPart>`, by the name of the log.
    ArchivedParts,
    /// `u64`: a revision that includes every change committed before the request.
    Revision,
    /// [`Plan`]. Without a change, the plan only has the failures tolerated.
    Plan(Option<Change>),
    /// [`Stamp`](super::request::Stamp), for the guard of the write that follows on this connection.
    Stamp,
    /// [`Accepted`]. `id` is random, and the same in every copy.
    Apply {
        id: u64,
        guard: Guard,
        change: Change,
        if_version: Option<u64>,
        /// The user for whom a node makes the change, such as a client of its Kafka listener.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        on_behalf_of: Option<String>,
        /// The name and address of that listener's client, for the audit trail.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kafka_client: Option<(String, String)>,
    },
    /// [`Operation`](super::Operation), once it has ended or after a short wait.
    Operation(u64),
    /// `()` if every log keeps a live majority without this node.
    SafeToStop(String),
    /// The same without all of these nodes.
    SafeToStopAll(Vec<String>),
    /// `()`, once every node has been told to balance its leaders.
    BalanceLeaders,
    /// [`lease::Answer`], and the offset that follows the entry.
    Lease { id: u64, guard: Guard, command: lease::Command },
    /// `Vec<LeaseInfo>`.
    Leases,
    /// `Vec<LeaseInfo>`: those whose names start with this text.
    LeasesWithPrefix(String),
    /// `Option<LeaseInfo>` and an offset of at least `offset`, once `until` holds or after a short wait.
    WatchLease { name: String, offset: u64, until: lease::Until },
    /// `Vec<UserReply>`.
    Users,
    /// `(Vec<Acl>, Vec<QuotaRule>)`.
    AclsAndQuotas,
    /// `()` if the user has this right on this name.
    CheckRight(Right, Resource, String),
    /// A request from another node, about the answering node only.
    Local(Local),
}

impl Request {
    /// A lease request. Its id and guard are set when it is sent.
    #[must_use]
    pub fn lease(command: lease::Command) -> Self {
        Self::Lease { id: 0, guard: Guard::default(), command }
    }

    /// The id and the guard, if this is a write.
    pub fn as_write(&mut self) -> Option<(&mut u64, &mut Guard)> {
        match self {
            Self::Apply { id, guard, .. } | Self::Lease { id, guard, .. } => Some((id, guard)),
            _ => None,
        }
    }
}

/// A request between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Local {
    /// `Vec<ReplicaSummary>`.
    Replicas,
    /// `Option<Disk>`.
    Disk,
    /// `Vec<LogSize>`.
    Sizes,
    /// `Vec<Obstacle>`.
    Obstacles,
    /// `(Option<Disk>, Option<Expiries>)`.
    Vitals,
    /// `Vec<Election>`: the elections that the node has won recently.
    Elections,
    /// `Timings`: where the time of the node's appends has gone.
    Timings,
    /// [`Catalog`](super::Catalog).
    Snapshot,
    /// `Option<u64>`: the node's revision if it has a catalog. If it is behind, it fetches a snapshot
    /// from `address`.
    Compare {
        revision: u64,
        address: String,
        /// A history to which the node may have to give way.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lineage: Option<Box<Lineage>>,
        /// Lets the node report a caller that it has removed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sender: Option<Sender>,
    },
    /// `Option<Objection>`: why the node's cluster refuses this history, if that cluster has a quorum.
    Refuses(Box<Lineage>),
    /// `Vec<String>`: the warnings about the outsiders that the node has met.
    Outsiders,
    /// What the node has found wrong with its own certificates and settings.
    SelfCheck,
    /// `()`, once the node's shards have applied this revision.
    AwaitRevision(u64),
    /// `()`, once the node has a catalog. Only a node of release 0.1.7 can lack one.
    EnableCatalog,
    /// [`Level`]: the highest for which the node's directory is marked, after marking it for this one.
    MarkLevel(Level),
    /// [`Level`]: the highest that the node's release supports.
    LatestLevel,
    /// `()`.
    BalanceLeaders,
    /// Whatever the node's Kafka listener answers.
    Listener(serde_json::Value),
    /// `Option<String>`: why the node cannot use the archive with this location and id.
    ProbeArchive(String, u64),
    /// `Option<bool>`: whether the archive at this location has an object with this path and size, if the node
    /// can tell.
    FindObject(String, String, u64),
    /// `Option<Duration>`: the time since all nodes started, if the node knows it.
    RunAge,
    /// `u64`: the node's wall clock, in milliseconds since 1970.
    Clock,
    /// `Vec<String>`: what healing waits for, if the node leads the catalog. From level 5 on.
    Healing,
    /// `Option<Lineage>`.
    Lineage,
    /// `Result<Imported, ImportError>`. A zero byte and the blocks follow the request's JSON.
    Import(Import),
}

/// The node that sends a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sender {
    pub id: NodeId,
    pub name: String,
}

/// A change that the cluster has committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Accepted {
    /// The plan that is carried out. It is empty if the first reply was lost.
    pub plan: Plan,
    /// The operation, which may still be running. Creating and deleting logs needs none.
    pub operation: Option<u64>,
    /// A revision that includes the change.
    pub revision: u64,
    /// After a change of users, rights or limits: the nodes that have not confirmed that they enforce it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unconfirmed: Vec<String>,
}

impl Accepted {
    #[doc(hidden)]
    #[must_use]
    pub fn new(plan: Plan, operation: Option<u64>, revision: u64) -> Self {
        Self { plan, operation, revision, unconfirmed: Vec::new() }
    }
}

/// The reason in [`CallError::Unavailable`] if the node knows of no other.
pub const NO_QUORUM: &str = "the catalog has no quorum";

/// Why a node could not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallError {
    Refused(Refusal),
    /// The catalog is unavailable for this reason, and nothing was proposed.
    Unavailable(String),
    /// The entry was proposed, and may still commit.
    Unknown,
    /// The write's guard is too old.
    Stale(Stale),
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
