//! Fetch: its metrics, its limits, and how consumers share a node.

use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, fetch, record, records};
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
    // The first block of native records is one batch, so it is read once. Further ones are cut.
    raw.create("native", 3, 1, &[]);
    for index in 0..3 {
        brokers.fleet.feed(&format!("append native-{index}"), &"x\n".repeat(100));
    }
    let counts = consume(&mut raw, &mut fetch("native", &[0; 3], 200));
    if counts[0] < 50 || counts.contains(&0) {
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
fn consumers_that_stop_reading_hold_up_no_other() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let [mut raw, mut follower] = [(); 2].map(|()| brokers.connect("n1"));
    raw.create("files", 1, 1, &[("max.message.bytes", "25000000")]);
    raw.create("events", 1, 1, &[]);
    raw.produce("files", 0, record(vec![7; 23 << 20]));
    raw.produce("events", 0, record(vec![7; 900_000]));
    let large = fetch("files", &[0], 1 << 20).with_max_wait_ms(1);
    let mut slow = [(); 4].map(|()| brokers.connect("n1"));
    for raw in &mut slow {
        raw.send(12, &large);
        raw.skip(1);
    }
    // They have used up the memory for large records, and another consumer waits for it after a probe.
    let mut waiting = brokers.connect("n1");
    waiting.call(12, &large);
    waiting.send(12, &large);
    let mut events = fetch("events", &[0], 1 << 20);
    for _ in 0..30 {
        slow.iter_mut().for_each(|it| it.skip(32 << 10));
        assert_eq!(consume(&mut follower, &mut events), [1]);
        raw.produce("events", 0, record("x"));
        std::thread::sleep(Duration::from_millis(100));
    }
    let evicted_count = || scrape(&http)["kafka_stalled_consumers_total"] as u64;
    assert_eq!(evicted_count(), 0, "they were still reading");
    eventually("one that has stopped is disconnected", || evicted_count() > 0);
    eventually("the waiting consumer is served", || {
        let response = waiting.receive::<FetchRequest>(12).unwrap();
        waiting.send(12, &large);
        records(&response.responses[0].partitions[0]).len() == 1
    });
}

#[test]
fn hundreds_of_consumers_that_stop_reading_delay_no_replay() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 2, 1, &[]);
    for _ in 0..8 {
        raw.produce("t", 0, record(vec![7; 1_000_000]));
    }
    brokers.fleet.run("append t-1 --count 2 --size 1000000");
    let stall = |partition, count| {
        let mut request = fetch("t", &[0], 1 << 20);
        request.topics[0].partitions[0].partition = partition;
        let connect = |_| Raw::connect_with_small_buffers(&brokers.addresses["n1"]);
        let mut stalled = Vec::from_iter((0..count).map(connect));
        stalled.iter_mut().for_each(|it| it.send(12, &request));
        stalled
    };
    let metric = |name: &str| scrape(&http)[name];
    // Stored batches stay in the cache, so they take none of the listener's memory.
    // Each wave fits in the share. A consumer that waits for memory may get an empty response, and these ask only once.
    let mut borrowing = Vec::new();
    while borrowing.len() < 200 {
        borrowing.extend(stall(0, 40));
        eventually("all have their responses", || {
            metric("kafka_fetched_bytes_total{path=\"shared\"}") >= borrowing.len() as f64 * 1e6
        });
        eventually("their memory is free again", || {
            metric("kafka_memory_bytes{for=\"records\"}") < 1e6
        });
    }
    assert_eq!(metric("kafka_stalled_consumers_total") as u64, 0);

    // Native records are encoded for each consumer.
    let _holding = stall(1, 200);
    eventually("the share is used up", || metric("kafka_memory_bytes{for=\"records\"}") > 60e6);
    let mut request = fetch("t", &[0], 1 << 20);
    while request.topics[0].partitions[0].fetch_offset < 8 {
        consume(&mut raw, &mut request);
    }
    // The share holds 64 responses. The replay has not waited for further ones to be disconnected.
    assert!(metric("kafka_stalled_consumers_total") < 100.0);
}

#[test]
fn slow_consumers_of_native_records_delay_no_replay() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    brokers.fleet.run("append t-0 --count 800 --size 10000");
    let mut request = fetch("t", &[0], 1 << 20);
    let mut slow = Vec::new();
    for _ in 0..150 {
        slow.push(Raw::connect_with_small_buffers(&brokers.addresses["n1"]));
        slow.last_mut().unwrap().send(12, &request);
        slow.last_mut().unwrap().skip(1);
    }
    // They leave room, so nobody has to wait for them or to disconnect them.
    let metrics = scrape(&http);
    assert!(metrics["kafka_memory_bytes{for=\"records\"}"] < 50e6);
    assert_eq!(metrics["kafka_stalled_consumers_total"] as u64, 0);
    let mut counts = Vec::new();
    while request.topics[0].partitions[0].fetch_offset < 800 {
        counts.extend(consume(&mut raw, &mut request));
    }
    // The replay may start small too, and then gets what it asks for.
    assert!(!counts.contains(&0), "{counts:?}");
    assert!(counts.iter().any(|it| *it > 50), "{counts:?}");
}

#[test]
fn a_replay_passes_consumers_that_were_fast_and_have_filled_the_share() {
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    brokers.fleet.run("append t-0 --count 800 --size 10000");
    let mut request = fetch("t", &[0], 1 << 20).with_max_wait_ms(1);
    let connect = |_| Raw::connect_with_small_buffers(&brokers.addresses["n1"]);
    let mut slow = Vec::from_iter((0..100).map(connect));
    for it in slow.iter_mut().chain([&mut raw]) {
        // A small response shows a high pace, and does not make the kernel enlarge the socket's buffer.
        it.call(12, &fetch("t", &[799], 1 << 20));
        it.call(12, &fetch("t", &[800], 1).with_max_wait_ms(0));
    }
    slow.iter_mut().for_each(|it| it.send(12, &request));
    slow.iter_mut().for_each(|it| it.skip(1));
    let metric = |name: &str| scrape(&http)[name];
    let is_full = || metric("kafka_memory_bytes{for=\"records\"}") >= f64::from(64 << 20);
    let was_full = is_full();
    let counts = Vec::from_iter((0..6).flat_map(|_| consume(&mut raw, &mut request)));
    // After one probe, it gets small responses from the reserve. A slow machine may have freed the share by now.
    let is_passing = counts[2..].iter().all(|it| (1..10).contains(it));
    assert!(is_passing || !was_full || !is_full(), "{counts:?}");
    assert!(counts.iter().any(|it| *it > 0), "{counts:?}");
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

    request = fetch("t", &[0; 3], 1000);
    assert!(consume(&mut raw, &mut request)[2] < 10);
    brokers.fleet.run("log trim t-2 --before 3000");
    let response = raw.call(12, &request).responses.remove(0);
    assert_eq!(response.partitions[2].error_code, 1, "out of range");
}
