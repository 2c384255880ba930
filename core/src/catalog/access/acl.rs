//! Kafka's ACLs. They admit a user only to the Kafka port: every other port shows the names and offsets of all
//! logs to each of its users, which no ACL allows.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound::{Included, Unbounded};

use serde::{Deserialize, Serialize};

use super::{Grant, Need, Policy, Principal, Resource, Right, User};

/// As a literal name, it matches all names. As a user, it matches all users of the catalog.
pub const WILDCARD: &str = "*";
/// The only name of [`Kind::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// Bytes that an ACL counts for, beside its name.
const ACL_OVERHEAD: usize = 16;

/// What an ACL applies to, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Topic = 2,
    Group,
    Cluster,
    TransactionalId,
}

/// What an ACL allows, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    All = 2,
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
}

/// Allows a user one operation, from any host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl<Text = String> {
    pub user: Text,
    pub kind: Kind,
    pub name: Text,
    pub is_prefix: bool,
    pub operation: Operation,
}

/// The ACLs of one user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Acls(BTreeMap<Kind, Patterns>);

/// The allowed operations by name, as bits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Patterns {
    literal: BTreeMap<String, u16>,
    prefixed: BTreeMap<String, u16>,
}

impl Kind {
    pub const LIST: [Self; 4] = [Self::Topic, Self::Group, Self::Cluster, Self::TransactionalId];
}

impl Operation {
    pub const LIST: [Self; 11] = [
        Self::All,
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Alter,
        Self::Describe,
        Self::ClusterAction,
        Self::DescribeConfigs,
        Self::AlterConfigs,
        Self::IdempotentWrite,
    ];

    /// Its bit in the catalog, and in Kafka's "authorized operations".
    #[must_use]
    pub const fn bit(self) -> u16 {
        1 << self as u16
    }

    /// The operations whose ACLs allow this one.
    fn allowed_by(self) -> u16 {
        let others = match self {
            Self::Describe => {
                Self::Read.bit() | Self::Write.bit() | Self::Delete.bit() | Self::Alter.bit()
            }
            Self::DescribeConfigs => Self::AlterConfigs.bit(),
            _ => 0,
        };
        Self::All.bit() | self.bit() | others
    }
}

impl Acl<&str> {
    #[must_use]
    pub fn owned(&self) -> Acl {
        Acl {
            user: self.user.into(),
            kind: self.kind,
            name: self.name.into(),
            is_prefix: self.is_prefix,
            operation: self.operation,
        }
    }
}

impl Patterns {
    fn allow(&self, bits: u16, name: &str) -> bool {
        let is_listed = |name| self.literal.get(name).is_some_and(|it| it & bits != 0);
        if is_listed(name) || is_listed(WILDCARD) {
            return true;
        }
        // Any further prefix of the name is also a proper prefix of the nearest entry before it.
        let before = |end| self.prefixed.range::<str, _>((Unbounded, Included(end))).next_back();
        let mut rest = name;
        while let Some((prefix, allowed)) = before(rest).filter(|it| !it.0.is_empty()) {
            let pairs = prefix.bytes().zip(rest.bytes());
            let common = pairs.take_while(|(a, b)| a == b).count();
            if common == prefix.len() && allowed & bits != 0 {
                return true;
            }
            rest = &rest[..rest.floor_char_boundary(common.min(prefix.len() - 1))];
        }
        false
    }

    fn iter(&self) -> impl Iterator<Item = (&str, bool, u16)> {
        let maps = [(&self.literal, false), (&self.prefixed, true)].into_iter();
        maps.flat_map(|(map, is_prefix)| {
            map.iter().map(move |(name, bits)| (&**name, is_prefix, *bits))
        })
    }
}

impl Acls {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many there are, and the bytes that they count for.
    pub(super) fn measure(&self) -> (usize, usize) {
        let patterns = self.0.values().flat_map(Patterns::iter);
        patterns.fold((0, 0), |(count, size), (name, _, bits)| {
            let more = bits.count_ones() as usize;
            (count + more, size + more * (name.len() + ACL_OVERHEAD))
        })
    }

    pub(super) fn set(&mut self, acl: &Acl, is_present: bool) {
        let patterns = self.0.entry(acl.kind).or_default();
        let names = match acl.is_prefix {
            true => &mut patterns.prefixed,
            false => &mut patterns.literal,
        };
        let (old, bit) = (names.remove(&acl.name).unwrap_or(0), acl.operation.bit());
        let bits = if is_present { old | bit } else { old & !bit };
        if bits != 0 {
            names.insert(acl.name.clone(), bits);
        } else if patterns.iter().next().is_none() {
            self.0.remove(&acl.kind);
        }
    }

    fn iter<'a>(&'a self, user: &'a str) -> impl Iterator<Item = Acl<&'a str>> {
        self.0.iter().flat_map(move |(&kind, patterns)| {
            patterns.iter().flat_map(move |(name, is_prefix, bits)| {
                let operations = Operation::LIST.into_iter().filter(move |it| bits & it.bit() != 0);
                operations.map(move |operation| Acl { user, kind, name, is_prefix, operation })
            })
        })
    }
}

impl Grant {
    /// Whether it includes one of Kafka's operations.
    fn permits(&self, operation: Operation, kind: Kind, name: &str) -> bool {
        use Operation::{Describe, DescribeConfigs, IdempotentWrite, Read, Write};
        let right = match operation {
            Describe | DescribeConfigs => self.right,
            Read => Right::Read,
            Write => Right::Append,
            _ => Right::Admin,
        };
        match kind {
            _ if (self.resource, self.right) == (Resource::Cluster, Right::Admin) => true,
            Kind::Cluster => matches!(operation, Describe | DescribeConfigs | IdempotentWrite),
            Kind::Topic => self.covers_topic(right, name),
            Kind::Group => self.covers(right, Resource::Group, name),
            Kind::TransactionalId => self.covers(right, Resource::Transaction, name),
        }
    }
}

impl Policy {
    /// Whether a grant or an ACL allows one of Kafka's operations.
    #[must_use]
    pub fn permits(
        &self,
        principal: &Principal,
        operation: Operation,
        kind: Kind,
        name: &str,
    ) -> bool {
        self.test_user(principal, |user| {
            user.grants.iter().any(|it| it.permits(operation, kind, name))
                || self.any_patterns(user, kind, |it| it.allow(operation.allowed_by(), name))
        })
    }

    /// Like [`permits`](Self::permits), but the only grant that counts is `admin` on the cluster.
    #[must_use]
    pub fn permits_by_acl(
        &self,
        principal: &Principal,
        operation: Operation,
        kind: Kind,
        name: &str,
    ) -> bool {
        self.test_user(principal, |user| {
            user.is_admin()
                || self.any_patterns(user, kind, |it| it.allow(operation.allowed_by(), name))
        })
    }

    /// Whether the principal may see the groups' offsets in a topic. A grant to append is not enough.
    #[must_use]
    pub fn permits_offsets(&self, principal: &Principal, topic: &str) -> bool {
        let covers = |it: &Grant| it.covers_topic(Right::Describe, topic);
        self.test_user(principal, |user| user.grants.iter().any(covers))
            || self.permits_by_acl(principal, Operation::Describe, Kind::Topic, topic)
    }

    /// Whether an ACL allows writing to some topic.
    #[must_use]
    pub fn permits_some_write(&self, principal: &Principal) -> bool {
        let writes = |it: &Patterns| it.iter().any(|it| it.2 & Operation::Write.allowed_by() != 0);
        self.test_user(principal, |user| self.any_patterns(user, Kind::Topic, writes))
    }

    /// Whether any grant or ACL applies to the principal, who may then use the Kafka port.
    #[must_use]
    pub fn permits_login(&self, principal: &Principal) -> bool {
        self.test_user(principal, |user| {
            !user.grants.is_empty() || self.any_acls(user, |it| !it.is_empty())
        })
    }

    /// The ACLs that name this user, or all.
    pub fn acls<'a>(&'a self, user: Option<&str>) -> impl Iterator<Item = Acl<&'a str>> {
        let bound = user.map_or(Unbounded, Included);
        let users = self.users.range::<str, _>((bound, bound));
        users.flat_map(|(name, user)| user.acls.iter(name))
    }

    fn test_user(&self, principal: &Principal, test: impl FnOnce(&User) -> bool) -> bool {
        match principal {
            Principal::User(name) => self.users.get(name).is_some_and(test),
            _ => self.allows(principal, Need::Admin),
        }
    }

    fn any_acls(&self, user: &User, test: impl Fn(&Acls) -> bool) -> bool {
        test(&user.acls) || self.users.get(WILDCARD).is_some_and(|it| test(&it.acls))
    }

    fn any_patterns(&self, user: &User, kind: Kind, test: impl Fn(&Patterns) -> bool) -> bool {
        self.any_acls(user, |it| it.0.get(&kind).is_some_and(&test))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TransactionalId => f.write_str("transactional id"),
            _ => self.serialize(f),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Leaves out the user.
impl<Text: fmt::Display> fmt::Display for Acl<Text> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (operation, name) = (self.operation, &self.name);
        match self.kind {
            Kind::Cluster => write!(f, "{operation} on the cluster"),
            kind if self.is_prefix => write!(f, "{operation} on {kind}s {name}*"),
            kind => write!(f, "{operation} on {kind} {name}"),
        }
    }
}
