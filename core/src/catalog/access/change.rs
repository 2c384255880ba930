//! Changes to ACLs, passwords and quotas, as Kafka's admin requests make them, and to the revoked certificates.
//!
//! A *delegate* sets passwords by an ACL, and is no administrator. Grants allow more than any ACL, so a
//! user never has both a grant and a password from a delegate.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::acl::{Acl, CLUSTER_NAME, Kind, WILDCARD};
use super::{
    ANONYMOUS, CertificateId, Direction, Entity, Policy, Selector, TOKEN_USER_PREFIX,
    USER_COUNT_MAX, USER_NAME_SIZE_MAX, User, Verifier, is_valid_user_name,
};
use crate::catalog::{Check, Refusal};

/// ACLs of one user, who must fit in a record.
const ACL_COUNT_MAX: usize = 1024;
/// Bytes of all ACLs. Each node stores the whole catalog after every change.
const ACLS_SIZE_MAX: usize = 8 << 20;
const QUOTA_COUNT_MAX: usize = 4 * USER_COUNT_MAX;
/// They take about 2 MiB of the catalog.
const REVOKED_COUNT_MAX: usize = 65_536;
/// Bytes in a name of an ACL or a quota.
const NAME_SIZE_MAX: usize = 255;
/// Bytes in each field of a verifier: a SHA-512 digest.
const VERIFIER_FIELD_SIZE_MAX: usize = 64;
const VERIFIER_COUNT_MAX: usize = 2;

/// One step of [`Change::Access`](crate::catalog::Change::Access). A user is created with the first ACL or
/// password, and deleted with the last unless it has grants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessChange {
    AddAcl(Acl),
    RemoveAcl(Acl),
    /// Sets or removes the password of one mechanism.
    SetVerifier {
        user: String,
        mechanism: String,
        verifier: Option<Verifier>,
        is_delegated: bool,
    },
    /// Sets or removes a limit in bytes per second.
    SetQuota {
        entity: Entity,
        direction: Direction,
        rate: Option<u64>,
    },
    /// From level 4 on.
    RevokeCertificate(CertificateId),
}

fn invalid(reason: impl Into<String>, fix: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::new(Check::Invalid, reason, fix))
}

pub(in crate::catalog) fn check_user_name(name: &str) -> Result<(), Refusal> {
    if is_valid_user_name(name) {
        return Ok(());
    }
    invalid(
        format!("{:?} is not a valid user name", format!("{name:.128}")),
        format!(
            "use 1 to {USER_NAME_SIZE_MAX} bytes of printable text that does not start with 'node:'"
        ),
    )
}

fn check_name(name: &str) -> Result<(), Refusal> {
    if (1..=NAME_SIZE_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    invalid(
        format!("{:?} is not a valid name", format!("{name:.64}")),
        format!("use 1 to {NAME_SIZE_MAX} bytes of printable text"),
    )
}

fn check_verifiers(verifiers: &[Verifier]) -> Result<(), Refusal> {
    let is_valid = |it: &Verifier| {
        let fields = [it.mechanism.as_bytes(), &it.salt, &it.stored_key, &it.server_key];
        it.iterations > 0
            && fields.iter().all(|it| (1..=VERIFIER_FIELD_SIZE_MAX).contains(&it.len()))
    };
    if verifiers.len() > VERIFIER_COUNT_MAX || !verifiers.iter().all(is_valid) {
        return invalid("the password verifier is malformed", "use 'ringwood user password'");
    }
    Ok(())
}

/// Refuses a name that looks like a class of clients. A grant or a password applies to one user only.
pub(in crate::catalog) fn check_single_user(user: &str) -> Result<(), Refusal> {
    let meaning = match user {
        WILDCARD => "all users",
        ANONYMOUS => "clients without a login",
        _ => return Ok(()),
    };
    invalid(
        format!("the name {user} stands for {meaning}, so it cannot have a grant or a password"),
        "name one user",
    )
}

/// Checks all verifiers that a user is to have, and that its name may have a password.
pub(in crate::catalog) fn check_password(
    user: &str,
    verifiers: &[Verifier],
) -> Result<(), Refusal> {
    check_verifiers(verifiers)?;
    if verifiers.is_empty() {
        return Ok(());
    }
    if user.starts_with(TOKEN_USER_PREFIX) {
        return invalid(
            format!(
                "the name {user:.128} stands for the holder of an OAuth token, and a password would admit a client without a token"
            ),
            "choose another name",
        );
    }
    check_single_user(user)
}

impl AccessChange {
    /// The user that it is about.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::AddAcl(acl) | Self::RemoveAcl(acl) => Some(&acl.user),
            Self::SetVerifier { user, .. } => Some(user),
            Self::SetQuota { entity, .. } => entity.user.name(),
            Self::RevokeCertificate(_) => None,
        }
    }

    /// The checks that do not depend on the catalog.
    pub fn validate(&self) -> Result<(), Refusal> {
        self.user().map_or(Ok(()), check_user_name)?;
        match self {
            Self::AddAcl(acl) if acl.user == ANONYMOUS => invalid(
                "ACLs do not apply to clients without a login, which have all rights",
                "make the listener require a login",
            ),
            Self::AddAcl(acl) if acl.kind == Kind::Cluster && acl.name != CLUSTER_NAME => {
                invalid("the ACL names another cluster", format!("use the name {CLUSTER_NAME}"))
            }
            Self::AddAcl(acl) | Self::RemoveAcl(acl) => check_name(&acl.name),
            Self::SetVerifier { mechanism, verifier: Some(it), .. }
                if it.mechanism != *mechanism =>
            {
                invalid("the verifier is for another mechanism", "name its own")
            }
            Self::SetVerifier { user, mechanism, verifier, .. } => {
                check_name(mechanism).and(check_password(user, verifier.as_slice()))
            }
            Self::RevokeCertificate(_) => Ok(()),
            Self::SetQuota { rate: Some(0), .. } => {
                invalid("the rate is zero", "give at least 1 byte per second")
            }
            Self::SetQuota { entity, .. } => match (&entity.user, &entity.client) {
                (Selector::Absent, Selector::Absent) => {
                    invalid("the quota is for nobody", "give a user or a client id")
                }
                (_, client) => client.name().map_or(Ok(()), check_name),
            },
        }
    }
}

impl Policy {
    /// Refuses changes that are invalid, or that together exceed a limit.
    pub(in crate::catalog) fn check_changes(
        &self,
        changes: &[AccessChange],
    ) -> Result<(), Refusal> {
        let mut after = self.clone();
        for change in changes {
            change.validate()?;
            if let AccessChange::SetVerifier { user, is_delegated: true, .. } = change
                && self.users.get(user).is_some_and(|it| !it.grants.is_empty())
            {
                let fix = "only an administrator of the cluster may change its password";
                return Err(Refusal::new(Check::Denied, format!("user {user} has grants"), fix));
            }
            after.change(change);
        }
        let limit = |owner: &str, count: usize, what: &str, max: usize| {
            if count <= max {
                return Ok(());
            }
            let reason = format!("{owner} would have {count} {what}, and the limit is {max}");
            Err(Refusal::new(Check::Limit, reason, "delete those that are not needed"))
        };
        let mut total = 0;
        for (name, user) in &after.users {
            let (count, size) = user.acls.measure();
            limit(name, count, "ACLs", ACL_COUNT_MAX)?;
            limit(name, user.verifiers.len(), "passwords", VERIFIER_COUNT_MAX)?;
            total += size;
        }
        let revoked = after.revoked_certificates.len();
        limit("the cluster", revoked, "revoked certificates", REVOKED_COUNT_MAX)?;
        limit("the cluster", total, "bytes of ACLs", ACLS_SIZE_MAX)?;
        limit("the cluster", after.users.len(), "users", USER_COUNT_MAX)?;
        limit("the cluster", after.quotas.len(), "quotas", QUOTA_COUNT_MAX)
    }

    pub(in crate::catalog) fn change(&mut self, change: &AccessChange) {
        let next_serial = self.last_serial + 1;
        match change {
            AccessChange::AddAcl(acl) | AccessChange::RemoveAcl(acl) => {
                let is_present = matches!(change, AccessChange::AddAcl(_));
                self.alter_user(&acl.user, |it| Arc::make_mut(&mut it.acls).set(acl, is_present));
            }
            AccessChange::SetVerifier { user, mechanism, verifier, is_delegated } => self
                .alter_user(user, |user| {
                    if verifier.is_some() && std::mem::take(&mut user.has_one_password) {
                        user.verifiers.clear();
                    }
                    user.verifiers.retain(|it| it.mechanism != *mechanism);
                    user.verifiers.extend(verifier.clone());
                    if *is_delegated && verifier.is_some() {
                        user.delegated.insert(mechanism.clone());
                    } else if user.delegated.remove(mechanism) {
                        user.serial = next_serial;
                    }
                }),
            AccessChange::SetQuota { entity, direction, rate } => {
                self.set_quota(entity, *direction, *rate)
            }
            AccessChange::RevokeCertificate(id) => {
                Arc::make_mut(&mut self.revoked_certificates).insert(*id);
            }
        }
    }

    fn alter_user(&mut self, name: &str, alter: impl FnOnce(&mut User)) {
        let mut user = self.users.remove(name).unwrap_or_else(|| User::new(self.last_serial + 1));
        alter(&mut user);
        let is_empty = user.grants.is_empty() && user.verifiers.is_empty() && user.acls.is_empty();
        self.set_user(name.into(), (!is_empty).then_some(user));
    }

    pub(in crate::catalog) fn set_user(&mut self, name: String, user: Option<User>) {
        match user {
            Some(user) => {
                self.last_serial = self.last_serial.max(user.serial);
                self.users.insert(name, user)
            }
            None => self.users.remove(&name),
        };
    }
}

impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RevokeCertificate(id) => write!(f, "revoke certificate {id}"),
            Self::AddAcl(acl) => write!(f, "add an ACL for {}: {acl}", acl.user),
            Self::RemoveAcl(acl) => write!(f, "remove an ACL of {}: {acl}", acl.user),
            Self::SetVerifier { user, mechanism, verifier, .. } => {
                let verb = if verifier.is_some() { "set" } else { "remove" };
                write!(f, "{verb} the {mechanism} password of {user}")
            }
            Self::SetQuota { entity, direction, rate } => match rate {
                Some(rate) => write!(f, "set the {direction} quota of {entity} to {rate}B/s"),
                None => write!(f, "remove the {direction} quota of {entity}"),
            },
        }
    }
}
