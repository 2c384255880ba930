//! How fast each node takes new blocks while its segment writes are behind, and what that allows a log.

use std::collections::BTreeMap;

use super::{Group, ReplicasState};
use crate::id::Index;
use crate::id::{Nanos, NodeId};
use crate::raft::ProgressState;
use crate::shard::Shape;
use crate::shard::common::{Cause, scale};
use crate::topology::CATALOG;

/// A limit that is not repeated ends after this time.
const LIMIT_TTL: Nanos = Nanos::from_millis(1_000);

/// A node is much slower than others if their limits are this many times its own.
const SLOW_FACTOR: u64 = 4;

/// A lower limit in the minority counts down to this part of the majority's. Otherwise one of several equal nodes
/// would fall ever further behind. It costs no throughput: the majority's limit rises as its backlog shrinks.
const MINORITY_PART: u64 = 3;

#[derive(Debug, Default)]
pub(crate) struct Intake {
    /// The bytes per second that a node takes from each leader, and when it said so. It includes this node.
    limits: BTreeMap<NodeId, (u64, Nanos)>,
    /// The recent bytes from each leader, while any node has a limit.
    received: BTreeMap<NodeId, u64>,
}

impl Intake {
    pub(crate) fn is_limited(&self) -> bool {
        !self.limits.is_empty()
    }

    pub(crate) fn limit_of(&self, node: NodeId) -> Option<u64> {
        self.limits.get(&node).map(|it| it.0)
    }

    /// Whether a rate is far above a node's limit.
    pub(crate) fn outpaces(&self, rate: u64, node: NodeId) -> bool {
        self.limit_of(node).is_some_and(|it| rate / SLOW_FACTOR >= it)
    }

    pub(crate) fn set_limit(&mut self, now: Nanos, node: NodeId, limit: Option<u64>) {
        match limit {
            Some(limit) => self.limits.insert(node, (limit, now)),
            None => self.limits.remove(&node),
        };
    }

    #[inline]
    pub(crate) fn on_block(&mut self, leader: NodeId, size: u32) {
        if self.is_limited() {
            *self.received.entry(leader).or_default() += u64::from(size);
        }
    }

    /// The part of this node's whole limit that each leader may use: that of the busiest one.
    pub(crate) fn share_of(&self, limit: u64) -> u64 {
        let sizes = self.received.values();
        sizes.clone().max().map_or(limit, |most| scale(limit, *most, sizes.sum()))
    }

    /// Call it at regular intervals.
    pub(crate) fn age(&mut self, now: Nanos) {
        self.limits.retain(|_, it| now.since(it.1) < LIMIT_TTL);
        self.received.retain(|_, size| {
            *size -= size.div_ceil(8);
            *size > 0
        });
    }
}

/// Whether a log would have more than a quiet one's bytes after this index, with `size` more.
pub(crate) fn is_busy(group: &Group, after: Index, size: u32, shape: &Shape) -> bool {
    group.id() != CATALOG
        && group.size_after(after) + u64::from(size) > shape.segment_write_size_min()
}

impl ReplicasState {
    /// The journal's room for the blocks of busy logs, while segment writes are behind.
    pub(crate) fn shared_room(&self) -> u64 {
        let reserve = self.journal.ring().file_size / 8;
        self.journal.pressure().size_free.saturating_sub(reserve)
    }

    /// Whether a log must leave the rest of the journal to quiet ones, and `reserved` bytes to others. Segment
    /// writes are under way, so this ends without any commit.
    #[inline]
    pub(crate) fn must_leave_room(
        &self,
        group: &Group,
        size: u32,
        reserved: u64,
        shape: &Shape,
    ) -> bool {
        self.intake.limit_of(group.raft().me()).is_some()
            && self.shared_room() <= reserved
            && is_busy(group, group.segmented(), size, shape)
            && group.size_after(group.segmented()) + u64::from(size)
                > self.sizes.unsegmented / (4 * self.groups.len() as u64)
    }

    /// The limit of the fastest majority of a log that this node leads, if this node's own is `own`. Followers
    /// that are silent or catching up are no part of a majority.
    fn majority_limit(&self, group: &Group, own: Option<u64>) -> Option<u64> {
        let raft = group.raft();
        raft.membership().reached(|node| {
            if node == raft.me() {
                return own;
            }
            let progress = raft.progress(node).filter(|_| !self.quiescence.is_silent(node))?;
            let is_current =
                progress.state() == ProgressState::Replicate || progress.matched() >= raft.commit();
            is_current.then(|| self.intake.limit_of(node).unwrap_or(u64::MAX))
        })
    }

    /// The rate that this node and a majority can take from it, if that is limited.
    pub(crate) fn append_limit(&self, group: &Group) -> Option<(u64, Cause)> {
        let own = self.intake.limit_of(group.raft().me());
        let majority = self.majority_limit(group, Some(u64::MAX)).filter(|it| *it < u64::MAX);
        let slowest =
            || group.raft().voters().iter().filter_map(|it| self.intake.limit_of(*it)).min();
        match majority.map(|it| slowest().unwrap_or(it).max(it / MINORITY_PART)) {
            Some(rate) if rate < own.unwrap_or(u64::MAX) => Some((rate, Cause::FollowerSegments)),
            _ => Some((own?, Cause::OwnSegments)),
        }
    }

    /// Whether the other voters of a log that this node leads would be much faster without it.
    pub(crate) fn has_faster_majority(&self, group: &Group) -> bool {
        let others = self.majority_limit(group, None);
        others.is_some_and(|it| self.intake.outpaces(it, group.raft().me()))
    }
}
