//! ConsumerGroupHeartbeat, by which a member joins, subscribes, reports its partitions and leaves.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::assignor::Assignor;
use super::member::Details;
use super::{Consumers, Topics, topic_size};
use crate::coordinator::classic::membership::{MEMBER_COUNT_MAX, METADATA_SIZE_MAX, Membership};
use crate::coordinator::quota::Owner;
use crate::coordinator::table::{Groups, NAME_SIZE_MAX};
use crate::wire::consumer::{Heartbeat, JOIN, LEAVE, PARK, Part};
use crate::wire::{Code, Error};

/// A member learns only from a heartbeat's reply that it must give up a partition.
const INTERVAL: Duration = Duration::from_secs(1);
/// A large group sends at most one heartbeat in this time.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(1);
/// For a member that has just begun to wait for partitions.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// What the listener knows about a heartbeat.
pub(crate) struct Sender<'a> {
    pub(crate) client: &'a str,
    pub(crate) host: &'a str,
    pub(crate) session_timeout: Duration,
    pub(crate) topics: &'a Topics,
    pub(crate) may_read: &'a dyn Fn(&str) -> bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) epoch: i32,
    pub(crate) interval: Duration,
    /// `None` if the member already knows it.
    pub(crate) assignment: Option<Vec<Part>>,
}

/// The time between the heartbeats of a member that has its partitions.
pub(crate) fn heartbeat_interval(session_timeout: Duration, member_count: usize) -> Duration {
    INTERVAL.max(INTERVAL_PER_MEMBER * member_count as u32).min(session_timeout / 3)
}

fn check(request: &Heartbeat) -> Result<(), Error> {
    let is_blank = |it: &Option<String>| it.as_ref().is_some_and(|it| it.trim().is_empty());
    let names_size: usize = request.names.iter().flatten().map(String::len).sum();
    let joins = request.epoch == JOIN;
    let cause = if !(1..=NAME_SIZE_MAX).contains(&request.group.len()) {
        "a group id has 1 to 1,024 bytes"
    } else if request.member.is_empty() || is_blank(&request.instance) || is_blank(&request.rack) {
        "a member id, instance id or rack cannot be empty"
    } else if request.epoch < PARK || request.epoch == PARK && request.instance.is_none() {
        "the member epoch is invalid"
    } else if joins && request.owned.as_ref().is_none_or(|it| !it.is_empty()) {
        "a member must join with an empty list of partitions"
    } else if joins && request.rebalance_timeout.is_none() {
        "a member must join with a rebalance timeout"
    } else if joins && request.names.is_none() && request.pattern.is_none() {
        "a member must join with topics or a pattern"
    } else if names_size > METADATA_SIZE_MAX {
        "the names of the subscribed topics exceed 1 MiB"
    } else if let Some(name) = &request.assignor
        && Assignor::named(name).is_none()
    {
        let cause = format!("there is no assignor {name:.100}; use uniform or range");
        return Err(Error::new(Code::UnsupportedAssignor, cause));
    } else {
        return Ok(());
    };
    Err(Error::new(Code::InvalidRequest, cause))
}

/// What a request makes of a member's details, or `None` if it leaves them as they are.
fn changed_details(
    old: Option<&Details>,
    request: &Heartbeat,
    sender: &Sender<'_>,
) -> Result<Option<Details>, Error> {
    let none = Details::default();
    let old = old.filter(|_| request.epoch != JOIN).unwrap_or(&none);
    let pattern = request.pattern.as_ref().unwrap_or(&old.pattern);
    let mut matched = sender.topics.matching(pattern)?;
    matched.retain(|name| (sender.may_read)(name));
    let assignor = request.assignor.as_deref().and_then(Assignor::named);
    let is_brief = request.names.is_none()
        && request.pattern.is_none()
        && request.rebalance_timeout.is_none()
        && request.rack.is_none()
        && assignor.is_none();
    if request.epoch < JOIN
        || is_brief
            && old.matched.iter().eq(&matched)
            && old.session_timeout == sender.session_timeout
    {
        return Ok(None);
    }
    Ok(Some(Details {
        instance: old.instance.clone().or(request.instance.clone()),
        client: sender.client.into(),
        host: sender.host.into(),
        rack: request.rack.clone().or(old.rack.clone()),
        session_timeout: sender.session_timeout,
        rebalance_timeout: request.rebalance_timeout.unwrap_or(old.rebalance_timeout),
        names: request.names.as_ref().unwrap_or(&old.names).clone(),
        pattern: pattern.clone(),
        matched: matched.into_iter().map(String::from).collect(),
        assignor: assignor.or(old.assignor),
        protocols: Vec::new(),
    }))
}

impl Groups {
    pub(in crate::coordinator) fn consumer_heartbeat(
        &mut self,
        user: &Owner,
        request: &Heartbeat,
        sender: &Sender<'_>,
        now: Instant,
    ) -> Result<Answer, Error> {
        check(request)?;
        let (name, id, none) = (&request.group, &request.member, Consumers::default());
        let group = self.by_name.get(name);
        let group = group.and_then(|it| it.membership.consumers.as_deref());
        let group = group.unwrap_or(&none);
        if request.epoch != JOIN {
            group.identify(id, request.instance.as_deref())?;
        }
        let old = group.members.get(id).map(|it| &it.details);
        let details = changed_details(old, request, sender)?;
        let growth = details.as_ref().map_or(0, |it| group.growth(id, it, sender.topics));
        // A member is not refused because a new topic matches its pattern.
        let subscribes = request.names.is_some() || request.pattern.is_some();
        if subscribes && !self.has_room(name, user, growth) {
            let cause = "the memory for groups is used up; see the server log";
            return Err(Error::new(Code::GroupMaxSizeReached, cause));
        }
        self.edit_as(name, user, |groups| {
            groups.create(name, now);
            let run = |it: &mut Membership| {
                it.upgrade(sender.topics)?;
                let result = it.as_consumers(now, |it| it.heartbeat(request, details, sender, now));
                result.expect("it was upgraded")
            };
            groups.change_members(name, now, run).expect("it was created")
        })
    }
}

impl Consumers {
    /// How much these details of a member add to [`Self::size`].
    fn growth(&self, id: &str, details: &Details, all: &Topics) -> usize {
        let replaced = details.instance.as_ref().and_then(|it| self.id_of_instance(it));
        let before = self.size_of(replaced.map_or(id, String::as_str));
        let topics = details.topics().filter(|it| !self.topics.contains_key(*it));
        let topics = topics.filter_map(|name| Some(topic_size(name, all.get(name)?)));
        (details.size(id) + topics.sum::<usize>()).saturating_sub(before)
    }

    fn heartbeat(
        &mut self,
        request: &Heartbeat,
        details: Option<Details>,
        sender: &Sender<'_>,
        now: Instant,
    ) -> Result<Answer, Error> {
        let id = &request.member;
        // Otherwise the request may be late, and its partitions count for nothing.
        let is_current = match request.epoch {
            JOIN => self.join(request)?,
            LEAVE | PARK => return Ok(self.leave(request, now)),
            _ => self.confirm(request)?,
        };
        let usual = heartbeat_interval(sender.session_timeout, self.members.len());
        let mut has_changed = false;
        if let Some(details) = details {
            // The other members with this pattern find a new topic at their next heartbeats.
            let old = &self.members[id].details;
            if !self.needs_targets && request.pattern.is_none() && old.matched != details.matched {
                self.paused_until = Some(now + usual);
            }
            self.describe(id, details);
            has_changed = self.revoke_unsubscribed(id);
        }
        self.resolve(sender.topics, now);
        self.update_targets(now);
        has_changed |= is_current && self.reconcile(id, request.owned.as_ref());
        if request.epoch == JOIN && is_current && self.needs_targets {
            // An earlier member with this id may have had the group's epoch.
            self.advance(id);
        }
        let waited = self.computed_at.map_or(usual, |at| now.saturating_duration_since(at));
        let needs_targets = self.needs_targets;
        let member = self.member(id);
        member.session.hear(now);
        if request.epoch == JOIN {
            let epoch = member.epoch;
            member.assigned.values_mut().for_each(|it| *it = epoch);
            member.confirmed = if is_current { epoch } else { member.confirmed };
        }
        // Clients send all fields after an error, and so after a lost reply.
        let is_full = request.rebalance_timeout.is_some() && request.owned.is_some();
        let must_tell = has_changed || is_full || !is_current || !member.revoking.is_empty();
        let is_waiting = !member.has_target() || needs_targets && member.assigned.is_empty();
        Ok(Answer {
            epoch: member.epoch,
            interval: match is_waiting {
                true => (waited / 8).max(INTERVAL_MIN).min(usual),
                false => usual,
            },
            assignment: must_tell.then(|| member.assigned.keys().copied().collect()),
        })
    }

    /// Returns whether the member is new, so that it cannot own anything.
    fn join(&mut self, request: &Heartbeat) -> Result<bool, Error> {
        let id = &request.member;
        if let Some(member) = self.members.get(id) {
            if member.details.instance != request.instance || member.details.is_classic() {
                let cause = "another member has this member id";
                return Err(Error::new(Code::InvalidRequest, cause));
            }
            // It has lost its partitions, or this is a late copy of its request. In both cases it may
            // have them all, until it gives them up in the new epoch.
            let member = self.edit(id);
            member.assigned.append(&mut member.revoking);
            (member.is_parked, member.due_at) = (false, None);
            self.advance(id);
            return Ok(false);
        }
        let instance = request.instance.as_ref();
        let replaced = instance.and_then(|it| self.id_of_instance(it)).cloned();
        match replaced.as_ref().map(|it| &self.members[it]) {
            // A classic static member does not say that it leaves.
            Some(it) if !it.is_parked && !it.details.is_classic() => {
                return Err(Code::UnreleasedInstanceId.into());
            }
            None if self.members.len() >= MEMBER_COUNT_MAX => {
                let cause = format!("a group has at most {MEMBER_COUNT_MAX} members");
                return Err(Error::new(Code::GroupMaxSizeReached, cause));
            }
            _ => self.admit(id, replaced.as_deref()),
        }
        Ok(true)
    }

    fn leave(&mut self, request: &Heartbeat, now: Instant) -> Answer {
        if request.epoch == PARK {
            self.vacate(&request.member);
            let member = self.member(&request.member);
            member.is_parked = true;
            member.session.hear(now);
        } else {
            self.remove(&request.member);
        }
        Answer { epoch: request.epoch, ..Answer::default() }
    }

    /// Checks the epoch of a heartbeat, and returns whether it is the latest.
    fn confirm(&mut self, request: &Heartbeat) -> Result<bool, Error> {
        let member = &self.members[&request.member];
        let is_current = request.epoch == member.epoch;
        let is_within = |owned: &BTreeSet<Part>| {
            owned
                .iter()
                .all(|it| member.assigned.contains_key(it) || member.revoking.contains_key(it))
        };
        let has_missed_reply = (member.confirmed..member.epoch).contains(&request.epoch)
            && request.owned.as_ref().is_none_or(is_within);
        if member.is_parked || member.details.is_classic() || !(is_current || has_missed_reply) {
            return Err(Code::FencedMemberEpoch.into());
        }
        // It is stored with the next change. An older value only fences less.
        self.member(&request.member).confirmed = request.epoch;
        Ok(is_current)
    }
}
