//! Assembles received bytes into validated frames.
//!
//! A stream's chunks are held until their frames are consumed. The header is validated before any memory is
//! allocated for the sizes that it declares. Header and body are copied only if they arrived split or
//! misaligned; the payload is read where it arrived.
//!
//! ```text
//!   push(chunk)*  ->  next()? -> Some(frame)   until None, then
//!                     take_released()          gives buffers back to the ring
//! ```

use rkyv::util::AlignedVec;

use super::extension::batch::{self, Unpacker};
use super::extension::{self, Received};
use super::header::{ClusterTag, FrameHeader, HEADER_SIZE, MAGIC, judge_magic, padded};
use super::held::{Held, LEASE_COUNT_MAX};
use super::refusal::{Refusal, Reserved};
use super::sum::crc32c;
use super::{Frame, Gate, Kind};
use crate::bugs::{self, Bug};
use crate::limits::FRAME_ALIGN;

/// The largest scratch buffer that is kept for reuse after a frame.
const SCRATCH_SIZE_MAX: usize = 64 << 10;

/// Which cluster tags a stream accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagPolicy {
    /// Only this tag. For links between nodes, and for clients that know their cluster.
    Exact(ClusterTag),
    /// This tag, or a hello without one from a client that does not know it yet. For accepted connections.
    ExactOrHello(ClusterTag),
    /// The first frame's tag, which is required from then on. For a client that does not know its cluster
    /// yet.
    Learn,
}

impl TagPolicy {
    fn check(&mut self, header: &FrameHeader) -> Result<(), Refusal> {
        let found = header.cluster_tag;
        let unknown = found == ClusterTag::UNKNOWN;
        let (accepted, expected) = match *self {
            Self::Exact(tag) => (found == tag && !unknown, tag),
            Self::ExactOrHello(tag) => {
                (if unknown { header.kind == Kind::Hello } else { found == tag }, tag)
            }
            Self::Learn => (!unknown, ClusterTag::UNKNOWN),
        };
        if !accepted {
            return Err(Refusal::WrongCluster { expected, found });
        }
        if *self == Self::Learn {
            *self = Self::Exact(found);
        }
        Ok(())
    }
}

/// Splits one stream of received chunks into frames.
///
/// A chunk is any handle to bytes, such as a leased receive buffer. It is held until its frames are consumed,
/// and then returned by [`take_released`](Self::take_released).
#[derive(Debug)]
pub struct Assembler<C> {
    policy: TagPolicy,
    gate: Gate,
    held: Held<C>,
    /// The front frame's header, once it has arrived and is validated.
    header: Option<FrameHeader>,
    /// The size of the frame that was last returned. It is consumed at the next call.
    lent_size: Option<usize>,
    /// While it has messages, the front frame is the first of them, and only its payload is held.
    batch: Unpacker,
    /// The front frame's body with its padding, where it could not be read in place.
    scratch: AlignedVec<FRAME_ALIGN>,
    /// The stream was refused or abandoned, so the next frame boundary is unknown.
    dead: bool,
}

impl<C: AsRef<[u8]>> Assembler<C> {
    /// An assembler at the beginning of a stream.
    #[must_use]
    pub fn new(policy: TagPolicy) -> Self {
        Self {
            policy,
            gate: Gate::Any,
            held: Held::new(),
            header: None,
            lent_size: None,
            batch: Unpacker::default(),
            scratch: AlignedVec::new(),
            dead: false,
        }
    }

    /// Restricts the kinds accepted from the next frame on. Other kinds are refused by their header, without
    /// waiting for the body.
    pub fn set_gate(&mut self, gate: Gate) {
        self.gate = gate;
    }

    /// Adds the stream's next chunk. Call [`next`](Self::next) until it returns no frame, then
    /// [`take_released`](Self::take_released). Unconsumed bytes stay in memory.
    pub fn push(&mut self, chunk: C) {
        let lacking = self.pending_size().saturating_sub(self.held.size());
        self.held.push(chunk, lacking);
        if self.dead {
            self.held.consume(self.held.size());
        }
    }

    /// Like [`next`](Self::next), for tests of streams without extension messages.
    #[cfg(feature = "sim")]
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, Refusal> {
        Ok(self.next()?.map(|received| match received {
            Received::Frame(frame) => frame,
            Received::Extension(message) => panic!("an extension message: {message:?}"),
        }))
    }

    /// Consumes the previous frame and returns the next one, or `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// If the stream is invalid. The error is returned once; later calls return `Ok(None)`.
    #[expect(clippy::should_implement_trait, reason = "an iterator cannot lend its items")]
    pub fn next(&mut self) -> Result<Option<Received<'_>>, Refusal> {
        self.consume_lent();
        // A batch was validated when it was opened. Only the padding of its payloads is left to check.
        if let Some(header) = self.batch.header()
            && let size = padded(header.payload_size as usize)
            && size <= self.held.size()
            && self.check_payload_padding(&header).is_ok()
        {
            self.header = Some(header);
            self.lent_size = Some(size);
            return Ok(Some(Received::Frame(self.front(header))));
        }
        if self.held.size() == 0 && self.batch.len() == 0 {
            return Ok(None);
        }
        let collected = match self.collect() {
            Err(Refusal::UnknownKind { found: extension::append::KIND }) => {
                self.collect_extended(Kind::Append, extension::append::is_valid)
            }
            Err(Refusal::UnknownKind { found: extension::trim::KIND }) => {
                self.collect_extended(Kind::TrimRequest, extension::trim::is_valid)
            }
            Err(Refusal::UnknownKind { found: batch::KIND }) if self.gate != Gate::Hello => {
                self.collect_batch()
            }
            collected => collected,
        };
        let result = match collected {
            Ok(Some(header)) => {
                self.lent_size = Some(self.size_of(&header));
                return Ok(Some(Received::Frame(self.front(header))));
            }
            Ok(None) => Ok(None),
            Err(Refusal::UnknownKind { found }) => self.collect_extension(found),
            Err(refusal) => Err(refusal),
        };
        Ok(result.inspect_err(|_| self.abandon())?.map(Received::Extension))
    }

    /// Continues with the front frame as one of this kind that has a longer body.
    fn collect_extended(
        &mut self,
        kind: Kind,
        is_valid: fn(&FrameHeader) -> bool,
    ) -> Result<Option<FrameHeader>, Refusal> {
        let header = FrameHeader::read_as(kind, &self.first().expect("the header was just read"));
        self.policy.check(&header)?;
        self.gate.judge(kind)?;
        if !is_valid(&header) {
            return Err(Refusal::Malformed { kind });
        }
        self.header = Some(header);
        self.collect()
    }

    /// Opens the batch at the front once its body is complete, and continues with its first message.
    fn collect_batch(&mut self) -> Result<Option<FrameHeader>, Refusal> {
        let kind = extension::REPORTED_KIND;
        let header = FrameHeader::read_as(kind, &self.first().expect("the header was just read"));
        self.policy.check(&header)?;
        if header.body_size as usize > batch::BODY_SIZE_MAX || header.payload_sum != 0 {
            return Err(Refusal::Malformed { kind });
        }
        if self.held.size() < header.payload_at() {
            return Ok(None);
        }
        self.verify_body(&header)?;
        let mut batch = std::mem::take(&mut self.batch);
        let body = &self.body(&header)[..header.body_size as usize];
        batch.open(&header, body, self.gate)?;
        self.lent_size = Some(header.payload_at());
        self.consume_lent();
        self.batch = batch;
        self.collect()
    }

    /// Whether the other end has sent a batch, and so can read one.
    #[must_use]
    pub fn has_read_batch(&self) -> bool {
        self.batch.is_used
    }

    /// Whether a frame has begun that is not complete.
    #[must_use]
    pub fn is_within_frame(&self) -> bool {
        self.held_size() > 0 || self.batch.len() > usize::from(self.lent_size.is_some())
    }

    /// Decodes the front frame once it is complete. Its header's checksum is already verified.
    #[cold]
    fn collect_extension(&mut self, code: u8) -> Result<Option<extension::Message>, Refusal> {
        let size_max = extension::Message::body_size_max(code, self.gate);
        let size_max = size_max.ok_or(Refusal::UnknownKind { found: code })?;
        let kind = extension::REPORTED_KIND;
        let header = FrameHeader::read_as(kind, &self.first().expect("the header was just read"));
        self.policy.check(&header)?;
        let size = header.body_size as usize;
        if size > size_max || header.payload_size != 0 || header.payload_sum != 0 {
            return Err(Refusal::Malformed { kind });
        }
        if self.held.size() < header.frame_size() {
            return Ok(None);
        }
        self.verify_body(&header)?;
        self.lent_size = Some(header.frame_size());
        let message = extension::Message::decode(code, &self.body(&header)[..size]);
        message.map(Some).ok_or(Refusal::Malformed { kind })
    }

    /// A copy of all bytes that are not consumed, for moving the stream to another assembler.
    #[must_use]
    pub fn unconsumed(&self) -> Vec<u8> {
        self.held.view(self.lent_size.unwrap_or(0), self.held_size()).contiguous().into_owned()
    }

    /// Like [`push`](Self::push), but never copies. For chunks that no other stream waits for.
    pub fn hold(&mut self, chunk: C) {
        if !self.dead {
            self.held.hold(chunk);
        }
    }

    /// Like [`push`](Self::push), but copies the bytes.
    pub fn push_copy(&mut self, bytes: &[u8]) {
        self.held.push_copy(bytes);
    }

    /// The size that the incomplete frame will have; 0 if its header has not arrived.
    #[must_use]
    pub fn pending_size(&self) -> usize {
        let header = self.header.filter(|_| self.lent_size.is_none());
        header.map_or(0, |header| self.size_of(&header))
    }

    /// Bytes allocated for copies of received data.
    #[must_use]
    pub fn allocated_size(&self) -> usize {
        self.held.allocated_size() + self.batch.allocated_size()
    }

    /// Like [`detach`](Self::detach), but allocates exactly `size` bytes, or the bytes held if more.
    pub fn detach_exact(&mut self, size: usize) {
        self.consume_lent();
        self.held.detach_exact(size);
    }

    /// Makes the next call of [`next`](Self::next) return the last frame again. For a caller that has no room
    /// for it yet.
    pub fn hold_back(&mut self) {
        self.lent_size = None;
    }

    /// Returns the frame in which the stream ended, with its payload truncated. `None` if no payload has
    /// arrived or the body is corrupt. Call it after the last push, once `next` returns no frame.
    pub fn cut(&mut self) -> Option<Frame<'_>> {
        self.consume_lent();
        let header = self.header.filter(|_| !self.dead)?;
        let received = self.held.size().checked_sub(self.payload_at(&header))?;
        let payload_size = received.min(header.payload_size as usize) as u32;
        if payload_size == 0 {
            return None;
        }
        self.verify_body(&header).ok()?;
        let header = FrameHeader { payload_size, ..header };
        self.lent_size = Some(self.held.size());
        Some(self.front(header))
    }

    /// Leaves the unfinished frame in its chunks if `available` covers as many as it can come to hold,
    /// and otherwise [detaches](Self::detach) it. Returns the number of chunks kept.
    pub fn keep_chunks(&mut self, available: usize) -> usize {
        self.consume_lent();
        self.held.prefers_leases = available >= LEASE_COUNT_MAX;
        // Without chunks, as with TLS, this only drops the consumed part of the copy.
        if !self.held.prefers_leases || self.held.lease_count == 0 {
            self.detach();
        }
        self.held.lease_count
    }

    /// Copies an incomplete frame's bytes and releases its chunks. Streams share the receive buffers, so
    /// senders that stall in mid-frame could otherwise hold them all and block every other stream. Call it
    /// when `next` returns no frame.
    pub fn detach(&mut self) {
        self.consume_lent();
        let lacking = self.pending_size().saturating_sub(self.held.size());
        self.held.detach(lacking);
    }

    /// Returns the chunks that are no longer needed, in the order in which they were pushed. The last frame
    /// keeps its chunks until the next call of [`next`](Self::next).
    pub fn take_released(&mut self) -> impl Iterator<Item = C> + '_ {
        self.held.take_released()
    }

    /// Whether the stream was refused or abandoned.
    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.dead
    }

    /// Bytes held beyond the frames already returned.
    #[must_use]
    pub fn held_size(&self) -> usize {
        self.held.size() - self.lent_size.unwrap_or(0)
    }

    /// Discards the stream: releases all held chunks, and any that are pushed later.
    pub fn abandon(&mut self) {
        self.dead = true;
        self.lent_size = None;
        self.header = None;
        self.batch.close();
        self.held.consume(self.held.size());
    }

    /// Checks that the stream ended at a frame boundary.
    ///
    /// # Errors
    ///
    /// `Truncated` if it ended within a frame. A stream that was already refused returns `Ok`.
    pub fn finish(&self) -> Result<(), Refusal> {
        if !self.is_within_frame() {
            return Ok(());
        }
        let needed = Some(self.pending_size()).filter(|size| *size > 0);
        Err(Refusal::Truncated { held: self.held_size(), needed: needed.unwrap_or(HEADER_SIZE) })
    }

    /// Where the front frame's payload starts in the held bytes.
    fn payload_at(&self, header: &FrameHeader) -> usize {
        match self.batch.len() {
            0 => header.payload_at(),
            _ => 0,
        }
    }

    /// How many held bytes belong to the front frame once it is complete.
    fn size_of(&self, header: &FrameHeader) -> usize {
        self.payload_at(header) + padded(header.payload_size as usize)
    }

    #[inline]
    fn consume_lent(&mut self) {
        if let Some(size) = self.lent_size.take() {
            self.consume(size);
        }
    }

    fn consume(&mut self, size: usize) {
        self.held.consume(size);
        self.batch.advance();
        self.header = None;
        self.scratch.clear();
        if self.scratch.capacity() > SCRATCH_SIZE_MAX {
            self.scratch = AlignedVec::new();
        }
    }

    /// The front frame's header, once the frame is complete and validated, except for its body's structure.
    fn collect(&mut self) -> Result<Option<FrameHeader>, Refusal> {
        assert_eq!(self.lent_size, None);
        let Some(header) = self.collect_header()? else {
            return Ok(None);
        };
        if self.held.size() < self.size_of(&header) {
            return Ok(None);
        }
        self.verify_body(&header)?;
        self.check_payload_padding(&header)?;
        Ok(Some(header))
    }

    fn collect_header(&mut self) -> Result<Option<FrameHeader>, Refusal> {
        self.header = self.header.or_else(|| self.batch.header());
        if self.header.is_some() {
            return Ok(self.header);
        }
        if self.held.size() < HEADER_SIZE {
            // A caller that speaks another protocol may wait for a reply before it has sent a full header.
            if let Some(magic) = self.first::<{ MAGIC.len() }>() {
                judge_magic(magic)?;
            }
            return Ok(None);
        }
        if let Some(bytes) = self.first::<HEADER_SIZE>() {
            let header = FrameHeader::read(&bytes)?;
            self.policy.check(&header)?;
            if !bugs::is_on(Bug::BuffersBeforeHandshake) {
                self.gate.judge(header.kind)?;
            }
            self.header = Some(header);
        }
        Ok(self.header)
    }

    /// A copy of the first bytes held, if there are as many.
    fn first<const SIZE: usize>(&self) -> Option<[u8; SIZE]> {
        if self.held.size() < SIZE {
            return None;
        }
        if let Some(bytes) = self.held.front().first_chunk() {
            return Some(*bytes);
        }
        let mut bytes = [0; SIZE];
        let mut at = 0;
        for chunk in self.held.view(0, SIZE).chunks() {
            bytes[at..at + chunk.len()].copy_from_slice(chunk);
            at += chunk.len();
        }
        assert_eq!(at, SIZE);
        Some(bytes)
    }

    /// The body of a message in a batch was verified with the batch.
    fn verify_body(&mut self, header: &FrameHeader) -> Result<(), Refusal> {
        if self.batch.len() > 0 {
            return Ok(());
        }
        if let Some(body) = self.body_in_place(header) {
            return check_body(header, body);
        }
        self.collect_body(header);
        check_body(header, &self.scratch)
    }

    /// Makes the body contiguous and aligned.
    fn collect_body(&mut self, header: &FrameHeader) {
        self.scratch.clear();
        for chunk in self.held.view(HEADER_SIZE, padded(header.body_size as usize)).chunks() {
            self.scratch.extend_from_slice(chunk);
        }
    }

    /// The padded body in the receive buffer, if it is contiguous and aligned.
    fn body_in_place(&self, header: &FrameHeader) -> Option<&[u8]> {
        let size = padded(header.body_size as usize);
        let bytes = self.held.front().get(HEADER_SIZE..HEADER_SIZE + size);
        bytes.filter(|it| it.as_ptr().addr().is_multiple_of(FRAME_ALIGN))
    }

    /// The body with its padding, after `collect_body`.
    fn body(&self, header: &FrameHeader) -> &[u8] {
        self.body_in_place(header).unwrap_or(&self.scratch)
    }

    fn check_payload_padding(&self, header: &FrameHeader) -> Result<(), Refusal> {
        let size = header.payload_size as usize;
        let padding = || self.held.view(self.payload_at(header) + size, padded(size) - size);
        if size < padded(size) && !padding().chunks().all(is_zero) {
            return Err(Refusal::ReservedBits { place: Reserved::PayloadPadding });
        }
        Ok(())
    }

    #[inline]
    fn front(&self, header: FrameHeader) -> Frame<'_> {
        let own = || &self.body(&header)[..header.body_size as usize];
        let body = self.batch.body().unwrap_or_else(own);
        let payload = self.held.view(self.payload_at(&header), header.payload_size as usize);
        Frame { is_batched: self.batch.len() > 0, ..Frame::new(header, body, payload) }
    }
}

fn check_body(header: &FrameHeader, padded: &[u8]) -> Result<(), Refusal> {
    let (body, padding) = padded.split_at(header.body_size as usize);
    let (named, found) = (header.body_sum, crc32c(body));
    if named != found {
        return Err(Refusal::BodySum { kind: header.kind, named, found });
    }
    if !is_zero(padding) {
        return Err(Refusal::ReservedBits { place: Reserved::BodyPadding });
    }
    Ok(())
}

/// Padding is short, and a comparison with zeros is cheaper than a loop.
fn is_zero(bytes: &[u8]) -> bool {
    bytes == &[0; FRAME_ALIGN][..bytes.len()]
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::frame::client::StatusRequest;
    use crate::frame::writer::FrameWriter;
    use crate::id::ClusterId;

    #[test]
    fn a_stream_that_never_pauses_between_frames_holds_little() {
        let tag = ClusterTag::of(ClusterId(7));
        let mut frame = BytesMut::new();
        FrameWriter::new(tag).write(&StatusRequest::default(), &mut frame);
        let (head, tail) = frame.split_at(5);
        let chunk = [tail, head].concat();
        for (is_copied, available) in [(false, 0), (false, 64), (true, 0), (true, 64)] {
            let mut assembler = Assembler::new(TagPolicy::Exact(tag));
            assembler.push_copy(head);
            for _ in 0..10_000 {
                match is_copied {
                    true => assembler.push_copy(&chunk),
                    false => assembler.push(&chunk),
                }
                assert!(assembler.next_frame().unwrap().is_some());
                assert!(assembler.next_frame().unwrap().is_none());
                assert!(assembler.keep_chunks(available) <= available.min(1));
                assembler.take_released().for_each(drop);
            }
            assert!(assembler.allocated_size() < 4_096);
        }
    }
}
