//! A Kafka record batch (magic 2), which is stored, replicated and served as its producer sent it.
//!
//! It is the whole payload of an append, after a size word with bit 30 set. Shards read only its header,
//! whose fields are big-endian:
//!
//! ```text
//!  0             8        12             16      17    21           23
//!  | base offset | length | leader epoch | magic | crc | attributes | last offset delta
//!  27          35         43            51      53         57      61
//!  | base time | max time | producer id | epoch | sequence | count | records, perhaps compressed
//! ```

use std::borrow::Cow;
use std::fmt;

use bytes::{BufMut, Bytes};

use super::RECORD_PREFIX_SIZE;
use super::compression::decompress;
use super::message::Message;
use super::strict;
use crate::frame::sum::crc32c;
use crate::limits::{
    APPEND_PAYLOAD_SIZE_MAX, HEADERS_SIZE_MAX, KEY_SIZE_MAX, LARGE_BODY_SIZE_MAX, RECORD_SIZE_MAX,
};

/// Marks the size word of a batch.
pub(super) const IS_BATCH: u32 = 1 << 30;
/// The largest batch that needs no stub, as it is sent. Kafka's default limit is a little lower.
pub const SIZE_MAX: usize = APPEND_PAYLOAD_SIZE_MAX - RECORD_PREFIX_SIZE;
/// The most that such a batch's records take after decompression, and as native records.
pub const PLAIN_SIZE_MAX: usize = 8 << 20;
/// The bytes before the records.
pub const HEADER_SIZE: usize = 61;
/// The only supported format.
pub const MAGIC: u8 = 2;
/// The position of [`MAGIC`], in every format.
pub const MAGIC_AT: usize = 16;
/// The checksum covers the bytes from here.
pub const ATTRIBUTES_AT: usize = 21;
/// The timestamp of a record without one.
pub const NO_TIMESTAMP: i64 = -1;

/// The attribute bits that name the compression codec.
pub const CODEC_MASK: u16 = 0b111;
/// The attribute of a batch whose records all have its highest timestamp.
pub const APPEND_TIME: u16 = 1 << 3;
/// The attribute of a batch that belongs to a transaction.
pub const TRANSACTIONAL: u16 = 1 << 4;
/// The attribute of a batch that ends a transaction.
pub const CONTROL: u16 = 1 << 5;

const LENGTH_END: usize = 12;
const MAX_TIME_AT: usize = 35;
/// What a header counts against [`HEADERS_SIZE_MAX`], beside its name and value.
const HEADER_COST: usize = 8;
/// Headers in a batch. Each takes 64 bytes of memory once it is decoded.
const HEADER_COUNT_MAX: usize = PLAIN_SIZE_MAX / HEADER_COST;

/// Why a batch's records cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchError {
    /// The attributes name no known codec.
    UnknownCodec,
    /// The codec's error.
    Compression(String),
    /// They exceed the limit after decompression.
    TooLarge,
    /// They are not the number of well-formed records that the header states.
    Malformed,
}

impl fmt::Display for BatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownCodec => "the batch has an unknown compression codec",
            Self::Compression(cause) => {
                return write!(f, "the batch cannot be decompressed: {cause}");
            }
            Self::TooLarge => {
                "a batch holds at most 32 MiB after decompression, and 1,048,576 headers"
            }
            Self::Malformed => "the records are not exactly one well-formed batch",
        })
    }
}

/// A batch whose header is consistent. Its checksum and records may not be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<B = Bytes>(B);

/// The idempotent producer of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// Its id.
    pub id: u64,
    /// Its epoch.
    pub epoch: u32,
    /// The sequence of the batch's first record.
    pub sequence: u32,
}

/// What a batch's records amount to.
#[derive(Clone, Copy, Debug)]
pub struct Totals {
    /// Their bytes as native records.
    pub size: usize,
    /// The batch exceeds a block, or what release 0.1.2 decodes. It must be stored as a [large](super::large) append.
    pub is_large: bool,
}

/// A record, in place.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Its position in the batch, as the producer states it.
    pub offset_delta: i64,
    /// Milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// A 32-bit field takes more than five bytes. Kafka refuses that, but release 0.1.2 stored it.
    pub has_overlong_field: bool,
    value: Option<&'a [u8]>,
    headers: &'a [u8],
    header_count: usize,
    /// Its bytes as a native record, and whether it is within the default limits of one.
    size: usize,
    fits: bool,
}

impl<B: AsRef<[u8]>> Batch<B> {
    /// `None` unless the bytes are exactly one batch, with at least one record.
    pub fn parse(bytes: B) -> Option<Self> {
        let (size, it) = (bytes.as_ref().len(), Self(bytes));
        let int = |at| i32::from_be_bytes(it.field(at));
        let is_valid = (HEADER_SIZE..=LARGE_BODY_SIZE_MAX).contains(&size)
            && it.bytes()[MAGIC_AT] == MAGIC
            && int(8) == (size - LENGTH_END) as i32
            && int(57) > 0
            && int(23) == int(57) - 1
            && it.producer().is_none_or(|it| it.epoch < 1 << 15 && it.sequence < 1 << 31);
        is_valid.then_some(it)
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.bytes()[at..].first_chunk().expect("within the header")
    }

    /// The whole batch.
    pub fn bytes(&self) -> &[u8] {
        self.0.as_ref()
    }

    /// Whether it matches its checksum.
    pub fn is_intact(&self) -> bool {
        u32::from_be_bytes(self.field(17)) == crc32c(&self.bytes()[ATTRIBUTES_AT..])
    }

    /// Its codec and flags.
    pub fn attributes(&self) -> u16 {
        u16::from_be_bytes(self.field(ATTRIBUTES_AT))
    }

    /// The highest timestamp, according to the header.
    pub fn max_timestamp(&self) -> i64 {
        i64::from_be_bytes(self.field(MAX_TIME_AT))
    }

    /// The number of records.
    pub fn count(&self) -> u32 {
        u32::from_be_bytes(self.field(57))
    }

    /// `None` if the producer is not idempotent.
    pub fn producer(&self) -> Option<Producer> {
        Some(Producer {
            id: i64::from_be_bytes(self.field(43)).try_into().ok()?,
            epoch: u16::from_be_bytes(self.field(51)).into(),
            sequence: u32::from_be_bytes(self.field(53)),
        })
    }

    /// Like [`plain`](Self::plain), but refuses what Kafka's consumers cannot decompress, and what
    /// expands beyond `size_max`.
    pub fn strict_plain(&self, size_max: usize) -> Result<Cow<'_, [u8]>, BatchError> {
        let codec = self.attributes() & CODEC_MASK;
        strict::decompress(codec, &self.bytes()[HEADER_SIZE..], size_max)
    }

    /// The encoded records, decompressed.
    pub fn plain(&self) -> Result<Cow<'_, [u8]>, BatchError> {
        let codec = self.attributes() & CODEC_MASK;
        decompress(codec, &self.bytes()[HEADER_SIZE..], LARGE_BODY_SIZE_MAX)
    }

    /// Passes each record of [`plain`](Self::plain) to `visit`, without allocating.
    pub fn visit<'a>(
        &self,
        mut plain: &'a [u8],
        mut visit: impl FnMut(Record<'a>),
    ) -> Result<Totals, BatchError> {
        let base_time = i64::from_be_bytes(self.field(27));
        let append_time = (self.attributes() & APPEND_TIME != 0).then(|| self.max_timestamp());
        let mut fits = self.bytes().len() <= SIZE_MAX && plain.len() <= PLAIN_SIZE_MAX;
        let (mut size, mut header_count) = (0, 0);
        for _ in 0..self.count() {
            let mut record = Record::parse(&mut plain, base_time).ok_or(BatchError::Malformed)?;
            size += record.size;
            header_count += record.header_count;
            fits &= record.fits;
            if header_count > HEADER_COUNT_MAX {
                return Err(BatchError::TooLarge);
            }
            record.timestamp = append_time.or(record.timestamp);
            visit(record);
        }
        let is_large = !fits || size > PLAIN_SIZE_MAX;
        let totals = plain.is_empty().then_some(Totals { size, is_large });
        totals.ok_or(BatchError::Malformed)
    }

    /// The payload of an append that stores this batch, with these two fields in its header.
    pub fn to_payload(&self, attributes: u16, max_timestamp: i64) -> Bytes {
        let mut payload = Vec::with_capacity(RECORD_PREFIX_SIZE + self.bytes().len());
        payload.put_u32_le(self.bytes().len() as u32 | IS_BATCH);
        payload.put_slice(self.bytes());
        let batch = &mut payload[RECORD_PREFIX_SIZE..];
        if (attributes, max_timestamp) == (self.attributes(), self.max_timestamp()) {
            write_prefix(0, batch);
        } else {
            (&mut batch[ATTRIBUTES_AT..]).put_u16(attributes);
            (&mut batch[MAX_TIME_AT..]).put_i64(max_timestamp);
            seal(0, batch);
        }
        payload.into()
    }
}

impl<'a> Batch<&'a [u8]> {
    /// The batch that is this whole payload, if any.
    pub(crate) fn of_payload(payload: &'a [u8]) -> Option<Self> {
        let (word, bytes) = payload.split_first_chunk()?;
        (u32::from_le_bytes(*word) == bytes.len() as u32 | IS_BATCH).then(|| Self::parse(bytes))?
    }

    /// The batch as a slice of `buffer`, which holds it.
    pub(crate) fn share(self, buffer: &Bytes) -> Batch {
        Batch(buffer.slice_ref(self.0))
    }
}

impl Batch {
    /// The bytes from a position on, without copying them.
    pub fn slice(&self, start: usize) -> Bytes {
        self.0.slice(start..)
    }

    /// The records.
    pub fn try_messages(&self) -> Result<Vec<Message>, BatchError> {
        let plain = match self.plain()? {
            Cow::Borrowed(plain) => self.0.slice_ref(plain),
            Cow::Owned(plain) => plain.into(),
        };
        let mut messages = Vec::new();
        self.visit(&plain, |record| messages.push(record.share(&plain)))?;
        Ok(messages)
    }

    /// The records of a stored batch. If they cannot be read they are null, so that later offsets hold.
    pub fn messages(&self) -> Vec<Message> {
        self.try_messages().unwrap_or_else(|_| vec![Message::default(); self.count() as usize])
    }
}

/// The header of a batch without a producer or timestamps. It has yet to be [sealed](seal).
pub(crate) fn header(codec: u16, record_count: u32) -> Vec<u8> {
    let mut header = vec![0; ATTRIBUTES_AT];
    header.put_u16(codec);
    header.put_u32(record_count - 1);
    header.put_i64(NO_TIMESTAMP);
    header.put_i64(NO_TIMESTAMP);
    // No producer id, epoch or sequence.
    header.put_bytes(0xff, 14);
    header.put_u32(record_count);
    header
}

/// Fills in the fields up to and including the checksum.
pub fn seal(offset: u64, batch: &mut [u8]) {
    write_prefix(offset, batch);
    let checksum = crc32c(&batch[ATTRIBUTES_AT..]);
    (&mut batch[MAGIC_AT + 1..]).put_u32(checksum);
}

/// Fills in the fields before the checksum.
pub fn write_prefix(offset: u64, mut batch: &mut [u8]) {
    let length = batch.len() - LENGTH_END;
    batch.put_u64(offset);
    batch.put_u32(length as u32);
    // The listener sets the leader epoch when it serves the batch.
    batch.put_i32(-1);
    batch.put_u8(MAGIC);
}

impl<'a> Record<'a> {
    #[inline]
    fn parse(plain: &mut &'a [u8], base_time: i64) -> Option<Self> {
        let overlong = &mut false;
        let (_attributes, mut rest) = field(plain, overlong)??.split_first()?;
        let time = base_time.checked_add(varint(&mut rest)?)?;
        let (offset_delta, key, value) =
            (int(&mut rest, overlong)?, field(&mut rest, overlong)?, field(&mut rest, overlong)?);
        let (count, headers) = (usize::try_from(int(&mut rest, overlong)?).ok()?, rest);
        let size_of = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
        let mut headers_size = 0;
        for _ in 0..count {
            headers_size += HEADER_COST
                + field(&mut rest, overlong)??.len()
                + size_of(field(&mut rest, overlong)?);
        }
        // As `Message::size` counts it, with a timestamp.
        let size =
            9 + key.map_or(0, |it| 4 + it.len()) + count.min(1) * 2 + headers_size + size_of(value);
        let fits = size <= RECORD_SIZE_MAX
            && size_of(key) <= KEY_SIZE_MAX
            && headers_size <= HEADERS_SIZE_MAX;
        let record = Self {
            offset_delta,
            timestamp: (time != NO_TIMESTAMP).then_some(time),
            key,
            has_overlong_field: *overlong,
            value,
            headers,
            header_count: count,
            size,
            fits,
        };
        rest.is_empty().then_some(record)
    }

    fn share(mut self, buffer: &Bytes) -> Message {
        let share = |slice| buffer.slice_ref(slice);
        let header = || {
            let name = field(&mut self.headers, &mut false)??;
            Some((share(name), field(&mut self.headers, &mut false)?.map(share)))
        };
        Message {
            headers: std::iter::from_fn(header).collect(),
            value: self.value.map(share),
            key: self.key.map(share),
            timestamp: self.timestamp,
        }
    }
}

/// A zigzag-encoded integer.
#[inline]
fn varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}

/// A varint that Kafka reads as 32 bits. Sets `overlong` if it takes more bytes than those need.
#[inline]
fn int(bytes: &mut &[u8], overlong: &mut bool) -> Option<i64> {
    let size = bytes.len();
    let value = varint(bytes)?;
    *overlong |= size - bytes.len() > 5;
    Some(value)
}

/// Bytes with a size, which is -1 for null. The outer `None` means that they are malformed.
#[inline]
fn field<'a>(bytes: &mut &'a [u8], overlong: &mut bool) -> Option<Option<&'a [u8]>> {
    match int(bytes, overlong)? {
        -1 => Some(None),
        size => bytes.split_off(..usize::try_from(size).ok()?).map(Some),
    }
}
