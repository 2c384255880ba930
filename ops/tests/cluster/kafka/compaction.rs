//! Compacted topics.

use std::time::Duration;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    DeleteRecordsRequest, FetchRequest, FetchResponse, ListOffsetsRequest, MetadataRequest,
};
use kafka_protocol::records::Record;
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{Raw, batches, encode, fetch, produce, record, records, text};
use ringwood_testing::{eventually, stderr};

use super::Brokers;
use super::groups::await_coordinator;
use super::topics::{alter, settings};

/// Reads as a consumer does, and returns the offsets.
pub(super) fn consume(raw: &mut Raw, mut next: i64, size_max: i32) -> Vec<i64> {
    let mut offsets = Vec::new();
    loop {
        let request = fetch("t", &[next], size_max).with_min_bytes(1 << 20);
        let response = raw.call(11, &request.with_max_wait_ms(20));
        let data = &response.responses[0].partitions[0];
        assert_eq!(data.error_code, 0);
        let read = Vec::from_iter(records(data).iter().map(|it| it.offset));
        assert!(read.is_sorted_by(|a, b| a < b), "{read:?}");
        offsets.extend(read.iter().filter(|it| **it >= next));
        next = read.last().expect("a fetch below the end advances") + 1;
        if next == data.high_watermark {
            return offsets;
        }
    }
}

pub(super) fn offset_at(raw: &mut Raw, time: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(text("t"));
    let request = ListOffsetsRequest::default().with_replica_id((-1).into());
    let request = request.with_topics(vec![topic.with_partitions(vec![partition])]);
    raw.call(7, &request).topics[0].partitions[0].offset
}

fn delete_before(raw: &mut Raw, offset: i64) -> (i16, i64) {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default().with_name(text("t"));
    let topics = vec![topic.with_partitions(vec![partition])];
    let response = raw.call(2, &DeleteRecordsRequest::default().with_topics(topics));
    let result = &response.topics[0].partitions[0];
    (result.error_code, result.low_watermark)
}

#[test]
fn a_compacted_topic_is_fetched_searched_and_trimmed_as_one_log() {
    let brokers = Brokers::start(1, "");
    let (raw, fleet) = (&mut brokers.connect("n1"), &brokers.fleet);
    let compact = [
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "1"),
        // Without `delete`, it has no effect.
        ("retention.ms", "1"),
    ];
    raw.create("t", 1, 1, &compact);
    assert_eq!(settings(raw, "t")["retention.ms"], "1");
    let refused = raw.produce("t", 0, record("no key"));
    assert_eq!(refused.error_code, Code::InvalidRecord.code());
    for (first, keys) in [(0, "a b a c b d d"), (7, "e e")] {
        let batch = (0..).zip(keys.split(' ')).map(|(at, key)| Record {
            key: Some(key.into()),
            offset: at,
            sequence: at as i32 - 1,
            timestamp: [1000, 9000, 2000, 8000, 3000, 4000, 5000, 6000, 7000][first + at as usize],
            ..record("value")
        });
        let batch = encode(&Vec::from_iter(batch));
        assert_eq!(batches::send(raw, "t", &batch), (0, first as i64));
    }
    // The last batch is served whole.
    eventually("it is cleaned", || consume(raw, 0, 1 << 20) == [2, 3, 4, 6, 7, 8]);
    assert_eq!(consume(raw, 0, 1), [2, 3, 4, 6, 7, 8]);
    assert_eq!(consume(raw, 5, 1), [6, 7, 8]);
    let last = |count| fleet.run(&format!("topic consume t -e -f %o, --last {count}"));
    assert_eq!([4, 5, 7].map(last), ["3,4,6,8,", "2,3,4,6,8,", "2,3,4,6,8,"]);
    let found = [-2, -1, -3, 0, 2500, 8001].map(|time| offset_at(raw, time));
    assert_eq!(found, [0, 9, 3, 2, 3, -1]);

    assert_eq!(delete_before(raw, 4), (Code::PolicyViolation.code(), -1));
    assert_eq!(alter(raw, "t", "retention.ms", ""), 0);
    assert_eq!(alter(raw, "t", "cleanup.policy", "compact,delete"), 0);
    assert_eq!(delete_before(raw, 4), (0, 4));
    assert_eq!(offset_at(raw, -2), 4);
    assert_eq!(consume(raw, 4, 1), [4, 6, 7, 8]);
    let below = raw.call(11, &fetch("t", &[3], 1)).responses[0].partitions[0].error_code;
    assert_eq!(below, Code::OffsetOutOfRange.code());

    // Both kinds of tools show the same settings.
    fleet.run("topic alter t --reset cleanup.policy -c min.cleanable.dirty.ratio=0.25 --yes");
    eventually("the listener knows", || !settings(raw, "t").contains_key("cleanup.policy"));
    assert_eq!(settings(raw, "t")["min.cleanable.dirty.ratio"], "0.25");
    assert_eq!(raw.produce("t", 0, record("no key")).base_offset, 9);
    assert_eq!(alter(raw, "t", "cleanup.policy", "compact,delete"), 0);
    let described = fleet.json("log describe t-0");
    assert_eq!(described["compaction"]["min_dirty_ratio"], 0.25);
    assert_eq!(alter(raw, "t", "retention.ms", "1000"), 0);
    eventually("all records expire", || offset_at(raw, -2) == 10);
}

#[test]
fn a_node_that_cannot_store_the_catalog_keeps_records_and_serves_new_topics() {
    let brokers = Brokers::start(3, "");
    let fleet = &brokers.fleet;
    fleet.run("log create c --compact --max-compaction-lag 1ms --wait");
    fleet.await_health();
    let leader = fleet.leader_of("c");
    let blocker = fleet.dir(&leader).join("catalog");
    eventually("the file is blocked", || {
        _ = std::fs::remove_file(&blocker);
        std::fs::create_dir(&blocker).is_ok()
    });
    let warning = stderr(&fleet.output("log alter c --compact=off --timeout 60s"));
    fleet.feed("append c --key k", "1\n2\n");
    fleet.feed("append c --key k", "3\n");
    fleet.run("topic create t --timeout 60s");
    let topic = MetadataRequestTopic::default().with_name(Some(text("t")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    eventually("the topic is described", || {
        brokers.connect(&leader).call(9, &request).topics[0].partitions.len() == 1
    });
    let list = format!("log list --endpoints {}", fleet.addresses[&leader]);
    eventually("its size is known", || {
        let sizes = fleet.column(&list, "logs", "size_bytes");
        !sizes.iter().any(|it| it.is_null())
    });
    fleet.await_alarm("outdated settings");
    assert_eq!(fleet.run("read c"), "1\n2\n3\n");
    assert!(warning.contains(&leader), "{warning}");
    std::fs::remove_dir(&blocker).unwrap();
    fleet.await_health();
}

/// A broker that does not lead the partition reads ahead, so one response can span a run of the cleaner.
#[test]
fn a_response_does_not_continue_past_the_cleaned_marker_of_an_abort_that_it_lists() {
    const ABORTED_COUNT: i64 = 400;
    const MARKER: i64 = ABORTED_COUNT + 1;
    let brokers = Brokers::start(3, "--no-balance");
    let fleet = &brokers.fleet;
    fleet.run("topic create t --wait");
    let leader = fleet.leader_of("t-0");
    let follower = brokers.addresses.keys().find(|name| **name != leader).unwrap();
    // The first coordinator creates the groups' log, and then leaves its role to that log's leader.
    await_coordinator(&brokers, |_| true);
    let coordinator = await_coordinator(&brokers, |name| name == fleet.leader_of("__kafka_groups"));
    let (broker, mut writer) = (&brokers.addresses[&coordinator], brokers.connect(&coordinator));

    let abort = begin(broker, "w").with_committed(false);
    let lags = "-c min.compaction.lag.ms=1000 -c max.compaction.lag.ms=1000";
    fleet.run(&format!("topic alter t -c cleanup.policy=compact {lags} --yes"));
    for sequence in 1..ABORTED_COUNT as i32 {
        let record = Record {
            key: Some("key".into()),
            transactional: true,
            producer_id: abort.producer_id.0,
            producer_epoch: abort.producer_epoch,
            sequence,
            ..record(vec![0; 1_000])
        };
        writer.send(9, &produce("t", 0, record).with_transactional_id(Some(text("w"))));
        assert_eq!(writer.produced().error_code, 0);
    }
    let request = |from, size_max| fetch("t", &[from], size_max).with_isolation_level(1);
    let partition = |mut response: FetchResponse| response.responses.remove(0).partitions.remove(0);
    let (mut consumer, mut observer) = (brokers.connect(follower), brokers.connect(&leader));
    // This request waits for the abort, which brings its broker a page of many batches.
    consumer.send(11, &request(0, 1_500));
    fleet.feed("append t-0 --key last", "1\n");
    assert_eq!(Raw::connect(broker).call(3, &abort).error_code, 0);
    fleet.feed("append t-0 --key last", "2\n");
    let mut taken = records(&partition(consumer.receive::<FetchRequest>(11).unwrap()));

    // The consumer takes one batch at a time until the cleaner has run, and then all that it can get.
    let next_after = |taken: &[Record]| taken.last().map_or(0, |record| record.offset + 1);
    let mut is_cleaned = || records(&partition(observer.call(11, &request(0, 1))))[0].offset > 0;
    while next_after(&taken) < ABORTED_COUNT && !is_cleaned() {
        taken = records(&partition(consumer.call(11, &request(next_after(&taken), 1_500))));
        std::thread::sleep(Duration::from_millis(100));
    }
    let rest = partition(consumer.call(11, &request(next_after(&taken).min(MARKER), 8 << 20)));
    let offsets = Vec::from_iter(records(&rest).iter().map(|it| it.offset));
    let lists_abort = rest.aborted_transactions.is_some_and(|listed| !listed.is_empty());
    let passes_marker = offsets.last() > Some(&MARKER) && !offsets.contains(&MARKER);
    assert!(!(lists_abort && passes_marker), "{offsets:?}");
}
