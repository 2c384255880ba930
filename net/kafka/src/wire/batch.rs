//! Checks the batches that producers send, and encodes records for consumers.

use bytes::{BufMut, Bytes};
use ringwood_core::client::Part;
use ringwood_core::limits::{APPEND_RECORD_COUNT_MAX, LARGE_RECORD_SIZE_MAX};
use ringwood_core::log::block::batch::{
    APPEND_TIME, ATTRIBUTES_AT, Batch, BatchError, CODEC_MASK, CONTROL, HEADER_SIZE, MAGIC,
    MAGIC_AT, NO_TIMESTAMP, TRANSACTIONAL, seal,
};
use ringwood_core::log::transactions::Marker;
use ringwood_net::client::{Message, StoredMessage};

use super::slices::Slices;
use super::{Code, Error};

/// The varint before a record.
const LENGTH_SIZE_MAX: usize = 4;
/// In a batch, the length ends and the leader epoch starts here. The checksum covers neither.
const EPOCH_AT: usize = 12;
const PRODUCER_AT: usize = 43;
const ZSTD: u16 = 4;

/// The size up to which records are encoded.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) size: usize,
    /// The first record or stored batch is included whatever its size.
    pub(crate) needs_one: bool,
}

/// How a partition's records are sent to a consumer.
#[derive(Clone, Copy, Default)]
pub(crate) struct Format {
    pub(crate) has_append_times: bool,
    pub(crate) is_uncompressed: bool,
    pub(crate) reads_zstd: bool,
    pub(crate) leader_epoch: i32,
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
        (
            Code::CorruptMessage,
            "the batch does not match its checksum",
        )
    } else if !batch.bytes().starts_with(&[0; size_of::<u64>()]) {
        (Code::InvalidRecord, "a batch's base offset must be 0")
    } else if batch.attributes() & CODEC_MASK == ZSTD && !allows_zstd {
        (
            Code::UnsupportedCompressionType,
            "zstd needs version 7 of Produce",
        )
    } else if batch.attributes() & CONTROL != 0 {
        (Code::InvalidRecord, "only brokers write control batches")
    } else if batch.attributes() & TRANSACTIONAL != 0 && batch.producer().is_none() {
        (
            Code::InvalidRecord,
            "a transactional batch needs a producer id",
        )
    } else if batch.count() as usize > APPEND_RECORD_COUNT_MAX {
        (
            Code::MessageTooLarge,
            "a batch holds at most 65,536 records",
        )
    } else {
        return Ok(batch);
    };
    Err(Error::new(code, cause))
}

/// Appends the records from offset `from` that keep `out` within the limit, and returns the offset after
/// them. A stored batch is appended whole or not at all. Only its offset and epoch change, so the rest of it
/// is shared, unless the consumer needs it decompressed.
pub(crate) fn append(
    part: &Part,
    from: u64,
    mut limit: Limit,
    format: Format,
    out: &mut Slices,
) -> u64 {
    limit.size = limit.size.saturating_sub(out.shared_size());
    let start = out.copied.len();
    let next = match part {
        Part::Marker(it) => {
            let Marker {
                offset,
                transaction,
                is_commit,
                ..
            } = it.0;
            let producer = (transaction.producer, transaction.epoch as u16);
            offset + encode_marker(offset, is_commit, producer, limit, &mut out.copied)
        }
        Part::Messages(messages) => {
            let new = &messages[messages.partition_point(|it| it.offset < from)..];
            let count = encode(new, limit, format.has_append_times, &mut out.copied);
            new[..count].last().map_or(from, |it| it.offset + 1)
        }
        Part::Batch { offset, batch, .. } => {
            let codec = batch.attributes() & CODEC_MASK;
            let decompresses =
                codec != 0 && format.is_uncompressed || codec == ZSTD && !format.reads_zstd;
            let plain = decompresses.then(|| batch.plain().ok()).flatten();
            let size = (plain.as_ref()).map_or(batch.bytes().len(), |it| HEADER_SIZE + it.len());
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

/// Moves a consumer past this offset with a commit marker, which it hides. librdkafka takes a response with
/// only an empty batch for one whose record did not fit.
pub(crate) fn skip(offset: u64, format: Format, out: &mut Slices) {
    let (start, size, needs_one) = (out.copied.len(), 0, true);
    encode_marker(
        offset,
        true,
        (0, 0),
        Limit { size, needs_one },
        &mut out.copied,
    );
    set_epoch(&mut out.copied[start..], format.leader_epoch);
}

/// An uncompressed batch of one message.
pub(crate) fn of_message(message: &Message) -> Batch {
    let (mut bytes, size, needs_one) = (Vec::new(), 0, true);
    encode_one(
        0,
        [message].into_iter(),
        Limit { size, needs_one },
        0,
        &mut bytes,
    );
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

/// Appends a control batch if it keeps `out` within the limit, and returns its number of records.
fn encode_marker(
    offset: u64,
    is_commit: bool,
    (producer, epoch): (u64, u16),
    limit: Limit,
    out: &mut Vec<u8>,
) -> u64 {
    // Each starts with its version. The value has the coordinator's epoch, which consumers ignore.
    let key = vec![0, 0, 0, u8::from(is_commit)];
    let (message, start) = (Message::new(vec![0_u8; 6]).with_key(key), out.len());
    let attributes = TRANSACTIONAL | CONTROL;
    if encode_one(offset, [&message].into_iter(), limit, attributes, out) == 0 {
        return 0;
    }
    let mut fields = &mut out[start + PRODUCER_AT..];
    fields.put_u64(producer);
    fields.put_u16(epoch);
    seal(offset, &mut out[start..]);
    1
}

/// Appends uncompressed batches of as many messages as keep `out` within the limit, and returns their
/// count. In a batch with append times, all records have the batch's time.
fn encode(
    messages: &[StoredMessage],
    mut limit: Limit,
    has_append_times: bool,
    out: &mut Vec<u8>,
) -> usize {
    let (mut count, attributes) = (0, if has_append_times { APPEND_TIME } else { 0 });
    let shares_batch = |a: &StoredMessage, b: &StoredMessage| {
        !has_append_times || a.message.timestamp == b.message.timestamp
    };
    for batch in messages.chunk_by(shares_batch) {
        let added = encode_sparse(
            batch[0].offset,
            (batch.iter()).map(|it| (it.offset - batch[0].offset, &it.message)),
            limit,
            attributes,
            out,
        );
        (count, limit.needs_one) = (count + added, false);
        if added < batch.len() {
            break;
        }
    }
    count
}

pub(super) fn encode_one<'a>(
    offset: u64,
    messages: impl Iterator<Item = &'a Message>,
    limit: Limit,
    attributes: u16,
    out: &mut Vec<u8>,
) -> usize {
    encode_sparse(offset, (0..).zip(messages), limit, attributes, out)
}

/// Each message comes with its distance from `offset`. Compaction leaves gaps.
fn encode_sparse<'a>(
    offset: u64,
    messages: impl Iterator<Item = (u64, &'a Message)>,
    limit: Limit,
    attributes: u16,
    out: &mut Vec<u8>,
) -> usize {
    let (start, mut last_delta) = (out.len(), 0);
    out.resize(start + HEADER_SIZE, 0);
    let (mut count, mut base_time, mut max_time) = (0, None, NO_TIMESTAMP);
    for (delta, message) in messages {
        let time = message.timestamp.unwrap_or(NO_TIMESTAMP);
        let time_delta = time.checked_sub(*base_time.get_or_insert(time));
        let (Some(time_delta), Ok(delta)) = (time_delta, i32::try_from(delta)) else {
            break;
        };
        let (key, value) = (message.key.as_deref(), message.value.as_deref());
        let numbers = [time_delta, delta.into(), message.headers.len() as i64];
        let headers = message.headers.iter();
        let size = 1
            + numbers.into_iter().map(varint_size).sum::<usize>()
            + field_size(key)
            + field_size(value)
            + (headers.map(|it| field_size(Some(&it.0)) + field_size(it.1.as_deref())))
                .sum::<usize>();
        if out.len() + LENGTH_SIZE_MAX + size > limit.size && (count > 0 || !limit.needs_one) {
            break;
        }
        out.reserve(LENGTH_SIZE_MAX + size);
        put_varint(out, size as i64);
        out.push(0);
        put_varint(out, time_delta);
        put_varint(out, delta.into());
        put_field(out, key);
        put_field(out, value);
        put_varint(out, message.headers.len() as i64);
        for (name, value) in &message.headers {
            put_field(out, Some(name));
            put_field(out, value.as_deref());
        }
        (count, max_time, last_delta) = (count + 1, max_time.max(time), delta);
    }
    if count == 0 {
        out.truncate(start);
        return 0;
    }
    let mut header = &mut out[start + ATTRIBUTES_AT..];
    header.put_u16(attributes);
    header.put_i32(last_delta);
    header.put_i64(base_time.unwrap_or(NO_TIMESTAMP));
    header.put_i64(max_time);
    // No producer id, epoch or sequence.
    header.put_bytes(0xff, 8 + 2 + 4);
    header.put_i32(count);
    seal(offset, &mut out[start..]);
    count as usize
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

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = zigzag(value);
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_varint(out, field.map_or(-1, |it| it.len() as i64));
    out.extend_from_slice(field.unwrap_or_default());
}
