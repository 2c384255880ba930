//! Applies a user's grants to requests. The listener's own client has all rights, so each request
//! loses its forbidden parts here, and they come back as errors in the response.

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages as response;
use kafka_protocol::messages::{
    AlterConfigsResponse, CreatePartitionsResponse, CreateTopicsResponse, DeleteGroupsResponse,
    DeleteRecordsResponse, DeleteTopicsResponse, DescribeConfigsResponse, DescribeGroupsResponse,
    FetchResponse, IncrementalAlterConfigsResponse, ListOffsetsResponse, MetadataResponse,
    OffsetCommitResponse, OffsetFetchResponse, ProduceResponse,
};
use ringwood_core::catalog::access::{Need, Policy, Principal, Resource, Right};

use crate::configs::RESOURCE_TOPIC;
use crate::wire::request::{ByPartition, Query, Request};
use crate::wire::{Code, text};

/// A principal, and the grants at the time of its request.
pub(crate) struct User {
    pub(crate) principal: Rc<Principal>,
    pub(crate) policy: Arc<Policy>,
}

/// What was removed from a request.
#[derive(Debug, Default)]
pub(crate) struct Denied {
    /// The request's group is forbidden, so the request must not run.
    pub(crate) is_group: bool,
    items: Vec<Item>,
}

/// A topic, group or other resource.
#[derive(Debug)]
pub(crate) struct Item {
    name: String,
    /// The resource type, in requests about settings.
    kind: i8,
    partitions: Vec<i32>,
    code: i16,
}

impl Item {
    fn topic(name: String, partitions: Vec<i32>) -> Self {
        Self {
            name,
            kind: RESOURCE_TOPIC,
            partitions,
            code: Code::TopicAuthorizationFailed.code(),
        }
    }
}

fn take<T>(
    list: &mut Vec<T>,
    is_allowed: impl Fn(&T) -> bool,
    item: impl Fn(T) -> Item,
) -> Vec<Item> {
    list.extract_if(.., |it| !is_allowed(it))
        .map(item)
        .collect()
}

fn take_partitions<T>(topics: &mut ByPartition<T>, is_allowed: impl Fn(&str) -> bool) -> Vec<Item> {
    take(
        topics,
        |(name, _)| is_allowed(name),
        |(name, all)| Item::topic(name, all.iter().map(|it| it.0).collect()),
    )
}

impl User {
    /// A grant covers a topic if it covers all possible partitions.
    pub(crate) fn on_topic(&self, right: Right, topic: &str) -> bool {
        *self.principal == Principal::Anonymous
            || self.meets(Need::On(right, Resource::Log, &format!("{topic}-")))
    }

    pub(crate) fn sees_topic(&self, topic: &str) -> bool {
        self.on_topic(Right::Read, topic) || self.on_topic(Right::Append, topic)
    }

    pub(crate) fn on_group(&self, right: Right, group: &str) -> bool {
        self.meets(Need::On(right, Resource::Group, group))
    }

    fn meets(&self, need: Need<'_>) -> bool {
        self.policy.allows(&self.principal, need)
    }

    /// Removes what the user may not do. Has no catch-all, so a new request needs a rule.
    pub(crate) fn restrict(&self, request: &mut Request) -> Denied {
        let query = match request {
            Request::Produce { topics, .. } => {
                let items = take_partitions(topics, |it| self.on_topic(Right::Append, it));
                return Denied {
                    is_group: false,
                    items,
                };
            }
            Request::Sasl(_) => return Denied::default(),
            Request::Other(query) => query,
        };
        let (reads, owns) = (
            |it: &str| self.on_topic(Right::Read, it),
            |it: &str| self.on_topic(Right::Admin, it),
        );
        let topic = |name| Item::topic(name, Vec::new());
        let group = |name| Item {
            code: Code::GroupAuthorizationFailed.code(),
            ..topic(name)
        };
        let resource = |kind, name| match kind {
            RESOURCE_TOPIC => topic(name),
            _ => Item {
                kind,
                code: Code::ClusterAuthorizationFailed.code(),
                ..topic(name)
            },
        };
        let mut is_group = false;
        let mut is_member = |name: &str| {
            is_group = !self.on_group(Right::Read, name);
            !is_group
        };
        let mut items = match query {
            // They reveal only the brokers. Lists of all topics, offsets or groups are filtered later.
            Query::ApiVersions { .. }
            | Query::InitProducerId { .. }
            | Query::FindCoordinator { .. }
            | Query::ListGroups { .. }
            | Query::Metadata { topics: None, .. } => Vec::new(),
            Query::Metadata {
                topics: Some(names),
                ..
            } => take(names, |it| self.sees_topic(it), topic),
            Query::Fetch(fetch) => take_partitions(&mut fetch.topics, reads),
            Query::ListOffsets(topics) => take_partitions(topics, reads),
            Query::DeleteRecords(topics) => take_partitions(topics, owns),
            Query::CreateTopics { topics, .. } | Query::CreatePartitions { topics, .. } => {
                take(topics, |it| owns(&it.name), |it| topic(it.name))
            }
            Query::DeleteTopics(names) => take(names, |it| owns(it), topic),
            Query::DescribeConfigs(resources) => take(
                resources,
                |(kind, name, _)| {
                    if *kind == RESOURCE_TOPIC {
                        self.sees_topic(name)
                    } else {
                        self.meets(Need::Status)
                    }
                },
                |(kind, name, _)| resource(kind, name),
            ),
            Query::AlterConfigs { resources, .. } => take(
                resources,
                |(kind, name, _)| {
                    if *kind == RESOURCE_TOPIC {
                        owns(name)
                    } else {
                        self.meets(Need::Admin)
                    }
                },
                |(kind, name, _)| resource(kind, name),
            ),
            Query::JoinGroup(caller, _)
            | Query::SyncGroup(caller, _)
            | Query::Heartbeat(caller) => {
                is_member(&caller.group);
                Vec::new()
            }
            Query::LeaveGroup(name, _) => {
                is_member(name);
                Vec::new()
            }
            Query::OffsetCommit(caller, topics) => {
                let is_member = is_member(&caller.group);
                take_partitions(topics, |it| is_member && reads(it))
            }
            Query::OffsetFetch(name, topics) => {
                let is_member = is_member(name);
                let take = |topics| {
                    take(
                        topics,
                        |(name, _): &(String, _)| is_member && reads(name),
                        |(name, all)| Item::topic(name, all),
                    )
                };
                topics.as_mut().map(take).unwrap_or_default()
            }
            Query::DescribeGroups(names) => take(names, |it| self.on_group(Right::Read, it), group),
            Query::DeleteGroups(names) => take(names, |it| self.on_group(Right::Admin, it), group),
        };
        for item in items.iter_mut().filter(|_| is_group) {
            item.code = Code::GroupAuthorizationFailed.code();
        }
        Denied { is_group, items }
    }
}

impl Denied {
    pub(crate) fn is_empty(&self) -> bool {
        !self.is_group && self.items.is_empty()
    }

    /// Adds an error for each removed item.
    pub(crate) fn add_to<R: Deniable>(self, mut response: R) -> R {
        self.items.into_iter().for_each(|item| response.deny(item));
        response
    }
}

/// A response with a result for each topic or group.
pub(crate) trait Deniable {
    fn deny(&mut self, item: Item);
}

/// `Response.list: Entry, name_field` and then the partition's list, type and index field, or the
/// field for the resource type.
macro_rules! deniable {
    ($response:ident.$list:ident: $entry:ty, $name:ident $(, kind in $kind:ident)?) => {
        impl Deniable for $response {
            fn deny(&mut self, item: Item) {
                let mut entry = <$entry>::default().with_error_code(item.code);
                entry.$name = text(&item.name);
                $(entry.$kind = item.kind;)?
                self.$list.push(entry);
            }
        }
    };
    ($response:ident.$list:ident: $entry:ty, $name:ident, $partitions:ident: $partition:ty, $index:ident $(, $offset:ident)?) => {
        impl Deniable for $response {
            fn deny(&mut self, item: Item) {
                let mut entry = <$entry>::default();
                entry.$name = text(&item.name);
                for index in item.partitions {
                    let mut partition = <$partition>::default().with_error_code(item.code);
                    partition.$index = index;
                    $(partition.$offset = -1;)?
                    entry.$partitions.push(partition);
                }
                self.$list.push(entry);
            }
        }
    };
}

deniable!(ProduceResponse.responses: response::produce_response::TopicProduceResponse, name,
    partition_responses: response::produce_response::PartitionProduceResponse, index, base_offset);
deniable!(FetchResponse.responses: response::fetch_response::FetchableTopicResponse, topic,
    partitions: response::fetch_response::PartitionData, partition_index, high_watermark);
deniable!(ListOffsetsResponse.topics: response::list_offsets_response::ListOffsetsTopicResponse, name,
    partitions: response::list_offsets_response::ListOffsetsPartitionResponse, partition_index);
deniable!(DeleteRecordsResponse.topics: response::delete_records_response::DeleteRecordsTopicResult, name,
    partitions: response::delete_records_response::DeleteRecordsPartitionResult, partition_index, low_watermark);
deniable!(OffsetCommitResponse.topics: response::offset_commit_response::OffsetCommitResponseTopic, name,
    partitions: response::offset_commit_response::OffsetCommitResponsePartition, partition_index);
deniable!(OffsetFetchResponse.topics: response::offset_fetch_response::OffsetFetchResponseTopic, name,
    partitions: response::offset_fetch_response::OffsetFetchResponsePartition, partition_index, committed_offset);
deniable!(CreateTopicsResponse.topics: response::create_topics_response::CreatableTopicResult, name);
deniable!(CreatePartitionsResponse.results: response::create_partitions_response::CreatePartitionsTopicResult, name);
deniable!(DescribeGroupsResponse.groups: response::describe_groups_response::DescribedGroup, group_id);
deniable!(DeleteGroupsResponse.results: response::delete_groups_response::DeletableGroupResult, group_id);
deniable!(DescribeConfigsResponse.results: response::describe_configs_response::DescribeConfigsResult,
    resource_name, kind in resource_type);
deniable!(AlterConfigsResponse.responses: response::alter_configs_response::AlterConfigsResourceResponse,
    resource_name, kind in resource_type);
deniable!(IncrementalAlterConfigsResponse.responses: response::incremental_alter_configs_response::AlterConfigsResourceResponse,
    resource_name, kind in resource_type);

impl Deniable for MetadataResponse {
    fn deny(&mut self, item: Item) {
        let topic = response::metadata_response::MetadataResponseTopic::default();
        self.topics.push(
            topic
                .with_name(Some(text(&item.name)))
                .with_error_code(item.code),
        );
    }
}

impl Deniable for DeleteTopicsResponse {
    fn deny(&mut self, item: Item) {
        let topic = response::delete_topics_response::DeletableTopicResult::default();
        self.responses.push(
            topic
                .with_name(Some(text(&item.name)))
                .with_error_code(item.code),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use kafka_protocol::messages::ApiKey;
    use serde_json::json;

    use super::*;
    use crate::wire::request::{Caller, Fetch, Join, NewTopic, Sasl, VERSIONS};

    const ROLES: &str = "stranger reader appender owner admin";

    fn partition<T>(name: &str, value: T) -> ByPartition<T> {
        vec![(name.into(), vec![(0, value)])]
    }

    /// A request about the topic and group `name`, and who may send it if their grants cover that.
    fn rule(key: ApiKey, name: &str) -> (Request, &'static str) {
        let (readers, members, owners) = (
            "reader owner admin",
            "reader appender owner admin",
            "owner admin",
        );
        let (names, is_dry_run, wait) = (vec![name.to_owned()], false, Duration::ZERO);
        let caller = Caller {
            group: name.into(),
            ..Caller::default()
        };
        let topics = vec![NewTopic {
            name: name.into(),
            ..NewTopic::default()
        }];
        let (query, roles) = match key {
            ApiKey::Produce => {
                return (
                    Request::Produce {
                        acks: 1,
                        topics: partition(name, Bytes::new()),
                    },
                    "appender owner admin",
                );
            }
            ApiKey::SaslHandshake => return (Request::Sasl(Sasl::Handshake(name.into())), ROLES),
            ApiKey::SaslAuthenticate => {
                return (Request::Sasl(Sasl::Authenticate(Bytes::new())), ROLES);
            }
            ApiKey::ApiVersions => (Query::ApiVersions { is_supported: true }, ROLES),
            ApiKey::InitProducerId => (
                Query::InitProducerId {
                    is_transactional: false,
                },
                ROLES,
            ),
            ApiKey::FindCoordinator => (Query::FindCoordinator { is_for_group: true }, ROLES),
            ApiKey::ListGroups => (Query::ListGroups { states: Vec::new() }, ROLES),
            ApiKey::Metadata => (
                Query::Metadata {
                    topics: Some(names),
                    may_create: true,
                },
                members,
            ),
            ApiKey::Fetch => (
                Query::Fetch(Fetch {
                    wait,
                    size_min: 0,
                    size_max: 0,
                    session: 0,
                    topics: partition(name, (0, 0)),
                }),
                readers,
            ),
            ApiKey::ListOffsets => (Query::ListOffsets(partition(name, 0)), readers),
            ApiKey::DeleteRecords => (Query::DeleteRecords(partition(name, 0)), owners),
            ApiKey::CreateTopics => (Query::CreateTopics { topics, is_dry_run }, owners),
            ApiKey::CreatePartitions => (Query::CreatePartitions { topics, is_dry_run }, owners),
            ApiKey::DeleteTopics => (Query::DeleteTopics(names), owners),
            ApiKey::DescribeConfigs => (
                Query::DescribeConfigs(vec![(RESOURCE_TOPIC, name.into(), Vec::new())]),
                members,
            ),
            ApiKey::AlterConfigs | ApiKey::IncrementalAlterConfigs => (
                Query::AlterConfigs {
                    resources: vec![(RESOURCE_TOPIC, name.into(), Vec::new())],
                    is_dry_run,
                },
                owners,
            ),
            ApiKey::JoinGroup => (
                Query::JoinGroup(
                    caller,
                    Join {
                        session_timeout: wait,
                        rebalance_timeout: wait,
                        protocol_type: String::new(),
                        protocols: Vec::new(),
                    },
                ),
                members,
            ),
            ApiKey::SyncGroup => (Query::SyncGroup(caller, Vec::new()), members),
            ApiKey::Heartbeat => (Query::Heartbeat(caller), members),
            ApiKey::LeaveGroup => (Query::LeaveGroup(name.into(), Vec::new()), members),
            ApiKey::OffsetCommit => (
                Query::OffsetCommit(caller, partition(name, (0, String::new()))),
                readers,
            ),
            ApiKey::OffsetFetch => (
                Query::OffsetFetch(name.into(), Some(vec![(name.into(), vec![0])])),
                readers,
            ),
            ApiKey::DescribeGroups => (Query::DescribeGroups(names), members),
            ApiKey::DeleteGroups => (Query::DeleteGroups(names), owners),
            _ => panic!("{key:?} has no rule"),
        };
        (Request::Other(query), roles)
    }

    #[test]
    fn every_api_has_a_rule_for_every_role() {
        let on = |right| json!({"grants": (["log", "group"].map(|it| json!({"resource": it, "prefix": "app", "right": right})))});
        let admin = json!({"grants": [{"resource": "cluster", "prefix": "", "right": "admin"}]});
        let policy = json!({"reader": on("read"), "appender": on("append"), "owner": on("admin"), "admin": admin});
        let policy: Arc<Policy> = serde_json::from_value(policy).unwrap();
        for &(key, ..) in VERSIONS {
            let roles = rule(key, "").1;
            for (name, expected) in [
                ("app", roles),
                ("ap", if roles == ROLES { ROLES } else { "admin" }),
            ] {
                let is_allowed = |role: &&str| {
                    let user = User {
                        principal: Rc::new(Principal::User((*role).into())),
                        policy: Arc::clone(&policy),
                    };
                    let mut request = rule(key, name).0;
                    let denied = user.restrict(&mut request);
                    // Nothing forbidden is left in a request that runs.
                    assert!(denied.is_group || user.restrict(&mut request).is_empty());
                    denied.is_empty()
                };
                assert_eq!(
                    ROLES
                        .split(' ')
                        .filter(is_allowed)
                        .collect::<Vec<_>>()
                        .join(" "),
                    expected,
                    "{key:?} on {name}"
                );
            }
        }
    }
}
