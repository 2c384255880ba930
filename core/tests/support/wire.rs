//! Encodes and decodes frames.

use bytes::{Bytes, BytesMut};
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::Body;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::log::block::write_record;

use super::CLUSTER;

pub(crate) fn encode<B: Body>(body: &B, payload: &[u8]) -> Bytes {
    let sum = B::KIND.has_payload_sum().then(|| crc32c(payload));
    let claim = PayloadClaim { size: payload.len() as u32, sum: sum.unwrap_or(0) };
    let mut out = BytesMut::new();
    FrameWriter::new(ClusterTag::of(CLUSTER)).write_with_payload(body, claim, &mut out);
    out.extend_from_slice(payload);
    out.extend_from_slice(padding(payload.len()));
    out.freeze()
}

/// Returns an assembler that has received `bytes`.
pub(crate) fn assemble(bytes: Bytes) -> Assembler<Bytes> {
    let mut assembler = Assembler::new(TagPolicy::ExactOrHello(ClusterTag::of(CLUSTER)));
    assembler.push(bytes);
    assembler
}

/// The payload of an append with one record.
pub(crate) fn payload(value: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    write_record(&mut payload, value);
    payload
}

/// The payload of an append whose one record is `size` bytes of `fill`.
pub(crate) fn record(size: usize, fill: u8) -> Vec<u8> {
    payload(&vec![fill; size])
}
