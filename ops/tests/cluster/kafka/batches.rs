//! Batches are stored and served as they were sent, and native readers see their records.

use std::io::BufReader;
use std::process::Stdio;

use flate2::Compression;
use kafka_protocol::ResponseError as Code;
use ringwood_core::log::block::batch::seal;
use ringwood_testing::kafka::batches::{COUNT, compressed, send, value};
use ringwood_testing::kafka::fetch;
use ringwood_testing::{Served, command, current, next_line, succeed};

use super::Brokers;
use crate::compat::release;

#[test]
fn a_compressed_batch_is_served_as_sent_and_every_release_reads_its_records() {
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
    let endpoints = brokers.fleet.endpoints().join(",");
    for binary in [Some(current().into()), release("0.1.1"), release("0.1.0")].iter().flatten() {
        let client = |args| command(binary, &format!("{args} --endpoints {endpoints}"));
        let read = succeed(&mut client("read t-0 --from 2999"), "");
        assert!(read.lines().eq(&expected[2999..]), "{binary}");
        let tail = client("tail t-0 --from 0").stdout(Stdio::piped()).spawn();
        let mut tail = Served(tail.unwrap());
        let mut lines = BufReader::new(tail.0.stdout.take().unwrap());
        assert!(expected.iter().all(|it| *it == next_line(&mut lines)), "{binary}");
        if !binary.ends_with("0.1.0") {
            let read = succeed(&mut client("read t-0 --from 8999 -o json"), "");
            assert!(read.contains(r#""key":"key""#) && read.contains("9999"), "{read}");
        }
    }
}
