//! Which batches are stored, and in which form.

use std::io::Write;

use flate2::Compression;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::records::Record;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, HEADER_SIZE, seal};
use ringwood_testing::kafka::batches::{compressed, send, sequenced, value};
use ringwood_testing::kafka::{encode, fetch, produce, record, records};

use crate::Broker;

#[test]
fn a_topic_can_serve_batches_uncompressed_and_wrong_offset_deltas_are_corrected() {
    let broker = Broker::shared();
    let mut raw = broker.connect();
    raw.create("plain", 1, 1, &[("compression.type", "uncompressed")]);
    assert_eq!(send(&mut raw, "plain", &compressed(0, Compression::fast())), (0, 0));
    let second = Record { offset: 1, sequence: 0, ..record("b") };
    let mut misnumbered = encode(&[record("a"), second]).to_vec();
    // The last record ends with its offset delta, key, value and header count.
    let delta_at = misnumbered.len() - 5;
    assert_eq!(std::mem::take(&mut misnumbered[delta_at]), 2);
    seal(0, &mut misnumbered);
    assert_eq!(send(&mut raw, "plain", &misnumbered), (0, 3000));
    // The test's decoder has no codecs.
    let stored = records(&raw.call(12, &fetch("plain", &[0], 4 << 20)).responses[0].partitions[0]);
    assert!(stored.iter().map(|it| it.offset).eq(0..3002));
    assert_eq!(stored[2999].value, Some(value(2999).into()));
}

/// A record with a null key, the value `v` and one header. The varint at `padded` takes `size` bytes.
fn padded_record(padded: usize, size: usize) -> Vec<u8> {
    let pad = |at: usize, byte: u8| match at == padded {
        true => [&[byte | 0x80][..], &vec![0x80; size - 2], &[0]].concat(),
        false => vec![byte],
    };
    let fields = [0, 0, 0, 1, 2, b'v', 2, 0, 1].into_iter().enumerate();
    let body = Vec::from_iter(fields.flat_map(|(at, byte)| pad(at + 1, byte)));
    [pad(0, 2 * body.len() as u8), body].concat()
}

#[test]
fn batches_that_kafka_refuses_are_refused() {
    let broker = Broker::shared();
    let mut raw = broker.connect();
    raw.create("strict", 1, 1, &[]);
    raw.create("stamped", 1, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let batch = |attributes: u8, pieces: &[&[u8]]| {
        let mut batch = [&encode(&[record("")])[..HEADER_SIZE], &pieces.concat()].concat();
        batch[ATTRIBUTES_AT + 1] = attributes;
        seal(0, &mut batch);
        batch
    };
    let plain: &[u8] = &padded_record(usize::MAX, 0);
    let (lz4, linked) = (b"\x04\x22\x4d\x18\x60\x40\x82", b"\x04\x22\x4d\x18\x40\x40\xc0");
    let (stored, end): (&[u8], &[u8]) = (&[b"\x0a\0\0\x80", plain].concat(), &[0; 4]);
    // A value of 26 equal bytes, most of them from a match.
    let matched = |literals: u8| {
        let first = [0x7f, 64, 0, 0, 0, 1, 52, b'v', 1, 0, 7 - literals, literals << 4];
        let last = &b"vvvv\0"[usize::from(5 - literals)..];
        batch(3, &[lz4, &[12 + literals, 0, 0, 0], &first, last, end])
    };
    let zstd = |window: u8| batch(4, &[b"\x28\xb5\x2f\xfd\0", &[window, 81, 0, 0], plain]);
    let snappy = |size: usize| batch(2, &[&[0x8a], &vec![0x80; size - 2], &[0, 36], plain]);
    let gzip = |plain: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    };
    // The record's three zeros are a match that starts before the data.
    let (member, too_far) = (gzip(plain), b"\x13\x02\x12\x8c\x4c\x65\x4c\x0c\x8c\x00");
    let too_far = [&member[..10], too_far, &member[member.len() - 8..]];
    // A value of 2,064 equal bytes. The last 15 are a match at a distance of 2,045.
    let distant = |window| {
        let start = b"\x48\0\0\xae\x20\0\0\0\x01\xa0\x20v";
        let (run, matched) = (b"\x02\x20\0v", b"\x4d\0\0\x08\0\x01\x54\0\x0b\x0c\0\x08");
        batch(4, &[b"\x28\xb5\x2f\xfd\0", &[window], start, run, run, matched])
    };
    let mut valid = vec![
        batch(1, &[&member]),
        snappy(5),
        batch(3, &[lz4, stored, end]),
        batch(3, &[lz4, stored, b"\0\0\0\x80", end]),
        matched(5),
        zstd(17 << 3),
        distant(2 << 3),
    ];
    let mut numbered = batch(0, &[plain]);
    seal(1, &mut numbered);
    let mut invalid = vec![
        batch(3, &[b"\x02\x21\x4c\x18\x0b\0\0\0\xa0", plain]),
        batch(3, &[linked, stored, end]),
        batch(3, &[lz4, stored]),
        batch(3, &[lz4, stored, b"\0\0"]),
        batch(3, &[lz4, stored, end, b"x"]),
        matched(3),
        zstd(17 << 3 | 1),
        distant(0),
        snappy(6),
        batch(1, &too_far),
        batch(1, &[&gzip(&plain[..3]), &gzip(&plain[3..])]),
        batch(1, &[&gzip(b"\x0c\0\0\x02\x01\x01\0")]),
        numbered,
    ];
    for at in [0, 3, 4, 5, 7, 8, 9] {
        valid.push(batch(0, &[&padded_record(at, 5)]));
        invalid.push(batch(0, &[&padded_record(at, 6)]));
    }
    valid.push(batch(0, &[&padded_record(2, 10)]));
    let mut codes =
        |all: &[Vec<u8>]| Vec::from_iter(all.iter().map(|it| send(&mut raw, "strict", it).0));
    assert_eq!(codes(&valid), vec![0; valid.len()]);
    assert_eq!(codes(&invalid), vec![Code::InvalidRecord.code(); invalid.len()]);

    let stamped = send(&mut raw, "stamped", &batch(8, &[plain]));
    assert_eq!(stamped.0, Code::InvalidTimestamp.code());
    let mut request = produce("strict", 0, record(""));
    request.topic_data[0].partition_data[0].records = Some(zstd(0).into());
    let codes =
        [6, 7].map(|it| raw.call(it, &request).responses[0].partition_responses[0].error_code);
    assert_eq!(codes, [Code::UnsupportedCompressionType.code(), 0]);
}

#[test]
fn no_batch_overtakes_one_that_came_before_its_topic() {
    let broker = Broker::shared();
    let (mut raw, mut admin) = (broker.connect(), broker.connect());
    // The listener expects the retry for five seconds, which a busy machine can exceed.
    let topic = ["a", "b", "c"].into_iter().find(|topic| {
        let early = raw.produce(topic, 0, sequenced(0)).error_code;
        assert_eq!(early, Code::UnknownTopicOrPartition.code());
        admin.create(topic, 1, 1, &[]);
        raw.produce(topic, 0, sequenced(1)).error_code == Code::NotEnoughReplicas.code()
    });
    let topic = topic.expect("the second batch was stored without the first");
    let offsets = [0, 1].map(|it| raw.produce(topic, 0, sequenced(it)).base_offset);
    assert_eq!(offsets, [0, 1]);
}
