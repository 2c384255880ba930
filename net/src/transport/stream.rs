//! A socket's send queue. One vectored send is in flight at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use ringwood_core::frame::extension::batch::Packer;
use ringwood_core::id::Nanos;
use ringwood_core::shard::Outgoing;

use crate::security::Session;

/// Slices of one gathered send: the kernel's bound on an iovec list.
const SEND_SLICE_COUNT_MAX: usize = 1024;

/// Maximum bytes per send, unless one slice is larger. Small enough that a slow send indicates a
/// stalled receiver.
const SEND_SIZE_MAX: usize = 1 << 20;

/// A send that takes longer than this indicates a stalled receiver.
const STALL: Nanos = Nanos::from_millis(50);

/// A piece of a frame.
#[derive(Debug)]
struct Slice {
    bytes: Bytes,
    ends_frame: bool,
}

/// One socket's unsent bytes.
#[derive(Debug)]
pub(crate) struct Outbox {
    slices: VecDeque<Slice>,
    /// The last batch ended inside a frame, whose remainder must be sent next.
    is_within_frame: bool,
    /// Queued and being sent.
    size: usize,
    size_sending: usize,
    /// When the in-flight send was submitted.
    sending_since: Nanos,
    /// The receiver reads batch frames.
    pub(crate) may_pack: bool,
    packer: Packer,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            slices: VecDeque::new(),
            is_within_frame: false,
            size: 0,
            size_sending: 0,
            sending_since: Nanos(0),
            may_pack: false,
            packer: Packer::default(),
        }
    }

    /// Whether the receiver appears to have stopped reading.
    pub(crate) fn is_stalled(&self, now: Nanos) -> bool {
        self.is_sending_since(now, STALL)
    }

    /// Whether a send has been in flight for longer than `span`.
    pub(crate) fn is_sending_since(&self, now: Nanos, span: Nanos) -> bool {
        self.is_sending() && now.since(self.sending_since) > span
    }

    /// Bytes queued or in flight.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.size == 0
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.size_sending > 0
    }

    pub(crate) fn push(&mut self, frame: Outgoing) {
        self.size += frame.size();
        let mut left = frame.payload.len();
        let mut push = |bytes| {
            let ends_frame = left == 0;
            left = left.saturating_sub(1);
            self.slices.push_back(Slice { bytes, ends_frame });
        };
        push(frame.head);
        frame.payload.into_iter().for_each(push);
    }

    pub(crate) fn push_bytes(&mut self, bytes: Bytes) {
        let slice = self.whole(bytes);
        self.slices.push_back(slice);
    }

    /// Queues a new connection's handshake ahead of the waiting frames.
    pub(crate) fn push_first(&mut self, bytes: Bytes) {
        assert!(!self.is_sending() && !self.is_within_frame, "nothing was sent");
        let slice = self.whole(bytes);
        self.slices.push_front(slice);
    }

    fn whole(&mut self, bytes: Bytes) -> Slice {
        assert!(!bytes.is_empty(), "an empty slice cannot be sent");
        self.size += bytes.len();
        Slice { bytes, ends_frame: true }
    }

    /// Fills `batch` for the next send, unless one is in flight.
    pub(crate) fn take_batch(&mut self, now: Nanos, batch: &mut Vec<Bytes>) {
        assert!(batch.is_empty());
        if self.is_sending() {
            return;
        }
        self.sending_since = now;
        // A single frame gains nothing from a batch frame.
        let is_single = self.slices.len() <= 2
            && self.slices.front().is_some_and(|it| it.ends_frame == (self.slices.len() == 1));
        let may_pack = self.may_pack && !is_single;
        while batch.len() < SEND_SLICE_COUNT_MAX {
            let Some(slice) = self.slices.front() else {
                break;
            };
            let is_head = may_pack && !self.is_within_frame;
            let packed = is_head.then(|| Packer::frame_size(&slice.bytes)).flatten();
            let size = packed.unwrap_or(slice.bytes.len());
            if self.size_sending > 0 && self.size_sending + size > SEND_SIZE_MAX {
                break;
            }
            self.size_sending += size;
            let Slice { bytes, ends_frame } = self.slices.pop_front().expect("it is the front");
            if packed.is_none() {
                self.is_within_frame = !ends_frame;
                self.packer.finish(batch);
                batch.push(bytes);
                continue;
            }
            let mut is_whole = ends_frame;
            let payload = std::iter::from_fn(|| {
                let slice = self.slices.pop_front_if(|_| !is_whole)?;
                is_whole = slice.ends_frame;
                Some(slice.bytes)
            });
            self.packer.push(bytes, payload, batch);
        }
        self.packer.finish(batch);
    }

    /// Like [`take_batch`](Self::take_batch), through TLS if the connection has it. Frames stay queued
    /// until the handshake has verified the receiver, so the batch may be empty. Returns the size of the plaintext.
    #[inline]
    pub(crate) fn take_encrypted(
        &mut self,
        now: Nanos,
        tls: Option<&mut Session>,
        batch: &mut Vec<Bytes>,
    ) -> usize {
        if tls.as_ref().is_none_or(|it| it.is_established()) {
            self.take_batch(now, batch);
        }
        let plaintext_size = batch.iter().map(Bytes::len).sum();
        let Some(tls) = tls.filter(|_| plaintext_size > 0 || !self.is_sending()) else {
            return plaintext_size;
        };
        let ciphertext = tls.encrypt(batch);
        if batch.is_empty() {
            // Handshake messages count as a send of their own.
            self.size += ciphertext.len();
            (self.size_sending, self.sending_since) = (ciphertext.len(), now);
        }
        batch.clear();
        batch.extend(Some(ciphertext).filter(|it| !it.is_empty()));
        plaintext_size
    }

    /// Replaces the queued slices by copies, which releases the memory that they share.
    pub(crate) fn copy_queued(&mut self) {
        for slice in self.slices.iter_mut().filter(|it| !it.bytes.is_unique()) {
            slice.bytes = Bytes::copy_from_slice(&slice.bytes);
        }
    }

    /// Completes the in-flight send.
    pub(crate) fn on_sent(&mut self) {
        assert!(self.is_sending());
        self.size -= self.size_sending;
        self.size_sending = 0;
    }

    /// Drops the frames that have not started sending.
    pub(crate) fn cut(&mut self) {
        let ends = |slice: &Slice| slice.ends_frame;
        let kept_count = match self.is_within_frame {
            true => self.slices.iter().position(ends).map_or(0, |at| at + 1),
            false => 0,
        };
        let dropped = self.slices.drain(kept_count..);
        self.size -= dropped.map(|slice| slice.bytes.len()).sum::<usize>();
    }

    /// Drops everything, after a disconnect.
    pub(crate) fn clear(&mut self) {
        self.slices.clear();
        self.is_within_frame = false;
        self.may_pack = false;
        self.size = 0;
        self.size_sending = 0;
    }
}

#[cfg(test)]
mod tests {
    use ringwood_core::InlineVec;
    use ringwood_core::frame::client::AppendReply;
    use ringwood_core::frame::header::ClusterTag;
    use ringwood_core::frame::writer::FrameWriter;

    use super::*;

    #[test]
    fn one_batch_at_a_time_in_order() {
        let mut outbox = Outbox::new();
        let mut batch = Vec::new();
        outbox.push_bytes(Bytes::from_static(b"one"));
        outbox.push_bytes(Bytes::from_static(b"two"));
        outbox.take_batch(Nanos(1), &mut batch);
        assert_eq!(batch, ["one", "two"]);
        outbox.push_bytes(Bytes::from_static(b"three"));
        let mut second = Vec::new();
        outbox.take_batch(Nanos(2), &mut second);
        assert!(second.is_empty(), "only one send is in flight");
        outbox.on_sent();
        assert_eq!(outbox.size(), 5);
        outbox.take_batch(Nanos(2), &mut second);
        assert_eq!(second, ["three"]);
        assert!(!outbox.is_stalled(Nanos(2)));
        assert!(outbox.is_stalled(Nanos(3).after(STALL)));
    }

    #[test]
    fn the_handshake_is_sent_before_queued_frames() {
        let mut outbox = Outbox::new();
        outbox.push_bytes(Bytes::from_static(b"waited"));
        outbox.push_first(Bytes::from_static(b"hello"));
        let mut batch = Vec::new();
        outbox.take_batch(Nanos(1), &mut batch);
        assert_eq!((batch, outbox.size()), (vec!["hello".into(), "waited".into()], 11));
    }

    #[test]
    fn queued_replies_leave_as_one_frame_if_the_receiver_reads_batches() {
        let mut head = bytes::BytesMut::new();
        FrameWriter::new(ClusterTag::UNKNOWN).write(&AppendReply::default(), &mut head);
        for (may_pack, slice_count) in [(false, 500), (true, 1)] {
            let (mut outbox, mut batch) = (Outbox::new(), Vec::new());
            outbox.may_pack = may_pack;
            (0..500).for_each(|_| outbox.push_bytes(head.clone().freeze()));
            outbox.take_batch(Nanos(1), &mut batch);
            outbox.on_sent();
            assert_eq!((batch.len(), outbox.size()), (slice_count, 0));
        }
    }

    #[test]
    fn dropping_unsent_frames_keeps_the_one_in_progress() {
        let frame = |count: usize| Outgoing {
            head: Bytes::from_static(b"head"),
            payload: InlineVec::from_elem(Bytes::from_static(b"slice"), count),
        };
        let mut outbox = Outbox::new();
        let mut batch = Vec::new();
        outbox.push(frame(SEND_SLICE_COUNT_MAX));
        outbox.push(frame(3));
        outbox.take_batch(Nanos(1), &mut batch);
        assert_eq!(batch.len(), SEND_SLICE_COUNT_MAX);
        outbox.cut();
        outbox.push_bytes(Bytes::from_static(b"why"));
        outbox.on_sent();
        batch.clear();
        outbox.take_batch(Nanos(2), &mut batch);
        assert_eq!(batch, ["slice", "why"], "the rest of the frame in progress");
        outbox.on_sent();
        assert!(outbox.is_empty());
        outbox.push(frame(1));
        outbox.cut();
        assert!(outbox.is_empty());
    }

    #[test]
    fn a_send_ends_before_the_slice_that_would_exceed_its_size() {
        for (second_size, slice_count) in [(10, 2), (11, 1), (12, 1)] {
            let (mut outbox, mut batch) = (Outbox::new(), Vec::new());
            outbox.push_bytes(vec![0; SEND_SIZE_MAX - 10].into());
            outbox.push_bytes(vec![0; second_size].into());
            outbox.take_batch(Nanos(1), &mut batch);
            assert_eq!(batch.len(), slice_count, "{second_size} bytes");
        }
    }
}
