//! How an entry is stored in the kept log: as two plain records, or as a compressed Kafka batch of
//! the same two records. A chunk that exceeds a block is always a batch,
//! because the size limits of logs do not apply to those.

use super::entry::{RECORD_COUNT, put_number};
use crate::client::{Message, Part};
use crate::limits::APPEND_PAYLOAD_SIZE_MAX;
use crate::log::block::RECORD_PREFIX_SIZE;
use crate::log::block::batch::{Batch, HEADER_SIZE, header, seal};

/// The batch attribute for zstd, and zstd's default level.
const ZSTD: u16 = 4;
const ZSTD_LEVEL: i32 = 3;
/// Decompression halves a reader's rate, so it must at least halve the entry too.
const RATIO_MIN: u64 = 2;
/// The cleaner's memory has room for this beside two plain copies of a largest record.
const COMPRESSED_SIZE_MAX: usize = 10 << 20;
/// The bytes of a record in a batch, beside its key and value.
const FIELDS_SIZE_MAX: usize = 32;

/// One append to a kept log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Append {
    Plain(Box<[Message; 2]>),
    Batch(Batch),
}

impl Append {
    pub(super) fn plain(records: [Message; 2]) -> Self {
        Self::Plain(Box::new(records))
    }

    /// Compresses the records, if that makes them much smaller.
    pub(super) fn smallest(records: [Message; 2]) -> Self {
        let batch = to_batch(&records);
        let sizes = records.iter().map(|it| RECORD_PREFIX_SIZE + it.size());
        let fits = sizes.sum::<usize>() <= APPEND_PAYLOAD_SIZE_MAX;
        let records = fits.then_some(records);
        let plain = records.map_or_else(|| Self::Batch(batch.clone()), Self::plain);
        let size_max = plain.size() / RATIO_MIN;
        compress(&batch, size_max as usize).map_or(plain, Self::Batch)
    }

    /// Divides the result of a fetch. Returns `None` if it holds anything but entries.
    #[must_use]
    pub fn of_parts(parts: Vec<Part>) -> Option<Vec<Self>> {
        let mut appends = Vec::new();
        for part in parts {
            match part {
                Part::Batch { batch, .. } => appends.push(Self::Batch(batch)),
                Part::Messages(messages) => {
                    let mut messages = messages.into_iter().map(|it| it.message);
                    while let Some(first) = messages.next() {
                        appends.push(Self::plain([first, messages.next()?]));
                    }
                }
                Part::Marker(_) => return None,
            }
        }
        Some(appends)
    }

    /// Its bytes in the log, without the headers of the append and its block.
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::Plain(records) => records.iter().map(|it| it.size() as u64).sum(),
            Self::Batch(batch) => batch.bytes().len() as u64,
        }
    }

    pub(super) fn into_records(self) -> Option<[Message; 2]> {
        match self {
            Self::Plain(records) => Some(*records),
            Self::Batch(batch) => batch.try_messages().ok()?.try_into().ok(),
        }
    }
}

fn sealed(mut batch: Vec<u8>) -> Batch {
    seal(0, &mut batch);
    Batch::parse(batch.into()).expect("a body holds any record")
}

fn to_batch(records: &[Message; 2]) -> Batch {
    let mut batch = header(0, RECORD_COUNT as u32);
    batch.reserve_exact(records.iter().map(|it| it.size() + FIELDS_SIZE_MAX).sum());
    for (number, message) in (0..).zip(records) {
        let (key, value) = (message.key.as_deref(), message.value.as_deref());
        // Numbers are zigzag-encoded: 2n is n, and 1 is null. No attributes, and the batch's time.
        let size_of = |field: Option<&[u8]>| field.map_or(1, |it| 2 * it.len() as u64);
        let mut fields = vec![0, 0, 2 * number];
        put_number(&mut fields, size_of(key));
        fields.extend_from_slice(key.unwrap_or_default());
        put_number(&mut fields, size_of(value));
        // The last byte is the number of headers.
        let parts = [&fields[..], value.unwrap_or_default(), &[0]];
        put_number(&mut batch, parts.iter().map(|it| 2 * it.len() as u64).sum());
        parts.iter().for_each(|it| batch.extend_from_slice(it));
    }
    sealed(batch)
}

/// `None` if the result would exceed `size_max`.
fn compress(batch: &Batch, size_max: usize) -> Option<Batch> {
    let plain = &batch.bytes()[HEADER_SIZE..];
    let mut compressed = header(ZSTD, RECORD_COUNT as u32);
    compressed.resize(size_max.clamp(HEADER_SIZE, COMPRESSED_SIZE_MAX), 0);
    let frame = &mut compressed[HEADER_SIZE..];
    let size = zrip_encode::compress_into(plain, frame, ZSTD_LEVEL).ok()?;
    // These bytes become the only copy of the records, so the encoder is not trusted.
    let decoded = zrip_decode::decompress_with_limit(&frame[..size], plain.len()).ok()?;
    (decoded == plain).then_some(())?;
    compressed.truncate(HEADER_SIZE + size);
    Some(sealed(compressed))
}
