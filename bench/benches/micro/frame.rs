//! Benchmarks of encoding, reassembling and validating frames, against the baselines in `formats`.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use criterion::{BenchmarkId, Criterion, Throughput};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::client::Append;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::id::ClusterId;

use crate::formats::{Bincode, Protobuf};
use crate::payload;

/// Typical size of one socket read under load.
const CHUNK_SIZE: usize = 16 << 10;

/// Number of appends in a decoded stream.
const APPEND_COUNT: usize = 64;

/// The header fields of every append.
pub(crate) const APPEND: Append = Append {
    request: 7,
    producer: 11,
    sequence: 13,
    offset_min: 0,
    group: 1,
    record_count: 1,
    epoch: 0,
};

/// An encoding of an append, with a checksum of its payload.
pub(crate) trait Format {
    /// Encodes one append.
    fn encode(&mut self) -> &[u8];

    /// Decodes all appends in `stream`, verifies their checksums, and returns their number.
    fn check(&mut self, stream: &Bytes) -> usize;
}

/// Ringwood's frame format.
struct Frames {
    writer: FrameWriter,
    assembler: Assembler<Bytes>,
    payload: Vec<u8>,
    out: BytesMut,
}

impl Frames {
    fn new(payload: Vec<u8>) -> Self {
        let tag = ClusterTag::of(ClusterId(1));
        Self {
            writer: FrameWriter::new(tag),
            assembler: Assembler::new(TagPolicy::Exact(tag)),
            payload,
            out: BytesMut::new(),
        }
    }
}

impl Format for Frames {
    fn encode(&mut self) -> &[u8] {
        self.out.clear();
        write_append(&mut self.writer, &APPEND, &self.payload, &mut self.out);
        &self.out
    }

    fn check(&mut self, stream: &Bytes) -> usize {
        let mut count = 0;
        for chunk in chunks(stream) {
            self.assembler.push(chunk);
            while let Some(frame) = self.assembler.next_frame().expect("valid frames") {
                black_box(frame.message().expect("a valid body"));
                assert_eq!(frame.payload().sum(), frame.header.payload_sum);
                count += 1;
            }
            self.assembler.take_released().for_each(drop);
        }
        count
    }
}

/// Splits `stream` into chunks, as socket reads would.
pub(crate) fn chunks(stream: &Bytes) -> impl Iterator<Item = Bytes> {
    let starts = (0..stream.len()).step_by(CHUNK_SIZE);
    starts.map(|start| stream.slice(start..stream.len().min(start + CHUNK_SIZE)))
}

/// Writes an append's whole frame at the end of `out`.
pub(crate) fn write_append(
    writer: &mut FrameWriter,
    append: &Append,
    payload: &[u8],
    out: &mut BytesMut,
) {
    let claim = PayloadClaim { size: payload.len() as u32, sum: crc32c(payload) };
    writer.write_with_payload(append, claim, out);
    out.extend_from_slice(payload);
    out.extend_from_slice(padding(payload.len()));
}

pub(crate) fn frames(criterion: &mut Criterion) {
    let mut formats: [(&str, Box<dyn Format>); 3] = [
        ("ringwood", Box::new(Frames::new(payload()))),
        ("prost", Box::new(Protobuf::new(payload()))),
        ("wincode", Box::new(Bincode::new(payload()))),
    ];
    let mut group = criterion.benchmark_group("frame");
    for (name, format) in &mut formats {
        group.throughput(Throughput::Elements(1));
        let id = BenchmarkId::new("encode an append of 256 B", *name);
        group.bench_function(id, |bencher| {
            bencher.iter(|| black_box(format.encode()).len());
        });
        let stream = Bytes::from(format.encode().repeat(APPEND_COUNT));
        group.throughput(Throughput::Elements(APPEND_COUNT as u64));
        let id = BenchmarkId::new("check 64 appends of 256 B", *name);
        group.bench_function(id, |bencher| {
            bencher.iter(|| assert_eq!(format.check(black_box(&stream)), APPEND_COUNT));
        });
    }
    group.finish();
}
