//! A group with the `consumer` protocol (KIP-848); no I/O and no clock.
//!
//! The coordinator computes a target for each member. A member first confirms what it gives up, and
//! then gains the partitions of its target as others release them. So no partition has two owners,
//! and those that stay are never paused.
//!
//! Every gain and release gives the member a new epoch, and only a heartbeat with that epoch can
//! release a partition. One that arrives late therefore cannot.
//!
//! | module | job |
//! | --- | --- |
//! | `heartbeat` | joining, leaving and subscribing |
//! | `classic` | classic members in such a group, and the change of a group's protocol |
//! | `offsets` | who may commit and fetch offsets |
//! | `assignor`, `topics` | targets, and what they are computed from |
//! | `member`, `stored` | a member, and the changes that go to the log |

mod assignor;
mod classic;
mod heartbeat;
mod member;
mod offsets;
mod stored;
#[cfg(test)]
mod tests;
mod topics;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ringwood_core::id::GroupId;

use self::assignor::{Assignor, Reader};
pub(crate) use self::heartbeat::heartbeat_interval;
pub(super) use self::heartbeat::{Answer, Sender};
pub(super) use self::member::Consumer;
use self::member::{Details, Holdings};
pub(super) use self::stored::Stored;
use self::topics::Topic;
pub(crate) use self::topics::Topics;
use crate::wire::Code;
use crate::wire::consumer::Part;

/// The memory of a topic without its name, and of a partition in a target and with its owner.
const TOPIC_OVERHEAD: usize = 96;
const PARTITION_OVERHEAD: usize = 64;
/// After computing targets, a group waits this long for each partition and subscribed topic. That
/// bounds its share of the coordinator's time while members come and go.
const PAUSE_PER_ITEM: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Consumers {
    /// No member's is higher.
    pub(super) epoch: i32,
    /// The members or their topics have changed since the targets were computed.
    pub(super) needs_targets: bool,
    pub(super) members: BTreeMap<String, Box<Consumer>>,
    /// The topics that members subscribe to or still own.
    topics: BTreeMap<String, Topic>,
    /// The partitions that have an owner.
    owned: BTreeSet<Part>,
    /// The revision of [`Topics`] that `topics` follows, unless a subscription has changed since.
    resolved: Option<u64>,
    computed_at: Option<Instant>,
    paused_until: Option<Instant>,
    /// The members that differ from the log; `None` if nothing does.
    unsaved: RefCell<Option<BTreeSet<String>>>,
}

fn topic_size(name: &str, topic: Topic) -> usize {
    TOPIC_OVERHEAD + name.len() + topic.count as usize * PARTITION_OVERHEAD
}

impl Consumers {
    /// Its memory. This visits every member.
    pub(super) fn size(&self) -> usize {
        let topics = self.topics.iter().map(|(name, it)| topic_size(name, *it));
        topics.chain(self.members.values().map(|it| it.size)).sum()
    }

    pub(super) fn size_of(&self, id: &str) -> usize {
        self.members.get(id).map_or(0, |it| it.size)
    }

    /// Kafka's name for it. A classic member gets a new epoch only when its partitions change.
    pub(super) fn state(&self) -> &'static str {
        let is_current = |it: &Consumer| it.epoch == self.epoch || it.details.is_classic();
        let mut members = self.members.values();
        if self.members.is_empty() {
            "Empty"
        } else if self.needs_targets {
            "Assigning"
        } else if members.all(|it| is_current(it) && it.has_target() && !it.is_parked) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// The one that most members ask for.
    pub(super) fn assignor(&self) -> Assignor {
        let wishes = || self.members.values().flat_map(|it| it.details.assignor);
        let votes = |it: &Assignor| wishes().filter(|wish| wish == it).count();
        let winner = Assignor::ALL.into_iter().rev().max_by_key(votes);
        winner.unwrap_or_default()
    }

    /// Returns a function that sorts partitions under their topics' names, without deleted topics.
    pub(super) fn namer<'a>(
        &'a self,
    ) -> impl Fn(&mut dyn Iterator<Item = &Part>) -> BTreeMap<&'a str, Vec<i32>> {
        let names = self.topics.iter().map(|(name, it)| (it.id, name.as_str()));
        let names = BTreeMap::from_iter(names);
        move |parts| {
            let mut named: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
            for (name, index) in parts.filter_map(|it| Some((*names.get(&it.0)?, it.1))) {
                named.entry(name).or_default().push(index);
            }
            named
        }
    }

    pub(super) fn topic_id(&self, name: &str) -> Option<GroupId> {
        Some(self.topics.get(name)?.id)
    }

    fn id_of_instance(&self, instance: &str) -> Option<&String> {
        let mut members = self.members.iter();
        let found = members.find(|(_, it)| it.details.instance.as_deref() == Some(instance));
        found.map(|(id, _)| id)
    }

    /// Checks that a member exists, and has not been replaced by a later one with its instance id.
    fn identify(&self, id: &str, instance: Option<&str>) -> Result<&Consumer, Code> {
        match self.members.get(id) {
            Some(it) if instance.is_none() || it.details.instance.as_deref() == instance => Ok(it),
            _ if instance.is_some_and(|it| self.id_of_instance(it).is_some()) => {
                Err(Code::FencedInstanceId)
            }
            _ => Err(Code::UnknownMemberId),
        }
    }

    /// For changes that need not be stored.
    fn member(&mut self, id: &str) -> &mut Consumer {
        self.members.get_mut(id).expect("it was identified")
    }

    fn edit(&mut self, id: &str) -> &mut Consumer {
        self.unsaved.get_mut().get_or_insert_default().insert(id.into());
        self.member(id)
    }

    /// Adds a member, which takes the place of the static member `replaced` if there is one.
    fn admit(&mut self, id: &str, replaced: Option<&str>) {
        let member = replaced.and_then(|old_id| {
            self.vacate(old_id);
            self.members.remove(old_id)
        });
        self.needs_targets |= member.is_none();
        self.members.insert(id.into(), member.unwrap_or_default());
        let member = self.edit(id);
        (member.epoch, member.is_parked, member.horizon) = (0, false, None);
        member.size = member.details.size(id);
    }

    /// The process of a static member has ended, so what it was to give up is free.
    fn vacate(&mut self, id: &str) {
        let member = self.edit(id);
        let mut released = std::mem::take(&mut member.revoking);
        released.extend(member.assigned.extract_if(.., |it, _| !member.target.contains(it)));
        (member.must_rejoin, member.due_at) = (false, None);
        self.release(&released);
    }

    fn release(&mut self, parts: &Holdings) {
        for part in parts.keys() {
            self.owned.remove(part);
        }
    }

    fn remove(&mut self, id: &str) {
        self.edit(id).target.clear();
        self.vacate(id);
        self.members.remove(id);
        (self.needs_targets, self.resolved) = (true, None);
        if self.members.is_empty() {
            self.topics.clear();
        }
    }

    fn describe(&mut self, id: &str, details: Details) {
        let old = &self.members[id].details;
        if *old == details {
            return;
        }
        if !old.topics().eq(details.topics()) || old.assignor != details.assignor {
            (self.needs_targets, self.resolved) = (true, None);
        }
        let member = self.edit(id);
        (member.size, member.details) = (details.size(id), details);
    }

    /// Asks a member to give up the topics that it has left, without waiting for new targets. Returns
    /// whether it had any.
    fn revoke_unsubscribed(&mut self, id: &str) -> bool {
        let member = &self.members[id];
        let topics = BTreeSet::from_iter(member.details.topics().flat_map(|it| self.topic_id(it)));
        let is_left = |it: &Part| !topics.contains(&it.0);
        let has_any = member.assigned.keys().chain(&member.target).any(is_left);
        if has_any {
            self.needs_targets = true;
            let member = self.edit(id);
            member.target.retain(|it| !is_left(it));
            member.revoking.extend(member.assigned.extract_if(.., |it, _| is_left(it)));
        }
        has_any
    }

    /// Asks a member to give up all partitions. It then gains those of its target again.
    pub(super) fn revoke_all(&mut self, id: &str) {
        let member = self.edit(id);
        member.revoking.append(&mut member.assigned);
    }

    /// Gives a member an epoch that it has not had.
    fn advance(&mut self, id: &str) -> i32 {
        self.epoch = self.epoch.max(self.members[id].epoch.saturating_add(1));
        self.edit(id).epoch = self.epoch;
        self.epoch
    }

    /// Takes a member one step toward its target. `kept` is what it says that it owns, if it does.
    /// Returns whether its assignment has changed.
    fn reconcile(&mut self, id: &str, kept: Option<&BTreeSet<Part>>) -> bool {
        let keeps_any =
            |parts: &Holdings| parts.keys().any(|part| kept.is_none_or(|kept| kept.contains(part)));
        let member = self.member(id);
        if keeps_any(&member.revoking) {
            return false;
        }
        let mut released = std::mem::take(&mut member.revoking);
        let lost = member.assigned.extract_if(.., |it, _| !member.target.contains(it));
        let lost = Holdings::from_iter(lost);
        let (has_lost, must_revoke) = (!lost.is_empty(), keeps_any(&lost));
        member.due_at = None;
        match must_revoke {
            true => self.edit(id).revoking = lost,
            false => released.extend(lost),
        }
        self.release(&released);
        let member = &self.members[id];
        let free = member.target.difference(&self.owned).copied();
        let gained = Vec::from_iter(free.take_while(|_| !must_revoke));
        let is_behind = member.epoch < self.epoch && !must_revoke;
        if is_behind || !released.is_empty() || !gained.is_empty() {
            let epoch = self.advance(id);
            let member = self.member(id);
            member.horizon = member.horizon.filter(|_| !member.assigned.is_empty());
            member.assigned.extend(gained.iter().map(|part| (*part, epoch)));
            self.owned.extend(&gained);
        }
        has_lost || !gained.is_empty()
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|it| now < it)
    }

    /// Looks up the members' topics, if they or the subscriptions may have changed.
    fn resolve(&mut self, all: &Topics, now: Instant) {
        if self.resolved == all.revision || self.is_paused(now) {
            return;
        }
        let is_owned = |id| self.owned.range((id, 0)..(id, i32::MAX)).next().is_some();
        let owned = self.topics.iter().filter(|(_, it)| is_owned(it.id));
        let mut names = BTreeSet::from_iter(owned.map(|(name, _)| name));
        names.extend(self.members.values().flat_map(|it| it.details.topics()));
        let topics = names.into_iter();
        let topics = topics.filter_map(|name| all.get(name).map(|it| (name.clone(), it)));
        let topics = BTreeMap::from_iter(topics);
        if topics != self.topics {
            (self.topics, self.needs_targets) = (topics, true);
        }
        self.resolved = all.revision;
    }

    fn are_targets_due(&self, now: Instant) -> bool {
        self.needs_targets && !self.members.is_empty() && !self.is_paused(now)
    }

    fn update_targets(&mut self, now: Instant) {
        if !self.are_targets_due(now) {
            return;
        }
        // A static member keeps its place in the order when it restarts.
        let mut members = Vec::from_iter(&self.members);
        members.sort_by_key(|(_, it)| (it.details.instance.is_none(), &it.details.instance));
        let readers = Vec::from_iter(members.iter().map(|(_, it)| Reader {
            topics: it.details.topics().flat_map(|name| self.topic_id(name)).collect(),
            target: &it.target,
        }));
        let counts = self.topics.values().map(|it| (it.id, it.count)).collect();
        let targets = self.assignor().assign(&counts, &readers);
        let items = readers.iter().zip(&targets);
        let item_count: usize = items.map(|(it, parts)| it.topics.len() + parts.len()).sum();
        let changes = members.into_iter().zip(targets);
        let changes = changes.filter_map(|((id, member), target)| {
            let target = BTreeSet::from_iter(target);
            (target != member.target).then(|| (id.clone(), target))
        });
        for (id, target) in Vec::from_iter(changes) {
            self.edit(&id).target = target;
            if self.members[&id].is_parked {
                self.vacate(&id);
            }
        }
        (self.epoch, self.needs_targets) = (self.epoch.saturating_add(1), false);
        self.computed_at = Some(now);
        self.paused_until = Some(now + PAUSE_MAX.min(PAUSE_PER_ITEM * item_count as u32));
        self.unsaved.get_mut().get_or_insert_default();
    }

    /// Whether [`Self::expire`] has anything to do.
    pub(super) fn has_timeout(&mut self, now: Instant) -> bool {
        self.members.values_mut().any(|it| it.has_expired(now)) || self.are_targets_due(now)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        let members = self.members.iter_mut();
        let expired = members.filter_map(|(id, it)| it.has_expired(now).then(|| id.clone()));
        for id in Vec::from_iter(expired) {
            self.remove(&id);
        }
        self.update_targets(now);
    }
}
