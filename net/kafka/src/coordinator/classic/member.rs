//! A member of a group, and its requests that wait for the other members.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::coordinator::offsets::Partition;
use crate::wire::Code;
use crate::wire::consumer::decode_assignment;
use crate::wire::group::Protocol;

/// The memory of a member and of each of its protocols, without their strings and bytes.
const MEMBER_OVERHEAD: usize = 512;
const PROTOCOL_OVERHEAD: usize = 128;
/// A longer time between a request and the next check means that the coordinator has stalled. The
/// member was then waiting for its answer, so its session counts from the check.
const STALL_TIME: Duration = Duration::from_millis(500);

/// Fails if the coordinator stops first.
pub(crate) type Reply<T> = oneshot::Receiver<Result<T, Code>>;

/// A request that has not been answered yet, if any.
#[derive(Debug)]
pub(crate) struct Waiter<T>(Option<oneshot::Sender<Result<T, Code>>>);

/// What a member says about itself when it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Profile {
    /// The `group.instance.id` of a static member.
    pub(crate) instance: Option<String>,
    pub(crate) client: String,
    pub(crate) host: String,
    /// In order of preference.
    pub(crate) protocols: Vec<Protocol>,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
}

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) profile: Profile,
    /// From the last rebalance that completed.
    pub(crate) assignment: Bytes,
    pub(crate) session: Session,
    /// Its own, from when its group has left the `consumer` protocol until the next rebalance ends.
    pub(crate) generation: Option<i32>,
    /// It has not asked for its assignment in this generation.
    pub(crate) owes_sync: bool,
    /// Its first join has not been answered, so it cannot own a partition.
    pub(crate) is_new: bool,
    pub(crate) joining: Waiter<Joined>,
    pub(crate) syncing: Waiter<Synced>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    /// Set by the first check after it was renewed.
    expires_at: Option<Instant>,
    heard_at: Option<Instant>,
}

/// The answer to JoinGroup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Joined {
    pub(crate) generation: i32,
    pub(crate) protocol: String,
    pub(crate) leader: String,
    /// Empty except for the leader.
    pub(crate) members: Vec<Subscription>,
    /// The leader must not compute assignments, because the group keeps its present ones.
    pub(crate) skips_assignment: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) member: String,
    pub(crate) instance: Option<String>,
    pub(crate) metadata: Bytes,
}

/// The answer to SyncGroup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Synced {
    pub(crate) protocol_type: String,
    pub(crate) protocol: String,
    pub(crate) assignment: Bytes,
}

/// The reply to a request that need not wait.
pub(crate) fn answered<T>(value: T) -> Reply<T> {
    let (sender, reply) = oneshot::channel();
    let _ = sender.send(Ok(value));
    reply
}

impl Session {
    pub(crate) fn hear(&mut self, now: Instant) {
        (self.expires_at, self.heard_at) = (None, Some(now));
    }

    pub(crate) fn has_expired(&mut self, timeout: Duration, now: Instant) -> bool {
        let start = self.heard_at.filter(|at| now < *at + STALL_TIME);
        now >= *self.expires_at.get_or_insert(start.unwrap_or(now) + timeout)
    }
}

impl<T> Waiter<T> {
    /// A repeated request replaces the earlier one.
    pub(crate) fn wait(&mut self) -> Reply<T> {
        self.answer(Err(Code::RebalanceInProgress));
        let (sender, reply) = oneshot::channel();
        self.0 = Some(sender);
        reply
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn answer(&mut self, result: Result<T, Code>) {
        if let Some(sender) = self.0.take() {
            let _ = sender.send(result);
        }
    }
}

impl Profile {
    pub(crate) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|it| it.name == protocol);
        found.map(|it| &it.metadata)
    }

    /// The memory of a member with this profile, without its id and assignment.
    pub(crate) fn size(&self) -> usize {
        let protocol = |it: &Protocol| PROTOCOL_OVERHEAD + it.name.len() + it.metadata.len();
        MEMBER_OVERHEAD
            + self.instance.as_ref().map_or(0, String::len)
            + self.client.len()
            + self.protocols.iter().map(protocol).sum::<usize>()
    }
}

impl Member {
    /// The partitions of its assignment, if that has the consumers' format.
    pub(super) fn partitions(&self) -> BTreeSet<Partition> {
        let (topics, _) = decode_assignment(&self.assignment).unwrap_or_default();
        let topics = topics.iter();
        topics.flat_map(|(name, all)| all.iter().map(|it| Partition::new(name, *it))).collect()
    }

    pub(crate) fn new(profile: Profile) -> Self {
        Self {
            profile,
            assignment: Bytes::new(),
            session: Session::default(),
            generation: None,
            owes_sync: false,
            is_new: false,
            joining: Waiter(None),
            syncing: Waiter(None),
        }
    }

    pub(crate) fn is_static(&self) -> bool {
        self.profile.instance.is_some()
    }

    /// Whether its client has stopped waiting for its first join. It would get partitions that nobody reads, and
    /// hold up the next rebalance until its session ends.
    pub(crate) fn has_given_up(&self) -> bool {
        self.is_new && self.joining.0.as_ref().is_some_and(oneshot::Sender::is_closed)
    }

    pub(crate) fn renew_session(&mut self) {
        self.session = Session::default();
    }

    /// A member that waits for an answer cannot send heartbeats.
    pub(crate) fn has_expired(&mut self, now: Instant) -> bool {
        !self.joining.is_waiting()
            && !self.syncing.is_waiting()
            && self.session.has_expired(self.profile.session_timeout, now)
    }

    /// Fails the requests that wait.
    pub(crate) fn interrupt(&mut self, reason: Code) {
        self.joining.answer(Err(reason));
        self.syncing.answer(Err(reason));
    }
}
