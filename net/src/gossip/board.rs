//! Where the gossip thread publishes its results for the shards and for embedders.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::frame::extension::{Addresses, Members, Message, NodeAddress};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::id::NodeId;
use ringwood_core::topology::Topology;

use super::Member;
use crate::threading::lock;

/// The voters whose gossiped address is not a configured one.
pub(crate) type Moved = BTreeMap<NodeId, SocketAddr>;

#[derive(Debug, Default)]
struct Roster {
    members: Arc<[Member]>,
    is_closed: bool,
}

/// Shards lock only `members_frame` and `moved`, which are held just long enough to copy them.
#[derive(Debug)]
pub(crate) struct Board {
    tag: ClusterTag,
    /// The latest topology, until the gossip thread takes it.
    topology: Mutex<Option<Arc<Topology>>>,
    members_frame: Mutex<Bytes>,
    moved: Mutex<Moved>,
    moved_version: AtomicU64,
    roster: Mutex<Roster>,
    roster_changed: Condvar,
}

impl Board {
    pub(crate) fn new(tag: ClusterTag) -> Arc<Self> {
        Arc::new(Self {
            tag,
            members_frame: Mutex::new(Message::Members(Members::default()).frame(tag)),
            moved: Mutex::default(),
            topology: Mutex::default(),
            moved_version: AtomicU64::new(0),
            roster: Mutex::default(),
            roster_changed: Condvar::new(),
        })
    }

    pub(super) fn publish(&self, members: Vec<Member>, report: Members) {
        let frame = Message::Members(report).frame(self.tag);
        *lock(&self.members_frame) = frame;
        let mut roster = lock(&self.roster);
        if *roster.members != members {
            roster.members = members.into();
            self.roster_changed.notify_all();
        }
    }

    pub(super) fn publish_moved(&self, moved: Moved) {
        let mut current = lock(&self.moved);
        if *current != moved {
            *current = moved;
            self.moved_version.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn set_topology(&self, topology: Arc<Topology>) {
        *lock(&self.topology) = Some(topology);
    }

    pub(super) fn take_topology(&self) -> Option<Arc<Topology>> {
        lock(&self.topology).take()
    }

    pub(crate) fn moved(&self) -> Moved {
        lock(&self.moved).clone()
    }

    /// Ends all subscriptions.
    pub(super) fn close(&self) {
        lock(&self.roster).is_closed = true;
        self.roster_changed.notify_all();
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        lock(&self.roster).members.to_vec()
    }

    /// All members, once one `is_new` or after `timeout`; `None` if none ever will be.
    pub(super) fn wait_for(
        &self,
        timeout: Duration,
        is_new: impl Fn(&Member) -> bool,
    ) -> Option<Arc<[Member]>> {
        let has_changes = |roster: &Roster| roster.members.iter().any(&is_new);
        let (roster, _) = self
            .roster_changed
            .wait_timeout_while(lock(&self.roster), timeout, |it| !it.is_closed && !has_changes(it))
            .unwrap_or_else(PoisonError::into_inner);
        (!roster.is_closed || has_changes(&roster)).then(|| roster.members.clone())
    }

    /// The reply to a `MembersRequest`.
    pub(crate) fn members_frame(&self) -> Bytes {
        lock(&self.members_frame).clone()
    }

    /// An `Addresses` frame, if any voter has moved.
    pub(crate) fn addresses_frame(&self) -> Option<Bytes> {
        let moved = self.moved();
        let nodes = moved
            .iter()
            .map(|(node, address)| NodeAddress {
                node: node.0,
                address: address.to_string().into(),
            })
            .collect();
        (!moved.is_empty()).then(|| Message::Addresses(Addresses { nodes }).frame(self.tag))
    }

    /// The moved voters, if they have changed since `version`, which is updated.
    pub(crate) fn moved_since(&self, version: &mut u64) -> Option<Moved> {
        let current = self.moved_version.load(Ordering::Acquire);
        (std::mem::replace(version, current) != current).then(|| self.moved())
    }
}
