//! The classic group protocol: all members join, their leader computes the assignments, and each
//! member collects its own.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::wire::{Caller, Join};
use crate::wire::Code;

const SESSION_TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(1800);
const MEMBER_COUNT_MAX: usize = 4096;
const PROTOCOL_COUNT_MAX: usize = 16;
/// Bytes in a member's subscriptions.
const METADATA_SIZE_MAX: usize = 1 << 20;

pub(super) type Reply<T> = oneshot::Receiver<Result<T, Code>>;
type Waiter<T> = Option<oneshot::Sender<Result<T, Code>>>;

/// The names are Kafka's, and appear in responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    #[default]
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client: String,
    pub(super) host: String,
    pub(super) assignment: Vec<u8>,
    protocols: Vec<(String, Vec<u8>)>,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    /// Set by the first check after the member was last heard from.
    #[serde(skip)]
    expires_at: Option<Instant>,
    #[serde(skip)]
    joining: Waiter<Joined>,
    #[serde(skip)]
    syncing: Waiter<Bytes>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) state: State,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    pub(super) members: BTreeMap<String, Member>,
    generation: i32,
    leader: String,
    /// When the present phase of a rebalance continues without the missing members.
    #[serde(skip)]
    deadline: Option<Instant>,
    #[serde(skip)]
    has_settled: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Joined {
    pub(super) generation: i32,
    pub(super) protocol: String,
    pub(super) leader: String,
    /// For the leader: each member's id, instance id and subscription.
    pub(super) members: Vec<(String, Option<String>, Bytes)>,
}

fn answer<T>(waiter: &mut Waiter<T>, result: Result<T, Code>) {
    if let Some(waiter) = waiter.take() {
        let _ = waiter.send(result);
    }
}

/// A repeated request replaces the earlier one.
fn wait<T>(waiter: &mut Waiter<T>) -> Reply<T> {
    answer(waiter, Err(Code::RebalanceInProgress));
    let (sender, reply) = oneshot::channel();
    *waiter = Some(sender);
    reply
}

impl Member {
    pub(super) fn metadata(&self, protocol: &str) -> Option<&[u8]> {
        self.protocols
            .iter()
            .find(|(name, _)| name == protocol)
            .map(|(_, metadata)| &metadata[..])
    }
}

impl Membership {
    /// Whether a rebalance has ended since the last call.
    pub(super) fn take_settled(&mut self) -> bool {
        std::mem::take(&mut self.has_settled)
    }

    fn id_of_instance(&self, instance: &Option<String>) -> Option<String> {
        instance.as_ref()?;
        self.members
            .iter()
            .find(|(_, it)| it.instance == *instance)
            .map(|(id, _)| id.clone())
    }

    /// An unknown id joins as a new member. With `is_restart`, it replaces the one with its instance id.
    pub(super) fn join(
        &mut self,
        caller: &Caller,
        is_restart: bool,
        join: Join,
        client: &str,
        host: String,
    ) -> Result<Reply<Joined>, Code> {
        if !SESSION_TIMEOUTS.contains(&join.session_timeout) {
            return Err(Code::InvalidSessionTimeout);
        }
        if join.protocols.len() > PROTOCOL_COUNT_MAX
            || join.protocols.iter().map(|it| it.1.len()).sum::<usize>() > METADATA_SIZE_MAX
        {
            return Err(Code::InvalidRequest);
        }
        let replaced = self
            .id_of_instance(&caller.instance)
            .filter(|id| *id != caller.member);
        if replaced.is_some() && !is_restart {
            return Err(Code::FencedInstanceId);
        }
        let others = || {
            self.members
                .iter()
                .filter(|(id, _)| **id != caller.member && Some(*id) != replaced.as_ref())
        };
        let is_shared =
            |(name, _): &(String, _)| others().all(|(_, it)| it.metadata(name).is_some());
        if !join.protocols.iter().any(is_shared)
            || others().next().is_some() && join.protocol_type != self.protocol_type
        {
            return Err(Code::InconsistentGroupProtocol);
        }
        if others().count() >= MEMBER_COUNT_MAX {
            return Err(Code::GroupMaxSizeReached);
        }
        replaced.inspect(|id| self.remove(id, Code::FencedInstanceId));

        let member = self.members.entry(caller.member.clone()).or_default();
        // The leader rejoins when the topics have changed. Any other member has only missed its reply.
        let is_repeated = member.protocols == join.protocols
            && (self.state == State::CompletingRebalance
                || self.state == State::Stable && self.leader != caller.member);
        (member.instance, member.client, member.host) =
            (caller.instance.clone(), client.into(), host);
        (member.session_timeout, member.rebalance_timeout) =
            (join.session_timeout, join.rebalance_timeout);
        (member.protocols, self.protocol_type) = (join.protocols, join.protocol_type);
        let reply = wait(&mut member.joining);
        if is_repeated {
            self.answer_joins()
        } else {
            self.rebalance()
        }
        Ok(reply)
    }

    /// Starts a rebalance unless one is being prepared, and ends that phase if all members have joined.
    fn rebalance(&mut self) {
        if self.state != State::PreparingRebalance {
            self.enter(State::PreparingRebalance);
            self.members
                .values_mut()
                .for_each(|it| answer(&mut it.syncing, Err(Code::RebalanceInProgress)));
        }
        if self.members.values().any(|it| it.joining.is_none()) {
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        let Some((id, leader)) = self
            .members
            .get_key_value(&self.leader)
            .or(self.members.first_key_value())
        else {
            self.protocol.clear();
            return self.enter(State::Empty);
        };
        let mut shared = leader
            .protocols
            .iter()
            .filter(|(name, _)| self.members.values().all(|it| it.metadata(name).is_some()));
        (self.leader, self.protocol) = (
            id.clone(),
            shared
                .next()
                .map(|(name, _)| name.clone())
                .unwrap_or_default(),
        );
        self.enter(State::CompletingRebalance);
        self.answer_joins();
    }

    fn enter(&mut self, state: State) {
        (self.state, self.deadline) = (state, None);
        self.has_settled = matches!(state, State::Empty | State::Stable);
    }

    fn answer_joins(&mut self) {
        let subscription =
            |it: &Member| Bytes::copy_from_slice(it.metadata(&self.protocol).unwrap_or_default());
        let mut all: Vec<_> = self
            .members
            .iter()
            .map(|(id, it)| (id.clone(), it.instance.clone(), subscription(it)))
            .collect();
        for (id, member) in self
            .members
            .iter_mut()
            .filter(|(_, it)| it.joining.is_some())
        {
            let members = if *id == self.leader {
                std::mem::take(&mut all)
            } else {
                Vec::new()
            };
            let joined = Joined {
                generation: self.generation,
                protocol: self.protocol.clone(),
                leader: self.leader.clone(),
                members,
            };
            answer(&mut member.joining, Ok(joined));
            member.expires_at = None;
        }
    }

    /// Checks a request of a member, which also counts as a heartbeat. It is refused in state `busy`.
    pub(super) fn check(&mut self, caller: &Caller, busy: State) -> Result<&mut Member, Code> {
        if !self.members.contains_key(&caller.member)
            && self.id_of_instance(&caller.instance).is_some()
        {
            return Err(Code::FencedInstanceId);
        }
        let member = self
            .members
            .get_mut(&caller.member)
            .ok_or(Code::UnknownMemberId)?;
        if caller.generation != self.generation {
            return Err(Code::IllegalGeneration);
        }
        member.expires_at = None;
        if self.state == busy {
            Err(Code::RebalanceInProgress)
        } else {
            Ok(member)
        }
    }

    pub(super) fn sync(
        &mut self,
        caller: &Caller,
        assignments: Vec<(String, Bytes)>,
    ) -> Result<Reply<Bytes>, Code> {
        let reply = wait(&mut self.check(caller, State::PreparingRebalance)?.syncing);
        if self.state == State::CompletingRebalance && caller.member == self.leader {
            let assignments = BTreeMap::from_iter(assignments);
            for (id, member) in &mut self.members {
                member.assignment = assignments
                    .get(id)
                    .map(|it| it.to_vec())
                    .unwrap_or_default();
            }
            self.enter(State::Stable);
        }
        for member in self
            .members
            .values_mut()
            .filter(|it| self.state == State::Stable && it.syncing.is_some())
        {
            answer(&mut member.syncing, Ok(member.assignment.clone().into()));
        }
        Ok(reply)
    }

    pub(super) fn leave(&mut self, id: &str, instance: &Option<String>) -> Result<(), Code> {
        match self.id_of_instance(instance) {
            Some(found) if !id.is_empty() && found != id => return Err(Code::FencedInstanceId),
            Some(found) => self.remove(&found, Code::UnknownMemberId),
            None if self.members.contains_key(id) => self.remove(id, Code::UnknownMemberId),
            None => return Err(Code::UnknownMemberId),
        }
        self.rebalance();
        Ok(())
    }

    fn remove(&mut self, id: &str, reason: Code) {
        if let Some(mut member) = self.members.remove(id) {
            answer(&mut member.joining, Err(reason));
            answer(&mut member.syncing, Err(reason));
        }
    }

    /// Removes the members that are silent, or that hold up a rebalance.
    pub(super) fn expire(&mut self, now: Instant) {
        let Some(timeout) = self.members.values().map(|it| it.rebalance_timeout).max() else {
            return;
        };
        let is_overdue =
            self.state != State::Stable && *self.deadline.get_or_insert(now + timeout) < now;
        let count = self.members.len();
        self.members.retain(|_, it| {
            let is_waiting = it.joining.is_some() || it.syncing.is_some();
            is_waiting
                || !is_overdue && *it.expires_at.get_or_insert(now + it.session_timeout) > now
        });
        if self.members.len() < count {
            self.rebalance();
        }
    }
}
