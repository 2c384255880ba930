//! Checks the batches that producers send, and encodes records for consumers.

use std::iter::Peekable;

use bytes::{BufMut, Bytes};
use ringwood_core::client::Part;
use ringwood_core::compaction::Records;
use ringwood_core::limits::{APPEND_RECORD_COUNT_MAX, LARGE_RECORD_SIZE_MAX};
use ringwood_core::log::block::batch::{
    APPEND_TIME, ATTRIBUTES_AT, Batch, BatchError, CODEC_MASK, CONTROL, HEADER_SIZE, MAGIC,
    MAGIC_AT, NO_TIMESTAMP, SIZE_MAX, TRANSACTIONAL, seal,
};
use ringwood_core::log::transactions::Marker;
use ringwood_net::client::Message;

use super::slices::Slices;
use super::{Code, Error};

/// The varint before a record.
const LENGTH_SIZE_MAX: usize = 4;
/// In a batch, the length ends and the leader epoch starts here. The checksum covers neither.
const EPOCH_AT: usize = 12;
const PRODUCER_AT: usize = 43;
const ZSTD: u16 = 4;

/// The size up to which records are encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) size: usize,
    /// The first record or stored batch is included whatever its size.
    pub(crate) needs_one: bool,
}

impl Limit {
    pub(crate) const NONE: Self = Self { size: usize::MAX, needs_one: true };

    /// The same limit for a buffer that already has this many bytes.
    fn after(self, size: usize) -> Self {
        Self { size: self.size.saturating_add(size), ..self }
    }
}

/// How a partition's records are sent to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Format {
    pub(crate) has_append_times: bool,
    pub(crate) is_uncompressed: bool,
    pub(crate) reads_zstd: bool,
    pub(crate) leader_epoch: i32,
    /// The topic's limit. A batch that the listener forms exceeds it only with a single record.
    pub(crate) batch_size_max: usize,
}

impl Default for Format {
    fn default() -> Self {
        Self {
            has_append_times: false,
            is_uncompressed: false,
            reads_zstd: false,
            leader_epoch: 0,
            batch_size_max: SIZE_MAX,
        }
    }
}

/// A record to encode.
struct Fields<'a, H> {
    offset: u64,
    timestamp: Option<i64>,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: H,
}

/// A record's names and values.
trait Headers<'a>: Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone {}

impl<'a, T: Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone> Headers<'a> for T {}

fn fields_of(offset: u64, it: &Message) -> Fields<'_, impl Headers<'_>> {
    Fields {
        offset,
        timestamp: it.timestamp,
        key: it.key.as_deref(),
        value: it.value.as_deref(),
        headers: it.headers.iter().map(|it| (&it.0[..], it.1.as_deref())),
    }
}

impl From<BatchError> for Error {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::UnknownCodec => Code::UnsupportedCompressionType,
            BatchError::TooLarge => Code::MessageTooLarge,
            BatchError::Compression(_) | BatchError::Malformed => Code::InvalidRecord,
        };
        Self::new(code, error)
    }
}

/// Checks a produced batch, apart from its records.
pub(crate) fn check(bytes: Bytes, allows_zstd: bool) -> Result<Batch, Error> {
    if bytes.get(MAGIC_AT).is_some_and(|magic| *magic != MAGIC) {
        return Err(Error::new(
            Code::UnsupportedForMessageFormat,
            "the message formats before Kafka 0.11 are not supported",
        ));
    }
    if bytes.len() > LARGE_RECORD_SIZE_MAX {
        return Err(Error::new(
            Code::MessageTooLarge,
            format!("a batch has at most {LARGE_RECORD_SIZE_MAX} bytes, after compression"),
        ));
    }
    let batch = Batch::parse(bytes).ok_or(BatchError::Malformed)?;
    let (code, cause) = if !batch.is_intact() {
        (Code::CorruptMessage, "the batch does not match its checksum")
    } else if !batch.bytes().starts_with(&[0; size_of::<u64>()]) {
        (Code::InvalidRecord, "a batch's base offset must be 0")
    } else if batch.attributes() & CODEC_MASK == ZSTD && !allows_zstd {
        (Code::UnsupportedCompressionType, "zstd needs version 7 of Produce")
    } else if batch.attributes() & CONTROL != 0 {
        (Code::InvalidRecord, "only brokers write control batches")
    } else if batch.attributes() & TRANSACTIONAL != 0 && batch.producer().is_none() {
        (Code::InvalidRecord, "a transactional batch needs a producer id")
    } else if batch.count() as usize > APPEND_RECORD_COUNT_MAX {
        (Code::MessageTooLarge, "a batch holds at most 65,536 records")
    } else {
        return Ok(batch);
    };
    Err(Error::new(code, cause))
}

/// Appends the records from offset `from` that fit in the limit, and returns the offset after
/// them. A stored batch is appended whole or not at all. Only its offset and epoch change, so the rest of it
/// is shared, unless the consumer needs it decompressed.
pub(crate) fn append(
    part: &Part,
    from: u64,
    limit: Limit,
    format: Format,
    out: &mut Slices,
) -> u64 {
    let start = out.copied.len();
    let limit = limit.after(start);
    let next = match part {
        Part::Marker(it) => {
            let Marker { offset, transaction, is_commit, .. } = it.0;
            let producer = (transaction.producer, transaction.epoch as u16);
            let is_added = encode_marker(offset, is_commit, producer, limit, &mut out.copied);
            if is_added { offset + 1 } else { from }
        }
        Part::Messages(messages) => {
            let new = &messages[messages.partition_point(|it| it.offset < from)..];
            let new = new.iter().map(|it| fields_of(it.offset, &it.message));
            encode(new, limit, format, &mut out.copied).unwrap_or(from)
        }
        Part::Batch { offset, batch, .. } => {
            let codec = batch.attributes() & CODEC_MASK;
            let decompresses =
                codec != 0 && format.is_uncompressed || codec == ZSTD && !format.reads_zstd;
            let plain = decompresses.then(|| batch.plain().ok()).flatten();
            let size = plain.as_ref().map_or(batch.bytes().len(), |it| HEADER_SIZE + it.len());
            if start + size > limit.size && !limit.needs_one {
                return from;
            }
            let copied = &mut out.copied;
            let Some(plain) = plain else {
                copied.put_u64(*offset);
                copied.put_slice(&batch.bytes()[size_of::<u64>()..EPOCH_AT]);
                copied.put_i32(format.leader_epoch);
                out.push(batch.slice(MAGIC_AT));
                return part.end();
            };
            copied.put_slice(&batch.bytes()[..HEADER_SIZE]);
            copied.put_slice(&plain);
            (&mut copied[start + ATTRIBUTES_AT..]).put_u16(batch.attributes() & !CODEC_MASK);
            seal(*offset, &mut copied[start..]);
            part.end()
        }
    };
    set_epoch(&mut out.copied[start..], format.leader_epoch);
    next
}

/// The same for records that compaction has kept.
pub(crate) fn append_kept(
    kept: &[Records],
    from: u64,
    limit: Limit,
    format: Format,
    out: &mut Slices,
) -> u64 {
    let out = &mut out.copied;
    let start = out.len();
    let chunks = kept.iter().filter(|records| records.offsets().end > from);
    let size: usize = chunks.clone().map(|records| HEADER_SIZE + records.size()).sum();
    out.reserve(size.min(limit.size));
    let records = chunks.flat_map(Records::iter).skip_while(|record| record.offset < from);
    let fields = records.map(|record| Fields {
        offset: record.offset,
        timestamp: record.timestamp,
        key: record.key,
        value: record.value,
        headers: record.headers,
    });
    let next = encode(fields, limit.after(start), format, out).unwrap_or(from);
    set_epoch(&mut out[start..], format.leader_epoch);
    next
}

/// The encoding of a large part, in order.
pub(crate) struct Split<'a> {
    pub(crate) head: &'a [u8],
    /// The part's own bytes: a stored batch after its leader epoch, or the value of a single record.
    pub(crate) bulk: &'a [u8],
    pub(crate) tail: &'a [u8],
}

/// `None` if the encoding is empty, or has changed most of the part's bytes.
pub(crate) fn split_bulk<'a>(part: &'a Part, encoded: &'a Slices) -> Option<Split<'a>> {
    match part {
        Part::Batch { batch, .. } if encoded.shared_size() > 0 => {
            Some(Split { head: &encoded.copied, bulk: &batch.bytes()[MAGIC_AT..], tail: &[] })
        }
        Part::Messages(messages) if messages.len() == 1 && encoded.len() > 0 => {
            let fields = fields_of(0, &messages[0].message);
            let value = fields.value.filter(|value| !value.is_empty())?;
            let (header_count, headers_size) = measure_headers(fields.headers);
            let end = encoded.copied.len() - headers_size - varint_size(header_count);
            let head = &encoded.copied[..end - value.len()];
            Some(Split { head, bulk: value, tail: &encoded.copied[end..] })
        }
        _ => None,
    }
}

/// The number of headers, and their encoded size.
fn measure_headers<'a>(headers: impl Headers<'a>) -> (i64, usize) {
    headers.fold((0, 0), |(count, size), (name, value)| {
        (count + 1, size + field_size(Some(name)) + field_size(value))
    })
}

/// An uncompressed batch of one message.
pub(crate) fn of_message(message: &Message) -> Batch {
    let (mut bytes, size, needs_one) = (Vec::new(), 0, true);
    encode_one(0, [message].into_iter(), Limit { size, needs_one }, 0, &mut bytes);
    Batch::parse(bytes.into()).expect("it has a header")
}

/// Sets the leader epoch of whole batches.
fn set_epoch(mut batches: &mut [u8], epoch: i32) {
    while let Some((head, rest)) = batches.split_first_chunk_mut::<EPOCH_AT>() {
        let length = u32::from_be_bytes(*head.last_chunk().expect("it is longer"));
        rest[..size_of::<i32>()].copy_from_slice(&epoch.to_be_bytes());
        batches = &mut rest[length as usize..];
    }
}

/// Appends a control batch if it keeps `out` within the limit, and returns whether it has.
fn encode_marker(
    offset: u64,
    is_commit: bool,
    (producer, epoch): (u64, u16),
    limit: Limit,
    out: &mut Vec<u8>,
) -> bool {
    // Each starts with its version. The value has the coordinator's epoch, which consumers ignore.
    let key = vec![0, 0, 0, u8::from(is_commit)];
    let (message, start) = (Message::new(vec![0_u8; 6]).with_key(key), out.len());
    let attributes = TRANSACTIONAL | CONTROL;
    if encode_one(offset, [&message].into_iter(), limit, attributes, out) == 0 {
        return false;
    }
    let mut fields = &mut out[start + PRODUCER_AT..];
    fields.put_u64(producer);
    fields.put_u16(epoch);
    seal(offset, &mut out[start..]);
    true
}

/// Appends uncompressed batches of as many records as keep `out` within the limit, and returns the offset after them.
fn encode<'a>(
    records: impl Iterator<Item = Fields<'a, impl Headers<'a>>>,
    mut limit: Limit,
    format: Format,
    out: &mut Vec<u8>,
) -> Option<u64> {
    let attributes = if format.has_append_times { APPEND_TIME } else { 0 };
    let (mut records, mut end) = (records.peekable(), None);
    while let Some(next) = encode_batch(&mut records, limit, format.batch_size_max, attributes, out)
    {
        (end, limit.needs_one) = (Some(next), false);
    }
    end
}

/// Appends one batch, and returns its number of records.
pub(crate) fn encode_one<'a>(
    offset: u64,
    messages: impl Iterator<Item = &'a Message>,
    limit: Limit,
    attributes: u16,
    out: &mut Vec<u8>,
) -> usize {
    let records = (offset..).zip(messages).map(|(offset, it)| fields_of(offset, it));
    encode_batch(&mut records.peekable(), limit, usize::MAX, attributes, out)
        .map_or(0, |end| (end - offset) as usize)
}

/// Takes the records that fit in one batch, and returns the offset after them. Compaction leaves gaps between
/// offsets. In a batch with append times, all records have the batch's time.
fn encode_batch<'a>(
    records: &mut Peekable<impl Iterator<Item = Fields<'a, impl Headers<'a>>>>,
    limit: Limit,
    batch_size_max: usize,
    attributes: u16,
    out: &mut Vec<u8>,
) -> Option<u64> {
    let first = records.peek()?;
    let (offset, base_time) = (first.offset, first.timestamp.unwrap_or(NO_TIMESTAMP));
    let (start, mut last_delta, mut count, mut max_time) = (out.len(), 0, 0, NO_TIMESTAMP);
    out.resize(start + HEADER_SIZE, 0);
    while let Some(it) = records.peek() {
        let time = it.timestamp.unwrap_or(NO_TIMESTAMP);
        let time_delta =
            time.checked_sub(base_time).filter(|it| *it == 0 || attributes & APPEND_TIME == 0);
        let (Some(time_delta), Ok(delta)) = (time_delta, i32::try_from(it.offset - offset)) else {
            break;
        };
        let (header_count, headers_size) = measure_headers(it.headers.clone());
        let numbers = [time_delta, delta.into(), header_count];
        let size = 1
            + numbers.into_iter().map(varint_size).sum::<usize>()
            + field_size(it.key)
            + field_size(it.value)
            + headers_size;
        let end = out.len() + varint_size(size as i64) + size;
        let fits = if count == 0 {
            end <= limit.size || limit.needs_one
        } else {
            end <= limit.size && end - start <= batch_size_max
        };
        if !fits {
            break;
        }
        out.reserve(LENGTH_SIZE_MAX + size);
        put_varint(out, size as i64);
        out.push(0);
        put_varint(out, time_delta);
        put_varint(out, delta.into());
        put_field(out, it.key);
        put_field(out, it.value);
        put_varint(out, header_count);
        for (name, value) in it.headers.clone() {
            put_field(out, Some(name));
            put_field(out, value);
        }
        (count, max_time, last_delta) = (count + 1, max_time.max(time), delta);
        records.next();
    }
    if count == 0 {
        out.truncate(start);
        return None;
    }
    let mut header = &mut out[start + ATTRIBUTES_AT..];
    header.put_u16(attributes);
    header.put_i32(last_delta);
    header.put_i64(base_time);
    header.put_i64(max_time);
    // No producer id, epoch or sequence.
    header.put_bytes(0xff, 8 + 2 + 4);
    header.put_i32(count);
    seal(offset, &mut out[start..]);
    Some(offset + last_delta as u64 + 1)
}

fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63).cast_unsigned()
}

fn varint_size(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

fn field_size(field: Option<&[u8]>) -> usize {
    field.map_or(1, |it| varint_size(it.len() as i64) + it.len())
}

#[inline]
fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

#[inline]
fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_varint(out, field.map_or(-1, |it| it.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}
