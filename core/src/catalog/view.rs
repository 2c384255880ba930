//! The catalog as clients see it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Catalog, Disk, Wait};
use crate::archive::ArchivedPart;
use crate::gossip::State;
use crate::id::{GroupId, NodeId, UnixSeconds};
use crate::topology::Retention;
use crate::topology::{
    CATALOG, Compaction, Granularity, Tiering, TopicDefaults, Topology, is_default,
};

/// A cluster's members, logs and operations, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// Increases with every change.
    pub revision: u64,
    /// Whether the node has a catalog. Only a node of release 0.1.7 at feature level 0 has none.
    pub has_catalog: bool,
    /// The feature level. The nodes raise it to 6, and `cluster upgrade` raises it further.
    #[serde(default)]
    pub level: u8,
    /// Why the catalog could not confirm that this is up to date.
    pub problem: Option<String>,
    /// Shards per node.
    pub shards: u16,
    /// See [`Change::ReplaceDeadAfter`](super::Change::ReplaceDeadAfter).
    pub replace_dead_after: Option<Duration>,
    /// See [`Change::HealAfter`](super::Change::HealAfter).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heal_after: Option<Duration>,
    /// See [`Change::LimitMoveRate`](super::Change::LimitMoveRate).
    #[serde(default)]
    pub move_rate_limit: Option<u64>,
    /// The location of the archive for tiered storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// The seconds of the archive's grace period.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_grace: Option<u64>,
    /// During that period: its end in seconds since 1970, and the bytes whose deletion waits.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_waiting: Option<(u64, u64)>,
    /// The defaults for new topics.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub topic_defaults: TopicDefaults,
    /// What healing waits for.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub healing: Vec<String>,
    /// The outsiders that the members have met, and the members that cannot apply a change.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// By name.
    pub members: Vec<MemberView>,
    /// In order of creation.
    pub logs: Vec<LogView>,
    /// Recent operations, oldest first.
    pub operations: Vec<Operation>,
    /// The user is not an administrator, so `operations` has only the running one.
    #[serde(default)]
    pub is_history_hidden: bool,
    /// A time that most nodes' clocks have not passed, in seconds since 1970. It dates what is stored.
    #[doc(hidden)]
    #[serde(default)]
    pub time: Option<u64>,
    /// A time that most nodes' clocks have reached. Ages count up to it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earliest_time: Option<u64>,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberView {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
    /// Its rack.
    pub rack: Option<String>,
    /// Its part in the cluster.
    pub state: MemberState,
    /// `alive`, `suspect`, `dead` or `left`, if gossip has heard of it.
    pub gossip: Option<String>,
    /// The logs of which it keeps a replica, without the catalog.
    pub replicas: usize,
    /// Whether it keeps a replica of the catalog.
    pub holds_catalog: bool,
    /// Its free space, if it has reported that recently.
    #[serde(default)]
    pub disk: Option<Disk>,
    /// When its certificates expire, if it uses TLS and has reported that recently.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificates: Option<super::Expiries>,
    /// See [`Catalog::unfitness`].
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfit: BTreeMap<String, String>,
}

/// A node's part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberState {
    /// It is registered, and waits to be added.
    Joining,
    /// It is being added, and is catching up.
    Learner,
    /// It is a full member.
    Active,
    /// It keeps its replicas, but avoids leading.
    Drained,
    /// Its replicas are moving away.
    Leaving,
}

/// A log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogView {
    /// Its name.
    pub name: String,
    /// Its id. A log that is deleted and created again gets a new one.
    pub group: GroupId,
    /// Its shard on every node.
    pub shard: u16,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The nodes to which it is being copied.
    pub learners: Vec<NodeId>,
    /// `None` if each node applies its own settings.
    pub retention: Option<Retention>,
    /// The number of replicas that it should have.
    #[serde(default)]
    pub wanted_replicas: Option<usize>,
    /// See [`Log::has_spare`](crate::topology::Log::has_spare).
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_spare: bool,
    /// Its nodes were chosen by hand, so balancing and healing leave it there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_assigned: bool,
    /// The bytes of its records on one replica. Only `Client::overview_with_sizes` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// See [`LogOptions::max_record_size`](super::LogOptions::max_record_size). `None` for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_record_size: Option<u64>,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub compaction: Compaction,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub tiering: Tiering,
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "is_default")]
    pub granularity: Granularity,
    /// Only `Client::overview_with_sizes` sets it.
    #[doc(hidden)]
    #[serde(skip)]
    pub archived: Option<ArchivedPart>,
    /// Its records are being restored from a backup, and its clients wait.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_restoring: bool,
    /// A Kafka topic's settings, on its first partition.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

impl LogView {
    /// See [`LogOptions::compact`](super::LogOptions::compact).
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.compaction.is_on()
    }
}

/// A change to the members, the settings or the replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use = "the operation may have been cancelled"]
pub struct Operation {
    /// Counts from 1.
    pub id: u64,
    /// The change in a few words.
    pub summary: String,
    /// Whether it has ended.
    pub state: OperationState,
    /// In seconds since 1970.
    pub started_at: u64,
    /// In seconds since 1970.
    pub ended_at: Option<u64>,
    /// The logs that it has moved.
    pub logs_done: usize,
    /// The logs that it moves.
    pub logs_total: usize,
    /// The bytes copied.
    pub bytes_done: u64,
    /// The bytes to copy, as planned.
    pub bytes_total: u64,
    /// Nodes that the moves in progress need, and that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_for: Vec<String>,
    /// Everything that the moves in progress wait for. An [`Overview`] omits it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<Wait>,
    /// The user who made the change, or `node:NAME`. `None` for a plaintext client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// It is recorded only for its author. Such changes cannot push the others out of the history.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) is_routine: bool,
}

/// Whether an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum OperationState {
    /// It continues until it is done or cancelled, whichever nodes fail meanwhile.
    Running,
    /// It is complete.
    Done,
    /// It was stopped early.
    Cancelled,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for OperationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Operation {
    pub(super) fn completed(id: u64, summary: String, time: UnixSeconds) -> Self {
        Self {
            id,
            summary,
            state: OperationState::Done,
            started_at: time.0,
            ended_at: Some(time.0),
            logs_done: 0,
            logs_total: 0,
            bytes_done: 0,
            bytes_total: 0,
            waiting_for: Vec::new(),
            waits: Vec::new(),
            by: None,
            is_routine: false,
        }
    }
}

impl Overview {
    /// A member by id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl Catalog {
    /// `addressed` has the addresses that the answering node uses.
    #[must_use]
    pub fn overview(&self, addressed: &Topology, gossip: &BTreeMap<NodeId, State>) -> Overview {
        let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
        for node in self.user_logs().flat_map(|(_, log)| &log.holders) {
            *loads.entry(*node).or_default() += 1;
        }
        let members = self.topology.nodes.iter().map(|(id, node)| MemberView {
            id: *id,
            name: node.name.clone(),
            address: addressed.nodes.get(id).unwrap_or(node).address.clone(),
            rack: Some(self.rack_of(*id).to_owned()).filter(|rack| !rack.is_empty()),
            state: self.state_of(*id),
            gossip: gossip.get(id).map(State::to_string),
            replicas: loads.get(id).copied().unwrap_or(0),
            holds_catalog: self
                .topology
                .logs
                .get(&CATALOG)
                .is_some_and(|log| log.holders.contains(id)),
            disk: None,
            certificates: None,
            unfit: BTreeMap::new(),
        });
        let mut members: Vec<MemberView> = members.collect();
        members
            .sort_by_cached_key(|it| (it.name.len(), it.name.clone(), self.members[&it.id].since));
        let logs = self.user_logs().zip(self.wanted_counts());
        let logs = logs.map(|((group, log), (_, wanted))| LogView {
            name: log.name.clone(),
            group,
            shard: log.shard.0,
            voters: self.origin_of(group).to_vec(),
            learners: self.learners_of(group).collect(),
            retention: log.retention,
            wanted_replicas: Some(wanted),
            has_spare: log.has_spare,
            is_assigned: log.is_pinned || !log.assigned.is_empty(),
            size: None,
            max_record_size: log.record_size_max,
            compaction: log.compaction,
            tiering: log.tiering,
            granularity: log.granularity,
            archived: None,
            is_restoring: log.restoring.is_some(),
            settings: log.settings.clone(),
        });
        let archive = self.topology.archive.as_ref();
        Overview {
            archive_grace: archive.map(|it| it.grace.seconds()),
            archive_waiting: archive.and_then(|it| it.grace.waiting()),
            topic_defaults: self.topology.topic_defaults,
            healing: Vec::new(),
            warnings: Vec::new(),
            time: None,
            earliest_time: None,
            revision: self.topology.revision,
            level: self.topology.level.0,
            has_catalog: self.is_enabled(),
            problem: None,
            shards: self.topology.shard_count,
            replace_dead_after: self.replace_dead_after_ms.map(Duration::from_millis),
            heal_after: self.heal_after_ms.map(Duration::from_millis),
            move_rate_limit: self.topology.move_rate_limit,
            archive: self.topology.archive.as_ref().map(|it| it.location.clone()),
            members,
            logs: logs.collect(),
            operations: self.history.iter().cloned().collect(),
            is_history_hidden: false,
        }
    }

    /// The logs that are being copied to each node.
    #[must_use]
    pub fn copies(&self) -> BTreeMap<NodeId, BTreeSet<GroupId>> {
        let mut copies: BTreeMap<NodeId, BTreeSet<GroupId>> = BTreeMap::new();
        for group in self.moves.keys() {
            for node in self.learners_of(*group) {
                copies.entry(node).or_default().insert(*group);
            }
        }
        copies
    }

    pub(super) fn learners_of(&self, group: GroupId) -> impl Iterator<Item = NodeId> {
        self.target_of(group)
            .iter()
            .copied()
            .filter(move |node| !self.origin_of(group).contains(node))
    }

    fn state_of(&self, id: NodeId) -> MemberState {
        match &self.members[&id] {
            _ if self.is_leaving(id) => MemberState::Leaving,
            _ if self.running.as_ref().is_some_and(|it| it.adding.contains(&id)) => {
                MemberState::Learner
            }
            member if member.is_joining => MemberState::Joining,
            member if member.is_drained => MemberState::Drained,
            _ => MemberState::Active,
        }
    }
}
