//! Plans changes to users.

use std::collections::BTreeSet;

use super::Planner;
use crate::catalog::access::change::{check_password, check_single_user, check_user_name};
use crate::catalog::access::{
    AccessChange, CertificateId, GRANT_COUNT_MAX, Grant, Need, Resource, USER_COUNT_MAX, User,
    Verifier,
};
use crate::catalog::change::listed;
use crate::catalog::{Check, Edit, Refusal};

fn described(grants: &[Grant]) -> String {
    listed(grants.iter().map(Grant::to_string))
}

impl Planner<'_> {
    pub(super) fn grant(&mut self, name: &str, grants: &[Grant]) -> Result<Edit, Refusal> {
        if grants.is_empty() {
            return Err(Refusal::new(Check::Invalid, "no grant was given", "give at least one"));
        }
        check_single_user(name)?;
        grants.iter().try_for_each(Grant::validate)?;
        let mut user = self.existing_or_new(name)?;
        if !user.delegated.is_empty() {
            return Err(Refusal::new(
                Check::Invalid,
                format!(
                    "the password of {name} was set by a user who is not an administrator, and who would gain the grant"
                ),
                format!(
                    "first replace or remove it with 'ringwood user password {name}', or use an ACL"
                ),
            ));
        }
        user.grants.extend(grants.iter().cloned());
        if user.grants.len() > GRANT_COUNT_MAX {
            let reason = format!(
                "user {name} would have {} grants, and the limit is {GRANT_COUNT_MAX}",
                user.grants.len()
            );
            return Err(Refusal::new(Check::Limit, reason, "use fewer, shorter prefixes"));
        }
        self.warn_of_reach(name, grants);
        self.plan.summary = format!("grant {name} {}", described(grants));
        self.set_user(name, Some(user))
    }

    fn warn_of_reach(&mut self, name: &str, grants: &[Grant]) {
        let logs = BTreeSet::from_iter(self.catalog.user_logs().map(|(_, it)| it.name.as_str()));
        let first_covered =
            |it: &Grant| logs.iter().find(|log| it.covers(it.right, Resource::Log, log));
        for grant in grants {
            self.plan.warnings.extend(grant.warning(name, &logs));
            if grant.resource == Resource::Log
                && !grant.prefix.is_empty()
                && first_covered(grant).is_none()
                && let Some(log) = first_covered(&grant.counterpart())
            {
                let flag = if grant.is_topic { "--logs" } else { "--topics" };
                self.plan
                    .warnings
                    .push(format!("{grant} does not cover the log {log}; {flag} would"));
            }
        }
    }

    /// Up to release 0.1.3, `--topics` and `--logs` were one flag, so each also finds the other's grants.
    pub(super) fn revoke(&mut self, name: &str, named: &[Grant]) -> Result<Edit, Refusal> {
        let (mut user, mut grants) = (self.existing(name)?, Vec::new());
        for grant in named {
            let own = user.grants.get(grant);
            let takes_other = !grant.is_exact && (grant.is_topic || own.is_none());
            let other = user.grants.get(&grant.counterpart()).filter(|_| takes_other);
            if own.or(other).is_none() {
                return Err(Refusal::new(
                    Check::NotFound,
                    format!("user {name} has no grant of {grant}"),
                    "name it as 'ringwood user list' shows it; a prefix ends in '*'",
                ));
            }
            grants.extend(own.into_iter().chain(other).cloned());
        }
        user.grants.retain(|it| !grants.contains(it));
        let remains = |it: &&Grant| {
            // No exact grant covers a name with a star.
            let rest = if it.is_exact { "" } else { "*" };
            let partition = if it.is_topic { "-0" } else { "" };
            let sample = format!("{}{rest}{partition}", it.prefix);
            user.meets(Need::On(it.right, it.resource, &sample))
        };
        let has_same_name = |kept: &&Grant| {
            let name = (kept.right, kept.resource, &kept.prefix);
            grants.iter().any(|it| !it.is_exact && (it.right, it.resource, &it.prefix) == name)
        };
        for it in user.grants.iter().filter(has_same_name) {
            self.plan.warnings.push(format!("{name} keeps {it}"));
        }
        for it in grants.iter().filter(remains) {
            self.plan.warnings.push(format!("another grant still gives {name} {it}"));
        }
        self.plan.summary = format!("revoke from {name} {}", described(&grants));
        self.set_user(name, Some(user))
    }

    pub(super) fn set_password(
        &mut self,
        name: &str,
        verifiers: &[Verifier],
    ) -> Result<Edit, Refusal> {
        check_password(name, verifiers)?;
        let (mut user, verb) = match verifiers {
            [] => (self.existing(name)?, "remove"),
            _ => (self.existing_or_new(name)?, "set"),
        };
        user.verifiers = verifiers.to_vec();
        user.has_one_password = verifiers.len() > 1;
        if !std::mem::take(&mut user.delegated).is_empty() {
            user.serial = self.catalog.policy.last_serial + 1;
        }
        self.plan.summary = format!("{verb} the password of {name}");
        self.set_user(name, Some(user))
    }

    pub(super) fn delete_user(&mut self, name: &str) -> Result<Edit, Refusal> {
        self.existing(name)?;
        self.plan.summary = format!("delete user {name}");
        self.set_user(name, None)
    }

    pub(super) fn change_access(&mut self, changes: &[AccessChange]) -> Result<Edit, Refusal> {
        self.catalog.policy.check_changes(changes)?;
        for change in changes {
            if let AccessChange::RevokeCertificate(id) = change {
                self.check_unused(*id)?;
            }
        }
        self.plan.summary = listed(changes.iter().map(AccessChange::to_string));
        self.step("store the change in the catalog; it also applies to open connections");
        Ok(Edit::Access(changes.to_vec()))
    }

    /// Refuses to shut out a running node. One that is down is not part of the quorum that commits this.
    fn check_unused(&mut self, id: CertificateId) -> Result<(), Refusal> {
        let (catalog, health) = (self.catalog, self.health);
        if let Some((node, _)) = health.certificates.iter().find(|it| *it.1 == id) {
            return Err(Refusal::new(
                Check::Conflict,
                format!("node {} is running with certificate {id}", catalog.names([node])),
                "first give it a new one from 'ringwood cert issue --force', or stop or remove the node",
            ));
        }
        if catalog.policy.is_revoked(id) {
            self.plan.warnings.push("it is revoked already".into());
        } else if !health.down.is_empty() {
            self.plan.warnings.push(format!(
                "no answer from {}; a node with this certificate needs a new one before it can return",
                catalog.names(&health.down)
            ));
        }
        Ok(())
    }

    fn existing(&self, name: &str) -> Result<User, Refusal> {
        let missing = || {
            Refusal::new(
                Check::NotFound,
                format!("there is no user {name:.128}"),
                "see 'ringwood user list'",
            )
        };
        self.catalog.policy.users.get(name).cloned().ok_or_else(missing)
    }

    fn existing_or_new(&mut self, name: &str) -> Result<User, Refusal> {
        if let Ok(user) = self.existing(name) {
            return Ok(user);
        }
        check_user_name(name)?;
        if self.catalog.policy.users.len() >= USER_COUNT_MAX {
            let reason = format!("the cluster has {USER_COUNT_MAX} users, which is the limit");
            return Err(Refusal::new(Check::Limit, reason, "delete users that are not needed"));
        }
        self.step(format!("create user {name}"));
        Ok(User::new(self.catalog.policy.last_serial + 1))
    }

    fn set_user(&mut self, name: &str, user: Option<User>) -> Result<Edit, Refusal> {
        let admins = self.catalog.policy.users.iter().filter(|(_, it)| it.is_admin());
        if admins.map(|(name, _)| name).eq([name]) && !user.as_ref().is_some_and(User::is_admin) {
            let fix = "first run 'ringwood user grant OTHER admin --cluster'";
            return Err(Refusal::new(
                Check::Invalid,
                format!("{name} is the last administrator"),
                fix,
            ));
        }
        self.step("store the change in the catalog; it also applies to open connections");
        Ok(Edit::SetUser { name: name.to_owned(), user })
    }
}
