//! All groups. Every change passes through here, so that it is charged and queued for the log.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::{Duration, Instant};

use ringwood_core::bugs::{self, Bug};
use ringwood_core::clocks::TimeBounds;
use ringwood_core::id::{GroupId, UnixSeconds};

use super::backlog::Backlog;
use super::classic::member::{Joined, Reply, Synced};
use super::classic::membership::{Join, Membership, State};
use super::offsets::{Committed, Offsets, Partition};
use super::outdated::Horizon;
use super::quota::{Owner, Usage};
use super::transaction::Transactions;
use crate::wire::Code;
use crate::wire::group::{Caller, Identity, SyncRequest};

pub(super) const NAME_SIZE_MAX: usize = 1024;
/// The memory of a group without its name, members and offsets. Most is the first node of each map.
pub(super) const GROUP_OVERHEAD: usize = 2048;
/// How long a group stays listed when it has neither members nor offsets. Kafka takes up to as long.
const UNUSED_LIFETIME: Duration = Duration::from_secs(600);
/// A group that was used within this time gets no `idle_since`, which would cost a record.
const IDLE_TIME_MIN: Duration = Duration::from_secs(60);
/// The most offsets of deleted logs that a group remembers.
const DELETED_COUNT_MAX: usize = 4096;
/// The groups that one sweep visits.
const SWEEP_COUNT: usize = 256;

#[derive(Debug)]
pub(super) struct Group {
    pub(super) membership: Membership,
    pub(super) offsets: Offsets,
    /// How far its members had read in logs that were then deleted. It is not stored.
    pub(super) deleted_offsets: BTreeMap<Partition, i64>,
    /// The user that last made it larger.
    pub(super) owner: Owner,
    /// Since when it has had no members and no commits. It is set only while offsets can expire, so
    /// that the retention never counts from before it was configured.
    pub(super) idle_since: Option<UnixSeconds>,
    used_at: Instant,
    /// Until then its members may still be calling an earlier coordinator, and none expires.
    spared_until: Instant,
    /// The last result of `membership.size()`.
    membership_size: usize,
    /// What it counts for in [`Usage`].
    charged: usize,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) by_name: BTreeMap<String, Group>,
    pub(super) transactions: Transactions,
    pub(super) backlog: Backlog,
    pub(super) usage: Usage,
    /// The highest [`Committed::order`].
    pub(super) order: u64,
    /// The [`Committed::time`] of the offsets that take effect now.
    pub(super) time: i64,
    /// The present one, with the topology's revision.
    pub(super) horizon: Option<(u64, Horizon)>,
    /// The last group that the sweep has visited.
    swept: Option<String>,
    /// The last request that was refused for lack of memory.
    pub(super) refusal: Option<Refusal>,
}

#[derive(Debug)]
pub(super) struct Refusal {
    pub(super) subject: String,
    pub(super) owner: Owner,
}

/// What decides whether offsets are still needed.
pub(super) struct Sweep<'a> {
    pub(super) now: Instant,
    pub(super) dates: TimeBounds,
    pub(super) retention: Option<Duration>,
    pub(super) is_deleted: &'a dyn Fn(GroupId) -> bool,
}

impl Group {
    fn new(now: Instant) -> Self {
        Self {
            membership: Membership::default(),
            offsets: Offsets::default(),
            owner: None,
            idle_since: None,
            used_at: now,
            spared_until: now,
            deleted_offsets: BTreeMap::new(),
            membership_size: 0,
            charged: 0,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.charged
    }

    fn is_empty(&self) -> bool {
        self.membership.state == State::Empty && self.membership.pending.is_empty()
    }

    /// Runs a change to the members, and measures them again.
    pub(super) fn change_members<T>(&mut self, change: impl FnOnce(&mut Membership) -> T) -> T {
        let result = change(&mut self.membership);
        self.membership_size = self.membership.size();
        result
    }

    /// Returns whether the whole group has expired.
    fn sweep(&mut self, sweep: &Sweep<'_>) -> bool {
        if !self.is_empty() {
            return false;
        }
        let unused_for = sweep.now.saturating_duration_since(self.used_at);
        let idle_since = sweep.retention.and_then(|retention| {
            let is_idle = unused_for >= retention.min(IDLE_TIME_MIN);
            let date =
                UnixSeconds((sweep.dates.latest() / 1000).saturating_sub(unused_for.as_secs()));
            let is_right = |it: &UnixSeconds| !sweep.dates.is_future(it.0.saturating_mul(1000));
            self.idle_since.filter(is_right).or(is_idle.then_some(date))
        });
        self.membership.needs_saving |= idle_since != self.idle_since;
        self.idle_since = idle_since;
        let idle_for =
            idle_since.map(|since| (sweep.dates.earliest() / 1000).saturating_sub(since.0));
        idle_for.map(Duration::from_secs) > sweep.retention
            || self.offsets.all().is_empty() && unused_for >= UNUSED_LIFETIME
    }
}

impl Groups {
    /// The memory of the groups and of their unwritten changes.
    pub(super) fn size(&self) -> usize {
        self.usage.total() + self.backlog.size()
    }

    pub(super) fn offsets(&self, name: &str) -> Option<&Offsets> {
        Some(&self.by_name.get(name)?.offsets)
    }

    /// The groups that follow `name`, or all of them.
    pub(super) fn after(&self, name: Option<&str>) -> impl Iterator<Item = (&String, &Group)> {
        let start = name.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_name.range::<str, _>((start, Bound::Unbounded))
    }

    /// Changes a group, and accounts for the result. Returns `None` if there is no such group.
    fn edit<T>(&mut self, name: &str, edit: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let group = self.by_name.get_mut(name)?;
        let result = edit(group);
        let size = GROUP_OVERHEAD + name.len() + group.membership_size + group.offsets.size();
        self.usage.adjust(&group.owner, group.charged, size);
        group.charged = size;
        if std::mem::take(&mut group.membership.needs_saving) {
            self.backlog.add_members(name);
        } else if group.membership.consumers.iter().any(|it| it.has_changes()) {
            self.backlog.add_consumers(name);
        }
        Some(result)
    }

    pub(super) fn change_members<T>(
        &mut self,
        name: &str,
        now: Instant,
        change: impl FnOnce(&mut Membership) -> T,
    ) -> Option<T> {
        let horizon = self.horizon.map(|it| it.1);
        self.edit(name, |group| {
            let was_empty = group.is_empty();
            let result = group.change_members(change);
            group.membership.set_horizons(horizon);
            if !(was_empty && group.is_empty()) {
                group.used_at = now;
                group.membership.needs_saving |= group.idle_since.take().is_some();
            }
            result
        })
    }

    /// Applies a record of the log. It is neither limited nor queued.
    pub(super) fn restore(&mut self, name: &str, now: Instant, edit: impl FnOnce(&mut Group)) {
        let group = self.by_name.entry(name.into());
        let group = group.or_insert_with(|| Group::new(now));
        // The record may name another owner.
        let charged = std::mem::take(&mut group.charged);
        self.usage.adjust(&group.owner, charged, 0);
        self.edit(name, edit);
    }

    pub(super) fn raise_order(&mut self, offsets: &[(Partition, Committed)]) {
        self.order = offsets.iter().map(|(_, it)| it.order).fold(self.order, u64::max);
    }

    /// Removes a group without a record.
    pub(super) fn forget(&mut self, name: &str) {
        if let Some(group) = self.by_name.remove(name) {
            self.usage.adjust(&group.owner, group.charged, 0);
        }
    }

    fn remove(&mut self, name: &str) {
        self.backlog.add_deletion(name, self.by_name[name].offsets.all().keys());
        self.forget(name);
    }

    /// After a restore, members may be ahead of their partitions. Once they have joined again, they
    /// continue at the committed offsets.
    pub(super) fn drop_members(&mut self, now: Instant) {
        let joined = self.by_name.iter().filter(|(_, it)| it.membership.has_members());
        for name in Vec::from_iter(joined.map(|(name, _)| name.clone())) {
            self.change_members(&name, now, |it| {
                *it = Membership {
                    protocol_type: std::mem::take(&mut it.protocol_type),
                    generation: it.generation,
                    needs_saving: true,
                    ..Membership::default()
                };
            });
        }
    }

    /// Whether a user may enlarge or create a group.
    pub(super) fn has_room(&mut self, name: &str, user: &Owner, growth: usize) -> bool {
        let has_room = match self.by_name.get(name) {
            None => self.usage.allows(user, 0, GROUP_OVERHEAD + name.len() + growth, true),
            Some(group) => {
                let adopted = if group.owner == *user { 0 } else { group.charged };
                growth == 0 || self.usage.allows(user, adopted, growth, false)
            }
        };
        if !has_room {
            let (subject, owner) = (format!("consumer group {name:?}"), user.clone());
            self.refusal = Some(Refusal { subject, owner });
        }
        has_room
    }

    /// Runs a user's request on a group, which then counts against that user if it has grown.
    pub(super) fn edit_as<T>(
        &mut self,
        name: &str,
        user: &Owner,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.by_name.get(name).map_or(0, Group::size);
        let result = run(self);
        if let Some(group) = self.by_name.get_mut(name)
            && group.charged > before
            && group.owner != *user
        {
            self.usage.adjust(&group.owner, group.charged, 0);
            self.usage.adjust(user, 0, group.charged);
            group.owner.clone_from(user);
            self.backlog.add_members(name);
        }
        result
    }

    pub(super) fn join(
        &mut self,
        name: &str,
        user: &Owner,
        join: Join,
        initial_delay: Duration,
        now: Instant,
    ) -> Result<Reply<Joined>, Code> {
        check_name(name)?;
        join.check()?;
        let growth = match self.by_name.get(name) {
            Some(group) => group.membership.growth_by_join(&join),
            None if join.is_new => Membership::default().growth_by_join(&join),
            None => return Err(Code::UnknownMemberId),
        };
        if !self.has_room(name, user, growth) {
            return Err(Code::GroupMaxSizeReached);
        }
        self.edit_as(name, user, |groups| {
            groups.create(name, now);
            let result = groups.change_members(name, now, |it| it.join(join, initial_delay, now));
            result.expect("it was created")
        })
    }

    pub(super) fn create(&mut self, name: &str, now: Instant) {
        if !self.by_name.contains_key(name) {
            self.by_name.insert(name.into(), Group::new(now));
        }
    }

    pub(super) fn sync(
        &mut self,
        user: &Owner,
        sync: SyncRequest,
        now: Instant,
    ) -> Result<Reply<Synced>, Code> {
        let name = &sync.caller.group.clone();
        check_name(name)?;
        let group = self.by_name.get(name).ok_or(Code::UnknownMemberId)?;
        if !self.has_room(name, user, group.membership.growth_by_sync(&sync)) {
            return Err(Code::GroupMaxSizeReached);
        }
        self.edit_as(name, user, |groups| {
            let result = groups.change_members(name, now, |it| it.sync(sync, now));
            result.expect("it was found")
        })
    }

    pub(super) fn heartbeat(&mut self, caller: &Caller, now: Instant) -> Result<(), Code> {
        check_name(&caller.group)?;
        let group = self.by_name.get_mut(&caller.group);
        group.ok_or(Code::UnknownMemberId)?.membership.heartbeat(caller, now)
    }

    pub(super) fn leave(
        &mut self,
        name: &str,
        leaving: &[Identity],
        now: Instant,
    ) -> Result<Vec<Result<(), Code>>, Code> {
        check_name(name)?;
        let results = self.change_members(name, now, |it| it.leave(leaving, now));
        Ok(results.unwrap_or_else(|| vec![Err(Code::UnknownMemberId); leaving.len()]))
    }

    /// As in Kafka, a consumer that is not a member may use the group with the empty name.
    pub(super) fn commit(
        &mut self,
        user: &Owner,
        caller: &Caller,
        mut commits: BTreeMap<Partition, Committed>,
        now: Instant,
    ) -> Result<(), Code> {
        let name = &caller.group;
        let growth = match self.by_name.get_mut(name) {
            Some(group) => {
                group.membership.check_commit(caller, commits.keys(), now)?;
                group.offsets.growth(&commits)
            }
            None if name.len() > NAME_SIZE_MAX => return Err(Code::InvalidGroupId),
            None if caller.generation >= 0 => return Err(Code::GroupIdNotFound),
            None => Offsets::default().growth(&commits),
        };
        if !self.has_room(name, user, growth) {
            return Err(Code::InvalidCommitOffsetSize);
        }
        if bugs::is_on(Bug::OffsetCommitDropped) {
            commits.retain(|_, it| it.offset % 20 != 19);
        }
        commits.values_mut().for_each(|it| it.order = self.order);
        self.set_offsets(name, user, Vec::from_iter(commits), now);
        Ok(())
    }

    /// The caller has checked that there is room.
    pub(super) fn set_offsets(
        &mut self,
        name: &str,
        user: &Owner,
        commits: Vec<(Partition, Committed)>,
        now: Instant,
    ) {
        self.backlog.add_offsets(name, commits.iter().map(|(partition, _)| partition));
        let time = self.time;
        self.edit_as(name, user, |groups| {
            groups.create(name, now);
            groups.edit(name, |group| {
                (group.used_at, group.idle_since) = (now, None);
                for (partition, committed) in commits {
                    group.offsets.insert(partition, Committed { time, ..committed });
                }
            })
        });
    }

    /// Returns a result for each partition.
    pub(super) fn delete_offsets(
        &mut self,
        name: &str,
        partitions: &[Partition],
        now: Instant,
    ) -> Result<Vec<Result<(), Code>>, Code> {
        check_name(name)?;
        let group = self.by_name.get(name).ok_or(Code::GroupIdNotFound)?;
        let subscribed = group.membership.subscribed()?;
        let is_free = |it: &Partition| !subscribed.includes(&it.topic);
        let mut removed: Vec<&Partition> = partitions.iter().filter(|it| is_free(it)).collect();
        self.edit(name, |group| {
            removed.retain(|it| group.offsets.remove(it));
            if !removed.is_empty() {
                (group.used_at, group.idle_since) = (now, None);
            }
        });
        self.backlog.add_offsets(name, removed);
        let deleted = BTreeSet::from_iter(partitions.iter().filter(|it| is_free(it)));
        self.drop_pending_offsets(name, |it| deleted.contains(it));
        let result = |it| is_free(it).then_some(()).ok_or(Code::GroupSubscribedToTopic);
        Ok(partitions.iter().map(result).collect())
    }

    pub(super) fn delete(&mut self, name: &str, now: Instant) -> Result<(), Code> {
        // The last session may have ended since the last check.
        self.change_members(name, now, |it| it.expire(now));
        let group = self.by_name.get(name).ok_or(Code::GroupIdNotFound)?;
        if group.membership.state != State::Empty {
            return Err(Code::NonEmptyGroup);
        }
        self.remove(name);
        self.drop_pending_offsets(name, |_| true);
        Ok(())
    }

    /// Restarts the timers, which began when the records were read.
    pub(super) fn take_over(&mut self, now: Instant, grace: Duration) {
        for group in self.by_name.values_mut() {
            group.used_at = now;
            if !group.is_empty() {
                group.spared_until = now + grace;
            }
            if group.membership.timer.is_some() {
                group.membership.start_timer(now);
            }
        }
    }

    /// Applies the timeouts of members and of rebalances.
    pub(super) fn expire_members(&mut self, now: Instant) {
        let groups = self.by_name.iter_mut();
        let due = groups.filter_map(|(name, it)| {
            (it.membership.has_timeout(now) && now >= it.spared_until).then(|| name.clone())
        });
        for name in Vec::from_iter(due) {
            self.change_members(&name, now, |it| it.expire(now));
        }
    }

    /// Visits the next few groups, and drops what has expired in them.
    pub(super) fn sweep(&mut self, sweep: &Sweep<'_>) {
        let next = self.after(self.swept.as_deref()).take(SWEEP_COUNT);
        let names: Vec<String> = next.map(|(name, _)| name.clone()).collect();
        for name in &names {
            let dropped = self.edit(name, |group| {
                let dropped = group.offsets.drop_logs(sweep.is_deleted);
                let room = DELETED_COUNT_MAX.saturating_sub(group.deleted_offsets.len());
                group.deleted_offsets.extend(dropped.iter().take(room).cloned());
                if group.is_empty() {
                    group.deleted_offsets.clear();
                }
                // A record of offsets clears `idle_since`.
                group.membership.needs_saving |= !dropped.is_empty() && group.idle_since.is_some();
                dropped
            });
            self.backlog.add_offsets(name, dropped.iter().flatten().map(|it| &it.0));
            if self.edit(name, |group| group.sweep(sweep)) == Some(true)
                && !self.transactions.pending_offsets().any(|it| it.0 == name)
            {
                self.remove(name);
            }
        }
        self.swept = names.into_iter().nth(SWEEP_COUNT - 1);
    }
}

fn check_name(name: &str) -> Result<(), Code> {
    let is_valid = (1..=NAME_SIZE_MAX).contains(&name.len());
    is_valid.then_some(()).ok_or(Code::InvalidGroupId)
}
