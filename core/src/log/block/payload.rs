//! The records in an append's payload.

use bytes::{BufMut, Bytes};

use super::batch::Batch;
use super::fields::u32_at;
use super::message::{HAS_ATTRIBUTES, Message, MessageRef, time_mark};
use super::{Append, AppendHeader, BlockError, RECORD_PREFIX_SIZE};
use crate::limits::RECORD_SIZE_MAX;

/// Iterator over the records of a validated payload.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    rest: &'a [u8],
    left: u32,
}

/// Checks that `payload` is exactly `record_count` length-prefixed records.
///
/// # Errors
/// [`BlockError::RecordSize`], [`BlockError::Framing`] or [`BlockError::RecordCount`].
pub fn records(payload: &[u8], record_count: u32) -> Result<Records<'_>, BlockError> {
    check_records(payload, record_count, false)?;
    Ok(Records {
        rest: payload,
        left: record_count,
    })
}

/// Validates a payload. Returns its highest time mark, or 0 if no record has attributes.
pub(super) fn check_payload(
    header: &AppendHeader,
    payload: &[u8],
    allows_attributes: bool,
    allows_batch: bool,
) -> Result<u32, BlockError> {
    match Batch::of_payload(payload).filter(|_| allows_batch) {
        Some(batch) if batch.count() == header.record_count => Ok(time_mark(batch.max_timestamp())),
        Some(_) => Err(BlockError::RecordCount),
        None => check_records(payload, header.record_count, allows_attributes),
    }
}

fn check_records(
    payload: &[u8],
    record_count: u32,
    allows_attributes: bool,
) -> Result<u32, BlockError> {
    let mask = if allows_attributes {
        !HAS_ATTRIBUTES
    } else {
        u32::MAX
    };
    let (mut rest, mut mark) = (payload, 0);
    for _ in 0..record_count {
        if rest.len() < RECORD_PREFIX_SIZE {
            return Err(BlockError::RecordCount);
        }
        let prefix = u32_at(rest, 0);
        let size = (prefix & mask) as usize;
        if size > RECORD_SIZE_MAX {
            return Err(BlockError::RecordSize);
        }
        let Some(next) = rest.get(RECORD_PREFIX_SIZE + size..) else {
            return Err(BlockError::Framing);
        };
        if prefix & HAS_ATTRIBUTES != 0 {
            let message = MessageRef::parse(&rest[RECORD_PREFIX_SIZE..][..size])
                .ok_or(BlockError::Framing)?;
            mark = mark.max(time_mark(message.timestamp.unwrap_or(0)));
        }
        rest = next;
    }
    if !rest.is_empty() {
        return Err(BlockError::Framing);
    }
    Ok(mark)
}

impl<'a> Iterator for Records<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_message()?.value.unwrap_or_default())
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

/// Puts one record into a payload. `record` is at most [`RECORD_SIZE_MAX`] bytes.
pub fn write_record(out: &mut impl BufMut, record: &[u8]) {
    assert!(
        record.len() <= RECORD_SIZE_MAX,
        "the record exceeds the size limit"
    );
    out.put_u32_le(record.len() as u32);
    out.put_slice(record);
}

impl<'a> Records<'a> {
    #[inline]
    fn next_message(&mut self) -> Option<MessageRef<'a>> {
        self.left = self.left.checked_sub(1)?;
        let prefix = u32_at(self.rest, 0);
        let (record, rest) =
            self.rest[RECORD_PREFIX_SIZE..].split_at((prefix & !HAS_ATTRIBUTES) as usize);
        self.rest = rest;
        match prefix & HAS_ATTRIBUTES {
            0 => Some(MessageRef::plain(record)),
            _ => MessageRef::parse(record),
        }
    }
}

impl<'a> Append<'a> {
    /// The stored Kafka batch that is its payload, if any.
    #[doc(hidden)]
    #[must_use]
    pub fn batch(self) -> Option<Batch<&'a [u8]>> {
        Batch::of_payload(self.payload)
    }

    /// Its native records.
    pub(super) fn values(self) -> Records<'a> {
        Records {
            rest: self.payload,
            left: self.batch().map_or(self.header.record_count, |_| 0),
        }
    }

    /// Its native records, with their attributes.
    pub(crate) fn messages(self) -> impl Iterator<Item = MessageRef<'a>> {
        let mut records = self.values();
        std::iter::from_fn(move || records.next_message())
    }

    /// A copy of its records, whether they are native or in a batch.
    #[doc(hidden)]
    #[must_use]
    pub fn to_messages(self) -> Vec<Message> {
        let payload = Bytes::copy_from_slice(self.payload);
        let copy = Append {
            payload: &payload,
            ..self
        };
        match copy.batch() {
            Some(batch) => batch.share(&payload).messages(),
            None => copy.messages().map(|it| it.share(&payload)).collect(),
        }
    }
}
