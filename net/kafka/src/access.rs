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
        let resource = |kind, name| match kind {
            RESOURCE_TOPIC => topic(name),
            _ => Item {
                kind,
                code: Code::ClusterAuthorizationFailed.code(),
                ..topic(name)
            },
        };
        let mut is_group = false;
        let mut items = match query {
            // They reveal only the brokers. Lists of all topics, offsets or groups are filtered later.
            Query::ApiVersions { .. }
            | Query::InitProducerId { .. }
            | Query::FindCoordinator { .. }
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
            Query::Group(_) => Vec::new(),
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
