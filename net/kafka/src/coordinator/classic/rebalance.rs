//! The phases of a rebalance, and their timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::member::{Joined, Member, Subscription, Synced};
use super::membership::{CONSUMER, Membership, State};
use crate::wire::Code;
use crate::wire::consumer::{Named, decode_assignment, encode_assignment, subscription};

/// The strategy whose members keep their partitions during a rebalance, and need no data with them.
const COOPERATIVE: &str = "cooperative-sticky";

/// The end of the present phase.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timer {
    at: Instant,
    /// Set in the first rebalance of an empty group, which always waits for its timer.
    initial: Option<InitialDelay>,
}

/// Members that start together should need only one rebalance.
#[derive(Clone, Copy, Debug)]
struct InitialDelay {
    /// The timer is extended by this for as long as members keep arriving.
    step: Duration,
    ends_by: Instant,
    has_new_member: bool,
}

fn partitions(named: &Named) -> impl Iterator<Item = (&str, i32)> {
    named.iter().flat_map(|(topic, indexes)| indexes.iter().map(move |it| (topic.as_str(), *it)))
}

impl Membership {
    fn rebalance_timeout(&self) -> Duration {
        let timeouts = self.members.values().map(|it| it.profile.rebalance_timeout);
        timeouts.max().unwrap_or_default()
    }

    pub(crate) fn start_timer(&mut self, now: Instant) {
        self.timer = Some(Timer { at: now + self.rebalance_timeout(), initial: None });
    }

    pub(crate) fn rebalance_for_new_member(&mut self, initial_delay: Duration, now: Instant) {
        if let Some(initial) = self.timer.as_mut().and_then(|it| it.initial.as_mut()) {
            initial.has_new_member = true;
        } else if self.state == State::Empty && !initial_delay.is_zero() {
            self.state = State::PreparingRebalance;
            self.timer = Some(Timer {
                at: now + initial_delay,
                initial: Some(InitialDelay {
                    step: initial_delay,
                    ends_by: now + self.rebalance_timeout(),
                    has_new_member: false,
                }),
            });
        } else {
            self.rebalance(now);
        }
    }

    /// Starts the join phase unless it is under way, and ends it if all members have joined.
    pub(crate) fn rebalance(&mut self, now: Instant) {
        if self.state != State::PreparingRebalance {
            self.state = State::PreparingRebalance;
            self.start_timer(now);
            for member in self.members.values_mut() {
                if member.syncing.is_waiting() {
                    member.syncing.answer(Err(Code::RebalanceInProgress));
                    member.renew_session();
                }
            }
        }
        if self.timer.is_none_or(|it| it.initial.is_none())
            && self.pending.is_empty()
            && self.members.values().all(|it| it.joining.is_waiting())
        {
            self.end_join_phase(now);
        }
    }

    /// `count` is the number of members before the removals. Pending ids may also have been removed.
    pub(crate) fn continue_after_removals(&mut self, count: usize, now: Instant) {
        if self.members.len() < count || self.state == State::PreparingRebalance {
            self.rebalance(now);
        }
    }

    /// Starts the next generation. A static member that has not rejoined stays until its session ends.
    fn end_join_phase(&mut self, now: Instant) {
        self.members.retain(|_, it| it.joining.is_waiting() || it.is_static());
        self.start_timer(now);
        if self.members.is_empty() {
            (self.state, self.timer) = (State::Empty, None);
            (self.leader, self.protocol) = Default::default();
        } else if let Some(leader) = self.elect_leader() {
            self.leader = leader;
            self.protocol = self.elect_protocol();
            self.state = State::CompletingRebalance;
        } else {
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.needs_saving = true;
        for member in self.members.values_mut() {
            (member.owes_sync, member.generation) = (true, None);
        }
        for id in Vec::from_iter(self.members.keys().cloned()) {
            let joined = self.joined(&id);
            self.answer_join(&id, joined);
        }
    }

    /// The present leader if it has rejoined, or else any member that has.
    fn elect_leader(&self) -> Option<String> {
        let present = self.members.get_key_value(&self.leader);
        let mut candidates = present.into_iter().chain(&self.members);
        let (id, _) = candidates.find(|(_, it)| it.joining.is_waiting())?;
        Some(id.clone())
    }

    /// Each member votes for the first of its protocols that all support. The leader breaks ties.
    pub(crate) fn elect_protocol(&self) -> String {
        let profiles = || self.members.values().map(|it| &it.profile);
        let leader = self.members.get(&self.leader);
        let candidates: Vec<&String> = leader
            .iter()
            .flat_map(|it| &it.profile.protocols)
            .map(|it| &it.name)
            .filter(|name| profiles().all(|it| it.metadata(name).is_some()))
            .collect();
        let mut votes: BTreeMap<&String, usize> = BTreeMap::new();
        for profile in profiles() {
            let mut names = profile.protocols.iter().map(|it| &it.name);
            if let Some(name) = names.find(|name| candidates.contains(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        let winner = candidates.into_iter().rev().max_by_key(|name| votes.get(name));
        winner.cloned().unwrap_or_default()
    }

    /// The present generation, as the member `id` is told it.
    pub(crate) fn joined(&self, id: &str) -> Joined {
        let subscriptions = self.members.iter().map(|(id, it)| Subscription {
            member: id.clone(),
            instance: it.profile.instance.clone(),
            metadata: it.profile.metadata(&self.protocol).cloned().unwrap_or_default(),
        });
        Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: match id == self.leader {
                true => subscriptions.collect(),
                false => Vec::new(),
            },
            skips_assignment: false,
        }
    }

    /// Ends the rebalance. The timer keeps running for the members that have yet to sync.
    pub(crate) fn assign(&mut self, assignments: &BTreeMap<String, Bytes>) {
        for (id, member) in &mut self.members {
            member.assignment = assignments.get(id).cloned().unwrap_or_default();
        }
        if self.protocol_type == CONSUMER && self.protocol == COOPERATIVE {
            self.withhold_kept();
        }
        (self.state, self.horizon, self.needs_saving) = (State::Stable, None, true);
    }

    /// Takes the partitions that one member still has out of the others' assignments. That member then
    /// releases them and asks for another rebalance.
    ///
    /// The leader should do this, but some believe only the members of the highest generation. Generations
    /// differ after a lost SyncGroup, and after the `consumer` protocol.
    fn withhold_kept(&mut self) {
        let kept_by = |member: &Member| {
            let parsed = member.profile.metadata(COOPERATIVE).and_then(subscription);
            parsed.map(|it| it.1).unwrap_or_default()
        };
        let kept = Vec::from_iter(self.members.values().map(|it| kept_by(it)));
        let all = BTreeSet::from_iter(kept.iter().flat_map(partitions));
        for (member, own) in self.members.values_mut().zip(&kept) {
            let (assigned, _) = decode_assignment(&member.assignment).unwrap_or_default();
            let own = BTreeSet::from_iter(partitions(own));
            let is_free = |it: &(&str, i32)| own.contains(it) || !all.contains(it);
            if !partitions(&assigned).all(|it| is_free(&it)) {
                let mut free: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
                for (topic, index) in partitions(&assigned).filter(is_free) {
                    free.entry(topic).or_default().push(index);
                }
                member.assignment = encode_assignment(&free);
            }
        }
    }

    pub(crate) fn answer_syncs(&mut self) {
        for member in self.members.values_mut() {
            if member.syncing.is_waiting() {
                member.syncing.answer(Ok(Synced {
                    protocol_type: self.protocol_type.clone(),
                    protocol: self.protocol.clone(),
                    assignment: member.assignment.clone(),
                }));
                member.renew_session();
            }
        }
    }

    /// Whether [`Self::expire`] has anything to do.
    pub(crate) fn has_timeout(&mut self, now: Instant) -> bool {
        self.timer.is_some_and(|it| it.at <= now)
            || self.pending.values().any(|at| *at <= now)
            || self.members.values_mut().any(|it| it.has_expired(now))
            || self.consumers.iter_mut().any(|it| it.has_timeout(now))
    }

    /// Removes the members that are silent, or that hold up a rebalance.
    pub(crate) fn expire(&mut self, now: Instant) {
        let count = self.members.len();
        self.pending.retain(|_, at| *at > now);
        if self.as_consumers(now, |it| it.expire(now)).is_some() {
            return;
        }
        self.members.retain(|_, it| !it.has_expired(now));
        self.continue_after_removals(count, now);
        let Some(timer) = self.timer.take_if(|it| it.at <= now) else {
            return;
        };
        match timer.initial {
            Some(mut initial) if initial.has_new_member && now < initial.ends_by => {
                initial.has_new_member = false;
                self.timer = Some(Timer {
                    at: initial.ends_by.min(now + initial.step),
                    initial: Some(initial),
                });
            }
            _ if self.state == State::PreparingRebalance => self.end_join_phase(now),
            _ => {
                let count = self.members.len();
                self.members.retain(|_, it| !it.owes_sync);
                self.continue_after_removals(count, now);
            }
        }
    }
}
