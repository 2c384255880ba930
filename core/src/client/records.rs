//! Encodes records into an append's payload, before they get a sequence.
//!
//! The layout is `[size u32 LE][bytes]`, repeated. Small records are copied once into a shared buffer; a
//! large record is sent as its own slice, without a copy.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::Message;
use super::large::Fragment;
use super::relay::Relay;
use crate::InlineVec;
use crate::frame::extension::append::Conditions;
use crate::frame::sum::Sum;
use crate::id::Nanos;
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, APPEND_RECORD_COUNT_MAX, RECORD_SIZE_MAX};
use crate::log::block::RECORD_PREFIX_SIZE;

/// Larger records are not copied, because a separate slice is cheaper.
const COPY_SIZE_MAX: usize = 8 << 10;

// A record of the largest size must fit an append.
const _: () = assert!(RECORD_SIZE_MAX + RECORD_PREFIX_SIZE <= APPEND_PAYLOAD_SIZE_MAX);

/// A record is longer than `RECORD_SIZE_MAX`. Nothing was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordTooLarge {
    /// Bytes of the record.
    pub size: usize,
}

impl fmt::Display for RecordTooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let size = self.size;
        write!(f, "record of {size} bytes exceeds the limit of {RECORD_SIZE_MAX}")
    }
}

impl std::error::Error for RecordTooLarge {}

/// Encoded records, in order. They are never split across appends.
#[derive(Clone, Debug)]
pub struct Records {
    /// Empty if there is only one.
    chunks: Vec<Bytes>,
    only_chunk: Option<Bytes>,
    size: usize,
    record_count: u32,
    /// Set for a large append, whose chunks are its stub.
    fragments: Option<Arc<[Fragment]>>,
}

impl Records {
    /// For an operation without records.
    pub const NONE: Self =
        Self { chunks: Vec::new(), only_chunk: None, size: 0, record_count: 0, fragments: None };

    pub(super) fn of_stub(
        chunks: Vec<Bytes>,
        record_count: u32,
        fragments: Arc<[Fragment]>,
    ) -> Self {
        Self {
            size: chunks.iter().map(Bytes::len).sum(),
            chunks,
            only_chunk: None,
            record_count,
            fragments: Some(fragments),
        }
    }

    pub(super) fn is_large(&self) -> bool {
        self.fragments.is_some()
    }

    pub(super) fn fragments(&self) -> &[Fragment] {
        self.fragments.as_deref().unwrap_or_default()
    }

    /// A single record.
    ///
    /// # Errors
    ///
    /// If it is longer than `RECORD_SIZE_MAX`.
    pub fn one(record: Bytes) -> Result<Self, RecordTooLarge> {
        let mut builder = RecordsBuilder::new();
        builder.push(record)?;
        Ok(builder.finish())
    }

    /// The payload size in bytes, including length prefixes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// The number of records; at least one, except in [`NONE`](Self::NONE).
    #[must_use]
    pub fn record_count(&self) -> u32 {
        self.record_count
    }

    /// The framed bytes in order.
    #[must_use]
    pub fn chunks(&self) -> &[Bytes] {
        self.only_chunk.as_ref().map_or(&self.chunks, std::slice::from_ref)
    }

    /// Adds the encoded bytes to a checksum.
    pub(super) fn sum_into(&self, sum: &mut Sum) {
        self.chunks().iter().for_each(|chunk| sum.update(chunk));
    }
}

/// Frames records one after the other.
#[derive(Debug, Default)]
pub struct RecordsBuilder {
    /// Encoded bytes that are not in `chunks` yet.
    open: BytesMut,
    chunks: InlineVec<Bytes>,
    size: usize,
    record_count: u32,
}

impl RecordsBuilder {
    /// Creates an empty builder.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Bytes framed so far.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Whether a record of this size still has room in the same append.
    #[must_use]
    pub fn has_room(&self, record_size: usize) -> bool {
        self.size + RECORD_PREFIX_SIZE + record_size <= APPEND_PAYLOAD_SIZE_MAX
            && (self.record_count as usize) < APPEND_RECORD_COUNT_MAX
    }

    /// Frames one more record.
    ///
    /// # Errors
    ///
    /// If it is longer than `RECORD_SIZE_MAX`; nothing is changed then.
    ///
    /// # Panics
    ///
    /// If there is no room; see [`has_room`](Self::has_room).
    pub fn push(&mut self, record: Bytes) -> Result<(), RecordTooLarge> {
        let size = record.len();
        if size > RECORD_SIZE_MAX {
            return Err(RecordTooLarge { size });
        }
        assert!(self.has_room(size), "the records exceed the limits of an append");
        self.push_message(Message::new(record));
        Ok(())
    }

    /// Frames a record that has passed `check_batch`, and for which there is room.
    pub fn push_message(&mut self, message: impl Borrow<Message>) {
        let message = message.borrow();
        let size = message.size();
        if size <= COPY_SIZE_MAX {
            self.open.reserve(RECORD_PREFIX_SIZE + size);
        }
        message.encode_prefix(&mut self.open);
        match &message.value {
            Some(value) if value.len() > COPY_SIZE_MAX => {
                self.chunks.push(self.open.split().freeze());
                self.chunks.push(value.clone());
            }
            Some(value) => self.open.extend_from_slice(value),
            None => {}
        }
        self.size += RECORD_PREFIX_SIZE + size;
        self.record_count += 1;
    }

    /// Adds the payload of a Kafka batch, which must be alone in its append.
    pub fn push_batch(&mut self, payload: Bytes, record_count: u32) {
        assert_eq!(self.record_count, 0, "a batch fills its append");
        (self.size, self.record_count) = (payload.len(), record_count);
        self.chunks.push(payload);
    }

    /// The records framed.
    ///
    /// # Panics
    ///
    /// If there are none.
    #[must_use]
    pub fn finish(mut self) -> Records {
        self.take()
    }

    /// Like [`finish`](Self::finish), but leaves an empty builder.
    pub fn take(&mut self) -> Records {
        assert!(self.record_count > 0, "an append needs a record");
        let last = (!self.open.is_empty()).then(|| self.open.split().freeze());
        let (chunks, only_chunk) = match self.chunks.len() {
            0 => (Vec::new(), last),
            1 if last.is_none() => (Vec::new(), self.chunks.pop()),
            _ => (std::mem::take(&mut self.chunks).into_iter().chain(last).collect(), None),
        };
        let records = Records {
            chunks,
            only_chunk,
            size: std::mem::take(&mut self.size),
            record_count: std::mem::take(&mut self.record_count),
            fragments: None,
        };
        let sum: usize = records.chunks().iter().map(Bytes::len).sum();
        assert_eq!(sum, records.size, "the chunks add up to the size");
        records
    }

    /// Keeps the buffer of the taken records, unless they still use it. Returns the bytes kept.
    pub fn reclaim(&mut self) -> usize {
        if !self.open.try_reclaim(self.open.capacity() + 1) {
            self.open = BytesMut::new();
        }
        self.open.capacity()
    }
}

/// Submitted records that await their outcome. They are resolved together.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    /// The caller's token.
    pub(super) token: u64,
    /// When the first and the last record were submitted.
    pub(super) since: Nanos,
    pub(super) until: Nanos,
    pub(super) records: Records,
    pub(super) conditions: Conditions,
    pub(super) extra_time: Nanos,
    /// Set if the records are appended for a Kafka producer.
    pub(super) relay: Option<Relay>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(records: &Records) -> Vec<u8> {
        records.chunks().concat()
    }

    #[test]
    fn only_small_records_are_copied() {
        let large = Bytes::from(vec![7; COPY_SIZE_MAX + 1]);
        let mut builder = RecordsBuilder::new();
        for record in [Bytes::from_static(b"ab"), large.clone(), Bytes::new()] {
            builder.push(record).unwrap();
        }
        let records = builder.finish();
        let mut expected = vec![2, 0, 0, 0, b'a', b'b'];
        expected.extend_from_slice(&(large.len() as u32).to_le_bytes());
        expected.extend_from_slice(&large);
        expected.extend_from_slice(&[0; 4]);
        assert_eq!(joined(&records), expected);
        assert_eq!(records.size(), expected.len());
        assert_eq!(records.record_count(), 3);
        assert!(records.chunks().iter().any(|c| c.as_ptr() == large.as_ptr()));
    }

    #[test]
    fn an_oversized_record_leaves_the_builder_unchanged() {
        let size = RECORD_SIZE_MAX + 1;
        let mut builder = RecordsBuilder::new();
        let refusal = builder.push(Bytes::from(vec![0; size]));
        assert_eq!(refusal, Err(RecordTooLarge { size }));
        assert_eq!(builder.size(), 0);
        assert!(Records::one(Bytes::from(vec![0; RECORD_SIZE_MAX])).is_ok());
    }
}
