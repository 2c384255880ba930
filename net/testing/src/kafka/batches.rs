//! Batches of an idempotent producer.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use kafka_protocol::records::Record;
use ringwood_core::log::block::batch::{ATTRIBUTES_AT, HEADER_SIZE, seal};

use super::{Raw, encode, produce, record};

/// The records of a [`compressed`] batch.
pub const COUNT: i32 = 3000;

pub fn value(number: i32) -> String {
    format!("{number:01000}")
}

/// A gzip batch of 3 MB before compression, from an idempotent producer.
pub fn compressed(first: i32, level: Compression) -> Vec<u8> {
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
pub fn send(raw: &mut Raw, topic: &str, batch: &[u8]) -> (i16, i64) {
    let mut request = produce(topic, 0, record(""));
    request.topic_data[0].partition_data[0].records = Some(Bytes::copy_from_slice(batch));
    raw.send(9, &request);
    let result = raw.produced();
    (result.error_code, result.base_offset)
}

/// A record of an idempotent producer. Its value is its sequence.
pub fn sequenced(sequence: i32) -> Record {
    Record { producer_id: 7, producer_epoch: 0, sequence, ..record(sequence.to_string()) }
}
