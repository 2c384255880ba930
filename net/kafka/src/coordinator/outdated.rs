//! Commits of offsets whose records a deletion, a restore, a recovery or an accepted loss has taken away.
//!
//! Such a commit moves the group to the first record that it has not read. Its leader epoch shows where that is. But
//! a commit need not have one, and epoch 0 may mean none, as it does for Go clients. Such a commit is outdated if its
//! member has held the partition since before the event. The member then has to give the partition up, so that it
//! continues at the stored offset, and its later commits count.
//!
//! The same holds for such a member that passes the cut although the group had not reached it. librdkafka drops the
//! records that it has fetched but not delivered when it seeks to the cut.
//!
//! Without a member, only the epoch shows that a commit is outdated. Epoch 0 then counts if the client's library
//! never sends it for none.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ringwood_core::id::GroupId;
use ringwood_core::topology::{Log, RestorePoint, Topology};
use serde::{Deserialize, Serialize};

use super::Coordinator;
use super::classic::membership::{Membership, State};
use super::offsets::{Committed, Partition};
use super::table::Groups;
use crate::cluster::epochs::cut_below;
use crate::security::access::User;
use crate::topic::names::log_name;
use crate::wire::group::{Caller, Identity};

/// A commit does not wait longer for a partition's end.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// The logs and epochs that the cluster had when a member got its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Horizon {
    /// The id of the first log that did not exist yet.
    next_log: GroupId,
    /// That of the last restore, recovery or accepted loss.
    epoch: i32,
}

impl Horizon {
    pub(super) fn of(topology: &Topology) -> Self {
        let cuts = topology.logs.values().filter_map(|it| it.restores.last());
        Self { next_log: topology.next_group, epoch: cuts.map(|it| it.epoch).max().unwrap_or(0) }
    }

    /// The offset from which a member may know other records than the log has. With `is_replaced`, the member has
    /// read an earlier log of that name.
    fn cut(self, log: &Log, is_replaced: bool) -> Option<u64> {
        let is_loss = |it: &&RestorePoint| it.term > 0 || log.is_forced;
        let restore = log.restores.first().filter(|it| !is_loss(it));
        let start =
            (is_replaced && log.record_epoch() > 0).then(|| restore.map_or(0, |it| it.offset));
        let losses = log.restores.iter().filter(is_loss);
        let later = losses.filter(|it| it.epoch > self.epoch);
        later.map(|it| it.offset).chain(start).min()
    }
}

impl Membership {
    /// Gives the present horizon to the members that have just got their partitions.
    pub(super) fn set_horizons(&mut self, present: Option<Horizon>) {
        let consumers = self.consumers.iter_mut().flat_map(|it| it.members.values_mut());
        let classic = (!self.members.is_empty()).then_some(&mut self.horizon);
        for horizon in consumers.map(|it| &mut it.horizon).chain(classic) {
            *horizon = horizon.or(present);
        }
    }

    fn horizon_of(&self, caller: &Caller) -> Option<Horizon> {
        match &self.consumers {
            Some(group) => group.members.get(&caller.member)?.horizon,
            None => self.members.get(&caller.member).and(self.horizon),
        }
    }

    /// Makes a member give up its partitions, and fetch their offsets again.
    fn reassign(&mut self, caller: &Caller, now: Instant) {
        match &mut self.consumers {
            Some(group) => group.revoke_all(&caller.member),
            None if self.state != State::Stable || caller.generation != self.generation => {}
            // Such members keep their partitions through a rebalance, so they must join as new ones.
            None if self.protocol.contains("cooperative") => {
                let ids = self.members.keys().cloned();
                let all = Vec::from_iter(ids.map(|member| Identity { member, instance: None }));
                self.leave(&all, now);
            }
            None => self.rebalance(now),
        }
    }
}

impl Coordinator {
    /// Whether a member got a partition before its present log was created. `next_log` is that of its horizon.
    /// `has_read` means that the group had an offset in an earlier log of the partition.
    fn holds_earlier_log(
        &self,
        (group, caller): (&Membership, &Caller),
        (partition, log): (&Partition, GroupId),
        next_log: GroupId,
        has_read: bool,
    ) -> bool {
        let Some(member) = group.consumers.as_ref().and_then(|it| it.members.get(&caller.member))
        else {
            return log >= next_log;
        };
        // Such a member gains new topics without a new horizon, but knows each by the id of its first log.
        let topic = self.cluster.client().log_id(&log_name(&partition.topic, 0));
        let held = || member.owned().filter(|it| it.1 == partition.index);
        let topology = self.cluster.topology();
        match held().find(|it| Some(it.0) == topic) {
            // The partition may have been added, and not recreated.
            Some((topic, _)) => *topic < next_log && log >= next_log && has_read,
            None => held().any(|it| topology.is_deleted(it.0)),
        }
    }

    /// Moves the outdated offsets back, and passes their number and all offsets to `store`.
    pub(super) fn rewind_outdated<T>(
        &self,
        groups: &mut Groups,
        user: &User,
        caller: &Caller,
        mut commits: BTreeMap<Partition, Committed>,
        store: impl FnOnce(&mut Groups, usize, BTreeMap<Partition, Committed>) -> T,
    ) -> T {
        let (topology, group) = (self.cluster.topology(), groups.by_name.get(&caller.group));
        let member = group.and_then(|it| Some((it, it.membership.horizon_of(caller)?)));
        let counts_epoch_0 = user.has_exact_epochs && member.is_none();
        let mut must_reassign = false;
        let outdated = commits.iter_mut().filter_map(|(partition, it)| {
            let log = topology.logs.get(&it.log).filter(|it| it.record_epoch() > 0)?;
            let epoch = it.leader_epoch.filter(|it| *it > 0 || counts_epoch_0);
            if let Some(epoch) = epoch {
                // A cut whose offset is not known yet applies to it later.
                it.restore_epoch = it.restore_epoch.min(epoch);
                if let Some(cut) = cut_below(log, epoch, it.offset) {
                    it.offset = cut;
                    return Some(());
                }
            }
            let (group, horizon) = member?;
            let stored = group.offsets.all().get(partition);
            let own = stored.filter(|old| old.log == it.log);
            let earlier = stored.filter(|old| old.log != it.log).map(|it| it.offset);
            let earlier = earlier.or(group.deleted_offsets.get(partition).copied());
            let (sender, wanted) = ((&group.membership, caller), (partition, it.log));
            let is_replaced =
                self.holds_earlier_log(sender, wanted, horizon.next_log, earlier.is_some());
            let cut = horizon.cut(log, is_replaced)?.cast_signed();
            let own = own.map(|it| it.cut(&log.restores).unwrap_or(it.offset));
            let read = match own.or(earlier).filter(|it| *it < cut && !log.is_forced) {
                Some(behind) if cut < it.offset => behind,
                _ if epoch.is_some() => return None,
                // The group may have read beyond the cut since.
                _ => Some(cut.max(own.unwrap_or(0))).filter(|read| *read < it.offset)?,
            };
            must_reassign = true;
            match log.is_forced && !is_replaced {
                true => it.restore_epoch = it.restore_epoch.min(horizon.epoch),
                false => it.offset = read,
            }
            Some(())
        });
        let (count, now) = (outdated.count(), Instant::now());
        let result = store(groups, count, commits);
        if must_reassign {
            groups.change_members(&caller.group, now, |it| it.reassign(caller, now));
        }
        self.counters.outdated_commits.fetch_add(count as u64, Ordering::Relaxed);
        result
    }

    /// Epoch 0 may mean none. But after a cut, an offset beyond the log's end shows that it is a real epoch.
    pub(super) async fn rewind_beyond_end(&self, commits: &mut BTreeMap<Partition, Committed>) {
        let (topology, client) = (&self.cluster.topology(), self.cluster.client());
        let doubtful = commits.values_mut().filter(|it| it.leader_epoch == Some(0));
        let checks = doubtful.filter_map(|it| {
            let log = topology.logs.get(&it.log)?;
            let cut = cut_below(log, 0, it.offset)?;
            Some(async move {
                let end = self.cluster.within(END_TIMEOUT, client.end_offset(&log.name)).await;
                if matches!(end, Some(Ok(end)) if end.cast_signed() < it.offset) {
                    it.offset = cut;
                    self.counters.outdated_commits.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        join_all(checks).await;
    }
}
