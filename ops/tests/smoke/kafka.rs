//! The Kafka listener.

use ringwood_testing::kafka::member::{Member, join};
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{Raw, fetch, record, records};
use ringwood_testing::{Fleet, eventually, unused_address};

/// A node with the topic `t`, and the address of its listener.
fn start() -> (Fleet, String) {
    let broker = unused_address();
    let fleet = crate::start(1, &format!("--kafka {broker}"));
    fleet.change("topic create t --partitions 1");
    (fleet, broker)
}

#[test]
fn kafka_clients_and_commands_read_each_others_records() {
    let (fleet, broker) = start();
    fleet.feed("topic produce t", "native\n");
    let mut raw = Raw::connect(&broker);
    let response = raw.call(12, &fetch("t", &[0], 1 << 20));
    let read = records(&response.responses[0].partitions[0]);
    assert_eq!(read[0].value, Some("native".into()));
    assert_eq!(raw.produce("t", 0, record("kafka")).base_offset, 1);
    assert_eq!(fleet.run("topic consume t --exit"), "native\nkafka\n");
}

#[test]
fn a_member_of_a_group_gets_the_partition_and_commits_an_offset() {
    let (fleet, broker) = start();
    fleet.feed("topic produce t", "0\n1\n2\n");
    let mut member = Member::new(Raw::connect(&broker), "g", None);
    let joined = member.raw.call(1, &join("m"));
    (member.id, member.generation) = (joined.member_id.unwrap(), joined.member_epoch);
    member.commit(9, "t", 1).unwrap();
    let partition = &fleet.json("consumer describe g")["partitions"][0];
    assert!(partition["member"] == "m" && partition["lag"] == "2", "{partition}");
}

#[test]
fn a_transaction_is_visible_once_it_commits() {
    let (fleet, broker) = start();
    let commit = begin(&broker, "paid");
    assert_eq!(fleet.run("read t-0"), "");
    let mut raw = Raw::connect(&broker);
    eventually("it commits", || raw.call(3, &commit).error_code == 0);
    fleet.await_records("t-0", "paid\n");
}

#[test]
fn a_new_topic_gets_the_defaults_of_the_cluster() {
    let (fleet, broker) = start();
    fleet.run("cluster set --topic-partitions 2 --topic-retain-for 1d");
    assert_eq!(Raw::connect(&broker).create("new", -1, -1, &[]).num_partitions, 2);
    assert_eq!(fleet.json("topic describe new")["settings"]["retention.ms"], "86400000");
}
