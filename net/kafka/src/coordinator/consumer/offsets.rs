//! Which members may commit and fetch offsets.

use super::{Consumer, Consumers};
use crate::coordinator::classic::membership::Subscribed;
use crate::coordinator::offsets::Partition;
use crate::wire::Code;
use crate::wire::consumer::Part;
use crate::wire::group::Caller;

fn stale(member: &Consumer) -> Code {
    match member.details.is_classic() {
        true => Code::IllegalGeneration,
        false => Code::StaleMemberEpoch,
    }
}

impl Consumers {
    /// An earlier epoch is good for the partitions that the member has owned ever since (KIP-1251).
    /// A classic member may start again from its committed offsets in each generation.
    pub(in crate::coordinator) fn check_commit<'a>(
        &self,
        caller: &Caller,
        mut partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Code> {
        if caller.generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        let member = self.identify(&caller.member, caller.instance.as_deref())?;
        let part = |it: &Partition| self.topic_id(&it.topic).map(|topic| (topic, it.index));
        let since = |it: Part| member.assigned.get(&it).or(member.revoking.get(&it));
        let is_current = caller.generation == member.epoch;
        let is_valid = if !member.details.is_classic() {
            let has_kept = |since: &i32| (*since..member.epoch).contains(&caller.generation);
            is_current || partitions.all(|it| part(it).and_then(since).is_some_and(has_kept))
        } else if member.confirmed < member.epoch {
            // Its generation is from before the upgrade, and it may have released partitions in it.
            let is_foreign = |it: Part| self.owned.contains(&it) && since(it).is_none();
            is_current && !partitions.filter_map(part).any(is_foreign)
        } else {
            is_current
        };
        (is_valid && !member.is_parked).then_some(()).ok_or(stale(member))
    }

    pub(in crate::coordinator) fn check_fetch(&self, id: &str, epoch: i32) -> Result<(), Code> {
        let member = self.identify(id, None)?;
        let is_valid = (member.confirmed..=member.epoch).contains(&epoch);
        is_valid.then_some(()).ok_or(stale(member))
    }

    pub(in crate::coordinator) fn subscribed(&self) -> Subscribed {
        let names = self.members.values().flat_map(|it| it.details.topics());
        Subscribed::Topics(names.cloned().collect())
    }
}
