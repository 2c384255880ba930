//! Restarts a cluster from its surviving nodes after a quorum is lost for good.

use std::sync::Arc;

use super::lineage::NOT_STARTED;
use super::request::Decisions;
use super::topics::Topic;
use super::{Catalog, Check, OperationState, Refusal};
use crate::id::{GroupId, NodeId, UnixSeconds};
use crate::topology::{CATALOG, Level, Retention, first_revision, main_name};

/// Group numbers that are skipped, because the lost nodes may have given them to logs.
pub(super) const GROUP_GAP: u32 = 1 << 20;

/// What a recovery does to the nodes and logs, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The revision that it starts from.
    pub revision: u64,
    /// Nodes that are shut out.
    pub removed: Vec<String>,
    /// Logs that keep a majority, and lose nothing.
    pub intact: Vec<String>,
    /// Logs that continue from one replica, with its node. Records that it lacks are lost.
    pub forced: Vec<(GroupId, String, String)>,
    /// Logs without a surviving voter. They are deleted.
    pub lost: Vec<String>,
}

/// The retention and compaction that a log had before a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiftedLimits {
    /// The log's name.
    pub log: String,
    /// The recorded topic of which the log is a partition.
    pub topic: Option<String>,
    /// Its limits of age and size.
    pub retention: Retention,
    /// Whether compaction was on. Its other settings stay.
    pub was_compacted: bool,
}

impl Catalog {
    /// Starts a new era in which only `me` and the nodes named in `keep` are members.
    pub fn recover(
        &mut self,
        time: UnixSeconds,
        me: NodeId,
        keep: &[String],
    ) -> Result<Recovery, Refusal> {
        if !self.topology.logs.values().any(|log| log.voters.contains(&me)) {
            return Err(Refusal::new(
                Check::Invalid,
                "this node is not a voter of any log",
                "recover from another node's directory",
            ));
        }
        let mut kept = vec![me];
        for name in keep {
            kept.push(self.find_node(name)?);
        }
        self.enable();
        self.store_wanted_counts();
        self.earlier_forks = self.forks();
        // A recovery that has not started has made no change that another node could lack.
        if !self.is_detached {
            self.recovered_from = self.topology.revision;
        }
        self.recovered_by = Some((NOT_STARTED, me));
        self.topology.revision = first_revision(self.era() + 1, self.members.range(..me).count());
        self.spare_objects(self.topology.next_group, GROUP_GAP);
        self.topology.next_group.0 = self.topology.next_group.0.saturating_add(GROUP_GAP);
        self.topology.level = self.topology.level.max(Level::V1);
        self.is_detached = true;
        if self.keeps_decisions() {
            self.decisions = Decisions::starting(self.era());
        }
        self.leases.skip_tokens(self.era(), time);
        if let Some(running) = self.running.take() {
            self.end(time, running.id, OperationState::Cancelled);
        }
        let mut recovery = Recovery { revision: self.recovered_from, ..Recovery::default() };
        let epoch = self.next_epoch(time);
        for group in self.topology.logs.keys().copied().collect::<Vec<_>>() {
            // A kept log is deleted with its main log.
            if self.topology.logs.contains_key(&group) {
                self.recover_log(group, &kept, epoch, &mut recovery);
            }
        }
        self.count_partitions();
        recovery.intact.retain(|name| main_name(name).is_none());
        let removed: Vec<NodeId> =
            self.members.keys().copied().filter(|node| !kept.contains(node)).collect();
        recovery.removed =
            removed.iter().map(|node| self.topology.name_of(*node).to_owned()).collect();
        recovery.removed.sort_unstable();
        let nodes = self.topology.nodes.clone().into_iter();
        self.former_nodes.extend(nodes.filter(|(id, _)| removed.contains(id)));
        self.unregister(&removed);
        self.record(time, format!("recover from {}", self.names(&kept)));
        self.advance_moves(time);
        self.refresh_leading();
        Ok(recovery)
    }

    fn recover_log(
        &mut self,
        group: GroupId,
        kept: &[NodeId],
        epoch: i32,
        recovery: &mut Recovery,
    ) {
        let log = Arc::clone(&self.topology.logs[&group]);
        let origin = self.origin_of(group).to_vec();
        let surviving = |set: &[NodeId]| -> Vec<NodeId> {
            set.iter().copied().filter(|it| kept.contains(it)).collect()
        };
        let has_majority = |set: &[NodeId]| 2 * surviving(set).len() > set.len();
        let quorum = self.quorum_of(group).max(origin.len() / 2 + 1);
        // During a move, the log may be in either configuration.
        let is_forced = group == CATALOG
            || log.is_forced
            || surviving(&origin).len() < quorum
            || !has_majority(&log.voters);
        let voters = if group == CATALOG {
            vec![kept[0]]
        } else if !is_forced {
            recovery.intact.push(log.name.clone());
            surviving(&origin)
        } else if let Some(node) =
            [&origin, &log.voters].iter().find_map(|set| kept.iter().find(|it| set.contains(it)))
        {
            recovery.forced.push((
                group,
                log.name.clone(),
                self.topology.name_of(*node).to_owned(),
            ));
            vec![*node]
        } else {
            recovery.lost.push(log.name.clone());
            self.spare_objects(group, 1);
            return self.remove_log(group);
        };
        self.moves.remove(&group);
        let log = Arc::make_mut(self.topology.logs.get_mut(&group).expect("the log exists"));
        log.reassignment = None;
        (log.holders, log.voters, log.is_forced) =
            (surviving(&log.holders), voters.clone(), is_forced);
        self.begin_move(group, voters);
        if is_forced {
            self.start_epoch(group, epoch);
        } else if let Some(it) = self.moves.get_mut(&group) {
            it.quorum = quorum;
        }
    }

    /// Turns off all retention and compaction in a recovered state, because the lost nodes may have lifted any of it.
    pub fn lift_limits(&mut self) -> Vec<LiftedLimits> {
        let mut lifted = Vec::new();
        for group in Vec::from_iter(self.user_logs().map(|(group, _)| group)) {
            let log = &self.topology.logs[&group];
            let retention = log.retention.unwrap_or_default();
            let was_compacted = log.compaction.is_on();
            if retention == Retention::default() && !was_compacted {
                continue;
            }
            let topic = self.recorded_topic_of(&log.name).map(str::to_owned);
            lifted.push(LiftedLimits { log: log.name.clone(), topic, retention, was_compacted });
            let log = Arc::make_mut(self.topology.logs.get_mut(&group).expect("the log exists"));
            log.retention = log.retention.map(|_| Retention::default());
            log.compaction.on = log.compaction.on.map(|_| false);
        }
        self.topics.values_mut().for_each(Topic::lift_limits);
        lifted
    }

    /// Whether this state comes from a recovery, and has no position in the log yet.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        self.is_detached
    }
}
