//! The state of all groups, and its records in the log.
//!
//! Every record overwrites a part of the state. A snapshot is therefore just the whole state written
//! again, after which the log is trimmed; an interrupted one does no harm.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringwood_core::id::GroupId;
use ringwood_core::limits::{FETCH_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_net::client::{Client, FetchError, ReadMode};
use serde::{Deserialize, Serialize};

use super::rebalance::Membership;
use crate::names::log_name;
use crate::wire::Code;

pub(super) const LOG: &str = ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
const GROUP_COUNT_MAX: usize = 100_000;
const NAME_SIZE_MAX: usize = 1024;
/// Offsets in one record, which must fit even with the longest metadata.
const CHUNK_COUNT: usize = 32;
/// A snapshot is due after this many bytes, or twice the size of the last one.
const SNAPSHOT_DISTANCE_MIN: usize = 1 << 20;

/// A topic and a partition.
pub(super) type Partition = (String, i32);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Committed {
    /// The offset does not apply to a later topic of the same name.
    pub(super) log: GroupId,
    pub(super) offset: i64,
    pub(super) metadata: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record<M> {
    Offsets(String, Vec<(Partition, Committed)>),
    Members(String, M),
    Deleted(String),
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) membership: Membership,
    pub(super) offsets: BTreeMap<Partition, Committed>,
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    pub(super) by_name: BTreeMap<String, Group>,
    unwritten: Vec<Vec<u8>>,
    taken_count: usize,
    bytes_since_snapshot: usize,
    snapshot_size: usize,
}

fn encode(record: &Record<&Membership>) -> Vec<u8> {
    serde_json::to_vec(record).expect("plain data")
}

/// A group that is too large for a record is stored as empty. Its members rejoin after a failover.
fn members_record(name: &str, membership: &Membership) -> Vec<u8> {
    let record = |membership: &Membership| encode(&Record::Members(name.into(), membership));
    Some(record(membership))
        .filter(|it| it.len() <= RECORD_SIZE_MAX)
        .unwrap_or_else(|| record(&Membership::default()))
}

fn offset_records(name: &str, offsets: &[(Partition, Committed)]) -> impl Iterator<Item = Vec<u8>> {
    offsets
        .chunks(CHUNK_COUNT)
        .map(move |chunk| encode(&Record::Offsets(name.into(), chunk.to_vec())))
}

/// `None` unless all are committed.
pub(super) async fn write(client: &Client, records: Vec<Vec<u8>>) -> Option<()> {
    let mut pending = Vec::new();
    for record in records {
        pending.push(client.enqueue(LOG, record).await);
    }
    for outcome in pending {
        outcome.await.offset()?;
    }
    Some(())
}

impl Groups {
    pub(super) async fn load(client: &Client) -> Result<Self, FetchError> {
        let (mut groups, mut next, mut end) = (Self::default(), 0, None);
        while end.is_none_or(|end| next < end) {
            match client
                .fetch(
                    LOG,
                    next,
                    FETCH_SIZE_MAX,
                    Duration::ZERO,
                    ReadMode::Linearizable,
                )
                .await
            {
                Err(FetchError::Trimmed { first_offset }) => {
                    (groups, next, end) = (Self::default(), first_offset, None)
                }
                fetched => {
                    let fetched = fetched?;
                    fetched
                        .records
                        .iter()
                        .for_each(|record| groups.replay(&record.bytes));
                    next += fetched.records.len() as u64;
                    end.get_or_insert(fetched.end_offset);
                }
            }
        }
        Ok(groups)
    }

    /// Skips what somebody else appended before the log was fenced.
    pub(super) fn replay(&mut self, record: &[u8]) {
        self.bytes_since_snapshot += record.len();
        match serde_json::from_slice(record) {
            Ok(Record::Offsets(name, offsets)) => self
                .by_name
                .entry(name)
                .or_default()
                .offsets
                .extend(offsets),
            Ok(Record::Members(name, membership)) => {
                self.by_name.entry(name).or_default().membership = membership
            }
            Ok(Record::Deleted(name)) => drop(self.by_name.remove(&name)),
            Err(_) => {}
        }
    }

    /// Changes a group's members, and records the result if a rebalance has ended.
    pub(super) fn change<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Membership) -> Result<T, Code>,
    ) -> Result<T, Code> {
        if !(1..=NAME_SIZE_MAX).contains(&name.len()) {
            return Err(Code::InvalidGroupId);
        }
        let is_new = !self.by_name.contains_key(name);
        if is_new && self.by_name.len() >= GROUP_COUNT_MAX {
            return Err(Code::PolicyViolation);
        }
        let membership = &mut self.by_name.entry(name.into()).or_default().membership;
        let result = change(membership);
        if membership.take_settled() {
            self.unwritten.push(members_record(name, membership));
        }
        if is_new && result.is_err() {
            self.by_name.remove(name);
        }
        result
    }

    pub(super) fn commit(&mut self, name: &str, offsets: Vec<(Partition, Committed)>) {
        self.unwritten.extend(offset_records(name, &offsets));
        self.by_name
            .entry(name.into())
            .or_default()
            .offsets
            .extend(offsets);
    }

    pub(super) fn delete(&mut self, name: &str) -> Result<(), Code> {
        if !self
            .by_name
            .get(name)
            .ok_or(Code::GroupIdNotFound)?
            .membership
            .members
            .is_empty()
        {
            return Err(Code::NonEmptyGroup);
        }
        self.by_name.remove(name);
        self.unwritten.push(encode(&Record::Deleted(name.into())));
        Ok(())
    }

    pub(super) fn expire(&mut self, now: Instant) {
        for (name, group) in &mut self.by_name {
            group.membership.expire(now);
            if group.membership.take_settled() {
                self.unwritten.push(members_record(name, &group.membership));
            }
        }
    }

    /// The records since loading, without snapshots.
    pub(super) fn record_count(&self) -> usize {
        self.taken_count + self.unwritten.len()
    }

    pub(super) fn take_unwritten(&mut self) -> Vec<Vec<u8>> {
        self.taken_count += self.unwritten.len();
        self.bytes_since_snapshot += self.unwritten.iter().map(Vec::len).sum::<usize>();
        std::mem::take(&mut self.unwritten)
    }

    /// Drops the offsets of deleted topics and the groups that have nothing left. `id_of` must know
    /// every log that existed when the groups were loaded.
    pub(super) fn snapshot_if_due(
        &mut self,
        id_of: impl Fn(&str) -> Option<GroupId>,
    ) -> Option<Vec<Vec<u8>>> {
        if self.bytes_since_snapshot < SNAPSHOT_DISTANCE_MIN.max(2 * self.snapshot_size) {
            return None;
        }
        let mut records = Vec::new();
        self.by_name.retain(|name, group| {
            group
                .offsets
                .retain(|(topic, index), it| id_of(&log_name(topic, *index)) == Some(it.log));
            let is_used = !group.offsets.is_empty() || !group.membership.members.is_empty();
            if is_used {
                records.push(members_record(name, &group.membership));
                records.extend(offset_records(name, &Vec::from_iter(group.offsets.clone())));
            }
            is_used
        });
        (self.bytes_since_snapshot, self.snapshot_size) = (0, records.iter().map(Vec::len).sum());
        Some(records)
    }
}
