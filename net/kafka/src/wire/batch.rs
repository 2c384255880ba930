//! Converts between Kafka's record batches (magic 2) and messages.

use bytes::{BufMut, Bytes};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::limits::{
    APPEND_RECORD_COUNT_MAX, HEADERS_SIZE_MAX, KEY_SIZE_MAX, RECORD_SIZE_MAX,
};
use ringwood_net::client::{Message, StoredMessage};

use super::compression::decompress;
use super::reader::Reader;
use super::{Code, Error};

const MAGIC: i8 = 2;
/// The length field counts the bytes from here.
const LENGTH_END: usize = 12;
/// The checksum covers the bytes from here.
pub(super) const CHECKSUM_END: usize = 21;
pub(super) const HEADER_SIZE: usize = 61;
const CODEC_MASK: i16 = 0b111;
/// The transactional and control flags.
const TRANSACTION_MASK: i16 = 0b11_0000;
/// What a header counts against [`HEADERS_SIZE_MAX`], beside its name and value.
const HEADER_COST: usize = 8;
const NO_TIMESTAMP: i64 = -1;

/// A produced batch. It has at least one message, and each is within the log's limits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Produced {
    /// The id, epoch and first sequence of an idempotent producer.
    pub(crate) producer: Option<(u64, u32, u32)>,
    pub(crate) messages: Vec<Message>,
}

fn invalid() -> Error {
    Error::new(
        Code::InvalidRecord,
        "the records are not exactly one well-formed batch",
    )
}

pub(crate) fn decode(bytes: Bytes) -> Result<Produced, Error> {
    let (size, mut r) = (bytes.len(), Reader::new(bytes));
    let mut prefix = || Some((r.i64()?, r.i32()?, r.i32()?, r.i8()?, r.i32()?));
    let (_offset, length, _leader_epoch, magic, checksum) = prefix().ok_or_else(invalid)?;
    if magic != MAGIC {
        return Err(Error::new(
            Code::UnsupportedForMessageFormat,
            "the message formats before Kafka 0.11 are not supported",
        ));
    }
    if usize::try_from(length) != Ok(size - LENGTH_END) {
        return Err(invalid());
    }
    if checksum.cast_unsigned() != crc32c(&r.bytes) {
        return Err(Error::new(
            Code::CorruptMessage,
            "the batch does not match its checksum",
        ));
    }
    decode_checked(r.bytes)
}

/// Decodes the part of a batch that its checksum covers.
pub(super) fn decode_checked(bytes: Bytes) -> Result<Produced, Error> {
    let mut r = Reader::new(bytes);
    let mut header = || {
        Some((
            r.i16()?,
            r.i32()?,
            r.i64()?,
            r.i64()?,
            r.i64()?,
            r.i16()?,
            r.i32()?,
            r.i32()?,
        ))
    };
    let (attributes, last_delta, base_time, _max_time, id, epoch, sequence, count) =
        header().ok_or_else(invalid)?;
    if attributes & TRANSACTION_MASK != 0 {
        return Err(Error::no_transactions());
    }
    if count < 1 || last_delta != count - 1 || id >= 0 && (epoch < 0 || sequence < 0) {
        return Err(invalid());
    }
    if count as usize > APPEND_RECORD_COUNT_MAX {
        return Err(Error::new(
            Code::MessageTooLarge,
            "a batch holds at most 65,536 records",
        ));
    }
    let mut r = Reader::new(decompress(attributes & CODEC_MASK, r.bytes)?);
    let messages: Option<Vec<Message>> = (0..count)
        .map(|_| decode_record(&mut r, base_time))
        .collect();
    let messages = messages
        .filter(|_| r.bytes.is_empty())
        .ok_or_else(invalid)?;
    if !messages.iter().all(fits) {
        return Err(Error::new(
            Code::MessageTooLarge,
            "a record holds at most 1 MiB, with a key and headers of 64 KiB each",
        ));
    }
    Ok(Produced {
        producer: (id >= 0).then_some((id as u64, epoch as u32, sequence as u32)),
        messages,
    })
}

fn fits(message: &Message) -> bool {
    let size = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers: usize = message
        .headers
        .iter()
        .map(|(name, value)| HEADER_COST + name.len() + size(value))
        .sum();
    message.size() <= RECORD_SIZE_MAX
        && size(&message.key) <= KEY_SIZE_MAX
        && headers <= HEADERS_SIZE_MAX
}

fn decode_record(r: &mut Reader, base_time: i64) -> Option<Message> {
    let field = |r: &mut Reader| r.varint().and_then(|size| r.take(size));
    let size = usize::try_from(r.varint()?).ok()?;
    let left_after = r.bytes.len().checked_sub(size)?;
    let (_attributes, time_delta, _offset_delta) = (r.i8()?, r.varint()?, r.varint()?);
    let mut message = Message::default();
    message.timestamp =
        Some(base_time.checked_add(time_delta)?).filter(|time| *time != NO_TIMESTAMP);
    (message.key, message.value) = (field(r)?, field(r)?);
    for _ in 0..usize::try_from(r.varint()?)
        .ok()
        .filter(|count| *count <= HEADERS_SIZE_MAX / HEADER_COST)?
    {
        message.headers.push((field(r)??, field(r)?));
    }
    (r.bytes.len() == left_after).then_some(message)
}

/// Appends an uncompressed batch of as many messages as keep `out` within `size_max`, and returns
/// their count. With `needs_one`, the first is included whatever its size.
pub(crate) fn encode(
    messages: &[StoredMessage],
    size_max: usize,
    needs_one: bool,
    out: &mut Vec<u8>,
) -> usize {
    let first = messages.first().map_or(0, |it| it.offset);
    encode_from(
        first,
        messages.iter().map(|it| &it.message),
        size_max,
        needs_one,
        out,
    )
}

pub(super) fn encode_from<'a>(
    offset: u64,
    messages: impl Iterator<Item = &'a Message>,
    size_max: usize,
    needs_one: bool,
    out: &mut Vec<u8>,
) -> usize {
    let start = out.len();
    out.resize(start + HEADER_SIZE, 0);
    let (mut count, mut base_time, mut max_time, mut record) = (0, None, NO_TIMESTAMP, Vec::new());
    for message in messages {
        let time = message.timestamp.unwrap_or(NO_TIMESTAMP);
        let Some(time_delta) = time.checked_sub(*base_time.get_or_insert(time)) else {
            break;
        };
        record.clear();
        record.put_i8(0);
        put_varint(&mut record, time_delta);
        put_varint(&mut record, i64::from(count));
        put_field(&mut record, message.key.as_deref());
        put_field(&mut record, message.value.as_deref());
        put_varint(&mut record, message.headers.len() as i64);
        for (name, value) in &message.headers {
            put_field(&mut record, Some(name));
            put_field(&mut record, value.as_deref());
        }
        let end = out.len();
        put_field(out, Some(&record));
        if out.len() > size_max && (count > 0 || !needs_one) {
            out.truncate(end);
            break;
        }
        (count, max_time) = (count + 1, max_time.max(time));
    }
    if count == 0 {
        out.truncate(start);
        return 0;
    }
    let mut header = &mut out[start + CHECKSUM_END..];
    header.put_i16(0);
    header.put_i32(count - 1);
    header.put_i64(base_time.unwrap_or(NO_TIMESTAMP));
    header.put_i64(max_time);
    // No producer id, epoch or sequence.
    header.put_bytes(0xff, 8 + 2 + 4);
    header.put_i32(count);
    seal(offset, &mut out[start..]);
    count as usize
}

/// Fills in the fields up to the checksum.
pub(super) fn seal(offset: u64, mut batch: &mut [u8]) {
    let (length, checksum) = (batch.len() - LENGTH_END, crc32c(&batch[CHECKSUM_END..]));
    batch.put_u64(offset);
    batch.put_u32(length as u32);
    // No leader epoch: readers see only committed records, which are never truncated.
    batch.put_i32(-1);
    batch.put_i8(MAGIC);
    batch.put_u32(checksum);
}

fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut rest = (value << 1 ^ value >> 63).cast_unsigned();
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
