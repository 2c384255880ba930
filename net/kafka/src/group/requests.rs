//! The requests about groups and their offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::Bytes;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsResponse, DescribeGroupsResponse, HeartbeatResponse, JoinGroupResponse,
    LeaveGroupResponse, ListGroupsResponse, OffsetCommitResponse, OffsetFetchResponse,
    SyncGroupResponse,
};
use ringwood_net::clock;

use super::rebalance::{Membership, Reply, State};
use super::store::Committed;
use super::wire::{Caller, Join, Request};
use crate::Broker;
use crate::access::User;
use crate::names::log_name;
use crate::wire::request::{ByPartition, Header};
use crate::wire::{Code, Frame, code, encode, text};
use ringwood_net::security::Right;

/// Kafka's default limit for the text that is committed with an offset.
const METADATA_SIZE_MAX: usize = 4096;

impl Broker {
    pub(crate) async fn answer_group(
        &self,
        header: &Header,
        peer: IpAddr,
        request: Request,
        user: &User,
    ) -> Option<Frame> {
        match request {
            Request::JoinGroup(caller, join) => {
                encode(header, self.join_group(header, peer, caller, join).await)
            }
            Request::SyncGroup(caller, assignments) => {
                encode(header, self.sync_group(&caller, assignments).await)
            }
            Request::Heartbeat(caller) => encode(header, self.heartbeat(&caller).await),
            Request::LeaveGroup(group, members) => encode(
                header,
                self.leave_group(header.version, &group, members).await,
            ),
            Request::OffsetCommit(caller, topics) => {
                encode(header, (self.commit_offsets(&caller, topics).await))
            }
            Request::OffsetFetch(group, topics) => {
                let mut response = self.fetch_offsets(header.version, &group, topics).await;
                response
                    .topics
                    .retain(|it| user.on_topic(Right::Read, &it.name));
                encode(header, (response))
            }
            Request::ListGroups { states } => {
                let mut response = self.list_groups(&states).await;
                response
                    .groups
                    .retain(|it| user.on_group(Right::Read, &it.group_id));
                encode(header, response)
            }
            Request::DescribeGroups(names) => encode(header, (self.describe_groups(names).await)),
            Request::DeleteGroups(names) => encode(header, (self.delete_groups(names).await)),
        }
    }

    async fn in_group<T>(
        &self,
        name: &str,
        change: impl FnOnce(&mut Membership) -> Result<T, Code>,
    ) -> Result<T, Code> {
        self.coordinator
            .with(|groups| groups.change(name, change))
            .await
    }

    /// Waits for the other members, and then until the outcome is durable.
    async fn deferred<T>(&self, reply: Result<Reply<T>, Code>) -> Result<T, Code> {
        let result = reply?.await.map_err(|_| Code::NotCoordinator)?;
        self.coordinator.with(|_| result).await
    }

    pub(crate) async fn join_group(
        &self,
        header: &Header,
        peer: IpAddr,
        mut caller: Caller,
        join: Join,
    ) -> JoinGroupResponse {
        let is_new = caller.member.is_empty();
        if is_new {
            caller.member = format!("{:.200}-{:016x}", header.client, clock::random_u64());
        }
        let response = JoinGroupResponse::default()
            .with_member_id(text(&caller.member))
            .with_protocol_type(Some(text(&join.protocol_type)));
        // The client learns its id first, so that a retry does not leave a second member behind.
        if is_new && header.version >= 4 && caller.instance.is_none() {
            return response.with_error_code(Code::MemberIdRequired.code());
        }
        let reply = self
            .in_group(&caller.group, |it| {
                it.join(&caller, is_new, join, &header.client, format!("/{peer}"))
            })
            .await;
        let member = |(id, instance, metadata): (String, Option<String>, Bytes)| {
            JoinGroupResponseMember::default()
                .with_member_id(text(&id))
                .with_group_instance_id(instance.as_deref().map(text))
                .with_metadata(metadata)
        };
        match self.deferred(reply).await {
            Err(code) => response.with_error_code(code.code()),
            Ok(joined) => response
                .with_generation_id(joined.generation)
                .with_protocol_name(Some(text(&joined.protocol)))
                .with_leader(text(&joined.leader))
                .with_members(joined.members.into_iter().map(member).collect()),
        }
    }

    pub(crate) async fn sync_group(
        &self,
        caller: &Caller,
        assignments: Vec<(String, Bytes)>,
    ) -> SyncGroupResponse {
        let mut response = SyncGroupResponse::default();
        let sync = |it: &mut Membership| {
            (response.protocol_type, response.protocol_name) =
                (Some(text(&it.protocol_type)), Some(text(&it.protocol)));
            it.sync(caller, assignments)
        };
        let assignment = self
            .deferred(self.in_group(&caller.group, sync).await)
            .await;
        response
            .with_error_code(code(&assignment))
            .with_assignment(assignment.unwrap_or_default())
    }

    pub(crate) async fn heartbeat(&self, caller: &Caller) -> HeartbeatResponse {
        let result = self
            .in_group(&caller.group, |it| {
                it.check(caller, State::PreparingRebalance).map(|_| ())
            })
            .await;
        HeartbeatResponse::default().with_error_code(code(&result))
    }

    pub(crate) async fn leave_group(
        &self,
        version: i16,
        group: &str,
        members: Vec<(String, Option<String>)>,
    ) -> LeaveGroupResponse {
        let mut response = LeaveGroupResponse::default();
        for (id, instance) in members {
            let result = self.in_group(group, |it| it.leave(&id, &instance)).await;
            if version < 3
                || matches!(
                    result,
                    Err(Code::NotCoordinator | Code::CoordinatorLoadInProgress)
                )
            {
                return response.with_error_code(code(&result));
            }
            let member = MemberResponse::default()
                .with_member_id(text(&id))
                .with_group_instance_id(instance.as_deref().map(text));
            response.members.push(member.with_error_code(code(&result)));
        }
        response
    }

    pub(crate) async fn commit_offsets(
        &self,
        caller: &Caller,
        topics: ByPartition<(i64, String)>,
    ) -> OffsetCommitResponse {
        self.expect_logs(&topics).await;
        let (mut response, mut offsets) = (OffsetCommitResponse::default(), Vec::new());
        for (name, partitions) in topics {
            let results = partitions.into_iter().map(|(index, (offset, metadata))| {
                let log = match self.client.log_id(&log_name(&name, index)) {
                    _ if metadata.len() > METADATA_SIZE_MAX => Err(Code::OffsetMetadataTooLarge),
                    log => log.ok_or(Code::UnknownTopicOrPartition),
                };
                offsets.extend(log.map(|log| {
                    (
                        (name.clone(), index),
                        Committed {
                            log,
                            offset,
                            metadata,
                        },
                    )
                }));
                OffsetCommitResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(code(&log))
            });
            response.topics.push(
                OffsetCommitResponseTopic::default()
                    .with_name(text(&name))
                    .with_partitions(results.collect()),
            );
        }
        // Tools and consumers that pick their own partitions commit without being members.
        let check = |it: &mut Membership| match caller.generation < 0 && it.members.is_empty() {
            true => Ok(()),
            false => it.check(caller, State::CompletingRebalance).map(|_| ()),
        };
        let result = self
            .coordinator
            .with(|groups| {
                groups
                    .change(&caller.group, check)
                    .map(|()| groups.commit(&caller.group, offsets))
            })
            .await;
        for partition in response
            .topics
            .iter_mut()
            .flat_map(|it| &mut it.partitions)
            .filter(|it| it.error_code == 0)
        {
            partition.error_code = code(&result);
        }
        response
    }

    pub(crate) async fn fetch_offsets(
        &self,
        version: i16,
        group: &str,
        topics: Option<Vec<(String, Vec<i32>)>>,
    ) -> OffsetFetchResponse {
        let result = self
            .coordinator
            .with(|groups| Ok(groups.by_name.get(group).map(|it| it.offsets.clone())))
            .await;
        let error_code = code(&result);
        let mut stored: BTreeMap<String, BTreeMap<i32, Committed>> = BTreeMap::new();
        for ((topic, index), it) in result.into_iter().flatten().flatten() {
            if self.client.log_id(&log_name(&topic, index)) == Some(it.log) {
                stored.entry(topic).or_default().insert(index, it);
            }
        }
        let topics = topics.unwrap_or_else(|| {
            stored
                .iter()
                .map(|(topic, it)| (topic.clone(), it.keys().copied().collect()))
                .collect()
        });
        let topics = topics.into_iter().map(|(name, indexes)| {
            let partitions = indexes.into_iter().map(|index| {
                let found = stored.get_mut(&name).and_then(|it| it.get_mut(&index));
                // Taking the metadata keeps a request that repeats a partition from multiplying it.
                let (offset, metadata) = found.map_or((-1, String::new()), |it| {
                    (it.offset, std::mem::take(&mut it.metadata))
                });
                OffsetFetchResponsePartition::default()
                    .with_partition_index(index)
                    .with_committed_offset(offset)
                    .with_metadata(Some(metadata.into()))
                    .with_error_code(error_code)
            });
            OffsetFetchResponseTopic::default()
                .with_name(text(&name))
                .with_partitions(partitions.collect())
        });
        OffsetFetchResponse::default()
            .with_topics(topics.collect())
            .with_error_code(if version >= 2 { error_code } else { 0 })
    }

    /// Clients ask every broker for the groups that it coordinates.
    pub(crate) async fn list_groups(&self, states: &[String]) -> ListGroupsResponse {
        let states: BTreeSet<String> = states.iter().map(|state| state.to_lowercase()).collect();
        let listed = self.coordinator.with(|groups| {
            let all = groups.by_name.iter().map(|(name, it)| {
                ListedGroup::default()
                    .with_group_id(text(name))
                    .with_protocol_type(text(&it.membership.protocol_type))
                    .with_group_state(format!("{:?}", it.membership.state).into())
            });
            Ok(all
                .filter(|it| states.is_empty() || states.contains(&it.group_state.to_lowercase()))
                .collect())
        });
        match listed.await {
            Err(Code::NotCoordinator) => ListGroupsResponse::default(),
            listed => ListGroupsResponse::default()
                .with_error_code(code(&listed))
                .with_groups(listed.unwrap_or_default()),
        }
    }

    pub(crate) async fn describe_groups(&self, names: Vec<String>) -> DescribeGroupsResponse {
        let (mut response, mut seen) = (DescribeGroupsResponse::default(), BTreeSet::new());
        for name in names.iter().filter(|name| seen.insert(*name)) {
            let found = self
                .coordinator
                .with(|groups| Ok(groups.by_name.get(name).map(|it| describe(&it.membership))))
                .await;
            let dead = DescribedGroup::default()
                .with_error_code(code(&found))
                .with_group_state("Dead".into());
            response.groups.push(
                found
                    .ok()
                    .flatten()
                    .unwrap_or(dead)
                    .with_group_id(text(name)),
            );
        }
        response
    }

    pub(crate) async fn delete_groups(&self, names: Vec<String>) -> DeleteGroupsResponse {
        let mut response = DeleteGroupsResponse::default();
        for name in names {
            let result = self.coordinator.with(|groups| groups.delete(&name)).await;
            response.results.push(
                DeletableGroupResult::default()
                    .with_group_id(text(&name))
                    .with_error_code(code(&result)),
            );
        }
        response
    }
}

fn describe(group: &Membership) -> DescribedGroup {
    let members = group.members.iter().map(|(id, it)| {
        DescribedGroupMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(it.instance.as_deref().map(text))
            .with_client_id(text(&it.client))
            .with_client_host(text(&it.host))
            .with_member_metadata(Bytes::copy_from_slice(
                it.metadata(&group.protocol).unwrap_or_default(),
            ))
            .with_member_assignment(it.assignment.clone().into())
    });
    DescribedGroup::default()
        .with_group_state(format!("{:?}", group.state).into())
        .with_protocol_type(text(&group.protocol_type))
        .with_protocol_data(text(&group.protocol))
        .with_members(members.collect())
}
