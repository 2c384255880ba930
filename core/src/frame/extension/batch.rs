//! The batch frame: the appends, AppendEntries, acknowledgements or replies of many logs behind one
//! header and one checksum.
//!
//! Its body lists the messages, and its payload holds their padded payloads in the same order. The
//! assembler presents each message as a frame of its own as soon as its payload has arrived.
//!
//! ```text
//!  entry:  0      1      2           4              8             12     16
//!          | kind | zero | body size | payload size | payload sum | zero | body, padded |
//! ```

mod writer;

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use rkyv::util::AlignedVec;

pub(crate) use self::writer::BatchWriter;
use super::{REPORTED_KIND, append};
use crate::frame::header::{FrameHeader, HEADER_SIZE, KIND_AT, MAGIC, padded};
use crate::frame::refusal::Refusal;
use crate::frame::sum::crc32c;
use crate::frame::{Gate, Kind};
use crate::limits::FRAME_ALIGN;

pub(in crate::frame) const KIND: u8 = 82;

/// Room for 1,024 messages, or 682 extended appends.
pub(in crate::frame) const BODY_SIZE_MAX: usize = 64 << 10;

const PREFIX_SIZE: usize = 16;

/// A larger frame gains nothing from a batch, and may be sent in parts.
const FRAME_SIZE_MAX: usize = 256 << 10;

/// A payload slice up to this size is cheaper to copy than to pass to the kernel separately.
const COPY_SIZE_MAX: usize = 2 << 10;

/// An idle connection keeps a body's memory up to this size.
const KEPT_SIZE_MAX: usize = 4 << 10;

/// The kind as which a batch presents a message with this code; `None` if it cannot hold one.
fn kind_of(code: u8) -> Option<Kind> {
    use Kind::{Append, AppendEntries, AppendEntriesAck, AppendReply};
    match Kind::from_code(code) {
        kind @ Some(Append | AppendEntries | AppendEntriesAck | AppendReply) => kind,
        _ => (code == append::KIND).then_some(Append),
    }
}

/// The header and the body of each message, if this is the head of a batch that a shard has written.
#[cfg(feature = "sim")]
pub(crate) fn messages(head: &[u8]) -> Option<impl Iterator<Item = (FrameHeader, &[u8])>> {
    let (fixed, mut entries) = head.split_first_chunk::<HEADER_SIZE>()?;
    if !fixed.starts_with(&MAGIC) || fixed[KIND_AT] != KIND {
        return None;
    }
    let batch = FrameHeader::read_as(REPORTED_KIND, fixed);
    Some(std::iter::from_fn(move || {
        let header = entry(&batch, entries)?;
        let body = &entries[PREFIX_SIZE..][..header.body_size as usize];
        entries = &entries[PREFIX_SIZE + padded(body.len())..];
        Some((header, body))
    }))
}

/// The number of messages in a frame that a shard has written.
#[must_use]
pub fn message_count(head: &[u8]) -> usize {
    if head.get(KIND_AT) != Some(&KIND) {
        return 1;
    }
    let mut count = 0;
    let mut at = HEADER_SIZE;
    while let Some(&[_, _, low, high]) = head.get(at..at + 4) {
        at += PREFIX_SIZE + padded(u16::from_le_bytes([low, high]).into());
        count += 1;
    }
    count
}

/// Joins the encoded frames for one connection into batches, in order.
#[derive(Debug, Default)]
pub struct Packer {
    heads: Vec<Bytes>,
    payloads: Vec<Bytes>,
    body_size: usize,
}

impl Packer {
    /// The size of the frame with this header and body, if it can join a batch.
    #[must_use]
    pub fn frame_size(head: &[u8]) -> Option<usize> {
        let fixed = head.first_chunk().filter(|it| it.starts_with(&MAGIC))?;
        let header = FrameHeader::read_as(kind_of(fixed[KIND_AT])?, fixed);
        let size = header.frame_size();
        (head.len() == header.payload_at() && size <= FRAME_SIZE_MAX).then_some(size)
    }

    /// Takes a whole frame. `out` gets the bytes that can no longer wait for [`finish`](Self::finish).
    pub fn push(
        &mut self,
        head: Bytes,
        payload: impl IntoIterator<Item = Bytes>,
        out: &mut impl Extend<Bytes>,
    ) {
        if Self::frame_size(&head).is_none() {
            self.finish(out);
            return out.extend(std::iter::once(head).chain(payload));
        }
        let size = PREFIX_SIZE + head.len() - HEADER_SIZE;
        if self.body_size + size > BODY_SIZE_MAX {
            self.finish(out);
        }
        self.body_size += size;
        self.payloads.extend(payload);
        self.heads.push(head);
    }

    /// Ends the batch. A single frame stays as it is.
    #[inline]
    pub fn finish(&mut self, out: &mut impl Extend<Bytes>) {
        if !self.heads.is_empty() {
            self.write(out);
        }
    }

    fn write(&mut self, out: &mut impl Extend<Bytes>) {
        let body_size = std::mem::take(&mut self.body_size);
        if self.heads.len() < 2 {
            let head = self.heads.pop();
            return out.extend(head.into_iter().chain(self.payloads.drain(..)));
        }
        let sizes = self.payloads.iter().map(Bytes::len);
        let copied_size: usize = sizes.clone().filter(|size| *size <= COPY_SIZE_MAX).sum();
        let mut buffer = BytesMut::with_capacity(HEADER_SIZE + body_size + copied_size);
        let header_of = |head: &Bytes| {
            FrameHeader::read_as(REPORTED_KIND, head.first_chunk().expect("it is a frame"))
        };
        let mut header = header_of(&self.heads[0]);
        buffer.put_bytes(0, HEADER_SIZE);
        for head in self.heads.drain(..) {
            let own = header_of(&head);
            let kind = u32::from(head[KIND_AT]) | own.body_size << 16;
            let prefix = [kind, own.payload_size, own.payload_sum, 0];
            buffer.extend_from_slice(prefix.map(u32::to_le_bytes).as_flattened());
            buffer.extend_from_slice(&head[HEADER_SIZE..]);
        }
        header.body_size = body_size as u32;
        header.body_sum = crc32c(&buffer[HEADER_SIZE..]);
        (header.payload_size, header.payload_sum) = (sizes.sum::<usize>() as u32, 0);
        buffer[..HEADER_SIZE].copy_from_slice(&header.write_as(KIND));
        for slice in self.payloads.drain(..) {
            if slice.len() <= COPY_SIZE_MAX {
                buffer.extend_from_slice(&slice);
            } else {
                let copied = Some(buffer.split().freeze()).filter(|it| !it.is_empty());
                out.extend(copied.into_iter().chain([slice]));
            }
        }
        out.extend(Some(buffer.split().freeze()).filter(|it| !it.is_empty()));
    }
}

/// The messages of a received batch that have not been consumed.
#[derive(Debug, Default)]
pub(in crate::frame) struct Unpacker {
    body: AlignedVec<FRAME_ALIGN>,
    /// Each with the position of its body.
    messages: VecDeque<(FrameHeader, usize)>,
    /// The stream has had a batch.
    pub(in crate::frame) is_used: bool,
}

impl Unpacker {
    /// Validates all entries of a body whose checksum is correct.
    pub(in crate::frame) fn open(
        &mut self,
        batch: &FrameHeader,
        body: &[u8],
        gate: Gate,
    ) -> Result<(), Refusal> {
        let malformed = Refusal::Malformed { kind: REPORTED_KIND };
        let (mut at, mut payload_size) = (0, 0);
        while at < body.len() {
            let header = entry(batch, &body[at..]).ok_or(malformed)?;
            gate.judge(header.kind)?;
            self.messages.push_back((header, at + PREFIX_SIZE));
            at += PREFIX_SIZE + padded(header.body_size as usize);
            payload_size += padded(header.payload_size as usize);
        }
        if at == 0 || payload_size != batch.payload_size as usize {
            return Err(malformed);
        }
        self.body.extend_from_slice(body);
        self.is_used = true;
        Ok(())
    }

    /// The next message's header, if a batch is open.
    #[inline]
    pub(in crate::frame) fn header(&self) -> Option<FrameHeader> {
        self.messages.front().map(|(header, _)| *header)
    }

    /// That message's body.
    #[inline]
    pub(in crate::frame) fn body(&self) -> Option<&[u8]> {
        let (header, at) = self.messages.front()?;
        Some(&self.body[*at..at + header.body_size as usize])
    }

    #[inline]
    pub(in crate::frame) fn len(&self) -> usize {
        self.messages.len()
    }

    /// Drops the next message, if any.
    #[inline]
    pub(in crate::frame) fn advance(&mut self) {
        if self.messages.pop_front().is_some() && self.messages.is_empty() {
            self.close();
        }
    }

    pub(in crate::frame) fn close(&mut self) {
        self.messages.clear();
        self.body.clear();
        if self.body.capacity() > KEPT_SIZE_MAX {
            (self.body, self.messages) = Default::default();
        }
    }

    pub(in crate::frame) fn allocated_size(&self) -> usize {
        self.body.capacity() + self.messages.capacity() * size_of::<(FrameHeader, usize)>()
    }
}

/// The header of the entry at the start of `bytes`, if the entry is valid.
fn entry(batch: &FrameHeader, bytes: &[u8]) -> Option<FrameHeader> {
    let (prefix, rest) = bytes.split_first_chunk::<PREFIX_SIZE>()?;
    let (fields, _) = prefix.as_chunks();
    let [kind, payload_size, payload_sum, zero] =
        [0, 1, 2, 3].map(|at| u32::from_le_bytes(fields[at]));
    let header = FrameHeader {
        kind: kind_of(u8::try_from(kind & 0xffff).ok()?)?,
        body_size: kind >> 16,
        payload_size,
        payload_sum,
        ..*batch
    };
    let size = header.body_size as usize;
    let is_valid = match prefix[0] {
        append::KIND => append::is_valid(&header),
        _ => header.validate().is_ok(),
    };
    let padding = rest.get(size..padded(size))?;
    (is_valid && zero == 0 && padding.iter().all(|byte| *byte == 0)).then_some(header)
}

#[cfg(test)]
mod tests;
