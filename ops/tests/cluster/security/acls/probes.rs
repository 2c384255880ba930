//! One request of each kind that needs a right, about the topic, group and transactional id `app`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use ringwood_testing::kafka::{Raw, create_topic, fetch, produce, record, text};

use super::{Kind, Operation, acl, deletion, new, password, quota};

/// The results of each probe, in order.
pub(super) type Results = BTreeMap<String, Vec<String>>;

pub(super) struct Prober<'a> {
    pub(super) user: Raw,
    pub(super) admin: &'a mut Raw,
    pub(super) results: &'a mut Results,
}

/// The distinct values of the fields whose names end so, in a printed reply.
pub(super) fn values<'a>(reply: &'a str, field: &str) -> BTreeSet<&'a str> {
    let label = format!("{field}: ");
    reply.split(&label).skip(1).filter_map(|it| it.split(',').next()).collect()
}

pub(super) fn commit() -> OffsetCommitRequest {
    let it = new!(offset_commit_request::OffsetCommitRequestTopic, name: text("app"), partitions: vec![<_>::default()]);
    new!(OffsetCommitRequest, group_id: text("app"), topics: vec![it])
}

pub(super) fn init() -> InitProducerIdRequest {
    new!(InitProducerIdRequest, transactional_id: Some(text("app")), transaction_timeout_ms: 1000)
}

impl Prober<'_> {
    /// The verdict has the kinds of denial, or else `+` and the authorized operations. A list that leaves
    /// out `app` gets `-`.
    fn ask<R: Request<Response: Debug>>(&mut self, detail: &str, version: i16, request: R) {
        let reply = format!("{:?}", self.user.call(version, &request));
        let codes = values(&reply, "error_code");
        let denials = [("29", 'T'), ("30", 'G'), ("31", 'C'), ("53", 'X')];
        let mut verdict =
            String::from_iter(denials.iter().filter(|it| codes.contains(it.0)).map(|it| it.1));
        if verdict.is_empty() {
            verdict.push(if detail == "list" && !reply.contains("\"app\"") { '-' } else { '+' });
            verdict.extend(
                values(&reply, "authorized_operations")
                    .into_iter()
                    .filter(|it| !it.starts_with('-')),
            );
        }
        let name = format!("{:?} {detail}", ApiKey::try_from(R::KEY).unwrap());
        self.results.entry(name.trim().into()).or_default().push(verdict);
    }

    pub(super) fn ask_all(mut self) {
        self.read_topic("app");
        self.read_topic("__consumer_offsets");
        self.change_topics();
        self.use_groups();
        self.use_transactions();
        self.use_cluster();
    }

    fn read_topic(&mut self, name: &str) {
        let it = new!(metadata_request::MetadataRequestTopic, name: Some(text(name)));
        self.ask(name, 12, new!(MetadataRequest, topics: Some(vec![it]), include_topic_authorized_operations: name == "app"));
        self.ask(name, 9, produce(name, 0, record("x")));
        self.ask(name, 12, fetch(name, &[0], 1).with_max_wait_ms(0));
        let it = new!(list_offsets_request::ListOffsetsTopic, name: text(name), partitions: vec![<_>::default()]);
        self.ask(name, 7, new!(ListOffsetsRequest, replica_id: BrokerId(-1), topics: vec![it]));
        let it = new!(offset_for_leader_epoch_request::OffsetForLeaderTopic, topic: text(name), partitions: vec![<_>::default()]);
        self.ask(name, 4, new!(OffsetForLeaderEpochRequest, topics: vec![it]));
        let it = new!(describe_configs_request::DescribeConfigsResource, resource_type: 2, resource_name: text(name));
        self.ask(name, 4, new!(DescribeConfigsRequest, resources: vec![it]));
        let it = new!(describe_producers_request::TopicRequest, name: text(name), partition_indexes: vec![0]);
        self.ask(name, 0, new!(DescribeProducersRequest, topics: vec![it]));
    }

    fn change_topics(&mut self) {
        let it = new!(delete_records_request::DeleteRecordsTopic, name: text("app"), partitions: vec![<_>::default()]);
        self.ask("", 2, new!(DeleteRecordsRequest, topics: vec![it]));
        let name = "app-new";
        let create = create_topic(name, 1, 1, &[]);
        let delete = new!(DeleteTopicsRequest, topic_names: vec![text(name)], timeout_ms: 30_000);
        self.ask("settings", 7, create.clone().with_validate_only(true));
        self.ask("", 4, create.clone());
        self.admin.call(7, &create);
        let it = new!(create_partitions_request::CreatePartitionsTopic, name: text(name), count: 2, assignments: None);
        self.ask("", 3, new!(CreatePartitionsRequest, topics: vec![it], timeout_ms: 30_000));
        let it = new!(alter_configs_request::AlterableConfig, name: text("retention.ms"), value: Some(text("60000")));
        let it = new!(alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: text(name), configs: vec![it]);
        self.ask("", 2, new!(AlterConfigsRequest, resources: vec![it]));
        for (detail, kind, name) in [("topic", 2, name), ("broker", 4, "")] {
            let it = new!(incremental_alter_configs_request::AlterConfigsResource, resource_type: kind, resource_name: text(name));
            self.ask(detail, 1, new!(IncrementalAlterConfigsRequest, resources: vec![it]));
        }
        self.ask("", 5, delete.clone());
        self.admin.call(5, &delete);
    }

    fn use_groups(&mut self) {
        let group = || text::<GroupId>("app");
        self.ask("group", 4, new!(FindCoordinatorRequest, coordinator_keys: vec![text("app")]));
        self.ask("", 8, commit());
        let it = new!(offset_fetch_request::OffsetFetchRequestTopic, name: text("app"), partition_indexes: vec![0]);
        for (detail, topics) in [("", Some(vec![it])), ("list", None)] {
            self.ask(detail, 7, new!(OffsetFetchRequest, group_id: group(), topics: topics));
        }
        self.ask("list", 4, new!(ListGroupsRequest));
        self.ask("", 5, new!(JoinGroupRequest, group_id: group()));
        self.ask("", 3, new!(SyncGroupRequest, group_id: group()));
        self.ask("", 3, new!(HeartbeatRequest, group_id: group()));
        self.ask("", 2, new!(LeaveGroupRequest, group_id: group()));
        self.ask(
            "",
            5,
            new!(DescribeGroupsRequest, groups: vec![group()], include_authorized_operations: true),
        );
        let it = new!(ConsumerGroupHeartbeatRequest, group_id: group(), member_id: text("m"), member_epoch: 1);
        self.ask("", 1, it.with_subscribed_topic_names(Some(vec![text("app")])));
        self.ask("", 1, new!(ConsumerGroupDescribeRequest, group_ids: vec![group()]));
        let it = new!(offset_delete_request::OffsetDeleteRequestTopic, name: text("app"), partitions: vec![<_>::default()]);
        self.ask("", 0, new!(OffsetDeleteRequest, group_id: group(), topics: vec![it]));
        self.ask("", 2, new!(DeleteGroupsRequest, groups_names: vec![group()]));
    }

    fn use_transactions(&mut self) {
        let id = || text::<TransactionalId>("app");
        self.ask("transaction", 3, new!(FindCoordinatorRequest, key: text("app"), key_type: 1));
        self.ask("transaction", 4, init());
        self.ask("", 4, init().with_transactional_id(None));
        let it = new!(add_partitions_to_txn_request::AddPartitionsToTxnTopic, name: text("app"), partitions: vec![0]);
        let it = new!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: id(), v3_and_below_topics: vec![it]);
        self.ask("", 3, it.with_v3_and_below_producer_epoch(9999));
        self.ask("", 3, new!(AddOffsetsToTxnRequest, transactional_id: id(), group_id: text("app"), producer_epoch: 9999));
        let it = new!(txn_offset_commit_request::TxnOffsetCommitRequestTopic, name: text("app"), partitions: vec![<_>::default()]);
        self.ask("", 3, new!(TxnOffsetCommitRequest, transactional_id: id(), group_id: text("app"), topics: vec![it]));
        let mut it = record("x");
        (it.transactional, it.producer_id, it.producer_epoch, it.sequence) = (true, 9999, 0, 0);
        self.ask("transaction", 12, produce("app", 0, it).with_transactional_id(Some(id())));
        self.ask("", 3, new!(EndTxnRequest, transactional_id: id()));
        self.ask("list", 1, new!(ListTransactionsRequest));
        self.ask("", 0, new!(DescribeTransactionsRequest, transactional_ids: vec![id()]));
        let it = new!(write_txn_markers_request::WritableTxnMarkerTopic, name: text("none"), partition_indexes: vec![0]);
        let it = new!(write_txn_markers_request::WritableTxnMarker, topics: vec![it]);
        self.ask("", 1, new!(WriteTxnMarkersRequest, markers: vec![it]));
    }

    fn use_cluster(&mut self) {
        self.ask("list", 12, new!(MetadataRequest, topics: None));
        self.ask("", 1, new!(DescribeClusterRequest, include_cluster_authorized_operations: true));
        self.ask("list", 4, new!(DescribeLogDirsRequest, topics: None));
        let it = new!(describe_configs_request::DescribeConfigsResource, resource_type: 4);
        self.ask("broker", 4, new!(DescribeConfigsRequest, resources: vec![it]));
        self.ask("", 2, new!(ElectLeadersRequest));
        self.ask("", 0, new!(AlterPartitionReassignmentsRequest));
        self.ask("", 0, new!(ListPartitionReassignmentsRequest));
        let it = new!(alter_replica_log_dirs_request::AlterReplicaLogDirTopic, name: text("app"), partitions: vec![0]);
        let it = new!(alter_replica_log_dirs_request::AlterReplicaLogDir, topics: vec![it]);
        self.ask("", 2, new!(AlterReplicaLogDirsRequest, dirs: vec![it]));
        self.ask("", 3, super::oracle::all_acls());
        let it = acl("new", Operation::Read, Kind::Topic, "app");
        self.ask("", 3, new!(CreateAclsRequest, creations: vec![it]));
        self.ask("", 3, deletion(Some("User:new")));
        self.ask("", 0, new!(DescribeUserScramCredentialsRequest));
        self.ask("", 0, new!(AlterUserScramCredentialsRequest, upsertions: vec![password("new")]));
        self.ask("", 1, new!(DescribeClientQuotasRequest));
        let it = quota("user=new", "producer_byte_rate", 1e9);
        self.ask("", 1, new!(AlterClientQuotasRequest, entries: vec![it]));
    }
}
