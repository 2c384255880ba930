//! A recovery that takes the end of a partition, and nothing of the coordinator's log.

use kafka_protocol::messages::MetadataRequest;

use super::*;
use crate::kafka::placement::create_on;

#[test]
fn a_transaction_that_has_lost_its_marker_is_aborted_and_offsets_go_back_to_the_cut() {
    let mut brokers = Brokers::start(4, "--no-balance");
    brokers.fleet.run("log create __kafka_groups --replicas 1");
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    let groups = brokers.fleet.json("log describe __kafka_groups");
    let holder = groups["replicas"][0]["node"].as_str().unwrap();
    let mut others = brokers.addresses.clone();
    others.remove(holder).unwrap();
    let mut raw = brokers.connect(holder);
    let mut listed = raw.call(12, &MetadataRequest::default()).brokers;
    listed.retain(|it| format!("{}:{}", it.host, it.port) != brokers.addresses[holder]);
    let ids = Vec::from_iter(listed.iter().map(|it| it.node_id));
    create_on(&mut raw, "t", &[&ids, &ids, &ids]);
    producer.begin(&brokers, "kept", 1);
    producer.end(&brokers, true).unwrap();
    producer.begin(&brokers, "cut", 9);

    // A new leader has all records. This one then misses the commit.
    let (behind, _) = others.pop_first().unwrap();
    for partition in PARTITIONS {
        let transfer = format!("leader transfer t-{partition} {behind} --yes");
        brokers.fleet.run(&transfer);
    }
    brokers.fleet.kill(&behind);
    producer.end(&brokers, true).unwrap();
    assert_eq!(brokers.stable_offset(), 9);
    // This waits until the end of the transaction is stored.
    Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    brokers.fleet.running.clear();
    let recover = format!("recover {behind} --keep {holder} --confirm c");
    brokers.fleet.run(&recover);
    brokers.serve(&behind);
    brokers.serve(holder);

    assert_eq!(brokers.stable_offset(), 3);
    brokers.assert_committed("kept");
    let mut next = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    next.begin(&brokers, "next", 5);
    next.end(&brokers, true).unwrap();
    assert_eq!(brokers.stable_offset(), 5);
}
