//! Replication factors, assignments and reassignments on several brokers. The scenarios of `oracle`
//! compare the refusals, and Kafka's tool, on one.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableReplicaAssignment;
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, CreatePartitionsRequest, ElectLeadersRequest,
    ListPartitionReassignmentsRequest, MetadataRequest,
};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, create_topic, fetch, record, records, text};
use ringwood_testing::{eventually, unused_address};

use super::Brokers;

pub(crate) fn describe(raw: &mut Raw, topic: &str) -> Vec<MetadataResponsePartition> {
    let topic = MetadataRequestTopic::default().with_name(Some(text(topic)));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    raw.call(12, &request).topics.remove(0).partitions
}

/// `None` cancels. Returns the error code.
pub(crate) fn reassign(raw: &mut Raw, topic: &str, index: i32, to: Option<&[BrokerId]>) -> i16 {
    let partition = ReassignablePartition::default()
        .with_partition_index(index)
        .with_replicas(to.map(Vec::from));
    let topic =
        ReassignableTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
    let response =
        raw.call(0, &AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]));
    response.responses.first().map_or(response.error_code, |it| it.partitions[0].error_code)
}

/// All replicas of each moving partition, those that it gains, and those that it loses.
pub(crate) fn reassignments(raw: &mut Raw) -> Vec<[Vec<BrokerId>; 3]> {
    let response = raw.call(0, &ListPartitionReassignmentsRequest::default().with_topics(None));
    let partitions = response.topics.into_iter().flat_map(|it| it.partitions);
    Vec::from_iter(partitions.map(|it| [it.replicas, it.adding_replicas, it.removing_replicas]))
}

fn replicas(raw: &mut Raw, topic: &str) -> Vec<Vec<BrokerId>> {
    Vec::from_iter(describe(raw, topic).into_iter().map(|it| it.replica_nodes))
}

#[track_caller]
pub(super) fn create_on(raw: &mut Raw, topic: &str, partitions: &[&[BrokerId]]) {
    let mut request = create_topic(topic, -1, -1, &[]);
    let assignments = (0..partitions.len()).rev().map(|index| {
        CreatableReplicaAssignment::default()
            .with_partition_index(index as i32)
            .with_broker_ids(partitions[index].into())
    });
    request.topics[0].assignments = assignments.collect();
    let created = raw.call(7, &request).topics.remove(0);
    assert_eq!((created.error_code, created.replication_factor), (0, partitions[0].len() as i16));
    assert_eq!(replicas(raw, topic), partitions);
}

#[test]
fn partitions_are_where_clients_put_them_and_move_with_their_records() {
    let mut brokers = Brokers::start(4, "");
    let mut raw = brokers.connect("n1");
    let listed = raw.call(12, &MetadataRequest::default()).brokers;
    let [b1, b2, b3, b4] = ["n1", "n2", "n3", "n4"].map(|name| {
        let mut all = listed.iter();
        let found = all.find(|it| format!("{}:{}", it.host, it.port) == brokers.addresses[name]);
        found.unwrap().node_id
    });
    let stored_count = |brokers: &Brokers, topic| {
        let topic = brokers.fleet.json(&format!("topic describe {topic}"));
        topic["replica_count"].as_u64().unwrap()
    };

    assert_eq!(raw.create("two", 1, 2, &[]).replication_factor, 2);
    let grown = CreatePartitionsTopic::default().with_name(text("two")).with_assignments(None);
    raw.call(3, &CreatePartitionsRequest::default().with_topics(vec![grown.with_count(2)]));
    assert!(replicas(&mut raw, "two").iter().map(Vec::len).eq([2, 2]));
    assert_eq!(stored_count(&brokers, "two"), 3);

    create_on(&mut raw, "pair", &[&[b4, b1]]);
    create_on(&mut raw, "one", &[&[b2]]);
    create_on(&mut raw, "t", &[&[b3, b1, b2], &[b2, b3, b1]]);
    eventually("the first replicas lead", || {
        describe(&mut raw, "t").iter().map(|it| it.leader_id).eq([b3, b2])
    });
    for topic in ["pair", "one", "t"] {
        assert_eq!(raw.produce(topic, 0, record("kept")).error_code, 0);
    }

    // Two replicas survive the loss of one, and moves to that node wait.
    brokers.fleet.kill("n4");
    eventually("the other replica and the spare take a record", || {
        raw.produce("pair", 0, record("more")).error_code == 0
    });
    assert_eq!(reassign(&mut raw, "t", 0, Some(&[b4, b1, b2])), 0);
    assert_eq!(reassign(&mut raw, "t", 1, Some(&[b2, b4, b1])), 0);
    let first = [vec![b4, b1, b2, b3], vec![b4], vec![b3]];
    let second = [vec![b2, b4, b1, b3], vec![b4], vec![b3]];
    assert_eq!(reassignments(&mut brokers.connect("n2")), [first.clone(), second]);
    eventually("the replica that leaves is still in sync", || {
        describe(&mut raw, "t")[0].isr_nodes == [b1, b2, b3]
    });
    assert_eq!(reassign(&mut raw, "t", 1, None), 0);
    assert_eq!(reassign(&mut raw, "t", 1, None), Code::NoReassignmentInProgress.code());
    assert_eq!(replicas(&mut raw, "t"), [first[0].clone(), vec![b2, b3, b1]]);
    assert_eq!(reassign(&mut raw, "one", 0, Some(&[b1, b3])), 0);
    eventually("only the move to n4 is left", || reassignments(&mut raw) == [first.clone()]);
    assert_eq!(replicas(&mut raw, "one"), [[b1, b3]]);
    assert_eq!(stored_count(&brokers, "one"), 3);

    let http = unused_address();
    brokers.fleet.kill("n3");
    brokers.serve_args = format!("--http {http}");
    brokers.serve("n3");
    eventually("n3 is back", || std::net::TcpStream::connect(&http).is_ok());
    eventually("it counts the move", || scrape(&http)["cluster_reassignments"] == 1.0);
    brokers.serve_args.clear();
    brokers.serve("n4");
    eventually("it ends", || reassignments(&mut raw).is_empty());
    assert_eq!(replicas(&mut raw, "t"), [[b4, b1, b2], [b2, b3, b1]]);
    brokers.fleet.run("leader transfer t-1 --to n1 --yes");
    let topic = TopicPartitions::default().with_topic(text("t")).with_partitions(vec![1]);
    let election = ElectLeadersRequest::default().with_topic_partitions(Some(vec![topic]));
    eventually("the preferred leader is elected on request", || {
        let results = raw.call(2, &election).replica_election_results;
        results[0].partition_result[0].error_code == 0
    });
    eventually("it leads", || describe(&mut raw, "t")[1].leader_id == b2);
    for topic in ["pair", "one", "t"] {
        let response = raw.call(12, &fetch(topic, &[0], 100));
        assert_eq!(records(&response.responses[0].partitions[0])[0].value, Some("kept".into()));
    }
}
