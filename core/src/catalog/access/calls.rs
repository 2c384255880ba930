//! What each catalog request needs. The matches for grants have no catch-all, so a new request needs a rule.

use super::acl::{self, CLUSTER_NAME, Kind};
use super::{AccessChange, Need, Policy, Principal, Resource, Right};
use crate::catalog::call::{Local, Request};
use crate::catalog::{Change, Operation, OperationState, Overview, Refusal};
use crate::lease::Command;

impl Policy {
    /// Checks a request, and returns for whom it is made.
    pub fn authorise(&self, sender: Principal, request: &Request) -> Result<Principal, Refusal> {
        let principal = match request {
            Request::Apply { on_behalf_of: Some(user), change, .. } => {
                self.check(&sender, Need::Node)?;
                let user = Principal::User(user.clone());
                if self.permits_change(&user, change) {
                    return Ok(user);
                }
                user
            }
            _ => sender,
        };
        // A request may name nothing, and must still come from a known user.
        for need in request_needs(request).into_iter().chain([Need::Status]) {
            self.check(&principal, need)?;
        }
        Ok(principal)
    }

    /// Whether ACLs allow a change that a Kafka listener makes for its client.
    fn permits_change(&self, user: &Principal, change: &Change) -> bool {
        use acl::Operation::{Alter, AlterConfigs, Create, Delete};
        let on_cluster =
            |operation| self.permits_by_acl(user, operation, Kind::Cluster, CLUSTER_NAME);
        let on_topic =
            |operation, topic: &str| self.permits_by_acl(user, operation, Kind::Topic, topic);
        let on_partitions = |logs: &[String], test: &dyn Fn(&str, u32) -> bool| {
            let passes = |log: &String| {
                log.rsplit_once('-')
                    .is_some_and(|(topic, index)| index.parse().is_ok_and(|it| test(topic, it)))
            };
            !logs.is_empty() && logs.iter().all(passes)
        };
        match change {
            Change::CreateLogs(logs, _)
            | Change::CreateTopic(logs, ..)
            | Change::CreateAssigned(logs, ..) => on_partitions(logs, &|topic, index| {
                on_topic(Create, topic) || on_cluster(Create) || index > 0 && on_topic(Alter, topic)
            }),
            Change::AlterLogs(logs, _) | Change::AlterTopic(logs, ..) => {
                on_partitions(logs, &|topic, _| on_topic(AlterConfigs, topic))
            }
            Change::DeleteLogs(logs) => {
                on_partitions(logs, &|topic, _| on_topic(Delete, topic) || on_cluster(Delete))
            }
            Change::Reassign(_) => on_cluster(Alter),
            Change::LimitMoveRate(_) | Change::ThrottleMoves(_) | Change::SetTopicDefaults(_) => {
                on_cluster(AlterConfigs)
            }
            Change::Access(changes) if !changes.is_empty() => changes.iter().all(|it| match it {
                AccessChange::AddAcl(_) | AccessChange::RemoveAcl(_) => on_cluster(Alter),
                AccessChange::SetVerifier { is_delegated, .. } => {
                    *is_delegated && on_cluster(Alter)
                }
                AccessChange::SetQuota { .. } => on_cluster(AlterConfigs),
                AccessChange::RevokeCertificate(_) => false,
            }),
            _ => false,
        }
    }

    /// Checks that a principal may see an operation: it runs, or is the principal's own.
    pub fn check_operation(
        &self,
        principal: &Principal,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        if operation.state == OperationState::Running || operation.by == principal.author() {
            return Ok(());
        }
        self.check(principal, Need::Admin)
    }

    /// Removes the history, unless the principal is an administrator.
    pub fn redact(&self, principal: &Principal, overview: &mut Overview) {
        if !self.allows(principal, Need::Admin) {
            overview.operations.retain(|it| it.state == OperationState::Running);
            overview.is_history_hidden = true;
        }
    }
}

fn request_needs(request: &Request) -> Vec<Need<'_>> {
    match request {
        // The answers of the last six are filtered.
        Request::Revision
        | Request::Stamp
        | Request::Sizes
        | Request::ArchivedParts
        | Request::Plan(None)
        | Request::SafeToStop(_)
        | Request::SafeToStopAll(_)
        | Request::Overview
        | Request::Operation(_)
        | Request::Leases
        | Request::LeasesWithPrefix(_)
        | Request::AclsAndQuotas
        | Request::Users => vec![Need::Status],
        Request::Plan(Some(change)) | Request::Apply { change, .. } => change_needs(change),
        Request::BalanceLeaders | Request::CheckRight(_, Resource::Cluster, _) => vec![Need::Admin],
        Request::CheckRight(right, resource, name) => vec![Need::On(*right, *resource, name)],
        Request::Lease { command, .. } => lease_needs(command),
        Request::WatchLease { name, .. } => vec![Need::On(Right::Read, Resource::Lease, name)],
        Request::Local(Local::Timings) => vec![Need::Status],
        // A joining node starts from a snapshot, which an administrator may fetch for it.
        Request::Local(Local::Snapshot) => vec![Need::Admin],
        Request::Local(Local::Import(_)) => vec![Need::Admin],
        // The listener checks no grants for it.
        Request::Local(Local::Listener(_)) => vec![Need::Admin],
        Request::Local(
            Local::Replicas
            | Local::Disk
            | Local::Vitals
            | Local::Sizes
            | Local::Obstacles
            | Local::Elections
            | Local::Compare { .. }
            | Local::AwaitRevision(_)
            | Local::EnableCatalog
            | Local::ProbeArchive(..)
            | Local::FindObject(..)
            | Local::RunAge
            | Local::Clock
            | Local::Healing
            | Local::Lineage
            | Local::Refuses(_)
            | Local::Outsiders
            | Local::SelfCheck
            | Local::MarkLevel(_)
            | Local::LatestLevel
            | Local::BalanceLeaders,
        ) => vec![Need::Node],
    }
}

fn change_needs(change: &Change) -> Vec<Need<'_>> {
    match change {
        Change::CreateLogs(names, _)
        | Change::AlterLogs(names, _)
        | Change::DeleteLogs(names)
        | Change::StartEpochs(names)
        | Change::CreateTopic(names, ..)
        | Change::CreateAssigned(names, ..)
        | Change::AlterTopic(names, ..) => {
            let needs = names.iter().map(|name| Need::On(Right::Admin, Resource::Log, name));
            needs.chain(names.is_empty().then_some(Need::Admin)).collect()
        }
        Change::AddMembers(_)
        | Change::RemoveMembers(_)
        | Change::ReplaceMember { .. }
        | Change::BalanceReplicas
        | Change::Reassign(_)
        | Change::MoveReplica(..)
        | Change::Several(_)
        | Change::SetAddress { .. }
        | Change::Drain(_)
        | Change::Undrain(_)
        | Change::SetShards(_)
        | Change::SetTopicDefaults(_)
        | Change::ReplaceDeadAfter(_)
        | Change::HealAfter(_)
        | Change::RebuildMembers(_)
        | Change::LimitMoveRate(_)
        | Change::ThrottleMoves(_)
        | Change::SetArchive(..)
        | Change::TakeOverArchive
        | Change::ArchiveGrace(_)
        | Change::AbandonArchive(..)
        | Change::Cancel(_)
        | Change::Upgrade
        | Change::Register { .. }
        | Change::Grant { .. }
        | Change::Revoke { .. }
        | Change::SetPassword { .. }
        | Change::Access(_)
        | Change::DeleteUser(_) => vec![Need::Admin],
        Change::ReplaceDead(_) | Change::Heal(_) | Change::Retarget(_) => vec![Need::Node],
    }
}

fn lease_needs(command: &Command) -> Vec<Need<'_>> {
    let hold = |name| Need::On(Right::Append, Resource::Lease, name);
    match command {
        Command::Acquire { name, .. }
        | Command::Renew { name, .. }
        | Command::Release { name, .. } => vec![hold(name)],
        Command::RenewAll(claims) if claims.is_empty() => vec![Need::Node],
        Command::RenewAll(claims) => claims.iter().map(|(name, _)| hold(name)).collect(),
        Command::Expire(_) => vec![Need::Node],
    }
}
