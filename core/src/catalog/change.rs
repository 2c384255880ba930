//! What an operator can ask for, and the plan or refusal that comes back.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::SettingChanges;
use super::access::{AccessChange, Grant, Verifier};
use super::archive::StorageChange;
use crate::id::NodeId;
use crate::limits::{LOG_NAME_SIZE_MAX, NAME_SIZE_MAX};
use crate::topology::{Compaction, DefaultChanges, Granularity, Log, Retention, is_default};

/// A change to a cluster. A node is given by its name, or by its id where two share a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Change {
    /// Creates all of these logs, or none.
    CreateLogs(Vec<String>, LogOptions),
    /// Changes the options that are set. A topic's partition takes no retention or compaction of its own.
    AlterLogs(Vec<String>, LogOptions),
    /// Deletes logs and their records.
    DeleteLogs(Vec<String>),
    /// Starts a leader epoch in those of the logs that can continue only with an accepted loss.
    #[doc(hidden)]
    StartEpochs(Vec<String>),
    /// Makes joining nodes members, and moves a fair share of the replicas to them.
    AddMembers(Vec<String>),
    /// Moves the replicas of nodes to the others, and then removes the nodes.
    RemoveMembers(Vec<String>),
    /// Moves the replicas of one node to another, and then removes the first.
    ReplaceMember {
        /// The node that leaves. It may be down.
        old: String,
        /// The node that takes over.
        new: String,
    },
    /// Adds missing replicas, and spreads all over the racks and members, by topic, size and count.
    BalanceReplicas,
    /// Changes the address at which nodes and clients reach a node.
    SetAddress {
        /// The node.
        node: String,
        /// `HOST:PORT`.
        address: String,
    },
    /// Makes a node hand over the logs that it leads. New logs avoid it. Its replicas stay.
    Drain(String),
    /// Undoes [`Drain`](Self::Drain).
    Undrain(String),
    /// Raises the number of shards per node. Existing logs stay on their shards.
    SetShards(u16),
    /// Rebuilds the replicas of a node that has been dead for this long; `None` turns that off.
    ReplaceDeadAfter(Option<Duration>),
    /// Limits the bytes per second that each node copies to new replicas; `None` lifts the limit.
    /// Running moves follow it. A growing log is copied faster, so that its move ends.
    LimitMoveRate(Option<u64>),
    /// Stops a running operation. Logs that have moved stay where they are.
    Cancel(u64),
    /// Raises the cluster to this release's feature level, once every node runs it. Earlier releases
    /// cannot open the data directories afterwards.
    Upgrade,
    /// Adds grants to a user, who is created if necessary.
    Grant {
        /// The common name of the user's certificate, or a SASL user name.
        user: String,
        /// What the user may do.
        grants: Vec<Grant>,
    },
    /// Removes these grants. A prefix of topics also removes the same prefix of logs, as which it is stored
    /// below feature level 4. A prefix of logs that the user lacks removes that of topics.
    Revoke {
        /// The user.
        user: String,
        /// The grants, as they were given.
        grants: Vec<Grant>,
    },
    /// Removes a user's grants, ACLs and password.
    DeleteUser(String),
    #[doc(hidden)]
    SetPassword { user: String, verifiers: Vec<Verifier> },
    #[doc(hidden)]
    Register { node: NodeId, name: String, address: String, rack: String },
    #[doc(hidden)]
    ReplaceDead(Vec<NodeId>),
    #[doc(hidden)]
    CreateTopic(Vec<String>, LogOptions, SettingChanges),
    #[doc(hidden)]
    AlterTopic(Vec<String>, LogOptions, SettingChanges),
    /// Like `CreateTopic`, with the nodes of each log.
    #[doc(hidden)]
    CreateAssigned(Vec<String>, LogOptions, SettingChanges, Vec<Vec<NodeId>>),
    /// Moves logs to these nodes. An empty list cancels a log's reassignment.
    #[doc(hidden)]
    Reassign(BTreeMap<String, Vec<NodeId>>),
    /// The location for tiered storage, and a random id for a new folder there.
    #[doc(hidden)]
    SetArchive(String, u64),
    /// Makes this copy of the cluster the one that may change the archive.
    #[doc(hidden)]
    TakeOverArchive,
    /// Gives up the archived records, and continues at this location, in a new folder with this random id.
    #[doc(hidden)]
    AbandonArchive(String, u64),
    /// Makes all of these changes, or none.
    #[doc(hidden)]
    Access(Vec<AccessChange>),
    /// Kafka's throttle, which takes the place of the limit of `LimitMoveRate` until it is lifted.
    #[doc(hidden)]
    ThrottleMoves(Option<u64>),
    /// Lets the cluster rebuild nodes that are down for this long, add missing replicas, repair racks and
    /// relieve nearly full disks; `None` turns that off. It needs feature level 4.
    HealAfter(Option<Duration>),
    /// Copies the replicas of nodes that are down to the other members. The nodes stay members.
    RebuildMembers(Vec<String>),
    /// One step of healing, which leaves these nodes alone.
    #[doc(hidden)]
    Heal(Vec<NodeId>),
    /// The seconds for which deletions in the archive wait after a start of all nodes.
    #[doc(hidden)]
    ArchiveGrace(u64),
    /// Moves a log's replica from the first node to the second. It needs feature level 5.
    #[doc(hidden)]
    MoveReplica(String, NodeId, NodeId),
    /// Changes all of these settings of the cluster, or none. It needs feature level 5.
    #[doc(hidden)]
    Several(Vec<Change>),
    /// Sends the running operation's copies to other nodes than these. It needs feature level 5.
    #[doc(hidden)]
    Retarget(Vec<NodeId>),
    /// Changes some of the defaults for new topics. It needs feature level 6.
    #[doc(hidden)]
    SetTopicDefaults(DefaultChanges),
}

#[doc(hidden)]
impl Change {
    /// The changes in `Several`, or else this one.
    #[must_use]
    pub fn parts(&self) -> &[Self] {
        match self {
            Self::Several(parts) => parts,
            _ => std::slice::from_ref(self),
        }
    }

    /// Whether it changes users, rights or quotas.
    #[must_use]
    pub fn is_about_access(&self) -> bool {
        matches!(
            self,
            Self::Grant { .. }
                | Self::Revoke { .. }
                | Self::SetPassword { .. }
                | Self::Access(_)
                | Self::DeleteUser(_)
        )
    }

    #[must_use]
    pub fn revokes_certificate(&self) -> bool {
        matches!(self, Self::Access(all) if all.iter().any(|it| matches!(it, AccessChange::RevokeCertificate(_))))
    }

    /// Makes `CreateLogs` or `AlterLogs` also change the topic settings of the first log that it names.
    #[must_use]
    pub fn with_settings(self, settings: SettingChanges) -> Self {
        match self {
            Self::CreateLogs(_, options) | Self::AlterLogs(_, options)
                if settings.is_empty() && is_default(&options.compaction) =>
            {
                self
            }
            Self::CreateLogs(names, options) => Self::CreateTopic(names, options, settings),
            Self::AlterLogs(names, options) => Self::AlterTopic(names, options, settings),
            _ => self,
        }
    }

    /// Makes a creation put each log on these nodes, of which the first is its preferred leader.
    #[must_use]
    pub fn with_assignment(self, nodes: Vec<Vec<NodeId>>) -> Self {
        match self {
            Self::CreateLogs(names, options) => {
                Self::CreateAssigned(names, options, SettingChanges::new(), nodes)
            }
            Self::CreateTopic(names, options, settings) => {
                Self::CreateAssigned(names, options, settings, nodes)
            }
            _ => self,
        }
    }
}

/// The settings of a log. Those that are not set keep their default or current value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[must_use]
pub struct LogOptions {
    pub(super) replicas: Option<usize>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) has_spare: bool,
    /// `u64::MAX` lifts the limit.
    retain_seconds: Option<u64>,
    retain_bytes: Option<u64>,
    /// The argument of [`Granularity::changed`].
    #[serde(skip_serializing_if = "is_default")]
    pub(super) granularity: Granularity,
    /// The argument of [`Compaction::changed`].
    #[serde(skip_serializing_if = "is_default")]
    pub(super) compaction: Compaction,
    /// `u64::MAX` restores the default.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) record_size_max: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) storage: StorageChange,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_topic: bool,
}

impl LogOptions {
    /// The number of replicas, 1 to 7. The default is 3. In a smaller cluster, such a log starts on
    /// every member, and grows when members are added.
    pub fn replicas(self, count: usize) -> Self {
        Self { replicas: Some(count), ..self }
    }

    /// Deletes records after this age, rounded up to seconds. `None`, the default, keeps them.
    pub fn retain_for(self, age: Option<Duration>) -> Self {
        Self { retain_seconds: Some(age.map_or(u64::MAX, seconds)), ..self }
    }

    /// Deletes the oldest segments beyond this many bytes. `None`, the default, keeps them.
    pub fn retain_size(self, bytes: Option<u64>) -> Self {
        Self { retain_bytes: Some(bytes.unwrap_or(u64::MAX)), ..self }
    }

    /// Removes each record that has a later one with the same key. The others keep their offsets. A
    /// record with a key and no value is a tombstone, which deletes its key. Retention still applies.
    pub fn compact(mut self, is_on: bool) -> Self {
        self.compaction.on = Some(is_on);
        self
    }

    /// Keeps a tombstone this long after its key's records were removed. A reader that takes longer
    /// to reach the log's end may miss the deletion. `None` restores the default of one day.
    pub fn retain_tombstones_for(mut self, time: Option<Duration>) -> Self {
        self.compaction.tombstone_ms = millis_or_default(time);
        self
    }

    /// Compacts no record that is younger than this. `None` restores the default of zero.
    pub fn min_compaction_lag(mut self, age: Option<Duration>) -> Self {
        self.compaction.lag_min_ms = millis_or_default(age);
        self
    }

    /// Compacts records of this age, however few they are. `None`, the default, sets no limit.
    pub fn max_compaction_lag(mut self, age: Option<Duration>) -> Self {
        self.compaction.lag_max_ms = millis_or_default(age);
        self
    }

    /// Compacts once this share of the log's bytes, from 0 to 1, is new. `None` restores the default of 0.5.
    pub fn min_dirty_ratio(mut self, ratio: Option<f64>) -> Self {
        let millionths = |it: f64| (it.clamp(0.0, 1.0) * 1e6).round() as u64;
        self.compaction.dirty_ppm = Some(ratio.map_or(u64::MAX, millionths));
        self
    }

    /// Accepts records of up to this many bytes, from 1 MiB to 24 MiB. `None` restores the default of
    /// 1 MiB. Larger records that are already stored stay readable.
    pub fn max_record_size(mut self, bytes: Option<u64>) -> Self {
        self.record_size_max = Some(bytes.map_or(u64::MAX, |it| it.min(u64::MAX - 1)));
        self
    }

    /// Copies the records to the cluster's archive, so that the local limits can remove them from the disks.
    /// If it is turned off again, archived records stay readable.
    pub fn tier(mut self, is_on: bool) -> Self {
        self.storage.tiering.on = Some(is_on);
        self
    }

    /// Removes archived records of this age from the disks. `None`, the default, keeps them there.
    pub fn retain_locally_for(mut self, age: Option<Duration>) -> Self {
        self.storage.tiering.local_seconds = Some(age.map_or(u64::MAX, seconds));
        self
    }

    /// Removes archived records beyond this many bytes from the disks. `None`, the default, keeps them there.
    pub fn retain_local_size(mut self, bytes: Option<u64>) -> Self {
        self.storage.tiering.local_bytes = Some(bytes.unwrap_or(u64::MAX));
        self
    }

    /// Whether these options set or lift retention or compaction.
    pub(super) fn changes_limits(&self) -> bool {
        self.retain_seconds.or(self.retain_bytes).is_some() || !is_default(&self.compaction)
    }

    /// Takes each setting that is not set from `model`, if one of `logs` differs in it.
    pub(super) fn following(mut self, model: &Log, logs: &[&Log]) -> Self {
        let number = |own: &mut Option<u64>, of: fn(&Log) -> Option<u64>| {
            let differs = logs.iter().any(|it| of(it) != of(model));
            *own = own.or(differs.then(|| of(model).unwrap_or(u64::MAX)));
        };
        let switch = |own: &mut Option<bool>, of: fn(&Log) -> bool| {
            *own = own.or(logs.iter().any(|it| of(it) != of(model)).then(|| of(model)));
        };
        let (compaction, tiering) = (&mut self.compaction, &mut self.storage.tiering);
        number(&mut self.retain_seconds, |it| it.retention?.seconds);
        number(&mut self.retain_bytes, |it| it.retention?.bytes);
        number(&mut self.granularity.bytes, |it| it.granularity.bytes);
        number(&mut self.granularity.millis, |it| it.granularity.millis);
        number(&mut self.record_size_max, |it| it.record_size_max);
        switch(&mut compaction.on, |it| it.compaction.is_on());
        number(&mut compaction.tombstone_ms, |it| it.compaction.tombstone_ms);
        number(&mut compaction.lag_min_ms, |it| it.compaction.lag_min_ms);
        number(&mut compaction.lag_max_ms, |it| it.compaction.lag_max_ms);
        number(&mut compaction.dirty_ppm, |it| it.compaction.dirty_ppm);
        switch(&mut tiering.on, |it| it.tiering.is_on());
        number(&mut tiering.local_bytes, |it| it.tiering.local_bytes);
        number(&mut tiering.local_seconds, |it| it.tiering.local_seconds);
        // A limit that was lifted differs from one that was never set.
        if model.retention.is_some() && logs.iter().any(|it| it.retention.is_none()) {
            self.retain_seconds = self.retain_seconds.or(Self::like(model).retain_seconds);
        }
        self
    }

    /// `current` with the limits that are set; `None` if none is.
    pub(super) fn retention(&self, current: Retention) -> Option<Retention> {
        self.retain_seconds.or(self.retain_bytes)?;
        let limit = |new: Option<u64>, old: Option<u64>| new.or(old).filter(|it| *it != u64::MAX);
        Some(Retention {
            bytes: limit(self.retain_bytes, current.bytes),
            seconds: limit(self.retain_seconds, current.seconds),
        })
    }
}

#[doc(hidden)]
impl LogOptions {
    /// Counts one of three `replicas` as a spare. It has no effect below feature level 3.
    pub fn spare(self, has_spare: bool) -> Self {
        Self { has_spare, ..self }
    }

    /// Sets [`Log::restoring`] of a new log, or clears it.
    pub fn restoring(mut self, source: Option<u64>) -> Self {
        self.storage.restoring = Some(source.unwrap_or(0));
        self
    }

    /// Lets the readers of this epoch continue at `end` in a log that is being restored.
    pub fn continuing(mut self, epoch: i32, end: u64) -> Self {
        (self.storage.restored_epoch, self.storage.restored_end) = (Some(epoch), Some(end));
        self
    }

    /// Gives a new log the settings of this one, except for its replicas.
    pub fn like(log: &Log) -> Self {
        Self {
            retain_seconds: log.retention.map(|it| it.seconds.unwrap_or(u64::MAX)),
            retain_bytes: log.retention.and_then(|it| it.bytes),
            granularity: log.granularity,
            compaction: log.compaction,
            record_size_max: log.record_size_max,
            storage: StorageChange { tiering: log.tiering, ..StorageChange::default() },
            ..Self::default()
        }
    }

    /// Says that the change creates, grows or alters a topic, and not single logs.
    pub fn for_topic(mut self) -> Self {
        self.is_topic = true;
        self
    }

    /// Whether these options can make a log delete records that it would have kept.
    #[must_use]
    pub fn can_delete(&self) -> bool {
        let limits = self.retention(Retention::default()).unwrap_or_default();
        let can_compact = self.compaction.on != Some(false) && !is_default(&self.compaction);
        limits != Retention::default() || can_compact
    }

    /// Whether `logs` have the settings of `model` once these options apply to all of them.
    #[must_use]
    pub fn aligns(self, model: &Log, logs: &[&Log]) -> bool {
        self.following(model, logs) == self
    }

    /// Kafka's `segment.bytes`: how far the log may exceed its size limit. `None` restores the default.
    pub fn segment_size(mut self, bytes: Option<u64>) -> Self {
        self.granularity.bytes = Some(bytes.unwrap_or(u64::MAX));
        self
    }

    /// Kafka's `segment.ms`: how far the log may exceed its age limit. `None` restores the default.
    pub fn segment_time(mut self, time: Option<Duration>) -> Self {
        let millis = time.and_then(|time| u64::try_from(time.as_millis()).ok());
        self.granularity.millis = Some(millis.unwrap_or(u64::MAX));
        self
    }
}

fn seconds(age: Duration) -> u64 {
    age.as_secs().saturating_add(u64::from(age.subsec_nanos() > 0))
}

fn millis_or_default(time: Option<Duration>) -> Option<u64> {
    Some(time.map_or(u64::MAX, |it| it.as_millis().min(i64::MAX as u128) as u64))
}

/// What a change will do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The change in a few words.
    pub summary: String,
    /// The steps, in order.
    pub steps: Vec<String>,
    /// Consequences that may be unexpected.
    pub warnings: Vec<String>,
    /// The logs whose replicas change, counting the catalog.
    pub logs_moved: usize,
    /// The bytes to copy, at the logs' present sizes.
    pub bytes: u64,
    /// The logs to delete, each with its bytes on one replica if known. Only `Client::plan` sets it.
    #[serde(skip)]
    pub log_sizes: Vec<(String, Option<u64>)>,
    /// For the weakest of the logs concerned, or of all logs if the change moves nothing.
    pub failures_tolerated: Tolerance,
    /// The same for whole racks, if the cluster has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack_failures_tolerated: Option<Tolerance>,
    /// Why the change does only a part of what was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<Refusal>,
    /// The plan of each of several settings.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<Plan>,
    /// The state of the cluster that the plan was made for.
    pub version: u64,
}

/// How many more nodes or racks may fail without a log losing its quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tolerance {
    /// Now.
    pub before: usize,
    /// While both the old and the new voters must agree.
    pub during: usize,
    /// Once the change is complete.
    pub after: usize,
}

/// Why a change was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Refusal {
    /// The check that failed.
    pub check: Check,
    /// What was found.
    pub reason: String,
    /// What to do instead.
    pub fix: String,
}

/// The checks that a change must pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Check {
    /// There is no such log, node or operation.
    NotFound,
    /// The name or address is in use.
    Duplicate,
    /// A log would have fewer nodes than replicas.
    TooFewNodes,
    /// A log has, or would have, no live majority.
    NoMajority,
    /// A node that is needed does not answer.
    Unreachable,
    /// Another operation is running.
    Conflict,
    /// The cluster changed after the plan was made.
    Outdated,
    /// A stated limit would be exceeded.
    Limit,
    /// The cluster lacks the feature level, or a node or the client runs an older release.
    NotUpgraded,
    /// The user lacks a grant.
    Denied,
    /// The request is malformed or makes no sense.
    #[serde(other)]
    Invalid,
}

#[doc(hidden)]
impl Refusal {
    pub fn new(check: Check, reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { check, reason: reason.into(), fix: fix.into() }
    }

    #[must_use]
    pub fn outdated() -> Self {
        Self::new(
            Check::Outdated,
            "the cluster changed after the plan was made",
            "run the command again",
        )
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.reason, self.fix)
    }
}

impl std::error::Error for Refusal {}

/// Whether a node, rack or founding log may have this name.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    is_plain_name(name, NAME_SIZE_MAX)
}

pub(super) fn is_plain_name(name: &str, size_max: usize) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=size_max).contains(&name.len())
        && name.bytes().all(is_plain)
        && !name.starts_with(['.', '-'])
}

pub(super) fn check_name(what: &str, name: &str, size_max: usize) -> Result<(), Refusal> {
    if is_plain_name(name, size_max) {
        return Ok(());
    }
    let shown = format!("{name:.0$}", 2 * LOG_NAME_SIZE_MAX);
    Err(Refusal::new(
        Check::Invalid,
        format!("{shown:?} is not a valid {what} name"),
        format!(
            "use 1 to {size_max} letters, digits, '.', '_' or '-', not starting with '.' or '-'"
        ),
    ))
}

/// A count with its noun: "1 log", "2 logs".
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first few names, and how many more there are.
pub(super) fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names.by_ref().take(5).map(|name| name.as_ref().to_owned()).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
