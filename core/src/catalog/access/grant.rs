//! One right on a name, or on the names that start with a prefix.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::is_internal;
use crate::catalog::change::{is_plain_name, listed};
use crate::catalog::{Check, Refusal};
use crate::lease::TEXT_SIZE_MAX;
use crate::limits::LOG_NAME_SIZE_MAX;
use crate::topology::{is_default, topic_of};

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
    /// See a topic or a consumer group with its offsets and lag, but no record. It needs feature level 4.
    Describe,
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

/// A right on all names of one kind that start with a prefix, or on one name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The kind of name.
    pub resource: Resource,
    /// Empty for all names.
    pub prefix: String,
    /// What it allows.
    pub right: Right,
    /// `prefix` applies to the names of Kafka topics, and the grant covers only their partitions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_topic: bool,
    /// `prefix` is a whole name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_exact: bool,
}

impl Grant {
    /// A right on the names that start with `prefix`.
    #[must_use]
    pub fn new(right: Right, resource: Resource, prefix: impl Into<String>) -> Self {
        Self { resource, prefix: prefix.into(), right, is_topic: false, is_exact: false }
    }

    /// A right on the cluster.
    #[must_use]
    pub fn cluster(right: Right) -> Self {
        Self::new(right, Resource::Cluster, "")
    }

    /// A right on the partitions of the Kafka topics that start with `prefix`. It needs feature level 4.
    #[must_use]
    pub fn topics(right: Right, prefix: impl Into<String>) -> Self {
        Self { is_topic: true, ..Self::new(right, Resource::Log, prefix) }
    }

    /// Limits the grant to the name that equals its prefix. It needs feature level 4.
    #[must_use]
    pub fn exact(self) -> Self {
        Self { is_exact: true, ..self }
    }

    /// The same grant on logs in place of topics, or the reverse.
    pub(in crate::catalog) fn counterpart(&self) -> Self {
        Self { is_topic: !self.is_topic, ..self.clone() }
    }

    fn includes(&self, right: Right, resource: Resource) -> bool {
        self.resource == resource
            && match (self.right, right) {
                (Right::Append, Right::Read | Right::Describe) => resource != Resource::Log,
                (Right::Admin, _) | (Right::Read, Right::Describe) => true,
                (own, right) => own == right,
            }
    }

    fn matches(&self, name: &str) -> bool {
        name.starts_with(&self.prefix) && (!self.is_exact || name.len() == self.prefix.len())
    }

    pub(in crate::catalog) fn covers(&self, right: Right, resource: Resource, name: &str) -> bool {
        self.includes(right, resource)
            && match self.is_topic {
                true => topic_of(name).is_some_and(|it| self.matches(it)),
                false => self.matches(name),
            }
    }

    /// Whether it covers all possible partitions of a topic.
    pub(super) fn covers_topic(&self, right: Right, topic: &str) -> bool {
        self.includes(right, Resource::Log)
            && match self.is_topic {
                true => self.matches(topic),
                false => {
                    !self.is_exact
                        && (self.matches(topic) || self.prefix.strip_suffix('-') == Some(topic))
                }
            }
    }

    /// A warning if it covers more of these logs than its prefix suggests: partitions of a topic with a
    /// shorter name, or other names beside the log or topic that it names in full.
    #[doc(hidden)]
    #[must_use]
    pub fn warning(&self, user: &str, logs: &BTreeSet<&str>) -> Option<String> {
        let prefix = self.prefix.as_str();
        if self.resource != Resource::Log || self.is_exact || prefix.is_empty() {
            return None;
        }
        let is_topic = |name: &str| logs.contains(&*format!("{name}-0"));
        let is_whole_name = is_topic(prefix) || !self.is_topic && logs.contains(prefix);
        let near = logs.range(prefix..).take_while(|it| it.starts_with(prefix));
        let covered = near.filter(|it| {
            self.covers(self.right, Resource::Log, it) && !is_internal(Resource::Log, it)
        });
        let others = BTreeSet::from_iter(covered.filter_map(|log| {
            match topic_of(log).filter(|it| is_topic(it)) {
                Some(topic) if topic.len() < prefix.len() => {
                    Some(format!("partition {} of topic {topic}", &log[topic.len() + 1..]))
                }
                Some(topic) => (is_whole_name && topic != prefix).then(|| format!("topic {topic}")),
                None => (is_whole_name && *log != prefix).then(|| format!("log {log}")),
            }
        }));
        (!others.is_empty()).then(|| format!(
            "the grant to {user} of {self} covers {}; if that is not intended, replace it with a grant without the '*'",
            listed(&others)
        ))
    }

    /// Refuses a grant that could never apply.
    pub(in crate::catalog) fn validate(&self) -> Result<(), Refusal> {
        let Self { resource, prefix, right, .. } = self;
        let invalid = |reason: String, fix: &str| Err(Refusal::new(Check::Invalid, reason, fix));
        let is_possible = match resource {
            Resource::Cluster if *right == Right::Append => {
                return invalid(
                    "'append' does not apply to the cluster".into(),
                    "grant it on logs or leases",
                );
            }
            Resource::Cluster | Resource::Lease | Resource::Transaction
                if *right == Right::Describe =>
            {
                return invalid(
                    format!("'describe' does not apply to a {resource}"),
                    "grant it on topics or groups, or grant 'read'",
                );
            }
            _ if self.is_topic && *resource != Resource::Log => {
                return invalid(format!("a {resource} is not a topic"), "grant it on logs");
            }
            _ if self.is_exact && prefix.is_empty() => {
                return invalid("the exact grant has no name".into(), "give a whole name");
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
            format!("{:?} is not a valid prefix of a {resource} name", format!("{prefix:.64}")),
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
        let (right, name) = (self.right, &self.prefix);
        let kind: &dyn fmt::Display = if self.is_topic { &"topic" } else { &self.resource };
        match self.resource {
            Resource::Cluster => write!(f, "{right} on the cluster"),
            _ if self.is_exact => write!(f, "{right} on {kind} {name}"),
            _ => write!(f, "{right} on {kind}s {name}*"),
        }
    }
}
