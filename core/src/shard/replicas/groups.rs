//! The groups of a shard, and which of them a turn must visit.
//!
//! A shard may have ten thousand logs, most of them idle. A group with nothing to do sleeps, and turns
//! skip it. It wakes when it is borrowed mutably, when its deadline passes, or when the journal needs
//! the space of its blocks. A component that changes its own state for a group must wake the group.
//!
//! While waking is deferred, a mutable borrow leaves a group asleep. It only becomes *active* until its Raft is flushed
//! and needs no write. An ordinary append thus changes no timer. It can give a sleeping group work in two ways: a peer
//! does not [acknowledge](super::unacknowledged) it in time, or the log reaches the size that its [`Sleep`] names.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::{AddAssign, SubAssign};
use std::sync::Arc;

use super::beats::BeatSchedule;
use super::group::Group;
use super::unacknowledged::{Sent, Unacknowledged};
use crate::id::{GroupId, Index, Lsn, Nanos, NodeId};
use crate::raft::Configuration;
use crate::raft::{Membership, Raft, Timeouts};
use crate::shard::common::{Cursor, Slot, SlotMap, SlotQueue, SlotSet};
use crate::{IdMap, InlineVec};

/// The conditions under which a group sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sleep {
    pub(crate) until: Nanos,
    /// The sleep is planned again once the unsegmented size has reached this.
    pub(crate) size_limit: u64,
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
    /// The shortest retransmission timeout that any group has for this peer.
    fn resend_limit(&self, peer: NodeId) -> Nanos {
        let round_trip = self.round_trips.get(&peer).copied().unwrap_or_default();
        let shared = self.timeouts.iter().filter(|(members, _)| members.contains(&peer));
        let shortest = shared.map(|(_, timeouts)| timeouts.resend_to(round_trip)).min();
        shortest.unwrap_or(Timeouts::DEFAULT.resend_to(round_trip))
    }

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

/// The fields keep their order, so that those which an append uses share few cache lines with [`Group`]'s.
#[derive(Debug)]
#[repr(C)]
struct Scheduled {
    attention: Attention,
    /// The version of the tuning that its Raft has.
    tuned_in: u64,
    sleep: Option<Sleep>,
    group: Group,
    /// Its entry in `Groups::distinct`.
    members: Option<Arc<(NodeId, Configuration)>>,
}

/// Whether a group still leads, and waits for the peer to acknowledge this message.
#[inline]
fn is_awaited(list: &SlotMap<Scheduled>, peer: NodeId, sent: &Sent) -> bool {
    let progress = list.get(sent.slot).and_then(|it| it.group.raft().progress(peer));
    progress.is_some_and(|it| it.matched() < sent.last)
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
    unacknowledged: Unacknowledged,
    /// A follower has replied in this turn.
    has_replies: bool,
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
    #[cfg(feature = "sim")]
    pub(crate) review_count: u64,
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

    /// Records an AppendEntries. A group that is awake gets its own timer when it falls asleep.
    #[inline]
    pub(super) fn on_sent(&mut self, now: Nanos, slot: Slot, peer: NodeId, last: Index) {
        if self.list[slot].attention == Attention::Active {
            let limit = || self.tuning.resend_limit(peer);
            self.unacknowledged.push(peer, Sent { at: now, slot, last }, limit);
        }
    }

    /// Call it at the end of a turn, while the groups that got acknowledgements are in the processor's cache.
    #[inline]
    pub(crate) fn drop_acknowledged(&mut self) {
        if std::mem::take(&mut self.has_replies) {
            self.unacknowledged.drop_answered(|peer, sent| is_awaited(&self.list, peer, sent));
        }
    }

    pub(super) fn on_reply(&mut self) {
        self.has_replies = true;
    }

    /// A group for which a peer has missed its time limit.
    pub(crate) fn take_overdue(&mut self, now: Nanos) -> Option<Slot> {
        while let Some((peer, sent)) = self.unacknowledged.take_overdue(now) {
            if is_awaited(&self.list, peer, &sent) {
                return Some(sent.slot);
            }
        }
        None
    }

    /// When the next peer misses its time limit, unless it answers.
    pub(crate) fn acknowledgement_deadline(&self) -> Option<Nanos> {
        self.unacknowledged.deadline()
    }

    /// Whether the peer's time limit covers a message of this group.
    #[cfg(feature = "sim")]
    pub(crate) fn is_timed_by_peer(&self, slot: Slot, peer: NodeId) -> bool {
        self.unacknowledged.has(peer, slot)
    }

    #[cfg(feature = "sim")]
    pub(crate) fn is_active(&self, slot: Slot) -> bool {
        self.list[slot].attention != Attention::None
    }

    /// Ends a turn for an active group, which stays active until it is flushed. Returns true if the group has reached its
    /// size limit. The caller must then plan its sleep again.
    #[inline]
    pub(crate) fn end_activity(&mut self, slot: Slot) -> bool {
        let Scheduled { attention, sleep: Some(sleep), group, .. } = &mut self.list[slot] else {
            return false;
        };
        assert!(*attention == Attention::Active, "an active group that sleeps is not awake");
        let has_grown = group.has_grown();
        if has_grown {
            self.sleeping -= sleep.sizes;
            sleep.sizes = group.sizes();
            self.sleeping += sleep.sizes;
        }
        if !group.is_flushed() {
            return false;
        }
        group.on_sizes_counted();
        *attention = Attention::None;
        self.active.remove(slot);
        has_grown && sleep.sizes.unsegmented >= sleep.size_limit
    }

    /// Gives a sleeping group's Raft the timeouts and the durable LSN, without waking it.
    pub(crate) fn update_sleeper(&mut self, slot: Slot) {
        if self.list[slot].tuned_in != self.tuning_version {
            self.apply_tuning(slot);
        }
        self.pass_durable(slot);
    }

    /// Tells an inactive group's Raft how far the journal is durable. Active groups learn that with each write.
    pub(crate) fn pass_durable(&mut self, slot: Slot) {
        let entry = &mut self.list[slot];
        if entry.attention == Attention::None {
            entry.group.raft_mut().passed_over(self.durable);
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
        self.unacknowledged.set_limits(|peer| self.tuning.resend_limit(peer));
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
            return;
        }
        self.list[slot].sleep = None;
        self.sleeping -= sleep.sizes;
        self.awake.insert(slot);
        self.deadlines.set(slot, SlotQueue::NEVER);
    }

    /// `floor` is the oldest LSN that the group could move to a segment.
    pub(crate) fn put_to_sleep(&mut self, slot: Slot, sleep: Sleep, floor: Option<Lsn>) {
        #[cfg(feature = "sim")]
        {
            self.review_count += 1;
        }
        if let Some(before) = self.list[slot].sleep.replace(sleep) {
            self.sleeping -= before.sizes;
        }
        self.sleeping += sleep.sizes;
        self.list[slot].attention = Attention::None;
        self.list[slot].group.on_sizes_counted();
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
