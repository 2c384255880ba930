//! Leases and elections: the part of the catalog that issues fencing tokens.
//!
//! A lease is a queue of claims, and the first one holds it. Every acquisition, renewal and expiry is
//! a committed entry, and this state machine has no clock:
//!
//! - A holder counts its TTL from when it sent the request ([`Tenure`]).
//! - A node counts it from when it applied that request, which is later ([`Expiries`]).
//! - An expiry names the renewal that it counted from, and is ignored if there is a newer one.
//!
//! So no node, not even a deposed leader, can end a lease before its holder has given it up.

#[cfg(test)]
mod tests;
mod timing;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Bound;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::UnixSeconds;

pub use self::timing::{DRIFT_PERCENT_MAX, Expiries, Tenure};
use crate::limits::NODE_COUNT_MAX;

/// The shortest TTL. A renewal needs a few disk writes.
pub const TTL_MIN: Duration = Duration::from_millis(100);
/// The longest TTL.
pub const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Bytes in the name of a lease or a holder.
pub const TEXT_SIZE_MAX: usize = 255;
/// Holders and candidates in a cluster. Every node keeps them in memory.
pub const CLAIM_COUNT_MAX: usize = 100_000;
/// Starts the names of the Kafka listeners' leases.
pub const KAFKA_LEASE_PREFIX: &str = "kafka/";
/// While a backup holds this lease, no run of compaction starts.
pub const BACKUP_LEASE: &str = "kafka/backup";
/// Further claims that only the listeners' leases may use, from feature level 2 on. A listener has an address and is a
/// candidate for coordinator, and claims from before its restart may not have expired.
const KAFKA_CLAIM_COUNT: usize = 4 * NODE_COUNT_MAX;
/// Claims in one renewal or expiry, which must fit in a record.
pub const BATCH_COUNT_MAX: usize = 1024;
/// The claim id of leases that are identified by the holder's name alone.
pub const NAMED_CLAIM: u64 = 0;
/// A recovery skips past the next multiple of 2^40, beyond any token that the lost nodes issued.
const TOKEN_ERA_SHIFT: u32 = 40;
/// Two recoveries from copies of one directory have the same era, so a recovery also skips this many
/// tokens for each second of the date. That leaves at least half of the era's tokens.
const TOKENS_PER_SECOND: u64 = 128;

/// All leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leases {
    leases: BTreeMap<String, Lease>,
    claim_count: usize,
    last_token: u64,
    /// Counts the commands.
    sequence: u64,
    /// The cluster was restored from a backup. See [`follow_clock`](Self::follow_clock).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_restored: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    token: u64,
    /// The holder, then the candidates in order of arrival.
    claims: VecDeque<Claim>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    id: u64,
    holder: String,
    ttl_ms: u64,
    /// The `sequence` of its last renewal.
    renewed: u64,
}

/// A request about leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Adds a claim, or renews the one with this id and holder. With `queue`, it waits for its turn.
    Acquire {
        name: String,
        claim: u64,
        holder: String,
        ttl_ms: u64,
        queue: bool,
    },
    Renew {
        name: String,
        owner: Owner,
    },
    /// Renews claims by lease name and id.
    RenewAll(Vec<(String, u64)>),
    Release {
        name: String,
        owner: Owner,
    },
    /// Ends claims by lease name, id and last renewal.
    Expire(Vec<(String, u64, u64)>),
}

/// Identifies the owner of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Owner {
    /// The holder's name.
    Holder(String),
    /// The token, which cannot be confused with a later tenure of the same holder.
    Token(u64),
    /// Both must match.
    HolderAndToken(String, u64),
    #[doc(hidden)]
    Claim(u64),
}

/// The result of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// The lease after an acquisition or renewal, or before a release.
    Lease(LeaseInfo),
    /// The claims of a batch that no longer exist.
    Missing(Vec<u64>),
    Refused(LeaseRefusal),
}

/// What a watcher waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Until {
    /// This claim holds the lease.
    HeldBy(u64),
    /// The token is not this one. A free lease has token 0.
    TokenIsNot(u64),
}

/// A lease that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// Its name.
    pub name: String,
    /// Who holds it.
    pub holder: String,
    /// The fencing token. It is greater than every token that the cluster issued before.
    pub token: u64,
    /// How long it lasts after each renewal.
    pub ttl: Duration,
    /// The candidates that wait for it.
    pub waiting: usize,
    #[doc(hidden)]
    pub claim: u64,
}

/// Why a request about a lease was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LeaseRefusal {
    /// Somebody else holds it.
    Held(LeaseInfo),
    /// Nobody holds it: it has expired, was released, or never existed.
    UnknownLease,
    /// The TTL is not between 100 ms and 24 hours.
    InvalidTtl,
    /// The name or the holder is empty, longer than 255 bytes, or has control characters.
    InvalidName,
    /// The cluster has 100,000 holders and candidates.
    TooMany,
}

impl fmt::Display for LeaseRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held(it) => {
                write!(f, "lease {} is held by {}, with token {}", it.name, it.holder, it.token)
            }
            Self::UnknownLease => {
                f.write_str("there is no such lease: it expired, was released, or never existed")
            }
            Self::InvalidTtl => f.write_str("the TTL must be between 100ms and 24h"),
            Self::InvalidName => write!(
                f,
                "a lease or holder name must have 1 to {TEXT_SIZE_MAX} bytes and no control characters"
            ),
            Self::TooMany => write!(
                f,
                "the cluster has reached its limit of {CLAIM_COUNT_MAX} holders and candidates"
            ),
        }
    }
}

impl std::error::Error for LeaseRefusal {}

impl Command {
    /// Whether it concerns only leases of the Kafka listeners.
    pub(crate) fn is_for_listener(&self) -> bool {
        let is_reserved = |name: &String| name.starts_with(KAFKA_LEASE_PREFIX);
        match self {
            Self::Acquire { name, .. } | Self::Renew { name, .. } | Self::Release { name, .. } => {
                is_reserved(name)
            }
            Self::RenewAll(claims) => claims.iter().all(|(name, _)| is_reserved(name)),
            Self::Expire(_) => false,
        }
    }

    /// The checks that need no state.
    pub fn check(&self) -> Result<(), LeaseRefusal> {
        let is_invalid = |text: &str| {
            !(1..=TEXT_SIZE_MAX).contains(&text.len()) || text.contains(char::is_control)
        };
        match self {
            Self::Acquire { name, .. } | Self::Renew { name, .. } | Self::Release { name, .. }
                if is_invalid(name) =>
            {
                Err(LeaseRefusal::InvalidName)
            }
            Self::Acquire { holder, .. } if is_invalid(holder) => Err(LeaseRefusal::InvalidName),
            Self::Acquire { ttl_ms, .. }
                if !(TTL_MIN..=TTL_MAX).contains(&Duration::from_millis(*ttl_ms)) =>
            {
                Err(LeaseRefusal::InvalidTtl)
            }
            _ => Ok(()),
        }
    }
}

impl Leases {
    /// A lease, if it is held.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<LeaseInfo> {
        let lease = self.leases.get(name)?;
        let claim = lease.claims.front()?;
        Some(LeaseInfo {
            name: name.to_owned(),
            holder: claim.holder.clone(),
            token: lease.token,
            ttl: Duration::from_millis(claim.ttl_ms),
            waiting: lease.claims.len() - 1,
            claim: claim.id,
        })
    }

    /// Whether no lease is held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// All leases, by name.
    #[must_use]
    pub fn list(&self) -> Vec<LeaseInfo> {
        self.with_prefix("").collect()
    }

    /// The leases whose names start with `prefix`, by name. It does not visit the others.
    pub fn with_prefix(&self, prefix: &str) -> impl Iterator<Item = LeaseInfo> {
        self.leases
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .filter_map(|(name, _)| self.get(name))
    }

    /// Whether a watcher's wait is over.
    #[must_use]
    pub fn has_reached(&self, name: &str, until: Until) -> bool {
        let lease = self.leases.get(name);
        match until {
            Until::HeldBy(id) => {
                lease.and_then(|it| it.claims.front()).is_some_and(|it| it.id == id)
            }
            Until::TokenIsNot(token) => lease.map_or(0, |it| it.token) != token,
        }
    }

    /// Differs after any lease has changed hands.
    #[must_use]
    pub fn handovers(&self) -> (u64, usize) {
        (self.last_token, self.leases.len())
    }

    pub(crate) fn skip_tokens(&mut self, era: u64, time: UnixSeconds) {
        let skipped = time.0.min(u32::MAX.into()) * TOKENS_PER_SECOND;
        self.last_token = self.last_token.max((era << TOKEN_ERA_SHIFT) + skipped);
    }

    /// The leases of a cluster that is restored from a backup of these: none.
    pub(crate) fn restored(&self) -> Self {
        Self { last_token: self.last_token, is_restored: true, ..Self::default() }
    }

    /// A backup cannot know the tokens that were issued after it, by its own cluster or by earlier
    /// restores. So a restored cluster's tokens are at least the time in microseconds.
    pub(crate) fn follow_clock(&mut self, time: UnixSeconds) {
        if self.is_restored {
            self.last_token = self.last_token.max(time.0.saturating_mul(1_000_000));
        }
    }

    /// Applies a committed command at the latest feature level.
    pub fn apply(&mut self, command: Command) -> Answer {
        self.apply_with(true, command)
    }

    /// `has_reserve` allows the claims of [`KAFKA_CLAIM_COUNT`].
    pub(crate) fn apply_with(&mut self, has_reserve: bool, command: Command) -> Answer {
        self.sequence += 1;
        let count_max = match has_reserve && command.is_for_listener() {
            true => CLAIM_COUNT_MAX + KAFKA_CLAIM_COUNT,
            false => CLAIM_COUNT_MAX,
        };
        command
            .check()
            .and_then(|()| self.execute(command, count_max))
            .unwrap_or_else(Answer::Refused)
    }

    fn execute(&mut self, command: Command, count_max: usize) -> Result<Answer, LeaseRefusal> {
        let renewed = self.sequence;
        let info = match command {
            Command::Acquire { name, claim, holder, ttl_ms, queue } => {
                self.acquire(
                    &name,
                    Claim { id: claim, holder, ttl_ms, renewed },
                    queue,
                    count_max,
                )?;
                self.get(&name)
            }
            Command::Renew { name, owner } => {
                self.find(&name, &owner)?.1.renewed = renewed;
                self.get(&name)
            }
            Command::Release { name, owner } => {
                let (position, info) = (self.find(&name, &owner)?.0, self.get(&name));
                self.remove(&name, position);
                info
            }
            Command::RenewAll(mut claims) => {
                claims.retain(|(name, id)| {
                    self.find(name, &Owner::Claim(*id)).map(|(_, it)| it.renewed = renewed).is_err()
                });
                return Ok(Answer::Missing(claims.into_iter().map(|(_, id)| id).collect()));
            }
            Command::Expire(claims) => {
                for (name, id, renewed) in claims {
                    if let Ok((position, claim)) = self.find(&name, &Owner::Claim(id))
                        && claim.renewed == renewed
                    {
                        self.remove(&name, position);
                    }
                }
                return Ok(Answer::Missing(Vec::new()));
            }
        };
        info.map(Answer::Lease).ok_or(LeaseRefusal::UnknownLease)
    }

    fn acquire(
        &mut self,
        name: &str,
        new: Claim,
        queue: bool,
        count_max: usize,
    ) -> Result<(), LeaseRefusal> {
        let is_id_taken = match self.find(name, &Owner::Claim(new.id)) {
            Ok((_, claim)) if claim.holder == new.holder => {
                // A shorter TTL would break the promise that the holder already has.
                (claim.ttl_ms, claim.renewed) = (claim.ttl_ms.max(new.ttl_ms), new.renewed);
                return Ok(());
            }
            found => found.is_ok(),
        };
        if let Some(info) = self.get(name).filter(|_| !queue || is_id_taken) {
            return Err(LeaseRefusal::Held(info));
        }
        if self.claim_count >= count_max {
            return Err(LeaseRefusal::TooMany);
        }
        let lease = self.leases.entry(name.to_owned()).or_insert_with(|| {
            self.last_token += 1;
            Lease { token: self.last_token, claims: VecDeque::with_capacity(1) }
        });
        lease.claims.push_back(new);
        self.claim_count += 1;
        Ok(())
    }

    fn find(&mut self, name: &str, owner: &Owner) -> Result<(usize, &mut Claim), LeaseRefusal> {
        let lease = self.leases.get(name).ok_or(LeaseRefusal::UnknownLease)?;
        let position = match owner {
            Owner::Claim(id) => lease.claims.iter().position(|claim| claim.id == *id),
            Owner::Holder(holder) => (lease.claims[0].holder == *holder).then_some(0),
            Owner::Token(token) => (lease.token == *token).then_some(0),
            Owner::HolderAndToken(holder, token) => {
                (lease.claims[0].holder == *holder && lease.token == *token).then_some(0)
            }
        };
        let position =
            position.ok_or_else(|| LeaseRefusal::Held(self.get(name).expect("it exists")))?;
        Ok((position, &mut self.leases.get_mut(name).expect("it exists").claims[position]))
    }

    fn remove(&mut self, name: &str, position: usize) {
        let lease = self.leases.get_mut(name).expect("it exists");
        lease.claims.remove(position);
        self.claim_count -= 1;
        if lease.claims.is_empty() {
            self.leases.remove(name);
        } else if position == 0 {
            self.last_token += 1;
            lease.token = self.last_token;
        }
    }
}
