//! Encodes frames into one shared buffer, which saves an allocation per frame.

use bytes::{Bytes, BytesMut};

use crate::InlineVec;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::peer::AppendEntries;
use crate::frame::v2;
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
    /// The last AppendEntries, with its payload's size and its head.
    last: Option<((AppendEntries, usize), Bytes)>,
}

impl Encoder {
    pub(crate) fn new(cluster: ClusterId) -> Self {
        let tag = ClusterTag::of(cluster);
        Self {
            tag,
            writer: FrameWriter::new(tag),
            buffer: BytesMut::with_capacity(BUFFER_SIZE),
            last: None,
        }
    }

    pub(crate) fn frame<B: Body>(&mut self, body: &B) -> Outgoing {
        self.frame_with_blocks(body, InlineVec::new())
    }

    pub(crate) fn frame_v2(&self, message: &v2::Message) -> Outgoing {
        Outgoing { head: message.frame(self.tag), payload: InlineVec::new() }
    }

    /// Followers that are up to date get the same frame, which is encoded once.
    pub(crate) fn append_entries(
        &mut self,
        body: AppendEntries,
        payload: InlineVec<Bytes>,
    ) -> Outgoing {
        let key = (body, payload.iter().map(Bytes::len).sum());
        if let Some((_, head)) = self.last.as_ref().filter(|it| it.0 == key) {
            let head = head.clone();
            return Outgoing { head, payload };
        }
        let frame = self.frame_with_blocks(&body, payload);
        self.last = Some((key, frame.head.clone()));
        frame
    }

    /// Encodes a frame without copying its payload.
    pub(crate) fn frame_with_blocks<B: Body>(
        &mut self,
        body: &B,
        payload: InlineVec<Bytes>,
    ) -> Outgoing {
        let size: usize = payload.iter().map(Bytes::len).sum();
        assert!(size.is_multiple_of(FRAME_ALIGN), "blocks are padded, so no padding follows them");
        if self.buffer.capacity() < BUFFER_SIZE / 8 {
            // The buffer is reused if no frame refers to it.
            self.last = None;
            self.buffer.reserve(BUFFER_SIZE);
        }
        let claim = PayloadClaim { size: u32::try_from(size).expect("bounded by limits"), sum: 0 };
        self.writer.write_with_payload(body, claim, &mut self.buffer);
        Outgoing { head: self.buffer.split().freeze(), payload }
    }
}
