//! How an entry is stored in the kept log: as two plain records, or as a compressed Kafka batch of
//! the same two records. Clients of release 0.1.2 read both. A chunk that exceeds a block is always a batch,
//! because the size limits of logs do not apply to those.

use bytes::BufMut;

use super::entry::{RECORD_COUNT, put_number};
use crate::client::{Message, Part};
use crate::limits::APPEND_PAYLOAD_SIZE_MAX;
use crate::log::block::RECORD_PREFIX_SIZE;
use crate::log::block::batch::{ATTRIBUTES_AT, Batch, NO_TIMESTAMP, seal};

/// The batch attribute for zstd, and zstd's default level.
const ZSTD: u16 = 4;
const ZSTD_LEVEL: i32 = 3;
/// Compression must save this part of an entry to be worth its cost to readers.
const SAVED_PART_MIN: u64 = 8;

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

    /// Compresses the records, if that makes them smaller.
    pub(super) fn smallest(records: [Message; 2]) -> Self {
        let compressed = to_batch(&records, ZSTD).map(Self::Batch);
        let size: usize = records
            .iter()
            .map(|it| RECORD_PREFIX_SIZE + it.size())
            .sum();
        let plain = match size <= APPEND_PAYLOAD_SIZE_MAX {
            true => Self::plain(records),
            false => Self::Batch(to_batch(&records, 0).expect("a body holds any record")),
        };
        let size_max = plain.size() - plain.size() / SAVED_PART_MIN;
        // These bytes become the only copy of the records, so the encoder is not trusted.
        let is_better = |it: &Self| it.size() < size_max && it.records() == plain.records();
        compressed.filter(is_better).unwrap_or(plain)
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

    pub(super) fn records(&self) -> Option<[Message; 2]> {
        match self {
            Self::Plain(records) => Some((**records).clone()),
            Self::Batch(batch) => batch.try_messages().ok()?.try_into().ok(),
        }
    }
}

fn to_batch(records: &[Message; 2], codec: u16) -> Option<Batch> {
    let mut plain = Vec::new();
    for (number, message) in (0..).zip(records) {
        // Numbers are zigzag-encoded: 2n is n, and 1 is null. No attributes, and the batch's time.
        let mut record = vec![0, 0, 2 * number];
        for field in [&message.key, &message.value] {
            put_number(
                &mut record,
                field.as_ref().map_or(1, |it| 2 * it.len() as u64),
            );
            record.extend_from_slice(field.as_deref().unwrap_or_default());
        }
        // No headers.
        record.push(0);
        put_number(&mut plain, 2 * record.len() as u64);
        plain.append(&mut record);
    }
    let mut batch = vec![0; ATTRIBUTES_AT];
    batch.put_u16(codec);
    batch.put_u32(RECORD_COUNT as u32 - 1);
    batch.put_i64(NO_TIMESTAMP);
    batch.put_i64(NO_TIMESTAMP);
    // No producer id, epoch or sequence.
    batch.put_bytes(0xff, 14);
    batch.put_u32(RECORD_COUNT as u32);
    if codec == ZSTD {
        plain = zrip_encode::compress(&plain, ZSTD_LEVEL).ok()?;
    }
    batch.append(&mut plain);
    seal(0, &mut batch);
    Batch::parse(batch.into())
}
