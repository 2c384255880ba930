//! Which shard holds each log. Every node of a cluster has the same placement.

use std::collections::BTreeMap;

use crate::id::{GroupId, ShardId};
use crate::limits::SHARD_COUNT_MAX;

/// The shard count and the shard of each log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    shard_count: u16,
    /// Omits the logs of shard 0.
    shards: BTreeMap<GroupId, ShardId>,
}

impl Placement {
    /// One shard that holds every log.
    pub const SINGLE: Self = Self { shard_count: 1, shards: BTreeMap::new() };

    /// A recorded placement; `None` if the count or one of the shards is out of range.
    pub fn new(
        shard_count: usize,
        logs: impl IntoIterator<Item = (GroupId, ShardId)>,
    ) -> Option<Self> {
        let logs = logs.into_iter().filter(|(_, shard)| shard.0 > 0);
        let shards: BTreeMap<GroupId, ShardId> = logs.collect();
        let is_valid = (1..=SHARD_COUNT_MAX).contains(&shard_count)
            && shards.values().all(|shard| usize::from(shard.0) < shard_count);
        is_valid.then_some(Self { shard_count: shard_count as u16, shards })
    }

    /// Groups 1 to `log_count`, assigned round-robin; `None` if the count is out of range.
    #[must_use]
    pub fn even(shard_count: usize, log_count: usize) -> Option<Self> {
        let shards = (0..u16::try_from(shard_count).ok()?).map(ShardId).cycle();
        Self::new(shard_count, (1..).map(GroupId).zip(shards).take(log_count))
    }

    /// Number of shards per node.
    #[must_use]
    pub fn shard_count(&self) -> u16 {
        self.shard_count
    }

    /// All shards, in order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shard_count).map(ShardId)
    }

    /// The shard that holds a log. Shard 0 answers for unknown logs.
    #[must_use]
    pub fn shard_of(&self, group: GroupId) -> ShardId {
        self.shards.get(&group).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_spread_round_robin_and_counts_are_bounded() {
        let placement = Placement::even(3, 7).unwrap();
        let shards = (1..=7).map(|group| placement.shard_of(GroupId(group)).0);
        assert!(shards.eq([0, 1, 2, 0, 1, 2, 0]));
        assert_eq!(Placement::even(1, 7), Some(Placement::SINGLE));
        for count in [0, SHARD_COUNT_MAX + 1, 65_537] {
            assert_eq!(Placement::even(count, 7), None);
        }
        assert_eq!(Placement::new(2, [(GroupId(1), ShardId(2))]), None);
    }
}
