//! The entries of the catalog log. Their JSON form is stored, so names and shapes never change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::access::{AccessChange, User};
use super::archive::StorageChange;
use super::request::{Stale, Subject};
use super::settings::Settings;
use crate::id::{GroupId, NodeId, ShardId, UnixSeconds};
use crate::lease;
use crate::limits::VOTER_COUNT_MAX;
use crate::topology::{
    Claim, Compaction, GraceChange, Granularity, Level, Retention, Settled, TopicDefaults,
    is_default,
};

/// One record of the catalog log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Identifies the request.
    pub id: u64,
    pub(super) era: u64,
    /// The proposer's wall clock. It is only displayed.
    pub(super) time: UnixSeconds,
    pub(super) action: Action,
    /// Who asked for it, if they were authenticated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

/// What an entry does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "entries are applied one at a time")]
pub enum Action {
    /// Starts the catalog.
    Found {
        founding: u32,
        addresses: BTreeMap<NodeId, String>,
        /// `None` is [`Level::V1`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<Level>,
    },
    /// A node runs with another address or rack than the catalog has.
    Announce {
        node: NodeId,
        address: String,
        rack: String,
    },
    /// The reports of a node's shards. `applied` is the lowest of all its shards.
    Progress {
        node: NodeId,
        applied: u64,
        settled: Vec<(GroupId, Settled)>,
    },
    /// An operator's change, planned at `version`.
    Edit {
        version: u64,
        summary: String,
        edit: Edit,
    },
    /// A request about a lease or an election.
    Lease(lease::Command),
    /// A client's `Edit`, `Lease` or `Refuse` at [`Level::V2`]. See [`request`](super::request).
    Request {
        seen: u64,
        /// Sorted. Those of a lease command follow from the command.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        subjects: Vec<Subject>,
        action: Box<Action>,
    },
    /// The planner has refused a change.
    Refuse(Refusal),
    /// A node has found this claim in the archive, and wants to write a newer one. From level 3 on.
    ClaimArchive {
        seen: Claim,
    },
    /// See [`ArchiveUse`](crate::topology::ArchiveUse). From level 4 on.
    UseArchive {
        node: NodeId,
        home: u32,
        is_cut_off: bool,
    },
    /// A running node has got another address, and so another home. This and the next are from level 5 on.
    MoveHome {
        node: NodeId,
        from: u32,
        to: u32,
    },
    Grace(GraceChange),
    /// A recovery has begun on a copy of this member's directory. From level 6 on.
    RecordCopy {
        node: NodeId,
    },
}

/// A planned change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Edit {
    CreateLogs(NewLogs),
    DeleteLogs {
        groups: Vec<GroupId>,
        /// The terms that they have reached, where known. From level 5 on.
        #[serde(default, skip_serializing_if = "is_default")]
        terms: BTreeMap<GroupId, u64>,
    },
    /// Each log with the offset and the term from which it continues after a loss. From level 4 on.
    StartEpochs {
        cuts: Vec<(GroupId, u64, u64)>,
    },
    AlterLogs(Alterations),
    /// Adds a joining node. It `replaces` earlier registrations of its name.
    Register {
        node: NodeId,
        name: String,
        address: String,
        rack: String,
        replaces: Vec<NodeId>,
    },
    Unregister {
        nodes: Vec<NodeId>,
    },
    SetAddress {
        node: NodeId,
        address: String,
    },
    Drain {
        node: NodeId,
        is_drained: bool,
    },
    Settings {
        shard_count: u16,
        replace_dead_after_ms: Option<u64>,
    },
    /// From level 2 on.
    LimitMoveRate {
        bytes_per_second: Option<u64>,
    },
    /// From level 4 on.
    ThrottleMoves {
        bytes_per_second: Option<u64>,
    },
    /// From level 4 on.
    HealAfter {
        millis: Option<u64>,
    },
    /// From level 3 on.
    SetArchive {
        location: String,
        id: u64,
        takes_over: bool,
    },
    /// From level 4 on.
    AbandonArchive {
        location: String,
        id: u64,
    },
    /// From level 5 on.
    ArchiveGrace {
        seconds: u64,
    },
    /// Replaces all defaults for new topics. From level 6 on.
    TopicDefaults(TopicDefaults),
    /// Settings of the cluster. From level 5 on.
    Several(Vec<Edit>),
    Move(Moves),
    /// New targets for logs of the running operation. From level 5 on.
    Retarget(Moves),
    /// Starts reassignments, or joins those that are running. From level 3 on.
    Reassign {
        /// It has a target for each of the logs and their kept logs.
        moves: Moves,
        /// Each log's new assignment. An empty one cancels.
        logs: Vec<(GroupId, Vec<u16>)>,
    },
    Cancel {
        operation: u64,
    },
    /// Replaces or deletes a user.
    SetUser {
        name: String,
        user: Option<User>,
    },
    /// From level 3 on.
    Access(Vec<AccessChange>),
    /// Raises the feature level, once every node has marked its directory for it.
    SetLevel {
        level: Level,
    },
}

/// Logs that are created together, with the same settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLogs {
    pub nodes: Roster,
    pub logs: Vec<NewLog>,
    pub retention: Option<Retention>,
    /// The wanted number of replicas, from level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<u8>,
    /// From level 3 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_spare: bool,
    /// Each log's nodes are its assignment, and then its spare. From level 3 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_assigned: bool,
    /// From level 2 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub granularity: Granularity,
    /// Those of the first log, from level 2 on.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// From level 2 on. The kept logs get the groups after those of all `logs`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compaction: Compaction,
    /// From level 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_size_max: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub storage: StorageChange,
    /// The logs are a new topic, which is recorded. From level 6 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_topic: bool,
}

/// Changes to the settings and replica counts of logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alterations {
    pub retention: Vec<(Retention, Vec<GroupId>)>,
    pub moves: Option<Box<Moves>>,
    /// The wanted numbers of replicas, from level 2 on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wanted: Vec<(GroupId, u8)>,
    /// For the logs in `wanted`, which also lose their assignments. From level 3 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_spare: bool,
    /// The argument of `Granularity::changed` for these logs, from level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granularity: Option<(Granularity, Vec<GroupId>)>,
    /// Replaces all settings of a log, from level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<(GroupId, Settings)>,
    /// The argument of `Compaction::changed` for these logs, from level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compaction: Option<(Compaction, Vec<GroupId>)>,
    /// The new limit of these logs, from level 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_size_max: Option<(Option<u64>, Vec<GroupId>)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<(StorageChange, Vec<GroupId>)>,
    /// The first partition whose new settings are recorded as its topic's. From level 6 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<GroupId>,
}

/// Sorted node ids. Replica sets refer to them by position, so that all logs fit in one record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster(pub(super) Vec<NodeId>);

/// Name, shard and voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewLog(pub(super) String, pub(super) ShardId, pub(super) Vec<u16>);

/// An operation that moves replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moves {
    pub(super) nodes: Roster,
    /// Each log, its new voters, and the bytes to copy.
    pub(super) targets: Vec<(GroupId, Vec<u16>, u64)>,
    /// Nodes that become members at the start.
    pub(super) adding: Vec<NodeId>,
    /// Nodes that are removed at the end.
    pub(super) leaving: Vec<NodeId>,
    /// If the cluster started it by itself: the nodes that were down then.
    pub(super) automatic: Option<Vec<NodeId>>,
    /// The node that replaces the one that leaves. This and the next are from level 5 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) successor: Option<NodeId>,
    /// The log that is pinned once it has moved.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) pins: Option<GroupId>,
}

/// The result of an accepted entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Done,
    /// The operation that it started or changed.
    Operation(u64),
    Lease(lease::Answer),
    /// The request was not executed.
    Stale(Stale),
}

impl Action {
    /// The feature level that it starts, if any.
    pub(super) fn new_level(&self) -> Option<Level> {
        match self {
            Self::Found { level, .. } => *level,
            Self::Edit { edit: Edit::SetLevel { level }, .. } => Some(*level),
            Self::Request { action, .. } => action.new_level(),
            _ => None,
        }
    }

    /// Whether it only adds ACLs or sets quotas, which tools do thousands of times.
    pub(super) fn only_grants(&self) -> bool {
        let grants = |it| matches!(it, &AccessChange::AddAcl(_) | &AccessChange::SetQuota { .. });
        matches!(self, Self::Edit { edit: Edit::Access(changes), .. } if changes.iter().all(grants))
    }

    /// Whether applying it twice is harmless.
    pub(super) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::Edit { .. } | Self::Lease(lease::Command::Release { .. }))
    }
}

impl Roster {
    pub(super) fn positions(&self, nodes: &[NodeId]) -> Vec<u16> {
        let position =
            |node| self.0.binary_search(node).expect("the roster has every member") as u16;
        nodes.iter().map(position).collect()
    }

    pub(super) fn in_order(&self, positions: &[u16]) -> Option<Vec<NodeId>> {
        let node = |at: &u16| self.0.get(usize::from(*at)).copied();
        positions.iter().map(node).collect()
    }

    /// The sorted nodes at these positions; `None` unless they form a voter set.
    pub(super) fn resolve(&self, positions: &[u16]) -> Option<Vec<NodeId>> {
        let mut nodes = self.in_order(positions)?;
        nodes.sort_unstable();
        nodes.dedup();
        (nodes.len() == positions.len() && (1..=VOTER_COUNT_MAX).contains(&nodes.len()))
            .then_some(nodes)
    }
}
