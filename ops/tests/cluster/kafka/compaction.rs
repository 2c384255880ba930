//! Compacted topics.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DeleteRecordsRequest, ListOffsetsRequest, MetadataRequest};
use kafka_protocol::records::Record;
use ringwood_testing::kafka::{Raw, batches, encode, fetch, record, records, text};
use ringwood_testing::{eventually, stderr};

use super::Brokers;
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
    fleet.run("log alter t-0 --compact=off --min-dirty-ratio 0.25 --yes");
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
