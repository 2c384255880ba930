//! A large append: one that exceeds a block, or whose records exceed what release 0.1.2 decodes.
//!
//! Its *body* is an ordinary payload. A *stub*, alone in its block, takes the body's place and has its
//! offsets and sequence. The body follows the stub's fields if it fits there. Otherwise it is cut into
//! *fragments*, which are configuration blocks directly before the stub. Raft commits prefixes, so a
//! committed stub has its whole body. Fragments without a stub mean nothing.
//!
//! ```text
//! stub       0           4           8                12              16          20      24
//!            | size word | body size | fragment count | fragments sum | time mark | flags | body, or nothing
//! fragment   | tag 7 | bytes of the body
//! ```
//!
//! Bit 29 of the size word is set, so older clients refuse a stub as a record above their size limit.

use bytes::{BufMut, Bytes};

use super::batch::Batch;
use super::fields::u32_at;
use super::{APPEND_HEADER_SIZE, Append, BLOCK_HEADER_SIZE, Block, BlockKind, RECORD_PREFIX_SIZE};
use crate::frame::sum::Sum;
use crate::id::Offset;
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, LARGE_BODY_SIZE_MAX};

/// The first byte of a fragment's payload.
pub(crate) const TAG_FRAGMENT: u8 = 7;
/// The largest body that a stub holds itself.
pub(crate) const INLINE_SIZE_MAX: usize = APPEND_PAYLOAD_SIZE_MAX - STUB_SIZE;

const IS_STUB: u32 = 1 << 29;
/// The bytes of its fields.
pub(crate) const STUB_SIZE: usize = 24;
const FLAG_BATCH: u32 = 1;
/// Bounds the requests that one append or read takes.
pub(crate) const FRAGMENT_COUNT_MAX: u32 = 64;
/// Any other block without records is smaller.
const CONTROL_SIZE_MAX: usize = 1024;

/// The fields of a stub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stub {
    pub body_size: u32,
    /// 0 if the stub holds the body.
    pub fragment_count: u32,
    /// See [`FragmentsSum`].
    pub(crate) fragments_sum: u32,
    /// The highest of the body's records; at least 1.
    pub(crate) time_mark: u32,
    /// The body is a Kafka batch. Only nodes may append one, so readers believe this flag and not the body.
    pub(crate) is_batch: bool,
}

/// Identifies consecutive fragments without another pass over their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FragmentsSum {
    pub(crate) count: u32,
    /// Without the tags.
    pub(crate) size: u32,
    /// CRC-32C of their payload checksums.
    pub(crate) sum: u32,
}

impl FragmentsSum {
    /// Adds a fragment with this payload.
    pub(crate) fn add(&mut self, payload_size: u32, payload_sum: u32) {
        let mut sum = Sum::resumed(self.sum);
        sum.update(&payload_sum.to_le_bytes());
        (self.count, self.size, self.sum) =
            (self.count + 1, self.size + payload_size - 1, sum.value());
    }
}

impl Stub {
    /// The stub that is this whole payload, if any.
    pub(crate) fn of_payload(payload: &[u8]) -> Option<Self> {
        let inline_size = payload.len().checked_sub(STUB_SIZE)?;
        if u32_at(payload, 0) != (payload.len() - RECORD_PREFIX_SIZE) as u32 | IS_STUB {
            return None;
        }
        let flags = u32_at(payload, 20);
        let it = Self {
            body_size: u32_at(payload, 4),
            fragment_count: u32_at(payload, 8),
            fragments_sum: u32_at(payload, 12),
            time_mark: u32_at(payload, 16),
            is_batch: flags == FLAG_BATCH,
        };
        let is_valid = it.body_size as usize <= LARGE_BODY_SIZE_MAX
            && it.fragment_count <= FRAGMENT_COUNT_MAX
            && inline_size == it.inline_size()
            && it.time_mark > 0
            && flags <= FLAG_BATCH;
        is_valid.then_some(it)
    }

    fn inline_size(&self) -> usize {
        match self.fragment_count {
            0 => self.body_size as usize,
            _ => 0,
        }
    }

    /// The start of its payload. A body that it holds itself must follow.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(STUB_SIZE);
        for field in [
            (STUB_SIZE - RECORD_PREFIX_SIZE + self.inline_size()) as u32 | IS_STUB,
            self.body_size,
            self.fragment_count,
            self.fragments_sum,
            self.time_mark,
            self.is_batch.into(),
        ] {
            out.put_u32_le(field);
        }
        out.into()
    }

    /// Whether these are exactly its fragments.
    pub(crate) fn has(&self, it: FragmentsSum) -> bool {
        (it.count, it.size, it.sum) == (self.fragment_count, self.body_size, self.fragments_sum)
    }
}

impl<'a> Append<'a> {
    /// The stub that is its payload, if any.
    #[must_use]
    pub fn stub(self) -> Option<Stub> {
        Stub::of_payload(self.payload).filter(|_| self.header.record_count > 0)
    }

    /// The body of a stub without fragments.
    pub(crate) fn inline_body(self) -> Option<&'a [u8]> {
        let stub = self.stub().filter(|it| it.fragment_count == 0);
        stub.map(|_| &self.payload[STUB_SIZE..])
    }

    /// The Kafka batch that is this stub's body, if any.
    pub(crate) fn batch_in(self, body: &Bytes) -> Option<Batch> {
        let batch = Batch::of_payload(body).filter(|it| it.count() == self.header.record_count);
        self.stub()?.is_batch.then_some(batch?.share(body))
    }
}

impl<'a> Block<'a> {
    /// The stub that it holds, if any.
    #[must_use]
    pub fn stub(&self) -> Option<Stub> {
        self.appends().next()?.stub()
    }

    /// Its bytes of a body, if it is a fragment.
    #[must_use]
    pub fn fragment(&self) -> Option<&'a [u8]> {
        if self.header.kind != BlockKind::Configuration {
            return None;
        }
        self.appends().next()?.payload.strip_prefix(&[TAG_FRAGMENT])
    }

    /// Whether a log with this start no longer needs it.
    pub(crate) fn is_trimmed(&self, start: Offset) -> bool {
        let end = self.header.next_offset();
        end < start || end == start && self.fragment().is_none()
    }
}

impl BlockKind {
    /// Whether a block of this size may use the space that the journal reserves for control.
    pub(crate) fn is_control(self, block_size: usize) -> bool {
        let payload_size = block_size.saturating_sub(BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE);
        self != Self::Records && payload_size <= CONTROL_SIZE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, ProducerId, Sequence};
    use crate::log::block::AppendHeader;
    use crate::log::block::message::Message;

    #[test]
    fn the_layout_is_stable_and_changed_bytes_are_refused_or_give_each_offset_a_record() {
        let stub = Stub {
            body_size: 6,
            fragment_count: 0,
            fragments_sum: 0,
            time_mark: 258,
            is_batch: false,
        };
        let golden = b"\x1a\0\0\x20\x06\0\0\0\0\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\x02\0\0\0ab";
        assert_eq!(stub.encode(), golden[..STUB_SIZE]);
        let read = |payload: &[u8]| {
            let header = AppendHeader {
                payload_sum: 0,
                payload_size: payload.len() as u32,
                producer: ProducerId(1),
                sequence: Sequence(0),
                epoch: Epoch(0),
                record_count: 1,
            };
            let append = Append { header, payload, first_offset: Offset(0) };
            assert_eq!(append.stub()?.encode(), payload[..STUB_SIZE]);
            Some(append.to_messages())
        };
        assert_eq!(read(golden), Some(vec![Message::new("ab")]));
        let mut null_count = 0;
        for (at, byte) in (0..golden.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = golden.to_vec();
            changed[at] = byte;
            if let Some(messages) = read(&changed) {
                assert_eq!(messages.len(), 1);
                null_count += usize::from(messages[0].value.is_none());
            }
        }
        assert!(null_count > 1000);
    }
}
