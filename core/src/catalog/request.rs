//! Makes a write request take effect at most once, and never after a later request about the same thing.
//!
//! A client may send one request to several nodes, and a copy can arrive minutes late. So every copy
//! carries a [`Guard`]: the number of requests that had been decided before the first copy was sent.
//! The catalog keeps the latest decisions, and checks a copy against those from that number on:
//!
//! | among these decisions | result |
//! | --- | --- |
//! | one has the request's id | that decision, also if it was a refusal |
//! | one is about the same log, lease holder, user or node | [`Stale::Superseded`] |
//! | some are no longer kept | [`Stale::Expired`] |
//!
//! The size of the window therefore affects only how often a client must start again, never safety.
//!
//! The leases of the Kafka listeners are exempt, so that a flood of requests cannot make their renewals
//! expire. A late copy of such a request can only keep a claim for one more TTL.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::call::CallError;
use super::{Action, Catalog, Change, Check, Health, Outcome, Plan, Refusal};
use crate::bugs::{self, Bug};
use crate::frame::sum::crc32c;
use crate::id::Nanos;
use crate::lease::{self, Answer, Leases, Owner};

/// Approximate JSON bytes of the kept decisions: about 3,000 lease requests. It is part of the state
/// machine, so changing it needs a new feature level.
const WINDOW_SIZE_MAX: usize = 512 << 10;
/// After a recovery, counting continues at a multiple of 2^40, beyond any earlier guard.
const ERA_SHIFT: u32 = 40;

/// What a node tells a client before a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The number of decisions that the node has applied.
    pub seen: u64,
    /// The node's boot-time clock.
    pub now: Nanos,
}

/// The conditions of one copy of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// [`Stamp::seen`], the same in all copies.
    pub seen: u64,
    /// When the caller stops waiting, on the clock of the node that gets this copy.
    pub deadline: Nanos,
}

/// Why a copy of a write had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stale {
    /// Another request about the same thing came first. No copy has taken effect, and none will.
    Superseded,
    /// It is too old to be checked. An earlier copy may have taken effect; no later one will.
    Expired,
}

/// The most JSON bytes of one [`Subject`] in a list.
pub(super) const SUBJECT_SIZE: usize = 11;

/// A checksum that stands for a log, lease holder, user or node. A collision only causes a retry.
pub(super) type Subject = u32;

/// What a write asks for.
#[derive(Clone, Copy, Debug)]
pub enum Intent<'a> {
    /// A change, the state of the nodes, and the version that its plan must have.
    Change(&'a Change, &'a Health, Option<u64>),
    Lease(&'a lease::Command),
}

/// What a node does with a write.
#[derive(Debug)]
pub enum Prepared {
    /// Another copy was accepted.
    Decided(Outcome),
    /// Commit the action, and reply with [`verdict`] of its result.
    Propose(Plan, Box<Action>),
}

/// The latest decided requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Decisions {
    /// The number of the first one in `kept`.
    first: u64,
    size: usize,
    kept: VecDeque<Decision>,
}

/// A request's id, its sorted subjects and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Decision(u64, Vec<Subject>, Result<Outcome, Refusal>);

impl Guard {
    /// Fails if the caller has stopped waiting.
    pub fn check_deadline(self, now: Nanos) -> Result<(), CallError> {
        if now > self.deadline && !bugs::is_on(Bug::RequestDeadlineIgnored) {
            let reason = "the request reached the catalog after its timeout";
            return Err(CallError::Unavailable(reason.into()));
        }
        Ok(())
    }
}

impl Decision {
    fn size(&self) -> usize {
        let result = match &self.2 {
            Ok(Outcome::Lease(Answer::Missing(claims))) => 21 * claims.len(),
            Ok(Outcome::Lease(
                Answer::Lease(it) | Answer::Refused(lease::LeaseRefusal::Held(it)),
            )) => 96 + it.name.len() + it.holder.len(),
            Ok(_) => 0,
            Err(refusal) => refusal.reason.len() + refusal.fix.len(),
        };
        64 + SUBJECT_SIZE * self.1.len() + result
    }
}

impl Decisions {
    /// An empty window in which all guards of earlier eras and levels have expired.
    pub(super) fn starting(era: u64) -> Self {
        Self { first: (era << ERA_SHIFT) + 1, ..Self::default() }
    }

    fn count(&self) -> u64 {
        self.first + self.kept.len() as u64
    }

    /// The result of a request that must not be executed. `supersedes` tests each later decision.
    fn check(
        &self,
        id: u64,
        seen: u64,
        supersedes: impl Fn(&Decision) -> bool,
    ) -> Option<Result<Outcome, Refusal>> {
        if let Some(decision) = self.kept.iter().rev().find(|it| it.0 == id) {
            return Some(decision.2.clone());
        }
        if !(self.first..=self.count()).contains(&seen) && !bugs::is_on(Bug::ExpiredRequestApplied)
        {
            return Some(Ok(Outcome::Stale(Stale::Expired)));
        }
        let mut later = self.kept.iter().skip(seen.saturating_sub(self.first) as usize);
        (later.any(supersedes) && !bugs::is_on(Bug::SupersededRequestApplied))
            .then_some(Ok(Outcome::Stale(Stale::Superseded)))
    }

    fn push(&mut self, decision: Decision) {
        self.size += decision.size();
        self.kept.push_back(decision);
        while self.size > WINDOW_SIZE_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.size -= oldest.size();
            self.first += 1;
        }
    }
}

fn subject(parts: &[&str]) -> Subject {
    crc32c(parts.join("\0").as_bytes())
}

fn sorted(mut subjects: Vec<Subject>) -> Vec<Subject> {
    subjects.sort_unstable();
    subjects
}

fn change_subjects(change: &Change) -> Vec<Subject> {
    let node = |name: &String| subject(&["node", name]);
    let mut subjects = match change {
        Change::CreateLogs(names, _)
        | Change::AlterLogs(names, _)
        | Change::DeleteLogs(names)
        | Change::StartEpochs(names)
        | Change::CreateTopic(names, ..)
        | Change::CreateAssigned(names, ..)
        | Change::AlterTopic(names, ..) => {
            return sorted(names.iter().map(|it| subject(&["log", it])).collect());
        }
        Change::MoveReplica(log, ..) => return vec![subject(&["log", log])],
        Change::Reassign(logs) => {
            return sorted(logs.keys().map(|it| subject(&["log", it])).collect());
        }
        Change::Grant { user, .. }
        | Change::Revoke { user, .. }
        | Change::SetPassword { user, .. }
        | Change::DeleteUser(user) => return vec![subject(&["user", user])],
        Change::Access(changes) => {
            let users = changes.iter().map(|it| it.user().unwrap_or_default());
            let mut subjects = sorted(users.map(|it| subject(&["user", it])).collect());
            subjects.dedup();
            return subjects;
        }
        // Many nodes may join at once.
        Change::Register { name, .. } => return vec![node(name)],
        Change::AddMembers(names)
        | Change::RemoveMembers(names)
        | Change::RebuildMembers(names) => names.iter().map(node).collect(),
        Change::ReplaceMember { old, new } => vec![node(old), node(new)],
        Change::SetAddress { node: name, .. } | Change::Drain(name) | Change::Undrain(name) => {
            vec![node(name)]
        }
        Change::BalanceReplicas
        | Change::Several(_)
        | Change::SetShards(_)
        | Change::SetTopicDefaults(_)
        | Change::ReplaceDeadAfter(_)
        | Change::LimitMoveRate(_)
        | Change::ThrottleMoves(_)
        | Change::SetArchive(..)
        | Change::TakeOverArchive
        | Change::ArchiveGrace(_)
        | Change::AbandonArchive(..)
        | Change::Cancel(_)
        | Change::Upgrade
        | Change::HealAfter(_)
        | Change::Heal(_)
        | Change::Retarget(_)
        | Change::ReplaceDead(_) => Vec::new(),
    };
    subjects.push(subject(&["cluster"]));
    sorted(subjects)
}

/// Different candidates for one lease have different subjects, so that they do not disturb each other.
fn lease_subjects(command: &lease::Command, leases: &Leases) -> Vec<Subject> {
    use lease::Command::{Acquire, Expire, Release, Renew, RenewAll};
    let of_claim = |name: &str, claim: u64| subject(&["claim", name, &claim.to_string()]);
    let of_holder = |name: &str, holder: &str| subject(&["holder", name, holder]);
    match command {
        Acquire { name, claim: lease::NAMED_CLAIM, holder, .. } => vec![of_holder(name, holder)],
        Acquire { name, claim, holder, .. } => {
            sorted(vec![of_claim(name, *claim), of_holder(name, holder)])
        }
        Renew { name, owner } | Release { name, owner } => match owner {
            Owner::Claim(claim) => vec![of_claim(name, *claim)],
            Owner::Holder(holder) | Owner::HolderAndToken(holder, _) => {
                vec![of_holder(name, holder)]
            }
            Owner::Token(token) => {
                let lease = leases.get(name).filter(|it| it.token == *token);
                Vec::from_iter(lease.map(|it| of_holder(name, &it.holder)))
            }
        },
        // These name random claim ids, which no later holder has.
        RenewAll(_) | Expire(_) => Vec::new(),
    }
}

/// The reply to a write whose entry has this result. `None` means that another change came first, and
/// the write must be prepared again.
#[must_use]
pub fn verdict(result: Result<Outcome, Refusal>) -> Option<Result<Outcome, CallError>> {
    match result {
        Ok(Outcome::Stale(stale)) => Some(Err(CallError::Stale(stale))),
        Err(refusal) if refusal.check == Check::Outdated => None,
        result => Some(result.map_err(CallError::Refused)),
    }
}

impl Catalog {
    /// The stamp that this node gives to a client.
    #[must_use]
    pub fn stamp(&self, now: Nanos) -> Stamp {
        let seen = self.decisions.count();
        Stamp { seen, now }
    }

    /// Decides what to do with a copy of a write. A change needs a state that has caught up with the log.
    pub fn prepare(
        &self,
        now: Nanos,
        id: u64,
        guard: Guard,
        intent: Intent<'_>,
    ) -> Result<Prepared, CallError> {
        let is_listener = matches!(intent, Intent::Lease(command) if command.is_for_listener());
        let is_guarded = !is_listener;
        let subjects = match intent {
            Intent::Change(change, ..) => change_subjects(change),
            Intent::Lease(_) => Vec::new(),
        };
        // A guard from a node that is ahead of this one is checked when the entry is applied.
        let known = match self.results.iter().find(|(known, _)| *known == id) {
            Some((_, outcome)) => Some(Ok(outcome.clone())),
            None if is_guarded && guard.seen <= self.decisions.count() => {
                self.decisions.check(id, guard.seen, |_| false)
            }
            None => None,
        };
        match known {
            Some(Ok(Outcome::Stale(stale))) => return Err(CallError::Stale(stale)),
            Some(result) => return Ok(Prepared::Decided(result?)),
            None => {}
        }
        guard.check_deadline(now)?;
        let planned = match intent {
            Intent::Lease(lease::Command::Expire(_)) => {
                let reason = "only the cluster expires leases";
                return Err(
                    Refusal::new(Check::Invalid, reason, "release the lease instead").into()
                );
            }
            Intent::Lease(command) => Ok((Plan::default(), Action::Lease(command.clone()))),
            Intent::Change(change, health, if_version) => {
                self.plan(change, health).and_then(|(plan, action)| {
                    let action = action.filter(|_| if_version.is_none_or(|it| it == plan.version));
                    Ok((plan, action.ok_or_else(Refusal::outdated)?))
                })
            }
        };
        let (plan, action) = match planned {
            Ok(planned) if !is_guarded => {
                return Ok(Prepared::Propose(planned.0, planned.1.into()));
            }
            Ok(planned) => planned,
            // The refusal is committed, or another copy could succeed after the caller has seen it.
            Err(refusal) if is_guarded && !bugs::is_on(Bug::RefusalNotCommitted) => {
                (Plan::default(), Action::Refuse(refusal))
            }
            Err(refusal) => return Err(refusal.into()),
        };
        let (seen, action) = (guard.seen, Box::new(action));
        let request = Action::Request { seen, subjects, action };
        Ok(Prepared::Propose(plan, request.into()))
    }

    /// Applies an [`Action::Request`]. `execute` performs the action inside it.
    pub(super) fn decide(
        &mut self,
        id: u64,
        seen: u64,
        subjects: Vec<Subject>,
        action: Action,
        execute: impl FnOnce(&mut Self, Action) -> Result<Outcome, Refusal>,
    ) -> Result<Outcome, Refusal> {
        let subjects = match &action {
            Action::Lease(command) => lease_subjects(command, &self.leases),
            _ => subjects,
        };
        let is_refusal = matches!(action, Action::Refuse(_));
        // One refusal cannot make another wrong, so a crowd of refused callers need not take turns.
        let supersedes = |Decision(_, others, result): &Decision| {
            !(is_refusal && result.is_err())
                && others.iter().any(|it| subjects.binary_search(it).is_ok())
        };
        if let Some(result) = self.decisions.check(id, seen, supersedes) {
            return result;
        }
        let result = execute(self, action);
        if is_refusal || !matches!(&result, Err(refusal) if refusal.check == Check::Outdated) {
            self.decisions.push(Decision(id, subjects, result.clone()));
        }
        result
    }
}
