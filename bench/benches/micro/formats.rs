//! Baselines for frame encoding: the same append in Protocol Buffers (prost) and bincode (wincode).
//!
//! Like frames, both decode without copying the payload, and carry a payload checksum. Unlike
//! frames, they have no cluster tag and no body checksum.

use std::hint::black_box;

use bytes::Bytes;
use prost::Message;
use ringwood_core::frame::sum::crc32c;
use wincode::config::DefaultConfig;
use wincode::{SchemaRead, SchemaWrite};

use crate::frame::{APPEND, Format};

/// A stream of length-prefixed Protocol Buffers messages.
pub(crate) struct Protobuf {
    append: ProtobufAppend,
    out: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ProtobufAppend {
    #[prost(uint64, tag = "1")]
    request: u64,
    #[prost(fixed64, tag = "2")]
    producer: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
    #[prost(uint64, tag = "4")]
    offset_min: u64,
    #[prost(uint32, tag = "5")]
    group: u32,
    #[prost(uint32, tag = "6")]
    record_count: u32,
    #[prost(uint32, tag = "7")]
    epoch: u32,
    #[prost(fixed32, tag = "8")]
    payload_sum: u32,
    #[prost(bytes = "bytes", tag = "9")]
    payload: Bytes,
}

impl Protobuf {
    pub(crate) fn new(payload: Vec<u8>) -> Self {
        let append = ProtobufAppend {
            request: APPEND.request,
            producer: APPEND.producer,
            sequence: APPEND.sequence,
            offset_min: APPEND.offset_min,
            group: APPEND.group,
            record_count: APPEND.record_count,
            epoch: APPEND.epoch,
            payload_sum: 0,
            payload: payload.into(),
        };
        Self { append, out: Vec::new() }
    }
}

impl Format for Protobuf {
    fn encode(&mut self) -> &[u8] {
        self.out.clear();
        self.append.payload_sum = crc32c(&self.append.payload);
        let encoded = self.append.encode_length_delimited(&mut self.out);
        encoded.expect("writing to a Vec succeeds");
        &self.out
    }

    fn check(&mut self, stream: &Bytes) -> usize {
        let mut left = stream.clone();
        let mut count = 0;
        while !left.is_empty() {
            let append = ProtobufAppend::decode_length_delimited(&mut left);
            let append = black_box(append.expect("a valid message"));
            assert_eq!(crc32c(&append.payload), append.payload_sum);
            count += 1;
        }
        count
    }
}

/// A stream of concatenated bincode messages, each of which includes its payload's length.
pub(crate) struct Bincode {
    payload: Vec<u8>,
    out: Vec<u8>,
}

#[derive(SchemaRead, SchemaWrite)]
struct BincodeAppend<'a> {
    request: u64,
    producer: u64,
    sequence: u64,
    offset_min: u64,
    group: u32,
    record_count: u32,
    epoch: u32,
    payload_sum: u32,
    payload: &'a [u8],
}

impl Bincode {
    pub(crate) fn new(payload: Vec<u8>) -> Self {
        Self { payload, out: Vec::new() }
    }
}

impl Format for Bincode {
    fn encode(&mut self) -> &[u8] {
        self.out.clear();
        let append = BincodeAppend {
            request: APPEND.request,
            producer: APPEND.producer,
            sequence: APPEND.sequence,
            offset_min: APPEND.offset_min,
            group: APPEND.group,
            record_count: APPEND.record_count,
            epoch: APPEND.epoch,
            payload_sum: crc32c(&self.payload),
            payload: &self.payload,
        };
        wincode::serialize_into(&mut self.out, &append).expect("writing to a Vec succeeds");
        &self.out
    }

    fn check(&mut self, stream: &Bytes) -> usize {
        let mut left = &stream[..];
        let mut count = 0;
        while !left.is_empty() {
            let append = <BincodeAppend<'_> as SchemaRead<'_, DefaultConfig>>::get(&mut left);
            let append = black_box(append.expect("a valid message"));
            assert_eq!(crc32c(append.payload), append.payload_sum);
            count += 1;
        }
        count
    }
}
