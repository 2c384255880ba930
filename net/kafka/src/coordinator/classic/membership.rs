//! The members of one group, and what each of their requests does in Kafka's classic protocol: all
//! members join, their leader computes the assignments, and each member collects its own.
//! A group with the `consumer` protocol passes these requests on.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::member::{Joined, Member, Profile, Reply, Synced, answered};
use super::rebalance::Timer;
use crate::coordinator::consumer::Consumers;
use crate::coordinator::offsets::Partition;
use crate::coordinator::outdated::Horizon;
use crate::wire::Code;
use crate::wire::consumer::{decode_assignment, subscription};
use crate::wire::group::{Caller, Identity, SyncRequest, subscribed_topics};

pub(crate) const SESSION_TIMEOUTS: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(1800);
/// Includes the pending ids.
pub(crate) const MEMBER_COUNT_MAX: usize = 4096;
const PROTOCOL_COUNT_MAX: usize = 16;
/// Bytes in a member's subscriptions.
pub(crate) const METADATA_SIZE_MAX: usize = 1 << 20;
/// The memory of a pending id, without its text.
const PENDING_OVERHEAD: usize = 128;
/// The protocol type whose subscriptions name topics.
pub(crate) const CONSUMER: &str = "consumer";

/// The names are Kafka's. They appear in responses and in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    #[default]
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

#[derive(Debug, Default)]
pub(crate) struct Membership {
    pub(crate) state: State,
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) generation: i32,
    pub(crate) leader: String,
    pub(crate) members: BTreeMap<String, Box<Member>>,
    /// The ids that were handed out but have not joined yet, and when they expire.
    pub(crate) pending: BTreeMap<String, Instant>,
    pub(crate) timer: Option<Timer>,
    /// That of the last assignment.
    pub(crate) horizon: Option<Horizon>,
    /// An answer depends on a change that the next coordinator must know.
    pub(crate) needs_saving: bool,
    /// Set if the group has the `consumer` protocol. It then has all members, and `state` only says
    /// whether there are any.
    pub(crate) consumers: Option<Box<Consumers>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Join {
    pub(crate) member: String,
    /// The request had no member id, so the coordinator has chosen `member`.
    pub(crate) is_new: bool,
    /// A new member repeats its request with its id, so that a retry leaves no second member behind.
    pub(crate) confirms_id: bool,
    /// The client understands [`Joined::skips_assignment`].
    pub(crate) can_skip_assignment: bool,
    pub(crate) protocol_type: String,
    pub(crate) profile: Profile,
}

/// The topics whose offsets a group still needs.
pub(crate) enum Subscribed {
    Topics(BTreeSet<String>),
    /// A subscription cannot be parsed, or no protocol has been chosen yet.
    Unknown,
}

impl Join {
    pub(crate) fn check(&self) -> Result<(), Code> {
        let protocols = &self.profile.protocols;
        let size: usize = protocols.iter().map(|it| it.metadata.len()).sum();
        if !SESSION_TIMEOUTS.contains(&self.profile.session_timeout) {
            Err(Code::InvalidSessionTimeout)
        } else if protocols.len() > PROTOCOL_COUNT_MAX || size > METADATA_SIZE_MAX {
            Err(Code::InvalidRequest)
        } else {
            Ok(())
        }
    }
}

impl Membership {
    /// Its memory. This visits every member.
    pub(crate) fn size(&self) -> usize {
        let members = self.members.iter();
        let members = members.map(|(id, it)| id.len() + it.profile.size() + it.assignment.len());
        let pending = self.pending.keys().map(|id| PENDING_OVERHEAD + id.len());
        let sizes = members.chain(pending).chain(self.consumers.iter().map(|it| it.size()));
        self.protocol_type.len() + self.protocol.len() + sizes.sum::<usize>()
    }

    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty() || self.consumers.iter().any(|it| !it.members.is_empty())
    }

    /// Kafka's names for the group's protocol and state.
    pub(crate) fn status(&self) -> (&'static str, String) {
        match &self.consumers {
            None => ("classic", format!("{:?}", self.state)),
            Some(group) => (CONSUMER, group.state().into()),
        }
    }

    /// How much a join can add to [`Self::size`].
    pub(crate) fn growth_by_join(&self, join: &Join) -> usize {
        let before =
            self.id_before(join).map_or(0, |id| id.len() + self.members[id].profile.size());
        let before = self.consumers.as_ref().map_or(before, |it| it.size_of(&join.member));
        (join.member.len() + join.profile.size()).saturating_sub(before)
            + join.protocol_type.len().saturating_sub(self.protocol_type.len())
    }

    /// How much a sync can add to [`Self::size`].
    pub(crate) fn growth_by_sync(&self, sync: &SyncRequest) -> usize {
        if !self.awaits_assignments_from(&sync.caller.member) {
            return 0;
        }
        let before = self.members.values().map(|it| it.assignment.len()).sum();
        let after: usize = sync.assignments.values().map(Bytes::len).sum();
        after.saturating_sub(before)
    }

    fn awaits_assignments_from(&self, member: &str) -> bool {
        self.state == State::CompletingRebalance && self.leader == member
    }

    fn id_of_instance(&self, instance: &str) -> Option<&String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, it)| it.profile.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id)
    }

    /// The id under which the sender of a join is already a member.
    fn id_before(&self, join: &Join) -> Option<&String> {
        match join.is_new {
            true => self.id_of_instance(join.profile.instance.as_ref()?),
            false => self.members.get_key_value(&join.member).map(|(id, _)| id),
        }
    }

    /// Checks that a member exists, and has not been replaced by a later one with its instance id.
    fn identify(&self, id: &str, instance: Option<&str>) -> Result<(), Code> {
        let member = self.members.get(id);
        if member.is_some_and(|it| instance.is_none() || it.profile.instance.as_deref() == instance)
        {
            return Ok(());
        }
        match instance.and_then(|it| self.id_of_instance(it)) {
            Some(_) => Err(Code::FencedInstanceId),
            None => Err(Code::UnknownMemberId),
        }
    }

    /// Checks a request of a member, which also counts as a heartbeat. It is refused in state `busy`.
    fn hear(&mut self, caller: &Caller, busy: State, now: Instant) -> Result<(), Code> {
        self.identify(&caller.member, caller.instance.as_deref())?;
        self.check_generation(caller)?;
        self.member(&caller.member).session.hear(now);
        match self.state == busy {
            true => Err(Code::RebalanceInProgress),
            false => Ok(()),
        }
    }

    fn check_generation(&self, caller: &Caller) -> Result<(), Code> {
        let own = self.members[&caller.member].generation;
        let is_current = caller.generation == own.unwrap_or(self.generation);
        is_current.then_some(()).ok_or(Code::IllegalGeneration)
    }

    fn member(&mut self, id: &str) -> &mut Member {
        self.members.get_mut(id).expect("it was identified")
    }

    pub(crate) fn heartbeat(&mut self, caller: &Caller, now: Instant) -> Result<(), Code> {
        match &mut self.consumers {
            Some(group) => group.heartbeat_classic(caller, now),
            None => self.hear(caller, State::PreparingRebalance, now),
        }
    }

    /// Tools, and consumers that pick their own partitions, commit without being members.
    pub(crate) fn check_commit<'a>(
        &mut self,
        caller: &Caller,
        partitions: impl Iterator<Item = &'a Partition>,
        now: Instant,
    ) -> Result<(), Code> {
        if let Some(group) = &self.consumers {
            return group.check_commit(caller, partitions);
        }
        if caller.generation < 0 && self.state == State::Empty {
            return Ok(());
        }
        self.hear(caller, State::CompletingRebalance, now)?;
        self.check_ownership(caller, partitions)
    }

    /// After a downgrade, the members' generations differ. A member may have released a partition in its generation,
    /// and another may have received that partition since.
    fn check_ownership<'a>(
        &self,
        caller: &Caller,
        mut partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Code> {
        let member = &self.members[&caller.member];
        if member.generation.is_none() {
            return Ok(());
        }
        let own = member.partitions();
        let assigned = LazyCell::new(|| {
            BTreeSet::from_iter(self.members.values().flat_map(|it| it.partitions()))
        });
        match partitions.any(|it| !own.contains(it) && assigned.contains(it)) {
            true => Err(Code::IllegalGeneration),
            false => Ok(()),
        }
    }

    /// A producer need not name a member, and may commit in any state.
    pub(crate) fn check_transactional_commit<'a>(
        &self,
        caller: &Caller,
        partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Code> {
        let is_anonymous = caller.member.is_empty() && caller.instance.is_none();
        if caller.generation < 0 && (is_anonymous || self.state == State::Empty) {
            return Ok(());
        }
        if let Some(group) = &self.consumers {
            return match group.check_commit(caller, partitions) {
                Err(Code::StaleMemberEpoch) => Err(Code::IllegalGeneration),
                result => result,
            };
        }
        self.identify(&caller.member, caller.instance.as_deref())?;
        self.check_generation(caller)?;
        self.check_ownership(caller, partitions)
    }

    pub(crate) fn join(
        &mut self,
        join: Join,
        initial_delay: Duration,
        now: Instant,
    ) -> Result<Reply<Joined>, Code> {
        self.needs_saving |= self.consumers.take_if(|it| it.members.is_empty()).is_some();
        if let Some(group) = &mut self.consumers {
            let joined = group.join_classic(&join, &mut self.pending, now);
            // It may have replaced the last member with that protocol.
            self.as_consumers(now, |_| ());
            return joined.map(answered);
        }
        let known_id = self.id_before(&join).cloned();
        self.check_protocols(&join, known_id.as_ref())?;
        let is_static = join.profile.instance.is_some();
        if !join.is_new {
            if is_static || self.pending.remove(&join.member).is_none() {
                self.identify(&join.member, join.profile.instance.as_deref())?;
                return Ok(self.rejoin(join, now));
            }
        } else if let Some(old_id) = known_id {
            return Ok(self.replace(old_id, join, now));
        } else if self.members.len() + self.pending.len() >= MEMBER_COUNT_MAX {
            return Err(Code::GroupMaxSizeReached);
        } else if join.confirms_id && !is_static {
            let expires_at = now + join.profile.session_timeout;
            self.pending.insert(join.member, expires_at);
            return Err(Code::MemberIdRequired);
        }
        Ok(self.add(join, initial_delay, now))
    }

    /// The members must always have a protocol in common.
    fn check_protocols(&self, join: &Join, own_id: Option<&String>) -> Result<(), Code> {
        let others = || self.members.iter().filter(|(id, _)| Some(*id) != own_id);
        let is_shared = |name| others().all(|(_, it)| it.profile.metadata(name).is_some());
        let has_same_type = self.state == State::Empty || join.protocol_type == self.protocol_type;
        let is_consistent = has_same_type
            && !join.protocol_type.is_empty()
            && join.profile.protocols.iter().any(|it| is_shared(&it.name));
        is_consistent.then_some(()).ok_or(Code::InconsistentGroupProtocol)
    }

    fn add(&mut self, join: Join, initial_delay: Duration, now: Instant) -> Reply<Joined> {
        if self.members.is_empty() {
            self.leader.clone_from(&join.member);
            self.protocol_type = join.protocol_type;
        }
        let mut member = Box::new(Member::new(join.profile));
        member.is_new = true;
        let reply = member.joining.wait();
        self.members.insert(join.member, member);
        self.rebalance_for_new_member(initial_delay, now);
        reply
    }

    fn rejoin(&mut self, join: Join, now: Instant) -> Reply<Joined> {
        // The leader rejoins when the topics have changed. Any other member has missed its answer.
        let may_be_repeated = self.state == State::CompletingRebalance
            || self.state == State::Stable && self.leader != join.member;
        let member = self.member(&join.member);
        let reply = member.joining.wait();
        if may_be_repeated && member.profile.protocols == join.profile.protocols {
            let joined = self.joined(&join.member);
            self.answer_join(&join.member, joined);
        } else {
            let instance = member.profile.instance.take();
            member.profile = Profile { instance, ..join.profile };
            self.rebalance(now);
        }
        reply
    }

    /// Gives a restarted static member a new id, which fences the old process.
    fn replace(&mut self, old_id: String, join: Join, now: Instant) -> Reply<Joined> {
        let is_settled = self.state == State::Stable
            && self.leaves_partitions_unread(&old_id, &join.profile) != Some(true);
        let mut member = self.members.remove(&old_id).expect("it was found");
        member.interrupt(Code::FencedInstanceId);
        member.profile = join.profile;
        let reply = member.joining.wait();
        self.members.insert(join.member.clone(), member);
        let is_leader = self.leader == old_id;
        if is_leader {
            self.leader.clone_from(&join.member);
        }
        // During a rebalance, the leader may be assigning partitions to the old id.
        if !is_settled || self.elect_protocol() != self.protocol {
            self.rebalance(now);
            return reply;
        }
        let mut joined = self.joined(&join.member);
        if is_leader && join.can_skip_assignment {
            joined.skips_assignment = true;
        } else if is_leader {
            // The client acts as a follower, and so computes no assignments.
            (joined.leader, joined.members) = (old_id, Vec::new());
        }
        self.answer_join(&join.member, joined);
        self.needs_saving = true;
        reply
    }

    /// Whether a static member restarts with other topics, or before it has released partitions and asked for
    /// the second rebalance of the cooperative protocol. `None` unless the members are consumers.
    fn leaves_partitions_unread(&self, id: &str, new: &Profile) -> Option<bool> {
        (self.protocol_type == CONSUMER).then_some(())?;
        let member = &self.members[id];
        let (topics, kept) = subscription(member.profile.metadata(&self.protocol)?)?;
        let mut unassigned: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        for (topic, indexes) in kept.into_iter().filter(|it| !it.1.is_empty()) {
            unassigned.entry(topic).or_default().extend(indexes);
        }
        for owner in [member].into_iter().chain(self.members.values()) {
            if unassigned.is_empty() {
                break;
            }
            for (topic, indexes) in decode_assignment(&owner.assignment)?.0 {
                let mut left = unassigned.remove(&topic).unwrap_or_default();
                indexes.iter().for_each(|it| _ = left.remove(it));
                unassigned.extend((!left.is_empty()).then_some((topic, left)));
            }
        }
        Some(!unassigned.is_empty() || subscription(new.metadata(&self.protocol)?)?.0 != topics)
    }

    pub(crate) fn answer_join(&mut self, id: &str, joined: Joined) {
        let member = self.member(id);
        member.joining.answer(Ok(joined));
        member.is_new = false;
        member.renew_session();
    }

    pub(crate) fn sync(&mut self, sync: SyncRequest, now: Instant) -> Result<Reply<Synced>, Code> {
        if let Some(group) = &mut self.consumers {
            return group.sync_classic(&sync, now).map(answered);
        }
        let differs = |claimed: &Option<String>, actual| claimed.iter().any(|it| it != actual);
        let heard = self.hear(&sync.caller, State::PreparingRebalance, now);
        if matches!(heard, Ok(()) | Err(Code::RebalanceInProgress))
            && (differs(&sync.protocol_type, &self.protocol_type)
                || differs(&sync.protocol, &self.protocol))
        {
            return Err(Code::InconsistentGroupProtocol);
        }
        heard?;
        let member = self.member(&sync.caller.member);
        member.owes_sync = false;
        let reply = member.syncing.wait();
        if self.awaits_assignments_from(&sync.caller.member) {
            self.assign(&sync.assignments);
        }
        if self.state == State::Stable {
            self.answer_syncs();
        }
        Ok(reply)
    }

    /// Returns a result for each of `leaving`.
    pub(crate) fn leave(&mut self, leaving: &[Identity], now: Instant) -> Vec<Result<(), Code>> {
        if let Some(results) = self.as_consumers(now, |it| it.leave_classic(leaving)) {
            return results;
        }
        let instances = self.members.iter();
        let mut ids_by_instance: BTreeMap<String, String> = instances
            .filter_map(|(id, it)| Some((it.profile.instance.clone()?, id.clone())))
            .collect();
        let count = self.members.len();
        let results = leaving.iter().map(|it| {
            if self.pending.remove(&it.member).is_some() {
                return Ok(());
            }
            let id = it.resolve(&ids_by_instance)?;
            let mut member = self.members.remove(id).ok_or(Code::UnknownMemberId)?;
            member.interrupt(Code::UnknownMemberId);
            if let Some(instance) = &member.profile.instance {
                ids_by_instance.remove(instance);
            }
            Ok(())
        });
        let results = results.collect();
        self.continue_after_removals(count, now);
        results
    }

    /// Fails if the members are not consumers, so that any offset may be in use.
    pub(crate) fn subscribed(&self) -> Result<Subscribed, Code> {
        if let Some(group) = &self.consumers {
            return Ok(group.subscribed());
        }
        if self.state != State::Empty && self.protocol_type != CONSUMER {
            return Err(Code::NonEmptyGroup);
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            let metadata = member.profile.metadata(&self.protocol);
            match metadata.and_then(subscribed_topics) {
                Some(more) => topics.extend(more),
                None => return Ok(Subscribed::Unknown),
            }
        }
        Ok(Subscribed::Topics(topics))
    }
}

impl Subscribed {
    pub(crate) fn includes(&self, topic: &str) -> bool {
        match self {
            Self::Topics(topics) => topics.contains(topic),
            Self::Unknown => true,
        }
    }
}
