//! Fetch and ListOffsets.

use std::time::Instant;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{DeleteTopicsRequest, FetchRequest, ListOffsetsRequest};
use kafka_protocol::records::Record;
use ringwood_testing::eventually;
use ringwood_testing::kafka::member::Member;
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{commits, fetch, produce, record, records, text};

use crate::Broker;

#[test]
fn the_first_partition_gets_its_large_record_and_later_ones_are_not_starved() {
    let broker = Broker::shared();
    let mut raw = broker.connect();
    raw.create("wide", 12, 1, &[]);
    for index in 0..12 {
        let size = if index == 1 { 5 } else { 1_040_000 };
        raw.produce("wide", index, record(vec![0; size]));
    }
    let mut counts = |size_max| {
        let response = raw.call(12, &fetch("wide", &[0; 12], size_max));
        Vec::from_iter(response.responses[0].partitions.iter().map(|it| records(it).len()))
    };
    assert_eq!(counts(64 << 10), [1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(counts(64 << 10), [0, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    // The listener's own limit may let only some through.
    let (first, second) = (counts(1 << 20), counts(1 << 20));
    assert!(first.iter().zip(&second).all(|(a, b)| a + b > 0), "{first:?} {second:?}");
}

#[test]
fn the_session_epoch_alone_says_whether_a_fetch_is_full() {
    let broker = Broker::shared();
    let mut raw = broker.connect();
    raw.create("session", 1, 1, &[]);
    raw.produce("session", 0, record("x"));
    for id in [-1, 0, 7] {
        for epoch in [-2, -1, 0, 1] {
            let request = fetch("session", &[0], 1).with_session_id(id);
            let response = raw.call(12, &request.with_session_epoch(epoch));
            let count = response.responses.first().map(|it| records(&it.partitions[0]).len());
            let expected = match epoch {
                -1 | 0 => (0, epoch == 0, Some(1)),
                _ => (Code::FetchSessionIdNotFound.code(), false, None),
            };
            let actual = (response.error_code, response.session_id != 0, count);
            assert_eq!(actual, expected, "session {id}, epoch {epoch}");
        }
    }
}

#[test]
fn a_session_lists_only_news_and_enough_records_end_its_wait_after_a_quiet_time() {
    let broker = Broker::shared();
    let [mut writer, mut reader] = [(); 2].map(|()| broker.connect());
    writer.create("quiet", 4, 1, &[]);
    let opening = fetch("quiet", &[0; 4], 1 << 20).with_session_epoch(0);
    let opened = reader.call(12, &opening.with_max_wait_ms(1));
    assert_eq!(opened.responses[0].partitions.len(), 4);
    let mut next = fetch("quiet", &[], 1).with_session_id(opened.session_id);
    // The partitions are parked after two sweeps.
    for epoch in 1..=2 {
        let request = next.clone().with_session_epoch(epoch);
        assert_eq!(reader.call(12, &request.with_max_wait_ms(1010)).responses, []);
    }
    for epoch in 3..=5 {
        let request = next.clone().with_session_epoch(epoch);
        assert_eq!(reader.call(12, &request.with_max_wait_ms(1)).responses, []);
    }
    (next.session_epoch, next.min_bytes) = (6, 1500);
    let began = Instant::now();
    reader.send(12, &next);
    for index in 1..4 {
        writer.produce("quiet", index, record(vec![0; 500]));
    }
    let response = reader.receive::<FetchRequest>(12).unwrap();
    let told = response.responses[0].partitions.iter();
    let told = Vec::from_iter(told.map(|it| (it.partition_index, records(it).len())));
    assert_eq!(told, [(1, 1), (2, 1), (3, 1)]);
    assert!(began.elapsed().as_secs() < 25);

    let code = reader.call(12, &next).error_code;
    assert_eq!(code, Code::InvalidFetchSessionEpoch.code());
    next.topics.clear();
    assert_eq!(reader.call(12, &next.clone().with_session_epoch(-1)).session_id, 0);
    let code = reader.call(12, &next.with_session_epoch(7)).error_code;
    assert_eq!(code, Code::FetchSessionIdNotFound.code());
}

#[test]
fn a_session_reports_the_nil_topic_id_as_unknown() {
    let opening = fetch("", &[0], 1).with_session_epoch(0);
    let response = Broker::shared().connect().call(17, &opening);
    assert_eq!(response.responses[0].partitions[0].error_code, Code::UnknownTopicId.code());
}

#[test]
fn a_consumer_whose_session_does_not_fit_is_served_without_one() {
    let broker = Broker::shared();
    let opening = fetch(&"x".repeat(30_000), &[0; 500], 1).with_session_epoch(0);
    let response = broker.connect().call(12, &opening);
    assert_eq!((response.session_id, response.responses[0].partitions.len()), (0, 500));
}

#[test]
fn a_waiting_fetch_by_topic_id_ends_with_enough_records_or_the_deletion() {
    let broker = Broker::shared();
    let [mut writer, mut readers @ ..] = [(); 3].map(|()| broker.connect());
    let id = writer.create("by-id", 3, 1, &[]).topic_id;
    let by_id = |offsets: &[i64]| {
        let mut request = fetch("", offsets, 1 << 20).with_min_bytes(1500);
        request.topics[0].topic_id = id;
        request
    };
    let mut write = produce("", 2, record(vec![0; 1000]));
    write.topic_data[0].topic_id = id;
    for offset in [0, 2, 4] {
        readers.iter_mut().for_each(|it| it.send(17, &by_id(&[0, 0, offset])));
        for _ in 0..2 {
            assert_eq!(writer.call(13, &write).responses[0].topic_id, id);
        }
        for reader in &mut readers {
            let response = reader.receive::<FetchRequest>(17).unwrap().responses.remove(0);
            let offsets =
                Vec::from_iter(records(&response.partitions[2]).iter().map(|it| it.offset));
            assert_eq!((response.topic_id, offsets), (id, vec![offset, offset + 1]));
            assert_eq!(response.partitions[0].high_watermark, 0);
        }
    }
    readers[0].send(17, &by_id(&[0]));
    writer.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![text("by-id")]));
    assert_ne!(
        readers[0].receive::<FetchRequest>(17).unwrap().responses[0].partitions[0].error_code,
        0
    );
    assert_ne!(writer.create("by-id", 3, 1, &[]).topic_id, id);
    let codes = [
        readers[0].call(17, &by_id(&[0])).responses[0].partitions[0].error_code,
        writer.call(13, &write).responses[0].partition_responses[0].error_code,
    ];
    assert_eq!(codes, [Code::UnknownTopicId.code(); 2]);
}

#[test]
fn the_highest_timestamp_is_found_in_any_order() {
    let broker = Broker::shared();
    let (mut raw, mut random) = (broker.connect(), fastrand::Rng::with_seed(1));
    raw.create("times", 8, 1, &[]);
    for index in 0..8 {
        let times: Vec<i64> = (0..3 * index).map(|_| random.i64(0..1 << (5 * index))).collect();
        for &timestamp in &times {
            raw.produce("times", index, Record { timestamp, ..record("x") });
        }
        let partition =
            ListOffsetsPartition::default().with_partition_index(index).with_timestamp(-3);
        let topic =
            ListOffsetsTopic::default().with_name(text("times")).with_partitions(vec![partition]);
        let response = raw.call(7, &ListOffsetsRequest::default().with_topics(vec![topic]));
        let (found, highest) =
            (&response.topics[0].partitions[0], times.iter().max().unwrap_or(&-1));
        let offset = times.iter().position(|it| it == highest).map_or(-1, |it| it as i64);
        assert_eq!((found.error_code, found.offset, found.timestamp), (0, offset, *highest));
    }
}

#[test]
fn the_segment_size_is_the_granularity_of_retention() {
    let broker = Broker::shared();
    let mut raw = broker.connect();
    raw.create("expiring", 1, 1, &[("retention.bytes", "1000000"), ("segment.bytes", "1048576")]);
    for _ in 0..60 {
        raw.produce("expiring", 0, record(vec![0; 100_000]));
    }
    let mut start = 0;
    eventually("most records expire", || {
        start =
            raw.call(12, &fetch("expiring", &[59], 1)).responses[0].partitions[0].log_start_offset;
        start >= 35
    });
    assert!(start <= 51, "{start}");
}

/// It has its own node, because it counts all reads.
#[test]
fn only_what_is_sent_is_read_and_only_once() {
    let broker = Broker::start();
    let commit = begin(broker.listener.advertised(), "once");
    let [mut writer, mut reader] = [(); 2].map(|()| broker.connect());
    assert_eq!(writer.call(3, &commit).error_code, 0);
    let tail = |offset| fetch("t", &[offset], 1 << 20).with_isolation_level(1);
    reader.call(12, &tail(1));
    for offset in 2..12 {
        reader.call(12, &tail(offset).with_max_wait_ms(1));
        reader.send(12, &tail(offset));
        writer.produce("t", 0, record(vec![0; 50_000]));
        reader.receive::<FetchRequest>(12).unwrap();
    }
    let tail_size = broker.read_size();
    writer.create("full", 16, 1, &[]);
    for index in 0..16 {
        writer.produce("full", index, record(vec![0; 100_000]));
    }
    reader.call(12, &fetch("full", &[0; 16], 101_000).with_max_bytes(850_000));
    let counts = (tail_size / 50_000, (broker.read_size() - tail_size) / 100_000);
    // A poll can get a record before its consumer waits for it.
    assert!(matches!(counts, (10..20, 8)), "{counts:?}");
}

/// librdkafka takes a response with neither a record nor a marker for one whose record did not fit.
#[test]
fn the_view_of_groups_skips_hidden_records_with_a_marker() {
    let broker = Broker::shared();
    let mut tool = Member::new(broker.connect(), "viewed", None);
    eventually("an offset is stored", || tool.commit(9, "u", 1).is_ok());
    let mut next = 0;
    eventually("the view ends with a marker", || {
        let request = fetch("__consumer_offsets", &[next], 1 << 20).with_max_wait_ms(0);
        let found = tool.raw.call(12, &request).responses[0].partitions.remove(0);
        let (from, last) = (next, records(&found).pop());
        next = commits(&found, from).1;
        assert_eq!(last.as_ref().map_or(from, |it| it.offset + 1), next);
        last.is_some_and(|it| it.control)
    });
}

#[test]
fn a_quiet_topic_does_not_delay_the_view_of_groups() {
    let broker = Broker::shared();
    let (mut tool, mut monitor) = (Member::new(broker.connect(), "mixed", None), broker.connect());
    monitor.create("unwritten", 1, 1, &[]);
    eventually("an offset is stored", || tool.commit(9, "u", 1).is_ok());
    let (mut next, began) = (0, Instant::now());
    let mut await_commit = |offset| loop {
        let mut request = fetch("unwritten", &[0], 1 << 20);
        request.topics.extend(fetch("__consumer_offsets", &[next], 1 << 20).topics);
        let (found, end) = commits(&monitor.call(12, &request).responses[1].partitions[0], next);
        assert!(began.elapsed().as_secs() < 25, "it waited for the quiet topic");
        next = end;
        if found.iter().any(|it| it.0 == "mixed" && it.1 == offset) {
            return;
        }
    };
    await_commit(1);
    std::thread::scope(|scope| {
        scope.spawn(|| await_commit(2));
        std::thread::sleep(std::time::Duration::from_millis(300));
        tool.commit(9, "u", 2).unwrap();
    });
}
