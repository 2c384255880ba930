//! The groups of a shard, and which of them a turn must visit.
//!
//! A shard may have ten thousand logs, most of them idle. A group with nothing to do sleeps, and turns
//! skip it. It wakes when it is borrowed mutably, when its deadline passes, or when the journal needs
//! the space of its blocks. A component that changes its own state for a group must wake the group.
//!
//! While waking is deferred, a mutable borrow leaves a group asleep. It only becomes *active* until its Raft is
//! flushed and needs no write, and *unreviewed* until its sleep is planned again.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use super::beats::BeatSchedule;
use super::group::Group;
use crate::id::{GroupId, Lsn, Nanos, NodeId};
use crate::raft::Configuration;
use crate::raft::{Membership, Raft, Timeouts};
use crate::shard::common::{Cursor, Slot, SlotMap, SlotQueue, SlotSet};
use crate::{IdMap, InlineVec};

/// The conditions under which a group sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sleep {
    pub(crate) until: Nanos,
    pub(crate) sizes: Sizes,
}

/// Bytes of blocks that are only in the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) uncommitted: u64,
    /// Committed, but not in a segment yet.
    pub(crate) unsegmented: u64,
}

impl AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.uncommitted += other.uncommitted;
        self.unsegmented += other.unsegmented;
    }
}

impl SubAssign for Sizes {
    fn sub_assign(&mut self, other: Self) {
        self.uncommitted -= other.uncommitted;
        self.unsegmented -= other.unsegmented;
    }
}

/// The measurements that each group's Raft needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tuning {
    /// By members. A group whose members are not listed yet keeps its timeouts.
    pub(crate) timeouts: BTreeMap<Vec<NodeId>, Timeouts>,
    pub(crate) round_trips: BTreeMap<NodeId, Nanos>,
}

impl Tuning {
    fn apply_to(&self, raft: &mut Raft) {
        let Some((members, timeouts)) = self.timeouts.get_key_value(raft.membership().members())
        else {
            return;
        };
        if raft.timeouts() != timeouts {
            raft.set_timeouts(*timeouts);
        }
        for member in members {
            if let Some(round_trip) = self.round_trips.get(member) {
                raft.set_round_trip(*member, *round_trip);
            }
        }
    }
}

/// The work that turns do for a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Attention {
    None,
    /// Its Raft is flushed, and told of writes.
    Active,
    #[default]
    Awake,
}

#[derive(Debug)]
struct Scheduled {
    group: Group,
    attention: Attention,
    sleep: Option<Sleep>,
    /// Its entry in `Groups::distinct`.
    members: Option<Arc<(NodeId, Configuration)>>,
    /// The version of the tuning that its Raft has.
    tuned_in: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Groups {
    list: SlotMap<Scheduled>,
    by_id: IdMap<GroupId, Slot>,
    /// Each configuration in use, with the id of this node.
    distinct: BTreeSet<Arc<(NodeId, Configuration)>>,
    awake: SlotSet,
    /// Includes the groups that are awake.
    active: SlotSet,
    unreviewed: SlotSet,
    /// What a mutable borrow gives a group.
    on_borrow: Attention,
    beats: BeatSchedule,
    /// Sleeping groups by deadline.
    deadlines: SlotQueue,
    /// Sleeping groups by the oldest LSN that they could move to a segment. An entry stays while its
    /// group is awake, because the LSN rarely changes.
    floors: SlotQueue,
    /// Totals of the sleeping groups.
    sleeping: Sizes,
    /// The durable LSN and the timeouts, which a group is given when it wakes.
    durable: Lsn,
    tuning: Tuning,
    tuning_version: u64,
}

impl Groups {
    pub(super) fn insert(&mut self, group: Group) -> Slot {
        let id = group.id();
        let slot = self.list.allocate(Scheduled {
            group,
            attention: Attention::Awake,
            sleep: None,
            members: None,
            tuned_in: 0,
        });
        assert!(self.by_id.insert(id, slot).is_none(), "duplicate group");
        self.refresh_members(slot);
        self.apply_tuning(slot);
        self.list[slot].group.raft_mut().passed_over(self.durable);
        self.awake.insert(slot);
        self.active.insert(slot);
        slot
    }

    /// Hides a group from `find`, `iter` and `slots`. It stays awake until it is removed.
    pub(super) fn retire(&mut self, slot: Slot) {
        self[slot].on_retired();
        self.by_id.remove(&self.list[slot].group.id());
    }

    pub(super) fn remove(&mut self, slot: Slot) {
        self.release_members(slot);
        self.awake.remove(slot);
        self.active.remove(slot);
        self.unreviewed.remove(slot);
        self.beats.remove(slot);
        self.floors.set(slot, SlotQueue::NEVER);
        self.list.remove(slot);
    }

    /// Call it when a group's configuration has changed.
    pub(super) fn refresh_members(&mut self, slot: Slot) {
        self.release_members(slot);
        let raft = self[slot].raft();
        let members = Arc::new((raft.me(), raft.configuration().clone()));
        let members = self.distinct.get(&members).cloned().unwrap_or(members);
        self.distinct.insert(Arc::clone(&members));
        self.list[slot].members = Some(members);
        self.list[slot].tuned_in = u64::MAX;
        self.beats.make_urgent(slot);
    }

    fn release_members(&mut self, slot: Slot) {
        if let Some(members) = self.list[slot].members.take()
            && Arc::strong_count(&members) == 2
        {
            self.distinct.remove(&members);
        }
    }

    fn live(&self) -> impl Iterator<Item = (Slot, &Scheduled)> + Clone {
        self.list.iter().filter(|(_, entry)| !entry.group.is_retired())
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn find(&self, group: GroupId) -> Option<Slot> {
        self.by_id.get(&group).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Group> + Clone {
        self.live().map(|(_, entry)| &entry.group)
    }

    #[cfg(feature = "sim")]
    pub(crate) fn iter_with_retired(&self) -> impl Iterator<Item = &Group> + Clone {
        self.list.iter().map(|(_, entry)| &entry.group)
    }

    pub(crate) fn slots(&self) -> Vec<Slot> {
        self.live().map(|(slot, _)| slot).collect()
    }

    /// The next slot after `previous`, or the first one.
    pub(crate) fn after(&self, previous: Option<Slot>) -> Option<Slot> {
        self.list.after(previous)
    }

    /// Each distinct membership once.
    pub(crate) fn memberships(&self) -> impl Iterator<Item = Membership<'_>> {
        self.distinct.iter().map(|it| it.1.membership(it.0))
    }

    /// Borrows a group without waking it, for changes that create no work.
    pub(crate) fn without_waking(&mut self, slot: Slot) -> &mut Group {
        &mut self.list[slot].group
    }

    pub(crate) fn next_awake(&self, cursor: &mut Cursor) -> Option<Slot> {
        self.awake.next(cursor)
    }

    pub(crate) fn next_active(&self, cursor: &mut Cursor) -> Option<Slot> {
        self.active.next(cursor)
    }

    pub(crate) fn are_all_asleep(&self) -> bool {
        self.awake.len() == 0
    }

    pub(crate) fn defer_waking(&mut self, is_deferred: bool) {
        self.on_borrow = match is_deferred {
            true => Attention::Active,
            false => Attention::Awake,
        };
    }

    pub(super) fn defers_waking(&self) -> bool {
        self.on_borrow == Attention::Active
    }

    pub(crate) fn unreviewed_count(&self) -> u64 {
        self.unreviewed.len()
    }

    #[cfg(feature = "sim")]
    pub(crate) fn is_unreviewed(&self, slot: Slot) -> bool {
        self.unreviewed.contains(slot)
    }

    /// The next group whose sleep the caller must plan again.
    pub(crate) fn take_unreviewed(&mut self, cursor: &mut Cursor) -> Option<Slot> {
        let slot = self.unreviewed.next(cursor)?;
        self.unreviewed.remove(slot);
        match self.list[slot].attention {
            Attention::None => self.list[slot].group.raft_mut().passed_over(self.durable),
            _ => self.wake(slot),
        }
        Some(slot)
    }

    /// Call it at the end of a turn.
    pub(crate) fn deactivate_flushed(&mut self) {
        let mut cursor = Cursor::default();
        while let Some(slot) = self.active.next(&mut cursor) {
            let entry = &mut self.list[slot];
            if entry.attention == Attention::Active && entry.group.is_flushed() {
                entry.attention = Attention::None;
                self.active.remove(slot);
            }
        }
    }

    /// `None` if the group is awake.
    pub(crate) fn sleep_of(&self, slot: Slot) -> Option<Sleep> {
        self.list[slot].sleep
    }

    /// The groups to consider for a heartbeat. A new quiescence version makes all of them urgent.
    pub(crate) fn take_due_beats(&mut self, version: u64) -> InlineVec<Slot> {
        if std::mem::replace(&mut self.beats.version, version) != version {
            let slots = self.list.iter().map(|(slot, _)| slot);
            slots.for_each(|slot| self.beats.make_urgent(slot));
        }
        self.beats.take_due(self.list.len())
    }

    /// Puts the group in the next heartbeat.
    pub(crate) fn set_beat_urgent(&mut self, slot: Slot) {
        self.beats.make_urgent(slot);
    }

    /// Records that no peer needs a heartbeat for the group in this quiescence version.
    pub(crate) fn set_quiescent(&mut self, slot: Slot) {
        if self.list[slot].attention == Attention::None {
            self.beats.remove(slot);
        }
    }

    pub(super) fn set_durable(&mut self, durable: Lsn) {
        self.durable = durable;
    }

    /// Passes new measurements to the groups, except those that sleep without a deadline.
    pub(crate) fn tune(&mut self, tuning: Tuning) {
        if tuning == self.tuning {
            return;
        }
        self.tuning = tuning;
        self.tuning_version += 1;
        let mut cursor = Cursor::default();
        while let Some(slot) = self.next_awake(&mut cursor) {
            self.apply_tuning(slot);
        }
        while let Some((_, slot)) = self.deadlines.first() {
            self.wake(slot);
        }
    }

    pub(crate) fn apply_tuning(&mut self, slot: Slot) {
        let entry = &mut self.list[slot];
        entry.tuned_in = self.tuning_version;
        self.tuning.apply_to(entry.group.raft_mut());
    }

    /// The earliest deadline of a sleeping group.
    pub(crate) fn first_deadline(&self) -> Option<(Nanos, Slot)> {
        self.deadlines.first().map(|(at, slot)| (Nanos(at), slot))
    }

    pub(crate) fn sleeping_sizes(&self) -> Sizes {
        self.sleeping
    }

    /// Wakes the groups that could move blocks below `lsn` to a segment.
    pub(crate) fn wake_below(&mut self, lsn: Lsn) {
        while let Some(slot) = lsn.0.checked_sub(1).and_then(|key| self.floors.due(key)) {
            self.floors.set(slot, SlotQueue::NEVER);
            self.wake(slot);
        }
    }

    pub(crate) fn wake(&mut self, slot: Slot) {
        self.raise(slot, Attention::Awake);
    }

    fn raise(&mut self, slot: Slot, attention: Attention) {
        let entry = &mut self.list[slot];
        let Some(sleep) = entry.sleep else {
            return;
        };
        if std::mem::replace(&mut entry.attention, attention) == Attention::None {
            entry.group.raft_mut().passed_over(self.durable);
            self.beats.activate(slot);
            self.active.insert(slot);
        }
        if entry.tuned_in != self.tuning_version {
            self.apply_tuning(slot);
        }
        if attention == Attention::Active {
            return self.unreviewed.insert(slot);
        }
        self.list[slot].sleep = None;
        self.sleeping -= sleep.sizes;
        self.awake.insert(slot);
        self.unreviewed.remove(slot);
        self.deadlines.set(slot, SlotQueue::NEVER);
    }

    /// `floor` is the oldest LSN that the group could move to a segment.
    pub(crate) fn put_to_sleep(&mut self, slot: Slot, sleep: Sleep, floor: Option<Lsn>) {
        if let Some(before) = self.list[slot].sleep.replace(sleep) {
            self.sleeping -= before.sizes;
        }
        self.sleeping += sleep.sizes;
        self.list[slot].attention = Attention::None;
        self.awake.remove(slot);
        self.active.remove(slot);
        self.deadlines.set(slot, sleep.until.0);
        self.floors.set(slot, floor.map_or(SlotQueue::NEVER, |lsn| lsn.0));
    }
}

impl std::ops::Index<Slot> for Groups {
    type Output = Group;

    #[inline]
    fn index(&self, slot: Slot) -> &Group {
        &self.list[slot].group
    }
}

impl std::ops::IndexMut<Slot> for Groups {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut Group {
        if self.list[slot].attention < self.on_borrow {
            self.raise(slot, self.on_borrow);
        }
        &mut self.list[slot].group
    }
}
