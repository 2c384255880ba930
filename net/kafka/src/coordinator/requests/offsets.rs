//! OffsetCommit, OffsetFetch and OffsetDelete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetCommitResponse, OffsetDeleteResponse, OffsetFetchResponse};
use ringwood_core::id::GroupId;

use super::owner;
use crate::coordinator::Coordinator;
use crate::coordinator::offsets::{Committed, Offsets, Partition};
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::wire::group::{Caller, Commit, Members, Selection};
use crate::wire::request::ByPartition;
use crate::wire::{Code, code, text};

/// Kafka's default limit for the text that is committed with an offset.
const METADATA_SIZE_MAX: usize = 4096;

impl Coordinator {
    /// The log of a partition whose offsets the user may fetch (`Describe`) or change (`Read`).
    fn usable_log(
        &self,
        user: &User,
        operation: Operation,
        topic: &str,
        index: i32,
    ) -> Result<GroupId, Code> {
        if let Some(log) =
            self.cluster.viewed_log(topic).filter(|_| index == 0 && user.on_view(operation))
        {
            return Ok(log);
        }
        match operation {
            Operation::Describe => user.check_offsets(topic)?,
            _ => user.check_topic(operation, topic)?,
        }
        let log = self.cluster.client().log_id(&log_name(topic, index));
        log.ok_or(Code::UnknownTopicOrPartition)
    }

    fn check_commit(
        &self,
        user: &User,
        topic: &str,
        index: i32,
        commit: Commit,
    ) -> Result<Committed, Code> {
        let log = self.usable_log(user, Operation::Read, topic, index)?;
        if self.cluster.topology().is_deleted(log) {
            // The name may have a new log, which the retry will find.
            return Err(Code::UnknownTopicOrPartition);
        } else if commit.metadata.len() > METADATA_SIZE_MAX {
            return Err(Code::OffsetMetadataTooLarge);
        }
        Ok(Committed {
            log,
            offset: commit.offset,
            metadata: commit.metadata,
            leader_epoch: commit.leader_epoch,
            order: 0,
            time: 0,
            restore_epoch: self.cluster.restore_epoch([&log]),
        })
    }

    /// Passes the valid offsets to `commit`, and returns a result for each partition.
    pub(in crate::coordinator) async fn commit_with(
        &self,
        user: &User,
        authorized: Result<(), Code>,
        topics: ByPartition<Commit>,
        commit: impl AsyncFnOnce(BTreeMap<Partition, Committed>) -> Result<(), Code>,
    ) -> ByPartition<Result<(), Code>> {
        if authorized.is_ok() {
            self.cluster.expect_logs(&topics).await;
        }
        let (mut results, mut commits) = (Vec::new(), BTreeMap::new());
        for (name, partitions) in topics {
            let checked = partitions.into_iter().map(|(index, commit)| {
                let checked =
                    authorized.and_then(|()| self.check_commit(user, &name, index, commit));
                let insert = |it| drop(commits.insert(Partition::new(&name, index), it));
                (index, checked.map(insert))
            });
            let checked = Vec::from_iter(checked);
            results.push((name, checked));
        }
        if !commits.is_empty() {
            let committed = commit(commits).await;
            for (_, result) in results.iter_mut().flat_map(|(_, all)| all) {
                *result = result.and(committed);
            }
        }
        results
    }

    pub(super) async fn commit_offsets(
        &self,
        user: &User,
        version: i16,
        caller: &Caller,
        topics: ByPartition<Commit>,
    ) -> OffsetCommitResponse {
        // An outdated commit succeeds, because Java's `commitSync` throws after any error, at once or at its timeout.
        let commit = async |mut commits| {
            self.rewind_beyond_end(&mut commits).await;
            let commit = |it: &mut Groups| {
                self.rewind_outdated(it, user, caller, commits, |it, _, commits| {
                    it.commit(&owner(user), caller, commits, Instant::now())
                })
            };
            match self.with(commit).await {
                Err(Code::GroupIdNotFound | Code::StaleMemberEpoch) if version < 9 => {
                    Err(Code::IllegalGeneration)
                }
                result => result,
            }
        };
        let authorized = user.check_group(Operation::Read, &caller.group);
        let results = self.commit_with(user, authorized, topics, commit).await;
        let topics = results.into_iter().map(|(name, results)| {
            let partitions = results.into_iter().map(|(index, result)| {
                OffsetCommitResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code(&result))
            });
            OffsetCommitResponseTopic::default()
                .with_name(text(&name))
                .with_partitions(partitions.collect())
        });
        OffsetCommitResponse::default().with_topics(topics.collect())
    }

    pub(super) async fn fetch_offsets(
        &self,
        user: &User,
        version: i16,
        selections: BTreeMap<String, Selection>,
        members: &Members,
        needs_stable: bool,
    ) -> OffsetFetchResponse {
        let fetched = self.read_selections(user, &selections, members, needs_stable).await;
        let mut groups = fetched.unwrap_or_else(|code| {
            let failed = |name: &String| {
                failed_group(
                    name,
                    user.check_group(Operation::Describe, name).err().unwrap_or(code),
                )
            };
            selections.keys().map(failed).collect()
        });
        if version >= 8 {
            return OffsetFetchResponse::default().with_groups(groups);
        }
        let mut group = groups.pop().expect("these versions name one group");
        if version < 2 && group.error_code != 0 {
            // These versions have only an error code for each partition.
            let topics = selections.values().flatten().flatten();
            let error_code = std::mem::take(&mut group.error_code);
            let failed = |index| no_offset(index).with_error_code(error_code);
            group.topics = topics.map(|(name, all)| fetched_topic(name, all, failed)).collect();
        }
        OffsetFetchResponse::default()
            .with_error_code(group.error_code)
            .with_topics(group.topics.into_iter().map(before_version_8).collect())
    }

    async fn read_selections(
        &self,
        user: &User,
        selections: &BTreeMap<String, Selection>,
        members: &Members,
        needs_stable: bool,
    ) -> Result<Vec<OffsetFetchResponseGroup>, Code> {
        let measure = |groups: &Groups| {
            let readable =
                selections.iter().filter(|(name, _)| user.on_group(Operation::Describe, name));
            let size = |(name, selection)| Some(selected_size(groups.offsets(name)?, selection));
            readable.map(|(name, it)| (name.as_str(), it)).filter_map(size).sum()
        };
        let size = self.peek(measure).await?;
        let _memory = self.reserve(size).await;
        let read = |groups: &mut Groups| {
            let mut unstable = BTreeSet::new();
            if needs_stable {
                let pending = groups.transactions.pending_offsets();
                unstable.extend(pending.filter(|(name, _)| selections.contains_key(*name)));
            }
            let all = selections.iter().map(|(name, selection)| {
                let group = groups.by_name.get(name);
                let asker =
                    group.and_then(|it| it.membership.consumers.as_ref().zip(members.get(name)));
                let is_member =
                    asker.map_or(Ok(()), |(it, (id, epoch))| it.check_fetch(id, *epoch));
                if let Err(code) = user.check_group(Operation::Describe, name).and(is_member) {
                    return failed_group(name, code);
                }
                let none = Offsets::default();
                let offsets = groups.offsets(name).unwrap_or(&none);
                let is_unstable = |it: &Partition| unstable.contains(&(name.as_str(), it));
                OffsetFetchResponseGroup::default()
                    .with_group_id(text(name))
                    .with_topics(self.read_offsets(user, offsets, selection, is_unstable))
            });
            Ok(all.collect())
        };
        self.with(read).await
    }

    fn read_offsets(
        &self,
        user: &User,
        offsets: &Offsets,
        selection: &Selection,
        is_unstable: impl Fn(&Partition) -> bool,
    ) -> Vec<OffsetFetchResponseTopics> {
        let topology = self.cluster.topology();
        let read = |topic: &str, index| {
            let partition = Partition::new(topic, index);
            let stored = offsets.all().get(&partition);
            match (self.usable_log(user, Operation::Describe, topic, index), stored) {
                (Ok(_), _) if is_unstable(&partition) => {
                    no_offset(index).with_error_code(Code::UnstableOffsetCommit.code())
                }
                (Ok(log), Some(it)) if it.log == log => {
                    let log = topology.logs.get(&log);
                    let (offset, epoch) = match log.and_then(|log| it.cut(&log.restores)) {
                        // The recovered replica has not yet reported where it continues.
                        Some(_) if log.is_some_and(|it| it.is_forced) => {
                            let code = Code::UnstableOffsetCommit.code();
                            return no_offset(index).with_error_code(code);
                        }
                        Some(cut) => (cut, None),
                        None => (it.offset, it.leader_epoch),
                    };
                    // With an epoch from before a cut, the consumer would go back from a valid offset.
                    let epoch = epoch.filter(|it| log.is_none_or(|log| *it >= log.record_epoch()));
                    no_offset(index)
                        .with_committed_offset(offset)
                        .with_committed_leader_epoch(epoch.unwrap_or(-1))
                        .with_metadata(Some(text(&it.metadata)))
                }
                (Err(code @ Code::TopicAuthorizationFailed), _) => {
                    no_offset(index).with_error_code(code.code())
                }
                _ => no_offset(index),
            }
        };
        let mut readable: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
        for (Partition { topic, index }, it) in
            offsets.all().iter().take_while(|_| selection.is_none())
        {
            let is_seen = user.sees_offsets(topic) || self.cluster.viewed_log(topic).is_some();
            if is_seen && self.usable_log(user, Operation::Describe, topic, *index) == Ok(it.log) {
                readable.entry(topic.clone()).or_default().insert(*index);
            }
        }
        let topics = selection.as_ref().unwrap_or(&readable).iter();
        topics.map(|(name, all)| fetched_topic(name, all, |index| read(name, index))).collect()
    }

    pub(super) async fn delete_offsets(
        &self,
        user: &User,
        group: &str,
        topics: ByPartition<()>,
    ) -> OffsetDeleteResponse {
        let failed = |code: Code| OffsetDeleteResponse::default().with_error_code(code.code());
        if let Err(code) = user.check_group(Operation::Delete, group) {
            return failed(code);
        }
        self.cluster.expect_logs(&topics).await;
        let (mut response, mut partitions) = (OffsetDeleteResponse::default(), Vec::new());
        for (name, indexes) in topics {
            let mut topic = OffsetDeleteResponseTopic::default().with_name(text(&name));
            for (index, ()) in indexes {
                let log = self.usable_log(user, Operation::Read, &name, index);
                let result = OffsetDeleteResponsePartition::default().with_partition_index(index);
                topic.partitions.push(result.with_error_code(code(&log)));
                partitions.extend(log.map(|_| Partition::new(&name, index)));
            }
            response.topics.push(topic);
        }
        let delete =
            |groups: &mut Groups| groups.delete_offsets(group, &partitions, Instant::now());
        let results = match self.with(delete).await {
            Ok(results) => results,
            Err(code) => return failed(code),
        };
        let all = response.topics.iter_mut().flat_map(|it| &mut it.partitions);
        for (partition, result) in all.filter(|it| it.error_code == 0).zip(results) {
            partition.error_code = code(&result);
        }
        response
    }
}

fn selected_size(offsets: &Offsets, selection: &Selection) -> usize {
    let Some(topics) = selection else {
        return offsets.size();
    };
    let sizes = topics.iter().flat_map(|(topic, indexes)| {
        indexes.iter().map(|index| offsets.size_of(&Partition::new(topic, *index)))
    });
    sizes.sum()
}

fn failed_group(name: &str, code: Code) -> OffsetFetchResponseGroup {
    OffsetFetchResponseGroup::default().with_group_id(text(name)).with_error_code(code.code())
}

fn fetched_topic(
    name: &str,
    indexes: &BTreeSet<i32>,
    fetch: impl Fn(i32) -> OffsetFetchResponsePartitions,
) -> OffsetFetchResponseTopics {
    OffsetFetchResponseTopics::default()
        .with_name(text(name))
        .with_partitions(indexes.iter().copied().map(fetch).collect())
}

fn no_offset(index: i32) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions::default().with_partition_index(index).with_committed_offset(-1)
}

/// The protocol crate has other types for the same fields.
fn before_version_8(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|it| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_committed_offset(it.committed_offset)
            .with_committed_leader_epoch(it.committed_leader_epoch)
            .with_metadata(it.metadata)
            .with_error_code(it.error_code)
    });
    OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
}
