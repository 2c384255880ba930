//! Batches are stored and served as they were sent, and native readers see their records.

use flate2::Compression;
use kafka_protocol::ResponseError as Code;
use ringwood_core::log::block::batch::seal;
use ringwood_testing::kafka::batches::{COUNT, compressed, send, value};
use ringwood_testing::kafka::fetch;
use ringwood_testing::runtime;

use super::Brokers;
use ringwood_core::frame::code::ReadMode;
use ringwood_testing::wire::Wire;

#[test]
fn a_compressed_batch_is_served_as_sent_and_native_clients_read_its_records() {
    let mut brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    let mut batches = [0, 1, 2].map(|at| compressed(at * COUNT, Compression::fast()));
    for (batch, offset) in batches.iter().zip([0, 3000, 6000]) {
        assert_eq!(send(&mut raw, "t", batch), (0, offset));
    }
    let retry = compressed(COUNT, Compression::new(2));
    assert_ne!(retry, batches[1]);
    assert_eq!(send(&mut raw, "t", &retry), (0, 3000));
    let cut = batches[0].len() - 20;
    seal(0, &mut batches[0][..cut]);
    assert_eq!(send(&mut raw, "t", &batches[0][..cut]).0, Code::InvalidRecord.code());
    brokers.fleet.feed("append t-0", "native\n");
    brokers.restart_all();
    brokers.fleet.await_health();

    let mut raw = brokers.connect("n1");
    for (batch, offset) in batches[1..].iter_mut().zip([3000, 6000]) {
        let mut response = raw.call(12, &fetch("t", &[offset + 1000], 1));
        seal(offset as u64, batch);
        // The leader epoch.
        batch[12..16].fill(0);
        let served = response.responses[0].partitions[0].records.take();
        assert!(served.unwrap() == *batch);
    }

    let expected: Vec<_> = (0..3 * COUNT).map(value).chain(["native".into()]).collect();
    let fleet = &brokers.fleet;
    assert!(fleet.run("read t-0 --from 2999").lines().eq(&expected[2999..]));
    let read = fleet.run("read t-0 --from 8999 -o json");
    assert!(read.contains(r#""key":"key""#) && read.contains("9999"), "{read}");
    // A client of wire version 2 gets plain records.
    let mut wire = Wire::greet(&fleet.addresses[&fleet.leader_of("t-0")]);
    let status = runtime().block_on(async { fleet.client().await.cluster_status().await });
    let mut values = Vec::new();
    while values.len() < expected.len() {
        let from = values.len() as u64;
        wire.fetch(status.logs["t-0"].id.0, from, ReadMode::Committed);
        let (_, found) = wire.fetched();
        let records = found.records.into_iter().filter(|(offset, _)| *offset >= from);
        values.extend(records.map(|(_, value)| String::from_utf8(value).unwrap()));
        assert!(values.len() as u64 > from, "no record at {from}");
    }
    assert!(values == expected);
}
