//! Fetch: its metrics, its limits and its bounds.

mod stalled;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::records::Record;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{Raw, fetch, record, records, text};
use ringwood_testing::{eventually, unused_address};

use super::Brokers;

#[test]
fn stored_batches_are_not_copied() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    let values = [100_000, 10, 300_000, 5000].map(|size| vec![size as u8; size]);
    for value in &values {
        assert_eq!(raw.produce("t", 0, record(value.clone())).error_code, 0);
    }
    let (mut read, mut size) = (Vec::new(), 0);
    while read.len() < values.len() {
        let response = raw.call(12, &fetch("t", &[read.len() as i64], 1 << 20));
        let partition = &response.responses[0].partitions[0];
        size += partition.records.as_ref().unwrap().len();
        read.extend(records(partition).into_iter().map(|it| it.value.unwrap()));
    }
    assert!(read == values);
    let metrics = scrape(&http);
    let [copied, shared] = ["copied", "shared"]
        .map(|path| metrics[&format!("kafka_fetched_bytes_total{{path=\"{path}\"}}")] as usize);
    assert_eq!(copied, 16 * values.len());
    assert_eq!(copied + shared, size);
    assert!(metrics["local_client_connections"] > 0.0);
}

/// The records that each partition brings. The offsets advance by them.
fn consume(raw: &mut Raw, request: &mut FetchRequest) -> Vec<usize> {
    let response = raw.call(12, &*request).responses.remove(0);
    let partitions = request.topics[0].partitions.iter_mut().zip(&response.partitions);
    let advance = partitions.map(|(position, found)| {
        assert_eq!(found.error_code, 0);
        let count = records(found).len();
        position.fetch_offset += count as i64;
        count
    });
    advance.collect()
}

#[test]
fn limits_count_as_set_nothing_is_read_in_vain_and_each_partition_advances() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 12, 1, &[("max.message.bytes", "5000000")]);
    for offset in 0..12 {
        for index in 0..12 {
            let size = if (index, offset) == (5, 4) { 2_000_000 } else { 400_000 };
            assert_eq!(raw.produce("t", index, record(vec![0; size])).error_code, 0);
        }
    }
    let mut faults = Vec::new();
    // A partition's limit, the response's limit, and the records that fit.
    for (each, all, expected) in
        [(4 << 20, 4 << 20, 10), (1 << 20, 900_000, 2), (100_000, 50 << 20, 1)]
    {
        let (mut raw, before) = (brokers.connect("n1"), scrape(&http)["read_bytes_total"]);
        let mut request = fetch("t", &[0; 5], each).with_max_bytes(all);
        request.topics[0].partitions.truncate(if each > 1 << 20 { 1 } else { 5 });
        let count: usize = consume(&mut raw, &mut request).iter().sum();
        let read_count = || (scrape(&http)["read_bytes_total"] - before) as usize / 400_000;
        eventually("the metrics are fresh", || read_count() >= count);
        let read_count = read_count();
        if (count, read_count) != (expected, expected) {
            faults.push(format!("{each} of {all}: {count} of {read_count} were sent"));
        }
    }
    // Native records are cut at the limit.
    raw.create("native", 3, 1, &[]);
    for index in 0..3 {
        brokers.fleet.feed(&format!("append native-{index}"), &"x\n".repeat(100));
    }
    let counts = consume(&mut raw, &mut fetch("native", &[0; 3], 200));
    if counts.iter().any(|count| !(10..20).contains(count)) {
        faults.push(format!("native records: {counts:?}"));
    }
    // The large record exceeds its partition's limit, and the others fill each response.
    let mut request = fetch("t", &[0; 12], 1 << 20);
    request.topics[0].partitions[5].fetch_offset = 4;
    if (0..2).all(|_| consume(&mut raw, &mut request)[5] == 0) {
        faults.push("the large record has to wait".into());
    }
    assert_eq!(faults, [""; 0]);
}

#[test]
fn a_block_above_the_limit_is_read_once_unless_it_is_trimmed() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 30, 1, &[]);
    for index in 0..30 {
        brokers.fleet.run(&format!("append t-{index} --count 4000 --size 250"));
    }
    let (mut request, mut count) = (fetch("t", &[0; 30], 64 << 10).with_max_wait_ms(1), 0);
    while count < 120_000 {
        count += consume(&mut raw, &mut request).iter().sum::<usize>();
    }
    let read = || scrape(&http)["read_bytes_total"];
    eventually("the metrics are fresh", || read() >= 30e6);
    assert!(read() < 36e6, "{} bytes", read());

    // A fetch that does not wait checks the log, and so sees a trim at once.
    request = fetch("t", &[0; 3], 1000);
    assert!(consume(&mut raw, &mut request)[2] < 10);
    brokers.fleet.run("log trim t-2 --before 3000 --yes");
    let response = raw.call(12, &request.with_max_wait_ms(0)).responses.remove(0);
    assert_eq!(response.partitions[2].error_code, 1, "out of range");

    // A fetch that waits can overtake the news of the trim. It must not go on through the rest of the block.
    request = fetch("t", &[0; 2], 1000);
    assert!(consume(&mut raw, &mut request)[1] < 10);
    brokers.fleet.run("log trim t-1 --before 3000 --yes");
    eventually("the offset is out of range", || {
        let found = raw.call(12, &request).responses.remove(0).partitions.remove(1);
        let offset = &mut request.topics[0].partitions[1].fetch_offset;
        *offset += records(&found).len() as i64;
        assert!(*offset < 3000, "all trimmed records were delivered");
        found.error_code == 1
    });
}

/// The sizes of the batches in a partition's records.
fn batch_sizes(mut records: &[u8]) -> Vec<usize> {
    let mut sizes = Vec::new();
    while !records.is_empty() {
        let size = 12 + u32::from_be_bytes(*records[8..].first_chunk().unwrap()) as usize;
        sizes.push(size);
        records = &records[size..];
    }
    sizes
}

#[test]
fn native_and_cleaned_records_obey_the_limits_of_the_request_and_the_topic() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    let limit = ("max.message.bytes", "5000");
    raw.create("native", 1, 1, &[limit]);
    brokers.fleet.run("append native-0 --count 400 --size 500");
    let cleaning = [("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1"), limit];
    raw.create("cleaned", 1, 1, &cleaning);
    for number in 0..400 {
        let key = Some((number % 200).to_string().into());
        assert_eq!(raw.produce("cleaned", 0, Record { key, ..record(vec![0; 500]) }).error_code, 0);
    }
    eventually("the topic is cleaned", || {
        let response = raw.call(12, &fetch("cleaned", &[0], 1));
        records(&response.responses[0].partitions[0]).first().is_some_and(|it| it.offset == 200)
    });
    for topic in ["native", "cleaned"] {
        for (partition_size_max, size_max) in [(30_000, 1 << 20), (1 << 20, 30_000)] {
            let request = fetch(topic, &[0], partition_size_max).with_max_bytes(size_max);
            let partition =
                brokers.connect("n1").call(12, &request).responses[0].partitions.remove(0);
            let sizes = batch_sizes(&partition.records.unwrap());
            let size: usize = sizes.iter().sum();
            assert!((20_000..=30_000).contains(&size), "{topic}: {size}");
            assert!(sizes.iter().all(|size| *size <= 5000), "{topic}: {sizes:?}");
        }
    }
}

#[test]
fn a_full_response_checks_the_offsets_of_the_other_partitions_and_has_their_bounds() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 3, 1, &[]);
    for number in 0..30 {
        raw.produce("t", number % 3, record(vec![0; 1000]));
    }
    brokers.fleet.run("log trim t-2 --before 5 --yes");
    for _ in 0..3 {
        raw.call(12, &fetch("t", &[0, 0, 6], 1).with_max_bytes(1));
    }
    let response = raw.call(12, &fetch("t", &[1, 50, 6], 1).with_max_bytes(1)).responses.remove(0);
    let partitions = response.partitions.iter();
    let told = partitions.map(|it| (it.error_code, it.log_start_offset, it.high_watermark));
    let out_of_range = (Code::OffsetOutOfRange.code(), -1, -1);
    assert_eq!(Vec::from_iter(told), [(0, 0, 10), out_of_range, (0, 5, 10)]);
}

#[test]
fn consumers_that_share_a_connection_each_get_their_own_isolation() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 6, 1, &[]);
    begin(&brokers.addresses["n1"], "open");
    let request = fetch("t", &[0; 6], 1 << 20).with_max_wait_ms(50);
    for _ in 0..6 {
        for (level, count) in [(1, 0), (0, 1)] {
            let response = raw.call(12, &request.clone().with_isolation_level(level));
            assert_eq!(records(&response.responses[0].partitions[0]).len(), count, "level {level}");
        }
    }
}

#[test]
fn a_consumer_at_the_end_costs_the_shard_no_request() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let [mut writer, mut reader] = [(); 2].map(|()| brokers.connect("n1"));
    writer.create("t", 20, 1, &[]);
    let mut request = fetch("t", &[0; 20], 1 << 20);
    eventually("all partitions are watched", || {
        reader.call(12, &request.clone().with_max_wait_ms(10));
        scrape(&http).get("kafka_subscriptions_total") >= Some(&20.0)
    });
    let read_count = || scrape(&http)["kafka_log_reads_total"];
    let count_before = read_count();
    for number in 0..60 {
        // Longer than a poll would wait.
        if number == 30 {
            reader.call(12, &request.clone().with_max_wait_ms(1_500));
        }
        reader.send(12, &request);
        writer.produce("t", number % 7, record("x"));
        let response = reader.receive::<FetchRequest>(12).unwrap().responses.remove(0);
        assert_eq!(records(&response.partitions[number as usize % 7]).len(), 1);
        request.topics[0].partitions[number as usize % 7].fetch_offset += 1;
    }
    // On a busy machine, the consumer may count as idle for a moment.
    assert!(read_count() - count_before < 5.0);

    // A quiet partition's news needs no read either.
    let opened = reader.call(12, &request.clone().with_session_epoch(0).with_max_wait_ms(1));
    let mut next = fetch("t", &[], 1).with_session_id(opened.session_id).with_max_wait_ms(10);
    brokers.fleet.run("log trim t-3 --before 2 --yes");
    eventually("the session reports the new start", || {
        next.session_epoch = next.session_epoch.max(0) + 1;
        let topics = reader.call(12, &next).responses;
        topics.first().is_some_and(|topic| {
            assert_eq!((&topic.topic, topic.partitions.len()), (&text("t"), 1));
            (topic.partitions[0].partition_index, topic.partitions[0].log_start_offset) == (3, 2)
        })
    });
}
