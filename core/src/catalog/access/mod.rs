//! Users with their grants, ACLs and quotas, and what each catalog request needs. The rules for frames are in
//! [`router::guard`](crate::router::guard).

pub mod acl;
mod calls;
mod certificate;
pub(super) mod change;
mod grant;
mod quota;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use self::acl::{Acl, Acls};
pub use self::certificate::{Certificate, CertificateId};
pub use self::change::AccessChange;
pub use self::grant::{Grant, Resource, Right};
pub use self::quota::{Direction, Entity, Quota, QuotaRule, Selector};
use super::{Check, Refusal};
pub use crate::frame::greeting::DENIED_PREFIX;
pub use crate::lease::KAFKA_LEASE_PREFIX;
use crate::limits::LOG_NAME_SIZE_MAX;
pub use crate::topology::KAFKA_GROUPS_LOG;
use crate::topology::{CATALOG_NAME, is_default};

/// Users of a cluster. Every node keeps them in memory.
pub const USER_COUNT_MAX: usize = 4096;
/// Grants of one user. Each request scans them.
pub const GRANT_COUNT_MAX: usize = 128;
/// Bytes in a user's name.
pub const USER_NAME_SIZE_MAX: usize = 128;
/// The user that administers a new cluster.
pub const FIRST_ADMIN: &str = "admin";
/// Follows the node's name where its certificate is denied.
pub const REMOVED: &str = "was removed from the cluster";
/// Kafka's name for [`Principal::Anonymous`].
pub const ANONYMOUS: &str = "ANONYMOUS";
/// Precedes the subject of an OAuth token. Without it, the provider's subject `admin` would own the cluster.
pub const TOKEN_USER_PREFIX: &str = "oauth:";
/// Marks a node in the history.
const NODE_PREFIX: &str = "node:";

/// Who sends a request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Principal {
    /// A plaintext connection to a node that accepts those. It may do everything.
    Anonymous,
    /// The holder of this node's certificate. It may do everything, unless the node was removed.
    Node(String),
    /// A user, who may do what the grants allow.
    User(String),
}

impl Principal {
    /// The name that the history records.
    #[must_use]
    pub fn author(&self) -> Option<String> {
        match self {
            Self::Anonymous => None,
            Self::Node(name) => Some(format!("{NODE_PREFIX}{name}")),
            Self::User(name) => Some(name.clone()),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("an anonymous client"),
            Self::Node(name) => write!(f, "node {name}"),
            Self::User(name) => write!(f, "user {name}"),
        }
    }
}

/// What a request requires of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need<'a> {
    /// Any grant. This reveals the nodes, and the names and offsets of all logs.
    Status,
    /// A right on a name.
    On(Right, Resource, &'a str),
    /// `admin` on the cluster.
    Admin,
    /// No user may do it.
    Node,
}

/// What a node needs to verify a SCRAM login (RFC 5802). It does not reveal the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verifier {
    /// Such as `SCRAM-SHA-256`.
    pub mechanism: String,
    pub iterations: u32,
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Verifier({}, ..)", self.mechanism)
    }
}

/// A user as the catalog stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub(super) grants: BTreeSet<Grant>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) verifiers: Vec<Verifier>,
    /// This field and the following ones are set from level 3 on.
    #[serde(default, skip_serializing_if = "is_default")]
    acls: Arc<Acls>,
    /// The mechanisms whose passwords a delegate has set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) delegated: BTreeSet<String>,
    /// See [`Policy::serial`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) serial: u64,
    /// All verifiers are of one password, which a new one for any mechanism replaces. Set from level 4 on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) has_one_password: bool,
}

/// A user as clients see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserView {
    /// The common name of its certificate, or its SASL user name.
    pub name: String,
    /// What it may do.
    pub grants: Vec<Grant>,
    /// Whether it can log in to the Kafka port with SASL/SCRAM.
    pub has_password: bool,
}

/// A [`UserView`] in a reply. The protocol lists grants on transactions and grants to describe apart.
#[derive(Debug, Serialize, Deserialize)]
pub struct UserReply {
    #[serde(flatten)]
    user: UserView,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    transaction_grants: Vec<Grant>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    describe_grants: Vec<Grant>,
}

impl From<UserView> for UserReply {
    fn from(mut user: UserView) -> Self {
        let is_new = |it: &mut Grant| it.resource == Resource::Transaction;
        Self {
            transaction_grants: user.grants.extract_if(.., is_new).collect(),
            describe_grants: Vec::from_iter(
                user.grants.extract_if(.., |it| it.right == Right::Describe),
            ),
            user,
        }
    }
}

impl From<UserReply> for UserView {
    fn from(mut reply: UserReply) -> Self {
        reply.user.grants.extend(reply.transaction_grants);
        reply.user.grants.extend(reply.describe_grants);
        reply.user
    }
}

/// All users and quotas, the removed nodes and the revoked certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    #[serde(rename = "policy", default = "first_users")]
    #[serde(skip_serializing_if = "are_first_users")]
    pub(super) users: BTreeMap<String, User>,
    /// Names, none of which is a member's. Listing the members instead would shut out a new node
    /// wherever the catalog lags.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) removed_nodes: BTreeSet<String>,
    /// Sorted by entity and direction.
    #[serde(default, skip_serializing_if = "is_default")]
    quotas: Arc<Vec<QuotaRule>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) last_serial: u64,
    /// From level 4 on.
    #[serde(default, skip_serializing_if = "is_default")]
    revoked_certificates: Arc<BTreeSet<CertificateId>>,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            users: first_users(),
            removed_nodes: BTreeSet::new(),
            quotas: Arc::default(),
            last_serial: 0,
            revoked_certificates: Arc::default(),
        }
    }
}

fn first_users() -> BTreeMap<String, User> {
    let admin = User { grants: [Grant::cluster(Right::Admin)].into(), ..User::default() };
    [(FIRST_ADMIN.to_owned(), admin)].into()
}

fn are_first_users(users: &BTreeMap<String, User>) -> bool {
    *users == first_users()
}

/// Whether a user may have this name.
#[must_use]
pub fn is_valid_user_name(name: &str) -> bool {
    (1..=USER_NAME_SIZE_MAX).contains(&name.len())
        && name.trim() == name
        && !name.contains(char::is_control)
        && !name.starts_with(NODE_PREFIX)
}

/// Whether the cluster itself uses the name. No prefix grant covers such a name.
fn is_internal(resource: Resource, name: &str) -> bool {
    match resource {
        Resource::Log => name == CATALOG_NAME || name == KAFKA_GROUPS_LOG,
        Resource::Lease => name.starts_with(KAFKA_LEASE_PREFIX),
        Resource::Group | Resource::Transaction | Resource::Cluster => false,
    }
}

impl User {
    pub(super) fn new(serial: u64) -> Self {
        Self { serial, ..Self::default() }
    }

    pub(super) fn is_admin(&self) -> bool {
        self.grants.contains(&Grant::cluster(Right::Admin))
    }

    pub(super) fn meets(&self, need: Need<'_>) -> bool {
        match need {
            Need::Status => !self.grants.is_empty(),
            Need::On(right, resource, name) => {
                let covers = |grant: &Grant| grant.covers(right, resource, name);
                !is_internal(resource, name) && self.grants.iter().any(covers) || self.is_admin()
            }
            Need::Admin => self.is_admin(),
            Need::Node => false,
        }
    }
}

impl Policy {
    /// Whether the principal meets the need.
    #[must_use]
    pub fn allows(&self, principal: &Principal, need: Need<'_>) -> bool {
        match principal {
            Principal::Anonymous => true,
            Principal::Node(name) => !self.removed_nodes.contains(name),
            Principal::User(name) => self.users.get(name).is_some_and(|user| user.meets(need)),
        }
    }

    /// Whether the users differ from those of a new cluster.
    #[must_use]
    pub fn has_changed_users(&self) -> bool {
        !are_first_users(&self.users)
    }

    /// Like [`allows`](Self::allows), with an explanation.
    pub fn check(&self, principal: &Principal, need: Need<'_>) -> Result<(), Refusal> {
        let user = match principal {
            _ if self.allows(principal, need) => return Ok(()),
            Principal::User(user) => user,
            node => {
                return Err(Refusal::new(
                    Check::Denied,
                    format!("{DENIED_PREFIX}{node} {REMOVED}"),
                    "to use the name again, run 'ringwood init --join' with an administrator's certificate",
                ));
            }
        };
        let ask = |words: &str| {
            format!("ask an administrator to run 'ringwood user grant {user} {words}'")
        };
        let (reason, fix) = match need {
            Need::Status if self.permits_login(principal) => (
                "has no grants, and ACLs apply only on the Kafka port".into(),
                ask("RIGHT --logs NAME"),
            ),
            Need::Status => ("has no grants".into(), ask("RIGHT --logs NAME")),
            Need::On(_, resource, name) if is_internal(resource, name) => (
                format!("may not use the internal {resource} {name:.LOG_NAME_SIZE_MAX$}"),
                "only administrators of the cluster may".into(),
            ),
            Need::On(right, resource, name) => (
                format!("lacks '{right}' on {resource} {name:.LOG_NAME_SIZE_MAX$}"),
                ask(&format!("{right} --{resource}s {name:.LOG_NAME_SIZE_MAX$}")),
            ),
            Need::Admin => {
                ("is not an administrator of the cluster".into(), ask("admin --cluster"))
            }
            Need::Node => ("is not a node".into(), "only nodes send this request".into()),
        };
        Err(Refusal::new(Check::Denied, format!("{DENIED_PREFIX}user {user} {reason}"), fix))
    }

    /// A user's verifier for a SASL mechanism.
    #[must_use]
    pub fn verifier(&self, user: &str, mechanism: &str) -> Option<&Verifier> {
        let mut verifiers = self.users.get(user)?.verifiers.iter();
        verifiers.find(|it| it.mechanism == mechanism)
    }

    /// The verifier of the password that was set last, which is the one that SASL/PLAIN takes.
    #[must_use]
    pub fn latest_verifier(&self, user: &str) -> Option<&Verifier> {
        self.users.get(user)?.verifiers.last()
    }

    /// The names of all users.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// A number that changes when a user is created again, or loses a password that a delegate has set.
    /// Connections that logged in under another number must end.
    #[must_use]
    pub fn serial(&self, user: &str) -> Option<u64> {
        Some(self.users.get(user)?.serial)
    }

    /// All ACLs and quotas for an administrator, and otherwise those that name no other user.
    #[must_use]
    pub fn rules_seen_by(&self, principal: &Principal) -> (Vec<Acl>, Vec<QuotaRule>) {
        let own = principal.author().filter(|_| !self.allows(principal, Need::Admin));
        let is_seen =
            |user: &str| user == acl::WILDCARD || own.as_ref().is_none_or(|it| it == user);
        let acls = self.user_names().filter(|it| is_seen(it)).flat_map(|it| self.acls(Some(it)));
        let quotas = self.quotas.iter().filter(|it| it.entity.user.name().is_none_or(is_seen));
        (acls.map(|it| it.owned()).collect(), quotas.cloned().collect())
    }

    /// All users for an administrator, and otherwise only the principal itself.
    #[must_use]
    pub fn users_seen_by(&self, principal: &Principal) -> Vec<UserView> {
        let sees_all = self.allows(principal, Need::Admin);
        let is_seen =
            |name: &String| sees_all || matches!(principal, Principal::User(own) if own == name);
        let users = self.users.iter().filter(|(name, _)| is_seen(name));
        users
            .map(|(name, user)| UserView {
                name: name.clone(),
                grants: user.grants.iter().cloned().collect(),
                has_password: !user.verifiers.is_empty(),
            })
            .collect()
    }
}
