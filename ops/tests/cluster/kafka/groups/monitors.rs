//! `__consumer_offsets`. The scenarios of `oracle` compare its records with Kafka's.

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, InitProducerIdRequest, ListOffsetsRequest};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{commits, fetch, record, records};

use super::*;

const TOPIC: &str = "__consumer_offsets";

fn read(raw: &mut Raw, from: i64) -> (Vec<(String, i64)>, i64) {
    let response = raw.call(12, &fetch(TOPIC, &[from], 1 << 20));
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, 0);
    commits(partition, from)
}

fn offset_at(raw: &mut Raw, time: i64) -> i64 {
    let topic = ListOffsetsTopic::default()
        .with_name(text(TOPIC))
        .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(time)]);
    let response = raw.call(7, &ListOffsetsRequest::default().with_topics(vec![topic]));
    response.topics[0].partitions[0].offset
}

#[test]
fn a_monitor_follows_commits_past_the_records_of_transactions_and_a_trim() {
    let http = unused_address();
    let brokers = start(&format!("--http {http} --kafka-transaction-max-timeout 1h"));
    let mut tool = Member::new(brokers.connect("n1"), "g", None);
    let mut monitor = brokers.connect("n1");
    tool.commit(8, "t", 1).unwrap();
    // These leave records that the view does not have.
    for (timeout, expected) in
        [(3_600_000, Ok(())), (3_600_001, Err(Code::InvalidTransactionTimeout))]
    {
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(text("flink")))
            .with_transaction_timeout_ms(timeout);
        assert_eq!(result(tool.raw.call(4, &init).error_code), expected);
    }
    let (found, next) = read(&mut monitor, 0);
    assert_eq!(found, [("g".into(), 1)]);
    let first = offset_at(&mut monitor, 1);
    assert_eq!(offset_at(&mut monitor, -1), first + 1);
    assert!(next > first + 1, "{next}");

    monitor.send(12, &fetch(TOPIC, &[next], 1 << 20));
    tool.commit(8, "t", 2).unwrap();
    let response = monitor.receive::<FetchRequest>(12).unwrap();
    let (found, end) = commits(&response.responses[0].partitions[0], next);
    assert_eq!(found, [("g".into(), 2)]);

    // An idle view does not delay the other topics of a request.
    tool.raw.produce("t", 0, record("x"));
    let mut both = fetch(TOPIC, &[end], 1 << 20);
    both.topics.extend(fetch("t", &[0], 100).topics);
    let topics = monitor.call(12, &both).responses;
    let counts = topics.iter().map(|it| (it.topic.as_str(), records(&it.partitions[0]).len()));
    assert_eq!(Vec::from_iter(counts), [(TOPIC, 0), ("t", 1)]);

    brokers.fleet.run(&format!("log trim __kafka_groups --before {} --yes", next / 32));
    assert_eq!(read(&mut monitor, 0), (vec![("g".into(), 2)], end));
    let beyond = monitor.call(12, &fetch(TOPIC, &[end + 1000], 100));
    let code = beyond.responses[0].partitions[0].error_code;
    assert_eq!(result(code), Err(Code::OffsetOutOfRange));
    assert!(scrape(&http)["kafka_offsets_topic_bytes_total"] > 0.0);

    // An earlier release may have created a topic of that name.
    brokers.fleet.run(&format!("log create {TOPIC}-0"));
    eventually("the real topic takes records", || {
        monitor.produce(TOPIC, 0, record("real")).error_code == 0
    });
    let real = monitor.call(12, &fetch(TOPIC, &[0], 100));
    assert_eq!(records(&real.responses[0].partitions[0])[0].value, Some("real".into()));
}
