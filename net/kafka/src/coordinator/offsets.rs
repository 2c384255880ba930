//! The committed offsets of one group.

use std::collections::BTreeMap;

use ringwood_core::id::GroupId;
use ringwood_core::topology::RestorePoint;
use serde::{Deserialize, Serialize};

/// The memory of an offset, without its topic's name and its metadata.
const OFFSET_OVERHEAD: usize = 192;

/// It is stored as `[TOPIC, INDEX]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, i32)", into = "(String, i32)")]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) index: i32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Committed {
    /// The offset does not apply to a later topic of the same name.
    pub(super) log: GroupId,
    pub(super) offset: i64,
    pub(super) metadata: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leader_epoch: Option<i32>,
    /// The number of TxnOffsetCommit requests when it was sent, including its own. It is 0 in the
    /// records of release 0.1.2.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) order: u64,
    /// When it took effect, in milliseconds since 1970. It is 0 before that, and in the records of
    /// release 0.1.2.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) time: i64,
    /// The epoch of the last restore or recovery of its cluster or log when it was sent.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) restore_epoch: i32,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Offsets {
    by_partition: BTreeMap<Partition, Committed>,
    size: usize,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl Committed {
    /// Whether this offset of a transaction was sent after `other`. An unknown order counts as later.
    pub(super) fn follows(&self, other: &Self) -> bool {
        self.order == 0 || self.order > other.order
    }

    /// Where a later restore or recovery has cut the log, if that is below the offset. The records from there
    /// on are not those that the group has read.
    pub(super) fn cut(&self, restores: &[RestorePoint]) -> Option<i64> {
        let later = restores.iter().filter(|it| it.epoch > self.restore_epoch);
        let lowest = later.map(|it| it.offset.cast_signed()).min();
        lowest.filter(|it| *it < self.offset)
    }

    /// The offset, if it is valid and applies to this log.
    pub(super) fn offset_in(&self, log: Option<GroupId>) -> Option<u64> {
        u64::try_from(self.offset).ok().filter(|_| log == Some(self.log))
    }
}

impl Partition {
    pub(super) fn new(topic: &str, index: i32) -> Self {
        let topic = topic.to_owned();
        Self { topic, index }
    }
}

impl From<(String, i32)> for Partition {
    fn from((topic, index): (String, i32)) -> Self {
        Self { topic, index }
    }
}

impl From<Partition> for (String, i32) {
    fn from(partition: Partition) -> Self {
        (partition.topic, partition.index)
    }
}

pub(super) fn size(partition: &Partition, committed: &Committed) -> usize {
    OFFSET_OVERHEAD + partition.topic.len() + committed.metadata.len()
}

impl Offsets {
    /// Its memory.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn all(&self) -> &BTreeMap<Partition, Committed> {
        &self.by_partition
    }

    /// The memory of one offset, or 0 if there is none.
    pub(super) fn size_of(&self, partition: &Partition) -> usize {
        let committed = self.by_partition.get(partition);
        committed.map_or(0, |it| size(partition, it))
    }

    /// How much these commits add to [`Self::size`].
    pub(super) fn growth(&self, commits: &BTreeMap<Partition, Committed>) -> usize {
        let after: usize = commits.iter().map(|(key, it)| size(key, it)).sum();
        after.saturating_sub(commits.keys().map(|it| self.size_of(it)).sum())
    }

    pub(super) fn insert(&mut self, partition: Partition, committed: Committed) {
        self.remove(&partition);
        self.size += size(&partition, &committed);
        self.by_partition.insert(partition, committed);
    }

    /// Returns whether it had an offset.
    pub(super) fn remove(&mut self, partition: &Partition) -> bool {
        let removed = self.by_partition.remove(partition);
        self.size -= removed.as_ref().map_or(0, |it| size(partition, it));
        removed.is_some()
    }

    /// Returns the partitions that have lost their offsets, with those.
    pub(super) fn drop_logs(
        &mut self,
        is_deleted: impl Fn(GroupId) -> bool,
    ) -> Vec<(Partition, i64)> {
        let dropped = self.by_partition.extract_if(.., |_, it| is_deleted(it.log));
        let dropped = dropped.inspect(|(key, it)| self.size -= size(key, it));
        dropped.map(|(key, it)| (key, it.offset)).collect()
    }
}
