//! Encodes a frame's header, body and padding at the end of the caller's buffer.
//!
//! The payload is not copied: the sender appends its slices and their [`padding`]. The writer does not
//! allocate in the steady state.

use std::fmt;

use bytes::BytesMut;
use rkyv::api::serialize_using;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::Arena;
use rkyv::ser::{Positional, Serializer, Writer};

use super::header::{ClusterTag, FrameHeader, HEADER_SIZE, padded};
use super::message::Body;
use super::sum::crc32c;
use crate::limits::FRAME_ALIGN;

/// The size and checksum of a payload that the caller sends separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PayloadClaim {
    /// Bytes, without padding.
    pub size: u32,
    /// CRC-32C of the bytes for `Append`; 0 for all other kinds, whose payload is blocks or none.
    pub sum: u32,
}

/// Writes frames of one cluster.
pub struct FrameWriter {
    cluster_tag: ClusterTag,
    /// Where rkyv remembers the positions of nested vectors (`Welcome`, `Status`) while it writes.
    arena: Arena,
}

impl FrameWriter {
    /// A writer of frames that carry this tag; a client that has not been welcomed yet uses
    /// [`ClusterTag::UNKNOWN`].
    #[must_use]
    pub fn new(cluster_tag: ClusterTag) -> Self {
        Self { cluster_tag, arena: Arena::new() }
    }

    /// Writes a frame without payload at the end of `out`.
    ///
    /// # Panics
    ///
    /// If the body is longer than its kind allows. The caller must keep its lists within `limits`.
    pub fn write<B: Body>(&mut self, body: &B, out: &mut BytesMut) {
        self.write_with_payload(body, PayloadClaim::default(), out);
    }

    /// Writes all of a frame up to its payload at the end of `out`. The payload and its
    /// [`padding`] must follow.
    ///
    /// # Panics
    ///
    /// If body or payload is longer than the kind allows, or a sum is claimed where the kind has
    /// none.
    pub fn write_with_payload<B: Body>(
        &mut self,
        body: &B,
        payload: PayloadClaim,
        out: &mut BytesMut,
    ) {
        let frame_at = out.len();
        let body_at = frame_at + HEADER_SIZE;
        out.extend_from_slice(&[0; HEADER_SIZE]);
        let body_size = self.write_body(body, out);
        let header = FrameHeader {
            kind: B::KIND,
            body_size: body_size as u32,
            payload_size: payload.size,
            payload_sum: payload.sum,
            body_sum: crc32c(&out[body_at..]),
            cluster_tag: self.cluster_tag,
        };
        out[frame_at..body_at].copy_from_slice(&header.write());
        out.extend_from_slice(padding(body_size));
        assert_eq!(out.len(), frame_at + header.payload_at());
    }

    /// Writes a body without its padding at the end of `out`, and returns its size.
    #[inline]
    pub(super) fn write_body<B: Body>(&mut self, body: &B, out: &mut BytesMut) -> usize {
        let body_at = out.len();
        let mut serializer = Serializer::new(BodyOut { out, body_at }, self.arena.acquire(), ());
        serialize_using::<_, Failure>(body, &mut serializer)
            .expect("writing to memory does not fail");
        let body_size = out.len() - body_at;
        assert!(body_size <= B::SIZE_MAX, "{} has {body_size} bytes", B::KIND);
        body_size
    }
}

impl fmt::Debug for FrameWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameWriter").field("cluster_tag", &self.cluster_tag).finish()
    }
}

/// The zeros that follow a payload (or body) of `size` bytes.
#[must_use]
pub fn padding(size: usize) -> &'static [u8] {
    const ZEROS: [u8; FRAME_ALIGN - 1] = [0; FRAME_ALIGN - 1];
    &ZEROS[..padded(size) - size]
}

/// rkyv's output for a body. Positions count from the body's start, so that fields are aligned within the
/// frame at any buffer address.
#[derive(Debug)]
pub struct BodyOut<'a> {
    out: &'a mut BytesMut,
    body_at: usize,
}

impl Positional for BodyOut<'_> {
    #[inline]
    fn pos(&self) -> usize {
        self.out.len() - self.body_at
    }
}

impl Writer<Failure> for BodyOut<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        // rkyv also writes the padding that aligns the root, which is usually empty.
        if !bytes.is_empty() {
            self.out.extend_from_slice(bytes);
        }
        Ok(())
    }
}
