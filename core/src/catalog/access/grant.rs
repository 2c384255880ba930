//! One right on the names that start with a prefix.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::is_internal;
use crate::catalog::change::is_plain_name;
use crate::catalog::{Check, Refusal};
use crate::lease::TEXT_SIZE_MAX;
use crate::limits::LOG_NAME_SIZE_MAX;

/// What a grant allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Right {
    /// Read a log, consume as a group, observe a lease or a transaction, or see the cluster's status.
    Read,
    /// Append to and fence a log, hold a lease, or run transactions. Except on logs, it includes `Read`.
    Append,
    /// Also create, alter, trim and delete. On the cluster it allows everything.
    Admin,
}

/// What a grant applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Resource {
    /// The cluster as a whole.
    Cluster,
    /// Logs, including the partitions of Kafka topics.
    Log,
    /// Kafka consumer groups.
    Group,
    /// Leases and elections.
    Lease,
    /// Kafka's transactional ids. Such a grant needs feature level 2.
    Transaction,
}

/// A right on all names of one kind that start with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The kind of name.
    pub resource: Resource,
    /// Empty for all names.
    pub prefix: String,
    /// What it allows.
    pub right: Right,
}

impl Grant {
    /// A right on the names that start with `prefix`.
    #[must_use]
    pub fn new(right: Right, resource: Resource, prefix: impl Into<String>) -> Self {
        Self {
            resource,
            prefix: prefix.into(),
            right,
        }
    }

    /// A right on the cluster.
    #[must_use]
    pub fn cluster(right: Right) -> Self {
        Self::new(right, Resource::Cluster, "")
    }

    pub(super) fn covers(&self, right: Right, resource: Resource, name: &str) -> bool {
        let includes = match (self.right, right) {
            (Right::Append, Right::Read) => resource != Resource::Log,
            (own, right) => own == right || own == Right::Admin,
        };
        self.resource == resource && includes && name.starts_with(&self.prefix)
    }

    /// Refuses a grant that could never apply.
    pub(in crate::catalog) fn validate(&self) -> Result<(), Refusal> {
        let Self {
            resource,
            prefix,
            right,
        } = self;
        let invalid = |reason: String, fix: &str| Err(Refusal::new(Check::Invalid, reason, fix));
        let is_possible = match resource {
            Resource::Cluster if *right == Right::Append => {
                return invalid(
                    "'append' does not apply to the cluster".into(),
                    "grant it on logs or leases",
                );
            }
            _ if prefix.is_empty() => true,
            _ if is_internal(*resource, prefix) => {
                return invalid(
                    format!("the {resource} {prefix:.64} is internal"),
                    "only administrators of the cluster may use it",
                );
            }
            Resource::Cluster => false,
            Resource::Log => is_plain_name(prefix, LOG_NAME_SIZE_MAX),
            Resource::Group | Resource::Lease | Resource::Transaction => {
                prefix.len() <= TEXT_SIZE_MAX
                    && !prefix.contains(|c: char| c == '*' || c.is_control())
            }
        };
        if is_possible {
            return Ok(());
        }
        invalid(
            format!(
                "{:?} is not a valid prefix of a {resource} name",
                format!("{prefix:.64}")
            ),
            "give the start of a name, without wildcards",
        )
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.resource {
            Resource::Cluster => write!(f, "{} on the cluster", self.right),
            resource => write!(f, "{} on {resource}s {}*", self.right, self.prefix),
        }
    }
}
