//! The nodes and logs of a cluster, as the catalog gives them to shards, and what shards report back.
//!
//! A node stores a topology durably before its shards see it, so a shard never sees an older one,
//! even after a restart. It may skip revisions, and nodes lag behind each other without bound.
//!
//! Moving a log from node C to node D takes three revisions:
//!
//! | `holders` | `voters` | published after |
//! | --- | --- | --- |
//! | A B C D | A B C | the operator's command |
//! | A B C D | A B D, in a new `epoch` | [`Report::Applied`] from every shard of D |
//! | A B D | A B D | [`Report::Settled`] from the log's leader |

mod defaults;
mod grace;
mod settings;
mod tiering;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::defaults::{DefaultChanges, TopicDefault, TopicDefaults};
pub use self::grace::{Grace, GraceChange, Held, Permit};
pub use self::settings::Settings;
pub use self::tiering::{Archive, ArchiveUse, Claim, Tiering};
use crate::id::{GroupId, Index, NodeId, ShardId, Term};
use crate::placement::Placement;

/// The catalog's group, on shard 0. It is an ordinary log, but `Welcome` and `Status` omit it.
pub const CATALOG: GroupId = GroupId(0);
/// The catalog's name in messages. No user's log can have it.
pub const CATALOG_NAME: &str = "@catalog";
/// The log in which the Kafka listeners keep consumer groups.
pub const KAFKA_GROUPS_LOG: &str = "__kafka_groups";
/// Ends the name of a kept log. See [`compaction`](crate::compaction). No user's log can have it.
pub const KEPT_SUFFIX: &str = "@kept";
/// Replaces [`KEPT_SUFFIX`] in messages.
pub const KEPT_LABEL: &str = " (compacted part)";

/// The name of the log that holds the records that compaction has kept of this one.
#[must_use]
pub fn kept_name(log: &str) -> String {
    format!("{log}{KEPT_SUFFIX}")
}

/// The inverse of [`kept_name`].
#[must_use]
pub fn main_name(kept: &str) -> Option<&str> {
    kept.strip_suffix(KEPT_SUFFIX)
}

/// The bits of a revision above these count the recoveries from a lost quorum.
pub(crate) const ERA_SHIFT: u32 = 32;

/// How many recoveries precede a revision. Nodes of different eras have different histories.
#[must_use]
pub fn era_of(revision: u64) -> u64 {
    revision >> ERA_SHIFT
}

/// Each of 256 nodes starts an era at its own multiple of this many revisions. Half of the era is left above them.
const RECOVERY_DISTANCE: u64 = 1 << 23;

/// The first revision after a recovery on the member with this position.
pub(crate) fn first_revision(era: u64, position: usize) -> u64 {
    (era << ERA_SHIFT) + position as u64 % 256 * RECOVERY_DISTANCE
}

/// Whether two revisions come from recoveries on different nodes, which share an era but not a history. No node or
/// client lags by millions of revisions.
#[must_use]
pub fn are_rivals(one: u64, other: u64) -> bool {
    era_of(one) > 0 && era_of(one) == era_of(other) && one.abs_diff(other) > RECOVERY_DISTANCE / 2
}

/// Whether two values of [`Topology::identity`] are known to belong to different clusters.
#[must_use]
pub fn are_foreign(one: u64, other: u64) -> bool {
    one != other && one.min(other) > 0
}

/// What a node reports while [`Topology::takes_writes`] is false.
pub const AWAITS_LEVEL: &str = "the cluster takes no writes until a majority of the catalog's nodes \
    runs and has committed feature level 6; start the other nodes with this release";

/// The formats and rules that every node of a cluster supports. It only rises.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "StoredLevel", into = "StoredLevel")]
pub struct Level(pub u8);

impl Level {
    /// Release 0.1.0: fixed nodes and logs.
    pub const V0: Self = Self(0);
    /// Release 0.1.1: the catalog, record attributes, links and packs.
    pub const V1: Self = Self(1);
    /// Release 0.1.2: see "Feature levels" in docs/reference/disk-format.md.
    pub const V2: Self = Self(2);
    /// Release 0.1.3: large appends.
    pub const V3: Self = Self(3);
    /// Release 0.1.4: the cluster's identity, exact grants and revoked certificates.
    pub const V4: Self = Self(4);
    /// Release 0.1.5: segments that name ranges in shared journal files.
    pub const V5: Self = Self(5);
    /// Release 0.1.7: recorded topics, and defaults for new topics.
    pub const V6: Self = Self(6);
    /// The lowest level at which a cluster takes writes. The nodes raise an older cluster to it.
    pub const OLDEST: Self = Self::V6;
    /// The highest level that this release supports.
    pub const LATEST: Self = Self::V6;
}

/// Levels 0 and 1 are stored as a flag.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredLevel {
    Flag(bool),
    Number(u8),
}

impl From<Level> for StoredLevel {
    fn from(level: Level) -> Self {
        match level {
            Level::V0 | Level::V1 => Self::Flag(level == Level::V1),
            Level(number) => Self::Number(number),
        }
    }
}

impl From<StoredLevel> for Level {
    fn from(stored: StoredLevel) -> Self {
        match stored {
            StoredLevel::Flag(flag) => Self(flag.into()),
            StoredLevel::Number(number) => Self(number),
        }
    }
}

/// The nodes and logs of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Increases with every change; 0 for the founding topology.
    pub revision: u64,
    /// The feature level that the catalog has committed.
    #[serde(rename = "is_upgraded")]
    pub level: Level,
    /// Shards per node. It only grows.
    pub shard_count: u16,
    /// The nodes that may connect as peers. A removed node does not find itself here.
    pub nodes: BTreeMap<NodeId, Arc<Node>>,
    /// All logs, including [`CATALOG`].
    pub logs: BTreeMap<GroupId, Arc<Log>>,
    /// A missing group below this one was deleted. Groups are never reused.
    pub next_group: GroupId,
    /// The bytes per second that a node may send to new replicas.
    #[serde(default, skip_serializing_if = "is_default")]
    pub move_rate_limit: Option<u64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub archive: Option<Archive>,
    /// A random number that distinguishes the cluster from others with the same names, or 0 before it is
    /// committed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub identity: u64,
    /// The latest revision that may have taken a right away. That includes the nodes' right
    /// to delete records by a log's retention or compaction.
    #[serde(default, skip_serializing_if = "is_default", rename = "access_revision")]
    pub restriction_revision: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub topic_defaults: TopicDefaults,
}

/// A node. One that lost its disk returns with a new id, so two may share a name or an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
    /// It is drained or leaving: it hands over the logs that it leads, and balancing skips it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub avoids_leading: bool,
}

/// A log and its replicas. Lists of nodes are sorted, except those that a Kafka client has given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Log {
    /// The name that clients use.
    pub name: String,
    /// Its shard on every node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shard: ShardId,
    /// `None` if no limit was ever set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retention: Option<Retention>,
    /// The voters of the empty log.
    pub founders: Vec<NodeId>,
    /// The nodes that keep a replica. Any other node deletes its replica.
    pub holders: Vec<NodeId>,
    /// The voters that the leader moves the group to; a subset of `holders`.
    pub voters: Vec<NodeId>,
    /// The revision that set `voters`; 0 for the founders. Configuration blocks record it, and a
    /// leader whose configuration has a higher epoch starts no change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub epoch: u64,
    /// The latest report that the catalog has accepted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settled: Settled,
    /// The quorum is lost for good: the one node in `voters` takes over without the others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_forced: bool,
    /// The number of replicas that it should have.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wanted: Option<u8>,
    /// How closely retention follows its limits.
    #[serde(default, skip_serializing_if = "is_default")]
    pub granularity: Granularity,
    /// A Kafka topic's settings, on its first partition.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub compaction: Compaction,
    /// Raises the size limit of its records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub record_size_max: Option<u64>,
    /// Its kept log, once compaction has been turned on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kept: Option<GroupId>,
    /// The epoch of its first Kafka batches: above those of deleted logs with its name, or that of the log in the
    /// backup from which it was restored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_epoch: i32,
    /// The restores, recoveries and accepted losses that may have cut it, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<RestorePoint>,
    /// The nodes that a Kafka client has chosen, the preferred leader first. Some may have been replaced
    /// since.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub assigned: Vec<NodeId>,
    /// It has three replicas for a replication factor of 2, so that it survives the loss of one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_spare: bool,
    /// Set until it and its kept log have moved.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reassignment: Option<Reassignment>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub tiering: Tiering,
    /// Identifies the backup from which it is being restored. Its clients wait meanwhile.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restoring: Option<u64>,
    /// An operator has moved it, so balancing leaves its replicas alone.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_pinned: bool,
}

/// A move that a Kafka client has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    /// The voters to which a cancellation returns.
    pub from: Vec<NodeId>,
    /// The next [`Log::assigned`].
    pub to: Vec<NodeId>,
}

/// The replication factor that gets a spare replica.
pub const SPARED_FACTOR: usize = 2;

/// The replication factor of a log with this many voters. A recovery can leave one without its spare.
#[must_use]
pub fn replication_factor(voter_count: usize, has_spare: bool) -> usize {
    voter_count - usize::from(has_spare && voter_count == SPARED_FACTOR + 1)
}

/// Where a restore, a recovery or an accepted loss has cut a log. Earlier readers may know other records from there on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The epoch of Kafka batches from then on. It is 0 before the first restore.
    pub epoch: i32,
    /// The log's end in the backup, or on the forced replica.
    pub offset: u64,
    /// The first Raft term after a recovery or an accepted loss. It is 0 after a restore.
    #[serde(default, skip_serializing_if = "is_default")]
    pub term: u64,
}

impl RestorePoint {
    #[must_use]
    pub fn new(epoch: i32, offset: u64) -> Self {
        let term = 0;
        Self { epoch, offset, term }
    }
}

/// Whether and when a log is compacted. `None` stands for the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compaction {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on: Option<bool>,
    /// How long a tombstone stays after the records that it deletes are gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tombstone_ms: Option<u64>,
    /// Younger records are not removed, and remove no others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_min_ms: Option<u64>,
    /// An older record that has not been cleaned starts a run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_max_ms: Option<u64>,
    /// The share of the log's bytes that must be new for a run, in millionths.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dirty_ppm: Option<u64>,
}

impl Compaction {
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.on == Some(true)
    }

    #[must_use]
    pub fn tombstone_millis(&self) -> u64 {
        self.tombstone_ms.unwrap_or(86_400_000)
    }

    #[must_use]
    pub fn dirty_ratio(&self) -> f64 {
        self.dirty_ppm.map_or(0.5, |it| it as f64 / 1e6)
    }

    /// Takes the fields that `change` sets. There, `u64::MAX` restores a default.
    pub(crate) fn changed(self, change: Self) -> Self {
        let field = |new: Option<u64>, old| new.or(old).filter(|it| *it != u64::MAX);
        Self {
            on: change.on.or(self.on).filter(|it| *it),
            tombstone_ms: field(change.tombstone_ms, self.tombstone_ms),
            lag_min_ms: field(change.lag_min_ms, self.lag_min_ms),
            lag_max_ms: field(change.lag_max_ms, self.lag_max_ms),
            dirty_ppm: field(change.dirty_ppm, self.dirty_ppm),
        }
    }
}

/// How far a log may exceed its retention limits. `None` leaves that to the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Granularity {
    /// Beyond the size limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Beyond the age limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub millis: Option<u64>,
}

impl Granularity {
    /// Takes the fields that `change` sets. There, `u64::MAX` clears a field.
    pub(crate) fn changed(self, change: Self) -> Self {
        let field = |new: Option<u64>, old| new.or(old).filter(|it| *it != u64::MAX);
        Self { bytes: field(change.bytes, self.bytes), millis: field(change.millis, self.millis) }
    }
}

/// How much of a log is kept. Records are trimmed as soon as either bound allows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The oldest segment is deleted while the others hold at least this many bytes.
    pub bytes: Option<u64>,
    /// Records are trimmed once they are at least this old.
    pub seconds: Option<u64>,
}

/// A voter of the cluster, as given to `init`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Derived from the cluster name and the node name.
    pub id: NodeId,
    /// As given to `init`.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// A log and its Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogName {
    /// The group.
    pub group: GroupId,
    /// The name clients use.
    pub name: String,
}

/// A committed configuration block with exactly the voters of an epoch, and no learners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled {
    /// The epoch in the block.
    pub epoch: u64,
    /// The block's index.
    pub index: Index,
    /// The block's term.
    pub term: Term,
    /// Where a forced log continues; otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub offset: u64,
}

/// What a shard tells the catalog. The node keeps a report until the catalog has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The shard has durably created and deleted its replicas as of this revision. It is reported
    /// after every start and every new topology.
    Applied(u64),
    /// This node leads the log, and has reached an `epoch` that is not `settled` yet.
    Settled(GroupId, Settled),
}

/// The state of one replica, for plans and safety checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSummary {
    /// The log.
    pub group: GroupId,
    /// Approximate bytes in its segments and in the journal.
    pub size: u64,
    /// Its commit index.
    pub commit: Index,
    /// It leads.
    pub is_leader: bool,
    /// It is neither unsure nor diverged, so it can count toward a quorum.
    pub is_healthy: bool,
    /// Its shard has waited for a journal write for over a second.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stalls: bool,
    /// Given while it knows no leader.
    #[serde(default, skip_serializing_if = "is_default")]
    pub end: Option<ReplicaEnd>,
    /// A transaction is open in it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_open_transaction: bool,
    /// Its Raft term.
    #[serde(default, skip_serializing_if = "is_default")]
    pub term: u64,
    /// It lacks blocks that no peer has supplied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_lost_blocks: bool,
    /// It has damage that is not repaired yet, or its files are not checked yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_damaged: bool,
}

/// Where a replica's log ends, committed or not. The greatest wins the election after an accepted loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaEnd {
    pub term: Term,
    pub index: Index,
    pub offset: u64,
}

/// The Kafka topic of which a log with this name is a partition, once the partitions before it exist.
#[must_use]
pub fn topic_of(log: &str) -> Option<&str> {
    partition_of(log).map(|(topic, _)| topic)
}

/// The same, with the partition's number.
pub(crate) fn partition_of(log: &str) -> Option<(&str, u32)> {
    let (topic, index) = log.rsplit_once('-')?;
    let is_canonical = index == "0" || !index.starts_with(['0', '+']);
    let index = index.parse::<i32>().ok().filter(|_| is_canonical)?;
    Some((topic, index.cast_unsigned()))
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Log {
    /// A new log on these nodes.
    #[must_use]
    pub fn new(name: &str, shard: ShardId, mut voters: Vec<NodeId>) -> Self {
        voters.sort_unstable();
        Self {
            name: name.to_owned(),
            shard,
            founders: voters.clone(),
            holders: voters.clone(),
            voters,
            ..Self::default()
        }
    }

    /// Its replicas as Kafka's clients see them, before a reassignment in progress. They are as many as
    /// the replication factor, also during other moves. Without an assignment, the leader is first.
    #[must_use]
    pub fn declared_replicas(&self, leader: Option<NodeId>) -> Vec<NodeId> {
        let (mut nodes, voters) = match &self.reassignment {
            Some(it) => (it.from.clone(), &it.from),
            None => (self.holders.clone(), &self.voters),
        };
        nodes.sort_by_key(|node| {
            let position = self.assigned.iter().position(|it| it == node);
            let position = position.unwrap_or(usize::MAX);
            (position, Some(*node) != leader, !voters.contains(node))
        });
        nodes.truncate(replication_factor(voters.len(), self.has_spare));
        nodes
    }

    /// The same, after the replicas that a reassignment moves it to.
    #[must_use]
    pub fn listed_replicas(&self, leader: Option<NodeId>) -> Vec<NodeId> {
        let Some(Reassignment { to, .. }) = &self.reassignment else {
            return self.declared_replicas(leader);
        };
        let leaving = self.declared_replicas(None).into_iter();
        let leaving = leaving.filter(|it| !to.contains(it));
        to.iter().copied().chain(leaving).collect()
    }

    /// The epoch in its Kafka batches.
    #[must_use]
    pub fn record_epoch(&self) -> i32 {
        self.restores.last().map_or(self.first_epoch, |it| it.epoch)
    }

    /// Its name in messages.
    #[must_use]
    pub fn shown_name(&self) -> String {
        self.name.replace(KEPT_SUFFIX, KEPT_LABEL)
    }

    /// Whether it is another log's kept log.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        main_name(&self.name).is_some()
    }

    /// Whether its leader moves for the sake of balance. A kept log takes no appends from clients, and
    /// Kafka's coordinator would move with its log.
    pub(crate) fn is_balanced(&self) -> bool {
        !self.is_kept() && self.name != KAFKA_GROUPS_LOG
    }
}

impl Placement {
    /// The current placement of a topology.
    #[must_use]
    pub fn of(topology: &Topology) -> Self {
        let logs = topology.logs.iter().map(|(group, log)| (*group, log.shard));
        Self::new(topology.shard_count.into(), logs).expect("the catalog assigns valid shards")
    }
}

impl Topology {
    /// A cluster as initialised: every voter holds every log.
    #[must_use]
    pub fn founding(voters: &[Voter], logs: &[LogName], placement: &Placement) -> Self {
        let ids: Vec<NodeId> = voters.iter().map(|voter| voter.id).collect();
        let node = |voter: &Voter| Node {
            name: voter.name.clone(),
            address: voter.address.clone(),
            avoids_leading: false,
        };
        let log = |log: &LogName| Log::new(&log.name, placement.shard_of(log.group), ids.clone());
        Self {
            revision: 0,
            level: Level::V0,
            shard_count: placement.shard_count(),
            nodes: voters.iter().map(|it| (it.id, Arc::new(node(it)))).collect(),
            logs: logs.iter().map(|it| (it.group, Arc::new(log(it)))).collect(),
            next_group: GroupId(logs.iter().map(|log| log.group.0).max().unwrap_or(0) + 1),
            move_rate_limit: None,
            archive: None,
            identity: 0,
            restriction_revision: 0,
            topic_defaults: TopicDefaults::default(),
        }
    }

    /// The founding logs at the latest level, for tests and benchmarks that run no catalog.
    #[cfg(feature = "sim")]
    #[must_use]
    pub fn in_service(voters: &[Voter], logs: &[LogName], placement: &Placement) -> Self {
        Self { level: Level::LATEST, identity: 1, ..Self::founding(voters, logs, placement) }
    }

    /// Whether the catalog has its first entry. Until then, a node knows only the logs of its own identity file.
    #[must_use]
    pub fn is_founded(&self) -> bool {
        self.level > Level::V0
    }

    /// Whether the cluster has reached [`Level::OLDEST`]. Until then, only the catalog takes writes.
    #[must_use]
    pub fn takes_writes(&self) -> bool {
        self.level >= Level::OLDEST
    }

    /// Whether the cluster is restored, and its first catalog entry has yet to decide the new epoch.
    #[must_use]
    pub fn awaits_epoch(&self) -> bool {
        self.revision == 1 && self.logs.get(&CATALOG).is_some_and(|it| !it.restores.is_empty())
    }

    /// Whether the members lack a majority without this many. If another cluster answers in their
    /// place, the node that asks is the leftover.
    #[must_use]
    pub fn leaves_no_majority(&self, count: usize) -> bool {
        2 * count >= self.nodes.len()
    }

    /// Whether a node that reaches only these nodes cannot speak for the cluster: they are neither a majority
    /// of the catalog's voters nor one of the nodes that hold replicas. A node without replicas, such as a
    /// joining one, leads to no leader.
    pub fn is_minority(&self, is_reached: impl Fn(NodeId) -> bool) -> bool {
        let is_lost = |node: &&NodeId| !is_reached(**node);
        let catalog = self.logs.get(&CATALOG).map_or(&[][..], |it| &it.voters);
        if 2 * catalog.iter().filter(is_lost).count() < catalog.len() {
            return false;
        }
        let mut holders = BTreeSet::<NodeId>::new();
        self.logs.values().for_each(|it| holders.extend(&it.holders));
        2 * holders.iter().filter(is_lost).count() >= holders.len()
    }

    /// The logs of which this shard of this node keeps a replica.
    pub fn logs_of(&self, node: NodeId, shard: ShardId) -> impl Iterator<Item = (GroupId, &Log)> {
        let logs = self.logs.iter().map(|(group, log)| (*group, &**log));
        logs.filter(move |(_, log)| log.shard == shard && log.holders.contains(&node))
    }

    /// Whether the catalog has deleted the log.
    #[must_use]
    pub fn is_deleted(&self, group: GroupId) -> bool {
        group != CATALOG && group < self.next_group && !self.logs.contains_key(&group)
    }

    /// A node's name, for messages.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("?", |node| &node.name)
    }
}
