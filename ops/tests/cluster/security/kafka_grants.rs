//! The rights that each Kafka request needs, and what a user without any can hold.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use ringwood_testing::kafka::{Raw, create_topic, fetch, produce, record, text};
use ringwood_testing::{eventually, unused_address};

use super::{await_log, secure_fleet, serve};

const EVERYONE: &str = "other reader appender owner admin";
const MEMBERS: &str = "reader appender owner admin";
const READERS: &str = "reader owner admin";
const APPENDERS: &str = "appender owner admin";
const OWNERS: &str = "owner admin";

/// A message with these fields, and defaults for the others.
macro_rules! new {
    ($type:ty $(, $field:ident: $value:expr)*) => {{
        #[allow(unused_mut, reason = "some messages keep all defaults")]
        let mut it = <$type>::default();
        $(it.$field = $value;)*
        it
    }};
}
pub(super) use new;

struct Roles {
    connections: Vec<(&'static str, Raw)>,
    checked: Vec<i16>,
}

impl Roles {
    /// Sends a request as each role, and compares the roles whose reply `is_allowed`.
    #[track_caller]
    fn check_with<R: Request>(
        &mut self,
        expected: &str,
        version: i16,
        request: R,
        is_allowed: impl Fn(&str) -> bool,
    ) where
        R::Response: std::fmt::Debug,
    {
        let allowed = self.connections.iter_mut().filter_map(|(role, raw)| {
            is_allowed(&format!("{:?}", raw.call(version, &request))).then_some(*role)
        });
        assert_eq!(Vec::from_iter(allowed).join(" "), expected);
        self.checked.push(R::KEY);
    }

    #[track_caller]
    fn check<R: Request<Response: std::fmt::Debug>>(
        &mut self,
        expected: &str,
        version: i16,
        request: R,
    ) {
        let denials = [
            Code::TopicAuthorizationFailed,
            Code::GroupAuthorizationFailed,
            Code::ClusterAuthorizationFailed,
            Code::TransactionalIdAuthorizationFailed,
        ];
        let denials = denials.map(|it| format!("error_code: {},", it.code()));
        self.check_with(expected, version, request, |reply| {
            !denials.iter().any(|it| reply.contains(it))
        });
    }

    /// For lists, which leave out what the user may not see.
    #[track_caller]
    fn check_list<R: Request<Response: std::fmt::Debug>>(
        &mut self,
        expected: &str,
        version: i16,
        request: R,
    ) {
        self.check_with(expected, version, request, |reply| reply.contains("\"app\""));
    }
}

fn check_topic_requests(roles: &mut Roles) {
    let topic = || text::<TopicName>("app");
    let named = new!(metadata_request::MetadataRequestTopic, name: Some(topic()));
    roles.check(MEMBERS, 12, new!(MetadataRequest, topics: Some(vec![named])));
    roles.check_list(MEMBERS, 12, new!(MetadataRequest, topics: None));
    roles.check_list(MEMBERS, 4, new!(DescribeLogDirsRequest, topics: None));
    roles.check(APPENDERS, 9, produce("app", 0, record("x")));
    roles.check(READERS, 12, fetch("app", &[0], 100));
    let offsets = new!(list_offsets_request::ListOffsetsTopic, name: topic(), partitions: vec![<_>::default()]);
    roles.check(READERS, 7, new!(ListOffsetsRequest, topics: vec![offsets]));
    let epochs = new!(offset_for_leader_epoch_request::OffsetForLeaderTopic, topic: topic(), partitions: vec![<_>::default()]);
    roles.check(READERS, 4, new!(OffsetForLeaderEpochRequest, topics: vec![epochs]));
    let trim = new!(delete_records_request::DeleteRecordsTopic, name: topic(), partitions: vec![<_>::default()]);
    roles.check(OWNERS, 2, new!(DeleteRecordsRequest, topics: vec![trim]));
    roles.check(OWNERS, 7, create_topic("app-new", 1, 1, &[]).with_validate_only(true));
    let grown = new!(create_partitions_request::CreatePartitionsTopic, name: topic());
    roles.check(OWNERS, 3, new!(CreatePartitionsRequest, topics: vec![grown]));
    roles.check(OWNERS, 5, new!(DeleteTopicsRequest, topic_names: vec![text("app-new")]));
    let it = new!(describe_configs_request::DescribeConfigsResource, resource_type: 2, resource_name: text("app"));
    roles.check(MEMBERS, 4, new!(DescribeConfigsRequest, resources: vec![it]));
    let it = new!(alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: text("app"));
    roles.check(OWNERS, 2, new!(AlterConfigsRequest, resources: vec![it]));
    let it = new!(incremental_alter_configs_request::AlterConfigsResource, resource_type: 2, resource_name: text("app"));
    roles.check(OWNERS, 1, new!(IncrementalAlterConfigsRequest, resources: vec![it]));
    roles.check("admin", 2, new!(ElectLeadersRequest));
    roles.check("admin", 0, new!(AlterPartitionReassignmentsRequest));
    let it = new!(alter_replica_log_dirs_request::AlterReplicaLogDirTopic, name: topic(), partitions: vec![0]);
    let it = new!(alter_replica_log_dirs_request::AlterReplicaLogDir, topics: vec![it]);
    roles.check("admin", 2, new!(AlterReplicaLogDirsRequest, dirs: vec![it]));
    let it = new!(incremental_alter_configs_request::AlterConfigsResource, resource_type: 4, resource_name: text("1"));
    roles.check("admin", 1, new!(IncrementalAlterConfigsRequest, resources: vec![it]));
    roles.check("admin", 0, new!(DescribeUserScramCredentialsRequest));
    roles.check(
        "admin",
        0,
        new!(AlterUserScramCredentialsRequest, deletions: vec![<_>::default()]),
    );
    roles.check("admin", 1, new!(AlterClientQuotasRequest, entries: vec![<_>::default()]));
    roles.check("admin", 3, new!(DescribeAclsRequest));
    roles.check("admin", 3, new!(CreateAclsRequest, creations: vec![<_>::default()]));
    roles.check("admin", 3, new!(DeleteAclsRequest, filters: vec![<_>::default()]));
}

fn check_consumer_requests(roles: &mut Roles) {
    let join = |group: &str| new!(ConsumerGroupHeartbeatRequest, group_id: text(group), member_id: text("m"), rebalance_timeout_ms: 1000, topic_partitions: Some(vec![]));
    let named = |group, topic| join(group).with_subscribed_topic_names(Some(vec![text(topic)]));
    roles.check(MEMBERS, 1, named("app-named", "app"));
    roles.check("admin", 1, named("app-foreign", "foreign"));
    roles.check("admin", 1, named("foreign-named", "app"));
    for (expected, group) in [(MEMBERS, "app-named"), ("admin", "foreign-named")] {
        roles.check(expected, 1, new!(ConsumerGroupDescribeRequest, group_ids: vec![text(group)]));
    }
    // A pattern matches only the topics that the user may read.
    for (at, expected) in [(1, "reader"), (4, "admin")] {
        let (role, raw) = &mut roles.connections[at];
        let request =
            join(&format!("app-{role}")).with_subscribed_topic_regex(Some(text("foreign")));
        let found = raw.call(1, &request).assignment.unwrap().topic_partitions;
        assert_eq!((*role, found.len()), (expected, usize::from(at == 4)));
    }
    roles.check("admin", 1, new!(ConsumerGroupDescribeRequest, group_ids: vec![text("app-admin")]));
}

fn check_group_requests(roles: &mut Roles) {
    let (group, topic) = (|| text::<GroupId>("app"), || text::<TopicName>("app"));
    let offsets = new!(offset_commit_request::OffsetCommitRequestTopic, name: topic(), partitions: vec![<_>::default()]);
    let commit = new!(OffsetCommitRequest, group_id: group(), topics: vec![offsets]);
    eventually("there is a coordinator", || {
        roles.connections[4].1.call(8, &commit).topics[0].partitions[0].error_code == 0
    });
    roles.check(READERS, 8, commit.clone());
    // The view of offsets needs a grant on both the group and the topic.
    let foreign = commit.with_group_id(text("foreign"));
    roles.connections[4].1.call(8, &foreign);
    for (key, expected) in [(r"app\0\x03app", READERS), ("foreign", "admin")] {
        let view = fetch("__consumer_offsets", &[0], 1 << 20);
        roles.check_with(expected, 12, view, |reply| reply.contains(key));
    }
    let offsets = new!(offset_fetch_request::OffsetFetchRequestTopic, name: topic(), partition_indexes: vec![0]);
    roles.check(
        READERS,
        7,
        new!(OffsetFetchRequest, group_id: group(), topics: Some(vec![offsets])),
    );
    roles.check_list(READERS, 7, new!(OffsetFetchRequest, group_id: group(), topics: None));
    roles.check_list(MEMBERS, 4, new!(ListGroupsRequest));
    roles.check(MEMBERS, 5, new!(JoinGroupRequest, group_id: group()));
    roles.check(MEMBERS, 3, new!(SyncGroupRequest, group_id: group()));
    roles.check(MEMBERS, 3, new!(HeartbeatRequest, group_id: group()));
    roles.check(MEMBERS, 2, new!(LeaveGroupRequest, group_id: group()));
    roles.check(MEMBERS, 5, new!(DescribeGroupsRequest, groups: vec![group()]));
    let offsets = new!(offset_delete_request::OffsetDeleteRequestTopic, name: topic(), partitions: vec![<_>::default()]);
    roles.check(OWNERS, 0, new!(OffsetDeleteRequest, group_id: group(), topics: vec![offsets]));
    roles.check(OWNERS, 2, new!(DeleteGroupsRequest, groups_names: vec![group()]));
}

/// Each request with two names is sent with one that the roles have no grant on, too.
fn check_transaction_requests(roles: &mut Roles) {
    let init = new!(InitProducerIdRequest, transactional_id: Some(text("app")), transaction_timeout_ms: 1000);
    roles.check(APPENDERS, 4, init);
    let end = new!(EndTxnRequest, transactional_id: text("app"));
    roles.check(APPENDERS, 3, end);
    for (id, name, expected, readers) in [
        ("app", "app", APPENDERS, OWNERS),
        ("app", "foreign", "admin", "admin"),
        ("foreign", "app", "admin", "admin"),
    ] {
        let topic = new!(add_partitions_to_txn_request::AddPartitionsToTxnTopic, name: text(name), partitions: vec![0]);
        let add = new!(AddPartitionsToTxnRequest, v3_and_below_transactional_id: text(id), v3_and_below_topics: vec![topic]);
        roles.check(expected, 3, add);
        let add = new!(AddOffsetsToTxnRequest, transactional_id: text(id), group_id: text(name));
        roles.check(expected, 3, add);
        for (group, topic) in [(name, "app"), ("app", name)] {
            let topic = new!(txn_offset_commit_request::TxnOffsetCommitRequestTopic, name: text(topic), partitions: vec![<_>::default()]);
            let commit = new!(TxnOffsetCommitRequest, transactional_id: text(id), group_id: text(group), topics: vec![topic]);
            roles.check(readers, 3, commit);
        }
        let mut record = record("x");
        (record.transactional, record.producer_id) = (true, 1);
        (record.producer_epoch, record.sequence) = (0, 0);
        // A transactional batch needs an id.
        roles.check("", 9, produce("app", 0, record.clone()));
        let request = produce(name, 0, record).with_transactional_id(Some(text(id)));
        roles.check(expected, 9, request);
    }
    roles.check_list(MEMBERS, 1, new!(ListTransactionsRequest));
    let describe = new!(DescribeTransactionsRequest, transactional_ids: vec![text("app")]);
    roles.check(MEMBERS, 0, describe);
    let topic = new!(describe_producers_request::TopicRequest, name: text("app"), partition_indexes: vec![0]);
    roles.check(READERS, 0, new!(DescribeProducersRequest, topics: vec![topic]));
    let topic = new!(write_txn_markers_request::WritableTxnMarkerTopic, name: text("app"), partition_indexes: vec![0]);
    let marker = new!(write_txn_markers_request::WritableTxnMarker, topics: vec![topic]);
    roles.check("admin", 1, new!(WriteTxnMarkersRequest, markers: vec![marker]));
}

#[test]
fn every_request_checks_the_grants_of_the_moment() {
    let address = unused_address();
    let fleet = secure_fleet(1, "--logs app-0", &format!("--kafka {address}"));
    for (user, right, prefix) in [
        ("other", "admin", "apple"),
        ("reader", "read", "app"),
        ("appender", "append", "app"),
        ("owner", "admin", "app"),
    ] {
        fleet.run(&format!("cert issue --user {user}"));
        fleet.run(&format!(
            "user grant {user} {right} --topics {prefix}* --groups {prefix}* --transactions {prefix}*"
        ));
    }
    let connect = |user| Raw::connect_as(&address, &fleet.dir("certs"), user);
    let mut roles = Roles {
        connections: EVERYONE.split(' ').map(|user| (user, connect(user))).collect(),
        checked: Vec::new(),
    };
    check_topic_requests(&mut roles);
    check_group_requests(&mut roles);
    check_transaction_requests(&mut roles);
    roles.connections[4].1.create("foreign", 1, 1, &[]);
    check_consumer_requests(&mut roles);
    // These reveal nothing about a topic or group that the user cannot see.
    let open = [
        ApiKey::ApiVersions,
        ApiKey::SaslHandshake,
        ApiKey::SaslAuthenticate,
        ApiKey::FindCoordinator,
        ApiKey::DescribeCluster,
        ApiKey::ListPartitionReassignments,
        ApiKey::DescribeClientQuotas,
        ApiKey::CreateDelegationToken,
        ApiKey::RenewDelegationToken,
        ApiKey::ExpireDelegationToken,
        ApiKey::DescribeDelegationToken,
        ApiKey::ShareGroupHeartbeat,
        ApiKey::StreamsGroupHeartbeat,
    ];
    roles.checked.extend(open.map(|key| key as i16));
    let mut admin = connect("admin");
    for api in admin.call(3, &ApiVersionsRequest::default()).api_keys {
        assert!(roles.checked.contains(&api.api_key), "API {} has no rule here", api.api_key);
    }

    // A fetch that waits gets no record that is written after its user's deletion.
    let (mut waiting, mut idle) = (connect("reader"), roles.connections.remove(1).1);
    waiting.call(12, &MetadataRequest::default());
    waiting.send(12, &fetch("app", &[3], 100));
    fleet.run("user delete reader --yes");
    admin.produce("app", 0, record("secret"));
    let response = waiting.receive::<FetchRequest>(12).unwrap();
    assert_eq!(
        response.responses[0].partitions[0].error_code,
        Code::TopicAuthorizationFailed.code()
    );
    idle.send(12, &MetadataRequest::default());
    assert!(idle.receive::<MetadataRequest>(12).is_err());
    await_log(&fleet, "n1", "its user has no grants");

    // Half-sent requests hold nothing for a deleted user, and only that user's share for any other.
    let half_sent = ["reader", "other"].map(|user| {
        let mut held = Vec::from_iter((0..17).map(|_| connect(user)));
        held.iter_mut().for_each(|it| it.write(&(16_u32 << 20).to_be_bytes()));
        held
    });
    assert_eq!(admin.produce("app", 0, record(vec![0; 100_000])).error_code, 0);
    let [mut deleted, _granted] = half_sent;
    assert!(deleted.iter_mut().all(|it| it.receive::<ProduceRequest>(9).is_err()));
}

#[test]
fn an_unknown_user_has_the_same_salt_on_every_node() {
    let mut fleet = secure_fleet(2, "--logs a", "");
    let challenges = ["n1", "n2"].map(|node| {
        let address = unused_address();
        serve(&mut fleet, node, &format!("--tls-cert certs/{node}.crt --kafka {address}"));
        fleet.await_health();
        let mut raw = Raw::connect_as(&address, &fleet.dir("certs"), "admin");
        raw.call(1, &new!(SaslHandshakeRequest, mechanism: text("SCRAM-SHA-256")));
        let reply =
            raw.call(1, &new!(SaslAuthenticateRequest, auth_bytes: "n,,n=nobody,r=abc".into()));
        let reply = String::from_utf8(reply.auth_bytes.into()).unwrap();
        reply.split_once(",s=").unwrap().1.to_owned()
    });
    assert_eq!(challenges[0], challenges[1]);
}
