//! A reply that cannot be sent holds no records, and its consumer still gets the right bytes.

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::records::Record;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, fetch, record, records};
use ringwood_testing::{eventually, unused_address};

use super::{Brokers, consume};

struct Broker {
    brokers: Brokers,
    http: String,
}

impl Broker {
    fn start() -> Self {
        ringwood_net::node::raise_descriptor_limit();
        let http = unused_address();
        Self { brokers: Brokers::start(1, &format!("--http {http}")), http }
    }

    fn metric(&self, name: &str) -> u64 {
        scrape(&self.http)[name] as u64
    }

    /// A consumer that has read only the size of its response, which this also returns.
    fn stall(&self, request: &FetchRequest) -> (Raw, usize) {
        let mut raw = Raw::connect_with_small_buffers(&self.brokers.addresses["n1"]);
        raw.send(12, request);
        let size = raw.read_size();
        (raw, size)
    }

    fn await_release(&self) {
        eventually("no reply holds records", || {
            let metrics = scrape(&self.http);
            let shares = ["records", "large_records"];
            let held =
                shares.map(|share| metrics[&format!("kafka_memory_bytes{{for=\"{share}\"}}")]);
            held == [0.0; 2] && metrics["read_cache_held_bytes"] == 0.0
        });
    }
}

/// Bytes that differ at each position.
fn value(seed: usize, size: usize) -> Bytes {
    Bytes::from_iter((seed..seed + size).map(|at| b'a' + (at % 23 + at / 4_000 % 3) as u8))
}

#[test]
fn a_thousand_stalled_consumers_hold_no_records_delay_no_replay_and_read_on() {
    let broker = Broker::start();
    let mut raw = broker.brokers.connect("n1");
    raw.create("t", 2, 1, &[]);
    let values = Vec::from_iter((0..20).map(|number| value(number, 40_000)));
    values.iter().for_each(|value| _ = raw.produce("t", 0, record(value.clone())));
    let lines = values.iter().map(|value| format!("{}\n", str::from_utf8(value).unwrap()));
    broker.brokers.fleet.feed("append t-1", &String::from_iter(lines));
    let request = |partition: usize| {
        let mut request = fetch("t", &[0], 1 << 20);
        request.topics[0].partitions[0].partition = partition as i32 % 2;
        request
    };
    let connect = |_| Raw::connect_with_small_buffers(&broker.brokers.addresses["n1"]);
    let mut stalled = Vec::from_iter((0..1000).map(connect));
    stalled.iter_mut().enumerate().for_each(|(number, raw)| raw.send(12, &request(number)));
    // No response is made smaller or empty for a consumer that reads.
    assert_eq!(consume(&mut raw, &mut request(0)), [20]);
    let sizes = Vec::from_iter(stalled.iter_mut().map(Raw::read_size));

    eventually("the replies have released their records", || {
        broker.metric("kafka_released_bytes_total") > 1000 * 400_000
    });
    broker.await_release();
    assert!(broker.metric("kafka_memory_bytes{for=\"replies\"}") < 1000 * (4 << 10));
    for (raw, size) in stalled.iter_mut().zip(sizes) {
        let response = raw.receive_rest::<FetchRequest>(12, size, &[]).unwrap();
        let received = records(&response.responses[0].partitions[0]).into_iter();
        assert!(received.map(|record| record.value.unwrap()).eq(values.iter().cloned()));
    }
    assert_eq!(broker.metric("kafka_stalled_consumers_total"), 0);
}

#[test]
fn a_large_record_is_read_again_fragment_by_fragment() {
    let broker = Broker::start();
    let mut raw = broker.brokers.connect("n1");
    raw.create("files", 2, 1, &[("max.message.bytes", "25000000")]);
    let large = value(0, 23 << 20);
    raw.produce("files", 0, record(large.clone()));
    broker.brokers.fleet.feed("append files-1", str::from_utf8(&large).unwrap());
    let mut stalled = Vec::from_iter((0..8).map(|number| {
        let mut request = fetch("files", &[0], 1 << 20);
        request.topics[0].partitions[0].partition = number % 2;
        let (raw, size) = broker.stall(&request);
        (raw, size, Vec::new())
    }));
    for _pause in 0..3 {
        broker.await_release();
        for (raw, _, start) in &mut stalled {
            start.extend(raw.read_bytes(1 << 20));
        }
    }
    assert!(broker.metric("kafka_reread_bytes_total") < 8 * (16 << 20));
    for (mut raw, size, start) in stalled {
        let response = raw.receive_rest::<FetchRequest>(12, size, &start).unwrap();
        assert!(records(&response.responses[0].partitions[0])[0].value == Some(large.clone()));
    }
}

#[test]
fn a_reply_whose_records_are_cleaned_closes_its_connection_and_the_next_keeps_them() {
    let broker = Broker::start();
    let mut raw = broker.brokers.connect("n1");
    raw.create("t", 1, 1, &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1")]);
    let first_offset = |raw: &mut Raw| {
        let response = raw.call(12, &fetch("t", &[0], 1));
        records(&response.responses[0].partitions[0])[0].offset
    };
    // Replaces all records, and waits until the old ones are gone.
    let mut replace = |version: i64| {
        for key in 0..20 {
            let key = Some(key.to_string().into());
            raw.produce("t", 0, Record { key, ..record(value(version as usize, 40_000)) });
        }
        eventually("the topic is cleaned", || first_offset(&mut raw) == 20 * version);
    };
    let request = fetch("t", &[0], 1 << 20).with_min_bytes(800_000);
    replace(0);
    let (mut closed, size) = broker.stall(&request);
    broker.await_release();
    // The cleaner trims the old records only after it has shown the new ones. Its second run proves that trim.
    replace(1);
    replace(2);
    // The reply reads a piece again whenever its socket takes a few more bytes.
    broker.await_release();
    assert!(closed.receive_rest::<FetchRequest>(12, size, &[]).is_err());
    assert_eq!(broker.metric("kafka_stalled_consumers_total"), 1);

    let (mut again, size) = broker.stall(&request);
    // Longer than a reply holds records that are cheap to read again.
    std::thread::sleep(std::time::Duration::from_secs(1));
    replace(3);
    let response = again.receive_rest::<FetchRequest>(12, size, &[]).unwrap();
    assert_eq!(records(&response.responses[0].partitions[0])[0].offset, 40);
}

#[test]
fn a_fetch_that_waits_for_more_bytes_outlasts_a_trim_and_a_deletion_of_its_released_records() {
    let broker = Broker::start();
    let mut raw = broker.brokers.connect("n1");
    let mut request = fetch("kept", &[0], 1 << 20).with_min_bytes(100_000).with_max_wait_ms(30_000);
    for topic in ["trimmed", "deleted"] {
        request.topics.extend(fetch(topic, &[0], 1 << 20).topics);
    }
    for topic in ["kept", "trimmed", "deleted"] {
        raw.create(topic, 1, 1, &[]);
        raw.produce(topic, 0, record("first"));
    }
    let mut consumer = broker.brokers.connect("n1");
    consumer.send(12, &request);
    // Longer than a waiting fetch holds its records.
    std::thread::sleep(std::time::Duration::from_secs(1));
    broker.await_release();
    broker.brokers.fleet.run("log trim trimmed-0 --before 1 --yes");
    broker.brokers.fleet.run("topic delete deleted --yes");
    raw.produce("kept", 0, record(value(0, 100_000)));

    let topics = consumer.receive::<FetchRequest>(12).unwrap().responses;
    let errors = topics.iter().map(|topic| Code::try_from_code(topic.partitions[0].error_code));
    let expected = [None, Some(Code::OffsetOutOfRange), Some(Code::UnknownTopicOrPartition)];
    assert_eq!(Vec::from_iter(errors), expected);
    assert_eq!(records(&topics[0].partitions[0])[0].offset, 0);
    assert_eq!(broker.metric("kafka_replanned_fetches_total"), 1);
}
