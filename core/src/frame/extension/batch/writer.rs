//! Encodes messages directly into a batch frame.

use bytes::{Bytes, BytesMut};

use super::{COPY_SIZE_MAX, FRAME_SIZE_MAX, KIND, PREFIX_SIZE, kind_of};
use crate::InlineVec;
use crate::frame::header::{ClusterTag, FrameHeader, HEADER_SIZE};
use crate::frame::message::Body;
use crate::frame::sum::crc32c;
use crate::frame::writer::{FrameWriter, padding};
use crate::limits::FRAME_ALIGN;

/// A batch ends once its entries have this size. A batch of replies then still counts as a small frame for its connection.
const FULL_ENTRIES_SIZE: usize = 15 << 10;

/// A batch also ends once its payloads have this size, which keeps it within one send.
const FULL_PAYLOAD_SIZE: usize = 512 << 10;

/// The memory for copied payloads is allocated in pieces of this size.
const COPIES_SIZE: usize = 64 << 10;

/// A batch frame that is being written. It keeps its memory for the next one.
#[derive(Debug, Default)]
pub(crate) struct BatchWriter {
    entries: BytesMut,
    count: usize,
    /// The payloads in order. The bytes in `copies` follow them.
    payload: InlineVec<Bytes>,
    copies: BytesMut,
    payload_size: usize,
}

impl BatchWriter {
    /// Whether a message with this payload may join a batch.
    #[inline]
    pub(crate) fn takes(payload: &[Bytes]) -> bool {
        payload.iter().map(Bytes::len).sum::<usize>() < FRAME_SIZE_MAX
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= FULL_ENTRIES_SIZE || self.payload_size >= FULL_PAYLOAD_SIZE
    }

    /// The most bytes that [`finish`](Self::finish) writes.
    pub(crate) fn head_size(&self) -> usize {
        HEADER_SIZE + self.entries.len()
    }

    /// Adds a message whose payload is blocks or nothing, and so has no checksum.
    #[inline]
    pub(crate) fn push<B: Body>(&mut self, writer: &mut FrameWriter, body: &B, payload: &[Bytes]) {
        const { assert!(B::SIZE_MIN == B::SIZE_MAX, "a batch holds only bodies of a fixed size") };
        let mut payload_size = 0;
        for slice in payload {
            self.push_payload(slice);
            payload_size += slice.len();
        }
        assert!(payload_size.is_multiple_of(FRAME_ALIGN), "no padding follows blocks");
        let kind = u32::from(B::KIND.code()) | (B::SIZE_MAX as u32) << 16;
        let prefix = [kind, payload_size as u32, 0, 0];
        self.entries.extend_from_slice(prefix.map(u32::to_le_bytes).as_flattened());
        writer.write_body(body, &mut self.entries);
        self.entries.extend_from_slice(padding(B::SIZE_MAX));
        self.payload_size += payload_size;
        self.count += 1;
    }

    fn push_payload(&mut self, slice: &Bytes) {
        if slice.len() > COPY_SIZE_MAX {
            self.cut_copies();
            self.payload.push(slice.clone());
            return;
        }
        if self.copies.capacity() - self.copies.len() < slice.len() {
            self.cut_copies();
            self.copies.reserve(COPIES_SIZE);
        }
        self.copies.extend_from_slice(slice);
    }

    fn cut_copies(&mut self) {
        if !self.copies.is_empty() {
            self.payload.push(self.copies.split().freeze());
        }
    }

    /// Writes the frame up to its payload at the end of `out`, and returns the payload. A single message becomes an
    /// ordinary frame, which its connection can still join with others.
    pub(crate) fn finish(
        &mut self,
        cluster_tag: ClusterTag,
        out: &mut BytesMut,
    ) -> InlineVec<Bytes> {
        assert!(self.count > 0, "a batch has a message");
        let kind = kind_of(self.entries[0]).expect("a batch can hold the message");
        let (code, padded_body, body_size) = if self.count == 1 {
            let size = u16::from_le_bytes([self.entries[2], self.entries[3]]);
            (kind.code(), &self.entries[PREFIX_SIZE..], usize::from(size))
        } else {
            (KIND, &self.entries[..], self.entries.len())
        };
        let header = FrameHeader {
            kind,
            body_size: body_size as u32,
            payload_size: self.payload_size as u32,
            payload_sum: 0,
            body_sum: crc32c(&padded_body[..body_size]),
            cluster_tag,
        };
        out.extend_from_slice(&header.write_as(code));
        out.extend_from_slice(padded_body);
        self.entries.clear();
        self.count = 0;
        self.payload_size = 0;
        self.cut_copies();
        std::mem::take(&mut self.payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::header::KIND_AT;
    use crate::frame::peer::AppendEntries;

    const TAG: ClusterTag = ClusterTag::UNKNOWN;

    fn payload(size: usize) -> [Bytes; 1] {
        [vec![7; size].into()]
    }

    fn batch_of(count: usize, payload: &[Bytes]) -> BatchWriter {
        let (mut batch, mut writer) = (BatchWriter::default(), FrameWriter::new(TAG));
        for _ in 0..count {
            batch.push(&mut writer, &AppendEntries::default(), payload);
        }
        batch
    }

    #[test]
    fn one_message_is_an_ordinary_frame_and_two_are_a_batch() {
        let kind_of_frame = |count| {
            let mut head = BytesMut::new();
            batch_of(count, &[]).finish(TAG, &mut head);
            head[KIND_AT]
        };
        assert_eq!(kind_of_frame(1), AppendEntries::KIND.code());
        assert_eq!(kind_of_frame(2), KIND);
    }

    #[test]
    fn small_payloads_are_joined_and_large_ones_are_not_copied() {
        let slices = |payload: &[Bytes]| batch_of(10, payload).finish(TAG, &mut BytesMut::new());
        assert_eq!(slices(&payload(COPY_SIZE_MAX)).len(), 1);
        let large = payload(COPY_SIZE_MAX + FRAME_ALIGN);
        let starts = Vec::from_iter(slices(&large).iter().map(|it| it.as_ptr()));
        assert_eq!(starts, [large[0].as_ptr(); 10]);
    }

    #[test]
    fn a_batch_is_full_after_many_messages_or_half_a_mebibyte() {
        assert!(!batch_of(100, &[]).is_full());
        assert!(batch_of(1_000, &[]).is_full());
        assert!(!batch_of(3, &payload(128 << 10)).is_full());
        assert!(batch_of(4, &payload(128 << 10)).is_full());
    }

    #[test]
    fn a_large_payload_joins_no_batch() {
        assert!(BatchWriter::takes(&payload(FRAME_SIZE_MAX - FRAME_ALIGN)));
        assert!(!BatchWriter::takes(&payload(FRAME_SIZE_MAX)));
    }
}
