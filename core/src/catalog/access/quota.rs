//! The byte rates of Kafka clients, by user and client id. The listeners enforce them.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ANONYMOUS, Policy, Principal};

/// Which bytes a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    Produce,
    Fetch,
}

/// The users, or the client ids, that a quota is for. The variants are in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Selector<Text = String> {
    Named(Text),
    /// Each gets the rate.
    Default,
    /// All share the rate.
    Absent,
}

/// The clients that a quota is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entity {
    pub user: Selector,
    pub client: Selector,
}

/// A quota as it was set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRule {
    pub entity: Entity,
    pub direction: Direction,
    pub bytes_per_second: u64,
}

/// The quota that applies to a client, and who shares it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// On each node. At least 1.
    pub bytes_per_second: u64,
    /// Other users do not share it.
    pub is_per_user: bool,
    /// Other client ids do not share it.
    pub is_per_client: bool,
}

type Key<'a> = (Selector<&'a str>, Selector<&'a str>, Direction);

impl Selector {
    fn borrowed(&self) -> Selector<&str> {
        match self {
            Self::Named(name) => Selector::Named(name),
            Self::Default => Selector::Default,
            Self::Absent => Selector::Absent,
        }
    }

    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Named(name) => Some(name),
            Self::Default | Self::Absent => None,
        }
    }
}

impl Entity {
    fn key(&self, direction: Direction) -> Key<'_> {
        (self.user.borrowed(), self.client.borrowed(), direction)
    }
}

impl Policy {
    /// The most specific quota of a client. As in Kafka, the user counts before the client id.
    #[must_use]
    pub fn quota(
        &self,
        direction: Direction,
        principal: &Principal,
        client_id: &str,
    ) -> Option<Quota> {
        let user = match principal {
            _ if self.quotas.is_empty() => return None,
            Principal::Node(_) => return None,
            Principal::Anonymous => ANONYMOUS,
            Principal::User(name) => name,
        };
        let choices =
            |name| [Selector::Named(name), Selector::Default, Selector::Absent].into_iter();
        let mut pairs = choices(user).flat_map(|user| choices(client_id).map(move |it| (user, it)));
        pairs.find_map(|(user, client)| {
            let at = self.find_quota((user, client, direction)).ok()?;
            Some(Quota {
                bytes_per_second: self.quotas[at].bytes_per_second,
                is_per_user: user != Selector::Absent,
                is_per_client: client != Selector::Absent,
            })
        })
    }

    /// All quotas, in order of their entities.
    #[must_use]
    pub fn quotas(&self) -> &[QuotaRule] {
        &self.quotas
    }

    fn find_quota(&self, key: Key<'_>) -> Result<usize, usize> {
        self.quotas.binary_search_by(|it| it.entity.key(it.direction).cmp(&key))
    }

    pub(super) fn set_quota(&mut self, entity: &Entity, direction: Direction, rate: Option<u64>) {
        let found = self.find_quota(entity.key(direction));
        let old = found.map_or_else(|at| at..at, |at| at..at + 1);
        let new = rate.map(|bytes_per_second| QuotaRule {
            entity: entity.clone(),
            direction,
            bytes_per_second,
        });
        Arc::make_mut(&mut self.quotas).splice(old, new);
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [("user", &self.user), ("client id", &self.client)];
        let parts = parts.iter().filter_map(|(noun, selector)| match selector {
            Selector::Named(name) => Some(format!("{noun} {name}")),
            Selector::Default => Some(format!("each {noun}")),
            Selector::Absent => None,
        });
        f.write_str(&Vec::from_iter(parts).join(" with "))
    }
}
