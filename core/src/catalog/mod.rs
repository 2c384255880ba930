//! The catalog: the cluster's nodes, logs, operations and leases, as a replicated state machine.
//!
//! Its entries are records of the log [`CATALOG`]. Every node applies them in order, and gives the
//! resulting [`Topology`] to its shards.
//!
//! A [`Change`] is planned by one node ([`Catalog::plan`]) and becomes an [`Edit`] that names every
//! replica. Applying it involves no placement policy, so releases with different policies agree.

pub mod access;
mod archive;
pub mod call;
pub mod caller;
mod change;
mod count;
mod disk;
mod edit;
mod entry;
mod epochs;
mod expiry;
mod follower;
mod heal;
mod health;
mod kept;
mod lineage;
mod moves;
mod names;
mod outsiders;
mod place;
mod plan;
mod racks;
mod reassign;
mod recover;
mod replay;
pub mod request;
mod restore;
mod settings;
#[cfg(test)]
mod tests;
mod topics;
mod view;
mod wait;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::access::Policy;
pub use self::change::{Change, Check, LogOptions, Plan, Refusal, Tolerance, is_valid_name};
pub use self::disk::Disk;
pub use self::entry::{Action, Edit, Entry, Outcome};
pub use self::expiry::{Expiries, Expiry};
pub use self::follower::{Applied, FollowError, Follower};
pub use self::heal::Healer;
pub use self::health::Health;
use self::lineage::Fork;
pub use self::lineage::{Cause, Lineage, Outsider, Verdict};
use self::moves::{Move, Running};
pub use self::outsiders::{Objection, Outsiders};
pub use self::racks::Racks;
pub use self::recover::{LiftedLimits, Recovery};
use self::request::Decisions;
pub use self::restore::Spread;
pub use self::settings::{SettingChanges, in_sync_warning};
use self::topics::Topic;
pub use self::view::{LogView, MemberState, MemberView, Operation, OperationState, Overview};
pub use self::wait::Wait;
pub use crate::fitness::{Duty, Obstacle};
use crate::id::{GroupId, NodeId, ShardId, UnixSeconds};
use crate::lease::Leases;
pub use crate::limits::NODE_COUNT_MAX;
pub use crate::topology::era_of;
use crate::topology::{CATALOG, CATALOG_NAME, ERA_SHIFT, Level, Log, Node, Topology, is_default};

/// Operations kept for `member history`.
const HISTORY_COUNT_MAX: usize = 1024;
/// Results kept of entries without a guard, so that a retry is answered and not repeated.
const RESULT_COUNT_MAX: usize = 256;

/// The state of the catalog. Its JSON form is the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The offset of the next record.
    offset: u64,
    /// The checksum of the record before it, if this state has applied that record.
    last_checksum: Option<u32>,
    /// A checksum of the founding logs. Nodes that were initialised differently disagree on it.
    founding: u32,
    /// The random id of the first entry, or 0 before it. The cluster id alone does not distinguish a
    /// cluster from an earlier one with the same names.
    instance: u64,
    /// Counts the edits. An edit that was planned for another version is refused.
    version: u64,
    topology: Topology,
    members: BTreeMap<NodeId, Member>,
    moves: BTreeMap<GroupId, Move>,
    running: Option<Running>,
    history: VecDeque<Operation>,
    replace_dead_after_ms: Option<u64>,
    /// From level 4 on.
    #[serde(default, skip_serializing_if = "is_default")]
    heal_after_ms: Option<u64>,
    /// The operator's limit for moves, while Kafka's throttle takes its place in the topology. From level 4 on.
    #[serde(default, skip_serializing_if = "is_default")]
    suspended_move_rate: Option<MoveRate>,
    /// The revision from which the latest recovery started.
    recovered_from: u64,
    /// When the latest recovery first started (the maximum until then), and on which node. Release 0.1.4 drops it.
    #[serde(default, skip_serializing_if = "is_default")]
    recovered_by: Option<(u64, NodeId)>,
    /// The recoveries before the latest. Release 0.1.5 drops this and the next.
    #[serde(default, skip_serializing_if = "is_default")]
    earlier_forks: Vec<Fork>,
    #[serde(default, skip_serializing_if = "is_default")]
    former_nodes: BTreeMap<NodeId, Arc<Node>>,
    /// `offset` is unknown, because a recovery made this state offline.
    is_detached: bool,
    leases: Leases,
    results: VecDeque<(u64, Outcome)>,
    #[serde(flatten)]
    policy: Arc<Policy>,
    #[serde(default, skip_serializing_if = "is_default")]
    decisions: Decisions,
    /// The lowest first epoch of a new log, by the hash of a deleted log's name. From level 4 on.
    #[serde(default, skip_serializing_if = "is_default")]
    deleted_epochs: BTreeMap<u16, i32>,
    /// The topics, by name. From level 6 on.
    #[serde(default, skip_serializing_if = "is_default")]
    topics: BTreeMap<String, Topic>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MoveRate {
    limit: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Member {
    rack: String,
    /// The revision at which it registered; 0 for a founder.
    since: u64,
    /// It waits for `member add` or `member replace`.
    is_joining: bool,
    is_drained: bool,
    /// The operator has set its address, which then overrides identity files.
    has_set_address: bool,
    /// The latest revision that it has reported as durably applied.
    applied: u64,
    /// The revision that has recorded a recovery on a copy of its directory, or 0. From level 6 on.
    #[serde(default, skip_serializing_if = "is_default")]
    copy_found: u64,
}

impl Catalog {
    /// The state of a cluster as initialised. It has no log of its own until [`enable`](Self::enable).
    #[must_use]
    pub fn founding(topology: Topology) -> Self {
        let logs = topology.logs.values().map(|log| format!("{}@{},", log.name, log.shard));
        let described = format!("{}:{}", topology.shard_count, logs.collect::<String>());
        Self {
            offset: 0,
            last_checksum: None,
            founding: crate::frame::sum::crc32c(described.as_bytes()),
            instance: 0,
            version: 0,
            members: topology.nodes.keys().map(|id| (*id, Member::default())).collect(),
            topology,
            moves: BTreeMap::new(),
            running: None,
            history: VecDeque::new(),
            replace_dead_after_ms: None,
            heal_after_ms: None,
            suspended_move_rate: None,
            recovered_from: 0,
            recovered_by: None,
            earlier_forks: Vec::new(),
            former_nodes: BTreeMap::new(),
            is_detached: false,
            leases: Leases::default(),
            results: VecDeque::new(),
            policy: Arc::default(),
            decisions: Decisions::default(),
            deleted_epochs: BTreeMap::new(),
            topics: BTreeMap::new(),
        }
    }

    /// Adds the catalog's own log, on the founders whose names sort first.
    pub fn enable(&mut self) {
        let mut voters: Vec<NodeId> = self.members.keys().copied().collect();
        voters.sort_by_key(|id| self.topology.name_of(*id));
        // Every release must choose the same, so two founders both vote.
        voters.truncate(count::catalog_size(voters.len()).max(2));
        let log = || Arc::new(Log::new(CATALOG_NAME, ShardId(0), voters));
        self.topology.logs.entry(CATALOG).or_insert_with(log);
    }

    /// Whether the catalog has a log.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.topology.logs.contains_key(&CATALOG)
    }

    /// The nodes and logs.
    #[must_use]
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The leases and elections.
    #[must_use]
    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// The users and their grants.
    #[must_use]
    pub fn policy(&self) -> &Arc<Policy> {
        &self.policy
    }

    /// The offset of the next record.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// See [`era_of`].
    #[must_use]
    pub fn era(&self) -> u64 {
        era_of(self.topology.revision)
    }

    /// A topology below this revision may lack a change of a log's retention or compaction.
    #[must_use]
    pub fn settings_revision(&self) -> u64 {
        self.topology.restriction_revision.max(self.era() << ERA_SHIFT)
    }

    /// A node's rack; empty if it has none.
    #[must_use]
    pub fn rack_of(&self, node: NodeId) -> &str {
        self.members.get(&node).map_or("", |member| &member.rack)
    }

    /// The racks of the nodes that have one.
    #[must_use]
    pub fn racks(&self) -> BTreeMap<NodeId, String> {
        let members = self.members.iter().filter(|(_, it)| !it.rack.is_empty());
        members.map(|(id, it)| (*id, it.rack.clone())).collect()
    }

    /// Whether the operator has set the node's address.
    #[must_use]
    pub fn has_set_address(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| member.has_set_address)
    }

    /// The first entry of the log. `addressed` has the addresses as the proposing node uses them.
    #[must_use]
    pub fn found(&self, addressed: &Topology) -> Action {
        self.found_at(Level::LATEST, addressed)
    }

    /// Like [`found`](Self::found), for founders whose directories are marked only for `level`.
    #[must_use]
    pub fn found_at(&self, level: Level, addressed: &Topology) -> Action {
        let addresses = addressed.nodes.iter().map(|(id, node)| (*id, node.address.clone()));
        Action::Found {
            founding: self.founding,
            addresses: addresses.collect(),
            level: Some(level).filter(|it| *it > Level::V1),
        }
    }

    /// An entry for this catalog. `id` is random, and the same in every retry.
    #[must_use]
    pub fn entry(&self, id: u64, time: UnixSeconds, action: Action) -> Entry {
        Entry { id, era: self.era(), time, action, by: None }
    }

    /// Applies the next entry. A refused action changes nothing.
    pub fn apply(&mut self, entry: Entry) -> Result<Outcome, Refusal> {
        let Entry { id, era, time, action, by } = entry;
        let is_first = matches!(action, Action::Found { .. });
        if era != self.era() || self.topology.is_founded() == is_first {
            return Err(Refusal::outdated());
        }
        self.date_restore(time);
        self.choose_identity(id);
        let execute = |catalog: &mut Self, action| catalog.execute(id, time, by, action);
        if let Action::Request { seen, subjects, action } = action {
            return self.decide(id, seen, subjects, *action, execute);
        }
        if action.is_repeatable() {
            return execute(self, action);
        }
        if let Some((_, outcome)) = self.results.iter().find(|(known, _)| *known == id) {
            return Ok(outcome.clone());
        }
        let outcome = execute(self, action)?;
        if self.results.len() == RESULT_COUNT_MAX {
            self.results.pop_front();
        }
        self.results.push_back((id, outcome.clone()));
        Ok(outcome)
    }

    fn execute(
        &mut self,
        id: u64,
        time: UnixSeconds,
        by: Option<String>,
        action: Action,
    ) -> Result<Outcome, Refusal> {
        let mut outcome = Outcome::Done;
        let old_policy = (!action.only_grants()).then(|| Arc::clone(&self.policy));
        match action {
            Action::Found { addresses, level, .. } => {
                for (id, address) in addresses {
                    self.set_address(id, address);
                }
                self.instance = id.max(1);
                self.set_level(level.unwrap_or(Level::V1));
                self.topology.revision += 1;
                self.record(time, format!("start the catalog with {} nodes", self.members.len()));
            }
            Action::Announce { node, address, rack } => {
                let member = self.members.get_mut(&node).ok_or_else(Refusal::outdated)?;
                member.rack = rack;
                if !member.has_set_address {
                    self.set_address(node, address);
                }
                self.topology.revision += 1;
            }
            Action::Progress { node, applied, settled } => {
                self.on_progress(time, node, applied, settled)
            }
            Action::Edit { version, summary, edit } => {
                // Creations are validated instead, so that concurrent ones do not conflict.
                if version != self.version && !matches!(edit, Edit::CreateLogs(_)) {
                    return Err(Refusal::outdated());
                }
                let last = self.history.back().map(|it| it.id);
                outcome = self.edit(time, summary.clone(), edit)?;
                if let Some(by) = by {
                    if self.history.back().map(|it| it.id) == last {
                        self.record(time, summary).is_routine = true;
                    }
                    self.history.back_mut().expect("just recorded").by = Some(by);
                }
                self.version += 1;
                self.topology.revision += 1;
                self.advance_moves(time);
                self.refresh_leading();
            }
            Action::Lease(command) => {
                self.leases.follow_clock(time);
                let has_reserve = self.reserves_for_listeners();
                outcome = Outcome::Lease(self.leases.apply_with(has_reserve, command));
            }
            Action::ClaimArchive { seen } => self.claim_archive(seen, id)?,
            Action::UseArchive { node, home, is_cut_off } => {
                self.use_archive(node, home, is_cut_off)?
            }
            Action::MoveHome { node, from, to } => self.move_home(node, from, to),
            Action::Grace(change) => self.change_grace(change, id),
            Action::RecordCopy { node } => self.record_copy(node)?,
            Action::Refuse(refusal) => return Err(refusal),
            Action::Request { .. } => return Err(Refusal::outdated()),
        }
        self.choose_identity(id);
        if self.announces_revocations() && old_policy.is_some_and(|it| it != self.policy) {
            self.topology.restriction_revision = self.topology.revision;
        }
        Ok(outcome)
    }

    /// The identity is the random id of the entry that founds, upgrades or dates the cluster.
    fn choose_identity(&mut self, id: u64) {
        if self.has_identity() && self.topology.identity == 0 {
            self.topology.identity = id.max(1);
        }
    }

    fn alter(&mut self, group: GroupId, alter: impl FnOnce(&mut Log)) {
        if group != CATALOG
            && let Some(log) = self.topology.logs.get_mut(&group)
        {
            alter(Arc::make_mut(log));
        }
    }

    fn user_logs(&self) -> impl Iterator<Item = (GroupId, &Log)> {
        self.user_and_kept_logs().filter(|(_, log)| !log.is_kept())
    }

    fn user_and_kept_logs(&self) -> impl Iterator<Item = (GroupId, &Log)> {
        self.topology.logs.range(GroupId(1)..).map(|(group, log)| (*group, &**log))
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        self.running.as_ref().is_some_and(|running| running.leaving.contains(&node))
    }

    fn takes_replicas(&self, node: NodeId) -> bool {
        self.members.get(&node).is_some_and(|member| !member.is_joining) && !self.is_leaving(node)
    }

    fn set_address(&mut self, id: NodeId, address: String) {
        if let Some(node) = self.topology.nodes.get_mut(&id) {
            Arc::make_mut(node).address = address;
        }
    }

    /// Unregisters nodes, and revokes the certificates of those that leave no namesake behind. A recovery
    /// revokes none, because the nodes that it excludes stop only once they have read its catalog.
    fn remove_members(&mut self, nodes: &[NodeId]) {
        let known = nodes.iter().filter_map(|id| self.topology.nodes.get(id));
        let mut names: Vec<String> = known.map(|node| node.name.clone()).collect();
        self.unregister(nodes);
        names.retain(|name| self.topology.nodes.values().all(|it| it.name != *name));
        if self.revokes_removed_nodes() && !names.is_empty() {
            Arc::make_mut(&mut self.policy).removed_nodes.extend(names);
        }
    }

    /// Drops those of the nodes that hold no replica.
    fn unregister(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            if !self.topology.logs.values().any(|log| log.holders.contains(node)) {
                self.members.remove(node);
                self.topology.nodes.remove(node);
            }
        }
    }

    fn refresh_leading(&mut self) {
        for (id, member) in &self.members {
            let avoids = member.is_drained || self.is_leaving(*id);
            if let Some(node) =
                self.topology.nodes.get_mut(id).filter(|it| it.avoids_leading != avoids)
            {
                Arc::make_mut(node).avoids_leading = avoids;
            }
        }
    }

    /// Adds a completed operation to the history.
    fn record(&mut self, time: UnixSeconds, summary: String) -> &mut Operation {
        if self.history.len() == HISTORY_COUNT_MAX {
            let routine_count = self.history.iter().filter(|it| it.is_routine).count();
            let drops_routine = routine_count > HISTORY_COUNT_MAX / 2;
            let is_dropped = |it: &Operation| {
                it.state != OperationState::Running && (it.is_routine || !drops_routine)
            };
            let oldest = self.history.iter().position(is_dropped);
            self.history.remove(oldest.expect("one operation runs at a time"));
        }
        let id = self.history.back().map_or(1, |last| last.id + 1);
        self.history.push_back(Operation::completed(id, summary, time));
        self.history.back_mut().expect("just added")
    }
}
