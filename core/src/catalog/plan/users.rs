//! Plans changes to users.

use super::Planner;
use crate::catalog::access::{
    GRANT_COUNT_MAX, Grant, Need, Resource, USER_COUNT_MAX, USER_NAME_SIZE_MAX, User, Verifier,
    is_valid_user_name,
};
use crate::catalog::change::listed;
use crate::catalog::{Check, Edit, Refusal};

/// Bytes in each field of a verifier: a SHA-512 digest.
const VERIFIER_FIELD_SIZE_MAX: usize = 64;
const VERIFIER_COUNT_MAX: usize = 2;

fn described(grants: &[Grant]) -> String {
    listed(grants.iter().map(Grant::to_string))
}

impl Planner<'_> {
    pub(super) fn grant(&mut self, name: &str, grants: &[Grant]) -> Result<Edit, Refusal> {
        if grants.is_empty() {
            return Err(Refusal::new(
                Check::Invalid,
                "no grant was given",
                "give at least one",
            ));
        }
        grants.iter().try_for_each(Grant::validate)?;
        if grants.iter().any(|it| it.resource == Resource::Transaction) {
            self.catalog.require_level_2("grants on transactions")?;
        }
        let mut user = self.existing_or_new(name)?;
        user.grants.extend(grants.iter().cloned());
        if user.grants.len() > GRANT_COUNT_MAX {
            let reason = format!(
                "user {name} would have {} grants, and the limit is {GRANT_COUNT_MAX}",
                user.grants.len()
            );
            return Err(Refusal::new(
                Check::Limit,
                reason,
                "use fewer, shorter prefixes",
            ));
        }
        self.plan.summary = format!("grant {name} {}", described(grants));
        self.set_user(name, Some(user))
    }

    pub(super) fn revoke(&mut self, name: &str, grants: &[Grant]) -> Result<Edit, Refusal> {
        let mut user = self.existing(name)?;
        if let Some(missing) = grants.iter().find(|it| !user.grants.contains(it)) {
            let fix = "name it as 'ringwood user list' shows it";
            return Err(Refusal::new(
                Check::NotFound,
                format!("user {name} has no grant of {missing}"),
                fix,
            ));
        }
        user.grants.retain(|it| !grants.contains(it));
        for it in grants
            .iter()
            .filter(|it| user.meets(Need::On(it.right, it.resource, &it.prefix)))
        {
            self.plan
                .warnings
                .push(format!("another grant still gives {name} {it}"));
        }
        self.plan.summary = format!("revoke from {name} {}", described(grants));
        self.set_user(name, Some(user))
    }

    pub(super) fn set_password(
        &mut self,
        name: &str,
        verifiers: &[Verifier],
    ) -> Result<Edit, Refusal> {
        let is_valid = |it: &Verifier| {
            let fields = [
                it.mechanism.as_bytes(),
                &it.salt,
                &it.stored_key,
                &it.server_key,
            ];
            it.iterations > 0
                && fields
                    .iter()
                    .all(|it| (1..=VERIFIER_FIELD_SIZE_MAX).contains(&it.len()))
        };
        if verifiers.len() > VERIFIER_COUNT_MAX || !verifiers.iter().all(is_valid) {
            return Err(Refusal::new(
                Check::Invalid,
                "the password verifier is malformed",
                "use 'ringwood user password'",
            ));
        }
        let (mut user, verb) = match verifiers {
            [] => (self.existing(name)?, "remove"),
            _ => (self.existing_or_new(name)?, "set"),
        };
        user.verifiers = verifiers.to_vec();
        self.plan.summary = format!("{verb} the password of {name}");
        self.set_user(name, Some(user))
    }

    pub(super) fn delete_user(&mut self, name: &str) -> Result<Edit, Refusal> {
        self.existing(name)?;
        self.plan.summary = format!("delete user {name}");
        self.set_user(name, None)
    }

    fn existing(&self, name: &str) -> Result<User, Refusal> {
        let missing = || {
            Refusal::new(
                Check::NotFound,
                format!("there is no user {name:.128}"),
                "see 'ringwood user list'",
            )
        };
        self.catalog
            .policy
            .users
            .get(name)
            .cloned()
            .ok_or_else(missing)
    }

    fn existing_or_new(&mut self, name: &str) -> Result<User, Refusal> {
        if let Ok(user) = self.existing(name) {
            return Ok(user);
        }
        if !is_valid_user_name(name) {
            let fix = format!(
                "use 1 to {USER_NAME_SIZE_MAX} bytes of printable text that does not start with 'node:'"
            );
            return Err(Refusal::new(
                Check::Invalid,
                format!("{:?} is not a valid user name", format!("{name:.128}")),
                fix,
            ));
        }
        if self.catalog.policy.users.len() >= USER_COUNT_MAX {
            let reason = format!("the cluster has {USER_COUNT_MAX} users, which is the limit");
            return Err(Refusal::new(
                Check::Limit,
                reason,
                "delete users that are not needed",
            ));
        }
        self.step(format!("create user {name}"));
        Ok(User::default())
    }

    fn set_user(&mut self, name: &str, user: Option<User>) -> Result<Edit, Refusal> {
        let admins = self
            .catalog
            .policy
            .users
            .iter()
            .filter(|(_, it)| it.is_admin());
        if admins.map(|(name, _)| name).eq([name]) && !user.as_ref().is_some_and(User::is_admin) {
            let fix = "first run 'ringwood user grant OTHER admin --cluster'";
            return Err(Refusal::new(
                Check::Invalid,
                format!("{name} is the last administrator"),
                fix,
            ));
        }
        self.step("store the change in the catalog; it also applies to open connections");
        Ok(Edit::SetUser {
            name: name.to_owned(),
            user,
        })
    }
}
