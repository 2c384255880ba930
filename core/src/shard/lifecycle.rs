//! Creates and deletes replicas as the topology requires.
//!
//! An empty replica needs nothing on disk. Deleting one takes three steps:
//!
//! 1. It is retired: its clients are answered, and it gets no more messages.
//! 2. Once its disk I/O has finished, a tombstone is journaled and all components drop it.
//! 3. Once that is durable, its files are deleted, and the log may get a new replica here.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::common::Slot;
use super::replicas::{Group, SegmentMap, Stopped, configuration_of};
use super::{Effect, Shard};
use crate::id::{GroupId, Index};
use crate::log::producers::Producers;
use crate::log::recovery::GroupRecovered;
use crate::log::trims::Trims;
use crate::log::{Base, Tail};
use crate::raft::{self, BlockId, Raft, StoredReplica};
use crate::topology::{Log, Report};

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// The groups in any step of a deletion.
    deleting: BTreeSet<GroupId>,
    /// Those that need a tombstone, with their retired replica if they have one.
    retired: Vec<(GroupId, Option<Slot>)>,
    /// The replicas have been compared with the current topology.
    is_reconciled: bool,
    is_reported: bool,
    /// File deletions that a crash may have interrupted have been repeated.
    is_swept: bool,
}

impl Shard {
    /// Updates, retires and creates replicas to match the topology.
    pub(super) fn reconcile(&mut self) {
        let topology = Arc::clone(&self.cx.topology);
        let (me, shard) = (self.cx.config.me, self.cx.config.shard);
        (self.lifecycle.is_reconciled, self.lifecycle.is_reported) = (true, false);
        self.replicas().close_block();
        let mut new = Vec::new();
        for (id, log) in topology.logs.iter().filter(|(_, log)| log.shard == shard) {
            match self.replicas.groups.find(*id) {
                Some(slot) if !Arc::ptr_eq(self.replicas.groups[slot].log(), log) => {
                    self.replicas.groups[slot].on_log_changed(Arc::clone(log))
                }
                None if log.holders.contains(&me) && !self.lifecycle.deleting.contains(id) => {
                    new.push((*id, log))
                }
                _ => {}
            }
        }
        // Only the catalog can tell that a replica is no longer wanted.
        if topology.is_founded() {
            for slot in self.replicas.groups.slots() {
                let group = self.replicas.groups.without_waking(slot);
                group.resize_producers(self.cx.shape.producer_count_max());
                if topology.is_deleted(group.id()) || !group.log().holders.contains(&me) {
                    self.retire(slot);
                }
            }
            for group in self.replicas.journal.groups() {
                if topology.is_deleted(group) && self.lifecycle.deleting.insert(group) {
                    self.lifecycle.retired.push((group, None));
                }
            }
        }
        for (id, log) in new {
            let slot = self.add_empty_replica(id, log);
            self.replicas().nominate(slot);
        }
        self.cx.shape = self.cx.shape.for_logs(self.replicas.groups.len());
        self.replicas.journal.window.raise_count(self.cx.shape.arena_count);
        self.storage.resize(&self.cx.shape);
    }

    pub(super) fn retire(&mut self, slot: Slot) {
        let group = self.replicas.groups[slot].id();
        self.requests().retire(slot);
        self.replicas().retire(slot);
        self.repair.on_reset(slot);
        self.lifecycle.deleting.insert(group);
        self.lifecycle.retired.push((group, Some(slot)));
    }

    /// Continues deletions, and reports the topology as applied once none is left.
    pub(super) fn advance_lifecycle(&mut self) {
        if self.lifecycle.is_reported {
            return;
        }
        if !std::mem::replace(&mut self.lifecycle.is_swept, true) {
            let journal = &self.replicas.journal;
            let removal = |group| {
                Some(Effect::SegmentRemove { group, below: journal.tombstone(group)?.next_segment })
            };
            self.cx.effects.list.extend(journal.groups().filter_map(removal));
        }
        while let Some(group) = self.replicas().finish_deletion() {
            self.peers().clear_diverged(group);
            self.lifecycle.deleting.remove(&group);
            self.lifecycle.is_reconciled = false;
        }
        if !self.lifecycle.is_reconciled {
            self.reconcile();
        }
        for (group, slot) in std::mem::take(&mut self.lifecycle.retired) {
            // No event may outlive its slot.
            self.route_events();
            if slot.is_some_and(|slot| self.has_io(slot))
                || !self.replicas().put_tombstone(group, slot)
            {
                self.lifecycle.retired.push((group, slot));
            } else if let Some(slot) = slot {
                self.remove_replica(slot);
            }
        }
        if self.lifecycle.deleting.is_empty() {
            self.lifecycle.is_reported = true;
            let report = Report::Applied(self.cx.topology.revision);
            self.cx.effects.push(Effect::Report(report));
        }
    }

    fn has_io(&self, slot: Slot) -> bool {
        self.reader.is_reading_group(slot)
            || !self.storage.writer(slot).may_be_dropped()
            || self.repair.is_rebuilding(slot)
    }

    fn remove_replica(&mut self, slot: Slot) {
        let next = self.replicas.groups.after(Some(slot));
        self.replication.remove_group(slot);
        self.repair.remove_group(slot, next);
        self.transfer().remove_group(slot);
        self.requests.remove_group(slot);
        self.storage.remove_group(slot, next);
        self.reader().uncache(slot);
        self.replicas.remove_group(slot);
    }

    /// The number of the first segment that a group's replica writes.
    pub(super) fn first_segment(&self, group: GroupId) -> u32 {
        self.replicas.journal.tombstone(group).map_or(0, |it| it.next_segment)
    }

    /// It inherits the vote of an earlier replica on this node.
    pub(super) fn add_empty_replica(&mut self, id: GroupId, log: &Arc<Log>) -> Slot {
        let empty = GroupRecovered {
            hard: self.replicas.journal.hard_state(id),
            possible_loss: self.replicas.journal.possible_loss(id),
            checkpoint: None,
            tail: Tail::new(Base::default()),
            commit: Index(0),
            producers: Producers::default(),
            trims: Trims::default(),
            pieces: None,
        };
        if self.replicas.journal.tombstone(id).is_some() {
            // A crash may have left the earlier replica's mark.
            self.peers().clear_diverged(id);
        }
        self.add_replica(id, log, empty, SegmentMap::recovered(&[], 0, 0, self.first_segment(id)))
    }

    /// Starts a follower.
    pub(super) fn add_replica(
        &mut self,
        id: GroupId,
        log: &Arc<Log>,
        found: GroupRecovered,
        segments: SegmentMap,
    ) -> Slot {
        let now = self.cx.now;
        let GroupRecovered {
            tail, commit, mut producers, trims, pieces, hard, possible_loss, ..
        } = found;
        let config = raft::Config {
            group: id,
            me: self.cx.config.me,
            voters: log.founders.clone(),
            seed: self.cx.config.seed,
            bounds: self.cx.shape.bounds,
        };
        let tombstone = self.replicas.journal.tombstone(id);
        // Replies to an earlier process or an earlier replica must not count.
        let recovery_number =
            2 * self.replicas.journal.generation() + tombstone.map_or(0, |it| it.lsn.0);
        producers.extend(self.cx.shape.producer_count_max());
        let base = tail.base().index;
        let mut configurations = vec![configuration_of(log, &producers, base)];
        configurations.extend(producers.configurations_after(base));
        let removed_at = tombstone.map(|it| BlockId { index: it.index, term: it.term });
        let stored = StoredReplica {
            hard,
            tail,
            commit,
            configurations,
            removed_at,
            possible_loss,
            recovery_number,
        };
        let raft = Raft::open(now, &config, stored);
        let mut group = Group::new(id, Arc::clone(log), raft, producers, trims, segments);
        if self.peers().is_marked_diverged(id) {
            group.on_diverged(Stopped::Minority);
        }
        if let Some(pieces) = pieces {
            group.on_gaps_found(now, pieces);
        }
        if group.raft().last() == Index(0) {
            // Earlier segments were deleted with the tombstone.
            group.cancel_removal();
        }
        let slot = self.replicas.add_group(group);
        self.storage.add_group(slot);
        self.requests.add_group(slot);
        self.repair.add_group(slot);
        slot
    }
}
