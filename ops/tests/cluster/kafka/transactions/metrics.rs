//! What the metrics show of requests, a transaction and a backup.

use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{fetch, record};
use ringwood_testing::{eventually, unused_address};

use super::{Brokers, LONG_TIMEOUT_MS, Producer, init_request};

#[test]
fn metrics_show_requests_the_oldest_transaction_and_the_last_backup() {
    let http = unused_address();
    let mut brokers = Brokers::start(1, &format!("--http {http}"));
    let metric = |name: &str| scrape(&http).remove(name).expect(name);
    brokers.connect("n1").create("t", 3, 1, &[]);
    let mut producer = Producer::new(&brokers, "x", LONG_TIMEOUT_MS);
    // One connection on each thread. The second thread forwards requests for the coordinator.
    for mut raw in [(); 2].map(|()| brokers.connect("n1")) {
        raw.produce("t", 0, record("a"));
        raw.produce("t", 9, record("a"));
        raw.call(12, &fetch("t", &[0, 99], 100));
        raw.call(4, &init_request("y", i32::MAX));
    }
    for (api, error) in [
        ("Produce", "UnknownTopicOrPartition"),
        ("Fetch", "OffsetOutOfRange"),
        ("InitProducerId", "InvalidTransactionTimeout"),
    ] {
        let name = format!("kafka_request_errors_total{{api={api:?},error={error:?}}}");
        assert_eq!(metric(&name), 2.0, "{name}");
    }
    assert_eq!(metric("kafka_requests_total{api=\"Produce\"}"), 4.0);
    assert!(metric("kafka_request_duration_seconds_sum{api=\"Produce\"}") > 0.0);

    let age = || metric("kafka_oldest_transaction_age_seconds");
    producer.add(&brokers);
    eventually("the transaction ages", || (1.0..900.0).contains(&age()));
    assert_eq!(metric("kafka_open_transactions"), 1.0);
    producer.end(&brokers, true).unwrap();
    eventually("it has ended", || age() == 0.0);

    // The time of a backup outlasts the TTL of its lease, and a restart.
    let (fleet, last) = (&brokers.fleet, || metric("last_backup_time_seconds") as u64);
    assert_eq!(last(), 0);
    fleet.run("lease acquire kafka/last-backup --holder 7 --ttl 1s");
    fleet.run("lease acquire later --holder h --ttl 1s");
    eventually("the later lease expires", || !fleet.run("lease list").contains("later"));
    assert_eq!(last(), 7);
    let cut = fleet.json("backup create backups")["cut_from_ms"].as_u64();
    brokers.restart_all();
    eventually("the backup shows", || last() == cut.unwrap() / 1000);
}
