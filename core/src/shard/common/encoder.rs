//! Encodes frames into one shared buffer, which saves an allocation per frame.

use bytes::{Bytes, BytesMut};

use crate::InlineVec;
use crate::frame::extension;
use crate::frame::extension::batch::BatchWriter;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::writer::{FrameWriter, PayloadClaim};
use crate::id::ClusterId;
use crate::limits::FRAME_ALIGN;
use crate::shard::Outgoing;

/// Enough for the frame headers and bodies of a busy turn.
const BUFFER_SIZE: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct Encoder {
    tag: ClusterTag,
    writer: FrameWriter,
    buffer: BytesMut,
}

impl Encoder {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        let tag = ClusterTag::of(cluster);
        Self { tag, writer: FrameWriter::new(tag), buffer: BytesMut::with_capacity(BUFFER_SIZE) }
    }

    pub(crate) fn frame<B: Body>(&mut self, body: &B) -> Outgoing {
        self.frame_with_blocks(body, InlineVec::new())
    }

    pub(crate) fn extension_frame(&self, message: &extension::Message) -> Outgoing {
        Outgoing { head: message.frame(self.tag), payload: InlineVec::new() }
    }

    /// Encodes a message at the end of a batch.
    #[inline]
    pub(super) fn add_to<B: Body>(&mut self, batch: &mut BatchWriter, body: &B, payload: &[Bytes]) {
        batch.push(&mut self.writer, body, payload);
    }

    /// Empties a batch into a frame.
    pub(super) fn finish(&mut self, batch: &mut BatchWriter) -> Outgoing {
        self.make_room(batch.head_size());
        let payload = batch.finish(self.tag, &mut self.buffer);
        Outgoing { head: self.buffer.split().freeze(), payload }
    }

    /// The buffer is reused if no frame refers to it.
    fn make_room(&mut self, size: usize) {
        if self.buffer.capacity() < size {
            self.buffer.reserve(BUFFER_SIZE);
        }
    }

    /// Encodes a frame without copying its payload.
    pub(crate) fn frame_with_blocks<B: Body>(
        &mut self,
        body: &B,
        payload: InlineVec<Bytes>,
    ) -> Outgoing {
        let size: usize = payload.iter().map(Bytes::len).sum();
        assert!(size.is_multiple_of(FRAME_ALIGN), "blocks are padded, so no padding follows them");
        self.make_room(BUFFER_SIZE / 8);
        let claim = PayloadClaim { size: u32::try_from(size).expect("bounded by limits"), sum: 0 };
        self.writer.write_with_payload(body, claim, &mut self.buffer);
        Outgoing { head: self.buffer.split().freeze(), payload }
    }
}
