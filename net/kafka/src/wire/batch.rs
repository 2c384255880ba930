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
const APPEND_TIME_FLAG: i16 = 0b1000;
/// The varint before a record.
const LENGTH_SIZE_MAX: usize = 4;
/// The transactional and control flags.
const TRANSACTION_MASK: i16 = 0b11_0000;
/// What a header counts against [`HEADERS_SIZE_MAX`], beside its name and value.
const HEADER_COST: usize = 8;
const NO_TIMESTAMP: i64 = -1;

/// A produced batch whose header is valid.
#[derive(Debug)]
pub(crate) struct Produced {
    pub(crate) producer: Option<Producer>,
    codec: i16,
    base_time: i64,
    count: i32,
    records: Bytes,
}

/// An idempotent producer, and the sequence of its batch's first record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Producer {
    pub(crate) id: u64,
    pub(crate) epoch: u32,
    pub(crate) sequence: u32,
}

/// The size up to which records are encoded.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) size: usize,
    /// The first record is included whatever its size.
    pub(crate) needs_one: bool,
}

fn invalid() -> Error {
    Error::new(
        Code::InvalidRecord,
        "the records are not exactly one well-formed batch",
    )
}

pub(crate) fn check(bytes: Bytes) -> Result<Produced, Error> {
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
    read_header(r.bytes)
}

/// Starts at the part of a batch that its checksum covers.
pub(super) fn read_header(bytes: Bytes) -> Result<Produced, Error> {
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
    Ok(Produced {
        producer: (id >= 0).then_some(Producer {
            id: id as u64,
            epoch: epoch as u32,
            sequence: sequence as u32,
        }),
        codec: attributes & CODEC_MASK,
        base_time,
        count,
        records: r.bytes,
    })
}

impl Produced {
    /// At least one message, each within the log's limits.
    pub(crate) fn messages(&self) -> Result<Vec<Message>, Error> {
        let mut r = Reader::new(decompress(self.codec, self.records.clone())?);
        let messages: Option<Vec<Message>> = (0..self.count)
            .map(|_| decode_record(&mut r, self.base_time))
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
        Ok(messages)
    }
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

/// Appends uncompressed batches of as many messages as keep `out` within the limit, and returns their
/// count. In a batch with append times, all records have the batch's time.
pub(crate) fn encode(
    messages: &[StoredMessage],
    mut limit: Limit,
    has_append_times: bool,
    out: &mut Vec<u8>,
) -> usize {
    let (mut count, attributes) = (
        0,
        if has_append_times {
            APPEND_TIME_FLAG
        } else {
            0
        },
    );
    let shares_batch = |a: &StoredMessage, b: &StoredMessage| {
        !has_append_times || a.message.timestamp == b.message.timestamp
    };
    for batch in messages.chunk_by(shares_batch) {
        let added = encode_one(
            batch[0].offset,
            batch.iter().map(|it| &it.message),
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
    attributes: i16,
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
        if out.len() + LENGTH_SIZE_MAX + record.len() > limit.size
            && (count > 0 || !limit.needs_one)
        {
            break;
        }
        put_field(out, Some(&record));
        (count, max_time) = (count + 1, max_time.max(time));
    }
    if count == 0 {
        out.truncate(start);
        return 0;
    }
    let mut header = &mut out[start + CHECKSUM_END..];
    header.put_i16(attributes);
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
