//! Batches are stored and served as they were sent, and native readers see their records.

use std::io::{BufReader, Write};
use std::process::Stdio;

use bytes::Bytes;
use flate2::Compression;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::records::Record;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, HEADER_SIZE, seal};

use super::Brokers;
use super::raw::{Raw, encode, fetch, produce, record, records};
use crate::compat::release;
use crate::nodes::{CURRENT, command, succeed};
use crate::{Served, next_line};

const COUNT: i32 = 3000;

fn value(number: i32) -> String {
    format!("{number:01000}")
}

/// A gzip batch of 3 MB before compression, from an idempotent producer.
fn compressed(first: i32, level: Compression) -> Vec<u8> {
    let records = (first..first + COUNT).map(|number| Record {
        producer_id: 7,
        producer_epoch: 0,
        sequence: number,
        offset: number.into(),
        timestamp: 1000 + i64::from(number),
        key: Some("key".into()),
        ..record(value(number))
    });
    let mut batch = encode(&records.collect::<Vec<_>>()).to_vec();
    let plain = batch.split_off(HEADER_SIZE);
    let mut encoder = flate2::write::GzEncoder::new(batch, level);
    encoder.write_all(&plain).unwrap();
    let mut batch = encoder.finish().unwrap();
    batch[ATTRIBUTES_AT + 1] = 1;
    seal(0, &mut batch);
    batch
}

/// Returns the error code and the offset.
fn send(raw: &mut Raw, topic: &str, batch: &[u8]) -> (i16, i64) {
    let mut request = produce(topic, 0, record(""));
    request.topic_data[0].partition_data[0].records = Some(Bytes::copy_from_slice(batch));
    raw.send(9, &request);
    let result = raw.produced();
    (result.error_code, result.base_offset)
}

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
    assert_eq!(
        send(&mut raw, "t", &batches[0][..cut]).0,
        Code::InvalidRecord.code()
    );
    brokers.fleet.feed("append t-0", "native\n");
    brokers.restart_all();
    brokers.fleet.await_health();

    let mut raw = brokers.connect("n1");
    for (batch, offset) in batches[1..].iter_mut().zip([3000, 6000]) {
        let mut response = raw.call(12, &fetch("t", &[offset + 1000], 1));
        seal(offset as u64, batch);
        let served = response.responses[0].partitions[0].records.take();
        assert!(served.unwrap() == *batch);
    }

    let expected: Vec<_> = (0..3 * COUNT).map(value).chain(["native".into()]).collect();
    let endpoints = brokers.fleet.endpoints().join(",");
    for binary in [Some(CURRENT.into()), release("0.1.1"), release("0.1.0")]
        .iter()
        .flatten()
    {
        let client = |args| command(binary, &format!("{args} --endpoints {endpoints}"));
        let read = succeed(&mut client("read t-0 --from 2999"), "");
        assert!(read.lines().eq(&expected[2999..]), "{binary}");
        let tail = client("tail t-0 --from 0").stdout(Stdio::piped()).spawn();
        let mut tail = Served(tail.unwrap());
        let mut lines = BufReader::new(tail.0.stdout.take().unwrap());
        assert!(
            expected.iter().all(|it| *it == next_line(&mut lines)),
            "{binary}"
        );
        if !binary.ends_with("0.1.0") {
            let read = succeed(&mut client("read t-0 --from 8999 -o json"), "");
            assert!(
                read.contains(r#""key":"key""#) && read.contains("9999"),
                "{read}"
            );
        }
    }
}

#[test]
fn a_topic_can_serve_batches_uncompressed_and_wrong_offset_deltas_are_corrected() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[("compression.type", "uncompressed")]);
    assert_eq!(
        send(&mut raw, "t", &compressed(0, Compression::fast())),
        (0, 0)
    );
    let second = Record {
        offset: 1,
        sequence: 0,
        ..record("b")
    };
    let mut misnumbered = encode(&[record("a"), second]).to_vec();
    // The last record ends with its offset delta, key, value and header count.
    let delta_at = misnumbered.len() - 5;
    assert_eq!(std::mem::take(&mut misnumbered[delta_at]), 2);
    seal(0, &mut misnumbered);
    assert_eq!(send(&mut raw, "t", &misnumbered), (0, 3000));
    // The test's decoder has no codecs.
    let stored = records(&raw.call(12, &fetch("t", &[0], 4 << 20)).responses[0].partitions[0]);
    assert!(stored.iter().map(|it| it.offset).eq(0..3002));
    assert_eq!(stored[2999].value, Some(value(2999).into()));
}
