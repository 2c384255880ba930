//! The records in an append's payload.

use bytes::{BufMut, Bytes};

use super::batch::Batch;
use super::fields::u32_at;
use super::large::Stub;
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
    check_records(payload, record_count, false, RECORD_SIZE_MAX)?;
    Ok(Records { rest: payload, left: record_count })
}

/// What a payload may hold besides plain records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed {
    pub(super) attributes: bool,
    pub(super) batch: bool,
    pub(super) stub: bool,
}

/// Validates a payload. Returns its highest time mark, or 0 if no record has attributes.
pub(super) fn check_payload(
    header: &AppendHeader,
    payload: &[u8],
    allowed: Allowed,
) -> Result<u32, BlockError> {
    if let Some(stub) = Stub::of_payload(payload).filter(|_| allowed.stub) {
        return Ok(stub.time_mark);
    }
    match Batch::of_payload(payload).filter(|_| allowed.batch) {
        Some(batch) if batch.count() == header.record_count => Ok(time_mark(batch.max_timestamp())),
        Some(_) => Err(BlockError::RecordCount),
        None => check_records(payload, header.record_count, allowed.attributes, RECORD_SIZE_MAX),
    }
}

fn check_records(
    payload: &[u8],
    record_count: u32,
    allows_attributes: bool,
    size_max: usize,
) -> Result<u32, BlockError> {
    let mask = if allows_attributes { !HAS_ATTRIBUTES } else { u32::MAX };
    let (mut rest, mut mark) = (payload, 0);
    for _ in 0..record_count {
        if rest.len() < RECORD_PREFIX_SIZE {
            return Err(BlockError::RecordCount);
        }
        let prefix = u32_at(rest, 0);
        let size = (prefix & mask) as usize;
        if size > size_max {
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
    assert!(record.len() <= RECORD_SIZE_MAX, "the record exceeds the size limit");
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
    #[must_use]
    pub fn batch(self) -> Option<Batch<&'a [u8]>> {
        Batch::of_payload(self.payload)
    }

    /// Its native records.
    pub(super) fn values(self) -> Records<'a> {
        let is_native = self.batch().is_none() && self.stub().is_none();
        Records { rest: self.payload, left: if is_native { self.header.record_count } else { 0 } }
    }

    /// Its native records, with their attributes.
    pub(crate) fn messages(self) -> impl Iterator<Item = MessageRef<'a>> {
        let mut records = self.values();
        std::iter::from_fn(move || records.next_message())
    }

    /// The records in this stub's body. A leader never sees a whole body, so it may be malformed. Its
    /// records are then null, so that later offsets hold.
    pub(crate) fn messages_in(self, body: &Bytes) -> Vec<Message> {
        let left = self.header.record_count;
        if let Some(batch) = self.batch_in(body) {
            return batch.messages();
        } else if check_records(body, left, true, body.len()).is_err() {
            return vec![Message::default(); left as usize];
        }
        let mut records = Records { rest: body, left };
        std::iter::from_fn(|| Some(records.next_message()?.share(body))).collect()
    }

    /// A copy of its records, whether they are native or in a batch. Those in fragments are left out.
    #[must_use]
    pub fn to_messages(self) -> Vec<Message> {
        if let Some(body) = self.inline_body() {
            return self.messages_in(&Bytes::copy_from_slice(body));
        }
        let payload = Bytes::copy_from_slice(self.payload);
        let copy = Append { payload: &payload, ..self };
        match copy.batch() {
            Some(batch) => batch.share(&payload).messages(),
            None => copy.messages().map(|it| it.share(&payload)).collect(),
        }
    }
}
