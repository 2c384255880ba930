//! The metrics of Fetch.

use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{fetch, record, records};
use ringwood_testing::unused_address;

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
